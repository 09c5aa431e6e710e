//! Stores how each half message, and each copy of a parked half message, ended, with two bits for each queue offset.
//! `verdict_file` saves the blocks.
//!
//! A block holds 16,368 ends in 4,092 bytes, so that block and checksum fill one page of the file.

use std::collections::VecDeque;
use std::marker::PhantomData;

use mq_protocol::ids::QueueOffset;

use crate::types::{HalfOffset, Outcome, ParkedCopyOutcome};

pub(crate) const BLOCK_BYTES: usize = 4092;
pub(crate) const ENTRIES_PER_BLOCK: u64 = BLOCK_BYTES as u64 * 4;

#[derive(Clone, Debug)]
struct TwoBitTableBlock {
    bytes: Box<[u8; BLOCK_BYTES]>,
    changed: bool,
}

/// A value of two bits for a place in a queue. Zero means that there is nothing yet.
pub trait TwoBitValue: Copy {
    /// The type of offsets in that queue.
    type Offset: Copy + Into<QueueOffset> + From<QueueOffset>;

    /// Returns 1, 2 or 3.
    fn bits(self) -> u8;
    fn from_bits(bits: u8) -> Option<Self>;
}

impl TwoBitValue for Outcome {
    type Offset = HalfOffset;

    fn bits(self) -> u8 {
        match self {
            Self::Committed => 1,
            Self::RolledBack => 2,
            Self::Parked => 3,
        }
    }

    fn from_bits(bits: u8) -> Option<Self> {
        [None, Some(Self::Committed), Some(Self::RolledBack), Some(Self::Parked)][usize::from(bits)]
    }
}

impl TwoBitValue for ParkedCopyOutcome {
    type Offset = QueueOffset;

    fn bits(self) -> u8 {
        match self {
            Self::Committed => 1,
            Self::RolledBack => 2,
            Self::Resumed => 3,
        }
    }

    fn from_bits(bits: u8) -> Option<Self> {
        [None, Some(Self::Committed), Some(Self::RolledBack), Some(Self::Resumed)][usize::from(bits)]
    }
}

/// The outcomes of the half messages from `first` on; a half message without an outcome is open or unknown.
pub type OutcomeTable = TwoBitTable<Outcome>;
/// What operators did with copies of parked half messages. A copy without an entry waits.
pub(crate) type ParkedCopyOutcomeTable = TwoBitTable<ParkedCopyOutcome>;

/// The ends of a queue's records, from a first one on.
#[derive(Clone, Debug)]
pub struct TwoBitTable<E> {
    /// The number of the first block.
    front: u64,
    blocks: VecDeque<TwoBitTableBlock>,
    value: PhantomData<E>,
}

impl<E> Default for TwoBitTable<E> {
    fn default() -> Self {
        Self { front: 0, blocks: VecDeque::new(), value: PhantomData }
    }
}

impl<E: TwoBitValue> TwoBitTable<E> {
    /// Makes an empty table for records from `first` on.
    #[must_use]
    pub fn starting_at(first: E::Offset) -> Self {
        Self { front: first.into().0 / ENTRIES_PER_BLOCK, ..Self::default() }
    }

    #[must_use]
    pub fn get(&self, at: E::Offset) -> Option<E> {
        let (block, byte, shift) = locate(at.into());
        E::from_bits(self.byte_at(block, byte) >> shift & 0b11)
    }

    /// Returns a byte of a block, which has the bits of four records.
    fn byte_at(&self, block: u64, byte: usize) -> u8 {
        let index = block.checked_sub(self.front).and_then(|index| usize::try_from(index).ok());
        index.and_then(|index| self.blocks.get(index)).map_or(0, |block| block.bytes[byte])
    }

    /// Returns the first record without an end from `from` on, or `end` if there is none below it.
    pub(crate) fn next_without(&self, from: E::Offset, end: E::Offset) -> E::Offset {
        let (mut at, end) = (from.into(), end.into());
        while at < end {
            let (block, byte, shift) = locate(at);
            let bits = self.byte_at(block, byte);
            // Skip four records at a time while a byte has an end for each.
            if at.0.is_multiple_of(4) && (bits | bits >> 1) & 0x55 == 0x55 {
                at.0 += 4;
            } else if bits >> shift & 0b11 != 0 {
                at.0 += 1;
            } else {
                break;
            }
        }
        at.min(end).into()
    }

    /// Counts the records in this range without an end.
    pub(crate) fn count_without(&self, from: E::Offset, end: E::Offset) -> usize {
        let (mut at, end) = (from.into(), end.into());
        let mut count = 0;
        while at < end {
            let (block, byte, shift) = locate(at);
            let bits = self.byte_at(block, byte);
            if at.0.is_multiple_of(4) && end.0 - at.0 >= 4 {
                count += 4 - ((bits | bits >> 1) & 0x55).count_ones() as usize;
                at.0 += 4;
            } else {
                count += usize::from(bits >> shift & 0b11 == 0);
                at.0 += 1;
            }
        }
        count
    }

    /// Returns the number of blocks in memory. Each takes 4 KiB.
    #[must_use]
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Notes the first end of a record. The record must be or have been in the queue, because the table grows up to it.
    pub fn set(&mut self, at: E::Offset, end: E) {
        let at = at.into();
        assert!(self.get(at.into()).is_none(), "record {at} has ended before: the first end stands");
        let (block, byte, shift) = locate(at);
        let Some(index) = block.checked_sub(self.front) else { return };
        while self.blocks.len() as u64 <= index {
            self.blocks.push_back(TwoBitTableBlock { bytes: Box::new([0; BLOCK_BYTES]), changed: true });
        }
        let block = &mut self.blocks[index as usize];
        block.bytes[byte] |= end.bits() << shift;
        block.changed = true;
    }

    /// Forgets records that are no longer on disk, a whole block at a time.
    pub fn forget_below(&mut self, at: E::Offset) {
        while self.front < at.into().0 / ENTRIES_PER_BLOCK {
            self.front += 1;
            self.blocks.pop_front();
        }
    }

    /// Returns the blocks that changed since the last call, with their numbers.
    pub(crate) fn take_changed(&mut self) -> Vec<(u64, Box<[u8; BLOCK_BYTES]>)> {
        let numbered = (self.front..).zip(&mut self.blocks);
        numbered
            .filter_map(|(number, block)| std::mem::take(&mut block.changed).then(|| (number, block.bytes.clone())))
            .collect()
    }

    /// Marks blocks as changed again, because they could not be saved.
    pub(crate) fn mark_unsaved(&mut self, unsaved: &[(u64, Box<[u8; BLOCK_BYTES]>)]) {
        for (number, _) in unsaved {
            let index = number.checked_sub(self.front).and_then(|index| usize::try_from(index).ok());
            if let Some(block) = index.and_then(|index| self.blocks.get_mut(index)) {
                block.changed = true;
            }
        }
    }

    /// Adds the next block, as read from the file.
    pub(crate) fn restore(&mut self, bytes: Box<[u8; BLOCK_BYTES]>) {
        self.blocks.push_back(TwoBitTableBlock { bytes, changed: false });
    }
}

fn locate(at: QueueOffset) -> (u64, usize, u32) {
    let within = at.0 % ENTRIES_PER_BLOCK;
    (at.0 / ENTRIES_PER_BLOCK, (within / 4) as usize, (within % 4) as u32 * 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_messages_without_an_outcome_are_found_one_after_the_other() {
        let mut table: OutcomeTable = TwoBitTable::starting_at(HalfOffset(0));
        let end = 2 * ENTRIES_PER_BLOCK + 11;
        let without = |half: u64| half % 37 == 5 || (100..110).contains(&half) || half == end - 1;
        for half in (0..end).filter(|half| !without(*half)) {
            table.set(HalfOffset(half), Outcome::Committed);
        }
        let expected: Vec<u64> = (7..end).filter(|half| without(*half)).collect();
        let (mut found, mut next) = (Vec::new(), HalfOffset(7));
        while {
            next = table.next_without(next, HalfOffset(end));
            next.0 < end
        } {
            found.push(next.0);
            next.0 += 1;
        }
        assert_eq!((table.count_without(HalfOffset(7), HalfOffset(end)), found), (expected.len(), expected));
    }

    #[test]
    fn outcomes_are_kept_apart_across_blocks_and_forgotten_by_the_block() {
        let outcomes = [Outcome::Committed, Outcome::RolledBack, Outcome::Parked];
        let first = 5 * ENTRIES_PER_BLOCK + 7;
        let mut table: OutcomeTable = TwoBitTable::starting_at(HalfOffset(first));
        let half_messages: Vec<_> = (0..3 * ENTRIES_PER_BLOCK).step_by(997).map(|n| HalfOffset(first + n)).collect();
        for (half, outcome) in half_messages.iter().zip(outcomes.iter().cycle()) {
            assert_eq!(table.get(*half), None);
            table.set(*half, *outcome);
            assert_eq!(table.get(HalfOffset(half.0 + 1)), None);
        }
        table.forget_below(HalfOffset(7 * ENTRIES_PER_BLOCK + 3));
        for (half, outcome) in half_messages.iter().zip(outcomes.iter().cycle()) {
            let kept = half.0 >= 7 * ENTRIES_PER_BLOCK;
            assert_eq!(table.get(*half), kept.then_some(*outcome), "half {half}");
        }
        table.set(HalfOffset(3), Outcome::Committed);
        assert_eq!(table.get(HalfOffset(3)), None, "below the table: not kept, and not an error");
    }
}
