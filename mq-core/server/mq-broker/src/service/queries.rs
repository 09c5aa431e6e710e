//! Finds offsets and messages without consuming them: a queue's range, an offset by time, messages by key or by
//! position.

use bytes::Bytes;
use mq_protocol::body::KeyTopicsQuery;
use mq_protocol::header::{QueryMessage, SearchOffset};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::StoredMessage;
use mq_protocol::{ByteString, record, topic};
use mq_store::{BoundaryType, KeyQueryResult, QueryKeyKind, TimeWindow};

use super::access::{read_before_authorization, with_authorized_message};
use super::completion::{after_read, ready, when_read};
use super::{Completion, Operation, PendingResult, Service};
use crate::broker::{Broker, Log, LogRead, Target};
use crate::control::RECORDS;
use crate::delivery::deleted_copies::WAITING_TOPICS;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;

/// `maxMsgsNumBatch` and `defaultQueryMaxNum`.
const MAX_MESSAGES: i32 = 64;
const MAX_PER_UNIQUE_KEY: i32 = 32;

impl Service {
    pub fn max_offset(&self, from: &Connection, topic: &str, queue: QueueId) -> PendingResult<'_, QueueOffset> {
        self.begin(from, Operation::MaxOffset, [Target::Topic(topic)])
            .run(|broker| ready(broker.log.store.queue_bounds(topic, queue).max))
    }

    pub fn min_offset(&self, from: &Connection, topic: &str, queue: QueueId) -> PendingResult<'_, QueueOffset> {
        self.begin(from, Operation::MinOffset, [Target::Topic(topic)])
            .run(|broker| ready(broker.log.queue_bounds(topic, queue)?.min))
    }

    pub fn offset_by_time(&self, from: &Connection, header: SearchOffset) -> PendingResult<'_, QueueOffset> {
        self.begin(from, Operation::OffsetByTime, [Target::Topic(&header.topic)]).run_blocking(move |broker| {
            let upper = header.boundary_type.is_some_and(|boundary| boundary.eq_ignore_ascii_case("upper"));
            let boundary = if upper { BoundaryType::Upper } else { BoundaryType::Lower };
            when_read(broker.log.offset_by_time(&header.topic, header.queue_id, header.timestamp, boundary)?)
        })
    }

    /// Returns when the oldest message of a queue was stored. `None`: the queue is empty.
    pub fn earliest_store_time(
        &self,
        from: &Connection,
        topic: ByteString,
        queue: QueueId,
    ) -> PendingResult<'_, Option<UnixMillis>> {
        self.begin(from, Operation::EarliestStoreTime, [Target::Topic(&topic)]).run_blocking(move |broker| {
            let first = broker.log.queue_bounds(&topic, queue)?.min;
            let message = broker.log.message_in_queue(&topic, queue, first)?;
            when_read(message.map(|message| message.map(|message| message.store_timestamp)))
        })
    }

    /// Finds messages by key in the index. Also a result without records says how far the index has come.
    pub fn query_messages(&self, from: &Connection, header: QueryMessage) -> PendingResult<'_, KeyQueryResult> {
        let named = Target::Topic(&header.topic);
        let is_filtered = WAITING_TOPICS.contains(&&*header.topic)
            && !self.broker.allows(from, Operation::FindMessages.requirement(), named);
        let target = if is_filtered { Target::Record { group: None } } else { named };
        let caller = from.clone();
        self.begin(from, Operation::FindMessages, [target]).run(|broker| {
            if !broker.settings.config.index_messages {
                return Err(BrokerError::not_indexed());
            }
            let unique = header.unique_key_query == Some(true);
            let (kind, max) =
                if unique { (QueryKeyKind::Unique, MAX_PER_UNIQUE_KEY) } else { (QueryKeyKind::Any, header.max_num) };
            let max = max.clamp(0, MAX_MESSAGES) as usize;
            let window = TimeWindow { from: header.begin_timestamp, to: header.end_timestamp };
            Ok(Completion::blocking(broker, move |broker| {
                let read = broker.log.query(&header.topic, &header.key, kind, window, max);
                let deleted_copies = broker.log.deleted_copies.clone();
                let read = read.map(|read| {
                    read.map(move |mut found: KeyQueryResult| {
                        found.records.retain(|record| !deleted_copies.hides_record(record));
                        found
                    })
                });
                if !is_filtered {
                    return when_read(read?);
                }
                after_read(broker, read_before_authorization(read)?, move |broker, found| {
                    ready(KeyQueryResult { records: filter_by_real_topic(broker, &caller, found.records)?, ..found })
                })
            }))
        })
    }

    /// Returns the topics in which [`Service::query_messages`] may find the key. It also returns those that the caller may not
    /// search, whatever they have, and those whose search needs the archive or fails.
    pub fn topics_of_key(&self, from: &Connection, query: KeyTopicsQuery) -> PendingResult<'_, Vec<String>> {
        let caller = from.clone();
        self.run_blocking(from, Operation::FindTopicsOfKey, move |broker| {
            let KeyTopicsQuery { key, mut topics, since } = query;
            if !broker.settings.config.index_messages {
                return Err(BrokerError::not_indexed());
            }
            if topics.len() > KeyTopicsQuery::MAX_TOPICS || key.len() > MAX_PROPERTIES_BYTES {
                let limit = KeyTopicsQuery::MAX_TOPICS;
                let reason = format!("a request may have {limit} topics, and a key of {MAX_PROPERTIES_BYTES} bytes");
                return Err(BrokerError::new(ErrorKind::InvalidArgument, reason));
            }
            let window = TimeWindow { from: since, to: UnixMillis(i64::MAX) };
            let lacks_key = |topic: &str| {
                let read = broker.log.query(topic, &key, QueryKeyKind::Any, window, MAX_MESSAGES as usize);
                matches!(read, Ok(LogRead::Local(found)) if found.records.is_empty())
            };
            let requirement = Operation::FindMessages.requirement();
            topics.retain(|topic| !(broker.allows(&caller, requirement, Target::Topic(topic)) && lacks_key(topic)));
            ready(topics)
        })
    }

    /// Returns the record of the visible message at a position of the log.
    pub fn view_message(&self, from: &Connection, at: LogOffset) -> PendingResult<'_, Bytes> {
        let caller = from.clone();
        self.begin(from, Operation::FindMessages, [Target::Record { group: None }]).run_blocking(move |broker| {
            with_authorized_message(broker, &caller, Operation::FindMessages, None, at, |_, stored| {
                ready(encode_record(&stored))
            })
        })
    }

    /// Returns a durable record of any topic that need not be visible yet. A plain slave compares its log with it.
    pub fn view_durable_record(&self, from: &Connection, at: LogOffset) -> PendingResult<'_, Bytes> {
        let is_for_nodes = may_have_signing_keys(&self.broker);
        let operation = if is_for_nodes { Operation::ReadLog } else { Operation::ReadDurableRecord };
        self.run_blocking(from, operation, move |broker| {
            // A replica of a group has no plain slaves.
            if broker.replication.role.replica().is_some() {
                return Err(BrokerError::no_message_at(at));
            }
            let record = broker.log.store.durable_record(at)?.ok_or_else(|| BrokerError::no_message_at(at))?;
            if !is_for_nodes && may_have_signing_keys(broker) {
                // The first user was created since this request was admitted.
                return Err(BrokerError::no_message_at(at));
            }
            // The copy reads the pages here, and not on the caller's thread.
            ready(Bytes::copy_from_slice(&record))
        })
    }
}

/// Filters records of [`WAITING_TOPICS`], keeping those whose `REAL_TOPIC` the caller may search. Fails unless the
/// caller also has the Get permission on that topic, because a consumer must not see a message before it is committed
/// and due.
fn filter_by_real_topic(broker: &Broker, from: &Connection, records: Vec<Bytes>) -> Result<Vec<Bytes>, BrokerError> {
    let mut allowed = Vec::new();
    for record in records {
        if let Ok(stored) = StoredMessage::decode(&record)
            && let Some(topic) = stored.message.property(name::REAL_TOPIC)
            && broker.allows(from, Operation::FindMessages.requirement(), Target::Topic(topic))
        {
            broker.authorize(from, Operation::DescribeTopic.requirement(), [Target::Topic(topic)])?;
            allowed.push(record);
        }
    }
    Ok(allowed)
}

/// Returns true if the local record with this offset id belongs to a deleted topic. It may wait for the disk.
pub(super) fn is_deleted_copy(log: &Log, offset_id: &str) -> bool {
    let stored = parse_offset_id(offset_id).and_then(|(_, at)| log.local_message_at(at).ok()?);
    stored.is_some_and(|stored| log.deleted_copies.hides(&stored))
}

/// Returns true if the log has control records that only nodes may read. A master decides as its port for slaves does,
/// so that a slave which may copy the log can also compare it. A slave may have a user's record before the user.
fn may_have_signing_keys(broker: &Broker) -> bool {
    broker.log.store.queue_end(topic::CONTROL, RECORDS) > QueueOffset::ZERO
        && broker.replication.role.master().is_none_or(|master| master.port().is_nodes_only())
}

pub(super) fn encode_record(stored: &StoredMessage) -> Bytes {
    let mut record = Vec::with_capacity(stored.size as usize);
    stored.message.encode(&mut record).expect("it was encoded once");
    record::stamp(&mut record, stored.queue_offset, stored.log_offset, stored.store_timestamp);
    record.into()
}
