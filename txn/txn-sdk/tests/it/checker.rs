//! The checker of the SQL contract, with a real broker. The tests play a service in another language.

use mq_client::{Producer, property};
use mq_embedded::{Cluster, ClusterOptions};
use mq_protocol::ids::UnixMillis;
use mq_test_support::{equal, eventually};
use sqlx::{SqliteConnection, SqlitePool};
use txn_sdk::{BuildError, CheckedDatabaseOptions, Message, TransactionId, TxnChecker, TxnProducer};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase},
    examples::published,
    producer::{LONG, sample},
};

const GROUP: &str = "orders";
const TOPIC: &str = "ORDER_PAID";
/// The broker asks once, so a verdict after "still open" has to come unasked.
const ONE_CHECK: &str = "transactionTimeOut=0\ntransactionCheckInterval=3600000\n";

/// A service with its database and its broker.
struct Service {
    cluster: Cluster,
    place: ScratchDatabase,
    pool: SqlitePool,
    sender: Producer,
}

impl Service {
    async fn start(options: ClusterOptions) -> Self {
        let cluster = Cluster::start(options).await.unwrap();
        let place = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
        let pool = place.open::<SqlitePool>().await;
        let sender = Producer::builder(cluster.name_servers()).group("orders-sender").build().await.unwrap();
        Self { cluster, place, pool, sender }
    }

    async fn with_one_check() -> Self {
        Self::start(ClusterOptions { configuration: ONE_CHECK.to_owned(), ..ClusterOptions::default() }).await
    }

    async fn checker_on(&self, database: SqlitePool) -> TxnChecker {
        let options =
            CheckedDatabaseOptions { groups: vec![GROUP.to_owned()], create_tables: true, ..Default::default() };
        let checker = Box::pin(TxnChecker::start(&self.cluster.name_servers(), database, options)).await.unwrap();
        eventually("the checker is registered", async || checker.is_registered()).await;
        checker
    }

    async fn checker(&self) -> TxnChecker {
        self.checker_on(self.pool.clone()).await
    }

    /// Follows the contract.
    async fn publish(&self, tx: &mut SqliteConnection, id: TransactionId) {
        let insert = sqlx::query("INSERT INTO checkback_marker VALUES (?, ?, ?, 1, 0, ?, '')");
        let insert = insert.bind(id.as_bytes().to_vec()).bind(GROUP).bind(TOPIC).bind(id.born().0);
        insert.execute(&mut *tx).await.unwrap();
        self.sender.send(half(tx, id).await.property(property::CHECKER_GROUP, GROUP)).await.unwrap();
    }

    async fn commit_one(&self) -> TransactionId {
        let id = TransactionId::generate();
        let mut tx = self.pool.begin_with("BEGIN IMMEDIATE").await.unwrap();
        self.publish(&mut tx, id).await;
        tx.commit().await.unwrap();
        id
    }

    async fn roll_back(&self, id: TransactionId) {
        let mut tx = self.pool.begin_with("BEGIN IMMEDIATE").await.unwrap();
        self.publish(&mut tx, id).await;
        tx.rollback().await.unwrap();
    }

    async fn expect_published(&self, id: TransactionId) {
        let reader = published(&self.cluster.name_servers(), &[TOPIC]).await;
        eventually("the message is published", async || equal(reader.sorted_keys(), [id.to_string()])).await;
    }

    async fn tombstones(&self) -> i64 {
        self.place.count("SELECT count(*) FROM checkback_marker WHERE state = 2").await
    }
}

async fn half(connection: &mut SqliteConnection, id: TransactionId) -> Message {
    let database: Vec<u8> =
        sqlx::query_scalar("SELECT id FROM checkback_database").fetch_one(connection).await.unwrap();
    Message::new(TOPIC, "paid")
        .key(id.to_string())
        .property(property::SDK_TRANSACTION, id.to_string())
        .property(property::SDK_DATABASE, hex::encode(database))
        .property(property::TRANSACTION_PREPARED, "true")
        .property(property::PRODUCER_GROUP, GROUP)
}

async fn expect_response(checker: &TxnChecker, answer: &str) {
    eventually(answer, async || sample(&checker.counters(), "txn_check_total", Some(answer)) > 0).await;
}

#[tokio::test]
async fn committed_transaction_is_published_after_one_check() {
    let service = Service::with_one_check().await;
    let checker = service.checker().await;
    service.expect_published(service.commit_one().await).await;
    checker.shutdown().await;
}

#[tokio::test]
async fn checker_finds_a_broker_name_that_starts_later() {
    let mut service = Service::with_one_check().await;
    let _checker = service.checker().await;
    let starting = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "broker-b".into();
        config.name_servers.push(service.cluster.name_servers());
    });
    let second = Box::pin(starting).await.unwrap();
    // The name server of `second` knows only `broker-b`.
    service.sender = Producer::builder(second.name_servers()).group("orders-sender").build().await.unwrap();
    eventually("broker-b has a route", async || service.sender.queues(TOPIC).await.is_ok()).await;
    service.expect_published(service.commit_one().await).await;
}

#[tokio::test]
async fn rolled_back_transaction_is_fenced_without_a_deadline() {
    let service = Service::with_one_check().await;
    let checker = service.checker().await;
    service.roll_back(TransactionId::generate()).await;
    expect_response(&checker, "rollback").await;
    assert_eq!(service.tombstones().await, 1);
}

#[tokio::test]
async fn long_transaction_gets_its_verdict_unasked() {
    let service = Service::with_one_check().await;
    let checker = service.checker().await;
    let id = TransactionId::generate();
    let mut tx = service.pool.begin_with("BEGIN IMMEDIATE").await.unwrap();
    service.publish(&mut tx, id).await;
    expect_response(&checker, "unknown").await;
    tx.commit().await.unwrap();
    service.expect_published(id).await;
}

#[tokio::test]
async fn transaction_before_the_horizon_gets_no_verdict() {
    let service = Service::with_one_check().await;
    let checker = service.checker().await;
    service.place.run("UPDATE checkback_cleaned SET horizon_ms = 2000").await;
    service.roll_back(TransactionId::born_at(UnixMillis(1000))).await;
    expect_response(&checker, "unknown").await;
    eventually("the watcher gives up", async || sample(&checker.counters(), "txn_checker_watched", None) == 0).await;
    assert_eq!(service.tombstones().await, 0);
}

#[tokio::test]
async fn half_message_without_the_contract_keeps_its_deadline() {
    let service = Service::with_one_check().await;
    let checker = service.checker().await;
    // An id from the future is as old as its first check, however slow this test is.
    let id = TransactionId::born_at(mq_client::now().plus(LONG));
    let message = half(&mut service.pool.acquire().await.unwrap(), id).await;
    service.sender.send(message).await.unwrap();
    expect_response(&checker, "unknown").await;
    assert_eq!(service.tombstones().await, 0);
}

#[tokio::test]
async fn checker_on_another_database_leaves_the_message_to_the_right_one() {
    let service = Service::start(ClusterOptions::fast()).await;
    service.checker().await.shutdown().await;
    let other = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let wrong = service.checker_on(other.open::<SqlitePool>().await).await;
    let id = service.commit_one().await;
    eventually("it is asked", async || sample(&wrong.counters(), "txn_checker_other_database_total", None) > 1).await;
    assert_eq!(other.count("SELECT count(*) FROM checkback_marker").await, 0);
    wrong.shutdown().await;
    let _right = service.checker().await;
    service.expect_published(id).await;
}

#[tokio::test]
async fn producer_of_the_group_decides_half_messages_of_the_contract() {
    let service = Service::start(ClusterOptions::fast()).await;
    let names = service.cluster.name_servers();
    let txn = Box::pin(TxnProducer::connect(&names, &service.pool, GROUP, [TOPIC])).await.unwrap();
    txn.registered().await.unwrap();
    service.roll_back(TransactionId::generate()).await;
    eventually("the tombstone", async || service.tombstones().await == 1).await;
    service.expect_published(service.commit_one().await).await;
}

#[tokio::test]
async fn checker_is_unregistered_while_its_database_has_another_id() {
    let service = Service::start(ClusterOptions::fast()).await;
    let checker = service.checker().await;
    service.place.run("CREATE TABLE original AS SELECT id FROM checkback_database").await;
    service.place.run("UPDATE checkback_database SET id = randomblob(16)").await;
    eventually("the checker unregisters", async || !checker.is_registered()).await;
    assert!(checker.database_error().is_some());
    service.place.run("UPDATE checkback_database SET id = (SELECT id FROM original)").await;
    service.expect_published(service.commit_one().await).await;
    eventually("the checker registers again", async || checker.is_registered()).await;
    assert_eq!(checker.database_error(), None);
}

#[tokio::test]
async fn checker_for_consumers_creates_the_tables() {
    let place = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let options = CheckedDatabaseOptions { create_tables: true, ..Default::default() };
    let checker = Box::pin(TxnChecker::start("", place.open::<SqlitePool>().await, options)).await.unwrap();
    assert_eq!(place.count("SELECT count(*) FROM checkback_inbox").await, 0);
    assert!(checker.is_registered());
    assert_eq!(checker.database_error(), None);
}

#[tokio::test]
async fn checker_for_consumers_reports_a_missing_table() {
    let place = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let options = CheckedDatabaseOptions { create_tables: true, ..Default::default() };
    let checker = Box::pin(TxnChecker::start("", place.open::<SqlitePool>().await, options)).await.unwrap();
    place.run("DROP TABLE checkback_marker").await;
    let error: String = eventually("a probe fails", async || checker.database_error()).await;
    assert!(error.contains("checkback_marker"), "{error}");
}

#[tokio::test]
async fn checker_with_topics_needs_a_group() {
    let place = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let options = CheckedDatabaseOptions { topics: vec![TOPIC.to_owned()], ..Default::default() };
    let started = Box::pin(TxnChecker::start("", place.open::<SqlitePool>().await, options)).await;
    assert!(matches!(started, Err(BuildError::MissingGroupOrTopics)));
}
