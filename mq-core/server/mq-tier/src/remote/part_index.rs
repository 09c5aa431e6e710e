//! Finds the parts of a branch by log offset. Only the newest parts are in memory; older ones come from the cached
//! listings of their folders.

use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::LogOffset;

use super::cache::CachedBucket;
use crate::branch::Manifest;
use crate::error::TierError;
use crate::format::object_keys::{BranchId, LogObject, folder_of};

/// A search gives up after this many damaged parts.
const MAX_DAMAGED_PROBES: usize = 32;

#[derive(Clone)]
pub(crate) struct PartIndex {
    pub(crate) cache: Arc<CachedBucket>,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) expired: LogOffset,
    /// A boundary of parts. Those below it are listed when they are needed.
    pub(crate) listed_end: LogOffset,
    /// The parts from `listed_end` on.
    pub(crate) recent: Arc<[LogObject]>,
}

/// The result of a binary search over parts.
pub(crate) struct PartSearch {
    /// The first readable part that matches.
    pub(crate) found: Option<LogObject>,
    /// Set if a part directly before `found` is missing or damaged, and might have matched.
    pub(crate) damage: Option<TierError>,
}

impl PartIndex {
    /// The first log offset that has not expired.
    pub(crate) fn start(&self) -> LogOffset {
        self.manifest.skip_gap(self.expired)
    }

    pub(crate) fn end(&self) -> LogOffset {
        self.recent.last().map_or(self.listed_end, |last| last.log.end).max(self.start())
    }

    /// Returns the part that has `at`, or else the next one that starts below `until`.
    pub(crate) async fn part_from(&self, at: LogOffset, until: LogOffset) -> Result<Option<LogObject>, TierError> {
        let at = at.max(self.expired);
        let first_in = |parts: &[LogObject]| parts.get(parts.partition_point(|part| part.log.end <= at)).copied();
        for span in self.manifest.spans_in(at..until.min(self.listed_end)) {
            let whole = *self.manifest.span_from(span.start);
            // A part lies in the folder of its start, which is in the same segment.
            let segment = LogOffset(span.start.0 - span.start.0 % self.manifest.segment_bytes);
            let last = folder_of(LogOffset(span.end.0 - 1));
            let mut next = Some(folder_of(segment.max(whole.start)));
            while let Some(folder) = next {
                if let Some(part) = first_in(&self.cache.listing(whole, folder, self.listed_end).await?) {
                    return Ok(Some(part).filter(|part| part.log.start < until));
                }
                next = self.folders_in(whole.branch, folder + 1..last + 1).await?.into_iter().min();
            }
        }
        Ok(first_in(&self.recent).filter(|part| part.log.start < until))
    }

    /// Returns the last unexpired part that ends at or below `end`.
    pub(crate) async fn part_before(&self, end: LogOffset) -> Result<Option<LogObject>, TierError> {
        let last_in = |parts: &[LogObject]| parts[..parts.partition_point(|part| part.log.end <= end)].last().copied();
        if let Some(part) = last_in(&self.recent) {
            return Ok(Some(part));
        }
        for span in self.manifest.spans_in(self.expired..end.min(self.listed_end)).into_iter().rev() {
            let whole = *self.manifest.span_from(span.start);
            let mut next = Some(folder_of(LogOffset(span.end.0 - 1)));
            while let Some(folder) = next {
                if let Some(part) = last_in(&self.cache.listing(whole, folder, self.listed_end).await?) {
                    return Ok(Some(part).filter(|part| part.log.end > self.expired));
                }
                next = self.folders_in(whole.branch, folder_of(span.start)..folder).await?.into_iter().max();
            }
        }
        Ok(None)
    }

    /// Returns the folders in `range` that may have parts. One stray object can make the range millions of folders long, so
    /// the bucket is asked which ones exist.
    async fn folders_in(&self, branch: BranchId, range: Range<u64>) -> Result<Vec<u64>, TierError> {
        if range.end <= range.start + 1 {
            return Ok(range.collect());
        }
        let folders = Box::pin(self.cache.bucket.folders(branch)).await?;
        Ok(folders.into_iter().filter(|folder| range.contains(folder)).collect())
    }

    /// Returns the error for a range without parts, unless it is a gap or has expired.
    pub(crate) fn missing(&self, range: Range<LogOffset>) -> Option<TierError> {
        let span = *self.manifest.spans_in(range.start.max(self.expired)..range.end).first()?;
        let key = format!("{}/{:020}-*", span.branch.folder(folder_of(span.start)), span.start.0);
        let object = format!("{} (the log from {} to {})", self.cache.bucket.locate(&key), span.start, span.end);
        Some(TierError::Missing { object })
    }

    /// Finds the first part in `range` for which `matches` holds. It must hold for all later ones, too. The search
    /// steps over damaged parts, so that they only affect their own records.
    pub(crate) async fn search<F: Future<Output = Result<bool, TierError>>>(
        &self,
        range: Range<LogOffset>,
        matches: impl Fn(LogObject) -> F,
    ) -> Result<PartSearch, TierError> {
        let mut low = range.start.max(self.expired);
        let mut high = range.end;
        let mut found = None;
        let mut damaged = Vec::new();
        while low < high {
            let mut middle = LogOffset(low.0 + (high.0 - low.0) / 2);
            let mut at = middle;
            loop {
                let part = if at < high { self.part_from(at, high).await? } else { None };
                let Some(part) = part else { break high = middle };
                middle = middle.min(part.log.start);
                match matches(part).await {
                    Ok(true) => {
                        found = Some(part);
                        break high = middle;
                    }
                    Ok(false) => break low = part.log.end,
                    Err(error) if error.is_damage() && damaged.len() < MAX_DAMAGED_PROBES => {
                        damaged.push((part, error))
                    }
                    Err(error) => return Err(error),
                }
                at = part.log.end;
            }
        }
        let unknown = low..found.map_or(range.end, |found| found.log.start);
        damaged.retain(|(part, _)| part.log.end > unknown.start && part.log.start < unknown.end);
        let damage = damaged.into_iter().min_by_key(|(part, _)| *part).map(|(_, error)| error);
        Ok(PartSearch { found, damage: damage.or_else(|| self.missing(unknown)) })
    }
}
