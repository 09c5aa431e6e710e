//! Deletes parts whose retention is over, and the objects that a fork has left behind.

use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};

use super::decision::{has_expired, is_abandoned};
use super::{ArchiveContext, Writer};
use crate::error::TierError;
use crate::format::object_keys::{BranchId, LogObject, folder_of};
use crate::options::ArchiveRole;
use crate::read::ArchiveView;

/// One plan looks at this many parts. The next one continues.
const MAX_PLANNED_PARTS: usize = 1024;

type Retention<'r> = &'r (dyn Fn(&str) -> Duration + Sync);

/// Returns the log offset below which parts have expired, or `None` if there is nothing to delete. If an earlier expiry
/// has left parts behind, its offset is returned again.
pub(crate) async fn plan_expiry(
    context: &ArchiveContext,
    view: &ArchiveView,
    now: UnixMillis,
    retention: Retention<'_>,
) -> Result<Option<LogOffset>, TierError> {
    let part_index = &view.part_index;
    let min_local = context.store.min_local();
    let mut end = part_index.expired;
    for _ in 0..MAX_PLANNED_PARTS {
        let Some(part) = part_index.part_from(end, min_local).await? else { break };
        let follows_missing = part_index.missing(end..part.log.start).is_some();
        let kept_for = longest_retention(view, part, follows_missing, retention).await?;
        let age = now.since(newest_time(view, part, now).await?);
        if !has_expired(&part, age, kept_for, min_local) {
            break;
        }
        end = part.log.end;
    }
    if end > part_index.expired {
        return Ok(Some(end));
    }
    if context.progress.lock().swept < end && !expired_parts(view).await?.is_empty() {
        return Ok(Some(end));
    }
    context.progress.lock().swept = end;
    Ok(None)
}

/// A time in the future comes from a clock that was ahead. Then the next part says how old this one is at least.
async fn newest_time(view: &ArchiveView, part: LogObject, now: UnixMillis) -> Result<UnixMillis, TierError> {
    let mut last = part;
    while last.newest > now
        && let Some(next) = view.part_index.part_from(last.log.end, view.part_index.end()).await?
    {
        last = next;
    }
    Ok(last.newest)
}

/// `follows_missing`: the part before this one is missing, and expires with it.
async fn longest_retention(
    view: &ArchiveView,
    part: LogObject,
    follows_missing: bool,
    retention: Retention<'_>,
) -> Result<Duration, TierError> {
    let (directory, has_all) = match (view.part_index.cache.directory(part).await, &view.newest) {
        // A missing or damaged part may have any topic.
        (Ok(_), Some(newest)) if follows_missing => (newest.directory.clone(), true),
        (Ok(directory), _) => (directory, false),
        (Err(error), Some(newest)) if error.is_damage() => (newest.directory.clone(), true),
        (Err(error), _) => return Err(error),
    };
    let queues = directory.queues.iter().filter(|queue| has_all || !queue.runs.is_empty());
    let mut topics: Vec<&str> = queues.map(|queue| &*queue.topic).collect();
    topics.dedup();
    Ok(topics.into_iter().map(retention).max().unwrap_or_default())
}

/// Returns the expired parts in the first folder that has some.
async fn expired_parts(view: &ArchiveView) -> Result<Vec<LogObject>, TierError> {
    let bucket = &view.part_index.cache.bucket;
    for span in view.part_index.manifest.spans_in(LogOffset::ZERO..view.part_index.expired) {
        let folders = folder_of(span.start)..=folder_of(span.end);
        for folder in bucket.folders(span.branch).await?.into_iter().filter(|folder| folders.contains(folder)) {
            let mut parts = bucket.parts(span.branch, folder).await?;
            parts.retain(|part| span.contains(part));
            if !parts.is_empty() {
                return Ok(parts);
            }
        }
    }
    Ok(Vec::new())
}

/// Every deletion of a part passes through here.
async fn delete_parts(view: &ArchiveView, parts: &[LogObject]) -> Result<(), TierError> {
    let part_index = &view.part_index;
    for part in parts {
        let is_in_branch = part_index.manifest.spans().any(|span| span.contains(part));
        assert!(!is_in_branch || part.log.end <= part_index.expired, "a part stays until a marker covers it: {part:?}");
    }
    part_index.cache.bucket.delete(parts.iter().map(LogObject::key).collect()).await
}

impl Writer {
    pub(crate) async fn expire(&mut self, end: LogOffset) -> Result<(), TierError> {
        let context = self.context.clone();
        let bucket = context.bucket();
        let mut view = self.writable_view().await?.ok_or_else(|| bucket.not_ready())?;
        let id = view.part_index.manifest.id();
        let min_local = context.store.min_local();
        if let Some(last) = view.part_index.part_before(end.min(min_local)).await? {
            assert!(
                last.log.end <= end && last.log.end <= min_local,
                "a young or local part does not expire: {last:?}"
            );
            self.mark_stale();
            bucket.put_marker(id, last.log.end).await?;
            self.refresh(ArchiveRole::Leader, false).await?;
            view = self.state.view.clone().filter(|view| view.part_index.manifest.id() == id).unwrap_or(view);
        }
        let mut deleted = Vec::new();
        // A listing that still shows the deleted parts must not make this loop endless.
        while let parts = expired_parts(&view).await?
            && !parts.is_empty()
            && parts != deleted
        {
            delete_parts(&view, &parts).await?;
            deleted = parts;
        }
        let older = bucket.markers(id).await?.into_iter().filter(|marker| *marker < view.part_index.expired);
        bucket.delete(older.map(|marker| id.marker(marker)).collect()).await?;
        context.progress.lock().swept = view.part_index.expired;
        Ok(())
    }

    /// Deletes what the current branch does not inherit from older ones, if it began before `before`.
    pub(crate) async fn delete_abandoned(&mut self, before: UnixMillis) -> Result<(), TierError> {
        let cleaned = self.cleaned;
        let is_due = |view: &ArchiveView| {
            view.part_index.manifest.created < before && cleaned != Some(view.part_index.manifest.id())
        };
        if self.state.view.as_ref().is_some_and(|view| !is_due(view)) {
            return Ok(());
        }
        let Some(view) = self.writable_view().await?.filter(|view| is_due(view)) else { return Ok(()) };
        let bucket = self.context.bucket();
        let manifest = &view.part_index.manifest;
        let current = manifest.id();
        // The manifests go first, so that no restore chooses a branch that lacks objects.
        let older = bucket.branches().await?.into_iter().filter(|branch| branch.id < current);
        bucket.delete(older.map(|branch| branch.id.manifest()).collect()).await?;
        let mut branches = bucket.directories("", BranchId::parse).await?;
        branches.retain(|id| is_abandoned(*id, current));
        for id in branches {
            assert_ne!(id, current, "the current branch keeps its tails and markers");
            for folder in bucket.folders(id).await? {
                let mut parts = bucket.parts(id, folder).await?;
                parts.retain(|part| !manifest.spans().any(|span| span.contains(part)));
                delete_parts(&view, &parts).await?;
            }
            bucket.delete(bucket.tails(id).await?.iter().map(LogObject::key).collect()).await?;
            bucket.delete(bucket.markers(id).await?.into_iter().map(|end| id.marker(end)).collect()).await?;
        }
        self.cleaned = Some(current);
        Ok(())
    }
}
