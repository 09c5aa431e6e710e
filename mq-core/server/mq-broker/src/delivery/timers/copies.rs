//! Finds messages in the log that were delivered before a start, although the saved progress does not include them.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::properties::{self, name};
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::Store;
use mq_store::timer::TimerProgress;
use tracing::warn;

use super::message::QUEUE;
use crate::delivery::scheduled_messages::first_at;

/// Identifies a waiting message and its copy by 128 bits, so that many fit into memory and collisions are practically
/// impossible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct MessageFingerprint(u64, u64);

impl MessageFingerprint {
    pub(super) fn new(parts: &impl Hash) -> Self {
        let half = |salt: u64| {
            let mut hasher = DefaultHasher::new();
            salt.hash(&mut hasher);
            parts.hash(&mut hasher);
            hasher.finish()
        };
        Self(half(1), half(2))
    }

    /// Identifies the message from which a copy was made, by its delivery or by a roll.
    pub(super) fn from_copy(message: &Message, rolled: bool) -> Option<(Self, UnixMillis)> {
        let mut found: [&str; 5] = [""; 5];
        for (key, value) in properties::pairs(&message.properties) {
            let part = match key {
                name::TIMER_OUT_MS => 0,
                name::REAL_TOPIC => 1,
                name::REAL_QUEUE_ID => 2,
                name::UNIQ_KEY => 3,
                name::TIMER_ROLL_TIMES => 4,
                _ => continue,
            };
            found[part] = value;
        }
        let due = found[0].parse().ok()?;
        let rolls: u64 = found[4].parse().unwrap_or(0);
        let born = (message.born_timestamp, message.reconsume_times, &message.body[..]);
        Some((Self::new(&(found[0], found[1], found[2], found[3], rolls, rolled, born)), UnixMillis(due)))
    }
}

#[derive(Default)]
pub(super) struct DeliveredTimerFingerprints {
    found: HashMap<MessageFingerprint, u32>,
    /// The latest due time of all found copies.
    until: UnixMillis,
}

impl DeliveredTimerFingerprints {
    /// Reads the log from `from` on. A copy keeps the timer properties of its message, which distinguish it from other
    /// messages. Copies of messages that `progress` has linked and fired are left out.
    pub(super) fn find(store: &Store, from: LogOffset, progress: &TimerProgress, now: UnixMillis) -> Self {
        let position = |offset: QueueOffset| {
            first_at(store, topic::TIMER, QUEUE, offset).map_or(LogOffset::ZERO, |at| at.unwrap_or(LogOffset(u64::MAX)))
        };
        let (unlinked, unseen) = (position(progress.queue_offset), position(progress.seen));
        let fired_until = progress.read_time.min(now);
        let mut copies = Self::default();
        for stored in store.scan(from) {
            // The mark may point into a record that replaced a tail lost in a crash. Then no copy follows it.
            let Ok(stored) = stored else {
                warn!(%from, "the log is not readable from the mark of the timers; some may be delivered twice");
                break;
            };
            let message = &stored.message;
            let rolled = message.topic == topic::TIMER;
            let is_copy = match message.property(name::TIMER_OUT_MS) {
                None => false,
                Some(_) if rolled => message.property(name::TIMER_ROLL_TIMES).is_some(),
                Some(_) => message.property(name::REAL_TOPIC) == Some(&message.topic),
            };
            let Some((identity, due)) = is_copy.then(|| MessageFingerprint::from_copy(message, rolled)).flatten()
            else {
                continue;
            };
            let (fired_at, uncounted_from) = if rolled { (stored.store_timestamp, unlinked) } else { (due, unseen) };
            if fired_at >= fired_until || stored.log_offset >= uncounted_from {
                *copies.found.entry(identity).or_default() += 1;
                copies.until = copies.until.max(due);
            }
        }
        copies
    }

    /// Returns true if the copy was made before the start.
    pub(super) fn has(&self, copy: &Message, rolled: bool) -> bool {
        !self.found.is_empty()
            && MessageFingerprint::from_copy(copy, rolled)
                .is_some_and(|(identity, _)| self.found.contains_key(&identity))
    }

    /// Like [`Self::has`], but each copy counts once.
    pub(super) fn take(&mut self, copy: &Message, rolled: bool) -> bool {
        if self.found.is_empty() {
            return false;
        }
        let Some((identity, _)) = MessageFingerprint::from_copy(copy, rolled) else { return false };
        let Some(left) = self.found.get_mut(&identity) else { return false };
        *left -= 1;
        if *left == 0 {
            self.found.remove(&identity);
        }
        true
    }

    /// Removes copies that were due before `read_time`.
    pub(super) fn forget_below(&mut self, read_time: UnixMillis) {
        if read_time > self.until {
            self.found = HashMap::new();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.found.is_empty()
    }
}
