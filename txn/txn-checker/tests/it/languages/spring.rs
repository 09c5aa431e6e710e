//! What only Spring has: annotations on listeners, JPA's deferred writes, and dynamic-datasource.

use mq_client::{Message, QueueOffset};
use mq_test_support::{equal, eventually};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{SPRING_JDBC, Variant};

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
test_rows!(jpa_writer_does_not_deadlock_with_a_jdbc_writer: boot_4(SPRING_JPA, Postgres));

async fn listener_runs_in_one_transaction_with_its_attributes(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _checker = deployment.start_checker();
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
    let _checker = deployment.start_checker();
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
        // The checker runs only to create the tables.
        deployment.checker_of(database).start().unwrap();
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
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;
    for (body, expected) in [("entity", REROUTED), ("prepared", REROUTED), ("plain", REROUTED), ("read", "accepted")] {
        deployment.send(Message::new(TOPIC, body)).await;
        let responses = service.responses(body, 1).await;
        assert!(responses[0].contains(expected), "{body}: {responses:?}");
    }
}

async fn jpa_writer_does_not_deadlock_with_a_jdbc_writer(variant: Variant, kind: DatabaseKind) {
    const WAITING_WRITERS: &str = "SELECT query FROM pg_stat_activity
        WHERE datname = current_database() AND wait_event_type = 'Lock' AND query ~ 'wallet|INTO checkback_order'";
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let database = &deployment.database;
    database.execute("CREATE TABLE wallet AS SELECT 1 AS id, 0 AS amount").await;
    let _checker = deployment.start_checker();
    let mut jpa = deployment.driver(variant).await;
    let mut jdbc = deployment.driver(SPRING_JDBC).await;

    assert_eq!(jpa.run("deposit order=account end=stop", "first").await, "stopped");
    jdbc.send("deposit order=account", "second");
    eventually("the second writer waits", async || equal(database.texts(WAITING_WRITERS).await.len(), 1)).await;
    assert_eq!(jpa.run("resume", "first").await, "done");
    assert_eq!(jdbc.responses("second", 1).await, ["done"]);
    assert_eq!(database.texts("SELECT amount::text FROM wallet").await, ["2"]);
}
