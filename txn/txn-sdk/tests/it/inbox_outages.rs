//! An outage of the database uses no retries, but a message that breaks its own connection does.

use std::sync::Arc;
use std::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

use mq_client::{Message, Producer};
use mq_embedded::TestBroker;
use mq_test_support::eventually;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use serde_json::Value;
#[cfg(feature = "server-tests")]
use sqlx::{PgPool, postgres::PgPoolOptions};
use txn_sdk::{Consumer, DeliveryResult, Inbox, Msg, Transaction};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases, on_database_servers},
    inbox::paid,
    producer::{INSERT_ORDER, LONG, sample},
};

on_all_databases!(message_is_postponed_while_the_inbox_cannot_be_written);
on_database_servers!(message_fails_only_if_it_keeps_losing_its_connection);

async fn message_is_postponed_while_the_inbox_cannot_be_written<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(Inbox::new(file.open::<D>().await));
    let consumer = consumer.on("ORDER_PAID", async |tx, _: Msg<Value>| D::run(tx, INSERT_ORDER).await);
    consumer.prepare().await.unwrap();
    file.run("ALTER TABLE checkback_inbox RENAME TO elsewhere").await;
    let result = consumer.deliver(paid(1)).await;
    assert!(matches!(result, DeliveryResult::Postponed(_)), "{result:?}");
    file.run("ALTER TABLE elsewhere RENAME TO checkback_inbox").await;
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done);
}

async fn message_fails_only_if_it_keeps_losing_its_connection<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let kill = match engine {
        DatabaseEngine::Postgres => "SELECT pg_terminate_backend(pg_backend_pid())",
        _ => "KILL CONNECTION_ID()",
    };
    for (case, message, kills, is_done, expected_calls) in [
        ("twice", paid(1), 2, true, 3),
        ("always", paid(2), u32::MAX, false, 3),
        ("an operator's repeat", mq_client::ReceivedMessage { repeats: true, ..paid(3) }, 1, false, 1),
    ] {
        let calls = Arc::new(AtomicU32::new(0));
        let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(Inbox::new(file.open::<D>().await));
        let consumer = consumer.with_state(calls.clone()).on("ORDER_PAID", async move |calls, tx, _: Msg<Value>| {
            D::run(tx, if calls.fetch_add(1, Ordering::Relaxed) < kills { kill } else { INSERT_ORDER }).await
        });
        consumer.prepare().await.unwrap();
        let result = consumer.deliver(message).await;
        assert!(
            matches!((&result, is_done), (DeliveryResult::Done, true) | (DeliveryResult::RetryLater(_), false)),
            "{case}: {result:?}"
        );
        assert_eq!(calls.load(Ordering::Relaxed), expected_calls, "{case}");
    }
    assert_eq!(file.orders().await, 1);
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn statement_timeout_in_a_handler_uses_a_retry() {
        let file = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
        let consumer =
            Consumer::builder("127.0.0.1:1").group("red-packet").inbox(Inbox::new(file.open::<PgPool>().await));
        let consumer = consumer.on("ORDER_PAID", async |tx: &mut Transaction<PgPool>, _: Msg<Value>| {
            PgPool::run(tx, "SET LOCAL statement_timeout = 10").await?;
            PgPool::run(tx, "SELECT pg_sleep(60)").await
        });
        consumer.prepare().await.unwrap();
        let result = consumer.deliver(paid(1)).await;
        assert!(matches!(result, DeliveryResult::RetryLater(_)), "{result:?}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn consumer_without_retries_survives_a_database_that_stops_in_its_handler() -> anyhow::Result<()> {
        let broker = TestBroker::start().await?;
        let producer = Producer::builder(broker.name_servers()).group("orders").send_timeout(LONG).build().await?;
        producer.send(Message::new("ORDER_PAID", "{}")).await?;
        let server = Arc::new(DatabaseServer::start(DatabaseKind::Postgres, &[])?);
        for (group, is_ordered) in [("concurrent", false), ("ordered", true)] {
            let pool = PgPoolOptions::new().acquire_timeout(Duration::from_secs(5)).connect(&server.url(None)).await?;
            let has_stopped = Arc::new(AtomicBool::new(false));
            let consumer = Consumer::builder(broker.name_servers()).group(group).inbox(Inbox::new(pool)).max_retries(0);
            let consumer =
                consumer.with_state(server.clone()).on("ORDER_PAID", async move |server, tx, _: Msg<Value>| {
                    if !has_stopped.swap(true, Ordering::Relaxed) {
                        server.stop().unwrap();
                    }
                    PgPool::run(tx, "SELECT 1").await
                });
            let consumer = if is_ordered { consumer.in_order() } else { consumer };
            let counters = consumer.counters();
            let outage = async {
                eventually("two attempts", async || sample(&counters.samples(), "consumer_postponed_total", None) >= 2)
                    .await;
                server.resume().unwrap();
                eventually("the effect", async || sample(&counters.samples(), "consumer_handled_total", None) == 1)
                    .await;
            };
            Box::pin(consumer.run_until(outage)).await?;
            assert_eq!(sample(&counters.samples(), "consumer_failed_total", None), 0, "{group}");
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn message_that_keeps_causing_outages_fails_alone() {
        use DeliveryResult::{Done, Duplicate, Postponed, RetryLater};
        let file = Arc::new(ScratchDatabase::with_orders(DatabaseEngine::Postgres).await);
        let consumer =
            Consumer::builder("127.0.0.1:1").group("red-packet").inbox(Inbox::new(file.open::<PgPool>().await));
        let consumer =
            consumer.with_state(file.clone()).on_batch("ORDER_PAID", async |file, tx, batch: Vec<Msg<Value>>| {
                if batch.iter().all(|paid| paid.body["order"] != 2) {
                    return Ok(());
                }
                // As in a crash, the connection is lost and the next transaction cannot write its inbox row.
                let killed = PgPool::run(tx, "SELECT pg_terminate_backend(pg_backend_pid())").await;
                file.run("ALTER TABLE checkback_inbox RENAME TO elsewhere").await;
                killed
            });
        consumer.prepare().await.unwrap();
        let mut results = Vec::new();
        // The message causes one outage in its batch, and three alone.
        for _ in 0..4 {
            results = consumer.deliver_batch(vec![paid(1), paid(2), paid(3)]).await;
            file.run("ALTER TABLE elsewhere RENAME TO checkback_inbox").await;
        }
        assert!(matches!(results[..], [Duplicate, RetryLater(_), Postponed(_)]), "{results:?}");
        assert_eq!(consumer.deliver(paid(3)).await, Done);
    }
}
