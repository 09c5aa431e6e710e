//! Decides which records of other topics belong to a deleted topic: its half messages and parked copies, its timers and
//! delayed messages, and its retries and dead letters. No client reads them, and none is delivered. The messages of a
//! topic that is created again are not affected.

use bytes::Bytes;
use mq_protocol::ids::QueueId;
use mq_protocol::properties::{self, name};
use mq_protocol::record::StoredMessage;
use mq_protocol::record_view::RecordView;
use mq_protocol::topic;
use mq_store::Store;
use txn_coordinator::was_sent_before;

use crate::delivery::timers::first_offset;
use crate::tables::topic_deletions::{DeletionMark, SharedDeletionMarks};

/// The system topics that store messages, such as half or delayed ones, until they are published to their `REAL_TOPIC`.
pub(crate) const WAITING_TOPICS: [&str; 4] = [topic::HALF, topic::CHECK_MAX_TIME, topic::SCHEDULE, topic::TIMER];

#[derive(Clone)]
pub(crate) struct DeletedCopyFilter(pub(crate) SharedDeletionMarks);

impl DeletedCopyFilter {
    /// Returns true if a reader of this topic has to look at each record.
    pub(crate) fn applies_to(&self, topic: &str) -> bool {
        (topic::is_retry_or_dead_letter(topic) || WAITING_TOPICS.contains(&topic)) && !self.0.load().is_empty()
    }

    pub(crate) fn hides(&self, stored: &StoredMessage) -> bool {
        let Some(mark) = self.mark_of(&stored.message.topic, &stored.message.properties) else { return false };
        match &*stored.message.topic {
            topic::HALF | topic::CHECK_MAX_TIME => was_sent_before(stored, mark.log_end, mark.half_end.into()),
            topic::TIMER => first_offset(stored).unwrap_or(stored.log_offset) < mark.log_end,
            _ => stored.log_offset < mark.log_end,
        }
    }

    /// Like [`Self::hides`]. It decodes only the records of topics that were ever deleted.
    pub(crate) fn hides_record(&self, record: &[u8]) -> bool {
        RecordView::read(record).is_ok_and(|view| self.mark_of(view.topic, view.properties).is_some())
            && StoredMessage::decode(&Bytes::copy_from_slice(record)).is_ok_and(|stored| self.hides(&stored))
    }

    /// Returns the last deletion of the topic to which a record of the topic `holder` was sent.
    fn mark_of(&self, holder: &str, text: &str) -> Option<DeletionMark> {
        let is_waiting = WAITING_TOPICS.contains(&holder);
        let target = if is_waiting { properties::find(text, name::REAL_TOPIC)? } else { holder };
        if topic::is_retry_or_dead_letter(target) {
            self.0.load().get(properties::find(text, name::RETRY_TOPIC)?)
        } else if is_waiting {
            self.0.load().get(target)
        } else {
            None
        }
    }
}

/// Returns the mark of a deletion that happens now.
pub(crate) fn current_mark(store: &Store) -> DeletionMark {
    DeletionMark { half_end: store.queue_end(topic::HALF, QueueId(0)), log_end: store.end() }
}
