//! A consumer that the broker rejects fails at its start, or is not ready. It keeps no other consumer from starting.

use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_protocol::body::{Password, UserChange};
use mq_test_support::{equal, eventually};
use mq_testkit::database::DatabaseKind;
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::security::security_options;
use mq_testkit::service::{ServiceProcess, Variant};

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment};
use super::on_postgres;

/// More than the wrong guesses that a server accepts at once for one user at one address.
const MANY_STARTS: usize = 25;

on_postgres!(wrong_secret_fails_every_start: rust(RUST, Postgres));
on_postgres!(six_consumers_start_beside_one_with_a_rotated_secret: rust(RUST, Postgres));
on_postgres!(consumer_is_not_ready_after_its_secret_is_revoked: rust(RUST, Postgres));
on_postgres!(consumer_is_not_ready_while_its_group_is_deleted: rust(RUST, Postgres));

async fn wrong_secret_fails_every_start(variant: Variant, kind: DatabaseKind) {
    let (_cluster, mut deployment) = start_with_users(kind).await;
    // Rust's driver has a producer, which starts only with the right secret. After two rotations no server knows that one.
    let mut service = deployment.driver(variant).await;
    rotate(&mut deployment, "the-second-secret-for-tests").await;
    rotate(&mut deployment, "the-third-secret-for-tests").await;
    assert_starts_fail(&mut service, 8).await;
}

async fn six_consumers_start_beside_one_with_a_rotated_secret(variant: Variant, kind: DatabaseKind) {
    let (_cluster, mut deployment) = start_with_users(kind).await;
    let mut old = deployment.consumer(variant, "consume").await;
    rotate(&mut deployment, "the-second-secret-for-tests").await;
    let mut new = deployment.driver(variant).await;
    // The running consumer would need minutes to fail this often on new connections.
    assert_starts_fail(&mut old, MANY_STARTS).await;

    let groups: Vec<String> = (0..6).map(|number| format!("group-{number}")).collect();
    for group in &groups {
        new.send("consume concurrency=1", group);
    }
    for group in &groups {
        assert_eq!(new.responses(group, 1).await, ["done"], "{group}");
    }
}

async fn consumer_is_not_ready_after_its_secret_is_revoked(variant: Variant, kind: DatabaseKind) {
    let (_cluster, mut deployment) = start_with_users(kind).await;
    let mut service = deployment.consumer(variant, "consume").await;
    wait_for_readiness(&mut service, "true").await;
    rotate(&mut deployment, "the-second-secret-for-tests").await;
    wait_for_readiness(&mut service, "false").await;
}

async fn consumer_is_not_ready_while_its_group_is_deleted(variant: Variant, kind: DatabaseKind) {
    let deployment =
        Deployment::start(ServiceDatabase::create(kind).await, "autoCreateSubscriptionGroup=false\n").await;
    deployment.database.create_tables().await;
    let mut service = deployment.consumer(variant, "consume").await;
    wait_for_readiness(&mut service, "true").await;
    deployment.admin.delete_group(CONSUMER_GROUP).await.unwrap();
    wait_for_readiness(&mut service, "false").await;
    deployment.create_consumer_group().await;
    wait_for_readiness(&mut service, "true").await;
}

async fn start_with_users(kind: DatabaseKind) -> (MultiBrokerCluster, Deployment) {
    let options = MultiBrokerOptions { brokers: 1, secure: true, ..MultiBrokerOptions::default() };
    let cluster = MultiBrokerCluster::start(options).unwrap();
    let deployment = Deployment::in_cluster(ServiceDatabase::create(kind).await, &cluster);
    deployment.database.create_tables().await;
    (cluster, deployment)
}

/// Ends the user's secret at once, and gives later services the new one.
async fn rotate(deployment: &mut Deployment, secret: &str) {
    let password = Some(Password(secret.into()));
    let change = UserChange { username: MultiBrokerCluster::USER.into(), password, ..UserChange::default() };
    deployment.admin.users(None).await.unwrap().change_user(&change).await.all().unwrap();
    deployment.environment.retain(|(name, _)| *name != "MQ_SECRET_KEY");
    deployment.environment.push(("MQ_SECRET_KEY", secret.to_owned()));
    let security = security_options(&deployment.environment).unwrap();
    let user = Admin::new(ClientOptions::new(&deployment.name_server).security(security)).unwrap();
    eventually("the name server accepts the new secret", async || user.clusters().await).await;
}

async fn assert_starts_fail(service: &mut ServiceProcess, starts: usize) {
    for start in 0..starts {
        let response = service.run("consume", CONSUMER_GROUP).await;
        assert!(response.starts_with("error") && response.contains("authentication"), "start {start}: {response}");
    }
}

async fn wait_for_readiness(service: &mut ServiceProcess, expected: &str) {
    eventually("the readiness changes", async || equal(service.run("is-ready", "probe").await, expected)).await;
}
