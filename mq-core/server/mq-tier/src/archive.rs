//! The archive of a running store. It passes each call to the writer or to the current view.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_store::{Backend, Clock, QueryKeyKind, QueueBounds, QueueEnd, Store, TimeWindow};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::error::TierError;
use crate::format::object_keys::BranchId;
use crate::options::{ArchiveOptions, ArchiveRole, ArchiveStatus, ArchivedRecord, LogRules, PartContents};
use crate::read::{ArchiveView, KeyQuery, ReadAhead};
use crate::remote::bucket::Bucket;
use crate::remote::cache::CachedBucket;
use crate::remote::key_files::KeyIndexFiles;
use crate::write::pin::{Pin, PinFile};
use crate::write::{ArchiveContext, Writer, plan_expiry};

/// Limit of the reads that wait for the bucket. A read outlives its client, and a connection that has 4,096 waiting
/// requests stops taking sends.
const MAX_OPEN_READS: usize = 2048;

/// Clones are handles to the same archive. Its local files are below `checkback/tier/`.
#[derive(Clone)]
pub struct Archive(Arc<ArchiveInner>);

struct ArchiveInner {
    context: Arc<ArchiveContext>,
    /// Reads never wait for this lock.
    writer: tokio::sync::Mutex<Writer>,
    read_ahead: ReadAhead,
    open_reads: Semaphore,
    damaged_reads: AtomicU64,
}

impl Archive {
    /// Makes no request, and needs no runtime.
    pub fn open(
        bucket: Bucket,
        store: Store,
        backend: Arc<dyn Backend>,
        options: ArchiveOptions,
        rules: Arc<dyn LogRules>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, TierError> {
        let context = Arc::new(ArchiveContext {
            cache: Arc::new(CachedBucket::new(bucket, options.cache_bytes)),
            key_files: Arc::new(KeyIndexFiles::new(backend.clone(), options.footer_cache_bytes)),
            store,
            pin: PinFile::open(backend)?,
            options,
            rules,
            clock,
            progress: Mutex::default(),
            is_stale: AtomicBool::new(true),
            times: Mutex::default(),
        });
        let writer = Writer::new(context.clone()).into();
        let read_ahead = ReadAhead::new(&context.options);
        let open_reads = Semaphore::new(MAX_OPEN_READS);
        Ok(Self(Arc::new(ArchiveInner { context, writer, read_ahead, open_reads, damaged_reads: AtomicU64::new(0) })))
    }

    /// Returns true if this store has followed a branch, or was restored from one.
    pub fn is_pinned(backend: &dyn Backend) -> io::Result<bool> {
        Pin::exists(backend)
    }

    /// Returns the id of the newest branch that this node or its master has followed. Makes no request.
    #[must_use]
    pub fn known_branch(&self) -> Option<String> {
        self.0.context.known_branch().map(String::from)
    }

    /// Takes the [`Self::known_branch`] of the master. A bucket without that branch is then a conflict, and not a new
    /// archive.
    pub fn expect_branch(&self, id: Option<&str>) {
        let context = &self.0.context;
        context.progress.lock().expected = id.and_then(BranchId::parse);
        context.is_stale.store(true, Ordering::Relaxed);
    }

    /// Returns true if the bucket lacks the expected branch, and this node has never followed one.
    #[must_use]
    pub fn is_wrong_bucket(&self) -> bool {
        self.0.context.progress.lock().is_wrong_bucket
    }

    /// Does one bounded step, which may be cancelled: lists and verifies, and as leader uploads a part or a due tail.
    /// Returns true if it should be called again at once. It makes requests only when something is due.
    pub async fn sync(&self, role: ArchiveRole) -> Result<bool, TierError> {
        self.report(self.0.writer.lock().await.step(role, LogOffset::ZERO).boxed().await)
    }

    /// Uploads all committed bytes now. Only a leader calls it.
    pub async fn flush(&self) -> Result<(), TierError> {
        self.report(self.0.writer.lock().await.flush().boxed().await)
    }

    /// Begins a new branch behind the last part that equals this log. Only a leader calls it.
    pub async fn fork(&self) -> Result<(), TierError> {
        self.report(self.0.writer.lock().await.fork().boxed().await)
    }

    fn report<T>(&self, result: Result<T, TierError>) -> Result<T, TierError> {
        self.0.context.progress.lock().error = result.as_ref().err().cloned();
        result
    }

    /// Returns the end of the oldest parts in which the `retention` of every topic is over, if there is anything to
    /// delete. Parts whose log is still local stay.
    pub async fn plan_expiry(
        &self,
        now: UnixMillis,
        retention: &(dyn Fn(&str) -> Duration + Sync),
    ) -> Result<Option<LogOffset>, TierError> {
        let context = &self.0.context;
        let progress = context.progress.lock().clone();
        let has_conflict = progress.error.is_some_and(|error| error.is_conflict());
        let Some(view) = progress.view.filter(|_| !has_conflict) else { return Ok(None) };
        plan_expiry(context, &view, now, retention).boxed().await
    }

    /// Marks the parts below `end` as expired, and deletes them. The caller has confirmed that it still leads.
    pub async fn expire(&self, end: LogOffset) -> Result<(), TierError> {
        self.0.writer.lock().await.expire(end).boxed().await
    }

    /// Deletes the objects that a fork before `before` has abandoned. Only a leader calls it.
    pub async fn delete_abandoned(&self, before: UnixMillis) -> Result<(), TierError> {
        self.0.writer.lock().await.delete_abandoned(before).boxed().await
    }

    /// Local segments that end at or below this offset may be removed.
    #[must_use]
    pub fn removable_until(&self) -> LogOffset {
        self.0.context.progress.lock().removable_until
    }

    #[must_use]
    pub fn status(&self) -> ArchiveStatus {
        let context = &self.0.context;
        let progress = context.progress.lock().clone();
        let view = progress.view.as_deref();
        ArchiveStatus {
            branch: view.map(|view| view.part_index.manifest.id().to_string()),
            start: view.map_or(LogOffset::ZERO, |view| view.part_index.start()),
            parts_end: view.map_or(LogOffset::ZERO, |view| view.part_index.end()),
            uploaded_end: progress.uploaded_end,
            oldest_time: view.and_then(|view| view.oldest.as_ref()).map(|oldest| oldest.directory.oldest),
            pending_since: context.time_at(progress.uploaded_end.max(context.store.min_local())),
            gaps: view.map_or(0, |view| view.part_index.manifest.gaps),
            cache_bytes: context.cache.used_bytes(),
            cache_hits: context.cache.hits.load(Ordering::Relaxed),
            cache_misses: context.cache.misses.load(Ordering::Relaxed),
            error: progress.error,
            damaged_reads: self.0.damaged_reads.load(Ordering::Relaxed),
        }
    }

    #[must_use]
    pub fn bucket(&self) -> &Bucket {
        self.0.context.bucket()
    }

    /// The archived offsets of a queue, without those in tails. Fails while the archive is not known and the local log
    /// does not begin at 0.
    pub fn queue_bounds(&self, topic: &str, queue: QueueId) -> Result<Option<QueueBounds>, TierError> {
        Ok(self.view()?.and_then(|view| view.queue_bounds(topic, queue)))
    }

    /// Returns the store time of the message before `end`, if that is the queue's last archived one. Makes no request.
    #[must_use]
    pub fn last_store_time(&self, topic: &str, queue: QueueId, end: QueueOffset) -> Option<UnixMillis> {
        let view = self.view().ok()??;
        let summary = view.newest.as_ref()?.directory.queue(topic, queue)?;
        (summary.first < end && summary.end == end).then_some(summary.newest)
    }

    /// Returns consecutive records of a queue from the first archived one at or after `from`: usually the rest of a
    /// block, and none if nothing is archived there. Sequential readers get the following blocks fetched ahead.
    pub async fn read_queue(
        &self,
        topic: &str,
        queue: QueueId,
        from: QueueOffset,
    ) -> Result<Vec<ArchivedRecord>, TierError> {
        let Some(view) = self.view()? else { return Ok(Vec::new()) };
        self.read(&view, || view.read_queue(topic, queue, from, &self.0.read_ahead).boxed()).await
    }

    /// Returns the first archived offset whose store time is at least `time`. `None`: all archived ones are older.
    pub async fn offset_by_time(
        &self,
        topic: &str,
        queue: QueueId,
        time: UnixMillis,
    ) -> Result<Option<QueueOffset>, TierError> {
        let Some(view) = self.view()? else { return Ok(None) };
        self.read(&view, || view.offset_by_time(topic, queue, time).boxed()).await
    }

    /// Returns `None` unless a record of a queue begins exactly at `at`.
    pub async fn read_at(&self, at: LogOffset) -> Result<Option<ArchivedRecord>, TierError> {
        let Some(view) = self.view()? else { return Ok(None) };
        self.read(&view, || view.read_at(at).boxed()).await
    }

    /// Returns the newest `max` records of a key below `below`, in log order. It matches like [`Store::query`].
    pub async fn query(
        &self,
        topic: &str,
        key: &str,
        kind: QueryKeyKind,
        window: TimeWindow,
        below: LogOffset,
        max: usize,
    ) -> Result<Vec<ArchivedRecord>, TierError> {
        let Some(view) = self.view()? else { return Ok(Vec::new()) };
        let query = KeyQuery { topic, key, kind, window, below, max };
        self.read(&view, || view.query(&query, &self.0.context.key_files).boxed()).await
    }

    /// Returns what the first part in this range of the log has. Nothing can be read from one that is damaged, so it
    /// has no runs.
    pub async fn part_contents(&self, log: Range<LogOffset>) -> Result<Option<PartContents>, TierError> {
        let view = self.view()?.ok_or_else(|| self.bucket().not_ready())?;
        view.part_contents(log).boxed().await
    }

    /// Returns the ends of all queues after the last part that has only records older than `time`.
    pub async fn queue_ends_before(&self, time: UnixMillis) -> Result<Vec<QueueEnd>, TierError> {
        let Some(view) = self.view()? else { return Ok(Vec::new()) };
        self.read(&view, || view.queue_ends_before(time).boxed()).await
    }

    /// Returns `None` if nothing is archived that the store lacks.
    fn view(&self) -> Result<Option<Arc<ArchiveView>>, TierError> {
        let context = &self.0.context;
        let progress = context.progress.lock();
        let min_local = context.store.min_local();
        // A new replica's log may begin behind its last listing. Readers would take the parts between them for a gap.
        let parts_end = progress.view.as_ref().map_or(LogOffset::ZERO, |view| view.part_index.end());
        let is_current = min_local <= parts_end.max(progress.listed_min_local).max(progress.removable_until);
        let is_empty = progress.is_empty && progress.expected.is_none();
        if (is_current && (progress.view.is_some() || is_empty)) || min_local == LogOffset::ZERO {
            return Ok(progress.view.clone());
        }
        Err(progress.error.clone().unwrap_or_else(|| self.bucket().not_ready()))
    }

    /// Runs a read. Damage counts only if it is found with new listings, and is not an expiry that the view lacks.
    async fn read<'r, T>(
        &self,
        view: &ArchiveView,
        read: impl Fn() -> BoxFuture<'r, Result<T, TierError>>,
    ) -> Result<T, TierError> {
        let _permit = self.0.open_reads.try_acquire().map_err(|_| TierError::Request {
            object: self.bucket().to_string(),
            reason: "too many reads are waiting for the bucket".into(),
        })?;
        match read().await {
            Err(error) if error.is_damage() => {}
            other => return other,
        }
        let context = &self.0.context;
        context.cache.forget_listings();
        context.is_stale.store(true, Ordering::Relaxed);
        let damage = match read().await {
            Err(error) if error.is_damage() => error,
            other => return other,
        };
        if self.bucket().expired(view.part_index.manifest.id()).boxed().await? > view.part_index.expired {
            return Err(self.bucket().not_ready());
        }
        self.0.damaged_reads.fetch_add(1, Ordering::Relaxed);
        Err(damage)
    }
}
