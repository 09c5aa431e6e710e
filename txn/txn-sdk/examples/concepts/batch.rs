//! A batch handler needs one statement and one commit for many messages.
//!
//! ```text
//! 5 red packets in one transaction
//! 5 red packets in one transaction
//! ```

use std::time::Duration;

use anyhow::Result;
use mq_embedded::TestBroker;
use sqlx::{QueryBuilder, SqlitePool};
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

use crate::until_handled;

pub(crate) async fn run(broker: &TestBroker, db: SqlitePool) -> Result<()> {
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"]).await?;
    for order in 1..=10 {
        let mut tx = txn.begin().await?;
        tx.publish(Message::json("ORDER_PAID", &order))?;
        tx.commit().await?;
    }

    let consumer = Consumer::builder(broker.name_servers())
        .group("red-packets")
        .inbox(Inbox::new(db))
        .on_batch("ORDER_PAID", issue_packets)
        .max_batch(5)
        // A full batch starts at once. A service would wait for some milliseconds only.
        .linger(Duration::from_secs(60));
    let shutdown = until_handled(consumer.counters(), 10);
    consumer.run_until(shutdown).await?;
    txn.shutdown().await;
    Ok(())
}

async fn issue_packets(tx: &mut Transaction<SqlitePool>, batch: Vec<Msg<i64>>) -> Result<()> {
    let mut insert = QueryBuilder::new("INSERT INTO packets ");
    insert.push_values(&batch, |mut row, paid| {
        row.push_bind(paid.body);
    });
    let inserted = insert.build().execute(&mut **tx).await?;
    println!("{} red packets in one transaction", inserted.rows_affected());
    Ok(())
}
