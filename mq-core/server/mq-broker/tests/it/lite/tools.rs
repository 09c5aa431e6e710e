//! Tests of what tools and metrics report about lite topics.

use mq_broker::LiteSubscriptionChange;
use mq_protocol::body::{BrokerLiteInfo, LiteClientInfo, LiteGroupInfo, LiteTopicInfo, ParentTopicInfo};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{
    BrokerConsumeStats, GetLiteClientInfo, GetLiteGroupInfo, GetLiteTopicInfo, ResetOffset, TopicName,
};

use super::{ADD, GROUP, INVISIBLE, LiteClient, NOTHING, PARENT, bodies, read};
use crate::expired_queues::{SETTINGS, expire_all};
use crate::harness::{BrokerEnv, START, SendBuilder};
use crate::pop::call_ok;
use crate::retention::{HOUR, metric};

#[tokio::test]
async fn tools_read_offsets_subscribers_and_lag() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    client.send("a0").await;
    client.consume().await;
    client.send("a1 b0 b1 c0").await;
    let tool = &mut broker.connect().await;

    let header = TopicName { topic: PARENT.into() };
    let parent: ParentTopicInfo = read(tool, Command::request_with(request::GET_PARENT_TOPIC_INFO, &header)).await;
    assert_eq!((parent.lite_topic_count, parent.ttl, parent.groups.contains(GROUP)), (3, -1, true));
    let all: BrokerLiteInfo = read(tool, Command::request(request::GET_BROKER_LITE_INFO)).await;
    assert_eq!((all.current_lmq_num, all.lite_subscription_count), (3, 2));
    let header = GetLiteTopicInfo { parent_topic: PARENT.into(), lite_topic: "a".into() };
    let topic: LiteTopicInfo = read(tool, Command::request_with(request::GET_LITE_TOPIC_INFO, &header)).await;
    assert_eq!((topic.topic_offset.max_offset, &*topic.subscriber[0].client_id), (2, "client"));
    let header = GetLiteClientInfo {
        parent_topic: PARENT.into(),
        group: GROUP.into(),
        client_id: "client".into(),
        max_count: None,
    };
    let names: LiteClientInfo = read(tool, Command::request_with(request::GET_LITE_CLIENT_INFO, &header)).await;
    assert_eq!(Vec::from_iter(names.lite_topic_set), ["%LMQ%$chat$a", "%LMQ%$chat$b"]);
    let header = GetLiteGroupInfo { group: GROUP.into(), lite_topic: None, top_k: Some(1), reset_to: None };
    let lag: LiteGroupInfo = read(tool, Command::request_with(request::GET_LITE_GROUP_INFO, &header)).await;
    let (largest, oldest) = (&lag.lag_count_top_k[0], &lag.lag_timestamp_top_k[0]);
    assert_eq!((lag.total_lag_count, &*largest.lite_topic, &*oldest.lite_topic), (3, "b", "a"));
}

#[tokio::test]
async fn lag_of_a_lite_group_is_the_sum_of_its_lite_topics() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    client.send("a0 a1 b0 b1 c0").await;
    client.ack(&client.pop().await[0]).await.unwrap();
    client.subscribe(LiteSubscriptionChange::Remove, &["a"]).await.unwrap();
    client.send("a2").await;
    // This pop indexes the message.
    assert_eq!(bodies(&client.pop().await), NOTHING);

    let metrics =
        ["lag", "inflight", "ready"].map(|name| metric(&broker, &format!("rocketmq_consumer_{name}_messages")));
    assert_eq!(metrics, [4, 3, 1]);
    assert!(!broker.metrics().contains("%LITE%"));
    let groups = client.service.group_summaries(&client.connection).await.unwrap();
    let group = groups.iter().find(|group| group.name == GROUP).unwrap();
    assert_eq!((group.lag, group.in_flight), (4, 3));
    let header = BrokerConsumeStats { is_order: Some(false) };
    let stats = client.service.broker_consume_stats(&client.connection, header).await.unwrap();
    let topics = stats.consume_stats_list.iter().find_map(|group| group.get(GROUP)).unwrap();
    assert_eq!((topics[0].lag(), topics[0].in_flight()), (4, 3));
}

#[tokio::test]
async fn reset_to_a_time_moves_a_lite_group_in_each_of_its_lite_topics() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    client.send("a0 b0").await;
    env.clock.advance(INVISIBLE);
    client.send("a1 b1 c0").await;
    client.consume().await;
    let header = ResetOffset {
        topic: PARENT.into(),
        group: GROUP.into(),
        timestamp: START.plus(INVISIBLE),
        is_force: Some(true),
        queue_id: Some(-1),
        offset: None,
    };
    call_ok(&mut broker.connect().await, Command::request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, &header)).await;
    assert_eq!(bodies(&client.consume().await), ["a1", "b1"]);
}

#[tokio::test]
async fn unread_lite_messages_count_as_expiring_then_as_expired() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| assert_eq!(config.apply(SETTINGS).unwrap(), [])).await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    client.send("a0 a1 a2 b0").await;
    client.ack(&client.pop().await[0]).await.unwrap();
    let mut producer = broker.connect().await;
    for _ in 0..10 {
        producer.send(SendBuilder::to("Fill").body(vec![7; 32 << 10])).await;
    }
    env.clock.advance(HOUR - INVISIBLE);
    assert_eq!(metric(&broker, "checkback_expiring_messages"), 2);
    expire_all(&mut producer, &env.clock).await;
    assert_eq!(metric(&broker, "checkback_expired_unread_messages"), 2);
}
