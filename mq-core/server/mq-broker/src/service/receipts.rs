//! Requests that name a received message by its receipt: acknowledge it, change its time, or make it a dead letter.
//!
//! Unlike the requests in `ack.rs`, these verify the handle first. One that has expired, or does not belong to its
//! record, is rejected with [`MessageNotFound`](crate::ErrorKind::MessageNotFound) and writes nothing.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::pop::{ORDERLY, PopTopicKind, ReceiptHandle};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::{ByteString, topic};
use mq_store::QueueBounds;

use super::access::charge_send;
use super::ack::{AckTarget, MAX_BATCH_ENTRIES, ack_message, append_acks, change_message};
use super::completion::{after_read, ready};
use super::lite::LiteReceipt;
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::{Broker, Target};
use crate::delivery::pop::dead_letter_copy;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;

/// Names one delivery of a message to a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PopReceipt {
    pub group: ByteString,
    /// The topic that the group consumes, also if the message came from its retry topic.
    pub topic: ByteString,
    pub handle: ReceiptHandle,
}

impl PopReceipt {
    fn target(&self) -> Target<'_> {
        Target::GroupAndTopic(&self.group, &self.topic)
    }
}

/// When and how a received message is delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VisibilityChange {
    /// The time from now until the next delivery.
    pub invisible_time: Duration,
    /// True if the next delivery does not count as another attempt.
    pub is_suspended: bool,
}

impl Service {
    /// Acknowledges messages with one append. Each receipt has its own result, in the same order.
    pub fn ack_receipts(
        &self,
        from: &Connection,
        receipts: &[PopReceipt],
    ) -> PendingResult<'_, Vec<Result<(), BrokerError>>> {
        self.begin(from, Operation::Ack, receipts.iter().map(PopReceipt::target)).run(|broker| {
            if receipts.len() > MAX_BATCH_ENTRIES {
                return Err(BrokerError::too_many_acknowledgements(receipts.len(), MAX_BATCH_ENTRIES));
            }
            let mut records = Vec::with_capacity(receipts.len());
            let acknowledge = |receipt: &PopReceipt| -> Result<(), BrokerError> {
                if let Some(lite) = LiteReceipt::new(broker, receipt)? {
                    return lite.ack();
                }
                let verified = VerifiedReceipt::new(broker, receipt)?;
                match ack_message(broker, &verified.target(), &receipt.handle) {
                    Ok(record) => records.extend(record),
                    // Clients retry after these errors, but not after an invalid handle.
                    Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Internal) => {
                        return Err(error);
                    }
                    Err(error) => return Err(BrokerError::invalid_receipt(error)),
                }
                Ok(())
            };
            let results: Vec<_> = receipts.iter().map(acknowledge).collect();
            append_acks(broker, from, records, results)
        })
    }

    /// Changes when a message is delivered again, and returns its new handle.
    pub fn change_visibility(
        &self,
        from: &Connection,
        receipt: &PopReceipt,
        change: VisibilityChange,
    ) -> PendingResult<'_, ReceiptHandle> {
        self.begin(from, Operation::ChangeInvisibleTime, [receipt.target()]).run(|broker| {
            let (handle, end) = apply_change(broker, receipt, change)?;
            Ok(Completion::appended(&broker.log, end, handle))
        })
    }

    /// Like [`Service::change_visibility`], for a front end that renews or returns a message on its own. It does not
    /// wait for the disk or the replicas. If a crash loses the change, the message comes again at its earlier time.
    pub fn change_visibility_now(
        &self,
        from: &Connection,
        receipt: &PopReceipt,
        change: VisibilityChange,
    ) -> Result<ReceiptHandle, BrokerError> {
        // Like an acknowledgement, this ends what has begun, so it goes on without enough replicas.
        self.admit(from, Operation::Ack, [receipt.target()])?;
        apply_change(&self.broker, receipt, change).map(|(handle, _)| handle)
    }

    /// Moves a message to the dead letters of its group. It does nothing if the message is no longer in flight, so a
    /// repeated request makes no second copy.
    pub async fn dead_letter(&self, from: &Connection, receipt: &PopReceipt) -> Result<(), BrokerError> {
        self.move_to_dead_letters(from, Some(from.clone()), receipt).await
    }

    /// The copy counts against the quota of `payer`. A move that the broker decides on has none.
    pub(super) async fn move_to_dead_letters(
        &self,
        from: &Connection,
        payer: Option<Connection>,
        receipt: &PopReceipt,
    ) -> Result<(), BrokerError> {
        let moved = receipt.clone();
        self.begin(from, Operation::SendBack, [receipt.target()])
            .run_blocking(move |broker| store_dead_letter(broker, payer, moved))
            .await?;
        if receipt.handle.revive_qid != ORDERLY {
            return Ok(());
        }
        // This acknowledgement is not in the log, so it must not come before the copy is durable.
        self.ack_receipts(from, std::slice::from_ref(receipt)).await.map(drop)
    }
}

fn apply_change(
    broker: &Broker,
    receipt: &PopReceipt,
    change: VisibilityChange,
) -> Result<(ReceiptHandle, Option<LogOffset>), BrokerError> {
    if let Some(lite) = LiteReceipt::new(broker, receipt)? {
        return Ok((lite.change(change)?, None));
    }
    let verified = VerifiedReceipt::new(broker, receipt)?;
    change_message(broker, &verified.target(), &receipt.handle, millis(change.invisible_time), change.is_suspended)
}

pub(super) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Appends the copy of a message, and with it the acknowledgement unless its pop is orderly.
fn store_dead_letter(broker: &Arc<Broker>, payer: Option<Connection>, receipt: PopReceipt) -> CompletionResult<()> {
    if let Some(lite) = LiteReceipt::new(broker, &receipt)? {
        if !lite.is_in_flight() {
            return ready(());
        }
        let read = broker.log.message_at(lite.id.log_offset)?;
        let receipt = receipt.clone();
        return after_read(broker, read, move |broker, stored| {
            append_dead_letter(broker, payer.as_ref(), &receipt, stored, None)
        });
    }
    let VerifiedReceipt { stored_topic, offset, .. } = VerifiedReceipt::new(broker, &receipt)?;
    let topic = stored_topic.into_owned();
    let read = broker.log.message_in_queue(&topic, receipt.handle.queue_id, offset)?;
    after_read(broker, read, move |broker, stored| {
        let handle = &receipt.handle;
        let target = AckTarget { group: &receipt.group, topic: &topic, queue_id: handle.queue_id, offset };
        let pops = &broker.delivery.pops;
        pops.catch_up(&broker.metadata.offsets)?;
        if !pops.is_in_flight(target.group_queue(), handle, offset) {
            return ready(());
        }
        let ack = if handle.revive_qid == ORDERLY { None } else { ack_message(broker, &target, handle)? };
        append_dead_letter(broker, payer.as_ref(), &receipt, stored, ack)
    })
}

fn append_dead_letter(
    broker: &Broker,
    payer: Option<&Connection>,
    receipt: &PopReceipt,
    stored: Option<StoredMessage>,
    ack: Option<Message>,
) -> CompletionResult<()> {
    let at = stored.as_ref().map(|stored| stored.log_offset);
    let PopReceipt { group, handle, .. } = receipt;
    let mut records = Vec::new();
    // A group that reads its own dead letters would get the copy again, without end.
    if *receipt.topic != *topic::dead_letter_topic(group)
        && let Some(stored) = stored
    {
        if let Some(payer) = payer {
            charge_send(broker, payer, 1, stored.message.body.len())?;
        }
        let dead_letters = broker.metadata.topics.dead_letter(group, broker.clock.now())?;
        records.push(dead_letter_copy(broker.log.store_host, stored, &dead_letters.topic_name, handle.pop_time, group));
    }
    records.extend(ack);
    if records.is_empty() {
        return ready(());
    }
    let appended = broker.log.store.append_deliveries(&[records], || at)?;
    Ok(Completion::appended(&broker.log, appended[0].end, ()))
}

/// A receipt whose handle has not expired and belongs to the record that it names.
struct VerifiedReceipt<'r> {
    receipt: &'r PopReceipt,
    /// The topic that has the record, which may be a retry topic.
    stored_topic: Cow<'r, str>,
    offset: QueueOffset,
}

impl<'r> VerifiedReceipt<'r> {
    fn new(broker: &Broker, receipt: &'r PopReceipt) -> Result<Self, BrokerError> {
        let PopReceipt { group, topic, handle } = receipt;
        let (offset, log_offset) = check_handle(broker, handle)?;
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
        broker.metadata.group(group).map_err(BrokerError::invalid_receipt)?;
        broker.metadata.topic(&stored_topic).map_err(BrokerError::invalid_receipt)?;
        let bounds = || broker.log.store.queue_bounds(&stored_topic, handle.queue_id);
        let QueueBounds { min, max } = bounds();
        // A message that is archived, or whose file has expired since the pop, has no entry and is still in flight.
        let belongs = ((min..max).contains(&offset)
            && broker.log.store.log_offset(&stored_topic, handle.queue_id, offset)? == Some(log_offset))
            || offset < bounds().min;
        if !belongs {
            let reason = format!("it names no message of topic[{topic}]; send it with the topic of its message");
            return Err(BrokerError::invalid_receipt(reason));
        }
        Ok(Self { receipt, stored_topic, offset })
    }

    fn target(&self) -> AckTarget<'_> {
        let PopReceipt { group, handle, .. } = self.receipt;
        AckTarget { group, topic: &self.stored_topic, queue_id: handle.queue_id, offset: self.offset }
    }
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
