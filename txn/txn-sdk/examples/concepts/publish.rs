//! A message is published if and only if its transaction commits.
//!
//! ```text
//! ORDER_PAID: order 7
//! ```

use anyhow::Result;
use mq_embedded::TestBroker;
use sqlx::SqlitePool;
use txn_sdk::{Message, TxnProducer};

pub(crate) async fn run(broker: &TestBroker, db: SqlitePool) -> Result<()> {
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"]).await?;
    for (order, is_card_valid) in [(7, true), (8, false)] {
        let mut tx = txn.begin().await?;
        sqlx::query("INSERT INTO payments VALUES (?)").bind(order).execute(&mut *tx).await?;
        tx.publish(Message::json("ORDER_PAID", &order))?;
        if is_card_valid {
            tx.commit().await?;
        } else {
            tx.rollback().await;
        }
    }

    for message in broker.published("ORDER_PAID").await? {
        println!("ORDER_PAID: order {}", message.json::<i64>()?);
    }
    txn.shutdown().await;
    Ok(())
}
