//! Connections that are kept from one transaction to the next.

use std::time::Duration;

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestPoolOptions},
    fake_broker::FakeBroker,
    producer::{INSERT_ORDER, message, producer},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn a_connection_that_died_between_two_transactions_is_replaced() {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(DatabaseEngine::Postgres).await);
    let pool = sqlx::postgres::PgPoolOptions::new().test_before_acquire(false).connect(file.url()).await.unwrap();
    let txn = producer(&broker, pool, Duration::ZERO).await;
    for round in 0..3 {
        let mut tx = txn.begin_with(message()).await.unwrap();
        let process: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *tx).await.unwrap();
        sqlx::raw_sql(INSERT_ORDER).execute(&mut *tx).await.unwrap();
        tx.commit().await.unwrap();
        assert_eq!(file.orders().await, round + 1);
        file.run(format!("SELECT pg_terminate_backend({process})").leak()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn a_transaction_on_postgres_commits_durably_whatever_its_session_was_set_to_before() {
    for (session, commit) in [
        ("SET synchronous_commit = off", "on"),
        ("SET synchronous_commit = local", "on"),
        ("SET synchronous_commit = remote_apply", "remote_apply"),
    ] {
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(DatabaseEngine::Postgres).await);
        file.run(
            "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN UPDATE orders SET note = current_setting('synchronous_commit') WHERE id = NEW.id; RETURN NULL; END $$;
            CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON orders DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()",
        )
        .await;
        let pool = file.open_as::<sqlx::PgPool>(TestPoolOptions { connections: 1, on_connect: Some(session) }).await;
        let txn = producer(&broker, pool, Duration::ZERO).await;
        for _ in 0..3 {
            let mut tx = txn.begin_with(message()).await.unwrap();
            sqlx::raw_sql(INSERT_ORDER).execute(&mut *tx).await.unwrap();
            // For whoever comes next.
            sqlx::raw_sql(session).execute(&mut *tx).await.unwrap();
            tx.commit().await.unwrap();
        }
        let noted = file.rows("SELECT DISTINCT note FROM orders").await;
        let noted: Vec<String> = noted.iter().map(|row| row.try_get_by_index(0).unwrap()).collect();
        assert_eq!(noted, [commit], "{session}");
    }
}
