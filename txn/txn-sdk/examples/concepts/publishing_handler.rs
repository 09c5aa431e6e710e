//! A handler publishes in its transaction, so the message of a failed attempt is cancelled.
//!
//! ```text
//! attempt 1
//! attempt 2
//! PACKET_ISSUED: order 7
//! ```

use anyhow::{Result, ensure};
use mq_embedded::TestBroker;
use sqlx::SqlitePool;
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

use crate::until_handled;

pub(crate) async fn run(broker: &TestBroker, db: SqlitePool) -> Result<()> {
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID", "PACKET_ISSUED"]).await?;
    let mut tx = txn.begin().await?;
    tx.publish(Message::json("ORDER_PAID", &7))?;
    tx.commit().await?;

    let consumer = Consumer::builder(broker.name_servers())
        .group("red-packets")
        .inbox(Inbox::for_producer(&txn))
        .on("ORDER_PAID", issue_packet);
    let shutdown = until_handled(consumer.counters(), 1);
    consumer.run_until(shutdown).await?;

    for message in broker.published("PACKET_ISSUED").await? {
        println!("PACKET_ISSUED: order {}", message.json::<i64>()?);
    }
    txn.shutdown().await;
    Ok(())
}

async fn issue_packet(tx: &mut Transaction<SqlitePool>, paid: Msg<i64>) -> Result<()> {
    let attempt = paid.message.reconsume_times + 1;
    println!("attempt {attempt}");
    sqlx::query("INSERT INTO packets VALUES (?)").bind(paid.body).execute(&mut **tx).await?;
    tx.publish(Message::json("PACKET_ISSUED", &paid.body))?;
    ensure!(attempt > 1, "the first attempt fails");
    Ok(())
}
