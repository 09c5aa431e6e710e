//! Dead letters in a cluster of several brokers.

use mq_admin::{Admin, DeadLetterState};
use mq_client::{ClientOptions, Message, Producer};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::dead_letter::DeadLetterFilter;
use mq_test_support::{equal, eventually};
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};

#[tokio::test]
async fn dead_letters_are_counted_listed_and_resent_on_each_broker() {
    let first = Cluster::start(ClusterOptions::default()).await.unwrap();
    let second = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "second".into();
        config.name_servers.push(first.name_servers());
    });
    let _second = second.await.unwrap();
    let admin = Admin::new(ClientOptions::new(first.name_servers())).unwrap();
    eventually("both brokers are registered", async || equal(admin.masters().await.unwrap().len(), 2)).await;
    admin.put_group(&SubscriptionGroupConfig { group_name: "g".into(), ..Default::default() }).await.unwrap();
    create_topics(&first.name_servers(), &["T", "%DLQ%g"], 1).await.unwrap();
    let routed = async || admin.readable_queues("%DLQ%g").await.ok().filter(|queues| queues.len() == 2);
    let queues = eventually("the route has both brokers", routed).await;
    let producer = Producer::builder(first.name_servers()).build().await.unwrap();
    for queue in &queues {
        for body in ["a", "b"] {
            let dead_letter = Message::new("%DLQ%g", body).key("order-1").property("RETRY_TOPIC", "T");
            producer.send_to_queue(dead_letter, queue).await.unwrap();
        }
    }
    eventually("all are counted", async || equal(admin.open_dead_letters("g").await.unwrap(), 4)).await;

    let mut scan = admin.dead_letters("g", DeadLetterFilter::default()).await.unwrap();
    assert_eq!(scan.summarize().await.unwrap()[0].count, 4);
    let page = scan.next_rows(3).await.unwrap();
    assert_ne!(page[0].broker, page[2].broker);
    let mut continued = admin.dead_letters("g", DeadLetterFilter::default()).await.unwrap();
    continued.continue_at(scan.position()).unwrap();
    let last = continued.next_rows(3).await.unwrap();
    assert_eq!(last.len(), 1);

    admin.resend_one("g", &last[0].row.offset_message_id).await.unwrap();
    assert_eq!(admin.resend("g", "order-1").await.unwrap(), 3);
    let resent = DeadLetterFilter { states: vec![DeadLetterState::Resent], ..DeadLetterFilter::default() };
    assert_eq!(admin.dead_letters("g", resent).await.unwrap().next_rows(9).await.unwrap().len(), 4);
}
