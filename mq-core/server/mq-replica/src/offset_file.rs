//! A file with one log offset, which a replica needs at its next start.
//!
//! ```text
//! 0 log offset u64    8 CRC-32 of the offset u32
//! ```
//!
//! It is written without a sync. So it is for offsets of which an older one, or 0, is safe to use.

use std::io;
use std::sync::Arc;

use mq_protocol::ids::LogOffset;
use mq_store::Backend;
use mq_store::backend::{File, open_if_exists, replace_file};

const BYTES: usize = 12;

pub struct OffsetCheckpointFile(Arc<dyn File>);

impl OffsetCheckpointFile {
    /// Opens or creates the file in a store's directory.
    pub fn open(backend: &dyn Backend, path: &str) -> io::Result<Self> {
        let create = || replace_file(backend, path, &encode(LogOffset::ZERO));
        open_if_exists(backend, path)?.map_or_else(create, Ok).map(Self)
    }

    /// Returns the saved offset, or 0 if it cannot be read.
    #[must_use]
    pub fn read(&self) -> LogOffset {
        let mut bytes = [0; BYTES];
        let stated = self.0.read_at(0, &mut bytes).ok().and_then(|()| bytes.first_chunk().copied());
        let stated = stated.map(|offset| LogOffset(u64::from_be_bytes(offset)));
        stated.filter(|stated| encode(*stated) == bytes).unwrap_or_default()
    }

    /// Saves the offset, or says why the disk rejects it.
    pub fn try_write(&self, offset: LogOffset) -> io::Result<()> {
        self.0.write_at(0, &encode(offset))
    }

    /// Saves the offset, or logs why the disk rejects it.
    pub fn write(&self, offset: LogOffset) {
        if let Err(error) = self.try_write(offset) {
            tracing::warn!(%error, "a file in checkback/replica could not be written; the next start uses an older offset");
        }
    }
}

fn encode(offset: LogOffset) -> Vec<u8> {
    let offset = offset.0.to_be_bytes();
    [&offset[..], &crc32fast::hash(&offset).to_be_bytes()].concat()
}
