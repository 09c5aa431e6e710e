//! The network to the database, cut between COMMIT and its response or anywhere else, by a proxy: who called is told
//! "in doubt" or "nothing", and rows and message agree in the end.

use std::time::Duration;

use mq_test_support::{equal, eventually};
use mq_testkit::database_proxy::{ConnectionCutPoint, CuttingProxy};
use serde_json::Value;
use txn_sdk::{CommitError, Consumer, DeliveryResult, Inbox, Msg, Transaction, TxnError, Verdict};

use crate::{
    caller_database::{CallerDatabase, TransactionEnd},
    caller_transactions,
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, TestPoolOptions, on_all_databases},
    fake_broker::FakeBroker,
    inbox::paid,
    producer::{INSERT_ORDER, LONG, message, pay, producer},
};

const POOL: TestPoolOptions = TestPoolOptions { connections: 4, on_connect: None };

on_all_databases!(
    a_cut_within_the_commit_is_in_doubt_and_settled_by_the_checkback,
    a_delivery_that_is_cut_within_its_commit_has_one_effect_and_publishes_once,
    rows_and_message_agree_wherever_the_cut_falls,
);

// Each of these tests waits 30 s for the timeout of a statement, which is the same for all databases.
mod on_sqlx_only {
    crate::databases::column!(
        postgres,
        sqlx::PgPool,
        Postgres,
        the_watcher_continues_after_a_lookup_that_hangs,
        the_watcher_continues_after_a_tombstone_that_hangs
    );
}

/// Returns `None` for a database without a network.
async fn proxy_before(place: &ScratchDatabase) -> Option<CuttingProxy> {
    if place.engine == DatabaseEngine::Sqlite {
        return None;
    }
    Some(CuttingProxy::start(place.url()).unwrap())
}

async fn a_cut_within_the_commit_is_in_doubt_and_settled_by_the_checkback<D: TestDatabase>(engine: DatabaseEngine) {
    for (cut, settled, orders) in [
        (ConnectionCutPoint::BeforeCommit, Verdict::Rollback, 0),
        (ConnectionCutPoint::AfterCommit, Verdict::Commit, 1),
    ] {
        let (broker, place) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        let Some(proxy) = proxy_before(&place).await else { return };
        let txn = producer(&broker, D::open(&proxy.url, POOL).await, Duration::ZERO).await;
        let mut transaction = txn.begin_with(message()).await.unwrap();
        D::run(&mut transaction, INSERT_ORDER).await.unwrap();
        proxy.arm(cut);
        let sent = transaction.commit().await;
        assert!(matches!(sent, Err(CommitError::InDoubt(_))), "{cut:?}: {sent:?}");
        assert_eq!(broker.settle(0).await, settled, "{cut:?}");
        assert_eq!(broker.last().ends, [], "{cut:?}: never a verdict that is not known");
        assert_eq!(place.orders().await, orders, "{cut:?}");
        // The pool is none the worse.
        pay(&txn, message()).await.unwrap();
        assert_eq!(place.orders().await, orders + 1, "{cut:?}");
    }
}

async fn a_delivery_that_is_cut_within_its_commit_has_one_effect_and_publishes_once<D: TestDatabase>(
    engine: DatabaseEngine,
) {
    for (cut, again) in [
        (ConnectionCutPoint::BeforeCommit, DeliveryResult::Done),
        (ConnectionCutPoint::AfterCommit, DeliveryResult::Duplicate),
    ] {
        let (broker, place) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        let Some(proxy) = proxy_before(&place).await else { return };
        let txn = producer(&broker, D::open(&proxy.url, POOL).await, Duration::ZERO).await;
        let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(Inbox::for_producer(&txn)).on(
            "ORDER_PAID",
            async |tx: &mut Transaction<D>, _: Msg<Value>| {
                D::run(tx, INSERT_ORDER).await?;
                Ok(tx.publish(message())?)
            },
        );
        proxy.arm(cut);
        assert_eq!(consumer.deliver(paid(1)).await, again, "{cut:?}: the second attempt uses no retry");
        for index in 0..broker.half_messages().len() {
            broker.settle(index).await;
        }
        assert_eq!(broker.half(0).await.ends, [], "{cut:?}: never a verdict that is not known");
        assert_eq!((place.orders().await, broker.published().len()), (1, 1), "{cut:?}");
    }
}

/// The connection ends before each chunk that a transaction sends, one after the other, until one comes through whole.
async fn rows_and_message_agree_wherever_the_cut_falls<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, place) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let Some(proxy) = proxy_before(&place).await else { return };
    let txn = producer(&broker, D::open(&proxy.url, POOL).await, Duration::ZERO).await;
    let (mut orders, mut outcomes) = (0, [0, 0, 0]);
    // False: the statement has failed.
    let work = async || -> Result<bool, CommitError> {
        let mut tx = txn.begin_with(message()).await.map_err(CommitError::RolledBack)?;
        if D::run(&mut tx, INSERT_ORDER).await.is_err() {
            return Ok(false);
        }
        tx.commit().await.map(|_| true)
    };
    for (index, pieces) in (0..).enumerate() {
        proxy.arm(ConnectionCutPoint::AfterWrites(pieces));
        let sent = work().await;
        let came_through = proxy.is_armed();
        proxy.disarm();
        broker.half(index).await;
        let verdict = broker.settle(index).await;
        orders += i64::from(verdict == Verdict::Commit);
        assert_eq!(place.orders().await, orders, "{pieces} pieces: {sent:?}");
        let (outcome, ends) = match sent {
            Ok(true) => (0, vec![Verdict::Commit]),
            Err(CommitError::InDoubt(_)) => (1, vec![]),
            Ok(false) | Err(CommitError::RolledBack(TxnError::Database(_) | TxnError::CommitRejected(_))) => {
                (2, vec![Verdict::Rollback])
            }
            Err(error) => panic!("{pieces} pieces: {error}"),
        };
        outcomes[outcome] += 1;
        assert!(ends.iter().all(|end| *end == verdict), "{pieces} pieces: {ends:?}, the check says {verdict:?}");
        eventually("the verdict, if it is known", async || equal(&broker.last().ends, &ends)).await;
        if came_through {
            break;
        }
    }
    assert!(outcomes.iter().all(|seen| *seen > 0), "committed, in doubt, nothing: {outcomes:?}");
}

/// Ends one transaction of the caller before the watcher hangs in `sql`, and one while it hangs. Returns their verdicts.
/// The broker sends no checkback.
async fn verdicts_around_a_hang<D: CallerDatabase>(
    engine: DatabaseEngine,
    sql: &'static str,
    end: TransactionEnd,
) -> Vec<Verdict> {
    let (broker, place) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let proxy = proxy_before(&place).await.unwrap();
    let pool = D::open(&proxy.url, POOL).await;
    let txn = producer(&broker, pool.clone(), LONG).await;
    proxy.arm(ConnectionCutPoint::HangAt(sql));
    caller_transactions::pay(&pool, &txn, "before", end).await;
    eventually("the statement hangs", async || !proxy.is_armed()).await;
    caller_transactions::pay(&pool, &txn, "meanwhile", end).await;
    caller_transactions::verdicts(&broker, 2).await
}

async fn the_watcher_continues_after_a_lookup_that_hangs<D: CallerDatabase>(engine: DatabaseEngine) {
    let lookup = "checkback_marker WHERE tx_id = ANY";
    assert_eq!(verdicts_around_a_hang::<D>(engine, lookup, TransactionEnd::Commit).await, [Verdict::Commit; 2]);
}

async fn the_watcher_continues_after_a_tombstone_that_hangs<D: CallerDatabase>(engine: DatabaseEngine) {
    let tombstone = "ON CONFLICT (tx_id) DO NOTHING";
    assert_eq!(verdicts_around_a_hang::<D>(engine, tombstone, TransactionEnd::Rollback).await, [Verdict::Rollback; 2]);
}
