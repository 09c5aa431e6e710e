//! Removes the oldest part of the log and everything that points into it. The caller decides when.

use mq_protocol::ids::{LogOffset, UnixMillis};

use crate::core::StoreCore;
use crate::error::DiskError;
use crate::queue::partition_point;
use crate::record_reader::LogScanItem;

/// The oldest file of the commit log, if it is not the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldestSegment {
    pub base: LogOffset,
    pub end: LogOffset,
    /// The store time of the file's first message, or `closed_at` if that is unknown.
    pub opened_at: UnixMillis,
    /// The store time of the first message behind the file. Nothing in the file is younger.
    pub closed_at: UnixMillis,
}

impl StoreCore {
    /// Returns `None` while the log needs all its files, or the last file is still empty.
    pub(crate) fn oldest_segment(&self, now: UnixMillis) -> Result<Option<OldestSegment>, DiskError> {
        let Some((base, end)) = self.segments.oldest() else { return Ok(None) };
        let visible = self.marks.visible();
        if visible <= LogOffset(end) {
            return Ok(None);
        }
        let closed_at = self.closed_at(end, visible, now)?;
        let opened_at = self.opened_at(base, visible, now)?.unwrap_or(closed_at);
        Ok(Some(OldestSegment { base: LogOffset(base), end: LogOffset(end), opened_at, closed_at }))
    }

    /// `None`: the file's first message is unreadable, or its time is in the future.
    fn opened_at(&self, base: u64, visible: LogOffset, now: UnixMillis) -> Result<Option<UnixMillis>, DiskError> {
        Ok(match self.read_with_damage(LogOffset(base), visible)? {
            (LogScanItem::Record(first), _) if first.store_timestamp <= now => Some(first.store_timestamp),
            _ => None,
        })
    }

    /// Returns [`OldestSegment::closed_at`] of the file that ends at `end`.
    fn closed_at(&self, end: u64, visible: LogOffset, now: UnixMillis) -> Result<UnixMillis, DiskError> {
        // If the first message behind the file cannot be read, that of a later file gives an upper limit. On a full
        // disk there may never be a later file, so the last message does. A time in the future is skipped too, because
        // it comes from a clock that was ahead. So is a time before the file's first message: that clock was behind.
        let opened_at =
            self.opened_at(end - self.segments.segment_bytes, visible, now)?.unwrap_or(UnixMillis(i64::MIN));
        for next in self.segments.bases().into_iter().map(LogOffset).filter(|next| next.0 >= end && *next < visible) {
            if let (LogScanItem::Record(next), _) = self.read_with_damage(next, visible)?
                && (opened_at..=now).contains(&next.store_timestamp)
            {
                return Ok(next.store_timestamp);
            }
        }
        Ok(self.visible_until().max(opened_at))
    }

    pub(crate) fn closed_until(&self, time: UnixMillis) -> Result<LogOffset, DiskError> {
        let visible = self.marks.visible();
        let now = self.appender.now();
        let mut bases = self.segments.bases();
        bases.retain(|base| *base < visible.0);
        let Some(ends) = bases.get(1..) else { return Ok(self.segments.min()) };
        let is_closed = |file: u64| self.closed_at(ends[file as usize], visible, now).map(|at| at <= time);
        Ok(LogOffset(bases[partition_point(0, ends.len() as u64, is_closed)? as usize]))
    }

    pub(crate) fn remove_segment(&self, segment: OldestSegment) -> Result<(), DiskError> {
        // With asynchronous flushing, a sync of this file may still be due.
        if self.marks.durable() < segment.end && self.flush().is_err() {
            return Ok(());
        }
        // The file may have the last message of a queue. A full disk must not prevent the removal that frees space.
        if let Err(error) = self.save_queues() {
            tracing::warn!(%error, "the ends of the queues were not saved before a segment is removed");
        }
        self.segments.remove_oldest(segment.base.0)
    }

    /// Removes queue entries, index files and checksums of removed parts of the log.
    pub(crate) fn sweep(&self) -> Result<(), DiskError> {
        // Prevents a sync of a queue file that is about to be removed.
        let _settling = self.checkpoint_state.lock();
        let min = self.segments.min();
        self.queues.all().iter().try_for_each(|queue| queue.forget_below(min))?;
        if let Some(index) = &self.index {
            index.remove_below(min)?;
        }
        self.checksums.remove_unneeded()
    }
}
