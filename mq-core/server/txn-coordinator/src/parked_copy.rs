//! Makes the copy of a half message that is parked. Turns a copy into a half message again, or into the record that
//! rolls it back. Pure.
//!
//! Whatever is made of a copy names it by its log offset in PREPARED_TX_OFFSET. So a start knows which copies were used,
//! and none is used twice.

use std::net::SocketAddr;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::transaction::{TxnActor, TxnEvent, TxnEventKind};
use mq_protocol::{ByteString, body, topic};

use crate::half::{HalfError, HalfTransactionFields, QUEUE, real_message, transaction_in};
use crate::op::op_record;
use crate::txn_properties::read_properties;
use crate::types::{HalfOffset, ParkReason};

/// How many checks and responses a copy has, the last ones. All of fifteen checks fit.
const MAX_HISTORY_ENTRIES: usize = 32;
/// Longest name there. Names come from clients.
const MAX_NAME_BYTES: usize = 96;

/// Makes the copy for operators: the unchanged half message in the topic of parked half messages, with the reason, the
/// sender and the checks and responses. If the properties get too long, the oldest checks and responses are left out.
#[must_use]
pub(crate) fn parked_copy(
    half: &StoredMessage,
    checks: u32,
    reason: Option<ParkReason>,
    entries: &[TxnEvent],
) -> Message {
    let mut properties = half.message.parsed_properties();
    properties.set(name::TRANSACTION_CHECK_TIMES, checks.to_string());
    properties.set(name::PARKED_HALF, half.queue_offset.to_string());
    properties.set(name::PARKED_REASON, reason.map_or("", ParkReason::name));
    let short = properties.encode();
    properties.set(name::PARKED_HISTORY, encode_history(entries));
    let fits = |text: &ByteString| text.len() <= MAX_PROPERTIES_BYTES;
    let properties = [properties.encode(), short].into_iter().find(fits);
    Message {
        topic: ByteString::from_static(topic::CHECK_MAX_TIME),
        queue_id: QUEUE,
        prepared_transaction_offset: half.log_offset,
        properties: properties.unwrap_or_else(|| half.message.properties.clone()),
        ..half.message.clone()
    }
}

/// Returns the half message of which this is the copy. Apache's copies do not name it.
pub(crate) fn half_in(copy: &Message) -> Option<HalfOffset> {
    copy.property(name::PARKED_HALF)?.parse().ok().map(HalfOffset)
}

/// Writes a line of JSON for each event. JSON escapes the control characters that separate properties.
fn encode_history(events: &[TxnEvent]) -> String {
    let has_sender = events.first().is_some_and(|first| first.kind == TxnEventKind::HalfSent);
    let (first, rest) = events.split_at(usize::from(has_sender));
    let mut text = String::new();
    for event in first.iter().chain(&rest[rest.len().saturating_sub(MAX_HISTORY_ENTRIES)..]) {
        let mut event = event.clone();
        if let TxnActor::Client(name) | TxnActor::Operator(name) = &mut event.by {
            name.truncate(name.floor_char_boundary(MAX_NAME_BYTES));
        }
        text.push_str(&String::from_utf8_lossy(&body::to_json(&event)));
        text.push('\n');
    }
    text
}

/// Reads the checks and responses from a copy, oldest first.
pub(crate) fn history_in(copy: &Message) -> Vec<TxnEvent> {
    let lines = copy.property(name::PARKED_HISTORY).unwrap_or_default().lines();
    lines.filter_map(|line| body::from_json("transaction event", line.as_bytes()).ok()).collect()
}

/// Returns the client that sent the half message, from its copy.
pub(crate) fn client_in(copy: &Message) -> Option<String> {
    match history_in(copy).into_iter().next()? {
        TxnEvent { kind: TxnEventKind::HalfSent, by: TxnActor::Client(client), .. } => Some(client),
        _ => None,
    }
}

/// Why a message cannot be resumed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResumeError {
    #[error("the message is in topic {0}; only half messages in {max} can be resumed", max = topic::CHECK_MAX_TIME)]
    NotParked(String),
    #[error("the message in {topic} is not a half message: {reason}", topic = topic::CHECK_MAX_TIME)]
    NotAHalf { reason: HalfError },
    #[error("the message in {max} does not name a topic and queue to publish in", max = topic::CHECK_MAX_TIME)]
    NoRealTopic,
}

/// Makes a half message from a parked copy. It opens the transaction again, and its checks are counted from zero.
pub(crate) fn resumed(parked: &StoredMessage) -> Result<(Message, HalfTransactionFields), ResumeError> {
    let message = &parked.message;
    if message.topic != topic::CHECK_MAX_TIME {
        return Err(ResumeError::NotParked(message.topic.to_string()));
    }
    let txn = read_properties(message);
    txn.check().map_err(|reason| ResumeError::NotAHalf { reason })?;
    let real = real_message(parked, 0).ok_or(ResumeError::NoRealTopic)?;
    let fields = txn.fields(transaction_in(message).expect("checked above"), &real.message.topic);
    let mut properties = message.parsed_properties();
    properties.set(name::TRANSACTION_CHECK_TIMES, "0");
    for name in [name::PARKED_HALF, name::PARKED_REASON, name::PARKED_HISTORY, name::MOVED_FROM] {
        properties.remove(name);
    }
    let properties = properties.encode();
    if properties.len() > MAX_PROPERTIES_BYTES {
        return Err(ResumeError::NotAHalf { reason: HalfError::Properties(properties.len()) });
    }
    let half = Message {
        topic: ByteString::from_static(topic::HALF),
        queue_id: QUEUE,
        prepared_transaction_offset: parked.log_offset,
        properties,
        ..message.clone()
    };
    Ok((half, fields))
}

/// Makes the record that rolls a copy back. It is an OP record of the original half message, which has ended already,
/// so other brokers ignore it.
#[must_use]
pub(crate) fn rolled_back(copy: &StoredMessage, now: UnixMillis, host: SocketAddr) -> Message {
    assert!(copy.log_offset > LogOffset::ZERO, "a copy has its half in front of it");
    let half: Vec<_> = half_in(&copy.message).into_iter().collect();
    Message { prepared_transaction_offset: copy.log_offset, ..op_record(&half, now, host) }
}
