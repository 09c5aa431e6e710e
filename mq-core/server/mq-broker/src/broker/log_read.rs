//! The result of a client's read of the log, which may still have to come from the archive.

use std::pin::Pin;

use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_protocol::properties::{self, name};
use mq_protocol::record::StoredMessage;
use mq_protocol::{java, record};
use mq_store::{PullFilter, PullLimits, PullStatus, PulledRecords, QueueBounds};
use mq_tier::ArchivedRecord;

use crate::error::BrokerError;

/// Limit of the archived records that one pull examines, as for local ones.
const MAX_SCANNED_RECORDS: usize = 800;

/// A request to the archive. Nothing is sent before it is awaited.
pub(crate) type ArchiveRead<T> = Pin<Box<dyn Future<Output = Result<T, BrokerError>> + Send>>;

/// The local part of a read runs on the caller's thread. The rest is a future, so the bucket never holds a thread.
#[must_use]
pub(crate) enum LogRead<T> {
    Local(T),
    Archived(ArchiveRead<T>),
}

impl<T: Send + 'static> LogRead<T> {
    pub(crate) fn archived(read: impl Future<Output = Result<T, BrokerError>> + Send + 'static) -> Self {
        Self::Archived(Box::pin(read))
    }

    /// Combines reads in their order. The result is local if all of them are.
    pub(crate) fn all(reads: Vec<Self>) -> LogRead<Vec<T>> {
        if reads.iter().all(|read| matches!(read, Self::Local(_))) {
            return LogRead::Local(reads.into_iter().filter_map(Self::local).collect());
        }
        LogRead::archived(async move {
            let mut values = Vec::with_capacity(reads.len());
            for read in reads {
                values.push(read.wait().await?);
            }
            Ok(values)
        })
    }

    pub(crate) fn map<U: Send + 'static>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> LogRead<U> {
        match self {
            Self::Local(value) => LogRead::Local(convert(value)),
            Self::Archived(read) => LogRead::archived(async move { read.await.map(convert) }),
        }
    }

    /// Returns the value unless it needs the bucket.
    pub(crate) fn local(self) -> Option<T> {
        match self {
            Self::Local(value) => Some(value),
            Self::Archived(_) => None,
        }
    }

    pub(crate) async fn wait(self) -> Result<T, BrokerError> {
        match self {
            Self::Local(value) => Ok(value),
            Self::Archived(read) => read.await,
        }
    }
}

/// Consecutive records of a queue that were fetched from the archive.
pub(crate) struct FetchedRecords {
    /// The offset that was asked for. Nothing is archived between it and the first record.
    pub(super) from: QueueOffset,
    /// The queue's first local offset before the fetch. Readers continue there after a gap at the archive's end.
    pub(super) local_min: QueueOffset,
    pub(super) records: Vec<ArchivedRecord>,
}

impl FetchedRecords {
    pub(crate) fn first_store_time(&self) -> Option<UnixMillis> {
        self.records.first().map(|record| record.store_timestamp)
    }

    /// Returns the offset at which a reader continues after these records.
    pub(crate) fn end(&self) -> QueueOffset {
        self.records.last().map_or(self.local_min, |last| last.queue_offset.plus(1))
    }

    /// Decodes the records, and leaves out damaged ones.
    pub(crate) fn messages(&self) -> Vec<StoredMessage> {
        self.records.iter().filter_map(|record| StoredMessage::decode(&record.bytes).ok()).collect()
    }

    /// Selects messages as a pull of the store does. `None`: the records do not tell what lies at `from`.
    pub(crate) fn pull(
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
            if passes(filter, &record.bytes) {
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

fn passes(filter: PullFilter<'_>, bytes: &[u8]) -> bool {
    let tag = record::properties_in(bytes).and_then(|text| properties::find(text, name::TAGS));
    (filter.entry)(java::tags_code(tag)) && filter.record.is_none_or(|record| (record.matches)(bytes))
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
