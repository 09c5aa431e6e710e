//! The tools around a service: migration tools, the libraries' test helpers, and servers that fork.

use std::fs;
use std::process::Command;

use mq_test_support::{eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::process::workspace_binary;
use mq_testkit::service::Variant;

use super::crash_table::{BOTH, Outcome, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::Deployment;
use super::test_rows;

test_rows!(migration_may_run_before_or_after_the_checkers_start:
    flyway_on_postgres(SPRING_JDBC, Postgres),
    flyway_on_mysql(SPRING_JDBC, MySql),
    goose_on_postgres(GO_SQL, Postgres),
    goose_on_mysql(GO_SQL, MySql),
    alembic_on_postgres(PYTHON_SQLALCHEMY, Postgres),
    alembic_on_mysql(PYTHON_SQLALCHEMY, MySql),
    django(PYTHON_DJANGO, Postgres),
);

async fn migration_may_run_before_or_after_the_checkers_start(variant: Variant, kind: DatabaseKind) {
    for is_checker_first in [false, true] {
        let migrations = tempfile::tempdir().unwrap();
        match variant.language {
            "spring" => fs::write(migrations.path().join("V2__checkback.sql"), schema(kind, &[])).unwrap(),
            "go" => fs::write(migrations.path().join("00002_checkback.sql"), schema(kind, &["--goose"])).unwrap(),
            _ => {} // The Python package contains its migrations.
        }
        let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
        let mut service = deployment.driver(variant).await;
        let mut checker = deployment.checker_with(&deployment.database, &[]);
        if is_checker_first {
            checker.spawn().unwrap();
            let advises = async || matching(checker.log(), |log| log.contains("txn-checker schema"));
            eventually("the checker waits for its tables", advises).await;
            assert!(!checker.is_ready());
        }
        let response = service.run("commit", "before").await;
        assert!(response.starts_with("error") && response.contains("migrat"), "{response}");

        assert_eq!(service.run(&format!("migrate {}", migrations.path().display()), "migration").await, "done");
        if !is_checker_first {
            checker.spawn().unwrap();
        }
        eventually("the checker is ready", async || checker.is_ready()).await;
        assert_eq!(service.run("commit", "after").await, "done");
        assert_settles(&deployment, &Outcomes::from([("after".to_owned(), BOTH)])).await;
    }
}

test_rows!(recorder_reports_only_committed_messages:
    spring_on_postgres(SPRING_JPA, Postgres),
    spring_on_mysql(SPRING_JDBC, MySql),
    go_on_postgres(GO_GORM, Postgres),
    go_on_mysql(GO_SQL, MySql),
    python_django(PYTHON_DJANGO, Postgres),
    python_async(PYTHON_SQLALCHEMY_ASYNC, Postgres),
    python_on_mysql(PYTHON_SQLALCHEMY, MySql),
);

/// No checker has ever run on this database. The broker only shows that nothing is sent.
async fn recorder_reports_only_committed_messages(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    deployment.database.execute(&schema(kind, &[])).await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("record", "order").await, "published order-1,order-3");
    let rows = ["order-1", "order-3"].map(|key| (key.to_owned(), Outcome { rows: 1, messages: 0 }));
    assert_settles(&deployment, &Outcomes::from(rows)).await;
}

test_rows!(forked_worker_publishes_after_its_parent:
    gunicorn(PYTHON_DJANGO, Postgres, "gunicorn"),
    celery(PYTHON_DJANGO, Postgres, "celery"),
);

/// The parent commits the first order. Its worker commits the second one, and rolls back a third.
async fn forked_worker_publishes_after_its_parent(variant: Variant, kind: DatabaseKind, server: &str) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run(server, "order").await, "done");
    assert_settles(&deployment, &Outcomes::from(["order-1", "order-2"].map(|key| (key.to_owned(), BOTH)))).await;
}

/// Returns what `txn-checker schema` prints.
fn schema(kind: DatabaseKind, flags: &[&str]) -> String {
    let engine = if kind == DatabaseKind::Postgres { "postgres" } else { "mysql" };
    let mut command = Command::new(workspace_binary("txn-checker").unwrap());
    let output = command.args(["schema", engine]).args(flags).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}
