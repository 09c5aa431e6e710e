//! A timer closes an order unless it is paid. docs/develop/timers.md shows its handler.

use std::time::Duration;

use anyhow::{Result, ensure};
use mq_embedded::TestBroker;
use sqlx::SqlitePool;
use tempfile::TempDir;
use txn_sdk::{Consumer, DeliveryResult, Inbox, Message, Msg, Transaction, TxnProducer};

async fn place(txn: &TxnProducer<SqlitePool>, order: i64) -> Result<()> {
    let mut tx = txn.begin().await?;
    sqlx::query("INSERT INTO orders VALUES (?, 'unpaid')").bind(order).execute(&mut *tx).await?;
    let timer = Message::json("CLOSE_DUE", &order).key(format!("order-{order}"));
    tx.publish(timer.delay_from_commit(Duration::from_secs(30 * 60)))?;
    tx.commit().await?;
    Ok(())
}

async fn close_if_unpaid(tx: &mut Transaction<SqlitePool>, due: Msg<i64>) -> Result<()> {
    let order = due.body;
    let update = sqlx::query("UPDATE orders SET state = 'closed' WHERE id = ? AND state = 'unpaid'");
    let changed = update.bind(order).execute(&mut **tx).await?.rows_affected();
    if changed == 1 {
        tx.publish(Message::json("ORDER_CLOSED", &order).key(format!("order-{order}")))?;
    }
    Ok(())
}

async fn pay(txn: &TxnProducer<SqlitePool>, order: i64) -> Result<()> {
    let mut tx = txn.begin().await?;
    let update = sqlx::query("UPDATE orders SET state = 'paid' WHERE id = ? AND state = 'unpaid'");
    let changed = update.bind(order).execute(&mut *tx).await?.rows_affected();
    ensure!(changed == 1, "order {order} is not open for payment");
    tx.publish(Message::json("ORDER_PAID", &order).key(format!("order-{order}")))?;
    tx.commit().await?;
    Ok(())
}

/// A service with a database and a broker of its own.
struct Shop {
    txn: TxnProducer<SqlitePool>,
    db: SqlitePool,
    broker: TestBroker,
    _directory: TempDir,
}

impl Shop {
    async fn start() -> Result<Self> {
        let broker = TestBroker::start().await?;
        let directory = tempfile::tempdir()?;
        let db = SqlitePool::connect(&format!("sqlite://{}/shop.db?mode=rwc", directory.path().display())).await?;
        sqlx::query("CREATE TABLE orders (id INTEGER PRIMARY KEY, state TEXT)").execute(&db).await?;
        let topics = ["CLOSE_DUE", "ORDER_CLOSED", "ORDER_PAID"];
        let txn = Box::pin(TxnProducer::connect(&broker.name_servers(), &db, "orders", topics)).await?;
        Ok(Self { txn, db, broker, _directory: directory })
    }

    /// Delivers the only timer without waiting for its delay.
    async fn fire_timer(&self) -> Result<()> {
        let Self { txn, broker, .. } = self;
        let consumer = Consumer::builder(broker.name_servers())
            .group("order-closer")
            .inbox(Inbox::for_producer(txn))
            .on("CLOSE_DUE", close_if_unpaid);

        consumer.prepare().await?;
        let timer = broker.published("CLOSE_DUE").await?.remove(0);
        assert_eq!(consumer.deliver(timer).await, DeliveryResult::Done);
        Ok(())
    }

    async fn order_state(&self) -> sqlx::Result<String> {
        sqlx::query_scalar("SELECT state FROM orders").fetch_one(&self.db).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timer_closes_an_unpaid_order() -> Result<()> {
    let shop = Box::pin(Shop::start()).await?;
    place(&shop.txn, 7).await?;
    Box::pin(shop.fire_timer()).await?;
    let error = pay(&shop.txn, 7).await.unwrap_err();
    assert_eq!(error.to_string(), "order 7 is not open for payment");
    assert_eq!(shop.order_state().await?, "closed");
    assert_eq!(shop.broker.published("ORDER_CLOSED").await?.len(), 1);
    assert!(shop.broker.published("ORDER_PAID").await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timer_leaves_a_paid_order_unchanged() -> Result<()> {
    let shop = Box::pin(Shop::start()).await?;
    place(&shop.txn, 7).await?;
    pay(&shop.txn, 7).await?;
    Box::pin(shop.fire_timer()).await?;
    assert_eq!(shop.order_state().await?, "paid");
    assert!(shop.broker.published("ORDER_CLOSED").await?.is_empty());
    Ok(())
}
