//! The events of an order share a topic. A consumer selects tags, and gets their messages in the order of the commits.
//!
//! ```text
//! order 7 gets a red packet
//! order 7 loses its red packet
//! ```

use anyhow::Result;
use mq_embedded::TestBroker;
use sqlx::SqlitePool;
use txn_sdk::{Consumer, Inbox, Message, Msg, Subscription, Transaction, TxnProducer};

use crate::until_handled;

pub(crate) async fn run(broker: &TestBroker, db: SqlitePool) -> Result<()> {
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDERS"]).await?;
    for tag in ["PAID", "SHIPPED", "REFUNDED"] {
        let mut tx = txn.begin().await?;
        tx.publish(Message::json("ORDERS", &7).tags(tag).in_commit_order("order-7"))?;
        tx.commit().await?;
    }

    let consumer = Consumer::builder(broker.name_servers())
        .group("red-packets")
        .inbox(Inbox::new(db))
        .on(Subscription::tags("ORDERS", ["PAID"]), issue_packet)
        .on(Subscription::tags("ORDERS", ["REFUNDED"]), revoke_packet);
    let shutdown = until_handled(consumer.counters(), 2);
    consumer.run_until(shutdown).await?;
    txn.shutdown().await;
    Ok(())
}

async fn issue_packet(tx: &mut Transaction<SqlitePool>, paid: Msg<i64>) -> Result<()> {
    sqlx::query("INSERT INTO packets VALUES (?)").bind(paid.body).execute(&mut **tx).await?;
    println!("order {} gets a red packet", paid.body);
    Ok(())
}

async fn revoke_packet(tx: &mut Transaction<SqlitePool>, refunded: Msg<i64>) -> Result<()> {
    sqlx::query("DELETE FROM packets WHERE order_id = ?").bind(refunded.body).execute(&mut **tx).await?;
    println!("order {} loses its red packet", refunded.body);
    Ok(())
}
