//! Deleted groups and topics leave nothing in the broker's metrics, tables and directories, or at the name server.

use std::time::Duration;

use mq_admin::Admin;
use mq_client::{ClientOptions, Message, Producer, TransactionCheck, Verdict};
use mq_protocol::body::{RequestMode, RequestModeSetting, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{GroupForbidden, PopMessage};
use mq_protocol::topic::{dead_letter_topic, retry_topic};
use mq_test_support::{FrameClient, eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};

/// Returns each series, directory, route and table that has `name` in it.
async fn mentions(cluster: &Cluster, admin: &Admin, name: &str) -> Vec<String> {
    let metrics = cluster.node().unwrap().broker().unwrap().metrics();
    let mut all: Vec<String> = metrics.lines().map(|line| format!("series {line}")).collect();
    for entry in std::fs::read_dir(cluster.store().join("consumequeue")).into_iter().flatten() {
        all.push(format!("directory {}", entry.unwrap().file_name().to_string_lossy()));
    }
    all.extend(admin.topics().await.unwrap().iter().map(|topic| format!("route {topic}")));
    let mut tool = FrameClient::connect(cluster.broker).await;
    for code in [request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, request::GET_ALL_MESSAGE_REQUEST_MODE] {
        all.push(format!("table {}", String::from_utf8_lossy(&tool.call(Command::request(code)).await.body)));
    }
    all.retain(|mention| mention.contains(name));
    all
}

async fn wait_for_mention(cluster: &Cluster, admin: &Admin, name: &str, start: &str) {
    let has_it = |all: &Vec<String>| all.iter().any(|mention| mention.starts_with(start));
    eventually(start, async || matching(mentions(cluster, admin, name).await, has_it)).await;
}

#[tokio::test]
async fn deleted_group_leaves_no_series_directory_route_or_setting() {
    const GROUP: &str = "short-lived";
    let cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    let (retries, dead_letters) = (retry_topic(GROUP), dead_letter_topic(GROUP));
    create_topics(&cluster.name_servers(), &["T", &retries, &dead_letters], 1).await.unwrap();
    admin.put_group(&SubscriptionGroupConfig { group_name: GROUP.into(), ..Default::default() }).await.unwrap();
    let mode = RequestModeSetting {
        consumer_group: GROUP.into(),
        topic: "T".into(),
        mode: RequestMode::Pop,
        pop_share_queue_num: 0,
    };
    admin.set_request_mode(&mode).await.unwrap();
    let producer = Producer::builder(cluster.name_servers()).build().await.unwrap();
    producer.send(Message::new("T", "{}")).await.unwrap();
    let mut client = FrameClient::connect(cluster.broker).await;
    let pop = Command::request_with(request::POP_MESSAGE, &PopMessage::new(GROUP.into(), "T".into(), 3_600_000));
    eventually("a message is popped", async || !client.call(pop.clone()).await.body.is_empty()).await;
    let forbid = GroupForbidden { group: GROUP.into(), topic: "T".into(), readable: Some(false) };
    let forbidden = client.call(Command::request_with(request::UPDATE_AND_GET_GROUP_FORBIDDEN, &forbid)).await;
    assert_eq!(forbidden.code, response::SUCCESS);
    for topic in [&retries, &dead_letters] {
        producer.send(Message::new(topic.as_str(), "{}").property("RETRY_TOPIC", "T")).await.unwrap();
    }
    for start in ["series rocketmq_pop_revive_in_message", "series rocketmq_send_to_dlq_messages"] {
        wait_for_mention(&cluster, &admin, GROUP, start).await;
    }

    admin.delete_group(GROUP).await.unwrap();

    // The dismissed dead letter stays until it expires.
    let kept = [format!("directory {dead_letters}"), format!("route {dead_letters}")];
    let is_clean = |all: &Vec<String>| all.iter().all(|mention| kept.contains(mention));
    eventually("nothing else is left", async || matching(mentions(&cluster, &admin, GROUP).await, is_clean)).await;
}

#[tokio::test]
async fn deleted_topic_leaves_no_series_directory_or_route() {
    const TOPIC: &str = "SHORT_LIVED";
    let cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    create_topics(&cluster.name_servers(), &[TOPIC], 2).await.unwrap();
    let producer = Producer::builder(cluster.name_servers()).group("orders");
    let producer = producer.checker(async |_: TransactionCheck| Verdict::Unknown).build().await.unwrap();
    let half = producer.send_half(Message::new(TOPIC, "{}")).await.unwrap();
    producer.end(&half, Verdict::Commit).await.unwrap();
    producer.send(Message::new(TOPIC, "{}").delay(Duration::from_secs(3600))).await.unwrap();
    for start in ["series rocketmq_commit_messages", "series rocketmq_messages_in", "series rocketmq_timer_enqueue"] {
        wait_for_mention(&cluster, &admin, TOPIC, start).await;
    }

    admin.delete_topic(TOPIC).await.unwrap();

    eventually("nothing is left", async || matching(mentions(&cluster, &admin, TOPIC).await, Vec::is_empty)).await;
}
