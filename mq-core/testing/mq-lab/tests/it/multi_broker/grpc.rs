//! gRPC calls through broker-a. The client never retries, so a test sees every error.

use futures_util::future::join_all;
use mq_grpc_api::Channel;
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::v2::{self, Code};
use mq_test_support::{equal, eventually_blocking};
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::scaling::{self, BROKER_A, BROKER_B, REPLICAS};

const TOPIC: &str = "orders";
const CLIENT_ID: &str = "knows-only-one-broker";
/// The placement `broker-a:1;broker-b:1` has this key on broker-b.
const KEY_OF_B: &str = "key0";
const SENDERS: usize = 4;

async fn connect(cluster: &MultiBrokerCluster) -> MessagingServiceClient<Channel> {
    let channel = Channel::connect(&cluster.master(BROKER_A).unwrap().to_string()).await.unwrap();
    MessagingServiceClient::new(channel.with_client_id(CLIENT_ID).unwrap())
}

fn resource(name: &str) -> Option<v2::Resource> {
    Some(v2::Resource { name: name.into(), ..Default::default() })
}

async fn send_fifo(mut client: MessagingServiceClient<Channel>, message_id: String) {
    let system_properties = Some(v2::SystemProperties {
        message_id,
        message_type: v2::MessageType::Fifo.into(),
        message_group: Some(KEY_OF_B.into()),
        ..Default::default()
    });
    let message = v2::Message { topic: resource(TOPIC), system_properties, body: "paid".into(), ..Default::default() };
    let response = client.send_message(v2::SendMessageRequest { messages: vec![message] }).await.unwrap();
    let status = response.into_inner().status.unwrap();
    assert_eq!(status.code(), Code::Ok, "{status:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn fifo_sends_are_stored_once_while_the_master_of_their_owner_stops() {
    let mut cluster =
        MultiBrokerCluster::start(MultiBrokerOptions { replicas: REPLICAS, ..MultiBrokerOptions::default() }).unwrap();
    cluster.mq(&["admin", "topic", "create", TOPIC, "--queues", "1", "--attributes", "+message.type=FIFO"]).unwrap();
    let order = ["admin", "topic", "order", TOPIC, "--set", "broker-a:1;broker-b:1"];
    eventually_blocking("the keys are placed", || cluster.mq(&order));
    let client = connect(&cluster).await;

    let operator = tokio::task::spawn_blocking(move || {
        scaling::wait_for_messages(&cluster, BROKER_B, TOPIC, 20).unwrap();
        cluster.stop_master(BROKER_B).unwrap();
        scaling::wait_for_messages(&cluster, BROKER_B, TOPIC, 20).unwrap();
        cluster
    });
    let senders = (0..SENDERS).map(async |sender| {
        let mut count = 0_u64;
        while !operator.is_finished() {
            Box::pin(send_fifo(client.clone(), format!("S{sender}M{count}"))).await;
            count += 1;
        }
        count
    });
    let sent: u64 = join_all(senders).await.into_iter().sum();
    let cluster = operator.await.unwrap();

    eventually_blocking("the topic has one message for each send", || {
        let queues = cluster.with_admin(async |admin| admin.topic_stats(TOPIC).await).unwrap().offset_table;
        equal(queues.values().map(|offsets| offsets.max_offset).sum::<u64>(), sent)
    });
}

#[tokio::test]
#[ignore = "slow"]
async fn remove_first_lists_the_connected_grpc_clients() {
    let cluster = MultiBrokerCluster::start(MultiBrokerOptions::default()).unwrap();
    cluster.mq(&["admin", "group", "create", "packers"]).unwrap();
    let mut client = connect(&cluster).await;
    let client_type = v2::ClientType::SimpleConsumer.into();
    client.heartbeat(v2::HeartbeatRequest { group: resource("packers"), client_type }).await.unwrap();
    // The list comes before the removal, which is rejected without a drain.
    let output = cluster.mq(&["admin", "broker", "remove", BROKER_A]).unwrap_err().to_string();
    assert!(output.contains(CLIENT_ID), "{output}");
}
