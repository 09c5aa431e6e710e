//! Tests of SendMessage and RecallMessage. A remoting client reads what the broker has stored.

use std::time::Duration;

use mq_client::ReceivedMessage;
use mq_grpc_api::time::from_unix_millis;
use mq_grpc_api::v2::{self, Code, Encoding, MessageType};
use mq_protocol::compression::deflate_zlib;
use mq_test_support::{eventually, matching};

use crate::fixture::{Client, Cluster, START, code, resource};

type Change = fn(&mut v2::SystemProperties);

/// Returns a message whose body is its id.
pub(crate) fn message(topic: &str, id: &str, change: impl FnOnce(&mut v2::SystemProperties)) -> v2::Message {
    let mut system = v2::SystemProperties { message_id: id.into(), ..v2::SystemProperties::default() };
    change(&mut system);
    let body = id.to_owned().into();
    v2::Message { topic: resource(topic), system_properties: Some(system), body, ..v2::Message::default() }
}

pub(crate) async fn send(client: &mut Client, messages: Vec<v2::Message>) -> v2::SendMessageResponse {
    let response = client.send_message(v2::SendMessageRequest { messages }).await.unwrap();
    assert_eq!(response.metadata().get("x-checkback-broker").unwrap().as_encoded_bytes(), b"1");
    response.into_inner()
}

/// Sends a message that has to be accepted.
pub(crate) async fn send_one(client: &mut Client, message: v2::Message) -> v2::SendResultEntry {
    let mut response = send(client, vec![message]).await;
    assert_eq!(code(&response.status), Code::Ok, "{response:?}");
    response.entries.remove(0)
}

/// Returns the messages with this id that consumers of the topic can see.
pub(crate) async fn visible(cluster: &Cluster, topic: &str, id: &str) -> Vec<ReceivedMessage> {
    cluster.admin().messages_by_key(topic, id, true).await.unwrap()
}

fn due_in(seconds: i64) -> impl FnOnce(&mut v2::SystemProperties) {
    move |system| system.delivery_timestamp = Some(from_unix_millis(START.0 + seconds * 1000))
}

#[tokio::test]
async fn remoting_client_reads_a_compressed_message_with_its_tag_keys_and_properties() {
    let cluster = Cluster::start().await;
    let mut sent = message("orders", "A", |system| {
        system.tag = Some("paid".into());
        system.keys = vec!["k1".into(), "k2".into()];
        system.set_body_encoding(Encoding::Gzip);
    });
    sent.body = deflate_zlib(b"order 7");
    sent.user_properties.insert("color".into(), "red".into());
    let entry = send_one(&mut cluster.client("p").await, sent).await;
    assert_eq!((&*entry.message_id, &*entry.transaction_id, &*entry.recall_handle), ("A", "", ""));
    let stored = visible(&cluster, "orders", "A").await.remove(0);
    assert_eq!(stored.body, "order 7");
    assert_eq!((stored.tags(), stored.property("color")), (Some("paid"), Some("red")));
    assert_eq!(stored.keys().collect::<Vec<_>>(), ["k1", "k2"]);
}

#[tokio::test]
async fn message_group_or_priority_chooses_the_queue() {
    let cluster = Cluster::start().await;
    cluster.create_topic("steps", 8, "FIFO").await;
    cluster.create_topic("jobs", 4, "PRIORITY").await;
    let mut client = cluster.client("p").await;
    let cases: [(&str, &str, Change, u32); 5] = [
        ("steps", "A", |system| system.message_group = Some("order-1".into()), 3),
        ("steps", "B", |system| system.message_group = Some("order-3".into()), 7),
        ("jobs", "C", |system| system.priority = Some(2), 2),
        ("jobs", "D", |system| system.priority = Some(9), 3),
        ("jobs", "E", |_| {}, 0),
    ];
    for (topic, id, change, queue_id) in cases {
        send_one(&mut client, message(topic, id, change)).await;
        assert_eq!(visible(&cluster, topic, id).await[0].queue.queue_id, queue_id, "{id}");
    }
}

#[tokio::test]
async fn message_group_keeps_its_queue_when_the_topic_grows() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client("p").await;
    for (id, queues) in [("A", 1), ("B", 8)] {
        cluster.create_topic("steps", queues, "FIFO").await;
        send_one(&mut client, message("steps", id, |system| system.message_group = Some("order-3".into()))).await;
        assert_eq!(visible(&cluster, "steps", id).await[0].queue.queue_id, 0, "{id}");
    }
}

#[tokio::test]
async fn messages_of_one_call_keep_their_order_and_get_an_entry_each() {
    let cluster = Cluster::start().await;
    cluster.create_topic("orders", 8, "NORMAL").await;
    let messages = ["A", "B", "C"].map(|id| message("orders", id, |_| {}));
    let response = send(&mut cluster.client("p").await, messages.into()).await;
    let entries = response.entries.iter().map(|entry| (code(&entry.status), &*entry.message_id, entry.offset));
    assert_eq!(entries.collect::<Vec<_>>(), [(Code::Ok, "A", 0), (Code::Ok, "B", 1), (Code::Ok, "C", 2)]);
}

#[tokio::test]
async fn rejected_call_says_what_to_change_and_stores_nothing() {
    let (cluster, _) = Cluster::start_with_manual_clock(|config| config.live.auto_create_topic = false).await;
    cluster.create_topic("mixed", 1, "MIXED").await;
    cluster.create_topic("plain", 1, "NORMAL").await;
    let mut client = cluster.client("p").await;
    let good = |topic| message(topic, "GOOD", |_| {});
    let half = message("plain", "A", |system| system.set_message_type(MessageType::Transaction));
    let lite = message("mixed", "A", |system| system.lite_topic = Some("room".into()));
    for (messages, expected, hint) in [
        (vec![], Code::MessageCorrupted, "1 to 4096"),
        (vec![good("mixed"); 4097], Code::MessageCorrupted, "1 to 4096"),
        (vec![good("mixed"), good("plain")], Code::MessageCorrupted, "several topics"),
        (vec![good("a b")], Code::IllegalTopic, "letters"),
        (vec![good("RMQ_SYS_TRANS_HALF_TOPIC")], Code::IllegalTopic, "system"),
        (vec![good("missing")], Code::TopicNotFound, "create"),
        (vec![good("mixed"), message("mixed", "", |_| {})], Code::IllegalMessageId, "message id"),
        (vec![good("plain"), half], Code::MessagePropertyConflictWithType, "+message.type=TRANSACTION"),
        (vec![good("mixed"), lite], Code::MessagePropertyConflictWithType, "+message.type=LITE"),
        (vec![good("mixed"), message("mixed", "A", due_in(400_000))], Code::IllegalDeliveryTime, "timerMaxDelaySec"),
    ] {
        let status = send(&mut client, messages).await.status.unwrap();
        assert!(status.code() == expected && status.message.contains(hint), "{status:?} instead of {expected:?}");
    }
    for topic in ["mixed", "plain"] {
        assert_eq!(send_one(&mut client, good(topic)).await.offset, 0, "{topic}");
    }
}

#[tokio::test]
async fn send_fails_if_too_few_replicas_have_the_message() {
    let settings = "brokerRole=SYNC_MASTER\ninSyncReplicas=2";
    let cluster = Cluster::start_with(|config| assert_eq!(config.apply(settings).unwrap(), [])).await;
    let response = send(&mut cluster.client("p").await, vec![message("orders", "A", |_| {})]).await;
    assert_eq!(code(&response.status), Code::SlavePersistenceTimeout, "{response:?}");
}

#[tokio::test]
async fn delayed_message_comes_at_its_time_unless_it_is_recalled() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|config| config.recall = true).await;
    cluster.create_topic("reminders", 1, "DELAY").await;
    cluster.create_topic("plain", 1, "NORMAL").await;
    let mut client = cluster.client("p").await;
    let handle = send_one(&mut client, message("reminders", "RECALLED", due_in(2))).await.recall_handle;
    send_one(&mut client, message("reminders", "KEPT", due_in(3))).await;
    let mut recall = async |topic: &str, handle: &str| {
        let request = v2::RecallMessageRequest { topic: resource(topic), recall_handle: handle.into() };
        let response = client.recall_message(request).await.unwrap().into_inner();
        (code(&response.status), response.message_id)
    };
    assert_eq!(recall("plain", &handle).await.0, Code::MessagePropertyConflictWithType);
    assert_eq!(recall("reminders", "nonsense").await.0, Code::Forbidden);
    assert_eq!(recall("reminders", &handle).await, (Code::Ok, "RECALLED".to_owned()));
    assert!(visible(&cluster, "reminders", "KEPT").await.is_empty());
    clock.advance(Duration::from_secs(5));
    let delivered = async || matching(visible(&cluster, "reminders", "KEPT").await.len(), |count| *count == 1);
    eventually("the later message is delivered", delivered).await;
    assert!(visible(&cluster, "reminders", "RECALLED").await.is_empty());
    assert_eq!(recall("reminders", &handle).await.0, Code::Forbidden, "its time has passed");
}

#[tokio::test]
async fn only_properties_keys_and_tag_count_toward_16_kib() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client("p").await;
    for (bytes, expected) in [(16_384, Code::Ok), (16_385, Code::MessagePropertiesTooLarge)] {
        let mut sent = message("orders", "A", |system| {
            system.tag = Some("t".into());
            system.keys = vec!["k".into()];
            system.born_host = "shop".into();
            system.trace_context = Some("00-ab".into());
        });
        sent.user_properties.insert("p".into(), "v".repeat(bytes - 3));
        assert_eq!(code(&send(&mut client, vec![sent]).await.status), expected, "{bytes}");
    }
}
