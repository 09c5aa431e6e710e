//! Tests of consumer offsets: beginnings, changes, restarts.

use std::time::Duration;

use mq_protocol::body::{self, ConsumeStats, QueueKey, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{self, PopMessage};
use mq_test_support::eventually;

use crate::harness::{BrokerEnv, Client, START, SendBuilder, commit_offset};
use crate::pop;

/// Returns the offset, or the code of the rejection.
async fn query(client: &mut Client, group: &str, set_zero_if_not_found: Option<bool>) -> Result<u64, i32> {
    client.offset(group, "orders", 0, set_zero_if_not_found).await
}

#[tokio::test]
async fn a_new_group_starts_at_the_first_message_of_a_young_queue() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    assert_eq!(query(&mut client, "g", None).await, Err(response::QUERY_NOT_FOUND), "the topic does not exist");
    client.send(SendBuilder::to("orders")).await;
    assert_eq!(client.offset("g", "orders", 1, None).await, Ok(0), "an empty queue names its start");
    for (flag, response) in [(None, Ok(0)), (Some(true), Ok(0)), (Some(false), Err(response::QUERY_NOT_FOUND))] {
        assert_eq!(query(&mut client, "g", flag).await, response, "{flag:?}");
    }
    broker.stop().await.unwrap();

    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.memory_hot_percent = 0).await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("orders")).await;
    let cold = query(&mut client, "g", None).await;
    assert_eq!(cold, Err(response::QUERY_NOT_FOUND), "messages that have left memory count as old");
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn operator_unsubscribes_a_group_from_a_topic_that_no_member_reads() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &[], &[("g", "orders", "*")]).await;
    for (topic, code, offset) in
        [("orders", response::ILLEGAL_OPERATION, Ok(0)), ("former", response::SUCCESS, Err(response::QUERY_NOT_FOUND))]
    {
        client.send(SendBuilder::to(topic)).await;
        assert_eq!(client.call(commit_offset("g", topic, 0, 0)).await.code, response::SUCCESS);
        let header = header::UnsubscribeGroup { group: "g".into(), topic: topic.into() };
        assert_eq!(client.call(Command::request_with(request::UNSUBSCRIBE_GROUP, &header)).await.code, code);
        assert_eq!(client.offset("g", topic, 0, Some(false)).await, offset, "{topic}");
    }
    assert_eq!(query(&mut client, "g", Some(false)).await, Ok(0), "other topics keep their offsets");
}

#[tokio::test]
async fn commits_of_unknown_groups_topics_and_queues_are_rejected() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("orders")).await;
    client.heartbeat("c", &[], &[("g", "orders", "*")]).await;
    for (commit, code) in [
        (commit_offset("nobody", "orders", 0, 1), response::SUBSCRIPTION_GROUP_NOT_EXIST),
        (commit_offset("g", "nowhere", 0, 1), response::TOPIC_NOT_EXIST),
        (commit_offset("g", "orders", 99, 1), response::INVALID_PARAMETER),
        (Command::request(request::UPDATE_CONSUMER_OFFSET), response::INVALID_PARAMETER),
        (commit_offset("g", "orders", 0, -1), response::INVALID_PARAMETER),
    ] {
        assert_eq!(client.call(commit).await.code, code);
    }
    assert_eq!(query(&mut client, "g", Some(false)).await, Err(response::QUERY_NOT_FOUND), "nothing was written");
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn push_consumers_move_forward_only_and_tools_move_them_anywhere() {
    let broker = BrokerEnv::new().start().await;
    let mut member = broker.connect().await;
    let mut tool = broker.connect().await;
    for _ in 0..9 {
        member.send(SendBuilder::to("orders")).await;
    }
    member.heartbeat("c", &[], &[("g", "orders", "*")]).await;
    for (commit, expected) in [(5, 5i64), (3, 5), (8, 8)] {
        let code = if commit == expected { response::SUCCESS } else { response::ILLEGAL_OPERATION };
        assert_eq!(member.call(commit_offset("g", "orders", 0, commit)).await.code, code);
        assert_eq!(query(&mut member, "g", None).await, Ok(expected.cast_unsigned()));
    }
    member.post(commit_offset("g", "orders", 0, 9).oneway()).await;
    assert_eq!(query(&mut member, "g", None).await, Ok(9));
    tool.post(commit_offset("g", "orders", 0, 1).oneway()).await;
    assert_eq!(query(&mut tool, "g", None).await, Ok(9), "one-way commits are a consumer's");
    tool.call(commit_offset("g", "orders", 0, 2)).await;
    assert_eq!(query(&mut tool, "g", None).await, Ok(2));
    tool.call(commit_offset("g", "orders", 0, 20)).await;
    member.call(commit_offset("g", "orders", 0, 9)).await;
    assert_eq!(query(&mut member, "g", None).await, Ok(9), "from behind the end of the queue there is a way back");
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn offsets_are_saved_by_the_clock_and_at_the_stop() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.flush_offsets_interval = Duration::from_millis(10)).await;
    let mut client = broker.connect().await;
    for _ in 0..7 {
        client.send(SendBuilder::to("orders")).await;
    }
    client.heartbeat("c", &[], &[("g", "orders", "*")]).await;
    client.call(commit_offset("g", "orders", 0, 1)).await;
    let file = env.directory.path().join("config/consumerOffset.json");
    eventually("the offset is saved", async || {
        std::fs::read_to_string(&file).is_ok_and(|text| text.contains("orders@g"))
    })
    .await;
    broker.stop().await.unwrap();

    let broker = env.start_with(|config| config.flush_offsets_interval = Duration::from_secs(3600)).await;
    let mut client = broker.connect().await;
    assert_eq!(query(&mut client, "g", None).await, Ok(1));
    client.call(commit_offset("g", "orders", 0, 7)).await;
    broker.stop().await.unwrap();

    let broker = env.start().await;
    let mut client = broker.connect().await;
    assert_eq!(query(&mut client, "g", None).await, Ok(7));
    broker.stop().await.unwrap();

    // A power cut lost consumed messages. The group must not skip the ones that get their offsets.
    let text = std::fs::read_to_string(&file).unwrap().replace(": 7\n", ": 700\n");
    assert!(text.contains(": 700\n"), "{text}");
    std::fs::write(&file, text).unwrap();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    assert_eq!(query(&mut client, "g", None).await, Ok(7));
    broker.stop().await.unwrap();
}

/// Sets the group's start and returns the response code.
pub(crate) async fn start_at(client: &mut Client, group: &str, key: &str, from: &str) -> i32 {
    let attributes = [(key.to_owned(), from.to_owned())].into();
    let config = SubscriptionGroupConfig { group_name: group.into(), attributes, ..SubscriptionGroupConfig::default() };
    let command = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&config));
    client.call(command).await.code
}

/// Returns the group's progress (208) in the first queue.
async fn shown(client: &mut Client, group: &str) -> Option<u64> {
    let header = header::ConsumeStats { consumer_group: group.into(), topic: Some("orders".into()), topic_list: None };
    let response = client.call(Command::request_with(request::GET_CONSUME_STATS, &header)).await;
    let stats: ConsumeStats = body::from_json("consume stats", &response.body).unwrap();
    stats.offset_table.get(&QueueKey::new("broker-a", "orders", 0)).map(|row| row.consumer_offset)
}

#[tokio::test]
async fn a_group_with_a_start_begins_every_queue_there_once_and_visibly() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.memory_hot_percent = 0).await;
    let mut client = broker.connect().await;
    for second in 0..5 {
        env.clock.set(START.plus(Duration::from_secs(second)));
        client.send(SendBuilder::to("orders")).await;
    }
    let third = format!("timestamp:{}", START.plus(Duration::from_secs(2)).0);
    for (from, starts_at) in [("first", 0), (third.as_str(), 2), ("timestamp:0", 0), ("timestamp:9999999999999", 5)] {
        let group = format!("g-{starts_at}-{}", from.len());
        assert_eq!(start_at(&mut client, &group, "+consume.from", from).await, response::SUCCESS);
        assert_eq!(
            query(&mut client, &group, Some(false)).await,
            Err(response::QUERY_NOT_FOUND),
            "{from}: only looked"
        );
        assert_eq!(query(&mut client, &group, None).await, Ok(starts_at), "{from}");
        assert_eq!(query(&mut client, &group, Some(false)).await, Ok(starts_at), "{from}: kept");
        assert_eq!(shown(&mut client, &group).await, Some(starts_at), "{from}");
    }

    // The start is the time at which it was set, however late members join, and also in queues that they see later.
    env.clock.advance(Duration::from_secs(1));
    assert_eq!(start_at(&mut client, "late", "+consume.from", "last").await, response::SUCCESS);
    for queue_id in [0, 1, 0, 1] {
        env.clock.advance(Duration::from_secs(1));
        let send = SendBuilder::to("orders");
        client.send(SendBuilder { header: header::SendMessage { queue_id, ..send.header.clone() }, ..send }).await;
    }
    assert_eq!(start_at(&mut client, "late", "+consume.from", "last").await, response::SUCCESS, "said twice");
    assert_eq!(query(&mut client, "late", None).await, Ok(5));
    assert_eq!(start_at(&mut client, "late", "+consume.from", "first").await, response::SUCCESS);
    assert_eq!(query(&mut client, "late", None).await, Ok(5), "once begun, it stays");
    assert_eq!(client.offset("late", "orders", 1, None).await, Ok(0));
    assert_eq!(client.offset("late", "%RETRY%late", 0, None).await, Err(response::QUERY_NOT_FOUND));
    for (topic, queue) in [("nowhere", 0), ("orders", 99)] {
        let response = client.offset("late", topic, queue, None).await;
        assert_eq!(response, Err(response::QUERY_NOT_FOUND), "{topic} {queue}");
    }

    assert_eq!(start_at(&mut client, "poppers", "+consume.from", &third).await, response::SUCCESS);
    let ask = PopMessage { queue_id: 0, ..pop::pop("poppers", "orders") };
    assert_eq!(pop::popped(&mut client, &ask).await.len(), 5, "the third of seven, and on");

    for (key, from) in [("+consume.from", "never"), ("consume.from", "first"), ("+consume.to", "first")] {
        assert_eq!(start_at(&mut client, "wrong", key, from).await, response::INVALID_PARAMETER, "{key}={from}");
    }
    broker.stop().await.unwrap();

    let broker = env.start().await;
    let mut client = broker.connect().await;
    assert_eq!(query(&mut client, "late", Some(false)).await, Ok(5), "over a restart");
    assert_eq!(start_at(&mut client, "late", "-consume.from", "").await, response::SUCCESS);
    broker.stop().await.unwrap();
}
