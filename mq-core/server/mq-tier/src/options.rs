//! The plain types of the public interface.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_store::QueueEnd;

use crate::error::TierError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveOptions {
    /// A part ends once it has this much log, at most 256 MiB. A branch keeps the value that it began with.
    pub part_bytes: u64,
    /// A part ends before a record that is this much newer than its first. A branch keeps the value that it began with.
    pub part_span: Duration,
    /// How long committed bytes may wait for their upload, and how often a node lists the bucket.
    pub tail_interval: Duration,
    /// The memory for blocks, directories and listings.
    pub cache_bytes: u64,
    /// The disk space for the key indexes of footers.
    pub footer_cache_bytes: u64,
    /// How much of its queue is fetched ahead of a sequential reader.
    pub read_ahead_bytes: u64,
}

impl Default for ArchiveOptions {
    fn default() -> Self {
        Self {
            part_bytes: 32 << 20,
            part_span: Duration::from_secs(3600),
            tail_interval: Duration::from_secs(30),
            cache_bytes: 32 << 20,
            footer_cache_bytes: 1 << 30,
            read_ahead_bytes: 4 << 20,
        }
    }
}

/// What the records of `topic::CONTROL` mean for the archive. The results must depend only on the record.
pub trait LogRules: Send + Sync {
    /// The ends of a topic's queues, if the record deletes that topic.
    fn deleted_queues(&self, record: &StoredMessage) -> Vec<QueueEnd>;
    /// Returns true if the record may reach the bucket only encrypted.
    fn is_secret(&self, record: &StoredMessage) -> bool;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArchiveRole {
    Leader,
    Follower,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedRecord {
    pub queue_offset: QueueOffset,
    pub log_offset: LogOffset,
    pub store_timestamp: UnixMillis,
    /// The record as it was in the log.
    pub bytes: Bytes,
}

/// Consecutive records of a queue that one read returns.
#[derive(Clone, Debug)]
pub struct ArchivedRun {
    pub topic: Arc<str>,
    pub queue: QueueId,
    pub offsets: Range<QueueOffset>,
    /// Estimated from the size of their block.
    pub bytes: u64,
}

/// The messages of a part, ascending in each queue.
#[derive(Clone, Debug)]
pub struct PartContents {
    /// The end of the part's log.
    pub end: LogOffset,
    /// `None`: the part is missing, or its directory is damaged.
    pub runs: Option<Vec<ArchivedRun>>,
}

#[derive(Clone, Debug, Default)]
pub struct ArchiveStatus {
    pub branch: Option<String>,
    /// The first log offset that has not expired.
    pub start: LogOffset,
    pub parts_end: LogOffset,
    /// The end of parts and tails.
    pub uploaded_end: LogOffset,
    pub oldest_time: Option<UnixMillis>,
    /// The store time of the oldest committed byte that is not uploaded.
    pub pending_since: Option<UnixMillis>,
    /// How often the log lost bytes before they were archived.
    pub gaps: u64,
    pub cache_bytes: u64,
    pub cache_hits: u64,
    pub cache_misses: u64,
    /// The error of the last sync.
    pub error: Option<TierError>,
    pub damaged_reads: u64,
}
