//! One producer on several databases.

use std::time::Duration;

use sqlx::SqlitePool;
use txn_sdk::{BuildError, TxnError, TxnProducer, Verdict, assign_new_identity};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase},
    fake_broker::{EndBehavior, FakeBroker},
    producer::{LONG, message},
};

const MARKERS: &str = "SELECT count(*) FROM checkback_marker";

async fn database() -> (ScratchDatabase, SqlitePool) {
    let place = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let pool = place.open::<SqlitePool>().await;
    (place, pool)
}

async fn build(broker: &FakeBroker, pools: &[&SqlitePool]) -> Result<TxnProducer<SqlitePool>, BuildError> {
    let builder = TxnProducer::builder(broker.address()).group("orders").topics(["ORDER_PAID"]).send_timeout(LONG);
    let txn = Box::pin(builder.shards(pools.iter().copied().cloned()).deadline(Duration::ZERO).build()).await?;
    txn.registered().await.unwrap();
    Ok(txn)
}

#[tokio::test]
async fn marker_follows_the_callers_transaction_to_its_shard() {
    let broker = FakeBroker::start().await;
    let shards = [database().await, database().await];
    let txn = build(&broker, &[&shards[0].1, &shards[1].1]).await.unwrap();
    for (index, (place, pool)) in shards.iter().enumerate() {
        let mut tx = pool.begin_with("BEGIN IMMEDIATE").await.unwrap();
        txn.publish_in(&mut tx, message()).await.unwrap();
        tx.commit().await.unwrap();
        assert_eq!(broker.ends(index).await, [Verdict::Commit]);
        assert_eq!(place.count(MARKERS).await, 1);
    }
}

#[tokio::test]
async fn checkback_waits_for_an_instance_with_its_shard() {
    let broker = FakeBroker::start().await;
    let (first_place, first) = database().await;
    let (_second_place, second) = database().await;
    let sender = build(&broker, &[&first, &second]).await.unwrap();
    broker.on_end(EndBehavior::FAIL);
    sender.shard(1).unwrap().begin_with(message()).await.unwrap().commit().await.unwrap();
    sender.shutdown().await;

    let outdated = build(&broker, &[&first]).await.unwrap();
    assert_eq!(broker.check(0).await, Verdict::Unknown);
    assert_eq!(broker.outage_responses(), 1, "no check is used up");
    outdated.shutdown().await;

    let _current = build(&broker, &[&first, &second]).await.unwrap();
    assert_eq!(broker.check(0).await, Verdict::Commit);
    assert_eq!(first_place.count(MARKERS).await, 0);
}

#[tokio::test]
async fn ambiguous_shards_are_rejected() {
    let broker = FakeBroker::start().await;
    let (_first_place, first) = database().await;
    let (_second_place, second) = database().await;
    assert!(matches!(build(&broker, &[]).await, Err(BuildError::InvalidShards)));
    let repeated = build(&broker, &[&first, &second, &first]).await;
    assert!(matches!(repeated, Err(BuildError::DuplicateDatabase { first: 0, second: 2 })));
    let txn = build(&broker, &[&first, &second]).await.unwrap();
    assert!(matches!(txn.begin().await, Err(TxnError::ShardRequired)));
    assert!(matches!(txn.begin_with(message()).await, Err(TxnError::ShardRequired)));
    assert!(matches!(txn.shard(2), Err(TxnError::UnknownShard { index: 2, shards: 2 })));
}

#[tokio::test]
async fn message_that_committed_in_a_copy_is_not_rolled_back() {
    let broker = FakeBroker::start().await;
    let (_place, original) = database().await;
    build(&broker, &[&original]).await.unwrap().shutdown().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("copy.db").display().to_string();
    sqlx::query("VACUUM INTO ?").bind(path.clone()).execute(&original).await.unwrap();
    let copy = SqlitePool::connect(&format!("sqlite://{path}")).await.unwrap();

    let sender = build(&broker, &[&copy]).await.unwrap();
    broker.on_end(EndBehavior::FAIL);
    sender.begin_with(message()).await.unwrap().commit().await.unwrap();
    sender.shutdown().await;

    Box::pin(assign_new_identity(&copy)).await.unwrap();
    let _sharded = build(&broker, &[&original, &copy]).await.unwrap();
    assert_eq!(broker.settle(0).await, Verdict::Commit);
}
