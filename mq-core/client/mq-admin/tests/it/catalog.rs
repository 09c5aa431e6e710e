//! Users, topics and groups are defined once for two replica groups with a real controller.

use mq_admin::{Admin, SubscriptionGroupConfig, TopicSettings};
use mq_broker::Security;
use mq_client::{ClientError, ClientOptions, RawClient};
use mq_protocol::body::{Password, UserInfo, from_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{GroupName, TopicName};
use mq_protocol::throttle::{PAUSED, RATE};
use mq_test_support::{ServerThread, TIMEOUT, eventually};
use mq_testkit::replica::{MemoryReplica, start_controller};

use crate::replica_groups::replica;

struct GrownCluster {
    admin: Admin,
    brokers: [MemoryReplica; 2],
    name_server: ServerThread,
}

/// Gives a lone broker the topic `T`, the group `g` and the user `alice`. Returns as soon as a second broker has a
/// master.
async fn grown_cluster() -> GrownCluster {
    let name_server = start_controller(TIMEOUT, Security::default()).await;
    let options = ClientOptions { request_timeout: TIMEOUT, ..ClientOptions::new(name_server.address()) };
    let admin = Admin::new(options).expect("valid");
    let first = replica("broker-a", true, &name_server.address());
    eventually("the topic", async || admin.create_topic("T", TopicSettings::with_queues(2)).await).await;
    let group = SubscriptionGroupConfig { group_name: "g".into(), retry_max_times: 3, ..Default::default() };
    admin.put_group(&group).await.expect("created");
    let alice =
        UserInfo { username: "alice".into(), password: Some(Password("a long secret".into())), ..Default::default() };
    admin.users(None).await.expect("a master").create_user(&alice).await.all().expect("created");
    let second = replica("broker-b", true, &name_server.address());
    eventually("two masters", async || admin.masters().await.is_ok_and(|masters| masters.len() == 2)).await;
    GrownCluster { admin, brokers: [first, second], name_server }
}

#[tokio::test]
async fn new_broker_has_all_definitions_before_it_registers() {
    let cluster = Box::pin(grown_cluster()).await;
    assert_eq!(cluster.admin.differences().await.unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn user_deleted_at_one_broker_is_deleted_at_the_other() {
    let cluster = Box::pin(grown_cluster()).await;
    let [first, second] = cluster.brokers.each_ref().map(|broker| cluster.admin.users_at(&broker.address()));
    second.delete_user("alice").await.all().unwrap();
    eventually("the deletion", async || first.user("alice").await.first().unwrap().is_none()).await;
}

#[tokio::test]
async fn pause_keeps_the_rate() {
    let cluster = Box::pin(grown_cluster()).await;
    cluster.admin.set_group_rate("g", 5).await.unwrap();
    cluster.admin.pause_group("g", None).await.unwrap();
    let configs = cluster.admin.group("g").await.unwrap();
    let stored: Vec<_> =
        configs.iter().map(|(_, it)| (it.attributes[RATE].as_str(), it.attributes[PAUSED].as_str())).collect();
    assert_eq!(stored, [("5", "true"); 2]);
}

#[tokio::test]
async fn pause_reaches_the_healthy_broker_while_a_master_hangs() {
    Box::pin(change_while_a_master_hangs(PAUSED, async |admin| admin.pause_group("g", None).await)).await;
}

#[tokio::test]
async fn rate_reaches_the_healthy_broker_while_a_master_hangs() {
    Box::pin(change_while_a_master_hangs(RATE, async |admin| admin.set_group_rate("g", 5).await)).await;
}

/// Lets one master hang until the other has the attribute.
async fn change_while_a_master_hangs(attribute: &str, change: impl AsyncFnOnce(&Admin) -> Result<(), ClientError>) {
    let cluster = Box::pin(grown_cluster()).await;
    let healthy = cluster.admin.masters().await.expect("masters").remove(1);
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (hangs, hanging) = tokio::sync::oneshot::channel();
    // The replica's runtime has one thread, which this task blocks.
    cluster.brokers[0].thread().runtime.spawn(async move {
        hangs.send(()).expect("the test waits");
        let _ = released.recv();
    });
    hanging.await.expect("the task runs");
    let client = RawClient::new(cluster.admin.client().clone());
    let observer = async {
        eventually(attribute, async || {
            let read = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &GroupName { group: "g".into() });
            let response = client.call_broker(&healthy.address, read, TIMEOUT).await.expect("it responds");
            let config: SubscriptionGroupConfig = from_json("group", &response.body).expect("valid");
            config.attributes.contains_key(attribute)
        })
        .await;
        drop(release);
    };
    let (changed, ()) = tokio::join!(Box::pin(change(&cluster.admin)), Box::pin(observer));
    changed.expect("changed");
}

#[tokio::test]
async fn change_of_one_broker_stays_local_until_it_is_copied_over() {
    let cluster = Box::pin(grown_cluster()).await;
    let admin = &cluster.admin;
    let second = admin.masters().await.unwrap().remove(1);
    let delete = Command::request_with(request::DELETE_TOPIC_IN_BROKER, &TopicName { topic: "T".into() });
    RawClient::new(admin.client().clone()).call_broker(&second.address, delete, TIMEOUT).await.unwrap();
    admin.create_topic("other", TopicSettings::with_queues(1)).await.unwrap();
    assert_eq!(admin.differences().await.unwrap(), ["topic T is missing on broker-b"]);
    admin.copy_definitions(None, "broker-b").await.unwrap();
    assert_eq!(admin.differences().await.unwrap(), Vec::<String>::new());
}

/// Kills the second broker once the first knows it. Returns the servers that still run.
async fn cluster_with_a_dead_broker() -> (Admin, (MemoryReplica, ServerThread)) {
    let GrownCluster { admin, brokers: [first, second], name_server } = Box::pin(grown_cluster()).await;
    admin.add_broker("broker-b", None).await.expect("added");
    drop(second);
    eventually("the death", async || admin.brokers_without_master().await.is_ok_and(|brokers| brokers == ["broker-b"]))
        .await;
    (admin, (first, name_server))
}

#[tokio::test]
async fn rate_is_set_while_a_broker_is_away() {
    let (admin, _servers) = Box::pin(cluster_with_a_dead_broker()).await;
    admin.set_group_rate("g", 10).await.unwrap();
    assert_eq!(admin.group("g").await.unwrap()[0].1.attributes[RATE], "10");
}

#[tokio::test]
async fn broker_that_is_away_is_not_reported_as_equal() {
    let (admin, _servers) = Box::pin(cluster_with_a_dead_broker()).await;
    assert_eq!(admin.differences().await.unwrap(), ["broker-b has no master, so it may lack changes"]);
}
