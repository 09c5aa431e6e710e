//! Carries needed messages forward: appends them again in packs, so that their file or archived part can be deleted.
//! `pins.rs` decides when that pays for a file, and `archive_expiry.rs` for a part.

use std::ops::Range;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_store::{PullLimits, PullStatus, ReadError, Store};

use crate::broker::Broker;
use crate::broker::needed::NeededMessages;
use crate::control::{PackingError, QueueRecords, split_records};
use crate::offset_range;

/// Records are appended again only if that frees this many times their size. So they cannot keep the log growing.
pub(super) const MIN_FREED_PER_COPIED_BYTE: u64 = 4;
/// About how much a pack and its line in a list take beside their records.
pub(super) const PACK_OVERHEAD_BYTES: u64 = 320;
/// So many bytes are read, appended and committed at a time, so that sends and replicas keep up.
pub(super) const BATCH_BYTES: usize = 1 << 20;
const BATCH_MESSAGES: u64 = 1024;
/// The size of local messages is estimated from so many in all, and from at most [`MAX_RANGE_SAMPLES`] of a range.
const SIZE_SAMPLES: u64 = 4096;
const MAX_RANGE_SAMPLES: u64 = 64;
/// How long a round waits for the commit of records that were appended again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum CarryError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Packing(#[from] PackingError),
    #[error("the copies were not committed within {COMMIT_TIMEOUT:?}")]
    NotCommitted,
}

/// Needed messages of a queue whose newest copies follow each other, in the queue itself or in one pack.
struct NeededRange {
    topic: ByteString,
    queue: QueueId,
    offsets: Range<QueueOffset>,
    /// The place of the first one in the log.
    at: LogOffset,
    /// `None`: they were not carried yet.
    packed_bytes: Option<u64>,
}

/// Returns the needed messages that would be lost with the files below `end`, ascending in each queue.
fn ranges_below(broker: &Broker, needed: &NeededMessages, end: LogOffset) -> Result<Vec<NeededRange>, ReadError> {
    let log = &broker.log;
    log.carried.catch_up()?;
    let mut found = Vec::new();
    for (topic, queue, all) in needed.queues() {
        let Some(first) = all.first() else { continue };
        // The archive serves the messages of a deleted file, but not its packs.
        let local = match log.archive {
            None => local_offsets(&log.store, topic, queue, first.start, end)?,
            Some(_) => Range::default(),
        };
        let first_found = found.len();
        let mut add = |offsets, at, packed_bytes| {
            found.push(NeededRange { topic: topic.clone(), queue, offsets, at, packed_bytes })
        };
        let packed = all.iter().flat_map(|offsets| log.carried.ranges(topic, queue, offsets.clone()));
        for (offsets, pack) in packed.filter(|(_, pack)| pack.at < end) {
            let bytes = pack.bytes_of(offset_range::length(&offsets));
            add(offsets, pack.at, Some(bytes));
        }
        for offsets in log.carried.uncarried(topic, queue, all, local) {
            let at = log.store.log_offset(topic, queue, offsets.start)?.unwrap_or_default();
            add(offsets, at.max(log.store.min_local()), None);
        }
        found[first_found..].sort_by_key(|range| range.offsets.start);
    }
    Ok(found)
}

/// Returns a queue's offsets from `from` on that are in the store's files below `end`.
fn local_offsets(
    store: &Store,
    topic: &str,
    queue: QueueId,
    from: QueueOffset,
    end: LogOffset,
) -> Result<Range<QueueOffset>, ReadError> {
    let from = from.max(store.queue_bounds(topic, queue).min);
    let below_end = store.count_below(topic, queue, from, end)?;
    // A queue keeps the entries of deleted files until the sweep.
    let deleted = if below_end == 0 { 0 } else { store.count_below(topic, queue, from, store.min_local())? };
    Ok(from.plus(deleted)..from.plus(below_end))
}

/// Returns where the first needed message below `end` lies.
pub(super) fn first_below(
    broker: &Broker,
    needed: &NeededMessages,
    end: LogOffset,
) -> Result<Option<LogOffset>, ReadError> {
    Ok(ranges_below(broker, needed, end)?.iter().map(|range| range.at).min())
}

/// Returns about how many bytes [`carry_below`] would append. It may stop counting above `limit`.
pub(super) fn bytes_below(
    broker: &Broker,
    needed: &NeededMessages,
    end: LogOffset,
    limit: u64,
) -> Result<u64, ReadError> {
    let ranges = ranges_below(broker, needed, end)?;
    let samples = (SIZE_SAMPLES / ranges.len().max(1) as u64).clamp(1, MAX_RANGE_SAMPLES);
    let mut bytes = 0;
    for range in &ranges {
        if bytes > limit {
            break;
        }
        bytes += PACK_OVERHEAD_BYTES;
        bytes += range.packed_bytes.map_or_else(|| local_bytes(&broker.log.store, range, samples), Ok)?;
    }
    Ok(bytes)
}

fn local_bytes(store: &Store, range: &NeededRange, samples: u64) -> Result<u64, ReadError> {
    let count = offset_range::length(&range.offsets);
    let samples = samples.min(count);
    let mut sampled = 0;
    for sample in 0..samples {
        let entry = store.entry(&range.topic, range.queue, range.offsets.start.plus(count * sample / samples))?;
        sampled += entry.map_or(0, |entry| u64::from(entry.size));
    }
    Ok(sampled * count / samples)
}

/// Carries the needed messages of the files in `log`, oldest file first. It stops once it has appended as much as a
/// file holds, so that a round ends soon and the deletions make room. Returns the end of the freed files.
pub(super) fn carry_below(
    broker: &Broker,
    needed: &NeededMessages,
    log: Range<LogOffset>,
) -> Result<LogOffset, CarryError> {
    let file_bytes = broker.log.store.segment_bytes();
    let began_at = broker.log.store.end();
    let mut end = log.start;
    while end < log.end && broker.log.store.end() < began_at.plus(file_bytes) {
        end = end.plus(file_bytes);
        let mut batch = Vec::new();
        for range in ranges_below(broker, needed, end)? {
            let mut from = range.offsets.start;
            while from < range.offsets.end
                && let Some(records) = read(broker, &range, from)?
            {
                from = records.offsets.end;
                batch.push(records);
                if is_full(&batch) {
                    append(broker, &std::mem::take(&mut batch))?;
                }
            }
        }
        append(broker, &batch)?;
    }
    Ok(end)
}

/// Reads the next records of a range. `None`: its topic was deleted meanwhile.
fn read(broker: &Broker, range: &NeededRange, from: QueueOffset) -> Result<Option<QueueRecords>, ReadError> {
    let NeededRange { topic, queue, offsets, at, packed_bytes } = range;
    let log = &broker.log;
    let (records, end) = if packed_bytes.is_some() {
        (log.carried.read(topic, *queue, from..offsets.end)?, offsets.end)
    } else {
        let limits = PullLimits { messages: (offsets.end.0 - from.0).min(BATCH_MESSAGES) as usize, bytes: BATCH_BYTES };
        let mut pulled = log.store.pull(topic, *queue, from, limits, &|_| true)?;
        if pulled.status == PullStatus::OffsetTooSmall || pulled.next <= from {
            return Ok(None);
        }
        log.store.check(&mut pulled)?;
        let mut records = Vec::new();
        for slice in pulled.slices {
            records.extend(split_records(slice).map_err(|reason| ReadError::NotARecord { at: *at, reason })?);
        }
        (records, pulled.next)
    };
    let records = records.into_iter().map(|record| record.bytes).collect();
    Ok(Some(QueueRecords { topic: topic.clone(), queue: *queue, offsets: from..end, records }))
}

pub(super) fn is_full(batch: &[QueueRecords]) -> bool {
    batch.len() as u64 >= BATCH_MESSAGES
        || batch.iter().flat_map(|range| &range.records).map(|record| record.len()).sum::<usize>() >= BATCH_BYTES
}

/// Appends records in packs. They are served from there when this returns.
pub(super) fn append(broker: &Broker, batch: &[QueueRecords]) -> Result<(), CarryError> {
    let log = &broker.log;
    if batch.is_empty() {
        return Ok(());
    }
    log.carried.append(batch, log.store_host, broker.clock.now())?;
    if !commit_log(&log.store) {
        return Err(CarryError::NotCommitted);
    }
    Ok(log.carried.catch_up()?)
}

/// Returns true once all records so far are durable and committed.
pub(super) fn commit_log(store: &Store) -> bool {
    let end = store.end();
    store.flush().is_ok() && store.wait_for_high_watermark(end, COMMIT_TIMEOUT).is_ok()
}
