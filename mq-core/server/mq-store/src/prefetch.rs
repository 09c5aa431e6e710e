//! Tells the kernel which pages a cold pull needs, and which ones it may drop. All of it is advice: the pull reads the
//! same bytes from the mapped log without it.

use std::ops::Range;

use mq_protocol::ids::{LogOffset, QueueOffset};
use smallvec::SmallVec;

use crate::checksums::RANGE_BYTES;
use crate::core::StoreCore;
use crate::queue::ConsumeQueue;

/// A larger record is not prefetched, because a damaged queue entry may state any size. This is twice the default
/// `maxMessageSize`.
const MAX_RECORD_BYTES: u32 = 8 << 20;

pub(crate) type LogParts = SmallVec<[Range<u64>; 2]>;

/// Merges the part with the last one unless a checksum range fits between them.
pub(crate) fn push_part(parts: &mut LogParts, part: Range<u64>) {
    match parts.last_mut() {
        Some(last) if (last.end..last.end + RANGE_BYTES).contains(&part.start) => last.end = part.end,
        _ => parts.push(part),
    }
}

impl StoreCore {
    pub(crate) fn cold_below(&self) -> LogOffset {
        LogOffset(self.marks.written().0.saturating_sub(self.hot_bytes))
    }

    /// Prefetches the records of up to `count` entries, which need not be verified, and skips rejected tags codes.
    pub(crate) fn prefetch_records(
        &self,
        queue: &ConsumeQueue,
        from: QueueOffset,
        count: usize,
        accepts: &dyn Fn(i64) -> bool,
    ) {
        let visible = self.marks.visible();
        let mut parts = LogParts::new();
        let scanned = queue.scan(from, count, |entry| {
            if entry.log_offset < visible && entry.size <= MAX_RECORD_BYTES && accepts(entry.tags_code) {
                push_part(&mut parts, entry.log_offset.0..entry.end().0);
            }
        });
        // The pull reads these entries again, and handles the error.
        if scanned.is_ok() {
            self.prefetch(&parts);
        }
    }

    /// Starts to read all these parts at once, and evicts what exceeds [`crate::StoreOptions::cold_cache_bytes`].
    pub(crate) fn prefetch(&self, parts: &[Range<u64>]) {
        for part in parts {
            let has_readahead = self.cold_regions.lock().allows_readahead(part.start);
            let is_miss = !self.segments.is_resident(part.clone());
            if is_miss && !has_readahead {
                self.segments.prefetch(part.clone());
            }
            self.cold_regions.lock().record(part, is_miss, |region| self.segments.is_resident(region));
        }
        let excess = self.cold_regions.lock().take_excess();
        for region in excess {
            // After a start, the tail of the log comes from the disk too. It stays in memory.
            self.segments.evict(region.start..region.end.min(self.cold_below().0));
        }
    }
}
