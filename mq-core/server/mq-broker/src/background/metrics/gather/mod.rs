//! Collects the metrics from the broker's parts.

mod extensions;
mod groups;
mod pops;
mod replication;
mod tier;
mod timers;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use mq_protocol::body::{ConsumeType, TopicConfig, TopicKind};
use mq_protocol::topic;
use mq_store::{Clock, Store};

use super::{Labels, MetricFamily, MetricKind, MetricValue};
use crate::broker::{Broker, MetadataTables, Settings};
use crate::peers::clients::{Clients, RegisteredClient};
use crate::stats::{BrokerMetricInstruments, HistogramSnapshot, LatencyByOutcome, Stats};
use crate::tables::topics::TopicTable;
use txn_coordinator::{COMMIT_SECONDS, Coordinator, TopicTransactionStats};

pub(super) fn all(broker: &Broker) -> Vec<MetricFamily> {
    let mut families = Vec::from(tables(&broker.settings, &broker.metadata));
    families.extend([watermark(&broker.metrics.instruments), rpc(&broker.metrics.instruments)]);
    families.extend(created(&broker.metrics.instruments));
    families.extend(storage(&broker.log.store, &*broker.clock));
    families.extend(transactions(&broker.transactions));
    families.extend(incoming(&broker.metadata.topics, &broker.metrics.stats));
    families.extend(outgoing(&broker.metrics.stats));
    families.push(dead_letters(&broker.metrics.stats));
    families.extend(connections(&broker.peers.clients));
    families.extend(groups::backlogs(broker));
    families.extend(groups::expiry(broker));
    families.extend(groups::held(broker));
    families.push(groups::open_dead_letters(broker));
    families.extend(timers::timers(&broker.log.store, &broker.metadata.topics, &broker.delivery, &*broker.clock));
    families.extend(pops::pops(&broker.delivery.pops, &*broker.clock));
    families.extend(extensions::transactions(&broker.transactions));
    families.extend(extensions::storage(
        &broker.settings.config,
        &broker.log,
        broker.popped_in_total(),
        &broker.metrics.instruments,
    ));
    families.extend(extensions::access(&broker.access));
    families.extend(replication::replication(&broker.log.store, &broker.replication));
    families.extend(tier::tier(&broker.log, &*broker.clock));
    families.push(gauge("checkback_ready", "1 while /readyz succeeds", broker.readiness().is_ok().into()));
    families.push(certificate_expiry(&broker.settings));
    families
}

fn certificate_expiry(settings: &Settings) -> MetricFamily {
    let expiry = settings.config.security.tls.as_ref().and_then(|tls| tls.expires_at().duration_since(UNIX_EPOCH).ok());
    let help = "When the TLS certificate expires; 0 without TLS";
    gauge("checkback_certificate_expiry_timestamp_seconds", help, expiry.map_or(0, |since_epoch| since_epoch.as_secs()))
}

fn label(name: &'static str, value: impl ToString) -> (&'static str, String) {
    (name, value.to_string())
}

fn gauge(name: &'static str, help: &'static str, value: u64) -> MetricFamily {
    gauge_family(name, help).with(Vec::new(), value)
}

fn gauge_family(name: &'static str, help: &'static str) -> MetricFamily {
    MetricFamily::new(MetricKind::Gauge, name, help)
}

fn counter(name: &'static str, help: &'static str, value: u64) -> MetricFamily {
    MetricFamily::new(MetricKind::Counter, name, help).with(Vec::new(), value)
}

fn on_disk() -> Labels {
    vec![label("storage_type", "local"), label("storage_medium", "disk")]
}

fn tables(settings: &Settings, metadata: &MetadataTables) -> [MetricFamily; 3] {
    let topics = metadata.topics.snapshot().topic_config_table.len() as u64;
    let groups = metadata.groups.snapshot().subscription_group_table.len() as u64;
    [
        gauge(
            "rocketmq_broker_permission",
            "What the broker allows: 2 writes, 4 reads",
            settings.live().permission.into(),
        ),
        gauge("rocketmq_topic_number", "Topics of the broker", topics),
        gauge("rocketmq_consumer_group_number", "Consumer groups of the broker", groups),
    ]
}

/// Apache reports how many requests wait in its thread pools. This broker has no such pools: requests run at once on
/// their connection's task. Those that wait, wait for the disk or are on the blocking pool.
fn watermark(instruments: &BrokerMetricInstruments) -> MetricFamily {
    const WITHOUT_QUEUE: [&str; 10] = [
        "async_put",
        "pull",
        "ack",
        "query_message",
        "client_manager",
        "heartbeat",
        "lite_pull",
        "transaction",
        "consumer_manager",
        "reply",
    ];
    let mut family = gauge_family("rocketmq_processor_watermark", "Requests that wait");
    family.push(vec![label("processor", "send")], instruments.waiting_for_disk.load(Relaxed) as u64);
    family.push(vec![label("processor", "admin")], instruments.blocking_requests.load(Relaxed) as u64);
    for processor in WITHOUT_QUEUE {
        family.push(vec![label("processor", processor)], 0u64);
    }
    family
}

fn rpc(instruments: &BrokerMetricInstruments) -> MetricFamily {
    let mut family = MetricFamily::new(
        MetricKind::Histogram,
        "rocketmq_rpc_latency_milliseconds",
        "Time from a request's arrival to its response",
    );
    for (call, times) in instruments.rpc.latencies() {
        let code = |name: Option<&str>| name.unwrap_or("other").to_lowercase();
        let request = call.and_then(|call| call.request);
        let response = call.and_then(|call| call.response);
        let labels = vec![
            label("protocol_type", call.map_or("other", |call| call.protocol)),
            label("request_code", code(request)),
            label("response_code", code(response)),
            label("is_long_polling", call.is_some_and(|call| call.long_polling)),
            label("result", if call.is_some_and(|call| call.oneway) { "oneway" } else { "success" }),
        ];
        family.push(labels, times);
    }
    family
}

fn created(instruments: &BrokerMetricInstruments) -> [MetricFamily; 2] {
    let family = |name, help, times: &LatencyByOutcome| {
        let mut family = MetricFamily::new(MetricKind::Histogram, name, help);
        for (status, histogram) in [("success", &times.done), ("failure", &times.failed)] {
            let times = histogram.distribution();
            if times.count() > 0 {
                family.push(vec![label("invocation_status", status)], times);
            }
        }
        family
    };
    [
        family(
            "rocketmq_topic_create_execution_time_milliseconds",
            "Creations of topics by tools",
            &instruments.topics_created,
        ),
        family(
            "rocketmq_consumer_group_create_execution_time_milliseconds",
            "Creations of consumer groups by tools",
            &instruments.groups_created,
        ),
    ]
}

fn storage(store: &Store, clock: &dyn Clock) -> [MetricFamily; 4] {
    let min = store.min_local();
    let end = store.end();
    let oldest = store.scan(min).next().and_then(Result::ok);
    let reserved = oldest.map_or(0, |oldest| clock.now().since(oldest.store_timestamp).as_millis() as u64);
    let gauge = |name, help, value: u64| gauge_family(name, help).with(on_disk(), value);
    [
        gauge("rocketmq_storage_size_bytes", "Bytes of the commit log", end.0.saturating_sub(min.0)),
        gauge(
            "rocketmq_storage_flush_behind_bytes",
            "Bytes that are not on disk yet",
            end.0.saturating_sub(store.durable().0),
        ),
        gauge(
            "rocketmq_storage_dispatch_behind_bytes",
            "Bytes that consumers do not see yet",
            end.0.saturating_sub(store.visible().0),
        ),
        gauge("rocketmq_storage_message_reserve_time_milliseconds", "Age of the oldest message", reserved),
    ]
}

fn transactions(coordinator: &Coordinator) -> [MetricFamily; 4] {
    let pending = coordinator.stats().pending_half_messages as u64;
    let mut committed =
        MetricFamily::new(MetricKind::Counter, "rocketmq_commit_messages", "Transactions that were committed");
    let mut rolled_back =
        MetricFamily::new(MetricKind::Counter, "rocketmq_rollback_messages", "Transactions that were rolled back");
    let mut latency = MetricFamily::new(
        MetricKind::Histogram,
        "rocketmq_finish_message_latency_milliseconds",
        "From a half message to its commit (in seconds; the name is Apache's)",
    );
    for (topic, outcomes) in coordinator.outcomes_by_topic() {
        let labels = || vec![label("topic", &topic)];
        committed.push(labels(), outcomes.committed);
        rolled_back.push(labels(), outcomes.rolled_back);
        latency.push(labels(), commit_times(&outcomes));
    }
    [
        gauge("rocketmq_half_messages", "Half messages that wait for their verdict", pending),
        committed,
        rolled_back,
        latency,
    ]
}

fn commit_times(outcomes: &TopicTransactionStats) -> HistogramSnapshot {
    let bounds = COMMIT_SECONDS.iter().map(|bound| *bound as f64).chain([f64::MAX]);
    HistogramSnapshot { sum: outcomes.commit_seconds as f64, buckets: bounds.zip(outcomes.commits_within).collect() }
}

fn incoming(topics: &TopicTable, stats: &Stats) -> [MetricFamily; 3] {
    let mut messages = MetricFamily::new(MetricKind::Counter, "rocketmq_messages_in", "Messages that became readable");
    let mut bytes =
        MetricFamily::new(MetricKind::Counter, "rocketmq_throughput_in", "Bytes of messages that became readable");
    let mut sizes =
        MetricFamily::new(MetricKind::Histogram, "rocketmq_message_size", "Bytes of a message as it is stored");
    for (topic, counted, size_distribution) in stats.by_topic() {
        let config = topics.get(&topic);
        let labels = vec![
            label("topic", &topic),
            label("message_type", message_type(config.as_deref())),
            label("is_system", topic::is_system(&topic)),
        ];
        messages.push(labels.clone(), counted.messages);
        bytes.push(labels.clone(), counted.bytes);
        sizes.push(labels, size_distribution);
    }
    [messages, bytes, sizes]
}

/// Returns the type from the topic's settings, without reading messages.
fn message_type(topic: Option<&TopicConfig>) -> String {
    topic
        .and_then(|topic| topic.attributes.get(TopicKind::ATTRIBUTE))
        .map_or("normal".into(), |kind| kind.to_lowercase())
}

fn group_labels(group: &str, topic: &str) -> Labels {
    vec![
        label("consumer_group", group),
        label("topic", topic),
        label("is_retry", topic.starts_with(topic::RETRY_PREFIX)),
        label("is_system", topic::is_system(topic) || topic::is_system_group(group)),
    ]
}

fn outgoing(stats: &Stats) -> [MetricFamily; 2] {
    let mut messages =
        MetricFamily::new(MetricKind::Counter, "rocketmq_messages_out", "Messages that were handed to consumers");
    let mut bytes =
        MetricFamily::new(MetricKind::Counter, "rocketmq_throughput_out", "Bytes that were handed to consumers");
    for (group, topic, counted) in stats.by_reader() {
        messages.push(group_labels(&group, &topic), counted.messages);
        bytes.push(group_labels(&group, &topic), counted.bytes);
    }
    [messages, bytes]
}

fn dead_letters(stats: &Stats) -> MetricFamily {
    let mut family = MetricFamily::new(
        MetricKind::Counter,
        "rocketmq_send_to_dlq_messages",
        "Messages that a group could not consume",
    );
    for (topic, counted, _) in stats.by_topic() {
        if let Some(group) = topic.strip_prefix(topic::DLQ_PREFIX) {
            let labels = vec![label("consumer_group", group), label("is_system", topic::is_system_group(group))];
            family.push(labels, counted.messages);
        }
    }
    family
}

fn connections(clients: &Clients) -> [MetricFamily; 2] {
    let client_labels = |client: &RegisteredClient| {
        vec![
            label("language", client.language.name().to_lowercase()),
            label("version", client.version),
            label("protocol_type", client.connection.protocol().name()),
        ]
    };
    let mut producers: BTreeMap<Labels, u64> = BTreeMap::new();
    for client in clients.all_producers().values().flatten() {
        *producers.entry(client_labels(client)).or_default() += 1;
    }
    let mut consumers: BTreeMap<Labels, u64> = BTreeMap::new();
    for (group, mode, members) in clients.all_consumers() {
        for client in &members {
            let mut labels = vec![label("consumer_group", &group), label("consume_mode", mode_name(mode))];
            labels.extend(client_labels(client));
            labels.push(label("is_system", topic::is_system_group(&group)));
            *consumers.entry(labels).or_default() += 1;
        }
    }
    let family = |name, help, rows: BTreeMap<Labels, u64>| MetricFamily {
        rows: rows.into_iter().map(|(labels, count)| (labels, MetricValue::Number(count))).collect(),
        ..MetricFamily::new(MetricKind::Gauge, name, help)
    };
    [
        family("rocketmq_producer_connections", "Producers that are connected", producers),
        family("rocketmq_consumer_connections", "Consumers that are connected", consumers),
    ]
}

fn mode_name(mode: ConsumeType) -> &'static str {
    match mode {
        ConsumeType::ConsumeActively => "pull",
        ConsumeType::ConsumePassively => "push",
        ConsumeType::ConsumePop => "pop",
    }
}
