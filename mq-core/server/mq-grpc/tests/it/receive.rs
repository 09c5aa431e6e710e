//! Tests of ReceiveMessage: what a consumer gets, and what happens when it does not wait for it.

use std::collections::HashMap;
use std::io::Write;

use bytes::Bytes;
use mq_client::{Message, Producer};
use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::receive_message_response::Content;
use mq_grpc_api::v2::{self, ClientType, Code, Encoding, FilterType};
use mq_protocol::body::{ConsumerData, HeartbeatData, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::compression::deflate_zlib;
use mq_protocol::properties::name;
use mq_protocol::sys_flag::COMPRESSED;
use mq_test_support::{FrameClient, TIMEOUT, equal, eventually};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

use crate::consumer::{GROUP, HOUR, TOPIC, summary};
use crate::fixture::{Cluster, consumer_settings, resource};

type Change = fn(&mut v2::ReceiveMessageRequest);

fn filter(kind: FilterType, expression: &str) -> Option<v2::FilterExpression> {
    Some(v2::FilterExpression { r#type: kind.into(), expression: expression.into() })
}

#[tokio::test]
async fn message_of_a_remoting_producer_arrives_with_its_fields() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    let producer = Producer::builder(cluster.name_server.as_str()).send_timeout(TIMEOUT).build().await.unwrap();
    let sent = Message::new(TOPIC, "a").tags("paid").keys(["k1", "k2"]).property("color", "red");
    producer.send(sent).await.unwrap();
    let received = consumer.receive().await.remove(0);
    assert_eq!(received.message.topic, resource(TOPIC));
    assert_eq!(received.message.user_properties, HashMap::from([("color".to_owned(), "red".to_owned())]));
    let system = received.system;
    assert_eq!((system.tag(), system.keys.join(" ")), ("paid", "k1 k2".to_owned()));
    assert_eq!((system.queue_offset, system.delivery_attempt), (Some(0), Some(1)));
    assert_eq!(system.invisible_duration, Some(to_proto_duration(HOUR)));
    assert_eq!(received.handle.split(' ').count(), 9);
}

#[tokio::test]
async fn body_arrives_inflated_whatever_its_compression() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(b"lz4").unwrap();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(b"gzip").unwrap();
    let bodies: [(i32, Bytes); 5] = [
        (0x000, deflate_zlib(b"old")),
        (0x300, deflate_zlib(b"zlib")),
        (0x100, lz4.finish().unwrap().into()),
        (0x200, compress_to_vec(&b"zstd"[..], CompressionLevel::Uncompressed).into()),
        (0x000, gzip.finish().unwrap().into()),
    ];
    for (codec, body) in bodies {
        cluster.produce_with(body, COMPRESSED | codec, &[]).await;
    }
    let received = consumer.receive().await;
    assert_eq!(summary(&received), "old#1 zlib#1 lz4#1 zstd#1 gzip#1");
    assert!(received.iter().all(|one| one.system.body_encoding() == Encoding::Identity));
}

#[tokio::test]
async fn body_that_cannot_be_inflated_becomes_a_dead_letter_and_frees_its_queue() {
    for is_orderly in [false, true] {
        let cluster = Cluster::start_with(|config| config.max_message_bytes = 1024).await;
        let mut consumer = cluster.set_up_consumer(|group| group.consume_message_orderly = is_orderly).await;
        consumer.request.batch_size = 1;
        cluster.produce_with("damaged", COMPRESSED, &[]).await;
        cluster.produce_with(deflate_zlib(&[0; 1025]), COMPRESSED, &[]).await;
        cluster.produce(&["good"]).await;
        assert_eq!(summary(&consumer.receive().await), "good#1");
        let permit = cluster.node.try_acquire().unwrap();
        let service = permit.service();
        let connection = service.connect(([127, 0, 0, 1], 1).into());
        let dead_letters = format!("%DLQ%{GROUP}");
        let count = async || service.max_offset(&connection, &dead_letters, Default::default()).await.unwrap().0;
        eventually("two dead letters", async || equal(count().await, 2)).await;
    }
}

#[tokio::test]
async fn filter_selects_exact_tags_or_sql_although_property_filters_are_off() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 1, "NORMAL").await;
    // "Aa" and "BB" have the same hash.
    for (tag, number) in [("Aa", "1"), ("BB", "2"), ("c", "3")] {
        cluster.produce_with(tag, 0, &[(name::TAGS, tag), ("n", number)]).await;
    }
    cluster.produce(&["none"]).await;
    for (group, filter, expected) in [
        ("unset", None, "Aa#1 BB#1 c#1 none#1"),
        ("all", filter(FilterType::Tag, "*"), "Aa#1 BB#1 c#1 none#1"),
        ("tags", filter(FilterType::Tag, "BB || c"), "BB#1 c#1"),
        ("sql", filter(FilterType::Sql, "n <> 2"), "Aa#1 c#1"),
    ] {
        cluster.create_group(group, |_| {}).await;
        let mut consumer = cluster.consumer(group, group, TOPIC).await;
        consumer.request.filter_expression = filter;
        assert_eq!(summary(&consumer.receive().await), expected, "{group}");
    }
}

/// The official Python client 5.1.2 does not wait for the response to its settings before it receives.
#[tokio::test]
async fn first_receive_creates_its_group_without_settings() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 1, "MIXED").await;
    cluster.produce(&["a"]).await;
    assert_eq!(summary(&cluster.consumer("c", "new", TOPIC).await.receive().await), "a#1");
}

#[tokio::test]
async fn wrong_request_gets_the_code_of_its_cause() {
    let cluster = Cluster::start_with(|config| config.live.auto_create_group = false).await;
    let consumer = cluster.set_up_consumer(|_| {}).await;
    let cases: [(Change, Code); 10] = [
        (|request| request.message_queue = None, Code::IllegalTopic),
        (|request| request.message_queue.as_mut().unwrap().topic = resource("missing"), Code::TopicNotFound),
        (|request| request.group = resource("a b"), Code::IllegalConsumerGroup),
        (|request| request.group = resource("missing"), Code::ConsumerGroupNotFound),
        (
            |request| request.filter_expression = filter(FilterType::Tag, &"t".repeat(16_385)),
            Code::IllegalFilterExpression,
        ),
        (|request| request.filter_expression = filter(FilterType::Sql, "n >"), Code::IllegalFilterExpression),
        (|request| request.invisible_duration = None, Code::IllegalInvisibleTime),
        (|request| request.invisible_duration = Some(to_proto_duration(13 * HOUR)), Code::IllegalInvisibleTime),
        (|request| request.long_polling_timeout.as_mut().unwrap().seconds = -1, Code::IllegalPollingTime),
        (|request| request.attempt_id = Some("x".repeat(129)), Code::BadRequest),
    ];
    for (change, expected) in cases {
        let mut consumer = consumer.clone();
        change(&mut consumer.request);
        assert_eq!(consumer.try_receive().await.err(), Some(expected), "{:?}", consumer.request);
    }
}

#[tokio::test]
async fn priority_topic_is_read_from_its_highest_queue_down() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 4, "PRIORITY").await;
    cluster.create_group(GROUP, |_| {}).await;
    for priority in ["1", "9", "0", "3", "2"] {
        cluster.produce_with(priority, 0, &[(name::PRIORITY, priority)]).await;
    }
    let mut consumer = cluster.consumer("c", GROUP, TOPIC).await;
    consumer.request.batch_size = 3;
    assert_eq!(summary(&consumer.receive().await), "9#1 3#1 2#1");
    assert_eq!(summary(&consumer.receive().await), "1#1 0#1");
}

#[tokio::test]
async fn receive_stops_at_its_byte_limit_but_has_at_least_one_message() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    for _ in 0..2 {
        cluster.produce_with(vec![b'x'; 300 << 10], 0, &[]).await;
    }
    assert_eq!([consumer.receive().await.len(), consumer.receive().await.len()], [1, 1]);
}

#[tokio::test]
async fn waiting_receive_gets_a_new_message_of_any_queue() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    consumer.request.message_queue.as_mut().unwrap().id = 7;
    consumer.request.long_polling_timeout = Some(to_proto_duration(HOUR));
    let produce = async {
        eventually("the receive waits", async || equal(cluster.waiting_receives().await, 1)).await;
        cluster.produce(&["a"]).await;
    };
    let (received, ()) = tokio::join!(consumer.receive(), produce);
    assert_eq!(summary(&received), "a#1");
}

#[tokio::test]
async fn cancelled_receive_no_longer_waits() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    let mut impatient = consumer.clone();
    impatient.request.long_polling_timeout = Some(to_proto_duration(HOUR));
    tokio::select! {
        _ = impatient.receive() => panic!("there is no message"),
        () = eventually("the receive waits", async || equal(cluster.waiting_receives().await, 1)) => {}
    }
    eventually("the receive has left", async || equal(cluster.waiting_receives().await, 0)).await;
    cluster.produce(&["a"]).await;
    assert_eq!(summary(&consumer.receive().await), "a#1");
}

#[tokio::test]
async fn stream_that_breaks_off_returns_its_messages_without_an_attempt() {
    // Together these bodies exceed the client's flow-control window, so the stream cannot end unread.
    let body = deflate_zlib(&vec![0; 256 << 10]);
    for is_orderly in [false, true] {
        let cluster = Cluster::start().await;
        let consumer = cluster.set_up_consumer(|group| group.consume_message_orderly = is_orderly).await;
        let mut consumer = consumer.with_auto_renew();
        for _ in 0..32 {
            cluster.produce_with(body.clone(), COMPRESSED, &[]).await;
        }
        let mut stream = consumer.client.receive_message(consumer.request.clone()).await.unwrap().into_inner();
        stream.message().await.unwrap().expect("the status follows the pop");
        drop(stream);
        consumer.request.batch_size = 1;
        assert_eq!(consumer.receive().await[0].system.delivery_attempt, Some(1), "orderly: {is_orderly}");
    }
}

#[tokio::test]
async fn orderly_queue_waits_for_its_acknowledgement_unless_the_attempt_is_repeated() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|group| group.consume_message_orderly = true).await;
    cluster.produce(&["a", "b"]).await;
    consumer.request.batch_size = 1;
    consumer.request.attempt_id = Some("first".into());
    assert_eq!(summary(&consumer.receive().await), "a#1");
    let again = consumer.receive().await;
    assert_eq!(summary(&again), "a#1");
    consumer.request.attempt_id = Some("second".into());
    consumer.assert_nothing_to_receive().await;
    assert_eq!(consumer.ack(&again[0].handle).await, Code::Ok);
    assert_eq!(summary(&consumer.receive().await), "b#1");
}

#[tokio::test]
async fn group_with_pull_and_grpc_members_gets_a_warning() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client("c").await;
    let mut warning = async || {
        let request = v2::HeartbeatRequest { group: resource(GROUP), client_type: ClientType::PushConsumer.into() };
        let status = client.heartbeat(request).await.unwrap().into_inner().status.unwrap();
        assert_eq!(status.code(), Code::Ok);
        let for_operators = cluster.admin().runtime_at(&cluster.address).await.unwrap().remove("mixedGroupWarning");
        assert_eq!(for_operators.as_deref().unwrap_or("OK"), status.message);
        for_operators
    };
    assert_eq!(warning().await, None);
    let member = ConsumerData { group_name: GROUP.into(), ..ConsumerData::default() };
    let data = HeartbeatData { client_id: "pull".into(), consumer_data_set: vec![member], ..HeartbeatData::default() };
    let mut puller = FrameClient::connect(cluster.address.parse().unwrap()).await;
    puller.call(Command::request(request::HEART_BEAT).with_body(to_json(&data))).await;
    assert!(warning().await.unwrap().contains(GROUP));
}

#[tokio::test]
async fn receive_that_names_no_wait_leaves_half_of_the_request_timeout() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    let mut settings = consumer_settings(ClientType::SimpleConsumer, GROUP, TOPIC);
    settings.request_timeout = Some(to_proto_duration(2 * HOUR));
    let _stream = consumer.client.start(settings).await;
    consumer.request.long_polling_timeout = None;
    let mut request = tonic::Request::new(consumer.request);
    request.set_timeout(HOUR);
    let mut responses = consumer.client.receive_message(request).await.unwrap().into_inner();
    let first = tokio::select! {
    first = responses.message() => first.unwrap().unwrap().content,
    () = eventually("a wait", async || cluster.waiting_receives().await > 0) => panic!("the receive waits"),
    };
    assert!(matches!(first, Some(Content::Status(status)) if status.code() == Code::MessageNotFound));
}
