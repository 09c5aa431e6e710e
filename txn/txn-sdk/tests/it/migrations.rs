//! A service that creates the SDK's tables with its own migrations, and runs as a user who may only read and write rows.

use mq_protocol::ids::UnixMillis;
use mq_test_support::{TIMEOUT, eventually};
use mq_testkit::process::workspace;
use serde_json::Value;
use sqlx::{SqlitePool, migrate::Migrator};
use txn_sdk::{
    Consumer, DatabaseError, DeliveryResult, Inbox, MarkerOptions, MarkerStore, Msg, OutboxTable, PublishMode, Verdict,
    migrations::{self, Migration},
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    fake_broker::FakeBroker,
    inbox::paid,
    producer::{INSERT_ORDER, LONG, message, outbox_producer, pay, producer},
};

on_all_databases!(
    files_work_in_the_migrations_of_sqlx,
    each_migration_may_run_twice_and_records_its_number,
    tables_that_were_copied_without_their_rows_start,
    tables_of_a_later_release_start,
);

/// SQLite has no users.
macro_rules! on_servers {
    ($($name:ident),+) => {
        crate::databases::column!(mariadb, sqlx::MySqlPool, MariaDb, $($name),+);
        crate::databases::column!(mysql, sqlx::MySqlPool, MySql, $($name),+);
        crate::databases::column!(postgres, sqlx::PgPool, Postgres, $($name),+);
    };
}
mod without_create {
    on_servers!(the_rights_to_rows_are_enough, the_error_names_the_file_to_apply);
}
mod again {
    on_servers!(migration_that_runs_again_waits_for_no_dump_or_writer);
}
mod fsync_off {
    crate::databases::column!(postgres, sqlx::PgPool, Postgres, the_switch_decides_whether_the_tables_are_used);
}
mod version_1 {
    crate::databases::column!(postgres, sqlx::PgPool, Postgres, only_the_owner_upgrades_the_tables);
}

const VERSION: &str = "SELECT version FROM checkback_schema";

fn directory(engine: DatabaseEngine) -> &'static str {
    match engine {
        DatabaseEngine::Sqlite => "sqlite",
        DatabaseEngine::MariaDb | DatabaseEngine::MySql => "mysql",
        DatabaseEngine::Postgres => "postgres",
    }
}

fn sql(engine: DatabaseEngine, migration: &Migration) -> &'static str {
    match engine {
        DatabaseEngine::Sqlite => migration.sqlite,
        DatabaseEngine::MariaDb | DatabaseEngine::MySql => migration.mysql,
        DatabaseEngine::Postgres => migration.postgres,
    }
}

async fn migrated(engine: DatabaseEngine) -> ScratchDatabase {
    let shop = ScratchDatabase::with_orders(engine).await;
    for migration in migrations::ALL {
        shop.run(sql(engine, migration)).await;
    }
    shop
}

async fn start<D: TestDatabase>(shop: &ScratchDatabase) -> Result<(), DatabaseError> {
    Inbox::new(shop.open::<D>().await).prepare().await
}

/// Publishes an ordered message in each mode, and runs a checkback, the inbox and a clean-up.
pub(crate) async fn use_every_table<D: TestDatabase>(shop: &ScratchDatabase) {
    let broker = FakeBroker::start().await;
    broker.offer("predecessors");
    let database = shop.open::<D>().await;
    let txn = producer(&broker, database.clone(), LONG).await;
    txn.registered().await.unwrap();
    pay(&txn, message().in_commit_order("order-1")).await.unwrap();
    assert_eq!(broker.check(0).await, Verdict::Commit);
    txn.shutdown().await;

    let outbox = OutboxTable::new(&database).unwrap();
    Box::pin(outbox.switch_topic("order-service", "ORDER_PAID", PublishMode::Outbox)).await.unwrap();
    let txn = outbox_producer(&broker, database).await;
    pay(&txn, message().in_commit_order("order-1")).await.unwrap();
    eventually("both messages are published", async || broker.published().len() == 2).await;

    let consumer = Consumer::builder("no broker")
        .group("red-packet")
        .inbox(Inbox::new(shop.open::<D>().await))
        .on("ORDER_PAID", async |tx, _: Msg<Value>| D::run(tx, INSERT_ORDER).await);
    consumer.prepare().await.unwrap();
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Duplicate);
    assert_eq!(shop.orders().await, 3);

    let markers = MarkerStore::open(shop.open::<D>().await, "order-service", MarkerOptions::default()).await.unwrap();
    markers.clean(UnixMillis(0)).await.unwrap();
}

async fn files_work_in_the_migrations_of_sqlx<D: TestDatabase>(engine: DatabaseEngine) {
    let shop = ScratchDatabase::with_orders(engine).await;
    let files = workspace().join("txn/txn-sdk/migrations").join(directory(engine));
    let migrator = Migrator::new(files).await.unwrap();
    assert_eq!(migrator.iter().count(), migrations::ALL.len(), "each file is in `migrations::ALL`");
    match engine {
        DatabaseEngine::Sqlite => migrator.run(&shop.open::<SqlitePool>().await).await,
        #[cfg(feature = "server-tests")]
        DatabaseEngine::MariaDb | DatabaseEngine::MySql => migrator.run(&shop.open::<sqlx::MySqlPool>().await).await,
        #[cfg(feature = "server-tests")]
        DatabaseEngine::Postgres => migrator.run(&shop.open::<sqlx::PgPool>().await).await,
        #[cfg(not(feature = "server-tests"))]
        _ => panic!("a test on {engine:?} needs the feature `server-tests`"),
    }
    .unwrap();
    start::<D>(&shop).await.unwrap();
}

async fn each_migration_may_run_twice_and_records_its_number<D: TestDatabase>(engine: DatabaseEngine) {
    let shop = ScratchDatabase::with_orders(engine).await;
    for (number, migration) in (1_i64..).zip(migrations::ALL) {
        assert!(migration.file_name.starts_with(&format!("{number:04}_")), "{}", migration.file_name);
        for _ in 0..2 {
            shop.run(sql(engine, migration)).await;
            assert_eq!(shop.count(VERSION).await, number);
        }
    }
    start::<D>(&shop).await.unwrap();
}

/// While it waited for its lock, all later writers would wait behind it.
async fn migration_that_runs_again_waits_for_no_dump_or_writer<D: TestDatabase>(engine: DatabaseEngine) {
    let shop = migrated(engine).await;
    let work = "SELECT count(*) FROM checkback_outbox, checkback_schema; DELETE FROM checkback_order; DELETE FROM checkback_inbox;
        INSERT INTO checkback_outbox (topic, body) VALUES ('ORDER_PAID', 'paid')";
    let _open = Box::pin(shop.lock(work)).await;
    for migration in migrations::ALL {
        tokio::time::timeout(TIMEOUT, shop.run(sql(engine, migration))).await.expect("the migration has waited");
    }
    start::<D>(&shop).await.unwrap();
}

/// A dump of the schema alone has no version.
async fn tables_that_were_copied_without_their_rows_start<D: TestDatabase>(engine: DatabaseEngine) {
    let shop = migrated(engine).await;
    let latest = shop.count(VERSION).await;
    shop.run("DELETE FROM checkback_schema").await;
    start::<D>(&shop).await.unwrap();
    assert_eq!(shop.count(VERSION).await, latest);
}

async fn tables_of_a_later_release_start<D: TestDatabase>(engine: DatabaseEngine) {
    let shop = migrated(engine).await;
    shop.run("UPDATE checkback_schema SET version = 1000").await;
    start::<D>(&shop).await.unwrap();
    assert_eq!(shop.count(VERSION).await, 1000);
}

async fn the_rights_to_rows_are_enough<D: TestDatabase>(engine: DatabaseEngine) {
    let shop = migrated(engine).await;
    use_every_table::<D>(&shop.as_user_without_create().await).await;
}

async fn the_error_names_the_file_to_apply<D: TestDatabase>(engine: DatabaseEngine) {
    let without_tables = ScratchDatabase::with_orders(engine).await;
    let without_version = migrated(engine).await;
    without_version.run("DELETE FROM checkback_schema").await;
    for shop in [without_tables, without_version] {
        let error = start::<D>(&shop.as_user_without_create().await).await.unwrap_err();
        assert!(matches!(error, DatabaseError::MigrationRequired { .. }), "{error}");
        let text = error.to_string();
        let file = format!("txn-sdk/migrations/{}/0001_checkback.sql", directory(engine));
        assert!(text.contains(&file) && text.contains("denied"), "{text}");
    }
}

async fn only_the_owner_upgrades_the_tables<D: TestDatabase>(engine: DatabaseEngine) {
    let shop = ScratchDatabase::with_orders(engine).await;
    shop.run(sql(engine, &migrations::V1)).await;
    let user = shop.as_user_without_create().await;
    let error = start::<D>(&user).await.unwrap_err();
    let DatabaseError::MigrationRequired { files, .. } = &error else { panic!("{error}") };
    assert_eq!(files[0], "txn-sdk/migrations/postgres/0002_checkback.sql");
    assert_eq!(shop.count(VERSION).await, 1);
    start::<D>(&shop).await.unwrap();
    use_every_table::<D>(&user).await;
}

async fn the_switch_decides_whether_the_tables_are_used<D: TestDatabase>(engine: DatabaseEngine) {
    let (shop, _) = ScratchDatabase::weak(engine).await;
    shop.run("CREATE TABLE orders (id BIGSERIAL PRIMARY KEY, note TEXT)").await;
    let started = start::<D>(&shop).await;
    assert!(matches!(started, Err(DatabaseError::NotDurable(_))), "{started:?}");
    let user = shop.as_user_without_create().await;
    user.run("UPDATE checkback_schema SET allow_fsync_off = true").await;
    // A migration that runs again keeps the switch.
    shop.run(sql(engine, &migrations::V2)).await;
    use_every_table::<D>(&user).await;
}

#[tokio::test]
async fn a_migration_in_rust_creates_the_tables() -> anyhow::Result<()> {
    let shop = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let db = shop.open::<SqlitePool>().await;
    sqlx::raw_sql(txn_sdk::migrations::V1.sqlite).execute(&db).await?;
    sqlx::raw_sql(txn_sdk::migrations::V2.sqlite).execute(&db).await?;
    assert_eq!(shop.count(VERSION).await, 2);
    Ok(())
}
