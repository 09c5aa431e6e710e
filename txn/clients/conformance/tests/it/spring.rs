//! What only Spring has: its check for a transaction, Druid's firewall, annotations on listeners, and dynamic-datasource.

use mq_client::Message;
use mq_test_support::{equal, eventually};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;
use tokio::process::Command;

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{Deployment, TOPIC};
use super::test_rows;

test_rows!(listener_runs_in_one_transaction_with_its_attributes:
    boot_4(Variant { name: "jpa,listeners", ..SPRING_JPA }, Postgres),
    boot_3(Variant { name: "jpa,listeners,boot3", ..SPRING_JPA }, Postgres),
);
test_rows!(operator_sees_the_failure_of_a_listener: boot_4(Variant { name: "jpa,listeners", ..SPRING_JPA }, Postgres));
test_rows!(listener_writes_to_the_data_source_that_it_names:
    boot_3(Variant { name: "jdbc,dynamic,boot3", ..SPRING_JDBC }, Postgres),
);
test_rows!(batch_listener_gets_one_payload_for_each_business_key: boot_4(Variant { name: "jpa,listeners", ..SPRING_JPA }, Postgres));
test_rows!(listener_with_retries_prevents_the_start: boot_4(Variant { name: "jdbc,retried", ..SPRING_JDBC }, Postgres));
test_rows!(deferred_statements_of_mybatis_come_before_a_message:
    postgres(Variant { name: "mybatis,batch", ..SPRING_MYBATIS }, Postgres),
    mysql_on_boot_3(Variant { name: "mybatis,batch,boot3", ..SPRING_MYBATIS }, MySql),
);
test_rows!(publish_without_an_open_transaction_is_rejected:
    jdbc_on_mysql(SPRING_JDBC, MySql),
    jpa(SPRING_JPA, Postgres),
    jpa_on_boot_3(SPRING_3_JPA, Postgres),
);
test_rows!(publish_passes_the_wall_filter_of_druid:
    postgres(Variant { name: "jdbc,druid", ..SPRING_JDBC }, Postgres),
    mysql(Variant { name: "jdbc,druid", ..SPRING_JDBC }, MySql),
    mariadb(Variant { name: "jdbc,druid", ..SPRING_JDBC }, MariaDb),
);

async fn publish_without_an_open_transaction_is_rejected(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::prepare(ServiceDatabase::create(kind).await, "");
    deployment.database.create_tables().await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("misuse", "misuse").await, "rejected no-transaction,after-completion,other-data-source");
    assert_eq!(service.run("commit", "order").await, "done");
    assert_eq!(deployment.database.outbox_keys().await, ["order"]);
}

async fn publish_passes_the_wall_filter_of_druid(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    let response = service.run("two-statements", "forbidden").await;
    assert!(response.contains("sql injection violation"), "the filter is off: {response}");

    let mut expected = Outcomes::new();
    for (command, key) in [
        ("publish", "plain"),
        ("publish delay=1", "delayed"),
        ("publish order=account", "first-of-key"),
        ("publish order=account", "second-of-key"),
    ] {
        assert_eq!(service.run(command, key).await, "done", "{key}");
        expected.insert(key.to_owned(), BOTH);
    }
    assert_settles(&deployment, &expected).await;
}

async fn listener_runs_in_one_transaction_with_its_attributes(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    deployment.database.create_tables().await;
    let mut service = deployment.driver(variant).await;
    for (tag, body, expected) in [
        ("attributes", "declared", "serializable with timeout"),
        ("misuse", "jdbc-commit", "must not commit"),
        ("misuse", "hibernate-commit", "must not commit"),
        ("misuse", "second-manager", "must not commit"),
    ] {
        deployment.send(Message::new(TOPIC, body).tags(tag)).await;
        let responses = service.responses(body, 1).await;
        assert!(responses[0].contains(expected), "{body}: {responses:?}");
        assert!(deployment.database.effects().await.is_empty(), "{body} has committed half of its effect");
    }
}

async fn operator_sees_the_failure_of_a_listener(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    deployment.database.create_tables().await;
    let service = deployment.driver(variant).await;
    for (tag, cause) in
        [("failing", "java.lang.AssertionError: cannot handle order-1"), ("rollback-only", "rollback-only")]
    {
        deployment.send(Message::new(TOPIC, "order-1").tags(tag)).await;
        eventually(format!("the application logs: {cause}"), async || {
            let output = service.output();
            output.split_once(&format!("was not handled by group {tag}")).is_some_and(|(_, rest)| rest.contains(cause))
        })
        .await;
    }
    assert_eq!(deployment.database.effects().await, [""; 0]);
}

async fn batch_listener_gets_one_payload_for_each_business_key(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    deployment.database.create_tables().await;
    for (order, amount) in [("a", 1), ("a", 2), ("b", 3)] {
        let body = format!(r#"{{"order": "{order}", "amount": {amount}}}"#);
        deployment.send(Message::new(TOPIC, body).tags("batches")).await;
    }
    let _service = deployment.driver(variant).await;
    eventually("each order has one effect", async || equal(deployment.database.effects().await, ["a:1", "b:3"])).await;
}

async fn listener_with_retries_prevents_the_start(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::prepare(ServiceDatabase::create(kind).await, "");
    let output = Command::from(variant.driver(&deployment.options(), TOPIC)).output().await.unwrap();
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("remove @Retryable"),
        "{output:?}"
    );
}

async fn deferred_statements_of_mybatis_come_before_a_message(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::prepare(ServiceDatabase::create(kind).await, "");
    let database = &deployment.database;
    database.create_tables().await;
    let mut service = deployment.driver(variant).await;
    // The second order's savepoint is rolled back.
    assert_eq!(service.run("nested", "order").await, "done");
    assert_eq!(database.orders().await, ["order-1", "order-3"]);
    assert_eq!(database.outbox_keys().await, ["order-1", "order-3"]);
    // A duplicate row fails the publish before that locks its order key, and stops.
    assert!(service.run("publish order=account end=stop", "order-1").await.starts_with("error"));
}

async fn listener_writes_to_the_data_source_that_it_names(variant: Variant, kind: DatabaseKind) {
    let mut deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let other = ServiceDatabase::create(kind).await;
    deployment.environment.push(("DRIVER_OTHER_DATABASE", other.name.clone()));
    for database in [&deployment.database, &other] {
        database.create_tables().await;
    }
    let service = deployment.driver(variant).await;
    deployment.send(Message::new(TOPIC, "annotated").tags("annotation")).await;
    for shard in ["master", "other", "typo"] {
        deployment.send(Message::new(TOPIC, shard).tags("expression")).await;
    }
    let count = async || deployment.database.effects().await.len() + other.effects().await.len();
    eventually("three messages have their effects", async || count().await >= 3).await;
    assert_eq!(other.effects().await, ["annotated", "other"]);
    eventually("the unknown name is rejected", async || service.output().contains("typo does not name")).await;
    assert_eq!(deployment.database.effects().await, ["master"]);
}
