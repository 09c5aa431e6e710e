//! The tools around a service: migration tools, and the libraries' test helpers.

use std::fs;

use mq_test_support::{eventually, matching};
use mq_testkit::any_pool::Engine;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::service::Variant;

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::{ServiceDatabase, schema};
use super::deployment::Deployment;
use super::{on_postgres, test_rows};

test_rows!(migration_creates_the_tables_that_service_and_relay_wait_for:
    flyway_on_postgres(SPRING_JDBC, Postgres),
    flyway_on_mysql(SPRING_JDBC, MySql),
    goose_on_postgres(GO_SQL, Postgres),
    goose_on_mysql(GO_SQL, MySql),
    alembic_on_postgres(PYTHON_SQLALCHEMY, Postgres),
    alembic_on_mysql(PYTHON_SQLALCHEMY, MySql),
    django(PYTHON_DJANGO, Postgres),
    typescript_on_postgres(TYPESCRIPT_PG, Postgres),
    typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql),
);

async fn migration_creates_the_tables_that_service_and_relay_wait_for(variant: Variant, kind: DatabaseKind) {
    let migrations = tempfile::tempdir().unwrap();
    match variant.language {
        "spring" => fs::write(migrations.path().join("V2__checkback.sql"), schema(kind, &[])).unwrap(),
        "go" => fs::write(migrations.path().join("00002_checkback.sql"), schema(kind, &["--goose"])).unwrap(),
        _ => {} // The packages for Python and TypeScript contain their migrations.
    }
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let mut service = deployment.driver(variant).await;
    let mut relay = deployment.relay_with(&deployment.database, &[]);
    relay.spawn().unwrap();
    let waits = async || matching(relay.log(), |log| log.contains("the relay waits for them"));
    eventually("the relay waits for its tables", waits).await;
    assert!(!relay.is_ready());
    let response = service.run("commit", "before").await;
    assert!(response.starts_with("error") && response.contains("checkback_"), "{response}");

    assert_eq!(service.run(&format!("migrate {}", migrations.path().display()), "migration").await, "done");
    eventually("the relay is ready", async || relay.is_ready()).await;
    // On MySQL an ordered message uses further tables, and on PostgreSQL a trigger.
    assert_eq!(service.run("publish order=account", "after").await, "done");
    assert_settles(&deployment, &Outcomes::from([("after".to_owned(), BOTH)])).await;
}

on_postgres!(consumer_works_on_tables_of_version_1);

async fn consumer_works_on_tables_of_version_1(variant: Variant, kind: DatabaseKind) {
    let database = ServiceDatabase::create(kind).await;
    database.execute(&schema(kind, &["--version", "1"])).await;
    Box::pin(assert_consumes(variant, database)).await;
}

on_postgres!(consumer_works_with_fsync_off_when_the_tables_allow_it: rust(RUST, Postgres));

async fn consumer_works_with_fsync_off_when_the_tables_allow_it(variant: Variant, kind: DatabaseKind) {
    let server = DatabaseServer::start(kind, &[("fsync", "off")]).unwrap();
    let database = ServiceDatabase::create_at(kind, |name| server.url(name)).await;
    database.create_tables().await;
    database.execute("UPDATE checkback_schema SET allow_fsync_off = true").await;
    Box::pin(assert_consumes(variant, database)).await;
}

async fn assert_consumes(variant: Variant, database: ServiceDatabase) {
    let deployment = Deployment::start(database, "").await;
    let _service = deployment.consumer(variant, "consume").await;
    deployment.send_numbers(0..4, None).await;
    deployment.database.wait_for_effects(0..4).await;
}

test_rows!(helper_reports_committed_messages_without_a_broker:
    spring_on_postgres(SPRING_JPA, Postgres),
    spring_on_mysql(SPRING_JDBC, MySql),
    go_on_postgres(GO_GORM, Postgres),
    go_on_mysql(GO_SQL, MySql),
    python_django(PYTHON_DJANGO, Postgres),
    python_async(PYTHON_SQLALCHEMY_ASYNC, Postgres),
    python_on_mysql(PYTHON_SQLALCHEMY, MySql),
    go_on_sqlite(GO_SQL, Sqlite),
    python_on_sqlite(PYTHON_SQLALCHEMY, Sqlite),
    python_django_on_sqlite(PYTHON_DJANGO, Sqlite),
    typescript_on_postgres(TYPESCRIPT_PG, Postgres),
    typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql),
    typescript_on_sqlite(TYPESCRIPT_SQLITE, Sqlite),
);

async fn helper_reports_committed_messages_without_a_broker(variant: Variant, engine: impl Into<Engine>) {
    let deployment = Deployment::prepare(ServiceDatabase::create(engine).await, "");
    deployment.database.create_tables().await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("record", "order").await, "published order-1,order-3");
    assert_eq!(deployment.database.orders().await, ["order-1", "order-3"]);
}
