//! What only Spring has: its check for a transaction, Druid's firewall, annotations on listeners, and dynamic-datasource.

use mq_client::{Message, QueueOffset};
use mq_test_support::eventually;
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{Deployment, TOPIC};
use super::test_rows;

const REROUTED: &str = "routing key of another database";

test_rows!(write_with_a_late_routing_key_is_rejected:
    boot_4(Variant { name: "jpa,routing,rerouting", ..SPRING_JPA }, Postgres),
);
test_rows!(listener_runs_in_one_transaction_with_its_attributes:
    boot_4(Variant { name: "jpa,listeners", ..SPRING_JPA }, Postgres),
    boot_3(Variant { name: "jpa,listeners,boot3", ..SPRING_JPA }, Postgres),
);
test_rows!(operator_sees_the_failure_of_a_listener: boot_4(Variant { name: "jpa,listeners", ..SPRING_JPA }, Postgres));
test_rows!(listener_writes_to_the_data_source_that_it_names:
    boot_3(Variant { name: "jdbc,dynamic,boot3", ..SPRING_JDBC }, Postgres),
);
test_rows!(publish_without_an_open_transaction_is_rejected:
    jdbc(SPRING_JDBC, MySql),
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
        ("misuse", "called-method", "declares a higher isolation"),
        ("misuse", "jdbc-commit", "must not end the inbox's transaction"),
        ("misuse", "hibernate-commit", "must not end the inbox's transaction"),
        ("misuse", "second-manager", "the second half failed"),
    ] {
        deployment.send(Message::new(TOPIC, body).tags(tag)).await;
        let responses = service.responses(body, 1).await;
        assert!(responses[0].contains(expected), "{body}: {responses:?}");
        assert!(deployment.database.effects().await.is_empty(), "{body} has committed half of its effect");
    }
}

async fn operator_sees_the_failure_of_a_listener(variant: Variant, kind: DatabaseKind) {
    const ERROR: &str = "java.lang.AssertionError: cannot handle order-1";
    let mut deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    deployment.environment.push(("JAVA_TOOL_OPTIONS", "-Drocketmq.client.name=shared".to_owned()));
    deployment.database.create_tables().await;
    let service = deployment.driver(variant).await;
    deployment.send(Message::new(TOPIC, "order-1").tags("failing")).await;
    eventually("the application logs the failure", async || service.output().contains(ERROR)).await;

    let (client, master) = deployment.admin.members("failing").await.unwrap().pop_first().unwrap();
    let info =
        eventually("it responds", async || deployment.admin.running_info(&master, "failing", &client).await).await;
    let stuck: Vec<_> = info.stuck_keys.iter().map(|it| (&*it.queue.topic, it.offset, &*it.error)).collect();
    assert_eq!(stuck, [(TOPIC, QueueOffset(0), ERROR)]);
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
    deployment.send(Message::new(TOPIC, "called").tags("call")).await;
    eventually("the called method is rejected", async || service.output().contains(REROUTED)).await;
    assert_eq!(deployment.database.effects().await, ["master"]);
}

async fn write_with_a_late_routing_key_is_rejected(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    deployment.database.create_tables().await;
    let mut service = deployment.driver(variant).await;
    for (body, expected) in [("entity", REROUTED), ("prepared", REROUTED), ("plain", REROUTED), ("read", "accepted")] {
        deployment.send(Message::new(TOPIC, body)).await;
        let responses = service.responses(body, 1).await;
        assert!(responses[0].contains(expected), "{body}: {responses:?}");
    }
}
