//! The state that the store's handle and its threads share, and the three steps that move the marks: flush, publish,
//! settle.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytestring::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use parking_lot::{Mutex, RwLock};

use crate::append::{Appender, UndispatchedMessage};
use crate::checkpoint::CheckpointFiles;
use crate::checksums::CommitLogChecksums;
use crate::cold_regions::ColdRegionTable;
use crate::error::{AppendError, DiskError, PoisonedError, ReplicaAppendError, TruncateError};
use crate::failpoints;
use crate::index::KeyIndex;
use crate::marks::LogWatermarks;
use crate::options::{DispatchRules, FlushMode, MAX_WAITING_ENTRIES, StoreOptions};
use crate::queue::{QueueTable, SavedQueueList, WriteOutScope};
use crate::recovery::RecoveredState;
use crate::segments::Segments;

/// A message that became visible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageArrival {
    pub topic: ByteString,
    pub queue_id: QueueId,
    /// The offset behind this message.
    pub next: QueueOffset,
    pub tags_code: i64,
    pub log_offset: LogOffset,
    /// The length of the record in bytes.
    pub size: u32,
    pub store_timestamp: UnixMillis,
}

/// Gets notified after the marks moved, on the thread that moved them: the store's own, or one that appends. Must
/// return quickly and must not append.
pub trait StoreListener: Send + Sync {
    /// Everything below `up_to` is on this store's disk. It is for replication: responses wait for
    /// [`StoreListener::high_watermark`].
    fn durable(&self, up_to: LogOffset) {
        let _ = up_to;
    }
    /// Everything below `up_to` is durable, committed and visible.
    fn high_watermark(&self, up_to: LogOffset) {
        let _ = up_to;
    }
    fn visible(&self, arrivals: &[MessageArrival]) {
        let _ = arrivals;
    }
    fn synced(&self, took: Duration) {
        let _ = took;
    }
    /// A sync failed. The store acknowledges nothing any more.
    fn failed(&self, error: &PoisonedError) {
        let _ = error;
    }
}

pub(crate) struct StoreCore {
    pub(crate) flush_mode: FlushMode,
    pub(crate) is_follower: AtomicBool,
    pub(crate) rules: Arc<dyn DispatchRules>,
    pub(crate) segments: Arc<Segments>,
    pub(crate) log_min_at_start: LogOffset,
    pub(crate) hot_bytes: u64,
    pub(crate) cold_regions: Mutex<ColdRegionTable>,
    pub(crate) queues: QueueTable,
    pub(crate) appender: Appender,
    pub(crate) index: Option<KeyIndex>,
    pub(crate) marks: LogWatermarks,
    /// The lock also serializes syncs of the log.
    pub(crate) checkpoints: Mutex<CheckpointFiles>,
    pub(crate) checksums: CommitLogChecksums,
    pub(crate) poison: OnceLock<PoisonedError>,
    pub(crate) closed: AtomicBool,
    pub(crate) listeners: RwLock<Vec<Arc<dyn StoreListener>>>,
    publish_state: Mutex<ListenerNotifyState>,
    /// Store time of the last visible message.
    visible_until: AtomicI64,
    /// The lock lets one thread settle at a time.
    pub(crate) checkpoint_state: Mutex<CheckpointFailureState>,
    /// True while [`CheckpointFailureState`] has a write error. It is read without the lock, which is held during
    /// syncs.
    pub(crate) has_write_error: AtomicBool,
    /// Keeps an older list of queues from replacing a newer one.
    saving_queues: Mutex<()>,
    /// See [`crate::Store::set_replicas_full`].
    pub(crate) are_replicas_full: AtomicBool,
    /// See [`crate::Store::set_overdue_end`].
    pub(crate) overdue_end: AtomicU64,
}

/// Buffers that [`StoreCore::publish`] reuses.
#[derive(Default)]
struct ListenerNotifyState {
    announced_durable: LogOffset,
    announced_high_watermark: LogOffset,
    pending: Vec<UndispatchedMessage>,
    arrivals: Vec<MessageArrival>,
}

#[derive(Default)]
pub(crate) struct CheckpointFailureState {
    /// A queue file could not be synced, so its contents are unknown. The next start derives it from the log again.
    queues_suspect: bool,
    /// The error that keeps queue entries in memory.
    write_error: Option<DiskError>,
}

impl StoreCore {
    pub(crate) fn new(
        options: &StoreOptions,
        recovered: RecoveredState,
        appender: Appender,
        index: Option<KeyIndex>,
    ) -> Self {
        let RecoveredState { segments, queues, checkpoints, mut checksums, last_timestamp: until, report, .. } =
            recovered;
        let end = report.end;
        checksums.opened(end);
        Self {
            flush_mode: options.flush,
            is_follower: options.is_follower.into(),
            hot_bytes: options.hot_bytes,
            cold_regions: Mutex::new(ColdRegionTable::new(options.cold_cache_bytes)),
            rules: options.rules.clone(),
            log_min_at_start: segments.min(),
            segments,
            queues,
            appender,
            index,
            marks: LogWatermarks::at(end, options.committed.map(|_| report.visible)),
            checkpoints: Mutex::new(checkpoints),
            checksums,
            poison: OnceLock::new(),
            closed: AtomicBool::new(false),
            listeners: RwLock::default(),
            publish_state: Mutex::new(ListenerNotifyState {
                announced_durable: end,
                announced_high_watermark: report.visible,
                ..ListenerNotifyState::default()
            }),
            visible_until: AtomicI64::new(until.0),
            checkpoint_state: Mutex::default(),
            has_write_error: AtomicBool::new(false),
            saving_queues: Mutex::default(),
            are_replicas_full: AtomicBool::new(false),
            overdue_end: AtomicU64::new(0),
        }
    }

    pub(crate) fn check_open(&self) -> Result<(), AppendError> {
        if let Some(poisoned) = self.poison.get() {
            return Err(poisoned.clone().into());
        }
        if self.closed.load(Ordering::Acquire) {
            return Err(AppendError::Closed);
        }
        if self.queues.waiting_entries() > MAX_WAITING_ENTRIES
            && let Some(error) = &self.checkpoint_state.lock().write_error
        {
            return Err(error.clone().into());
        }
        Ok(())
    }

    /// Group commit: one sync covers everything written before it.
    pub(crate) fn flush(&self) -> Result<(), PoisonedError> {
        if self.marks.written() != self.marks.durable() {
            failpoints::hit("store-before-flush", self);
        }
        let moved = self.sync_log()?;
        if moved {
            failpoints::hit("store-after-flush", self);
        }
        self.publish();
        if moved {
            self.marks.announce();
        }
        Ok(())
    }

    fn sync_log(&self) -> Result<bool, PoisonedError> {
        let mut checkpoints = self.checkpoints.lock();
        if let Some(poisoned) = self.poison.get() {
            return Err(poisoned.clone());
        }
        let from = self.marks.durable();
        let to = self.marks.written();
        if from == to {
            return Ok(false);
        }
        let start = Instant::now();
        if let Err(error) = self.segments.sync(from.0, to.0) {
            let poisoned = self.poison.get_or_init(|| PoisonedError(error)).clone();
            drop(checkpoints);
            self.notify_poisoned(&poisoned);
            return Err(poisoned);
        }
        self.marks.set_durable(to);
        checkpoints.durable(to);
        drop(checkpoints);
        let took = start.elapsed();
        self.listeners.read().iter().for_each(|listener| listener.synced(took));
        Ok(true)
    }

    fn notify_poisoned(&self, poisoned: &PoisonedError) {
        tracing::error!(%poisoned, "a sync failed; the store accepts no more messages");
        self.marks.announce();
        self.listeners.read().iter().for_each(|listener| listener.failed(poisoned));
    }

    /// Makes durable and committed messages visible: adds their queue entries and notifies the listeners.
    pub(crate) fn publish(&self) {
        self.with_publish_lock(|publish_state| self.publish_with(publish_state));
    }

    /// Runs `work` under the publish lock, so that nothing else becomes visible meanwhile.
    fn with_publish_lock<R>(&self, work: impl FnOnce(&mut ListenerNotifyState) -> R) -> R {
        let result = work(&mut self.publish_state.lock());
        self.publish_written();
        result
    }

    /// With asynchronous flushing, makes the last writes visible. Returns at once if another thread is publishing,
    /// because that thread includes them.
    pub(crate) fn publish_written(&self) {
        if !matches!(self.flush_mode, FlushMode::Async { .. }) {
            return;
        }
        loop {
            // A writer looks for a publisher behind this fence, and a finished publisher looks for written messages
            // behind it. So one of the two sees the other.
            fence(Ordering::SeqCst);
            if self.marks.written().min(self.marks.committed()) <= self.marks.visible() {
                return;
            }
            let Some(mut publish_state) = self.publish_state.try_lock() else { return };
            self.publish_with(&mut publish_state);
        }
    }

    fn publish_with(&self, publish_state: &mut ListenerNotifyState) {
        let ListenerNotifyState { announced_durable, announced_high_watermark, pending, arrivals } = publish_state;
        let durable = self.marks.durable();
        let reached = if matches!(self.flush_mode, FlushMode::Async { .. }) { self.marks.written() } else { durable };
        let committed = self.marks.committed();
        let visible = reached.min(committed).max(self.marks.visible());
        {
            let mut waiting = self.appender.pending.lock();
            let count = waiting.iter().take_while(|pending| pending.entry.end() <= visible).count();
            pending.extend(waiting.drain(..count));
        }
        let listeners = self.listeners.read();
        if let Some(last) = pending.last() {
            self.visible_until.store(last.store_timestamp.0, Ordering::Release);
        }
        for UndispatchedMessage { queue, offset, entry, store_timestamp } in pending.drain(..) {
            self.queues.publish(&queue, offset, entry);
            if !listeners.is_empty() {
                arrivals.push(MessageArrival {
                    topic: queue.topic.clone(),
                    queue_id: queue.id,
                    next: offset.plus(1),
                    tags_code: entry.tags_code,
                    log_offset: entry.log_offset,
                    size: entry.size,
                    store_timestamp,
                });
            }
        }
        self.marks.set_visible(visible);
        if *announced_durable != durable {
            *announced_durable = durable;
            listeners.iter().for_each(|listener| listener.durable(durable));
        }
        let high_watermark = durable.min(committed);
        if std::mem::replace(announced_high_watermark, high_watermark) != high_watermark {
            listeners.iter().for_each(|listener| listener.high_watermark(high_watermark));
        }
        if !arrivals.is_empty() {
            listeners.iter().for_each(|listener| listener.visible(arrivals));
            arrivals.clear();
        }
    }

    pub(crate) fn visible_until(&self) -> UnixMillis {
        UnixMillis(self.visible_until.load(Ordering::Acquire))
    }

    /// Writes queue entries in memory to their files.
    pub(crate) fn write_out(&self, scope: WriteOutScope) -> Result<(), DiskError> {
        let mut checkpoint_state = self.checkpoint_state.lock();
        let written = self.queues.write_out(scope);
        checkpoint_state.write_error = written.as_ref().err().cloned();
        self.has_write_error.store(written.is_err(), Ordering::Relaxed);
        written
    }

    /// Makes the queue files durable and moves the checkpoint. Returns false if a queue file is suspect.
    pub(crate) fn settle(&self) -> Result<bool, DiskError> {
        if self.flush().is_err() {
            return Ok(false);
        }
        let (visible, until) = self.with_publish_lock(|_| (self.marks.visible(), self.visible_until()));
        // With asynchronous flushing, more may have become visible since the flush.
        if visible > self.marks.durable() && self.flush().is_err() {
            return Ok(false);
        }
        self.write_out(WriteOutScope::All)?;
        let mut checkpoint_state = self.checkpoint_state.lock();
        if let Err(error) = self.queues.sync() {
            tracing::error!(%error, "a queue file could not be synced; the next start derives the queues again");
            checkpoint_state.queues_suspect = true;
        }
        if checkpoint_state.queues_suspect {
            return Ok(false);
        }
        self.checkpoints.lock().settle(visible, until)?;
        Ok(true)
    }

    /// Makes the present end of each queue durable, both in its files and in the list of queues.
    pub(crate) fn save_queues(&self) -> Result<(), DiskError> {
        self.try_save_queues().map(drop)
    }

    /// Like [`Self::save_queues`], and returns false if the list was not written.
    pub(crate) fn try_save_queues(&self) -> Result<bool, DiskError> {
        let _turn = self.saving_queues.lock();
        let list = SavedQueueList::from_queues(&self.queues);
        Ok(self.settle()? && list.save(self.queues.backend()))
    }

    /// Runs one round of checksums behind the durable mark. Returns true if there is more to do.
    pub(crate) fn seal(&self) -> Result<bool, DiskError> {
        // Invisible messages may still be truncated.
        self.checksums.seal(self.marks.durable().min(self.marks.visible()))
    }

    /// Deletes the topic's messages if `should_delete` agrees. No message arrives between its result and the deletion.
    pub(crate) fn delete_topic(
        &self,
        topic: &str,
        should_delete: impl FnOnce() -> Result<bool, DiskError>,
    ) -> Result<(), DiskError> {
        self.appender.with_append_lock(|_| {
            self.with_publish_lock(|_| {
                if !should_delete()? {
                    return Ok(());
                }
                // The checkpoint must not pass the dropped entries before their fillers are durable. A failed sync loses the
                // fillers for good, and the next start has to fill that hole from the log.
                let mut checkpoint_state = self.checkpoint_state.lock();
                let cleared = self.queues.for_topic(topic).iter().try_for_each(|queue| {
                    self.queues.clear(queue)?;
                    queue.sync().inspect_err(|_| checkpoint_state.queues_suspect = true)
                });
                drop(checkpoint_state);
                // A queue that could not be cleared still needs its invisible messages, or its offsets would have a gap.
                let mut waiting = self.appender.pending.lock();
                waiting.retain(|pending| pending.queue.topic != topic || pending.offset >= pending.queue.bounds().1);
                cleared
            })
        })
    }

    /// Lowers the mark before it cuts the bytes, so that a crash in between does not look like damage.
    pub(crate) fn truncate_to(&self, at: LogOffset) -> Result<(), TruncateError> {
        let truncated = self.appender.with_append_lock(|end| {
            let mut checkpoints = self.checkpoints.lock();
            let _steady = self.publish_state.lock();
            if let Some(poisoned) = self.poison.get() {
                return Err(poisoned.clone().into());
            }
            let visible = self.marks.visible();
            let old_end = LogOffset(*end);
            if at < visible || at > old_end {
                return Err(TruncateError::OutOfRange { at, visible, end: old_end });
            }
            checkpoints.lower(at)?;
            self.appender.truncate_pending(at);
            *end = at.0;
            self.marks.set_written(at);
            self.marks.set_durable(self.marks.durable().min(at));
            // The rest of the file may have been waiting for the sync that failed.
            let cut = self.segments.cut(at.0);
            cut.map_err(|error| self.poison.get_or_init(|| PoisonedError(error)).clone().into())
        });
        if let Err(TruncateError::Poisoned(poisoned)) = &truncated {
            self.notify_poisoned(poisoned);
        }
        self.publish_written();
        truncated
    }

    /// Lets an empty log begin at the segment `base`, because its master no longer has the earlier ones.
    pub(crate) fn begin_at(&self, base: LogOffset) -> Result<(), ReplicaAppendError> {
        self.appender.with_append_lock(|end| {
            let mut checkpoints = self.checkpoints.lock();
            let _steady = self.publish_state.lock();
            if *end != self.segments.min().0 {
                return Err(ReplicaAppendError::Misplaced { at: base, end: LogOffset(*end) });
            }
            if self.segments.base_of(base.0) != base.0 {
                return Err(ReplicaAppendError::SegmentBytes { at: base, segment_bytes: self.segments.segment_bytes });
            }
            checkpoints.lower(LogOffset::ZERO)?;
            let begun = self.segments.begin_at(base.0);
            // After an error the log may be without any file.
            let min = self.segments.min();
            *end = min.0;
            self.marks.set_written(min);
            self.marks.set_durable(min);
            self.marks.set_visible(min);
            Ok(begun?)
        })
    }

    /// Returns true once the current segment is half full. Then the next segment is created in advance.
    pub(crate) fn wants_spare(&self) -> bool {
        let used = self.marks.written().0 % self.segments.segment_bytes;
        used > self.segments.segment_bytes / 2 && !self.segments.has_spare()
    }

    /// Undoes on disk everything that a power cut could undo, and ends the process.
    #[cfg(feature = "failpoints")]
    pub(crate) fn cut_power(&self) -> ! {
        self.appender.with_append_lock(|_| {
            let checkpoints = self.checkpoints.lock();
            let _no_publish = self.publish_state.lock();
            let settled = checkpoints.settled().0;
            self.queues.drop_from(settled, self.segments.min().0);
            self.segments.cut(self.marks.durable().0).expect("the failpoint can cut the log");
            std::process::abort()
        })
    }
}
