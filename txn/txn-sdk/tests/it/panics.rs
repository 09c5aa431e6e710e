//! A panic in a background task fails its handle, and the process lives on.
//!
//! The logger causes the panics. It is set for one thread, so each test has a runtime with one thread.

use std::fmt::{Debug, Display};
use std::future::{pending, ready};
use std::time::Duration;

use anyhow::Result;
use mq_admin::Admin;
use mq_client::{ClientOptions, ConsumeAction, ConsumeFrom, Filter, Producer, PushConsumer, PushConsumerBuilder};
use mq_embedded::{Cluster, ClusterOptions, TestBroker};
use mq_test_support::{TIMEOUT, eventually, matching};
use sqlx::SqlitePool;
use tokio::time::timeout;
use tracing::{Dispatch, Event, field::Field, subscriber::DefaultGuard};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::{Layer, Registry};
use txn_sdk::{
    Consumer, Inbox, Message, Msg, ReceivedMessage, RelayDatabaseOptions, Transaction, TxnProducer, TxnRelay,
};

use crate::at_least_once::send;
use crate::databases::{DatabaseEngine, ScratchDatabase};
use crate::fake_broker::FakeBroker;
use crate::producer::{LONG, outbox_producer};

/// After 120 s, the broker would remove a silent client by itself.
const BEFORE_EXPIRY: Duration = Duration::from_secs(100);

struct PanickingLayer(&'static str);

impl Layer<Registry> for PanickingLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, Registry>) {
        event.record(&mut |_: &Field, value: &dyn Debug| assert!(!format!("{value:?}").starts_with(self.0), "a bug"));
    }
}

/// Panics the task that logs a message with this beginning.
fn panic_at(message: &'static str) -> (DefaultGuard, Dispatch) {
    // With only one subscriber, tracing lets the thread of another test disable a log line for all threads.
    let second = Dispatch::new(Registry::default());
    (tracing::subscriber::set_default(Registry::default().with(PanickingLayer(message))), second)
}

#[track_caller]
fn assert_panicked<T>(task: &str, result: Result<T, impl Display>) {
    let Err(error) = result else { panic!("{task} has not failed the call") };
    assert!(error.to_string().contains(&format!("{task} panicked")), "{error}");
}

#[tokio::test]
async fn failed_client_rejects_sends() -> Result<()> {
    let mut cluster = Cluster::start(ClusterOptions::fast()).await?;
    let producer = Producer::builder(cluster.name_servers()).send_timeout(LONG).build().await?;
    producer.send(Message::json("ORDERS", &1)).await?;
    let _logger = panic_at("connection lost");
    cluster.restart().await?;
    eventually("an error that names the task", async || {
        let error = producer.send(Message::json("ORDERS", &2)).await.err().map(|error| error.to_string());
        matching(error.unwrap_or_default(), |error| error.contains("a connection's reader panicked"))
    })
    .await;
    cluster.stop().await
}

async fn stuck_push_consumer(broker: &TestBroker) -> PushConsumerBuilder {
    send(broker, &[("PAID", 1)]).await;
    PushConsumer::builder(broker.name_servers())
        .group("texts")
        .subscribe("ORDERS", Filter::all())
        .consume_from(ConsumeFrom::First)
        .orderly(|_: Vec<ReceivedMessage>| ready(ConsumeAction::RetryLater))
}

#[tokio::test]
async fn failed_push_consumer_ends_its_run() -> Result<()> {
    let broker = TestBroker::start().await?;
    let _logger = panic_at("a key is stuck");
    let running = Box::pin(stuck_push_consumer(&broker).await.run_until(pending()));
    assert_panicked("a key's delivery task", timeout(TIMEOUT, running).await?);
    Ok(())
}

#[tokio::test]
async fn failed_push_consumer_leaves_its_group_while_its_handle_lives() -> Result<()> {
    let broker = TestBroker::start().await?;
    let _logger = panic_at("a key is stuck");
    let consumer = stuck_push_consumer(&broker).await.start().await?;
    let admin = Admin::new(ClientOptions::new(broker.name_servers()))?;
    let left = eventually("no member", async || admin.members("texts").await.is_ok_and(|members| members.is_empty()));
    timeout(BEFORE_EXPIRY, left).await?;
    assert!(consumer.queues().is_empty());
    Ok(())
}

#[tokio::test]
async fn failed_consumer_ends_its_run() -> Result<()> {
    let broker = TestBroker::start().await?;
    send(&broker, &[("PAID", 1)]).await;
    let _logger = panic_at("the broker schedules");
    let consumer = Consumer::builder(broker.name_servers()).group("texts").at_least_once();
    let consumer = consumer.on("ORDERS", async move |_: Msg<u32>| Ok(()));
    let counters = consumer.counters();
    assert_panicked("the rebalance task", timeout(TIMEOUT, Box::pin(consumer.run_until(pending()))).await?);
    assert!(!counters.is_database_available());
    Ok(())
}

/// Returns a producer whose marker watcher has panicked while it watched a transaction.
async fn failed_producer() -> Result<(TestBroker, ScratchDatabase, TxnProducer<SqlitePool>)> {
    let broker = TestBroker::start().await?;
    send(&broker, &[("PAID", 1)]).await;
    let database = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let pool: SqlitePool = database.open().await;
    let builder = TxnProducer::builder(broker.name_servers()).group("orders").database(pool.clone());
    let txn = Box::pin(builder.topics(["ORDERS"]).send_timeout(LONG).build()).await?;
    eventually("the producer is ready", async || txn.is_registered()).await;
    let _logger = panic_at("markers could not be read");
    let mut tx = pool.begin().await?;
    Box::pin(txn.publish_in(&mut tx, Message::json("ORDERS", &2))).await?;
    sqlx::query("ALTER TABLE checkback_marker RENAME TO hidden").execute(&mut *tx).await?;
    tx.commit().await?;
    eventually("the producer is not ready", async || !txn.is_registered()).await;
    database.run("ALTER TABLE hidden RENAME TO checkback_marker").await;
    Ok((broker, database, txn))
}

#[tokio::test]
async fn failed_producer_rejects_later_calls() -> Result<()> {
    let (_broker, _database, txn) = Box::pin(failed_producer()).await?;
    assert_panicked("the marker watcher", txn.begin().await);
    assert_panicked("the marker watcher", txn.registered().await);
    assert_panicked("the marker watcher", txn.producer().send(Message::json("ORDERS", &3)).await);
    Ok(())
}

#[tokio::test]
async fn failed_producer_leaves_its_group_while_its_handle_lives() -> Result<()> {
    let (broker, _database, _txn) = Box::pin(failed_producer()).await?;
    let admin = Admin::new(ClientOptions::new(broker.name_servers()))?;
    let left = eventually("no producer", async || admin.producers("orders").await.is_ok_and(|found| found.is_empty()));
    timeout(BEFORE_EXPIRY, left).await?;
    Ok(())
}

#[tokio::test]
async fn failed_producer_shuts_down() -> Result<()> {
    let (_broker, _database, txn) = Box::pin(failed_producer()).await?;
    Ok(timeout(TIMEOUT, txn.shutdown()).await?)
}

#[tokio::test]
async fn failed_producer_fails_the_consumer_that_publishes_through_it() -> Result<()> {
    let (broker, _database, txn) = Box::pin(failed_producer()).await?;
    let consumer = Consumer::builder(broker.name_servers()).group("gifts").inbox(Inbox::for_producer(&txn));
    let consumer = consumer.on("ORDERS", async move |_: &mut Transaction<SqlitePool>, _: Msg<u32>| Ok(()));
    assert_panicked("the marker watcher", timeout(TIMEOUT, Box::pin(consumer.run_until(pending()))).await?);
    Ok(())
}

#[tokio::test]
async fn failed_relay_fails_its_producer() -> Result<()> {
    let broker = FakeBroker::start().await;
    let database = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let _logger = panic_at("the relay leads");
    let txn = outbox_producer(&broker, database.open::<SqlitePool>().await).await;
    eventually("the producer has failed", async || txn.begin().await.is_err()).await;
    assert_panicked("the outbox relay", txn.begin().await);
    Ok(())
}

#[tokio::test]
async fn failed_relay_ends_its_start() -> Result<()> {
    let database = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let options = RelayDatabaseOptions { groups: vec!["orders".into()], create_tables: true, ..Default::default() };
    let _logger = panic_at("the database is opened");
    let starting = TxnRelay::start("127.0.0.1:1", database.open::<SqlitePool>().await, options);
    assert_panicked("the task of a database", timeout(TIMEOUT, starting).await?);
    Ok(())
}
