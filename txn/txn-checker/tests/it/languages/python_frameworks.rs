//! Ordinary code of SQLAlchemy, Django and asyncio. The driver's `framework_cases.py` has the code, and asserts its errors.

use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{Deployment, FREQUENT_CHECKS};
use super::test_rows;

test_rows!(only_valid_python_code_commits:
    publish_after_commit(PYTHON_SQLALCHEMY, Postgres, "publish_after_commit"),
    binds(PYTHON_SQLALCHEMY, Postgres, "binds"),
    sharded_session(PYTHON_SQLALCHEMY, MySql, "sharded_session"),
    deferred_update(PYTHON_SQLALCHEMY, Postgres, "deferred_update"),
    unfinished_publish_on_sqlalchemy(PYTHON_SQLALCHEMY_ASYNC, Postgres, "unfinished_publish"),
    unfinished_publish_on_psycopg(PYTHON_PSYCOPG_ASYNC, Postgres, "unfinished_publish"),
    handler_commit(PYTHON_SQLALCHEMY_ASYNC, Postgres, "handler_commit"),
    handler_timeout_in_a_thread(PYTHON_PSYCOPG, Postgres, "handler_timeout"),
    handler_timeout_in_a_task(PYTHON_SQLALCHEMY_ASYNC, Postgres, "handler_timeout"),
    django_aliases(PYTHON_DJANGO, Postgres, "django_aliases"),
    django_handler_alias(PYTHON_DJANGO, Postgres, "django_handler_alias"),
    session_lock(PYTHON_SQLALCHEMY, MySql, "session_lock"),
    psycopg_close_and_stream(PYTHON_PSYCOPG, Postgres, "psycopg_close_and_stream"),
);

async fn only_valid_python_code_commits(variant: Variant, kind: DatabaseKind, case: &str) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, FREQUENT_CHECKS).await;
    let other = ServiceDatabase::create(kind).await;
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run(&format!("framework {}", other.name), case).await, "done");
    assert!(other.orders().await.is_empty());
    assert_settles(&deployment, &Outcomes::from([("good".to_owned(), BOTH)])).await;
}
