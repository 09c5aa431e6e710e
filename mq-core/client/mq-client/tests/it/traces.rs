//! Tests of traces: their contents, and that nobody waits for them.

use std::sync::atomic::{AtomicBool, Ordering};

use mq_admin::Admin;
use mq_client::{
    ClientOptions, ConsumeAction, ConsumeFrom, Filter, Message, PushConsumer, ReceivedMessage, TRACE_TOPIC,
    TraceRecord, TracedMessageKind, TransactionCheck, Verdict,
};
use mq_test_support::eventually;

use crate::cluster::{Cluster, unique};

/// Waits until a message has `count` traces, and returns them.
async fn traces(cluster: &Cluster, id: &str, count: usize) -> Vec<TraceRecord> {
    let admin = Admin::new(ClientOptions::new(&*cluster.name_servers)).expect("valid");
    eventually("the traces", async || admin.traces(TRACE_TOPIC, id).await.ok().filter(|found| found.len() >= count))
        .await
}

#[tokio::test]
async fn a_message_is_traced_from_its_send_to_the_handler_that_took_it() {
    let cluster = Cluster::start().await;
    let topic = unique("traced");
    let producers = unique("makers");
    let group = unique("g");
    let builder = cluster.producer_builder().group(producers.clone());
    let producer = builder.options(|options| options.trace = Some(TRACE_TOPIC.into())).build().await.expect("valid");
    let message = Message::new(topic.clone(), "hello").tags("paid").keys(["k1", "k2"]);
    let receipt = producer.send(message).await.expect("stored");
    let failed_once = AtomicBool::new(false);
    let consumer = PushConsumer::builder(&cluster.name_servers)
        .group(group.clone())
        .subscribe(&topic, Filter::all())
        .consume_from(ConsumeFrom::First)
        .options(|options| options.trace = Some(TRACE_TOPIC.into()))
        .concurrent(move |_: Vec<ReceivedMessage>| {
            let again = !failed_once.swap(true, Ordering::SeqCst);
            std::future::ready(if again { ConsumeAction::RetryLater } else { ConsumeAction::Ack })
        })
        .start()
        .await
        .expect("valid");
    let found = traces(&cluster, &receipt.message_id, 5).await;
    let mut summary: Vec<String> = found.iter().map(|record| summary(record, &producers, &group)).collect();
    summary.sort();
    let expected = [
        "begun, failed 0 times",
        "begun, failed 1 times",
        "handled: false, 4",
        "handled: true, 0",
        "sent Normal 5 bytes tags paid keys k1 k2: true",
    ];
    assert_eq!(summary, expected);
    let Some(TraceRecord::Sent { message, offset_id, .. }) = found.first() else { panic!("{found:?}") };
    assert_eq!((&*message.topic, offset_id), (&*topic, &receipt.offset_message_id));
    consumer.shut_down().await;

    // A key finds traces too, and each message of a batch has its own.
    assert_eq!(found.len(), 5);
    let batch = vec![Message::new(topic.clone(), "a"), Message::new(topic.clone(), "bc")];
    let receipts = producer.send_batch(batch).await.expect("stored");
    producer.close().await;
    for (receipt, bytes) in receipts.iter().zip([1, 2]) {
        let found = traces(&cluster, &receipt.message_id, 1).await;
        let sent = matches!(&found[0], TraceRecord::Sent { body_bytes, offset_id, .. }
            if *body_bytes == bytes && *offset_id == receipt.offset_message_id);
        assert!(sent, "{found:?}");
    }
}

fn summary(record: &TraceRecord, producers: &str, consumers: &str) -> String {
    let (group, text) = match record {
        TraceRecord::Sent { group, message, body_bytes, success, .. } => {
            let text = |text: &Option<_>| text.as_ref().map_or("-".to_owned(), ToString::to_string);
            let kind = message.kind;
            let tags = text(&message.tags);
            let keys = text(&message.keys);
            assert_eq!(**group, *producers);
            return format!("sent {kind:?} {body_bytes} bytes tags {tags} keys {keys}: {success}");
        }
        TraceRecord::Begun { group, failed_before, .. } => (group, format!("begun, failed {failed_before} times")),
        TraceRecord::Handled { group, success, outcome, .. } => (group, format!("handled: {success}, {outcome}")),
        TraceRecord::Ended { .. } => panic!("{record:?}"),
    };
    assert_eq!(**group, *consumers);
    text
}

#[tokio::test]
async fn verdict_is_traced_with_and_without_a_checkback() {
    let cluster = Cluster::start().await;
    let topic = cluster.topic("ends", &cluster.producer().await).await;
    let producer = cluster
        .producer_builder()
        .group(unique("transactions"))
        .topics([topic.clone()])
        .options(|options| options.trace = Some(TRACE_TOPIC.into()))
        .checker(|_: TransactionCheck| std::future::ready(Verdict::Rollback))
        .build()
        .await
        .expect("valid");
    let ended = producer.send_half(Message::new(topic.clone(), "ended").key("k")).await.expect("stored");
    producer.end(&ended, Verdict::Commit).await.expect("acknowledged");
    let checked = producer.send_half(Message::new(topic.clone(), "checked").key("k")).await.expect("stored");
    for (half, verdict, by_check) in [(ended, Verdict::Commit, false), (checked, Verdict::Rollback, true)] {
        let found = traces(&cluster, &half.message_id, 2).await;
        let is_half = |record: &TraceRecord| match record {
            TraceRecord::Sent { message, .. } => message.kind == TracedMessageKind::Half,
            _ => false,
        };
        let is_end = |record: &TraceRecord| {
            matches!(record, TraceRecord::Ended { verdict: traced, by_check: traced_check, transaction_id, message, .. }
                if *traced == verdict && *traced_check == by_check && *transaction_id == half.transaction_id
                    && message.keys.is_some() == by_check)
        };
        assert!(found.iter().any(is_half) && found.iter().any(is_end), "{found:?}");
    }
}

#[tokio::test]
async fn send_is_not_blocked_when_traces_are_rejected() {
    let cluster = Cluster::start().await;
    // No client can create a topic with this name.
    let builder = cluster.producer_builder().group(unique("makers"));
    let trace = format!("%RETRY%{}", unique("nobody"));
    let producer = builder.options(|options| options.trace = Some(trace.into())).build().await.expect("valid");
    for number in 0..3000 {
        producer.send(Message::new("traceless", format!("{number}"))).await.expect("stored");
    }
    producer.close().await;
}
