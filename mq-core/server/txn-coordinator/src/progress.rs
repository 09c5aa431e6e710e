//! Computes how far an Apache broker may skip when it opens this store: the offsets of group `CID_RMQ_SYS_TRANS`.
//!
//! Everything below `half` has ended; every ended half message at or above it is named by an OP record at or above
//! `op`. Numbers are handed out only once all that they rest on is durable: after a power cut they are never ahead of
//! the log.

use std::collections::VecDeque;

use mq_protocol::ids::{LogOffset, QueueOffset};

use crate::types::HalfOffset;

/// Number of OP records that are remembered one by one. Beyond it, neighbours share an entry, and Apache reads a few more
/// records.
const ENTRIES: usize = 16 * 1024;

/// Consumer offsets of the group `CID_RMQ_SYS_TRANS`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckConsumerOffsets {
    /// The offset in `RMQ_SYS_TRANS_HALF_TOPIC`.
    pub half: QueueOffset,
    /// The offset in `RMQ_SYS_TRANS_OP_HALF_TOPIC`.
    pub op: QueueOffset,
}

/// The OP records that an Apache broker may still need, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RetainedOpOffsets {
    /// The first OP record of each entry, and the highest half message that the entry's records end.
    entries: VecDeque<(u64, HalfOffset)>,
    next: u64,
}

impl RetainedOpOffsets {
    /// Begins with unknown records: those from `op` on end some half messages below `below`.
    pub(crate) fn starting_at(op: QueueOffset, below: HalfOffset) -> Self {
        let highest = HalfOffset(below.0.saturating_sub(1));
        Self { entries: VecDeque::from([(op.0, highest)]), next: op.0 }
    }

    pub(crate) fn record(&mut self, op: QueueOffset, ends: &[HalfOffset]) {
        if op.0 < self.next {
            return;
        }
        self.next = op.0 + 1;
        self.entries.push_back((op.0, ends.iter().copied().max().unwrap_or_default()));
        if self.entries.len() > ENTRIES {
            let pairs = self.entries.make_contiguous().chunks(2);
            self.entries =
                pairs.map(|pair| (pair[0].0, pair.iter().map(|(_, high)| *high).max().unwrap_or_default())).collect();
        }
    }

    /// Returns the first record that a reader needs if all half messages below `finished` have ended.
    pub(crate) fn first_needed(&mut self, finished: HalfOffset) -> QueueOffset {
        while self.entries.front().is_some_and(|(_, highest)| *highest < finished) {
            self.entries.pop_front();
        }
        QueueOffset(self.entries.front().map_or(self.next, |(op, _)| *op))
    }
}

/// Holds offsets back until the log that they depend on is durable.
#[derive(Debug, Default)]
pub(crate) struct DurableCheckOffsets {
    last: CheckConsumerOffsets,
    waiting: Option<(LogOffset, CheckConsumerOffsets)>,
}

impl DurableCheckOffsets {
    pub(crate) fn at(progress: CheckConsumerOffsets) -> Self {
        Self { last: progress, waiting: None }
    }

    /// Returns the offsets that may be saved now. `current` depends on the log up to `end`.
    pub(crate) fn next(
        &mut self,
        current: CheckConsumerOffsets,
        end: LogOffset,
        durable: LogOffset,
    ) -> CheckConsumerOffsets {
        let (end, progress) = *self.waiting.get_or_insert((end, current));
        if end <= durable {
            self.last = progress;
            self.waiting = None;
        }
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn op_records_are_skipped_once_all_their_half_messages_are_finished() {
        let mut ops = RetainedOpOffsets::default();
        for (op, ends) in [(0, &[2, 0][..]), (1, &[1]), (2, &[5, 3]), (3, &[4])] {
            ops.record(QueueOffset(op), &ends.iter().copied().map(HalfOffset).collect::<Vec<_>>());
        }
        for (finished, needed) in [(0, 0), (2, 0), (3, 2), (5, 2), (6, 4)] {
            assert_eq!(ops.first_needed(HalfOffset(finished)), QueueOffset(needed), "finished below {finished}");
        }
    }

    #[test]
    fn many_op_records_take_bounded_memory_and_err_on_the_safe_side() {
        let mut ops = RetainedOpOffsets::default();
        for op in 0..3 * ENTRIES as u64 {
            ops.record(QueueOffset(op), &[HalfOffset(op + 1)]);
        }
        assert!(ops.entries.len() <= ENTRIES);
        for finished in (1..3 * ENTRIES as u64).step_by(1111) {
            let needed = ops.first_needed(HalfOffset(finished)).0;
            assert!(needed < finished && finished - needed <= 64, "{needed} for {finished}");
        }
    }

    #[test]
    fn progress_is_held_back_until_the_log_is_durable() {
        let at = |half| CheckConsumerOffsets { half: QueueOffset(half), op: QueueOffset(0) };
        let mut published = DurableCheckOffsets::at(at(1));
        assert_eq!(published.next(at(5), LogOffset(100), LogOffset(50)), at(1));
        assert_eq!(published.next(at(9), LogOffset(200), LogOffset(99)), at(1));
        assert_eq!(published.next(at(9), LogOffset(200), LogOffset(100)), at(5));
        assert_eq!(published.next(at(9), LogOffset(200), LogOffset(200)), at(9));
    }
}
