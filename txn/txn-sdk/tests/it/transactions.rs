//! What a `Transaction` publishes and when it waits: for half messages before its commit, and for verdicts after it.

use std::time::Duration;

use futures_util::FutureExt;
use mq_test_support::{TIMEOUT, equal, eventually};
use sqlx::SqlitePool;
use txn_sdk::{CommitError, Message, TRANSACTION_ID_PROPERTY, Transaction, TxnError, TxnProducer, Verdict};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, TestPoolOptions, on_all_databases},
    fake_broker::{EndBehavior, FakeBroker, SendBehavior},
    producer::{INSERT_ORDER, LONG, message, pay, producer, producer_within, sample, start_silence},
};

const KEYS: [&str; 3] = ["order-1", "order-2", "order-3"];

on_all_databases!(
    each_publish_gets_its_own_marker,
    a_rollback_cancels_every_publish,
    one_rejected_message_cancels_the_others,
    nothing_commits_when_the_address_leads_to_another_database,
    a_transaction_without_messages_needs_no_broker,
    a_silent_broker_holds_locks_only_until_the_send_timeout,
    other_writers_go_on_while_begin_with_waits_for_a_silent_broker,
);

/// For claims that do not depend on the database.
async fn on_sqlite(broker: &FakeBroker) -> (ScratchDatabase, TxnProducer<SqlitePool>) {
    let file = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let txn = producer(broker, file.open::<SqlitePool>().await, LONG).await;
    (file, txn)
}

/// Begins with the first of [`KEYS`], and publishes the others after a statement.
async fn three_messages<D: TestDatabase>(txn: &TxnProducer<D>) -> Transaction<D> {
    let [first, others @ ..] = KEYS.map(|key| Message::new("ORDER_PAID", "{}").key(key));
    let mut tx = txn.begin_with(first).await.unwrap();
    D::run(&mut tx, INSERT_ORDER).await.unwrap();
    for message in others {
        tx.publish(message).unwrap();
    }
    tx
}

#[tokio::test]
async fn a_message_carries_a_generated_id() {
    let broker = FakeBroker::start().await;
    let (file, txn) = on_sqlite(&broker).await;
    file.run("INSERT INTO orders (id) VALUES (41)").await;
    let mut tx = txn.begin().await.unwrap();
    let insert = sqlx::query_scalar("INSERT INTO orders (note) VALUES ('paid') RETURNING id");
    let id: i64 = insert.fetch_one(&mut *tx).await.unwrap();
    tx.publish(Message::new("ORDER_PAID", "{}").key(format!("order-{id}"))).unwrap();
    tx.commit().await.unwrap();
    eventually("it is published", async || equal(broker.published(), ["order-42"])).await;
    assert_eq!(file.count("SELECT max(id) FROM orders").await, 42);
}

async fn each_publish_gets_its_own_marker<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    let receipts = three_messages(&txn).await.commit().await.unwrap();
    let halves = broker.half_messages();
    assert_eq!((receipts.len(), halves.len(), file.orders().await), (3, 3, 1));
    for (key, receipt) in KEYS.into_iter().zip(receipts) {
        let index = halves.iter().position(|half| half.property("KEYS") == Some(key)).unwrap();
        assert_eq!(halves[index].property(TRANSACTION_ID_PROPERTY), Some(&*receipt.transaction_id.to_string()));
        assert_eq!(broker.ends(index).await, [Verdict::Commit], "{key}");
        assert_eq!(broker.check(index).await, Verdict::Commit, "{key}");
    }
    assert_eq!(file.count("SELECT count(*) FROM checkback_marker").await, 3);
}

#[tokio::test]
async fn a_publish_over_the_limit_is_rejected() {
    const MAX_PUBLICATIONS: usize = 1000;
    let broker = FakeBroker::start().await;
    let (_file, txn) = on_sqlite(&broker).await;
    let mut tx = txn.begin().await.unwrap();
    for _ in 0..MAX_PUBLICATIONS {
        tx.publish(message()).unwrap();
    }
    assert_eq!(tx.commit().await.unwrap().len(), MAX_PUBLICATIONS);
    eventually("all are published", async || equal(broker.published().len(), MAX_PUBLICATIONS)).await;
    assert_eq!(broker.half_messages().len(), MAX_PUBLICATIONS);

    let mut tx = txn.begin().await.unwrap();
    let rejected = (0..=MAX_PUBLICATIONS).try_for_each(|_| tx.publish(message()));
    assert!(matches!(rejected, Err(TxnError::TooManyPublications)), "{rejected:?}");
}

async fn nothing_commits_when_the_address_leads_to_another_database<D: TestDatabase>(engine: DatabaseEngine) {
    let broker = FakeBroker::start().await;
    let file = ScratchDatabase::with_orders(engine).await;
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    pay(&txn, message()).await.unwrap();
    file.run("DELETE FROM orders").await;
    file.run("UPDATE checkback_database SET id = (SELECT tx_id FROM checkback_marker)").await;

    let error = pay(&txn, message()).await.unwrap_err();
    assert!(matches!(error, CommitError::RolledBack(_)), "{error}");
    assert!(error.to_string().contains("another database"), "{error}");
    assert_eq!(file.orders().await, 0);
}

async fn a_rollback_cancels_every_publish<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    three_messages(&txn).await.rollback().await;
    for index in 0..3 {
        assert_eq!(broker.ends(index).await, [Verdict::Rollback]);
    }
    assert_eq!(file.orders().await, 0);
}

async fn one_rejected_message_cancels_the_others<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    broker.on_send(SendBehavior::RejectKey("order-2"));
    let committed = three_messages(&txn).await.commit().await;
    assert!(matches!(committed, Err(CommitError::RolledBack(TxnError::HalfRejected(_)))), "{committed:?}");
    for index in 0..2 {
        assert_eq!(broker.ends(index).await, [Verdict::Rollback]);
    }
    assert_eq!(file.orders().await, 0);
}

async fn a_transaction_without_messages_needs_no_broker<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    // The second transaction may get the connection of the first.
    for orders in 1..=2 {
        let mut tx = txn.begin().await.unwrap();
        D::run(&mut tx, INSERT_ORDER).await.unwrap();
        assert_eq!(tx.commit().await.unwrap(), []);
        assert_eq!(file.orders().await, orders);
    }
    txn.shutdown().await;
    assert_eq!((broker.half_messages().len(), file.count("SELECT count(*) FROM checkback_marker").await), (0, 0));
}

async fn a_silent_broker_holds_locks_only_until_the_send_timeout<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    file.run(INSERT_ORDER).await;
    let txn = producer_within(Duration::from_secs(1), &broker, file.open::<D>().await, LONG).await;
    txn.registered().await.unwrap();
    broker.on_send(SendBehavior::StoreSilently);
    let mut tx = txn.begin().await.unwrap();
    D::run(&mut tx, "UPDATE orders SET note = 'refunded'").await.unwrap();
    tx.publish(message()).unwrap();
    let other_writer = file.run("UPDATE orders SET note = 'shipped' WHERE note = 'paid'");
    let (committed, ()) = tokio::join!(tx.commit(), other_writer);
    // The commit and the send have the same timeout, so either may notice it first.
    let is_timeout =
        matches!(committed, Err(CommitError::RolledBack(TxnError::HalfTimeout(_) | TxnError::HalfUnknown(_))));
    assert!(is_timeout, "{committed:?}");
    assert_eq!(file.count("SELECT count(*) FROM orders WHERE note = 'shipped'").await, 1);
}

/// The pool has one connection, so the other writer can commit only if the waiting transaction has not begun.
async fn other_writers_go_on_while_begin_with_waits_for_a_silent_broker<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let database = file.open_as::<D>(TestPoolOptions { connections: 1, on_connect: None }).await;
    let txn = producer(&broker, database, LONG).await;
    start_silence(&broker, &txn).await;
    broker.on_send(SendBehavior::StoreAndHold(mq_protocol::codes::response::FLUSH_DISK_TIMEOUT));
    let other_writer = async {
        broker.half(1).await;
        let mut tx = txn.begin().await.unwrap();
        D::run(&mut tx, INSERT_ORDER).await.unwrap();
        tx.commit().await.unwrap();
        broker.on_send(SendBehavior::Store);
    };
    let (begun, ()) = tokio::join!(txn.begin_with(message()), other_writer);
    assert!(matches!(begun, Err(TxnError::HalfUnknown(_))), "{begun:?}");
    assert_eq!(file.orders().await, 1);
}

#[tokio::test]
async fn a_commit_does_not_wait_for_its_verdict() {
    let broker = FakeBroker::start().await;
    let (file, txn) = on_sqlite(&broker).await;
    broker.on_end(EndBehavior::Hold);
    pay(&txn, message()).await.unwrap();
    assert_eq!(sample(&txn.counters(), "txn_end_lost_total", None), 0, "it has waited for the send timeout");
    assert_eq!((file.orders().await, broker.published().len()), (1, 0));
    broker.on_end(EndBehavior::Record);
    assert_eq!(broker.ends(0).await, [Verdict::Commit]);
}

#[tokio::test]
async fn a_commit_waits_for_its_verdict_when_too_many_are_pending() {
    const MAX_PENDING_VERDICTS: usize = 1024;
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await);
    let txn = producer_within(TIMEOUT, &broker, file.open::<SqlitePool>().await, LONG).await;
    broker.on_end(EndBehavior::Hold);
    for _ in 0..MAX_PENDING_VERDICTS {
        pay(&txn, message()).await.unwrap();
    }
    assert_eq!(sample(&txn.counters(), "txn_end_lost_total", None), 0, "a commit has waited for the send timeout");
    let paying = async {
        pay(&txn, Message::new("ORDER_PAID", "{}").key("over-limit")).await.unwrap();
        broker.published()
    };
    let releasing = async {
        eventually("all verdicts arrive", async || equal(broker.held_ends(), MAX_PENDING_VERDICTS + 1)).await;
        broker.on_end(EndBehavior::Record);
    };
    let (published_at_return, ()) = tokio::join!(paying, releasing);
    assert!(published_at_return.iter().any(|key| key == "over-limit"));
}

#[tokio::test]
async fn shutdown_sends_pending_verdicts() {
    let broker = FakeBroker::start().await;
    let (_file, txn) = on_sqlite(&broker).await;
    broker.on_end(EndBehavior::Hold);
    for _ in 0..3 {
        pay(&txn, message()).await.unwrap();
    }
    // On this runtime's one thread, the broker goes on only once the shutdown waits.
    broker.on_end(EndBehavior::Record);
    txn.shutdown().await;
    assert_eq!((broker.published().len(), sample(&txn.counters(), "txn_end_lost_total", None)), (3, 0));
}

#[tokio::test]
async fn shutdown_sends_the_verdict_of_a_commit_that_has_just_begun() {
    // A shutdown waits less than a second for the broker, which a starved machine may exceed. Then the test tries again.
    eventually("a shutdown has sent the verdict", async || {
        let broker = FakeBroker::start().await;
        let (_file, txn) = on_sqlite(&broker).await;
        let mut tx = txn.begin().await.unwrap();
        // On this runtime's one thread, neither the half message nor the commit runs before the shutdown waits.
        tx.publish(message()).unwrap();
        assert!(tx.commit().now_or_never().is_none());
        txn.shutdown().await;
        equal(broker.published(), ["order-1"])
    })
    .await;
}

#[tokio::test]
async fn commit_fails_after_a_swallowed_error_of_publish() {
    let broker = FakeBroker::start().await;
    let file = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let txn = producer(&broker, file.open::<SqlitePool>().await, LONG).await;
    let mut tx = txn.begin_with(message()).await.unwrap();
    SqlitePool::run(&mut tx, INSERT_ORDER).await.unwrap();
    tx.publish(Message::new("UNKNOWN", "{}")).unwrap_err();
    let error = tx.commit().await.unwrap_err();
    assert!(matches!(error, CommitError::RolledBack(TxnError::PublishFailed(_))), "{error:?}");
    assert_eq!((broker.ends(0).await, file.orders().await), (vec![Verdict::Rollback], 0));
}
