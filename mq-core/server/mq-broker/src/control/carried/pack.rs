//! A pack has the records of a range of one queue, unchanged, in the body of a control record. Pure.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::{self, name};
use mq_protocol::record::RecordError;
use mq_protocol::record_view::{IndexKeyHasher, RecordView};
use serde::{Deserialize, Serialize};

use crate::offset_range;

/// A pack with so many keys takes no further record.
const FULL_KEYS: usize = 1000;
/// Limit of the keys by which a pack is found, so that they fit into its properties.
const MAX_KEYS: usize = 3000;

/// All records that exist in a range of a queue. An offset has none if its record was skipped as damaged.
pub(crate) struct QueueRecords {
    pub(crate) topic: ByteString,
    pub(crate) queue: QueueId,
    pub(crate) offsets: Range<QueueOffset>,
    pub(crate) records: Vec<Bytes>,
}

/// What a reader knows of a pack without reading it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PackSummary {
    /// The pack's own place in the log.
    pub(crate) at: LogOffset,
    pub(crate) topic: String,
    pub(crate) queue: QueueId,
    pub(crate) offsets: Range<QueueOffset>,
    /// The part of the log from which its records come.
    pub(crate) origin: Range<LogOffset>,
    /// The latest store time of its records.
    pub(crate) newest: UnixMillis,
    pub(crate) bytes: u64,
}

impl PackSummary {
    /// Estimates the size of so many of its records.
    pub(crate) fn bytes_of(&self, records: u64) -> u64 {
        self.bytes * records / offset_range::length(&self.offsets)
    }
}

#[derive(Default)]
pub(super) struct Pack {
    pub(super) summary: PackSummary,
    pub(super) body: Vec<u8>,
    keys: BTreeSet<String>,
}

impl Pack {
    fn starting_at(topic: &str, queue: QueueId, start: QueueOffset) -> Self {
        let summary = PackSummary { topic: topic.to_owned(), queue, offsets: start..start, ..PackSummary::default() };
        Self { summary, ..Self::default() }
    }

    fn is_followed_by(&self, next: &QueueRecords) -> bool {
        let PackSummary { topic, queue, offsets, .. } = &self.summary;
        **topic == *next.topic && *queue == next.queue && offsets.end == next.offsets.start
    }

    fn has_room(&self, bytes: usize, max_bytes: usize) -> bool {
        self.body.is_empty() || self.body.len() + bytes <= max_bytes && self.keys.len() < FULL_KEYS
    }

    fn push(&mut self, record: &[u8], view: &RecordView<'_>) {
        let summary = &mut self.summary;
        if self.body.is_empty() {
            summary.origin.start = view.log_offset;
        }
        summary.origin.end = view.log_offset.plus(1);
        summary.newest = summary.newest.max(view.store_timestamp);
        summary.bytes += record.len() as u64;
        self.body.extend_from_slice(record);
        view.each_key(|key| {
            if self.keys.len() < MAX_KEYS {
                self.keys.insert(index_key(view.topic, key));
            }
        });
    }

    /// Returns the properties with which the store's index finds the pack by the keys of its records.
    pub(super) fn properties(&self) -> ByteString {
        let mut text = String::new();
        if !self.keys.is_empty() {
            properties::push(&mut text, name::KEYS, &Vec::from_iter(self.keys.iter().map(String::as_str)).join(" "));
        }
        text.into()
    }
}

/// Returns the key of a pack that has a message with this key. It is a hash, so that it is short.
pub(super) fn index_key(topic: &str, key: &str) -> String {
    format!("{:x}", IndexKeyHasher::new(topic).with_key(key))
}

/// Packs records, and joins ranges that follow each other. Only a pack with a single record exceeds `max_bytes`.
pub(super) fn pack(ranges: &[QueueRecords], max_bytes: usize) -> Result<Vec<Pack>, RecordError> {
    let mut packs: Vec<Pack> = Vec::new();
    for range in ranges.iter().filter(|range| !range.offsets.is_empty()) {
        let starting_at = |start| Pack::starting_at(&range.topic, range.queue, start);
        let mut open =
            packs.pop_if(|last| last.is_followed_by(range)).unwrap_or_else(|| starting_at(range.offsets.start));
        for record in &range.records {
            let view = RecordView::read(record)?;
            if !open.has_room(record.len(), max_bytes) {
                open.summary.offsets.end = view.queue_offset;
                packs.push(std::mem::replace(&mut open, starting_at(view.queue_offset)));
            }
            open.push(record, &view);
        }
        open.summary.offsets.end = range.offsets.end;
        packs.push(open);
    }
    Ok(packs)
}

/// Derives the summary of the pack at `at` from its body. `None`: it has no readable record.
pub(super) fn summarize(at: LogOffset, body: Bytes) -> Option<PackSummary> {
    let mut pack = None;
    for record in split_records(body).ok()? {
        let view = RecordView::read(&record.bytes).ok()?;
        let pack = pack.get_or_insert_with(|| Pack::starting_at(view.topic, view.queue_id, view.queue_offset));
        pack.push(&record.bytes, &view);
        pack.summary.offsets.end = view.queue_offset.plus(1);
    }
    pack.map(|pack| PackSummary { at, ..pack.summary })
}

/// A record as it was in the log, with the fields by which readers select it.
pub(crate) struct CarriedRecord {
    pub(crate) queue_offset: QueueOffset,
    pub(crate) log_offset: LogOffset,
    pub(crate) store_timestamp: UnixMillis,
    pub(crate) bytes: Bytes,
}

/// Splits records that follow each other, as in a pack or in the log. It copies nothing.
pub(crate) fn split_records(mut bytes: Bytes) -> Result<Vec<CarriedRecord>, RecordError> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let RecordView { size, queue_offset, log_offset, store_timestamp, .. } = RecordView::read(&bytes)?;
        records.push(CarriedRecord { queue_offset, log_offset, store_timestamp, bytes: bytes.split_to(size as usize) });
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use mq_protocol::record::{self, Message};

    use super::*;
    use crate::control::ControlRecord;

    fn record(offset: u64, body_bytes: usize) -> Bytes {
        let empty =
            ControlRecord::SnapshotBegin.message(QueueId(0), SocketAddr::from(([127, 0, 0, 1], 1)), UnixMillis(1));
        let mut bytes = Vec::new();
        Message { body: vec![7; body_bytes].into(), ..empty }.encode(&mut bytes).expect("it is short");
        record::stamp(&mut bytes, QueueOffset(offset), LogOffset(1000 * offset), UnixMillis(1));
        bytes.into()
    }

    #[test]
    fn packs_cover_exactly_the_given_ranges_and_return_their_records_unchanged() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut ranges = Vec::new();
            let mut start = 0;
            for _ in 0..rng.usize(1..8) {
                start += rng.u64(0..2);
                let end = start + rng.u64(1..10);
                let records = Vec::from_iter((start..end).filter(|_| rng.u8(..8) > 0));
                let records = records.into_iter().map(|at| record(at, rng.usize(..700)));
                let offsets = QueueOffset(start)..QueueOffset(end);
                ranges.push(QueueRecords { topic: "T".into(), queue: QueueId(0), offsets, records: records.collect() });
                start = end;
            }
            let mut covered = Vec::new();
            let mut unpacked = Vec::new();
            for Pack { summary, body, .. } in pack(&ranges, 600).expect("they are records") {
                let records = split_records(body.into()).expect("they are records");
                assert!(summary.bytes <= 600 || records.len() == 1, "seed {seed}: {summary:?}");
                for record in records {
                    assert!(summary.offsets.contains(&record.queue_offset), "seed {seed}: {summary:?}");
                    assert!(summary.origin.contains(&record.log_offset), "seed {seed}: {summary:?}");
                    unpacked.push(record.bytes);
                }
                covered.extend(summary.offsets.start.0..summary.offsets.end.0);
            }
            let given = ranges.iter().flat_map(|range| range.offsets.start.0..range.offsets.end.0);
            assert_eq!(covered, Vec::from_iter(given), "seed {seed}");
            assert_eq!(unpacked, Vec::from_iter(ranges.into_iter().flat_map(|range| range.records)), "seed {seed}");
        }
    }
}
