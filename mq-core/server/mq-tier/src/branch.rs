//! A branch is one version of the log. This file has its manifest, and decides what a listing of its objects means.

use std::ops::Range;

use mq_protocol::ids::{LogOffset, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::format::cut::PartLimits;
use crate::format::object_keys::{BranchId, LogObject};

/// The end of the span that a branch writes itself.
const OPEN_END: LogOffset = LogOffset(u64::MAX);

/// A range of the log whose parts lie under one branch's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) branch: BranchId,
    pub(crate) start: LogOffset,
    pub(crate) end: LogOffset,
    pub(crate) limits: PartLimits,
}

impl Span {
    pub(crate) fn open(branch: BranchId, start: LogOffset, limits: PartLimits) -> Self {
        Self { branch, start, end: OPEN_END, limits }
    }

    pub(crate) fn contains(&self, part: &LogObject) -> bool {
        part.branch == self.branch && self.start <= part.log.start && part.log.end <= self.end
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) created: UnixMillis,
    pub(crate) segment_bytes: u64,
    /// How many gaps this branch and its ancestors have had.
    pub(crate) gaps: u64,
    /// What the branch inherits, ascending. The space between two spans is a gap.
    pub(crate) inherited: Vec<Span>,
    pub(crate) own: Span,
}

impl Manifest {
    pub(crate) fn id(&self) -> BranchId {
        self.own.branch
    }

    pub(crate) fn is_valid(&self, id: BranchId) -> bool {
        let is_ordered = self.spans().flat_map(|span| [span.start, span.end]).is_sorted();
        self.id() == id && self.segment_bytes > 0 && self.own.end == OPEN_END && is_ordered
    }

    pub(crate) fn spans(&self) -> impl DoubleEndedIterator<Item = &Span> {
        self.inherited.iter().chain([&self.own])
    }

    /// The span that has `at`, or the next one.
    pub(crate) fn span_from(&self, at: LogOffset) -> &Span {
        self.inherited.iter().find(|span| span.end > at).unwrap_or(&self.own)
    }

    /// Returns `at`, or the end of the gap in which it lies.
    pub(crate) fn skip_gap(&self, at: LogOffset) -> LogOffset {
        at.max(self.span_from(at).start)
    }

    /// The spans within `range`, for a fork to inherit.
    pub(crate) fn spans_in(&self, range: Range<LogOffset>) -> Vec<Span> {
        let clipped = |span: &Span| Span { start: span.start.max(range.start), end: span.end.min(range.end), ..*span };
        self.spans().map(clipped).filter(|span| span.start < span.end).collect()
    }

    /// How many of the sorted `parts` follow each other from `from` on.
    pub(crate) fn chain_length(&self, mut from: LogOffset, parts: &[LogObject]) -> usize {
        let continues = |part: &&LogObject| part.log.start == self.skip_gap(std::mem::replace(&mut from, part.log.end));
        parts.iter().take_while(continues).count()
    }
}

/// Returns a part that overlaps the one before it. Parts of one log never do.
pub(crate) fn first_overlap(parts: &[LogObject]) -> Option<&LogObject> {
    parts.windows(2).find(|pair| pair[1].log.start < pair[0].log.end).map(|pair| &pair[1])
}

/// Returns how far the sorted `tails` continue the log from `from` on.
pub(crate) fn tails_end(from: LogOffset, tails: &[LogObject]) -> LogOffset {
    tails.iter().fold(from, |end, tail| if tail.log.start <= end { end.max(tail.log.end) } else { end })
}

/// Removes those of the sorted `parts` that overlap an earlier one. Of two parts with one start, the one stays that a
/// later part continues.
pub(crate) fn without_overlaps(parts: &[LogObject]) -> Vec<LogObject> {
    let is_continued = |part: &&LogObject| parts.binary_search_by_key(&part.log.end, |next| next.log.start).is_ok();
    let mut kept: Vec<LogObject> = Vec::with_capacity(parts.len());
    for rivals in parts.chunk_by(|one, next| one.log.start == next.log.start) {
        let part = rivals.iter().find(is_continued).unwrap_or(&rivals[0]);
        if kept.last().is_none_or(|last| last.log.end <= part.log.start) {
            kept.push(*part);
        }
    }
    kept
}
