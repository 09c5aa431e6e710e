//! Reads a branch without a store, for a restore and for `mq tier verify`. It never writes to the bucket.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, stream};
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_store::Backend;

use crate::branch::first_overlap;
use crate::error::TierError;
use crate::format::object_keys::{LogObject, ObjectKind};
use crate::format::records::Records;
use crate::remote::bucket::Bucket;
use crate::remote::cache::CachedBucket;
use crate::remote::part_index::PartIndex;
use crate::write::pin::Pin;

/// How many objects are downloaded and decoded at once.
const CONCURRENT_OBJECTS: usize = 4;
/// A verification stops after this many errors.
const MAX_ERRORS: usize = 1000;

#[derive(Debug, Default)]
pub struct VerifyReport {
    pub parts: u64,
    pub tails: u64,
    pub records: u64,
    pub stored_bytes: u64,
    pub log_bytes: u64,
    /// The ranges that were never archived.
    pub gaps: Vec<Range<LogOffset>>,
    pub errors: Vec<TierError>,
}

/// One branch, as it was listed by [`Backup::open`].
pub struct Backup {
    part_index: PartIndex,
    branch: String,
    older_branch: Option<String>,
    /// The tails that reach beyond the parts.
    tails: Vec<LogObject>,
}

/// A range of the log, and where it is.
struct Extent {
    range: Range<LogOffset>,
    source: Result<LogObject, TierError>,
}

impl Backup {
    /// Opens the named branch, or the newest one.
    pub async fn open(bucket: Bucket, branch: Option<&str>) -> Result<Self, TierError> {
        Self::list(bucket, branch).boxed().await
    }

    async fn list(bucket: Bucket, branch: Option<&str>) -> Result<Self, TierError> {
        let branches = bucket.branches().await?;
        let found = branches.iter().copied().rfind(|listed| branch.is_none_or(|id| listed.id.to_string() == id));
        let object = branch.map_or_else(|| bucket.to_string(), |id| bucket.locate(id));
        let manifest = bucket.manifest(found.ok_or(TierError::NoBranch { object })?).await?;
        let id = manifest.id();
        let older_branch = branches.iter().rfind(|listed| listed.id < id).map(|listed| listed.id.to_string());
        let mut tails = bucket.tails(id).await?;
        let mut end = manifest.own.start;
        for folder in bucket.folders(id).await?.into_iter().rev() {
            if let Some(last) = bucket.parts(id, folder).await?.iter().map(|part| part.log.end).max() {
                end = end.max(last);
                break;
            }
        }
        let expired = bucket.expired(id).await?;
        let listed_end = end.max(expired);
        tails.retain(|tail| tail.log.end > listed_end);
        let cache = Arc::new(CachedBucket::new(bucket, 0));
        let part_index = PartIndex { cache, manifest: Arc::new(manifest), expired, listed_end, recent: Arc::default() };
        Ok(Self { part_index, branch: id.to_string(), older_branch, tails })
    }

    fn bucket(&self) -> &Bucket {
        &self.part_index.cache.bucket
    }

    #[must_use]
    pub fn branch(&self) -> &str {
        &self.branch
    }

    /// The id of the branch before this one, if the bucket has one.
    #[must_use]
    pub fn older_branch(&self) -> Option<&str> {
        self.older_branch.as_deref()
    }

    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.part_index.manifest.segment_bytes
    }

    /// The log that has not expired, with tails. It may contain gaps.
    #[must_use]
    pub fn range(&self) -> Range<LogOffset> {
        self.part_index.start()..self.tails.iter().map(|tail| tail.log.end).fold(self.part_index.end(), LogOffset::max)
    }

    /// The lowest offset from which the log has no gap up to `end`.
    #[must_use]
    pub fn contiguous_start(&self, end: LogOffset) -> LogOffset {
        let spans = self.part_index.manifest.spans_in(self.part_index.expired..end);
        spans.iter().rev().fold(end, |start, span| if span.end == start { span.start } else { start })
    }

    /// The end of the last record group before the first one that was stored after `time`.
    pub async fn end_at(&self, time: UnixMillis) -> Result<LogOffset, TierError> {
        self.find_end(time).boxed().await
    }

    async fn find_end(&self, time: UnixMillis) -> Result<LogOffset, TierError> {
        let mut extents = self.extents(self.range());
        let mut previous: Option<(LogObject, Range<LogOffset>)> = None;
        let mut missing = None;
        while let Some(Extent { range, source }) = extents.next().await {
            let object = match source {
                Ok(object) => object,
                Err(TierError::Gap { .. }) => continue,
                Err(error) if error.is_damage() => {
                    missing = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            if object.newest <= time {
                previous = Some((object, range));
                missing = None;
                continue;
            }
            // The records of a group have one store time, so the first later record begins a group.
            let damage = match self.bucket().log_of(object).await {
                Ok(log) => {
                    let older = Records::new(&log, 0).take_while(|record| record.view.store_timestamp <= time);
                    match older.last().map(|record| object.log.start.plus(record.end() as u64)) {
                        Some(end) if end > range.start => return Ok(end),
                        _ => missing,
                    }
                }
                Err(error) if error.is_damage() => Some(error),
                Err(error) => return Err(error),
            };
            return match (previous, damage) {
                // The time in the name of the last intact object restores the log up to the damage.
                (Some((object, range)), damage) if damage.is_none() || object.newest == time => {
                    self.records_end(object, range).await
                }
                (_, Some(damage)) => Err(damage),
                (_, None) => Ok(range.start),
            };
        }
        Ok(self.range().end)
    }

    /// The end of an object's log without the blank.
    async fn records_end(&self, object: LogObject, range: Range<LogOffset>) -> Result<LogOffset, TierError> {
        if object.kind == ObjectKind::Tail {
            return Ok(range.end);
        }
        Ok(object.log.start.plus(self.part_index.cache.directory(object).await?.record_bytes.into()))
    }

    /// Returns the raw log of a range in order, in chunks that do not cross segments. A gap is an error.
    #[must_use]
    pub fn log(&self, range: Range<LogOffset>) -> BoxStream<'_, Result<(LogOffset, Bytes), TierError>> {
        self.download(range).map(|(extent, log)| Ok((extent.range.start, log?))).boxed()
    }

    /// Reads everything, and goes on after damage.
    pub async fn verify(&self) -> Result<VerifyReport, TierError> {
        let mut report = VerifyReport::default();
        let mut downloads = self.download(self.range());
        while report.errors.len() < MAX_ERRORS
            && let Some((Extent { range, source }, log)) = downloads.next().await
        {
            if let Ok(object) = &source {
                *if object.kind == ObjectKind::Part { &mut report.parts } else { &mut report.tails } += 1;
                report.stored_bytes += object.size;
            }
            match log {
                Ok(log) => {
                    report.log_bytes += log.len() as u64;
                    report.records += Records::new(&log, 0).count() as u64;
                }
                Err(TierError::Gap { .. }) => report.gaps.push(range),
                Err(TierError::Missing { .. }) if self.was_deleted(&range, source.ok()).boxed().await? => {}
                Err(error) if error.is_damage() => report.errors.push(error),
                Err(error) => return Err(error),
            }
        }
        report.errors.extend(self.overlap().boxed().await?);
        Ok(report)
    }

    /// Returns true if a running broker has expired a range since the listing, or has replaced its tail by a part.
    async fn was_deleted(&self, range: &Range<LogOffset>, object: Option<LogObject>) -> Result<bool, TierError> {
        let now = Self::list(self.bucket().clone(), Some(&self.branch)).await?.part_index;
        let is_tail = object.is_some_and(|object| object.kind == ObjectKind::Tail);
        Ok(range.end <= if is_tail { now.end() } else { now.expired })
    }

    /// Returns the conflict if two logs have written this branch.
    async fn overlap(&self) -> Result<Option<TierError>, TierError> {
        let id = self.part_index.manifest.id();
        for folder in self.bucket().folders(id).await? {
            if let Some(part) = first_overlap(&self.bucket().parts(id, folder).await?) {
                let reason = "overlaps a part of another log".into();
                return Ok(Some(TierError::Conflict { object: self.bucket().locate(&part.key()), reason }));
            }
        }
        Ok(None)
    }

    /// Writes the state file that makes the first leader of a restored log fork this branch. The fork finds its place by
    /// comparing the log, which ends at `end`.
    pub fn mark_restored(&self, backend: &dyn Backend, end: LogOffset) -> Result<(), TierError> {
        tracing::info!(branch = self.branch, %end, "the log was restored");
        Pin { branch: self.part_index.manifest.id(), restored_end: Some(end) }.write(backend)
    }

    fn download(&self, range: Range<LogOffset>) -> BoxStream<'_, (Extent, Result<Bytes, TierError>)> {
        let fetch = |extent: Extent| {
            let bucket = self.bucket().clone();
            let source = extent.source.clone();
            let range = extent.range.clone();
            // A task goes on while the caller writes the chunk before.
            let task = mq_process::spawn(async move {
                let object = source?;
                let within = |at: LogOffset| (at.0 - object.log.start.0) as usize;
                Ok::<_, TierError>(bucket.log_of(object).await?.slice(within(range.start)..within(range.end)))
            });
            mq_process::join(task).map(|log| (extent, log))
        };
        self.extents(range).map(fetch).buffered(CONCURRENT_OBJECTS).boxed()
    }

    fn extents(&self, range: Range<LogOffset>) -> BoxStream<'_, Extent> {
        let end = range.end;
        let next = move |at: LogOffset| async move {
            let found = self.extent_at(Some(at).filter(|at| *at < end)?, end).await;
            let extent = found.unwrap_or_else(|error| Extent { range: at..end, source: Err(error) });
            let next = extent.range.end;
            Some((extent, next))
        };
        stream::unfold(range.start, next).boxed()
    }

    async fn extent_at(&self, at: LogOffset, end: LogOffset) -> Result<Extent, TierError> {
        let archived = self.part_index.manifest.skip_gap(at.max(self.part_index.expired));
        if archived > at || at >= self.range().end {
            let end = if archived > at { archived.min(end) } else { end };
            return Ok(Extent { range: at..end, source: Err(TierError::Gap { start: at, end }) });
        }
        let tails = || self.tails.iter().filter(|tail| tail.log.end > at).copied();
        let next = match self.part_index.part_from(at, end).await? {
            Some(part) => Some(part),
            None => tails().filter(|tail| tail.log.start <= at).max_by_key(|tail| tail.log.end).or(tails().next()),
        };
        if let Some(object) = next.filter(|object| object.log.start <= at) {
            return Ok(Extent { range: at..object.log.end.min(end), source: Ok(object) });
        }
        let end = next.map_or(end, |next| next.log.start.min(end)).min(self.part_index.manifest.span_from(at).end);
        let missing = self.part_index.missing(at..end).unwrap_or(TierError::Gap { start: at, end });
        Ok(Extent { range: at..end, source: Err(missing) })
    }
}
