//! Steps through the records of the commit log. The caller decides which of them are visible.

use bytes::Bytes;
use mq_protocol::ids::LogOffset;
use mq_protocol::record::{self, RecordError, StoredMessage};
use mq_protocol::record_view::RecordView;

use crate::error::{DiskError, ReadError};
use crate::options::QUEUE_ENTRY_BYTES;
use crate::segments::Segments;

/// The highest queue offset whose entry can have a place in a queue file.
pub(crate) const MAX_QUEUE_OFFSET: u64 = i64::MAX as u64 / QUEUE_ENTRY_BYTES;
/// Size and magic.
pub(crate) const HEAD_BYTES: u64 = 8;

pub(crate) trait LogByteSource {
    fn segment_bytes(&self) -> u64;
    /// Reads bytes of one segment. `None` outside of the log or across a segment's end.
    fn bytes(&self, at: u64, bytes: usize) -> Result<Option<Bytes>, DiskError>;
}

impl LogByteSource for Segments {
    fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }
    fn bytes(&self, at: u64, bytes: usize) -> Result<Option<Bytes>, DiskError> {
        self.bytes(at, bytes)
    }
}

pub(crate) enum LogScanItem {
    Record(StoredMessage),
    /// The rest of the segment is a blank. The log continues at this offset.
    Blank(LogOffset),
    /// There is no record here. The error says why.
    Invalid(ReadError),
}

/// Reads the record at `at`. `limit` is the end of the readable log.
pub(crate) fn step(log: &impl LogByteSource, at: LogOffset, limit: u64) -> Result<LogScanItem, DiskError> {
    let not_a_record = |reason| Ok(LogScanItem::Invalid(ReadError::NotARecord { at, reason }));
    // A damaged file may name any offset.
    let segment_end = (at.0 / log.segment_bytes() + 1).saturating_mul(log.segment_bytes());
    let room = segment_end.min(limit).saturating_sub(at.0);
    let short = |need| RecordError::Short { have: room as usize, need };
    if room < HEAD_BYTES {
        return not_a_record(short(HEAD_BYTES as usize));
    }
    let Some(head) = log.bytes(at.0, HEAD_BYTES as usize)? else {
        return not_a_record(short(HEAD_BYTES as usize));
    };
    let word = |from: usize| u32::from_be_bytes([head[from], head[from + 1], head[from + 2], head[from + 3]]);
    let size = u64::from(word(0));
    let magic = word(4);
    if magic == record::MAGIC_BLANK && size == segment_end - at.0 {
        return Ok(LogScanItem::Blank(LogOffset(segment_end)));
    }
    if magic != record::MAGIC_V1 && magic != record::MAGIC_V2 {
        return not_a_record(RecordError::Magic(magic));
    }
    if size > room {
        return not_a_record(short(size as usize));
    }
    let Some(bytes) = log.bytes(at.0, size as usize)? else { return not_a_record(short(size as usize)) };
    Ok(match StoredMessage::decode(&bytes) {
        Err(reason) => LogScanItem::Invalid(ReadError::NotARecord { at, reason }),
        Ok(message) if message.log_offset != at => {
            LogScanItem::Invalid(ReadError::Misplaced { at, stated: message.log_offset })
        }
        Ok(message) if message.queue_offset.0 > MAX_QUEUE_OFFSET => {
            LogScanItem::Invalid(ReadError::QueueOffset { at, stated: message.queue_offset })
        }
        Ok(message) => LogScanItem::Record(message),
    })
}

/// Returns where the next record starts if this one is not `wanted`, without reading its body. `None` if it is wanted,
/// or may not be a record.
pub(crate) fn skip_unwanted(
    log: &impl LogByteSource,
    at: LogOffset,
    limit: u64,
    wanted: impl Fn(&RecordView<'_>) -> bool,
) -> Option<LogOffset> {
    let head = log.bytes(at.0, HEAD_BYTES as usize).ok()??;
    let size = u32::from_be_bytes(*head.first_chunk()?);
    let next = at.plus(u64::from(size));
    let bytes = log.bytes(at.0, size as usize).ok()?.filter(|_| next.0 <= limit)?;
    let view = RecordView::read(&bytes).ok()?;
    (view.log_offset == at && !wanted(&view)).then_some(next)
}

/// The unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// Returns true if a sector of this record never reached the disk. For records that may not have been synced: unwritten
/// space is zeros, and the record's own checksum only covers the body.
pub(crate) fn has_unwritten_sector(log: &impl LogByteSource, record: &StoredMessage) -> Result<bool, DiskError> {
    let at = record.log_offset.0;
    let size = record.size as usize;
    let Some(bytes) = log.bytes(at, size)? else { return Ok(true) };
    // A sector may legitimately be zeros if it only holds the end of a record without properties, which is their
    // length.
    let significant = if record.message.properties.is_empty() { size - 2 } else { size };
    let first = (SECTOR_BYTES - at % log.segment_bytes() % SECTOR_BYTES) as usize;
    let message = &record.message;
    let topic_length_bytes = if message.topic.len() > record::V1_TOPIC_LIMIT { 2 } else { 1 };
    let body_end = size - 2 - message.properties.len() - message.topic.len() - topic_length_bytes;
    // The high byte of a wide topic length is zero, so it does not reveal an unwritten sector.
    let body = body_end - message.body.len()..body_end + topic_length_bytes - 1;
    // A sector with only the high bytes of the size may be zeros too.
    let mut start = if first < 4 { first } else { 0 };
    let mut end = if first < 4 { first + SECTOR_BYTES as usize } else { first };
    while start < significant {
        let sector = start..end.min(significant);
        let inside_body = body.start <= sector.start && sector.end <= body.end;
        if !inside_body && bytes[sector].iter().all(|byte| *byte == 0) {
            return Ok(true);
        }
        (start, end) = (end, end + SECTOR_BYTES as usize);
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct EmptyLog;

    impl LogByteSource for EmptyLog {
        fn segment_bytes(&self) -> u64 {
            4096
        }
        fn bytes(&self, _: u64, _: usize) -> Result<Option<Bytes>, DiskError> {
            Ok(None)
        }
    }

    #[test]
    fn highest_offsets_are_no_records() {
        for at in [u64::MAX - 4096, u64::MAX - 100, u64::MAX] {
            assert!(matches!(step(&EmptyLog, LogOffset(at), u64::MAX), Ok(LogScanItem::Invalid(_))), "{at}");
        }
    }
}
