//! The SDK on Apache RocketMQ's own broker (from Maven Central): transactional send, checkback, inbox and publishing
//! handlers, on the three databases, through both libraries.

use std::time::Duration;

use mq_test_support::{equal, eventually};
use mq_testkit::{apache::ApacheCluster, cluster::create_topics};
use sea_orm::DatabaseConnection;
use sqlx::{MySqlPool, PgPool, SqlitePool};
use txn_sdk::{CommitError, Message, RelayDatabaseOptions, TxnError, TxnProducer, TxnRelay};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase},
    end_to_end::{PaymentScenarioOptions, run_scenario},
    outbox_fixture::{MARKERS, REJECTED_ROWS, TOPIC, create_tables, expect_no_ready_row, plain_insert},
    producer::pay,
};

const WAIT: Duration = Duration::from_secs(180);
/// Apache 5.5.0 records a verdict up to `transactionOpBatchInterval` late, and a check in that gap delivers the
/// message twice.
const CONFIGURATION: &str = "\
flushDiskType=SYNC_FLUSH
mappedFileSizeCommitLog=67108864
messageDelayLevel=1s 1s 1s 1s 1s 1s 2s 2s 2s 3s 3s 4s 4s 5s 5s 6s 6s 7s
transactionTimeOut=1000
transactionCheckInterval=1000
transactionOpBatchInterval=50
";

/// One Java machine for all of it: it takes long enough.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Apache RocketMQ and database servers"]
async fn on_apaches_broker_each_payment_becomes_one_packet_too() {
    let apache = ApacheCluster::start(CONFIGURATION, &[]).await.unwrap();
    let address = apache.name_server.to_string();
    macro_rules! columns {
        ($($topic:literal: $database:ty, $engine:ident;)+) => {$(
            create_topics(&address, &[$topic, concat!($topic, "_ISSUED")], 2).await.unwrap();
            let scenario = PaymentScenarioOptions {
                namesrv: &address,
                topic: $topic,
                check_interval: Duration::from_secs(1),
            };
            run_scenario::<$database>(DatabaseEngine::$engine, scenario, async || {}).await;
        )+};
    }
    columns! {
        "PAID_SQLX_SQLITE": SqlitePool, Sqlite;
        "PAID_SQLX_MARIADB": MySqlPool, MariaDb;
        "PAID_SQLX_MYSQL": MySqlPool, MySql;
        "PAID_SQLX_POSTGRES": PgPool, Postgres;
        "PAID_ORM_SQLITE": DatabaseConnection, Sqlite;
        "PAID_ORM_POSTGRES": DatabaseConnection, Postgres;
    }
    rejects_checkback_extensions(&address).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Apache RocketMQ"]
async fn on_apaches_broker_each_set_has_one_row() {
    let apache = ApacheCluster::start(CONFIGURATION, &[]).await.unwrap();
    let address = apache.name_server.to_string();
    create_topics(&address, &[TOPIC], 2).await.unwrap();
    let database = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    create_tables(&database).await;
    database.run(plain_insert("a b c").leak()).await;
    let pool = database.open::<SqlitePool>().await;
    let _relay = Box::pin(TxnRelay::start(&address, pool, RelayDatabaseOptions::default())).await.unwrap();
    expect_no_ready_row(&database).await;
    assert_eq!(database.count(REJECTED_ROWS).await, 0, "valid rows are rejected");
    eventually("each row has a marker", async || equal(database.count(MARKERS).await, 3)).await;
}

/// The error names the unsupported feature, and nothing is stored. Apache's broker would silently ignore the feature.
async fn rejects_checkback_extensions(namesrv: &str) {
    let place = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let txn = TxnProducer::builder(namesrv)
        .group("beyond")
        .database(place.open::<SqlitePool>().await)
        .topics(["PAID_SQLX_SQLITE"])
        .build()
        .await
        .unwrap();
    txn.registered().await.unwrap();
    let message = || Message::new("PAID_SQLX_SQLITE", "{}");
    for (messages, required) in [
        (vec![message(), message()], "shared-verdict"),
        (vec![message().delay_from_commit(WAIT)], "delay-from-commit"),
        (vec![message().in_commit_order("account-7")], "predecessors"),
        (vec![message().max_checks(3)], "max-checks"),
    ] {
        let rejected = pay(&txn, messages).await;
        assert!(
            matches!(
                &rejected,
                Err(CommitError::RolledBack(TxnError::Unsupported { capability, .. })) if *capability == required
            ),
            "{required}: {rejected:?}"
        );
    }
    assert_eq!(place.orders().await, 0);
    txn.shutdown().await;
}
