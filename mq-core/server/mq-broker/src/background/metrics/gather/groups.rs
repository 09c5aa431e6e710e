//! The backlog of each group that has consumed before, and its messages in flight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::topic::is_system_group;

use super::{counter, gauge, gauge_family, group_labels, label};
use crate::background::metrics::MetricFamily;
use crate::background::unread;
use crate::broker::Broker;
use crate::delivery::lite::LiteBacklog;

/// The backlog of one group in one topic.
#[derive(Default)]
struct Backlog {
    unconsumed: u64,
    in_flight: u64,
    ready: u64,
    /// Store times of the oldest message that is not consumed, and of the oldest that was not delivered.
    unconsumed_since: Option<UnixMillis>,
    ready_since: Option<UnixMillis>,
}

/// Returns the backlogs. Reads a message or two from each queue with a backlog.
pub(super) fn backlogs(broker: &Broker) -> [MetricFamily; 9] {
    let mut lag = gauge_family("rocketmq_consumer_lag_messages", "Messages that a group has not consumed");
    let mut latency = gauge_family(
        "rocketmq_consumer_lag_latency_milliseconds",
        "Age of the oldest message that a group has not consumed",
    );
    let mut in_flight = gauge_family(
        "rocketmq_consumer_inflight_messages",
        "Messages that were delivered to a group and are not \
            consumed",
    );
    let mut queueing = gauge_family(
        "rocketmq_consumer_queueing_latency_milliseconds",
        "Age of the oldest message that was not delivered to a group",
    );
    let mut ready = gauge_family("rocketmq_consumer_ready_messages", "Messages that were not delivered to a group yet");
    let now = broker.clock.now();
    let age = |since: Option<UnixMillis>| since.map_or(0, |since| now.since(since).as_millis() as u64);
    let backlogs = backlogs_by_key(broker);
    for (key, backlog) in &backlogs {
        let Some((topic, group)) = key.split_once('@') else { continue };
        for (family, value) in [
            (&mut lag, backlog.unconsumed),
            (&mut latency, age(backlog.unconsumed_since)),
            (&mut in_flight, backlog.in_flight),
            (&mut queueing, age(backlog.ready_since)),
            (&mut ready, backlog.ready),
        ] {
            family.push(group_labels(group, topic), value);
        }
    }
    let [rate, paused, drain] = throttles(broker, &backlogs, now);
    [lag, latency, in_flight, queueing, ready, oldest_unconsumed(broker, &backlogs, now), rate, paused, drain]
}

/// Has rows only for groups that have a rate or are paused.
fn throttles(broker: &Broker, backlogs: &BTreeMap<String, Backlog>, now: UnixMillis) -> [MetricFamily; 3] {
    let mut rate = gauge_family("checkback_consumer_rate_limit", "Messages a second that a group may get in total");
    let mut paused = gauge_family("checkback_consumer_paused", "1 while a group is paused");
    let mut drain = gauge_family("checkback_consumer_drain_seconds", "Time for a group's backlog at its rate");
    for group in &user_groups(broker) {
        let Some(config) = broker.metadata.groups.get(group) else { continue };
        let throttle = GroupThrottle::from_group(&config, now);
        let labels = || vec![label("consumer_group", group)];
        if throttle.is_active() {
            paused.push(labels(), u64::from(throttle.pause.is_some()));
        }
        let Some(limit) = throttle.rate else { continue };
        rate.push(labels(), u64::from(limit));
        let topics = match broker.metadata.lite_group(group) {
            Some(lite) => vec![lite.parent],
            None => broker.topics_of(group),
        };
        let in_topics = topics.iter().filter_map(|topic| backlogs.get(&format!("{topic}@{group}")));
        if let Some(time) = throttle.drain_time(in_topics.map(|backlog| backlog.unconsumed).sum(), now) {
            drain.push(labels(), time.as_secs());
        }
    }
    [rate, paused, drain]
}

/// Has one row for each group, so that an alert needs no row for each topic.
fn oldest_unconsumed(broker: &Broker, backlogs: &BTreeMap<String, Backlog>, now: UnixMillis) -> MetricFamily {
    let mut waiting: BTreeMap<&str, Vec<UnixMillis>> = BTreeMap::new();
    for (key, backlog) in backlogs {
        if let Some(((_, group), since)) = key.split_once('@').zip(backlog.unconsumed_since) {
            waiting.entry(group).or_default().push(since);
        }
    }
    let mut family = gauge_family(
        "checkback_oldest_unconsumed_message_age_seconds",
        "Age of the oldest message that a group has not consumed, in all its topics",
    );
    for group in &user_groups(broker) {
        let oldest = waiting.remove(&**group).unwrap_or_default().into_iter().min();
        family.push(vec![label("consumer_group", group)], oldest.map_or(0, |since| now.since(since).as_secs()));
    }
    family
}

pub(super) fn open_dead_letters(broker: &Broker) -> MetricFamily {
    let mut family = gauge_family("checkback_open_dead_letters", "Dead letters that are neither resent nor dismissed");
    for group in &user_groups(broker) {
        let count = broker.count_dead_letters(group);
        family.push(vec![label("consumer_group", group)], count.open);
    }
    family
}

fn user_groups(broker: &Broker) -> Vec<Arc<str>> {
    broker.metadata.groups.names().into_iter().filter(|group| !is_system_group(group)).collect()
}

/// Returns the backlogs by `TOPIC@GROUP`. Lite topics are too many to have one each, so they count for their parent.
fn backlogs_by_key(broker: &Broker) -> BTreeMap<String, Backlog> {
    let mut backlogs = BTreeMap::new();
    for group in broker.metadata.groups.names() {
        if let Some((parent, lite)) = broker.lite_backlog(&group) {
            backlogs.insert(format!("{parent}@{group}"), Backlog::from_lite(broker, &lite));
        }
    }
    let mut offsets = broker.metadata.offsets.snapshot_without_lite().offset_table;
    // A queue without an offset counts from its first message.
    for group in &user_groups(broker) {
        for topic in broker.topics_of(group) {
            let queues = offsets.entry(format!("{topic}@{group}")).or_default();
            for queue in broker.read_queues(&topic) {
                queues.entry(queue.0).or_default();
            }
        }
    }
    for (key, queues) in offsets {
        let Some((topic, group)) = key.split_once('@') else { continue };
        let backlog: &mut Backlog = backlogs.entry(key.clone()).or_default();
        for queue in queues.into_keys() {
            backlog.add(broker, topic, group, QueueId(queue));
        }
    }
    backlogs
}

/// Returns the unread messages that will be deleted soon, and the number of those that were.
pub(super) fn expiry(broker: &Broker) -> [MetricFamily; 2] {
    let expiring = unread::expiring(broker).unwrap_or_default().iter().map(|unread| unread.count).sum();
    let expired = broker.metrics.instruments.expired_unread.load(Relaxed);
    [
        gauge("checkback_expiring_messages", "Unread messages and dead letters that expire soon", expiring),
        counter("checkback_expired_unread_messages", "Unread messages and dead letters that were deleted", expired),
    ]
}

/// Returns what each group holds beyond the retention, and how much is carried for all of them.
pub(super) fn held(broker: &Broker) -> [MetricFamily; 4] {
    let mut messages = gauge_family("checkback_held_messages", "Messages that a group holds beyond the retention");
    let mut bytes = gauge_family("checkback_held_bytes", "Estimated bytes that a group holds beyond the retention");
    let report = broker.log.holders.load_full();
    let by_group: BTreeMap<&str, (u64, u64)> =
        report.holders.iter().map(|holder| (&*holder.group, (holder.messages(), holder.bytes()))).collect();
    for group in &user_groups(broker) {
        let (held_messages, held_bytes) = by_group.get(&**group).copied().unwrap_or_default();
        messages.push(vec![label("consumer_group", group)], held_messages);
        bytes.push(vec![label("consumer_group", group)], held_bytes);
    }
    let (carried_messages, carried_bytes) = broker.log.carried.size();
    [
        messages,
        bytes,
        gauge(
            "checkback_carried_messages",
            "Messages that were appended again to outlive their file",
            carried_messages,
        ),
        gauge("checkback_carried_bytes", "Bytes of the carried messages", carried_bytes),
    ]
}

impl Backlog {
    fn from_lite(broker: &Broker, lite: &LiteBacklog) -> Self {
        let stored = |at: LogOffset| broker.log.known_time_at(at);
        Self {
            unconsumed: lite.lag,
            in_flight: lite.in_flight,
            ready: lite.lag - lite.in_flight,
            unconsumed_since: lite.oldest.and_then(stored),
            ready_since: lite.oldest_ready.and_then(stored),
        }
    }

    /// Adds a queue. Messages in flight are after the group's offset, except those of pops that are not orderly.
    fn add(&mut self, broker: &Broker, topic: &str, group: &str, queue_id: QueueId) {
        let backlog = broker.backlog(group, topic, queue_id);
        let delivered = broker.delivered_offset(group, topic, queue_id, backlog.next).min(backlog.end);
        self.unconsumed += backlog.lag();
        self.in_flight += delivered.0.saturating_sub(backlog.next.0) + backlog.popped;
        self.ready += backlog.end.0 - delivered.0;
        let stored = |at: QueueOffset| broker.log.known_store_time(topic, queue_id, at);
        self.unconsumed_since = self.unconsumed_since.into_iter().chain(backlog.oldest.and_then(stored)).min();
        if delivered < backlog.end {
            self.ready_since = self.ready_since.into_iter().chain(stored(delivered)).min();
        }
    }
}
