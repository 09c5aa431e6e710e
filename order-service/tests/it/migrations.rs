//! The migrations of all services run on every database, also at the same time and after an interruption.

use clap::ValueEnum;
use mq_test_support::eventually;
use order_service::schemas::{ORDERS, ServiceName};
use sea_orm::{ConnectionTrait, DbBackend, Statement};
use shop_platform::readiness::check_database;

use crate::support::{DatabaseEngine, EmptyDatabase};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs database servers"]
async fn two_instances_migrate_at_once_on_every_database() {
    for engine in [DatabaseEngine::Sqlite, DatabaseEngine::MariaDb, DatabaseEngine::MySql, DatabaseEngine::Postgres] {
        for service in ServiceName::value_variants() {
            let schema = service.schema();
            let empty = EmptyDatabase::new(engine).await;
            let db = empty.connect().await;
            let other = empty.connect().await;
            let migrated = tokio::try_join!(Box::pin(schema.migrate(&db)), Box::pin(schema.migrate(&other)));
            migrated.unwrap_or_else(|error| panic!("{service:?} on {engine:?}: {error:#}"));
            let ready = format!("{service:?} is ready on {engine:?}");
            eventually(ready, async || check_database(&db, schema).await).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn interrupted_migration_is_completed_on_mariadb() {
    let empty = EmptyDatabase::new(DatabaseEngine::MariaDb).await;
    let db = empty.connect().await;
    ORDERS.migrate(&db).await.unwrap();
    // This is what a crash before the last table leaves.
    db.execute_unprepared("DROP TABLE purchases; DELETE FROM shop_migrations").await.unwrap();
    ORDERS.migrate(&db).await.unwrap();
    db.execute_unprepared("SELECT id FROM purchases").await.unwrap();
}

#[tokio::test]
async fn readiness_check_covers_every_table_of_the_shop() {
    let query = "SELECT name FROM sqlite_schema
        WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'checkback_*' AND name <> 'shop_migrations'";
    for service in ServiceName::value_variants() {
        let schema = service.schema();
        let empty = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
        let db = empty.connect().await;
        schema.migrate(&db).await.unwrap();
        let rows = db.query_all_raw(Statement::from_string(DbBackend::Sqlite, query)).await.unwrap();
        assert!(!rows.is_empty(), "{service:?}");
        for row in rows {
            let name: String = row.try_get_by_index(0).unwrap();
            assert!(schema.tables.iter().any(|(table, _)| name == *table), "{service:?} does not list {name}");
        }
    }
}
