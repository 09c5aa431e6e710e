//! Ordinary Go code that could separate a message from its rows: GORM's hooks, and handlers that commit or run too long.

use mq_client::Message;
use mq_test_support::{eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{GO_SQL, Variant};

use super::crash_table::{BOTH, NEITHER, Outcome, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::test_rows;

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

async fn gorm_hook_publishes_only_with_its_row(variant: Variant, kind: DatabaseKind) {
    const ONLY_ROW: Outcome = Outcome { rows: 1, messages: 0 };
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let database = &deployment.database;
    database.execute("ALTER TABLE orders ADD amount INT NOT NULL DEFAULT 0 CHECK (amount >= 0)").await;
    for number in 1..=6 {
        database.execute(&format!("INSERT INTO orders (order_key) VALUES ('old-{number}')")).await;
    }
    let other = ServiceDatabase::create(kind).await;
    let resolved = format!("create-resolved default={}", other.name);
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;

    let mut expected = Outcomes::new();
    for (key, statement, result, outcome) in [
        ("new-1", "save-invalid", "constraint", NEITHER),
        ("new-2", "save-invalid when=before", "constraint", NEITHER),
        ("new-3", "save-invalid context=own", "constraint", NEITHER),
        ("new-4", "delete", "done", NEITHER),
        ("new-5", "save-in-transaction", "done", BOTH),
        ("new-6", "create-if-new", "done", BOTH),
        ("new-7", resolved.as_str(), "done", BOTH),
        ("new-8", "save", "done", BOTH),
        ("new-9", "save when=before", "done", BOTH),
        ("new-10", "save context=own", "done", BOTH),
        ("new-11", "update-all", "done", NEITHER),
        // These two write the values that the row has, so MySQL counts no row.
        ("old-1", "save when=before", "done", BOTH),
        ("old-2", "save context=own", "done", BOTH),
        ("old-3", "update-stale", "done", ONLY_ROW),
        ("old-4", "create-if-new", "done", ONLY_ROW),
        ("old-5", "update-stale when=before", "changes no row", ONLY_ROW),
        ("old-6", "save-stale", "changes no row", ONLY_ROW),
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
    let consume = "consume timeout=1s invisible=3600";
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
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run(consume, CONSUMER_GROUP).await, "done");
    deployment.send(Message::new(TOPIC, "1").property("test", handler)).await;
    let reports =
        async || matching(service.output(), |output| output.contains("was not handled") && output.contains(cause));
    eventually("the delivery fails with its cause", reports).await;
    assert_eq!(service.responses_so_far("1").first(), None);
    deployment.database.effects().await
}
