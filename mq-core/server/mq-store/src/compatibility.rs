//! Rejects directories that this release cannot continue: those in a newer format, and those in which Apache RocketMQ
//! keeps data that this store would ignore. `docs/operate/upgrading.md#the-policy` has the policy.

use std::io;

use crate::backend::{Backend, DirEntry, open_if_exists, replace_file};
use crate::error::{IoResultPathExt, OpenError};
use crate::queue;
use crate::store::Store;

/// The newest format of the directory that this release reads, including the broker's and the replica's files in it.
/// A release raises it when an older one would misread or ignore something that it writes.
pub const FORMAT: u32 = 2;
/// Holds the format as a decimal number. A store without this file has format 1, as Apache's stores do.
const FORMAT_PATH: &str = "checkback/format";
const MAX_FORMAT_FILE_BYTES: u64 = 16;

const QUEUES: &str = "consume queues in RocksDB cannot be read; see docs/operate/apache.md#what-moves";
const TABLES: &str = "topics, groups and offsets in RocksDB cannot be read; see docs/operate/apache.md#what-moves";
const USERS: &str = "users and access lists in RocksDB cannot be read; see docs/operate/apache.md#what-moves";
/// Apache's databases. It creates some although their feature is off, so only one with data is rejected.
const ROCKSDB_DIRECTORIES: [(&str, &str); 10] = [
    ("consumequeue_rocksdb", QUEUES),
    ("config/topics", TABLES),
    ("config/subscriptionGroups", TABLES),
    ("config/consumerOffsets", TABLES),
    ("config/metadata", TABLES),
    ("config/rdb", TABLES),
    ("config/users", USERS),
    ("config/acls", USERS),
    ("rocksdbstore", "timers, transactions and keys in RocksDB cannot be read; see docs/operate/apache.md#what-moves"),
    ("kvStore", "popped messages in RocksDB cannot be read; see docs/operate/apache.md#what-moves"),
];

/// Fails if this release cannot continue the directory. Changes nothing, and needs no lock.
pub fn check_compatibility(backend: &dyn Backend) -> Result<(), OpenError> {
    let unsupported = |path: &str, reason| Err(OpenError::Unsupported { path: backend.locate(path), reason });
    match read_format(backend).at_path(backend, FORMAT_PATH)? {
        Some(found) if found > FORMAT => {
            return Err(OpenError::NewerFormat { path: backend.locate(FORMAT_PATH), found });
        }
        Some(_) => {}
        None => return unsupported(FORMAT_PATH, "the file has no format number; restore it from a copy"),
    }
    let list = |directory: &str| backend.list(directory).at_path(backend, directory);
    if let Some(entry) = list("")?.iter().find(|entry| entry.name.starts_with("dledger-")) {
        return unsupported(&entry.name, "a DLedger log cannot be continued; see docs/operate/apache.md#what-moves");
    }
    // Even an empty database here is rejected, because the queue files would be written into its directory.
    if list(queue::DIRECTORY)?.iter().any(|entry| entry.name == "CURRENT") {
        return unsupported(queue::DIRECTORY, QUEUES);
    }
    for (directory, reason) in ROCKSDB_DIRECTORIES {
        if has_rocksdb_data(backend, directory).at_path(backend, directory)? {
            return unsupported(directory, reason);
        }
    }
    Ok(())
}

impl Store {
    /// Records this release's format durably, so that older releases reject the directory. Call it before anything is
    /// written in that format.
    pub fn raise_format(&self) -> Result<(), OpenError> {
        let backend = self.files();
        if read_format(backend).at_path(backend, FORMAT_PATH)? != Some(FORMAT) {
            replace_file(backend, FORMAT_PATH, format!("{FORMAT}\n").as_bytes()).at_path(backend, FORMAT_PATH)?;
        }
        Ok(())
    }
}

/// Returns `None` if the file has no number.
fn read_format(backend: &dyn Backend) -> io::Result<Option<u32>> {
    let Some(file) = open_if_exists(backend, FORMAT_PATH)? else { return Ok(Some(1)) };
    let mut bytes = vec![0; file.bytes()?.min(MAX_FORMAT_FILE_BYTES) as usize];
    file.read_at(0, &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().parse().ok())
}

/// RocksDB keeps data in tables (`.sst`) and write-ahead logs (`.log`). An unused database has one empty log.
fn has_rocksdb_data(backend: &dyn Backend, directory: &str) -> io::Result<bool> {
    for DirEntry { name, .. } in backend.list(directory)? {
        let is_data_file = matches!(name.rsplit_once('.'), Some((_, "sst" | "log")));
        if is_data_file && backend.open(&format!("{directory}/{name}"))?.bytes()? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}
