//! What a handler publishes is a part of its delivery's transaction: out once if the effect is in, and not at all if not.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use mq_protocol::codes::response;
use mq_test_support::eventually;
use serde::Deserialize;
use txn_sdk::{Consumer, DeliveryResult, Inbox, Message, Msg, Transaction, TxnProducer, Verdict};

use crate::{
    cancellation::dropped_after,
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    fake_broker::{EndBehavior, FakeBroker, SendBehavior},
    inbox::paid,
    producer::{producer, sample},
};

const INSERT_ORDER: &str = "INSERT INTO orders (note) VALUES ('red packet')";

on_all_databases!(
    a_message_is_published_once_with_its_effect,
    a_failed_delivery_publishes_nothing,
    delivery_fails_when_its_half_message_is_rejected,
    checkback_publishes_a_handlers_message_when_its_verdict_is_lost,
    parallel_duplicates_publish_once,
    dropped_deliveries_publish_with_their_effect_or_not_at_all,
    publish_fails_when_the_inbox_has_no_producer,
    a_publishing_consumer_can_be_spawned,
);

#[derive(Deserialize)]
pub(crate) struct OrderPaid {
    order: u64,
}

/// Writes a row and publishes a message about it.
pub(crate) async fn issue<D: TestDatabase>(tx: &mut Transaction<D>, paid: &OrderPaid) -> anyhow::Result<()> {
    D::run(tx, INSERT_ORDER).await?;
    let issued = Message::new("ORDER_PAID", "{}").key(format!("packet-{}", paid.order));
    Ok(tx.publish(issued)?)
}

/// A consumer that publishes.
macro_rules! packets {
    ($txn:expr, $handler:expr) => {
        Consumer::builder("127.0.0.1:1").group("red-packet").inbox(Inbox::for_producer($txn)).on("ORDER_PAID", $handler)
    };
}

async fn set_up<D: TestDatabase>(engine: DatabaseEngine) -> (FakeBroker, ScratchDatabase, TxnProducer<D>) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    (broker, file, txn)
}

async fn a_message_is_published_once_with_its_effect<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    let consumer = packets!(&txn, async |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| {
        issue(tx, &paid.body).await?;
        issue(tx, &paid.body).await
    });
    for delivered in [DeliveryResult::Done, DeliveryResult::Duplicate, DeliveryResult::Duplicate] {
        assert_eq!(consumer.deliver(paid(1)).await, delivered);
        assert_eq!((broker.half_messages().len(), file.orders().await), (2, 2), "{delivered:?}");
    }
    for index in 0..2 {
        assert_eq!(broker.ends(index).await, [Verdict::Commit]);
        assert_eq!(broker.check(index).await, Verdict::Commit, "from the same marker");
    }
    assert_eq!(sample(&txn.counters(), "txn_outcome_total", Some("committed")), 2);
}

async fn a_failed_delivery_publishes_nothing<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    let attempts = Arc::new(AtomicU32::new(0));
    let consumer = packets!(&txn, async move |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| {
        issue(tx, &paid.body).await?;
        match attempts.fetch_add(1, Ordering::Relaxed) {
            0 => Err(anyhow::anyhow!("no gift left")),
            1 => panic!("a bug"),
            _ => Ok(()),
        }
    });
    for failed in 0..2 {
        assert!(matches!(consumer.deliver(paid(1)).await, DeliveryResult::RetryLater(_)));
        assert_eq!(broker.ends(failed).await, [Verdict::Rollback]);
        assert_eq!(broker.settle(failed).await, Verdict::Rollback, "the fence agrees");
        assert_eq!(file.orders().await, 0);
    }
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done);
    assert_eq!(broker.ends(2).await, [Verdict::Commit]);
    assert_eq!((broker.published(), file.orders().await), (vec!["packet-1".to_owned()], 1));
}

async fn delivery_fails_when_its_half_message_is_rejected<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    let consumer = packets!(&txn, async |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| issue(tx, &paid.body).await);
    broker.on_send(SendBehavior::Reject(response::NO_PERMISSION));
    let DeliveryResult::RetryLater(why) = consumer.deliver(paid(1)).await else { panic!("it was taken") };
    assert!(why.contains("the half message was not accepted"), "{why}");
    assert_eq!((broker.half_messages().len(), file.orders().await), (0, 0));
    broker.on_send(SendBehavior::Store);
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done);
    assert_eq!(broker.ends(0).await, [Verdict::Commit]);
    assert_eq!((broker.published().len(), file.orders().await), (1, 1));
}

async fn checkback_publishes_a_handlers_message_when_its_verdict_is_lost<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    let consumer = packets!(&txn, async |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| issue(tx, &paid.body).await);
    broker.on_end(EndBehavior::FAIL);
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done, "the effect is in: that is what counts");
    assert_eq!(broker.ends(0).await, [Verdict::Commit], "the broker rejects this verdict");
    assert_eq!(broker.published(), Vec::<String>::new());
    assert_eq!(broker.check(0).await, Verdict::Commit);
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Duplicate);
    assert_eq!((broker.published().len(), file.orders().await), (1, 1));
}

async fn parallel_duplicates_publish_once<D: TestDatabase>(engine: DatabaseEngine) {
    const ORDERS: u64 = 6;
    let (broker, file, txn) = set_up::<D>(engine).await;
    let consumer = packets!(&txn, async |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| issue(tx, &paid.body).await);
    let deliveries = (0..ORDERS).flat_map(|order| [order; 4]).map(|order| consumer.deliver(paid(order)));
    let delivered = futures_util::future::join_all(deliveries).await;
    let done = delivered.iter().filter(|delivered| **delivered == DeliveryResult::Done).count() as u64;
    assert_eq!((done, file.orders().await as u64), (ORDERS, ORDERS), "{delivered:?}");
    eventually("published", async || broker.published().len() as u64 >= ORDERS).await;
    assert_eq!(broker.half_messages().len() as u64, ORDERS);
    let mut published = broker.published();
    published.sort();
    assert_eq!(published, (0..ORDERS).map(|order| format!("packet-{order}")).collect::<Vec<_>>());
}

async fn dropped_deliveries_publish_with_their_effect_or_not_at_all<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    let consumer = packets!(&txn, async |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| issue(tx, &paid.body).await);
    let (mut order, mut dropped) = (0, [0, 0]);
    // How many polls a delivery takes depends on who wakes whom first: go through all of them, some times over.
    for _ in 0..3 {
        for polls in 0.. {
            let before = broker.half_messages().len();
            let done = dropped_after(polls, async { consumer.deliver(paid(order)).await }).await;
            let again = consumer.deliver(paid(order)).await;
            order += 1;
            assert_eq!(file.orders().await, order as i64, "{polls} polls, then {again:?}");
            let mut published = 0;
            for index in before..broker.half_messages().len() {
                let verdict = broker.settle(index).await;
                published += u32::from(verdict == Verdict::Commit);
                let half = &broker.half_messages()[index];
                assert!(half.ends.iter().all(|end| *end == verdict), "{polls} polls: {half:?}, {verdict:?}");
            }
            assert_eq!(published, 1, "{polls} polls, then {again:?}");
            if done {
                break;
            }
            dropped[usize::from(again == DeliveryResult::Duplicate)] += 1;
        }
    }
    assert!(dropped[0] > 0, "some were dropped before their commit: {dropped:?}");
}

async fn publish_fails_when_the_inbox_has_no_producer<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("red-packet")
        .inbox(Inbox::new(file.open::<D>().await))
        .on("ORDER_PAID", async |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| issue(tx, &paid.body).await);
    consumer.prepare().await.unwrap();
    let DeliveryResult::RetryLater(why) = consumer.deliver(paid(1)).await else { panic!("it was taken") };
    assert!(why.contains("Inbox::for_producer"), "{why}");
    assert_eq!(file.orders().await, 0);
}

async fn a_publishing_consumer_can_be_spawned<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, _file, txn) = set_up::<D>(engine).await;
    let consumer = packets!(&txn, async |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| issue(tx, &paid.body).await);
    let consumer = Arc::new(consumer);
    let delivered = tokio::spawn(async move { consumer.deliver(paid(1)).await }).await.unwrap();
    assert_eq!((delivered, broker.ends(0).await), (DeliveryResult::Done, vec![Verdict::Commit]));
}
