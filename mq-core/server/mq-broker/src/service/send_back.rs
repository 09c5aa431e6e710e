//! A message that a consumer failed to process is delivered again later, or becomes a dead letter.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{RetryPolicy, SubscriptionGroupConfig, TopicConfig, perm};
use mq_protocol::header::ConsumerSendMsgBack;
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::message_id::offset_id;
use mq_protocol::properties::{Properties, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::Clock;

use super::access::{charge_send, with_authorized_message};
use super::completion::ready;
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::{Broker, PopAndDelayState, Settings, Target};
use crate::config::BrokerConfig;
use crate::config::delay_levels::queue_of;
use crate::delivery::placement::readable_queue;
use crate::delivery::timers::{self, DeliveryTime};
use crate::error::BrokerError;
use crate::peers::connection::Connection;

/// The level of the first retry: 10 s.
const FIRST_RETRY_LEVEL: u32 = 3;

impl Service {
    /// Stores a copy of a message in its group's retry topic, or among its dead letters.
    pub fn send_back(&self, from: &Connection, header: ConsumerSendMsgBack) -> PendingResult<'_, ()> {
        let caller = from.clone();
        self.begin(from, Operation::SendBack, [Target::Record { group: Some(&*header.group) }])
            .run_blocking(move |broker| store_again(broker, &caller, header))
    }
}

fn store_again(broker: &Arc<Broker>, from: &Connection, header: ConsumerSendMsgBack) -> CompletionResult<()> {
    let group = broker.metadata.group(&header.group)?;
    if !perm::writable(broker.settings.live().permission) {
        return Err(BrokerError::broker_not_writable());
    }
    if group.retry_queue_nums == 0 {
        return ready(());
    }
    let retries = broker.metadata.topics.retry(&header.group, group.retry_queue_nums, broker.clock.now())?;
    if !perm::writable(retries.perm) {
        return Err(BrokerError::not_writable(&retries.topic_name));
    }
    let name = Some(header.group.to_string());
    let caller = from.clone();
    with_authorized_message(broker, from, Operation::SendBack, name, header.offset, move |broker, stored| {
        charge_send(broker, &caller, 1, stored.message.body.len())?;
        append_copy(broker, &header, &group, &retries, stored)
    })
}

fn append_copy(
    broker: &Broker,
    header: &ConsumerSendMsgBack,
    group: &SubscriptionGroupConfig,
    retries: &TopicConfig,
    stored: StoredMessage,
) -> CompletionResult<()> {
    let mut properties = stored.message.parsed_properties();
    if properties.get(name::RETRY_TOPIC).is_none() {
        properties.set(name::RETRY_TOPIC, stored.message.topic.clone());
    }
    if properties.get(name::ORIGIN_MESSAGE_ID).is_none() {
        properties.set(name::ORIGIN_MESSAGE_ID, offset_id(stored.message.store_host, stored.log_offset));
    }
    properties.set_handler_error(header.error.as_deref().unwrap_or_default());
    broker.metrics.stats.sent_back(
        &header.group,
        properties.get(name::RETRY_TOPIC).unwrap_or(&stored.message.topic),
        &*broker.clock,
    );
    let tries = stored.message.reconsume_times;
    let limit = header.max_reconsume_times.unwrap_or(group.retry_max_times);
    let copy = Message {
        sys_flag: stored.message.sys_flag,
        store_host: broker.log.store_host,
        reconsume_times: tries.saturating_add(1),
        prepared_transaction_offset: LogOffset::ZERO,
        ..stored.message
    };
    let copy = if tries >= limit || header.delay_level < 0 {
        let dead_letters = broker.metadata.topics.dead_letter(&header.group, broker.clock.now())?;
        if !perm::writable(dead_letters.perm) {
            return Err(BrokerError::not_writable(&dead_letters.topic_name));
        }
        properties.remove(name::DELAY);
        properties.remove(name::NEXT_TRY_MS);
        Message {
            topic: dead_letters.topic_name.as_str().into(),
            queue_id: QueueId(0),
            properties: properties.encode(),
            ..copy
        }
    } else {
        let queue_id = readable_queue(retries, QueueId(fastrand::u32(0..retries.write_queue_nums.max(1))));
        let copy = Message { topic: retries.topic_name.as_str().into(), queue_id, ..copy };
        match RetryDelay::new(group, header.delay_level, tries) {
            RetryDelay::Level(level) => delayed(&broker.settings.config, &*broker.clock, level, copy, properties),
            RetryDelay::Time { time, .. } if broker.delivery.timer_rules(&broker.settings).enabled => {
                delayed_by_timer(&broker.settings, &broker.delivery, &*broker.clock, time, copy, properties)
            }
            RetryDelay::Time { level, .. } => delayed(&broker.settings.config, &*broker.clock, level, copy, properties),
        }
    };
    let appended = broker.log.store.append_deliveries(&[[copy]], || None)?;
    Ok(Completion::appended(&broker.log, appended[0].end, ()))
}

fn set_next_try(properties: &mut Properties, at: UnixMillis) {
    properties.set(name::NEXT_TRY_MS, at.to_string());
}

/// The delay before a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryDelay {
    Level(u32),
    /// A time, or this delay level if timers are switched off.
    Time {
        time: Duration,
        level: u32,
    },
}

impl RetryDelay {
    /// Returns the level that the consumer chose, if any. Otherwise the group's retry policy decides, if its settings
    /// have one. Apache's broker only uses levels.
    fn new(group: &SubscriptionGroupConfig, chosen_level: i32, tries: i32) -> Self {
        if let Some(level) = u32::try_from(chosen_level).ok().filter(|level| *level > 0) {
            return Self::Level(level);
        }
        let level = FIRST_RETRY_LEVEL.saturating_add(u32::try_from(tries).unwrap_or(0));
        match RetryPolicy::from_json(&group.group_retry_policy) {
            Some(policy) => Self::Time { time: policy.next_delay(tries), level },
            None => Self::Level(level),
        }
    }
}

/// Prepares the message for the timer topic. Its delay is limited to that of any message.
fn delayed_by_timer(
    settings: &Settings,
    delivery: &PopAndDelayState,
    clock: &dyn Clock,
    delay: Duration,
    message: Message,
    mut properties: Properties,
) -> Message {
    let rules = delivery.timer_rules(settings);
    let now = clock.now();
    let at = now.plus(delay.min(rules.max_delay));
    set_next_try(&mut properties, at);
    let at = at.to_string();
    properties.remove(name::DELAY);
    let message = Message { properties: properties.encode(), ..message };
    match rules.slot(DeliveryTime::At(&at), false, now) {
        Ok(Some(slot)) => timers::waiting(message, slot, &delivery.timer_state.window),
        // The delay is zero.
        _ => message,
    }
}

/// Prepares the message for the schedule topic.
fn delayed(
    config: &BrokerConfig,
    clock: &dyn Clock,
    level: u32,
    message: Message,
    mut properties: Properties,
) -> Message {
    let levels = &config.delay_levels;
    match levels.clamp(level) {
        None => {
            set_next_try(&mut properties, clock.now());
            Message { properties: properties.encode(), ..message }
        }
        Some(level) => {
            set_next_try(&mut properties, clock.now().plus(levels.delay(level)));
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
