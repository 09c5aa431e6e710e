//! Carried messages: needed messages whose own log file has expired. A master has appended them again in packs, and
//! after each batch of packs a record that lists them. Every node reads only these lists, and knows from them which
//! pack has which offsets. The newest pack of an offset counts.

mod pack;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::{Message, RecordError, StoredMessage};
use mq_protocol::record_view::RecordView;
use mq_protocol::topic;
use mq_store::{AppendError, QueryKeyKind, ReadError, Store, TimeWindow};
use parking_lot::{Mutex, RwLock};
use rangemap::{RangeMap, RangeSet};
use tracing::error;

pub(crate) use self::pack::{CarriedRecord, PackSummary, QueueRecords, split_records};
use super::TopicDeletionTracker;
use super::record::{ControlRecord, PACK_LISTS, PACKS, read_visible, visible_offsets};
use crate::offset_range::{self, ALL_OFFSETS};

/// A read of one message reads its whole pack, and each pack takes about 200 bytes of memory.
const MAX_PACK_BYTES: u64 = 64 << 10;
/// Limit of the packs in one append and in its list. Sends wait for an append.
const MAX_BATCH_PACKS: u64 = 256;
/// Limit of the packs that one search by key reads.
const MAX_SEARCHED_PACKS: usize = 1024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PackingError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error("a topic was deleted meanwhile")]
    TopicDeleted,
}

type PacksByOffset = RangeMap<QueueOffset, Arc<PackSummary>>;
/// Consecutive offsets, and the pack that has them.
pub(crate) type PackedRange = (Range<QueueOffset>, Arc<PackSummary>);

pub(crate) struct CarriedMessages {
    store: Store,
    deletions: Arc<TopicDeletionTracker>,
    progress: Mutex<ListProgress>,
    topics: RwLock<HashMap<String, BTreeMap<QueueId, PacksByOffset>>>,
}

#[derive(Default)]
struct ListProgress {
    next: QueueOffset,
    /// The packs below this are forgotten.
    log_start: LogOffset,
}

impl CarriedMessages {
    pub(crate) fn open(store: Store, deletions: Arc<TopicDeletionTracker>) -> Result<Arc<Self>, ReadError> {
        let carried = Self { store, deletions, progress: Mutex::default(), topics: RwLock::default() };
        carried.catch_up()?;
        Ok(Arc::new(carried))
    }

    /// Appends records in packs. They count once they are committed, and [`Self::catch_up`] has read their list.
    pub(crate) fn append(
        &self,
        ranges: &[QueueRecords],
        host: SocketAddr,
        now: UnixMillis,
    ) -> Result<(), PackingError> {
        // A pack, and the list of a batch, must fit into a small log file, too.
        let file_bytes = self.store.segment_bytes();
        let packs = pack::pack(ranges, MAX_PACK_BYTES.min(file_bytes / 16) as usize)?;
        for batch in packs.chunks(MAX_BATCH_PACKS.min(file_bytes.div_ceil(2048)) as usize) {
            let message = |pack: &pack::Pack| {
                let message = ControlRecord::Pack(Bytes::copy_from_slice(&pack.body)).message(PACKS, host, now);
                [Message { properties: pack.properties(), ..message }]
            };
            let messages: Vec<_> = batch.iter().map(message).collect();
            let appended = self.store.append_deliveries(&messages, || Some(LogOffset::ZERO))?;
            // A pack behind the deletion of its topic would outlive that record, and show the messages again.
            let is_deleted = |PackSummary { topic, queue, offsets, .. }: &PackSummary| {
                offsets.start < self.deletions.deleted_below(topic, *queue)
            };
            if !self.deletions.has_applied_all(&self.store) || batch.iter().any(|pack| is_deleted(&pack.summary)) {
                return Err(PackingError::TopicDeleted);
            }
            let listed =
                batch.iter().zip(appended).map(|(pack, at)| PackSummary { at: at.start, ..pack.summary.clone() });
            self.store.append(&[[ControlRecord::PackList(listed.collect()).message(PACK_LISTS, host, now)]])?;
        }
        Ok(())
    }

    /// Reads the new lists, and forgets the packs of deleted files. It may wait for the disk.
    pub(crate) fn catch_up(&self) -> Result<(), ReadError> {
        let mut progress = self.progress.lock();
        for offset in visible_offsets(&self.store, PACK_LISTS, progress.next) {
            let packs = self.read_list(offset)?;
            let mut topics = self.topics.write();
            for pack in packs.into_iter().filter(|pack| !pack.offsets.is_empty()) {
                let queue = topics.entry(pack.topic.clone()).or_default().entry(pack.queue).or_default();
                queue.insert(pack.offsets.clone(), Arc::new(pack));
            }
            progress.next = offset.plus(1);
        }
        let log_start = self.store.min_local();
        if std::mem::replace(&mut progress.log_start, log_start) != log_start {
            self.forget_below(log_start);
        }
        Ok(())
    }

    fn read_list(&self, offset: QueueOffset) -> Result<Vec<PackSummary>, ReadError> {
        let problem = match read_visible(&self.store, PACK_LISTS, offset)? {
            Some(Ok((_, ControlRecord::PackList(packs)))) => return Ok(packs),
            // Its packs were deleted with it.
            None => return Ok(Vec::new()),
            Some(other) => other.err().unwrap_or_else(|| "the record has another type".to_owned()),
        };
        error!(%offset, problem, "a list of carried messages is unreadable; run `mq store verify`");
        self.rebuild_list(offset)
    }

    /// Reads the packs that lie between a list and the previous one.
    fn rebuild_list(&self, list: QueueOffset) -> Result<Vec<PackSummary>, ReadError> {
        let store = &self.store;
        let first = store.queue_bounds(topic::CONTROL, PACKS).min;
        let first_pack_after = |list: Option<u64>| {
            let at = list.map(|list| store.log_offset(topic::CONTROL, PACK_LISTS, QueueOffset(list))).transpose()?;
            let earlier = store.count_below(topic::CONTROL, PACKS, first, at.flatten().unwrap_or_default())?;
            Ok::<u64, ReadError>(first.0 + earlier)
        };
        let mut packs = Vec::new();
        for offset in first_pack_after(list.0.checked_sub(1))?..first_pack_after(Some(list.0))? {
            if let Some(Ok((at, ControlRecord::Pack(body)))) = read_visible(store, PACKS, QueueOffset(offset))? {
                packs.extend(pack::summarize(at, body));
            }
        }
        Ok(packs)
    }

    fn forget_below(&self, log_start: LogOffset) {
        self.topics.write().retain(|_, queues| {
            queues.retain(|_, packs| {
                let deleted = packs.iter().filter(|(_, pack)| pack.at < log_start).map(|(offsets, _)| offsets.clone());
                Vec::from_iter(deleted).into_iter().for_each(|offsets| packs.remove(offsets));
                !packs.is_empty()
            });
            !queues.is_empty()
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.topics.read().is_empty()
    }

    /// Returns about how many messages are carried, and their bytes.
    pub(crate) fn size(&self) -> (u64, u64) {
        let topics = self.topics.read();
        let packs = topics.values().flat_map(BTreeMap::values).flat_map(RangeMap::iter);
        packs.fold((0, 0), |(messages, bytes), (offsets, pack)| {
            let count = offset_range::length(offsets);
            (messages + count, bytes + pack.bytes_of(count))
        })
    }

    /// Returns the first pack at or after `from` in the log, also one whose list is still to come.
    pub(crate) fn first_pack_from(&self, from: LogOffset) -> Result<Option<LogOffset>, ReadError> {
        let first = self.store.queue_bounds(topic::CONTROL, PACKS).min;
        let earlier = self.store.count_below(topic::CONTROL, PACKS, first, from)?;
        self.store.log_offset(topic::CONTROL, PACKS, first.plus(earlier))
    }

    /// Returns the carried parts of a range of offsets, ascending.
    pub(crate) fn ranges(&self, topic: &str, queue: QueueId, within: Range<QueueOffset>) -> Vec<PackedRange> {
        self.with_ranges(topic, queue, within, |ranges| ranges.collect())
    }

    /// Returns the offsets of `needed` within `bounds` that no pack has.
    pub(crate) fn uncarried(
        &self,
        topic: &str,
        queue: QueueId,
        needed: &RangeSet<QueueOffset>,
        bounds: Range<QueueOffset>,
    ) -> RangeSet<QueueOffset> {
        let mut uncarried: RangeSet<_> = offset_range::within(needed, bounds.clone()).collect();
        for (offsets, _) in self.ranges(topic, queue, bounds) {
            uncarried.remove(offsets);
        }
        uncarried
    }

    pub(crate) fn first_range(&self, topic: &str, queue: QueueId, within: Range<QueueOffset>) -> Option<PackedRange> {
        self.with_ranges(topic, queue, within, |ranges| ranges.next())
    }

    fn with_ranges<T: Default>(
        &self,
        topic: &str,
        queue: QueueId,
        within: Range<QueueOffset>,
        select: impl FnOnce(&mut dyn Iterator<Item = PackedRange>) -> T,
    ) -> T {
        let topics = self.topics.read();
        let Some(packs) = topics.get(topic).and_then(|queues| queues.get(&queue)) else { return T::default() };
        let within = within.start.max(self.deletions.deleted_below(topic, queue))..within.end;
        if within.is_empty() {
            return T::default();
        }
        let log_start = self.store.min_local();
        let stored = packs.overlapping(&within).filter(|(_, pack)| pack.at >= log_start);
        select(&mut stored.map(|(all, pack)| (offset_range::intersection(all, &within), pack.clone())))
    }

    /// Reads the first carried records in a range of offsets, up to the end of their pack.
    pub(crate) fn read(
        &self,
        topic: &str,
        queue: QueueId,
        mut within: Range<QueueOffset>,
    ) -> Result<Vec<CarriedRecord>, ReadError> {
        while let Some((offsets, pack)) = self.first_range(topic, queue, within.clone()) {
            // If its file was deleted just now, the next search finds its copy.
            let Some(mut records) = self.unpack(&pack)? else { continue };
            records.retain(|record| offsets.contains(&record.queue_offset));
            if !records.is_empty() {
                return Ok(records);
            }
            within.start = offsets.end;
        }
        Ok(Vec::new())
    }

    /// `None`: the pack's file is deleted.
    fn unpack(&self, pack: &PackSummary) -> Result<Option<Vec<CarriedRecord>>, ReadError> {
        let at = pack.at;
        match self.store.read(at) {
            _ if at < self.store.min_local() => Ok(None),
            read => {
                let body = read?.map(|stored| stored.message.body).unwrap_or_default();
                split_records(body).map(Some).map_err(|reason| ReadError::NotARecord { at, reason })
            }
        }
    }

    /// Reads the record that was at this place in the log. It may read a pack of each queue that has some.
    pub(crate) fn read_at(&self, at: LogOffset) -> Result<Option<CarriedRecord>, ReadError> {
        let mut candidates = Vec::new();
        for packs in self.topics.read().values().flat_map(BTreeMap::values) {
            let around = packs.iter().filter(|(_, pack)| pack.origin.contains(&at));
            candidates.extend(around.map(|(offsets, pack)| (offsets.clone(), pack.clone())));
        }
        for (mut offsets, pack) in candidates {
            // Newer packs may have taken over, and split the range differently.
            while let records = self.read(&pack.topic, pack.queue, offsets.clone())?
                && let Some(last) = records.last()
            {
                offsets.start = last.queue_offset.plus(1);
                if let Some(found) = records.into_iter().find(|record| record.log_offset == at) {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    /// Returns the first carried offset whose store time is at least `time`.
    pub(crate) fn offset_by_time(
        &self,
        topic: &str,
        queue: QueueId,
        time: UnixMillis,
    ) -> Result<Option<QueueOffset>, ReadError> {
        let mut within = ALL_OFFSETS;
        let first_recent = |ranges: &mut dyn Iterator<Item = PackedRange>| {
            ranges.filter_map(|(offsets, pack)| (pack.newest >= time).then_some(offsets)).next()
        };
        while let Some(offsets) = self.with_ranges(topic, queue, within.clone(), first_recent) {
            let records = self.read(topic, queue, offsets.clone())?;
            if let Some(found) = records.iter().find(|record| record.store_timestamp >= time) {
                return Ok(Some(found.queue_offset));
            }
            within.start = records.last().map_or(offsets.end, |last| last.queue_offset.plus(1));
        }
        Ok(None)
    }

    /// Returns the carried records of a key by their log offsets. It matches like [`Store::query`].
    pub(crate) fn query(
        &self,
        topic: &str,
        key: &str,
        kind: QueryKeyKind,
        window: TimeWindow,
    ) -> Result<BTreeMap<LogOffset, Bytes>, ReadError> {
        let mut found = BTreeMap::new();
        if !self.topics.read().contains_key(topic) {
            return Ok(found);
        }
        // A pack is younger than its records.
        let since = TimeWindow { to: UnixMillis(i64::MAX), ..window };
        let index_key = pack::index_key(topic, key);
        for pack in self.store.query(topic::CONTROL, &index_key, QueryKeyKind::Any, since, MAX_SEARCHED_PACKS)?.records
        {
            let body = StoredMessage::decode(&pack).map(|stored| stored.message.body);
            for record in body.and_then(split_records).unwrap_or_default() {
                let Ok(view) = RecordView::read(&record.bytes) else { continue };
                let offsets = view.queue_offset..view.queue_offset.plus(1);
                if view.topic == topic
                    && kind.matches(&view, key)
                    && (window.from..=window.to).contains(&view.store_timestamp)
                    && self.first_range(topic, view.queue_id, offsets).is_some()
                {
                    found.insert(record.log_offset, record.bytes);
                }
            }
        }
        Ok(found)
    }
}
