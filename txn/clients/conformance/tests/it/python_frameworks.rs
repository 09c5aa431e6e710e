//! Ordinary code of psycopg, SQLAlchemy and Django. The driver has the code, and asserts its errors.

use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{PYTHON_DJANGO, ServiceOptions, ServiceProcess, Variant};

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{Deployment, GROUP, TOPIC};
use super::test_rows;

/// In these two, the agents of New Relic and Elastic both wrap each connection.
const TRACED: Variant = Variant { language: "python", name: "psycopg-traced" };
const ASYNC_TRACED: Variant = Variant { language: "python", name: "psycopg-async-traced" };

test_rows!(only_valid_python_code_commits:
    deferred_update(PYTHON_SQLALCHEMY, Postgres, "deferred_update"),
    handler_commit(PYTHON_SQLALCHEMY_ASYNC, Postgres, "handler_commit"),
    handler_commit_on_mysql(PYTHON_SQLALCHEMY, MySql, "handler_commit"),
    isolation_after_a_hook(PYTHON_SQLALCHEMY, Postgres, "isolation_after_a_hook"),
    missing_inbox(PYTHON_SQLALCHEMY, Postgres, "missing_inbox"),
    handler_timeout_in_a_thread(PYTHON_PSYCOPG, Postgres, "handler_timeout"),
    handler_timeout_in_a_task(PYTHON_SQLALCHEMY_ASYNC, Postgres, "handler_timeout"),
    handler_under_two_tracing_agents(super::TRACED, Postgres, "handler_publishes"),
    django_aliases(PYTHON_DJANGO, Postgres, "django_aliases"),
    psycopg_factories(PYTHON_PSYCOPG, Postgres, "psycopg_factories"),
);

/// `case` is a function of the driver's `framework_cases.py`.
async fn only_valid_python_code_commits(variant: Variant, kind: DatabaseKind, case: &str) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let other = ServiceDatabase::create(kind).await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run(&format!("framework {}", other.name), case).await, "done");
    assert!(other.orders().await.is_empty());
    assert_settles(&deployment, &Outcomes::from([("good".to_owned(), BOTH)])).await;
}

test_rows!(only_committed_messages_are_published:
    django_on_mysql(PYTHON_DJANGO, MySql),
    django_on_mariadb(PYTHON_DJANGO, MariaDb),
    psycopg_under_two_tracing_agents(super::TRACED, Postgres),
    psycopg_async_under_two_tracing_agents(super::ASYNC_TRACED, Postgres),
);

async fn only_committed_messages_are_published(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let mut service = deployment.driver(variant).await;
    let mut flags = vec!["--create-tables"];
    if variant == PYTHON_DJANGO {
        assert_eq!(service.run("migrate unused", "migration").await, "done");
        flags.clear();
    }
    let mut relay = deployment.relay_with(&deployment.database, &flags);
    relay.start().unwrap();
    for (command, key, expected) in [
        ("exception", "rolled-back", "error PlannedError"),
        ("commit", "plain", "done"),
        ("nested", "nested", "done"),
        ("publish order=account", "ordered", "done"),
    ] {
        let response = service.run(command, key).await;
        assert!(response.starts_with(expected), "{command}: {response}");
    }
    let committed = ["plain", "nested-1", "nested-3", "ordered"];
    assert_settles(&deployment, &Outcomes::from(committed.map(|key| (key.to_owned(), BOTH)))).await;
}

/// The driver runs its `shop/tests.py`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn djangos_tests_publish_and_consume_on_sqlite_without_a_broker() {
    let options = ServiceOptions { database: "sqlite:///shop.db", group: GROUP, brokers: "", environment: &[] };
    let mut service = ServiceProcess::start(PYTHON_DJANGO.driver(&options, TOPIC)).await;
    assert_eq!(service.run("django-test", "tests").await, "done");
}

test_rows!(djangos_tests_publish_and_consume_on_a_server: postgres(PYTHON_DJANGO, Postgres));

async fn djangos_tests_publish_and_consume_on_a_server(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("django-test", "tests").await, "done");
}

test_rows!(misuse_is_rejected_with_advice:
    psycopg(PYTHON_PSYCOPG, Postgres),
    psycopg_async(PYTHON_PSYCOPG_ASYNC, Postgres),
    sqlalchemy_on_mysql(PYTHON_SQLALCHEMY, MySql),
    sqlalchemy_async(PYTHON_SQLALCHEMY_ASYNC, Postgres),
    django(PYTHON_DJANGO, Postgres),
);

/// The driver publishes in autocommit mode, with the wrong kind of publisher, and without a connection. Then it places an order.
async fn misuse_is_rejected_with_advice(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("misuse", "order").await, "done");
    assert_settles(&deployment, &Outcomes::from([("order".to_owned(), BOTH)])).await;
}
