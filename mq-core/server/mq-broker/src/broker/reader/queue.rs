//! Reads the next messages of a queue for pulls, pops and peeks.

use std::time::Duration;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_store::{FilterDecision, PullFilter, PullLimits, PulledRecords, QueueBounds, ReadError, RecordFilter};
use tokio::time::timeout;
use tracing::error;

use super::fetch::{FetchedRecords, offset_too_small};
use super::log_read::{ArchiveRead, LogRead};
use crate::broker::{Log, ReadHook};
use crate::delivery::pop::GroupQueue;
use crate::error::BrokerError;
use crate::peers::clients::FilterConflict;
use crate::peers::selector::MessageSelector;

/// The smallest page size of the supported machines.
const PAGE_BYTES: usize = 4096;

/// The messages that a request wants from one queue.
#[derive(Clone, Copy)]
pub(crate) struct QueueRead<'r> {
    pub(crate) topic: &'r str,
    pub(crate) queue: QueueId,
    pub(crate) from: QueueOffset,
    pub(crate) limits: PullLimits,
    /// `None`: all messages.
    pub(crate) selector: Option<&'r MessageSelector>,
    /// `None`: no consumer of the reader's group has another filter.
    pub(crate) conflict: Option<&'r FilterConflict>,
    /// `None` outside a test.
    pub(crate) hook: Option<ReadHook<'r>>,
}

impl QueueRead<'_> {
    fn decide(self, record: &[u8]) -> FilterDecision {
        if self.conflict.is_some_and(|conflict| conflict.is_for_others(record)) {
            return FilterDecision::Stop;
        }
        if self.selector.is_none_or(|selector| selector.matches(record))
            && self.hook.is_none_or(|hook| hook.allows(record))
        {
            FilterDecision::Take
        } else {
            FilterDecision::Skip
        }
    }

    fn failure(self, error: ReadError) -> BrokerError {
        if error.is_damage() {
            error!(topic = %self.topic, queue = self.queue.0, offset = self.from.0, %error, "a message is damaged");
        }
        error.into()
    }
}

/// Reads queues for one request, in the manner of a non-blocking socket: if a read is pending, the request calls
/// [`QueueReader::wait`] and reads again. Local messages are never pending, and are not copied.
#[derive(Default)]
pub(crate) struct QueueReader {
    /// The result of the last wait.
    fetched: Option<FetchedQueue>,
    /// The archive request that the first pending read waits for.
    pending: Option<ArchiveRead<FetchedQueue>>,
    /// True if `pending` comes from [`QueueReader::seek`].
    is_seeking: bool,
    /// True if it also returns the retries and dead letters of deleted topics.
    shows_deleted: bool,
}

struct FetchedQueue {
    topic: String,
    queue: QueueId,
    records: FetchedRecords,
}

fn fetch_queue(topic: &str, queue: QueueId, fetch: ArchiveRead<FetchedRecords>) -> ArchiveRead<FetchedQueue> {
    let topic = topic.to_owned();
    Box::pin(async move { fetch.await.map(|records| FetchedQueue { topic, queue, records }) })
}

impl QueueReader {
    /// Makes a reader for the broker's own use, from which no deleted topic's copy is hidden.
    pub(crate) fn with_deleted_copies() -> Self {
        Self { shows_deleted: true, ..Self::default() }
    }

    /// Makes a reader that is pending if a read at one of these positions would be. It prefers the first of them.
    pub(crate) fn at_positions(log: &Log, positions: impl FnOnce() -> Vec<(GroupQueue, QueueOffset)>) -> Self {
        if log.archive.is_none() && log.carried.is_empty() {
            return Self::default();
        }
        let mut archived = positions();
        archived.retain(|(queue, from)| log.has_left_queue(&queue.topic, queue.queue_id, *from));
        let Some((first, others)) = archived.split_first() else { return Self::default() };
        let fetch = |(queue, from): &(GroupQueue, QueueOffset)| {
            fetch_queue(&queue.topic, queue.queue_id, log.fetch(&queue.topic, queue.queue_id, *from))
        };
        let first = fetch(first);
        // Priorities and retries have a fixed order, so a damaged object would stop all queues after its own.
        let fallback = fastrand::choice(others).map(fetch);
        let pending: ArchiveRead<FetchedQueue> = Box::pin(async move {
            match (first.await, fallback) {
                (Err(error), Some(fallback)) => fallback.await.map_err(|_| error),
                (fetched, _) => fetched,
            }
        });
        Self { pending: Some(pending), ..Self::default() }
    }

    /// Selects messages, which the caller passes to [`Log::load`] if they are cold. `None`: the read is pending.
    pub(crate) fn select(&mut self, log: &Log, read: QueueRead<'_>) -> Result<Option<PulledRecords>, BrokerError> {
        let QueueRead { topic, queue, from, limits, selector, conflict, hook } = read;
        let accepts = |tags_code| conflict.is_some() || selector.is_none_or(|selector| selector.may_match(tags_code));
        let may_hide = !self.shows_deleted && log.deleted_copies.applies_to(topic);
        let decide = |record: &[u8]| {
            if may_hide && log.deleted_copies.hides_record(record) { FilterDecision::Skip } else { read.decide(record) }
        };
        let mut filter = PullFilter { entry: &accepts, record: None };
        if may_hide || conflict.is_some() || hook.is_some() || selector.is_some_and(MessageSelector::reads_records) {
            filter.record = Some(RecordFilter { decide: &decide, cold_below: log.cold_below() });
        }
        if let Some(pulled) = log.pull_local(topic, queue, from, limits, filter).map_err(|error| read.failure(error))? {
            return Ok(Some(pulled));
        }
        if let Some(fetched) = &self.fetched
            && fetched.topic == topic
            && fetched.queue == queue
            && let Some(pulled) = fetched.records.pull(from, log.queue_bounds(topic, queue)?, limits, filter)
        {
            return Ok(Some(pulled));
        }
        if self.pending.is_none() {
            self.pending = Some(fetch_queue(topic, queue, log.fetch(topic, queue, from)));
        }
        Ok(None)
    }

    /// Selects messages and loads them. `None`: the read is pending.
    pub(crate) fn read(&mut self, log: &Log, read: QueueRead<'_>) -> Result<Option<PulledRecords>, BrokerError> {
        match self.select(log, read)? {
            Some(pulled) if log.is_cold(&pulled) => log.load(read, pulled).map(Some),
            pulled => Ok(pulled),
        }
    }

    /// Notes a read that is pending because its offset has to be searched first.
    pub(crate) fn seek(
        &mut self,
        log: &Log,
        topic: &str,
        queue: QueueId,
        from: impl Future<Output = Result<QueueOffset, BrokerError>> + Send + 'static,
    ) {
        if self.pending.is_none() {
            self.pending = Some(fetch_queue(topic, queue, log.seek_and_fetch(topic, queue, from)));
            self.is_seeking = true;
        }
    }

    /// Finishes the search of [`QueueReader::seek`] in the background, after the request has stopped waiting for it.
    pub(crate) fn detach_seek(&mut self) {
        if std::mem::take(&mut self.is_seeking)
            && let Some(seek) = self.pending.take()
        {
            mq_process::spawn(seek);
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.fetched.is_some()
    }

    /// Returns the reader with which the first pending read can be repeated. Fails if the bucket does.
    pub(crate) async fn wait(mut self) -> Result<Self, BrokerError> {
        let Some(pending) = self.pending.take() else { return Ok(self) };
        let fetched = pending.await?;
        Ok(Self { fetched: Some(fetched), is_seeking: false, ..self })
    }

    /// Like [`QueueReader::wait`], but returns after `limit` at the latest. The result is pending unless the wait has
    /// succeeded by then.
    pub(crate) async fn wait_at_most(self, limit: Duration) -> LogRead<Self> {
        // The task outlives a request that gives up, so that the next one finds the records in the cache.
        let task = mq_process::spawn(self.wait());
        let mut waiting: ArchiveRead<Self> =
            Box::pin(async move { task.await.unwrap_or_else(|_| Err(BrokerError::internal())) });
        let in_time = timeout(limit, &mut waiting).await;
        match in_time {
            Ok(Ok(reader)) => LogRead::Local(reader),
            Ok(Err(error)) => LogRead::pending(std::future::ready(Err(error))),
            Err(_) => LogRead::Pending(waiting),
        }
    }
}

impl Log {
    /// Pulls from the store. `None`: the message at `from`, or the next one, is archived or carried.
    fn pull_local(
        &self,
        topic: &str,
        queue: QueueId,
        from: QueueOffset,
        limits: PullLimits,
        filter: PullFilter<'_>,
    ) -> Result<Option<PulledRecords>, ReadError> {
        let mut pulled = self.store.pull_filtered(topic, queue, from, limits, filter)?;
        let local = QueueBounds { min: pulled.min, max: pulled.max };
        if let Ok(bounds) = self.merge_bounds(topic, queue, local) {
            if from < bounds.min {
                return Ok(Some(offset_too_small(bounds)));
            }
            pulled.min = bounds.min;
        }
        let has_older =
            || self.archive_of(topic).is_some() || self.carried.first_range(topic, queue, from..local.max).is_some();
        if from >= local.max || !has_older() {
            return Ok(Some(pulled));
        }
        // Until the sweep, the store skips the entries of a removed segment as if a filter had rejected them.
        let has_skipped = pulled.next != from.plus(pulled.messages as u64);
        let is_removed = |at: LogOffset| at < self.store.min_local();
        let has_left =
            from < local.min || (has_skipped && self.store.log_offset(topic, queue, from)?.is_none_or(is_removed));
        Ok((!has_left).then_some(pulled))
    }

    /// Returns the place in the log below which data may be on disk only.
    pub(crate) fn cold_below(&self) -> LogOffset {
        self.store.cold_below()
    }

    /// Returns true if messages must be compared with their checksums before they are delivered.
    pub(crate) fn is_cold(&self, pulled: &PulledRecords) -> bool {
        pulled.starts.iter().any(|start| *start < self.cold_below()) || !self.store.is_verified(pulled)
    }

    /// Reads the messages that `read` has selected from the disk into memory. Returns none that do not match their
    /// checksums.
    pub(crate) fn load(&self, read: QueueRead<'_>, mut pulled: PulledRecords) -> Result<PulledRecords, BrokerError> {
        let Err(error) = self.store.check(&mut pulled) else {
            touch(&pulled.slices);
            return Ok(pulled);
        };
        // Read one by one, so that messages before the damaged one are delivered.
        let single = QueueRead { limits: PullLimits { messages: 1, ..read.limits }, ..read };
        if pulled.messages > 1
            && let Some(first) = QueueReader::default().select(self, single)?
        {
            return self.load(single, first);
        }
        Err(read.failure(error))
    }
}

/// Reads a byte of each page, for messages without a checksum.
fn touch(slices: &[Bytes]) {
    let pages = slices.iter().flat_map(|slice| slice.iter().step_by(PAGE_BYTES));
    std::hint::black_box(pages.fold(0u8, |sum, byte| sum ^ byte));
}
