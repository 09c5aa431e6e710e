//! A call to a partner happens at least once. An idempotency key lets the partner recognise a repeated call.
//!
//! ```text
//! the provider sends a text for order 7, and its response is lost
//! the provider knows this key, and sends no second text
//! ```

use std::collections::HashSet;
use std::sync::Arc;

use anyhow::{Result, bail};
use mq_embedded::TestBroker;
use sqlx::SqlitePool;
use tokio::sync::Mutex;
use txn_sdk::{Consumer, Message, Msg, TxnProducer};

use crate::until_handled;

pub(crate) async fn run(broker: &TestBroker, db: SqlitePool) -> Result<()> {
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"]).await?;
    let mut tx = txn.begin().await?;
    tx.publish(Message::json("ORDER_PAID", &7))?;
    tx.commit().await?;

    let provider = Arc::new(TextProvider::default());
    let consumer = Consumer::builder(broker.name_servers())
        .group("texts")
        .at_least_once()
        .on("ORDER_PAID", async move |paid: Msg<i64>| provider.send(&paid.idempotency_key(), paid.body).await);
    let shutdown = until_handled(consumer.counters(), 1);
    consumer.run_until(shutdown).await?;
    txn.shutdown().await;
    Ok(())
}

/// Stands for the client of a partner's API.
#[derive(Default)]
struct TextProvider {
    known_keys: Mutex<HashSet<String>>,
}

impl TextProvider {
    async fn send(&self, idempotency_key: &str, order: i64) -> Result<()> {
        if self.known_keys.lock().await.insert(idempotency_key.to_owned()) {
            println!("the provider sends a text for order {order}, and its response is lost");
            bail!("timeout");
        }
        println!("the provider knows this key, and sends no second text");
        Ok(())
    }
}
