//! `TxnProducer::publish_in` in a transaction that the caller began: a message is published if and only if its marker commits.
//! The broker sends no checkback unless a test asks for one, so the verdicts come from the producer's watcher.

use std::time::Duration;

use mq_protocol::codes::response;
use mq_test_support::{equal, eventually};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use sqlx::SqlitePool;
use txn_sdk::{
    MarkerOptions, MarkerStore, Message, PublishReceipt, TRANSACTION_ID_PROPERTY, TxnError, TxnProducer, Verdict,
};

use crate::{
    caller_database::{CallerDatabase, CallerTransaction, SqlxPool, TransactionEnd},
    cancellation::dropped_after,
    databases::{DatabaseEngine, ScratchDatabase, TestPoolOptions, on_all_databases},
    fake_broker::{FakeBroker, SendBehavior},
    producer::{INSERT_ORDER, LONG, outbox_producer, producer, sample},
};

const MARKERS: &str = "SELECT count(*) FROM checkback_marker WHERE state = 1";
const WAITING: &str = "SELECT count(*) FROM checkback_outbox";
const SQLITE_ROLLS_BACK: &str = "INSERT OR ROLLBACK INTO orders (id) VALUES (7), (7)";
const DOWN: SendBehavior = SendBehavior::Reject(response::SERVICE_NOT_AVAILABLE);

/// Adds the two engines that other suites leave out for sea-orm, because here the library begins the transaction.
macro_rules! on_all_databases_and_libraries {
    ($($name:ident),+ $(,)?) => {
        on_all_databases!($($name),+);
        mod also_on_sea_orm {
            crate::databases::column!(mariadb, sea_orm::DatabaseConnection, MariaDb, $($name),+);
            crate::databases::column!(mysql, sea_orm::DatabaseConnection, MySql, $($name),+);
        }
    };
}

on_all_databases_and_libraries!(
    a_plain_commit_publishes_without_a_checkback,
    a_rollback_or_a_drop_cancels_the_half_message,
    a_rollback_to_a_savepoint_cancels_only_the_messages_after_it,
    a_swallowed_error_that_ends_the_transaction_publishes_nothing,
    a_transaction_that_a_statement_has_ended_is_rejected,
    a_transaction_on_another_database_is_rejected,
    an_open_transaction_does_not_use_up_its_checks,
    a_transaction_older_than_the_horizon_is_left_to_checkbacks,
    a_half_message_that_is_not_acknowledged_gets_no_marker,
    the_outbox_keeps_committed_messages_while_the_broker_is_down,
    a_cancelled_publish_follows_its_marker,
    a_failed_publish_leaves_the_transaction_to_its_caller,
    shutdown_sends_the_verdicts_of_ended_transactions,
    shutdown_leaves_an_open_transaction_to_a_checkback,
);

mod on_sqlx_only {
    crate::databases::column!(sqlite, sqlx::SqlitePool, Sqlite, a_connection_without_a_transaction_is_rejected);
    crate::databases::column!(mariadb, sqlx::MySqlPool, MariaDb, a_connection_without_a_transaction_is_rejected);
    crate::databases::column!(mysql, sqlx::MySqlPool, MySql, a_connection_without_a_transaction_is_rejected);
    crate::databases::column!(postgres, sqlx::PgPool, Postgres, a_connection_without_a_transaction_is_rejected);
}

mod on_sqlite_only {
    crate::databases::column!(sqlite, sqlx::SqlitePool, Sqlite, a_swallowed_automatic_rollback_fails_the_commit);
    crate::databases::column!(
        sea_orm_sqlite,
        sea_orm::DatabaseConnection,
        Sqlite,
        a_swallowed_automatic_rollback_fails_the_commit
    );
}

fn message(key: &str) -> Message {
    Message::new("ORDER_PAID", "{}").key(key.to_owned())
}

async fn set_up<D: CallerDatabase>(engine: DatabaseEngine) -> (FakeBroker, ScratchDatabase, D, TxnProducer<D>) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let pool = file.open::<D>().await;
    let txn = producer(&broker, pool.clone(), LONG).await;
    (broker, file, pool, txn)
}

/// Begins a transaction, and inserts an order.
async fn begin_order<D: CallerDatabase>(pool: &D) -> D::CallerTx {
    let mut tx = pool.begin_as_caller().await;
    tx.run(INSERT_ORDER).await.unwrap();
    tx
}

/// Inserts an order, publishes a message with this key, and ends the transaction.
pub(crate) async fn pay<D: CallerDatabase>(
    pool: &D,
    txn: &TxnProducer<D>,
    key: &str,
    end: TransactionEnd,
) -> PublishReceipt {
    let mut tx = begin_order(pool).await;
    let receipt = tx.publish(txn, message(key)).await.unwrap();
    tx.end(end).await.unwrap();
    receipt
}

/// Waits until the first `count` half messages have verdicts.
pub(crate) async fn verdicts(broker: &FakeBroker, count: usize) -> Vec<Verdict> {
    let mut verdicts = Vec::new();
    for index in 0..count {
        verdicts.extend(broker.ends(index).await);
    }
    verdicts
}

async fn a_plain_commit_publishes_without_a_checkback<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    let mut tx = begin_order(&pool).await;
    for key in ["a", "b", "c"] {
        let receipt = tx.publish(&txn, message(key)).await.unwrap();
        let half = broker.last();
        assert_eq!(half.property(TRANSACTION_ID_PROPERTY), Some(&*receipt.transaction_id.to_string()));
        assert_eq!(half.property("UNIQ_KEY"), Some(&*receipt.message_id));
    }
    assert!(broker.published().is_empty());
    tx.end(TransactionEnd::Commit).await.unwrap();
    assert_eq!(verdicts(&broker, 3).await, [Verdict::Commit; 3]);
    assert_eq!((broker.published().len(), file.orders().await), (3, 1));
    assert_eq!(sample(&txn.counters(), "txn_outcome_total", Some("committed")), 3);
    assert_eq!(broker.check(0).await, Verdict::Commit, "a checkback reads the same marker");
}

async fn a_rollback_or_a_drop_cancels_the_half_message<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    pay(&pool, &txn, "rolled-back", TransactionEnd::Rollback).await;
    pay(&pool, &txn, "dropped", TransactionEnd::Drop).await;
    assert_eq!(verdicts(&broker, 2).await, [Verdict::Rollback; 2]);
    assert_eq!((broker.published().len(), file.orders().await), (0, 0));
    assert_eq!(sample(&txn.counters(), "txn_outcome_total", Some("rolled_back")), 2);
    assert_eq!(broker.check(0).await, Verdict::Rollback, "a tombstone stands behind the verdict");
}

async fn a_rollback_to_a_savepoint_cancels_only_the_messages_after_it<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    let mut tx = begin_order(&pool).await;
    tx.publish(&txn, message("before")).await.unwrap();
    tx.run("SAVEPOINT attempt").await.unwrap();
    tx.publish(&txn, message("undone")).await.unwrap();
    tx.run("ROLLBACK TO SAVEPOINT attempt").await.unwrap();
    tx.publish(&txn, message("again")).await.unwrap();
    tx.end(TransactionEnd::Commit).await.unwrap();
    assert_eq!(verdicts(&broker, 3).await, [Verdict::Commit, Verdict::Rollback, Verdict::Commit]);
    assert_eq!(file.orders().await, 1);
}

async fn a_swallowed_error_that_ends_the_transaction_publishes_nothing<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    let fatal = match engine {
        DatabaseEngine::Sqlite => SQLITE_ROLLS_BACK,
        DatabaseEngine::Postgres => "INSERT INTO orders (id) VALUES (7), (7)",
        // A deadlock has this effect.
        DatabaseEngine::MariaDb | DatabaseEngine::MySql => "ROLLBACK",
    };
    let mut tx = begin_order(&pool).await;
    tx.publish(&txn, message("before")).await.unwrap();
    let _swallowed = tx.run(fatal).await;
    let error = tx.publish(&txn, message("after")).await.unwrap_err();
    match engine {
        DatabaseEngine::Postgres => assert!(matches!(error, TxnError::Database(_)), "{error:?}"),
        _ => assert!(matches!(error, TxnError::NoTransaction), "{error:?}"),
    }
    // Only SQLite reports that this commits nothing.
    let _ = tx.end(TransactionEnd::Commit).await;
    assert_eq!(verdicts(&broker, 2).await, [Verdict::Rollback; 2]);
    assert_eq!((file.orders().await, file.count(MARKERS).await), (0, 0));
}

async fn a_swallowed_automatic_rollback_fails_the_commit<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    let mut tx = begin_order(&pool).await;
    tx.publish(&txn, message("a")).await.unwrap();
    tx.run(SQLITE_ROLLS_BACK).await.unwrap_err();
    tx.end(TransactionEnd::Commit).await.unwrap_err();
    assert_eq!((broker.ends(0).await, file.orders().await), (vec![Verdict::Rollback], 0));
}

#[tokio::test]
async fn a_concurrent_statement_that_ends_the_transaction_publishes_nothing() {
    let (broker, file, pool, txn) = set_up::<DatabaseConnection>(DatabaseEngine::Sqlite).await;
    let tx = begin_order(&pool).await;
    // The statement runs while `publish` waits for the half message.
    broker.on_send(SendBehavior::StoreAndHold(response::SUCCESS));
    let statement = async {
        tx.execute_unprepared(SQLITE_ROLLS_BACK).await.unwrap_err();
        broker.on_send(SendBehavior::Store);
    };
    let (published, ()) = tokio::join!(txn.publish_in(&tx, message("a")), statement);
    assert!(matches!(published, Err(TxnError::NoTransaction)), "{published:?}");
    assert_eq!((broker.ends(0).await, file.count(MARKERS).await), (vec![Verdict::Rollback], 0));
}

async fn a_connection_without_a_transaction_is_rejected<D: CallerDatabase + SqlxPool>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    let error = pool.publish_without_transaction(&txn, message("a")).await.unwrap_err();
    assert!(matches!(error, TxnError::NoTransaction), "{error:?}");
    assert_eq!((broker.ends(0).await, file.count(MARKERS).await), (vec![Verdict::Rollback], 0));
}

/// The library still counts the transaction as open, so only the server knows that the marker would commit by itself.
async fn a_transaction_that_a_statement_has_ended_is_rejected<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    let mut tx = begin_order(&pool).await;
    tx.run("COMMIT").await.unwrap();
    let error = tx.publish(&txn, message("a")).await.unwrap_err();
    assert!(matches!(error, TxnError::NoTransaction), "{error:?}");
    assert_eq!((broker.ends(0).await, file.count(MARKERS).await), (vec![Verdict::Rollback], 0));
}

/// The caller ignores the error, and commits.
async fn a_transaction_on_another_database_is_rejected<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    broker.offer("predecessors");
    let pool = file.open::<D>().await;
    let txn = producer(&broker, pool.clone(), LONG).await;
    file.run("DELETE FROM checkback_database").await;
    MarkerStore::open(pool.clone(), "order-service", MarkerOptions::default()).await.unwrap();
    for message in [message("plain"), message("ordered").in_commit_order("k")] {
        let mut tx = begin_order(&pool).await;
        let error = tx.publish(&txn, message).await.unwrap_err();
        assert!(matches!(error, TxnError::OtherDatabase), "{error:?}");
        tx.end(TransactionEnd::Commit).await.unwrap();
    }
    let linked_keys = file.count("SELECT count(*) FROM checkback_order WHERE length(last_tx_id) > 0").await;
    assert_eq!((file.count(MARKERS).await, linked_keys, broker.published().len()), (0, 0, 0));
}

async fn an_open_transaction_does_not_use_up_its_checks<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, _file, pool, txn) = set_up::<D>(engine).await;
    // A fake broker asks only one client, so another instance of the group needs a broker of its own.
    let other_broker = FakeBroker::start().await;
    let other = producer(&other_broker, pool.clone(), Duration::ZERO).await;
    other.registered().await.unwrap();
    let mut tx = begin_order(&pool).await;
    tx.publish(&txn, message("a")).await.unwrap();
    other_broker.add_half(broker.last());
    for (instance, asking) in [("the publishing instance", &broker), ("another instance", &other_broker)] {
        assert_eq!((asking.check(0).await, asking.outage_responses()), (Verdict::Unknown, 1), "{instance}");
    }
    tx.end(TransactionEnd::Commit).await.unwrap();
    assert_eq!(broker.ends(0).await, [Verdict::Commit]);
}

async fn a_transaction_older_than_the_horizon_is_left_to_checkbacks<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, _file, pool, txn) = set_up::<D>(engine).await;
    let mut cleanup = pool.begin_as_caller().await;
    cleanup.run("UPDATE checkback_cleaned SET horizon_ms = 9000000000000000").await.unwrap();
    cleanup.end(TransactionEnd::Commit).await.unwrap();
    pay(&pool, &txn, "a", TransactionEnd::Rollback).await;
    eventually("the watcher gives up", async || equal(sample(&txn.counters(), "txn_in_doubt", None), 1)).await;
    assert_eq!((broker.check(0).await, broker.outage_responses()), (Verdict::Unknown, 0), "the check counts");
}

async fn a_half_message_that_is_not_acknowledged_gets_no_marker<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let pool = file.open::<D>().await;
    let txn = producer(&broker, pool.clone(), Duration::ZERO).await;
    let mut tx = begin_order(&pool).await;
    broker.on_send(DOWN);
    let error = tx.publish(&txn, message("rejected")).await.unwrap_err();
    assert!(matches!(error, TxnError::HalfRejected(_)), "{error:?}");
    broker.on_send(SendBehavior::StoreAndRespond(response::FLUSH_DISK_TIMEOUT));
    let error = tx.publish(&txn, message("not-flushed")).await.unwrap_err();
    assert!(matches!(error, TxnError::HalfUnknown(_)), "{error:?}");
    // The caller ignores both errors.
    tx.end(TransactionEnd::Commit).await.unwrap();
    assert_eq!(file.count(MARKERS).await, 0);
    assert_eq!(broker.settle(0).await, Verdict::Rollback);
}

async fn a_failed_publish_leaves_the_transaction_to_its_caller<D: CallerDatabase>(engine: DatabaseEngine) {
    let (_broker, file, pool, txn) = set_up::<D>(engine).await;
    for (end, orders) in [(TransactionEnd::Rollback, 0), (TransactionEnd::Commit, 1)] {
        let mut tx = begin_order(&pool).await;
        tx.publish(&txn, Message::new("UNKNOWN", "{}")).await.unwrap_err();
        tx.end(end).await.unwrap();
        assert_eq!(file.orders().await, orders, "{end:?}");
    }
}

async fn the_outbox_keeps_committed_messages_while_the_broker_is_down<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let pool = file.open::<D>().await;
    let txn = outbox_producer(&broker, pool.clone()).await;
    broker.on_send(DOWN);
    for (key, end) in [("a", TransactionEnd::Commit), ("b", TransactionEnd::Rollback), ("c", TransactionEnd::Commit)] {
        pay(&pool, &txn, key, end).await;
    }
    assert_eq!((file.orders().await, file.count(WAITING).await), (2, 2));
    broker.on_send(SendBehavior::Store);
    eventually("relayed", async || equal(broker.sorted_published(), ["a", "c"])).await;
    assert_eq!(file.count(WAITING).await, 0);
}

async fn a_cancelled_publish_follows_its_marker<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, _pool, txn) = set_up::<D>(engine).await;
    // The first call prepares the statements. On MySQL, sqlx loses a connection if that is cancelled.
    let pool = file.open_as::<D>(TestPoolOptions { connections: 1, on_connect: None }).await;
    pay(&pool, &txn, "first", TransactionEnd::Commit).await;
    let mut attempts = vec![Verdict::Commit];
    for end in [TransactionEnd::Commit, TransactionEnd::Rollback] {
        // The first poll starts the half message, so each attempt has one.
        for polls in 1.. {
            let markers = file.count(MARKERS).await;
            let mut tx = begin_order(&pool).await;
            let publishing = async { tx.publish(&txn, message("a")).await.unwrap() };
            let is_done = dropped_after(polls, publishing).await;
            tx.end(end).await.unwrap();
            let has_marker = file.count(MARKERS).await > markers;
            let is_committed = end == TransactionEnd::Commit;
            if is_done || !is_committed {
                assert_eq!(has_marker, is_committed, "{end:?} after {polls} polls");
            }
            // The half messages keep the order of the attempts.
            broker.half(attempts.len()).await;
            attempts.push(if has_marker { Verdict::Commit } else { Verdict::Rollback });
            if is_done {
                break;
            }
        }
    }
    assert_eq!(verdicts(&broker, attempts.len()).await, attempts);
}

async fn shutdown_sends_the_verdicts_of_ended_transactions<D: CallerDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let pool = file.open::<D>().await;
    // A shutdown waits for one second, which a starved machine may exceed. Then the test tries again.
    eventually("a shutdown has sent both verdicts", async || {
        let broker = FakeBroker::start().await;
        let txn = producer(&broker, pool.clone(), LONG).await;
        pay(&pool, &txn, "rolled-back", TransactionEnd::Rollback).await;
        pay(&pool, &txn, "committed", TransactionEnd::Commit).await;
        txn.shutdown().await;
        let ends: Vec<_> = broker.half_messages().into_iter().flat_map(|half| half.ends).collect();
        equal(ends, [Verdict::Rollback, Verdict::Commit])
    })
    .await;
}

#[tokio::test]
async fn shutdown_sends_the_verdict_of_a_publish_that_has_just_begun() {
    // A shutdown waits for one second, which a starved machine may exceed. Then the test tries again.
    eventually("a shutdown has sent the verdict", async || {
        let (broker, _file, pool, txn) = set_up::<SqlitePool>(DatabaseEngine::Sqlite).await;
        let mut tx = begin_order(&pool).await;
        let paying = Box::pin(async {
            if tx.publish(&txn, message("a")).await.is_ok() {
                tx.end(TransactionEnd::Commit).await.unwrap();
            }
        });
        // On this runtime's one thread, the watcher sees the shutdown while the half message is still on its way.
        futures_util::future::join(paying, txn.shutdown()).await;
        equal(broker.published(), ["a"])
    })
    .await;
}

async fn shutdown_leaves_an_open_transaction_to_a_checkback<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    let mut tx = begin_order(&pool).await;
    tx.publish(&txn, message("open")).await.unwrap();
    txn.shutdown().await;
    tx.end(TransactionEnd::Commit).await.unwrap();
    let error = pool.begin_as_caller().await.publish(&txn, message("late")).await.unwrap_err();
    assert!(matches!(error, TxnError::ShuttingDown), "{error:?}");
    assert!(broker.last().ends.is_empty());

    let successor = producer(&broker, pool.clone(), LONG).await;
    successor.registered().await.unwrap();
    assert_eq!(broker.settle(0).await, Verdict::Commit);
    assert_eq!((broker.half_messages().len(), file.orders().await), (1, 1));
}
