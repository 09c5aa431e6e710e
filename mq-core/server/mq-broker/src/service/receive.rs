//! The messages of a pop for a front end that converts them one by one, as gRPC does. Each comes decoded, with its
//! receipt, and returns to its group unless the front end confirms its delivery.

use std::time::Duration;

use mq_protocol::pop::{ORDERLY, PopTopicKind, ReceiptHandle, SCHEDULED};
use mq_protocol::record::{RecordError, StoredMessage};
use mq_protocol::{ByteString, Bytes};
use tracing::{debug, error};

use super::send_back::retry_limit;
use super::{PopMode, PopReceipt, PopResult, PopStatus, ReceiveRequest, Service, VisibilityChange};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;

#[derive(Clone, Debug)]
pub struct ReceivedMessage {
    /// A retried message has the topic that the group consumes.
    pub stored: StoredMessage,
    pub receipt: PopReceipt,
    /// How often the group has failed to process the message.
    pub failed_attempts: i32,
    /// True if the member must finish the previous message of its batch first.
    pub follows_previous: bool,
}

/// The messages of one receive. Dropping it returns them to the group at once, without counting an attempt, unless
/// [`ReceivedBatch::confirm_delivery`] was called. So a receive can be cancelled at any point.
pub struct ReceivedBatch {
    service: Service,
    from: Connection,
    messages: Vec<ReceivedMessage>,
}

impl Service {
    /// Pops from all queues of a topic, or from the connection's lite topics, in the order that the group's settings
    /// ask for. Messages that have used up their attempts become dead letters instead, unless the request itself asks
    /// for order and has no limit. The batch may be empty.
    pub fn receive<'s>(
        &'s self,
        from: &Connection,
        request: &ReceiveRequest,
    ) -> impl Future<Output = Result<ReceivedBatch, BrokerError>> + use<'s> {
        let batch = ReceivedBatch { service: self.clone(), from: from.clone(), messages: Vec::new() };
        let group = request.group.clone();
        let topic = request.topic.clone();
        let limits_attempts = !request.is_orderly || request.max_retries.is_some();
        let own_limit = request.max_retries.map(|limit| i32::try_from(limit).unwrap_or(i32::MAX));
        // The batch takes the messages as soon as they are popped. If the caller cancels during the wait for the disk,
        // dropping the batch returns them to the group.
        let outcome =
            self.pop(from, request, PopMode::Managed).and_then(move |popped| batch.fill(&group, &topic, popped));
        async move {
            let mut batch = self.complete(outcome).await?;
            while limits_attempts && let Some(at) = batch.first_exhausted(own_limit) {
                // Boxed, so that a waiting receive does not keep the memory of this rare case.
                let moved = Box::pin(self.move_to_dead_letters(&batch.from, None, &batch.messages[at].receipt)).await;
                match moved {
                    // The dead-letter topic is not writable, so the messages get another attempt.
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => break,
                    // A message whose handle has expired meanwhile comes again.
                    Err(error) if error.kind() != ErrorKind::MessageNotFound => return Err(error),
                    _ => drop(batch.messages.remove(at)),
                }
            }
            Ok(batch)
        }
    }
}

impl ReceivedBatch {
    #[must_use]
    pub fn messages(&self) -> &[ReceivedMessage] {
        &self.messages
    }

    /// Notes that the client has the messages, which then stay invisible. The batch is empty afterwards.
    pub fn confirm_delivery(&mut self) {
        self.messages.clear();
    }

    /// Returns the index of the first message that has used up its attempts.
    fn first_exhausted(&self, own_limit: Option<i32>) -> Option<usize> {
        let group = self.service.broker.metadata.groups.get(&self.messages.first()?.receipt.group)?;
        // A scheduler makes its own dead letters.
        let is_exhausted = |message: &ReceivedMessage| {
            message.failed_attempts > retry_limit(own_limit, &group) && message.receipt.handle.revive_qid != SCHEDULED
        };
        self.messages.iter().position(is_exhausted)
    }

    /// Adds the messages of a pop. A damaged one is left out, and expires like any message that is not acknowledged.
    fn fill(mut self, group: &ByteString, topic: &ByteString, popped: PopResult) -> Result<Self, BrokerError> {
        if let PopStatus::Rejected(error) = popped.status {
            return Err(error);
        }
        self.messages = popped.decoded;
        self.messages.reserve(popped.shares.iter().map(|share| share.offsets.len()).sum());
        let shares = popped.shares.iter().flat_map(|share| share.offsets.iter().map(move |offset| (share, *offset)));
        for ((share, offset), decoded) in shares.zip(popped.slices.iter().flat_map(decode_each)) {
            let stored = match decoded {
                Ok(stored) => stored,
                Err(error) => {
                    error!(%error, %topic, queue = %share.queue_id, %offset, "damaged message skipped");
                    continue;
                }
            };
            let handle = ReceiptHandle {
                start_offset: share.start_offset,
                pop_time: popped.pop_time,
                invisible_time: popped.invisible_time,
                revive_qid: popped.revive_qid,
                mark: share.mark,
                broker_name: self.service.broker.settings.config.broker_name.clone(),
                queue_id: share.queue_id,
                offset: Some(offset),
                log_offset: Some(stored.log_offset),
                lite_topic: None,
            };
            // Outside the retry topic, the count in the record is that of another group, as in a dead letter.
            let retries = if share.mark == PopTopicKind::Normal { 0 } else { stored.message.reconsume_times };
            let counts = popped.delivery_counts.get(&(share.mark, share.queue_id));
            let failed_attempts = retries.saturating_add(counts.map_or(0, |counts| counts.get(offset)));
            let receipt = PopReceipt::new(group.clone(), topic.clone(), handle);
            let follows_previous = popped.revive_qid == ORDERLY && share.offsets.first() != Some(&offset);
            self.messages.push(ReceivedMessage { stored, receipt, failed_attempts, follows_previous });
        }
        Ok(self)
    }
}

impl Drop for ReceivedBatch {
    fn drop(&mut self) {
        let at_once = VisibilityChange { invisible_time: Duration::ZERO, is_suspended: true };
        for ReceivedMessage { receipt, .. } in &self.messages {
            if let Err(error) = self.service.change_visibility_now(&self.from, receipt, at_once) {
                debug!(%error, "a message of a cancelled receive stays invisible until its time ends");
            }
        }
    }
}

/// Decodes consecutive records. It goes on behind a damaged one, by the size that the record states.
fn decode_each(records: &Bytes) -> impl Iterator<Item = Result<StoredMessage, RecordError>> + use<> {
    let mut rest = records.clone();
    std::iter::from_fn(move || {
        let size = u32::from_be_bytes(*rest.first_chunk()?) as usize;
        let size = size.clamp(1, rest.len());
        Some(StoredMessage::decode(&rest.split_to(size)))
    })
}
