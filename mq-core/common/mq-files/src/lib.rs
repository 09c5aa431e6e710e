//! Replaces a small file atomically: after a power cut either the old or the new one is there. The message store uses
//! its own backend instead. The crate also reads the text files that people write.

mod table;
mod text;

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub use table::{LoadedTable, backup_of, read_table, replace_table};
pub use text::{read_commented_text, read_text, read_text_from};

/// Writes a temporary neighbour, syncs it, renames it over `path` and syncs the directory.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_mode(path, bytes, 0o666)
}

/// Replaces a file that holds a secret. Only its owner can read it, also while it is written.
pub fn replace_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_mode(path, bytes, 0o600)
}

fn replace_with_mode(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    fs::create_dir_all(directory)?;
    let mut temporary = name.to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let temporary = directory.join(temporary);
    let write = || {
        let mut file = fs::File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    fs::File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_whole_and_nothing_stays_beside_it() {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("config");
        let path = config.join("topics.json");
        for contents in ["first", "second, and longer", ""] {
            replace(&path, contents.as_bytes()).unwrap();
            assert_eq!(fs::read(&path).unwrap(), contents.as_bytes());
            let names: Vec<_> = fs::read_dir(&config).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            assert_eq!(names, ["topics.json"]);
        }
    }
}
