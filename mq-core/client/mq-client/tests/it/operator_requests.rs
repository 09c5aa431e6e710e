//! Operators' requests to a running consumer, through the broker.

use std::net::SocketAddr;

use mq_client::{ConsumeAction, ConsumeFrom, Filter, Message, PushConsumer, ReceivedMessage};
use mq_protocol::body::{self, ConsumeDirectlyResult, ConsumerOffsetsByClient, DirectResult, ResetOffsetBody};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::message_id::parse_offset_id;
use mq_test_support::{FrameClient, eventually};

use crate::cluster::{Cluster, HandlerLog, body, unique};

/// Sends one request to a broker, as a tool does.
async fn call(broker: SocketAddr, code: i32, fields: &[(&'static str, &str)]) -> Command {
    let mut command = Command::request(code);
    for (name, value) in fields {
        command.ext.push(*name, *value);
    }
    FrameClient::connect(broker).await.call(command).await
}

#[tokio::test]
async fn running_consumer_serves_operator_requests() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = unique("controlled");
    let group = unique("g");
    let receipt = producer.send(Message::new(topic.clone(), "one")).await.expect("stored");
    producer.send_to_queue(Message::new(topic.clone(), "two"), &receipt.queue).await.expect("stored");
    let (broker, _) = parse_offset_id(&receipt.offset_message_id).expect("our broker's");
    let seen = HandlerLog::default();
    let noted = seen.clone();
    let consumer = PushConsumer::builder(&cluster.name_servers)
        .group(group.clone())
        .subscribe(&topic, Filter::all())
        .consume_from(ConsumeFrom::First)
        .concurrent(move |batch: Vec<ReceivedMessage>| {
            batch.iter().for_each(|message| noted.add(body(message)));
            std::future::ready(ConsumeAction::Ack)
        })
        .start()
        .await
        .expect("valid");
    seen.reach(2).await;
    let client = consumer.client().id().to_owned();

    let positions = eventually("both are settled", async || {
        let fields = [("topic", &*topic), ("group", &group)];
        let response = call(broker, request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS, &fields).await;
        let positions: ConsumerOffsetsByClient = body::from_json("positions", &response.body).expect("readable");
        positions.consumer_table.get(&client).filter(|queues| queues.values().any(|offset| *offset == 2)).cloned()
    })
    .await;
    assert!(positions.keys().all(|queue| queue.0.topic == topic));

    let fields = [("consumerGroup", &*group), ("clientId", &client), ("jstackEnable", "false")];
    let info = call(broker, request::GET_CONSUMER_RUNNING_INFO, &fields).await;
    let info = String::from_utf8(info.body.to_vec()).expect("text");
    let queue = format!("{{\"brokerName\":\"{}\",\"queueId\":", receipt.queue.broker_name);
    assert!(info.starts_with("{\"mqPopTable\":{},\"mqTable\":{{\"brokerName\":") && info.contains(&queue), "{info}");

    let status: &str = &info[info.find("\"statusTable\":").expect("a status table")..];
    let of_topic = &status[status.find(&*topic).expect("its topic")..];
    for stat in ["pullRT", "pullTPS", "consumeRT", "consumeOKTPS", "consumeFailedTPS", "consumeFailedMsgs"] {
        assert!(of_topic.contains(stat), "{stat}: {status}");
    }

    let fields = [
        ("consumerGroup", &*group),
        ("clientId", &client),
        ("msgId", &receipt.offset_message_id),
        ("brokerName", &receipt.queue.broker_name),
    ];
    let consumed = call(broker, request::CONSUME_MESSAGE_DIRECTLY, &fields).await;
    let consumed: ConsumeDirectlyResult = body::from_json("result", &consumed.body).expect("readable");
    assert_eq!((consumed.consume_result, consumed.order), (DirectResult::Success, false));
    assert_eq!(seen.all(), ["one", "two", "one"]);

    let queue_id = receipt.queue.queue_id.to_string();
    let fields = [("topic", &*topic), ("group", &group), ("timestamp", "0"), ("queueId", &queue_id), ("offset", "-1")];
    let reset = call(broker, request::INVOKE_BROKER_TO_RESET_OFFSET, &fields).await;
    let reset: ResetOffsetBody = body::from_json("offsets", &reset.body).expect("readable");
    assert_eq!(reset.offset_table.values().collect::<Vec<_>>(), [&0]);
    seen.reach(5).await;
    assert_eq!(seen.all()[3..], ["one", "two"]);
    consumer.shut_down().await;
}

#[tokio::test]
async fn orderly_consumer_lets_an_operator_skip_the_newest_message() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let (topic, group) = (unique("skipped"), unique("g"));
    let receipt = producer.send(Message::new(topic.clone(), "bad")).await.expect("stored");
    let (broker, _) = parse_offset_id(&receipt.offset_message_id).expect("our broker's");
    let consumer = PushConsumer::builder(&cluster.name_servers)
        .group(group.clone())
        .subscribe(&topic, Filter::all())
        .consume_from(ConsumeFrom::First)
        .orderly(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::RetryLater))
        .start()
        .await
        .expect("valid");
    eventually("the queue is stuck", async || consumer.stuck_keys().len() == 1).await;
    let queue_id = receipt.queue.queue_id.to_string();
    let fields = [("topic", &*topic), ("group", &group), ("timestamp", "0"), ("queueId", &queue_id), ("offset", "1")];
    call(broker, request::INVOKE_BROKER_TO_RESET_OFFSET, &fields).await;
    eventually("the message is skipped", async || consumer.stuck_keys().is_empty()).await;
    consumer.shut_down().await;
}

#[tokio::test]
async fn start_fails_when_the_broker_rejects_the_filter() {
    let cluster = Cluster::start().await;
    let topic = cluster.topic("conditions", &cluster.producer().await).await;
    for (topic, filter, expected) in [
        (&topic, Filter::sql("a >"), Some("CHECK_CLIENT_CONFIG")),
        (&topic, Filter::tags("a || b"), None),
        // The topic does not exist yet, so no broker can check the filter.
        (&unique("missing"), Filter::sql("a >"), None),
    ] {
        let consumer = PushConsumer::builder(&cluster.name_servers)
            .group(unique("g"))
            .subscribe(topic, filter)
            .concurrent(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack))
            .start()
            .await;
        let rejected = consumer.err().map(|error| error.to_string());
        assert_eq!(rejected.is_some(), expected.is_some(), "{rejected:?}");
        assert!(rejected.unwrap_or_default().contains(expected.unwrap_or_default()));
    }
}
