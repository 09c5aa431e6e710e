//! Keeps the key indexes of parts on the local disk, up to a limit. The files are derived and never synced: a damaged
//! one counts as absent. All methods may wait for the disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use mq_protocol::ids::LogOffset;
use mq_store::Backend;
use mq_store::backend::FileAllocationMode;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::format::key_index::{self, CandidateBlocks, KeyHash};
use crate::format::object_keys::LogDigest;

const DIRECTORY: &str = "checkback/tier/footers";
/// Limits the memory of the list of files to about 4 MiB.
const MAX_FILES: usize = 65_536;

pub(crate) struct KeyIndexFiles {
    backend: Arc<dyn Backend>,
    limit_bytes: u64,
    /// `None` until the directory has been listed.
    files: Mutex<Option<FileList>>,
}

#[derive(Default)]
struct FileList {
    lengths: BTreeMap<LogDigest, u32>,
    bytes: u64,
}

impl FileList {
    fn insert(&mut self, log: LogDigest, length: u32) {
        self.bytes += u64::from(length);
        self.bytes -= self.lengths.insert(log, length).map_or(0, u64::from);
    }
}

fn path(log: LogDigest, length: u32) -> String {
    format!("{DIRECTORY}/{:020}-{:020}-{}-{length}", log.start.0, log.end.0, log.crc)
}

fn parse(name: &str) -> Option<(LogDigest, u32)> {
    let [start, end, crc, length] = name.split('-').collect::<Vec<_>>()[..] else { return None };
    let log = LogDigest { start: start.parse().ok()?, end: end.parse().ok()?, crc: crc.parse().ok()? };
    Some((log, length.parse().ok()?))
}

impl KeyIndexFiles {
    pub(crate) fn new(backend: Arc<dyn Backend>, limit_bytes: u64) -> Self {
        Self { backend, limit_bytes, files: Mutex::new(None) }
    }

    fn files(&self) -> MappedMutexGuard<'_, FileList> {
        let list = || {
            let mut files = FileList::default();
            let entries = self.backend.list(DIRECTORY).unwrap_or_default();
            entries.iter().filter_map(|entry| parse(&entry.name)).for_each(|(log, length)| files.insert(log, length));
            files
        };
        MutexGuard::map(self.files.lock(), |files| files.get_or_insert_with(list))
    }

    /// Returns `None` if the part's index is not here.
    pub(crate) fn lookup(&self, log: LogDigest, hash: KeyHash) -> Option<CandidateBlocks> {
        let length = *self.files().lengths.get(&log)?;
        let found = self.backend.open(&path(log, length)).ok().and_then(|file| {
            let read = |range: std::ops::Range<usize>| {
                let mut bytes = vec![0; range.len()];
                file.read_at(range.start as u64, &mut bytes).ok().map(|()| bytes)
            };
            key_index::lookup(hash, length as usize, read).ok()
        });
        if found.is_none() {
            self.remove(&mut self.files(), log);
        }
        found
    }

    /// Adds an index. Those of the oldest parts make room, because searches begin with the newest.
    pub(crate) fn insert(&self, log: LogDigest, index: &[u8]) {
        let mut files = self.files();
        if files.lengths.contains_key(&log) {
            return;
        }
        let length = index.len() as u32;
        files.insert(log, length);
        while (files.bytes > self.limit_bytes || files.lengths.len() > MAX_FILES)
            && let Some(oldest) = files.lengths.keys().next().copied()
        {
            self.remove(&mut files, oldest);
        }
        let write = || -> io::Result<()> {
            self.backend.create(&path(log, length), length.into(), FileAllocationMode::Sparse)?.write_at(0, index)
        };
        if files.lengths.contains_key(&log)
            && let Err(error) = write()
        {
            tracing::debug!(%error, "a key index was not cached");
            self.remove(&mut files, log);
        }
    }

    pub(crate) fn remove_below(&self, end: LogOffset) {
        let mut files = self.files();
        while let Some(oldest) = files.lengths.keys().next().copied().filter(|oldest| oldest.end <= end) {
            self.remove(&mut files, oldest);
        }
    }

    fn remove(&self, files: &mut FileList, log: LogDigest) {
        if let Some(length) = files.lengths.remove(&log) {
            files.bytes -= u64::from(length);
            self.backend.remove(&path(log, length)).ok();
        }
    }
}
