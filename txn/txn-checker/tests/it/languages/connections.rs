//! Connections that a library could misjudge: one whose transaction begins lazily, and one to a database without a checker.

use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{PYTHON_DJANGO, Variant};

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{Deployment, FREQUENT_CHECKS};

macro_rules! with_each_connection {
    ($claim:ident) => {
        crate::languages::test_rows!($claim:
            spring_on_postgres(SPRING_JPA_ROUTING, Postgres),
            spring_on_mysql(SPRING_JDBC_ROUTING, MySql),
            go_on_postgres(GO_PGX, Postgres),
            go_on_mysql(GO_SQL, MySql),
            go_gorm_on_postgres(GO_GORM_PREPARED, Postgres),
            python_psycopg_async_on_postgres(PYTHON_PSYCOPG_ASYNC, Postgres),
            python_sqlalchemy_async_on_postgres(PYTHON_SQLALCHEMY_ASYNC, Postgres),
            python_psycopg_on_postgres(PYTHON_PSYCOPG, Postgres),
            python_django_on_postgres(PYTHON_DJANGO, Postgres),
            python_sqlalchemy_on_mysql(PYTHON_SQLALCHEMY, MySql),
        );
    };
}

with_each_connection!(rows_match_messages_when_publish_is_the_first_statement);

async fn rows_match_messages_when_publish_is_the_first_statement(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, FREQUENT_CHECKS).await;
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;
    for (case, expected) in [("first-send-fails", "error"), ("first-exception", "error"), ("first-commit", "done")] {
        let response = service.run(case, case).await;
        assert!(response.starts_with(expected), "{case}: {response}");
    }
    assert_settles(&deployment, &Outcomes::from([("first-commit".to_owned(), BOTH)])).await;
}

/// As the first statement of `atomic()`, psycopg's own `transaction()` block commits at its end.
#[cfg_attr(feature = "slow-tests", tokio::test(flavor = "multi_thread", worker_threads = 2))]
async fn nothing_commits_when_publish_gets_the_psycopg_connection_of_django() {
    let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, FREQUENT_CHECKS).await;
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(PYTHON_DJANGO).await;
    service.run("first-psycopg-caught", "caught").await;
    let response = service.run("first-psycopg-block-exception", "block").await;
    assert_settles(&deployment, &Outcomes::new()).await;
    // All other cases of this variant follow the advice.
    assert!(response.contains("pass `django.db.connections['default']`"), "{response}");
}

with_each_connection!(transaction_of_a_database_without_the_group_is_rejected);

async fn transaction_of_a_database_without_the_group_is_rejected(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, FREQUENT_CHECKS).await;
    let other = ServiceDatabase::create(kind).await;
    // The checker runs only to create the tables.
    let mut other_checker = deployment.checker_of(&other);
    other_checker.start().unwrap();
    other_checker.kill().unwrap();
    other.execute("DELETE FROM checkback_cleaned").await;
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;

    assert_eq!(service.run("commit", "before").await, "done");
    let response = service.run("other-database", &other.name).await;
    assert!(response.starts_with("error") && response.contains("no checker"), "{response}");
    assert_eq!(service.run("commit", "after").await, "done");

    assert!(other.orders().await.is_empty());
    assert_settles(&deployment, &Outcomes::from(["before", "after"].map(|key| (key.to_owned(), BOTH)))).await;
}
