//! The reader: the log as clients see it. It shows local, archived and carried messages as one, without deleted and
//! expired ones.
//! Every read for a client comes here. The broker's own readers of system topics read the store.
//!
//! A read may wait for the disk, but never for the bucket. It is *pending* then, and its caller continues later. A
//! segment may be removed at any moment, so each read uses the store first and checks afterwards whether the result
//! still holds.

mod fetch;
mod lite;
mod log_read;
mod messages;
mod popped;
mod queue;
mod times;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::topic;
use mq_store::QueueBounds;
use mq_tier::{Archive, TierError};

pub(crate) use self::lite::{LiteMessageReader, ScanBuffers};
pub(crate) use self::log_read::LogRead;
pub(crate) use self::popped::PoppedMessageReads;
pub(crate) use self::queue::{QueueRead, QueueReader};
pub(crate) use self::times::StoreOrder;
use super::Log;
use super::topic_expiry::TopicExpiryTable;
use crate::error::{BrokerError, ErrorKind};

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

    /// Returns an offset below which a queue has no message anywhere, whatever its topic's retention hides.
    pub(crate) fn first_stored_offset(&self, topic: &str, queue: QueueId) -> QueueOffset {
        let local = self.store.queue_bounds(topic, queue);
        // Until the archive is listed, it may have every message that was not deleted with its topic.
        let bounds = self.bounds_from(topic, queue, local, QueueOffset::ZERO);
        bounds.map_or_else(|_| self.deletions.deleted_below(topic, queue), |bounds| bounds.min)
    }

    fn merge_bounds(&self, topic: &str, queue: QueueId, local: QueueBounds) -> Result<QueueBounds, BrokerError> {
        self.bounds_from(topic, queue, local, expired_below(&self.topic_expiry, topic, queue))
    }

    /// Extends the local bounds by the archived and carried messages from `floor` on.
    fn bounds_from(
        &self,
        topic: &str,
        queue: QueueId,
        local: QueueBounds,
        mut floor: QueueOffset,
    ) -> Result<QueueBounds, BrokerError> {
        let mut min = local.min;
        if floor < local.min
            && let Some(archive) = self.archive_of(topic)
        {
            floor = floor.max(self.deletions.deleted_below(topic, queue));
            if floor < local.min
                && let Some(archived) = archive.queue_bounds(topic, queue)?
                && archived.min.max(floor) < archived.max
            {
                min = min.min(archived.min);
            }
        }
        if floor < min
            && let Some((carried, _)) = self.carried.first_range(topic, queue, floor..min)
        {
            min = carried.start;
        }
        Ok(QueueBounds { min: min.max(floor).min(local.max), max: local.max })
    }

    /// The control topic has signing keys, and is never read from the archive.
    fn archive_of(&self, topic: &str) -> Option<&Archive> {
        if topic == topic::CONTROL { None } else { self.archive.as_ref() }
    }

    /// Returns true if a reader at this offset needs the bucket or a pack. It is a hint, and reads nothing.
    pub(crate) fn has_left_queue(&self, topic: &str, queue: QueueId, offset: QueueOffset) -> bool {
        offset < self.store.queue_bounds(topic, queue).min && offset >= self.known_bounds(topic, queue).min
    }

    /// Returns true if a read of so many messages from this offset on is unlikely to wait for the disk.
    pub(crate) fn is_in_memory(&self, topic: &str, queue: QueueId, from: QueueOffset, messages: usize) -> bool {
        let store = &self.store;
        store.are_entries_verified(topic, queue, from, messages)
            && matches!(store.log_offset(topic, queue, from), Ok(Some(at)) if at >= self.cold_below().max(store.min_local()))
    }

    /// Returns the first offset that is neither archived, carried nor expired.
    pub(crate) fn first_local_offset(&self, topic: &str, queue: QueueId) -> QueueOffset {
        self.store.queue_bounds(topic, queue).min.max(self.known_bounds(topic, queue).min)
    }

    /// Returns a place in the log below which no message can be read.
    pub(crate) fn min_readable(&self) -> LogOffset {
        if self.archive.is_some() { LogOffset::ZERO } else { self.store.min_readable() }
    }
}

fn expired_below(table: &TopicExpiryTable, topic: &str, queue: QueueId) -> QueueOffset {
    table.load().get(topic).map_or(QueueOffset::ZERO, |expiry| expiry.expired(queue))
}

/// Every client repeats a read after this error, and keeps its offset.
impl From<TierError> for BrokerError {
    fn from(error: TierError) -> Self {
        Self::new(ErrorKind::Unavailable, error.to_string())
    }
}
