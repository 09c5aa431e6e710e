//! The overview and a group's page name the messages that the group holds beyond the retention.

use mq_client::{Filter, Message, PushConsumer};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::retention::KEEP_UNFINISHED;
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use serde_json::json;

use crate::test_console::{GROUP, HandledBodies, TOPIC, TestConsole, text};

const FILE_BYTES: u64 = 64 << 10;

/// Starts a broker on which a file expires when it is full, and fills three files that [`GROUP`] has not read.
async fn start_with_stopped_group() -> (TestConsole, Cluster) {
    let configuration = format!("mappedFileSizeCommitLog={FILE_BYTES}\nfileReservedTime=0\ncleanResourceInterval=50");
    let (console, cluster) = TestConsole::start(ClusterOptions { configuration, ..ClusterOptions::default() }, 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    console.post("/api/groups/packers/reset", json!({"topic": TOPIC, "to": "start", "confirm": GROUP})).await;
    for _ in 0..100 {
        console.producer.send(Message::new(TOPIC, "x".repeat(2000))).await.unwrap();
    }
    (console, cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_group_is_named_as_a_holder_until_it_keeps_nothing() {
    let (console, _cluster) = start_with_stopped_group().await;
    let item = console.attention("messagesHeld").await;
    assert_eq!((&item["group"], &item["topics"]), (&json!(GROUP), &json!([TOPIC])));
    assert!(item["count"].as_u64() > Some(FILE_BYTES / 2), "{item}");
    assert!(text(&item["detail"]).starts_with("mq admin group update packers --keep-unfinished false"), "{item}");
    let group = console.get("/api/groups/packers").await;
    assert_eq!((&group["held"][0]["topic"], &group["held"][0]["release"]), (&json!(TOPIC), &item["detail"]));
    assert_eq!(console.get("/api/groups").await["rows"][0]["expiring"], 0);

    let attributes = [(format!("+{KEEP_UNFINISHED}"), "false".to_owned())].into();
    let settings = SubscriptionGroupConfig { group_name: GROUP.into(), attributes, ..Default::default() };
    console.admin.put_group(&settings).await.unwrap();
    console.no_attention("messagesHeld").await;
    assert_eq!(console.get("/api/groups/packers").await["held"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_group_is_told_to_unsubscribe_from_a_topic_that_it_has_left() {
    let (console, cluster) = start_with_stopped_group().await;
    create_topics(&cluster.name_servers(), &["refunds"], 1).await.unwrap();
    console.until_routed("refunds").await;
    let handled = HandledBodies::default();
    let consumer = PushConsumer::builder(cluster.name_servers()).group(GROUP).subscribe("refunds", Filter::all());
    let _consumer = consumer.orderly(handled.unless(|_| false)).start().await.unwrap();
    let item = console.attention("topicAbandoned").await;
    assert_eq!(item["topics"], json!([TOPIC]));
    assert!(text(&item["detail"]).starts_with("mq admin group unsubscribe packers orders"), "{item}");
    console.admin.unsubscribe_group(GROUP, TOPIC).await.unwrap();
    console.no_attention("topicAbandoned").await;
}
