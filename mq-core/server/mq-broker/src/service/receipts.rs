//! Verifies the receipt of a message that was popped from an ordinary queue, and settles the message.
//!
//! A receipt handle with a log offset was issued by the broker. It is rejected if it has expired or does not match the
//! stored message. Remoting clients build their own handles without a log offset, so only their queue and queue offset
//! are checked. Acknowledging such a message when it is no longer in flight writes a record without effect.

use std::borrow::Cow;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{PopAckRecord, PopCheckpointRecord, PreviousPopCheckpoint};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::pop::{ORDERLY, PopTopicKind, ReceiptHandle};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic::check_group;
use mq_store::{AppendPriority, QueueBounds};

use super::VisibilityChange;
use crate::broker::{Broker, LogRead, Target};
use crate::delivery::pop::{GroupQueue, OrderlyAckOutcome};
use crate::error::BrokerError;

/// Names one delivery of a message to a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PopReceipt {
    pub group: ByteString,
    /// The topic for which permissions are checked. `handle.mark` says whether the message is stored in this topic or
    /// in the group's retry topic for it.
    pub topic: ByteString,
    pub handle: ReceiptHandle,
    /// The queue offsets of a batch acknowledgement, whose handle has no offset. One record acknowledges them all.
    pub(crate) batch: Vec<QueueOffset>,
}

impl PopReceipt {
    #[must_use]
    pub fn new(group: ByteString, topic: ByteString, handle: ReceiptHandle) -> Self {
        Self { group, topic, handle, batch: Vec::new() }
    }

    pub(super) fn target(&self) -> Target<'_> {
        Target::GroupAndTopic(&self.group, &self.topic)
    }
}

/// The verified receipt of an ordinary queue's message.
pub(super) struct QueueReceipt<'r> {
    broker: &'r Broker,
    receipt: &'r PopReceipt,
    /// The topic that has the record, which may be a retry topic.
    stored_topic: Cow<'r, str>,
}

impl<'r> QueueReceipt<'r> {
    pub(super) fn new(broker: &'r Broker, receipt: &'r PopReceipt) -> Result<Self, BrokerError> {
        let PopReceipt { group, topic, handle, .. } = receipt;
        // The name becomes part of a property of the revive record.
        check_group(group)?;
        let stored_topic: Cow<'r, str> = match handle.mark {
            PopTopicKind::Normal => Cow::Borrowed(&**topic),
            mark => Cow::Owned(mark.topic(topic, group)),
        };
        // Only `topic` is authorized, and a changed visibility would copy the message to this group's dead letters.
        if handle.mark == PopTopicKind::RetryV1
            && broker.delivery.pops.config.isolates_groups
            && broker.metadata.is_retry_topic_of_other_group(&stored_topic, group)
        {
            return Err(BrokerError::invalid_receipt("it names the retry topic of another group"));
        }
        let verified = Self { broker, receipt, stored_topic };
        if handle.log_offset.is_some() {
            verified.check_record()?;
        } else if let Some(offset) = handle.offset {
            verified.check_position(offset)?;
        }
        Ok(verified)
    }

    fn check_record(&self) -> Result<(), BrokerError> {
        let Self { broker, stored_topic, .. } = self;
        let PopReceipt { group, topic, handle, .. } = self.receipt;
        let (offset, log_offset) = check_handle(broker, handle)?;
        broker.metadata.group(group).map_err(BrokerError::invalid_receipt)?;
        broker.metadata.topic(stored_topic).map_err(BrokerError::invalid_receipt)?;
        let QueueBounds { min, max } = self.local_bounds();
        // Retention may have deleted the message since the pop. It is still in flight, so an offset before the start of
        // the local queue is accepted unchecked.
        let belongs = ((min..max).contains(&offset)
            && broker.log.store.log_offset(stored_topic, handle.queue_id, offset)? == Some(log_offset))
            || offset < self.local_bounds().min;
        if !belongs {
            let reason = format!("it names no message of topic[{topic}]; send it with the topic of its message");
            return Err(BrokerError::invalid_receipt(reason));
        }
        Ok(())
    }

    fn check_position(&self, offset: QueueOffset) -> Result<(), BrokerError> {
        let topic = &*self.stored_topic;
        let queue_id = self.receipt.handle.queue_id;
        let queues = self.broker.metadata.topic(topic)?.read_queue_nums;
        if queue_id.0 >= queues {
            return Err(BrokerError::no_queue_to_acknowledge(topic, queue_id.0.cast_signed(), queues));
        }
        if offset >= self.local_bounds().max {
            let bounds = self.broker.log.known_bounds(topic, queue_id);
            return Err(BrokerError::no_message_in_queue(topic, queue_id, offset.0.cast_signed(), bounds));
        }
        Ok(())
    }

    pub(super) fn is_in_flight(&self) -> Result<bool, BrokerError> {
        let pops = &self.broker.delivery.pops;
        pops.catch_up(&self.broker.metadata.offsets)?;
        Ok(pops.is_in_flight(self.group_queue(), &self.receipt.handle, self.offset()?))
    }

    /// Returns the handler's error that the consumer has reported for this delivery.
    pub(super) fn reported_error(&self) -> Option<String> {
        self.broker.delivery.pops.reported_error(self.group_queue(), &self.receipt.handle)
    }

    /// Returns the handler's error in the attempt before this delivery.
    pub(super) fn previous_error(&self, stored: &StoredMessage) -> Option<String> {
        let handle = &self.receipt.handle;
        if handle.revive_qid == ORDERLY {
            return self.broker.delivery.pops.last_error(&self.group_queue(), handle.offset?, handle.pop_time);
        }
        stored.message.property(name::HANDLER_ERROR).map(str::to_owned)
    }

    pub(super) fn read(&self) -> Result<LogRead<Option<StoredMessage>>, BrokerError> {
        Ok(self.broker.log.message_in_queue(&self.stored_topic, self.receipt.handle.queue_id, self.offset()?)?)
    }

    pub(super) fn ack(&self, records: &mut Vec<Message>) -> Result<(), BrokerError> {
        let Self { broker, receipt, .. } = *self;
        let ack = self.ack_record();
        if ack.offsets().next().is_none() {
            return Ok(());
        }
        if receipt.handle.revive_qid == ORDERLY {
            let group_queue = self.group_queue();
            return ack.offsets().try_for_each(|offset| self.ack_in_order(&group_queue, offset));
        }
        let revive_queue = self.revive_queue()?;
        let pops = &broker.delivery.pops;
        // Repeated acknowledgements could use up the disk reserve. So when little of it is left, an acknowledgement is
        // only written if its message is still in flight.
        if let Err(error) = broker.log.store.check_reserve(AppendPriority::Delivery, 0) {
            // Apply the earlier acknowledgements first, or their messages would count as in flight until the next
            // revival round.
            pops.catch_up(&broker.metadata.offsets)?;
            if !pops.ends_delivery(&ack) {
                return Err(error.into());
            }
        }
        records.push(pops.ack(&ack, revive_queue, broker.clock.now()));
        Ok(())
    }

    /// Moves the group's offset to the first unacknowledged message. If there is none, the queue is unblocked.
    fn ack_in_order(&self, group_queue: &GroupQueue, offset: QueueOffset) -> Result<(), BrokerError> {
        let Self { broker, receipt, .. } = *self;
        let GroupQueue { topic, group, queue_id } = group_queue;
        if broker.metadata.offsets.get(group, topic, *queue_id).is_some_and(|done| offset < done) {
            return Ok(());
        }
        // Keep the lock until the end, so that a concurrent reset comes either before or after all of this.
        let mut orders = broker.delivery.pops.orders();
        match orders.ack(group_queue, offset, receipt.handle.pop_time) {
            OrderlyAckOutcome::Stale => {}
            OrderlyAckOutcome::Unknown => {
                let error = BrokerError::offset_not_in_pop(topic, *queue_id, offset);
                return Err(if receipt.handle.log_offset.is_some() {
                    BrokerError::invalid_receipt(error)
                } else {
                    error
                });
            }
            OrderlyAckOutcome::UpTo(next) => {
                let end = self.local_bounds().max;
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

    pub(super) fn change(
        &self,
        change: VisibilityChange,
        error: Option<&str>,
    ) -> Result<(ReceiptHandle, Option<LogOffset>), BrokerError> {
        let broker = self.broker;
        let PopReceipt { group, handle, .. } = self.receipt;
        let offset = self.offset()?;
        let now = broker.clock.now();
        let invisible_time = millis(change.invisible_time);
        let is_suspended = change.is_suspended;
        if handle.revive_qid == ORDERLY {
            let visible_at = UnixMillis(now.0.saturating_add(invisible_time));
            let group_queue = self.group_queue();
            let mut orders = broker.delivery.pops.orders();
            orders.change(&group_queue, offset, handle.pop_time, visible_at, is_suspended);
            if let Some(error) = error {
                orders.note_error(&group_queue, offset, handle.pop_time, error);
            }
            drop(orders);
            broker.leader_state.notifiers.revival.notify();
            let invisible_time = visible_at.0.saturating_sub(handle.pop_time.0);
            return Ok((ReceiptHandle { invisible_time, ..handle.clone() }, None));
        }
        // A client can change the visibility any number of times, so this must not use up the disk reserve.
        broker.log.store.check_reserve(AppendPriority::Delivery, 0)?;
        // It must be later than the old one, so that the two handles differ.
        let pop_time = now.max(UnixMillis(handle.pop_time.0.saturating_add(1)));
        let record = PopCheckpointRecord {
            start_offset: offset,
            pop_time,
            invisible_time,
            bit_map: 0,
            num: 1,
            queue_id: handle.queue_id,
            topic: self.stored_topic.to_string(),
            consumer_group: group.to_string(),
            revive_offset: 0,
            diffs: vec![0],
            broker_name: Some(handle.broker_name.clone()),
            re_put_times: None,
            from: Some(PreviousPopCheckpoint { start_offset: handle.start_offset, pop_time: handle.pop_time }),
            is_suspended,
            error: error.map(str::to_owned),
        };
        let queue = self.revive_queue()?;
        let at = broker.delivery.pops.write_change(&record, &self.ack_record(), queue, now)?;
        let at = at.ok_or_else(|| BrokerError::invisible_time_expired(&self.stored_topic, offset))?;
        Ok((ReceiptHandle { start_offset: offset, pop_time, invisible_time, ..handle.clone() }, Some(at)))
    }

    /// Skips the offsets of a batch that the queue has never had, as Apache does.
    fn ack_record(&self) -> PopAckRecord {
        let PopReceipt { group, handle, batch, .. } = self.receipt;
        let mut ack_offsets = batch.clone();
        if !ack_offsets.is_empty() {
            let end = self.local_bounds().max;
            ack_offsets.retain(|offset| *offset < end);
        }
        PopAckRecord {
            ack_offset: handle.offset.map_or(-1, |offset| offset.0.cast_signed()),
            start_offset: handle.start_offset,
            consumer_group: group.to_string(),
            topic: self.stored_topic.to_string(),
            queue_id: handle.queue_id,
            pop_time: handle.pop_time,
            broker_name: Some(handle.broker_name.clone()),
            ack_offsets,
        }
    }

    fn offset(&self) -> Result<QueueOffset, BrokerError> {
        self.receipt.handle.offset.ok_or_else(|| BrokerError::invalid_receipt("it names no single message"))
    }

    fn local_bounds(&self) -> QueueBounds {
        self.broker.log.store.queue_bounds(&self.stored_topic, self.receipt.handle.queue_id)
    }

    /// Copies the names, because the table of orderly pops must not keep a receive buffer.
    fn group_queue(&self) -> GroupQueue {
        GroupQueue {
            topic: ByteString::from(&*self.stored_topic),
            group: ByteString::from(&*self.receipt.group),
            queue_id: self.receipt.handle.queue_id,
        }
    }

    fn revive_queue(&self) -> Result<QueueId, BrokerError> {
        let queue = self.receipt.handle.revive_qid;
        if !self.broker.delivery.pops.is_revive_queue(queue) {
            return Err(BrokerError::no_revive_queue(queue));
        }
        Ok(QueueId(queue))
    }
}

pub(super) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Checks what a handle says by itself, and returns the offsets of its message.
pub(super) fn check_handle(broker: &Broker, handle: &ReceiptHandle) -> Result<(QueueOffset, LogOffset), BrokerError> {
    let own_name = &broker.settings.config.broker_name;
    let reason = if handle.broker_name != *own_name {
        format!("it comes from another broker than {own_name}")
    } else if handle.expires_at() <= broker.clock.now() {
        "it has expired, so the message is delivered again; ask for a longer invisible time".to_owned()
    } else if let Some(offsets) = handle.offset.zip(handle.log_offset)
        && (handle.revive_qid == ORDERLY || broker.delivery.pops.is_revive_queue(handle.revive_qid))
    {
        return Ok(offsets);
    } else {
        "this broker has not made it; send it as it came with the message".to_owned()
    };
    Err(BrokerError::invalid_receipt(reason))
}
