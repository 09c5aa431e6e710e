//! Sends. Their rules turn a client's request into messages that are ready to be appended, and `append.rs` stores them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_protocol::ByteString;
use mq_protocol::body::{TopicConfig, perm};
use mq_protocol::header::SendMessage;
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::properties::MAX_PROPERTIES_BYTES;
use mq_protocol::recall::RecallHandle;
use mq_protocol::record::Message;
use mq_protocol::{batch, sys_flag, topic};
use mq_store::Clock;
use tokio::runtime::{Handle, RuntimeFlavor};
use txn_coordinator::make_half;

use super::access::charge_send;
use super::append::{AtomicMessageBatch, PreparedAppend, SendWaitKind};
use super::resend::{PoppedDeadLetter, is_resent_dead_letter};
use super::{AppendBatch, Operation, Service};
use crate::broker::{Broker, LeaderState, MetadataTables, PopAndDelayState, Settings, Target};
use crate::config::BrokerConfig;
use crate::config::delay_levels::queue_of;
use crate::delivery::precedence::{DeliveryTiming, RedeliveryFlags};
use crate::delivery::send_properties::{MessagePropertyEdits, ParsedSendProperties, RealQueue};
use crate::delivery::timers::{self, DeliveryTime, TimerRejection};
use crate::error::{BrokerError, ErrorKind};
use crate::limits::MAX_BATCH_MESSAGES;
use crate::peers::connection::{Connection, RequestSender};

impl Service {
    /// Admits a send and adds it to a batch for [`Service::append`]. `waited` is the longest wait in the commit queue
    /// of the caller's session.
    pub(crate) fn add_send<R>(
        &self,
        from: &Connection,
        header: &SendMessage,
        body: &Bytes,
        waited: Duration,
        batch: &mut AppendBatch<R>,
        request: R,
    ) -> Result<(), BrokerError> {
        self.admit(from, Operation::Send, [Target::Topic(&header.topic)])?;
        let prepared = accept(&self.broker, from, header, body, waited)?;
        charge_send(&self.broker, from, prepared.message_count(), body.len())?;
        batch.push(request, prepared);
        Ok(())
    }
}

/// Prepares a send, and notes the connection on which its client waits for a reply. Rejects it if an earlier request of
/// the connection has `waited` too long for the log. The client should then use another broker, or retry later.
pub(super) fn accept(
    broker: &Broker,
    from: &Connection,
    header: &SendMessage,
    body: &Bytes,
    waited: Duration,
) -> Result<PreparedAppend, BrokerError> {
    let limit = broker.settings.config.disk_busy_after;
    if waited > limit {
        return Err(BrokerError::disk_busy(waited, limit));
    }
    let mut prepared = prepare(broker, from, header, body)?;
    // A consumer that returns a request for a retry names its requester, too. That is another client.
    if let Some(requester) = prepared.requester.take().filter(|_| !topic::is_retry(&header.topic)) {
        broker.peers.clients.register_requester(&requester, from);
    }
    Ok(prepared)
}

/// The destination of a send after the topic rules.
struct SendTarget {
    topic: ByteString,
    queue_id: QueueId,
    /// The last writable queue.
    last_queue: u32,
    /// True if the retries are used up.
    dead_letter: bool,
    is_new: bool,
}

/// Where a delayed message is stored until it is due.
#[derive(Clone, Copy)]
struct DelayedMessageDestination {
    topic: &'static str,
    queue_id: QueueId,
    /// The timer slot. `None`: the message waits in a delay level.
    slot: Option<UnixMillis>,
}

/// Checks one message, or a batch if the header says so, and prepares it for the append.
pub(super) fn prepare(
    broker: &Broker,
    from: &Connection,
    header: &SendMessage,
    body: &Bytes,
) -> Result<PreparedAppend, BrokerError> {
    if body.len() > broker.settings.config.max_message_bytes {
        return Err(BrokerError::body_too_large(body.len(), broker.settings.config.max_message_bytes));
    }
    // A resent dead letter goes on to the retry topic for the topic that it names.
    if let Some(group) = header.topic.strip_prefix(topic::RETRY_PREFIX)
        && let Some(resent) = PoppedDeadLetter::from_send(group, header)
    {
        broker.authorize(from, Operation::SendBack.requirement(), [Target::GroupAndTopic(group, resent.topic)])?;
    }
    let from = from.sender();
    let target = target(&broker.settings, &broker.metadata, &broker.leader_state, &*broker.clock, header)?;
    let is_new = target.is_new;
    let mut prepared = if header.batch == Some(true) {
        prepare_batch(broker.log.store_host, &broker.delivery, &*broker.clock, from, header, body, target)
    } else {
        prepare_one(broker, from, header, body, target)
    }?;
    prepared.to_new_topic = is_new;
    Ok(prepared)
}

fn target(
    settings: &Settings,
    metadata: &MetadataTables,
    leader_state: &LeaderState,
    clock: &dyn Clock,
    header: &SendMessage,
) -> Result<SendTarget, BrokerError> {
    if !perm::writable(settings.live().permission) {
        return Err(BrokerError::broker_not_writable());
    }
    let held = metadata.topics.get(&header.topic);
    let is_new = held.is_none();
    let config = match held {
        Some(config) => config,
        None => run_blocking(|| create_topic(metadata, clock, header))?,
    };
    if !topic::is_writable_by_clients(&header.topic) {
        return Err(BrokerError::system_topic(&header.topic));
    }
    if !perm::writable(config.perm) {
        return Err(BrokerError::not_writable(&header.topic));
    }
    let queues = config.read_queue_nums.max(config.write_queue_nums);
    if header.queue_id >= 0 && header.queue_id as u32 >= queues {
        return Err(BrokerError::no_such_queue(&header.topic, header.queue_id, queues));
    }
    if let Some(group) = header.topic.strip_prefix(topic::RETRY_PREFIX)
        && let Some(target) = redirect_retry(&settings.config, metadata, leader_state, clock, group, header)?
    {
        return Ok(SendTarget { is_new, ..target });
    }
    let queue_id = pick_queue(header.queue_id, &config);
    let last_queue = config.write_queue_nums.saturating_sub(1);
    Ok(SendTarget { topic: header.topic.clone(), queue_id, last_queue, dead_letter: false, is_new })
}

/// Returns where a send to the retry topic of `group` goes instead. `None`: it stays there.
fn redirect_retry(
    config: &BrokerConfig,
    metadata: &MetadataTables,
    leader_state: &LeaderState,
    clock: &dyn Clock,
    group: &str,
    header: &SendMessage,
) -> Result<Option<SendTarget>, BrokerError> {
    let dead_letter = retries_exhausted(metadata, leader_state, clock, group, header)?;
    let destination = if dead_letter {
        let dead_letters = run_blocking(|| metadata.topics.dead_letter(group, clock.now()))?;
        if !perm::writable(dead_letters.perm) {
            return Err(BrokerError::not_writable(&dead_letters.topic_name));
        }
        dead_letters
    } else if let Some(resent) = PoppedDeadLetter::from_send(group, header) {
        run_blocking(|| resent.retry_topic(config, metadata, clock.now()))?
    } else {
        return Ok(None);
    };
    let topic = destination.topic_name.as_str().into();
    Ok(Some(SendTarget { topic, queue_id: QueueId(0), last_queue: 0, dead_letter, is_new: false }))
}

fn create_topic(
    metadata: &MetadataTables,
    clock: &dyn Clock,
    header: &SendMessage,
) -> Result<Arc<TopicConfig>, BrokerError> {
    topic::check_topic(&header.topic)?;
    if !topic::is_writable_by_clients(&header.topic) {
        return Err(BrokerError::system_topic(&header.topic));
    }
    let now = clock.now();
    if let Some(group) = header.topic.strip_prefix(topic::RETRY_PREFIX) {
        metadata.group(group)?;
        return Ok(metadata.topics.retry(group, 1, now)?);
    }
    let seed = header.default_topic.as_deref().unwrap_or_default();
    let queues = header.default_topic_queue_nums.and_then(|queues| u32::try_from(queues).ok()).unwrap_or(0);
    Ok(metadata.topics.for_send(&header.topic, seed, queues, now)?)
}

/// Runs work that writes a new topic to disk before its first message. This is rare, and must keep the order of the
/// connection's sends. The runtime moves its other connections to another thread meanwhile.
fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

fn retries_exhausted(
    metadata: &MetadataTables,
    leader_state: &LeaderState,
    clock: &dyn Clock,
    group: &str,
    header: &SendMessage,
) -> Result<bool, BrokerError> {
    let config = metadata.group(group)?;
    let limit = header.max_reconsume_times.unwrap_or(config.retry_max_times);
    // A dead letter has left its place in the order already, so an operator may resend it to an orderly group.
    let breaks_order = !is_resent_dead_letter(header) && leader_state.queue_locks.holds_any(group, clock.uptime());
    Ok(tries(header) > limit || breaks_order)
}

fn pick_queue(requested: i32, config: &TopicConfig) -> QueueId {
    match u32::try_from(requested) {
        Ok(requested) => QueueId(requested),
        Err(_) => QueueId(fastrand::u32(0..config.write_queue_nums.max(1))),
    }
}

fn prepare_one(
    broker: &Broker,
    from: RequestSender,
    header: &SendMessage,
    body: &Bytes,
    mut target: SendTarget,
) -> Result<PreparedAppend, BrokerError> {
    let sent = header.properties.as_deref().unwrap_or_default();
    let options = ParsedSendProperties::parse(sent);
    if options.has_checker_group && !options.transactional && !topic::is_retry(&header.topic) {
        return Err(BrokerError::invalid_message(
            "a message with CHECKBACK_CHECKER_GROUP needs TRAN_MSG=true, or it would be published before its commit",
        ));
    }
    if let Some(name) = options.lite_topic {
        broker.delivery.lite.admit_send(&target.topic, name)?;
    }
    let priority = options.effective_priority();
    if let Some(priority) = priority {
        target.queue_id = QueueId(priority.min(target.last_queue));
    }
    let attempt = RedeliveryFlags { is_retry: tries(header) > 0, is_dead_letter: target.dead_letter };
    let delivery = DeliveryTiming::new(&options, attempt, &broker.settings.config.delay_levels);
    if delivery == DeliveryTiming::AtCommit {
        check_half(&broker.settings, &broker.delivery, &*broker.clock, &options)?;
        if let Some(key) = options.order_key {
            target.queue_id = QueueId(crc32fast::hash(key.as_bytes()) % (target.last_queue + 1));
        }
    }
    let waits = delay_queue(&broker.settings, &broker.delivery, &*broker.clock, delivery, options.is_recall)?;
    let slot = waits.and_then(|queue| queue.slot);
    let generated_key = options.unique_key.is_none().then(|| broker.delivery.unique_keys.next(broker.clock.now()));
    let changes = MessagePropertyEdits {
        unique_key: generated_key.as_deref(),
        real_queue: waits.map(|_| RealQueue { topic: &target.topic, queue_id: target.queue_id.0 }),
        slot,
        drop_timers: options.delay_level > 0,
        drop_delay: target.dead_letter,
        drop_priority: options.priority.is_some() && priority.is_none(),
    };
    let properties = checked(broker.delivery.broker_properties.apply(sent, options.is_verbatim, changes))?;
    let (topic, queue_id) = match waits {
        Some(queue) => (ByteString::from_static(queue.topic), queue.queue_id),
        None => (target.topic.clone(), target.queue_id),
    };
    let message = Message {
        topic,
        queue_id,
        properties,
        body: body.clone(),
        ..bare_message(broker.log.store_host, from, header)
    };
    let unique_key: ByteString = match (&header.properties, options.unique_key) {
        (Some(sent), Some(key)) => sent.slice_ref(key),
        _ => generated_key.unwrap_or_default().into(),
    };
    let recall_handle = slot.and_then(|slot| recall_handle(&broker.settings.config, &target.topic, slot, &unique_key));
    let (message, kind) = if delivery == DeliveryTiming::AtCommit {
        let (message, half) = make_half(message)?;
        broker.transactions.check_size(&half, message.record_bytes())?;
        mq_store::failpoint("half-parsed");
        (message, SendWaitKind::Half { group: header.producer_group.clone(), half })
    } else {
        (broker.delivery.timer_state.window.stamp(message), SendWaitKind::Plain { wait: !options.no_wait })
    };
    let requester = header.properties.as_ref().zip(options.requester).map(|(sent, id)| sent.slice_ref(id));
    let mut prepared = PreparedAppend::new(AtomicMessageBatch::One(message), kind, target.queue_id, Some(unique_key));
    prepared.recall_handle = recall_handle;
    prepared.requester = requester;
    Ok(prepared)
}

fn tries(header: &SendMessage) -> i32 {
    header.reconsume_times.unwrap_or(0)
}

/// Rejects a half message whose commit could not fulfil its options.
fn check_half(
    settings: &Settings,
    delivery: &PopAndDelayState,
    clock: &dyn Clock,
    options: &ParsedSendProperties<'_>,
) -> Result<(), BrokerError> {
    if settings.live().reject_transactions {
        return Err(BrokerError::new(
            ErrorKind::PermissionDenied,
            "transactional messages are switched off here (rejectTransactionMessage=true); send an ordinary message",
        ));
    }
    if let Some(delay_ms) = options.delay_from_commit {
        delivery.timer_rules(settings).slot(DeliveryTime::InMillis(delay_ms), false, clock.now())?;
    }
    Ok(())
}

fn delay_queue(
    settings: &Settings,
    delivery: &PopAndDelayState,
    clock: &dyn Clock,
    timing: DeliveryTiming<'_>,
    is_recall: bool,
) -> Result<Option<DelayedMessageDestination>, TimerRejection> {
    Ok(match timing {
        DeliveryTiming::Now | DeliveryTiming::AtCommit => None,
        DeliveryTiming::AfterLevel(level) => {
            Some(DelayedMessageDestination { topic: topic::SCHEDULE, queue_id: queue_of(level), slot: None })
        }
        DeliveryTiming::AtTime(time) => {
            let slot = delivery.timer_slot(settings, clock, time, is_recall)?;
            slot.map(|_| DelayedMessageDestination { topic: topic::TIMER, queue_id: timers::QUEUE, slot })
        }
    })
}

/// Returns the handle by which the sender can recall a waiting message. Retries cannot be recalled.
fn recall_handle(
    config: &BrokerConfig,
    topic: &ByteString,
    slot: UnixMillis,
    unique_key: &ByteString,
) -> Option<ByteString> {
    let handle = || RecallHandle {
        topic: topic.clone(),
        broker_name: config.broker_name.as_str().into(),
        deliver_ms: slot.0 + 1,
        unique_key: unique_key.clone(),
    };
    (!topic::is_retry(topic)).then(|| handle().encode().into())
}

/// Makes a message from the header, without its queue, properties and body.
fn bare_message(store_host: SocketAddr, from: RequestSender, header: &SendMessage) -> Message {
    Message {
        topic: ByteString::new(),
        queue_id: QueueId(0),
        flag: header.flag,
        // Only the property marks a half message. A record with the flag but without the property would be stored and
        // never delivered.
        sys_flag: sys_flag::with_transaction_bits(header.sys_flag, sys_flag::TRANSACTION_NONE),
        born_timestamp: header.born_timestamp,
        born_host: from.address,
        store_host,
        reconsume_times: tries(header),
        prepared_transaction_offset: LogOffset::ZERO,
        properties: ByteString::new(),
        body: Bytes::new(),
    }
}

fn prepare_batch(
    store_host: SocketAddr,
    delivery: &PopAndDelayState,
    clock: &dyn Clock,
    from: RequestSender,
    header: &SendMessage,
    body: &Bytes,
    target: SendTarget,
) -> Result<PreparedAppend, BrokerError> {
    if topic::is_retry(&header.topic) {
        return Err(BrokerError::invalid_message("a batch cannot go to a retry topic; send its messages one by one"));
    }
    let items = batch::decode(body)?;
    if items.is_empty() {
        return Err(BrokerError::invalid_message("the batch is empty"));
    }
    if items.len() > MAX_BATCH_MESSAGES {
        let items = items.len();
        return Err(BrokerError::invalid_message(format!(
            "the batch has {items} messages, the limit is {MAX_BATCH_MESSAGES}; send it in parts"
        )));
    }
    let outer = ParsedSendProperties::parse(header.properties.as_deref().unwrap_or_default());
    let mut messages = Vec::with_capacity(items.len());
    for item in items {
        let options = ParsedSendProperties::parse(&item.properties);
        let waits = options.transactional || options.delay_level > 0 || options.time.is_some();
        if outer.transactional || outer.delay_level > 0 || waits || options.has_checker_group {
            return Err(BrokerError::invalid_message(
                "a batch cannot hold transactional or delayed messages; send them one by one",
            ));
        }
        if let Some(name) = options.lite_topic {
            delivery.lite.admit_send(&target.topic, name)?;
        }
        let generated_key = options.unique_key.is_none().then(|| delivery.unique_keys.next(clock.now()));
        let changes = MessagePropertyEdits { unique_key: generated_key.as_deref(), ..MessagePropertyEdits::default() };
        messages.push(Message {
            topic: target.topic.clone(),
            queue_id: target.queue_id,
            flag: item.flag,
            properties: checked(delivery.broker_properties.apply(&item.properties, options.is_verbatim, changes))?,
            body: item.body,
            ..bare_message(store_host, from, header)
        });
    }
    let unique_key = outer.unique_key.map(ByteString::from);
    let kind = SendWaitKind::Plain { wait: !outer.no_wait };
    Ok(PreparedAppend::new(AtomicMessageBatch::Many(messages), kind, target.queue_id, unique_key))
}

fn checked(properties: ByteString) -> Result<ByteString, BrokerError> {
    if properties.len() > MAX_PROPERTIES_BYTES {
        return Err(BrokerError::invalid_message(format!(
            "the properties take {} bytes with the broker's own, the limit is {MAX_PROPERTIES_BYTES}",
            properties.len()
        )));
    }
    Ok(properties)
}
