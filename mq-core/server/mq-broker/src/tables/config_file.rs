//! One JSON file of `config/`. It is written atomically, and the former one stays beside it as `.bak`. Its last key is
//! a checksum, which Apache ignores. Either file can be read.
//!
//! ```text
//! …,
//! "checkbackSum":"a1b2c3d4"      CRC-32 of the file without this line and the comma before it
//! }
//! ```
//!
//! Apache writes the file without this key. Then only the JSON syntax can be checked.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use mq_files::LoadedTable;
use mq_protocol::body;
use serde::Serialize;
use serde::de::DeserializeOwned;

const BEFORE_SUM: &str = ",\n\t\"checkbackSum\":\"";
const SUM_DIGITS: usize = 8;
const AFTER_SUM: &str = "\"\n}";
const END: &[u8] = b"\n}";

/// The file could not be written, and the change was not made.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {path}: {error}", path = path.display())]
pub struct ConfigSaveError {
    path: PathBuf,
    error: io::Error,
}

impl ConfigSaveError {
    pub(super) fn new(path: &Path, error: io::Error) -> Self {
        Self { path: path.to_owned(), error }
    }
}

#[derive(Debug)]
pub(crate) struct ConfigFile {
    path: PathBuf,
}

/// A table in the form of its file.
pub(crate) struct SerializedTable(Vec<u8>);

impl SerializedTable {
    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Returns a value that distinguishes versions of the file.
    pub(crate) fn stamp(&self) -> u32 {
        crc32fast::hash(&self.0)
    }
}

/// The version of the file from which a table was read. The default means that there was no file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableFileVersion {
    pub(crate) stamp: u32,
    /// True if this is the `.bak` file, because the current one is damaged or missing.
    pub(crate) is_backup: bool,
}

impl ConfigFile {
    pub(crate) fn new(directory: &Path, name: &str) -> Self {
        Self { path: directory.join(name) }
    }

    pub(crate) fn load<T: DeserializeOwned>(&self) -> io::Result<Option<T>> {
        Ok(self.load_stamped()?.map(|(value, _)| value))
    }

    /// Reads the table, or `.bak` if the file is missing or damaged. `None`: there was never a file. If both are
    /// unreadable, this is an error, because the broker must not start with an empty table.
    pub(crate) fn load_stamped<T: DeserializeOwned>(&self) -> io::Result<Option<(T, TableFileVersion)>> {
        let found = mq_files::read_table(&self.path, |bytes| Ok((parse(bytes)?, crc32fast::hash(bytes))))?;
        Ok(found.map(|LoadedTable { table: (value, stamp), is_backup }| (value, TableFileVersion { stamp, is_backup })))
    }

    /// Returns the stamp of the file that a start would read. Unlike a start, it does not set a damaged file aside.
    pub(super) fn intact_stamp(&self) -> Option<u32> {
        let paths = [self.path.clone(), mq_files::backup_of(&self.path)];
        let mut files = paths.iter().filter_map(|path| fs::read(path).ok());
        files.find(|bytes| parse::<serde::de::IgnoredAny>(bytes).is_ok()).map(|bytes| crc32fast::hash(&bytes))
    }

    pub(crate) fn save(&self, value: &impl Serialize) -> Result<(), ConfigSaveError> {
        self.write(&self.render(value)?)
    }

    pub(crate) fn render(&self, value: &impl Serialize) -> Result<SerializedTable, ConfigSaveError> {
        pretty(value).map(|bytes| SerializedTable(with_sum(bytes))).map_err(|error| self.save_error(error))
    }

    pub(crate) fn write(&self, rendered: &SerializedTable) -> Result<(), ConfigSaveError> {
        mq_files::replace_table(&self.path, &rendered.0).map_err(|error| self.save_error(error))
    }

    /// Replaces the `.bak`, which otherwise has the version before the last write.
    pub(super) fn write_backup(&self, rendered: &SerializedTable) -> Result<(), ConfigSaveError> {
        let backup = mq_files::backup_of(&self.path);
        mq_files::replace(&backup, &rendered.0).map_err(|error| ConfigSaveError::new(&backup, error))
    }

    /// Reads a file of [`Self::save_private`]. `parse` gets the JSON without the checksum, and returns why it is damaged.
    pub(crate) fn load_private<T>(&self, parse: impl FnOnce(&[u8]) -> Result<T, String>) -> io::Result<Option<T>> {
        let path = self.path.display();
        let bytes = match fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))?,
        };
        let json = split_sum(&bytes).map_or_else(|| bytes.clone(), |(content, _)| [content, END].concat());
        check_sum(&bytes).and_then(|()| parse(&json)).map(Some).map_err(|reason| {
            let message = format!("{path} is damaged ({reason}); restore it from a backup or from another replica");
            io::Error::new(ErrorKind::InvalidData, message)
        })
    }

    /// Replaces a file that only its owner may read. It gets no `.bak`.
    pub(crate) fn save_private(&self, value: &impl Serialize) -> Result<(), ConfigSaveError> {
        mq_files::replace_private(&self.path, &self.render(value)?.0).map_err(|error| self.save_error(error))
    }

    fn save_error(&self, error: io::Error) -> ConfigSaveError {
        ConfigSaveError::new(&self.path, error)
    }
}

/// Reads a table, or returns why it is damaged.
fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    check_sum(bytes)?;
    body::from_json("configuration file", bytes).map_err(|error| error.to_string())
}

fn with_sum(mut bytes: Vec<u8>) -> Vec<u8> {
    // The key is the only one if the table is empty.
    if bytes.ends_with(END) {
        let sum = crc32fast::hash(&bytes);
        bytes.truncate(bytes.len() - END.len());
        bytes.extend_from_slice(format!("{BEFORE_SUM}{sum:08x}{AFTER_SUM}").as_bytes());
    }
    bytes
}

/// Returns what precedes the checksum's key, and the checksum's digits. `None`: the table has no checksum.
fn split_sum(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let sum_bytes = BEFORE_SUM.len() + SUM_DIGITS + AFTER_SUM.len();
    let (content, sum) = bytes.split_at_checked(bytes.len().saturating_sub(sum_bytes))?;
    Some((content, sum.strip_prefix(BEFORE_SUM.as_bytes())?.strip_suffix(AFTER_SUM.as_bytes())?))
}

/// Compares a table with its checksum, if it has one.
fn check_sum(bytes: &[u8]) -> Result<(), String> {
    let Some((content, stated)) = split_sum(bytes) else { return Ok(()) };
    let mut found = crc32fast::Hasher::new();
    found.update(content);
    found.update(END);
    if stated == format!("{:08x}", found.finalize()).as_bytes() {
        Ok(())
    } else {
        Err("its checksum does not match; after an edit by hand, remove the line of checkbackSum".into())
    }
}

/// Writes JSON with tabs, as Apache does.
fn pretty(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut out, formatter))?;
    Ok(out)
}

/// Returns the damage of a store's tables, by path, for tools that check a stopped store.
pub(crate) fn damaged_tables(config_directory: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let mut damaged = Vec::new();
    let entries = match fs::read_dir(config_directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(damaged),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        let is_table = [".json", ".json.bak"].iter().any(|end| path.to_string_lossy().ends_with(end));
        if is_table && let Err(reason) = parse::<serde::de::IgnoredAny>(&fs::read(&path)?) {
            damaged.push((path, reason));
        }
    }
    damaged.sort();
    Ok(damaged)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    type Table = BTreeMap<String, serde_json::Value>;

    fn table(numbers: &[u32]) -> Table {
        numbers.iter().map(|number| (format!("queue {number}"), (*number).into())).collect()
    }

    /// Reads the table without the checksum's key.
    fn read_table(file: &ConfigFile) -> io::Result<Option<Table>> {
        let mut found = file.load::<Table>()?;
        found.iter_mut().for_each(|table| table.retain(|_, value| value.is_u64()));
        Ok(found)
    }

    #[test]
    fn damaged_table_falls_back_to_its_backup_or_fails() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = ConfigFile::new(directory.path(), "table.json");
        let old = table(&[1, 2]);
        let new = table(&[1, 2, 30]);
        assert_eq!(read_table(&file).expect("nothing is there"), None);
        [&old, &new].into_iter().for_each(|table| file.save(table).expect("saved"));
        assert_eq!(read_table(&file).expect("read"), Some(new.clone()));
        assert_eq!(damaged_tables(directory.path()).expect("read"), []);
        let whole = fs::read(&file.path).expect("there");
        let damage = |bytes: &[u8]| {
            fs::write(&file.path, bytes).expect("written");
            let damaged = damaged_tables(directory.path()).expect("read").len();
            (damaged, read_table(&file).expect("read").expect("a table"))
        };
        for at in 0..whole.len() {
            for bit in 0..8 {
                let mut bytes = whole.clone();
                bytes[at] ^= 1 << bit;
                let found = damage(&bytes);
                // A flipped bit in the name of the checksum's key only disables the check.
                assert!([(1, old.clone()), (0, new.clone())].contains(&found), "bit {bit} of byte {at}: {found:?}");
            }
        }
        for cut in 0..whole.len() {
            assert_eq!(damage(&whole[..cut]), (1, old.clone()), "cut at {cut}");
        }
        fs::remove_file(mq_files::backup_of(&file.path)).expect("removed");
        fs::write(&file.path, &whole[..whole.len() / 2]).expect("written");
        let error = read_table(&file).expect_err("nothing is left to read").to_string();
        assert!(error.contains("table.json is damaged"), "{error}");
    }
}
