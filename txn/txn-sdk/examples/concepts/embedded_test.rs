//! A test reads what was published from the `TestBroker` of `mq-embedded`, and delivers it by hand. It needs no sleep.
//!
//! ```text
//! first delivery: Done
//! second delivery: Duplicate
//! red packets: 1
//! ```

use anyhow::Result;
use mq_embedded::TestBroker;
use sqlx::SqlitePool;
use txn_sdk::{Consumer, Inbox, Message, Msg, TxnProducer};

pub(crate) async fn run(broker: &TestBroker, db: SqlitePool) -> Result<()> {
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"]).await?;
    let mut tx = txn.begin().await?;
    tx.publish(Message::json("ORDER_PAID", &7))?;
    tx.commit().await?;
    let published = broker.published("ORDER_PAID").await?;

    let consumer = Consumer::builder(broker.name_servers()).group("red-packets").inbox(Inbox::new(db.clone()));
    let consumer = consumer.on("ORDER_PAID", async |tx, paid: Msg<i64>| {
        sqlx::query("INSERT INTO packets VALUES (?)").bind(paid.body).execute(&mut **tx).await?;
        Ok(())
    });
    consumer.prepare().await?;
    println!("first delivery: {:?}", consumer.deliver(published[0].clone()).await);
    println!("second delivery: {:?}", consumer.deliver(published[0].clone()).await);
    let packets: i64 = sqlx::query_scalar("SELECT count(*) FROM packets").fetch_one(&db).await?;
    println!("red packets: {packets}");
    txn.shutdown().await;
    Ok(())
}
