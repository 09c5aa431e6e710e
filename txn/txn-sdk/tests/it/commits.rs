//! How a database responds to a commit, and what becomes of the message.

use std::time::Duration;

use txn_sdk::{CommitError, TxnError, Verdict};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, TestPoolOptions, on_all_databases},
    fake_broker::FakeBroker,
    producer::{INSERT_ORDER, message, pay, producer, sample},
};

on_all_databases!(
    a_transaction_that_a_statement_has_ended_is_in_doubt_and_publishes_nothing,
    rejected_commit_is_an_error_without_rows,
    a_connection_that_dies_in_the_commit_leaves_it_in_doubt,
    a_swallowed_error_never_publishes_without_rows,
);

/// The SDK cannot know whether the rows were committed. The pool's only connection must be usable afterwards.
async fn a_transaction_that_a_statement_has_ended_is_in_doubt_and_publishes_nothing<D: TestDatabase>(
    engine: DatabaseEngine,
) {
    if engine == DatabaseEngine::Postgres {
        return; // never ends a transaction by itself, so it has no guard
    }
    for (behind_our_back, orders) in [("COMMIT", 1), ("ROLLBACK", 0)] {
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        let database = file.open_as(TestPoolOptions { connections: 1, on_connect: None }).await;
        let txn = producer::<D>(&broker, database, Duration::ZERO).await;
        let mut transaction = txn.begin_with(message()).await.unwrap();
        D::run(&mut transaction, INSERT_ORDER).await.unwrap();
        D::run(&mut transaction, behind_our_back).await.unwrap();
        let ids = transaction.transaction_ids();
        let sent = transaction.commit().await;
        let is_in_doubt = matches!(&sent, Err(CommitError::InDoubt(error)) if error.transaction_ids == ids);
        assert!(is_in_doubt, "{behind_our_back}: {sent:?}");
        assert_eq!(sample(&txn.counters(), "txn_in_doubt", None), 1);

        assert_eq!(broker.settle(0).await, Verdict::Rollback, "{behind_our_back}");
        assert_eq!(broker.last().ends, [], "{behind_our_back}: never a verdict that is not known");
        assert_eq!(file.orders().await, orders, "{behind_our_back}");
        assert_eq!(sample(&txn.counters(), "txn_in_doubt", None), 0);

        // The driver still believes the connection inside a transaction: what follows must not become a part of that.
        txn.begin_with(message()).await.unwrap().rollback().await;
        for round in 1..4 {
            pay(&txn, message()).await.unwrap();
            assert_eq!(file.orders().await, orders + round, "round {round} on the same pool");
        }
    }
}

async fn rejected_commit_is_an_error_without_rows<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    match engine {
        DatabaseEngine::MariaDb | DatabaseEngine::MySql => return, // has no constraint that waits for the commit
        DatabaseEngine::Sqlite | DatabaseEngine::Postgres => {
            file.run("CREATE TABLE items (order_id BIGINT REFERENCES orders DEFERRABLE INITIALLY DEFERRED)").await;
        }
    }
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    let mut transaction = txn.begin_with(message()).await.unwrap();
    D::run(&mut transaction, INSERT_ORDER).await.unwrap();
    D::run(&mut transaction, "INSERT INTO items (order_id) VALUES (4711)").await.unwrap();
    let sent = transaction.commit().await;
    assert!(matches!(sent, Err(CommitError::RolledBack(TxnError::CommitRejected(_)))), "{sent:?}");
    assert_eq!(broker.ends(0).await, [Verdict::Rollback]);
    assert_eq!(file.orders().await, 0);
    assert_eq!(broker.check(0).await, Verdict::Rollback);
}

/// What a server says to a COMMIT, by a trigger that waits for it: only an error of the transaction is a rejection.
async fn a_connection_that_dies_in_the_commit_leaves_it_in_doubt<D: TestDatabase>(engine: DatabaseEngine) {
    if engine != DatabaseEngine::Postgres {
        return; // nothing of the others' runs inside a COMMIT
    }
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    for statement in [
        "CREATE FUNCTION at_commit() RETURNS trigger LANGUAGE plpgsql AS $$
         BEGIN
             IF NEW.note = 'dies' THEN PERFORM pg_terminate_backend(pg_backend_pid()); END IF;
             IF NEW.note = 'refuses' THEN RAISE EXCEPTION 'no'; END IF;
             RETURN NULL;
         END $$",
        "CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON orders DEFERRABLE INITIALLY DEFERRED
         FOR EACH ROW EXECUTE FUNCTION at_commit()",
    ] {
        file.run(statement).await;
    }
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    let insert = async |statement: &'static str| {
        let mut transaction = txn.begin_with(message()).await.unwrap();
        D::run(&mut transaction, statement).await.unwrap();
        transaction.commit().await
    };

    let sent = insert("INSERT INTO orders (note) VALUES ('dies')").await;
    assert!(matches!(sent, Err(CommitError::InDoubt(_))), "{sent:?}");
    assert_eq!(broker.settle(0).await, Verdict::Rollback);
    assert_eq!(broker.last().ends, []);

    let sent = insert("INSERT INTO orders (note) VALUES ('refuses')").await;
    assert!(matches!(sent, Err(CommitError::RolledBack(TxnError::CommitRejected(_)))), "{sent:?}");
    assert_eq!(broker.ends(1).await, [Verdict::Rollback]);

    insert(INSERT_ORDER).await.unwrap();
    assert_eq!(file.orders().await, 1);
}

/// Work that goes on after a failed statement. PostgreSQL has aborted its transaction then, and rolls it back at the
/// COMMIT without calling that an error; the others have lost the statement only.
async fn a_swallowed_error_never_publishes_without_rows<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    let mut transaction = txn.begin_with(message()).await.unwrap();
    D::run(&mut transaction, INSERT_ORDER).await.unwrap();
    D::run(&mut transaction, "INSERT INTO no_such_table VALUES (1)").await.unwrap_err();
    let sent = transaction.commit().await;
    if engine == DatabaseEngine::Postgres {
        assert!(matches!(sent, Err(CommitError::RolledBack(TxnError::CommitRejected(_)))), "{sent:?}");
        assert_eq!((broker.ends(0).await, file.orders().await), (vec![Verdict::Rollback], 0));
    } else {
        sent.unwrap();
        assert_eq!((broker.ends(0).await, file.orders().await), (vec![Verdict::Commit], 1));
    }
    assert_eq!(vec![broker.check(0).await], broker.last().ends);
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    /// sqlx then rolls back the whole transaction, and later statements commit one by one.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn savepoint_that_fails_to_begin_invents_no_message() {
        let (broker, shop) = (FakeBroker::start().await, ScratchDatabase::with_orders(DatabaseEngine::Postgres).await);
        let txn = producer(&broker, shop.open::<sqlx::PgPool>().await, Duration::ZERO).await;
        let mut tx = txn.begin_with(message()).await.unwrap();
        sqlx::PgPool::run(&mut tx, INSERT_ORDER).await.unwrap();
        sqlx::PgPool::run(&mut tx, "SELECT 1 / 0").await.unwrap_err();
        sqlx::Connection::begin(&mut *tx).await.unwrap_err();
        let _swallowed = sqlx::PgPool::run(&mut tx, "SELECT 1").await;
        tx.commit().await.unwrap_err();
        assert_eq!((broker.settle(0).await, shop.orders().await), (Verdict::Rollback, 0));
    }
}

/// MariaDB shows a commit before it is on disk. Only a later commit that writes something waits for it.
#[cfg(feature = "slow-tests")]
#[tokio::test]
#[ignore = "needs MariaDB"]
async fn confirming_reads_commits_a_write_on_mariadb() {
    let broker = FakeBroker::start().await;
    let shop = ScratchDatabase::with_orders(DatabaseEngine::MariaDb).await;
    let txn = producer(&broker, shop.open::<sqlx::MySqlPool>().await, Duration::ZERO).await;
    shop.run("CREATE TRIGGER note AFTER INSERT ON checkback_schema FOR EACH ROW INSERT INTO orders VALUES ()").await;
    txn.begin().await.unwrap().commit().await.unwrap();
    assert_eq!(shop.orders().await, 0);
    txn.begin().await.unwrap().rollback_and_confirm().await.unwrap();
    assert_eq!(shop.orders().await, 1);
}
