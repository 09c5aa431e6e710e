//! The Spring starter on ShardingSphere-JDBC with two shards. The last digit of a key is its shard.

use mq_client::Message;
use mq_test_support::eventually;
use mq_testkit::database::DatabaseKind;
use mq_testkit::database_proxy::ConnectionCutPoint::BeforeCommit;
use mq_testkit::relay::RelayProcess;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::test_rows;

struct TwoShards {
    /// The deployment's own database is shard 0.
    deployment: Deployment,
    second: ServiceDatabase,
}

impl TwoShards {
    async fn start(kind: DatabaseKind) -> Self {
        let mut deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
        let second = ServiceDatabase::create(kind).await;
        deployment.database.create_tables().await;
        second.create_tables().await;
        let proxies = format!("{} {}", deployment.database.proxy().url, second.proxy().url);
        deployment.environment.push(("DRIVER_SHARDS", proxies));
        Self { deployment, second }
    }

    fn start_relay(&self) -> RelayProcess {
        let mut relay = self.deployment.relay_of_shards(&[&self.deployment.database, &self.second]);
        relay.start().unwrap();
        relay
    }

    async fn texts(&self, sql: &'static str) -> [Vec<String>; 2] {
        [self.deployment.database.texts(sql).await, self.second.texts(sql).await]
    }

    /// Asserts that each shard has one order and its row in the outbox. No relay may have run.
    async fn assert_orders_and_outbox_rows(&self, keys: [&str; 2]) {
        for (shard, key) in [&self.deployment.database, &self.second].into_iter().zip(keys) {
            assert_eq!(shard.orders().await, [key]);
            assert_eq!(shard.outbox_keys().await, [key]);
        }
    }
}

#[track_caller]
fn assert_error(response: &str, text: &str) {
    assert!(response.starts_with("error") && response.contains(text), "{response}");
}

test_rows!(our_rows_commit_in_the_shard_of_the_business_rows:
    behind_three_wrappers_on_mysql(Variant { name: "jdbc,shardingsphere,wrapped", ..SPRING_JDBC }, MySql),
    spring_jdbc_on_mysql(SPRING_JDBC_SHARDINGSPHERE, MySql),
    spring_jpa_on_mysql(SPRING_JPA_SHARDINGSPHERE, MySql),
);

async fn our_rows_commit_in_the_shard_of_the_business_rows(variant: Variant, kind: DatabaseKind) {
    let shards = TwoShards::start(kind).await;
    let mut service = shards.deployment.driver(variant).await;
    assert_eq!(service.run("commit", "kept-0").await, "done");
    assert_eq!(service.run("publish order=account", "kept-1").await, "done");
    shards.second.proxy().arm(BeforeCommit);
    assert_error(&service.run("commit", "lost-1").await, "");
    assert!(!shards.second.proxy().is_armed());
    shards.assert_orders_and_outbox_rows(["kept-0", "kept-1"]).await;

    let _relay = shards.start_relay();
    assert_eq!(service.run("consume shards=ds_0,ds_1", CONSUMER_GROUP).await, "done");
    for key in ["kept-0", "kept-1"] {
        service.responses(key, 2).await;
    }
    shards.second.proxy().arm(BeforeCommit);
    shards.deployment.send(Message::new(TOPIC, "retried-1")).await;
    service.responses("retried-1", 1).await;
    assert!(!shards.second.proxy().is_armed());
    assert_eq!(shards.second.effects().await, ["kept-1", "retried-1"]);
    assert_eq!(shards.texts("SELECT CAST(COUNT(*) AS CHAR) FROM checkback_inbox").await, [["1"], ["2"]]);
}

test_rows!(publish_without_one_clear_shard_is_rejected:
    spring_jdbc_on_mysql(SPRING_JDBC_SHARDINGSPHERE, MySql),
    spring_jpa_on_mysql(SPRING_JPA_SHARDINGSPHERE, MySql),
);

async fn publish_without_one_clear_shard_is_rejected(variant: Variant, kind: DatabaseKind) {
    let shards = TwoShards::start(kind).await;
    let mut service = shards.deployment.driver(variant).await;
    for (steps, error) in [
        ("insert:a-0 insert:a-1 publish:a-0", "several shards"),
        ("batch:b-0 batch:b-1 publish:b-0", "several shards"),
        ("batch:c-0 skip-rewrite:c-1 publish:c-0", "several shards"),
        ("publish:d-1 insert:d-1", "the shard is unknown"),
    ] {
        assert_error(&service.run(&format!("steps {steps}"), "rejected").await, error);
    }
    assert_eq!(service.run("steps read:all insert:read-0 publish:read-0 read:all", "reads").await, "done");
    assert_eq!(service.run("commit", "next-1").await, "done");
    shards.assert_orders_and_outbox_rows(["read-0", "next-1"]).await;
    assert_eq!(service.run("steps insert:free-0 insert:free-1", "no-message").await, "done");
}

test_rows!(handler_cannot_write_to_a_second_shard:
    spring_jdbc_on_mysql(SPRING_JDBC_SHARDINGSPHERE, MySql),
    spring_jpa_on_mysql(SPRING_JPA_SHARDINGSPHERE, MySql),
);

async fn handler_cannot_write_to_a_second_shard(variant: Variant, kind: DatabaseKind) {
    let shards = TwoShards::start(kind).await;
    let mut service = shards.deployment.driver(variant).await;
    for body in ["order-0", "order-1"] {
        shards.deployment.send(Message::new(TOPIC, body)).await;
    }
    shards.deployment.forbid_retries().await;
    // The inbox row and the effect of each message are in different shards.
    assert_eq!(service.run("consume shards=ds_1,ds_0", CONSUMER_GROUP).await, "done");
    eventually("both messages are dead letters", async || {
        let letters = shards.deployment.messages(&format!("%DLQ%{CONSUMER_GROUP}")).await;
        letters.is_ok_and(|letters| letters.len() >= 2)
    })
    .await;
    assert_eq!(shards.texts("SELECT CAST(COUNT(*) AS CHAR) FROM effects").await, [["0"], ["0"]]);
}

test_rows!(several_connections_to_a_shard_are_rejected: spring_jdbc_on_mysql(SPRING_JDBC_SHARDINGSPHERE, MySql));

async fn several_connections_to_a_shard_are_rejected(variant: Variant, kind: DatabaseKind) {
    let mut shards = TwoShards::start(kind).await;
    shards.deployment.environment.push(("DRIVER_SHARD_PROPS", "max-connections-size-per-query: 2".to_owned()));
    let mut service = shards.deployment.driver(variant).await;
    assert_error(&service.run("commit", "order-1").await, "max-connections-size-per-query");
    assert!(shards.second.orders().await.is_empty());
}
