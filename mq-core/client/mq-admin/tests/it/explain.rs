//! The number of requests that an explanation takes.

use mq_admin::explain::StepDetail;
use mq_admin::{Admin, OffsetResetTarget};
use mq_client::{ClientOptions, Message, Producer};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};

const MESSAGES: usize = 32;
const GROUPS: usize = 12;
const OTHER_TOPICS: usize = 60;

fn served_requests(cluster: &Cluster) -> usize {
    let metrics = cluster.node().unwrap().broker().unwrap().metrics();
    let counts = metrics.lines().filter(|line| line.starts_with("rocketmq_rpc_latency_milliseconds_count{"));
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}

#[tokio::test]
async fn explanation_asks_neither_for_each_topic_nor_for_each_pair_of_message_and_group() {
    let cluster = Cluster::start_with(ClusterOptions::default(), None, |config| config.metrics_enabled = true);
    let cluster = cluster.await.unwrap();
    let others: Vec<String> = (0..OTHER_TOPICS).map(|number| format!("other-{number}")).collect();
    let topics: Vec<&str> = others.iter().map(String::as_str).chain(["T"]).collect();
    create_topics(&cluster.name_servers(), &topics, 2).await.unwrap();
    let producer = Producer::builder(cluster.name_servers()).build().await.unwrap();
    for _ in 0..MESSAGES {
        producer.send(Message::new("T", "{}").key("order-1")).await.unwrap();
    }
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    for number in 0..GROUPS {
        let group = SubscriptionGroupConfig { group_name: format!("g{number}"), ..Default::default() };
        admin.put_group(&group).await.unwrap();
        admin.reset(&group.group_name, "T", OffsetResetTarget::End).await.unwrap();
    }

    let before = served_requests(&cluster);
    let explanation = admin.explain("order-1", None).await.unwrap();
    let requests = served_requests(&cluster) - before;

    let passed = explanation.timeline.iter().filter(|step| step.detail == Some(StepDetail::MaybeSkipped));
    assert_eq!(passed.count(), MESSAGES * GROUPS, "{:?}", explanation.missing);
    // Each message has a search for its traces.
    assert!((GROUPS..=8 * GROUPS + MESSAGES + 25).contains(&requests), "{requests} requests");
}
