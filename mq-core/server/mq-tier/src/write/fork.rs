//! Begins a branch: the first one, one after a gap, and one after a restore or a conflict.
//!
//! The manifest is put last, when the new branch has as much of this log as the old one. Until then a restore does
//! not see it, and no local segment is removed for it.

use std::sync::Arc;

use mq_process::run_blocking;
use mq_protocol::ids::LogOffset;

use super::Writer;
use super::upload::UploadCursor;
use crate::branch::{Manifest, Span};
use crate::error::TierError;
use crate::format::cut::PartLimits;
use crate::format::object_keys::{BranchId, MAX_PART_BYTES};
use crate::format::seal::random;
use crate::options::ArchiveRole;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForkReason {
    /// The bucket is empty, or the log has lost bytes that were not archived.
    Automatic,
    /// An operator has asked for it, or has restored the log.
    Requested,
}

/// A branch whose manifest is not in the bucket yet.
pub(super) struct Draft {
    cursor: UploadCursor,
    /// The manifest is put when the log is uploaded up to here.
    goal: LogOffset,
    /// The newest branch when the draft began.
    supersedes: Option<BranchId>,
}

impl Writer {
    pub(crate) async fn fork(&mut self) -> Result<(), TierError> {
        self.draft = None;
        self.refresh(ArchiveRole::Leader, true).await?;
        while self.state.has_unverified {
            self.refresh(ArchiveRole::Leader, true).await?;
        }
        self.mark_stale();
        self.begin_draft(ForkReason::Requested).await?;
        let id = self.draft.as_ref().map(|draft| draft.cursor.manifest.id());
        while self.draft.is_some() {
            self.advance_draft().await?;
        }
        self.refresh(ArchiveRole::Leader, false).await?;
        let is_pinned = self.context.pin.get().map(|pin| pin.branch) == id;
        self.state
            .conflict
            .clone()
            .or_else(|| (!is_pinned).then(|| self.context.bucket().not_ready()))
            .map_or(Ok(()), Err)
    }

    pub(super) async fn begin_draft(&mut self, reason: ForkReason) -> Result<(), TierError> {
        let context = &self.context;
        let min_local = context.store.min_local();
        let committed = context.store.high_watermark();
        let parent = self.state.view.as_ref();
        let parent_end = parent.map(|parent| parent.part_index.end());
        let start = parent_end.filter(|end| (min_local..=committed).contains(end)).unwrap_or(min_local);
        let inherited = parent.map_or_else(Vec::new, |parent| {
            parent.part_index.manifest.spans_in(parent.part_index.expired..parent.part_index.end().min(start))
        });
        let gap = parent_end.filter(|end| *end < start);
        if let Some(from) = gap {
            tracing::error!(%from, to = %start, "the archive has a gap: this range of the log is in no part or local file");
        }
        let limits = PartLimits {
            bytes: context.options.part_bytes.clamp(1, MAX_PART_BYTES),
            span_ms: i64::try_from(context.options.part_span.as_millis()).unwrap_or(i64::MAX).max(1),
        };
        let last = self.state.newest.max(context.known_branch());
        let generation = last.map_or(0, |last| last.generation).saturating_add(1);
        let id = BranchId { generation, tag: self.tag(reason, start, limits).await? };
        let manifest = Manifest {
            created: context.clock.now(),
            segment_bytes: context.store.segment_bytes(),
            gaps: parent.map_or(0, |parent| parent.part_index.manifest.gaps) + u64::from(gap.is_some()),
            inherited,
            own: Span::open(id, start, limits),
        };
        let cursor = UploadCursor {
            expired: manifest.skip_gap(LogOffset::ZERO),
            manifest: Arc::new(manifest),
            parts_end: start,
            uploaded_end: start,
            previous: parent.and_then(|parent| parent.newest.clone()).filter(|newest| newest.part.log.end <= start),
        };
        let goal = self.state.bucket_end.max(start.plus(1)).min(committed);
        self.draft = Some(Draft { cursor, goal, supersedes: self.state.newest });
        Ok(())
    }

    /// The id of an automatic branch follows from the log, so that a deposed master and its successor make the same.
    async fn tag(&self, reason: ForkReason, start: LogOffset, limits: PartLimits) -> Result<u64, TierError> {
        if reason == ForkReason::Requested {
            return Ok(u64::from_be_bytes(random()));
        }
        let store = self.context.store.clone();
        let record = run_blocking(move || store.durable_record(start)).await.map_err(TierError::local)?;
        let seed =
            [&record.unwrap_or_default()[..], &limits.bytes.to_be_bytes(), &limits.span_ms.to_be_bytes()].concat();
        Ok(twox_hash::XxHash3_64::oneshot(&seed))
    }

    /// Uploads one object of the draft, or its manifest.
    pub(super) async fn advance_draft(&mut self) -> Result<(), TierError> {
        self.mark_stale();
        let context = self.context.clone();
        let Some(draft) = &mut self.draft else { return Ok(()) };
        if draft.cursor.parts_end < context.store.min_local() {
            self.draft = None;
            return Ok(());
        }
        if draft.cursor.uploaded_end < draft.goal {
            let object = draft.cursor.upload(&context, true).await?;
            self.verified.uploaded(&object.ok_or_else(|| context.bucket().not_ready())?);
            return Ok(());
        }
        let id = draft.cursor.manifest.id();
        let newest = context.bucket().branches().await?.last().map(|branch| branch.id);
        if newest == draft.supersedes {
            let manifest = &draft.cursor.manifest;
            assert!(manifest.is_valid(id), "readers accept a new manifest: {manifest:?}");
            context.bucket().put_manifest(manifest).await?;
        }
        if newest == draft.supersedes || newest == Some(id) {
            run_blocking(move || context.pin.set(id)).await?;
            tracing::info!(branch = %id, "the tier has begun a branch");
        }
        self.draft = None;
        Ok(())
    }
}
