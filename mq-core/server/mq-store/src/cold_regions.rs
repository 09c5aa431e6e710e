//! Remembers which pages of the log cold readers have asked for. Decides where the kernel may read ahead, and what
//! leaves the page cache. `docs/internals/cold-reads.md` has the reasons.

use std::collections::BTreeMap;
use std::ops::Range;

/// Readahead and eviction work on regions of this size, which is enough to hold messages of all busy queues.
const REGION_BYTES: u64 = 8 << 20;
const PAGE_BYTES: u64 = 4096;
const REGION_PAGES: u64 = REGION_BYTES / PAGE_BYTES;
/// A region is dense once readers have requested half of its pages. Readahead covers this many regions after a dense
/// one, because the queues of a consumer group do not advance in step.
const READAHEAD_REGIONS: u64 = 4;
/// The minimum that a region is charged against the cache limit. It keeps the table's own memory below 1 % of that.
const MIN_CACHED_BYTES: u64 = 128 << 10;

#[derive(Default)]
pub(crate) struct ColdRegionTable {
    limit_bytes: u64,
    cached_bytes: u64,
    /// The regions by their number, which is the log offset divided by `REGION_BYTES`.
    regions: BTreeMap<u64, ColdRegion>,
    /// The numbers of the regions by their `last_use`.
    by_last_use: BTreeMap<u64, u64>,
    uses: u64,
}

#[derive(Default)]
struct ColdRegion {
    /// One bit for each page, so that several groups on the same queue do not make a region dense.
    requested: [u64; REGION_PAGES as usize / 64],
    requested_bytes: u64,
    /// An estimate of what the reads have brought into the page cache.
    cached_bytes: u64,
    last_use: u64,
    /// The numbers of the next regions that were not wholly in memory when this one became dense. A later check could
    /// not tell the pages of readahead from those that were resident anyway.
    readahead_targets: Vec<u64>,
}

impl ColdRegion {
    fn request(&mut self, pages: Range<u64>) {
        for page in pages {
            let word = &mut self.requested[(page % REGION_PAGES / 64) as usize];
            let bit = 1 << (page % 64);
            if *word & bit == 0 {
                *word |= bit;
                self.requested_bytes += PAGE_BYTES;
            }
        }
    }

    fn is_dense(&self) -> bool {
        self.requested_bytes >= REGION_BYTES / 2
    }
}

impl ColdRegionTable {
    pub(crate) fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes, ..Self::default() }
    }

    /// Returns true if readers will probably want most of the log around `at`.
    pub(crate) fn allows_readahead(&self, at: u64) -> bool {
        self.readahead_sources(at / REGION_BYTES).any(ColdRegion::is_dense)
    }

    /// Returns the regions from which readahead can reach this one.
    fn readahead_sources(&self, number: u64) -> impl Iterator<Item = &ColdRegion> {
        self.regions.range(number.saturating_sub(READAHEAD_REGIONS)..=number).map(|(_, region)| region)
    }

    /// Records a read of this part of the log. `is_miss`: the part is not in memory. `is_resident` tells whether another
    /// part is wholly in memory, and is called only when a region becomes dense.
    pub(crate) fn record(&mut self, part: &Range<u64>, is_miss: bool, is_resident: impl Fn(Range<u64>) -> bool) {
        for number in part.start / REGION_BYTES..part.end.div_ceil(REGION_BYTES) {
            let Range { start, end } = range_of(number);
            let has_readahead = self.allows_readahead(start);
            let is_target = self.readahead_sources(number).any(|source| source.readahead_targets.contains(&number));
            // A region that was already in memory has displaced no other pages, so it is not tracked for eviction.
            if !is_miss && !is_target && !self.regions.contains_key(&number) {
                continue;
            }
            let region = self.regions.entry(number).or_default();
            let was_dense = region.is_dense();
            region.request(part.start.max(start) / PAGE_BYTES..part.end.min(end).div_ceil(PAGE_BYTES));
            if region.is_dense() && !was_dense {
                let following = number + 1..=number + READAHEAD_REGIONS;
                region.readahead_targets = following.filter(|next| !is_resident(range_of(*next))).collect();
            }

            let estimate = if has_readahead { REGION_BYTES } else { region.requested_bytes.max(MIN_CACHED_BYTES) };
            let growth = estimate.saturating_sub(region.cached_bytes);
            region.cached_bytes += growth;
            self.cached_bytes += growth;

            self.uses += 1;
            self.by_last_use.remove(&region.last_use);
            self.by_last_use.insert(self.uses, number);
            region.last_use = self.uses;
        }
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.cached_bytes > self.limit_bytes
    }

    /// Removes the least recently used regions until the limit holds, and returns their parts of the log.
    pub(crate) fn take_excess(&mut self) -> Vec<Range<u64>> {
        let mut excess = Vec::new();
        while self.is_over_limit()
            && let Some((_, number)) = self.by_last_use.pop_first()
        {
            let region = self.regions.remove(&number).expect("both maps have the same regions");
            self.cached_bytes -= region.cached_bytes;
            excess.push(range_of(number));
        }
        excess
    }
}

fn range_of(number: u64) -> Range<u64> {
    number * REGION_BYTES..(number + 1) * REGION_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readahead_follows_a_region_of_which_half_was_requested() {
        const HALF: u64 = REGION_BYTES / 2;
        for (bytes, reads, region, expected) in [
            (HALF - PAGE_BYTES, 1, 0, false),
            (HALF - PAGE_BYTES, 9, 0, false),
            (HALF, 1, 0, true),
            (HALF, 1, READAHEAD_REGIONS, true),
            (HALF, 1, READAHEAD_REGIONS + 1, false),
        ] {
            let mut table = ColdRegionTable::new(u64::MAX);
            for _ in 0..reads {
                table.record(&(0..bytes), true, |_| false);
            }
            assert_eq!(table.allows_readahead(range_of(region).start), expected, "{reads} x {bytes}, region {region}");
        }
    }

    #[test]
    fn least_recently_used_regions_are_evicted_first() {
        let mut table = ColdRegionTable::new(2 * MIN_CACHED_BYTES);
        for number in [0, 1, 2, 0, 3] {
            let at = range_of(number).start;
            table.record(&(at..at + 100), true, |_| false);
        }
        assert_eq!(table.take_excess(), [1, 2].map(range_of));
    }

    #[test]
    fn cache_hit_counts_only_if_readahead_may_have_caused_it() {
        for (on_disk, expected) in [(vec![], vec![1]), (vec![2], vec![1, 2]), (vec![3, 5], vec![1, 3, 5])] {
            let mut table = ColdRegionTable::new(0);
            table.record(&range_of(0), false, |_| false);
            table.record(&range_of(1), true, |part| !on_disk.contains(&(part.start / REGION_BYTES)));
            // Readahead has loaded all regions before the reader arrives.
            for number in 2..20 {
                table.record(&range_of(number), false, |_| true);
            }
            assert_eq!(table.take_excess(), expected.into_iter().map(range_of).collect::<Vec<_>>(), "{on_disk:?}");
        }
    }
}
