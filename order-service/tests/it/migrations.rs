//! The migrations of all services run on every database, also at the same time and after an interruption.

use clap::ValueEnum;
use mq_test_support::eventually;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use order_service::schemas::{ORDERS, ServiceName};
use sea_orm::{ConnectionTrait, DbBackend, Statement};
use shop_platform::database;
use shop_platform::readiness::check_database;
use shop_platform::schema::Schema;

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

/// Supabase and Neon grant each new table to these roles.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn api_roles_have_no_right_after_any_migration() {
    let roles = "anon, anonymous, authenticated, shop";
    let grantees = "SELECT string_agg(DISTINCT grantee::regrole::text, ' ') FROM pg_class, aclexplode(relacl)
        WHERE relnamespace = 'public'::regnamespace AND grantee <> relowner";
    let server = tokio::task::block_in_place(|| DatabaseServer::start(DatabaseKind::Postgres, &[])).unwrap();
    let db = database::connect(&server.url(None)).await.unwrap();
    let create = "CREATE ROLE anon; CREATE ROLE anonymous; CREATE ROLE authenticated; CREATE ROLE shop";
    db.execute_unprepared(create).await.unwrap();
    for service in ServiceName::value_variants() {
        let schema = service.schema();
        let empty = format!(
            "DROP SCHEMA public CASCADE; CREATE SCHEMA public;
            ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO {roles}; ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO {roles}"
        );
        db.execute_unprepared(&empty).await.unwrap();
        for version in 1..=schema.migrations.len() {
            let release = Schema { migrations: &schema.migrations[..version], ..*schema };
            Box::pin(release.migrate(&db)).await.unwrap();
            let row = db.query_one_raw(Statement::from_string(DbBackend::Postgres, grantees)).await.unwrap().unwrap();
            assert_eq!(row.try_get_by_index::<String>(0).unwrap(), "shop", "{service:?} at version {version}");
            // An earlier release may have left these rights.
            db.execute_unprepared(&format!("GRANT ALL ON ALL TABLES IN SCHEMA public TO {roles}")).await.unwrap();
        }
    }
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
