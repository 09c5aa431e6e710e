//! The Spring starter on ShardingSphere-JDBC with two shards. The last digit of a key is its shard.

use mq_client::Message;
use mq_test_support::eventually;
use mq_testkit::checker::{CheckerProcess, write_shards_config};
use mq_testkit::database::DatabaseKind;
use mq_testkit::database_proxy::ConnectionCutPoint::BeforeCommit;
use mq_testkit::service::Variant;
use tempfile::TempDir;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, FREQUENT_CHECKS, GROUP, TOPIC};
use super::test_rows;

struct TwoShards {
    _checker: CheckerProcess,
    /// The deployment's own database is shard 0.
    deployment: Deployment,
    second: ServiceDatabase,
    _directory: TempDir,
}

impl TwoShards {
    async fn start(kind: DatabaseKind) -> Self {
        let mut deployment = Deployment::start(ServiceDatabase::create(kind).await, FREQUENT_CHECKS).await;
        let second = ServiceDatabase::create(kind).await;
        let directory = tempfile::tempdir().unwrap();
        let urls = [deployment.database.url.clone(), second.url.clone()];
        let config = write_shards_config(directory.path(), GROUP, &urls).unwrap();
        let arguments = ["--config", &config, "--create-tables", "--nameserver", &deployment.name_server];
        let mut checker = CheckerProcess::new(directory.path(), &arguments).unwrap();
        checker.start().unwrap();
        let proxies = format!("{} {}", deployment.database.proxy.url, second.proxy.url);
        deployment.environment.push(("DRIVER_SHARDS", proxies));
        Self { _checker: checker, deployment, second, _directory: directory }
    }

    async fn texts(&self, sql: &'static str) -> [Vec<String>; 2] {
        [self.deployment.database.texts(sql).await, self.second.texts(sql).await]
    }

    async fn assert_orders_and_messages(&self, keys: [&str; 2]) {
        assert_eq!(self.texts("SELECT order_key FROM orders").await, keys.map(|key| [key]));
        eventually("all half messages are decided", async || self.deployment.ensure_all_decided().await).await;
        for key in keys {
            self.deployment.wait_for_message(TOPIC, key).await;
        }
        assert_eq!(self.deployment.messages(TOPIC).await.unwrap().len(), keys.len());
    }
}

#[track_caller]
fn assert_error(response: &str, text: &str) {
    assert!(response.starts_with("error") && response.contains(text), "{response}");
}

test_rows!(our_rows_commit_in_the_shard_of_the_business_rows:
    spring_jdbc(SPRING_JDBC_SHARDINGSPHERE, MySql),
    spring_jpa(SPRING_JPA_SHARDINGSPHERE, MySql),
);

async fn our_rows_commit_in_the_shard_of_the_business_rows(variant: Variant, kind: DatabaseKind) {
    let shards = TwoShards::start(kind).await;
    let mut service = shards.deployment.driver(variant).await;
    assert_eq!(service.run("commit", "kept-0").await, "done");
    assert_eq!(service.run("publish order=account", "kept-1").await, "done");
    shards.second.proxy.arm(BeforeCommit);
    assert_error(&service.run("commit", "lost-1").await, "");
    assert!(!shards.second.proxy.is_armed());
    shards.assert_orders_and_messages(["kept-0", "kept-1"]).await;
    assert_eq!(shards.texts("SELECT CAST(COUNT(*) AS CHAR) FROM checkback_order").await, [["0"], ["1"]]);

    assert_eq!(service.run("consume shards=ds_0,ds_1", CONSUMER_GROUP).await, "done");
    for key in ["kept-0", "kept-1"] {
        service.responses(key, 2).await;
    }
    shards.second.proxy.arm(BeforeCommit);
    shards.deployment.send(Message::new(TOPIC, "retried-1")).await;
    service.responses("retried-1", 1).await;
    assert!(!shards.second.proxy.is_armed());
    assert_eq!(shards.second.effects().await, ["kept-1", "retried-1"]);
    assert_eq!(shards.texts("SELECT CAST(COUNT(*) AS CHAR) FROM checkback_inbox").await, [["1"], ["2"]]);
}

test_rows!(write_to_a_second_shard_is_rejected:
    spring_jdbc(SPRING_JDBC_SHARDINGSPHERE, MySql),
    spring_jpa(SPRING_JPA_SHARDINGSPHERE, MySql),
);

async fn write_to_a_second_shard_is_rejected(variant: Variant, kind: DatabaseKind) {
    let shards = TwoShards::start(kind).await;
    let mut service = shards.deployment.driver(variant).await;
    for steps in [
        "insert:a-0 insert:a-1 publish:a-0",
        "insert:b-0 publish:b-0 insert:b-1",
        "insert:c-0 publish:c-0 batch:c-1",
        "insert:d-0 publish:d-0 caught:d-1",
        "insert:e-0 publish:e-0 skip-rewrite:e-1",
    ] {
        assert_error(&service.run(&format!("steps {steps}"), "rejected").await, "several shards");
    }
    assert_error(&service.run("first-commit", "first-1").await, "the shard is unknown");
    assert_eq!(service.run("steps read:all insert:read-0 publish:read-0 read:all", "reads").await, "done");
    assert_eq!(service.run("commit", "next-1").await, "done");
    shards.assert_orders_and_messages(["read-0", "next-1"]).await;
    assert_eq!(service.run("steps insert:free-0 insert:free-1", "no-message").await, "done");

    // The inbox row and the effect of each message are in different shards.
    assert_eq!(service.run("consume shards=ds_1,ds_0", CONSUMER_GROUP).await, "done");
    eventually("both messages are dead letters", async || {
        let letters = shards.deployment.messages(&format!("%DLQ%{CONSUMER_GROUP}")).await;
        letters.is_ok_and(|letters| letters.len() >= 2)
    })
    .await;
    assert_eq!(shards.texts("SELECT CAST(COUNT(*) AS CHAR) FROM effects").await, [["0"], ["0"]]);
}

test_rows!(several_connections_to_a_shard_are_rejected: spring_jdbc(SPRING_JDBC_SHARDINGSPHERE, MySql));

async fn several_connections_to_a_shard_are_rejected(variant: Variant, kind: DatabaseKind) {
    let mut shards = TwoShards::start(kind).await;
    shards.deployment.environment.push(("DRIVER_SHARD_PROPS", "max-connections-size-per-query: 2".to_owned()));
    let mut service = shards.deployment.driver(variant).await;
    assert_error(&service.run("commit", "order-1").await, "max-connections-size-per-query");
    assert!(shards.second.orders().await.is_empty());
}
