//! Fetches consecutive records of a queue from a pack or the archive, and selects messages from them as the store would.

use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::{self, name};
use mq_protocol::record::StoredMessage;
use mq_protocol::{java, record};
use mq_store::{FilterDecision, PullFilter, PullLimits, PullStatus, PulledRecords, QueueBounds};
use mq_tier::{ArchivedRecord, TierError};

use super::log_read::ArchiveRead;
use crate::broker::Log;
use crate::control::{CarriedMessages, CarriedRecord};
use crate::error::BrokerError;
use crate::offset_range::ALL_OFFSETS;

/// Limit of the archived records that one pull examines, as for local ones.
const MAX_SCANNED_RECORDS: usize = 800;

impl Log {
    /// Fetches carried or archived records of a queue from `from` on.
    pub(crate) fn fetch(&self, topic: &str, queue: QueueId, from: QueueOffset) -> ArchiveRead<FetchedRecords> {
        self.seek_and_fetch(topic, queue, std::future::ready(Ok(from)))
    }

    /// Like [`Log::fetch`], from an offset that has to be searched first.
    pub(super) fn seek_and_fetch(
        &self,
        topic: &str,
        queue: QueueId,
        from: impl Future<Output = Result<QueueOffset, BrokerError>> + Send + 'static,
    ) -> ArchiveRead<FetchedRecords> {
        let local_min = self.store.queue_bounds(topic, queue).min;
        let archive = self.archive_of(topic).cloned();
        let carried = self.carried.clone();
        let topic = topic.to_owned();
        Box::pin(async move {
            let from = from.await?;
            let mut records = Vec::new();
            if let Some(archive) = archive
                && carried.first_range(&topic, queue, from..from.plus(1)).is_none()
            {
                records = archive.read_queue(&topic, queue, from).await?;
            }
            // The packs come last, because a part may have been carried and deleted during the request.
            let next_local = if from < local_min { local_min } else { ALL_OFFSETS.end };
            let before = from..records.first().map_or(next_local, |first| first.queue_offset);
            let packed = read_carried(carried, topic, queue, before).await?;
            if !packed.is_empty() {
                records = packed;
            }
            Ok::<_, BrokerError>(FetchedRecords { from, local_min, records })
        })
    }

    /// Like [`Log::fetch`], but continues behind a missing or damaged object.
    pub(super) async fn fetch_past_damage(
        &self,
        topic: &str,
        queue: QueueId,
        from: QueueOffset,
    ) -> Result<FetchedRecords, BrokerError> {
        let local_min = self.store.queue_bounds(topic, queue).min;
        let Some(archive) = self.archive_of(topic) else { return self.fetch(topic, queue, from).await };
        // The steps double until a read succeeds. Then a binary search finds the first readable offset.
        let mut unknown = from.0..local_min.0.max(from.0 + 1);
        let mut records = Vec::new();
        let mut damage = None;
        while !unknown.is_empty() {
            let probe = (2 * unknown.start - from.0).min(unknown.start.midpoint(unknown.end));
            match Box::pin(archive.read_queue(topic, queue, QueueOffset(probe))).await {
                Ok(read) => {
                    records = read;
                    unknown.end = probe;
                }
                Err(error @ (TierError::Missing { .. } | TierError::Damaged { .. })) => {
                    // An archive that cannot be listed fails every read with its error.
                    archive.queue_bounds(topic, queue)?;
                    damage = Some(error);
                    unknown.start = probe + 1;
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(error) = damage {
            tracing::error!(topic, %queue, %from, to = unknown.end, %error, "archived messages are skipped");
        }
        Ok(FetchedRecords { from, local_min, records })
    }
}

/// Reads the first carried records in a range of offsets, on a thread that may wait for the disk.
pub(super) async fn read_carried(
    carried: Arc<CarriedMessages>,
    topic: String,
    queue: QueueId,
    within: Range<QueueOffset>,
) -> Result<Vec<ArchivedRecord>, BrokerError> {
    if carried.first_range(&topic, queue, within.clone()).is_none() {
        return Ok(Vec::new());
    }
    let records = mq_process::run_blocking(move || carried.read(&topic, queue, within)).await?;
    let fetched = |CarriedRecord { queue_offset, log_offset, store_timestamp, bytes }| ArchivedRecord {
        queue_offset,
        log_offset,
        store_timestamp,
        bytes,
    };
    Ok(records.into_iter().map(fetched).collect())
}

/// Consecutive records of a queue that were fetched from a pack or the archive.
pub(crate) struct FetchedRecords {
    /// The offset that was asked for. Nothing is stored between it and the first record.
    from: QueueOffset,
    /// The queue's first local offset before the fetch. Readers continue there after a gap at the archive's end.
    local_min: QueueOffset,
    records: Vec<ArchivedRecord>,
}

impl FetchedRecords {
    pub(crate) fn first_store_time(&self) -> Option<UnixMillis> {
        self.records.first().map(|record| record.store_timestamp)
    }

    /// Returns the offset at which a reader continues after these records.
    pub(super) fn end(&self) -> QueueOffset {
        self.records.last().map_or(self.local_min, |last| last.queue_offset.plus(1))
    }

    /// Decodes the records, and leaves out damaged ones.
    pub(super) fn messages(&self) -> Vec<StoredMessage> {
        self.records.iter().filter_map(|record| StoredMessage::decode(&record.bytes).ok()).collect()
    }

    /// Selects messages as a pull of the store does. `None`: the records do not tell what lies at `from`.
    pub(super) fn pull(
        &self,
        from: QueueOffset,
        bounds: QueueBounds,
        limits: PullLimits,
        filter: PullFilter<'_>,
    ) -> Option<PulledRecords> {
        // The topic may have been deleted, or its messages may have expired, since the fetch began.
        if from < bounds.min {
            return Some(offset_too_small(bounds));
        }
        let rest = &self.records[self.records.partition_point(|record| record.queue_offset < from)..];
        let first = match rest.first() {
            _ if from < self.from => return None,
            Some(first) => first.queue_offset,
            None if self.records.is_empty() && from < self.local_min => self.local_min,
            None => return None,
        };
        if first > from {
            return Some(offset_too_small(QueueBounds { min: first.min(bounds.max), ..bounds }));
        }
        let mut pulled = without_messages(PullStatus::NoMatchedMessage, from, bounds);
        for record in rest.iter().take(MAX_SCANNED_RECORDS).take_while(|record| record.queue_offset < bounds.max) {
            let decision = apply_filter(filter, &record.bytes);
            if decision == FilterDecision::Stop {
                break;
            }
            if decision == FilterDecision::Take {
                if pulled.messages > 0 && pulled.bytes + record.bytes.len() > limits.bytes {
                    break;
                }
                pulled.status = PullStatus::Found;
                pulled.messages += 1;
                pulled.bytes += record.bytes.len();
                pulled.slices.push(record.bytes.clone());
            }
            pulled.next = record.queue_offset.plus(1);
            if pulled.messages >= limits.messages {
                break;
            }
        }
        Some(pulled)
    }
}

fn apply_filter(filter: PullFilter<'_>, bytes: &[u8]) -> FilterDecision {
    let tag = record::properties_in(bytes).and_then(|text| properties::find(text, name::TAGS));
    if !(filter.entry)(java::tags_code(tag)) {
        return FilterDecision::Skip;
    }
    filter.record.map_or(FilterDecision::Take, |record| (record.decide)(bytes))
}

pub(super) fn offset_too_small(bounds: QueueBounds) -> PulledRecords {
    without_messages(PullStatus::OffsetTooSmall, bounds.min, bounds)
}

/// `starts` stays empty for archived records, because nothing of them is read from the local disk.
fn without_messages(status: PullStatus, next: QueueOffset, bounds: QueueBounds) -> PulledRecords {
    let QueueBounds { min, max } = bounds;
    PulledRecords { status, next, min, max, slices: Vec::new(), starts: Default::default(), messages: 0, bytes: 0 }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mq_protocol::ids::LogOffset;

    use super::*;

    #[test]
    fn fetched_records_move_a_reader_only_across_a_gap() {
        use PullStatus::{Found, OffsetTooSmall};
        let record = |offset| ArchivedRecord {
            queue_offset: QueueOffset(offset),
            log_offset: LogOffset(offset),
            store_timestamp: UnixMillis(0),
            bytes: Bytes::from_static(&[0; 100]),
        };
        // Each fetch has asked for offset 10.
        for (what, fetched, local_min, from, expected) in [
            ("the first records", 10..20, 50, 10, Some((Found, 13))),
            ("the last record", 10..20, 50, 19, Some((Found, 20))),
            ("behind the records", 10..20, 50, 20, None),
            ("before the fetch", 10..20, 50, 9, None),
            ("a gap in the archive", 15..20, 50, 10, Some((OffsetTooSmall, 15))),
            ("a gap before the local files", 0..0, 50, 10, Some((OffsetTooSmall, 50))),
            ("a message that was local at the fetch", 0..0, 10, 10, None),
        ] {
            let records = fetched.map(record).collect();
            let fetched = FetchedRecords { from: QueueOffset(10), local_min: QueueOffset(local_min), records };
            let bounds = QueueBounds { min: QueueOffset::ZERO, max: QueueOffset(100) };
            let limits = PullLimits { messages: 32, bytes: 300 };
            let pulled = fetched.pull(QueueOffset(from), bounds, limits, PullFilter { entry: &|_| true, record: None });
            assert_eq!(pulled.map(|pulled| (pulled.status, pulled.next.0)), expected, "{what}");
        }
        let records = (10..20).map(record).collect();
        let fetched = FetchedRecords { from: QueueOffset(10), local_min: QueueOffset(50), records };
        let deleted = QueueBounds { min: QueueOffset(50), max: QueueOffset(100) };
        let limits = PullLimits { messages: 32, bytes: 300 };
        let pulled = fetched.pull(QueueOffset(10), deleted, limits, PullFilter { entry: &|_| true, record: None });
        assert_eq!(pulled.map(|pulled| (pulled.status, pulled.next.0)), Some((OffsetTooSmall, 50)));
    }
}
