//! Handlers run at the isolation level of their inbox, and a conflict between them uses no retry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::future::join_all;
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement};
use serde_json::Value;
use sqlx::PgPool;
use tokio::sync::Barrier;
use txn_sdk::DeliveryResult::{Done, Duplicate};
use txn_sdk::{Consumer, DedupeKey, Inbox, IsolationLevel, Message, Msg, Transaction};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase},
    inbox::paid,
    producer::INSERT_ORDER,
};

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL and MariaDB"]
    async fn serializable_handlers_lose_no_update() {
        for engine in [DatabaseEngine::Postgres, DatabaseEngine::MariaDb] {
            let file = ScratchDatabase::with_orders(engine).await;
            file.run("CREATE TABLE balance (amount BIGINT); INSERT INTO balance VALUES (0)").await;
            let runs = Arc::new(AtomicU32::new(0));
            let both_have_read = Arc::new(Barrier::new(2));
            let inbox = Inbox::new(file.open::<DatabaseConnection>().await).isolation(IsolationLevel::Serializable);
            let consumer = Consumer::builder("127.0.0.1:1").group("ledger").inbox(inbox);
            let consumer =
                consumer.on("DEPOSITED", async move |tx: &mut Transaction<DatabaseConnection>, _: Msg<u32>| {
                    let select = Statement::from_string(tx.get_database_backend(), "SELECT amount FROM balance");
                    let amount: i64 = tx.query_one_raw(select).await?.unwrap().try_get_by_index(0)?;
                    if runs.fetch_add(1, Ordering::Relaxed) < 2 {
                        both_have_read.wait().await;
                    }
                    tx.execute_unprepared(&format!("UPDATE balance SET amount = {}", amount + 1)).await?;
                    Ok(())
                });
            consumer.prepare().await.unwrap();
            let deposits =
                ["1", "2"].map(|body| mq_client::ReceivedMessage::undelivered(Message::new("DEPOSITED", body)));
            assert_eq!(join_all(deposits.map(|deposit| consumer.deliver(deposit))).await, [Done, Done]);
            assert_eq!(file.count("SELECT amount FROM balance").await, 2);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn inbox_causes_no_serialization_failure() {
        let file = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
        let runs = Arc::new(AtomicU32::new(0));
        let both_are_admitted = Arc::new(Barrier::new(2));
        let inbox = Inbox::new(file.open::<PgPool>().await).isolation(IsolationLevel::Serializable);
        let [by_id, by_key] = [DedupeKey::Message, DedupeKey::Business].map(|key| {
            let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(inbox.clone().dedupe_by(key));
            let runs = runs.clone();
            let both_are_admitted = both_are_admitted.clone();
            consumer.on("ORDER_PAID", async move |tx: &mut Transaction<PgPool>, _: Msg<Value>| {
                if matches!(runs.fetch_add(1, Ordering::Relaxed), 1 | 2) {
                    both_are_admitted.wait().await;
                }
                PgPool::run(tx, INSERT_ORDER).await
            })
        });
        by_key.prepare().await.unwrap();
        assert_eq!(by_key.deliver(paid(0)).await, Done);
        // PostgreSQL scans a table that it knows to be small, and so locks all of it.
        file.run("ANALYZE checkback_inbox").await;
        assert_eq!(join_all([1, 2].map(|order| by_id.deliver(paid(order)))).await, [Done, Done]);
        assert_eq!(by_id.deliver(paid(0)).await, Duplicate, "its row has the other key");
        assert_eq!((runs.load(Ordering::Relaxed), file.count("SELECT count(*) FROM checkback_inbox").await), (3, 3));
    }
}
