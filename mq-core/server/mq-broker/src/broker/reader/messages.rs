//! Finds single messages by their offsets and their keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::{KeyQueryResult, QueryKeyKind, ReadError, TimeWindow};
use mq_tier::Archive;

use super::fetch::read_carried;
use super::{LogRead, expired_below};
use crate::broker::Log;
use crate::broker::topic_expiry::TopicExpiryTable;
use crate::control::{CarriedRecord, TopicDeletionTracker};
use crate::error::BrokerError;

impl Log {
    /// Reads a message of a queue. It finds one that has [expired](Log::is_expired) while it was in flight.
    pub(crate) fn message_in_queue(
        &self,
        topic: &str,
        queue: QueueId,
        offset: QueueOffset,
    ) -> Result<LogRead<Option<StoredMessage>>, ReadError> {
        let entry = self.store.entry(topic, queue, offset)?;
        let mut local = entry.map(|entry| self.store.read(entry.log_offset)).transpose()?.flatten();
        if local.is_none() {
            local = decode_carried(self.carried.read(topic, queue, offset..offset.plus(1))?.pop())?;
        }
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
        let carried = self.carried.clone();
        let topic = topic.to_owned();
        Ok(LogRead::pending(async move {
            let records = reader.archive.read_queue(&topic, queue, offset).await?;
            if let Some(record) = records.first().filter(|record| record.queue_offset == offset)
                && let Some(stored) = reader.decode(&record.bytes)?
            {
                return Ok(Some(stored));
            }
            // Its part may have been carried and deleted during the request.
            let packed = read_carried(carried, topic, queue, offset..offset.plus(1)).await?;
            packed.first().map(|record| StoredMessage::decode(&record.bytes).map_err(BrokerError::damaged)).transpose()
        }))
    }

    /// Reads the message at a log offset that a client has named. It finds one that has [expired](Log::is_expired), and
    /// never a control record.
    pub(crate) fn message_at(&self, at: LogOffset) -> Result<LogRead<Option<StoredMessage>>, ReadError> {
        let local = self.local_message_at(at);
        if at >= self.store.min_local() {
            return local.map(LogRead::Local);
        }
        let carried = decode_carried(self.carried.read_at(at)?)?;
        let (None, Some(archive)) = (&carried, &self.archive) else { return Ok(LogRead::Local(carried)) };
        let reader = self.reader(archive);
        Ok(LogRead::pending(async move {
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
        // Packs are indexed there, and contain the messages of any topic.
        if topic == topic::CONTROL {
            found.records.clear();
        }
        let decode = |record: &Bytes| StoredMessage::decode(record).ok();
        let oldest = found.records.first().and_then(decode).map(|stored| stored.log_offset);
        let below = self.store.min_local().min(oldest.unwrap_or(LogOffset(u64::MAX)));
        found.records.retain(|record| decode(record).is_none_or(|stored| !self.is_expired(&stored)));
        let missing = max.saturating_sub(found.records.len());
        if missing == 0 || self.is_local_since(window.from) {
            return Ok(LogRead::Local(found));
        }
        let mut older = self.carried.query(topic, key, kind, window)?;
        older.retain(|at, record| *at < below && decode(record).is_some_and(|stored| !self.is_expired(&stored)));
        let Some(archive) = self.archive_of(topic) else { return Ok(LogRead::Local(prepend(older, missing, found))) };
        let reader = self.reader(archive);
        let expiry = self.topic_expiry.clone();
        let topic = topic.to_owned();
        let key = key.to_owned();
        Ok(LogRead::pending(async move {
            for record in reader.archive.query(&topic, &key, kind, window, below, missing).await? {
                if reader.decode(&record.bytes)?.is_some_and(|stored| !is_expired(&expiry, &stored)) {
                    older.insert(record.log_offset, record.bytes);
                }
            }
            Ok(prepend(older, missing, found))
        }))
    }

    fn reader(&self, archive: &Archive) -> ArchiveReader {
        ArchiveReader { archive: archive.clone(), deletions: self.deletions.clone() }
    }
}

fn decode_carried(record: Option<CarriedRecord>) -> Result<Option<StoredMessage>, ReadError> {
    let decode = |CarriedRecord { log_offset: at, bytes, .. }| {
        StoredMessage::decode(&bytes).map_err(|reason| ReadError::NotARecord { at, reason })
    };
    record.map(decode).transpose()
}

/// Puts the newest `count` of the `older` records before those that were found.
fn prepend(older: BTreeMap<LogOffset, Bytes>, count: usize, found: KeyQueryResult) -> KeyQueryResult {
    let surplus = older.len().saturating_sub(count);
    KeyQueryResult { records: older.into_values().skip(surplus).chain(found.records).collect(), ..found }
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
