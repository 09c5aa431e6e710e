//! One pop: chooses the queues, reads their messages, and records what it took.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use bytestring::ByteString;
use mq_protocol::body::{PopCheckpointRecord, TopicConfig, TopicKind};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::pop::{ORDERLY, PopTopicKind, PoppedQueueOffsets, ReceiptHandle};
use mq_protocol::properties::name;
use mq_protocol::record::{self, QUEUE_OFFSET_AT, StoredMessage};
use mq_store::{Clock, PullLimits, PullStatus, PulledRecords, ReadError};
use parking_lot::MutexGuard;

use super::ReceivedMessage;
use super::pull_rules::lower;
use super::read_rules::{self, is_far_behind, transfer_limits};
use crate::broker::{Broker, LogRead, QueueRead, QueueReader};
use crate::delivery::pop::{DeliveryCounts, GroupQueue, PopState};
use crate::error::BrokerError;
use crate::limits::MAX_POP_BYTES;
use crate::peers::clients::FilterConflict;
use crate::peers::held_pops::{PopOptions, PopRequest};
use crate::tables::offsets::OffsetTable;

/// The result of a pop. Clients read its fields also if it has no messages.
#[derive(Clone, Debug)]
pub(crate) struct PopResult {
    pub(crate) status: PopStatus,
    pub(crate) pop_time: UnixMillis,
    pub(crate) invisible_time: i64,
    pub(crate) revive_qid: u32,
    /// The offsets of the messages in each queue, in the order of the records.
    pub(crate) shares: Vec<PoppedQueueOffsets>,
    /// The records.
    pub(crate) slices: Vec<Bytes>,
    /// The length of all slices.
    pub(crate) bytes: usize,
    /// The number of messages that remain in the queues that were read.
    pub(crate) rest: u64,
    /// How often the messages of each queue were delivered before. It is empty unless the pop is orderly.
    pub(crate) delivery_counts: BTreeMap<(PopTopicKind, QueueId), DeliveryCounts>,
    /// The messages of lite topics and of schedulers. They are decoded already, so they have no shares and slices.
    pub(super) decoded: Vec<ReceivedMessage>,
    /// The log offset that must be durable before the client gets the messages.
    pub(super) waits_for: Option<LogOffset>,
    pub(super) messages: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PopStatus {
    Found,
    /// No message has arrived in time.
    Empty,
    /// A limit, or a restriction that came while it waited, has ended the pop.
    Rejected(BrokerError),
}

impl PopResult {
    /// Makes a result without messages.
    pub(super) fn new(request: &PopRequest, status: PopStatus, now: UnixMillis) -> Self {
        Self {
            status,
            pop_time: now,
            invisible_time: request.pop.as_ref().map_or(0, |options| options.invisible_time),
            revive_qid: if request.order { ORDERLY } else { 0 },
            shares: Vec::new(),
            slices: Vec::new(),
            bytes: 0,
            rest: 0,
            delivery_counts: BTreeMap::new(),
            decoded: Vec::new(),
            waits_for: None,
            messages: 0,
        }
    }
}

/// Takes messages up to the limit in the options. It usually reads the retry topics after the topic, and sometimes
/// before it, so that neither starves the other.
pub(super) fn take(
    broker: &Arc<Broker>,
    request: &PopRequest,
    options: &PopOptions,
    source: PopReadTier,
    reader: &mut QueueReader,
) -> Result<PopResult, BrokerError> {
    let revive_qid = if request.order { ORDERLY } else { broker.delivery.pops.pick_revive_queue().0 };
    let mut popped = PopResult { revive_qid, ..PopResult::new(request, PopStatus::Found, broker.clock.now()) };
    let retries_first = fastrand::u8(0..100) < broker.delivery.pops.config.retry_first_percent;
    let mut failure = None;
    let conflict = broker.peers.clients.filter_conflict(&request.group, &request.topic, &options.selector);
    for (mark, group_queue) in group_queues(broker, request, retries_first) {
        let scan = QueueScan {
            broker,
            request,
            options,
            conflict: conflict.as_ref(),
            source,
            mark,
            group_queue: &group_queue,
        };
        // One failing queue must not stop the others.
        if let Err(rejection) = scan.take(reader, &mut popped) {
            failure = failure.or(Some((group_queue, rejection)));
        }
    }
    if popped.messages == 0 {
        return match failure {
            Some((_, rejection)) if !reader.is_pending() || reader.has_waited() => Err(rejection),
            _ => Ok(popped),
        };
    }
    if let Some((group_queue, rejection)) = failure {
        tracing::warn!(topic = %group_queue.topic, queue = %group_queue.queue_id, "not popped: {}", rejection.message);
    }
    // The `positions` of the next pop would lack a queue without an offset.
    reader.detach_seek();
    Ok(popped)
}

/// Returns true if a pop might read messages that are on disk only.
pub(super) fn may_read_disk(broker: &Broker, request: &PopRequest, options: &PopOptions) -> Result<bool, ReadError> {
    let Broker { log, metadata, delivery, .. } = broker;
    let pops = &delivery.pops;
    for (_, GroupQueue { topic, group, queue_id }) in group_queues(broker, request, false) {
        let group_queue = GroupQueue { topic, group, queue_id };
        let Some(position) = pops.position(&group_queue, &metadata.offsets) else { continue };
        if !log.store.are_entries_verified(&group_queue.topic, queue_id, position, options.max_messages) {
            return Ok(true);
        }
        let entry = log.store.entry(&group_queue.topic, queue_id, position)?;
        if entry.is_some_and(|entry| is_far_behind(log, entry.log_offset)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if a pop may find a message. A queue does not count while it waits for another member.
pub(super) fn has_message(broker: &Broker, request: &PopRequest, conflict: Option<&FilterConflict>) -> bool {
    let Broker { log, metadata, delivery, clock, .. } = broker;
    let pops = &delivery.pops;
    let waits = |group_queue: &GroupQueue| {
        let position = open_position(&metadata.offsets, pops, &**clock, request, group_queue)?;
        let GroupQueue { topic, queue_id, .. } = group_queue;
        let position = position.unwrap_or_else(|| log.known_bounds(topic, *queue_id).min);
        let is_stopped = conflict.is_some_and(|conflict| conflict.has_stopped_at(topic, *queue_id, position));
        Some(!is_stopped && log.store.queue_bounds(topic, *queue_id).max > position)
    };
    group_queues(broker, request, false).iter().any(|(_, group_queue)| waits(group_queue) == Some(true))
}

/// Returns where a pop would read those of its queues that are open and have an offset. A notification reads none.
pub(super) fn positions(broker: &Broker, request: &PopRequest) -> Vec<(GroupQueue, QueueOffset)> {
    if request.pop.is_none() {
        return Vec::new();
    }
    let Broker { metadata, delivery, clock, .. } = broker;
    let position = |(_, group_queue): (PopTopicKind, GroupQueue)| {
        let from = open_position(&metadata.offsets, &delivery.pops, &**clock, request, &group_queue)??;
        Some((group_queue, from))
    };
    group_queues(broker, request, false).into_iter().filter_map(position).collect()
}

/// Returns the messages that the next pop would see, without taking them.
pub(super) fn peek(
    broker: &Broker,
    request: &PopRequest,
    max_messages: usize,
    reader: &mut QueueReader,
) -> Result<PopResult, BrokerError> {
    let Broker { log, metadata, delivery, clock, .. } = broker;
    let pops = &delivery.pops;
    let mut slices = Vec::new();
    let mut bytes = 0;
    let mut messages = 0;
    let mut rest = 0;
    for (_, group_queue) in group_queues(broker, request, false) {
        let bounds = log.queue_bounds(&group_queue.topic, group_queue.queue_id)?;
        let from = pops.position(&group_queue, &metadata.offsets).unwrap_or(bounds.min).clamp(bounds.min, bounds.max);
        rest += bounds.max.0 - from.0;
        if messages < max_messages && bytes < MAX_POP_BYTES {
            let limits = PullLimits { messages: max_messages - messages, bytes: MAX_POP_BYTES - bytes };
            let read = QueueRead {
                topic: &group_queue.topic,
                queue: group_queue.queue_id,
                from,
                limits,
                selector: None,
                conflict: None,
                hook: None,
            };
            let Some(pulled) = reader.read(log, read)? else { continue };
            bytes += pulled.bytes;
            messages += pulled.messages;
            slices.extend(pulled.slices);
        }
    }
    let status = if slices.is_empty() { PopStatus::Empty } else { PopStatus::Found };
    Ok(PopResult { slices, bytes, rest, ..PopResult::new(request, status, clock.now()) })
}

/// Returns the queues of a pop in the order in which it reads them. It begins at a random queue. In a topic with
/// priorities it begins at the last queue, which has the highest priority, and retries always come last.
fn group_queues(broker: &Broker, request: &PopRequest, retries_first: bool) -> Vec<(PopTopicKind, GroupQueue)> {
    let metadata = &broker.metadata;
    let all_queues = |mark: PopTopicKind, config: &TopicConfig| {
        let queues = config.read_queue_nums.max(1);
        let first = if has_priorities(config) { 0 } else { fastrand::u32(0..queues) };
        let topic = ByteString::from(config.topic_name.as_str());
        let group_queue =
            |queue_id| (mark, GroupQueue { topic: topic.clone(), group: request.group.clone(), queue_id });
        (0..queues).rev().map(|at| group_queue(QueueId((first + at) % queues))).collect::<Vec<_>>()
    };
    let config = metadata.topics.get(&request.topic);
    let retries_first = retries_first && !config.as_deref().is_some_and(has_priorities);
    let own = match (request.queue_id, config) {
        (Some(queue_id), _) => {
            vec![(
                PopTopicKind::from_topic(&request.topic),
                GroupQueue { topic: request.topic.clone(), group: request.group.clone(), queue_id },
            )]
        }
        (None, Some(config)) => all_queues(PopTopicKind::from_topic(&request.topic), &config),
        (None, None) => Vec::new(),
    };
    // An orderly pop makes no retries, but its group may have earlier ones, and resent dead letters.
    let retry = |mark: &PopTopicKind| {
        let config = metadata.topics.get(&mark.topic(&request.topic, &request.group))?;
        broker.pops_read(*mark, &request.group, &config.topic_name).then(|| all_queues(*mark, &config))
    };
    let retries: Vec<_> = [PopTopicKind::RetryV2, PopTopicKind::RetryV1].iter().filter_map(retry).flatten().collect();
    if retries_first { [retries, own].concat() } else { [own, retries].concat() }
}

fn has_priorities(config: &TopicConfig) -> bool {
    TopicKind::from_attribute(config) == TopicKind::Priority
}

/// Returns where a pop would read a queue. `None`: the queue is blocked now. The inner `None`: the group has no offset
/// in it.
fn open_position(
    offsets: &OffsetTable,
    pops: &PopState,
    clock: &dyn Clock,
    request: &PopRequest,
    group_queue: &GroupQueue,
) -> Option<Option<QueueOffset>> {
    if request.order && pops.orders().is_blocked(group_queue, request.attempt_id.as_deref(), clock.now()) {
        return None;
    }
    let full = |limit: usize| !request.order && pops.in_flight(group_queue) > limit;
    if pops.config.queue_threshold().is_some_and(full) {
        return None;
    }
    Some(pops.position(group_queue, offsets))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PopReadTier {
    /// On a thread of the runtime. All messages are probably in memory.
    Memory,
    /// On the blocking pool.
    Disk,
}

/// How often a pop reads ahead before it gets the lock, if others move the position meanwhile.
const MAX_READ_AHEADS: usize = 4;

/// One queue of one pop.
struct QueueScan<'v> {
    broker: &'v Arc<Broker>,
    request: &'v PopRequest,
    options: &'v PopOptions,
    conflict: Option<&'v FilterConflict>,
    source: PopReadTier,
    mark: PopTopicKind,
    group_queue: &'v GroupQueue,
}

impl QueueScan<'_> {
    /// Locks the queue, so that only one pop at a time reads it. Messages on disk are read before, because pops of
    /// this queue and of some others wait for the lock.
    fn lock(&self, popped: &PopResult) -> MutexGuard<'_, ()> {
        let Self { broker, group_queue, .. } = *self;
        if self.source == PopReadTier::Memory || !self.has_room(popped) {
            return broker.delivery.pops.lock(group_queue);
        }
        let mut read_at = None;
        for _ in 0..MAX_READ_AHEADS {
            let lock = broker.delivery.pops.lock(group_queue);
            let next = broker
                .delivery
                .pops
                .position(group_queue, &broker.metadata.offsets)
                .filter(|next| read_at != Some(*next));
            let Some(next) = next else { return lock };
            drop(lock);
            if let Err(error) = self.pull(&mut QueueReader::default(), next, popped) {
                tracing::debug!(%error, "read-ahead failed; the pop reads the messages again");
            }
            read_at = Some(next);
        }
        broker.delivery.pops.lock(group_queue)
    }

    fn has_room(&self, popped: &PopResult) -> bool {
        popped.messages < self.options.max_messages && popped.bytes < MAX_POP_BYTES
    }

    fn take(&self, reader: &mut QueueReader, popped: &mut PopResult) -> Result<(), BrokerError> {
        let Self { broker, group_queue, .. } = *self;
        let _one_at_a_time = self.lock(popped);
        if let Some(to) =
            broker.metadata.offsets.take_redirection(&group_queue.group, &group_queue.topic, group_queue.queue_id)
        {
            broker.delivery.pops.seek_locked(group_queue, to, &broker.metadata.offsets);
        }
        let bounds = broker.log.store.queue_bounds(&group_queue.topic, group_queue.queue_id);
        let from = match open_position(
            &broker.metadata.offsets,
            &broker.delivery.pops,
            &*broker.clock,
            self.request,
            group_queue,
        ) {
            None => return Ok(()),
            Some(Some(known)) => known,
            Some(None) => match init_offset(broker, group_queue, self.options.from_last, reader)? {
                Some(start) => start,
                None => return Ok(()),
            },
        };
        if !self.has_room(popped) {
            popped.rest += bounds.max.0.saturating_sub(from.0);
            return Ok(());
        }
        let mut start = from;
        let mut pulled = self.pull(reader, start, popped)?;
        if let Some(moved) = &pulled
            && matches!(moved.status, PullStatus::OffsetTooSmall | PullStatus::OffsetOverflowBadly)
        {
            start = moved.next;
            broker.delivery.pops.seek_locked(group_queue, start, &broker.metadata.offsets);
            pulled = self.pull(reader, start, popped)?;
        }
        let Some(pulled) = pulled else {
            popped.rest += bounds.max.0.saturating_sub(start.0);
            return Ok(());
        };
        popped.rest += pulled.max.0.saturating_sub(pulled.next.0);
        // The next message may be for a pop with another filter, and the pops of all queues share the retries.
        let unblocks_others = self.conflict.is_some() && pulled.next > start;
        if pulled.messages > 0 {
            self.deliver(reader, start, pulled, popped)?;
        } else if pulled.next > start {
            broker.delivery.pops.skip_to(group_queue, pulled.next, &broker.metadata.offsets);
        } else if pulled.is_stopped_at(start)
            && let Some(conflict) = self.conflict
        {
            conflict.note_stop(&group_queue.topic, group_queue.queue_id, start);
        }
        if unblocks_others {
            broker.peers.held.pops.wake_all(&self.request.topic, &self.request.group);
        }
        Ok(())
    }

    /// `None`: the read is pending.
    fn pull(
        &self,
        reader: &mut QueueReader,
        from: QueueOffset,
        popped: &PopResult,
    ) -> Result<Option<PulledRecords>, BrokerError> {
        let GroupQueue { topic, queue_id, .. } = self.group_queue;
        let allowed = transfer_limits(&self.broker.settings, &self.broker.log, topic, *queue_id, from)?;
        let room =
            PullLimits { messages: self.options.max_messages - popped.messages, bytes: MAX_POP_BYTES - popped.bytes };
        self.pull_up_to(reader, lower(allowed, room), from)
    }

    fn pull_up_to(
        &self,
        reader: &mut QueueReader,
        limits: PullLimits,
        from: QueueOffset,
    ) -> Result<Option<PulledRecords>, BrokerError> {
        // A retry has matched a filter before, so it is never skipped. If no member wants it now, any of them gets it.
        let selector = (self.mark == PopTopicKind::Normal).then_some(&*self.options.selector);
        let GroupQueue { topic, group, queue_id } = self.group_queue;
        let hook = self.broker.read_hook(group, self.request.order);
        reader.read(
            &self.broker.log,
            QueueRead { topic, queue: *queue_id, from, limits, selector, conflict: self.conflict, hook },
        )
    }

    fn deliver(
        &self,
        reader: &mut QueueReader,
        start: QueueOffset,
        pulled: PulledRecords,
        popped: &mut PopResult,
    ) -> Result<(), BrokerError> {
        let slices = match self.mark {
            PopTopicKind::Normal => Ok(pulled.slices.clone()),
            _ => pulled
                .slices
                .iter()
                .map(|slice| self.restore_topic(slice, start, popped))
                .collect::<Result<Vec<_>, _>>(),
        };
        if slices.is_err() && pulled.messages > 1 {
            // Read one by one, so that messages before the damaged one are delivered.
            let first = self.pull_up_to(reader, PullLimits { messages: 1, bytes: MAX_POP_BYTES }, start)?;
            return match first.filter(|first| first.messages == 1) {
                Some(first) => self.deliver(reader, start, first, popped),
                None => slices.map(drop),
            };
        }
        let offsets: Vec<QueueOffset> = pulled.slices.iter().flat_map(|slice| queue_offsets(slice)).collect();
        if self.request.order {
            // The group's offset skips filtered messages, because operators look for a failing message at that offset.
            if let Some(first) = offsets.first().filter(|first| **first > start) {
                self.broker.delivery.pops.skip_to(self.group_queue, *first, &self.broker.metadata.offsets);
            }
            self.note_order(&offsets, popped);
        } else {
            popped.waits_for = Some(self.record(start, &offsets, pulled.next, popped)?);
        }
        // A single damaged message counts as delivered, and expires later.
        let slices = slices?;
        popped.messages += pulled.messages;
        let Self { broker, group_queue, .. } = *self;
        let meter = broker.metrics.stats.reader(&group_queue.group, &group_queue.topic, &*broker.clock);
        broker.metrics.stats.record_read(meter.as_deref(), pulled.messages, pulled.bytes);
        popped.bytes += slices.iter().map(Bytes::len).sum::<usize>();
        popped.slices.extend(slices);
        let mark = self.mark;
        let queue_id = self.group_queue.queue_id;
        popped.shares.push(PoppedQueueOffsets { mark, queue_id, start_offset: start, offsets });
        Ok(())
    }

    fn record(
        &self,
        start: QueueOffset,
        offsets: &[QueueOffset],
        next: QueueOffset,
        popped: &PopResult,
    ) -> Result<LogOffset, BrokerError> {
        let record = PopCheckpointRecord {
            start_offset: start,
            pop_time: popped.pop_time,
            invisible_time: self.options.invisible_time,
            bit_map: 0,
            num: offsets.len() as i8,
            queue_id: self.group_queue.queue_id,
            topic: self.group_queue.topic.to_string(),
            consumer_group: self.group_queue.group.to_string(),
            revive_offset: 0,
            diffs: offsets.iter().map(|offset| (offset.0 - start.0) as u32).collect(),
            broker_name: Some(self.broker.settings.config.broker_name.clone()),
            re_put_times: None,
            from: None,
            is_suspended: false,
            error: None,
        };
        let queue = QueueId(popped.revive_qid);
        Ok(self.broker.delivery.pops.write_checkpoint(self.group_queue, &record, queue, next, popped.pop_time)?)
    }

    fn note_order(&self, offsets: &[QueueOffset], popped: &mut PopResult) {
        let attempt_id = self.request.attempt_id.as_deref();
        let invisible_time = self.options.invisible_time;
        let counts = self.broker.delivery.pops.orders().popped(
            self.group_queue,
            attempt_id,
            offsets,
            popped.pop_time,
            invisible_time,
        );
        popped.delivery_counts.insert((self.mark, self.group_queue.queue_id), counts);
        // The revival thread must learn of the new expiry time.
        self.broker.leader_state.notifiers.revival.notify();
    }

    /// Gives messages of a retry topic the name of their own topic, the only one that the client knows, and their
    /// handles.
    fn restore_topic(&self, slice: &Bytes, start: QueueOffset, popped: &PopResult) -> Result<Bytes, BrokerError> {
        let mut out = Vec::with_capacity(slice.len() + 256);
        for stored in record::decode_all(slice).map_err(BrokerError::damaged)? {
            let StoredMessage { mut message, queue_offset, log_offset, store_timestamp, .. } = stored;
            let handle = ReceiptHandle {
                start_offset: start,
                pop_time: popped.pop_time,
                invisible_time: self.options.invisible_time,
                revive_qid: popped.revive_qid,
                mark: self.mark,
                broker_name: self.broker.settings.config.broker_name.clone(),
                queue_id: self.group_queue.queue_id,
                offset: Some(queue_offset),
                log_offset: None,
                lite_topic: None,
            };
            let mut properties = message.parsed_properties();
            properties.set(name::POP_CK, handle.to_string());
            message.properties = properties.encode();
            message.topic = self.request.topic.clone();
            let at = out.len();
            message.encode(&mut out).map_err(BrokerError::damaged)?;
            record::stamp(&mut out[at..], queue_offset, log_offset, store_timestamp);
        }
        Ok(out.into())
    }
}

/// Sets the group's start in a queue. The first pop decides it permanently. `None`: its search is pending.
pub(super) fn init_offset(
    broker: &Arc<Broker>,
    group_queue: &GroupQueue,
    from_last: bool,
    reader: &mut QueueReader,
) -> Result<Option<QueueOffset>, BrokerError> {
    let GroupQueue { topic, group, queue_id } = group_queue;
    let log = &broker.log;
    if let Some(start) = broker.metadata.groups.start_of(group) {
        let search = read_rules::start_offset(log, start, topic, *queue_id)?;
        if let LogRead::Local(offset) = search {
            return read_rules::begin(&broker.metadata.offsets, group, topic, *queue_id, offset).map(Some);
        }
        reader.seek(log, topic, *queue_id, begin_later(Arc::downgrade(broker), group_queue.clone(), search));
        return Ok(None);
    }
    let end = log.store.queue_bounds(topic, *queue_id).max;
    let in_memory = || {
        Ok::<_, BrokerError>(
            broker.delivery.pops.config.start_of_young_queues
                && read_rules::young_queue_start(log, topic, *queue_id)?.is_some(),
        )
    };
    let start = if !from_last || PopTopicKind::from_topic(topic) != PopTopicKind::Normal || in_memory()? {
        log.queue_bounds(topic, *queue_id)?.min
    } else {
        QueueOffset(end.0.saturating_sub(1)).max(log.first_local_offset(topic, *queue_id))
    };
    broker.metadata.offsets.admit(group, topic, *queue_id)?;
    broker.metadata.offsets.commit(group, topic, *queue_id, start, end.max(start));
    Ok(Some(start))
}

/// Sets a group's start in a queue once it is found. The search may outlive its pop, and must not keep the broker.
async fn begin_later(
    broker: Weak<Broker>,
    group_queue: GroupQueue,
    search: LogRead<QueueOffset>,
) -> Result<QueueOffset, BrokerError> {
    let start = search.wait().await?;
    let broker = broker.upgrade().ok_or_else(BrokerError::store_closed)?;
    read_rules::begin(&broker.metadata.offsets, &group_queue.group, &group_queue.topic, group_queue.queue_id, start)
}

/// Returns the queue offsets of consecutive records.
fn queue_offsets(records: &[u8]) -> impl Iterator<Item = QueueOffset> + '_ {
    let mut rest = records;
    std::iter::from_fn(move || {
        let size = u32::from_be_bytes(*rest.first_chunk()?) as usize;
        let offset = u64::from_be_bytes(*rest.get(QUEUE_OFFSET_AT..)?.first_chunk()?);
        rest = rest.get(size.max(1)..)?;
        Some(QueueOffset(offset))
    })
}
