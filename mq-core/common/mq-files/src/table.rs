//! Saves a table in one file that is replaced atomically, and keeps the previous version beside it as `.bak`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tracing::error;

use crate::replace;

/// The result of [`read_table`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadedTable<T> {
    pub table: T,
    /// The table comes from `.bak`, because the file is damaged or missing.
    pub is_backup: bool,
}

/// The file with the previous version.
#[must_use]
pub fn backup_of(path: &Path) -> PathBuf {
    with_suffix(path, ".bak")
}

/// Replaces the table and keeps the previous version. The first save writes both files, so that damage to one always
/// leaves the other.
pub fn replace_table(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let backup = backup_of(path);
    if path.exists() {
        match fs::remove_file(&backup) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => fs::hard_link(path, &backup)?,
        }
    } else if !backup.exists() {
        // Copied, because a hard link would share the disk blocks and their damage.
        replace(&backup, bytes)?;
    }
    replace(path, bytes)
}

/// Reads the table, or its `.bak` if the file is missing or `parse` rejects it. Renames a damaged file to `.damaged`.
/// Returns `None` if the table was never saved. Fails if no intact file is left.
pub fn read_table<T>(path: &Path, parse: impl Fn(&[u8]) -> Result<T, String>) -> io::Result<Option<LoadedTable<T>>> {
    let backup = backup_of(path);
    let damage = match read(path, &parse)? {
        Some(Ok(table)) => return Ok(Some(LoadedTable { table, is_backup: false })),
        Some(Err(reason)) => Some(reason),
        None => None,
    };
    match (damage, read(&backup, &parse)?) {
        (None, None) => Ok(None),
        (None, Some(Ok(table))) => Ok(Some(LoadedTable { table, is_backup: true })),
        (Some(reason), Some(Ok(table))) => {
            let aside = with_suffix(path, ".damaged");
            let file = path.display();
            let set_aside = aside.display();
            error!(%file, %set_aside, %reason, "a table is damaged; using its .bak, which may lack the last change");
            fs::rename(path, &aside)?;
            Ok(Some(LoadedTable { table, is_backup: true }))
        }
        (Some(reason), None) => Err(damage_error(path, &reason)),
        (_, Some(Err(reason))) => Err(damage_error(&backup, &reason)),
    }
}

/// Returns `None` if the file does not exist.
fn read<T>(path: &Path, parse: impl Fn(&[u8]) -> Result<T, String>) -> io::Result<Option<Result<T, String>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(parse(&bytes))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    }
}

fn damage_error(path: &Path, reason: &str) -> io::Error {
    let message = format!(
        "{} is damaged ({reason}), and there is no intact copy: restore it from a copy, or remove it and its \
         .bak to start without its entries",
        path.display()
    );
    io::Error::new(ErrorKind::InvalidData, message)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8]) -> Result<String, String> {
        let text = String::from_utf8_lossy(bytes);
        if text.starts_with("table ") { Ok(text.into_owned()) } else { Err("it has no head".into()) }
    }

    /// Covers each way to lose the file or its `.bak` after each number of saves, and the version that a start then
    /// reads.
    #[test]
    fn a_table_that_was_saved_once_survives_the_damage_or_loss_of_either_file() {
        type FileDamage = fn(&Path);
        let damage: FileDamage = |path| fs::write(path, "?").expect("written");
        let remove: FileDamage = |path| fs::remove_file(path).expect("removed");
        for saves in 1..=3_usize {
            for harm in [damage, remove] {
                for is_backup in [false, true] {
                    let directory = tempfile::tempdir().expect("a directory");
                    let path = directory.path().join("table.json");
                    assert_eq!(read_table(&path, parse).expect("nothing is there"), None);
                    for save in 1..=saves {
                        replace_table(&path, format!("table {save}").as_bytes()).expect("saved");
                    }
                    harm(&if is_backup { backup_of(&path) } else { path.clone() });
                    let newest = if is_backup { saves } else { saves.max(2) - 1 };
                    let expected = LoadedTable { table: format!("table {newest}"), is_backup: !is_backup };
                    assert_eq!(read_table(&path, parse).expect("one is whole"), Some(expected), "of {saves} saves");
                }
            }
        }
    }

    #[test]
    fn read_fails_with_working_advice_when_both_files_are_damaged() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("table.json");
        replace_table(&path, b"table 1").expect("saved");
        let files = [path.clone(), backup_of(&path)];
        files.iter().for_each(|file| fs::write(file, "?").expect("written"));
        let error = read_table(&path, parse).expect_err("nothing is whole").to_string();
        assert!(error.contains("table.json.bak is damaged (it has no head)"), "{error}");
        assert!(error.contains("remove it and its .bak"), "{error}");
        files.iter().for_each(|file| fs::remove_file(file).expect("removed"));
        assert_eq!(read_table(&path, parse).expect("it is as if never saved"), None);
    }
}
