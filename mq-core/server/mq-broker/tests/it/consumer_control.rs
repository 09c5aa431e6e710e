//! Tests of tools' requests to connected consumers: reset offsets, read the state, handle one message.

use std::time::Duration;

use mq_broker::BrokerConfig;
use mq_protocol::body::{self, ConsumerOffsetsByClient, QueueKey, ResetOffsetBody, ResetOffsetBodyForC};
use mq_protocol::codes::{request, response};
use mq_protocol::command::{Command, Language};
use mq_protocol::header::{ConsumerStatus, ResetOffset};
use mq_protocol::ids::UnixMillis;
use mq_protocol::record::StoredMessage;
use mq_test_support::eventually;

use crate::harness::{
    BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, START, SendBuilder, TestBroker, commit_offset, pulled,
};

pub(crate) fn reset(timestamp: i64, queue_id: i32, offset: i64) -> Command {
    let header = ResetOffset {
        topic: "T".into(),
        group: "g".into(),
        timestamp: UnixMillis(timestamp),
        is_force: Some(true),
        queue_id: Some(queue_id),
        offset: Some(offset),
    };
    Command::request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, &header)
}

/// Sends three messages a second apart to queue 0 and one to queue 1, and consumes all of them.
async fn consumed(env: &BrokerEnv, adjust: impl FnOnce(&mut BrokerConfig)) -> (TestBroker, Client) {
    let broker = env.start_with(adjust).await;
    let mut client = broker.connect().await;
    for (queue, body) in [(0, "a"), (0, "b"), (0, "c"), (1, "d")] {
        let mut send = SendBuilder::to("T").body(body);
        send.header.queue_id = queue;
        client.send(send).await;
        env.clock.advance(Duration::from_secs(1));
    }
    client.heartbeat("c@1", &[], &[("g", "T", "*")]).await;
    for (queue, offset) in [(0, 3), (1, 1), (2, 0), (3, 0)] {
        assert_eq!(commit(&mut client, queue, offset).await, response::SUCCESS);
    }
    (broker, client)
}

/// Commits an offset, and returns the response code.
async fn commit(client: &mut Client, queue: u32, offset: i64) -> i32 {
    client.call(commit_offset("g", "T", queue, offset)).await.code
}

fn offsets(response: &Command) -> Vec<(u32, i64)> {
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    let offsets: ResetOffsetBody = body::from_json("offsets", &response.body).unwrap();
    offsets.offset_table.into_iter().map(|(queue, offset)| (queue.0.queue_id, offset)).collect()
}

#[tokio::test]
async fn reset_reaches_a_held_pull_at_once_and_each_queue_once() {
    let env = BrokerEnv::new();
    let (broker, mut consumer) = consumed(&env, |_| {}).await;
    let mut tool = broker.connect().await;
    let waiting = consumer.post(PullBuilder::new("T", 0, 3).by("g").waiting(ENDLESS_HOLD).command()).await;
    assert_eq!(consumer.max_offset("T", 0).await, 3);

    let second = START.0 + 1_000;
    let all = offsets(&tool.call(reset(second, -1, -1)).await);
    assert_eq!(all[..2], [(0, 1), (1, 0)], "the first message of that time, in every queue");
    assert_eq!(pulled(&consumer.response(waiting).await).0, response::PULL_NOT_FOUND, "it does not wait on");

    assert_eq!(commit(&mut consumer, 0, 3).await, response::ILLEGAL_OPERATION);
    let moved = consumer.call(PullBuilder::new("T", 0, 3).by("g").waiting(ENDLESS_HOLD).command()).await;
    assert_eq!(pulled(&moved), (response::PULL_OFFSET_MOVED, 1, 0, 3, vec![]));
    let (code, _, _, _, bodies) = pulled(&consumer.call(PullBuilder::new("T", 0, 1).by("g").command()).await);
    assert_eq!((code, bodies.len()), (response::SUCCESS, 2));
    let bodies = consumer.pull(PullBuilder::new("T", 1, 0).by("g")).await;
    assert_eq!(bodies.len(), 1, "who is there already is not sent there");
}

#[tokio::test]
async fn concurrent_commit_does_not_undo_a_reset() {
    let env = BrokerEnv::new();
    let (broker, mut consumer) = consumed(&env, |_| {}).await;
    let mut tool = broker.connect().await;
    tool.call(reset(START.0 + 1_000, -1, -1)).await;
    let moved = consumer.call(PullBuilder::new("T", 0, 3).by("g").command()).await;
    assert_eq!(moved.code, response::PULL_OFFSET_MOVED);
    assert_eq!(commit(&mut consumer, 0, 3).await, response::ILLEGAL_OPERATION);
    assert_eq!(tool.offset("g", "T", 0, None).await, Ok(1));

    assert_eq!(consumer.pull(PullBuilder::new("T", 0, 1).by("g")).await.len(), 2);
    commit(&mut consumer, 0, 3).await;
    assert_eq!(tool.offset("g", "T", 0, None).await, Ok(3));
}

#[tokio::test]
async fn a_reset_goes_to_a_time_the_end_or_an_offset() {
    let env = BrokerEnv::new();
    let (broker, _consumer) = consumed(&env, |_| {}).await;
    let mut tool = broker.connect().await;
    for (timestamp, queue, offset, expected) in [
        (0, 0, -1, (0, 0)),
        (START.0 + 2_000, 0, -1, (0, 2)),
        (START.0 + 1_500, 0, -1, (0, 2)),
        (START.0 + 9_000, 0, -1, (0, 3)),
        (-1, 0, -1, (0, 3)),
        (-1, 1, 0, (1, 0)),
        (0, 0, 3, (0, 3)),
    ] {
        assert_eq!(offsets(&tool.call(reset(timestamp, queue, offset)).await), [expected]);
    }
    for (queue, offset, code, reason) in [
        (0, 4, response::SYSTEM_ERROR, "Target offset 4 not in consume queue range [0-3]"),
        (0, -7, response::SYSTEM_ERROR, "Target offset -7 not in consume queue range [0-3]"),
        (99, -1, response::INVALID_PARAMETER, "there is no queue 99"),
    ] {
        let response = tool.call(reset(0, queue, offset)).await;
        assert!(response.code == code && response.remark.as_ref().unwrap().contains(reason), "{:?}", response.remark);
    }
    for (field, code) in [("topic", response::TOPIC_NOT_EXIST), ("group", response::SUBSCRIPTION_GROUP_NOT_EXIST)] {
        let mut command = Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET);
        for (name, value) in reset(0, -1, -1).ext.iter() {
            command.ext.push(name.clone(), if **name == *field { "nosuch".into() } else { value.clone() });
        }
        assert_eq!(tool.call(command).await.code, code, "{field}");
    }
}

#[tokio::test]
async fn consumers_are_notified_of_offsets_when_the_reset_is_client_side() {
    let env = BrokerEnv::new();
    let (broker, mut java) = consumed(&env, |config| config.live.server_side_reset = false).await;
    let mut cpp = broker.connect().await;
    cpp.language = Language::CPP;
    cpp.heartbeat("c@2", &[], &[("g", "T", "*")]).await;
    let mut tool = broker.connect().await;
    let all = offsets(&tool.call(reset(START.0 + 1_000, -1, -1)).await);
    assert_eq!(all[..2], [(0, 1), (1, 0)]);
    let pushed_offsets: ResetOffsetBody =
        body::from_json("offsets", &java.request(request::RESET_CONSUMER_CLIENT_OFFSET).await.body).unwrap();
    assert_eq!(pushed_offsets.offset_table[&QueueKey::new("broker-a", "T", 0)], 1);
    let pushed_offsets: ResetOffsetBodyForC =
        body::from_json("offsets", &cpp.request(request::RESET_CONSUMER_CLIENT_OFFSET).await.body).unwrap();
    assert_eq!(pushed_offsets.offset_table[0].offset, 1);
    drop((java, cpp));
    eventually("the consumers are offline", async || {
        let code = tool.call(reset(0, -1, -1)).await.code;
        assert!(matches!(code, response::SUCCESS | response::CONSUMER_NOT_ONLINE), "code {code}");
        code == response::CONSUMER_NOT_ONLINE
    })
    .await;
}

#[tokio::test]
async fn a_consumers_response_reaches_the_tool_unchanged() {
    let env = BrokerEnv::new();
    let (broker, mut consumer) = consumed(&env, |_| {}).await;
    let mut tool = broker.connect().await;
    let stored = consumer.pull(PullBuilder::new("T", 1, 0)).await.remove(0);
    let id = mq_protocol::message_id::offset_id(stored.message.store_host, stored.log_offset);
    let question = |code: i32, client: &'static str| {
        let mut command = Command::request(code);
        for (name, value) in [("consumerGroup", "g"), ("clientId", client), ("jstackEnable", "false"), ("msgId", &id)] {
            command.ext.push(name, value);
        }
        command
    };
    let info = &br#"{"mqTable":{{"brokerName":"b","queueId":0,"topic":"T"}:{"droped":false}}}"#[..];
    for code in [request::GET_CONSUMER_RUNNING_INFO, request::CONSUME_MESSAGE_DIRECTLY] {
        let opaque = tool.post(question(code, "c@1")).await;
        let forwarded = consumer.request(code).await;
        assert_eq!(forwarded.ext.get("consumerGroup").map(|group| &**group), Some("g"));
        if code == request::CONSUME_MESSAGE_DIRECTLY {
            assert_eq!(forwarded.ext.get("brokerName").map(|name| &**name), Some("broker-a"));
            assert_eq!(&StoredMessage::decode(&forwarded.body).unwrap().message.body[..], b"d");
        }
        consumer.respond(forwarded.response(7).with_body(info)).await;
        let response = tool.response(opaque).await;
        assert_eq!((response.code, &response.body[..]), (7, info));
        let offline = tool.call(question(code, "stranger")).await;
        let remark = offline.remark.unwrap();
        assert_eq!((offline.code, &*remark), (response::SYSTEM_ERROR, "The Consumer <g> <stranger> not online"));
    }
    let opaque = tool.post(question(request::GET_CONSUMER_RUNNING_INFO, "c@1")).await;
    consumer.request(request::GET_CONSUMER_RUNNING_INFO).await;
    drop(consumer);
    assert_eq!(tool.response(opaque).await.code, response::SYSTEM_ERROR, "it went without a response");
}

#[tokio::test]
async fn offsets_of_all_members_come_in_one_response() {
    let env = BrokerEnv::new();
    let (broker, mut one) = consumed(&env, |_| {}).await;
    let mut two = broker.connect().await;
    two.heartbeat("c@2", &[], &[("g", "T", "*")]).await;
    let mut tool = broker.connect().await;
    let ask = |client: Option<&'static str>| {
        let header = ConsumerStatus { topic: "T".into(), group: "g".into(), client_addr: client.map(Into::into) };
        Command::request_with(request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS, &header)
    };
    let positions = |offset| {
        let message_queue_table = [(QueueKey::new("broker-a", "T", 0), offset)].into();
        body::to_json_with_object_keys(&ConsumerOffsetsByClient {
            message_queue_table,
            ..ConsumerOffsetsByClient::default()
        })
    };
    for (wanted, clients) in [(None, &["c@1", "c@2"][..]), (Some("c@2"), &["c@2"])] {
        let opaque = tool.post(ask(wanted)).await;
        if wanted.is_none() {
            let forwarded = one.request(request::GET_CONSUMER_STATUS_FROM_CLIENT).await;
            one.respond(forwarded.response(response::SUCCESS).with_body(positions(1))).await;
        }
        let forwarded = two.request(request::GET_CONSUMER_STATUS_FROM_CLIENT).await;
        two.respond(forwarded.response(response::SUCCESS).with_body(positions(2))).await;
        let response = tool.response(opaque).await;
        let all: ConsumerOffsetsByClient = body::from_json("positions", &response.body).unwrap();
        assert_eq!(all.consumer_table.keys().collect::<Vec<_>>(), clients);
        assert_eq!(all.consumer_table["c@2"][&QueueKey::new("broker-a", "T", 0)], 2);
    }
}
