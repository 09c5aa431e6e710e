//! `publish_in` uses a transaction that you began. A rollback to a savepoint cancels the messages after it.
//!
//! ```text
//! ORDER_PAID: order 7
//! ```

use anyhow::Result;
use mq_embedded::TestBroker;
use sqlx::{Acquire, SqlitePool};
use txn_sdk::{Message, TxnProducer};

pub(crate) async fn run(broker: &TestBroker, db: SqlitePool) -> Result<()> {
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"]).await?;
    let mut tx = db.begin().await?;
    sqlx::query("INSERT INTO payments VALUES (7)").execute(&mut *tx).await?;
    txn.publish_in(&mut tx, Message::json("ORDER_PAID", &7)).await?;

    let mut savepoint = tx.begin().await?;
    sqlx::query("INSERT INTO payments VALUES (8)").execute(&mut *savepoint).await?;
    txn.publish_in(&mut savepoint, Message::json("ORDER_PAID", &8)).await?;
    savepoint.rollback().await?;
    tx.commit().await?;

    for message in broker.published("ORDER_PAID").await? {
        println!("ORDER_PAID: order {}", message.json::<i64>()?);
    }
    txn.shutdown().await;
    Ok(())
}
