//! Converts between store times and offsets.

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_store::{BoundaryType, ReadError};

use super::LogRead;
use crate::broker::Log;
use crate::error::BrokerError;

/// Orders messages from old to new without reading their records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoreOrder {
    /// It is archived or carried, and was stored at this time.
    Before(UnixMillis),
    At(LogOffset),
}

impl StoreOrder {
    /// `None`: the message is gone or unreadable.
    pub(crate) fn of(log: &Log, topic: &str, queue: QueueId, offset: QueueOffset) -> Option<Self> {
        if log.has_left_queue(topic, queue, offset) {
            return log.known_store_time(topic, queue, offset).map(Self::Before);
        }
        log.store.log_offset(topic, queue, offset).ok()?.map(Self::At)
    }

    /// Returns when the message was stored, for display.
    pub(crate) fn known_time(self, log: &Log) -> Option<UnixMillis> {
        match self {
            Self::Before(time) => Some(time),
            Self::At(at) => log.known_time_at(at),
        }
    }
}

impl Log {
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
        let local = self.carried.offset_by_time(topic, queue, time)?.map_or(local, |carried| carried.min(local));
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
        Ok(LogRead::pending(async move {
            let archived = archive.offset_by_time(&topic, queue, time).await?;
            Ok(finish(archived.map_or(local, |archived| archived.min(local))))
        }))
    }

    /// Returns when the record at `at` was stored, for display. An archived one gets the first local time.
    pub(crate) fn known_time_at(&self, at: LogOffset) -> Option<UnixMillis> {
        Some(self.store.read(at.max(self.store.min_local())).ok()??.store_timestamp)
    }

    /// Returns true if the store has all messages that were stored at `time` or later.
    pub(super) fn is_local_since(&self, time: UnixMillis) -> bool {
        self.store.min_local() == LogOffset::ZERO || self.first_local_time().is_some_and(|first| first < time)
    }

    /// Returns the store time of the first local record. `None`: there is none, or it is unreadable.
    pub(crate) fn first_local_time(&self) -> Option<UnixMillis> {
        self.known_time_at(LogOffset::ZERO)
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

    /// Returns when the message before `end` was stored, for display. It never waits for the bucket, so the time of an
    /// archived message is an estimate unless it is the last archived one of its queue.
    pub(crate) fn known_time_before(
        &self,
        topic: &str,
        queue: QueueId,
        end: QueueOffset,
    ) -> Result<Option<UnixMillis>, ReadError> {
        let Some(last) = end.0.checked_sub(1).map(QueueOffset) else { return Ok(None) };
        if let LogRead::Local(stored) = self.message_in_queue(topic, queue, last)? {
            return Ok(stored.map(|stored| stored.store_timestamp));
        }
        if !self.has_left_queue(topic, queue, last) {
            return Ok(None);
        }
        if let Some(time) = self.archive_of(topic).and_then(|archive| archive.last_store_time(topic, queue, end)) {
            return Ok(Some(time));
        }
        if self.has_left_queue(topic, queue, end) {
            return Ok(self.known_store_time(topic, queue, end));
        }
        Ok(self.first_local_time())
    }
}
