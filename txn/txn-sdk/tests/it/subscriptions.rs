//! Several kinds of event on one topic: each handler gets its tags, and a key's order holds across them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use mq_client::{Producer, property};
use mq_embedded::TestBroker;
use mq_test_support::eventually;
use parking_lot::Mutex;
use txn_sdk::{ConsumeError, Consumer, Message, Msg, Subscription};

use crate::at_least_once::{bodies, send};
use crate::producer::LONG;

fn tags(tags: &[&str]) -> Subscription {
    Subscription::tags("ORDERS", tags.iter().copied())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_handler_gets_only_its_tags() -> Result<()> {
    let broker = TestBroker::start().await?;
    // `Aa` and `BB` have the same hash. An unwanted message that reached the consumer would block the later ones.
    send(&broker, &[("PAID", 1), ("SHIPPED", 2), ("", 3), ("BB", 4), ("Aa", 5), ("REFUNDED", 6)]).await;
    let handled = Arc::new(Mutex::new(Vec::new()));
    let log = handled.clone();
    let record = move |handler: &'static str, event: Msg<u32>| {
        log.lock().push((handler, event.body));
        anyhow::Ok(())
    };
    let consumer = Consumer::builder(broker.name_servers())
        .group("points")
        .at_least_once()
        .with_state(Arc::new(record))
        .on(tags(&["PAID", "REFUNDED"]), async |record, event| record("money", event))
        .on(tags(&["Aa"]), async |record, event| record("other", event))
        .in_order();
    Box::pin(consumer.run_until(eventually("three messages", async || handled.lock().len() >= 3))).await?;
    assert_eq!(*handled.lock(), [("money", 1), ("other", 5), ("money", 6)]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_span_keys_whose_events_alternate_between_handlers() -> Result<()> {
    let broker = TestBroker::start().await?;
    let producer = Producer::builder(broker.name_servers()).send_timeout(LONG).build().await?;
    for key in ["a", "b", "c"] {
        for (step, tag) in ["PAID", "REFUNDED", "PAID"].into_iter().enumerate() {
            producer
                .send_by_hash(Message::json("ORDERS", &step).tags(tag).property(property::SHARDING_KEY, key), "")
                .await?;
        }
    }
    let batches = Arc::new(Mutex::new(Vec::new()));
    let handler = async |batches: &Mutex<Vec<Vec<u32>>>, batch: Vec<Msg<u32>>| {
        batches.lock().push(bodies(&batch));
        anyhow::Ok(())
    };
    let consumer = Consumer::builder(broker.name_servers())
        .group("points")
        .at_least_once()
        .in_order()
        .max_batch(3)
        .linger(Duration::MAX)
        .with_state(batches.clone());
    let consumer = consumer.on_batch(tags(&["PAID"]), handler).on_batch(tags(&["REFUNDED"]), handler);
    Box::pin(consumer.run_until(eventually("all messages", async || batches.lock().concat().len() >= 9))).await?;
    assert_eq!(*batches.lock(), [[0; 3], [1; 3], [2; 3]]);
    Ok(())
}

#[tokio::test]
async fn overlapping_or_invalid_subscriptions_are_rejected() {
    for (first, second, overlaps) in [
        (tags(&["A", "B"]), tags(&["B"]), true),
        (tags(&["A"]), "ORDERS".into(), true),
        ("ORDERS".into(), tags(&["A"]), true),
        (tags(&["A"]), tags(&[]), false),
        (tags(&["A"]), tags(&[""]), false),
        (tags(&["A"]), tags(&["*"]), false),
        (tags(&["A"]), tags(&["B||C"]), false),
        (tags(&["A"]), tags(&["B "]), false),
    ] {
        let case = format!("{first:?} and {second:?}");
        let handler = async |_: Msg<u32>| anyhow::Ok(());
        let consumer = Consumer::builder("127.0.0.1:1").group("points").at_least_once();
        match consumer.on(first, handler).on(second, handler).run_until(async {}).await {
            Err(ConsumeError::TwoHandlers(_)) if overlaps => {}
            Err(ConsumeError::InvalidTags { .. }) if !overlaps => {}
            other => panic!("{case}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn second_consumer_of_a_group_with_other_tags_does_not_start() {
    let consumer = |group: &str, tag: &str| {
        let consumer = Consumer::builder("127.0.0.1:1").group(group).at_least_once();
        consumer.on(tags(&[tag]), async |_: Msg<u32>| anyhow::Ok(()))
    };
    let mut first = Box::pin(consumer("split", "PAID").run_until(std::future::pending()));
    assert!(futures_util::poll!(&mut first).is_pending());
    for (group, tag, starts) in [("split", "REFUNDED", false), ("split", "PAID", true), ("split-2", "REFUNDED", true)] {
        let result = Box::pin(consumer(group, tag).run_until(async {})).await;
        assert_eq!(result.is_ok(), starts, "{group}, {tag}: {result:?}");
    }
    drop(first);
    Box::pin(consumer("split", "REFUNDED").run_until(async {})).await.expect("the first consumer has stopped");
}
