//! Replaces damage that cannot be repaired by a record of the same size, which readers skip. The record is marked as
//! rolled back, so no queue contains it, and Apache RocketMQ skips it too. Its body is the damaged bytes.
//!
//! The offsets of the lost messages stay used: their queue entries point to this record.

use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::{self, MIN_RECORD_BYTES, Message, StoredMessage};
use mq_protocol::sys_flag;

use crate::queue::QueueEntry;

/// One letter, so that the record fits into the place of the smallest message.
const TOPIC: &str = "~";
/// The smallest range that can be skipped: the smallest record with a topic.
pub(crate) const MIN_BYTES: usize = MIN_RECORD_BYTES + TOPIC.len();
const TAGS_CODE: i64 = i64::MAX;

/// Builds the record that replaces `damaged`, which has at least [`MIN_BYTES`] bytes.
pub(crate) fn record_for(damaged: &[u8], at: LogOffset, store_timestamp: UnixMillis) -> Bytes {
    let nowhere = ([127, 0, 0, 1], 0).into();
    let message = Message {
        topic: ByteString::from_static(TOPIC),
        queue_id: QueueId(0),
        flag: 0,
        sys_flag: sys_flag::TRANSACTION_ROLLBACK,
        born_timestamp: store_timestamp,
        born_host: nowhere,
        store_host: nowhere,
        reconsume_times: 0,
        prepared_transaction_offset: LogOffset::ZERO,
        properties: ByteString::new(),
        body: Bytes::copy_from_slice(&damaged[..damaged.len() - MIN_BYTES]),
    };
    let mut bytes = BytesMut::with_capacity(damaged.len());
    message.encode(&mut bytes).expect("topic and properties are short, and a segment is shorter than a record may be");
    record::stamp(&mut bytes, QueueOffset::ZERO, at, store_timestamp);
    bytes.freeze()
}

/// The skipped ranges that a reader of the log has found so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SkippedRangeTally {
    pub(crate) entry: QueueEntry,
    bytes: u64,
}

impl SkippedRangeTally {
    /// Adds a record to those found `before`.
    pub(crate) fn with(before: Option<Self>, record: &StoredMessage) -> Self {
        let bytes = before.map_or(0, |before| before.bytes) + u64::from(record.size);
        Self { entry: entry_of(record), bytes }
    }

    /// An upper limit for the number of lost messages.
    pub(crate) fn max_messages(&self) -> u64 {
        self.bytes / MIN_BYTES as u64
    }
}

pub(crate) fn is_skipped_range(record: &StoredMessage) -> bool {
    record.message.topic == TOPIC && record.message.sys_flag & sys_flag::TRANSACTION_ROLLBACK != 0
}

/// The queue entry for a message that was lost in this record.
pub(crate) fn entry_of(record: &StoredMessage) -> QueueEntry {
    QueueEntry { log_offset: record.log_offset, size: record.size, tags_code: TAGS_CODE }
}

pub(crate) fn is_entry(entry: &QueueEntry) -> bool {
    entry.tags_code == TAGS_CODE
}
