//! A routing `DataSource` that opens its connection only at the transaction's first statement.

use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::Deployment;
use super::test_rows;

test_rows!(rows_match_messages_when_publish_is_the_first_statement:
    spring_on_postgres(SPRING_JPA_ROUTING, Postgres),
    spring_on_mysql(SPRING_JDBC_ROUTING, MySql),
);

async fn rows_match_messages_when_publish_is_the_first_statement(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    for (case, expected) in [("first-exception", "error"), ("first-commit", "done")] {
        let response = service.run(case, case).await;
        assert!(response.starts_with(expected), "{case}: {response}");
    }
    assert_settles(&deployment, &Outcomes::from([("first-commit".to_owned(), BOTH)])).await;
}
