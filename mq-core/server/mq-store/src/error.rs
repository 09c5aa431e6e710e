//! The store's errors: one struct per fact, one enum per operation.

use std::io;
use std::sync::Arc;

use bytestring::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::record::{RecordEncodeError, RecordError};

use crate::backend::Backend;

/// The disk is full. Writes resume when space is freed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the disk is full at {path}: {used_bytes} of {limit_bytes} bytes are used")]
pub struct DiskFull {
    pub path: String,
    pub used_bytes: u64,
    pub limit_bytes: u64,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum DiskError {
    #[error(transparent)]
    Full(#[from] DiskFull),
    #[error("{path}: {error}")]
    Io { path: String, error: Arc<io::Error> },
}

impl DiskError {
    pub(crate) fn new(backend: &dyn Backend, path: &str, error: io::Error) -> Self {
        let path = backend.locate(path);
        match (error.kind(), backend.usage()) {
            (io::ErrorKind::StorageFull, Ok(usage)) => {
                DiskFull { path, used_bytes: usage.used_bytes, limit_bytes: usage.limit_bytes }.into()
            }
            _ => Self::Io { path, error: Arc::new(error) },
        }
    }
}

pub(crate) trait IoResultPathExt<T> {
    fn at_path(self, backend: &dyn Backend, path: &str) -> Result<T, DiskError>;
}

impl<T> IoResultPathExt<T> for io::Result<T> {
    fn at_path(self, backend: &dyn Backend, path: &str) -> Result<T, DiskError> {
        self.map_err(|error| DiskError::new(backend, path, error))
    }
}

/// The first failed sync. The state of the unsynced pages is unknown, so the store acknowledges nothing more and never
/// syncs that file again. The process has to end and recover.
#[derive(Clone, Debug, thiserror::Error)]
#[error("a sync of the commit log failed, nothing more is acknowledged: {0}")]
pub struct PoisonedError(pub DiskError);

/// Damaged bytes in a file of the commit log.
#[derive(Clone, Debug, thiserror::Error)]
#[error("bytes {from}..{to} of {path}, at log offset {at}, do not match their checksum")]
pub struct ChecksumMismatch {
    pub path: String,
    pub at: LogOffset,
    pub from: u64,
    pub to: u64,
    /// The original value of the byte, if it is the only wrong one of its range.
    pub(crate) right: Option<u8>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{path}: another process has this store open")]
    Locked { path: String },
    #[error(
        "{path} has {found} bytes instead of {expected}: restore it from a copy; if it is complete and the only file, \
         set mappedFileSizeCommitLog={found}"
    )]
    FileSize { path: String, found: u64, expected: u64 },
    #[error(
        "{path} is missing between other files of the commit log: restore it from a copy; without one, \
         `mq store rebuild --skip-damaged` loses its messages, so that the rest can be read"
    )]
    Gap { path: String },
    #[error(
        "{path} is damaged at log offset {at} ({reason}), below offset {durable} that was durable; \
         nothing was changed: run `mq store rebuild`, which corrects single wrong bytes, or restore the file from a copy; \
         without one, `mq store rebuild --skip-damaged` loses what is damaged, so that the rest can be read"
    )]
    Damaged { path: String, at: LogOffset, durable: LogOffset, reason: String },
    #[error("the part of the log that is not committed does not continue the queues: {0}; run `mq store rebuild`")]
    Uncommitted(#[from] ReplicaAppendError),
    #[error(
        "{path}: the store has format {found}, and this release reads formats up to {known}; nothing was changed: start the \
         newer release that wrote it, or see docs/operate/upgrading.md#downgrade",
        known = crate::compatibility::FORMAT
    )]
    NewerFormat { path: String, found: u32 },
    #[error("{path}: {reason}")]
    Unsupported { path: String, reason: &'static str },
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Poisoned(#[from] PoisonedError),
    #[error("record {record} of group {group}: {source}")]
    Encode { group: usize, record: usize, source: RecordEncodeError },
    #[error("group {group} takes {bytes} bytes, a segment has room for {limit}")]
    GroupTooLarge { group: usize, bytes: u64, limit: u64 },
    #[error("group {group}: {topic:?} cannot name a directory")]
    TopicName { group: usize, topic: String },
    #[error(
        "{full}. The remaining space is a reserve for verdicts and acknowledgements. Messages are accepted again once \
         {needed_bytes} bytes are free (one log file plus minFreeDiskBytes): free disk space, lower fileReservedTime to \
         delete the messages that no group keeps, or set cleanFileForciblyEnable=true to delete the oldest messages even if \
         they are unread"
    )]
    ReserveReached { full: DiskFull, needed_bytes: u64 },
    #[error(
        "the disk is full on too many in-sync replicas. Their remaining space is a reserve for verdicts and acknowledgements. \
         Messages are accepted again once they have room for one log file plus minFreeDiskBytes: free disk space there, or \
         lower fileReservedTime to delete the messages that no group keeps"
    )]
    ReplicasFull,
    #[error("the store is closed")]
    Closed,
    #[error("this broker is a slave, and only its master writes the log")]
    IsFollower,
}

/// Why the bytes of another log were not taken. The store is unchanged.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReplicaAppendError {
    /// The same bytes may be taken later.
    #[error(transparent)]
    Store(#[from] AppendError),
    #[error("the bytes begin at log offset {at}, and this log ends at {end}")]
    Misplaced { at: LogOffset, end: LogOffset },
    #[error(
        "the bytes at log offset {at} do not fit files of {segment_bytes} bytes; mappedFileSizeCommitLog must be the same \
         at master and slave"
    )]
    SegmentBytes { at: LogOffset, segment_bytes: u64 },
    #[error("{0}")]
    Record(ReadError),
    #[error("the record at log offset {at} has offset {stated} of topic {topic} queue {queue_id}, and {next} is next")]
    QueueOffset { at: LogOffset, topic: ByteString, queue_id: QueueId, stated: QueueOffset, next: QueueOffset },
}

impl From<DiskError> for ReplicaAppendError {
    fn from(error: DiskError) -> Self {
        Self::Store(error.into())
    }
}

impl AppendError {
    /// The group that can never be appended. `None` if the cause is the store's state.
    #[must_use]
    pub fn invalid_group(&self) -> Option<usize> {
        match self {
            Self::Encode { group, .. } | Self::GroupTooLarge { group, .. } | Self::TopicName { group, .. } => {
                Some(*group)
            }
            Self::Disk(_)
            | Self::ReserveReached { .. }
            | Self::ReplicasFull
            | Self::Poisoned(_)
            | Self::Closed
            | Self::IsFollower => None,
        }
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("no readable record at log offset {at}: {reason}")]
    NotARecord { at: LogOffset, reason: RecordError },
    #[error("the record at log offset {at} states log offset {stated}")]
    Misplaced { at: LogOffset, stated: LogOffset },
    #[error("the record at log offset {at} states queue offset {stated}, which no queue can have")]
    QueueOffset { at: LogOffset, stated: QueueOffset },
    #[error(transparent)]
    Mismatch(#[from] ChecksumMismatch),
    #[error("the record at log offset {at} is damaged: {mismatch}")]
    Damaged { at: LogOffset, mismatch: ChecksumMismatch },
    #[error("the message at log offset {at} was damaged, and `mq store rebuild --skip-damaged` has skipped it")]
    Skipped { at: LogOffset },
    #[error(
        "the entry of topic {topic} queue {queue_id} offset {offset} does not point to its message; stop the \
         broker, run `mq store rebuild` and start it again"
    )]
    Entry { topic: ByteString, queue_id: QueueId, offset: QueueOffset },
}

impl ReadError {
    /// Bytes on disk changed since they were written.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        !matches!(self, Self::Disk(_))
    }

    /// The bytes that differ from their checksum, if that is why the read failed.
    #[must_use]
    pub fn mismatch(&self) -> Option<&ChecksumMismatch> {
        match self {
            Self::Mismatch(mismatch) | Self::Damaged { mismatch, .. } => Some(mismatch),
            _ => None,
        }
    }

    /// The place of a record that can never be read. `None` if a later read may succeed.
    #[must_use]
    pub fn damaged_at(&self) -> Option<LogOffset> {
        match self {
            Self::NotARecord { at, .. }
            | Self::Misplaced { at, .. }
            | Self::QueueOffset { at, .. }
            | Self::Damaged { at, .. }
            | Self::Skipped { at } => Some(*at),
            Self::Disk(_) | Self::Mismatch(_) | Self::Entry { .. } => None,
        }
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum FlushWaitError {
    #[error(transparent)]
    Poisoned(#[from] PoisonedError),
    #[error("log offset {0} is not yet on the disks of all replicas")]
    TimedOut(LogOffset),
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum TruncateError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Poisoned(#[from] PoisonedError),
    #[error("log offset {at} is not between the visible mark {visible} and the end {end}")]
    OutOfRange { at: LogOffset, visible: LogOffset, end: LogOffset },
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum CloseError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Poisoned(#[from] PoisonedError),
}
