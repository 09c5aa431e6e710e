//! A real PgBouncer in front of PostgreSQL: the SDK works behind a safe set-up, and does not start behind an unsafe one.

use mq_testkit::{
    database::{DatabaseKind, SharedDatabaseServer},
    pgbouncer::{
        PgBouncer,
        PgBouncerVersion::{self, Debian13, System},
    },
};
use sea_orm::DatabaseConnection;
use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, PgPool};
use txn_sdk::{DatabaseError, Inbox};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase},
    migrations::use_every_table,
};

const SESSION: &str = "pool_mode = session";
const TRANSACTION: &str = "pool_mode = transaction";
const TRACKED: &str = "max_prepared_statements = 200";
const UNTRACKED: &str = "max_prepared_statements = 0";
/// Values of sqlx's `statement-cache-capacity`.
const CACHE: u32 = 100;
const NO_CACHE: u32 = 0;

/// Starts a pooler before a new database, and returns the URL that leads through it.
async fn pooled(version: PgBouncerVersion, settings: &[&str], cache: u32) -> (PgBouncer, String) {
    let server = SharedDatabaseServer::get(DatabaseKind::Postgres, &[]).unwrap();
    let name = format!("pooled_{:016x}", rand::random::<u64>());
    let mut admin = PgConnection::connect(&server.url(None)).await.unwrap();
    admin.execute(AssertSqlSafe(format!("CREATE DATABASE {name}"))).await.unwrap();
    let pooler = PgBouncer::start(version, &server, settings).unwrap();
    let url = format!("{}&statement-cache-capacity={cache}", pooler.url(&name));
    (pooler, url)
}

async fn start<D: TestDatabase>(shop: &ScratchDatabase) -> Result<(), DatabaseError> {
    Inbox::new(shop.open::<D>().await).prepare().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn the_sdk_works_in_session_mode_and_with_tracked_statements() {
    let set_ups: [(_, &[_], _); 3] = [
        (System, &[SESSION, "default_pool_size = 50"], CACHE),
        (Debian13, &[SESSION, "default_pool_size = 50"], NO_CACHE),
        (Debian13, &[TRANSACTION, TRACKED], CACHE),
    ];
    for (version, settings, cache) in set_ups {
        let (_pooler, url) = pooled(version, settings, cache).await;
        let shop = ScratchDatabase::at(DatabaseEngine::Postgres, url).await;
        shop.run("CREATE TABLE orders (id BIGSERIAL PRIMARY KEY, note TEXT)").await;
        use_every_table::<PgPool>(&shop).await;
        start::<DatabaseConnection>(&shop).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn the_start_fails_where_clients_share_untracked_statements() {
    let set_ups: [(_, &[_], _); 8] = [
        (System, &[TRANSACTION], NO_CACHE),
        (Debian13, &[TRANSACTION, UNTRACKED], NO_CACHE),
        (Debian13, &[TRANSACTION, UNTRACKED], CACHE),
        (Debian13, &[TRANSACTION, TRACKED], NO_CACHE),
        (Debian13, &[TRANSACTION, UNTRACKED, "default_pool_size = 1"], CACHE),
        (Debian13, &[TRANSACTION, UNTRACKED, "server_round_robin = 1"], CACHE),
        (Debian13, &[TRANSACTION, UNTRACKED, "server_reset_query_always = 1"], CACHE),
        (Debian13, &[SESSION, "server_reset_query ="], CACHE),
    ];
    for (version, settings, cache) in set_ups {
        let (_pooler, url) = pooled(version, settings, cache).await;
        let shop = ScratchDatabase::at(DatabaseEngine::Postgres, url).await;
        for started in [start::<PgPool>(&shop).await, start::<DatabaseConnection>(&shop).await] {
            let is_rejected = matches!(started, Err(DatabaseError::UnsafePooler));
            assert!(is_rejected, "{version:?} with {settings:?} and a cache of {cache}: {started:?}");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn a_statement_that_another_client_has_left_gives_the_same_error() {
    let (_pooler, url) = pooled(Debian13, &[TRANSACTION, UNTRACKED, "default_pool_size = 1"], CACHE).await;
    let mut other = PgConnection::connect(&url).await.unwrap();
    other.execute(sqlx::query("SELECT 1")).await.unwrap();
    let started = start::<PgPool>(&ScratchDatabase::at(DatabaseEngine::Postgres, url).await).await;
    assert!(matches!(started, Err(DatabaseError::UnsafePooler)), "{started:?}");
}
