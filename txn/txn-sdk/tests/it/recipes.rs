//! Common uses of the SDK, written as a service would write them.

use std::time::Duration;

use anyhow::{Context, ensure};
use mq_test_support::{eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions};
use serde::{Deserialize, Serialize};
use sqlx::{SqliteConnection, SqlitePool};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use txn_sdk::{
    Consumer, DeliveryResult, Inbox, Message, Msg, PermanentError, ReceivedMessage, RetryAfter, Transaction,
    TxnProducer,
};

#[derive(Deserialize, Serialize)]
struct OrderPaid {
    order: i64,
}

async fn insert_payment(tx: &mut SqliteConnection, order: i64) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO payments VALUES (?)").bind(order).execute(tx).await.map(drop)
}

async fn issue_packet(tx: &mut Transaction<SqlitePool>, paid: Msg<OrderPaid>) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO packets VALUES (?)").bind(paid.body.order).execute(&mut **tx).await?;
    Ok(())
}

async fn database(directory: &TempDir) -> sqlx::Result<SqlitePool> {
    let db = SqlitePool::connect(&format!("sqlite://{}/shop.db?mode=rwc", directory.path().display())).await?;
    for table in ["CREATE TABLE payments (order_id INTEGER PRIMARY KEY)", "CREATE TABLE packets (order_id INTEGER)"] {
        sqlx::query(table).execute(&db).await?;
    }
    Ok(db)
}

async fn packets(db: &SqlitePool) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT count(*) FROM packets").fetch_one(db).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_two_messages_and_a_delayed_one_reach_their_consumer() -> anyhow::Result<()> {
    let cluster = Cluster::start(ClusterOptions::fast()).await?;
    let (name_servers, directory) = (cluster.name_servers(), tempfile::tempdir()?);
    let db = database(&directory).await?;

    let txn = TxnProducer::connect(&name_servers, &db, "orders", ["ORDER_PAID", "RECEIPT_DUE", "REVIEW_DUE"]).await?;

    let order = 7;
    let mut tx = txn.begin().await?;
    insert_payment(&mut tx, order).await?;
    tx.publish(Message::json("ORDER_PAID", &OrderPaid { order }).key(format!("order-{order}")))?;
    tx.commit().await?;

    let order = 8;
    let mut tx = txn.begin().await?;
    insert_payment(&mut tx, order).await?;
    let paid = Message::json("ORDER_PAID", &OrderPaid { order });
    let receipt = Message::json("RECEIPT_DUE", &OrderPaid { order });
    tx.publish([paid, receipt])?;
    tx.commit().await?;

    let order = 9;
    let mut tx = txn.begin().await?;
    insert_payment(&mut tx, order).await?;
    tx.publish(Message::json("REVIEW_DUE", &OrderPaid { order }).delay_from_commit(Duration::from_secs(3600)))?;
    tx.commit().await?;

    let order = 10;
    let paid = Message::json("ORDER_PAID", &OrderPaid { order });
    let mut tx = txn.begin_with(paid).await?;
    insert_payment(&mut tx, order).await?;
    tx.commit().await?;

    let consumer = Consumer::builder(&name_servers)
        .group("red-packets")
        .inbox(Inbox::new(db.clone()))
        .on("ORDER_PAID", issue_packet)
        .max_retries(3);
    let stop = CancellationToken::new();
    let running = tokio::spawn(consumer.run_until(stop.clone().cancelled_owned()));
    eventually("three packets", async || matching(packets(&db).await, |count| matches!(count, Ok(3..)))).await?;
    stop.cancel();
    running.await??;
    txn.shutdown().await;
    cluster.stop().await
}

#[tokio::test]
async fn an_order_gets_one_packet_however_often_the_message_comes() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let db = database(&directory).await?;
    let consumer =
        Consumer::builder("no broker").group("test").inbox(Inbox::new(db.clone())).on("ORDER_PAID", issue_packet);
    consumer.prepare().await?; // creates the inbox's tables

    let message = ReceivedMessage::undelivered(Message::json("ORDER_PAID", &OrderPaid { order: 7 }));
    assert_eq!(consumer.deliver(message.clone()).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(message.clone()).await, DeliveryResult::Duplicate);
    assert_eq!(packets(&db).await?, 1);

    assert_eq!(consumer.repeat(message).await, DeliveryResult::Done); // as `mq admin message repeat` does
    assert_eq!(packets(&db).await?, 2);
    Ok(())
}

fn check_response(status: u16, text: &str) -> anyhow::Result<u64> {
    ensure!(status != 429, RetryAfter(Duration::from_secs(60)));
    let amount: u64 = text.parse().context(PermanentError)?;
    ensure!(amount > 0, "the amount is not known yet");
    Ok(amount)
}

#[tokio::test]
async fn error_of_a_handler_chooses_its_outcome() {
    let consumer = Consumer::builder("no broker").group("charges").at_least_once();
    let consumer = consumer.on("RESPONSES", async |response: Msg<(u16, String)>| {
        check_response(response.body.0, &response.body.1).context("cannot charge the card").map(drop)
    });
    let deliver = async |status: u16, text: &str| {
        consumer.deliver(ReceivedMessage::undelivered(Message::json("RESPONSES", &(status, text)))).await
    };
    assert_eq!(deliver(200, "7").await, DeliveryResult::Done);
    assert_eq!(deliver(429, "").await, DeliveryResult::RetryAfter(Duration::from_secs(60)));
    assert!(matches!(deliver(200, "0").await, DeliveryResult::RetryLater(_)));
    assert!(
        matches!(deliver(200, "seven").await, DeliveryResult::DeadLetter(error) if error.contains("invalid digit"))
    );
}
