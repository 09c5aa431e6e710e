//! Control records carry what a master knows besides messages through the log, so that every replica of a group, and a
//! restore from the archive, has it at the same offset. This folder knows the tables as JSON and bytes only.
//!
//! A master outside a group writes them only while the tier is on. Every master records deletions of topics, imports of
//! timers, the states of dead letters, scheduled deliveries, and the opening of a file after one that has ended early.

mod archive_rules;
mod carried;
mod dead_letters;
mod deletions;
mod file_opening;
mod imports;
mod record;
mod recorder;
mod replay;
mod scheduler;
mod stopped_store;

pub(crate) use archive_rules::ControlRecordRules;
pub(crate) use carried::{CarriedMessages, CarriedRecord, PackingError, QueueRecords, split_records};
pub(crate) use dead_letters::{ClosedDeadLetters, DeadLetterRecord};
pub(crate) use deletions::TopicDeletionTracker;
pub(crate) use file_opening::{is_bookkeeping, open_next_file};
pub(crate) use imports::TimerImportRecord;
pub(crate) use record::{ControlRecord, RECORDS, ReplicatedTableName};
pub(crate) use recorder::ControlRecorder;
pub(crate) use replay::{
    ControlRecordReplayer, ControlReplayBatch, ControlReplayError, has_snapshot, has_users, last_snapshot,
    log_start_of_snapshot,
};
pub(crate) use scheduler::SchedulerRecord;
pub use stopped_store::{has_carried_messages, has_scheduled_groups};
