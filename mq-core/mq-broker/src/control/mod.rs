//! The control records of a replica group. They carry what the master knows besides messages through the log, so that
//! every replica has it at the same offset. This folder knows the tables as JSON and bytes only.
//!
//! Deletions of topics are recorded by every master, also outside of a group.

mod archive_rules;
mod deletions;
mod record;
mod recorder;
mod replay;

pub(crate) use archive_rules::ControlRecordRules;
pub(crate) use deletions::TopicDeletionTracker;
pub(crate) use record::{ControlRecord, RECORDS, ReplicatedTableName};
pub(crate) use recorder::ControlRecorder;
pub(crate) use replay::{
    ControlRecordReplayer, ControlReplayBatch, ControlReplayError, has_snapshot, has_users, last_snapshot,
};
