//! Appends messages to the log. It encodes them without a lock. Under the lock it assigns offsets, stamps the records
//! and writes once per segment.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytestring::ByteString;
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::record::{self, Message};
use mq_protocol::sys_flag;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::clock::{CLOCK_TOLERANCE, Clock};
use crate::error::{AppendError, DiskError, ReplicaAppendError};
use crate::options::{DispatchRules, StoreOptions};
use crate::queue::{ConsumeQueue, QueueEntry, QueueTable};
use crate::receive::{self, ReplicatedRecord};
use crate::record_reader::HEAD_BYTES;
use crate::segments::{LONG_BLANK_BYTES, Segments};
use crate::skipped_ranges::{self, SkippedRangeTally};

/// The place of a group in the log. `end` is the first byte behind it. The group is durable once the durable mark
/// reaches `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendedRecordOffsets {
    pub start: LogOffset,
    pub end: LogOffset,
    pub records: SmallVec<[(LogOffset, QueueOffset); 2]>,
    pub store_timestamp: UnixMillis,
}

/// A message that is in the log but not visible yet.
pub(crate) struct UndispatchedMessage {
    pub(crate) queue: Arc<ConsumeQueue>,
    pub(crate) offset: QueueOffset,
    pub(crate) entry: QueueEntry,
    pub(crate) store_timestamp: UnixMillis,
}

/// Where the first group of an append goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendPlace {
    End,
    /// A blank ends the current segment, unless that is empty.
    NextSegment,
}

/// What recovery found out for the next writes.
#[derive(Default)]
pub(crate) struct RecoveredAppendState {
    /// The messages that are not committed.
    pub(crate) pending: Vec<UndispatchedMessage>,
    pub(crate) skipped_ranges: Option<SkippedRangeTally>,
}

/// The end of the log. Its lock is the append lock.
pub(crate) struct Appender {
    segments: Arc<Segments>,
    rules: Arc<dyn DispatchRules>,
    clock: Arc<dyn Clock>,
    end: Mutex<AppendState>,
    /// Sorted by log offset: appends add to it under the append lock.
    pub(crate) pending: Mutex<VecDeque<UndispatchedMessage>>,
}

struct AppendState {
    at: u64,
    last_timestamp: UnixMillis,
    /// A failed write may have left bytes up to here. The next write zeros them first.
    dirty: u64,
    /// Skipped ranges of the master's log. They explain gaps in the queue offsets of received records.
    skipped_ranges: Option<SkippedRangeTally>,
}

impl Appender {
    pub(crate) fn new(
        segments: Arc<Segments>,
        options: &StoreOptions,
        clock: Arc<dyn Clock>,
        end: LogOffset,
        last_timestamp: UnixMillis,
        tail: RecoveredAppendState,
    ) -> Self {
        Self {
            segments,
            rules: options.rules.clone(),
            clock,
            end: Mutex::new(AppendState {
                at: end.0,
                last_timestamp,
                dirty: end.0,
                skipped_ranges: tail.skipped_ranges,
            }),
            pending: Mutex::new(tail.pending.into()),
        }
    }

    /// Writes all groups or none. Calls `written` with the new end while it holds the append lock.
    pub(crate) fn append<G: AsRef<[Message]>>(
        &self,
        groups: &[G],
        place: AppendPlace,
        queues: &QueueTable,
        written: impl FnOnce(LogOffset),
    ) -> Result<Vec<AppendedRecordOffsets>, AppendError> {
        let mut batch = self.encode(groups, queues)?;
        let mut end = self.end.lock();
        if batch.timestamp < end.last_timestamp {
            batch.restamp(timestamp_after(end.last_timestamp, self.now()), groups, &*self.rules);
        }
        self.clean(&mut end)?;
        let layout = self.lay_out(&batch, end.at, place);
        self.prepare(&layout)?;
        let appended = batch.assign(&layout);
        if let Err(error) = self.write(&batch.bytes, &layout) {
            batch.unassign();
            end.dirty = layout.end;
            return Err(error.into());
        }
        for (at, _) in layout.blanks.iter().filter(|(_, room)| u64::from(*room) >= LONG_BLANK_BYTES) {
            self.segments.release(at + HEAD_BYTES);
        }
        crate::failpoints::torn_group(&self.segments, end.at, layout.end, &appended);
        end.at = layout.end;
        end.dirty = layout.end;
        end.last_timestamp = batch.timestamp;
        self.pending.lock().extend(batch.pending());
        written(LogOffset(layout.end));
        Ok(appended)
    }

    fn encode<G: AsRef<[Message]>>(&self, groups: &[G], queues: &QueueTable) -> Result<EncodedBatch, AppendError> {
        let records = groups.iter().map(|group| group.as_ref().len()).sum();
        let bytes = groups.iter().flat_map(|group| group.as_ref()).map(Message::record_bytes).sum();
        let mut batch = EncodedBatch {
            bytes: Vec::with_capacity(bytes),
            records: Vec::with_capacity(records),
            groups: Vec::with_capacity(groups.len()),
            timestamp: self.clock.now(),
        };
        let mut last_queue: Option<Arc<ConsumeQueue>> = None;
        for (group, messages) in groups.iter().enumerate() {
            let first_byte = batch.bytes.len();
            let first_record = batch.records.len();
            assert!(!messages.as_ref().is_empty(), "a group has a record");
            for (record, message) in messages.as_ref().iter().enumerate() {
                let size = message.record_bytes();
                if !is_directory_name(&message.topic) {
                    return Err(AppendError::TopicName { group, topic: message.topic.to_string() });
                }
                let encoded = message.encode(&mut batch.bytes);
                encoded.map_err(|source| AppendError::Encode { group, record, source })?;
                let queue = has_entry(message.sys_flag).then(|| {
                    let known =
                        last_queue.take().filter(|last| last.id == message.queue_id && last.topic == message.topic);
                    known.unwrap_or_else(|| queues.get_or_create(&message.topic, message.queue_id))
                });
                last_queue.clone_from(&queue);
                let tags_code = self.rules.tags_code(message, batch.timestamp);
                let entry = QueueEntry { log_offset: LogOffset::ZERO, size: size as u32, tags_code };
                batch.records.push(BatchRecord { queue, offset: QueueOffset::ZERO, entry });
            }
            let bytes = (batch.bytes.len() - first_byte) as u64;
            let limit = self.segments.segment_bytes - HEAD_BYTES;
            if bytes > limit {
                return Err(AppendError::GroupTooLarge { group, bytes, limit });
            }
            batch.groups.push(RecordGroupRanges {
                bytes: first_byte..batch.bytes.len(),
                records: first_record..batch.records.len(),
            });
        }
        Ok(batch)
    }

    /// Zeros the bytes of a failed write, so that a crash cannot turn them into records.
    fn clean(&self, end: &mut AppendState) -> Result<(), DiskError> {
        if end.dirty > end.at {
            self.segments.zero(end.at, end.dirty)?;
            end.dirty = end.at;
        }
        Ok(())
    }

    /// Assigns each group to a segment. A group that does not fit together with a blank record goes whole into the next
    /// segment.
    fn lay_out(&self, batch: &EncodedBatch, end: u64, place: AppendPlace) -> BatchLayout {
        let mut layout = BatchLayout { runs: SmallVec::new(), blanks: SmallVec::new(), starts: Vec::new(), end };
        layout.starts.reserve(batch.groups.len());
        for group in &batch.groups {
            let room = self.segments.segment_bytes - layout.end % self.segments.segment_bytes;
            let ends_early =
                place == AppendPlace::NextSegment && layout.starts.is_empty() && room < self.segments.segment_bytes;
            let fits = !ends_early && group.bytes.len() as u64 + HEAD_BYTES <= room;
            if !fits {
                layout.blanks.push((layout.end, room as u32));
                layout.end += room;
            }
            match layout.runs.last_mut() {
                Some((_, run)) if fits => run.end = group.bytes.end,
                _ => layout.runs.push((layout.end, group.bytes.clone())),
            }
            layout.starts.push(layout.end);
            layout.end += group.bytes.len() as u64;
        }
        layout
    }

    /// Creates all segments before the first byte is written, so that a full disk rejects the whole batch.
    fn prepare(&self, layout: &BatchLayout) -> Result<(), DiskError> {
        layout.runs.iter().try_for_each(|(at, _)| self.segments.prepare(*at))
    }

    fn write(&self, bytes: &[u8], layout: &BatchLayout) -> Result<(), DiskError> {
        for (at, run) in &layout.runs {
            self.segments.write(*at, &bytes[run.clone()])?;
        }
        for (at, room) in &layout.blanks {
            let mut blank = [0; HEAD_BYTES as usize];
            blank[..4].copy_from_slice(&room.to_be_bytes());
            blank[4..].copy_from_slice(&record::MAGIC_BLANK.to_be_bytes());
            self.segments.write(*at, &blank)?;
        }
        Ok(())
    }

    /// Writes a range of another log, which lies in one segment and holds `records`. If it ends with a long blank,
    /// `bytes` end with that blank's head. Calls `written` like [`Self::append`].
    pub(crate) fn receive(
        &self,
        log: Range<LogOffset>,
        bytes: &[u8],
        records: Vec<ReplicatedRecord>,
        queues: &QueueTable,
        written: impl FnOnce(LogOffset),
    ) -> Result<(), ReplicaAppendError> {
        let at = log.start;
        let mut end = self.end.lock();
        if at.0 != end.at {
            return Err(ReplicaAppendError::Misplaced { at, end: LogOffset(end.at) });
        }
        self.clean(&mut end)?;
        self.segments.prepare(at.0)?;
        let pending = receive::assign(records, queues, &mut end.skipped_ranges)?;
        end.dirty = at.0 + bytes.len() as u64;
        if let Err(error) = self.segments.write(at.0, bytes) {
            receive::unassign(&pending);
            return Err(error.into());
        }
        if end.dirty < log.end.0 {
            self.segments.release(end.dirty);
            end.dirty = log.end.0;
        }
        end.at = end.dirty;
        // Store times go on from here if this store becomes the master's.
        end.last_timestamp = pending.iter().map(|pending| pending.store_timestamp).fold(end.last_timestamp, Ord::max);
        self.pending.lock().extend(pending);
        written(LogOffset(end.at));
        Ok(())
    }

    pub(crate) fn now(&self) -> UnixMillis {
        self.clock.now()
    }

    /// The number of messages that are not visible yet.
    pub(crate) fn waiting(&self) -> usize {
        self.pending.lock().len()
    }

    /// Writes zeros behind the end of the log and returns where they end.
    pub(crate) fn write_zeros(&self, range: Range<u64>) -> Result<u64, DiskError> {
        let end = self.end.lock();
        self.segments.write_zeros(range.start.max(end.at)..range.end)
    }

    /// Removes the invisible messages from `end` on. The caller holds the append lock.
    pub(crate) fn truncate_pending(&self, end: LogOffset) {
        let mut pending = self.pending.lock();
        while let Some(last) =
            pending.pop_back_if(|last| last.entry.log_offset >= end || skipped_ranges::is_entry(&last.entry))
        {
            last.queue.unassign(last.offset);
        }
    }

    /// Blocks appends while `work` runs on the end of the log. `work` may move the end back if it zeros the bytes
    /// behind it.
    pub(crate) fn with_append_lock<R>(&self, work: impl FnOnce(&mut u64) -> R) -> R {
        let mut end = self.end.lock();
        let before = end.at;
        let result = work(&mut end.at);
        if end.at < before {
            end.dirty = end.at;
        }
        result
    }
}

struct EncodedBatch {
    bytes: Vec<u8>,
    records: Vec<BatchRecord>,
    groups: Vec<RecordGroupRanges>,
    timestamp: UnixMillis,
}

struct RecordGroupRanges {
    bytes: Range<usize>,
    records: Range<usize>,
}

struct BatchRecord {
    queue: Option<Arc<ConsumeQueue>>,
    offset: QueueOffset,
    entry: QueueEntry,
}

struct BatchLayout {
    /// Log position and bytes of the batch, one pair per segment.
    runs: SmallVec<[(u64, Range<usize>); 1]>,
    blanks: SmallVec<[(u64, u32); 1]>,
    starts: Vec<u64>,
    end: u64,
}

impl EncodedBatch {
    fn restamp<G: AsRef<[Message]>>(&mut self, timestamp: UnixMillis, groups: &[G], rules: &dyn DispatchRules) {
        self.timestamp = timestamp;
        let messages = groups.iter().flat_map(|group| group.as_ref());
        for (record, message) in self.records.iter_mut().zip(messages) {
            record.entry.tags_code = rules.tags_code(message, timestamp);
        }
    }

    fn assign(&mut self, layout: &BatchLayout) -> Vec<AppendedRecordOffsets> {
        let mut appended = Vec::with_capacity(self.groups.len());
        for (group, start) in self.groups.iter().zip(&layout.starts) {
            let mut bytes = &mut self.bytes[group.bytes.clone()];
            let mut at = LogOffset(*start);
            let mut records = SmallVec::with_capacity(group.records.len());
            for placed in &mut self.records[group.records.clone()] {
                placed.entry.log_offset = at;
                placed.offset = placed.queue.as_ref().map_or(QueueOffset::ZERO, |queue| queue.assign());
                let (this, rest) = bytes.split_at_mut(placed.entry.size as usize);
                record::stamp(this, placed.offset, at, self.timestamp);
                bytes = rest;
                records.push((at, placed.offset));
                at = placed.entry.end();
            }
            appended.push(AppendedRecordOffsets {
                start: LogOffset(*start),
                end: at,
                records,
                store_timestamp: self.timestamp,
            });
        }
        appended
    }

    fn unassign(&self) {
        for placed in self.records.iter().rev() {
            if let Some(queue) = &placed.queue {
                queue.unassign(placed.offset);
            }
        }
    }

    fn pending(self) -> impl Iterator<Item = UndispatchedMessage> {
        let store_timestamp = self.timestamp;
        self.records.into_iter().filter_map(move |BatchRecord { queue, offset, entry }| {
            queue.map(|queue| UndispatchedMessage { queue, offset, entry, store_timestamp })
        })
    }
}

/// Returns the store time of a batch that was stamped before the `last` one in the log. Store times ascend, unless the
/// clock was set back. They follow it then, because delays, expiry and searches would otherwise keep its error.
fn timestamp_after(last: UnixMillis, now: UnixMillis) -> UnixMillis {
    if last <= now.plus(CLOCK_TOLERANCE) { last } else { now }
}

/// Prepared and rolled-back records have no queue entry. Brokers of version 5 never write them.
#[must_use]
pub fn has_entry(flags: i32) -> bool {
    matches!(sys_flag::transaction_bits(flags), sys_flag::TRANSACTION_NONE | sys_flag::TRANSACTION_COMMIT)
}

/// The topic names the directory of its queue files. The broker checks everything else about topic names.
pub(crate) fn is_directory_name(topic: &ByteString) -> bool {
    !topic.is_empty() && topic != "." && topic != ".." && !topic.contains(['/', '\0'])
}
