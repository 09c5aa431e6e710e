//! Each tenant has a schema with the SDK's tables, and handlers switch their session to it.

use std::sync::Arc;

use sea_orm::{ConnectionTrait, DatabaseConnection};
use serde_json::Value;
use txn_sdk::{Consumer, DeliveryResult, Inbox, Msg, Transaction};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestPoolOptions},
    fake_broker::FakeBroker,
    inbox::paid,
    producer::{INSERT_ORDER, LONG, message, producer},
};

/// Returns a tenant's database, and the statement that switches a session to it.
async fn tenant(engine: DatabaseEngine) -> (ScratchDatabase, String) {
    let tenant = ScratchDatabase::with_orders(engine).await;
    Inbox::new(tenant.open::<DatabaseConnection>().await).prepare().await.unwrap();
    let query = match engine {
        DatabaseEngine::Postgres => "SELECT 'SET search_path = ' || current_schema()",
        _ => "SELECT CONCAT('USE ', DATABASE())",
    };
    let switch = tenant.rows(query).await[0].try_get_by_index(0).unwrap();
    (tenant, switch)
}

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL and MariaDB"]
    async fn setting_that_a_handler_leaves_on_its_session_repeats_no_effect() {
        for engine in [DatabaseEngine::Postgres, DatabaseEngine::MariaDb] {
            let (broker, shared) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
            let [(first, to_first), (second, to_second)] = [tenant(engine).await, tenant(engine).await];
            let pool = shared.open_as::<DatabaseConnection>(TestPoolOptions { connections: 1, on_connect: None }).await;
            let txn = producer(&broker, pool, LONG).await;
            let consumer = Consumer::builder("127.0.0.1:1").group("points").inbox(Inbox::for_producer(&txn));
            let consumer = consumer.with_state(Arc::new([to_first, to_second])).on(
                "ORDER_PAID",
                async |switches, tx: &mut Transaction<DatabaseConnection>, paid: Msg<Value>| {
                    tx.execute_unprepared(&switches[paid.body["order"].as_u64().unwrap() as usize % 2]).await?;
                    tx.execute_unprepared(INSERT_ORDER).await?;
                    Ok(tx.publish(message())?)
                },
            );
            for expected in [DeliveryResult::Done, DeliveryResult::Duplicate] {
                for order in 0..20 {
                    assert_eq!(consumer.deliver(paid(order)).await, expected, "{engine:?}, order {order}");
                }
            }
            assert_eq!((first.orders().await, second.orders().await), (10, 10), "{engine:?}");
        }
    }
}
