//! One publisher, one inbox and one checker on two databases.

use std::process::Command;

use mq_test_support::{eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::process::workspace_binary;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::test_rows;

test_rows!(each_message_stays_in_its_shard:
    spring_on_postgres(SPRING_JPA_ROUTING, Postgres),
    spring_on_mysql(SPRING_JDBC_ROUTING, MySql),
    go_on_postgres(GO_PGX, Postgres),
    go_on_mysql(GO_SQL, MySql),
    python_on_postgres(PYTHON_PSYCOPG, Postgres),
    python_on_mysql(PYTHON_SQLALCHEMY, MySql),
);
test_rows!(copy_publishes_once_it_has_a_new_identity:
    spring(SPRING_JDBC_ROUTING, MySql),
    go(GO_PGX, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
);

async fn each_message_stays_in_its_shard(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let second = ServiceDatabase::create(kind).await;
    let shards = [&deployment.database, &second];
    for shard in shards {
        // The checker runs only to create the tables.
        deployment.checker_of(shard).start().unwrap();
    }
    let mut checker = deployment.checker_of_shards(&shards);
    checker.start().unwrap();
    let mut service = deployment.driver(variant).await;
    for number in 0..4 {
        let publish = format!("publish database={}", shards[number % 2].name);
        assert_eq!(service.run(&publish, &number.to_string()).await, "done");
        service.run(&format!("{publish} end=rollback"), &format!("rolled-back-{number}")).await;
    }
    eventually("each message has its verdict", async || deployment.ensure_all_decided().await).await;

    let consume = format!("consume shards={},{}", shards[0].name, shards[1].name);
    assert_eq!(service.run(&consume, CONSUMER_GROUP).await, "done");
    for number in 0..4 {
        assert_eq!(service.responses(&number.to_string(), 2).await, ["done", "handled"]);
    }
    assert_eq!(deployment.messages(TOPIC).await.unwrap().len(), 4);
    for (shard, keys) in shards.into_iter().zip([["0", "2"], ["1", "3"]]) {
        assert_eq!(shard.orders().await, keys);
        assert_eq!(shard.effects().await, keys);
        assert_eq!(shard.texts("SELECT 'row' FROM checkback_inbox").await.len(), keys.len());
    }
}

async fn copy_publishes_once_it_has_a_new_identity(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let copy = ServiceDatabase::create(kind).await;
    let shards = [&deployment.database, &copy];
    for shard in shards {
        // A copy has the tables, the groups and the id of its original.
        deployment.checker_of(shard).start().unwrap();
        shard.execute("UPDATE checkback_database SET id = 'sixteen bytes id'").await;
    }
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("commit", "original").await, "done");

    let mut rejecting = deployment.checker_of_shards(&shards);
    rejecting.spawn().unwrap();
    let advises = async || matching(rejecting.log(), |log| log.contains("new-identity"));
    eventually("the checker rejects the copy", advises).await;
    assert!(!rejecting.is_ready());
    drop(rejecting);

    let mut command = Command::new(workspace_binary("txn-checker").unwrap());
    let output = command.args(["new-identity", "--database", &copy.url]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut checker = deployment.checker_of_shards(&shards);
    checker.start().unwrap();
    assert_eq!(service.run(&format!("publish database={}", copy.name), "copy").await, "done");
    for (shard, key) in shards.into_iter().zip(["original", "copy"]) {
        deployment.wait_for_message(TOPIC, key).await;
        assert_eq!(shard.orders().await, [key]);
    }
}
