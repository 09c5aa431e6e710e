//! Lists the bucket, finds the branch that this node follows, and tells the readers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mq_process::run_blocking;
use mq_protocol::ids::LogOffset;
use tokio::time::Instant;

use super::comparison::{Comparison, Survey, conflict};
use super::decision::{Access, BranchAction, BranchSearch, redundant_copies};
use super::upload::UploadCursor;
use super::{ListingContext, Writer};
use crate::branch::tails_end;
use crate::error::TierError;
use crate::format::object_keys::{BranchId, LogObject};
use crate::options::ArchiveRole;
use crate::read::{ArchiveView, OpenPart};
use crate::remote::objects::ListedBranch;
use crate::remote::part_index::PartIndex;

/// How many of the newest branches a node compares with its log, besides the pinned one.
const MAX_CANDIDATES: usize = 8;

/// What the last listing has shown.
#[derive(Default)]
pub(super) struct BucketState {
    pub(super) newest: Option<BranchId>,
    /// The branch that matches a prefix of the local log.
    pub(super) view: Option<Arc<ArchiveView>>,
    /// The log offset up to which that branch is in the bucket.
    pub(super) bucket_end: LogOffset,
    /// The end of its last part. A leader that is below it repairs the branch.
    pub(super) listed_parts_end: LogOffset,
    /// Where uploads continue. `None` if nothing may be uploaded.
    pub(super) cursor: Option<UploadCursor>,
    pub(super) covered_tails: Vec<LogObject>,
    pub(super) has_unverified: bool,
    pub(super) conflict: Option<TierError>,
    pub(super) damage: Option<TierError>,
}

impl Writer {
    /// `skips_damage`: the view ends before the newest parts if they are damaged, so that a fork leaves them out.
    pub(super) async fn refresh(&mut self, role: ArchiveRole, skips_damage: bool) -> Result<(), TierError> {
        let context = self.context.clone();
        // Without a listing the next step refreshes, also if this one fails or is cancelled.
        self.listing = None;
        context.is_stale.store(false, Ordering::Relaxed);
        let listing = ListingContext {
            role,
            min_local: context.store.min_local(),
            committed: context.store.high_watermark(),
            at: Instant::now(),
            uptime: context.clock.uptime(),
        };
        // Read `expected` before listing. Otherwise a branch that was created in between would seem to be missing.
        let expected = context.progress.lock().expected;
        let branches = context.bucket().branches().await?;
        let mut search = BranchSearch { role, pin: context.pin.get(), expected, access: Access::Writable };
        let branch = self.choose(&mut search, &branches).await?;
        let is_writable = search.access == Access::Writable;
        let is_wrong_bucket = search.pin.is_none() && matches!(search.access, Access::Missing(_));
        let of_manifest = |id: BranchId, reason: &str| Some(conflict(&context, &id.manifest(), reason));
        let conflict = match search.access {
            Access::Writable | Access::ReadOnly => None,
            Access::Conflict(error) => Some(error),
            Access::Unrelated(id) => of_manifest(id, "is a branch that has nothing in common with the log"),
            Access::Missing(id) => of_manifest(id, "is the branch of this log, but is missing"),
        };
        let is_empty = branches.is_empty() && conflict.is_none();
        let is_known = is_empty || branch.is_some();
        context.progress.lock().is_empty = is_empty;
        context.progress.lock().is_wrong_bucket = is_wrong_bucket;
        if conflict.is_some() {
            context.progress.lock().removable_until = LogOffset::ZERO;
        }
        let mut state = BucketState { newest: branches.last().map(|it| it.id), conflict, ..BucketState::default() };
        if let Some((survey, comparison)) = branch {
            self.verified.retain(&survey);
            let view = self.view_of(&survey, &comparison, skips_damage).await;
            // Local segments are the only copy of what follows a damaged newest part.
            let view = view.inspect_err(|_| context.progress.lock().removable_until = LogOffset::ZERO)?;
            self.follow(&mut state, Arc::new(view), &survey, comparison, is_writable).await?;
        }
        if is_known {
            context.progress.lock().listed_min_local = listing.min_local;
        }
        if state.has_unverified {
            self.mark_stale();
        }
        self.state = state;
        self.listing = Some(listing);
        Ok(())
    }

    /// Finds the newest branch that has this log, and pins it.
    async fn choose(
        &mut self,
        search: &mut BranchSearch,
        branches: &[ListedBranch],
    ) -> Result<Option<(Survey, Comparison)>, TierError> {
        let pinned = search.pin.map(|pin| pin.branch);
        let newer = branches.iter().rev().take(MAX_CANDIDATES).filter(|branch| Some(branch.id) > pinned);
        let candidates: Vec<_> = newer.chain(branches.iter().find(|it| Some(it.id) == pinned)).copied().collect();
        let mut fallback = None;
        for branch in candidates {
            let (survey, comparison) = self.compare(branch, search.role).await?;
            match search.on_compared(&survey, &comparison) {
                BranchAction::Skip => {}
                BranchAction::KeepAsFallback => fallback = fallback.or(Some((survey, comparison))),
                BranchAction::Follow => return Ok(Some((survey, comparison))),
                BranchAction::PinAndFollow => {
                    let context = self.context.clone();
                    run_blocking(move || context.pin.set(branch.id)).await?;
                    tracing::info!(branch = %branch.id, "the tier follows this branch");
                    return Ok(Some((survey, comparison)));
                }
            }
        }
        search.on_exhausted(branches.iter().map(|branch| branch.id));
        Ok(fallback)
    }

    async fn compare(&mut self, branch: ListedBranch, role: ArchiveRole) -> Result<(Survey, Comparison), TierError> {
        let context = &self.context;
        let known = self.state.view.as_ref().map(|view| view.part_index.manifest.clone());
        let manifest = match known.filter(|manifest| manifest.id() == branch.id) {
            Some(manifest) => manifest,
            None => Arc::new(context.bucket().manifest(branch).await?),
        };
        let survey = Survey::list(context, manifest).await?;
        let mut comparison = Comparison::run(context, &survey, &mut self.verified).await?;
        let (end, key) = survey.end();
        let log_end = context.store.end();
        if role == ArchiveRole::Leader && end > log_end {
            let reason = format!("is ahead of the log, which ends at {log_end}");
            comparison.conflict.get_or_insert_with(|| conflict(context, &key, reason));
        }
        Ok((survey, comparison))
    }

    async fn view_of(&self, survey: &Survey, found: &Comparison, skips_damage: bool) -> Result<ArchiveView, TierError> {
        let cache = &self.context.cache;
        let mut part_index = PartIndex {
            cache: cache.clone(),
            manifest: survey.manifest.clone(),
            expired: survey.expired,
            listed_end: survey.floor,
            recent: found.chain.as_slice().into(),
        };
        let previous = self.state.view.as_ref().filter(|view| view.part_index.manifest == part_index.manifest);
        if previous.is_none() {
            cache.forget_listings();
        }
        // An object in a segment proves that the segments before it were archived. Otherwise the parts may end earlier.
        if survey.objects().next().is_none() {
            cache.forget_listings();
            let last = part_index.part_before(survey.floor).await?;
            let own_start = survey.manifest.own.start.min(survey.floor);
            part_index.listed_end = last.map_or(survey.expired, |last| last.log.end).max(own_start);
        }
        let newest = match previous.and_then(|view| view.newest.clone()) {
            Some(open)
                if part_index.recent.last().map_or(open.part.log.end == part_index.end(), |it| *it == open.part) =>
            {
                Some(open).filter(|open| open.part.log.end > part_index.expired)
            }
            _ => newest_part(&mut part_index, survey.floor, skips_damage).await?,
        };
        let oldest = match previous.and_then(|view| view.oldest.clone()) {
            Some(open) if open.part.log.start == part_index.start() && newest.is_some() => Some(open),
            _ => oldest_part(&part_index).await?,
        };
        Ok(ArchiveView { part_index, oldest, newest })
    }

    /// Completes the state, and publishes the view.
    async fn follow(
        &self,
        state: &mut BucketState,
        view: Arc<ArchiveView>,
        survey: &Survey,
        comparison: Comparison,
        is_writable: bool,
    ) -> Result<(), TierError> {
        let context = &self.context;
        let parts_end = survey.manifest.skip_gap(view.part_index.end());
        let uploaded_end = if comparison.conflict.is_none() { tails_end(parts_end, &survey.tails) } else { parts_end };
        let (removable_until, covered_tails) = if is_writable {
            redundant_copies(survey, &comparison, view.part_index.listed_end..view.part_index.end())
        } else {
            (LogOffset::ZERO, Vec::new())
        };
        assert!(
            removable_until <= parts_end.min(survey.committed),
            "a segment stays until parts cover it: {parts_end}"
        );
        state.bucket_end = survey.end().0;
        state.listed_parts_end = survey.parts.last().map_or(parts_end, |last| last.log.end);
        state.has_unverified = comparison.has_unverified;
        state.damage = comparison.damage;
        if is_writable && state.bucket_end <= survey.committed {
            let previous = view.newest.clone();
            let manifest = survey.manifest.clone();
            state.cursor = Some(UploadCursor { manifest, expired: survey.expired, parts_end, uploaded_end, previous });
            state.covered_tails = covered_tails;
        }
        if self.state.view.as_ref().map_or(LogOffset::ZERO, |old| old.part_index.expired) < survey.expired {
            let files = context.key_files.clone();
            let expired = survey.expired;
            run_blocking(move || files.remove_below(expired)).await;
        }
        let mut progress = context.progress.lock();
        progress.removable_until = removable_until;
        progress.uploaded_end = uploaded_end;
        progress.view = Some(view.clone());
        state.view = Some(view);
        Ok(())
    }
}

/// Opens the last part of the index. The index loses damaged parts that are still local, so that they are uploaded
/// again. It loses others only if `skips_damage`.
async fn newest_part(
    part_index: &mut PartIndex,
    floor: LogOffset,
    skips_damage: bool,
) -> Result<Option<OpenPart>, TierError> {
    loop {
        let end = part_index.end();
        let part = part_index.part_before(end).await?;
        let parts_end = part.map_or(part_index.expired, |part| part.log.end);
        let (error, intact_end) = match (part_index.missing(parts_end..end), part) {
            (Some(missing), _) => (missing, parts_end),
            (None, None) => return Ok(None),
            (None, Some(part)) => match part_index.cache.directory(part).await {
                Ok(directory) => return Ok(Some(OpenPart { part, directory })),
                Err(error) => (error, part.log.start),
            },
        };
        if !error.is_damage() || intact_end < floor && !skips_damage {
            part_index.cache.forget_listings();
            return Err(if error.is_damage() { TierError::NewestPartLost(Box::new(error)) } else { error });
        }
        part_index.listed_end = part_index.listed_end.min(intact_end);
        part_index.recent = part_index.recent.iter().filter(|part| part.log.end <= intact_end).copied().collect();
    }
}

/// Opens the first part. Without it, queues seem to begin earlier, so their readers get the error and skip nothing.
async fn oldest_part(part_index: &PartIndex) -> Result<Option<OpenPart>, TierError> {
    let Some(part) = part_index.part_from(part_index.start(), part_index.start().plus(1)).await? else {
        return Ok(None);
    };
    match part_index.cache.directory(part).await {
        Ok(directory) => Ok(Some(OpenPart { part, directory })),
        Err(error) if error.is_damage() || matches!(error, TierError::UnknownKey { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
