//! The store directory before and after a restore. It has a marker file in between, so that no broker starts on a part
//! of the log, and so that the next restore may delete that part.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use mq_protocol::ids::LogOffset;
use mq_store::backend::{FileAllocationMode, LockGuard, open_if_exists};
use mq_store::{Backend, FileBackend};
use mq_tier::Backup;

use super::RestoreError;
use crate::broker::{StartError, TopicSyncOffsetFile};
use crate::config::BrokerConfig;
use crate::node::directory::remove_files_in;

const MARKER: &str = "restore-unfinished";
const LOCK: &str = "lock";
/// A new file system has this directory, and only root may read it.
const LOST_AND_FOUND: &str = "lost+found";
/// What a restore writes besides the marker and the lock. Nothing else is ever deleted.
const WRITTEN_ENTRIES: [&str; 8] =
    ["abort", "checkback", "checkpoint", "commitlog", "config", "consumequeue", "timerlog", "timerwheel"];

pub(in crate::node) fn check_no_restore_is_unfinished(
    backend: &dyn Backend,
    config: &BrokerConfig,
) -> Result<(), StartError> {
    let io_error = |error| StartError::Config { directory: config.store_root.clone(), error };
    if open_if_exists(backend, MARKER).map_err(io_error)?.is_none() {
        return Ok(());
    }
    Err(StartError::Directory(
        "a restore into it is running or has failed; run `mq store restore` to its end, or empty the directory".into(),
    ))
}

pub(super) struct RestoreDirectory {
    backend: Arc<dyn Backend>,
    /// The tables are in this directory with any backend.
    root: PathBuf,
}

impl RestoreDirectory {
    pub(super) fn new(backend: Arc<dyn Backend>, config: &BrokerConfig) -> Self {
        Self { backend, root: config.store_root.clone() }
    }

    /// Marks an empty directory, or empties a marked one.
    pub(super) fn begin(&self) -> Result<(), RestoreError> {
        let io_error = |error| self.error(error);
        let _lock = self.lock()?;
        if open_if_exists(&*self.backend, MARKER).map_err(io_error)?.is_some() {
            return self.remove_written().map_err(io_error);
        }
        let tables = FileBackend::new(&self.root).map_err(io_error)?;
        for backend in [&*self.backend, &tables] {
            if let Some(path) = first_file(backend, "").map_err(io_error)? {
                return Err(RestoreError::NotEmpty(backend.locate(&path)));
            }
        }
        let marker = self.backend.create(MARKER, 0, FileAllocationMode::Sparse).map_err(io_error)?;
        marker.sync().and_then(|()| self.backend.sync_directory("")).map_err(io_error)
    }

    /// Makes the closed store one on which a master starts.
    pub(super) fn finish(&self, backup: &Backup, end: LogOffset) -> Result<(), RestoreError> {
        let io_error = |error| self.error(error);
        let _lock = self.lock()?;
        TopicSyncOffsetFile::remove(&*self.backend).map_err(io_error)?;
        backup.mark_restored(&*self.backend, end)?;
        // Some files of a running broker are never synced, because its next start could replay their records.
        self.backend.sync_all().map_err(io_error)?;
        self.backend.remove(MARKER).and_then(|()| self.backend.sync_directory("")).map_err(io_error)
    }

    fn remove_written(&self) -> io::Result<()> {
        for entry in self.backend.list("")?.iter().filter(|entry| WRITTEN_ENTRIES.contains(&entry.name.as_str())) {
            if entry.is_directory {
                remove_files_in(&*self.backend, &entry.name)?;
            } else {
                self.backend.remove(&entry.name)?;
            }
        }
        for directory in WRITTEN_ENTRIES.iter().map(|name| self.root.join(name)).filter(|path| path.is_dir()) {
            fs::remove_dir_all(directory)?;
        }
        Ok(())
    }

    fn lock(&self) -> Result<LockGuard, RestoreError> {
        self.backend.lock(LOCK).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => RestoreError::InUse(self.root.clone()),
            _ => self.error(error),
        })
    }

    fn error(&self, error: io::Error) -> RestoreError {
        RestoreError::Directory { directory: self.root.clone(), error }
    }
}

fn path_in(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}

/// Returns any file at or below `directory`, except for those that an unused store directory has.
fn first_file(backend: &dyn Backend, directory: &str) -> io::Result<Option<String>> {
    for entry in backend.list(directory)? {
        let found = match path_in(directory, &entry.name) {
            path if path == LOCK || path == LOST_AND_FOUND => None,
            path if entry.is_directory => first_file(backend, &path)?,
            path => Some(path),
        };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}
