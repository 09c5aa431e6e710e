//! Recipes that test a whole flow and count it. They use nothing that a user's test lacks.

use std::time::Duration;

use anyhow::Result;
use mq_embedded::TestBroker;
use prometheus::{Registry, TextEncoder};
use sqlx::SqlitePool;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

async fn database(directory: &TempDir) -> Result<SqlitePool> {
    let db = SqlitePool::connect(&format!("sqlite://{}/shop.db?mode=rwc", directory.path().display())).await?;
    for table in ["CREATE TABLE payments (order_id INTEGER)", "CREATE TABLE packets (order_id INTEGER)"] {
        sqlx::query(table).execute(&db).await?;
    }
    Ok(db)
}

async fn pay(txn: &TxnProducer<SqlitePool>, order: i64) -> Result<()> {
    let mut tx = txn.begin().await?;
    sqlx::query("INSERT INTO payments VALUES (?)").bind(order).execute(&mut *tx).await?;
    tx.publish(Message::json("ORDER_PAID", &order))?;
    tx.commit().await?;
    Ok(())
}

async fn issue_packet(tx: &mut Transaction<SqlitePool>, paid: Msg<i64>) -> Result<()> {
    sqlx::query("INSERT INTO packets VALUES (?)").bind(paid.body).execute(&mut **tx).await?;
    Ok(())
}

async fn packets(db: &SqlitePool) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT count(*) FROM packets").fetch_one(db).await
}

#[tokio::test]
async fn payment_leads_to_a_red_packet() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let db = database(&directory).await?;

    let broker = TestBroker::start().await?;
    let txn = TxnProducer::builder(broker.name_servers()).group("orders").database(db.clone());
    let txn = txn.topics(["ORDER_PAID"]).build().await?;
    let consumer = Consumer::builder(broker.name_servers()).group("red-packets").inbox(Inbox::new(db.clone()));
    let consumer = consumer.on("ORDER_PAID", issue_packet);

    pay(&txn, 7).await?;
    let is_issued = async {
        while matches!(packets(&db).await, Ok(0)) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(120), consumer.run_until(is_issued)).await??;
    assert_eq!(packets(&db).await?, 1);

    txn.shutdown().await;
    Ok(())
}

#[tokio::test]
async fn registry_shows_the_present_counters_of_producer_and_consumer() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let db = database(&directory).await?;
    let broker = TestBroker::start().await?;
    let txn = TxnProducer::builder(broker.name_servers()).group("orders").database(db.clone());
    let txn = txn.topics(["ORDER_PAID"]).build().await?;
    let consumer = Consumer::builder(broker.name_servers()).group("red-packets").inbox(Inbox::new(db.clone()));
    let registry = Registry::new();

    txn.register_metrics(&registry)?;
    consumer.register_metrics(&registry)?;

    assert!(matches!(txn.register_metrics(&registry), Err(prometheus::Error::AlreadyReg)));
    pay(&txn, 7).await?;
    txn.shutdown().await;
    let text = TextEncoder::new().encode_to_string(&registry.gather())?;
    for line in [
        "# TYPE txn_outcome_total counter",
        "# TYPE txn_in_doubt gauge",
        r#"txn_outcome_total{group="orders",outcome="committed"} 1"#,
        r#"txn_outcome_total{group="orders",outcome="in_doubt"} 0"#,
        r#"consumer_handled_total{group="red-packets"} 0"#,
    ] {
        assert_eq!(text.lines().filter(|shown| *shown == line).count(), 1, "{line} in\n{text}");
    }
    Ok(())
}

#[tokio::test]
async fn published_omits_a_rollback() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let db = database(&directory).await?;
    let broker = TestBroker::start().await?;
    let txn = Box::pin(TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"])).await?;

    pay(&txn, 7).await?;
    let mut tx = db.begin().await?;
    txn.publish_in(&mut tx, Message::json("ORDER_PAID", &8)).await?;
    tx.rollback().await?;

    let published = broker.published("ORDER_PAID").await?;
    assert_eq!(published.len(), 1);
    assert_eq!(published[0].json::<i64>()?, 7);
    Ok(())
}

#[tokio::test]
async fn published_includes_a_message_that_waits_for_its_delay() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let db = database(&directory).await?;
    let broker = TestBroker::start().await?;
    let txn = Box::pin(TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"])).await?;
    let mut tx = db.begin().await?;
    txn.publish_in(&mut tx, Message::json("ORDER_PAID", &7).delay_from_commit(Duration::from_secs(1800))).await?;
    tx.commit().await?;
    assert_eq!(broker.published("ORDER_PAID").await?.len(), 1);
    assert!(broker.published("OTHER").await?.is_empty());
    Ok(())
}
