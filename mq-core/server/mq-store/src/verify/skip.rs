//! Skips damage of the log that cannot be corrected, so that the rest of the log can be read.

use std::ops::Range;
use std::sync::Arc;

use bytes::BufMut;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::MAGIC_BLANK;

use super::log::LogFiles;
use crate::backend::{self, Backend, FileAllocationMode};
use crate::checkpoint::LastShutdownState;
use crate::checksums::{ChecksumFile, StoredChecksum};
use crate::error::{DiskError, IoResultPathExt};
use crate::record_reader::{HEAD_BYTES, LogByteSource, LogScanItem, step};
use crate::segments::{self, path_of};
use crate::skipped_ranges;

/// The longest record that replaces a damaged part. A reader loads each of them whole.
const MAX_RECORD_BYTES: u64 = 4 << 20;

/// Skips every record that cannot be read or has bytes in a range with a wrong checksum: such a record could mislead
/// a start about its queue. Returns the skipped ranges of the log.
pub(super) fn skip_damaged(
    backend: &Arc<dyn Backend>,
    log: &LogFiles,
    last_run: &LastShutdownState,
) -> Result<Vec<Range<u64>>, DiskError> {
    let wrong = if last_run.marks.is_some() { wrong_ranges(&**backend, log)? } else { Vec::new() };
    let durable = last_run.marks.map(|(durable, _)| durable);
    let mut lost: Vec<Range<u64>> = Vec::new();
    let mut at = log.min();
    let mut time = UnixMillis(0);
    while durable.is_none_or(|durable| at < durable) {
        match step(log, at, u64::MAX)? {
            LogScanItem::Blank(next) => at = next,
            LogScanItem::Record(record) => {
                let end = at.plus(u64::from(record.size));
                if wrong.iter().any(|range| touch(range, &(at.0..end.0))) {
                    lost.push(at.0..end.0);
                }
                time = time.max(record.store_timestamp);
                at = end;
            }
            LogScanItem::Invalid(_) => {
                let next = log.next_record(at.0 + 1)?.or(durable.map(|durable| durable.0));
                let Some(next) = next.filter(|next| *next > at.0) else { break };
                lost.extend(by_segment(at.0..next, log.segment_bytes()));
                at = LogOffset(next);
            }
        }
    }
    for part in &lost {
        replace(&**backend, log, part, time)?;
    }
    update_checksums(&**backend, log, &[&lost[..], &wrong].concat())?;
    Ok(lost)
}

fn touch(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}

fn by_segment(log: Range<u64>, segment_bytes: u64) -> impl Iterator<Item = Range<u64>> {
    let mut at = log.start;
    std::iter::from_fn(move || {
        let part = at..log.end.min((at / segment_bytes + 1) * segment_bytes);
        at = part.end;
        (!part.is_empty()).then_some(part)
    })
}

/// The ranges whose checksums do not match, each within one segment.
fn wrong_ranges(backend: &dyn Backend, log: &LogFiles) -> Result<Vec<Range<u64>>, DiskError> {
    let mut wrong = Vec::new();
    for base in backend::list_bases(backend, segments::DIRECTORY).at_path(backend, segments::DIRECTORY)? {
        let path = ChecksumFile::path(base);
        let Some(sums) = ChecksumFile::open(backend, base, log.segment_bytes()).at_path(backend, &path)? else {
            continue;
        };
        for (at, known) in sums.read(base..sums.end()).at_path(backend, &path)? {
            if let StoredChecksum::Sum { covered, crc } = known
                && log.bytes(at, covered as usize)?.is_none_or(|bytes| crc32fast::hash(&bytes) != crc)
            {
                wrong.push(at..at + u64::from(covered));
            }
        }
    }
    Ok(wrong)
}

/// Replaces a part of one segment by records. At the segment's end they leave the room that every segment has there.
fn replace(backend: &dyn Backend, log: &LogFiles, part: &Range<u64>, time: UnixMillis) -> Result<(), DiskError> {
    let segment_bytes = log.segment_bytes();
    let path = path_of(part.start - part.start % segment_bytes);
    let file = backend.open(&path).at_path(backend, &path)?;
    let ends_segment = part.end.is_multiple_of(segment_bytes);
    let end = if ends_segment { part.end - HEAD_BYTES } else { part.end };
    let mut at = part.start;
    while at < end {
        let left = end - at;
        // The last piece must not be too small for a record.
        let bytes = if left >= 2 * MAX_RECORD_BYTES { MAX_RECORD_BYTES } else { left };
        if bytes < skipped_ranges::MIN_BYTES as u64 {
            break;
        }
        let Some(damaged) = log.bytes(at, bytes as usize)? else { return Ok(()) };
        let record = skipped_ranges::record_for(&damaged, LogOffset(at), time);
        file.write_at(at % segment_bytes, &record).at_path(backend, &path)?;
        at += bytes;
    }
    if ends_segment {
        let mut blank = Vec::with_capacity(HEAD_BYTES as usize);
        blank.put_u32((part.end - at) as u32);
        blank.put_u32(MAGIC_BLANK);
        file.write_at(at % segment_bytes, &blank).at_path(backend, &path)?;
    }
    file.sync().at_path(backend, &path)
}

/// Computes the checksums of all changed or damaged ranges again.
fn update_checksums(backend: &dyn Backend, log: &LogFiles, parts: &[Range<u64>]) -> Result<(), DiskError> {
    for base in backend::list_bases(backend, segments::DIRECTORY).at_path(backend, segments::DIRECTORY)? {
        let path = ChecksumFile::path(base);
        let Some(sums) = ChecksumFile::open(backend, base, log.segment_bytes()).at_path(backend, &path)? else {
            continue;
        };
        for (at, known) in sums.read(base..sums.end()).at_path(backend, &path)? {
            if let StoredChecksum::Sum { covered, .. } = known
                && parts.iter().any(|part| touch(part, &(at..at + u64::from(covered))))
                && let Some(bytes) = log.bytes(at, covered as usize)?
            {
                let entry = StoredChecksum::encode(covered, crc32fast::hash(&bytes), at);
                sums.write(at, &entry).at_path(backend, &path)?;
            }
        }
    }
    Ok(())
}

/// Restores the length of missing or truncated files of the log. The lost bytes become zeros, which are no record.
pub(super) fn complete_files(backend: &dyn Backend, segment_bytes: u64) -> Result<(), DiskError> {
    let bases = backend::list_bases(backend, segments::DIRECTORY).at_path(backend, segments::DIRECTORY)?;
    let (Some(first), Some(last)) = (bases.first(), bases.last()) else { return Ok(()) };
    for base in (*first..=*last).step_by(segment_bytes as usize) {
        let path = path_of(base);
        if bases.contains(&base) {
            let file = backend.open(&path).at_path(backend, &path)?;
            if file.bytes().at_path(backend, &path)? != segment_bytes {
                file.resize(segment_bytes, FileAllocationMode::Reserved).at_path(backend, &path)?;
            }
        } else {
            backend.create(&path, segment_bytes, FileAllocationMode::Reserved).at_path(backend, &path)?;
        }
    }
    Ok(())
}
