//! Lists the born times of the old messages that a group has not finished, so that its inbox does not forget them.
//! `docs/reference/sql-contract.md` defines the subscription's id and the born time.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_protocol::ByteString;
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::retention::{NeededTimesCursor, NeededTimesPage, NeededTimesRequest};
use mq_protocol::subscription_id::{self, group_id, name_hash};
use mq_protocol::topic;
use rangemap::RangeSet;

use crate::broker::Broker;
use crate::broker::dead_letters::{MAX_SCANNED_LETTERS, RangeRead, consumed_topic};
use crate::broker::needed::UnfinishedRange;
use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::{Completion, CompletionResult, Operation, PendingResult, Service};

/// The unfinished messages of a group in one queue.
struct UnfinishedQueue {
    group: Arc<str>,
    topic: ByteString,
    offsets: RangeSet<QueueOffset>,
}

impl Service {
    /// Returns the next page of the born times. A page is from one queue, and may be empty.
    pub fn list_needed_times(
        &self,
        from: &Connection,
        request: NeededTimesRequest,
    ) -> PendingResult<'_, NeededTimesPage> {
        self.run(from, Operation::ListNeededTimes, |broker| {
            Ok(Completion::blocking(broker, move |broker| read_page(broker, request)))
        })
    }
}

fn read_page(broker: &Arc<Broker>, request: NeededTimesRequest) -> CompletionResult<NeededTimesPage> {
    let cursor = request.cursor.unwrap_or_default();
    let position = (cursor.topic_hash, cursor.queue);
    let mut queues = unfinished_queues(broker, request.subscription_id)?.split_off(&position);
    let Some(((topic_hash, queue), unfinished)) = queues.pop_first() else { return ready(NeededTimesPage::default()) };
    let next_queue = queues.keys().next().map(|&(topic_hash, queue)| NeededTimesCursor {
        topic_hash,
        queue,
        offset: QueueOffset::ZERO,
    });

    let from = if position == (topic_hash, queue) { cursor.offset } else { QueueOffset::ZERO };
    let bounds = broker.log.queue_bounds(&unfinished.topic, queue)?;
    let ranges =
        unfinished.offsets.iter().map(|range| range.start.max(from).max(bounds.min)..range.end.min(bounds.max));
    let read = RangeRead {
        topic: unfinished.topic.to_string(),
        queue,
        ranges: ranges.filter(|range| !range.is_empty()).collect(),
        // Most queues have no old message, and their first one shows that.
        max_messages: if from == QueueOffset::ZERO { 1 } else { MAX_SCANNED_LETTERS },
    };
    let broker = broker.clone();
    Ok(Completion::from_future(async move {
        let batch = read.run(&broker).await?;
        // A retry or a dead letter is stored long after it was born, so their queues are read to the end.
        let has_passed_old_messages = !topic::is_retry_or_dead_letter(&unfinished.topic)
            && batch.messages.last().is_some_and(|last| last.store_timestamp >= request.before);
        let rest = match batch.next {
            Some(offset) if !has_passed_old_messages => Some(NeededTimesCursor { topic_hash, queue, offset }),
            _ => next_queue,
        };
        ready(NeededTimesPage { times: old_times(&unfinished.group, &batch.messages, request), rest })
    }))
}

/// Returns the queues that may have messages of the subscription, in the order of a listing.
fn unfinished_queues(broker: &Broker, id: i64) -> Result<BTreeMap<(u32, QueueId), UnfinishedQueue>, BrokerError> {
    let mut queues = BTreeMap::new();
    for group in broker.metadata.groups.names() {
        if group_id(&*group) != subscription_id::split(id).0 {
            continue;
        }
        let mut ranges = broker.unfinished(&group);
        for (popped, offset) in broker.delivery.pops.messages_in_flight(&broker.metadata.offsets)? {
            if *popped.group == *group {
                let offsets = offset..offset.plus(1);
                ranges.push(UnfinishedRange { topic: popped.topic.clone(), queue: popped.queue_id, offsets });
            }
        }
        for UnfinishedRange { topic, queue, offsets } in ranges {
            if !offsets.is_empty() && (topic::is_retry_or_dead_letter(&topic) || is_topic_of(id, &topic)) {
                let entry = queues.entry((name_hash(topic.as_bytes()), queue));
                let empty = UnfinishedQueue { group: group.clone(), topic, offsets: RangeSet::new() };
                entry.or_insert(empty).offsets.insert(offsets);
            }
        }
    }
    Ok(queues)
}

fn old_times(group: &str, messages: &[StoredMessage], request: NeededTimesRequest) -> Vec<UnixMillis> {
    messages
        .iter()
        .map(|stored| &stored.message)
        .filter(|message| is_topic_of(request.subscription_id, consumed_topic(group, message)))
        .filter_map(inbox_born_time)
        .filter(|born| *born < request.before)
        .collect()
}

/// `None`: the message has no born time, so an inbox takes it for new.
fn inbox_born_time(message: &Message) -> Option<UnixMillis> {
    let delay_ms = message.property(name::DELAY_FROM_COMMIT_MS).and_then(|text| text.parse::<i64>().ok());
    let born = message.born_timestamp.0;
    (born > 0).then(|| UnixMillis(born.saturating_add(delay_ms.unwrap_or(0).max(0))))
}

fn is_topic_of(id: i64, topic: &str) -> bool {
    name_hash(topic) == subscription_id::split(id).1
}
