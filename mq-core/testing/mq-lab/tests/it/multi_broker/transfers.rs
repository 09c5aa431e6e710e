//! A drain while transactions with two sends keep running.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use mq_test_support::{equal, eventually};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::scaling::{self, BROKER_A, BROKER_B};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

const TOPIC: &str = "transfers";
const WRITERS: i64 = 8;
/// A writer spends most of its time between its two sends, so some transaction spans every fence.
const WORK_TIME: Duration = Duration::from_millis(200);

/// `publish_in` sends each half message at its call, so the debit stays open while the credit waits at a fence.
async fn transfer(txn: &TxnProducer<PgPool>, pool: &PgPool, writer: i64, version: i64) -> Result<()> {
    let entry = |account: i64| Message::json(TOPIC, &(account, version)).in_commit_order(format!("account-{account}"));
    let mut tx = pool.begin().await?;
    Box::pin(txn.publish_in(&mut tx, entry(2 * writer))).await?;
    tokio::time::sleep(WORK_TIME).await;
    Box::pin(txn.publish_in(&mut tx, entry(2 * writer + 1))).await?;
    Ok(tx.commit().await?)
}

async fn insert_effect(tx: &mut Transaction<PgPool>, entry: Msg<(i64, i64)>) -> Result<()> {
    let (account, version) = entry.body;
    sqlx::query("INSERT INTO effects VALUES ($1, $2)").bind(account).bind(version).execute(&mut **tx).await?;
    Ok(())
}

fn replace_broker(mut cluster: MultiBrokerCluster) -> MultiBrokerCluster {
    cluster.start_broker(BROKER_B).unwrap();
    cluster.mq(&["admin", "broker", "add", BROKER_B]).unwrap();
    cluster.wait_for_views().unwrap();
    scaling::remove(&mut cluster, BROKER_A, BROKER_B).unwrap();
    scaling::wait_for_messages(&cluster, BROKER_B, TOPIC, 32).unwrap();
    cluster
}

#[tokio::test]
#[ignore = "slow"]
async fn a_drain_ends_in_order_while_eight_writers_transfer() {
    let settings = vec!["drainRouteRefreshMs=1000".into(), "drainTimerHorizonMs=1000".into()];
    let cluster =
        MultiBrokerCluster::start(MultiBrokerOptions { brokers: 1, settings, ..MultiBrokerOptions::default() })
            .unwrap();
    scaling::put_topic(&cluster, TOPIC, 4).unwrap();
    let server = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
    // The consumer needs connections while all writers hold theirs.
    let pool = PgPoolOptions::new().max_connections(32).connect(&server.url(None)).await.unwrap();
    sqlx::query("CREATE TABLE effects (account BIGINT, version BIGINT, seq BIGSERIAL)").execute(&pool).await.unwrap();
    let builder = TxnProducer::builder(cluster.name_servers()).group("accounts").topics([TOPIC]);
    let txn = Box::pin(builder.database(pool.clone()).build()).await.unwrap();
    let consumer = Consumer::builder(cluster.name_servers()).group("statements").inbox(Inbox::new(pool.clone()));
    let commit = async |writer: i64, version: i64| {
        eventually("the transfer commits", async || Box::pin(transfer(&txn, &pool, writer, version)).await).await;
    };
    // All keys get their home before there is a second broker.
    join_all((0..WRITERS).map(|writer| commit(writer, 0))).await;

    let operator = tokio::task::spawn_blocking(move || replace_broker(cluster));
    let writers = (0..WRITERS).map(async |writer| {
        let mut count = 1;
        while !operator.is_finished() {
            commit(writer, count).await;
            count += 1;
        }
        count
    });
    let consuming = tokio::spawn(consumer.on(TOPIC, insert_effect).in_order().run_until(std::future::pending()));
    let counts = join_all(writers).await;
    let _cluster = operator.await.unwrap();

    for account in 0..2 * WRITERS {
        let expected: Vec<i64> = (0..counts[account as usize / 2]).collect();
        eventually(format!("account {account} has its entries in order"), async || {
            let query = sqlx::query_scalar("SELECT version FROM effects WHERE account = $1 ORDER BY seq");
            let versions: Vec<i64> = query.bind(account).fetch_all(&pool).await.unwrap();
            equal(&versions, &expected)
        })
        .await;
    }
    consuming.abort();
}
