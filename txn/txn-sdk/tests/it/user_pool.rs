//! The SDK as a guest in its user's pool.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use std::time::Duration;

use futures_util::future::join_all;
use mq_test_support::eventually;
use serde_json::Value;
use sqlx::{SqlitePool, sqlite::SqlitePoolOptions};
use txn_sdk::{Consumer, DeliveryResult, Inbox, Msg, TxnProducer, Verdict};

use crate::{
    cancellation::dropped_after,
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, TestPoolOptions, on_all_databases},
    fake_broker::FakeBroker,
    inbox::paid,
    producer::{INSERT_ORDER, LONG, message, pay, producer},
};

const ONE_CONNECTION: TestPoolOptions = TestPoolOptions { connections: 1, on_connect: None };

on_all_databases!(pool_of_one_serves_a_producer_and_two_consumers, checkback_needs_no_connection_of_the_pool);

/// Runs 20 transactions with new order keys, and 20 deliveries for each of two consumers, all at once.
async fn run_load<D: TestDatabase>(broker: &FakeBroker, pool: D) -> (TxnProducer<D>, [Consumer<Inbox<D>>; 2]) {
    broker.offer("predecessors");
    let txn = producer(broker, pool.clone(), LONG).await;
    let consumers = [("one", Inbox::new(pool)), ("two", Inbox::for_producer(&txn))].map(|(group, inbox)| {
        let consumer = Consumer::builder("127.0.0.1:1").group(group).inbox(inbox);
        consumer.on("ORDER_PAID", async |tx, _: Msg<Value>| D::run(tx, INSERT_ORDER).await)
    });
    let payments = join_all((0..20).map(|key| pay(&txn, message().in_commit_order(key.to_string()))));
    let deliveries = join_all(consumers.iter().flat_map(|consumer| (0..20).map(|order| consumer.deliver(paid(order)))));
    let (payments, deliveries) = tokio::join!(payments, deliveries);
    assert!(payments.iter().all(Result::is_ok), "{payments:?}");
    assert_eq!(deliveries, vec![DeliveryResult::Done; 40]);
    assert_eq!(join_all((0..20).map(|index| broker.check(index))).await, [Verdict::Commit; 20]);
    (txn, consumers)
}

async fn pool_of_one_serves_a_producer_and_two_consumers<D: TestDatabase>(engine: DatabaseEngine) {
    let shop = ScratchDatabase::with_orders(engine).await;
    let _service = run_load(&FakeBroker::start().await, shop.open_as::<D>(ONE_CONNECTION).await).await;
    assert_eq!(shop.orders().await, 60);
}

async fn checkback_needs_no_connection_of_the_pool<D: TestDatabase>(engine: DatabaseEngine) {
    let broker = FakeBroker::start().await;
    let shop = ScratchDatabase::with_orders(engine).await;
    let txn = producer(&broker, shop.open_as::<D>(ONE_CONNECTION).await, Duration::ZERO).await;
    pay(&txn, message()).await.unwrap();
    txn.begin_with(message()).await.unwrap().rollback().await;
    broker.half(1).await;
    let mut holder = txn.begin().await.unwrap();
    // It keeps its connection, but not SQLite's write lock.
    D::run(&mut holder, "ROLLBACK").await.unwrap();
    assert_eq!([broker.check(0).await, broker.check(1).await], [Verdict::Commit, Verdict::Rollback]);
}

#[tokio::test]
async fn hooks_of_the_pool_run_for_each_transaction() {
    let broker = FakeBroker::start().await;
    let shop = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let releases = Arc::new(AtomicU32::new(0));
    let counter = releases.clone();
    let options = SqlitePoolOptions::new()
        .max_connections(1)
        .before_acquire(|connection, _| Box::pin(async { Ok(SqlitePool::run(connection, INSERT_ORDER).await.is_ok()) }))
        .after_release(move |_, _| {
            counter.fetch_add(1, Ordering::Relaxed);
            Box::pin(async { Ok(true) })
        });
    let txn = producer(&broker, options.connect(shop.url()).await.unwrap(), LONG).await;
    for _ in 0..3 {
        txn.begin_with(message()).await.unwrap().commit().await.unwrap();
    }
    assert_eq!(shop.orders().await, 3);
    eventually("three releases", async || releases.load(Ordering::Relaxed) == 3).await;
}

crate::databases::on_each_engine!(
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    cancelled_call_leaves_no_transaction_in_the_pool
);

async fn cancelled_call_leaves_no_transaction_in_the_pool(engine: DatabaseEngine) {
    use sea_orm::{ConnectionTrait, DatabaseConnection};
    let broker = FakeBroker::start().await;
    let shop = ScratchDatabase::with_orders(engine).await;
    let pool = shop.open_as::<DatabaseConnection>(ONE_CONNECTION).await;
    let txn = producer(&broker, pool.clone(), LONG).await;
    for polls in 1.. {
        let is_done =
            Box::pin(dropped_after(polls, async { txn.begin().await.unwrap().commit().await.unwrap() })).await;
        pool.execute_unprepared(INSERT_ORDER).await.unwrap();
        assert_eq!(shop.orders().await, i64::try_from(polls).unwrap(), "{engine:?}");
        if is_done {
            break;
        }
    }
}

#[cfg(feature = "slow-tests")]
mod mariadb {
    use sqlx::MySqlPool;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MariaDB"]
    async fn producer_and_consumers_add_at_most_four_connections() {
        const SESSIONS: &str =
            "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE() AND user <> 'root'";
        let shop = ScratchDatabase::with_orders(DatabaseEngine::MariaDb).await;
        Inbox::new(shop.open::<MySqlPool>().await).prepare().await.unwrap();
        let user = shop.as_user_without_create().await;
        let before = shop.count(SESSIONS).await;
        let pool = user.open_as::<MySqlPool>(TestPoolOptions { connections: 5, on_connect: None }).await;
        let broker = FakeBroker::start().await;
        let _service = run_load(&broker, pool.clone()).await;
        let _other_producers = join_all((0..4).map(|_| producer(&broker, pool.clone(), LONG))).await;
        let sessions = shop.count(SESSIONS).await - before;
        assert!((5..=5 + 4).contains(&sessions), "{sessions}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MariaDB"]
    async fn order_key_is_created_while_the_pool_is_exhausted() {
        let broker = FakeBroker::start().await;
        broker.offer("predecessors");
        let shop = ScratchDatabase::with_orders(DatabaseEngine::MariaDb).await;
        let pool = shop.open_as::<MySqlPool>(ONE_CONNECTION).await;
        let txn = producer(&broker, pool.clone(), LONG).await;
        let mut tx = pool.begin().await.unwrap();
        Box::pin(txn.publish_in(&mut tx, message().in_commit_order("new"))).await.unwrap();
        assert_eq!(shop.count("SELECT count(*) FROM checkback_order").await, 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MariaDB"]
    async fn handlers_that_also_use_the_pool_do_not_wait_for_each_other() {
        let shop = ScratchDatabase::with_orders(DatabaseEngine::MariaDb).await;
        let pool = shop.open_as::<MySqlPool>(TestPoolOptions { connections: 2, on_connect: None }).await;
        let consumer = Consumer::builder("127.0.0.1:1").group("points").inbox(Inbox::new(pool.clone()));
        let consumer = consumer.on("ORDER_PAID", async move |_, _: Msg<Value>| Ok(pool.acquire().await.map(drop)?));
        consumer.prepare().await.unwrap();
        assert_eq!(join_all((0..8).map(|order| consumer.deliver(paid(order)))).await, vec![DeliveryResult::Done; 8]);
    }
}
