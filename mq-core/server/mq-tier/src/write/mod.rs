//! Keeps the bucket equal to the log. [`Writer`] has the state, and one call at a time changes it. The rules
//! are in `decision.rs`, and the other files gather its inputs and carry out its results.
//!
//! Every step may be cancelled at an `await`. It marks the listing as stale before it changes the bucket, and changes
//! its own state only after the bucket has responded.

mod comparison;
mod decision;
mod expiry;
mod fork;
pub(crate) mod pin;
mod refresh;
mod upload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use comparison::VerifiedObjects;
use decision::{Step, next_step};
pub(crate) use expiry::plan_expiry;
use fork::Draft;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record_view::RecordView;
use mq_store::{Clock, Store};
use parking_lot::Mutex;
use pin::PinFile;
use refresh::BucketState;
use tokio::time::Instant;

use crate::error::TierError;
use crate::format::object_keys::{BranchId, ObjectKind};
use crate::options::{ArchiveOptions, ArchiveRole, LogRules};
use crate::read::ArchiveView;
use crate::remote::bucket::Bucket;
use crate::remote::cache::CachedBucket;
use crate::remote::key_files::KeyIndexFiles;

/// With a backlog, this many parts are uploaded between two listings.
const UPLOADS_PER_LISTING: u32 = 16;
/// How many covered tails one step deletes.
const TAILS_PER_STEP: usize = 128;

/// What the writer and the readers of an archive share.
pub(crate) struct ArchiveContext {
    pub(crate) cache: Arc<CachedBucket>,
    pub(crate) key_files: Arc<KeyIndexFiles>,
    pub(crate) store: Store,
    pub(crate) pin: PinFile,
    pub(crate) options: ArchiveOptions,
    pub(crate) rules: Arc<dyn LogRules>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) progress: Mutex<Progress>,
    /// Set when the bucket may differ from the last listing.
    pub(crate) is_stale: AtomicBool,
    /// The last two results of [`ArchiveContext::time_at`].
    pub(crate) times: Mutex<[Option<(LogOffset, UnixMillis)>; 2]>,
}

/// What the writer tells the readers.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub(crate) view: Option<Arc<ArchiveView>>,
    /// The bucket has no branch, and this node knows of none.
    pub(crate) is_empty: bool,
    /// The branch that a master of this log has followed.
    pub(crate) expected: Option<BranchId>,
    /// The last listing lacks `expected`, and this node has never followed a branch.
    pub(crate) is_wrong_bucket: bool,
    /// Where the local log began at the listing that gave `view` or `is_empty`.
    pub(crate) listed_min_local: LogOffset,
    pub(crate) uploaded_end: LogOffset,
    pub(crate) removable_until: LogOffset,
    /// Everything below this offset is known to be deleted.
    pub(crate) swept: LogOffset,
    pub(crate) error: Option<TierError>,
}

impl ArchiveContext {
    pub(crate) fn bucket(&self) -> &Bucket {
        &self.cache.bucket
    }

    /// Returns the newest branch that this node or its master has followed.
    pub(crate) fn known_branch(&self) -> Option<BranchId> {
        let pinned = self.pin.get().map(|pin| pin.branch);
        pinned.max(self.progress.lock().expected)
    }

    fn segment_end(&self, at: LogOffset) -> LogOffset {
        let bytes = self.store.segment_bytes();
        LogOffset(at.0 - at.0 % bytes).plus(bytes)
    }

    /// The store time of the first committed record from `at` on. It reads each record once, usually from memory.
    pub(crate) fn time_at(&self, at: LogOffset) -> Option<UnixMillis> {
        if let Some((_, time)) = self.times.lock().iter().flatten().find(|(known, _)| *known == at) {
            return Some(*time);
        }
        let read = |at| {
            let record = self.store.durable_record(Some(at).filter(|at| *at < self.store.high_watermark())?).ok()??;
            RecordView::read(&record).ok().map(|record| record.store_timestamp)
        };
        let time = read(at).or_else(|| read(self.segment_end(at)))?;
        let mut times = self.times.lock();
        *times = [Some((at, time)), times[0]];
        Some(time)
    }
}

/// The circumstances of a listing. It is repeated when they change.
struct ListingContext {
    role: ArchiveRole,
    min_local: LogOffset,
    committed: LogOffset,
    at: Instant,
    uptime: Duration,
}

pub(crate) struct Writer {
    context: Arc<ArchiveContext>,
    listing: Option<ListingContext>,
    state: BucketState,
    verified: VerifiedObjects,
    draft: Option<Draft>,
    /// How many more parts of a backlog may be uploaded without a listing.
    unlisted_uploads: u32,
    /// The end of the uploaded log, and since when it has been behind the committed log.
    waiting: Option<(LogOffset, Instant)>,
    /// The branch for which nothing abandoned is left.
    cleaned: Option<BranchId>,
}

impl Writer {
    pub(crate) fn new(context: Arc<ArchiveContext>) -> Self {
        Self {
            context,
            listing: None,
            state: BucketState::default(),
            verified: VerifiedObjects::default(),
            draft: None,
            unlisted_uploads: 0,
            waiting: None,
            cleaned: None,
        }
    }

    fn mark_stale(&self) {
        self.context.is_stale.store(true, Ordering::Relaxed);
    }

    /// Does one bounded step, and returns true if there is more to do. The log below `flush_to` is uploaded at once.
    pub(crate) async fn step(&mut self, role: ArchiveRole, flush_to: LogOffset) -> Result<bool, TierError> {
        if role == ArchiveRole::Follower {
            self.draft = None;
        }
        if self.draft.is_some() {
            return self.advance_draft().await.map(|()| true);
        }
        let has_upload = role == ArchiveRole::Leader && self.due_upload(flush_to).is_some();
        let unlisted_uploads = std::mem::take(&mut self.unlisted_uploads);
        let is_listed = if has_upload { unlisted_uploads == 0 } else { self.is_listing_due(role) };
        if is_listed || self.has_changed(role) {
            self.refresh(role, false).await?;
        }
        let log = self.context.store.min_local()..self.context.store.high_watermark();
        match next_step(&self.state, role, self.context.pin.get(), log)? {
            Step::Wait => Ok(false),
            Step::Verify => Ok(true),
            Step::Fork(reason) => self.begin_draft(reason).await.map(|()| true),
            Step::Upload => {
                let allowance = if is_listed { UPLOADS_PER_LISTING } else { unlisted_uploads };
                let has_uploaded = self.upload(flush_to, allowance).await?;
                let has_more_tails = self.delete_covered_tails().await?;
                Ok(has_uploaded || has_more_tails || self.state.has_unverified)
            }
        }
    }

    /// Uploads everything that is committed now.
    pub(crate) async fn flush(&mut self) -> Result<(), TierError> {
        let committed = self.context.store.high_watermark();
        self.mark_stale();
        while self.step(ArchiveRole::Leader, committed).await? {
            let is_uploaded = self.state.cursor.as_ref().is_some_and(|cursor| cursor.uploaded_end >= committed);
            if is_uploaded && self.draft.is_none() && self.unlisted_uploads == 0 {
                // One more step lists the last upload, so that readers know it. Later appends do not prolong the flush.
                self.step(ArchiveRole::Leader, committed).await?;
                break;
            }
        }
        if self.state.cursor.is_some() || committed <= self.context.store.min_local() {
            Ok(())
        } else {
            Err(self.context.bucket().not_ready())
        }
    }

    /// Returns true if the role or the start of the local log is not that of the last listing.
    fn has_changed(&self, role: ArchiveRole) -> bool {
        self.listing.as_ref().is_none_or(|last| last.role != role || last.min_local != self.context.store.min_local())
    }

    fn is_listing_due(&self, role: ArchiveRole) -> bool {
        let context = &self.context;
        let Some(last) = self.listing.as_ref().filter(|_| !self.has_changed(role)) else { return true };
        let age = last.at.elapsed().max(context.clock.uptime().saturating_sub(last.uptime));
        // A node that has nothing to compare yet tries again as its log grows.
        let is_undecided = self.state.cursor.is_none() && self.state.conflict.is_none();
        context.is_stale.load(Ordering::Relaxed)
            || age >= context.options.tail_interval
            || is_undecided && last.committed != context.store.high_watermark()
    }

    fn due_upload(&mut self, flush_to: LogOffset) -> Option<DueUpload> {
        let context = &self.context;
        let cursor = self.state.cursor.as_ref().filter(|cursor| cursor.parts_end >= context.store.min_local())?;
        let uploaded = cursor.uploaded_end;
        let mut tail = false;
        if uploaded < context.store.high_watermark() {
            let since = self.waiting.filter(|(end, _)| *end == uploaded).map_or_else(Instant::now, |(_, since)| since);
            self.waiting = Some((uploaded, since));
            // The store time says nothing after the clock was set back.
            let age = context.time_at(uploaded).map_or(Duration::ZERO, |time| context.clock.now().since(time));
            tail = uploaded < flush_to || age.max(since.elapsed()) >= context.options.tail_interval;
        }
        (tail || cursor.may_have_part(context)).then_some(DueUpload { tail })
    }

    /// Uploads one object if one is due. `allowance` counts this upload and those that may follow without a listing.
    async fn upload(&mut self, flush_to: LogOffset, allowance: u32) -> Result<bool, TierError> {
        let Some(DueUpload { tail }) = self.due_upload(flush_to) else { return Ok(false) };
        self.mark_stale();
        let Some(cursor) = &mut self.state.cursor else { return Ok(false) };
        let Some(object) = cursor.upload(&self.context, tail).await? else { return Ok(false) };
        self.verified.uploaded(&object);
        if object.kind == ObjectKind::Part && object.log.end >= self.state.listed_parts_end {
            self.unlisted_uploads = allowance.saturating_sub(1);
        }
        self.context.progress.lock().uploaded_end = cursor.uploaded_end;
        Ok(true)
    }

    async fn delete_covered_tails(&mut self) -> Result<bool, TierError> {
        let parts_end = self.state.cursor.as_ref().map_or(LogOffset::ZERO, |cursor| cursor.parts_end);
        let tails = &mut self.state.covered_tails;
        assert!(tails.iter().all(|tail| tail.log.end <= parts_end), "a tail stays until parts cover it: {parts_end}");
        let count = tails.len().min(TAILS_PER_STEP);
        self.context.bucket().delete(tails[..count].iter().map(|tail| tail.key()).collect()).await?;
        tails.drain(..count);
        Ok(!tails.is_empty())
    }

    /// Lists the bucket, and returns the view if this node may change its branch.
    async fn writable_view(&mut self) -> Result<Option<Arc<ArchiveView>>, TierError> {
        self.refresh(ArchiveRole::Leader, false).await?;
        let is_writable = self.draft.is_none() && self.state.cursor.is_some();
        match &self.state.conflict {
            Some(conflict) => Err(conflict.clone()),
            None if is_writable => Ok(self.state.view.clone()),
            None => Ok(None),
        }
    }
}

struct DueUpload {
    /// A tail is due unless there is a whole part.
    tail: bool,
}
