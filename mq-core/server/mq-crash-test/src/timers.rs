//! Reads timers from the broker's records, and decides which one comes next and whether it fires early. Does no IO.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_broker::DelayLevels;
use mq_client::ReceivedMessage;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::properties::name;

use crate::message::{TestMessage, is_user_topic};

/// The test waits for a timer of up to this length, so a service that reads the clock can be tested with short ones.
const MAX_SHORT_DELAY: Duration = Duration::from_secs(10);
/// The broker delivers a timer within this time after the start of its slot, which lasts a second.
const ARRIVAL_MARGIN: Duration = Duration::from_secs(2);
/// A timer's handler may set the next timer without end, as a monthly bill does.
const MAX_GENERATIONS: usize = 5;

pub(crate) struct Timer {
    pub(crate) message: TestMessage,
    log_offset: LogOffset,
    stored_at: UnixMillis,
    slot: UnixMillis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimerAction {
    /// The broker delivers it within this time.
    Wait(Duration),
    FireEarly,
}

impl Timer {
    /// Returns `None` for a timer of the broker's own, such as a retry.
    fn from_record(record: &ReceivedMessage, levels: &DelayLevels) -> Option<Self> {
        let message = TestMessage {
            topic: record.property(name::REAL_TOPIC).filter(|topic| is_user_topic(topic))?.into(),
            queue_id: record.property(name::REAL_QUEUE_ID)?.parse().ok()?,
            flag: record.flag,
            sys_flag: record.sys_flag,
            born_timestamp: record.born_timestamp,
            properties: record.properties.clone(),
            body: record.body.clone(),
        };
        let stored_at = record.store_timestamp;
        let slot = match record.property(name::TIMER_OUT_MS) {
            Some(slot) => slot.parse().ok()?,
            None => stored_at.plus(levels.longest()),
        };
        Some(Self { message, log_offset: record.log_offset, stored_at, slot })
    }

    pub(crate) fn action(&self, now: UnixMillis) -> TimerAction {
        if self.slot > now && self.slot.since(self.stored_at) > MAX_SHORT_DELAY {
            return TimerAction::FireEarly;
        }
        TimerAction::Wait(self.slot.plus(ARRIVAL_MARGIN).since(now))
    }
}

/// Returns the timers that were not recalled.
pub(crate) fn timers_in(records: &[ReceivedMessage], levels: &DelayLevels) -> Vec<Timer> {
    let recalls = records.iter().filter(|record| record.property(name::TIMER_DELETE_KEY).is_some());
    let recalled: Vec<_> = recalls.map(|recall| &recall.message_id).collect();
    let waiting = records.iter().filter(|record| !recalled.contains(&&record.message_id));
    waiting.filter_map(|record| Timer::from_record(record, levels)).collect()
}

/// Orders timers as they would arrive if the test waited for each of them.
#[derive(Default)]
pub(crate) struct TimerQueue {
    /// Each timer that was seen. The value is `None` once it has had its turn.
    ranks: BTreeMap<LogOffset, Option<TimerRank>>,
    /// The last timer that was returned, which counts as the cause of all new ones.
    last: Option<TimerRank>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TimerRank {
    due_at: UnixMillis,
    /// How many timers had to arrive before this one was set.
    generation: usize,
}

impl TimerQueue {
    /// Returns the next one among all timers of the round, or `None` if each has had its turn.
    pub(crate) fn next(&mut self, timers: Vec<Timer>) -> Option<Timer> {
        for timer in &timers {
            let rank = match self.last {
                Some(cause) => TimerRank {
                    due_at: cause.due_at.plus(timer.slot.since(timer.stored_at)),
                    generation: cause.generation + 1,
                },
                None => TimerRank { due_at: timer.slot, generation: 0 },
            };
            self.ranks.entry(timer.log_offset).or_insert((rank.generation < MAX_GENERATIONS).then_some(rank));
        }
        let waiting = timers.into_iter().filter(|timer| self.ranks[&timer.log_offset].is_some());
        let next = waiting.min_by_key(|timer| (self.ranks[&timer.log_offset], timer.log_offset));
        self.last = next.as_ref().and_then(|timer| self.ranks.insert(timer.log_offset, None)?);
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timer(number: u64, slot_ms: i64) -> Timer {
        let message = TestMessage::default();
        Timer { message, log_offset: LogOffset(number), stored_at: UnixMillis(0), slot: UnixMillis(slot_ms) }
    }

    #[test]
    fn timer_that_a_handler_sets_arrives_at_its_own_time() {
        // Timer 1 lasts 1,000 ms. Timer 2 begins a chain, in which each handler sets another timer of the same length.
        for (chain_ms, expected) in [(100, [2, 3, 4, 5, 6, 1]), (400, [2, 3, 1, 4, 5, 6]), (2_000, [1, 2, 3, 4, 5, 6])]
        {
            let mut queue = TimerQueue::default();
            let mut lengths = vec![1_000, chain_ms];
            let mut arrived = Vec::new();
            while let Some(next) = queue.next((1..).zip(&lengths).map(|(number, &ms)| timer(number, ms)).collect()) {
                arrived.push(next.log_offset.0);
                lengths.extend((next.log_offset.0 > 1).then_some(chain_ms));
            }
            assert_eq!(arrived, expected, "{chain_ms} ms");
        }
    }

    #[test]
    fn only_a_long_timer_that_is_not_due_fires_early() {
        let wait = |seconds| TimerAction::Wait(Duration::from_secs(seconds));
        for (slot_ms, now_ms, expected) in [
            (10_000, 1_000, wait(11)),
            (11_000, 1_000, TimerAction::FireEarly),
            (11_000, 11_000, wait(2)),
            (11_000, 20_000, wait(0)),
        ] {
            assert_eq!(timer(0, slot_ms).action(UnixMillis(now_ms)), expected, "slot {slot_ms} at {now_ms}");
        }
    }
}
