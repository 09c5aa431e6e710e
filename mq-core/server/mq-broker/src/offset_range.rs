//! Calculates with ranges of a queue's offsets.

use std::ops::Range;

use mq_protocol::ids::QueueOffset;
use rangemap::RangeSet;

/// All offsets of a queue.
pub(crate) const ALL_OFFSETS: Range<QueueOffset> = QueueOffset::ZERO..QueueOffset(u64::MAX);

pub(crate) fn length(range: &Range<QueueOffset>) -> u64 {
    range.end.0.saturating_sub(range.start.0)
}

/// The result is empty if the two do not overlap.
pub(crate) fn intersection(one: &Range<QueueOffset>, other: &Range<QueueOffset>) -> Range<QueueOffset> {
    one.start.max(other.start)..one.end.min(other.end)
}

/// Returns the parts of `bounds` that are in `set`, in their order.
pub(crate) fn within(
    set: &RangeSet<QueueOffset>,
    bounds: Range<QueueOffset>,
) -> impl Iterator<Item = Range<QueueOffset>> {
    set.overlapping(bounds.clone()).map(move |range| intersection(range, &bounds)).filter(|part| !part.is_empty())
}
