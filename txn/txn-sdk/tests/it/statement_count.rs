//! The SDK binds its values, so a server sees few different statements.

use mq_test_support::{equal, eventually};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use serde_json::Value;
use sqlx::PgPool;
use txn_sdk::{Consumer, DeliveryResult, Inbox, Msg, Verdict};

use crate::{
    caller_database::TransactionEnd,
    caller_transactions,
    databases::{DatabaseEngine, ScratchDatabase},
    fake_broker::FakeBroker,
    inbox::paid,
    producer::{LONG, message, outbox_producer, pay, producer},
};

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn entries_of_pg_stat_statements_do_not_grow_with_the_messages() {
        const ROUNDS: usize = 120;
        let settings = [("shared_preload_libraries", "pg_stat_statements")];
        let server = DatabaseServer::start(DatabaseKind::Postgres, &settings).unwrap();
        let shop = ScratchDatabase::at(DatabaseEngine::Postgres, server.url(None)).await;
        shop.run("CREATE EXTENSION pg_stat_statements; CREATE TABLE orders (note TEXT)").await;
        let pool = shop.open::<PgPool>().await;
        let (broker, relayed) = (FakeBroker::start().await, FakeBroker::start().await);
        broker.offer("predecessors");
        let txn = producer(&broker, pool.clone(), LONG).await;
        let outbox = outbox_producer(&relayed, pool.clone()).await;
        let consumer = Consumer::builder("127.0.0.1:1").group("points").inbox(Inbox::new(pool.clone()));
        let consumer = consumer.on_batch("ORDER_PAID", async |_, _: Vec<Msg<Value>>| Ok(()));
        shop.run("SELECT pg_stat_statements_reset()").await;

        for round in 0..ROUNDS {
            pay(&txn, message()).await.unwrap();
            pay(&txn, message().in_commit_order(round.to_string())).await.unwrap();
            caller_transactions::pay(&pool, &txn, "own", TransactionEnd::Commit).await;
            pay(&outbox, message()).await.unwrap();
            let batch = (0..=round % 8).map(|index| paid((8 * round + index) as _)).collect();
            assert!(consumer.deliver_batch(batch).await.iter().all(|result| *result == DeliveryResult::Done));
        }
        assert_eq!(broker.check(0).await, Verdict::Commit);
        let published = || broker.published().len() + relayed.published().len();
        eventually("all are published", async || equal(published(), 4 * ROUNDS)).await;
        let entries = shop.count("SELECT count(*) FROM pg_stat_statements").await;
        assert!(entries <= 100, "{entries} entries");
    }
}
