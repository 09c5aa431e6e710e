//! The rules of a send, for every protocol. They turn a request into messages that are ready to be appended.
//!
//! A rule about a message belongs in `check_message`, one about a half message in `check_half`, and one about the topic
//! or the queue in `target`.

use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::ByteString;
use mq_protocol::body::TopicConfig;
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::properties::MAX_PROPERTIES_BYTES;
use mq_protocol::recall::RecallHandle;
use mq_protocol::record::Message;
use mq_protocol::{batch, sys_flag, topic};
use tokio::runtime::{Handle, RuntimeFlavor};
use txn_coordinator::make_half;

use super::append::{AtomicMessageBatch, PreparedAppend, SendWaitKind, writable_topic};
use super::cluster::{check_lite_owner, check_owner};
use super::resend::{PoppedDeadLetter, is_resent_dead_letter};
use super::send_back::retry_limit;
use super::{Operation, SendProperties, SendRequest};
use crate::broker::{Broker, Target};
use crate::config::BrokerConfig;
use crate::config::delay_levels::queue_of;
use crate::delivery::precedence::{DeliveryTiming, RedeliveryFlags};
use crate::delivery::send_properties::{MessagePropertyEdits, ParsedSendProperties, RealQueue};
use crate::delivery::timers::{self, TimerRejection};
use crate::error::{BrokerError, ErrorKind};
use crate::limits::MAX_BATCH_MESSAGES;
use crate::peers::connection::{ClientProtocol, Connection};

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

/// Checks a send and prepares it for the append.
pub(super) fn prepare(
    broker: &Broker,
    from: &Connection,
    send: &SendRequest<'_>,
) -> Result<PreparedAppend, BrokerError> {
    let limit = broker.settings.config.max_message_bytes;
    if send.body.len() > limit {
        return Err(BrokerError::body_too_large(send.body.len(), limit));
    }
    // A resent dead letter goes on to the retry topic for the topic that it names.
    if let Some(group) = send.topic.strip_prefix(topic::RETRY_PREFIX)
        && let Some(resent) = PoppedDeadLetter::from_send(group, send)
    {
        broker.authorize(from, Operation::SendBack.requirement(), [Target::GroupAndTopic(group, resent.topic)])?;
    }
    let target = target(broker, send)?;
    if send.is_batch { prepare_batch(broker, from, send, &target) } else { prepare_one(broker, from, send, target) }
}

/// Checks a message, whether it comes alone or in a batch.
fn check_message(
    broker: &Broker,
    send: &SendRequest<'_>,
    target: &SendTarget,
    options: &ParsedSendProperties<'_>,
) -> Result<(), BrokerError> {
    if options.has_order_key && !options.transactional && !topic::is_retry(send.topic) {
        return Err(BrokerError::invalid_message(
            "only a transactional message has a commit order: publish it in a transaction, or remove CHECKBACK_ORDER_KEY",
        ));
    }
    if let Some(name) = options.lite_topic {
        broker.delivery.lite.admit_send(&target.topic, name)?;
        check_lite_owner(broker, &target.topic, name)?;
    }
    Ok(())
}

fn target(broker: &Broker, send: &SendRequest<'_>) -> Result<SendTarget, BrokerError> {
    if !topic::is_writable_by_clients(send.topic) {
        return Err(BrokerError::system_topic(send.topic));
    }
    let known = broker.metadata.topics.get(send.topic);
    let is_new = known.is_none();
    let config = writable_topic(broker, || match known {
        Some(config) => Ok(config),
        None => run_blocking(|| create_topic(broker, send)),
    })?;
    let queues = config.read_queue_nums.max(config.write_queue_nums);
    let options = &send.properties.options;
    let queue_id = match options.order_home {
        Some(home) if options.transactional && !topic::is_retry(send.topic) => Some(home_queue(broker, home, &config)?),
        _ => send.queue_id,
    };
    if let Some(QueueId(requested)) = queue_id
        && requested >= queues
    {
        return Err(BrokerError::no_such_queue(send.topic, requested.cast_signed(), queues));
    }
    if let Some(group) = send.topic.strip_prefix(topic::RETRY_PREFIX)
        && let Some(target) = redirect_retry(broker, group, send)?
    {
        return Ok(SendTarget { is_new, ..target });
    }
    let last_queue = config.write_queue_nums.saturating_sub(1);
    let queue_id = queue_id.unwrap_or_else(|| QueueId(fastrand::u32(0..=last_queue)));
    Ok(SendTarget { topic: send.topic.clone(), queue_id, last_queue, dead_letter: false, is_new })
}

/// Returns the queue in `home`, the `BROKER_NAME:QUEUE_ID` to which an order key is assigned. Fails unless this broker
/// owns the keys of that broker, and the queue is both writable and readable.
fn home_queue(broker: &Broker, home: &str, config: &TopicConfig) -> Result<QueueId, BrokerError> {
    let parsed = home.rsplit_once(':').and_then(|(name, queue)| Some((name, queue.parse::<u32>().ok()?)));
    let Some((name, queue)) = parsed else {
        return Err(BrokerError::invalid_message("the property CHECKBACK_HOME must be BROKER_NAME:QUEUE_ID"));
    };
    let broker_name = &broker.settings.config.broker_name;
    check_owner(broker, name, |owner| {
        BrokerError::invalid_message(format!(
            "the home of the order key is on {owner:.127}, and this is {broker_name}: send the message there"
        ))
    })?;
    if queue >= config.read_queue_nums.min(config.write_queue_nums) {
        return Err(BrokerError::invalid_message(format!(
            "the home of the order key is queue {queue}, which topic {} no longer has on {broker_name}: restore the \
             queue, or, once its half messages are decided and its messages consumed, delete the rows of checkback_order \
             with the home {name}:{queue}",
            config.topic_name
        )));
    }
    Ok(QueueId(queue))
}

/// Returns where a send to the retry topic of `group` goes instead. `None`: it stays there.
fn redirect_retry(broker: &Broker, group: &str, send: &SendRequest<'_>) -> Result<Option<SendTarget>, BrokerError> {
    let dead_letter = retries_exhausted(broker, group, send)?;
    let destination = if dead_letter {
        run_blocking(|| broker.dead_letter_topic(group))?
    } else if let Some(resent) = PoppedDeadLetter::from_send(group, send) {
        run_blocking(|| writable_topic(broker, || resent.retry_topic(broker)))?
    } else {
        return Ok(None);
    };
    let topic = destination.topic_name.as_str().into();
    Ok(Some(SendTarget { topic, queue_id: QueueId(0), last_queue: 0, dead_letter, is_new: false }))
}

fn create_topic(broker: &Broker, send: &SendRequest<'_>) -> Result<Arc<TopicConfig>, BrokerError> {
    topic::check_topic(send.topic)?;
    let metadata = &broker.metadata;
    let now = broker.clock.now();
    if let Some(group) = send.topic.strip_prefix(topic::RETRY_PREFIX) {
        metadata.group(group)?;
        return Ok(metadata.topics.retry(group, 1, now)?);
    }
    Ok(metadata.topics.for_send(send.topic, send.default_topic, send.default_topic_queues, now)?)
}

/// Runs work that writes a new topic to disk before its first message. This is rare, and must keep the order of the
/// connection's sends. The runtime moves its other connections to another thread meanwhile.
fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

fn retries_exhausted(broker: &Broker, group: &str, send: &SendRequest<'_>) -> Result<bool, BrokerError> {
    let config = broker.metadata.group(group)?;
    let limit = retry_limit(send.max_reconsume_times, &config);
    // A dead letter has left its place in the order already, so an operator may resend it to an orderly group.
    let breaks_order =
        !is_resent_dead_letter(send) && broker.leader_state.queue_locks.holds_any(group, broker.clock.uptime());
    Ok(send.reconsume_times > limit || breaks_order)
}

fn prepare_one(
    broker: &Broker,
    from: &Connection,
    send: &SendRequest<'_>,
    mut target: SendTarget,
) -> Result<PreparedAppend, BrokerError> {
    let SendProperties { text: sent, options } = &send.properties;
    check_message(broker, send, &target, options)?;
    let priority = options.effective_priority();
    if let Some(priority) = priority {
        target.queue_id = QueueId(priority.min(target.last_queue));
    }
    let attempt = RedeliveryFlags { is_retry: send.reconsume_times > 0, is_dead_letter: target.dead_letter };
    let delivery = DeliveryTiming::new(options, attempt, &broker.settings.config.delay_levels);
    if delivery == DeliveryTiming::AtCommit {
        check_half(broker, from, options)?;
    }
    let waits = delay_queue(broker, delivery, options.is_recall)?;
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
    let message = Message { topic, queue_id, properties, body: send.body.clone(), ..bare_message(broker, from, send) };
    let unique_key: ByteString = match options.unique_key {
        Some(key) => sent.slice_ref(key),
        None => generated_key.unwrap_or_default().into(),
    };
    let recall_handle = slot.and_then(|slot| recall_handle(&broker.settings.config, &target.topic, slot, &unique_key));
    let (message, kind) = if delivery == DeliveryTiming::AtCommit {
        let (message, half) = make_half(message)?;
        broker.transactions.check_size(&half, message.record_bytes())?;
        mq_store::failpoint("half-parsed");
        (message, SendWaitKind::Half { group: send.producer_group.clone(), half })
    } else {
        (broker.delivery.timer_state.window.stamp(message), SendWaitKind::Plain { wait: !options.no_wait })
    };
    Ok(PreparedAppend {
        messages: AtomicMessageBatch::One(message),
        kind,
        sent_bytes: Some(send.body.len()),
        queue_id: target.queue_id,
        unique_key: Some(unique_key),
        recall_handle,
        to_new_topic: target.is_new,
    })
}

/// Rejects a half message whose commit could not fulfil its options, or that claims a sender.
fn check_half(broker: &Broker, from: &Connection, options: &ParsedSendProperties<'_>) -> Result<(), BrokerError> {
    if broker.settings.live().reject_transactions {
        return Err(BrokerError::new(
            ErrorKind::PermissionDenied,
            "transactional messages are switched off here (rejectTransactionMessage=true); send an ordinary message",
        ));
    }
    // Slaves forward gRPC calls as such, and a drain moves no half message, so no node sends these over remoting.
    if let Some(property) = options.sender_property
        && from.protocol() == ClientProtocol::Remoting
    {
        let message = format!("only the broker sets the property {property} of a transactional message; remove it");
        return Err(BrokerError::new(ErrorKind::InvalidMessage, message));
    }
    if let Some(delay_ms) = options.delay_from_commit
        && options.waited != Some(delay_ms)
    {
        let limit = broker.settings.live().transaction_max_delay;
        let rules = broker.delivery.timer_rules(&broker.settings);
        rules.check_delay_from_commit(delay_ms, limit, broker.clock.now())?;
    }
    Ok(())
}

fn delay_queue(
    broker: &Broker,
    timing: DeliveryTiming<'_>,
    is_recall: bool,
) -> Result<Option<DelayedMessageDestination>, TimerRejection> {
    Ok(match timing {
        DeliveryTiming::Now | DeliveryTiming::AtCommit => None,
        DeliveryTiming::AfterLevel(level) => {
            Some(DelayedMessageDestination { topic: topic::SCHEDULE, queue_id: queue_of(level), slot: None })
        }
        DeliveryTiming::AtTime(time) => {
            let slot = broker.delivery.timer_slot(&broker.settings, &*broker.clock, time, is_recall)?;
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

/// Makes a message from the request, without its queue, properties and body.
fn bare_message(broker: &Broker, from: &Connection, send: &SendRequest<'_>) -> Message {
    Message {
        topic: ByteString::new(),
        queue_id: QueueId(0),
        flag: send.flag,
        // Only the property marks a half message. A record with the flag but without the property would be stored and
        // never delivered.
        sys_flag: sys_flag::with_transaction_bits(send.sys_flag, sys_flag::TRANSACTION_NONE),
        born_timestamp: send.born_timestamp,
        born_host: from.peer(),
        store_host: broker.log.store_host,
        reconsume_times: send.reconsume_times,
        prepared_transaction_offset: LogOffset::ZERO,
        properties: ByteString::new(),
        body: Bytes::new(),
    }
}

fn prepare_batch(
    broker: &Broker,
    from: &Connection,
    send: &SendRequest<'_>,
    target: &SendTarget,
) -> Result<PreparedAppend, BrokerError> {
    if topic::is_retry(send.topic) {
        return Err(BrokerError::invalid_message("a batch cannot go to a retry topic; send its messages one by one"));
    }
    let items = batch::decode(send.body)?;
    if items.is_empty() {
        return Err(BrokerError::invalid_message("the batch is empty"));
    }
    if items.len() > MAX_BATCH_MESSAGES {
        let items = items.len();
        return Err(BrokerError::invalid_message(format!(
            "the batch has {items} messages, the limit is {MAX_BATCH_MESSAGES}; send it in parts"
        )));
    }
    let outer = &send.properties.options;
    let delivery = &broker.delivery;
    let mut messages = Vec::with_capacity(items.len());
    for item in items {
        let options = ParsedSendProperties::parse(&item.properties);
        let waits = options.transactional || options.delay_level > 0 || options.time.is_some();
        if outer.transactional || outer.delay_level > 0 || waits {
            return Err(BrokerError::invalid_message(
                "a batch cannot hold transactional or delayed messages; send them one by one",
            ));
        }
        check_message(broker, send, target, &options)?;
        let generated_key = options.unique_key.is_none().then(|| delivery.unique_keys.next(broker.clock.now()));
        let changes = MessagePropertyEdits { unique_key: generated_key.as_deref(), ..MessagePropertyEdits::default() };
        messages.push(Message {
            topic: target.topic.clone(),
            queue_id: target.queue_id,
            flag: item.flag,
            properties: checked(delivery.broker_properties.apply(&item.properties, options.is_verbatim, changes))?,
            body: item.body,
            ..bare_message(broker, from, send)
        });
    }
    Ok(PreparedAppend {
        messages: AtomicMessageBatch::Many(messages),
        kind: SendWaitKind::Plain { wait: !outer.no_wait },
        sent_bytes: Some(send.body.len()),
        queue_id: target.queue_id,
        unique_key: outer.unique_key.map(ByteString::from),
        recall_handle: None,
        to_new_topic: target.is_new,
    })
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
