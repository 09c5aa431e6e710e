//! The log as clients see it: local and archived messages as one, without deleted and expired ones. Every read for a
//! client comes here. The broker's own readers of system topics read the store.
//!
//! Functions that return a [`LogRead`] may wait for the disk. A segment may be removed at any moment, so each of them
//! reads the store first and checks afterwards whether the result still holds.

use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::{
    BoundaryType, KeyQueryResult, PullFilter, PullLimits, PulledRecords, QueryKeyKind, QueueBounds, ReadError,
    TimeWindow,
};
use mq_tier::{Archive, TierError};

use super::Log;
use super::log_read::{ArchiveRead, FetchedRecords, LogRead, offset_too_small};
use super::topic_expiry::TopicExpiryTable;
use crate::control::TopicDeletionTracker;
use crate::error::BrokerError;

impl Log {
    /// Returns the bounds of a queue for anything that sets or moves an offset. Fails until the archive is listed.
    pub(crate) fn queue_bounds(&self, topic: &str, queue: QueueId) -> Result<QueueBounds, BrokerError> {
        self.merge_bounds(topic, queue, self.store.queue_bounds(topic, queue))
    }

    /// Returns the bounds of a queue for display. They are the local ones until the archive is listed.
    pub(crate) fn known_bounds(&self, topic: &str, queue: QueueId) -> QueueBounds {
        let local = self.store.queue_bounds(topic, queue);
        self.merge_bounds(topic, queue, local).unwrap_or(local)
    }

    fn merge_bounds(&self, topic: &str, queue: QueueId, local: QueueBounds) -> Result<QueueBounds, BrokerError> {
        let mut floor = expired_below(&self.topic_expiry, topic, queue);
        let mut min = local.min;
        if let Some(archive) = self.archive_of(topic).filter(|_| floor < local.min) {
            floor = floor.max(self.deletions.deleted_below(topic, queue));
            if floor < local.min
                && let Some(archived) = archive.queue_bounds(topic, queue)?
                && archived.min.max(floor) < archived.max
            {
                min = min.min(archived.min);
            }
        }
        Ok(QueueBounds { min: min.max(floor).min(local.max), max: local.max })
    }

    /// The control topic has signing keys, and is never read from the archive.
    fn archive_of(&self, topic: &str) -> Option<&Archive> {
        self.archive.as_ref().filter(|_| topic != topic::CONTROL)
    }

    fn reader(&self, archive: &Archive) -> ArchiveReader {
        ArchiveReader { archive: archive.clone(), deletions: self.deletions.clone() }
    }

    /// Pulls from the store. `None`: the message at `from` is archived, so the caller needs [`Log::fetch`].
    pub(crate) fn pull_local(
        &self,
        topic: &str,
        queue: QueueId,
        from: QueueOffset,
        limits: PullLimits,
        filter: PullFilter<'_>,
    ) -> Result<Option<PulledRecords>, ReadError> {
        let mut pulled = self.store.pull_filtered(topic, queue, from, limits, filter)?;
        let local = QueueBounds { min: pulled.min, max: pulled.max };
        if let Ok(bounds) = self.merge_bounds(topic, queue, local) {
            if from < bounds.min {
                return Ok(Some(offset_too_small(bounds)));
            }
            pulled.min = bounds.min;
        }
        if self.archive_of(topic).is_none() || from >= local.max {
            return Ok(Some(pulled));
        }
        // Until the sweep, the store skips the entries of a removed segment as if a filter had rejected them.
        let has_skipped = pulled.next != from.plus(pulled.messages as u64);
        let is_removed = |at: LogOffset| at < self.store.min_local();
        let is_archived =
            from < local.min || (has_skipped && self.store.log_offset(topic, queue, from)?.is_none_or(is_removed));
        Ok((!is_archived).then_some(pulled))
    }

    /// Returns true if a reader at this offset needs the bucket. It is a hint, and reads nothing.
    pub(crate) fn is_archived(&self, topic: &str, queue: QueueId, offset: QueueOffset) -> bool {
        self.archive.is_some()
            && offset < self.store.queue_bounds(topic, queue).min
            && offset >= self.known_bounds(topic, queue).min
    }

    /// Fetches archived records of a queue from `from` on.
    pub(crate) fn fetch(&self, topic: &str, queue: QueueId, from: QueueOffset) -> ArchiveRead<FetchedRecords> {
        let local_min = self.store.queue_bounds(topic, queue).min;
        let archive = self.archive_of(topic).cloned();
        let topic = topic.to_owned();
        Box::pin(async move {
            let records = match archive {
                Some(archive) => archive.read_queue(&topic, queue, from).await?,
                None => Vec::new(),
            };
            Ok::<_, BrokerError>(FetchedRecords { from, local_min, records })
        })
    }

    /// Like [`Log::fetch`], but continues behind a missing or damaged object.
    pub(crate) async fn fetch_past_damage(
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

    /// Returns the message around `time`, within the bounds of its queue.
    pub(crate) fn offset_by_time(
        &self,
        topic: &str,
        queue: QueueId,
        time: UnixMillis,
        boundary: BoundaryType,
    ) -> Result<LogRead<QueueOffset>, BrokerError> {
        // The last message at or before a time precedes the first one after it.
        let back = u8::from(boundary == BoundaryType::Upper);
        let time = UnixMillis(time.0.saturating_add(back.into()));
        let local = self.store.offset_by_time(topic, queue, time, BoundaryType::Lower)?;
        let is_local = self.is_local_since(time);
        let bounds =
            if is_local && back == 0 { self.known_bounds(topic, queue) } else { self.queue_bounds(topic, queue)? };
        let finish =
            move |first: QueueOffset| QueueOffset(first.0.saturating_sub(back.into())).clamp(bounds.min, bounds.max);
        let Some(archive) = self.archive_of(topic).filter(|_| bounds.min < local && !is_local) else {
            return Ok(LogRead::Local(finish(local)));
        };
        let archive = archive.clone();
        let topic = topic.to_owned();
        Ok(LogRead::archived(async move {
            let archived = archive.offset_by_time(&topic, queue, time).await?;
            Ok(finish(archived.map_or(local, |archived| archived.min(local))))
        }))
    }

    /// Returns where the first message of a topic lies that was stored at or after `time`. `None`: the store has it, if
    /// there is one.
    pub(crate) fn first_archived_since(
        &self,
        topic: &str,
        queues: u32,
        time: UnixMillis,
    ) -> LogRead<Option<LogOffset>> {
        let Some(archive) = self.archive_of(topic).cloned() else { return LogRead::Local(None) };
        if self.is_local_since(time) {
            return LogRead::Local(None);
        }
        let topic = topic.to_owned();
        LogRead::archived(async move {
            let mut places = Vec::new();
            for queue in 0..queues {
                if let Some(offset) = archive.offset_by_time(&topic, QueueId(queue), time).await? {
                    let records = archive.read_queue(&topic, QueueId(queue), offset).await?;
                    places.extend(records.first().map(|record| record.log_offset));
                }
            }
            Ok(places.into_iter().min())
        })
    }

    /// Returns when the record at `at` was stored, for display. An archived one gets the first local time.
    pub(crate) fn known_time_at(&self, at: LogOffset) -> Option<UnixMillis> {
        Some(self.store.read(at.max(self.store.min_local())).ok()??.store_timestamp)
    }

    /// Returns true if the store has all messages that were stored at `time` or later.
    fn is_local_since(&self, time: UnixMillis) -> bool {
        self.store.min_local() == LogOffset::ZERO || self.first_local_time().is_some_and(|first| first < time)
    }

    /// Returns the store time of the first local record. `None`: there is none, or it is unreadable.
    pub(crate) fn first_local_time(&self) -> Option<UnixMillis> {
        self.known_time_at(LogOffset::ZERO)
    }

    /// Reads a message of a queue. It finds one that has [expired](Log::is_expired) while it was in flight.
    pub(crate) fn message_in_queue(
        &self,
        topic: &str,
        queue: QueueId,
        offset: QueueOffset,
    ) -> Result<LogRead<Option<StoredMessage>>, ReadError> {
        let entry = self.store.entry(topic, queue, offset)?;
        let local = entry.map(|entry| self.store.read(entry.log_offset)).transpose()?.flatten();
        let may_be_archived = || {
            local.is_none()
                && self.store.min_local() > LogOffset::ZERO
                && (self.deletions.deleted_below(topic, queue)..self.store.queue_bounds(topic, queue).max)
                    .contains(&offset)
        };
        let Some(archive) = self.archive_of(topic).filter(|_| may_be_archived()) else {
            return Ok(LogRead::Local(local));
        };
        let reader = self.reader(archive);
        let topic = topic.to_owned();
        Ok(LogRead::archived(async move {
            let records = reader.archive.read_queue(&topic, queue, offset).await?;
            let record = records.first().filter(|record| record.queue_offset == offset);
            record.map_or(Ok(None), |record| reader.decode(&record.bytes))
        }))
    }

    /// Reads the message at a log offset that a client has named. It finds one that has [expired](Log::is_expired), and
    /// never a control record.
    pub(crate) fn message_at(&self, at: LogOffset) -> Result<LogRead<Option<StoredMessage>>, ReadError> {
        let local = self.local_message_at(at);
        let Some(archive) = self.archive.as_ref().filter(|_| at < self.store.min_local()) else {
            return local.map(LogRead::Local);
        };
        let reader = self.reader(archive);
        Ok(LogRead::archived(async move {
            let record = reader.archive.read_at(at).await?;
            record.map_or(Ok(None), |record| reader.decode(&record.bytes))
        }))
    }

    /// Like [`Log::message_at`], for messages that never leave the store while they are needed.
    pub(crate) fn local_message_at(&self, at: LogOffset) -> Result<Option<StoredMessage>, ReadError> {
        let stored = match self.store.read(at) {
            // These errors quote the bytes at the offset, with which a client could read the whole log.
            Err(ReadError::NotARecord { .. } | ReadError::Misplaced { .. } | ReadError::QueueOffset { .. }) => None,
            read => read?.filter(|stored| stored.message.topic != topic::CONTROL),
        };
        let Some(stored) = stored else { return Ok(None) };
        // A body may contain a forged record, which claims any topic or spans later records. No queue has its offset.
        let entry = self.store.entry(&stored.message.topic, stored.message.queue_id, stored.queue_offset)?;
        Ok(entry.is_some_and(|entry| entry.log_offset == at).then_some(stored))
    }

    /// Returns true if the message is older than its topic's retention.
    pub(crate) fn is_expired(&self, stored: &StoredMessage) -> bool {
        is_expired(&self.topic_expiry, stored)
    }

    /// Returns the newest messages of a key, at most `max`, in log order.
    pub(crate) fn query(
        &self,
        topic: &str,
        key: &str,
        kind: QueryKeyKind,
        window: TimeWindow,
        max: usize,
    ) -> Result<LogRead<KeyQueryResult>, ReadError> {
        let mut found = self.store.query(topic, key, kind, window, max)?;
        let decode = |record: &Bytes| StoredMessage::decode(record).ok();
        let oldest = found.records.first().and_then(decode).map(|stored| stored.log_offset);
        let below = self.store.min_local().min(oldest.unwrap_or(LogOffset(u64::MAX)));
        found.records.retain(|record| decode(record).is_none_or(|stored| !self.is_expired(&stored)));
        let missing = max.saturating_sub(found.records.len());
        let Some(archive) = self.archive_of(topic).filter(|_| missing > 0 && !self.is_local_since(window.from)) else {
            return Ok(LogRead::Local(found));
        };
        let reader = self.reader(archive);
        let expiry = self.topic_expiry.clone();
        let topic = topic.to_owned();
        let key = key.to_owned();
        Ok(LogRead::archived(async move {
            let mut records = Vec::new();
            for record in reader.archive.query(&topic, &key, kind, window, below, missing).await? {
                if reader.decode(&record.bytes)?.is_some_and(|stored| !is_expired(&expiry, &stored)) {
                    records.push(record.bytes);
                }
            }
            records.append(&mut found.records);
            Ok(KeyQueryResult { records, ..found })
        }))
    }

    /// Returns when a message was stored, for display. It never waits for the bucket. For an archived message it returns
    /// the time at a group's recent position, or else the time of the first local record.
    pub(crate) fn known_store_time(&self, topic: &str, queue: QueueId, offset: QueueOffset) -> Option<UnixMillis> {
        if let LogRead::Local(stored) = self.message_in_queue(topic, queue, offset).ok()? {
            return stored.map(|stored| stored.store_timestamp);
        }
        let times = self.archived_times.load();
        let known = times.get(&(topic.to_owned(), queue)).and_then(|times| times.range(..=offset).next_back());
        known.map(|(_, time)| *time).or_else(|| self.first_local_time())
    }

    /// Returns when the message before `end` was stored, if it is archived. It never waits for the bucket, so the time is
    /// an estimate unless the message is the last archived one of its queue.
    pub(crate) fn archived_time_before(&self, topic: &str, queue: QueueId, end: QueueOffset) -> Option<UnixMillis> {
        let last = QueueOffset(end.0.checked_sub(1)?);
        let archive = self.archive_of(topic).filter(|_| self.is_archived(topic, queue, last))?;
        archive.last_store_time(topic, queue, end).or_else(|| {
            if self.is_archived(topic, queue, end) {
                self.known_store_time(topic, queue, end)
            } else {
                self.first_local_time()
            }
        })
    }
}

fn expired_below(table: &TopicExpiryTable, topic: &str, queue: QueueId) -> QueueOffset {
    table.load().get(topic).map_or(QueueOffset::ZERO, |expiry| expiry.expired(queue))
}

fn is_expired(table: &TopicExpiryTable, stored: &StoredMessage) -> bool {
    stored.queue_offset < expired_below(table, &stored.message.topic, stored.message.queue_id)
}

/// What a read needs of the log while it waits for the bucket.
struct ArchiveReader {
    archive: Archive,
    deletions: Arc<TopicDeletionTracker>,
}

impl ArchiveReader {
    /// Decodes an archived record. `None`: it is a control record, or its topic was deleted later.
    fn decode(&self, record: &Bytes) -> Result<Option<StoredMessage>, BrokerError> {
        let stored = StoredMessage::decode(record).map_err(BrokerError::damaged)?;
        let topic: &str = &stored.message.topic;
        let queue = stored.message.queue_id;
        let is_readable = topic != topic::CONTROL
            && stored.queue_offset >= self.deletions.deleted_below(topic, queue)
            && self.archive.queue_bounds(topic, queue)?.is_some_and(|bounds| stored.queue_offset >= bounds.min);
        Ok(is_readable.then_some(stored))
    }
}
