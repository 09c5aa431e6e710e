//! The audit log of operators' actions: JSON lines in `checkback/audit.jsonl`, each synced to disk. A full file
//! becomes `audit.1.jsonl`, and the oldest one is deleted.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::Serialize;

/// Limit of one file, some 20,000 lines.
const MAX_BYTES: u64 = 4 << 20;
/// Number of full files beside the current one.
const MAX_ROTATED_FILES: u32 = 4;
/// How much of the current file operators see through a request, some 300 lines.
const TAIL_BYTES: u64 = 64 << 10;

/// Each text of an entry is cut to this number of characters.
const MAX_TEXT_CHARS: usize = 1024;

/// What the audit says about a change of users, settings or offsets. It must not have a password or a key.
#[derive(Serialize)]
pub(crate) struct AuditEntry {
    pub(crate) action: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) change: String,
}

impl AuditEntry {
    pub(crate) fn new(action: &str, subject: &str) -> Self {
        Self { action: format!("{action} {}", printable(subject)), change: String::new() }
    }

    pub(crate) fn with_change(self, change: impl AsRef<str>) -> Self {
        Self { change: printable(change.as_ref()), ..self }
    }
}

fn printable(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(MAX_TEXT_CHARS).collect()
}

pub(crate) struct AuditLog {
    directory: PathBuf,
    max_bytes: u64,
    /// Opened for the first line, closed after a failed one.
    file: Mutex<Option<File>>,
}

impl AuditLog {
    /// Creates no file before the first line.
    pub(crate) fn new(store_root: &Path) -> Self {
        Self { directory: store_root.join("checkback"), max_bytes: MAX_BYTES, file: Mutex::new(None) }
    }

    /// Writes a line and returns once it is on disk.
    pub(crate) fn write(&self, line: &impl Serialize) -> io::Result<()> {
        let mut text = serde_json::to_vec(line)?;
        text.push(b'\n');
        let mut held = self.file.lock();
        let mut file = match held.take() {
            Some(file) => file,
            None => self.open()?,
        };
        if file.stream_position()? + text.len() as u64 > self.max_bytes {
            self.rotate()?;
            file = self.open()?;
        }
        file.write_all(&text)?;
        file.sync_data()?;
        *held = Some(file);
        Ok(())
    }

    /// Returns the whole lines of the last [`TAIL_BYTES`], oldest first. A line that a crash tore may be among them.
    pub(crate) fn tail(&self) -> io::Result<Vec<String>> {
        let _no_rotation = self.file.lock();
        let mut file = match File::open(self.path(0)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            file => file?,
        };
        let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).lines().skip(usize::from(start > 0)).map(str::to_owned).collect())
    }

    fn path(&self, number: u32) -> PathBuf {
        match number {
            0 => self.directory.join("audit.jsonl"),
            number => self.directory.join(format!("audit.{number}.jsonl")),
        }
    }

    /// Opens the file for appending, on a new line if a crash tore the last one.
    fn open(&self) -> io::Result<File> {
        fs::create_dir_all(&self.directory)?;
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(self.path(0))?;
        if file.seek(SeekFrom::End(0))? == 0 {
            File::open(&self.directory)?.sync_all()?;
            return Ok(file);
        }
        let mut last = [0];
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        Ok(file)
    }

    fn rotate(&self) -> io::Result<()> {
        for number in (0..MAX_ROTATED_FILES).rev() {
            match fs::rename(self.path(number), self.path(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(path: PathBuf) -> Vec<String> {
        fs::read_to_string(path).map(|text| text.lines().map(str::to_owned).collect()).unwrap_or_default()
    }

    #[test]
    fn torn_line_does_not_corrupt_lines_after_a_restart() {
        let root = tempfile::tempdir().expect("a directory");
        AuditLog::new(root.path()).write(&1).expect("written");
        let path = root.path().join("checkback/audit.jsonl");
        fs::write(&path, "1\n{\"torn").expect("written");
        let audit = AuditLog::new(root.path());
        audit.write(&2).expect("written");
        audit.write(&3).expect("written");
        assert_eq!(lines(path), ["1", "{\"torn", "2", "3"]);
    }

    #[test]
    fn full_file_is_rotated_and_the_oldest_is_deleted() {
        let root = tempfile::tempdir().expect("a directory");
        let audit = AuditLog { max_bytes: 4, ..AuditLog::new(root.path()) };
        for number in 0..16 {
            audit.write(&number).expect("written");
        }
        let kept: Vec<_> = (0..=MAX_ROTATED_FILES + 1).map(|number| lines(audit.path(number))).collect();
        assert_eq!(kept, [vec!["15"], vec!["14"], vec!["13"], vec!["12"], vec!["11"], vec![]]);
    }
}
