//! Clients of a replica that does not lead, and of one whose role changes.

use std::time::Duration;

use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::receive_message_response::Content;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, ClientType, Code, MessageType, TransactionResolution};
use mq_protocol::rejections::IN_DOUBT;
use mq_test_support::{equal, eventually};
use tonic::body::Body;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tower_service::Service;

use crate::fixture::{Client, Cluster, code, consumer_settings, producer_settings, resource};
use crate::replica_group::{Replica, ReplicaGroup};
use crate::send::{message, send, send_one};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";

/// Creates the topic, and returns the address that its route names. The request names none.
async fn routed_address(client: &mut Client) -> String {
    let request = v2::QueryRouteRequest { topic: resource(TOPIC), endpoints: None };
    let mut response = client.query_route(request).await.unwrap().into_inner();
    assert_eq!(code(&response.status), Code::Ok, "{response:?}");
    let endpoints = response.message_queues.remove(0).broker.unwrap().endpoints.unwrap();
    format!("{}:{}", endpoints.addresses[0].host, endpoints.addresses[0].port)
}

async fn heartbeat(client: &mut Client) -> Code {
    let response = client.heartbeat(v2::HeartbeatRequest::default()).await.unwrap();
    assert!(response.metadata().contains_key("x-checkback-broker"));
    code(&response.into_inner().status)
}

/// Returns the messages that are there now.
async fn receive(client: &mut Client, topic: &str) -> Vec<v2::Message> {
    let request = v2::ReceiveMessageRequest {
        group: resource(GROUP),
        message_queue: Some(v2::MessageQueue { topic: resource(topic), ..v2::MessageQueue::default() }),
        filter_expression: Some(v2::FilterExpression { r#type: v2::FilterType::Tag.into(), expression: "*".into() }),
        batch_size: 32,
        invisible_duration: Some(to_proto_duration(Duration::from_secs(60))),
        long_polling_timeout: Some(to_proto_duration(Duration::ZERO)),
        ..v2::ReceiveMessageRequest::default()
    };
    let response = client.receive_message(request).await.unwrap();
    assert!(response.metadata().contains_key("x-checkback-broker"));
    let mut responses = response.into_inner();
    let mut messages = Vec::new();
    while let Some(response) = responses.message().await.unwrap() {
        match response.content.unwrap() {
            Content::Status(status) => assert!(matches!(status.code(), Code::Ok | Code::MessageNotFound), "{status:?}"),
            Content::Message(message) => messages.push(message),
            Content::DeliveryTimestamp(_) => {}
        }
    }
    messages
}

/// Returns a consumer whose group gets the messages that become visible from now on.
async fn consumer(replica: &Replica, topic: &str) -> Client {
    let mut client = replica.client(&format!("consumer-of-{topic}")).await;
    client.start(consumer_settings(ClientType::SimpleConsumer, GROUP, topic)).await;
    assert!(receive(&mut client, topic).await.is_empty());
    client
}

async fn receive_one(client: &mut Client, topic: &str) -> v2::Message {
    eventually("a message arrives", async || receive(client, topic).await.pop()).await
}

#[tokio::test]
async fn slaves_serve_routes_sends_receives_and_acknowledgements() {
    let group = ReplicaGroup::start().await;
    let [first, second] = &group.slaves;
    let mut producer = first.client("producer").await;
    assert_eq!(routed_address(&mut producer).await, first.address);
    let mut consumer = consumer(second, TOPIC).await;
    send_one(&mut producer, message(TOPIC, "A", |_| {})).await;
    let received = receive_one(&mut consumer, TOPIC).await;
    assert_eq!(received.body, "A");
    let receipt_handle = received.system_properties.unwrap().receipt_handle.unwrap();
    let entries = vec![v2::AckMessageEntry { message_id: "A".into(), receipt_handle, lite_topic: None }];
    let request = v2::AckMessageRequest { group: resource(GROUP), topic: resource(TOPIC), entries };
    assert_eq!(code(&consumer.ack_message(request).await.unwrap().into_inner().status), Code::Ok);

    let mut health = HealthClient::new(first.channel().await);
    eventually("a slave with a master is healthy", async || {
        let response = health.check(HealthCheckRequest::default()).await;
        equal(response.ok().map(|response| response.into_inner().status()), Some(ServingStatus::Serving))
    })
    .await;
}

#[tokio::test]
async fn half_message_of_a_dead_master_is_checked_on_the_same_stream_and_committed() {
    let mut group = ReplicaGroup::start().await;
    // One slave will lead, and the other will forward. A check for a topic can go only to that topic's producer.
    let mut producers = Vec::new();
    for (slave, topic) in group.slaves.iter().zip(["payments", "refunds"]) {
        let mut client = slave.client(topic).await;
        let stream = client.start(producer_settings(&[topic])).await;
        let half = message(topic, "A", |system| system.set_message_type(MessageType::Transaction));
        let transaction_id = send_one(&mut client, half).await.transaction_id;
        producers.push((client, stream, topic, transaction_id));
    }
    group.master.kill();
    let mut clients: Vec<Client> = producers.iter().map(|(client, ..)| client.clone()).collect();
    for (mut client, mut stream, topic, transaction_id) in producers {
        let passing = eventually("a check arrives", async || {
            // Heartbeats keep the sessions, and do not tell the new master the producers' topics.
            for client in &mut clients {
                client.heartbeat(v2::HeartbeatRequest::default()).await.unwrap();
            }
            group.clock.advance(Duration::from_secs(1));
            false
        });
        let command = tokio::select! {
            command = stream.next() => command.unwrap(),
            () = passing => unreachable!("the condition never holds"),
        };
        let Command::RecoverOrphanedTransactionCommand(check) = command else { panic!("not a check: {command:?}") };
        assert_eq!(check.transaction_id, transaction_id);
        let mut consumer = consumer(&group.slaves[0], topic).await;
        let request = v2::EndTransactionRequest {
            topic: resource(topic),
            message_id: "A".into(),
            transaction_id,
            resolution: TransactionResolution::Commit.into(),
            ..v2::EndTransactionRequest::default()
        };
        assert_eq!(code(&client.end_transaction(request).await.unwrap().into_inner().status), Code::Ok);
        assert_eq!(receive_one(&mut consumer, topic).await.body, "A");
    }
}

#[tokio::test]
async fn clients_of_all_replicas_go_on_after_a_hand_over() {
    let group = ReplicaGroup::start().await;
    let mut producers = Vec::new();
    for replica in group.slaves.iter().chain([&group.master]) {
        let mut client = replica.client(&replica.address).await;
        producers.push((client.start(producer_settings(&[TOPIC])).await, client));
    }
    group.transfer(&group.slaves[0]).await;
    for (mut stream, mut client) in producers {
        stream.sync_settings(producer_settings(&[TOPIC])).await.unwrap();
        send_one(&mut client, message(TOPIC, "A", |_| {})).await;
    }
}

#[tokio::test]
async fn call_that_waits_at_a_frozen_master_is_repeated_at_its_successor() {
    let group = ReplicaGroup::start().await;
    // One slave will lead, and the other will forward. Both are connected to the master before it freezes.
    let mut clients = Vec::new();
    for slave in &group.slaves {
        let mut client = slave.client(&slave.address).await;
        assert_eq!(heartbeat(&mut client).await, Code::Ok);
        clients.push(client);
    }
    let _frozen = group.master.freeze().await;
    let heartbeats = futures_util::future::join_all(clients.iter_mut().map(heartbeat));
    let (codes, ()) = tokio::join!(heartbeats, group.elect(&group.slaves[0]));
    assert_eq!(codes, [Code::Ok; 2]);
}

#[tokio::test]
async fn send_that_was_open_at_a_dead_master_is_in_doubt() {
    const BODY_BYTES: u32 = 16 << 10;
    let mut group = ReplicaGroup::start().await;
    let mut client = group.slaves[0].client("producer").await;
    send_one(&mut client, message(TOPIC, "A", |_| {})).await;
    let _frozen = group.slaves[1].freeze().await;
    let stored_at = group.master.status().end.0 + u64::from(BODY_BYTES);
    let large = v2::Message { body: vec![0; BODY_BYTES as usize].into(), ..message(TOPIC, "B", |_| {}) };
    let killing = async {
        eventually("the master has the message", async || group.master.status().end.0 > stored_at).await;
        group.master.kill();
    };
    let (response, ()) = tokio::join!(send(&mut client, vec![large]), killing);
    let status = response.status.unwrap();
    assert_eq!(status.code(), Code::SlavePersistenceTimeout);
    assert!(status.message.starts_with(IN_DOUBT), "{status:?}");
}

#[tokio::test]
async fn addresses_from_a_peer_that_is_no_replica_are_ignored() {
    let cluster = Cluster::start().await;
    let mut channel = cluster.channel().await.with_client_id("impostor").unwrap();
    let announcement = http::Request::post("/checkback.Replica/ForwardFor")
        .header("x-checkback-origin", "192.0.2.1:1 192.0.2.2:2 1")
        .body(Body::empty());
    assert_eq!(channel.call(announcement.unwrap()).await.unwrap().headers()["grpc-status"], "0");
    assert_eq!(routed_address(&mut Client::new(channel)).await, cluster.address);
}

#[tokio::test]
async fn origin_is_not_accepted_at_a_path_that_passes_the_filter_of_a_proxy() {
    let cluster = Cluster::start().await;
    let announcement = http::Request::post("/checkback.Replica/../ForwardFor")
        .header("x-checkback-origin", "192.0.2.1:1 192.0.2.2:2 1")
        .body(Body::empty());
    let response = cluster.channel().await.call(announcement.unwrap()).await.unwrap();
    assert_eq!(tonic::Status::from_header_map(response.headers()).unwrap().code(), tonic::Code::Unimplemented);
}
