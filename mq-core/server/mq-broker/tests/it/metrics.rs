//! Tests of the metrics for Prometheus.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_protocol::body::perm;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{DeleteSubscriptionGroup, UpdateConsumerOffset};
use mq_protocol::ids::QueueId;
use mq_test_support::eventually;

use crate::harness::{BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, SendBuilder, end};
use crate::pop::{pop, popped};
use crate::{retries, topics_and_groups};

const NODE: &str = r#"cluster="DefaultCluster",node_type="broker",node_id="broker-a",broker_role="master""#;

#[tokio::test]
async fn metrics_use_rocketmqs_names_and_labels() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &["producers"], &[("g", "orders", "*")]).await;
    for _ in 0..3 {
        client.send(SendBuilder::to("orders")).await;
    }
    let half = client.send(SendBuilder::to("orders").half("K")).await;
    client.send(SendBuilder::to("orders").half("open")).await;
    client.call(end(&half, "producers", 8)).await;
    assert_eq!(client.pull(PullBuilder::new("orders", 0, 0).by("g")).await.len(), 4);
    let commit = UpdateConsumerOffset {
        consumer_group: "g".into(),
        topic: "orders".into(),
        queue_id: QueueId(0),
        commit_offset: 1,
        bname: None,
    };
    client.call(Command::request_with(request::UPDATE_CONSUMER_OFFSET, &commit)).await;
    env.clock.advance(Duration::from_secs(5));

    let topic = r#"topic="orders",message_type="normal",is_system="false""#;
    // The store's own thread counts this, a moment after the response to the send.
    let counted = format!("rocketmq_messages_in_total{{{NODE},{topic}}} 4\n");
    eventually("the metric has its count", async || broker.metrics().contains(&counted)).await;
    let text = broker.metrics();
    let group = r#"consumer_group="g",topic="orders",is_retry="false",is_system="false""#;
    let disk = r#"storage_type="local",storage_medium="disk""#;
    let client = r#"language="java",version="479",protocol_type="remoting""#;
    for line in [
        format!("rocketmq_messages_out_total{{{NODE},{group}}} 4"),
        format!("rocketmq_consumer_lag_messages{{{NODE},{group}}} 3"),
        format!("rocketmq_consumer_lag_latency_milliseconds{{{NODE},{group}}} 5000"),
        format!("rocketmq_consumer_inflight_messages{{{NODE},{group}}} 3"),
        format!("rocketmq_consumer_ready_messages{{{NODE},{group}}} 0"),
        format!("rocketmq_half_messages{{{NODE}}} 1"),
        format!("rocketmq_commit_messages_total{{{NODE},topic=\"orders\"}} 1"),
        format!("rocketmq_rollback_messages_total{{{NODE},topic=\"orders\"}} 0"),
        format!("rocketmq_finish_message_latency_milliseconds_count{{{NODE},topic=\"orders\"}} 1"),
        format!("rocketmq_message_size_bucket{{{NODE},{topic},le=\"1024\"}} 4"),
        format!("rocketmq_message_size_bucket{{{NODE},{topic},le=\"+Inf\"}} 4"),
        format!("rocketmq_broker_permission{{{NODE}}} {}", perm::READ_WRITE),
        format!("rocketmq_storage_flush_behind_bytes{{{NODE},{disk}}} 0"),
        format!("rocketmq_storage_message_reserve_time_milliseconds{{{NODE},{disk}}} 5000"),
        format!("rocketmq_producer_connections{{{NODE},{client}}} 1"),
        format!(
            "rocketmq_consumer_connections{{{NODE},consumer_group=\"g\",consume_mode=\"push\",{client},is_system=\"false\"}} 1"
        ),
        format!("rocketmq_dropped_series{{{NODE}}} 0"),
        format!("checkback_oldest_unconsumed_message_age_seconds{{{NODE},consumer_group=\"g\"}} 5"),
        format!("checkback_ready{{{NODE}}} 1"),
        format!("checkback_damaged_log_ranges{{{NODE}}} 0"),
    ] {
        assert!(text.lines().any(|exported| exported == line), "{line}\nis not in\n{text}");
    }
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn metrics_of_deleted_resources_disappear() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &[], &[("g", "orders", "*")]).await;
    client.send(SendBuilder::to("orders")).await;
    client.pull(PullBuilder::new("orders", 0, 0).by("g")).await;
    assert!(broker.metrics().contains("rocketmq_messages_out_total{"));
    let header = DeleteSubscriptionGroup { group_name: "g".into(), clean_offset: Some(true) };
    client.call(Command::request_with(request::DELETE_SUBSCRIPTIONGROUP, &header)).await;
    assert!(!broker.metrics().contains("rocketmq_messages_out_total{"));
    broker.stop().await.unwrap();
}

/// Returns the type of every metric in the page's section on the broker, and whether the broker has it.
fn page() -> BTreeMap<&'static str, (&'static str, bool)> {
    let page = include_str!("../../../../../docs/reference/metrics.md");
    let (of_brokers, _) = page.split_once("\n## The relay\n").expect("the section");
    let (served, not_served) = of_brokers.split_once("\n### Not served\n").expect("the section");
    let served = metrics_in(served).map(|(name, kind)| (name, (kind, true)));
    let not_served = metrics_in(not_served).map(|(name, kind)| (name, (kind, false)));
    served.chain(not_served).collect()
}

/// Returns the names in the first column of the tables, each with the type that its suffix shows.
fn metrics_in(text: &str) -> impl Iterator<Item = (&str, &'static str)> {
    let cells = text.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once("` | ")?.0));
    cells.flat_map(|cell| cell.split("`, `")).map(|name| {
        if let Some(name) = name.strip_suffix("_total") {
            (name, "counter")
        } else if let Some(name) = name.strip_suffix("_bucket") {
            (name, "histogram")
        } else {
            (name, "gauge")
        }
    })
}

/// Causes some traffic for every metric.
async fn traffic(client: &mut Client, env: &BrokerEnv) {
    client.heartbeat("c", &["producers"], &[("g", "orders", "*"), ("poppers", "orders", "*")]).await;
    client.call(topics_and_groups::create("tools", 4, 6, "")).await;
    client.call(topics_and_groups::create("no|name", 4, 6, "")).await;
    client.call(topics_and_groups::group("tools", 16)).await;
    client.send(SendBuilder::to("orders")).await;
    client.send(SendBuilder::to("later").property("TIMER_DELAY_SEC", "100")).await;
    for bits in [8, 12, 12] {
        let half = client.send(SendBuilder::to("orders").half(&format!("K{bits}"))).await;
        client.call(end(&half, "producers", bits)).await;
    }
    let mut message = client.pull(PullBuilder::new("orders", 0, 0).by("g")).await;
    let waits = client.post(PullBuilder::new("orders", 0, 2).by("g").waiting(ENDLESS_HOLD).command()).await;
    client.send(SendBuilder::to("orders")).await;
    assert_eq!(client.response(waits).await.code, response::SUCCESS);
    assert_eq!(client.call(retries::back(message.remove(0).log_offset, "g", -1, None)).await.code, response::SUCCESS);
    let popped = popped(client, &pop("poppers", "orders")).await;
    assert_eq!(client.call(popped[0].ack()).await.code, response::SUCCESS);
    env.clock.advance(Duration::from_secs(61));
}

#[tokio::test]
async fn metrics_doc_covers_all_apache_names_and_all_served_metrics() {
    const APACHE_METRICS: &str = include_str!("apache_metrics.txt");
    let page = page();
    for line in APACHE_METRICS.lines() {
        let (name, kind) = line.split_once(' ').unwrap();
        assert_eq!(page.get(name).map(|(kind, _)| *kind), Some(kind), "{name}");
    }
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.metrics_enabled = true).await;
    let mut client = broker.connect().await;
    traffic(&mut client, &env).await;
    crate::throttle::change(&mut client, "+consume.rate", "1").await;
    let wanted: BTreeSet<String> =
        page.iter().filter(|(_, (_, served))| *served).map(|(name, (kind, _))| format!("{name} {kind}")).collect();
    let mut exported = BTreeSet::new();
    // The broker's own threads count some of these a moment later.
    eventually("all metrics are exported", async || {
        let text = broker.metrics();
        let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        exported = types.map(|line| line.replace("_total counter", " counter")).collect();
        exported.is_superset(&wanted)
    })
    .await;
    assert_eq!(exported, wanted, "served and not on the page");
    let text = broker.metrics();
    for part in [
        r#"request_code="send_message_v2",response_code="success",is_long_polling="false",result="success""#,
        r#"request_code="pull_message",response_code="success",is_long_polling="true",result="success""#,
        r#"request_code="end_transaction",response_code="success",is_long_polling="false",result="success""#,
    ] {
        let row = |line: &str| line.starts_with("rocketmq_rpc_latency_milliseconds_count{") && line.contains(part);
        assert!(text.lines().any(row), "{part}\nis not in\n{text}");
    }
    for row in [
        format!(r#"rocketmq_rollback_messages_total{{{NODE},topic="orders"}} 2"#),
        format!(r#"rocketmq_send_to_dlq_messages_total{{{NODE},consumer_group="g",is_system="false"}} 1"#),
        format!(r#"checkback_open_dead_letters{{{NODE},consumer_group="g"}} 1"#),
    ] {
        assert!(text.lines().any(|line| line == row), "{row}\nis not in\n{text}");
    }
    broker.stop().await.unwrap();
}
