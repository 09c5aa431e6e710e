//! Tests of what operators see of gRPC clients and do for them, through the admin client of `mq admin` and the console.

use std::time::Duration;

use mq_admin::explain::Explanation;
use mq_admin::{Admin, GroupConsumers, QueueProgress};
use mq_grpc_api::v2::{self, ClientType, Code, MessageType, TransactionResolution};
use mq_protocol::ids::QueueOffset;
use mq_test_support::{equal, eventually, matching};

use crate::consumer::{Consumer, GROUP, TOPIC, summary};
use crate::fixture::{Cluster, Telemetry, code, consumer_settings, producer_settings, resource};
use crate::send::{message, send_one};

/// An id in the form of the official clients, which is longer than that of a remoting client.
const ID: &str = "0156F7E71C361B21BC024CCDBE00000000";
const KEY: &str = "order-7";

fn push_settings() -> v2::Settings {
    consumer_settings(ClientType::PushConsumer, GROUP, TOPIC)
}

/// Returns a push consumer that is a member of its group, with its telemetry stream.
async fn start_consumer(cluster: &Cluster, is_orderly: bool) -> (Consumer, Telemetry) {
    let mut consumer =
        cluster.set_up_consumer(|group| group.consume_message_orderly = is_orderly).await.with_auto_renew();
    let stream = consumer.client.start(push_settings()).await;
    consumer.assert_nothing_to_receive().await;
    (consumer, stream)
}

async fn send_order(cluster: &Cluster, message_type: MessageType) -> v2::SendResultEntry {
    let order = message(TOPIC, ID, |system| {
        system.keys = vec![KEY.into()];
        system.set_message_type(message_type);
    });
    send_one(&mut cluster.client("producer").await, order).await
}

/// Waits until a group's progress and the list of groups both have this lag, and so many messages in flight.
async fn wait_for_lag(admin: &Admin, lag: u64, in_flight: u64) {
    let masters = admin.masters().await.unwrap();
    eventually("the group has its lag", async || {
        let queues = admin.progress(GROUP, None).await.unwrap().queues;
        let sum = |count: fn(&QueueProgress) -> u64| queues.iter().map(count).sum::<u64>();
        let groups = admin.group_summaries(&masters).await.unwrap();
        let listed = groups.iter().find(|group| group.name == GROUP).unwrap();
        let seen = [(sum(QueueProgress::lag), sum(|queue| queue.in_flight)), (listed.lag, listed.in_flight)];
        equal(seen, [(lag, in_flight); 2])
    })
    .await;
}

/// Waits until a step of the key's timeline has this text.
async fn wait_for_step(admin: &Admin, key: &str, text: &str) -> Explanation {
    eventually(text, async || {
        let explanation = admin.explain(key, None).await.unwrap();
        matching(explanation, |explanation| explanation.timeline.iter().any(|step| step.what.contains(text)))
    })
    .await
}

#[tokio::test]
async fn client_is_listed_with_its_protocol_and_a_version_for_which_apache_has_no_number() {
    let cluster = Cluster::start().await;
    let agent = v2::Ua { language: v2::Language::NodeJs.into(), version: "1.0.8".into(), ..v2::Ua::default() };
    let of_node = |settings: v2::Settings| v2::Settings { user_agent: Some(agent.clone()), ..settings };
    let _consumer = cluster.client("consumer").await.start(of_node(push_settings())).await;
    let _producer = cluster.client("producer").await.start(of_node(producer_settings(&[TOPIC]))).await;

    let admin = cluster.admin();
    let master = admin.masters().await.unwrap().remove(0);
    let consumer = admin.consumers(GROUP).await.unwrap().remove(0).1.connection_set.remove(0);
    let producer = admin.all_producers(&master).await.unwrap().data[TOPIC][0].clone();
    for seen in
        [(&consumer.language, consumer.protocol_and_version()), (&producer.language, producer.protocol_and_version())]
    {
        assert_eq!(seen, (&"NODE_JS".to_owned(), ("grpc", "1.0.8".to_owned())));
    }
    assert!(admin.running_info(&master, GROUP, "consumer").await.unwrap().is_of_grpc_client());
}

#[tokio::test]
async fn request_to_a_consumer_without_a_stream_fails_with_that_reason() {
    let cluster = Cluster::start().await;
    let heartbeat = v2::HeartbeatRequest { group: resource(GROUP), client_type: ClientType::PushConsumer.into() };
    cluster.client("c").await.heartbeat(heartbeat).await.unwrap();
    let admin = cluster.admin();
    let master = admin.members(GROUP).await.unwrap().remove("c").unwrap();
    let error = admin.running_info(&master, GROUP, "c").await.unwrap_err().to_string();
    assert!(error.contains("it has no telemetry stream"), "{error}");
}

#[tokio::test]
async fn received_message_counts_as_lag_until_it_is_acknowledged() {
    for is_orderly in [false, true] {
        let cluster = Cluster::start().await;
        let (mut consumer, _stream) = start_consumer(&cluster, is_orderly).await;
        let admin = cluster.admin();
        cluster.produce(&["a", "b", "c"]).await;
        consumer.request.batch_size = 2;
        let received = consumer.receive().await;
        wait_for_lag(&admin, 3, 2).await;
        let metrics = cluster.node.broker().unwrap().metrics();
        let is_lag = |row: &str| row.starts_with("rocketmq_consumer_lag_messages{") && row.ends_with("} 3");
        assert!(metrics.lines().any(is_lag), "orderly: {is_orderly}: {metrics}");
        assert_eq!(consumer.ack(&received[0].handle).await, Code::Ok);
        wait_for_lag(&admin, 2, 1).await;
    }
}

#[tokio::test]
async fn retried_message_counts_as_lag() {
    let cluster = Cluster::start().await;
    let (mut consumer, _stream) = start_consumer(&cluster, false).await;
    cluster.produce(&["a"]).await;
    let first = consumer.receive().await.remove(0);
    consumer.fail(&first).await;
    let second = consumer.receive().await;
    assert_eq!(summary(&second), "a#2");
    wait_for_lag(&cluster.admin(), 1, 1).await;
    assert_eq!(consumer.ack(&second[0].handle).await, Code::Ok);
    wait_for_lag(&cluster.admin(), 0, 0).await;
}

#[tokio::test]
async fn resent_dead_letter_reaches_its_group() {
    for is_orderly in [false, true] {
        let cluster = Cluster::start().await;
        let (mut consumer, _stream) = start_consumer(&cluster, is_orderly).await;
        send_order(&cluster, MessageType::Normal).await;
        let failed = consumer.receive().await.remove(0);
        assert_eq!(consumer.forward(&failed.handle).await, Code::Ok);

        let admin = cluster.admin();
        let resent = eventually("the resend succeeds", async || admin.resend(GROUP, KEY).await).await;
        let again = consumer.receive().await;
        assert_eq!(summary(&again), format!("{ID}#1"));
        assert_eq!(again[0].message.topic, resource(TOPIC));
        assert_eq!((resent, admin.open_dead_letters(GROUP).await.unwrap()), (1, 0));
    }
}

#[tokio::test]
async fn handled_message_is_redelivered_to_a_simple_consumer() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    let _stream = consumer.client.start(consumer_settings(ClientType::SimpleConsumer, GROUP, TOPIC)).await;
    consumer.assert_nothing_to_receive().await;
    send_order(&cluster, MessageType::Normal).await;
    let handled = consumer.receive().await.remove(0);
    assert_eq!(consumer.ack(&handled.handle).await, Code::Ok);

    let admin = cluster.admin();
    let stored = async || admin.messages_by_key(TOPIC, KEY, false).await.ok()?.pop();
    let stored = eventually("the message is found", stored).await;
    assert!(GroupConsumers::fetch(&admin, GROUP).await.unwrap().only_pop(&stored));
    admin.redeliver(GROUP, &stored).await.unwrap();
    assert_eq!(summary(&consumer.receive().await), format!("{ID}#1"));
}

#[tokio::test]
async fn failing_message_blocks_a_receive_that_asks_for_order_until_it_is_skipped() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|group| group.retry_max_times = 0).await;
    consumer.asks_for_order = true;
    consumer.request.batch_size = 1;
    consumer.request.filter_expression =
        Some(v2::FilterExpression { r#type: v2::FilterType::Tag.into(), expression: "paid".into() });
    consumer.assert_nothing_to_receive().await;
    for (body, tag) in [("first", "paid"), ("filtered", "created"), ("stuck", "paid"), ("next", "paid")] {
        cluster.produce_with(body, 0, &[("TAGS", tag)]).await;
    }
    let first = consumer.receive().await.remove(0);
    assert_eq!(consumer.ack(&first.handle).await, Code::Ok);
    // This counts as an attempt, like a crash of the consumer.
    let stuck = consumer.receive().await.remove(0);
    consumer.fail(&stuck).await;
    assert_eq!(summary(&consumer.receive().await), "stuck#2");

    let admin = cluster.admin();
    let queue = admin.progress(GROUP, Some(TOPIC)).await.unwrap().queues.remove(0).queue;
    let skip = admin.plan_skip(GROUP, queue, QueueOffset(stuck.system.queue_offset().cast_unsigned())).await.unwrap();
    admin.skip_message(GROUP, &skip.queue, skip.from.unwrap()).await.unwrap();
    assert_eq!(summary(&consumer.receive().await), "next#1");
}

#[tokio::test]
async fn failed_message_is_delivered_after_its_group_changes_its_order() {
    for (becomes_orderly, fails_before) in [(true, true), (true, false), (false, true), (false, false)] {
        let cluster = Cluster::start().await;
        let mut consumer = cluster.set_up_consumer(|group| group.consume_message_orderly = !becomes_orderly).await;
        cluster.produce(&["a"]).await;
        let first = consumer.receive().await.remove(0);
        if fails_before {
            consumer.fail(&first).await;
        }
        cluster.create_group(GROUP, |group| group.consume_message_orderly = becomes_orderly).await;
        if !fails_before {
            consumer.fail(&first).await;
        }
        let again = consumer.receive().await;
        // An unordered pop does not know the attempts of orderly ones.
        assert_eq!(summary(&again), if becomes_orderly { "a#2" } else { "a#1" }, "fails before: {fails_before}");
        assert_eq!(consumer.ack(&again[0].handle).await, Code::Ok);
        consumer.assert_nothing_to_receive().await;
    }
}

#[tokio::test]
async fn resent_dead_letter_is_retried_by_a_consumer_that_asks_for_order() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    consumer.asks_for_order = true;
    send_order(&cluster, MessageType::Normal).await;
    let failed = consumer.receive().await.remove(0);
    assert_eq!(consumer.forward(&failed.handle).await, Code::Ok);
    let admin = cluster.admin();
    eventually("the resend succeeds", async || admin.resend(GROUP, KEY).await).await;
    let resent = consumer.receive().await.remove(0);

    consumer.fail(&resent).await;
    let again = consumer.receive().await;
    assert_eq!(summary(&again), format!("{ID}#2"));
    assert_eq!(admin.stuck_pops(GROUP).await.unwrap().len(), 1);
    assert_eq!(consumer.ack(&again[0].handle).await, Code::Ok);
    wait_for_lag(&admin, 0, 0).await;
}

#[tokio::test]
async fn returned_orderly_message_is_listed_as_stuck_until_it_is_skipped() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    consumer.asks_for_order = true;
    consumer.request.batch_size = 1;
    consumer.request.filter_expression =
        Some(v2::FilterExpression { r#type: v2::FilterType::Tag.into(), expression: "paid".into() });
    consumer.assert_nothing_to_receive().await;
    for (body, tag) in [("filtered", "other"), ("bad", "paid"), ("good", "paid")] {
        cluster.produce_with(body, 0, &[("TAGS", tag)]).await;
    }
    let admin = cluster.admin();
    for expected in [vec![], vec![(1, 1)], vec![(1, 2)]] {
        let received = consumer.receive().await.remove(0);
        let stuck = admin.stuck_pops(GROUP).await.unwrap();
        assert_eq!(stuck.iter().map(|it| (it.offset.0, it.attempts)).collect::<Vec<_>>(), expected);
        consumer.change(&received.handle, Duration::ZERO, true).await.unwrap();
    }
    let stuck = admin.stuck_pops(GROUP).await.unwrap().remove(0);
    let skip = admin.plan_skip(GROUP, stuck.queue, stuck.offset).await.unwrap();
    admin.skip_message(GROUP, &skip.queue, skip.from.unwrap()).await.unwrap();
    assert_eq!(summary(&consumer.receive().await), "good#1");
    assert!(admin.stuck_pops(GROUP).await.unwrap().is_empty());
}

#[tokio::test]
async fn explain_follows_a_transaction_to_its_acknowledgement_by_key_and_by_id() {
    let cluster = Cluster::start().await;
    let (mut consumer, _stream) = start_consumer(&cluster, false).await;
    let admin = cluster.admin();
    let receipt = send_order(&cluster, MessageType::Transaction).await;
    wait_for_step(&admin, KEY, "by producer group orders").await;
    let commit = v2::EndTransactionRequest {
        topic: resource(TOPIC),
        message_id: receipt.message_id,
        transaction_id: receipt.transaction_id,
        resolution: TransactionResolution::Commit.into(),
        ..v2::EndTransactionRequest::default()
    };
    let committed = cluster.client("producer").await.end_transaction(commit).await.unwrap().into_inner();
    assert_eq!(code(&committed.status), Code::Ok);
    let received = consumer.receive().await.remove(0);
    wait_for_step(&admin, KEY, "popped by packers").await;
    assert_eq!(consumer.ack(&received.handle).await, Code::Ok);
    for key in [KEY, ID] {
        let explanation = wait_for_step(&admin, key, "the position of packers is past it").await;
        assert!(explanation.timeline.iter().any(|step| step.what == "committed"), "{explanation:?}");
        assert!(explanation.missing.is_empty(), "{explanation:?}");
    }
}

#[tokio::test]
async fn explain_does_not_take_a_returned_message_for_a_resend() {
    let cluster = Cluster::start().await;
    let (mut consumer, _stream) = start_consumer(&cluster, false).await;
    send_order(&cluster, MessageType::Normal).await;
    consumer.receive().await;
    consumer.client.notify_client_termination(v2::NotifyClientTerminationRequest::default()).await.unwrap();
    wait_for_step(&cluster.admin(), KEY, "a consumer returned it without trying it").await;
}
