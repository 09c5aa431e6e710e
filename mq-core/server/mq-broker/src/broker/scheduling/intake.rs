//! Reads new messages for a scheduler.
//!
//! The queues of the topic are merged in the order of the log. So a key keeps its order even if it has moved to another
//! queue, as it does when queues are added. A topic with priorities is read from its highest queue instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use mq_protocol::body::TopicKind;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::pop::{MAX_MESSAGES, PopTopicKind};
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_store::AppendPriority;

use super::filters::MemberFilters;
use super::reads::max_copied_bytes;
use super::subscription::{ScheduledSubscription, SubscriptionState};
use crate::broker::Broker;
use crate::broker::dead_letters::RangeRead;
use crate::delivery::pop::GroupQueue;
use crate::delivery::scheduler::{
    Admission, Arrival, Change, HandOver, KeyHash, MAX_OVERFLOW_QUEUES, OriginHash, Place, Source,
};
use crate::error::{BrokerError, ErrorKind};

/// Limit of one admission, whose changes and copies are one append.
const MAX_ADMITTED: usize = 128;
/// The shortest read of a queue. Priorities need short reads, because no message can pass an entry.
const MIN_READ: usize = 4;
/// Limits of the entries of one scheduler and of all, at about 300 bytes each. At a limit the group's new messages stay
/// unread. The second one spares small schedulers, so that no group can stop the others.
const MAX_ENTRIES: usize = 1_000_000;
const MAX_TOTAL_ENTRIES: usize = 2_000_000;
const GUARANTEED_ENTRIES: usize = 10_000;

/// How one receive reads.
pub(crate) struct Intake<'i> {
    pub(crate) broker: &'i Arc<Broker>,
    pub(crate) subscription: &'i ScheduledSubscription,
    /// `None`: it reads only copies, whose messages have matched a filter before.
    pub(crate) filters: Option<&'i MemberFilters>,
    /// False if the group has opted out of order by key.
    pub(crate) obeys_keys: bool,
    pub(crate) is_orderly: bool,
}

/// The messages that were read from one queue.
struct QueueBatch {
    source: Source,
    from: QueueOffset,
    messages: Vec<StoredMessage>,
    /// The offset behind what was read.
    next: QueueOffset,
    has_more: bool,
}

impl ScheduledSubscription {
    /// Returns the queues whose next message a receive would read, each with its position.
    pub(crate) fn unread(&self, broker: &Broker, state: &SubscriptionState) -> Vec<(Source, QueueOffset)> {
        let entries = state.scheduler.len();
        let has_room = entries < GUARANTEED_ENTRIES
            || (entries < MAX_ENTRIES && broker.schedulers.entries.load(Relaxed) < MAX_TOTAL_ENTRIES);
        let unread = |source: Source| {
            let topic = self.topic_of(source.kind);
            let end = broker.log.store.queue_bounds(topic, source.queue).max;
            if state.scheduler.position(source).unwrap_or_default() >= end {
                return None;
            }
            let from = self.position(broker, &state.scheduler, source).unwrap_or_default();
            let is_open = if source.is_overflow() {
                state.stops.get(&source.queue).is_none_or(|key| state.scheduler.has_room(*key))
                    || (has_room && !has_room_for_copies(broker))
            } else {
                // An orderly pop from before the scheduler has not moved the group's offset yet.
                let queue = GroupQueue { topic: topic.clone(), group: self.group.clone(), queue_id: source.queue };
                (has_room || source.kind != PopTopicKind::Normal)
                    && !broker.delivery.pops.orders().is_blocked(&queue, None, broker.clock.now())
            };
            (from < end && is_open).then_some((source, from))
        };
        let is_read =
            |source: &Source| source.kind != PopTopicKind::Normal || state.scheduler.hand_over() == HandOver::None;
        self.sources(broker).filter(is_read).filter_map(unread).collect()
    }

    pub(crate) fn has_read_retries(&self, broker: &Broker, state: &SubscriptionState) -> bool {
        let mut retries =
            self.sources(broker).filter(|source| source.kind != PopTopicKind::Normal && !source.is_overflow());
        retries.all(|source| {
            let next = self.position(broker, &state.scheduler, source).unwrap_or_default();
            next >= broker.log.store.queue_end(self.topic_of(source.kind), source.queue)
        })
    }
}

impl<'i> Intake<'i> {
    /// Returns the intake of a scheduler that is moving its messages to members that pull.
    pub(crate) fn of_copies(broker: &'i Arc<Broker>, subscription: &'i ScheduledSubscription) -> Self {
        Self { broker, subscription, filters: None, obeys_keys: true, is_orderly: false }
    }

    /// Reads the next messages of each queue. Returns false if there are none.
    pub(crate) async fn read_more(&self) -> Result<bool, BrokerError> {
        let Self { broker, subscription, .. } = *self;
        let _one_at_a_time = subscription.intake.lock().await;
        // A later message of one queue must not pass one that becomes visible in another queue meanwhile.
        let visible = broker.log.store.visible();
        let mut unread = subscription.unread(broker, &subscription.lock());
        let topic = broker.metadata.topics.get(&subscription.topic);
        let has_priorities = topic.is_some_and(|config| TopicKind::from_attribute(&config) == TopicKind::Priority);
        let mut messages = (MAX_ADMITTED / unread.len().max(1)).clamp(MIN_READ, MAX_MESSAGES);
        if has_priorities {
            unread.reverse();
            messages = MIN_READ;
        }
        let mut of_topic = Vec::new();
        let mut failure = None;
        let mut has_read = false;
        for &(source, from) in &unread {
            if has_priorities && !of_topic.is_empty() {
                break;
            }
            match self.read(source, from, messages).await {
                Ok(batch) if source.kind == PopTopicKind::Normal => of_topic.push(batch),
                Ok(batch) => has_read |= self.admit(vec![batch], visible).await?,
                // A damaged queue must not stop the others.
                Err(error) if error.kind() == ErrorKind::Internal => failure = Some(error),
                Err(error) => return Err(error),
            }
        }
        has_read |= self.admit(of_topic, visible).await?;
        match failure {
            Some(error) if !has_read => Err(error),
            _ => Ok(has_read),
        }
    }

    async fn read(&self, source: Source, from: QueueOffset, messages: usize) -> Result<QueueBatch, BrokerError> {
        let (log, topic) = (&self.broker.log, self.subscription.topic_of(source.kind));
        let bounds = log.queue_bounds(topic, source.queue)?;
        let start = from.max(bounds.min);
        let batch = RangeRead::span(topic, source.queue, start..bounds.max, messages).run_short(self.broker).await?;
        let next = batch.next.unwrap_or(bounds.max);
        Ok(QueueBatch { source, from, messages: batch.messages, next, has_more: next < bounds.max })
    }

    /// Passes the messages on that no unread one precedes. Returns false if that changes nothing.
    async fn admit(&self, batches: Vec<QueueBatch>, visible: LogOffset) -> Result<bool, BrokerError> {
        if batches.is_empty() {
            return Ok(false);
        }
        let merged = merge(&batches, visible, max_copied_bytes(self.broker));
        let wanted: Vec<_> =
            merged.iter().filter(|(source, stored)| self.is_wanted(*source, stored)).copied().collect();
        let arrivals: Vec<_> = wanted.iter().map(|(source, stored)| self.arrival(*source, stored)).collect();
        let end = merged.last().map_or(LogOffset::ZERO, |(_, last)| last.log_offset.plus(1));
        let mut next = batches.iter().map(|batch| (batch.source, first_from(batch, end))).collect();
        loop {
            let queues = match self.write(&batches, &wanted, &arrivals, &mut next)? {
                Written::Done(has_changed) => return Ok(has_changed),
                Written::NeedsQueues(queues) => queues,
            };
            let name = self.subscription.topic_of(PopTopicKind::RetryV2).to_string();
            self.broker
                .run_blocking(move |broker| broker.metadata.topics.grow_pop_retry(&name, queues, broker.clock.now()))
                .await?;
        }
    }

    fn write(
        &self,
        batches: &[QueueBatch],
        wanted: &[(Source, &StoredMessage)],
        arrivals: &[Arrival],
        next: &mut BTreeMap<Source, QueueOffset>,
    ) -> Result<Written, BrokerError> {
        let Self { broker, subscription, .. } = *self;
        let (store, overflow_topic) = (&broker.log.store, subscription.topic_of(PopTopicKind::RetryV2));
        let mut state = subscription.lock();
        let position =
            |batch: &QueueBatch| subscription.position(broker, &state.scheduler, batch.source).unwrap_or_default();
        // An operator has moved or deleted the group meanwhile.
        if state.is_closed || batches.iter().any(|batch| position(batch) != batch.from) {
            return Ok(Written::Done(!state.is_closed));
        }
        let Admission { mut changes, copies, taken } =
            state
                .scheduler
                .admit(arrivals, has_room_for_copies(broker), |queue| store.queue_end(overflow_topic, queue));
        if let Some(last) = copies.iter().map(|(_, queue)| *queue).max() {
            store.check_reserve(AppendPriority::Delivery, 0)?;
            if !broker.read_queues(overflow_topic).any(|queue| queue == last) {
                return Ok(Written::NeedsQueues((last.0 + 1).next_power_of_two().min(MAX_OVERFLOW_QUEUES + 1)));
            }
        }
        if let Some(Arrival { place, key: Some(key), .. }) = arrivals.get(taken) {
            next.insert(place.source, place.offset);
            state.stops.insert(place.source.queue, *key);
        } else if batches[0].source.is_overflow() {
            state.stops.remove(&batches[0].source.queue);
        }
        let moved = batches.iter().filter(|batch| next[&batch.source] != batch.from);
        changes.extend(moved.map(|batch| Change::Position(batch.source, next[&batch.source])));
        let copy = |(index, queue): (usize, QueueId)| {
            let (arrival, (_, stored)) = (&arrivals[index], wanted[index]);
            waiting_copy(copy_for(broker, stored, overflow_topic, queue, arrival.failed_attempts), arrival.place)
        };
        let end =
            subscription.write_with_copies(broker, &mut state, changes, copies.into_iter().map(copy).collect())?;
        // The messages may be for a member that has gone back to waiting.
        if taken > 0 && state.filters.differ() {
            subscription.wake(broker, &state);
        }
        Ok(Written::Done(end.is_some()))
    }

    /// A copy has matched a filter before, so it is never skipped here.
    fn is_wanted(&self, source: Source, stored: &StoredMessage) -> bool {
        let properties = &stored.message.properties;
        let hook = self.broker.read_hook(&self.subscription.group, self.obeys_keys || self.is_orderly);
        (source.kind != PopTopicKind::Normal
            || self.filters.is_none_or(|filters| filters.own.wants(properties) || filters.other_wants(properties)))
            && hook.is_none_or(|hook| hook.allows_message(stored))
    }

    fn arrival(&self, source: Source, stored: &StoredMessage) -> Arrival {
        let message = &stored.message;
        let is_copy = source.is_overflow();
        let is_retry = source.kind != PopTopicKind::Normal;
        let copied_from =
            if is_copy { message.property(name::WAITING_FROM).and_then(Place::from_property) } else { None };
        let key = match message.property(name::SHARDING_KEY) {
            Some(key) if self.obeys_keys || self.is_orderly || is_copy => Some(KeyHash::of(key)),
            _ if self.is_orderly || is_copy => {
                Some(KeyHash::of_queue(copied_from.map_or(source, |from| from.source).queue))
            }
            _ => None,
        };
        Arrival {
            place: Place { source, offset: stored.queue_offset },
            copied_from,
            key,
            tags_code: message.tags_code(),
            bytes: stored.size,
            // Outside the retry topic, the count in the record is that of another group, as in a dead letter.
            failed_attempts: if is_retry { message.reconsume_times.max(0).cast_unsigned() } else { 0 },
            origin: if is_retry && !is_copy {
                message.property(name::ORIGIN_MESSAGE_ID).map(OriginHash::of)
            } else {
                None
            },
        }
    }
}

/// Copies leave the disk's reserve to acknowledgements.
fn has_room_for_copies(broker: &Broker) -> bool {
    let log = &broker.log;
    log.store.check_reserve(AppendPriority::Send, 0).is_ok() && log.holders.load().shortage.is_none()
}

enum Written {
    /// True if something has changed.
    Done(bool),
    /// The retry topic must first have this many queues.
    NeedsQueues(u32),
}

/// Returns the first messages of the batches in the order of the log. It ends where a queue may have an earlier one.
fn merge(batches: &[QueueBatch], visible: LogOffset, max_bytes: u64) -> Vec<(Source, &StoredMessage)> {
    let read_until = |batch: &QueueBatch| batch.messages.last().map_or(LogOffset::ZERO, |last| last.log_offset.plus(1));
    let end = batches.iter().filter(|batch| batch.has_more).map(read_until).fold(visible, Ord::min);
    let all = batches.iter().flat_map(|batch| batch.messages.iter().map(|stored| (batch.source, stored)));
    let mut merged: Vec<_> = all.filter(|(_, stored)| stored.log_offset < end).collect();
    merged.sort_by_key(|(_, stored)| stored.log_offset);
    let mut bytes = 0;
    let fits = |(_, stored): &(Source, &StoredMessage)| {
        let has_room = bytes < max_bytes;
        bytes += u64::from(stored.size);
        has_room
    };
    merged.into_iter().take(MAX_ADMITTED).take_while(fits).collect()
}

/// Returns the offset at which a queue continues once its messages below `end` of the log are taken.
fn first_from(batch: &QueueBatch, end: LogOffset) -> QueueOffset {
    batch.messages.iter().find(|stored| stored.log_offset >= end).map_or(batch.next, |stored| stored.queue_offset)
}

/// Returns a copy of a message for a queue of the group's retry topic.
pub(crate) fn copy_for(
    broker: &Broker,
    stored: &StoredMessage,
    topic: &str,
    queue_id: QueueId,
    failed_attempts: u32,
) -> Message {
    let mut properties = stored.message.parsed_properties();
    properties.remove(name::WAITING_FROM);
    // A message without a unique key is known by the place of its first record.
    if properties.get(name::ORIGIN_MESSAGE_ID).is_none() {
        let id = mq_protocol::message_id::offset_id(stored.message.store_host, stored.log_offset);
        properties.set(name::ORIGIN_MESSAGE_ID, id);
    }
    let properties = properties.encode();
    Message {
        topic: topic.into(),
        queue_id,
        store_host: broker.log.store_host,
        reconsume_times: failed_attempts.try_into().unwrap_or(i32::MAX),
        prepared_transaction_offset: LogOffset::ZERO,
        properties: if properties.len() <= MAX_PROPERTIES_BYTES {
            properties
        } else {
            stored.message.properties.clone()
        },
        ..stored.message.clone()
    }
}

/// A message whose properties are nearly full goes without the mark, which only operators' tools need.
fn waiting_copy(copy: Message, original: Place) -> Message {
    let mut properties = copy.parsed_properties();
    properties.set(name::WAITING_FROM, original.to_property());
    let properties = properties.encode();
    if properties.len() <= MAX_PROPERTIES_BYTES { Message { properties, ..copy } } else { copy }
}
