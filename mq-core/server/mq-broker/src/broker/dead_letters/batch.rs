//! Reads a limited batch of decoded messages from ranges of a queue, wherever the reader finds them.

use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::record::{self, StoredMessage};
use mq_store::{PullLimits, PulledRecords};
use tokio::runtime::Handle;

use crate::broker::{Broker, Log, QueueRead, QueueReader};
use crate::error::{BrokerError, ErrorKind};

/// A batch ends once it has this many bytes. A single message may exceed it.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// One wait suffices, unless the message moves meanwhile.
const MAX_WAITS: usize = 4;

pub(crate) struct RangeRead {
    pub(crate) topic: String,
    pub(crate) queue: QueueId,
    /// In their order, and within the queue's bounds.
    pub(crate) ranges: Vec<Range<QueueOffset>>,
    pub(crate) max_messages: usize,
}

pub(crate) struct MessageBatch {
    pub(crate) messages: Vec<StoredMessage>,
    /// Where the next read continues. `None`: all ranges are read.
    pub(crate) next: Option<QueueOffset>,
}

impl RangeRead {
    pub(crate) fn span(topic: &str, queue: QueueId, range: Range<QueueOffset>, max_messages: usize) -> Self {
        Self { topic: topic.to_owned(), queue, ranges: vec![range], max_messages }
    }

    /// Like [`Self::run`], for a few messages. It reads them in place if they are in memory.
    pub(crate) async fn run_short(self, broker: &Arc<Broker>) -> Result<MessageBatch, BrokerError> {
        let log = &broker.log;
        if self
            .ranges
            .first()
            .is_some_and(|first| log.is_in_memory(&self.topic, self.queue, first.start, self.max_messages))
            && let Some(batch) = self.attempt(log, &mut QueueReader::default())?
        {
            return Ok(batch);
        }
        self.run(broker).await
    }

    /// Reads on the blocking pool. No thread waits for a pending read.
    pub(crate) async fn run(self, broker: &Arc<Broker>) -> Result<MessageBatch, BrokerError> {
        let read = Arc::new(self);
        let mut reader = QueueReader::default();
        for _ in 0..MAX_WAITS {
            let shared = read.clone();
            let (batch, used) = broker
                .run_blocking(move |broker| {
                    let batch = shared.attempt(&broker.log, &mut reader);
                    (batch, reader)
                })
                .await;
            if let Some(batch) = batch? {
                return Ok(batch);
            }
            reader = used.wait().await?;
        }
        Err(read.still_pending())
    }

    /// Reads for a caller on the blocking pool that cannot continue later. Its thread waits for a pending read.
    pub(crate) fn run_in_place(&self, log: &Log, mut reader: QueueReader) -> Result<MessageBatch, BrokerError> {
        for _ in 0..MAX_WAITS {
            if let Some(batch) = self.attempt(log, &mut reader)? {
                return Ok(batch);
            }
            reader = Handle::current().block_on(reader.wait())?;
        }
        Err(self.still_pending())
    }

    /// `None`: the first message is pending. A later one that is pending or unreadable ends the batch.
    fn attempt(&self, log: &Log, reader: &mut QueueReader) -> Result<Option<MessageBatch>, BrokerError> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut has_advanced = false;
        let mut max_per_pull = self.max_messages;
        for range in &self.ranges {
            let mut from = range.start;
            while from < range.end {
                if messages.len() >= self.max_messages || bytes >= MAX_BATCH_BYTES {
                    return Ok(Some(MessageBatch { messages, next: Some(from) }));
                }
                let in_range = usize::try_from(range.end.0 - from.0).unwrap_or(usize::MAX);
                let room = self.max_messages - messages.len();
                let limits =
                    PullLimits { messages: in_range.min(room).min(max_per_pull), bytes: MAX_BATCH_BYTES - bytes };
                let (pulled, decoded) = match self.pull(log, reader, from, limits) {
                    Ok(Some((pulled, decoded))) if pulled.next > from => (pulled, decoded),
                    Ok(None) if !has_advanced => return Ok(None),
                    // One damaged message fails a whole pull, so single ones have to find it.
                    Err(error) if error.kind() == ErrorKind::Internal && limits.messages > 1 => {
                        max_per_pull = 1;
                        continue;
                    }
                    Err(error) if !has_advanced => return Err(error),
                    _ => return Ok(Some(MessageBatch { messages, next: Some(from) })),
                };
                messages.extend(decoded.into_iter().filter(|stored| stored.queue_offset < range.end));
                bytes += pulled.bytes;
                from = pulled.next;
                has_advanced = true;
            }
        }
        Ok(Some(MessageBatch { messages, next: None }))
    }

    fn pull(
        &self,
        log: &Log,
        reader: &mut QueueReader,
        from: QueueOffset,
        limits: PullLimits,
    ) -> Result<Option<(PulledRecords, Vec<StoredMessage>)>, BrokerError> {
        let (topic, queue) = (self.topic.as_str(), self.queue);
        let read = QueueRead { topic, queue, from, limits, selector: None, conflict: None, hook: None };
        let located = |error: BrokerError| {
            BrokerError::new(error.kind(), format!("queue {queue} of {topic} cannot be read at offset {from}: {error}"))
        };
        let Some(pulled) = reader.read(log, read).map_err(located)? else { return Ok(None) };
        let mut decoded = Vec::with_capacity(pulled.messages);
        for slice in &pulled.slices {
            decoded.extend(record::decode_all(slice).map_err(BrokerError::damaged).map_err(located)?);
        }
        Ok(Some((pulled, decoded)))
    }

    fn still_pending(&self) -> BrokerError {
        let Self { topic, queue, .. } = self;
        BrokerError::new(ErrorKind::Unavailable, format!("queue {queue} of {topic} cannot be read yet; try again"))
    }
}
