//! What an inbox and its handler read: under SERIALIZABLE, and behind a proxy that sends reads to a standby.

use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::pgpool::Pgpool;
use mq_testkit::service::Variant;
use sqlx::{Connection, PgConnection};

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::{in_each_language, on_postgres};

const CONSUME_SERIALIZABLE: &str = "consume isolation=serializable concurrency=8";

in_each_language!(serializable_handlers_lose_no_update:
    go_gorm(GO_GORM, Postgres),
    go_bun(Variant { name: "bun", ..GO_SQL }, Postgres),
    python_pg8000(Variant { name: "sqlalchemy-pg8000", ..PYTHON_SQLALCHEMY }, Postgres),
    python_django_on_mysql(PYTHON_DJANGO, MySql),
    python_async(PYTHON_SQLALCHEMY_ASYNC, Postgres),
    python_django(PYTHON_DJANGO, Postgres),
    typescript_postgresjs(TYPESCRIPT_POSTGRESJS, Postgres),
    typescript_kysely(TYPESCRIPT_KYSELY, Postgres),
    typescript_drizzle(TYPESCRIPT_DRIZZLE, Postgres),
    typescript_prisma(TYPESCRIPT_PRISMA, Postgres),
);
on_postgres!(serializable_handlers_that_only_insert_run_once);
on_postgres!(first_try_succeeds_behind_pgpool_with_a_lagging_standby);

async fn serializable_handlers_lose_no_update(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let database = &deployment.database;
    let _relay = deployment.start_relay();
    database.execute("CREATE TABLE balance (amount INT NOT NULL); INSERT INTO balance VALUES (0)").await;
    deployment.send_numbers(0..40, Some("increment")).await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run(CONSUME_SERIALIZABLE, CONSUMER_GROUP).await, "done");

    database.wait_for_effects(0..40).await;
    assert_eq!(database.texts("SELECT CONCAT(amount, '') FROM balance").await, ["40"]);
    for failure in ["was not handled", "failed and is tried again"] {
        assert!(!service.output().contains(failure), "a conflict has counted as a failure");
    }
}

async fn serializable_handlers_that_only_insert_run_once(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let database = &deployment.database;
    let _relay = deployment.start_relay();
    // PostgreSQL scans a table that it knows to be small, so a read conflicts with every insert.
    database.execute("INSERT INTO checkback_inbox VALUES (1, 0, 0, 'key', NULL)").await;
    database.execute("ANALYZE checkback_inbox").await;
    deployment.send_numbers(0..200, Some("count")).await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run(CONSUME_SERIALIZABLE, CONSUMER_GROUP).await, "done");

    for number in 0..200 {
        assert_eq!(service.responses(&number.to_string(), 2).await, ["ran", "handled"], "{number}");
    }
}

async fn first_try_succeeds_behind_pgpool_with_a_lagging_standby(variant: Variant, kind: DatabaseKind) {
    let primary = DatabaseServer::start(kind, &[]).unwrap();
    let mut deployment = Deployment::start(ServiceDatabase::create_at(kind, |name| primary.url(name)).await, "").await;
    // Pgpool-II keeps a prepared statement on the primary once a writing transaction has used it.
    deployment.environment.push(("DRIVER_NO_PREPARE", "1".into()));
    deployment.forbid_retries().await;
    let database = &deployment.database;
    // The standby copies this setting. It never sees the tables that the relay creates, so each read of them fails there.
    database.execute("ALTER SYSTEM SET recovery_min_apply_delay = '1h'").await;
    let standby = primary.start_standby().unwrap();
    let _relay = deployment.start_relay();
    let pgpool = Pgpool::start(&primary, &standby).unwrap();
    let url = pgpool.url(&database.name);
    database.proxy().redirect(Some(&url)).unwrap();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");

    deployment.send_numbers(0..10, Some("count")).await;
    for number in 0..10 {
        assert_eq!(service.responses(&number.to_string(), 2).await, ["ran", "handled"], "{number}");
    }
    assert_eq!(service.run("first-commit", "order").await, "done");
    deployment.wait_for_message(TOPIC, "order").await;

    let mut connection = PgConnection::connect(&url).await.unwrap();
    let effects = sqlx::raw_sql("SELECT * FROM effects").fetch_all(&mut connection).await.unwrap();
    assert!(effects.is_empty(), "an ordinary read must go to the standby");
}
