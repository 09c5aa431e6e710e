//! Commit order: each half message refers to the last committed message of its order key, and goes to the key's queue.

use std::{collections::BTreeSet, future::ready, time::Duration};

use futures_util::future::join_all;
use mq_client::property::{KEYS, ORDER_AFTER, ORDER_HOME, SDK_TRANSACTION};
use mq_protocol::codes::response;
use mq_test_support::{equal, eventually};
use sea_orm::DatabaseConnection;
use sqlx::SqlitePool;
use txn_sdk::{
    CommitError, Consumer, DatabaseError, DeliveryResult, Inbox, MarkerOptions, MarkerStore, Message, Msg, TxnError,
    TxnProducer, Verdict,
};

use crate::{
    caller_database::{CallerDatabase, CallerTransaction, TransactionEnd},
    cancellation::dropped_after,
    databases::{
        DatabaseEngine, Isolation, ScratchDatabase, TestDatabase, TestPoolOptions, on_all_databases,
        on_database_servers,
    },
    fake_broker::{EndBehavior, FakeBroker, SendBehavior, StoredHalf},
    inbox::paid,
    producer::{LONG, pay, producer, sample},
};

on_all_databases!(
    all_ways_to_publish_continue_one_chain,
    a_message_that_did_not_commit_is_no_predecessor,
    a_cancelled_publish_is_a_predecessor_if_its_marker_commits,
    concurrent_commits_have_different_predecessors,
    keys_are_compared_by_their_bytes,
    each_key_of_a_large_commit_continues_its_own_chain,
    cleanup_deletes_only_expired_keys_of_its_group,
);
on_database_servers!(an_old_snapshot_never_gives_a_stale_predecessor, first_ordered_message_commits_at_each_isolation);

fn ordered(name: &str, key: &str) -> Message {
    Message::new("ORDER_PAID", "{}").key(name.to_owned()).in_commit_order(key.to_owned())
}

async fn set_up<D: TestDatabase>(engine: DatabaseEngine) -> (FakeBroker, ScratchDatabase, D, TxnProducer<D>) {
    let broker = FakeBroker::start().await;
    broker.offer("predecessors,shared-verdict");
    let file = ScratchDatabase::with_orders(engine).await;
    let pool = file.open::<D>().await;
    let txn = producer(&broker, pool.clone(), LONG).await;
    (broker, file, pool, txn)
}

/// Follows the predecessors of the last half message. Returns the names of that chain, the oldest first.
fn chain(broker: &FakeBroker) -> Vec<String> {
    let halves = broker.half_messages();
    let predecessor = |half: &&StoredHalf| {
        let id = half.property(ORDER_AFTER)?;
        Some(halves.iter().find(|other| other.property(SDK_TRANSACTION) == Some(id)).unwrap())
    };
    let chain: Vec<_> = std::iter::successors(halves.last(), predecessor).take(halves.len() + 1).collect();
    chain.iter().rev().map(|half| half.property(KEYS).unwrap().to_owned()).collect()
}

async fn all_ways_to_publish_continue_one_chain<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, _file, pool, txn) = set_up::<D>(engine).await;
    let mut tx = txn.begin_with(ordered("begin_with", "k")).await.unwrap();
    tx.publish([ordered("set", "k"), ordered("set", "k")]).unwrap();
    tx.publish(ordered("publish", "k")).unwrap();
    tx.commit().await.unwrap();

    let mut tx = pool.begin_as_caller().await;
    tx.publish(&txn, ordered("own-1", "k")).await.unwrap();
    tx.publish(&txn, ordered("own-2", "k")).await.unwrap();
    tx.end(TransactionEnd::Commit).await.unwrap();

    let consumer = Consumer::builder("no broker")
        .group("ledger")
        .inbox(Inbox::for_producer(&txn))
        .on("ORDER_PAID", async |tx, _: Msg<serde_json::Value>| Ok(tx.publish(ordered("handler", "k"))?));
    consumer.prepare().await.unwrap();
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done);
    assert_eq!(chain(&broker), ["begin_with", "set", "publish", "own-1", "own-2", "handler"]);
}

async fn a_message_that_did_not_commit_is_no_predecessor<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, _file, pool, txn) = set_up::<D>(engine).await;
    pay(&txn, ordered("first", "k")).await.unwrap();

    let mut tx = txn.begin_with(ordered("ended", "k")).await.unwrap();
    let end = if engine == DatabaseEngine::Postgres { "SELECT 1 / 0" } else { "ROLLBACK" };
    let _swallowed = D::run(&mut tx, end).await;
    tx.commit().await.unwrap_err();

    let mut tx = pool.begin_as_caller().await;
    tx.run("SAVEPOINT attempt").await.unwrap();
    tx.publish(&txn, ordered("savepoint", "k")).await.unwrap();
    tx.run("ROLLBACK TO SAVEPOINT attempt").await.unwrap();
    broker.on_send(SendBehavior::StoreAndRespond(response::FLUSH_DISK_TIMEOUT));
    tx.publish(&txn, ordered("ignored-error", "k")).await.unwrap_err();
    tx.end(TransactionEnd::Commit).await.unwrap();
    pay(&txn, ordered("unacknowledged", "k")).await.unwrap_err();

    broker.on_send(SendBehavior::Store);
    pay(&txn, ordered("last", "k")).await.unwrap();
    assert_eq!(chain(&broker), ["first", "last"]);
}

async fn concurrent_commits_have_different_predecessors<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, _file, _pool, txn) = set_up::<D>(engine).await;
    pay(&txn, [ordered("first", "a"), ordered("first", "b")]).await.unwrap();
    // The opposite orders would deadlock if the keys were not sorted.
    let sets = [["a", "b"], ["b", "a"]].repeat(8).into_iter().map(|keys| keys.map(|key| ordered("next", key)));
    for paid in join_all(sets.map(|set| pay(&txn, set))).await {
        paid.unwrap();
    }
    assert_eq!(chain(&broker).len(), 17);
}

async fn each_key_of_a_large_commit_continues_its_own_chain<D: TestDatabase>(engine: DatabaseEngine) {
    const KEYS: i64 = 39;
    let (broker, file, _pool, txn) = set_up::<D>(engine).await;
    for rounds in [["a", "b"], ["c", "d"]] {
        let mut tx = txn.begin().await.unwrap();
        for round in rounds {
            (0..KEYS).for_each(|key| tx.publish(ordered(&format!("{round}{key}"), &key.to_string())).unwrap());
        }
        tx.commit().await.unwrap();
    }
    assert_eq!(file.count("SELECT count(*) FROM checkback_marker").await, 4 * KEYS);
    for key in 0..KEYS {
        pay(&txn, ordered(&format!("e{key}"), &key.to_string())).await.unwrap();
        assert_eq!(chain(&broker), ["a", "b", "c", "d", "e"].map(|round| format!("{round}{key}")));
    }
}

async fn keys_are_compared_by_their_bytes<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, _file, _pool, txn) = set_up::<D>(engine).await;
    let longest = "é".repeat(64);
    for key in ["e", "E", "e ", "é", "e\0", r"\'; --", longest.as_str()] {
        pay(&txn, ordered("first", key)).await.unwrap();
        pay(&txn, ordered("second", key)).await.unwrap();
        assert_eq!(chain(&broker), ["first", "second"], "{key:?}");
    }
}

async fn cleanup_deletes_only_expired_keys_of_its_group<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, pool, txn) = set_up::<D>(engine).await;
    pay(&txn, [ordered("old", "idle"), ordered("old", "busy")]).await.unwrap();
    file.run("UPDATE checkback_order SET updated_hour = 1").await;
    pay(&txn, ordered("recent", "busy")).await.unwrap();
    for (group, remaining) in [("other-service", 2), ("order-service", 1)] {
        let markers = MarkerStore::open(pool.clone(), group, MarkerOptions::default()).await.unwrap();
        markers.clean(mq_client::now()).await.unwrap();
        assert_eq!(file.count("SELECT count(*) FROM checkback_order").await, remaining, "{group}");
    }
    pay(&txn, ordered("new", "busy")).await.unwrap();
    assert_eq!(chain(&broker), ["old", "recent", "new"]);
}

async fn an_old_snapshot_never_gives_a_stale_predecessor<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, _pool, txn) = set_up::<D>(engine).await;
    pay(&txn, ordered("first", "k")).await.unwrap();
    let pool = file.open_isolated::<D>(Isolation::Repeatable).await;
    let mut tx = pool.begin_as_caller().await;
    tx.run("SELECT count(*) FROM checkback_order").await.unwrap();
    pay(&txn, ordered("second", "k")).await.unwrap();
    match tx.publish(&txn, ordered("third", "k")).await {
        Ok(_) => assert_eq!(chain(&broker), ["first", "second", "third"]),
        // A server with snapshot isolation rejects the lock.
        Err(error) => assert_eq!(chain(&broker), ["first", "second"], "{error}"),
    }
}

/// The first one also lists its topic in `checkback_direct_topic`, which must not wait for the transaction's own locks.
async fn first_ordered_message_commits_at_each_isolation<D: TestDatabase>(engine: DatabaseEngine) {
    for isolation in [Isolation::Lowest, Isolation::Repeatable, Isolation::Serializable] {
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        broker.offer("predecessors");
        let txn = producer(&broker, file.open_isolated::<D>(isolation).await, LONG).await;
        let paid = pay(&txn, ordered("first", "k")).await;
        assert!(paid.is_ok(), "{isolation:?}: {paid:?}");
    }
}

crate::databases::on_each_engine!(
    #[tokio::test]
    concurrent_calls_in_one_transaction_do_not_fork_the_chain
);

async fn concurrent_calls_in_one_transaction_do_not_fork_the_chain(engine: DatabaseEngine) {
    let (broker, _file, pool, txn) = set_up::<DatabaseConnection>(engine).await;
    let tx = pool.begin_as_caller().await;
    // The first call pauses when it has read the key's row and sent its half message. The broker runs on this thread.
    let mut first = Box::pin(txn.publish_in(&tx, ordered("a", "k")));
    std::future::poll_fn(|context| {
        if !broker.half_messages().is_empty() {
            return std::task::Poll::Ready(());
        }
        first.as_mut().poll(context).map(|result| panic!("no half message was sent: {result:?}"))
    })
    .await;
    txn.publish_in(&tx, ordered("b", "k")).await.unwrap();
    let error = first.await.unwrap_err();
    assert!(matches!(error, TxnError::Database(DatabaseError::OrderKeyChanged)), "{error:?}");
}

async fn a_cancelled_publish_is_a_predecessor_if_its_marker_commits<D: CallerDatabase>(engine: DatabaseEngine) {
    let (broker, file, _pool, txn) = set_up::<D>(engine).await;
    // The first call prepares the statements, so that the others are cancelled while they run.
    let pool = file.open_as::<D>(TestPoolOptions { connections: 1, on_connect: None }).await;
    let mut tx = pool.begin_as_caller().await;
    tx.publish(&txn, ordered("first", "k")).await.unwrap();
    tx.end(TransactionEnd::Commit).await.unwrap();
    for polls in 1.. {
        let mut tx = pool.begin_as_caller().await;
        let is_done = dropped_after(polls, async { tx.publish(&txn, ordered("any", "k")).await.unwrap() }).await;
        tx.end(TransactionEnd::Commit).await.unwrap();
        if is_done {
            break;
        }
    }
    if engine != DatabaseEngine::Postgres {
        // This is the row after a call that stopped right behind its marker.
        file.run("UPDATE checkback_order SET pending_tx_id = last_tx_id, last_tx_id = x''").await;
    }
    pay(&txn, ordered("last", "k")).await.unwrap();
    assert_eq!(chain(&broker).len() as i64, file.count("SELECT count(*) FROM checkback_marker WHERE state = 1").await);
}

#[tokio::test]
async fn messages_of_the_commit_follow_those_published_on_its_connection() {
    let (broker, _file, _pool, txn) = set_up::<SqlitePool>(DatabaseEngine::Sqlite).await;
    let mut tx = txn.begin_with(ordered("commit", "k")).await.unwrap();
    txn.publish_in(&mut tx, ordered("connection", "k")).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(chain(&broker), ["connection", "commit"]);
}

#[tokio::test]
async fn an_ordered_commit_does_not_wait_for_its_verdict() {
    let (broker, _file, _pool, txn) = set_up::<SqlitePool>(DatabaseEngine::Sqlite).await;
    broker.on_end(EndBehavior::Hold);
    pay(&txn, ordered("first", "k")).await.unwrap();
    eventually("the verdict arrives", async || equal(broker.held_ends(), 1)).await;
    assert_eq!(sample(&txn.counters(), "txn_end_lost_total", None), 0);
}

#[tokio::test]
async fn keys_keep_their_home_when_a_dead_broker_joins_the_route() {
    let (broker, _file, pool, before) = set_up::<SqlitePool>(DatabaseEngine::Sqlite).await;
    pay(&before, [ordered("old", "1"), ordered("old", "2")]).await.unwrap();
    broker.add_dead_broker();
    let after = producer(&broker, pool, LONG).await;
    // One of two consecutive keys hashes to the dead broker.
    pay(&after, ordered("new", "1")).await.unwrap();
    pay(&after, ordered("new", "2")).await.unwrap();
    let halves = broker.half_messages();
    let homes: BTreeSet<_> = halves.iter().map(|half| half.property(ORDER_HOME)).collect();
    assert_eq!(homes, BTreeSet::from([Some("scripted:0")]));
}

#[tokio::test]
async fn a_key_of_a_drained_broker_forms_a_set_with_keys_of_its_successor() {
    for other in ["here", "new"] {
        let (broker, file, _pool, txn) = set_up::<SqlitePool>(DatabaseEngine::Sqlite).await;
        pay(&txn, ["here", "moved"].map(|key| ordered("first", key))).await.unwrap();
        file.run("UPDATE checkback_order SET home = CAST('drained:3' AS BLOB) WHERE order_key = CAST('moved' AS BLOB)")
            .await;
        pay(&txn, [other, "moved"].map(|key| ordered("second", key))).await.unwrap();
        let halves = broker.half_messages();
        let homes: BTreeSet<_> = halves[2..].iter().map(|half| half.property(ORDER_HOME)).collect();
        assert_eq!(homes, BTreeSet::from([Some("scripted:0"), Some("scripted:3")]), "{other}");
    }
}

#[tokio::test]
async fn what_cannot_be_ordered_is_rejected_with_its_remedy() {
    let (broker, file, _pool, txn) = set_up::<SqlitePool>(DatabaseEngine::Sqlite).await;
    pay(&txn, ["here", "gone", "damaged"].map(|key| ordered("first", key))).await.unwrap();
    file.run("UPDATE checkback_order SET home = CAST('gone:0' AS BLOB) WHERE order_key = CAST('gone' AS BLOB)").await;
    file.run("UPDATE checkback_order SET last_tx_id = x'07' WHERE order_key = CAST('damaged' AS BLOB)").await;
    for (messages, remedy) in [
        (vec![ordered("x", "")], "pass the id"),
        (vec![ordered("x", &"k".repeat(129))], "use a hash"),
        (vec![ordered("x", "k").delay_from_commit(Duration::from_secs(1))], "leave one of them out"),
        (vec![ordered("x", "k").property(ORDER_AFTER, "forged")], "leave it out"),
        (vec![ordered("x", "k").property(ORDER_HOME, "scripted:0")], "leave it out"),
        (vec![ordered("x", "here"), ordered("x", "gone")], "call publish once for each message"),
        (vec![ordered("x", "gone")], "mq admin broker remove"),
        (vec![ordered("x", "damaged")], "delete its row"),
    ] {
        let Err(CommitError::RolledBack(error)) = pay(&txn, messages).await else { panic!("not rejected: {remedy}") };
        assert!(error.to_string().contains(remedy), "{error}");
    }
    assert_eq!((broker.half_messages().len(), file.orders().await), (3, 1));
}

#[tokio::test]
async fn a_producer_without_a_database_rejects_ordered_messages() {
    let broker = FakeBroker::start().await;
    let builder = TxnProducer::builder(broker.address()).group("order-service").topics(["ORDER_PAID"]);
    let txn = builder.checker(|_| ready(Verdict::Unknown)).build().await.unwrap();
    assert!(matches!(txn.begin_with(ordered("x", "k")).await, Err(TxnError::OrderNeedsDatabase)));
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    /// The producer lists a topic in a transaction of its own. The rival commits between that transaction's read and its insert.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MariaDB"]
    async fn first_ordered_message_commits_while_another_producer_lists_its_topic() {
        const INSERTS: &str = "SELECT count(*) FROM information_schema.processlist
            WHERE db = DATABASE() AND id <> CONNECTION_ID() AND info LIKE '%INSERT INTO%checkback_direct_topic%'";
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::strict().await);
        broker.offer("predecessors");
        file.run("CREATE TABLE orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, note TEXT)").await;
        let txn = producer(&broker, file.open::<sqlx::MySqlPool>().await, LONG).await;
        let rival = file.lock("INSERT INTO checkback_direct_topic VALUES ('order-service', 'ORDER_PAID')").await;
        let commit_rival = async {
            eventually("the producer inserts the topic", async || equal(file.count(INSERTS).await, 1)).await;
            rival.commit().await.unwrap();
        };
        let (result, ()) = tokio::join!(pay(&txn, ordered("first", "k")), commit_rival);
        result.unwrap();
    }
}
