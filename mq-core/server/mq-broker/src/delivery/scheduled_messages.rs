//! Reads messages that wait for their delivery time from the log.

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::{ReadError, Store};
use tracing::error;

use crate::config::delay_levels::{DelayLevels, queue_of};

/// Returns where the first message of a queue from `offset` on lies. The messages right after `offset` may be deleted
/// already.
pub(crate) fn first_at(
    store: &Store,
    topic: &str,
    queue: QueueId,
    offset: QueueOffset,
) -> Result<Option<LogOffset>, ReadError> {
    let first = offset.max(store.queue_bounds(topic, queue).min);
    Ok(store.entry(topic, queue, first)?.map(|entry| entry.log_offset))
}

/// Reads a scheduled message. If it is lost for good, logs that and returns `None`, because it must not block the ones
/// after it.
pub(crate) fn scheduled_at(store: &Store, at: LogOffset) -> Result<Option<StoredMessage>, ReadError> {
    match store.read(at) {
        Ok(None) => error!(%at, "a delayed message is no longer in the log"),
        Err(error) if error.damaged_at().is_some() => {
            error!(%error, "a delayed message is damaged and dropped");
        }
        found => return found,
    }
    Ok(None)
}

/// Returns true if the schedule made this message from a scheduled one, for its real topic or for the timers.
pub(crate) fn is_delivered_copy(message: &Message) -> bool {
    let has = |name| message.property(name).is_some();
    match &*message.topic {
        topic::SCHEDULE => false,
        topic::TIMER => has(name::DELAYED_SINCE_MS) && !has(name::TIMER_ROLL_TIMES),
        real_topic => has(name::DELAY) && message.property(name::REAL_TOPIC) == Some(real_topic),
    }
}

/// Returns what a copy and its scheduled message have in common. `None`: the message names no real topic or queue.
pub(crate) fn identity(message: &Message) -> Option<String> {
    let key = message.property(name::UNIQ_KEY).unwrap_or_default();
    let real_topic = message.property(name::REAL_TOPIC)?;
    let real_queue = message.property(name::REAL_QUEUE_ID)?;
    let level = message.property(name::DELAY).or_else(|| message.property(name::DELAYED_LEVEL)).unwrap_or_default();
    let body = crc32fast::hash(&message.body);
    let Message { reconsume_times, born_timestamp, .. } = message;
    Some(format!(
        "{key}\u{1}{real_topic}\u{1}{real_queue}\u{1}{reconsume_times}\u{1}{born_timestamp}\u{1}{level}\u{1}{body}"
    ))
}

/// Returns the tags code for a record's queue entry. For a delayed message it is the delivery time.
pub(crate) fn tags_code(levels: &DelayLevels, message: &Message, store_timestamp: UnixMillis) -> i64 {
    let requested = || message.property(name::DELAY)?.parse::<u32>().ok();
    if message.topic != topic::SCHEDULE {
        return message.tags_code();
    }
    match requested().and_then(|level| levels.clamp(level)) {
        Some(level) => store_timestamp.plus(levels.delay(level)).0,
        None => message.tags_code(),
    }
}

/// Returns `offset`, or the first offset of the level that is still on disk if that is higher.
pub(crate) fn corrected(store: &Store, level: u32, offset: QueueOffset) -> QueueOffset {
    let bounds = store.queue_bounds(topic::SCHEDULE, queue_of(level));
    offset.clamp(bounds.min, bounds.max)
}
