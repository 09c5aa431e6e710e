//! Turns a prepared message into a half message, and a half message into the published message or a check. Pure.

use std::time::Duration;

use bytes::Bytes;
use mq_protocol::header::CheckTransactionState;
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::message_id::offset_id;
use mq_protocol::properties::{self, MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::{self, Message, StoredMessage};
use mq_protocol::{ByteString, sys_flag, topic};

use crate::engine::HalfMetadata;
use crate::moved_half::first_stored_at;
use crate::sender::sender_in;
use crate::txn_properties::{TxnProperties, read_properties};
use crate::types::{HalfOffset, MessagePartNumber, OrderDigest, TransactionKey, TxnErrorKind};

/// All half messages and all OP records are in queue 0 of their topics.
pub(crate) const QUEUE: QueueId = QueueId(0);
/// About how many bytes the broker's own properties add.
const BROKER_PROPERTIES_BYTES: usize = 128;
const DELAYS: [&str; 4] = [name::DELAY, name::TIMER_DELIVER_MS, name::TIMER_DELAY_MS, name::TIMER_DELAY_SEC];

/// About how many bytes a delayed message needs for further properties when it is committed.
const DELAY_PROPERTIES_BYTES: usize = 192;

/// Why a message cannot be a half message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HalfError {
    #[error("a transactional message needs the property {0}")]
    Missing(&'static str),
    #[error(
        "the property {0} contains a character that separates properties, so the transaction could be mistaken for another"
    )]
    Separator(&'static str),
    #[error("a transactional message cannot be delayed: remove the property {0}")]
    Delayed(&'static str),
    #[error(
        "a message cannot have both a delay and a commit order: remove the property {} or {}",
        name::ORDER_KEY,
        name::DELAY_FROM_COMMIT_MS
    )]
    DelayedInOrder,
    #[error("the property {name} takes {bytes} bytes, the limit is {limit}")]
    TooLong { name: &'static str, bytes: usize, limit: usize },
    #[error("the property {name} is {value:?}, but must be {expected}")]
    Malformed { name: &'static str, value: String, expected: &'static str },
    #[error(
        "one of the transaction's {total} messages takes {bytes} bytes, the limit is {limit}, because all are published at once"
    )]
    TooLargeInSet { bytes: usize, total: u8, limit: usize },
    #[error("with those of the transaction the properties take {0} bytes, the limit is {MAX_PROPERTIES_BYTES}")]
    Properties(usize),
    #[error("the broker has reached its limit of {0} half messages without a verdict")]
    TooManyPending(usize),
    #[error("the transaction has reached its limit of {0} half messages")]
    TooManySiblings(usize),
    #[error(
        "the log is empty, and the record that has to precede a transaction of several messages cannot be written: {0}"
    )]
    FirstRecordNotWritten(String),
}

impl HalfError {
    #[must_use]
    pub fn kind(&self) -> TxnErrorKind {
        match self {
            Self::TooManyPending(_) | Self::TooManySiblings(_) | Self::FirstRecordNotWritten(_) => TxnErrorKind::Busy,
            _ => TxnErrorKind::InvalidMessage,
        }
    }
}

/// The transaction's data in a half message that is not stored yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HalfTransactionFields {
    pub(crate) transaction: TransactionKey,
    pub(crate) part: MessagePartNumber,
    pub(crate) immunity: Duration,
    pub(crate) check_max: Option<u16>,
    pub(crate) order_digest: Option<OrderDigest>,
}

/// Turns a prepared message into the half message that is stored. It goes to the half topic, and its properties name
/// the real topic.
///
/// A delay that begins now is rejected. If it were removed instead, consumers would see the message at once, and nobody
/// would know why.
pub fn make_half(message: Message) -> Result<(Message, HalfTransactionFields), HalfError> {
    let (mut txn, mut delayed) = (TxnProperties::default(), None);
    let mut text = String::with_capacity(message.properties.len() + message.topic.len() + BROKER_PROPERTIES_BYTES);
    for (name, value) in properties::pairs(&message.properties) {
        match name {
            name::DELAY | name::TIMER_DELIVER_MS | name::TIMER_DELAY_MS | name::TIMER_DELAY_SEC => {
                // Level zero or below means "no delay"; clients send it so.
                if !value.parse::<i64>().is_ok_and(|value| value <= 0) {
                    delayed = delayed.or(DELAYS.into_iter().find(|delay| *delay == name));
                }
                continue;
            }
            // The sender has copied this delay from a consumed message, which has waited for it already.
            name::DELAY_FROM_COMMIT_MS if message.property(name::WAITED_MS) == Some(value) => continue,
            name::WAITED_MS => continue,
            // Only the broker sets these. A client could change its count of checks with them, or refer to another half
            // message.
            name::TRANSACTION_CHECK_TIMES
            | name::TRAN_PREPARED_QUEUE_OFFSET
            | name::TRANSACTION_ID
            | name::REAL_TOPIC
            | name::REAL_QUEUE_ID
            | name::FOLLOWERS
            | name::MOVED_FROM
            | name::PARKED_HALF
            | name::PARKED_REASON
            | name::PARKED_HISTORY => continue,
            name => txn.add(name, value),
        }
        properties::push(&mut text, name, value);
    }
    txn.check()?;
    if let Some(delay) = delayed {
        return Err(HalfError::Delayed(delay));
    }
    properties::push(&mut text, name::TRANSACTION_ID, txn.id.expect("checked above"));
    properties::push(&mut text, name::REAL_TOPIC, &message.topic);
    properties::push(&mut text, name::REAL_QUEUE_ID, &message.queue_id.to_string());
    let needed = text.len() + txn.delay_ms.map_or(0, |_| DELAY_PROPERTIES_BYTES);
    if needed > MAX_PROPERTIES_BYTES {
        return Err(HalfError::Properties(needed));
    }
    let new = txn.fields(txn.key(&message, &text, &message.topic).expect("checked above"), &message.topic);
    let half = Message {
        topic: ByteString::from_static(topic::HALF),
        queue_id: QUEUE,
        sys_flag: sys_flag::with_transaction_bits(message.sys_flag, sys_flag::TRANSACTION_NONE),
        prepared_transaction_offset: LogOffset::ZERO,
        properties: text.into(),
        ..message
    };
    Ok((half, new))
}

/// Returns the transaction of a record, which is a half message or a parked copy.
#[must_use]
pub(crate) fn transaction_in(message: &Message) -> Option<TransactionKey> {
    read_properties(message).key(message, &message.properties, message.property(name::REAL_TOPIC)?)
}

/// Why a record in the half topic is not a half message, so that it can never be ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidHalfError {
    #[error("it has no property {0}")]
    Missing(&'static str),
    #[error("its property {} is no number", name::REAL_QUEUE_ID)]
    Queue,
}

/// Reads what the engine needs from a half message on disk. Only a record from a gRPC client names its sender.
pub(crate) fn read_half(stored: &StoredMessage) -> Result<HalfMetadata, InvalidHalfError> {
    let message = &stored.message;
    for name in [name::PRODUCER_GROUP, name::UNIQ_KEY, name::REAL_TOPIC, name::REAL_QUEUE_ID] {
        message.property(name).ok_or(InvalidHalfError::Missing(name))?;
    }
    let queue = message.property(name::REAL_QUEUE_ID).and_then(|queue| queue.parse::<QueueId>().ok());
    queue.ok_or(InvalidHalfError::Queue)?;
    let checks = message.property(name::TRANSACTION_CHECK_TIMES).and_then(|checks| checks.parse::<i64>().ok());
    let checks = checks.and_then(|checks| u32::try_from(checks).ok());
    let txn = read_properties(message);
    let topic = message.property(name::REAL_TOPIC).expect("checked above");
    Ok(HalfMetadata {
        offset: HalfOffset::from(stored.queue_offset),
        log_offset: stored.log_offset,
        transaction: txn.key(message, &message.properties, topic).expect("its names are there"),
        part: txn.part(),
        stored_at: first_stored_at(stored),
        immunity: txn.immunity,
        check_max: txn.check_max(),
        checks: checks.unwrap_or(0),
        client: sender_in(message),
        order_digest: txn.order_digest(topic),
    })
}

/// Returns true if an operator made this half message from a parked copy. Clients' half messages have no count of
/// checks, a renewed one has at least 1, and resuming writes 0.
pub(crate) fn is_resumed(half: &Message) -> bool {
    half.property(name::TRANSACTION_CHECK_TIMES) == Some("0")
}

/// The message that a commit publishes.
pub(crate) struct RealMessage {
    pub(crate) message: Message,
    /// The delay after the commit.
    pub(crate) delay_ms: Option<i64>,
    pub(crate) is_ordered: bool,
}

/// Makes the message that consumers see. `followers` records of the same append follow it. `None`: the half message
/// does not name its real topic.
#[must_use]
pub(crate) fn real_message(half: &StoredMessage, followers: usize) -> Option<RealMessage> {
    let mut real_topic = None;
    let mut queue_id = None;
    let mut delay_ms: Option<i64> = None;
    let mut order_key = None;
    let mut sharding_key = None;
    let mut text = String::with_capacity(half.message.properties.len());
    for (name, value) in properties::pairs(&half.message.properties) {
        match name {
            name::REAL_TOPIC => real_topic = real_topic.or(Some(value)),
            name::REAL_QUEUE_ID => queue_id = queue_id.or(Some(value)),
            // These are on the copy of a parked half message that an operator publishes.
            name::PARKED_HALF | name::PARKED_REASON | name::PARKED_HISTORY => {}
            // These control one transaction. Frameworks copy the properties of a consumed message to the next one.
            name::SHARED_ID | name::PART | name::MAX_CHECKS | name::SDK_DATABASE => {}
            name::ORDER_AFTER | name::ORDER_HOME | name::SENDER | name::SENDER_USER => {}
            name::ORDER_KEY => order_key = order_key.or(Some(value)),
            name::SHARDING_KEY => sharding_key = Some(value),
            name::DELAY_FROM_COMMIT_MS if delay_ms.is_some() => {}
            name::DELAY_FROM_COMMIT_MS => {
                delay_ms = value.parse::<i64>().ok();
                properties::push(&mut text, name, value);
                properties::push(&mut text, name::WAITED_MS, value);
            }
            name::MOVED_FROM => {}
            name => properties::push(&mut text, name, value),
        }
    }
    // The order key replaces a sharding key that was copied from a consumed message.
    if let Some(key) = order_key.or(sharding_key) {
        properties::push(&mut text, name::SHARDING_KEY, key);
    }
    if followers > 0 {
        properties::push(&mut text, name::FOLLOWERS, &followers.to_string());
    }
    let message = Message {
        topic: half.message.properties.slice_ref(real_topic?),
        queue_id: queue_id?.parse().ok()?,
        sys_flag: sys_flag::with_transaction_bits(half.message.sys_flag, sys_flag::TRANSACTION_COMMIT),
        prepared_transaction_offset: half.log_offset,
        properties: text.into(),
        ..half.message.clone()
    };
    Some(RealMessage { message, delay_ms, is_ordered: order_key.is_some() })
}

/// Returns how many records directly after this one belong to the same commit. The store needs it to remove a torn
/// commit completely. Later copies of a message (for a retry, from the timer) name no half message, so nothing belongs
/// to them.
#[must_use]
pub fn followers(record: &StoredMessage) -> usize {
    let message = &record.message;
    let committed = sys_flag::transaction_bits(message.sys_flag) == sys_flag::TRANSACTION_COMMIT;
    if !committed || message.prepared_transaction_offset == LogOffset::ZERO {
        return 0;
    }
    let followers = message.property(name::FOLLOWERS).and_then(|followers| followers.parse().ok());
    followers.filter(|followers| *followers < usize::from(MessagePartNumber::MAX)).unwrap_or(0)
}

/// Returns the half message's properties with a count of checks, unless they are too long for it.
fn with_check_count(half: &StoredMessage, checks: u32) -> ByteString {
    let mut properties = half.message.parsed_properties();
    properties.remove(name::MOVED_FROM);
    properties.set(name::TRANSACTION_CHECK_TIMES, checks.to_string());
    let text = properties.encode();
    if text.len() > MAX_PROPERTIES_BYTES { half.message.properties.clone() } else { text }
}

/// What a producer gets with a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckRequest {
    pub header: CheckTransactionState,
    /// The record of the half message as its client sent it, with the real topic and queue.
    pub body: Bytes,
}

#[must_use]
pub(crate) fn check_request(half: &StoredMessage, attempt: u32, broker_name: &ByteString) -> Option<CheckRequest> {
    let properties = half.message.parsed_properties();
    let id = properties.get(name::UNIQ_KEY).cloned();
    let message = Message {
        topic: properties.get(name::REAL_TOPIC)?.clone(),
        queue_id: properties.get(name::REAL_QUEUE_ID)?.parse().ok()?,
        properties: with_check_count(half, attempt),
        ..half.message.clone()
    };
    let mut body = Vec::with_capacity(message.record_bytes());
    message.encode(&mut body).ok()?;
    record::stamp(&mut body, half.queue_offset, half.log_offset, first_stored_at(half));
    let header = CheckTransactionState {
        topic: Some(ByteString::from_static(topic::HALF)),
        tran_state_table_offset: half.queue_offset,
        commit_log_offset: half.log_offset,
        msg_id: id.clone(),
        transaction_id: id,
        offset_msg_id: Some(offset_id(half.message.store_host, half.log_offset).into()),
        bname: Some(broker_name.clone()),
    };
    Some(CheckRequest { header, body: body.into() })
}

#[cfg(test)]
#[path = "half_tests.rs"]
mod tests;
