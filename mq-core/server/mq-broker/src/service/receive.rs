//! A pop for clients that leave every decision to the broker, as gRPC clients do. The group's settings say whether it
//! is orderly and when a message is a dead letter. Each message comes decoded, with a receipt for `receipts.rs`.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::header::PopMessage;
use mq_protocol::pop::{MAX_MESSAGES, PopTopicKind, ReceiptHandle};
use mq_protocol::record::{RecordError, StoredMessage};
use mq_protocol::{ByteString, Bytes, lite};
use tracing::{debug, error};

use super::lite::await_lite_pop;
use super::pop::{admit_invisible_time, await_pop, base_request, check_queue, subscription};
use super::receipts::millis;
use super::{Operation, PopReceipt, PopResult, PopStatus, Service, VisibilityChange};
use crate::broker::{Broker, Target};
use crate::delivery::lite::LitePopRequest;
use crate::error::{BrokerError, ErrorKind};
use crate::limits::MAX_INVISIBLE;
use crate::peers::connection::Connection;
use crate::peers::held_pops::{PopOptions, PopRequest};

/// The unit of a group's `consumeTimeoutMinute`.
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct ReceiveRequest {
    pub group: ByteString,
    pub topic: ByteString,
    /// `TAG` or `SQL92`. An SQL filter works also with `enablePropertyFilter=false`, as it does at Apache's proxy.
    pub filter_type: &'static str,
    pub filter: String,
    /// A receive returns at most [`MAX_MESSAGES`], whatever this says.
    pub max_messages: usize,
    /// `None`: the group's `consumeTimeoutMinute` applies.
    pub invisible_time: Option<Duration>,
    /// How long to wait for a message.
    pub wait: Duration,
    /// In an orderly group, a request with the id of the last one gets its messages again.
    pub attempt_id: Option<ByteString>,
    /// A new group starts at the oldest message instead of the end, unless its `consume.from` decides that.
    pub from_first: bool,
}

#[derive(Clone, Debug)]
pub struct ReceivedMessage {
    /// A retried message has the topic that the group consumes.
    pub stored: StoredMessage,
    pub receipt: PopReceipt,
    /// How often the group has failed to process the message.
    pub failed_attempts: i32,
}

/// The messages of one receive. Dropping it returns them to the group at once, without counting an attempt, unless
/// [`ReceivedBatch::confirm_delivery`] was called. So a receive can be cancelled at any point.
pub struct ReceivedBatch {
    service: Service,
    from: Connection,
    messages: Vec<ReceivedMessage>,
    /// The group's `retryMaxTimes`.
    max_retries: i32,
}

impl Service {
    /// Takes messages from all queues of a topic, and waits if there are none. Messages
    /// that have used up their attempts become dead letters instead. A lite group gets the messages of the
    /// connection's lite topics.
    pub async fn receive(&self, from: &Connection, request: &ReceiveRequest) -> Result<ReceivedBatch, BrokerError> {
        let pending =
            self.begin(from, Operation::Pop, [Target::GroupAndTopic(&request.group, &request.topic)]).run(|broker| {
                let ReceiveRequest { group, topic, wait, .. } = request;
                check_queue(
                    &broker.settings,
                    &broker.metadata,
                    &broker.peers.clients,
                    group,
                    topic,
                    PopMessage::ANY_QUEUE,
                )?;
                let config = broker.metadata.group(group)?;
                let max_retries = config.retry_max_times.max(0);
                let mut batch =
                    ReceivedBatch { service: self.clone(), from: from.clone(), messages: Vec::new(), max_retries };
                // The batch is made together with the pop, so it also covers the wait for the disk.
                if config.attributes.contains_key(lite::BIND_TOPIC) {
                    return await_lite_pop(broker, from, lite_pop(request, &config)?, *wait).and_then(
                        move |messages| {
                            batch.messages = messages;
                            Ok(batch)
                        },
                    );
                }
                let popped = await_pop(broker, from, pop(broker, request, &config)?, *wait)?;
                let group = group.clone();
                let topic = topic.clone();
                popped.and_then(move |popped| batch.fill(&group, &topic, &popped))
            });
        let mut batch = pending.await?;
        while let Some(at) = batch.messages.iter().position(|message| message.failed_attempts > batch.max_retries) {
            match self.move_to_dead_letters(from, None, &batch.messages[at].receipt).await {
                // A message whose handle has expired meanwhile comes again.
                Err(error) if error.kind() != ErrorKind::MessageNotFound => return Err(error),
                _ => drop(batch.messages.remove(at)),
            }
        }
        Ok(batch)
    }
}

fn pop(broker: &Broker, request: &ReceiveRequest, config: &SubscriptionGroupConfig) -> Result<PopRequest, BrokerError> {
    let ReceiveRequest { group, topic, .. } = request;
    let selector = broker.peers.filters.select(subscription(topic, request.filter_type, &request.filter)?)?;
    let options = PopOptions {
        max_messages: request.max_messages.clamp(1, MAX_MESSAGES),
        invisible_time: millis(invisible_time(request, config)?),
        from_last: !request.from_first,
        // gRPC clients do not compare the tags again, as remoting clients do.
        selector: Arc::new(selector.with_exact_tags()),
    };
    Ok(PopRequest {
        order: config.consume_message_orderly,
        attempt_id: request.attempt_id.clone(),
        pop: Some(options),
        ..base_request(topic, group, PopMessage::ANY_QUEUE)
    })
}

/// Lite topics are always orderly, and have no filter.
fn lite_pop(request: &ReceiveRequest, config: &SubscriptionGroupConfig) -> Result<LitePopRequest, BrokerError> {
    Ok(LitePopRequest {
        group: request.group.clone(),
        topic: request.topic.clone(),
        max_messages: request.max_messages.clamp(1, MAX_MESSAGES),
        invisible_time: invisible_time(request, config)?,
        attempt_id: request.attempt_id.clone(),
    })
}

fn invisible_time(request: &ReceiveRequest, config: &SubscriptionGroupConfig) -> Result<Duration, BrokerError> {
    let consume_timeout = (MINUTE * config.consume_timeout_minute).clamp(MINUTE, MAX_INVISIBLE);
    let time = request.invisible_time.unwrap_or(consume_timeout);
    admit_invisible_time(millis(time)).map(|_| time)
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

    /// Adds the messages of a pop. A damaged one is left out, and expires like any message that is not acknowledged.
    fn fill(mut self, group: &ByteString, topic: &ByteString, popped: &PopResult) -> Result<Self, BrokerError> {
        if let PopStatus::Rejected(error) = &popped.status {
            return Err(error.clone());
        }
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
            let failed_attempts = match share.mark {
                PopTopicKind::Normal => {
                    popped.delivery_counts.get(&share.queue_id).map_or(0, |counts| counts.get(offset))
                }
                _ => stored.message.reconsume_times,
            };
            let receipt = PopReceipt { group: group.clone(), topic: topic.clone(), handle };
            self.messages.push(ReceivedMessage { stored, receipt, failed_attempts });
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
