//! Reads the entries of one slot oldest first, without all of them in memory. The chain leads backwards. So a first
//! walk marks positions, and then the pieces between them are reversed one by one.

use mq_protocol::ids::UnixMillis;

use super::TimerError;
use super::entry::TimerEntry;
use super::log::{TimerLog, TimerLogReadBuffer};

/// Entries between two marks.
const CHUNK_ENTRIES: u64 = 1024;

/// The entries of a slot at one time.
#[derive(Clone, Debug)]
pub struct TimerSlotChain {
    slot: UnixMillis,
    /// The position of every [`CHUNK_ENTRIES`]th entry, newest first.
    marks: Vec<u64>,
}

impl TimerSlotChain {
    pub(super) fn walk(
        log: &TimerLog,
        slot: UnixMillis,
        last: u64,
        mut each: impl FnMut(&TimerEntry),
    ) -> Result<Self, TimerError> {
        let mut chain = Self { slot, marks: Vec::new() };
        let mut window = TimerLogReadBuffer::default();
        let mut at = Some(last);
        let mut count = 0u64;
        while let Some(here) = at {
            if count.is_multiple_of(CHUNK_ENTRIES) {
                chain.marks.push(here);
            }
            let linked = log.read_of_slot(here, slot, &mut window)?;
            each(&linked.entry);
            at = linked.previous;
            count += 1;
        }
        Ok(chain)
    }

    #[must_use]
    pub fn chunk_count(&self) -> usize {
        self.marks.len()
    }

    pub(super) fn chunk(&self, log: &TimerLog, index: usize) -> Result<Vec<TimerEntry>, TimerError> {
        let newest = self.marks.len() - 1 - index;
        let older = self.marks.get(newest + 1).copied();
        let mut window = TimerLogReadBuffer::default();
        let mut at = Some(self.marks[newest]);
        let mut entries = Vec::new();
        while let Some(here) = at.filter(|at| Some(*at) != older) {
            let linked = log.read_of_slot(here, self.slot, &mut window)?;
            entries.push(linked.entry);
            at = linked.previous;
        }
        entries.reverse();
        Ok(entries)
    }
}
