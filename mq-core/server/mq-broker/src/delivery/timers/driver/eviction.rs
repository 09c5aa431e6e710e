//! Makes room in the wheel after the clock was set back by more than the wheel spans. Messages that were linked by the
//! wrong clock are rolled, and then linked by the right one.
//!
//! It also rolls whole slots when retention wants to remove their files. A marker in the timer topic begins that. So a
//! slave empties the same slots, and a start finishes an interrupted roll.

use std::sync::atomic::Ordering::Relaxed;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::timer::{TimerEntry, TimerError};

use super::{TimerDriver, TimerDriverError, weight};
use crate::delivery::scheduled_messages::scheduled_at;
use crate::delivery::timers::message::{self, TimerCopyTimestamps};

/// Limit of the slots in one marker, which has to fit into any file of the log.
const MAX_MARKER_SLOTS: usize = 1024;

impl TimerDriver {
    /// Empties the slots that the wheel does not reach from now, because their messages would keep the log until then.
    /// A slave does the same when it gets the new copies.
    pub(super) fn evict_unreachable(&mut self) -> Result<(), TimerDriverError> {
        let index = self.timers.index.lock();
        let horizon = index.horizon(index.slot_of(self.clock.now()));
        let is_needed = index.latest() >= horizon && self.master.is_none() && self.progress.fired == 0;
        drop(index);
        if is_needed { self.evict_from(horizon) } else { Ok(()) }
    }

    /// Appends a marker if a roll was requested and is still needed. Returns true if it has.
    pub(super) fn begin_requested_roll(&mut self) -> Result<bool, TimerDriverError> {
        let end = LogOffset(self.timers.roll_below.swap(0, Relaxed));
        if end == LogOffset::ZERO {
            return Ok(false);
        }
        let index = self.timers.index.lock();
        let Some(oldest) = index.oldest()? else { return Ok(false) };
        let mut slots = index.slots_below(end)?;
        drop(index);
        // The present slot fires in a moment. None of the others fires before its marker is linked.
        slots.retain(|slot| *slot > self.progress.read_time);
        let Some(template) = scheduled_at(&self.store, oldest)? else { return Ok(false) };
        let markers =
            slots.chunks(MAX_MARKER_SLOTS).map(|slots| [message::roll_marker(slots, template.message.clone())]);
        self.append(markers.collect())?;
        Ok(!slots.is_empty())
    }

    /// Empties the slots of a marker.
    pub(super) fn evict_marked(&mut self, slots: &[UnixMillis]) -> Result<(), TimerDriverError> {
        self.is_rolling = true;
        let evicted = slots.iter().try_for_each(|slot| -> Result<(), TimerDriverError> {
            // The wheel is circular, so if this node lacks the slot, its position may hold the timers of another time.
            let chain = self.timers.index.lock().walk(*slot, |_| ())?;
            if chain.is_some() { self.evict(*slot) } else { Ok(()) }
        });
        match evicted {
            Err(TimerDriverError::Index(TimerError::Damaged { path, at })) => self.rebuild_wheel(&path, at)?,
            evicted => evicted?,
        }
        self.is_rolling = false;
        Ok(())
    }

    /// Empties all slots at and after `horizon`.
    pub(super) fn evict_from(&mut self, horizon: UnixMillis) -> Result<(), TimerDriverError> {
        loop {
            let next = {
                let index = self.timers.index.lock();
                index.next_slot(horizon.max(self.progress.read_time)).filter(|slot| *slot <= index.latest())
            };
            let Some(slot) = next else { break };
            match self.evict(slot) {
                Err(TimerDriverError::Index(TimerError::Damaged { path, at })) => return self.rebuild_wheel(&path, at),
                evicted => evicted?,
            }
        }
        self.timers.index.lock().emptied_from(horizon);
        Ok(())
    }

    fn evict(&mut self, slot: UnixMillis) -> Result<(), TimerDriverError> {
        let done = self.evicting.filter(|(begun, _)| *begun == slot).map_or(0, |(_, done)| done);
        let chain = self.timers.index.lock().walk(slot, |_| ())?;
        let mut position = 0;
        if let Some(chain) = chain {
            for chunk in 0..chain.chunk_count() {
                let entries = self.timers.index.lock().chunk(&chain, chunk)?;
                for entry in entries {
                    position += 1;
                    if position > done {
                        self.evict_entry(&entry)?;
                        self.evicting = Some((slot, position));
                    }
                }
            }
        }
        self.timers.index.lock().clear(slot);
        self.timers.congestion.set_count(slot, 0);
        self.evicting = None;
        self.unsaved = true;
        Ok(())
    }

    fn evict_entry(&mut self, entry: &TimerEntry) -> Result<(), TimerDriverError> {
        let stored = scheduled_at(&self.store, entry.log_offset)?.filter(|stored| stored.message.topic == topic::TIMER);
        let Some(stored) = stored else { return Ok(()) };
        let times = TimerCopyTimestamps { linked_at: None, now: self.clock.now() };
        let was_delivered = !self.copies.is_empty()
            && message::delivered(&stored.message, times).is_some_and(|copy| self.copies.take(&copy, false));
        if !was_delivered {
            self.roll(&stored)?;
        }
        if let Some(timer) = message::timer_properties(&stored.message) {
            self.timers.counts.lock().fired(&timer.real_topic, -weight(entry), self.clock.now());
        }
        Ok(())
    }

    /// Appends a waiting message to the timer topic again, unless that was done before the start.
    pub(super) fn roll(&mut self, waiting: &StoredMessage) -> Result<(), TimerDriverError> {
        let copy = message::rolled(
            waiting,
            TimerCopyTimestamps { linked_at: None, now: self.clock.now() },
            &self.timers.window,
        );
        if self.copies.take(&copy, true) { Ok(()) } else { self.append(vec![[copy]]) }
    }
}
