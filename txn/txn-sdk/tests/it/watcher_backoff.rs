//! How the watcher looks for the marker of a caller's transaction. The test sets the clock and starts each look.

use std::{future::ready, sync::Arc, time::Duration};

use mq_client::{ClientError, HalfReceipt, MessageQueue, SendError};
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use sqlx::SqlitePool;
use txn_sdk::{
    DatabaseError, MarkerOptions, Message, PublishMode, TxnProducer, Verdict,
    simulation::{SimulatedBroker, SimulatedTime, StepFuture, set_time},
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase},
    producer::{message, sample},
};

/// Acknowledges every half message and every verdict.
struct AcknowledgingBroker;

impl SimulatedBroker for AcknowledgingBroker {
    fn queues(&self, _: &str) -> Vec<MessageQueue> {
        Vec::new()
    }

    fn send_half(&self, message: Message) -> StepFuture<Result<HalfReceipt, SendError>> {
        Box::pin(ready(Ok(HalfReceipt {
            group: "order-service".into(),
            topic: message.topic().into(),
            message_id: "1".into(),
            transaction_id: "1".into(),
            broker_name: "simulated".into(),
            half_offset: QueueOffset(0),
            log_offset: LogOffset(0),
        })))
    }

    fn end(&self, _: HalfReceipt, _: Verdict) -> StepFuture<Result<(), ClientError>> {
        Box::pin(ready(Ok(())))
    }
}

fn set_uptime(uptime_ms: u64) {
    set_time(Some(SimulatedTime { wall: UnixMillis(1_700_000_000_000), uptime: Duration::from_millis(uptime_ms) }));
}

#[tokio::test]
async fn the_watcher_looks_less_often_for_an_older_marker() {
    for (age_ms, interval_ms) in [(0, 2), (400, 100), (10_000, 200)] {
        set_uptime(0);
        let file = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
        let pool = file.open::<SqlitePool>().await;
        let broker = Arc::new(AcknowledgingBroker);
        let options = MarkerOptions::default();
        let building = TxnProducer::simulated(
            broker,
            "order-service",
            &["ORDER_PAID"],
            pool.clone(),
            options,
            PublishMode::HalfMessages,
        );
        let txn = Box::pin(building).await.unwrap();
        let tasks = txn.background_tasks();
        let commits_found_at = async |uptime_ms: u64| {
            set_uptime(uptime_ms);
            tasks.run_watcher().await.unwrap();
            sample(&txn.counters(), "txn_outcome_total", Some("committed"))
        };
        let mut tx = pool.begin().await.unwrap();
        txn.publish_in(&mut tx, message()).await.unwrap();
        assert_eq!(commits_found_at(age_ms).await, 0, "the transaction is open");
        tx.commit().await.unwrap();
        assert_eq!(commits_found_at(age_ms + interval_ms - 1).await, 0, "at an age of {age_ms} ms");
        assert_eq!(commits_found_at(age_ms + interval_ms).await, 1, "at an age of {age_ms} ms");
    }
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn the_watcher_trusts_a_tombstone_only_in_its_own_postgres_database() {
        set_uptime(0);
        let shop = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
        let pool = shop.open::<sqlx::PgPool>().await;
        let broker = Arc::new(AcknowledgingBroker);
        let options = MarkerOptions::default();
        let building = TxnProducer::simulated(
            broker,
            "order-service",
            &["ORDER_PAID"],
            pool.clone(),
            options,
            PublishMode::HalfMessages,
        );
        let txn = Box::pin(building).await.unwrap();
        let tasks = txn.background_tasks();
        let mut tx = pool.begin().await.unwrap();
        txn.publish_in(&mut tx, message()).await.unwrap();
        tx.commit().await.unwrap();
        shop.run("UPDATE checkback_marker SET state = 2").await;
        let toggle_id = "UPDATE checkback_database SET id = set_byte(id, 0, 255 - get_byte(id, 0))";
        shop.run(toggle_id).await;
        assert!(matches!(tasks.run_watcher().await, Err(DatabaseError::DatabaseChanged)));
        shop.run(toggle_id).await;
        set_uptime(1000);
        tasks.run_watcher().await.unwrap();
        assert_eq!(sample(&txn.counters(), "txn_outcome_total", Some("rolled_back")), 1);
    }
}
