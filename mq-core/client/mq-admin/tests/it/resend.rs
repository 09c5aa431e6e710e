//! Resending dead letters in a cluster of several brokers.

use std::sync::Arc;

use mq_admin::Admin;
use mq_client::{ClientOptions, Message, ReceivedMessage};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::message_id::parse_offset_id;
use mq_test_support::{equal, eventually};
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};

#[tokio::test]
async fn copy_is_stored_on_the_broker_of_its_dead_letter() {
    let first = Cluster::start(ClusterOptions::default()).await.unwrap();
    let second = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "second".into();
        config.name_servers.push(first.name_servers());
    });
    let _second = second.await.unwrap();
    let admin = Admin::new(ClientOptions::new(first.name_servers())).unwrap();
    eventually("both brokers are registered", async || equal(admin.masters().await.unwrap().len(), 2)).await;
    admin.put_group(&SubscriptionGroupConfig { group_name: "g".into(), ..Default::default() }).await.unwrap();
    create_topics(&first.name_servers(), &["%RETRY%g"], 1).await.unwrap();
    let queues = async || admin.readable_queues("%RETRY%g").await.map_or(0, |queues| queues.len());
    eventually("the route has both brokers", async || equal(queues().await, 2)).await;

    for master in admin.masters().await.unwrap() {
        let dead_letters = ["a", "b"].map(|body| {
            let message = Message::new("%DLQ%g", body).property("RETRY_TOPIC", "T");
            let mut dead_letter = ReceivedMessage::undelivered(message);
            Arc::make_mut(&mut dead_letter.queue).broker_name.clone_from(&master.name);
            dead_letter
        });
        let resent = admin.resend_dead_letters("g", dead_letters.into()).await.unwrap();
        let hosts = resent.iter().map(|copy| parse_offset_id(&copy.offset_message_id).unwrap().0.to_string());
        assert_eq!(hosts.collect::<Vec<_>>(), [&*master.address; 2]);
    }
}
