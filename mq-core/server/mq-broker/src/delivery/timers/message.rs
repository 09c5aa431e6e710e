//! The forms of a timer message: waiting, rolled, delivered, and the message that recalls it.

use std::net::SocketAddr;

use bytes::Bytes;
use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, Properties, name};
use mq_protocol::recall::RecallHandle;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::{sys_flag, topic};
use mq_store::timer::TimerEntry;

use super::RollWindow;
use super::copies::MessageFingerprint;

pub(crate) const QUEUE: QueueId = QueueId(0);
const RECALL_TAG: &str = "_RECALL_TAG_";
const ROLL_TAG: &str = "_ROLL_TAG_";
/// More than all properties that rolls add to a message.
pub(super) const ROLL_PROPERTIES_BYTES: usize = 256;

/// Returns the message for the timer topic, in which it waits for `slot`.
pub(crate) fn waiting(message: Message, slot: UnixMillis, window: &RollWindow) -> Message {
    window.stamp(without_window(message, slot))
}

/// Returns a waiting message as Apache's broker stores it.
pub(super) fn without_window(message: Message, slot: UnixMillis) -> Message {
    let mut properties = message.parsed_properties();
    properties.set(name::TIMER_OUT_MS, slot.0.to_string());
    properties.set(name::REAL_TOPIC, message.topic);
    properties.set(name::REAL_QUEUE_ID, message.queue_id.to_string());
    Message {
        topic: ByteString::from_static(topic::TIMER),
        queue_id: QUEUE,
        sys_flag: sys_flag::with_transaction_bits(message.sys_flag, sys_flag::TRANSACTION_NONE),
        properties: properties.encode(),
        ..message
    }
}

/// Makes the message that recalls the one named by `handle`. It waits for the same slot. `template` provides hosts and
/// times.
pub(crate) fn recall(
    handle: &RecallHandle,
    group: Option<&str>,
    slot: UnixMillis,
    template: Message,
    window: &RollWindow,
) -> Message {
    let mut properties = Properties::default();
    properties.set(name::TIMER_DELETE_KEY, handle.unique_key.clone());
    properties.set(name::UNIQ_KEY, handle.unique_key.clone());
    properties.set(name::TAGS, RECALL_TAG);
    properties.set(name::TIMER_DELIVER_MS, handle.deliver_ms.to_string());
    properties.set(name::PRODUCER_GROUP, group.unwrap_or_default().to_owned());
    let body = Bytes::from_static(b"0");
    waiting(Message { topic: handle.topic.clone(), properties: properties.encode(), body, ..template }, slot, window)
}

/// Makes the record at which every node empties these slots, and the master rolls their messages. It lists them, because
/// a node without the oldest files could not derive them. `template` is any waiting message.
pub(super) fn roll_marker(slots: &[UnixMillis], template: Message) -> Message {
    let mut properties = Properties::default();
    properties.set(name::TAGS, ROLL_TAG);
    let body: Bytes = slots.iter().flat_map(|slot| slot.0.to_be_bytes()).collect();
    Message {
        sys_flag: 0,
        prepared_transaction_offset: LogOffset::ZERO,
        properties: properties.encode(),
        body,
        ..template
    }
}

/// Returns the slots of a [`roll_marker`]. A client cannot forge one, because its messages have a real topic.
pub(super) fn slots_to_roll(message: &Message) -> Option<Vec<UnixMillis>> {
    if message.property(name::TAGS) != Some(ROLL_TAG) || message.property(name::REAL_TOPIC).is_some() {
        return None;
    }
    Some(message.body.as_chunks::<8>().0.iter().map(|slot| UnixMillis(i64::from_be_bytes(*slot))).collect())
}

/// The data that the driver needs from a record of the timer topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TimerProperties {
    pub(super) due: UnixMillis,
    pub(super) real_topic: ByteString,
    pub(super) deletes: bool,
}

/// Reads the timer properties of a record. `None`: the message can never be delivered.
pub(super) fn timer_properties(message: &Message) -> Option<TimerProperties> {
    let due = message.property(name::TIMER_OUT_MS)?.parse().ok().filter(|due| *due >= 0)?;
    message.property(name::REAL_QUEUE_ID)?.parse::<QueueId>().ok()?;
    let real_topic = message.property(name::REAL_TOPIC).filter(|real| *real != topic::HALF)?;
    let deletes = message.property(name::TIMER_DELETE_KEY).is_some();
    Some(TimerProperties { due: UnixMillis(due), real_topic: real_topic.into(), deletes })
}

/// Returns when the delay of a message began, if it has come from a delay level.
pub(super) fn delayed_since(message: &Message) -> Option<UnixMillis> {
    message.property(name::DELAYED_SINCE_MS)?.parse().ok().filter(|since| *since > 0).map(UnixMillis)
}

/// Returns true if a record matches its entry in the timer log.
pub(crate) fn fits(entry: &TimerEntry, stored: &StoredMessage, precision_ms: i64) -> bool {
    let Some(timer) = timer_properties(&stored.message).filter(|_| *stored.message.topic == *topic::TIMER) else {
        return false;
    };
    let slot = timer.due.0 - timer.due.0.rem_euclid(precision_ms);
    entry.deletes == timer.deletes && entry.rolls == (entry.slot.0 != slot)
}

/// Returns true if a roll or a delivery has made `later` from `waiting`.
pub(crate) fn is_copy(later: &Message, waiting: &Message) -> bool {
    let rolls = |message: &Message| message.property(name::TIMER_ROLL_TIMES).and_then(|text| text.parse::<u64>().ok());
    let identity = [name::TIMER_OUT_MS, name::REAL_TOPIC, name::UNIQ_KEY, name::TIMER_DELETE_KEY];
    identity.into_iter().all(|key| later.property(key) == waiting.property(key))
        && later.body == waiting.body
        && (later.topic != topic::TIMER || rolls(later) > rolls(waiting))
}

/// Returns the identity of the recalled message within its slot. Apache's recall carries only the key, or `topic+key`
/// before 5.4.
pub(super) fn deleted_by(deleting: &Message) -> Option<MessageFingerprint> {
    let real_topic = deleting.property(name::REAL_TOPIC)?;
    let key = deleting.property(name::TIMER_DELETE_KEY)?;
    let bare = key.strip_prefix(real_topic).and_then(|rest| rest.strip_prefix('+')).unwrap_or(key);
    Some(MessageFingerprint::new(&(real_topic, bare)))
}

pub(super) fn deletable_as(message: &Message) -> Option<MessageFingerprint> {
    Some(MessageFingerprint::new(&(message.property(name::REAL_TOPIC)?, message.property(name::UNIQ_KEY)?)))
}

/// Returns the log offset of a message's first record, which orders it against recalls. `None`: the message was rolled
/// without that offset, for example by Apache's broker.
pub(crate) fn first_offset(stored: &StoredMessage) -> Option<LogOffset> {
    if stored.message.property(name::TIMER_ROLL_TIMES).is_none() {
        return Some(stored.log_offset);
    }
    stored.message.property(name::TIMER_FIRST_OFFSET)?.parse().ok().map(LogOffset)
}

/// Like [`first_offset`], but also `None` if a roll would lose the offset. So all records of a timer have one result.
pub(super) fn lasting_first_offset(stored: &StoredMessage) -> Option<LogOffset> {
    let is_rolled = stored.message.property(name::TIMER_ROLL_TIMES).is_some();
    if is_rolled || has_room_to_roll(&stored.message) { first_offset(stored) } else { None }
}

/// The store would reject a message whose properties have grown too large.
fn has_room_to_roll(message: &Message) -> bool {
    message.properties.len() + ROLL_PROPERTIES_BYTES <= MAX_PROPERTIES_BYTES
}

/// Converts a drained broker's timer to a new local timer, and drops everything that refers to the other broker's log.
pub(crate) fn imported(message: Message, store_host: SocketAddr, window: &RollWindow) -> Message {
    let mut properties = message.parsed_properties();
    for key in [name::TIMER_ROLL_TIMES, name::TIMER_FIRST_OFFSET, name::DELAYED_SINCE_MS] {
        properties.remove(key);
    }
    window.stamp(Message {
        topic: ByteString::from_static(topic::TIMER),
        queue_id: QUEUE,
        store_host,
        prepared_transaction_offset: LogOffset::ZERO,
        properties: properties.encode(),
        ..message
    })
}

/// When a copy was made, and when its message began to wait. `None`: it never waited.
#[derive(Clone, Copy)]
pub(super) struct TimerCopyTimestamps {
    pub(super) linked_at: Option<UnixMillis>,
    pub(super) now: UnixMillis,
}

/// Returns the message with its real topic. Like Apache it keeps the timer properties, which identify the copy.
pub(super) fn delivered(message: &Message, times: TimerCopyTimestamps) -> Option<Message> {
    let mut properties = message.parsed_properties();
    properties.remove(name::TIMER_FIRST_OFFSET);
    properties.remove(name::TIMER_WINDOW_MS);
    let topic = properties.get(name::REAL_TOPIC)?.clone();
    let queue_id = properties.get(name::REAL_QUEUE_ID)?.parse().ok()?;
    Some(Message { topic, queue_id, ..stamped(message, properties, times) })
}

/// Returns the message for another round of waiting.
pub(super) fn rolled(stored: &StoredMessage, times: TimerCopyTimestamps, window: &RollWindow) -> Message {
    let message = &stored.message;
    let mut properties = message.parsed_properties();
    if has_room_to_roll(message)
        && let Some(first) = first_offset(stored)
    {
        properties.set(name::TIMER_FIRST_OFFSET, first.0.to_string());
    }
    let rolls: u64 = properties.get(name::TIMER_ROLL_TIMES).and_then(|rolls| rolls.parse().ok()).unwrap_or(0);
    properties.set(name::TIMER_ROLL_TIMES, (rolls + 1).to_string());
    window.stamp(stamped(message, properties, times))
}

fn stamped(message: &Message, properties: Properties, times: TimerCopyTimestamps) -> Message {
    let mut marked = properties.clone();
    // Apache's mark of a message that was due before it could wait.
    let linked_at = times.linked_at.map_or(i64::MAX, |at| at.0);
    marked.set(name::TIMER_ENQUEUE_MS, linked_at.to_string());
    marked.set(name::TIMER_DEQUEUE_MS, times.now.0.to_string());
    let marked = marked.encode();
    let properties = if marked.len() <= MAX_PROPERTIES_BYTES { marked } else { properties.encode() };
    Message { properties, prepared_transaction_offset: LogOffset::ZERO, ..message.clone() }
}
