//! The store's options, and its fixed limits.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};

use crate::index::IndexOptions;

/// One entry of a consume-queue file: log offset u64, record size u32, tags code i64.
pub const QUEUE_ENTRY_BYTES: u64 = 20;
/// The limit of open descriptors of queue files. Enough for the busy ones.
pub(crate) const OPEN_QUEUE_FILES: u64 = 1280;
/// Queue files may take this fraction of the process's descriptors: one in four.
pub(crate) const OPEN_QUEUE_FILES_SHARE: u64 = 4;
/// Queue entries that may stay in memory so that each write to a queue file carries many: 12 MiB. With thousands of busy
/// queues, most writes have to open their file.
pub(crate) const BUFFERED_ENTRIES: usize = 512 * 1024;
/// The queues that are written at each [`WRITE_OUT_INTERVAL`], unless more than [`BUFFERED_ENTRIES`] would stay in memory.
pub(crate) const QUEUES_PER_WRITE_OUT: usize = 1024;
/// Appends are rejected when this many queue entries wait in memory because their files cannot be written.
pub(crate) const MAX_WAITING_ENTRIES: usize = 1024 * 1024;
/// How often waiting queue entries are written to their files.
pub(crate) const WRITE_OUT_INTERVAL: Duration = Duration::from_secs(1);
/// How often queue files are synced and the checkpoint moves. Limits what is read again after an unclean end.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// How often checksums follow the durable mark. Limits how much of the log has none.
pub(crate) const CHECKSUM_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two rounds of a checksum thread that catches up, so that it leaves disk time to others.
pub(crate) const CHECKSUM_PAUSE: Duration = Duration::from_millis(100);
/// How far the index may lag behind new messages. A query catches up by itself.
pub(crate) const INDEX_INTERVAL: Duration = Duration::from_millis(100);
/// How often the index looks for new messages after a while without any.
pub(crate) const INDEX_IDLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// Messages are visible once fdatasync has made them durable. One sync covers all messages that arrived during the
    /// previous one.
    Sync,
    /// Messages are visible once appended. The log is synced at this interval, so a power failure loses the last
    /// messages.
    Async { interval: Duration },
    /// The store has no threads: marks move only in [`crate::Store::flush`] and [`crate::Store::settle`]. Simulations
    /// use it, because they need the same calls in the same order each time.
    Manual,
}

#[derive(Clone)]
pub struct StoreOptions {
    /// Applies to a new store. The files of an existing one keep their length.
    pub segment_bytes: u64,
    /// Applies to a new store. The files of an existing one keep their length.
    pub queue_file_entries: u64,
    /// Disk space that has to stay free for others when a segment is created. Without it the log accepts no more
    /// messages.
    pub min_free_bytes: u64,
    pub flush: FlushMode,
    /// This many of the log's newest bytes count as being in memory. The store never evicts them from the page cache.
    pub hot_bytes: u64,
    /// The limit of page cache for what pulls read from the disk, so that a backlog does not displace the newest bytes.
    pub cold_cache_bytes: u64,
    /// Writes checksums of the whole log beside it. Existing checksums are compared in any case.
    pub checksums: bool,
    pub rules: Arc<dyn DispatchRules>,
    /// Indexes messages by key. `None`: messages cannot be found by key.
    pub index: Option<IndexOptions>,
    /// How far the log is known to be committed. A start shows that much, and what the store's files prove to have been
    /// visible before. The rest waits for [`crate::Store::set_committed`]. `None`: all of the log is committed, now and
    /// later.
    pub committed: Option<LogOffset>,
    /// The store follows another log: it grows by [`crate::Store::receive`], and appends are rejected.
    pub is_follower: bool,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            queue_file_entries: 300_000,
            min_free_bytes: 0,
            flush: FlushMode::Sync,
            hot_bytes: 1 << 30,
            cold_cache_bytes: 256 << 20,
            checksums: true,
            rules: Arc::new(DefaultDispatchRules),
            index: None,
            committed: None,
            is_follower: false,
        }
    }
}

/// Decisions that depend on what a record means. They must be pure: recovery asks again and needs the same results.
pub trait DispatchRules: Send + Sync {
    /// The tags code of the record's queue entry. For delayed messages it is the time of delivery.
    fn tags_code(&self, message: &Message, store_timestamp: UnixMillis) -> i64 {
        let _ = store_timestamp;
        message.tags_code()
    }

    /// Returns true if a queue entry on disk has the tags code of its record.
    fn fits(&self, tags_code: i64, record: &StoredMessage) -> bool {
        tags_code == self.tags_code(&record.message, record.store_timestamp)
    }

    /// How many records directly behind this one belong to the same append. Recovery cuts an incomplete group at its
    /// first byte.
    fn followers(&self, record: &StoredMessage) -> usize {
        let _ = record;
        0
    }
}

/// The tags code is the hash of the tags, and each record is a group of its own.
#[derive(Clone, Copy, Debug, Default)]
pub struct DefaultDispatchRules;

impl DispatchRules for DefaultDispatchRules {}
