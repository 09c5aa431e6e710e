//! Wheel, timer log and checkpoint together. It links messages, reads and empties slots, and saves the progress.

use std::collections::HashMap;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};

use super::checkpoint::{TimerCheckpoint, TimerCheckpointFile, TimerProgress};
use super::entry::{BYTES, LinkedTimerEntry, TimerEntry};
use super::log::{self, TimerLog, TimerLogReadBuffer};
use super::wheel::{TimerWheel, WheelSlot};
use super::{TimerError, TimerSlotChain};
use crate::backend::Backend;
use crate::error::DiskError;
use crate::file_lengths;
use crate::queue::partition_point;

/// A save is due when this many changed slots are in memory.
const MAX_DIRTY_SLOTS: usize = 64 * 1024;

#[derive(Clone, Copy, Debug)]
pub struct TimerOptions {
    /// The length of a slot (`timerPrecisionMs`).
    pub precision_ms: i64,
    /// The number of slots. All brokers have the same, whatever their precision.
    pub slots: u64,
    /// The length of a timer log file (`mappedFileSizeTimerLog`).
    pub log_file_bytes: u64,
}

impl Default for TimerOptions {
    fn default() -> Self {
        Self { precision_ms: 1000, slots: 2 * 7 * 86_400, log_file_bytes: 100 << 20 }
    }
}

impl TimerOptions {
    /// Replaces the configured length by that of existing files.
    pub(super) fn with_detected_lengths(self, backend: &dyn Backend) -> Result<Self, DiskError> {
        let configured = ("mappedFileSizeTimerLog", self.log_file_bytes);
        let log_file_bytes = file_lengths::in_directory(backend, log::DIRECTORY, BYTES as u64, configured)?;
        Ok(Self { log_file_bytes, ..self })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerSlotMessageCount {
    pub slot: UnixMillis,
    pub messages: u64,
}

/// The timer index. One thread changes it. Nothing is durable before [`TimerIndex::save`].
pub struct TimerIndex {
    pub(super) options: TimerOptions,
    pub(super) wheel: TimerWheel,
    pub(super) log: TimerLog,
    pub(super) checkpoint: TimerCheckpointFile,
    /// A sync failed, so the state of the file is unknown. The last checkpoint stays valid for the next start.
    pub(super) suspect: bool,
}

impl TimerIndex {
    #[must_use]
    pub fn precision_ms(&self) -> i64 {
        self.options.precision_ms
    }

    #[must_use]
    pub fn slot_of(&self, time: UnixMillis) -> UnixMillis {
        UnixMillis(time.0 - time.0.rem_euclid(self.options.precision_ms))
    }

    /// Returns true if the slot is within the wheel's span while slots below `from` are fired.
    #[must_use]
    pub fn fits(&self, slot: UnixMillis, from: UnixMillis) -> bool {
        let until = self.horizon(from);
        (from..until).contains(&slot) && self.latest() < until
    }

    /// Returns the first slot that the wheel cannot hold together with the slot `from`.
    #[must_use]
    pub fn horizon(&self, from: UnixMillis) -> UnixMillis {
        UnixMillis(from.0.saturating_add(self.wheel.span_ms()))
    }

    /// Returns a time after which no slot has entries.
    #[must_use]
    pub fn latest(&self) -> UnixMillis {
        self.wheel.latest()
    }

    /// Notes that the caller has emptied all slots at and after `slot`.
    pub fn emptied_from(&mut self, slot: UnixMillis) {
        self.wheel.emptied_from(slot);
    }

    /// Links the leading entries whose slots fit, and returns their number. An error leaves everything unchanged.
    pub fn link(&mut self, entries: &[TimerEntry]) -> Result<usize, DiskError> {
        let (start, room) = self.log.prepare()?;
        let entries = &entries[..entries.len().min(room)];
        let mut bytes = Vec::with_capacity(entries.len() * BYTES);
        let mut changed = HashMap::new();
        for (entry, at) in entries.iter().zip((start..).step_by(BYTES)) {
            let before = match changed.get(&entry.slot.0) {
                Some(slot) => Some(*slot),
                None => self.wheel.get(entry.slot)?,
            };
            LinkedTimerEntry { entry: *entry, previous: before.map(|slot| slot.last) }.encode(&mut bytes);
            changed.insert(entry.slot.0, slot_with_entry(before, entry, at));
        }
        self.log.append(&bytes)?;
        changed.into_values().for_each(|slot| self.wheel.put(slot));
        Ok(entries.len())
    }

    /// The first slot at or behind `from` that has entries.
    #[must_use]
    pub fn next_slot(&self, from: UnixMillis) -> Option<UnixMillis> {
        self.wheel.next(from)
    }

    /// Reads a slot's entries once, newest first. Returns the chain with which [`TimerIndex::chunk`] reads them again.
    pub fn walk(&self, slot: UnixMillis, each: impl FnMut(&TimerEntry)) -> Result<Option<TimerSlotChain>, TimerError> {
        let Some(found) = self.wheel.get(slot)? else { return Ok(None) };
        TimerSlotChain::walk(&self.log, slot, found.last, each).map(Some)
    }

    /// A part of a slot's entries, in the order in which they were linked. Part 0 is the oldest.
    pub fn chunk(&self, chain: &TimerSlotChain, index: usize) -> Result<Vec<TimerEntry>, TimerError> {
        chain.chunk(&self.log, index)
    }

    /// Empties a slot. Its messages must be durable elsewhere before the next save.
    pub fn clear(&mut self, slot: UnixMillis) {
        self.wheel.clear(slot);
    }

    pub fn messages_in(&self, slot: UnixMillis) -> Result<u64, DiskError> {
        Ok(self.wheel.get(slot)?.map_or(0, |slot| u64::try_from(slot.count).unwrap_or(0)))
    }

    /// Calls `each` with the number of waiting messages of each slot, in no order.
    pub fn counts(&self, mut each: impl FnMut(TimerSlotMessageCount)) -> Result<(), DiskError> {
        self.wheel.for_each(|slot| {
            let messages = u64::try_from(slot.count).unwrap_or(0);
            each(TimerSlotMessageCount { slot: slot.time, messages });
        })
    }

    /// The first waiting message of the commit log. Entries are in the order of their messages.
    pub fn oldest(&self) -> Result<Option<LogOffset>, TimerError> {
        let mut first: Option<u64> = None;
        self.wheel.for_each(|slot| first = Some(first.map_or(slot.first, |first| first.min(slot.first))))?;
        first.map(|at| Ok(self.log.read(at, &mut TimerLogReadBuffer::default())?.entry.log_offset)).transpose()
    }

    /// The slots that have a message below `end` of the commit log, in the order of their first messages.
    pub fn slots_below(&self, end: LogOffset) -> Result<Vec<UnixMillis>, TimerError> {
        let mut all = Vec::new();
        self.wheel.for_each(|slot| all.push((slot.first, slot.time)))?;
        all.sort_unstable();
        let is_below = |index: u64| {
            let first = self.log.read(all[index as usize].0, &mut TimerLogReadBuffer::default())?;
            Ok::<_, TimerError>(first.entry.log_offset < end)
        };
        let count = partition_point(0, all.len() as u64, is_below)?;
        Ok(all[..count as usize].iter().map(|(_, slot)| *slot).collect())
    }

    /// Too many changed slots are in memory to wait for the next regular save.
    #[must_use]
    pub fn wants_save(&self) -> bool {
        self.wheel.dirty_slots() >= MAX_DIRTY_SLOTS
    }

    /// Makes the entries durable, then the slots that point to them, then the progress. Everything that the progress
    /// counts has to be durable in the commit log: linked messages, and the deliveries of fired ones. Returns false if
    /// an earlier sync failed. Then only the next start repairs it.
    pub fn save(&mut self, progress: TimerProgress, now: UnixMillis) -> Result<bool, DiskError> {
        if self.suspect {
            return Ok(false);
        }
        self.log.sync().inspect_err(|_| self.suspect = true)?;
        self.wheel.write()?;
        self.sync_wheel()?;
        self.checkpoint.write(progress, self.log.end(), self.options.precision_ms, now)?;
        Ok(true)
    }

    pub(super) fn sync_wheel(&mut self) -> Result<(), DiskError> {
        self.wheel.sync().inspect_err(|_| self.suspect = true)
    }

    /// Apache's checkpoint as it was last saved.
    #[must_use]
    pub fn checkpoint(&self) -> TimerCheckpoint {
        self.checkpoint.current
    }

    /// Removes timer log files whose messages are all gone from the commit log.
    pub fn remove_below(&mut self, log_min: LogOffset) -> Result<(), TimerError> {
        self.log.remove_below(log_min)
    }

    /// Removes all entries, because the timer topic is enqueued again from its start. Returns the progress at that
    /// start.
    pub fn reset(&mut self, progress: TimerProgress, now: UnixMillis) -> Result<TimerProgress, DiskError> {
        let progress = TimerProgress { queue_offset: QueueOffset::ZERO, fired: 0, ..progress };
        // The checkpoint goes first: after a crash it must not count new entries as old ones.
        self.checkpoint.write(progress, 0, self.options.precision_ms, now)?;
        self.wheel.remove()?;
        self.log.clear()?;
        Ok(progress)
    }

    /// Removes the entries at and behind `end` from a slot.
    pub(super) fn cut_slot(&mut self, slot: WheelSlot, end: u64) -> Result<(), TimerError> {
        let mut window = TimerLogReadBuffer::default();
        let mut left = slot;
        let mut at = Some(slot.last);
        while let Some(here) = at.filter(|at| *at >= end) {
            let linked = self.log.read_of_slot(here, slot.time, &mut window)?;
            left.count -= weight(&linked.entry);
            at = linked.previous;
        }
        match at {
            Some(last) => self.wheel.put(WheelSlot { last, ..left }),
            None => self.wheel.clear(slot.time),
        }
        Ok(())
    }
}

/// Apache's count: a message that recalls another one subtracts one.
fn weight(entry: &TimerEntry) -> i32 {
    if entry.deletes { -1 } else { 1 }
}

pub(super) fn slot_with_entry(slot: Option<WheelSlot>, entry: &TimerEntry, at: u64) -> WheelSlot {
    match slot {
        Some(slot) => WheelSlot { last: at, count: slot.count.saturating_add(weight(entry)), ..slot },
        None => WheelSlot { time: entry.slot, first: at, last: at, count: weight(entry) },
    }
}
