//! The commit log, consume queues and recovery in Apache RocketMQ's disk format. All calls are synchronous.
//!
//! [`Store::append`] writes groups of messages to the log and returns their places. A message is acknowledged once the
//! high watermark ([`Store::high_watermark`], [`StoreListener::high_watermark`]) has passed its end. It is readable
//! once the visible mark has. A slave's store takes its master's bytes with [`Store::receive`] instead.
//!
//! The caller's [`DispatchRules`] say what a record means for its queue entry. `docs/internals/format.md` draws the
//! files.

mod append;
pub mod backend;
mod checkpoint;
mod checksums;
mod clock;
mod cold_regions;
mod compatibility;
mod core;
mod correction;
mod entries;
mod error;
mod failpoints;
mod file_lengths;
mod flush_pacer;
mod index;
mod marks;
mod number_set;
mod options;
mod prefetch;
mod pull;
mod query;
mod queue;
mod receive;
mod record_reader;
mod recovery;
mod replication;
mod reserve;
mod retention;
mod retirement;
mod segments;
mod skipped_ranges;
mod store;
mod threads;
pub mod timer;
mod verify;

pub use append::{AppendedRecordOffsets, has_entry};
#[cfg(feature = "testing")]
pub use backend::MemoryBackend;
pub use backend::{Backend, FileBackend};
pub use clock::{CLOCK_TOLERANCE, Clock, ManualClock, SystemClock};
pub use compatibility::{FORMAT, check_compatibility};
pub use core::{MessageArrival, StoreListener};
pub use error::{
    AppendError, ChecksumMismatch, CloseError, DiskError, DiskFull, FlushWaitError, OpenError, PoisonedError,
    ReadError, ReplicaAppendError, TruncateError,
};
pub use failpoints::failpoint;
pub use index::{IndexOptions, TimeWindow};
pub use options::{DefaultDispatchRules, DispatchRules, FlushMode, QUEUE_ENTRY_BYTES, StoreOptions};
pub use pull::{
    BoundaryType, FilterDecision, PullFilter, PullLimits, PullStatus, PulledRecords, QueueBounds, RecordFilter,
};
pub use query::{KeyQueryResult, QueryKeyKind};
pub use queue::{QueueEntry, saved_queue_offsets};
pub use recovery::RecoveryReport;
pub use replication::QueueEnd;
pub use reserve::AppendPriority;
pub use retention::OldestSegment;
pub use store::{RecordIter, Store};
pub use verify::{
    AffectedMessages, LogRepairSession, RebuildReport, RepairAdvice, Severity, VerifyFinding, VerifyReport,
    intact_log_bytes, rebuild, verify, verify_timers,
};
