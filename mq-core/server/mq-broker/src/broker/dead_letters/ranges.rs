//! The states of the dead letters of one queue, as ranges of offsets.
//!
//! A dead letter never opens again, and a resent one stays resent. So changes can be applied in any order, and twice.

use std::ops::Range;

use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::ids::QueueOffset;
use rangemap::RangeSet;

use crate::offset_range::{ALL_OFFSETS, within};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct QueueStates {
    closed: RangeSet<QueueOffset>,
    /// A subset of `closed`.
    resent: RangeSet<QueueOffset>,
}

impl QueueStates {
    pub(super) fn close(&mut self, range: Range<QueueOffset>, state: DeadLetterState) {
        match state {
            DeadLetterState::Open => {}
            _ if range.is_empty() => {}
            DeadLetterState::Dismissed => self.closed.insert(range),
            DeadLetterState::Resent => {
                self.closed.insert(range.clone());
                self.resent.insert(range);
            }
        }
    }

    pub(super) fn state(&self, offset: QueueOffset) -> DeadLetterState {
        if self.resent.contains(&offset) {
            DeadLetterState::Resent
        } else if self.closed.contains(&offset) {
            DeadLetterState::Dismissed
        } else {
            DeadLetterState::Open
        }
    }

    /// Returns the parts of `bounds` that have this state, in their order.
    pub(super) fn ranges(&self, state: DeadLetterState, bounds: Range<QueueOffset>) -> Vec<Range<QueueOffset>> {
        match state {
            DeadLetterState::Open => self.closed.gaps(&bounds).collect(),
            DeadLetterState::Resent => within(&self.resent, bounds).collect(),
            DeadLetterState::Dismissed => {
                within(&self.closed, bounds).flat_map(|closed| Vec::from_iter(self.resent.gaps(&closed))).collect()
            }
        }
    }

    /// Returns the offset behind the last closed dead letter.
    pub(super) fn closed_until(&self) -> QueueOffset {
        self.closed.last().map_or(QueueOffset::ZERO, |range| range.end)
    }

    /// Counts the resent dead letters below `min`, which nobody can read here, as dismissed, so that they join their
    /// neighbours. They must stay closed, because a replica may still have them.
    pub(super) fn join_below(&mut self, min: QueueOffset) {
        self.resent = within(&self.resent, min..ALL_OFFSETS.end).collect();
    }

    pub(super) fn truncate(&mut self, end: QueueOffset) {
        for set in [&mut self.closed, &mut self.resent] {
            set.remove(end..ALL_OFFSETS.end);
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
