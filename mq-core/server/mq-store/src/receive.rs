//! Takes the bytes of a master's log. It finds the whole groups of records in them, and checks that each record
//! continues its queue. The bytes are written as they came, so that both logs are equal.

use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::record::{MAGIC_BLANK, MAGIC_V1, MAGIC_V2, StoredMessage};

use crate::append::{UndispatchedMessage, has_entry, is_directory_name};
use crate::core::StoreCore;
use crate::error::{DiskError, ReplicaAppendError};
use crate::options::DispatchRules;
use crate::queue::{ConsumeQueue, QueueEntry, QueueTable};
use crate::record_reader::{HEAD_BYTES, LogByteSource, LogScanItem, step};
use crate::segments::LONG_BLANK_BYTES;
use crate::skipped_ranges::{self, SkippedRangeTally};

/// A record that came with its offsets.
pub(crate) enum ReplicatedRecord {
    Message(UndispatchedMessage),
    Skipped(Box<StoredMessage>),
}

impl ReplicatedRecord {
    /// Returns `None` for a record that concerns no queue.
    pub(crate) fn new(record: StoredMessage, queues: &QueueTable, rules: &dyn DispatchRules) -> Option<Self> {
        if skipped_ranges::is_skipped_range(&record) {
            return Some(Self::Skipped(Box::new(record)));
        }
        let StoredMessage { message, queue_offset: offset, log_offset, store_timestamp, size } = record;
        (has_entry(message.sys_flag) && is_directory_name(&message.topic)).then(|| {
            let entry = QueueEntry { log_offset, size, tags_code: rules.tags_code(&message, store_timestamp) };
            let queue = queues.get_or_create(&message.topic, message.queue_id);
            Self::Message(UndispatchedMessage { queue, offset, entry, store_timestamp })
        })
    }
}

/// The whole groups at the front of a [`LogChunk`].
struct WholeGroups {
    end: LogOffset,
    /// The end of the bytes to write. It lies before `end` if a long blank follows the groups.
    written_end: LogOffset,
    records: Vec<ReplicatedRecord>,
}

impl StoreCore {
    /// Writes the whole groups at the front of `bytes`, up to the end of their segment. Returns their length.
    pub(crate) fn receive(&self, at: LogOffset, bytes: &Bytes) -> Result<usize, ReplicaAppendError> {
        self.check_open()?;
        if at != self.marks.written() {
            self.begin_at(at)?;
        }
        let chunk = LogChunk { at, bytes, segment_bytes: self.segments.segment_bytes };
        let WholeGroups { end, written_end, records } = self.whole_groups(&chunk)?;
        let whole = &bytes[..(written_end.0 - at.0) as usize];
        if !whole.is_empty() {
            self.appender.receive(at..end, whole, records, &self.queues, |end| self.marks.set_written(end))?;
        }
        Ok((end.0 - at.0) as usize)
    }

    /// Leaves out a part of a group, because recovery would cut it, even an acknowledged one.
    fn whole_groups(&self, chunk: &LogChunk<'_>) -> Result<WholeGroups, ReplicaAppendError> {
        let mut records = Vec::new();
        let (mut at, mut missing) = (chunk.at, 0);
        let (mut end, mut count) = (at, 0);
        while chunk.has_all_of(at)? {
            match step(chunk, at, u64::MAX)? {
                LogScanItem::Record(record) => {
                    missing = if missing == 0 { self.rules.followers(&record) } else { missing - 1 };
                    at = at.plus(record.size.into());
                    records.extend(ReplicatedRecord::new(record, &self.queues, &*self.rules));
                }
                LogScanItem::Blank(next) => {
                    let written_end = if next.0 - at.0 >= LONG_BLANK_BYTES { at.plus(HEAD_BYTES) } else { next };
                    return Ok(WholeGroups { end: next, written_end, records });
                }
                LogScanItem::Invalid(error) => return Err(ReplicaAppendError::Record(error)),
            }
            if missing == 0 {
                (end, count) = (at, records.len());
            }
        }
        records.truncate(count);
        Ok(WholeGroups { end, written_end: end, records })
    }
}

/// Bytes of a log, which may end anywhere.
struct LogChunk<'b> {
    at: LogOffset,
    bytes: &'b Bytes,
    segment_bytes: u64,
}

impl LogChunk<'_> {
    /// Returns false if more bytes have to come before the record or blank at `at` can be read.
    fn has_all_of(&self, at: LogOffset) -> Result<bool, ReplicaAppendError> {
        let rest = &self.bytes[(at.0 - self.at.0) as usize..];
        let [size, magic, ..] = rest.as_chunks().0 else { return Ok(false) };
        let size = u64::from(u32::from_be_bytes(*size));
        let room = self.segment_bytes - at.0 % self.segment_bytes;
        let fits = match u32::from_be_bytes(*magic) {
            MAGIC_BLANK if size == room && size >= LONG_BLANK_BYTES => return Ok(true),
            MAGIC_BLANK => size == room,
            MAGIC_V1 | MAGIC_V2 => size + HEAD_BYTES <= room,
            _ => return Ok(true),
        };
        if !fits {
            return Err(ReplicaAppendError::SegmentBytes { at, segment_bytes: self.segment_bytes });
        }
        Ok(size <= rest.len() as u64)
    }
}

impl LogByteSource for LogChunk<'_> {
    fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    fn bytes(&self, at: u64, bytes: usize) -> Result<Option<Bytes>, DiskError> {
        let from = (at - self.at.0) as usize;
        Ok((from + bytes <= self.bytes.len()).then(|| self.bytes.slice(from..from + bytes)))
    }
}

/// Takes the queue offsets of all records, or of none. The caller holds the append lock.
pub(crate) fn assign(
    records: Vec<ReplicatedRecord>,
    queues: &QueueTable,
    skipped_ranges: &mut Option<SkippedRangeTally>,
) -> Result<Vec<UndispatchedMessage>, ReplicaAppendError> {
    let mut pending = Vec::with_capacity(records.len());
    for record in records {
        match record {
            ReplicatedRecord::Skipped(record) => {
                *skipped_ranges = Some(SkippedRangeTally::with(*skipped_ranges, &record))
            }
            ReplicatedRecord::Message(message) => {
                if message.offset != message.queue.next() {
                    let lost = close_gap(&message, queues, *skipped_ranges).inspect_err(|_| unassign(&pending))?;
                    pending.extend(lost);
                }
                message.queue.assign();
                pending.push(message);
            }
        }
    }
    Ok(pending)
}

pub(crate) fn unassign(pending: &[UndispatchedMessage]) {
    pending.iter().rev().for_each(|message| message.queue.unassign(message.offset));
}

/// Moves a queue on to the offset of `message`, if the messages in between have expired or were skipped at the master.
/// Returns the entries of the skipped ones.
fn close_gap(
    message: &UndispatchedMessage,
    queues: &QueueTable,
    skipped_ranges: Option<SkippedRangeTally>,
) -> Result<Vec<UndispatchedMessage>, ReplicaAppendError> {
    let &UndispatchedMessage { ref queue, offset, entry, store_timestamp } = message;
    let next = queue.next();
    match (offset.0.checked_sub(next.0), skipped_ranges) {
        (Some(_), _) if queue.bounds().0 == next => {
            queues.number_from(queue.clone(), offset)?;
            Ok(Vec::new())
        }
        (Some(gap), Some(lost)) if gap <= lost.max_messages() => {
            let lost = |_| UndispatchedMessage {
                queue: queue.clone(),
                offset: queue.assign(),
                entry: lost.entry,
                store_timestamp,
            };
            Ok((0..gap).map(lost).collect())
        }
        _ => Err(out_of_order(queue, entry.log_offset, offset)),
    }
}

fn out_of_order(queue: &Arc<ConsumeQueue>, at: LogOffset, stated: QueueOffset) -> ReplicaAppendError {
    ReplicaAppendError::QueueOffset { at, topic: queue.topic.clone(), queue_id: queue.id, stated, next: queue.next() }
}
