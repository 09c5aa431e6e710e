// A service with its state in a struct, a timer of 14 days, and a consumer that `main` and a test share.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use sqlx::SqlitePool;
use txn_sdk::{Consumer, Inbox, Message, Msg, RawBody, Transaction, TxnProducer};

struct Shop {
    confirm_after: Duration,
    audited_topics: Vec<String>,
}

impl Shop {
    async fn ship(&self, tx: &mut Transaction<SqlitePool>, shipped: Msg<i64>) -> Result<()> {
        let insert = sqlx::query("INSERT INTO parcels VALUES (?, 'shipped')").bind(shipped.body);
        insert.execute(&mut **tx).await.context("cannot record the parcel")?;
        tx.publish(Message::json("RECEIPT_DUE", &shipped.body).delay_from_commit(self.confirm_after))?;
        Ok(())
    }

    async fn confirm(&self, tx: &mut Transaction<SqlitePool>, due: Msg<i64>) -> Result<()> {
        sqlx::query("UPDATE parcels SET state = 'received' WHERE id = ?").bind(due.body).execute(&mut **tx).await?;
        Ok(())
    }
}

fn consumer(name_servers: &str, txn: &TxnProducer<SqlitePool>, shop: Shop) -> Consumer<Inbox<SqlitePool>, Arc<Shop>> {
    let mut consumer = Consumer::builder(name_servers).group("parcels").inbox(Inbox::for_producer(txn));
    for topic in &shop.audited_topics {
        consumer = consumer.on(topic, async |tx, event: Msg<RawBody>| {
            sqlx::query("INSERT INTO audit VALUES (?)").bind(event.body.0.to_vec()).execute(&mut **tx).await?;
            Ok(())
        });
    }
    consumer.with_state(Arc::new(shop)).on("ORDER_SHIPPED", Shop::ship).on("RECEIPT_DUE", Shop::confirm)
}

async fn connect(name_servers: &str, file: &std::path::Path) -> Result<(SqlitePool, TxnProducer<SqlitePool>)> {
    let db = SqlitePool::connect(&format!("sqlite://{}?mode=rwc", file.display())).await?;
    sqlx::query("CREATE TABLE IF NOT EXISTS parcels (id INTEGER, state TEXT)").execute(&db).await?;
    sqlx::query("CREATE TABLE IF NOT EXISTS audit (body BLOB)").execute(&db).await?;
    let txn = TxnProducer::connect(name_servers, &db, "parcels", ["RECEIPT_DUE"]).await?;
    Ok((db, txn))
}

#[tokio::main]
async fn main() -> Result<()> {
    let (_db, txn) = connect("127.0.0.1:9876", "shop.db".as_ref()).await?;
    let shop = Shop { confirm_after: Duration::from_secs(14 * 24 * 3600), audited_topics: vec!["SCANS".to_owned()] };
    let shutdown = async { tokio::signal::ctrl_c().await.expect("a signal handler") };
    tokio::spawn(consumer("127.0.0.1:9876", &txn, shop).run_until(shutdown)).await??;
    txn.shutdown().await;
    Ok(())
}

// The test needs the crates mq-embedded and tempfile.
#[cfg(test)]
#[tokio::test]
async fn timer_confirms_the_receipt() -> Result<()> {
    let broker = mq_embedded::TestBroker::start().await?;
    let directory = tempfile::tempdir()?;
    let (db, txn) = connect(&broker.name_servers(), &directory.path().join("shop.db")).await?;
    txn.producer().send(Message::json("ORDER_SHIPPED", &7)).await?;

    let shop = Shop { confirm_after: Duration::from_secs(1), audited_topics: Vec::new() };
    let is_received = async move {
        while sqlx::query("SELECT 1 FROM parcels WHERE state = 'received'").fetch_one(&db).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let running = tokio::spawn(consumer(&broker.name_servers(), &txn, shop).run_until(is_received));
    Ok(tokio::time::timeout(Duration::from_secs(120), running).await???)
}
