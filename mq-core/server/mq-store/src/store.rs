//! The public interface of the store.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use bytestring::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::record_view::RecordView;
use parking_lot::Mutex;

use crate::append::{AppendPlace, AppendedRecordOffsets, Appender};
use crate::backend::{Backend, DiskUsage, LockGuard};
use crate::checksums::RANGE_BYTES;
use crate::clock::Clock;
use crate::compatibility::check_compatibility;
use crate::core::{StoreCore, StoreListener};
use crate::error::{AppendError, CloseError, DiskError, FlushWaitError, OpenError, PoisonedError, ReadError};
use crate::failpoints;
use crate::index::{IndexRecoveryInput, KeyIndex, TimeWindow};
use crate::options::{FlushMode, StoreOptions};
use crate::pull::{BoundaryType, PullFilter, PullLimits, PulledRecords, QueueBounds, max_scanned_entries};
use crate::query::{KeyQueryResult, QueryKeyKind};
use crate::queue::{QueueEntry, SavedQueueList};
use crate::record_reader::{LogScanItem, skip_unwanted, step};
use crate::recovery::{self, RecoveryReport};
use crate::retention::OldestSegment;
use crate::threads::StoreThreads;

/// A store of messages in one directory. Clones are handles to the same store.
///
/// Dropping the last handle stops the threads and leaves the files as after a crash. [`Store::close`] ends the store
/// cleanly.
#[derive(Clone)]
pub struct Store(pub(crate) Arc<StoreInner>);

pub(crate) struct StoreInner {
    pub(crate) core: Arc<StoreCore>,
    /// Woken by each append, unless flushing is asynchronous.
    flusher: Option<Thread>,
    /// See [`Store::begin_appends`].
    pub(crate) appended: OnceLock<Box<dyn Fn() + Send + Sync>>,
    threads: Mutex<StoreThreads>,
    lock: Mutex<Option<LockGuard>>,
}

/// Takes the lock that keeps other processes off the directory. Fails if this release cannot continue the directory.
pub(crate) fn lock(backend: &dyn Backend) -> Result<LockGuard, OpenError> {
    let lock = backend.lock("lock").map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => OpenError::Locked { path: backend.locate("lock") },
        _ => DiskError::new(backend, "lock", error).into(),
    })?;
    check_compatibility(backend)?;
    Ok(lock)
}

impl Store {
    /// Locks the directory, recovers and starts the threads. All recovered messages are durable when this returns, and
    /// the committed ones are visible.
    pub fn open(
        backend: Arc<dyn Backend>,
        options: StoreOptions,
        clock: Arc<dyn Clock>,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        let lock = lock(&*backend)?;
        let mut recovered = recovery::recover(&backend, &options)?;
        let end = recovered.report.end;
        let until = recovered.last_timestamp;
        let found = IndexRecoveryInput {
            clean: recovered.report.clean,
            own: recovered.report.durable_mark.is_some(),
            whole_until: recovered.indexed_until,
            log_end: end,
        };
        let open_index =
            |shape| KeyIndex::open(backend.clone(), recovered.segments.clone(), clock.clone(), shape, &found);
        let index = options.index.map(open_index).transpose()?;
        let tail = std::mem::take(&mut recovered.tail);
        let appender = Appender::new(recovered.segments.clone(), &options, clock, end, until, tail);
        let report = recovered.report.clone();
        let core = Arc::new(StoreCore::new(&options, recovered, appender, index));
        let (threads, flusher) = StoreThreads::start(&core);
        let (threads, lock) = (Mutex::new(threads), Mutex::new(Some(lock)));
        let running = StoreInner { core, flusher, appended: OnceLock::new(), threads, lock };
        Ok((Self(Arc::new(running)), report))
    }

    /// Writes all groups or none, under one lock and with one contiguous write (two if the segment ends). Each group is
    /// contiguous in the log. A group is acknowledged once [`Store::high_watermark`] reaches its
    /// [`AppendedRecordOffsets::end`].
    pub fn append<G: AsRef<[Message]>>(&self, groups: &[G]) -> Result<Vec<AppendedRecordOffsets>, AppendError> {
        self.append_at(groups, AppendPlace::End)
    }

    /// Ends the current file of the log with a blank, so that it can expire. `first` begins the next file, and its
    /// store time is the [`OldestSegment::closed_at`] of the ended one. The files must be shorter than 2 GiB, because
    /// Apache reads a blank's length as an `int`.
    pub fn begin_next_file(&self, first: &Message) -> Result<(), AppendError> {
        assert!(i32::try_from(self.segment_bytes()).is_ok(), "a blank can be as long as a file");
        self.append_at(&[std::slice::from_ref(first)], AppendPlace::NextSegment).map(drop)
    }

    fn append_at<G: AsRef<[Message]>>(
        &self,
        groups: &[G],
        place: AppendPlace,
    ) -> Result<Vec<AppendedRecordOffsets>, AppendError> {
        let core = &self.0.core;
        core.check_open()?;
        if self.is_follower() {
            return Err(AppendError::IsFollower);
        }
        let appended = core.appender.append(groups, place, &core.queues, |end| core.marks.set_written(end))?;
        failpoints::hit("store-after-append", core);
        self.0.written();
        self.0.appended.get().inspect(|appended| appended());
        Ok(appended)
    }

    /// Everything below this offset is durable.
    #[must_use]
    pub fn durable(&self) -> LogOffset {
        self.0.core.marks.durable()
    }

    /// Everything below this offset is durable and committed, so that it may be acknowledged.
    #[must_use]
    pub fn high_watermark(&self) -> LogOffset {
        self.0.core.marks.high_watermark()
    }

    /// Everything below this offset can be read. With asynchronous flushing that is all that is written and committed,
    /// otherwise all that is durable and committed.
    #[must_use]
    pub fn visible(&self) -> LogOffset {
        self.0.core.marks.visible()
    }

    /// The first byte behind the last record.
    #[must_use]
    pub fn end(&self) -> LogOffset {
        self.0.core.marks.written()
    }

    /// The first offset in the files of this store. Replication, recovery and scans of the log begin here.
    #[must_use]
    pub fn min_local(&self) -> LogOffset {
        self.0.core.segments.min()
    }

    /// The first offset whose message consumers can still read. It equals [`Store::min_local`], because a message is
    /// gone with its file.
    #[must_use]
    pub fn min_readable(&self) -> LogOffset {
        self.min_local()
    }

    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.0.core.segments.segment_bytes
    }

    #[must_use]
    pub fn queue_file_bytes(&self) -> u64 {
        self.0.core.queues.file_bytes()
    }

    /// Waits until [`Store::high_watermark`] has reached `up_to`. A follower does not wait.
    pub fn wait_for_high_watermark(&self, up_to: LogOffset, timeout: Duration) -> Result<(), FlushWaitError> {
        let core = &self.0.core;
        let reached = || core.marks.high_watermark() >= up_to && core.marks.visible() >= up_to;
        core.marks.wait_until(timeout, || reached() || core.poison.get().is_some() || self.is_follower());
        match core.poison.get() {
            _ if core.marks.high_watermark() >= up_to => Ok(()),
            Some(poisoned) => Err(poisoned.clone().into()),
            None => Err(FlushWaitError::TimedOut(up_to)),
        }
    }

    /// Notifies the listener of each move of the marks from now on.
    pub fn subscribe(&self, listener: Arc<dyn StoreListener>) {
        self.0.core.listeners.write().push(listener);
    }

    /// The failed sync after which nothing is acknowledged any more.
    #[must_use]
    pub fn poisoned(&self) -> Option<PoisonedError> {
        self.0.core.poison.get().cloned()
    }

    /// The visible messages of a queue from `from` on whose tags code `accepts` allows.
    pub fn pull(
        &self,
        topic: &str,
        queue_id: QueueId,
        from: QueueOffset,
        limits: PullLimits,
        accepts: &dyn Fn(i64) -> bool,
    ) -> Result<PulledRecords, ReadError> {
        self.pull_filtered(topic, queue_id, from, limits, PullFilter { entry: accepts, record: None })
    }

    /// Pulls like [`Store::pull`], for filters that may need the records themselves.
    pub fn pull_filtered(
        &self,
        topic: &str,
        queue_id: QueueId,
        from: QueueOffset,
        limits: PullLimits,
        filter: PullFilter<'_>,
    ) -> Result<PulledRecords, ReadError> {
        self.0.core.pull(topic, queue_id, from, limits, filter)
    }

    /// Compares pulled messages with the log's checksums and corrects single wrong bytes. Fails on wider damage. It is
    /// meant for messages from the disk, because it reads their pages. For messages written just now it could only find
    /// memory errors.
    pub fn check(&self, pulled: &mut PulledRecords) -> Result<(), ReadError> {
        self.0.core.check(pulled)
    }

    /// The place in the log below which data may be on disk only. See [`StoreOptions::hot_bytes`].
    #[must_use]
    pub fn cold_below(&self) -> LogOffset {
        self.0.core.cold_below()
    }

    /// Returns true if all pulled messages were written or found intact since the start.
    #[must_use]
    pub fn is_verified(&self, pulled: &PulledRecords) -> bool {
        self.0.core.is_verified(pulled)
    }

    /// Returns true if the pulled messages are in memory and match their checksums. Then [`Store::check`] is needless.
    /// Returns false while `check` has cold pages to evict. This call itself does not wait for the disk.
    #[must_use]
    pub fn is_cached(&self, pulled: &PulledRecords) -> bool {
        self.0.core.is_cached(pulled)
    }

    /// Reads the visible record at `at`, with a single wrong byte corrected. `None` outside of the visible log. Fails
    /// if no record starts there or if it has wider damage.
    pub fn read(&self, at: LogOffset) -> Result<Option<StoredMessage>, ReadError> {
        self.0.core.read(at)
    }

    /// All visible records from `from` on, in log order.
    #[must_use]
    pub fn scan(&self, from: LogOffset) -> RecordIter {
        self.scan_for(from, |_| true)
    }

    /// The visible records from `from` on that are `wanted`. Skips the others quickly.
    #[must_use]
    pub fn scan_for(&self, from: LogOffset, wanted: fn(&RecordView<'_>) -> bool) -> RecordIter {
        RecordIter { core: self.0.core.clone(), at: Some(from.max(self.min_local())), wanted, until: None }
    }

    /// Like [`Store::scan_for`], up to the present end of the log. The records that are not committed may be cut later.
    #[must_use]
    pub fn scan_written(&self, from: LogOffset, wanted: fn(&RecordView<'_>) -> bool) -> RecordIter {
        RecordIter { until: Some(self.end()), ..self.scan_for(from, wanted) }
    }

    pub fn entry(&self, topic: &str, queue_id: QueueId, offset: QueueOffset) -> Result<Option<QueueEntry>, ReadError> {
        let core = &self.0.core;
        let Some(queue) = core.queues.get(topic, queue_id) else { return Ok(None) };
        // A queue gets its entries a moment before the mark passes their messages.
        Ok(core.entry_in(&queue, offset)?.filter(|entry| entry.end() <= core.marks.visible()))
    }

    /// The log offset of a message according to its entry. Reads only the queue, so the entry is not compared with the
    /// log.
    pub fn log_offset(
        &self,
        topic: &str,
        queue_id: QueueId,
        offset: QueueOffset,
    ) -> Result<Option<LogOffset>, ReadError> {
        let Some(queue) = self.0.core.queues.get(topic, queue_id) else { return Ok(None) };
        Ok(queue.entry(offset)?.map(|entry| entry.log_offset))
    }

    /// Returns true if all entries that a pull of `messages` messages may read were written or compared since the
    /// start. Otherwise the pull may wait for the disk.
    #[must_use]
    pub fn are_entries_verified(&self, topic: &str, queue_id: QueueId, from: QueueOffset, messages: usize) -> bool {
        let queue = self.0.core.queues.get(topic, queue_id);
        queue.is_none_or(|queue| queue.are_verified(from, max_scanned_entries(messages)))
    }

    /// Returns true if the record at `at` was written or compared since the start, and is not a long one. Otherwise
    /// reading it may wait for the disk.
    #[must_use]
    pub fn is_record_verified(&self, at: LogOffset) -> bool {
        self.0.core.checksums.is_verified(at.0..at.0.saturating_add(RANGE_BYTES))
    }

    /// The offsets of the first visible message and behind the last one. Both are 0 for an unknown queue.
    #[must_use]
    pub fn queue_bounds(&self, topic: &str, queue_id: QueueId) -> QueueBounds {
        self.0.core.bounds(topic, queue_id)
    }

    /// The message around `time` in store order, within the queue's bounds.
    pub fn offset_by_time(
        &self,
        topic: &str,
        queue_id: QueueId,
        time: UnixMillis,
        boundary: BoundaryType,
    ) -> Result<QueueOffset, ReadError> {
        self.0.core.offset_by_time(topic, queue_id, time, boundary)
    }

    /// The newest visible messages of a key, at most `max`. Empty without [`StoreOptions::index`].
    pub fn query(
        &self,
        topic: &str,
        key: &str,
        kind: QueryKeyKind,
        window: TimeWindow,
        max: usize,
    ) -> Result<KeyQueryResult, ReadError> {
        self.0.core.query(topic, key, kind, window, max)
    }

    /// Removes the topic's messages. If the topic is used again, its queues continue their numbering.
    pub fn delete_topic(&self, topic: &str) -> Result<(), DiskError> {
        self.0.core.delete_topic(topic, || Ok(true))
    }

    /// The topics that have queues, with or without messages.
    #[must_use]
    pub fn topics(&self) -> Vec<ByteString> {
        self.0.core.queues.topics()
    }

    /// The next file of the commit log to remove. `None` while all are needed.
    pub fn oldest_segment(&self) -> Result<Option<OldestSegment>, DiskError> {
        self.0.core.oldest_segment(self.0.core.appender.now())
    }

    /// The end of the last file whose [`OldestSegment::closed_at`] is at most `time`, or [`Store::min_local`] if there
    /// is none.
    pub fn closed_until(&self, time: UnixMillis) -> Result<LogOffset, DiskError> {
        self.0.core.closed_until(time)
    }

    /// Counts a queue's messages from `from` on that lie below `end` in the log. Messages of removed files count until
    /// [`Store::sweep`].
    pub fn count_below(
        &self,
        topic: &str,
        queue_id: QueueId,
        from: QueueOffset,
        end: LogOffset,
    ) -> Result<u64, DiskError> {
        self.0.core.queues.get(topic, queue_id).map_or(Ok(0), |queue| queue.count_below(from, end))
    }

    /// Returns true if no message of a queue has expired since it began in this store. The deletion of its topic begins
    /// it anew.
    pub fn has_first_message(&self, topic: &str, queue_id: QueueId) -> Result<bool, DiskError> {
        self.0.core.queues.get(topic, queue_id).map_or(Ok(true), |queue| queue.has_first_message())
    }

    /// The store time of the last visible message.
    #[must_use]
    pub fn visible_until(&self) -> UnixMillis {
        self.0.core.visible_until()
    }

    /// Removes the oldest file of the commit log for good. Call [`Store::sweep`] once enough files are removed.
    pub fn remove_segment(&self, segment: OldestSegment) -> Result<(), DiskError> {
        self.0.core.remove_segment(segment)
    }

    /// Removes entries, index files and checksums of removed parts of the log.
    pub fn sweep(&self) -> Result<(), DiskError> {
        self.0.core.sweep()
    }

    /// Changes [`StoreOptions::min_free_bytes`] for the segments that are still to be created.
    pub fn set_min_free_bytes(&self, bytes: u64) {
        self.0.core.segments.set_min_free_bytes(bytes);
    }

    pub fn disk_usage(&self) -> Result<DiskUsage, DiskError> {
        self.0.core.segments.disk_usage()
    }

    /// Makes everything appended so far durable, on the caller's thread.
    pub fn flush(&self) -> Result<(), PoisonedError> {
        self.0.core.flush()
    }

    /// Makes the queue files durable and moves the checkpoint. The next start then reads only later messages, from the
    /// start of their segment.
    pub fn settle(&self) -> Result<(), DiskError> {
        let core = &self.0.core;
        while core.advance_index()? {}
        core.flush_index()?;
        core.settle()?;
        // In the other modes a thread computes the checksums.
        if core.flush_mode == FlushMode::Manual { core.seal().map(drop) } else { Ok(()) }
    }

    /// Returns true once [`Store::close`] has begun.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.core.closed.load(Ordering::Acquire)
    }

    /// Flushes everything, ends the threads and removes `abort`. Later appends are rejected; reads continue.
    pub fn close(&self) -> Result<(), CloseError> {
        let core = &self.0.core;
        if core.closed.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        self.0.threads.lock().stop();
        // Running appends have ended once the append lock is free.
        core.appender.with_append_lock(|_| ());
        core.flush()?;
        let indexed = core.finish_index();
        let settled = core.settle()?;
        // A missing checksum only protects less.
        if let Err(error) = core.seal().and_then(|_| core.checksums.sync()) {
            tracing::warn!(%error, "the newest messages are without checksums");
        }
        core.segments.drop_spare()?;
        // After a clean end, a start treats each difference from the list of queues as damage.
        let is_complete = settled && indexed && core.marks.visible() == core.marks.written();
        if is_complete && SavedQueueList::from_queues(&core.queues).save(core.queues.backend()) {
            let tail = core.segments.tail(core.marks.written().0)?;
            core.checkpoints.lock().finish(tail)?;
        }
        self.0.lock.lock().take();
        Ok(())
    }
}

/// The iterator of [`Store::scan`].
pub struct RecordIter {
    core: Arc<StoreCore>,
    at: Option<LogOffset>,
    wanted: fn(&RecordView<'_>) -> bool,
    /// `None`: up to the visible mark, wherever it moves.
    until: Option<LogOffset>,
}

impl Iterator for RecordIter {
    type Item = Result<StoredMessage, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let at = self.at?;
            let limit = self.until.unwrap_or_else(|| self.core.marks.visible());
            if at >= limit {
                return None;
            }
            if let Some(next) = skip_unwanted(&*self.core.segments, at, limit.0, self.wanted) {
                self.at = Some(next);
                continue;
            }
            // After an error the start of the next record is unknown.
            self.at = None;
            let found = match step(&*self.core.segments, at, limit.0) {
                // `step` can correct a single wrong byte.
                Ok(LogScanItem::Invalid(_)) => self.core.step(at, limit),
                found => found,
            };
            match found {
                Ok(LogScanItem::Blank(next)) => self.at = Some(next),
                Ok(LogScanItem::Invalid(error)) => return Some(Err(error)),
                Err(error) => return Some(Err(error.into())),
                Ok(LogScanItem::Record(record)) => {
                    self.at = Some(at.plus(u64::from(record.size)));
                    return Some(Ok(record));
                }
            }
        }
    }
}

impl StoreInner {
    /// Lets the marks follow a write.
    pub(crate) fn written(&self) {
        match self.core.flush_mode {
            FlushMode::Sync => self.flusher.iter().for_each(Thread::unpark),
            // Publish on this thread, so that waiting consumers are notified without a detour over another thread.
            FlushMode::Async { .. } => self.core.publish_written(),
            FlushMode::Manual => {}
        }
    }
}

impl Drop for StoreInner {
    fn drop(&mut self) {
        self.threads.lock().stop();
    }
}
