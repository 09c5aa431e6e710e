//! Tracks the pulled messages of one queue until they are handled, and computes the offset to commit. Pure.

use std::collections::BTreeMap;

use mq_protocol::ids::QueueOffset;

/// Limits of one queue's messages in memory. Pulling pauses beyond them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowControlLimits {
    /// The number of messages. The default is 1,000.
    pub messages: usize,
    /// The size of their bodies, plus a fixed overhead for each. The default is 100 MiB.
    pub bytes: usize,
    /// Largest distance from the oldest unhandled message to the newest one. A crash repeats at most this many.
    /// Orderly consumers ignore it, because one failing key would stop the others.
    pub span: u64,
}

impl Default for FlowControlLimits {
    fn default() -> Self {
        Self { messages: 1000, bytes: 100 * 1024 * 1024, span: 2000 }
    }
}

#[derive(Debug)]
pub(super) struct InFlightMessages {
    unsettled: BTreeMap<QueueOffset, usize>,
    bytes: usize,
    /// Where the next pull begins.
    next: QueueOffset,
}

impl InFlightMessages {
    pub(super) fn new(next: QueueOffset) -> Self {
        Self { unsettled: BTreeMap::new(), bytes: 0, next }
    }

    pub(super) fn next(&self) -> QueueOffset {
        self.next
    }

    pub(super) fn pulled(&mut self, messages: impl IntoIterator<Item = (QueueOffset, usize)>, next: QueueOffset) {
        for (offset, bytes) in messages {
            self.bytes += bytes;
            self.bytes -= self.unsettled.insert(offset, bytes).unwrap_or(0);
        }
        self.next = next;
    }

    pub(super) fn settle(&mut self, offset: QueueOffset) {
        if let Some(bytes) = self.unsettled.remove(&offset) {
            self.bytes -= bytes;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unsettled.is_empty()
    }

    /// Returns the offset to commit: everything before it is handled.
    pub(super) fn committable(&self) -> QueueOffset {
        self.unsettled.first_key_value().map_or(self.next, |(first, _)| *first)
    }

    pub(super) fn has_capacity(&self, limits: FlowControlLimits) -> bool {
        let span = self.unsettled.first_key_value().map_or(0, |(first, _)| self.next.0.saturating_sub(first.0));
        self.unsettled.len() < limits.messages && self.bytes < limits.bytes && span < limits.span
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unsettled_message_holds_the_commit_back() {
        let mut queue = InFlightMessages::new(QueueOffset(10));
        assert_eq!(queue.committable(), QueueOffset(10));
        queue.pulled((10..14).map(|offset| (QueueOffset(offset), 5)), QueueOffset(20));
        for (settled, committable) in [(12, 10), (10, 11), (11, 13), (11, 13), (13, 20)] {
            queue.settle(QueueOffset(settled));
            assert_eq!(queue.committable(), QueueOffset(committable), "after {settled}");
        }
    }

    #[test]
    fn pulling_pauses_when_any_limit_is_reached() {
        let limits = FlowControlLimits { messages: 3, bytes: 100, span: 10 };
        for (sizes, next, room) in
            [(&[1, 1][..], 2, true), (&[1, 1, 1], 3, false), (&[60, 60], 2, false), (&[1, 1], 10, false)]
        {
            let mut queue = InFlightMessages::new(QueueOffset(0));
            queue.pulled(sizes.iter().zip(0..).map(|(size, offset)| (QueueOffset(offset), *size)), QueueOffset(next));
            assert_eq!(queue.has_capacity(limits), room, "{sizes:?} {next}");
            for offset in 0..3 {
                queue.settle(QueueOffset(offset));
            }
            assert!(queue.has_capacity(limits));
        }
    }
}
