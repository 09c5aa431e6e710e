//! Links new messages of the timer topic into the wheel.

use std::collections::BTreeSet;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_protocol::{java, topic};
use mq_store::timer::{TimerEntry, TimerIndex};
use tracing::{error, warn};

use super::{TimerDriver, TimerDriverError, weight};
use crate::config::UNLIMITED_SLOT;
use crate::delivery::scheduled_messages::scheduled_at;
use crate::delivery::timers::message;
use crate::delivery::timers::plan::{slot_in_window, slot_of_level};

/// Limit of messages that are linked together.
const MAX_BATCH_LINKS: usize = 1024;

/// A message that is about to be linked.
struct PendingTimerEntry {
    entry: TimerEntry,
    real_topic: ByteString,
    /// The time from its sending to its delivery.
    ahead: Duration,
    /// The queue offset after it.
    next: QueueOffset,
}

/// What happens to a new message.
enum TimerEnqueueDecision {
    Link(PendingTimerEntry),
    /// It is due before its slot could be linked.
    Late(StoredMessage),
    /// It is rolled at once: the slot for that is fired already, or the message was stored by a clock that was further
    /// ahead than the wheel spans.
    Roll(StoredMessage),
    /// The clock was set back, and the slots from this one on have to be emptied first.
    Evict(UnixMillis),
    /// It is the marker at which these slots are rolled.
    RollSlots(Vec<UnixMillis>),
    Skip,
    /// The wheel does not cover its slot yet.
    Blocked,
}

impl TimerDriver {
    /// Links new messages. Returns true if the wheel does not cover the slot of the next one yet.
    pub(super) fn link_arrivals(&mut self) -> Result<bool, TimerDriverError> {
        let bounds = self.store.queue_bounds(topic::TIMER, message::QUEUE);
        if self.progress.queue_offset < bounds.min {
            warn!(from = %self.progress.queue_offset, to = %bounds.min, "timer messages are no longer on disk");
            self.count_up_to(bounds.min);
        }
        let mut links = Vec::new();
        let mut latest_link = UnixMillis(0);
        let mut at = self.progress.queue_offset;
        while self.master.is_none_or(|master| at < master.queue_offset)
            && let Some(queued) = self.store.entry(topic::TIMER, message::QUEUE, at)?
        {
            match self.decide_link(at, queued.log_offset, latest_link)? {
                TimerEnqueueDecision::Link(link) => {
                    latest_link = latest_link.max(link.entry.slot);
                    links.push(link);
                }
                TimerEnqueueDecision::Roll(stored) => {
                    self.link(&mut links)?;
                    self.roll(&stored)?;
                }
                TimerEnqueueDecision::Evict(horizon) => {
                    self.link(&mut links)?;
                    self.count_up_to(at);
                    self.evict_from(horizon)?;
                    latest_link = UnixMillis(0);
                    // If the wheel was damaged, linking begins again.
                    at = self.progress.queue_offset.max(bounds.min);
                    continue;
                }
                TimerEnqueueDecision::RollSlots(slots) => {
                    self.link(&mut links)?;
                    self.count_up_to(at);
                    self.evict_marked(&slots)?;
                    latest_link = UnixMillis(0);
                    if self.progress.queue_offset < at {
                        // The wheel was damaged, so linking begins again.
                        at = bounds.min;
                        continue;
                    }
                }
                TimerEnqueueDecision::Late(stored) => {
                    self.link(&mut links)?;
                    self.deliver_late(&stored)?;
                }
                TimerEnqueueDecision::Skip => {}
                TimerEnqueueDecision::Blocked => {
                    self.link(&mut links)?;
                    self.count_up_to(at);
                    return Ok(true);
                }
            }
            at = at.plus(1);
            if links.is_empty() || links.len() >= MAX_BATCH_LINKS {
                self.link(&mut links)?;
                self.count_up_to(at);
                self.save_if_many();
            }
        }
        self.link(&mut links)?;
        self.count_up_to(at);
        self.linked.clear();
        Ok(false)
    }

    /// `latest_link` is the latest slot of the messages that are about to be linked.
    fn decide_link(
        &mut self,
        at: QueueOffset,
        log_offset: LogOffset,
        latest_link: UnixMillis,
    ) -> Result<TimerEnqueueDecision, TimerDriverError> {
        let Some(stored) = scheduled_at(&self.store, log_offset)? else { return Ok(TimerEnqueueDecision::Skip) };
        if let Some(slots) = message::slots_to_roll(&stored.message) {
            let is_firing = self.progress.fired > 0 && slots.contains(&self.progress.read_time);
            return Ok(if is_firing { TimerEnqueueDecision::Blocked } else { TimerEnqueueDecision::RollSlots(slots) });
        }
        let Some(timer) = message::timer_properties(&stored.message) else {
            error!(at = %log_offset, "a timer message without its time or real topic is dropped");
            return Ok(TimerEnqueueDecision::Skip);
        };
        if self.linked.remove(&log_offset) {
            return Ok(TimerEnqueueDecision::Skip);
        }
        let index = self.timers.index.lock();
        let now = self.now();
        let precision_ms = index.precision_ms();
        let slot = index.slot_of(timer.due);
        let now_slot = index.slot_of(now);
        // The store time decides which slots a message takes and evicts, so that a master and its slaves agree.
        let stored_slot = index.slot_of(stored.store_timestamp);
        let horizon = index.horizon(stored_slot);
        if index.latest().max(latest_link) >= horizon {
            return Ok(if self.progress.fired > 0 {
                TimerEnqueueDecision::Blocked
            } else {
                TimerEnqueueDecision::Evict(horizon)
            });
        }
        let fired_until = self.progress.read_time.min(now_slot);
        if slot < fired_until {
            return Ok(if at < self.progress.seen || timer.deletes || self.timers.is_exported(&stored, timer.due) {
                TimerEnqueueDecision::Skip
            } else {
                TimerEnqueueDecision::Late(stored)
            });
        }
        // Apache's broker stores any window that a client has sent.
        let max_window_ms = horizon.0 - stored_slot.0 - precision_ms;
        let window_ms = self.timers.window.millis_for(&stored.message).min(max_window_ms).max(precision_ms);
        let target = match message::delayed_since(&stored.message).map(|since| index.slot_of(UnixMillis(since.0 - 1))) {
            Some(begin) => index.slot_of(slot_of_level(slot, stored_slot, window_ms, begin)),
            None => slot_in_window(slot, stored_slot, window_ms, precision_ms),
        };
        if target < fired_until || target >= index.horizon(now_slot) {
            return Ok(TimerEnqueueDecision::Roll(stored));
        }
        // If the clock was set back, the slots below the read time are empty, and their time comes again.
        let read_time = self.progress.read_time.min(target);
        if !index.fits(target, read_time) || read_time < self.progress.read_time && self.progress.fired > 0 {
            return Ok(TimerEnqueueDecision::Blocked);
        }
        drop(index);
        if read_time < self.progress.read_time {
            self.set_back(read_time);
        }
        let entry = TimerEntry {
            slot: target,
            written_at: now_slot,
            log_offset,
            size: stored.size,
            rolls: target != slot,
            deletes: timer.deletes,
            topic_hash: java::string_hash(&timer.real_topic),
        };
        let ahead = timer.due.since(stored.message.born_timestamp);
        Ok(TimerEnqueueDecision::Link(PendingTimerEntry {
            entry,
            real_topic: timer.real_topic,
            ahead,
            next: at.plus(1),
        }))
    }

    /// Reads how full all slots are after a change of the limit.
    pub(super) fn note_limit(&mut self) -> Result<(), TimerDriverError> {
        let limit = self.timers.congestion.limit();
        if limit != self.congestion_limit {
            self.timers.congestion.forget_all();
            let index = self.timers.index.lock();
            index.counts(|count| self.timers.congestion.set_count(count.slot, count.messages))?;
            self.congestion_limit = limit;
        }
        Ok(())
    }

    /// Reports how full the slots of these entries are, if that is limited.
    fn note_slots(&self, index: &TimerIndex, entries: &[TimerEntry]) -> Result<(), TimerDriverError> {
        if self.congestion_limit >= UNLIMITED_SLOT {
            return Ok(());
        }
        let slots: BTreeSet<UnixMillis> = entries.iter().map(|entry| entry.slot).collect();
        for slot in slots {
            self.timers.congestion.set_count(slot, index.messages_in(slot)?);
        }
        Ok(())
    }

    fn link(&mut self, links: &mut Vec<PendingTimerEntry>) -> Result<(), TimerDriverError> {
        while !links.is_empty() {
            let entries: Vec<TimerEntry> = links.iter().map(|link| link.entry).collect();
            let (linked, noted) = {
                let mut index = self.timers.index.lock();
                let linked = index.link(&entries)?;
                (linked, self.note_slots(&index, &entries[..linked]))
            };
            let now = self.clock.now();
            self.timers.stats.timers_linked(linked as u64);
            for PendingTimerEntry { entry, real_topic, ahead, next } in links.drain(..linked) {
                self.timers.counts.lock().linked(&real_topic, weight(&entry), ahead, now);
                self.counted_until = self.counted_until.max(entry.log_offset.plus(entry.size.into()));
                self.count_up_to(next);
            }
            // The entries are linked, so an error must not link them again.
            noted?;
        }
        Ok(())
    }

    fn count_up_to(&mut self, next: QueueOffset) {
        if self.progress.queue_offset != next {
            self.progress.queue_offset = next;
            self.progress.seen = self.progress.seen.max(next);
            self.unsaved = true;
        }
    }
}
