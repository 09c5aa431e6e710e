//! Reads the log for lite topics: scans a parent's queues for its index, finds offsets by time, and loads messages.

use std::collections::HashMap;
use std::ops::Range;
use std::task::Poll;

use mq_protocol::body::TopicConfig;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::record::StoredMessage;
use mq_store::{ReadError, Store};
use parking_lot::Mutex;
use tracing::{error, warn};

use super::LogRead;
use crate::broker::Log;
use crate::delivery::lite::{LiteStart, ParentQueues, QueueHead, ScannedMessage};
use crate::error::{BrokerError, ErrorKind};
use crate::limits::MAX_POP_BYTES;

impl Log {
    /// Replaces a time in the archive by its place in the log, because the index searches only the times of local
    /// messages.
    pub(crate) fn resolve_lite_start(&self, parent: &TopicConfig, start: LiteStart) -> LogRead<LiteStart> {
        let LiteStart::Time(time) = start else { return LogRead::Local(start) };
        let Some(archive) = self.archive_of(&parent.topic_name).cloned() else { return LogRead::Local(start) };
        if self.is_local_since(time) {
            return LogRead::Local(start);
        }
        let topic = parent.topic_name.clone();
        let queues = parent.read_queue_nums.max(parent.write_queue_nums);
        LogRead::pending(async move {
            let mut places = Vec::new();
            for queue in 0..queues {
                if let Some(offset) = archive.offset_by_time(&topic, QueueId(queue), time).await? {
                    let records = archive.read_queue(&topic, QueueId(queue), offset).await?;
                    places.extend(records.first().map(|record| record.log_offset));
                }
            }
            Ok(places.into_iter().min().map_or(start, LiteStart::Position))
        })
    }

    pub(crate) fn parent_queues<'l>(&'l self, topic: &'l str) -> impl ParentQueues + 'l {
        ParentReader { log: self, topic, pending: Vec::new() }
    }

    /// Completes the reads that were pending in the last step of a parent's scan. Fails if the bucket does.
    pub(crate) async fn fill_scan_buffer(&self, topic: &str) -> Result<(), BrokerError> {
        for (queue, from) in self.scan_buffers.pending(topic) {
            let fetched = self.fetch_past_damage(topic, queue, from).await?;
            self.scan_buffers.add(topic, ArchivedRun::new(queue, from..fetched.end(), &fetched.messages()));
        }
        Ok(())
    }
}

/// What the scans of parents need from the archive, by topic. The lock is never held during IO.
#[derive(Default)]
pub(crate) struct ScanBuffers(Mutex<HashMap<String, ScanBuffer>>);

#[derive(Default)]
struct ScanBuffer {
    pending: Vec<(QueueId, QueueOffset)>,
    runs: Vec<ArchivedRun>,
}

impl ScanBuffers {
    /// Returns true if a parent's scan waits for [`Log::fill_scan_buffer`].
    pub(crate) fn is_pending(&self, topic: &str) -> bool {
        !self.pending(topic).is_empty()
    }

    pub(crate) fn remove(&self, topic: &str) {
        self.0.lock().remove(topic);
    }

    fn pending(&self, topic: &str) -> Vec<(QueueId, QueueOffset)> {
        self.0.lock().get(topic).map(|buffer| buffer.pending.clone()).unwrap_or_default()
    }

    fn add(&self, topic: &str, run: ArchivedRun) {
        if let Some(buffer) = self.0.lock().get_mut(topic) {
            buffer.runs.push(run);
        }
    }

    /// Returns a queue's first message from an offset on, or else the first offset from there on that was not fetched.
    fn search(
        &self,
        topic: &str,
        queue: QueueId,
        mut from: QueueOffset,
    ) -> Result<(QueueHead, Option<ScannedMessage>), QueueOffset> {
        let buffers = self.0.lock();
        let Some(buffer) = buffers.get(topic) else { return Err(from) };
        while let Some(run) = buffer.runs.iter().find(|run| run.queue == queue && run.offsets.contains(&from)) {
            match run.first_from(from) {
                Some(found) => return Ok(found.clone()),
                None => from = run.offsets.end,
            }
        }
        Err(from)
    }
}

/// What the archive has in a range of a parent's queue, without the bodies.
struct ArchivedRun {
    queue: QueueId,
    offsets: Range<QueueOffset>,
    messages: Vec<(QueueHead, Option<ScannedMessage>)>,
}

impl ArchivedRun {
    fn new(queue: QueueId, offsets: Range<QueueOffset>, records: &[StoredMessage]) -> Self {
        let head = |stored: &StoredMessage| QueueHead { at: stored.log_offset, queue, offset: stored.queue_offset };
        Self {
            queue,
            offsets,
            messages: records.iter().map(|stored| (head(stored), ScannedMessage::of(stored))).collect(),
        }
    }

    fn first_from(&self, from: QueueOffset) -> Option<&(QueueHead, Option<ScannedMessage>)> {
        self.messages.get(self.messages.partition_point(|(head, _)| head.offset < from))
    }
}

struct ParentReader<'l> {
    log: &'l Log,
    topic: &'l str,
    pending: Vec<(QueueId, QueueOffset)>,
}

impl ParentQueues for ParentReader<'_> {
    fn log_start(&self) -> LogOffset {
        self.log.min_readable()
    }

    fn start(&self, queue: QueueId) -> Option<QueueOffset> {
        if self.log.archive.is_none() {
            return Some(self.log.store.queue_bounds(self.topic, queue).min);
        }
        // Until the archive is listed, it may have any message.
        self.log.queue_bounds(self.topic, queue).ok().map(|bounds| bounds.min)
    }

    fn head(&mut self, queue: QueueId, from: QueueOffset) -> Result<Poll<Option<QueueHead>>, ReadError> {
        let Self { log, topic, .. } = *self;
        let from = match log.scan_buffers.search(topic, queue, from) {
            Ok((head, _)) => return Ok(Poll::Ready(Some(head))),
            Err(unfetched) => unfetched,
        };
        let local = first_from(&log.store, topic, queue, from)?;
        if log.archive.is_some() && from < log.store.queue_bounds(topic, queue).min {
            self.pending.push((queue, from));
            return Ok(Poll::Pending);
        }
        Ok(Poll::Ready(local))
    }

    fn message(&mut self, head: QueueHead) -> Result<Poll<Option<ScannedMessage>>, ReadError> {
        let Self { log, topic, .. } = *self;
        if let Ok((found, message)) = log.scan_buffers.search(topic, head.queue, head.offset)
            && found == head
        {
            return Ok(Poll::Ready(message));
        }
        let local = read(&log.store, head.at)?;
        if local.is_none() && log.archive.is_some() && head.at < log.store.min_local() {
            self.pending.push((head.queue, head.offset));
            return Ok(Poll::Pending);
        }
        Ok(Poll::Ready(local))
    }

    fn end_step(&mut self, needed_from: &[QueueOffset]) {
        let mut buffers = self.log.scan_buffers.0.lock();
        let mut buffer = buffers.remove(self.topic).unwrap_or_default();
        // The reads for new messages were noted last, and go before those for the floor.
        buffer.pending = self.pending.drain(..).rev().collect();
        buffer.runs.retain(|run| needed_from.get(run.queue.0 as usize).is_some_and(|from| run.offsets.end > *from));
        if !buffer.pending.is_empty() || !buffer.runs.is_empty() {
            buffers.insert(self.topic.to_owned(), buffer);
        }
    }
}

fn first_from(store: &Store, topic: &str, queue: QueueId, from: QueueOffset) -> Result<Option<QueueHead>, ReadError> {
    loop {
        let offset = from.max(store.queue_bounds(topic, queue).min);
        match store.entry(topic, queue, offset)? {
            // Retention has removed the message just now.
            None if store.queue_bounds(topic, queue).min > offset => {}
            entry => return Ok(entry.map(|entry| QueueHead { at: entry.log_offset, queue, offset })),
        }
    }
}

/// Skips a record that is lost for good, because it must not stop all lite topics of its parent.
fn read(store: &Store, at: LogOffset) -> Result<Option<ScannedMessage>, ReadError> {
    let stored = match store.read(at) {
        Err(error) if error.damaged_at().is_some() => {
            error!(%error, "a message is damaged and is missing in its lite topic");
            None
        }
        stored => stored?,
    };
    Ok(stored.as_ref().and_then(ScannedMessage::of))
}

/// Reads the messages that one pop has taken.
#[derive(Default)]
pub(crate) struct LiteMessageReader {
    /// `None`: the message has expired, or lies in a gap of the archive.
    archived: HashMap<LogOffset, Option<StoredMessage>>,
}

impl LiteMessageReader {
    /// Fetches the messages at those places that are not local, until a response is full or a request fails.
    pub(crate) fn open(log: &Log, places: impl Iterator<Item = LogOffset>) -> LogRead<Self> {
        let mut reads = Vec::new();
        for at in places {
            if at < log.store.min_local()
                && let Ok(LogRead::Pending(read)) = log.message_at(at)
            {
                reads.push((at, read));
            }
        }
        if reads.is_empty() {
            return LogRead::Local(Self::default());
        }
        LogRead::pending(async move {
            let mut archived = HashMap::new();
            let mut bytes = 0;
            for (at, read) in reads {
                let Ok(stored) = read.await.inspect_err(|error| warn!(%at, %error, "a lite message cannot be fetched"))
                else {
                    break;
                };
                bytes += stored.as_ref().map_or(0, |stored| stored.size as usize);
                archived.insert(at, stored);
                if bytes >= MAX_POP_BYTES {
                    break;
                }
            }
            Ok(Self { archived })
        })
    }

    /// `None`: the message is lost for good. After an error, a later pop may succeed.
    pub(crate) fn read(&mut self, log: &Log, at: LogOffset) -> Result<Option<StoredMessage>, BrokerError> {
        if let Some(stored) = self.archived.remove(&at) {
            return Ok(stored);
        }
        match log.store.read(at) {
            Ok(Some(stored)) => Ok(Some(stored)),
            Ok(None) => Err(BrokerError::new(ErrorKind::Unavailable, "the message is no longer on the local disk")),
            Err(error) if error.damaged_at().is_some() => {
                error!(%error, "a message is damaged");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }
}
