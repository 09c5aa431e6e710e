//! The requests of lite consumers: their subscriptions, and what a receive and a receipt mean for a lite topic.
//!
//! Subscriptions and pops run on the blocking pool, because the index and the messages may be on disk only.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::TopicConfig;
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::lite::{self, LiteGroupSettings};
use mq_protocol::pop::{ORDERLY, PopTopicKind, ReceiptHandle};
use mq_protocol::record::StoredMessage;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, warn};

use super::completion::{after_read, ready};
use super::read_rules::{admit_read, check_predecessor};
use super::receipts::{check_handle, millis};
use super::throttle::ReadPermit;
use super::{
    Completion, CompletionResult, Operation, PendingResult, PopReceipt, ReceivedMessage, Service, VisibilityChange,
};
use crate::broker::{Broker, LiteMessageReader, LogRead, Target};
use crate::delivery::lite::{
    InFlightMessage, LiteDeliveryId, LiteName, LiteParent, LitePopRequest, LiteSubscriptionChange,
    LiteSubscriptionRequest, TakenMessages,
};
use crate::error::BrokerError;
use crate::limits::MAX_POP_BYTES;
use crate::peers::connection::Connection;

/// Limit of the steps by which one request advances an index. After a restart, the background task does the rest.
const MAX_CATCH_UP_STEPS: usize = 64;
/// How long a message that cannot be read blocks its lite topic before the next try.
const UNREADABLE_DELAY: Duration = Duration::from_secs(10);
const NOT_IN_FLIGHT: &str = "its message is not in flight, and comes again unless it was consumed";

impl Service {
    /// Changes the lite topics that a connection receives. They need not exist yet.
    pub fn subscribe_lite(&self, from: &Connection, request: LiteSubscriptionRequest) -> PendingResult<'_, ()> {
        let client = from.clone();
        self.begin(from, Operation::SubscribeLite, [Target::GroupAndTopic(&request.group, &request.topic)])
            .run_blocking(move |broker| {
                let (settings, config) = binding(broker, &request.group, &request.topic)?;
                if let Some(name) = request.names.iter().find(|name| !lite::is_valid_name(name)) {
                    return Err(BrokerError::invalid_lite_topic(name));
                }
                if settings.is_wildcard && !request.names.is_empty() {
                    return Err(BrokerError::wildcard_subscription(&request.group));
                }
                let change = match request.change {
                    LiteSubscriptionChange::Add(Some(start)) => {
                        broker.log.resolve_lite_start(&config, start).map(Some).map(LiteSubscriptionChange::Add)
                    }
                    change => LogRead::Local(change),
                };
                after_read(broker, change, move |broker, change| {
                    let request = LiteSubscriptionRequest { change, ..request };
                    let parent = match request.change {
                        LiteSubscriptionChange::Add(Some(_)) => caught_up(broker, &config)?,
                        _ => broker.delivery.lite.get_or_create(&request.topic),
                    };
                    parent.subscribe(broker.lite_context(&request.topic), &client, settings, &request)?;
                    ready(())
                })
            })
    }
}

/// Returns the settings of a group that consumes the lite topics of `topic`, and those of the topic.
pub(super) fn binding(
    broker: &Broker,
    group: &str,
    topic: &str,
) -> Result<(LiteGroupSettings, Arc<TopicConfig>), BrokerError> {
    let config = parent_config(broker, topic)?;
    let settings = broker.lite_binding(group, topic);
    Ok((settings.ok_or_else(|| BrokerError::not_a_lite_group(group, topic))?, config))
}

pub(super) fn parent_config(broker: &Broker, topic: &str) -> Result<Arc<TopicConfig>, BrokerError> {
    let config = broker.metadata.topic(topic)?;
    if lite::is_parent(&config) { Ok(config) } else { Err(BrokerError::not_a_parent(topic)) }
}

/// Returns a parent whose index has all visible messages.
pub(super) fn caught_up(broker: &Broker, config: &TopicConfig) -> Result<Arc<LiteParent>, BrokerError> {
    let parent = broker.delivery.lite.get_or_create(&config.topic_name);
    for _ in 0..MAX_CATCH_UP_STEPS {
        if broker.advance_lite_index(&parent, config)? {
            return Ok(parent);
        }
    }
    Err(BrokerError::lite_index_loading(&config.topic_name))
}

/// Takes messages of the connection's lite topics, or waits for one. Those of each lite topic are in their order.
/// A request for no messages ends once a lite topic is ready.
pub(super) fn await_lite_pop(
    broker: &Arc<Broker>,
    from: &Connection,
    request: LitePopRequest,
    wait: Duration,
) -> Completion<Vec<ReceivedMessage>> {
    let until = Instant::now() + broker.replication.limit_hold(wait.min(broker.settings.config.max_poll));
    let from = from.clone();
    Completion::blocking(broker, move |broker| pop(broker, from, request, until))
}

fn pop(
    broker: &Arc<Broker>,
    from: Connection,
    request: LitePopRequest,
    until: Instant,
) -> CompletionResult<Vec<ReceivedMessage>> {
    if from.is_closed() {
        return Err(BrokerError::connection_closed());
    }
    broker.authorize(&from, Operation::Pop.requirement(), [Target::GroupAndTopic(&request.group, &request.topic)])?;
    let (settings, config) = binding(broker, &request.group, &request.topic)?;
    let group = admit_read(broker, &request.group, &request.topic)?.group.ok();
    let acquired = check_predecessor(broker, &request.group, &request.topic, || true)
        .and_then(|()| ReadPermit::acquire(broker, group.as_deref(), from.id(), request.max_messages.max(1)));
    let mut permit = match acquired {
        Ok(permit) => permit,
        Err(_) if Instant::now() >= until => return ready(Vec::new()),
        Err(retry_at) => return Ok(pop_after(broker, from, request, until, sleep_until(retry_at))),
    };
    let parent = broker.delivery.lite.get_or_create(&request.topic);
    let context = broker.lite_context(&request.topic);
    // This step lets a pop see the messages whose producers had their receipts before it began.
    if let Err(error) = broker.advance_lite_index(&parent, &config) {
        debug!(%error, "the pop goes on with the messages that are indexed");
    }
    let permitted = LitePopRequest { max_messages: permit.messages().min(request.max_messages), ..request.clone() };
    let TakenMessages { messages, has_more, offered } = parent.take(context, &from, settings, &permitted);
    let reader = LiteMessageReader::open(&broker.log, messages.iter().map(|(_, message)| message.id.log_offset));
    after_read(broker, reader, move |broker, reader| {
        let messages = read(broker, &parent, &request, messages, reader);
        permit.consume(messages.len());
        if !messages.is_empty() || (request.max_messages == 0 && has_more) || Instant::now() >= until {
            return ready(messages);
        }
        Ok(pop_after(broker, from, request, until, async move { offered.notified().await }))
    })
}

/// Pops again after `event`, or at `until` if that comes first.
fn pop_after(
    broker: &Arc<Broker>,
    from: Connection,
    request: LitePopRequest,
    until: Instant,
    event: impl Future<Output = ()> + Send + 'static,
) -> Completion<Vec<ReceivedMessage>> {
    let broker = broker.clone();
    Completion::from_future(async move {
        if broker.peers.held.revoked.run_until_cancelled(timeout_at(until, event)).await.is_none() {
            return Err(BrokerError::stops_serving());
        }
        Ok(Completion::blocking(&broker, move |broker| pop(broker, from, request, until)))
    })
}

/// Reads the messages that a pop has taken, without the parent's lock. Gives back those that do not fit into the
/// response, or that would overtake an unreadable one. A lost message is skipped.
fn read(
    broker: &Broker,
    parent: &LiteParent,
    request: &LitePopRequest,
    taken: Vec<(LiteName, InFlightMessage)>,
    mut reader: LiteMessageReader,
) -> Vec<ReceivedMessage> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut unreadable = None;
    for (name, message) in taken {
        if bytes >= MAX_POP_BYTES || unreadable.as_ref() == Some(&name) {
            parent.change(&request.group, &name, message.id, UnixMillis(0), true);
            continue;
        }
        match reader.read(&broker.log, message.id.log_offset) {
            Ok(Some(stored)) => {
                bytes += stored.size as usize;
                messages.push(received(broker, request, &name, message, stored));
            }
            Ok(None) => {
                warn!(lite_topic = &*name, group = %request.group, "a lost message is skipped");
                // If this fails, the next delivery skips the message again.
                let _ = parent.ack(broker.lite_context(&request.topic), &request.group, &name, message.id);
            }
            // If retention has removed it just now, the next step of the index ends the block.
            Err(error) => {
                warn!(lite_topic = &*name, at = %message.id.log_offset, %error, "a message cannot be read");
                parent.change(&request.group, &name, message.id, broker.clock.now().plus(UNREADABLE_DELAY), true);
                unreadable = Some(name);
            }
        }
    }
    let meter = broker.metrics.stats.reader(&request.group, &request.topic, &*broker.clock);
    broker.metrics.stats.record_read(meter.as_deref(), messages.len(), bytes);
    messages
}

/// Clients see the offset in the lite topic in place of the one in the parent's queue.
fn received(
    broker: &Broker,
    request: &LitePopRequest,
    name: &str,
    message: InFlightMessage,
    stored: StoredMessage,
) -> ReceivedMessage {
    let offset = QueueOffset(message.offset);
    let handle = ReceiptHandle {
        start_offset: QueueOffset::ZERO,
        pop_time: message.id.pop_time,
        invisible_time: millis(message.visible_at.since(message.id.pop_time)),
        revive_qid: ORDERLY,
        mark: PopTopicKind::Normal,
        broker_name: broker.settings.config.broker_name.clone(),
        queue_id: QueueId(0),
        offset: Some(offset),
        log_offset: Some(stored.log_offset),
        lite_topic: Some(name.to_owned()),
    };
    ReceivedMessage {
        follows_previous: false,
        stored: StoredMessage { queue_offset: offset, ..stored },
        receipt: PopReceipt::new(request.group.clone(), request.topic.clone(), handle),
        failed_attempts: message.attempts.saturating_sub(1).cast_signed(),
    }
}

/// The receipt of a lite topic's message.
pub(super) struct LiteReceipt<'r> {
    broker: &'r Broker,
    receipt: &'r PopReceipt,
    parent: Arc<LiteParent>,
    name: LiteName,
    id: LiteDeliveryId,
}

impl<'r> LiteReceipt<'r> {
    pub(super) fn new(broker: &'r Broker, receipt: &'r PopReceipt, name: &str) -> Result<Self, BrokerError> {
        let (_, log_offset) = check_handle(broker, &receipt.handle)?;
        let parent = if lite::is_valid_name(name) { broker.delivery.lite.get(&receipt.topic) } else { None };
        let parent = parent.ok_or_else(|| BrokerError::invalid_receipt(NOT_IN_FLIGHT))?;
        let id = LiteDeliveryId { log_offset, pop_time: receipt.handle.pop_time };
        Ok(Self { broker, receipt, parent, name: name.into(), id })
    }

    pub(super) fn read(&self) -> Result<LogRead<Option<StoredMessage>>, BrokerError> {
        Ok(self.broker.log.message_at(self.id.log_offset)?)
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.parent.is_in_flight(&self.receipt.group, &self.name, self.id)
    }

    /// It succeeds again for a message that the group's position has passed.
    pub(super) fn ack(&self) -> Result<(), BrokerError> {
        let PopReceipt { group, topic, .. } = self.receipt;
        let context = self.broker.lite_context(topic);
        let is_consumed = self.parent.ack(context, group, &self.name, self.id)?
            || context.offsets.position(group, &self.name).is_some_and(|position| position > self.id.log_offset);
        if is_consumed { Ok(()) } else { Err(BrokerError::invalid_receipt(NOT_IN_FLIGHT)) }
    }

    /// Returns the new handle, which keeps its pop time.
    pub(super) fn change(&self, change: VisibilityChange) -> Result<ReceiptHandle, BrokerError> {
        let visible_at = self.broker.clock.now().plus(change.invisible_time);
        if !self.parent.change(&self.receipt.group, &self.name, self.id, visible_at, change.is_suspended) {
            return Err(BrokerError::invalid_receipt(NOT_IN_FLIGHT));
        }
        Ok(ReceiptHandle { invisible_time: millis(visible_at.since(self.id.pop_time)), ..self.receipt.handle.clone() })
    }
}
