//! Consumers' requests about popped messages: acknowledge them, or change when they are visible again.
//!
//! A handle that no longer names a message in flight gets the same response. Its record is written and changes nothing.
//! A message that is archived or has expired since the pop is still in flight, so only its queue's end limits the offset.

use std::borrow::Cow;

use mq_protocol::body::{BatchAck, BatchAcks, PopAckRecord, PopCheckpointRecord, PreviousPopCheckpoint};
use mq_protocol::header::{AckMessage, ChangeInvisibleTime, ChangeInvisibleTimeResponse};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::pop::{MAX_MESSAGES, ORDERLY, PopTopicKind, ReceiptHandle};
use mq_protocol::record::Message as Record;
use mq_protocol::topic::{check_group, is_retry};
use mq_store::AppendPriority;

use super::append::{AtomicMessageBatch, PreparedAppend};
use super::completion::ready;
use super::pop::admit_invisible_time;
use super::{AppendBatch, Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::{Broker, Target};
use crate::delivery::pop::{GroupQueue, OrderlyAckOutcome, PopState};
use crate::error::BrokerError;
use crate::peers::connection::Connection;

/// Limit of the messages of all entries, which is what so many pops return at most. A record names each.
const MAX_BATCH_OFFSETS: usize = MAX_BATCH_ENTRIES * MAX_MESSAGES;
/// Limit of a batch's entries. Each belongs to one pop of a queue, and gets its own record in the revive topic.
pub(super) const MAX_BATCH_ENTRIES: usize = 1024;

#[derive(Clone, Debug)]
pub(crate) enum AckRequest {
    One(AckMessage),
    Batch(BatchAcks),
}

impl Service {
    /// Admits an acknowledgement and adds it to a batch for [`Service::append`]. Returns its completion if it has no
    /// records.
    pub(crate) fn add_ack<R>(
        &self,
        from: &Connection,
        ack: &AckRequest,
        batch: &mut AppendBatch<R>,
        request: R,
    ) -> Result<Option<Completion<()>>, BrokerError> {
        match ack {
            AckRequest::One(header) => {
                self.admit(from, Operation::Ack, [Target::GroupAndTopic(&header.consumer_group, &header.topic)])?;
            }
            AckRequest::Batch(entries) => {
                let targets =
                    entries.acks.iter().map(|entry| Target::GroupAndTopic(&entry.consumer_group, &entry.topic));
                self.admit(from, Operation::Ack, targets)?;
            }
        }
        let Some(records) = prepare(records(&self.broker, ack)?) else { return Ok(Some(Completion::Ready(()))) };
        batch.push(request, records);
        Ok(None)
    }

    /// Changes when a popped message is delivered again. The result has the parts of its new receipt handle.
    pub fn change_invisible_time(
        &self,
        from: &Connection,
        header: &ChangeInvisibleTime,
    ) -> PendingResult<'_, ChangeInvisibleTimeResponse> {
        self.begin(from, Operation::ChangeInvisibleTime, [Target::GroupAndTopic(&header.consumer_group, &header.topic)])
            .run(|broker| change_invisible_time(broker, header))
    }
}

/// Appends the records of acknowledgements together, and completes with `value` once they are committed.
pub(super) fn append_acks<T: Send + 'static>(
    broker: &Broker,
    from: &Connection,
    records: Vec<Record>,
    value: T,
) -> CompletionResult<T> {
    let Some(records) = prepare(records) else { return ready(value) };
    let mut batch = AppendBatch::with_capacity(1);
    batch.push((), records);
    let (_, waits_until) = batch.append_one(broker, from.sender())?;
    Ok(Completion::after_commit(waits_until, value))
}

fn records(broker: &Broker, request: &AckRequest) -> Result<Vec<Record>, BrokerError> {
    match request {
        AckRequest::One(header) => ack(broker, header),
        AckRequest::Batch(batch) => batch_ack(broker, batch),
    }
}

/// Makes one append of the records. `None`: there is nothing to write.
fn prepare(mut records: Vec<Record>) -> Option<PreparedAppend> {
    match records.len() {
        0 => None,
        1 => Some(PreparedAppend::records(AtomicMessageBatch::One(records.remove(0)))),
        _ => Some(PreparedAppend::records(AtomicMessageBatch::Many(records))),
    }
}

fn ack(broker: &Broker, header: &AckMessage) -> Result<Vec<Record>, BrokerError> {
    let handle = header.extra_info.parse::<ReceiptHandle>();
    let topic = stored_topic(&header.topic, &header.consumer_group, handle.as_ref().ok());
    let message = AckTarget::find(broker, &header.consumer_group, &topic, header.queue_id, header.offset)?;
    let handle = handle?;
    Ok(ack_message(broker, &message, &handle)?.into_iter().collect())
}

/// Returns the topic that has a popped message. Clients derive it from the handle's mark. Java before 5.2 does not know
/// the mark of V2, and names the original topic.
fn stored_topic<'t>(named: &'t str, group: &str, handle: Option<&ReceiptHandle>) -> Cow<'t, str> {
    if handle.is_some_and(|handle| handle.mark == PopTopicKind::RetryV2) && !is_retry(named) {
        return Cow::Owned(PopTopicKind::RetryV2.topic(named, group));
    }
    Cow::Borrowed(named)
}

/// Returns the record that acknowledges a message. `None`: the message of an orderly pop is acknowledged without one.
pub(super) fn ack_message(
    broker: &Broker,
    message: &AckTarget<'_>,
    handle: &ReceiptHandle,
) -> Result<Option<Record>, BrokerError> {
    if handle.revive_qid == ORDERLY {
        ack_in_order(broker, &message.group_queue(), message.offset, handle.pop_time)?;
        return Ok(None);
    }
    let queue = revive_queue(&broker.delivery.pops, handle.revive_qid)?;
    admit_ack(broker, &message.ack_record(handle), queue).map(Some)
}

/// Returns the record of an acknowledgement. A client can repeat one without end, so the last part of a full disk's
/// reserve only takes those that end a delivery.
fn admit_ack(broker: &Broker, ack: &PopAckRecord, revive_queue: QueueId) -> Result<Record, BrokerError> {
    let pops = &broker.delivery.pops;
    if let Err(error) = broker.log.store.check_reserve(AppendPriority::Delivery, 0) {
        // Otherwise a message would stay in flight for its repeated acknowledgements until the next revival round.
        pops.catch_up(&broker.metadata.offsets)?;
        if !pops.ends_delivery(ack) {
            return Err(error.into());
        }
    }
    Ok(pops.ack(ack, revive_queue, broker.clock.now()))
}

fn batch_ack(broker: &Broker, batch: &BatchAcks) -> Result<Vec<Record>, BrokerError> {
    if batch.acks.is_empty() {
        return Err(BrokerError::nothing_to_acknowledge());
    }
    if batch.acks.len() > MAX_BATCH_ENTRIES {
        return Err(BrokerError::too_many_acknowledgements(batch.acks.len(), MAX_BATCH_ENTRIES));
    }
    // Stop counting once the limit is exceeded.
    let offsets = batch.acks.iter().flat_map(|acks| acks.bits.iter()).take(MAX_BATCH_OFFSETS + 1).count();
    if offsets > MAX_BATCH_OFFSETS {
        return Err(BrokerError::too_many_acknowledged(MAX_BATCH_OFFSETS));
    }
    let records = batch.acks.iter().map(|acks| batch_entry_ack(broker, acks));
    records.filter_map(Result::transpose).collect()
}

/// Skips offsets that the queue has never had, as Apache does.
fn batch_entry_ack(broker: &Broker, acks: &BatchAck) -> Result<Option<Record>, BrokerError> {
    check_group(&acks.consumer_group)?;
    let mark: PopTopicKind = acks.retry.parse().map_err(|()| BrokerError::unknown_mark(&acks.retry))?;
    let group_queue = GroupQueue {
        topic: mark.topic(&acks.topic, &acks.consumer_group).into(),
        group: acks.consumer_group.as_str().into(),
        queue_id: acks.queue_id,
    };
    let bounds = broker.log.store.queue_bounds(&group_queue.topic, group_queue.queue_id);
    let offsets = acks.bits.iter().filter_map(|bit| acks.start_offset.0.checked_add(bit));
    let known = |offset: &QueueOffset| *offset < bounds.max;
    let offsets: Vec<QueueOffset> = offsets.map(QueueOffset).filter(known).collect();
    if acks.revive_qid == ORDERLY {
        for offset in offsets {
            ack_in_order(broker, &group_queue, offset, acks.pop_time)?;
        }
        return Ok(None);
    }
    if offsets.is_empty() {
        return Ok(None);
    }
    let record = PopAckRecord {
        ack_offset: -1,
        start_offset: acks.start_offset,
        consumer_group: acks.consumer_group.clone(),
        topic: group_queue.topic.to_string(),
        queue_id: group_queue.queue_id,
        pop_time: acks.pop_time,
        broker_name: Some(broker.settings.config.broker_name.clone()),
        ack_offsets: offsets,
    };
    let queue = revive_queue(&broker.delivery.pops, acks.revive_qid)?;
    admit_ack(broker, &record, queue).map(Some)
}

fn change_invisible_time(
    broker: &Broker,
    header: &ChangeInvisibleTime,
) -> CompletionResult<ChangeInvisibleTimeResponse> {
    let handle = header.extra_info.parse::<ReceiptHandle>();
    let topic = stored_topic(&header.topic, &header.consumer_group, handle.as_ref().ok());
    let message = AckTarget::find(broker, &header.consumer_group, &topic, header.queue_id, header.offset)?;
    let handle = handle?;
    let (changed, end) = change_message(broker, &message, &handle, header.invisible_time, false)?;
    let ReceiptHandle { pop_time, invisible_time, revive_qid, .. } = changed;
    let header = ChangeInvisibleTimeResponse { pop_time, invisible_time, revive_qid };
    Ok(Completion::appended(&broker.log, end, header))
}

/// Hides a message for `invisible_time` milliseconds from now. Returns its new handle, and the end of its records
/// unless its pop is orderly. The next delivery of a suspended message does not count as another attempt.
pub(super) fn change_message(
    broker: &Broker,
    message: &AckTarget<'_>,
    handle: &ReceiptHandle,
    invisible_time: i64,
    is_suspended: bool,
) -> Result<(ReceiptHandle, Option<LogOffset>), BrokerError> {
    let now = broker.clock.now();
    let invisible_time = admit_invisible_time(invisible_time)?;
    if handle.revive_qid == ORDERLY {
        let visible_at = UnixMillis(now.0.saturating_add(invisible_time));
        let group_queue = message.group_queue();
        broker.delivery.pops.orders().change(&group_queue, message.offset, handle.pop_time, visible_at, is_suspended);
        broker.leader_state.notifiers.revival.notify();
        let invisible_time = visible_at.0.saturating_sub(handle.pop_time.0);
        return Ok((ReceiptHandle { invisible_time, ..handle.clone() }, None));
    }
    // A client can repeat this without end, so it leaves the last part of the reserve.
    broker.log.store.check_reserve(AppendPriority::Delivery, 0)?;
    // It must be later than the old one, so that the two handles differ.
    let pop_time = now.max(UnixMillis(handle.pop_time.0.saturating_add(1)));
    let record = PopCheckpointRecord {
        start_offset: message.offset,
        pop_time,
        invisible_time,
        bit_map: 0,
        num: 1,
        queue_id: message.queue_id,
        topic: message.topic.to_owned(),
        consumer_group: message.group.to_owned(),
        revive_offset: 0,
        diffs: vec![0],
        broker_name: Some(handle.broker_name.clone()),
        re_put_times: None,
        from: Some(PreviousPopCheckpoint { start_offset: handle.start_offset, pop_time: handle.pop_time }),
        is_suspended,
    };
    let queue = revive_queue(&broker.delivery.pops, handle.revive_qid)?;
    let at = broker.delivery.pops.write_change(&record, &message.ack_record(handle), queue, now)?;
    let at = at.ok_or_else(|| BrokerError::invisible_time_expired(message.topic, message.offset))?;
    Ok((ReceiptHandle { start_offset: message.offset, pop_time, invisible_time, ..handle.clone() }, Some(at)))
}

/// The message that a request names.
pub(super) struct AckTarget<'a> {
    pub(super) group: &'a str,
    pub(super) topic: &'a str,
    pub(super) queue_id: QueueId,
    pub(super) offset: QueueOffset,
}

impl<'a> AckTarget<'a> {
    fn find(broker: &Broker, group: &'a str, topic: &'a str, queue_id: i32, offset: i64) -> Result<Self, BrokerError> {
        // The name becomes part of a property of the revive record.
        check_group(group)?;
        let config = broker.metadata.topic(topic)?;
        let queue = u32::try_from(queue_id).ok().filter(|queue| *queue < config.read_queue_nums).map(QueueId);
        let queue_id =
            queue.ok_or_else(|| BrokerError::no_queue_to_acknowledge(topic, queue_id, config.read_queue_nums))?;
        let end = broker.log.store.queue_bounds(topic, queue_id).max;
        let known = u64::try_from(offset).ok().map(QueueOffset).filter(|offset| *offset < end);
        let unknown =
            || BrokerError::no_message_in_queue(topic, queue_id, offset, broker.log.known_bounds(topic, queue_id));
        let offset = known.ok_or_else(unknown)?;
        Ok(Self { group, topic, queue_id, offset })
    }

    /// Copies the names, because the table of orderly pops must not keep a receive buffer.
    pub(super) fn group_queue(&self) -> GroupQueue {
        GroupQueue { topic: self.topic.into(), group: self.group.into(), queue_id: self.queue_id }
    }

    fn ack_record(&self, handle: &ReceiptHandle) -> PopAckRecord {
        PopAckRecord {
            ack_offset: i64::try_from(self.offset.0).unwrap_or(i64::MAX),
            start_offset: handle.start_offset,
            consumer_group: self.group.to_owned(),
            topic: self.topic.to_owned(),
            queue_id: self.queue_id,
            pop_time: handle.pop_time,
            broker_name: Some(handle.broker_name.clone()),
            ack_offsets: Vec::new(),
        }
    }
}

/// Moves the group's offset to the first unacknowledged message. If there is none, the queue is unblocked.
fn ack_in_order(
    broker: &Broker,
    group_queue: &GroupQueue,
    offset: QueueOffset,
    pop_time: UnixMillis,
) -> Result<(), BrokerError> {
    let GroupQueue { topic, group, queue_id } = group_queue;
    if broker.metadata.offsets.get(group, topic, *queue_id).is_some_and(|done| offset < done) {
        return Ok(());
    }
    // Keep the lock until the end, so that a concurrent reset comes either before or after all of this.
    let mut orders = broker.delivery.pops.orders();
    match orders.ack(group_queue, offset, pop_time) {
        OrderlyAckOutcome::Stale => {}
        OrderlyAckOutcome::Unknown => return Err(BrokerError::offset_not_in_pop(topic, *queue_id, offset)),
        OrderlyAckOutcome::UpTo(next) => {
            let end = broker.log.store.queue_bounds(topic, *queue_id).max;
            broker.metadata.offsets.commit(group, topic, *queue_id, next, end);
            let is_blocked = orders.is_blocked(group_queue, None, broker.clock.now());
            drop(orders);
            if !is_blocked {
                broker.peers.held.pops.wake(topic, group, Some(*queue_id));
            }
        }
    }
    Ok(())
}

fn revive_queue(pops: &PopState, queue: u32) -> Result<QueueId, BrokerError> {
    if pops.is_revive_queue(queue) { Ok(QueueId(queue)) } else { Err(BrokerError::no_revive_queue(queue)) }
}
