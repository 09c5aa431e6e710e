//! The consumer without an inbox, and the linger time of batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{future::ready, time::Duration};

use anyhow::{Result, ensure};
use mq_client::Producer;
use mq_embedded::TestBroker;
use mq_test_support::{equal, eventually};
use parking_lot::Mutex;
use txn_sdk::DeliveryResult::{Done, Postponed, RetryLater};
use txn_sdk::{Consumer, Message, Msg, ReceivedMessage, Subscription};

use crate::producer::{LONG, sample};

/// Sends messages with these tags and bodies to one queue of the topic ORDERS.
pub(crate) async fn send(broker: &TestBroker, events: &[(&'static str, u32)]) {
    let producer = Producer::builder(broker.name_servers()).send_timeout(LONG).build().await.unwrap();
    for (tag, body) in events {
        producer.send_by_hash(Message::json("ORDERS", body).tags(*tag), "").await.unwrap();
    }
}

pub(crate) fn bodies(batch: &[Msg<u32>]) -> Vec<u32> {
    batch.iter().map(|event| event.body).collect()
}

#[tokio::test]
async fn bad_message_fails_alone_unless_its_error_is_an_outage() {
    for (case, body, is_outage, expected) in [
        ("an error", "500", false, ["done", "retry", "done"]),
        ("an error in an outage", "500", true, ["postponed"; 3]),
        ("a panic in an outage", "666", true, ["done", "retry", "done"]),
        ("no JSON in an outage", "?", true, ["done", "retry", "done"]),
    ] {
        let consumer = Consumer::builder("no broker").at_least_once().postpone_if(move || ready(is_outage));
        let consumer = consumer.on_batch("ORDERS", async |batch: Vec<Msg<u32>>| {
            assert!(!bodies(&batch).contains(&666), "a bug");
            ensure!(!bodies(&batch).contains(&500), "the partner failed");
            Ok(())
        });
        let messages = ["1", body, "2"].map(|body| ReceivedMessage::undelivered(Message::new("ORDERS", body)));
        let results = consumer.deliver_batch(messages.into()).await.into_iter().map(|result| match result {
            Done => "done",
            RetryLater(_) => "retry",
            Postponed(_) => "postponed",
            other => panic!("{case}: {other:?}"),
        });
        assert_eq!(results.collect::<Vec<_>>(), expected, "{case}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_message_is_retried_with_its_idempotency_key() -> Result<()> {
    let broker = TestBroker::start().await?;
    send(&broker, &[("PAID", 1)]).await;
    let (sender, mut keys) = tokio::sync::mpsc::unbounded_channel();
    let consumer = Consumer::builder(broker.name_servers()).group("texts").at_least_once();
    let consumer = consumer.on(Subscription::tags("ORDERS", ["PAID"]), async move |paid: Msg<u32>| {
        sender.send(paid.idempotency_key())?;
        ensure!(paid.message.reconsume_times > 0, "the partner failed");
        Ok(())
    });
    let counters = consumer.counters();
    // This also shows that a running consumer is `Send`.
    let running = tokio::spawn(consumer.run_until(std::future::pending()));
    eventually("the retry", async || sample(&counters.samples(), "consumer_handled_total", None) > 0).await;
    assert_eq!(keys.try_recv()?, keys.try_recv()?);
    running.abort();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outage_repeats_no_earlier_message_of_the_key() -> Result<()> {
    let broker = TestBroker::start().await?;
    send(&broker, &[("PAID", 1), ("SHIPPED", 2), ("PAID", 3)]).await;
    let handled = Arc::new(Mutex::new(Vec::new()));
    let is_up = Arc::new(AtomicBool::new(false));
    let consumer = Consumer::builder(broker.name_servers())
        .group("texts")
        .at_least_once()
        .with_state(handled.clone())
        .on_batch(Subscription::tags("ORDERS", ["PAID"]), async |handled, batch: Vec<Msg<u32>>| {
            handled.lock().extend(bodies(&batch));
            Ok(())
        })
        .on(Subscription::tags("ORDERS", ["SHIPPED"]), async move |handled, shipped: Msg<u32>| {
            ensure!(is_up.swap(true, Ordering::Relaxed), "the partner is down");
            handled.lock().push(shipped.body);
            Ok(())
        })
        .postpone_if(|| ready(true))
        .max_retries(0)
        .in_order();
    Box::pin(consumer.run_until(eventually("the last message", async || handled.lock().contains(&3)))).await?;
    assert_eq!(*handled.lock(), [1, 2, 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_arrive_within_the_linger_time_share_a_batch() -> Result<()> {
    for (linger, messages) in [(Duration::MAX, 3), (Duration::from_millis(20), 1)] {
        let broker = Arc::new(TestBroker::start().await?);
        send(&broker, &[("START", 0)]).await;
        let batches = Arc::new(Mutex::new(Vec::new()));
        let consumer = Consumer::builder(broker.name_servers())
            .group("texts")
            .at_least_once()
            .with_state(broker.clone())
            .on(Subscription::tags("ORDERS", ["START"]), async move |broker, _: Msg<u32>| {
                // The consumer is running, so these messages arrive one by one.
                for _ in 0..messages {
                    send(broker, &[("PAID", 1)]).await;
                }
                Ok(())
            })
            .with_state(batches.clone())
            .on_batch(Subscription::tags("ORDERS", ["PAID"]), async |batches, batch: Vec<Msg<u32>>| {
                batches.lock().push(batch.len());
                Ok(())
            });
        let has_all = async {
            eventually("all messages", async || equal(batches.lock().iter().sum::<usize>(), messages)).await;
        };
        Box::pin(consumer.max_batch(3).linger(linger).run_until(has_all)).await?;
        assert_eq!(*batches.lock(), [messages], "{linger:?}");
    }
    Ok(())
}

#[test]
fn messages_that_reuse_an_id_have_different_idempotency_keys() {
    let first = || Message::new("ORDERS", "1");
    let keys = [first(), Message::new("OTHER", "1"), Message::new("ORDERS", "2"), first().tags("A"), first().key("A")]
        .map(|message| {
            let message = ReceivedMessage { message_id: "0A".into(), ..ReceivedMessage::undelivered(message) };
            Msg { body: (), message }.idempotency_key()
        });
    assert_eq!(std::collections::BTreeSet::from(keys).len(), 5);
}
