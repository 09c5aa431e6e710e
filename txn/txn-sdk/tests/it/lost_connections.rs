//! Connections that fall silent, or stay with a server that has become read-only. No wait for them is endless.
//! The cases that all languages share are in `txn/clients/conformance`.

use std::sync::Arc;
use std::time::Duration;

use mq_client::{Message, Producer};
use mq_embedded::TestBroker;
use mq_protocol::codes::response;
use mq_test_support::{TIMEOUT, eventually};
use mq_testkit::database_proxy::{ConnectionCutPoint, CuttingProxy};
use serde_json::Value;
use tokio::{sync::Notify, time::timeout};
use txn_sdk::{CommitError, Consumer, DeliveryResult, Inbox, MarkerOptions, MarkerStore, Msg, Transaction, Verdict};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_database_servers},
    fake_broker::{FakeBroker, SendBehavior},
    inbox::paid,
    producer::{INSERT_ORDER, LONG, message, outbox_producer, pay, producer},
};

on_database_servers!(
    consumer_is_not_ready_until_it_has_replaced_silent_connections,
    handler_that_exceeds_its_timeout_fails_without_its_effect,
    server_releases_the_locks_of_a_handler_that_has_vanished,
    statement_that_waits_for_a_lock_is_not_cut_off,
    silent_commit_ends_in_doubt,
    cleanup_continues_after_a_silent_statement,
    relay_continues_after_a_silent_statement,
);

/// Longer than the timeout of BEGIN, and shorter than that of other statements.
const SLOW: Duration = Duration::from_secs(12);

/// Returns a database, a proxy before it, and the database through that proxy.
async fn proxied(engine: DatabaseEngine) -> (ScratchDatabase, CuttingProxy, ScratchDatabase) {
    let direct = ScratchDatabase::with_orders(engine).await;
    let proxy = CuttingProxy::start(direct.url()).unwrap();
    let through_proxy = ScratchDatabase::at(engine, proxy.url.clone()).await;
    (direct, proxy, through_proxy)
}

async fn broker_with_a_message() -> TestBroker {
    let broker = TestBroker::start().await.unwrap();
    let producer = Producer::builder(broker.name_servers()).group("orders").send_timeout(LONG).build().await.unwrap();
    producer.send(Message::new("ORDER_PAID", "{}")).await.unwrap();
    broker
}

async fn consumer_is_not_ready_until_it_has_replaced_silent_connections<D: TestDatabase>(engine: DatabaseEngine) {
    let (direct, proxy, database) = proxied(engine).await;
    let broker = broker_with_a_message().await;
    let state = Arc::new((std::sync::Once::new(), proxy));
    let inbox = Inbox::new(database.open::<D>().await).handler_timeout(Duration::from_secs(20));
    let consumer = Consumer::builder(broker.name_servers()).group("points").inbox(inbox);
    let consumer =
        consumer.max_retries(0).with_state(state).on("ORDER_PAID", async |(first_call, proxy), tx, _: Msg<Value>| {
            first_call.call_once(|| proxy.silence_open_connections());
            D::run(tx, INSERT_ORDER).await
        });
    let counters = consumer.counters();
    let recovery = async {
        eventually("the consumer is not ready", async || !counters.is_database_available()).await;
        eventually("the effect", async || direct.orders().await == 1).await;
        eventually("the consumer is ready", async || counters.is_database_available()).await;
    };
    Box::pin(consumer.run_until(recovery)).await.unwrap();
}

async fn handler_that_exceeds_its_timeout_fails_without_its_effect<D: TestDatabase>(engine: DatabaseEngine) {
    let database = ScratchDatabase::with_orders(engine).await;
    let inbox = Inbox::new(database.open::<D>().await).handler_timeout(Duration::from_millis(100));
    let consumer = Consumer::builder("127.0.0.1:1").group("points").inbox(inbox);
    let consumer = consumer.on("ORDER_PAID", async |tx: &mut Transaction<D>, _: Msg<Value>| {
        D::run(tx, INSERT_ORDER).await?;
        std::future::pending().await
    });
    consumer.prepare().await.unwrap();
    let result = consumer.deliver(paid(1)).await;
    assert!(matches!(&result, DeliveryResult::RetryLater(why) if why.contains("handler_timeout")), "{result:?}");
    assert_eq!(database.orders().await, 0);
}

/// The proxy hides from the server that the first consumer has closed its connection, which holds the inbox row.
async fn server_releases_the_locks_of_a_handler_that_has_vanished<D: TestDatabase>(engine: DatabaseEngine) {
    let (direct, proxy, database) = proxied(engine).await;
    let consumer = |inbox| Consumer::builder("127.0.0.1:1").group("points").inbox(inbox);
    let has_row = Arc::new(Notify::new());
    let inbox = Inbox::new(database.open::<D>().await).handler_timeout(Duration::from_secs(5));
    let vanishing = consumer(inbox).with_state(has_row.clone()).on("ORDER_PAID", async |has_row, _, _: Msg<Value>| {
        has_row.notify_one();
        std::future::pending().await
    });
    vanishing.prepare().await.unwrap();
    let vanish = async {
        has_row.notified().await;
        proxy.silence_open_connections();
    };
    tokio::select! {
        result = Box::pin(vanishing.deliver(paid(1))) => panic!("{result:?}"),
        () = vanish => {}
    }
    let successor = consumer(Inbox::new(direct.open::<D>().await));
    let successor = successor.on("ORDER_PAID", async |tx, _: Msg<Value>| D::run(tx, INSERT_ORDER).await);
    eventually("the row is unlocked", async || successor.deliver(paid(1)).await == DeliveryResult::Done).await;
}

async fn statement_that_waits_for_a_lock_is_not_cut_off<D: TestDatabase>(engine: DatabaseEngine) {
    let database = ScratchDatabase::with_orders(engine).await;
    let broker = FakeBroker::start().await;
    broker.offer("predecessors");
    let txn = producer(&broker, database.open::<D>().await, LONG).await;
    pay(&txn, message().in_commit_order("k")).await.unwrap();
    let lock = database.lock("SELECT * FROM checkback_order FOR UPDATE").await;
    let mut payment = Box::pin(pay(&txn, message().in_commit_order("k")));
    timeout(SLOW, &mut payment).await.unwrap_err();
    lock.rollback().await.unwrap();
    payment.await.unwrap();
}

async fn silent_commit_ends_in_doubt<D: TestDatabase>(engine: DatabaseEngine) {
    let (_direct, proxy, database) = proxied(engine).await;
    let broker = FakeBroker::start().await;
    let txn = producer(&broker, database.open::<D>().await, LONG).await;
    let tx = txn.begin_with(message()).await.unwrap();
    proxy.arm(ConnectionCutPoint::HangAt("COMMIT"));
    let result = timeout(TIMEOUT, tx.commit()).await.unwrap();
    assert!(matches!(result, Err(CommitError::InDoubt(_))), "{result:?}");
    assert_eq!(broker.check(0).await, Verdict::Unknown, "the server has not noticed, and the marker is locked");
    pay(&txn, message()).await.unwrap();
}

async fn cleanup_continues_after_a_silent_statement<D: TestDatabase>(engine: DatabaseEngine) {
    let (_direct, proxy, database) = proxied(engine).await;
    let markers = MarkerStore::open(database.open::<D>().await, "orders", MarkerOptions::default()).await.unwrap();
    proxy.arm(ConnectionCutPoint::HangAt("SELECT tx_id AS age"));
    timeout(TIMEOUT, markers.clean(mq_client::now())).await.unwrap().unwrap_err();
    markers.clean(mq_client::now()).await.unwrap();
}

async fn relay_continues_after_a_silent_statement<D: TestDatabase>(engine: DatabaseEngine) {
    let (_direct, proxy, database) = proxied(engine).await;
    let broker = FakeBroker::start().await;
    let txn = outbox_producer(&broker, database.open::<D>().await).await;
    broker.on_send(SendBehavior::Reject(response::SERVICE_NOT_AVAILABLE));
    pay(&txn, message().key("silent-order")).await.unwrap();
    // The relay sends the key only with the marker, and has locked the message's row by then.
    proxy.arm(ConnectionCutPoint::HangAt("silent-order"));
    broker.on_send(SendBehavior::Store);
    eventually("the message is relayed", async || broker.published().len() == 1).await;
    assert!(!proxy.is_armed());
}

#[cfg(feature = "slow-tests")]
mod postgres {
    use sqlx::PgPool;

    use super::*;
    use crate::databases::TestPoolOptions;

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn first_read_only_error_discards_all_connections() {
        let database = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
        let broker = FakeBroker::start().await;
        let pool = database.open_as::<PgPool>(TestPoolOptions { connections: 4, on_connect: None }).await;
        let txn = producer(&broker, pool.clone(), LONG).await;
        for commits in [true, false] {
            for mut tx in futures_util::future::try_join_all((0..4).map(|_| txn.begin())).await.unwrap() {
                PgPool::run(&mut tx, "SET default_transaction_read_only = on").await.unwrap();
                tx.commit().await.unwrap();
            }
            eventually("all connections are back", async || pool.num_idle() == pool.size() as usize).await;
            if commits {
                txn.begin_with(message()).await.unwrap().commit().await.unwrap_err();
            } else {
                let mut tx = txn.begin().await.unwrap();
                PgPool::run(&mut tx, INSERT_ORDER).await.unwrap_err();
                tx.rollback().await;
            }
            pay(&txn, message()).await.unwrap();
        }
    }

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn one_silent_connection_replaces_all_idle_ones_of_the_pool() {
        let (_direct, proxy, database) = proxied(DatabaseEngine::Postgres).await;
        let broker = FakeBroker::start().await;
        let pool = database.open::<PgPool>().await;
        let txn = producer(&broker, pool.clone(), LONG).await;
        for tx in futures_util::future::try_join_all((0..6).map(|_| txn.begin())).await.unwrap() {
            tx.commit().await.unwrap();
        }
        eventually("all connections are back", async || pool.num_idle() == pool.size() as usize).await;
        proxy.silence_open_connections();
        pay(&txn, message()).await.unwrap();
    }
}
