//! The journal of the schedulers. A record has changes of one group and topic, in postcard's format. The copies that
//! belong to them follow it in one group of the log, so that a crash or failover keeps both or neither.

use std::net::SocketAddr;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::{ReadError, Store};
use serde::{Deserialize, Serialize};
use tracing::error;

use super::record::{ControlRecord, SCHEDULERS, read_visible, visible_offsets};
use crate::delivery::scheduled_messages::first_at;
use crate::delivery::scheduler::Change;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SchedulerRecord {
    /// The number of copies that follow this record in the log.
    pub(crate) copies: usize,
    /// The records of this queue from `base` on have the whole state. A renewal moves it to its own first record.
    pub(crate) base: QueueOffset,
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) changes: Vec<Change>,
}

impl SchedulerRecord {
    pub(crate) fn message(&self, host: SocketAddr, now: UnixMillis) -> Message {
        let body = postcard::to_stdvec(self).expect("a vector takes any value of a known length");
        ControlRecord::Scheduler(body.into()).message(SCHEDULERS, host, now)
    }

    /// Returns how many copies follow a record. `None`: it is another message.
    pub(crate) fn copies_after(message: &Message) -> Option<usize> {
        if message.queue_id != SCHEDULERS || message.topic != topic::CONTROL {
            return None;
        }
        postcard::from_bytes(&message.body).ok()
    }

    /// Returns the offset of the next record.
    pub(crate) fn end(store: &Store) -> QueueOffset {
        store.queue_end(topic::CONTROL, SCHEDULERS)
    }

    /// Returns the base of the last committed record. `None`: there is no record.
    pub(crate) fn committed_base(store: &Store) -> Result<Option<QueueOffset>, ReadError> {
        let bounds = store.queue_bounds(topic::CONTROL, SCHEDULERS);
        for offset in (bounds.min.0..bounds.max.0).rev().map(QueueOffset) {
            let is_committed =
                store.log_offset(topic::CONTROL, SCHEDULERS, offset)?.is_some_and(|at| at < store.high_watermark());
            if is_committed && let Some(record) = Self::read(store, offset)? {
                return Ok(Some(record.base));
            }
        }
        Ok((bounds.min < bounds.max).then_some(bounds.min))
    }

    /// Returns the first record that a start has to read. It may wait for the disk.
    pub(crate) fn needed_from(store: &Store) -> Result<Option<LogOffset>, ReadError> {
        Self::committed_base(store)?.map_or(Ok(None), |base| first_at(store, topic::CONTROL, SCHEDULERS, base))
    }

    /// Returns the offsets of the readable records from `from` on.
    pub(crate) fn offsets(store: &Store, from: QueueOffset) -> impl Iterator<Item = QueueOffset> {
        visible_offsets(store, SCHEDULERS, from)
    }

    /// Returns `None` for a record that has expired or is damaged.
    pub(crate) fn read(store: &Store, offset: QueueOffset) -> Result<Option<Self>, ReadError> {
        let error = match read_visible(store, SCHEDULERS, offset)? {
            None => return Ok(None),
            Some(Ok((_, ControlRecord::Scheduler(body)))) => match postcard::from_bytes(&body) {
                Ok(record) => return Ok(Some(record)),
                Err(error) => error.to_string(),
            },
            Some(other) => other.err().unwrap_or_else(|| "the record has another type".to_owned()),
        };
        error!(
            %offset, error,
            "a record of scheduled deliveries is unreadable, so a group may miss its messages or get them twice; run \
             `mq store verify`, and reset the groups to the time of the damage"
        );
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use mq_protocol::ids::QueueId;
    use mq_protocol::pop::PopTopicKind;

    use super::*;
    use crate::delivery::scheduler::{Entry, EntryId, Filter, HandOver, KeyHash, Place, Source, Span, State};

    #[test]
    fn record_has_the_documented_bytes() {
        let source = Source { kind: PopTopicKind::RetryV2, queue: QueueId(3) };
        let entry = Entry {
            place: Place { source, offset: QueueOffset(300) },
            copied_from: None,
            key: Some(KeyHash::of_queue(QueueId(9))),
            tags_code: -1,
            bytes: 100,
            failed_attempts: 4,
            delivered_at: Some(UnixMillis(5)),
            state: State::Retrying(Span { start: UnixMillis(6), end: UnixMillis(7) }),
            error: Some("e".into()),
            max_retries: Some(3),
            expiries: 2,
        };
        let changes = vec![
            Change::Put(EntryId(8), entry),
            Change::Remove(EntryId(7)),
            Change::Position(source, QueueOffset(1)),
            Change::AddFilter(Filter("TAG".into(), "*".into())),
            Change::Close,
            Change::HandOver(HandOver::Moved),
        ];
        let record = SchedulerRecord { copies: 2, base: QueueOffset(1), group: "g".into(), topic: "T".into(), changes };
        let message = record.message(SocketAddr::from(([127, 0, 0, 1], 1)), UnixMillis(1));
        let parts: [&[u8]; 6] = [
            &[2, 1, 1, b'g', 1, b'T', 6],
            &[0, 8, 2, 3, 0xac, 2, 0, 1, 9, 1, 100, 4, 1, 10, 2, 12, 14, 1, 1, b'e', 1, 3, 2],
            &[1, 7],
            &[2, 2, 3, 1],
            b"\x04\x03TAG\x01*",
            &[6, 7, 2],
        ];
        assert_eq!(message.body, parts.concat());
        assert_eq!(SchedulerRecord::copies_after(&message), Some(2));
    }
}
