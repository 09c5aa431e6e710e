//! What only Go has: the transactions of ent and go-zero, GORM's hooks, and handlers that commit or run too long.

use mq_client::Message;
use mq_test_support::{eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{GO_SQL, Variant};

use super::crash_table::{BOTH, NEITHER, Outcome, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::test_rows;

test_rows!(framework_publishes_only_in_a_committed_transaction:
    ent_on_postgres(GO_SQL, Postgres, "ent"),
    ent_on_mysql(GO_SQL, MySql, "ent"),
    go_zero_on_postgres(GO_SQL, Postgres, "go-zero"),
    go_zero_on_mysql(GO_SQL, MySql, "go-zero"),
);
test_rows!(go_publish_without_a_transaction_fails_with_advice_that_works:
    sql_on_mysql(GO_SQL, MySql, 1),
    gorm_on_mysql(GO_GORM, MySql, 2),
    gorm_prepared(GO_GORM_PREPARED, Postgres, 2),
);
test_rows!(gorm_hook_publishes_only_with_its_row:
    on_postgres(GO_GORM, Postgres),
    prepared_on_mysql(GO_GORM_PREPARED, MySql),
);
test_rows!(go_handler_that_commits_fails:
    pgx(GO_PGX, Postgres),
    sql_on_mysql(GO_SQL, MySql),
    gorm_on_mysql(GO_GORM, MySql),
);
test_rows!(go_handler_is_rolled_back_after_its_timeout: sql(GO_SQL, Postgres));

async fn framework_publishes_only_in_a_committed_transaction(variant: Variant, kind: DatabaseKind, framework: &str) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;

    let mut expected = Outcomes::new();
    for (key, options, result, outcome) in [
        ("rolled-back", "end=rollback", "business logic failed", NEITHER),
        ("rolled-back-in-order", "order=k end=rollback", "business logic failed", NEITHER),
        ("committed", "end=commit", "done", BOTH),
        ("committed-in-order", "order=k end=commit", "done", BOTH),
    ] {
        let response = service.run(&format!("{framework} {options}"), key).await;
        assert!(response.contains(result), "{key}: {response}");
        expected.insert(key.to_owned(), outcome);
    }
    assert_settles(&deployment, &expected).await;
}

/// The driver publishes with a pool, and with GORM also from a hook under `SkipDefaultTransaction`. After each error it
/// places an order as the error advises.
async fn go_publish_without_a_transaction_fails_with_advice_that_works(
    variant: Variant,
    kind: DatabaseKind,
    mistakes: usize,
) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("misuse", "order").await, format!("followed {mistakes}"));
    let expected: Outcomes = (1..=mistakes).map(|number| (format!("order-{number}"), BOTH)).collect();
    assert_settles(&deployment, &expected).await;
}

async fn gorm_hook_publishes_only_with_its_row(variant: Variant, kind: DatabaseKind) {
    const ONLY_ROW: Outcome = Outcome { rows: 1, messages: 0 };
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    deployment.database.execute("INSERT INTO orders (order_key) VALUES ('existing')").await;
    let other = ServiceDatabase::create(kind).await;
    let resolved = format!("create-resolved default={}", other.name);
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;

    let mut expected = Outcomes::new();
    for (key, statement, result, outcome) in [
        ("existing", "create", "duplicate", ONLY_ROW),
        ("dry-run", "create-dry-run", "done", NEITHER),
        ("rolled-back", "create-in-transaction end=rollback", "business logic failed", NEITHER),
        ("committed", "create-in-transaction", "done", BOTH),
        ("default-transaction", "create", "done", BOTH),
        ("resolved", resolved.as_str(), "done", BOTH),
    ] {
        let response = service.run(&format!("hook {statement}"), key).await;
        assert!(response.to_lowercase().contains(result), "{key}: {response}");
        expected.insert(key.to_owned(), outcome);
    }
    assert_settles(&deployment, &expected).await;
}

async fn go_handler_that_commits_fails(variant: Variant, kind: DatabaseKind) {
    let effects = effects_of_failed_delivery(variant, kind, "consume", "commit", "a handler must not").await;
    // The library cannot intercept the commit of a `*sql.Tx` on MySQL.
    assert_eq!(effects.len(), usize::from(variant == GO_SQL), "{effects:?}");
}

async fn go_handler_is_rolled_back_after_its_timeout(variant: Variant, kind: DatabaseKind) {
    let consume = "consume timeout=1";
    let effects = effects_of_failed_delivery(variant, kind, consume, "overrun", "deadline exceeded").await;
    assert!(effects.is_empty(), "{effects:?}");
}

async fn effects_of_failed_delivery(
    variant: Variant,
    kind: DatabaseKind,
    consume: &str,
    handler: &'static str,
    cause: &str,
) -> Vec<String> {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run(consume, CONSUMER_GROUP).await, "done");
    deployment.send(Message::new(TOPIC, "1").property("test", handler)).await;
    let reports =
        async || matching(service.output(), |output| output.contains("was not handled") && output.contains(cause));
    eventually("the delivery fails with its cause", reports).await;
    assert_eq!(service.responses_so_far("1").first(), None);
    deployment.database.effects().await
}
