//! The life of a session, and what operators see of it.

use std::time::Duration;

use futures_util::FutureExt;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, ClientType, Code};
use mq_protocol::body::ConsumeType;
use mq_test_support::{equal, eventually};

use crate::fixture::{Client, Cluster, code, consumer_settings, producer_settings, resource};

async fn heartbeat(client: &mut Client) -> Code {
    let request = v2::HeartbeatRequest { group: resource("g"), client_type: ClientType::PushConsumer.into() };
    code(&client.heartbeat(request).await.unwrap().into_inner().status)
}

/// Returns the sorted client ids of the group `g`.
async fn members(cluster: &Cluster) -> Vec<String> {
    cluster.admin().members("g").await.unwrap().into_keys().collect()
}

fn push_settings() -> v2::Settings {
    consumer_settings(ClientType::PushConsumer, "g", "orders")
}

#[tokio::test]
async fn call_without_a_client_id_is_rejected() {
    let cluster = Cluster::start().await;
    assert_eq!(heartbeat(&mut Client::new(cluster.channel().await)).await, Code::ClientIdRequired);
    assert_eq!(heartbeat(&mut cluster.client(&"x".repeat(513)).await).await, Code::ClientIdRequired);
}

#[tokio::test]
async fn operators_see_clients_with_language_and_version() {
    let cluster = Cluster::start().await;
    let _consumer = cluster.client("consumer").await.start(push_settings()).await;
    let _producer = cluster.client("producer").await.start(producer_settings(&["orders"])).await;

    let (_, group) = cluster.admin().consumers("g").await.unwrap().remove(0);
    assert_eq!(group.consume_type, ConsumeType::ConsumePassively);
    assert_eq!(group.subscription_table["orders"].sub_string, "*");
    let (_, producers) = cluster.admin().producers("orders").await.unwrap().remove(0);
    for (seen, client_id) in [(&group.connection_set[0], "consumer"), (&producers.connection_set[0], "producer")] {
        let release = mq_protocol::command::release_name(seen.version);
        assert_eq!([&seen.client_id, &seen.language, &release], [client_id, "JAVA", "5.0.5"]);
    }
}

#[tokio::test]
async fn metrics_name_the_protocol() {
    let cluster = Cluster::start().await;
    heartbeat(&mut cluster.client("c").await).await;
    let metrics = cluster.node.broker().unwrap().metrics();
    for (name, labels) in [
        ("rocketmq_consumer_connections", r#"protocol_type="grpc""#),
        (
            "rocketmq_rpc_latency_milliseconds_count",
            r#"protocol_type="grpc",request_code="heartbeat",response_code="ok""#,
        ),
    ] {
        assert!(metrics.lines().any(|row| row.starts_with(name) && row.contains(labels)), "{name}: {metrics}");
    }
}

#[tokio::test]
async fn heartbeat_without_settings_joins_the_group_and_keeps_its_subscriptions() {
    let cluster = Cluster::start().await;
    let _stream = cluster.client("with").await.start(push_settings()).await;
    assert_eq!(heartbeat(&mut cluster.client("without").await).await, Code::Ok);
    let (_, group) = cluster.admin().consumers("g").await.unwrap().remove(0);
    assert_eq!((group.connection_set.len(), group.subscription_table.len()), (2, 1));
}

#[tokio::test]
async fn connections_of_one_client_id_are_one_member() {
    let cluster = Cluster::start().await;
    for _ in 0..2 {
        heartbeat(&mut cluster.client("c").await).await;
    }
    assert_eq!(cluster.admin().consumers("g").await.unwrap()[0].1.connection_set.len(), 1);
}

#[tokio::test]
async fn termination_ends_the_session_but_leaves_the_stream_to_the_client() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client("c").await;
    let mut stream = client.start(push_settings()).await;
    for _ in 0..2 {
        let response = client.notify_client_termination(v2::NotifyClientTerminationRequest::default()).await.unwrap();
        assert_eq!(code(&response.into_inner().status), Code::Ok);
        assert!(members(&cluster).await.is_empty());
        assert!(stream.next().now_or_never().is_none());
    }
    assert_eq!(stream.close().await.code(), tonic::Code::Ok);
}

#[tokio::test]
async fn disconnected_client_expires_before_a_connected_one() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let mut connected = cluster.client("connected").await;
    drop(connected.start(push_settings()).await);
    heartbeat(&mut cluster.client("gone").await).await;
    clock.advance(Duration::from_secs(46));
    eventually("only the connected client is left", async || equal(members(&cluster).await, ["connected"])).await;
}

#[tokio::test]
async fn stream_attaches_to_the_next_session_with_its_last_settings() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let mut client = cluster.client("c").await;
    let mut stream = client.start(push_settings()).await;
    clock.advance(Duration::from_secs(121));
    eventually("the silent client expires", async || members(&cluster).await.is_empty()).await;

    assert_eq!(heartbeat(&mut client).await, Code::Ok);
    eventually("the subscription is back", async || {
        cluster.admin().consumers("g").await.unwrap()[0].1.subscription_table.contains_key("orders")
    })
    .await;
    cluster.create_group("g", |group| group.retry_max_times = 2).await;
    assert!(matches!(stream.next().await, Ok(Command::Settings(_))));
}
