//! A pulled message that a consumer failed to process is delivered again later, or becomes a dead letter.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{RetryPolicy, SubscriptionGroupConfig, TopicConfig};
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::message_id::offset_id;
use mq_protocol::properties::{Properties, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;

use super::access::with_authorized_message;
use super::append::{append_delivery, writable_topic};
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::retry_rules::FIRST_RETRY_LEVEL;
use crate::broker::{Broker, Target};
use crate::config::delay_levels::queue_of;
use crate::delivery::placement::readable_queue;
use crate::delivery::timers::{self, DeliveryTime};
use crate::peers::connection::Connection;

/// A consumer's report that it has failed to process a pulled message.
pub(crate) struct SendBackRequest {
    pub(crate) group: ByteString,
    pub(crate) log_offset: LogOffset,
    pub(crate) next_attempt: NextAttempt,
    /// `None`: the group's `retryMaxTimes` applies.
    pub(crate) max_retries: Option<i32>,
    /// The text of the consumer's error. It may be empty.
    pub(crate) error: ByteString,
}

/// When the consumer wants the message again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextAttempt {
    ByPolicy,
    AfterLevel(u32),
    /// The message becomes a dead letter at once.
    Never,
}

impl Service {
    /// Stores a copy of a message in its group's retry topic, or among its dead letters.
    pub(crate) fn send_back(&self, from: &Connection, request: SendBackRequest) -> PendingResult<'_, ()> {
        let caller = from.clone();
        self.begin(from, Operation::SendBack, [Target::Record { group: Some(&*request.group) }])
            .run_blocking(move |broker| store_again(broker, &caller, request))
    }
}

fn store_again(broker: &Arc<Broker>, from: &Connection, request: SendBackRequest) -> CompletionResult<()> {
    let group = broker.metadata.group(&request.group)?;
    let retries = writable_topic(broker, || {
        Ok(broker.metadata.topics.retry(&request.group, group.retry_queue_nums, broker.clock.now())?)
    })?;
    let name = Some(request.group.to_string());
    let caller = from.clone();
    with_authorized_message(broker, from, Operation::SendBack, name, request.log_offset, move |broker, stored| {
        append_copy(broker, &caller, &request, &group, &retries, stored)
    })
}

fn append_copy(
    broker: &Broker,
    from: &Connection,
    request: &SendBackRequest,
    group: &SubscriptionGroupConfig,
    retries: &TopicConfig,
    stored: StoredMessage,
) -> CompletionResult<()> {
    let mut properties = stored.message.parsed_properties();
    let origin = properties.get(name::RETRY_TOPIC).unwrap_or(&stored.message.topic).clone();
    // A producer can set that property to any text.
    let counted_topic = if topic::check_topic(&origin).is_ok() { origin.clone() } else { stored.message.topic.clone() };
    properties.set(name::RETRY_TOPIC, origin.clone());
    if properties.get(name::ORIGIN_MESSAGE_ID).is_none() {
        properties.set(name::ORIGIN_MESSAGE_ID, offset_id(stored.message.store_host, stored.log_offset));
    }
    properties.set_handler_error(&request.error);
    // Otherwise a drain and `mq explain` take the retry of a long timer for one of its rolls.
    properties.remove(name::TIMER_ROLL_TIMES);
    let tries = stored.message.reconsume_times;
    let limit = retry_limit(request.max_retries, group);
    let copy = Message {
        sys_flag: stored.message.sys_flag,
        store_host: broker.log.store_host,
        reconsume_times: tries.saturating_add(1),
        prepared_transaction_offset: LogOffset::ZERO,
        ..stored.message
    };
    // Apache's broker drops the message of a group without retry queues.
    let copy = if tries >= limit || request.next_attempt == NextAttempt::Never || group.retry_queue_nums == 0 {
        broker.dead_letter(&request.group, &origin, Message { properties: properties.encode(), ..copy })?
    } else {
        let queue_id = readable_queue(retries, QueueId(fastrand::u32(0..retries.write_queue_nums.max(1))));
        let copy = Message { topic: retries.topic_name.as_str().into(), queue_id, ..copy };
        if let NextAttempt::AfterLevel(level) = request.next_attempt {
            delayed(broker, level, copy, properties)
        } else if let Some(policy) = RetryPolicy::from_json(&group.group_retry_policy)
            && broker.delivery.timer_rules(&broker.settings).enabled
        {
            // Apache's broker ignores the policy, and only uses levels.
            delayed_by_timer(broker, policy.next_delay(tries), copy, properties)
        } else {
            delayed(broker, FIRST_RETRY_LEVEL.saturating_add(u32::try_from(tries).unwrap_or(0)), copy, properties)
        }
    };
    let end = append_delivery(broker, Some(from), copy.body.len(), &[copy], None)?;
    broker.metrics.stats.sent_back(&request.group, &counted_topic, &*broker.clock);
    Ok(Completion::appended(&broker.log, end, ()))
}

/// Returns the consumer's limit of retries, or else its group's. In Apache's clients, -1 means that none is set.
pub(super) fn retry_limit(of_consumer: Option<i32>, group: &SubscriptionGroupConfig) -> i32 {
    of_consumer.filter(|limit| *limit >= 0).unwrap_or(group.retry_max_times.max(0))
}

fn set_next_try(properties: &mut Properties, at: UnixMillis) {
    properties.set(name::NEXT_TRY_MS, at.to_string());
}

/// Prepares the message for the timer topic. Its delay is limited to that of any message.
fn delayed_by_timer(broker: &Broker, delay: Duration, message: Message, mut properties: Properties) -> Message {
    let rules = broker.delivery.timer_rules(&broker.settings);
    let now = broker.clock.now();
    let at = now.plus(delay.min(rules.max_delay));
    set_next_try(&mut properties, at);
    let at = at.to_string();
    properties.remove(name::DELAY);
    let message = Message { properties: properties.encode(), ..message };
    match rules.slot(DeliveryTime::At(&at), false, now) {
        Ok(Some(slot)) => timers::waiting(message, slot, &broker.delivery.timer_state.window),
        // The delay is zero.
        _ => message,
    }
}

/// Prepares the message for the schedule topic.
fn delayed(broker: &Broker, level: u32, message: Message, mut properties: Properties) -> Message {
    let levels = &broker.settings.config.delay_levels;
    match levels.clamp(level) {
        None => {
            set_next_try(&mut properties, broker.clock.now());
            Message { properties: properties.encode(), ..message }
        }
        Some(level) => {
            set_next_try(&mut properties, broker.clock.now().plus(levels.delay(level)));
            properties.set(name::DELAY, level.to_string());
            properties.set(name::REAL_TOPIC, message.topic);
            properties.set(name::REAL_QUEUE_ID, message.queue_id.to_string());
            Message {
                topic: ByteString::from_static(topic::SCHEDULE),
                queue_id: queue_of(level),
                properties: properties.encode(),
                ..message
            }
        }
    }
}
