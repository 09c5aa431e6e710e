//! A delay begins when the transaction commits.
//!
//! ```text
//! order 7 is due; two seconds have passed: true
//! ```

use std::time::{Duration, Instant};

use anyhow::Result;
use mq_embedded::TestBroker;
use sqlx::SqlitePool;
use txn_sdk::{Consumer, Message, Msg, TxnProducer};

use crate::until_handled;

pub(crate) async fn run(broker: &TestBroker, db: SqlitePool) -> Result<()> {
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["PAYMENT_DUE"]).await?;
    let delay = Duration::from_secs(2);
    let mut tx = txn.begin().await?;
    tx.publish(Message::json("PAYMENT_DUE", &7).delay_from_commit(delay))?;
    let before_commit = Instant::now();
    tx.commit().await?;

    let consumer = Consumer::builder(broker.name_servers()).group("closer").at_least_once();
    let consumer = consumer.on("PAYMENT_DUE", async move |due: Msg<i64>| {
        println!("order {} is due; two seconds have passed: {}", due.body, before_commit.elapsed() >= delay);
        Ok(())
    });
    let shutdown = until_handled(consumer.counters(), 1);
    consumer.run_until(shutdown).await?;
    txn.shutdown().await;
    Ok(())
}
