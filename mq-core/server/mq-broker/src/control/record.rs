//! A control record as a message of `rmq_sys_checkback_state`. Its flag is the form of its body.
//!
//! ```text
//! queue 0   flag 1   JSON of a Record
//!           flag 2   changes of consumer offsets, in the format of their journal
//!           flag 3   a part of all consumer offsets, in that format
//! queue 1   flag 1   JSON of Record::Ends again, so that a start finds the last whole snapshot at once
//! queue 2   flag 1   JSON of Record::Audit; no snapshot has these lines, so a start reads all of them
//! queue 3   flag 1   JSON of Record::Deleted; every master writes these
//! queue 4   flag 1   JSON of Record::TimersImported; its timers follow it in the log
//! queue 5   flag 1   JSON of Record::DeadLetters; the copies of a resend follow it in the log
//! queue 6   flag 4   a pack: carried records of one queue, unchanged
//! queue 7   flag 1   JSON of Record::PackList; its packs precede it in the log
//! ```
//!
//! A new kind of record, or a new table, needs a new version of the group's protocol (`mq-replica/src/group/wire.rs`),
//! because a replica that meets an unknown record ends.

use std::net::SocketAddr;

use bytes::Bytes;
use mq_protocol::ids::{Epoch, LogOffset, QueueId, QueueOffset, ReplicaId, UnixMillis};
use mq_protocol::record::Message;
use mq_protocol::{ByteString, body, sys_flag, topic};
use mq_store::{QueueEnd, ReadError, Store};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::carried::PackSummary;
use super::dead_letters::DeadLetterRecord;
use super::imports::TimerImportRecord;

pub(crate) const RECORDS: QueueId = QueueId(0);
pub(super) const SNAPSHOTS: QueueId = QueueId(1);
pub(super) const AUDIT: QueueId = QueueId(2);
pub(super) const DELETIONS: QueueId = QueueId(3);
pub(super) const IMPORTS: QueueId = QueueId(4);
pub(super) const DEAD_LETTERS: QueueId = QueueId(5);
pub(super) const PACKS: QueueId = QueueId(6);
pub(super) const PACK_LISTS: QueueId = QueueId(7);
pub(super) const SCHEDULERS: QueueId = QueueId(8);

const JSON: i32 = 1;
const OFFSET_CHANGES: i32 = 2;
const OFFSET_SNAPSHOT: i32 = 3;
const PACK: i32 = 4;
const SCHEDULER: i32 = 5;

/// The tables that are recorded as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum ReplicatedTableName {
    /// It has signing keys. It comes first, so that a failure to apply another table cannot delay a revocation.
    Users,
    /// The replicated settings that tools have changed, the retention, and the archive's branch. It comes before the
    /// topics, so that a new replica does not apply its own retention to them.
    Settings,
    Topics,
    Groups,
    RequestModes,
    QueueLocks,
    OrderlyPops,
    /// Resets of offsets that their consumers have not confirmed.
    Resets,
    /// The progress of delay levels and timers.
    Deliveries,
    /// The brokers' drain states, the placements of topics, and the progress of the catalog and of a drain.
    Cluster,
}

impl ReplicatedTableName {
    /// Returns the key of the entries of a table that can be large. A slave applies their changes one by one.
    pub(super) fn entries_key(self) -> Option<&'static str> {
        match self {
            Self::Topics => Some("topicConfigTable"),
            Self::Groups => Some("subscriptionGroupTable"),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum ControlRecord {
    /// The first record of a master. Once it is committed, so is the whole log before it.
    EpochOpened {
        epoch: Epoch,
        master: ReplicaId,
    },
    /// The first record after a file that has ended early. Its store time gives that file its age.
    FileOpened,
    /// Begins a snapshot: all tables, consumer offsets, ends of queues and counts of checks.
    SnapshotBegin,
    /// A part of a snapshot: the format of its writer's store. It keeps an older release from restoring the log.
    Format(u32),
    Table(ReplicatedTableName, Value),
    /// Ends a snapshot. A snapshot without it was cut off by a crash or a change of master.
    #[serde(rename_all = "camelCase")]
    SnapshotEnd {
        /// The offset in queue 0 at which the snapshot begins.
        first: QueueOffset,
        /// The start of the writer's local log. The snapshot lies above it, and so does every record that half
        /// messages, timers, delay levels and pops need from now on.
        log_start: LogOffset,
    },
    /// A JSON Merge Patch.
    Patch(ReplicatedTableName, Value),
    /// Half messages, each with its delivered checks and its attempts that found no producer.
    Checks(Vec<(u64, u16, u32)>),
    /// A part of a snapshot. A new replica cannot learn the end of a queue from its messages once they have expired.
    QueueEnds(Vec<QueueEnd>),
    /// The topic's messages before this record are deleted. Its queues continue at these ends.
    TopicDeleted(String, Vec<QueueEnd>),
    TimersImported(TimerImportRecord),
    DeadLetters(DeadLetterRecord),
    PackList(Vec<PackSummary>),
    /// A line of the audit file of this replica.
    Audit(ReplicaId, Value),
    /// A `Table` that is JSON already. It is read as a `Table`.
    #[serde(skip)]
    SerializedTable(ReplicatedTableName, Bytes),
    #[serde(skip)]
    OffsetChanges(Bytes),
    #[serde(skip)]
    AllOffsets(Bytes),
    #[serde(skip)]
    Pack(Bytes),
    #[serde(skip)]
    Scheduler(Bytes),
}

impl ControlRecord {
    pub(super) fn message(&self, queue_id: QueueId, host: SocketAddr, now: UnixMillis) -> Message {
        let (flag, body) = match self {
            Self::OffsetChanges(bytes) => (OFFSET_CHANGES, bytes.clone()),
            Self::AllOffsets(bytes) => (OFFSET_SNAPSHOT, bytes.clone()),
            Self::Pack(bytes) => (PACK, bytes.clone()),
            Self::Scheduler(bytes) => (SCHEDULER, bytes.clone()),
            Self::SerializedTable(name, table) => {
                let name = body::to_json(name);
                let parts: [&[u8]; 5] = [br#"{"table":["#, &name, b",", table, b"]}"];
                (JSON, Bytes::from(parts.concat()))
            }
            other => (JSON, body::to_json(other)),
        };
        Message {
            topic: ByteString::from_static(topic::CONTROL),
            queue_id,
            flag,
            sys_flag: sys_flag::TRANSACTION_NONE,
            born_timestamp: now,
            born_host: host,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: LogOffset::ZERO,
            properties: ByteString::new(),
            body,
        }
    }

    /// An error says what this version does not know.
    pub(super) fn read(message: &Message) -> Result<Self, String> {
        match message.flag {
            JSON => match serde_json::from_slice::<Self>(&message.body).map_err(|error| error.to_string())? {
                Self::Format(format) if format > mq_store::FORMAT => Err(format!("the store has format {format}")),
                record => Ok(record),
            },
            OFFSET_CHANGES => Ok(Self::OffsetChanges(message.body.clone())),
            OFFSET_SNAPSHOT => Ok(Self::AllOffsets(message.body.clone())),
            PACK => Ok(Self::Pack(message.body.clone())),
            SCHEDULER => Ok(Self::Scheduler(message.body.clone())),
            flag => Err(format!("unknown flag {flag}")),
        }
    }
}

/// A record with its log offset, or the reason why it is damaged or unknown.
type DecodedRecord = Result<(LogOffset, ControlRecord), String>;

/// Returns the offsets of a queue's readable records from `from` on.
pub(super) fn visible_offsets(store: &Store, queue: QueueId, from: QueueOffset) -> impl Iterator<Item = QueueOffset> {
    let bounds = store.queue_bounds(topic::CONTROL, queue);
    // A queue gets its entries a moment before the visible mark passes their records.
    let is_visible = move |offset: &QueueOffset| {
        store.log_offset(topic::CONTROL, queue, *offset).ok().flatten().is_none_or(|at| at < store.visible())
    };
    (from.max(bounds.min).0..bounds.max.0).map(QueueOffset).take_while(is_visible)
}

/// Returns `None` for a record that has expired.
pub(super) fn read_visible(
    store: &Store,
    queue: QueueId,
    offset: QueueOffset,
) -> Result<Option<DecodedRecord>, ReadError> {
    let entry = store.entry(topic::CONTROL, queue, offset);
    match entry.and_then(|entry| entry.map_or(Ok(None), |entry| store.read(entry.log_offset))) {
        Ok(None) => Ok(None),
        Ok(Some(stored)) => Ok(Some(ControlRecord::read(&stored.message).map(|record| (stored.log_offset, record)))),
        Err(error) if error.is_damage() => Ok(Some(Err(error.to_string()))),
        Err(error) => Err(error),
    }
}
