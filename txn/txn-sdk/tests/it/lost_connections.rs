//! Connections that fall silent, or stay with a server that has become read-only. Slow work is not mistaken for either.
//! The cases that all languages share are in the tests of `txn-relay`.

use std::sync::Arc;
use std::time::Duration;

use mq_client::{Message, Producer};
use mq_embedded::TestBroker;
use mq_protocol::codes::response;
use mq_test_support::{TIMEOUT, eventually};
use mq_testkit::database_proxy::{ConnectionCutPoint, CuttingProxy};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use txn_sdk::{CommitError, Consumer, Inbox, MarkerOptions, MarkerStore, Msg, Transaction, Verdict};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_database_servers},
    fake_broker::{FakeBroker, SendBehavior},
    producer::{INSERT_ORDER, LONG, message, outbox_producer, pay, producer, sample},
};

on_database_servers!(
    consumer_is_not_ready_until_it_has_replaced_silent_connections,
    slow_handler_is_not_cut_off,
    statement_that_waits_for_a_lock_is_not_cut_off,
    silent_commit_ends_in_doubt_and_releases_its_locks,
    silence_after_the_users_own_commit_loses_no_message,
    cleanup_continues_after_a_silent_statement,
    relay_continues_after_a_silent_statement,
);

/// A silent connection is given up after 10 s.
const SLOW: Duration = Duration::from_secs(17);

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
    let consumer =
        Consumer::builder(broker.name_servers()).group("points").inbox(Inbox::new(database.open::<D>().await));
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

async fn slow_handler_is_not_cut_off<D: TestDatabase>(engine: DatabaseEngine) {
    let database = ScratchDatabase::with_orders(engine).await;
    let broker = broker_with_a_message().await;
    let consumer =
        Consumer::builder(broker.name_servers()).group("points").inbox(Inbox::new(database.open::<D>().await));
    let consumer = consumer.on("ORDER_PAID", async |tx: &mut Transaction<D>, _: Msg<Value>| {
        sleep(SLOW).await;
        D::run(tx, INSERT_ORDER).await
    });
    let counters = consumer.counters();
    let handled = eventually("the effect", async || {
        assert_eq!(sample(&counters.samples(), "consumer_failed_total", None), 0);
        database.orders().await == 1
    });
    Box::pin(consumer.run_until(handled)).await.unwrap();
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

async fn silent_commit_ends_in_doubt_and_releases_its_locks<D: TestDatabase>(engine: DatabaseEngine) {
    let (_direct, proxy, database) = proxied(engine).await;
    let broker = FakeBroker::start().await;
    let txn = producer(&broker, database.open::<D>().await, Duration::ZERO).await;
    let tx = txn.begin_with(message()).await.unwrap();
    proxy.arm(ConnectionCutPoint::HangAt("COMMIT"));
    let result = timeout(TIMEOUT, tx.commit()).await.unwrap();
    assert!(matches!(result, Err(CommitError::InDoubt(_))), "{result:?}");
    // The tombstone needs the marker's lock.
    assert_eq!(broker.settle(0).await, Verdict::Rollback);
    pay(&txn, message()).await.unwrap();
}

async fn silence_after_the_users_own_commit_loses_no_message<D: TestDatabase>(engine: DatabaseEngine) {
    let (_direct, proxy, database) = proxied(engine).await;
    let broker = FakeBroker::start().await;
    let txn = producer(&broker, database.open::<D>().await, Duration::ZERO).await;
    let mut tx = txn.begin_with(message()).await.unwrap();
    D::run(&mut tx, "COMMIT").await.unwrap();
    proxy.silence_open_connections();
    let result = timeout(TIMEOUT, tx.commit()).await.unwrap();
    assert!(matches!(result, Err(CommitError::InDoubt(_))), "{result:?}");
    assert_eq!(broker.settle(0).await, Verdict::Commit);
}

async fn cleanup_continues_after_a_silent_statement<D: TestDatabase>(engine: DatabaseEngine) {
    let (_direct, proxy, database) = proxied(engine).await;
    let markers = MarkerStore::open(database.open::<D>().await, "orders", MarkerOptions::default()).await.unwrap();
    proxy.arm(ConnectionCutPoint::HangAt("SELECT tx_id AS age FROM checkback_marker"));
    timeout(TIMEOUT, markers.clean(mq_client::now())).await.unwrap().unwrap_err();
    markers.clean(mq_client::now()).await.unwrap();
}

async fn relay_continues_after_a_silent_statement<D: TestDatabase>(engine: DatabaseEngine) {
    let (_direct, proxy, database) = proxied(engine).await;
    let broker = FakeBroker::start().await;
    let txn = outbox_producer(&broker, database.open::<D>().await).await;
    broker.on_send(SendBehavior::Reject(response::SERVICE_NOT_AVAILABLE));
    pay(&txn, message()).await.unwrap();
    // The relay has locked the message's row by then.
    let insert =
        if engine == DatabaseEngine::Postgres { "CALL checkback_mark" } else { "INSERT INTO checkback_marker" };
    proxy.arm(ConnectionCutPoint::HangAt(insert));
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
        for sdk_writes_first in [true, false] {
            for mut tx in futures_util::future::try_join_all((0..4).map(|_| txn.begin())).await.unwrap() {
                PgPool::run(&mut tx, "SET default_transaction_read_only = on").await.unwrap();
                tx.commit().await.unwrap();
            }
            eventually("all connections are back", async || pool.num_idle() == pool.size() as usize).await;
            if sdk_writes_first {
                txn.begin_with(message()).await.unwrap_err();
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
