//! PostgreSQL's outbox keeps the numbers of rows from a dump, and numbers all others after it has locked their order key.

use std::process::Stdio;

use mq_client::ReceivedMessage;
use mq_test_support::{equal, eventually};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::programs::system_program;
use sqlx::PgPool;
use tokio::process::Command;
use txn_sdk::migrations::V1;

use crate::fixture::{ProgramOutput, Relay, execute, expect_published, insert_rows, run, start_cluster};

const COLUMNS: &str = "message_keys, order_key";

async fn create_database(server: &DatabaseServer, name: &str, tables: &str) -> PgPool {
    execute(&PgPool::connect_lazy(&server.url(None)).unwrap(), &format!("CREATE DATABASE {name}")).await;
    let pool = PgPool::connect_lazy(&server.url(Some(name))).unwrap();
    execute(&pool, tables).await;
    pool
}

async fn all_migrations() -> String {
    run("outbox", &["schema", "postgres"]).await.stdout
}

async fn run_client(program: &str, arguments: &[&str]) {
    let mut command = Command::new(system_program(program).unwrap());
    ProgramOutput::of(command.args(arguments).stdin(Stdio::null())).await.expect(0, "");
}

/// `flags` choose the form of the dump.
async fn expect_order_after_a_restore(old_tables: &str, new_tables: &str, flags: &[&str]) {
    let server = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
    let old = create_database(&server, "shop_old", old_tables).await;
    insert_rows(&old, COLUMNS, "('paid', 'order-7'), ('refunded', 'order-7')").await;
    // An update moves the first row behind the second one, as a rejection and its retry do.
    execute(&old, "UPDATE checkback_outbox SET state = 'ready' WHERE message_keys = 'paid'").await;

    let new = create_database(&server, "shop_new", new_tables).await;
    let [old_url, new_url] = ["shop_old", "shop_new"].map(|name| server.url(Some(name)));
    let directory = tempfile::tempdir().unwrap();
    let file = format!("--file={}", directory.path().join("rows.sql").display());
    let dump = ["--data-only", "--exclude-table-data=checkback_schema", file.as_str(), old_url.as_str()];
    Box::pin(run_client("pg_dump", &[flags, dump.as_slice()].concat())).await;
    let load = ["--no-psqlrc", "--single-transaction", "--set=ON_ERROR_STOP=1", file.as_str(), new_url.as_str()];
    Box::pin(run_client("psql", &load)).await;
    insert_rows(&new, COLUMNS, "('closed', 'order-7')").await;

    let cluster = start_cluster("").await;
    let _relay = Relay::spawn(&cluster.name_servers(), &["--database", &new_url]);
    let keys = ["paid", "refunded", "closed"];
    let messages = expect_published(&cluster, &keys).await;
    assert_eq!(Vec::from_iter(messages.iter().flat_map(ReceivedMessage::keys)), keys);
}

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn key_keeps_its_order_in_a_dump_of_version_1() {
        Box::pin(expect_order_after_a_restore(V1.postgres, &all_migrations().await, &[])).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn key_keeps_its_order_in_a_dump_of_inserts() {
        let tables = all_migrations().await;
        Box::pin(expect_order_after_a_restore(&tables, &tables, &["--inserts"])).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn key_keeps_its_order_when_the_first_migration_has_run_again() {
        let tables = all_migrations().await;
        Box::pin(expect_order_after_a_restore(&tables, &format!("{tables}{}", V1.postgres), &[])).await;
    }

    /// The Rust SDK sets the time itself. An ORM may draw the number itself.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn row_with_only_its_own_time_or_number_is_numbered_after_the_lock() {
        let server = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
        let pool = create_database(&server, "shop", &all_migrations().await).await;
        let waiters = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
        for column in ["created_ms", "seq"] {
            let mut first = pool.begin().await.unwrap();
            insert_rows(&mut *first, COLUMNS, "('paid', 'order-7')").await;
            let columns = format!("{COLUMNS}, {column}");
            let second = insert_rows(&pool, &columns, "('closed', 'order-7', 1000000)");
            let finish_first = async {
                eventually("the second writer waits", async || {
                    equal(sqlx::query_scalar::<_, i64>(waiters).fetch_one(&pool).await.unwrap(), 1)
                })
                .await;
                insert_rows(&mut *first, COLUMNS, "('refunded', 'order-7')").await;
                first.commit().await.unwrap();
            };
            tokio::join!(Box::pin(second), Box::pin(finish_first));
            let select = "SELECT message_keys FROM checkback_outbox ORDER BY seq";
            let keys: Vec<String> = sqlx::query_scalar(select).fetch_all(&pool).await.unwrap();
            assert_eq!(keys, ["paid", "refunded", "closed"], "{column}");
            execute(&pool, "DELETE FROM checkback_outbox").await;
        }
    }
}
