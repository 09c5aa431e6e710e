//! The placement of a topic's keys when a broker is added.

use mq_admin::{Admin, TopicSettings};
use mq_client::ClientOptions;
use mq_protocol::body::perm;
use mq_test_support::{equal, eventually};
use mq_testkit::cluster::{Cluster, ClusterOptions};

#[tokio::test]
async fn keys_reach_an_added_broker_only_when_they_are_spread() {
    let first = Cluster::start(ClusterOptions::default()).await.unwrap();
    let admin = Admin::new(ClientOptions::new(first.name_servers())).unwrap();
    Box::pin(admin.create_topic("T", TopicSettings::with_queues(2))).await.unwrap();
    admin.pin_topic("T").await.unwrap();
    let second = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "second".into();
        config.name_servers.push(first.name_servers());
    });
    let _second = second.await.unwrap();
    eventually("both brokers are registered", async || equal(admin.masters().await.unwrap().len(), 2)).await;
    Box::pin(admin.create_topic("T", TopicSettings::with_queues(2))).await.unwrap();
    admin.pin_topic("T").await.unwrap();
    let segments = async || {
        let placements = admin.placements("T").await.unwrap();
        placements.values().map(|placement| placement.segments.len()).collect::<Vec<_>>()
    };
    assert_eq!(segments().await, [1, 1]);

    Box::pin(admin.place_keys("T", None)).await.unwrap();
    assert_eq!(segments().await, [2, 2]);
    assert!(admin.topic_configs("T").await.unwrap().iter().all(|(_, config)| perm::writable(config.perm)));
}

#[tokio::test]
async fn topic_of_a_lone_broker_shrinks_only_after_its_keys_have_moved() {
    let cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    let resize = |queues| Box::pin(admin.create_topic("T", TopicSettings::with_queues(queues)));
    resize(4).await.unwrap();
    admin.pin_topic("T").await.unwrap();
    let error = resize(3).await.unwrap_err().to_string();
    assert!(error.contains("mq admin topic order"), "{error}");
    Box::pin(admin.place_keys("T", Some("broker-a:3"))).await.unwrap();
    resize(3).await.unwrap();
}

#[tokio::test]
async fn read_only_topic_stays_read_only_when_its_keys_move() {
    let cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    Box::pin(admin.create_topic("T", TopicSettings::with_queues(4))).await.unwrap();
    admin.pin_topic("T").await.unwrap();
    Box::pin(admin.set_topic_perm("T", perm::READ)).await.unwrap();
    Box::pin(admin.place_keys("T", Some("broker-a:3"))).await.unwrap();
    assert_eq!(admin.topic_configs("T").await.unwrap()[0].1.perm, perm::READ);
}
