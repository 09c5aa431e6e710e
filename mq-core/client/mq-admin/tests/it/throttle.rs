//! The rate and the pause of a group on two real brokers.

use mq_admin::Admin;
use mq_client::{ClientOptions, RawClient};
use mq_protocol::body::{SubscriptionGroupConfig, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::throttle::PAUSED;
use mq_test_support::{TIMEOUT, equal, eventually};
use mq_testkit::cluster::{Cluster, ClusterOptions};

fn admin_of(cluster: &Cluster) -> Admin {
    Admin::new(ClientOptions::new(cluster.name_servers())).expect("valid")
}

/// Starts two brokers with the group `g`. The first name server knows both, and the second only its own broker.
async fn two_brokers() -> (Cluster, Cluster) {
    let first = Cluster::start(ClusterOptions::default()).await.expect("it starts");
    let second = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "second".into();
        config.name_servers.push(first.name_servers());
    });
    let second = second.await.expect("it starts");
    let admin = admin_of(&first);
    eventually("both brokers are registered", async || equal(admin.masters().await.expect("masters").len(), 2)).await;
    admin.put_group(&SubscriptionGroupConfig { group_name: "g".into(), ..Default::default() }).await.expect("created");
    (first, second)
}

#[tokio::test]
async fn rate_reaches_every_broker() {
    let (first, _second) = two_brokers().await;
    let admin = admin_of(&first);
    admin.set_group_rate("g", 5).await.unwrap();
    let status = admin.group_rate("g").await.unwrap();
    assert_eq!((status.rate, status.has_unequal_rates), (Some(5), false));
}

#[tokio::test]
async fn broker_that_lacks_the_pause_is_reported() {
    let (first, _second) = two_brokers().await;
    let admin = admin_of(&first);
    admin.pause_group("g", None).await.unwrap();
    assert!(admin.group_rate("g").await.unwrap().brokers_without_pause.is_empty());
    let (second, mut config) = admin.group("g").await.unwrap().remove(1);
    config.attributes = [(format!("-{PAUSED}"), String::new())].into();
    let resume = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(to_json(&config));
    RawClient::new(admin.client().clone()).call_broker(&second.address, resume, TIMEOUT).await.unwrap();
    assert_eq!(admin.group_rate("g").await.unwrap().brokers_without_pause, ["second"]);
    let summaries = admin.group_summaries(&admin.masters().await.unwrap()).await.unwrap();
    assert!(summaries.iter().any(|group| group.name == "g" && group.is_throttled));
}
