//! The part of the store's interface that masters and slaves need.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::record::{MIN_RECORD_BYTES, RecordError, StoredMessage};

use crate::append::is_directory_name;
use crate::backend::Backend;
use crate::error::{DiskError, ReadError, ReplicaAppendError, TruncateError};
use crate::record_reader::{LogScanItem, MAX_QUEUE_OFFSET};
use crate::store::Store;

/// A topic, one of its queues, and the offset of that queue's next message.
pub type QueueEnd = (String, QueueId, QueueOffset);

impl Store {
    /// Says that the replicas have the log below `up_to`, which is the end of an append. Later messages stay hidden.
    /// A [`crate::StoreListener`] must not call it.
    pub fn set_committed(&self, up_to: LogOffset) {
        let core = &self.0.core;
        core.marks.set_committed(up_to);
        core.publish();
        core.marks.announce();
    }

    /// Removes records that were never visible. `at` is the start of a group.
    pub fn truncate_to(&self, at: LogOffset) -> Result<(), TruncateError> {
        self.0.core.truncate_to(at)
    }

    /// Takes bytes that a master's log has at `at`, which is the end of this log. An empty log may begin at any
    /// segment.
    ///
    /// Writes the whole groups of records at the front of `bytes`, within one segment, and returns their length. Call
    /// it again with the rest. After 0, more bytes are needed. The head of a blank of 8 MiB or more stands for all of
    /// it, so the length may exceed that of `bytes`.
    pub fn receive(&self, at: LogOffset, bytes: &Bytes) -> Result<usize, ReplicaAppendError> {
        let taken = self.0.core.receive(at, bytes)?;
        self.0.written();
        Ok(taken)
    }

    /// Turns a follower into a store that takes appends. `appended` is called after each of them, on its thread. A
    /// store does this once.
    pub fn begin_appends(&self, appended: impl Fn() + Send + Sync + 'static) {
        assert!(self.0.appended.set(Box::new(appended)).is_ok(), "a store begins to take appends once");
        self.0.core.is_follower.store(false, Ordering::Release);
    }

    /// Rejects appends from now on, and ends the waits for a commit.
    pub fn end_appends(&self) {
        self.0.core.is_follower.store(true, Ordering::Release);
        self.0.core.marks.announce();
    }

    /// Returns true if the store rejects appends.
    #[must_use]
    pub fn is_follower(&self) -> bool {
        self.0.core.is_follower.load(Ordering::Acquire)
    }

    /// Returns the written bytes of this range that lie in its first segment, with single wrong bytes corrected. They
    /// may end within a record. Fails if the log no longer has them.
    pub fn log_bytes(&self, range: Range<LogOffset>) -> Result<Bytes, ReadError> {
        let at = range.start;
        let segment_end = self.0.core.segments.base_of(at.0) + self.segment_bytes();
        match self.end().min(range.end).0.min(segment_end).saturating_sub(at.0) {
            0 => Ok(Bytes::new()),
            bytes => self.0.core.slice(at, bytes as usize),
        }
    }

    /// Returns a written range of one segment after comparing it with the log's checksums. Single wrong bytes are
    /// corrected, and wider damage is an error.
    pub fn verified_log_bytes(&self, range: Range<LogOffset>) -> Result<Bytes, ReadError> {
        let core = &self.0.core;
        let at = range.start;
        let need = range.end.0.saturating_sub(at.0) as usize;
        let found = core.segments.bytes(at.0, need)?.filter(|_| range.end <= self.end());
        let mut bytes = found.ok_or(ReadError::NotARecord { at, reason: RecordError::Short { have: 0, need } })?;
        match core.checksums.correct(at.0, &mut bytes)?.into_iter().next() {
            Some(mismatch) => Err(ReadError::Damaged { at: mismatch.at, mismatch }),
            None => Ok(bytes),
        }
    }

    /// Returns how many records directly behind this one belong to its group, by the store's rules.
    #[must_use]
    pub fn followers(&self, record: &StoredMessage) -> usize {
        self.0.core.rules.followers(record)
    }

    /// Returns the files of this store, for [`intact_log_bytes`](crate::intact_log_bytes).
    #[must_use]
    pub fn files(&self) -> &dyn Backend {
        &*self.0.core.segments.backend
    }

    /// Returns the CRC-32 of a range of the log.
    pub fn checksum_of(&self, range: Range<LogOffset>) -> Result<u32, ReadError> {
        let (mut at, mut sum) = (range.start, crc32fast::Hasher::new());
        while let bytes = self.log_bytes(at..range.end)?
            && !bytes.is_empty()
        {
            sum.update(&bytes);
            at = at.plus(bytes.len() as u64);
        }
        Ok(sum.finalize())
    }

    /// Returns false if appends will be rejected soon: queue files cannot be written, or the log is about to need a
    /// segment for which the disk has no room.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let core = &self.0.core;
        // A follower stops behind the blank of its last file.
        let is_at_limit = self.end() > self.min_local() && self.end().0 == core.segments.limit();
        let needs_segment = core.wants_spare() || is_at_limit && !core.segments.has_spare();
        let lacks_segment = needs_segment && !core.segments.has_room().unwrap_or(true);
        !lacks_segment && !core.has_write_error.load(Ordering::Relaxed)
    }

    /// Returns the bytes of the durable record at `at`, committed or not. `None`: no record begins there.
    pub fn durable_record(&self, at: LogOffset) -> Result<Option<Bytes>, ReadError> {
        if !(self.min_local()..self.durable()).contains(&at) {
            return Ok(None);
        }
        match self.0.core.step(at, self.durable())? {
            LogScanItem::Record(record) => self.0.core.slice(at, record.size as usize).map(Some),
            LogScanItem::Blank(_) | LogScanItem::Invalid(_) => Ok(None),
        }
    }

    /// Returns place and bytes of the last durable record. `None`: no record begins in the last 8 MiB.
    pub fn last_record(&self) -> Result<Option<(LogOffset, Bytes)>, ReadError> {
        let latest = LogOffset(self.durable().0.saturating_sub(MIN_RECORD_BYTES as u64));
        let Some(at) = self.0.core.start_of_record_with(latest)? else { return Ok(None) };
        Ok(self.durable_record(at)?.map(|record| (at, record)))
    }

    /// The offset of a queue's next message. It is beyond [`Store::queue_bounds`] while messages are not visible yet.
    #[must_use]
    pub fn queue_end(&self, topic: &str, queue_id: QueueId) -> QueueOffset {
        self.0.core.queues.get(topic, queue_id).map_or(QueueOffset::ZERO, |queue| queue.next())
    }

    /// Returns [`Store::queue_end`] for each queue of the topic that has ever had a message.
    #[must_use]
    pub fn queue_ends(&self, topic: &str) -> Vec<QueueEnd> {
        let queues = self.0.core.queues.for_topic(topic);
        let ends = queues.iter().map(|queue| (topic.to_owned(), queue.id, queue.next()));
        // A running append may still fail and return its offsets.
        self.0.core.appender.with_append_lock(|_| ends.filter(|(_, _, end)| *end > QueueOffset::ZERO).collect())
    }

    /// Moves empty queues forward to these ends, durably. A follower needs this for queues whose messages expired
    /// before its log begins. Queues that have messages, or that are further already, stay unchanged.
    pub fn continue_queues(&self, ends: &[QueueEnd]) -> Result<(), DiskError> {
        let core = &self.0.core;
        let mut has_changed = false;
        for (topic, queue_id, end) in ends.iter().filter(|(topic, id, end)| self.queue_end(topic, *id) < *end) {
            let topic = topic.as_str().into();
            if !is_directory_name(&topic) || end.0 > MAX_QUEUE_OFFSET {
                continue;
            }
            let queue = core.queues.get_or_create(&topic, *queue_id);
            core.appender.with_append_lock(|_| {
                if queue.next() >= *end || queue.bounds().0 < queue.next() {
                    return Ok(());
                }
                has_changed = true;
                core.queues.number_from(queue, *end)
            })?;
        }
        if has_changed { core.save_queues() } else { Ok(()) }
    }

    /// The highest queue of the topic that has a message at or behind `from`, or one that is not visible yet.
    pub fn last_used_queue(&self, topic: &str, from: LogOffset) -> Result<Option<QueueId>, DiskError> {
        for queue in self.0.core.queues.for_topic(topic).iter().rev().filter(|queue| queue.bounds().0 < queue.next()) {
            if queue.entry(QueueOffset(queue.next().0 - 1))?.is_none_or(|last| last.log_offset >= from) {
                return Ok(Some(queue.id));
            }
        }
        Ok(None)
    }

    /// Removes the topic's messages like [`Store::delete_topic`], if it has some and all of them lie below `end`.
    pub fn delete_topic_below(&self, topic: &str, end: LogOffset) -> Result<(), DiskError> {
        let is_used = |from| self.last_used_queue(topic, from).map(|queue| queue.is_some());
        self.0.core.delete_topic(topic, || Ok(is_used(LogOffset::ZERO)? && !is_used(end)?))
    }

    /// Removes the topic's messages that lie below `end`. If it has later ones, the caller repeats this after each
    /// start.
    pub fn forget_topic_below(&self, topic: &str, end: LogOffset) -> Result<(), DiskError> {
        self.delete_topic_below(topic, end)?;
        self.0.core.queues.for_topic(topic).iter().try_for_each(|queue| queue.forget_below(end))
    }
}
