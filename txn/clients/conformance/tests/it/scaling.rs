//! Each language on a cluster with users and TLS, while one broker replaces another.

use mq_test_support::{equal, eventually};
use mq_testkit::database::DatabaseKind;
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::scaling::{self, BROKER_A, BROKER_B};
use mq_testkit::service::{ServiceProcess, Variant};

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::test_rows;

/// Makes the drain so short that the order key moves to the new broker while clients still cache the old route.
const SHORT_DRAIN: [&str; 2] = ["drainRouteRefreshMs=1000", "drainTimerHorizonMs=1000"];

test_rows!(key_keeps_its_order_when_its_broker_is_replaced:
    spring(SPRING_JDBC, Postgres),
    go(GO_GORM, Postgres),
    python(PYTHON_SQLALCHEMY, Postgres),
    rust(RUST, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
);

async fn key_keeps_its_order_when_its_broker_is_replaced(variant: Variant, kind: DatabaseKind) {
    let settings = SHORT_DRAIN.map(String::from).into();
    let options = MultiBrokerOptions { brokers: 1, secure: true, settings, ..MultiBrokerOptions::default() };
    let mut cluster = MultiBrokerCluster::start(options).unwrap();
    let mut deployment = Deployment::in_cluster(ServiceDatabase::create(kind).await, &cluster);
    deployment.database.execute("ALTER TABLE effects ADD seq BIGSERIAL").await;
    // The relay has to discover the second broker by itself.
    let mut relay = deployment.start_relay();
    let mut bodies = Vec::new();
    let mut first = deployment.driver(variant).await;
    assert_eq!(publish_next(&deployment, &mut first, &mut bodies).await, BROKER_A);
    first.kill();

    cluster.start_broker(BROKER_B).unwrap();
    cluster.mq(&["admin", "broker", "add", BROKER_B]).unwrap();
    cluster.wait_for_views().unwrap();
    deployment.brokers = cluster.brokers();
    let mut during = deployment.driver(variant).await;
    assert_eq!(during.run("consume ordered=true", CONSUMER_GROUP).await, "done");
    assert_eq!(publish_next(&deployment, &mut during, &mut bodies).await, BROKER_A);
    scaling::start_drain(&cluster, BROKER_A, BROKER_B).unwrap();
    let has_moved = async || equal(publish_next(&deployment, &mut during, &mut bodies).await, BROKER_B);
    Box::pin(eventually("the key has moved", has_moved)).await;
    scaling::remove(&mut cluster, BROKER_A, BROKER_B).unwrap();
    assert_eq!(publish_next(&deployment, &mut during, &mut bodies).await, BROKER_B);

    // This relay has never seen the key's first broker.
    relay.stop().unwrap();
    relay.start().unwrap();
    assert_eq!(publish_next(&deployment, &mut during, &mut bodies).await, BROKER_B);
    eventually("the effects are in commit order", async || {
        equal(&deployment.database.texts("SELECT order_key FROM effects ORDER BY seq").await, &bodies)
    })
    .await;
}

/// Commits the key's next message, and returns the name of the broker that has published it.
async fn publish_next(deployment: &Deployment, service: &mut ServiceProcess, bodies: &mut Vec<String>) -> String {
    let body = bodies.len().to_string();
    assert_eq!(service.run("publish order=account", &body).await, "done", "message {body}");
    let message = Box::pin(deployment.wait_for_message(TOPIC, &body)).await;
    bodies.push(body);
    message.queue.broker_name.clone()
}
