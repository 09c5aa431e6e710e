//! The files of a table whose changes must not be lost. A small table is written whole for each change. A large one
//! appends its changes to `NAME.journal`, and a compaction moves them into the JSON file.
//!
//! ```text
//! a1b2c3d4 305419896       a stamp: the JSON file with this CRC-32 has all changes above this line
//! 0f1e2d3c {"a":{"b":1}}   a change, as a JSON Merge Patch
//! ```
//!
//! Each line begins with the CRC-32 of its JSON. Only the last line can be torn, because each is synced before the next.
//! A journal begins only when the file and its `.bak` are equal, so it applies to either.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use mq_protocol::body;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tracing::warn;

use crate::tables::config_file::{ConfigFile, ConfigSaveError, SerializedTable};
use crate::tables::merge_patch;

/// A smaller table gets no journal. Writing it whole is cheap, and Apache finds every change even after a crash.
const LARGE_TABLE_BYTES: usize = 64 << 10;
/// Beyond this size a journal takes no change until it is compacted.
const MAX_JOURNAL_BYTES: u64 = 64 << 20;
/// Eight hexadecimal digits and a blank.
const CHECKSUM_BYTES: usize = 9;

pub(crate) struct TableFile {
    file: ConfigFile,
    journal_path: PathBuf,
    /// `None`: the next change writes the whole table.
    journal: Option<PatchJournal>,
}

struct PatchJournal {
    file: File,
    end: u64,
    has_changes: bool,
    /// True if an earlier run wrote it. A start adds default entries that the files lack, so no patch may follow.
    is_resumed: bool,
}

impl TableFile {
    /// Reads the table with the changes in its journal. `None`: it was never saved.
    pub(crate) fn open<T: DeserializeOwned>(directory: &Path, name: &str) -> io::Result<(Self, Option<T>)> {
        let file = ConfigFile::new(directory, name);
        let journal_path = directory.join(format!("{name}.journal"));
        let in_journal =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", journal_path.display()));
        let (lines, end) = read_lines(&journal_path).map_err(in_journal)?;
        if !lines.iter().any(Value::is_object) {
            let table = file.load()?;
            return Ok((Self { file, journal_path, journal: None }, table));
        }
        let stored = file.load_stamped::<Value>()?.map(|(table, version)| (table, version.stamp));
        let table = replay(stored, lines).map_err(in_journal)?;
        let journal = PatchJournal::open(&journal_path, end).map_err(in_journal)?;
        let journal = Some(PatchJournal { has_changes: true, is_resumed: true, ..journal });
        Ok((Self { file, journal_path, journal }, Some(table)))
    }

    /// Makes the change from `former` to `table` durable. `patch` returns their difference.
    pub(super) fn save(
        &mut self,
        former: &impl Serialize,
        table: &impl Serialize,
        patch: impl FnOnce() -> Option<Value>,
    ) -> Result<(), ConfigSaveError> {
        if self.journal.as_ref().is_some_and(|journal| journal.is_resumed || journal.end > MAX_JOURNAL_BYTES) {
            self.compact(former)?;
        }
        if let Some(journal) = &mut self.journal {
            let Some(patch) = patch() else { return Ok(()) };
            return journal.append(&patch).map_err(|error| ConfigSaveError::new(&self.journal_path, error));
        }
        let rendered = self.file.render(table)?;
        self.file.write(&rendered)?;
        if rendered.bytes() >= LARGE_TABLE_BYTES {
            match self.file.write_backup(&rendered) {
                Ok(()) => self.begin_journal(&rendered),
                Err(error) => warn!(%error, "the table gets no journal, so its next change writes all of it"),
            }
        }
        Ok(())
    }

    /// Writes `table`, which is the result of the last save, to the JSON file if that lacks changes.
    pub(super) fn compact(&mut self, table: &impl Serialize) -> Result<(), ConfigSaveError> {
        let Some(journal) = self.journal.as_mut().filter(|journal| journal.has_changes) else { return Ok(()) };
        let in_journal = |error| ConfigSaveError::new(&self.journal_path, error);
        let rendered = self.file.render(table)?;
        // After a crash between these steps, the journal has the stamp of whichever file is read.
        journal.append(&Value::from(rendered.stamp())).map_err(in_journal)?;
        self.file.write(&rendered)?;
        self.file.write_backup(&rendered)?;
        match fs::remove_file(&self.journal_path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(in_journal(error)),
            _ => self.journal = None,
        }
        if rendered.bytes() >= LARGE_TABLE_BYTES {
            self.begin_journal(&rendered);
        }
        Ok(())
    }

    /// Begins a journal for a table that is on disk, both as the file and as its `.bak`.
    fn begin_journal(&mut self, table: &SerializedTable) {
        let path = &self.journal_path;
        let first = encode_line(&Value::from(table.stamp()));
        match mq_files::replace(path, first.as_bytes()).and_then(|()| PatchJournal::open(path, first.len() as u64)) {
            Ok(journal) => self.journal = Some(journal),
            Err(error) => {
                warn!(%error, path = %path.display(), "the table gets no journal, so its next change writes all of it");
            }
        }
    }
}

impl PatchJournal {
    fn open(path: &Path, end: u64) -> io::Result<Self> {
        let file = File::options().write(true).open(path)?;
        file.set_len(end)?;
        Ok(Self { file, end, has_changes: false, is_resumed: false })
    }

    fn append(&mut self, value: &Value) -> io::Result<()> {
        let line = encode_line(value);
        // Even a failed write may leave its line behind, which a compaction removes.
        self.has_changes = true;
        let written = self.file.write_all_at(line.as_bytes(), self.end).and_then(|()| self.file.sync_data());
        written.inspect_err(|_| drop(self.file.set_len(self.end)))?;
        self.end += line.len() as u64;
        Ok(())
    }
}

fn encode_line(value: &Value) -> String {
    let json = value.to_string();
    format!("{:08x} {json}\n", crc32fast::hash(json.as_bytes()))
}

fn decode_line(line: &[u8]) -> Option<Value> {
    let (checksum, json) = line.strip_suffix(b"\n")?.split_at_checked(CHECKSUM_BYTES)?;
    if checksum == format!("{:08x} ", crc32fast::hash(json)).as_bytes() {
        serde_json::from_slice(json).ok()
    } else {
        None
    }
}

/// Returns the complete lines of a journal, and where they end. A missing journal has none.
fn read_lines(path: &Path) -> io::Result<(Vec<Value>, u64)> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        bytes => bytes?,
    };
    let mut lines = Vec::new();
    let mut end = 0;
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        let number = lines.len() + 1;
        match decode_line(line) {
            Some(value) => {
                lines.push(value);
                end += line.len();
            }
            None if end + line.len() == bytes.len() => {
                warn!(path = %path.display(), line = number, "the journal's last line is torn or damaged, and is ignored");
            }
            None => {
                return Err(invalid(format!(
                    "line {number} is damaged; restore the table and its journal from a copy, or remove the journal to \
                     start without its changes"
                )));
            }
        }
    }
    Ok((lines, end as u64))
}

/// Applies the changes that follow the stamp of the `stored` table.
fn replay<T: DeserializeOwned>(stored: Option<(Value, u32)>, lines: Vec<Value>) -> io::Result<T> {
    let (mut table, stamp) = stored.ok_or_else(table_replaced)?;
    let start = line_of_stamp(&lines, stamp).ok_or_else(table_replaced)?;
    for patch in lines.into_iter().skip(start).filter(Value::is_object) {
        merge_patch::apply(&mut table, patch);
    }
    body::from_json("table", &body::to_json(&table)).map_err(|error| invalid(error.to_string()))
}

fn line_of_stamp(lines: &[Value], stamp: u32) -> Option<usize> {
    lines.iter().rposition(|line| line.as_u64() == Some(u64::from(stamp)))
}

fn table_replaced() -> io::Error {
    invalid(
        "its changes belong to a table that was replaced or removed; restore that table, or remove the journal to \
         start without its changes"
            .to_owned(),
    )
}

/// Returns the journals that would stop a start, each with the reason. Writes nothing.
pub(crate) fn damaged_journals(directory: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let mut damaged = Vec::new();
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(damaged),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let Some(table) = name.to_str().and_then(|name| name.strip_suffix(".journal")) else { continue };
        match check_journal(&entry.path(), &ConfigFile::new(directory, table)) {
            Err(error) if error.kind() == ErrorKind::InvalidData => damaged.push((entry.path(), error.to_string())),
            checked => checked?,
        }
    }
    damaged.sort();
    Ok(damaged)
}

fn check_journal(path: &Path, table: &ConfigFile) -> io::Result<()> {
    let (lines, _) = read_lines(path)?;
    let has_changes = lines.iter().any(Value::is_object);
    if has_changes && table.intact_stamp().and_then(|stamp| line_of_stamp(&lines, stamp)).is_none() {
        return Err(table_replaced());
    }
    Ok(())
}

fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;
    use tempfile::TempDir;

    use super::*;

    const NAME: &str = "table.json";
    const JOURNAL: &str = "table.json.journal";

    #[derive(Deserialize)]
    struct Counter {
        count: u32,
    }

    fn large_table(count: u32) -> Value {
        json!({"count": count, "padding": "x".repeat(LARGE_TABLE_BYTES)})
    }

    fn count_up_to(file: &mut TableFile, count: u32) {
        file.save(&large_table(count - 1), &large_table(count), || Some(json!({"count": count}))).expect("saved");
    }

    /// Returns a table that has count 1 in its file, and counts 2 and 3 in its journal.
    fn journaled() -> (TempDir, TableFile) {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut file, _) = TableFile::open::<Counter>(directory.path(), NAME).expect("opened");
        (1..=3).for_each(|count| count_up_to(&mut file, count));
        (directory, file)
    }

    fn count_at_start(directory: &TempDir) -> io::Result<u32> {
        Ok(TableFile::open::<Counter>(directory.path(), NAME)?.1.expect("a table").count)
    }

    fn count_in_json(directory: &TempDir) -> u32 {
        ConfigFile::new(directory.path(), NAME).load::<Counter>().expect("read").expect("a table").count
    }

    fn edit(directory: &TempDir, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(directory.path().join(name)).expect("read");
        change(&mut bytes);
        fs::write(directory.path().join(name), bytes).expect("written");
    }

    #[test]
    fn change_of_a_large_table_reaches_its_json_file_at_compaction() {
        let (directory, mut file) = journaled();
        assert_eq!((count_in_json(&directory), count_at_start(&directory).expect("opened")), (1, 3));
        file.compact(&large_table(3)).expect("compacted");
        assert_eq!((count_in_json(&directory), count_at_start(&directory).expect("opened")), (3, 3));
    }

    #[test]
    fn journal_continues_after_a_torn_line() {
        let (directory, _) = journaled();
        edit(&directory, JOURNAL, |bytes| bytes.truncate(bytes.len() - 3));
        let (mut file, table) = TableFile::open::<Counter>(directory.path(), NAME).expect("opened");
        assert_eq!(table.expect("a table").count, 2);
        count_up_to(&mut file, 3);
        assert_eq!(count_at_start(&directory).expect("opened"), 3);
    }

    #[test]
    fn damage_inside_a_journal_stops_the_start() {
        let (directory, _) = journaled();
        edit(&directory, JOURNAL, |bytes| bytes[25] ^= 1);
        let error = count_at_start(&directory).expect_err("a change is lost").to_string();
        assert!(error.contains("table.json.journal: line 2 is damaged"), "{error}");
    }

    #[test]
    fn check_reports_exactly_the_journals_that_stop_a_start() {
        type Damage = fn(&mut Vec<u8>);
        let cases: [(&str, Damage, bool); 5] = [
            (JOURNAL, |_| (), false),
            (JOURNAL, |bytes| bytes.truncate(bytes.len() - 3), false),
            (JOURNAL, |bytes| bytes[25] ^= 1, true),
            (NAME, |bytes| bytes.truncate(10), false),
            (NAME, |bytes| *bytes = br#"{"count":9}"#.to_vec(), true),
        ];
        for (index, (name, damage, stops)) in cases.into_iter().enumerate() {
            let (directory, _) = journaled();
            edit(&directory, name, damage);
            let damaged = damaged_journals(directory.path()).expect("checked");
            assert!(directory.path().join(NAME).exists(), "case {index}");
            assert_eq!((!damaged.is_empty(), count_at_start(&directory).is_err()), (stops, stops), "case {index}");
        }
    }

    #[test]
    fn damaged_json_file_loses_no_change() {
        let (directory, mut file) = journaled();
        file.compact(&large_table(3)).expect("compacted");
        count_up_to(&mut file, 4);
        edit(&directory, NAME, |bytes| bytes.truncate(10));
        assert_eq!(count_at_start(&directory).expect("opened"), 4);
    }

    #[test]
    fn interrupted_compaction_loses_no_change() {
        for blocked in [NAME, "table.json.bak"] {
            let (directory, mut file) = journaled();
            fs::create_dir(directory.path().join(format!("{blocked}.{}.tmp", std::process::id()))).expect("made");
            file.compact(&large_table(3)).expect_err("the temporary file cannot be written");
            count_up_to(&mut file, 4);
            assert_eq!(count_at_start(&directory).expect("opened"), 4, "{blocked}");
        }
    }

    #[test]
    fn replaced_json_file_stops_the_start_only_if_the_journal_has_changes() {
        let (directory, mut file) = journaled();
        let replace = || fs::write(directory.path().join(NAME), r#"{"count":9}"#).expect("written");
        replace();
        let error = count_at_start(&directory).expect_err("changes would be lost").to_string();
        assert!(error.contains("replaced or removed"), "{error}");
        file.compact(&large_table(3)).expect("compacted");
        replace();
        assert_eq!(count_at_start(&directory).expect("opened"), 9);
    }
}
