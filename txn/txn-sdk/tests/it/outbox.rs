//! A Rust producer on the outbox, and how an ordered topic moves between the outbox and half messages.

use std::time::Duration;

use mq_protocol::codes::response;
use mq_test_support::{equal, eventually};
use sqlx::SqlitePool;
use txn_sdk::{
    CommitError, Consumer, DEFAULT_GROUP, DeliveryResult, Inbox, Message, Msg, OutboxTable, PublishMode,
    SwitchTopicError, TxnError,
};

use crate::{
    caller_database::{CallerDatabase, CallerTransaction, TransactionEnd},
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    fake_broker::{FakeBroker, SendBehavior},
    inbox::paid,
    outbox_fixture::{OutboxFixture, TOPIC, ordered_insert, plain_insert, speaks_mysql},
    producer::{INSERT_ORDER, outbox_producer, pay, sample},
};

const LARGE_BODY_BYTES: usize = 3 << 20;

on_all_databases!(
    producer_that_starts_during_an_outage_commits_in_all_ways,
    large_body_is_published,
    failed_insert_is_not_in_doubt,
    row_is_not_inserted_after_its_transaction_has_ended,
    outbox_takes_no_order_key_for_a_direct_topic_until_it_is_switched,
    half_messages_cannot_order_a_topic_of_the_outbox_until_it_is_switched,
);

fn plain(body: impl Into<String>) -> Message {
    let body: String = body.into();
    Message::new(TOPIC, body)
}

fn ordered(body: impl Into<String>) -> Message {
    plain(body).in_commit_order("a")
}

fn one_of_each_kind(number: u32) -> [Message; 3] {
    let delayed = plain(format!("delayed{number}")).delay_from_commit(Duration::from_millis(1));
    [ordered(format!("a{number}")), delayed, plain(format!("plain{number}"))]
}

async fn producer_that_starts_during_an_outage_commits_in_all_ways<D: CallerDatabase>(engine: DatabaseEngine) {
    let mut fixture = OutboxFixture::start(engine).await;
    fixture.cluster.stop_broker().await.unwrap();
    let txn = fixture.producer::<D>(PublishMode::Outbox).await;

    let mut tx = txn.begin().await.unwrap();
    for message in one_of_each_kind(1) {
        tx.publish(message).unwrap();
    }
    let mut receipts = tx.commit().await.unwrap();

    for message in one_of_each_kind(2) {
        receipts.push(pay(&txn, message).await.unwrap());
    }
    txn.begin_with(ordered("rolled-back")).await.unwrap().rollback().await;

    let pool = fixture.database.open::<D>().await;
    let mut tx = pool.begin_as_caller().await;
    for message in one_of_each_kind(3) {
        receipts.push(tx.publish(&txn, message).await.unwrap());
    }
    tx.end(TransactionEnd::Commit).await.unwrap();

    let consumer = Consumer::builder("no broker").group("ledger").inbox(Inbox::for_producer(&txn));
    let consumer = consumer.on(TOPIC, async |tx, _: Msg<serde_json::Value>| {
        for message in one_of_each_kind(4) {
            tx.publish(message)?;
        }
        Ok(())
    });
    consumer.prepare().await.unwrap();
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done);

    fixture.cluster.restart().await.unwrap();
    let expected = "a1 a2 a3 a4 delayed1 delayed2 delayed3 delayed4 plain1 plain2 plain3 plain4";
    let messages = fixture.expect_published(&Vec::from_iter(expected.split(' '))).await;
    for receipt in receipts {
        assert!(messages.iter().any(|message| *message.message_id == *receipt.message_id), "{receipt:?}");
    }
}

#[tokio::test]
async fn outage_under_a_running_producer_rejects_no_row() {
    let mut fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let txn = fixture.producer::<SqlitePool>(PublishMode::Outbox).await;
    pay(&txn, ordered("a1")).await.unwrap();
    fixture.expect_published(&["a1"]).await;

    fixture.cluster.stop_broker().await.unwrap();
    for message in one_of_each_kind(2) {
        pay(&txn, message).await.unwrap();
    }
    eventually("the rows are counted", async || equal(sample(&txn.counters(), "outbox_waiting_rows", None), 3)).await;
    fixture.cluster.restart().await.unwrap();
    fixture.expect_published(&["a1", "a2", "delayed2", "plain2"]).await;
    eventually("all are counted", async || equal(sample(&txn.counters(), "outbox_relayed_total", None), 4)).await;
}

#[tokio::test]
async fn hanging_broker_blocks_no_writer_of_sqlite() {
    let broker = FakeBroker::start().await;
    let database = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let txn = outbox_producer(&broker, database.open::<SqlitePool>().await).await;
    broker.on_send(SendBehavior::StoreAndHold(response::SUCCESS));
    pay(&txn, plain("paid").key("first")).await.unwrap();
    broker.half(0).await;

    database.run(INSERT_ORDER).await;
    pay(&txn, plain("paid").key("second")).await.unwrap();
    broker.on_send(SendBehavior::Store);
    eventually("both are published", async || equal(broker.sorted_published(), ["first", "second"])).await;
}

#[tokio::test]
async fn features_of_half_messages_are_rejected() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let txn = fixture.producer::<SqlitePool>(PublishMode::Outbox).await;
    for (messages, expected) in [
        (vec![plain("1"), plain("2")], "a set of messages"),
        (vec![plain("1").max_checks(3)], "max_checks"),
        (vec![plain("1").flag(7)], "a flag"),
        (vec![plain("1").born_at(mq_client::now())], "born_at"),
    ] {
        let result = txn.begin_with(messages).await.map(drop);
        assert!(matches!(result, Err(TxnError::NotInOutbox { feature }) if feature == expected), "{result:?}");
    }
}

#[tokio::test]
async fn shutdown_publishes_waiting_rows() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    fixture.commit(plain_insert("waiting")).await;
    // A shutdown gives up after a second, so a busy machine may need several attempts.
    eventually("a shutdown empties the outbox", async || {
        // While another relay has the lease, only the shutdown publishes.
        let until_ms = mq_client::now().0 + 10_000;
        fixture.commit(format!("REPLACE INTO checkback_lease VALUES ('default', x'00', {until_ms})")).await;
        let txn = fixture.producer::<SqlitePool>(PublishMode::Outbox).await;
        txn.registered().await.unwrap();
        txn.shutdown().await;
        equal(fixture.waiting_rows().await, 0)
    })
    .await;
    // This relay responds to the checkbacks for attempts that gave up.
    let _relay = fixture.relay::<SqlitePool>().await;
    fixture.expect_published(&["waiting"]).await;
}

async fn large_body_is_published<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let txn = fixture.producer::<D>(PublishMode::Outbox).await;
    let body = "'".repeat(LARGE_BODY_BYTES);
    pay(&txn, ordered(body.as_str())).await.unwrap();
    fixture.expect_published(&[body.as_str()]).await;
}

async fn failed_insert_is_not_in_doubt<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let txn = fixture.producer::<D>(PublishMode::Outbox).await;
    // MySQL renames no column that a constraint uses.
    let change = if speaks_mysql(engine) { "ADD required INTEGER NOT NULL" } else { "RENAME COLUMN id TO renamed" };
    fixture.database.run(format!("ALTER TABLE checkback_outbox {change}").leak()).await;
    let result = pay(&txn, plain("x")).await;
    assert!(matches!(result, Err(CommitError::RolledBack(TxnError::CommitRejected(_)))), "{result:?}");
    assert_eq!(fixture.database.orders().await, 0);
}

/// Outside the transaction, the row would commit by itself.
async fn row_is_not_inserted_after_its_transaction_has_ended<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let txn = fixture.producer::<D>(PublishMode::Outbox).await;
    let mut tx = txn.begin_with(plain("x")).await.unwrap();
    let end = if engine == DatabaseEngine::Postgres { "SELECT 1 / 0" } else { "ROLLBACK" };
    let _swallowed = D::run(&mut tx, end).await;
    tx.commit().await.unwrap_err();
    fixture.expect_published(&[]).await;
}

async fn outbox_takes_no_order_key_for_a_direct_topic_until_it_is_switched<D: CallerDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let pool = fixture.database.open::<D>().await;
    let direct = fixture.producer::<D>(PublishMode::HalfMessages).await;
    let with_outbox = fixture.producer::<D>(PublishMode::Outbox).await;
    pay(&direct, ordered("a1")).await.unwrap();

    // PostgreSQL reports the constraint in a field of its own, which only `Debug` shows.
    let error = format!("{:?}", pay(&with_outbox, ordered("rejected")).await.unwrap_err());
    assert!(error.starts_with("RolledBack") && error.contains("topic_is_not_direct"), "{error}");
    let mut tx = pool.begin_as_caller().await;
    let error = tx.run(ordered_insert(engine, "a", "rejected").leak()).await.unwrap_err();
    assert!(error.contains("topic_is_not_direct") || error.contains("mq outbox switch-topic"), "{error}");
    tx.end(TransactionEnd::Rollback).await.unwrap();
    pay(&with_outbox, plain("plain")).await.unwrap();

    OutboxTable::new(&pool).unwrap().switch_topic(DEFAULT_GROUP, TOPIC, PublishMode::Outbox).await.unwrap();
    pay(&with_outbox, ordered("a2")).await.unwrap();
    let result = pay(&direct, ordered("rejected")).await;
    assert!(matches!(result, Err(CommitError::RolledBack(TxnError::TopicUsesOutbox { .. }))), "{result:?}");
    fixture.expect_published(&["a1", "a2", "plain"]).await;
}

async fn half_messages_cannot_order_a_topic_of_the_outbox_until_it_is_switched<D: TestDatabase>(
    engine: DatabaseEngine,
) {
    let fixture = OutboxFixture::start(engine).await;
    let table = OutboxTable::new(&fixture.database.open::<D>().await).unwrap();
    let direct = fixture.producer::<D>(PublishMode::HalfMessages).await;
    let expect_rejection = async || {
        let result = pay(&direct, ordered("rejected")).await;
        assert!(matches!(result, Err(CommitError::RolledBack(TxnError::TopicUsesOutbox { .. }))), "{result:?}");
    };
    fixture.commit_ordered("a", "a1").await;
    expect_rejection().await;
    pay(&direct, plain("plain")).await.unwrap();
    let switched = table.switch_topic(DEFAULT_GROUP, TOPIC, PublishMode::HalfMessages).await;
    assert!(matches!(switched, Err(SwitchTopicError::RowsWaiting)), "{switched:?}");

    let _relay = fixture.relay::<D>().await;
    fixture.expect_published(&["a1", "plain"]).await;
    expect_rejection().await;
    table.switch_topic(DEFAULT_GROUP, TOPIC, PublishMode::HalfMessages).await.unwrap();
    pay(&direct, ordered("a2")).await.unwrap();
    fixture.expect_published(&["a1", "a2", "plain"]).await;
}
