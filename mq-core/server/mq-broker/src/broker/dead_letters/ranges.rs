//! The states of the dead letters of one queue, as ranges of offsets.
//!
//! A dead letter never opens again, and a resent one stays resent. So changes can be applied in any order, and twice.

use std::collections::BTreeMap;
use std::ops::Range;

use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::ids::QueueOffset;

pub(super) const ALL_OFFSETS: Range<QueueOffset> = QueueOffset::ZERO..QueueOffset(u64::MAX);

/// A set of offsets. It maps the start of each range to its end, and no two ranges touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OffsetRanges(BTreeMap<QueueOffset, QueueOffset>);

impl OffsetRanges {
    pub(super) fn insert(&mut self, Range { mut start, mut end }: Range<QueueOffset>) {
        if start >= end {
            return;
        }
        while let Some((from, until)) = self.last_from(end).filter(|(_, until)| *until >= start) {
            self.0.remove(&from);
            start = start.min(from);
            end = end.max(until);
        }
        self.0.insert(start, end);
    }

    /// Returns the last range that starts at or before `offset`.
    fn last_from(&self, offset: QueueOffset) -> Option<(QueueOffset, QueueOffset)> {
        self.0.range(..=offset).next_back().map(|(from, until)| (*from, *until))
    }

    fn contains(&self, offset: QueueOffset) -> bool {
        self.last_from(offset).is_some_and(|(_, until)| offset < until)
    }

    /// Returns the parts of `bounds` that are in the set, in their order.
    pub(super) fn within(&self, Range { start, end }: Range<QueueOffset>) -> Vec<Range<QueueOffset>> {
        let first = self.last_from(start).map_or(start, |(from, _)| from);
        let ranges = self.0.range(first..).take_while(|(from, _)| **from < end);
        ranges.map(|(from, until)| start.max(*from)..end.min(*until)).filter(|part| !part.is_empty()).collect()
    }

    /// Returns the parts of `bounds` that are not in the set, in their order.
    fn gaps(&self, bounds: Range<QueueOffset>) -> Vec<Range<QueueOffset>> {
        let mut gaps = Vec::new();
        let mut next = bounds.start;
        for part in self.within(bounds.clone()) {
            gaps.push(next..part.start);
            next = part.end;
        }
        gaps.push(next..bounds.end);
        gaps.retain(|gap| !gap.is_empty());
        gaps
    }
}

impl FromIterator<Range<QueueOffset>> for OffsetRanges {
    fn from_iter<I: IntoIterator<Item = Range<QueueOffset>>>(ranges: I) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|range| set.insert(range));
        set
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct QueueStates {
    closed: OffsetRanges,
    /// A subset of `closed`.
    resent: OffsetRanges,
}

impl QueueStates {
    pub(super) fn close(&mut self, range: Range<QueueOffset>, state: DeadLetterState) {
        match state {
            DeadLetterState::Open => {}
            DeadLetterState::Dismissed => self.closed.insert(range),
            DeadLetterState::Resent => {
                self.closed.insert(range.clone());
                self.resent.insert(range);
            }
        }
    }

    pub(super) fn state(&self, offset: QueueOffset) -> DeadLetterState {
        if self.resent.contains(offset) {
            DeadLetterState::Resent
        } else if self.closed.contains(offset) {
            DeadLetterState::Dismissed
        } else {
            DeadLetterState::Open
        }
    }

    /// Returns the parts of `bounds` that have this state, in their order.
    pub(super) fn ranges(&self, state: DeadLetterState, bounds: Range<QueueOffset>) -> Vec<Range<QueueOffset>> {
        match state {
            DeadLetterState::Open => self.closed.gaps(bounds),
            DeadLetterState::Resent => self.resent.within(bounds),
            DeadLetterState::Dismissed => {
                self.closed.within(bounds).into_iter().flat_map(|closed| self.resent.gaps(closed)).collect()
            }
        }
    }

    /// Returns the offset behind the last closed dead letter.
    pub(super) fn closed_until(&self) -> QueueOffset {
        self.closed.last_from(ALL_OFFSETS.end).map_or(QueueOffset::ZERO, |(_, until)| until)
    }

    /// Counts the resent dead letters below `min`, which nobody can read here, as dismissed, so that they join their
    /// neighbours. They must stay closed, because a replica may still have them.
    pub(super) fn join_below(&mut self, min: QueueOffset) {
        self.resent = self.resent.within(min..ALL_OFFSETS.end).into_iter().collect();
    }

    pub(super) fn truncate(&mut self, end: QueueOffset) {
        for set in [&mut self.closed, &mut self.resent] {
            *set = set.within(QueueOffset::ZERO..end).into_iter().collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use mq_protocol::dead_letter::DeadLetterState::{Dismissed, Open, Resent};
    use mq_test_support::case_seed;

    use super::*;

    const LETTERS: u64 = 40;

    fn offsets(range: Range<u64>) -> Range<QueueOffset> {
        QueueOffset(range.start)..QueueOffset(range.end)
    }

    #[test]
    fn ranges_agree_with_a_list_of_states() {
        for case in 0..200 {
            let seed = case_seed(case);
            let mut random = fastrand::Rng::with_seed(seed);
            let mut states = QueueStates::default();
            let mut expected = [Open; LETTERS as usize];
            for _ in 0..20 {
                let start = random.u64(0..LETTERS);
                let changed = start..LETTERS.min(start + random.u64(0..5));
                let state = if random.bool() { Resent } else { Dismissed };
                states.close(offsets(changed.clone()), state);
                for offset in changed {
                    if expected[offset as usize] != Resent {
                        expected[offset as usize] = state;
                    }
                }
                let bounds = random.u64(0..LETTERS)..random.u64(0..=LETTERS);
                for state in DeadLetterState::ALL {
                    let ranges = states.ranges(state, offsets(bounds.clone()));
                    assert!(ranges.windows(2).all(|pair| pair[0].end < pair[1].start), "seed {seed}: {ranges:?}");
                    let found: Vec<u64> = ranges.iter().flat_map(|range| range.start.0..range.end.0).collect();
                    let wanted: Vec<u64> = bounds.clone().filter(|at| expected[*at as usize] == state).collect();
                    assert_eq!(found, wanted, "seed {seed}: {state:?} in {bounds:?}");
                    assert!(found.iter().all(|at| states.state(QueueOffset(*at)) == state), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn joining_expired_letters_changes_no_open_or_readable_one() {
        let mut states = QueueStates::default();
        for (range, state) in [(1..2, Resent), (2..4, Dismissed), (5..8, Resent), (9..10, Dismissed)] {
            states.close(offsets(range), state);
        }
        states.join_below(QueueOffset(6));
        let all: Vec<_> = (0..11).map(|offset| states.state(QueueOffset(offset))).collect();
        assert_eq!(all[..6], [Open, Dismissed, Dismissed, Dismissed, Open, Dismissed]);
        assert_eq!(all[6..], [Resent, Resent, Open, Dismissed, Open]);
    }
}
