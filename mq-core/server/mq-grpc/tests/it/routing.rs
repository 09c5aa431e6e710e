//! Two brokers, of which a client calls either, as it does behind a proxy.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mq_broker::{BrokerConfig, Security};
use mq_grpc_api::time::{from_unix_millis, to_proto_duration};
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, Code, LiteSubscriptionAction, MessageType, TransactionResolution};
use mq_protocol::body::to_json;
use mq_protocol::cluster::{BrokerRecord, BrokerState, KeyPlacement, PlacementRequest};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command as RemotingCommand;
use mq_protocol::header::BrokerIdentity;
use mq_protocol::pop::ReceiptHandle;
use mq_store::{Clock, ManualClock, SystemClock};
use mq_test_support::{FrameClient, eventually};
use tokio::time::timeout;

use crate::consumer::{Consumer, GROUP, HOUR, ReceivedMessage, TOPIC, summary};
use crate::fixture::{Client, Cluster, code, producer_settings, resource};
use crate::routes::route;
use crate::send::{message, send, send_one};

/// The placement `broker-a:1;broker-b:1` has this key on `broker-a`.
const KEY_OF_A: &str = "key4";
/// That placement has this key on `broker-b`.
const KEY_OF_B: &str = "key0";

/// Starts `broker-a` and `broker-b`, each with [`GROUP`] and one queue of [`TOPIC`].
pub(crate) async fn start(message_type: &str) -> (Cluster, Cluster) {
    start_on(Arc::new(SystemClock), message_type).await
}

/// Only `broker-a` has this clock.
async fn start_on(clock: Arc<dyn Clock>, message_type: &str) -> (Cluster, Cluster) {
    fn adjust(config: &mut BrokerConfig) {
        config.recall = true;
        config.live.transaction_timeout = Duration::from_millis(200);
        config.live.transaction_check_interval = Duration::from_millis(200);
    }
    let a = Box::pin(Cluster::start_on(clock, Security::default(), adjust)).await;
    let b = Box::pin(Cluster::start_with(|config| {
        adjust(config);
        config.broker_name = "broker-b".into();
        config.name_servers = vec![a.name_server.clone()];
    }))
    .await;
    a.await_masters(2).await;
    b.await_masters(2).await;
    a.create_topic(TOPIC, 1, message_type).await;
    a.create_group(GROUP, |group| {
        if message_type == "LITE" {
            group.attributes.insert("+lite.bind.topic".into(), TOPIC.into());
        }
    })
    .await;
    (a, b)
}

fn keyed(id: &str, key: &str) -> v2::Message {
    message(TOPIC, id, |system| system.message_group = Some(key.into()))
}

fn owner(received: &ReceivedMessage) -> String {
    received.handle.parse::<ReceiptHandle>().unwrap().broker_name
}

/// Returns the messages of both brokers, those of `broker-a` first.
async fn receive_twice(consumer: &mut Consumer) -> Vec<ReceivedMessage> {
    let mut received = consumer.try_receive().await.unwrap();
    received.extend(consumer.try_receive().await.unwrap());
    received.sort_by_key(owner);
    received
}

/// Sends a half message whose id ranks `broker-b` first, and returns its transaction id.
pub(crate) async fn send_half(client: &mut Client) -> String {
    let half = message(TOPIC, "D", |system| system.set_message_type(MessageType::Transaction));
    send_one(client, half).await.transaction_id
}

#[tokio::test]
async fn message_group_has_one_queue_whichever_broker_is_called() {
    let (a, b) = start("FIFO").await;
    for (name, ids) in [(&a, ["b1", "a1"]), (&b, ["b2", "a2"])] {
        let sent = send(&mut name.client("p").await, vec![keyed(ids[0], KEY_OF_B), keyed(ids[1], KEY_OF_A)]).await;
        assert_eq!(sent.entries.iter().map(|entry| entry.message_id.as_str()).collect::<Vec<_>>(), ids, "{sent:?}");
    }
    let received = receive_twice(&mut a.consumer("c", GROUP, TOPIC).await).await;
    assert_eq!(summary(&received), "a1#1 a2#1 b1#1 b2#1");
}

#[tokio::test]
async fn client_that_marks_its_call_as_routed_cannot_misplace_a_key() {
    let (a, _b) = start("FIFO").await;
    let mut request = tonic::Request::new(v2::SendMessageRequest { messages: vec![keyed("A", KEY_OF_B)] });
    request.metadata_mut().insert("x-checkback-routed", "true".parse().unwrap());
    let response = a.client("p").await.send_message(request).await.unwrap().into_inner();
    assert_eq!(code(&response.status), Code::TooManyRequests);
}

#[tokio::test]
async fn dead_broker_fails_only_the_sends_of_its_keys() {
    let (a, b) = start("MIXED").await;
    let mut client = a.client("p").await;
    send_one(&mut client, keyed("created", KEY_OF_B)).await;
    drop(b);
    a.await_masters(1).await;
    for (key, expected) in [(KEY_OF_A, Code::Ok), (KEY_OF_B, Code::InternalServerError)] {
        assert_eq!(code(&send(&mut client, vec![keyed("paid", key)]).await.status), expected, "{key}");
    }
    assert!(send_half(&mut client).await.ends_with(".broker-a"));
}

#[tokio::test]
async fn ordered_send_waits_for_the_next_master_of_its_owner() {
    // The clock stands still, so a slow restart is no long outage.
    let (a, mut b) = start_on(Arc::new(ManualClock::at(SystemClock.now())), "FIFO").await;
    let mut client = a.client("p").await;
    send_one(&mut client, keyed("created", KEY_OF_B)).await;
    b.stop_broker().await;
    a.await_masters(1).await;
    let sending = send(&mut client, vec![keyed("first", KEY_OF_A), keyed("paid", KEY_OF_B)]);
    let restarting = Box::pin(async {
        // The first part shows that the call has begun, with a view in which broker-b has no master.
        let mut consumer = a.consumer("c", GROUP, TOPIC).await;
        eventually("the first part is stored", async || consumer.try_receive().await.ok()?.pop()).await;
        b.restart().await;
    });
    let (sent, ()) = tokio::join!(sending, restarting);
    assert_eq!(code(&sent.status), Code::Ok, "{sent:?}");
    assert_eq!(sent.entries[1].offset, 1);
}

#[tokio::test]
async fn one_acknowledgement_settles_the_messages_of_both_brokers() {
    let (a, b) = start("MIXED").await;
    a.produce(&["a"]).await;
    b.produce(&["b"]).await;
    let mut consumer = a.consumer("c", GROUP, TOPIC).await;
    let received = receive_twice(&mut consumer).await;
    let changed = consumer.change(&received[1].handle, HOUR, false).await.unwrap();
    let response = consumer.ack_all(&[changed.as_str(), "damaged", received[0].handle.as_str()]).await;
    let codes: Vec<Code> = response.entries.iter().map(|entry| code(&entry.status)).collect();
    assert_eq!(codes, [Code::Ok, Code::InvalidReceiptHandle, Code::Ok]);
}

#[tokio::test]
async fn simple_consumer_gets_a_message_of_either_broker_in_one_receive() {
    let (a, b) = start("MIXED").await;
    let mut consumer = a.consumer("c", GROUP, TOPIC).await;
    consumer.assert_nothing_to_receive().await;
    consumer.request.long_polling_timeout = Some(to_proto_duration(HOUR));
    for name in [&b, &a, &b, &b, &a] {
        let (received, ()) = tokio::join!(consumer.try_receive(), name.produce(&["m"]));
        assert_eq!(summary(&received.unwrap()), "m#1");
    }
}

/// The libraries for Go and Python make these calls, without a telemetry stream.
#[tokio::test]
async fn receive_that_asks_for_order_repeats_a_suspended_message_before_its_successor() {
    let (a, b) = start("MIXED").await;
    let mut consumer = a.consumer("c", GROUP, TOPIC).await;
    consumer.asks_for_order = true;
    consumer.request.batch_size = 1;
    let heartbeat = v2::HeartbeatRequest { group: resource(GROUP), client_type: v2::ClientType::SimpleConsumer.into() };
    assert_eq!(code(&consumer.client.heartbeat(heartbeat).await.unwrap().into_inner().status), Code::Ok);
    for name in [&a, &b] {
        name.produce(&["first", "second"]).await;
        let failed = consumer.receive().await;
        consumer.assert_nothing_to_receive().await;
        consumer.change(&failed[0].handle, Duration::ZERO, true).await.unwrap();
        for expected in ["first#1", "second#1"] {
            let received = consumer.receive().await;
            assert_eq!(summary(&received), expected);
            assert_eq!(consumer.ack(&received[0].handle).await, Code::Ok);
        }
    }
    let termination = v2::NotifyClientTerminationRequest { group: resource(GROUP) };
    let response = consumer.client.notify_client_termination(termination).await.unwrap();
    assert_eq!(code(&response.into_inner().status), Code::Ok);
}

#[tokio::test]
async fn push_consumer_receives_from_the_broker_of_its_assignment() {
    let (a, b) = start("MIXED").await;
    a.produce(&["a"]).await;
    b.produce(&["b"]).await;
    let mut consumer = a.consumer("c", GROUP, TOPIC).await.with_auto_renew();
    for (name, expected) in [("broker-b", "b#1"), ("broker-a", "a#1")] {
        let broker = v2::Broker { name: name.into(), ..v2::Broker::default() };
        consumer.request.message_queue.as_mut().unwrap().broker = Some(broker);
        assert_eq!(summary(&consumer.try_receive().await.unwrap()), expected);
    }
}

#[tokio::test]
async fn lite_subscription_reaches_the_broker_that_owns_the_lite_topic() {
    let (a, b) = start("LITE").await;
    let mut consumer = a.consumer("c", GROUP, TOPIC).await;
    let request = v2::SyncLiteSubscriptionRequest {
        action: LiteSubscriptionAction::PartialAdd.into(),
        topic: resource(TOPIC),
        group: resource(GROUP),
        lite_topic_set: vec![KEY_OF_B.into()],
        ..v2::SyncLiteSubscriptionRequest::default()
    };
    assert_eq!(code(&consumer.client.sync_lite_subscription(request).await.unwrap().into_inner().status), Code::Ok);
    for (name, id) in [(&a, "first"), (&b, "second")] {
        let lite = message(TOPIC, id, |system| system.lite_topic = Some(KEY_OF_B.into()));
        send_one(&mut name.client("p").await, lite).await;
    }
    consumer.request.long_polling_timeout = Some(to_proto_duration(HOUR));
    assert_eq!(summary(&consumer.try_receive().await.unwrap()), "first#1 second#1");
}

#[tokio::test]
async fn recall_reaches_the_broker_of_its_handle() {
    let (a, b) = start("MIXED").await;
    let due = from_unix_millis(SystemClock.now().plus(HOUR).0);
    let delayed = message(TOPIC, "A", |system| system.delivery_timestamp = Some(due));
    let recall_handle = send_one(&mut b.client("p").await, delayed).await.recall_handle;
    let request = v2::RecallMessageRequest { topic: resource(TOPIC), recall_handle };
    assert_eq!(a.client("p").await.recall_message(request).await.unwrap().into_inner().message_id, "A");
}

#[tokio::test]
async fn half_message_that_is_repeated_at_another_broker_is_published_once() {
    let (a, b) = start("MIXED").await;
    let mut client = a.client("p").await;
    let ids = [send_half(&mut client).await, send_half(&mut b.client("p").await).await, "D".to_owned()];
    // The last id is a plain message id.
    for transaction_id in ids {
        let request = v2::EndTransactionRequest {
            topic: resource(TOPIC),
            message_id: "D".into(),
            transaction_id,
            resolution: TransactionResolution::Commit.into(),
            ..v2::EndTransactionRequest::default()
        };
        assert_eq!(code(&client.end_transaction(request).await.unwrap().into_inner().status), Code::Ok);
    }
    let mut consumer = a.consumer("c", GROUP, TOPIC).await;
    assert_eq!(summary(&consumer.receive().await), "D#1");
    consumer.assert_nothing_to_receive().await;
}

#[tokio::test]
async fn check_of_another_broker_arrives_on_the_only_stream() {
    let (a, _b) = start("MIXED").await;
    let mut client = a.client("p").await;
    let mut stream = client.start(producer_settings(&[TOPIC])).await;
    let id = send_half(&mut client).await;
    assert!(id.ends_with(".broker-b"), "{id}");
    let Command::RecoverOrphanedTransactionCommand(check) = stream.next().await.unwrap() else {
        panic!("expected a check");
    };
    assert_eq!(check.transaction_id, id);
}

async fn call_ok(server: &str, command: RemotingCommand) {
    let reply = FrameClient::connect(server.parse().unwrap()).await.call(command).await;
    assert_eq!(reply.code, response::SUCCESS, "{:?}", reply.remark);
}

/// Makes the name server forget a broker, as its restart does.
async fn unregister(broker: &Cluster) {
    let identity = BrokerIdentity {
        broker_name: broker.node.config().broker_name.as_str().into(),
        broker_addr: broker.address.as_str().into(),
        cluster_name: broker.node.config().cluster_name.as_str().into(),
        broker_id: 0,
    };
    call_ok(&broker.name_server, RemotingCommand::request_with(request::UNREGISTER_BROKER, &identity)).await;
}

/// Returns the broker names in a topic's route.
async fn routed_brokers(broker: &Cluster, topic: &str) -> Vec<String> {
    let queues = route(&mut broker.client("c").await, topic).await.message_queues;
    let mut names: Vec<String> = queues.into_iter().map(|queue| queue.broker.unwrap().name).collect();
    names.dedup();
    names
}

#[tokio::test]
async fn broker_that_the_name_server_has_lost_is_still_routed() {
    let (a, b) = start("MIXED").await;
    unregister(&b).await;
    // The first keyed send reads the masters from the name server.
    send_one(&mut a.client("p").await, keyed("A", KEY_OF_B)).await;
    assert_eq!(routed_brokers(&a, TOPIC).await, ["broker-a", "broker-b"]);
}

#[tokio::test]
async fn topic_that_the_name_server_lacks_is_not_created_at_a_second_broker() {
    let (a, b) = start("MIXED").await;
    assert_eq!(routed_brokers(&b, "new").await, ["broker-b"]);
    unregister(&b).await;
    assert_eq!(routed_brokers(&a, "new").await, ["broker-b"]);
}

#[tokio::test]
async fn send_goes_to_the_only_broker_that_has_its_topic() {
    let (a, b) = start("MIXED").await;
    for (topic, key) in [("plain", None), ("keyed", Some(KEY_OF_A.to_owned()))] {
        routed_brokers(&b, topic).await;
        send_one(&mut a.client("p").await, message(topic, "A", |system| system.message_group = key)).await;
        assert_eq!(routed_brokers(&a, topic).await, ["broker-b"]);
    }
}

#[tokio::test]
async fn refresh_of_a_route_at_another_broker_does_not_undo_a_deletion() {
    let (a, b) = start("MIXED").await;
    routed_brokers(&a, TOPIC).await;
    a.admin().delete_topic(TOPIC).await.unwrap();
    routed_brokers(&b, TOPIC).await;
    assert_eq!(b.consumer("c", GROUP, TOPIC).await.try_receive().await.unwrap_err(), Code::TopicNotFound);
}

#[tokio::test]
async fn drain_report_lists_the_connected_grpc_clients() {
    let (a, _b) = start("MIXED").await;
    let mut client = a.client("only-at-a").await;
    let _telemetry = client.start(producer_settings(&[TOPIC])).await;
    let admin = a.admin();
    eventually("the client is listed", async || {
        let report = Box::pin(admin.drain_report("broker-a")).await.unwrap();
        report.grpc_clients.iter().any(|client| client.contains("only-at-a"))
    })
    .await;
}

#[tokio::test]
async fn client_of_a_drained_broker_creates_its_topic_at_an_active_one() {
    let (a, b) = start("MIXED").await;
    let successor = Some("broker-b".into());
    let moved = BrokerRecord { name: "broker-a".into(), version: 2, state: BrokerState::Moved, successor };
    call_ok(&a.address, RemotingCommand::request(request::PUT_NAME_RECORD).with_body(to_json(&moved))).await;
    for (topic, key) in [("plain", None), ("keyed", Some(KEY_OF_A.to_owned()))] {
        routed_brokers(&a, topic).await;
        send_one(&mut a.client("p").await, message(topic, "A", |system| system.message_group = key)).await;
        assert_eq!(routed_brokers(&b, topic).await, ["broker-b"]);
    }
}

#[tokio::test]
async fn send_of_a_moving_key_waits_until_its_owner_takes_it() {
    let (a, b) = start("FIFO").await;
    let place = |version, list: &str| {
        let put = PlacementRequest { topic: TOPIC.into(), put: KeyPlacement::parse(version, list), pin: false };
        RemotingCommand::request(request::TOPIC_PLACEMENT).with_body(to_json(&put))
    };
    // Each broker takes the other for the owner, as during a move.
    call_ok(&b.address, place(2, "broker-a:1")).await;
    let mut client = a.client("p").await;
    let mut sending = pin!(send_one(&mut client, keyed("A", KEY_OF_B)));
    assert!(timeout(Duration::from_millis(200), &mut sending).await.is_err(), "no broker takes the key");
    call_ok(&b.address, place(3, "broker-a:1;broker-b:1")).await;
    sending.await;
    assert_eq!(summary(&a.consumer("c", GROUP, TOPIC).await.receive().await), "A#1");
}

impl Cluster {
    /// Waits until the broker knows exactly this many masters, including itself.
    pub(crate) async fn await_masters(&self, count: usize) {
        let view = self.node.watch_cluster();
        eventually("the view has the masters", async || (view.borrow().masters.len() == count).then_some(())).await;
    }
}
