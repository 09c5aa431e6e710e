//! Metrics of timers: the progress of linking and delivering, and the waiting messages.

use std::time::Duration;

use mq_protocol::ids::UnixMillis;
use mq_protocol::topic;
use mq_store::{Clock, Store};

use super::{gauge_family, label, on_disk};
use crate::background::metrics::{Labels, MetricFamily, MetricKind};
use crate::broker::PopAndDelayState;
use crate::delivery::timers::{QUEUE, SharedTimerIndex};
use crate::tables::topics::TopicTable;

/// Returns nothing if timers are switched off.
pub(super) fn timers(
    store: &Store,
    topics: &TopicTable,
    delivery: &PopAndDelayState,
    clock: &dyn Clock,
) -> Vec<MetricFamily> {
    let Ok(timers) = delivery.timers() else { return Vec::new() };
    let mut families = Vec::from(progress(store, timers, clock.now()));
    families.extend(by_topic(timers, topics));
    families
}

fn progress(store: &Store, timers: &SharedTimerIndex, now: UnixMillis) -> [MetricFamily; 5] {
    let behind = timers.behind(now);
    let stored = store.queue_bounds(topic::TIMER, QUEUE).max;
    let next = store.entry(topic::TIMER, QUEUE, behind.linked).ok().flatten();
    let next = next.and_then(|entry| store.read(entry.log_offset).ok().flatten());
    let unlinked_for = next.map_or(Duration::ZERO, |next| now.since(next.store_timestamp));
    let pending = timers.pending(now).unwrap_or_default();
    let gauge = |name, help, value: u64| gauge_family(name, help).with(on_disk(), value);
    let mut snapshot = gauge_family(
        "rocketmq_timer_message_snapshot",
        "Messages to deliver or roll within this time, in seconds, and not within the next shorter one",
    );
    for (bound, count) in pending.iter().filter(|(bound, _)| **bound != Duration::MAX) {
        snapshot.push(with("timer_bound_s", &bound.as_secs().to_string()), *count);
    }
    [
        gauge(
            "rocketmq_timer_enqueue_lag",
            "Messages that are stored and not linked",
            stored.0 - behind.linked.0.min(stored.0),
        ),
        gauge(
            "rocketmq_timer_enqueue_latency_milliseconds",
            "How long the next message waits to be linked",
            unlinked_for.as_millis() as u64,
        ),
        gauge("rocketmq_timer_dequeue_lag", "Messages that wait for their time", pending.values().sum()),
        gauge(
            "rocketmq_timer_dequeue_latency_milliseconds",
            "How long the oldest due message waits to be delivered",
            behind.late.as_millis() as u64,
        ),
        snapshot,
    ]
}

fn with(name: &'static str, value: &str) -> Labels {
    on_disk().into_iter().chain([label(name, value)]).collect()
}

fn by_topic(timers: &SharedTimerIndex, topics: &TopicTable) -> [MetricFamily; 4] {
    let mut waiting = gauge_family("rocketmq_timing_messages", "Messages that wait for their time");
    for (topic, counted) in timers.metrics().timing_count {
        // The timers of a deleted topic stay in the wheel until they are due.
        if topics.get(&topic).is_some() {
            waiting.push(with("topic", &topic), u64::try_from(counted.count).unwrap_or(0));
        }
    }
    let counter = |name, help| MetricFamily::new(MetricKind::Counter, name, help);
    let mut linked = counter("rocketmq_timer_enqueue", "Messages that began to wait for their time");
    let mut fired = counter("rocketmq_timer_dequeue", "Messages whose time came");
    let mut ahead = MetricFamily::new(
        MetricKind::Histogram,
        "rocketmq_delay_message_latency_seconds",
        "How far ahead of their time messages are sent",
    );
    for (topic, stats) in timers.topic_stats() {
        linked.push(with("topic", &topic), stats.linked);
        fired.push(with("topic", &topic), stats.fired);
        ahead.push(with("topic", &topic), stats.ahead);
    }
    [waiting, linked, fired, ahead]
}
