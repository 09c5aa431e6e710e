//! The records of the revive topic as messages: checkpoints of pops (`ck`) and acknowledgements (`ack`, `bAck`).
//!
//! Apache's broker sends them through its timer, which delivers them when the popped messages expire. This broker
//! writes them to the revive topic at once, with the time of writing as the timer's time. So an Apache broker that
//! takes over waits for each checkpoint's own time.

use std::net::SocketAddr;
use std::time::Duration;

use bytestring::ByteString;
use mq_protocol::body::{self, BodyError, PopAckRecord, PopCheckpointRecord};
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::properties::{self, name};
use mq_protocol::record::{Message, StoredMessage};
use serde::Serialize;

use super::engine::PopSnapshot;

const CHECKPOINT: &str = "ck";
const ACK: &str = "ack";
const BATCH_ACK: &str = "bAck";
const SNAPSHOT: &str = "ckSnapshot";
/// Apache's timer delivers a checkpoint a second before its acknowledgements, and each within a second.
const APACHE_ACK_TIMEOUT: Duration = Duration::from_secs(3);

/// A record of the revive topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReviveRecord {
    Checkpoint(PopCheckpointRecord),
    Ack(PopAckRecord),
    Snapshot(PopSnapshot),
}

impl ReviveRecord {
    /// Reads a record. `None`: its tag is unknown.
    pub(crate) fn read(message: &Message) -> Result<Option<Self>, BodyError> {
        Ok(match message.property(name::TAGS) {
            Some(CHECKPOINT) => Some(Self::Checkpoint(body::from_json("checkpoint", &message.body)?)),
            Some(ACK | BATCH_ACK) => Some(Self::Ack(body::from_json("acknowledgement", &message.body)?)),
            Some(SNAPSHOT) => Some(Self::Snapshot(body::from_json("snapshot", &message.body)?)),
            _ => None,
        })
    }
}

/// Returns until when acknowledgements of a checkpoint by Apache may arrive from the timer. They are late by the time
/// for which this broker did not run.
pub(crate) fn apache_ack_deadline(checkpoint: &StoredMessage, started_at: UnixMillis) -> Option<UnixMillis> {
    checkpoint.message.property(name::TIMER_OUT_MS)?;
    Some(checkpoint.store_timestamp.max(started_at).plus(APACHE_ACK_TIMEOUT))
}

/// Writes records for one broker, with its names and hosts.
#[derive(Clone, Debug)]
pub(crate) struct ReviveRecordWriter {
    pub(crate) topic: ByteString,
    pub(crate) broker_name: String,
    pub(crate) store_host: SocketAddr,
}

impl ReviveRecordWriter {
    pub(crate) fn checkpoint(&self, record: &PopCheckpointRecord, revive_queue: QueueId, now: UnixMillis) -> Message {
        let PopCheckpointRecord { topic, queue_id, start_offset, consumer_group, pop_time, .. } = record;
        let broker = &self.broker_name;
        let key = format!("{topic}@{queue_id}@{start_offset}@{consumer_group}@{pop_time}@{broker}@{CHECKPOINT}");
        self.message(record, CHECKPOINT, key, revive_queue, now)
    }

    pub(crate) fn ack(&self, record: &PopAckRecord, revive_queue: QueueId, now: UnixMillis) -> Message {
        let PopAckRecord { topic, queue_id, ack_offset, consumer_group, pop_time, .. } = record;
        let broker = &self.broker_name;
        let key = format!("{topic}@{queue_id}@{ack_offset}@{consumer_group}@{pop_time}@{broker}@{ACK}");
        let tag = if record.ack_offsets.is_empty() { ACK } else { BATCH_ACK };
        self.message(record, tag, key, revive_queue, now)
    }

    pub(crate) fn snapshot(&self, snapshot: &PopSnapshot, now: UnixMillis) -> Message {
        self.message(snapshot, SNAPSHOT, format!("{now}@{SNAPSHOT}"), snapshot.read_until.queue_id, now)
    }

    fn message(
        &self,
        record: &impl Serialize,
        tag: &'static str,
        key: String,
        queue_id: QueueId,
        now: UnixMillis,
    ) -> Message {
        let mut text = String::with_capacity(key.len() + 64);
        properties::push(&mut text, name::TAGS, tag);
        properties::push(&mut text, name::UNIQ_KEY, &key);
        properties::push(&mut text, name::TIMER_DELIVER_MS, &now.0.to_string());
        Message {
            topic: self.topic.clone(),
            queue_id,
            flag: 0,
            sys_flag: 0,
            born_timestamp: now,
            born_host: self.store_host,
            store_host: self.store_host,
            reconsume_times: 0,
            prepared_transaction_offset: LogOffset::ZERO,
            properties: text.into(),
            body: body::to_json(record),
        }
    }
}
