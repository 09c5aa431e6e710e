//! Tests of pulls: statuses with their four offsets, filters, waiting, and tools' requests about a queue.

use std::time::Duration;

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    EarliestStoreTimeResponse, GetEarliestStoreTime, GetMinOffset, OffsetResponse, SearchOffset, ViewMessage,
};
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::record;

use crate::harness::{BrokerEnv, ENDLESS_HOLD, PullBuilder, START, SendBuilder, pulled};

#[tokio::test]
async fn every_pull_status_has_the_next_offset_and_the_queue_bounds() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for body in ["a", "b", "c"] {
        client.send(SendBuilder::to("T").property("TAGS", body).body(body)).await;
    }
    for (name, pull, expected) in [
        ("found", PullBuilder::new("T", 0, 0), (response::SUCCESS, 3, 0, 3, 3)),
        ("from the middle", PullBuilder::new("T", 0, 2), (response::SUCCESS, 3, 0, 3, 1)),
        ("tag", PullBuilder::new("T", 0, 0).tags("b || x"), (response::SUCCESS, 3, 0, 3, 1)),
        ("no such tag", PullBuilder::new("T", 0, 0).tags("x"), (response::PULL_RETRY_IMMEDIATELY, 3, 0, 3, 0)),
        ("at the end", PullBuilder::new("T", 0, 3), (response::PULL_NOT_FOUND, 3, 0, 3, 0)),
        ("behind the end", PullBuilder::new("T", 0, 9), (response::PULL_OFFSET_MOVED, 3, 0, 3, 0)),
        ("before the start", PullBuilder::new("T", 0, -1), (response::PULL_OFFSET_MOVED, 0, 0, 3, 0)),
        ("empty queue", PullBuilder::new("T", 1, 0), (response::PULL_NOT_FOUND, 0, 0, 0, 0)),
        ("behind an empty queue", PullBuilder::new("T", 1, 5), (response::PULL_OFFSET_MOVED, 0, 0, 0, 0)),
    ] {
        let response = client.call(pull.command()).await;
        let (code, next, min, max, bodies) = pulled(&response);
        assert_eq!((code, next, min, max, bodies.len()), expected, "{name}: {:?}", response.remark);
    }
}

#[tokio::test]
async fn invalid_pulls_are_rejected_with_their_codes() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    client.heartbeat("c@1", &[], &[("g", "T", "*")]).await;
    let newer = {
        let mut pull = PullBuilder::new("T", 0, 0).by("g");
        pull.0.sub_version = 9;
        pull.0.expression_type = Some("SQL92".into());
        pull
    };
    let sql = {
        let mut pull = PullBuilder::new("T", 0, 0).tags("a > 1");
        pull.0.expression_type = Some("SQL92".into());
        pull
    };
    for (name, pull, code) in [
        ("topic", PullBuilder::new("nosuch", 0, 0), response::TOPIC_NOT_EXIST),
        ("queue", PullBuilder::new("T", 99, 0), response::INVALID_PARAMETER),
        ("group", PullBuilder::new("T", 0, 0).by("unheard"), response::SUBSCRIPTION_GROUP_NOT_EXIST),
        ("subscription", PullBuilder::new("BenchmarkTest", 0, 0).by("g"), response::SUBSCRIPTION_NOT_EXIST),
        ("version", newer, response::SUBSCRIPTION_NOT_LATEST),
        ("sql", sql, response::SYSTEM_ERROR),
        ("filter", PullBuilder::new("T", 0, 0).tags(&"tag||".repeat(4000)), response::SUBSCRIPTION_PARSE_FAILED),
    ] {
        let response = client.call(pull.command()).await;
        assert_eq!(response.code, code, "{name}: {:?}", response.remark);
    }
}

#[tokio::test]
async fn a_reader_that_brings_its_subscription_needs_no_heartbeat() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    let mut pull = PullBuilder::new("T", 0, 0);
    pull.0.consumer_group = "unheard".into();
    let (code, _, _, _, bodies) = pulled(&client.call(pull.command()).await);
    assert_eq!((code, bodies.len()), (response::SUCCESS, 1));
}

/// Java's consumer increases the version of its subscription after a rebalance, and skips the heartbeat with it while
/// another one is in flight.
#[tokio::test]
async fn a_pull_that_overtakes_its_heartbeat_gets_every_message_that_its_consumer_may_want() {
    let broker = BrokerEnv::new().start_with(|config| config.live.property_filter = true).await;
    let mut client = broker.connect().await;
    for tag in ["a", "b"] {
        client.send(SendBuilder::to("T").property("TAGS", tag).body(tag)).await;
    }
    client.heartbeat("c@1", &[], &[("g", "T", "a"), ("h", "other", "*")]).await;
    let pull = |group: &str, version: i64, kind: &'static str, expression: Option<&'static str>| {
        let mut pull = PullBuilder::new("T", 0, 0).by(group);
        pull.0.sub_version = version;
        pull.0.expression_type = Some(kind.into());
        pull.0.subscription = expression.map(Into::into);
        pull
    };
    let all = (response::SUCCESS, &["a", "b"][..]);
    let rejected = |code| (code, &[][..]);
    for (name, pull, expected) in [
        ("the heartbeat's version", pull("g", 1, "TAG", None), (response::SUCCESS, &["a"][..])),
        ("a newer version", pull("g", 2, "TAG", None), all),
        ("a newer version with its tags", pull("g", 2, "TAG", Some("b")), (response::SUCCESS, &["b"])),
        ("a newer version by SQL92", pull("g", 2, "SQL92", None), rejected(response::SUBSCRIPTION_NOT_LATEST)),
        ("a newer SQL92 filter", pull("g", 2, "SQL92", Some("TAGS = 'b'")), (response::SUCCESS, &["b"])),
        ("a topic that no heartbeat named", pull("h", 2, "TAG", None), all),
        ("the same by SQL92", pull("h", 2, "SQL92", None), rejected(response::SUBSCRIPTION_NOT_EXIST)),
        ("Go's consumer", pull("h", 0, "TAG", None), rejected(response::SUBSCRIPTION_NOT_EXIST)),
        ("a group that no heartbeat named", pull("new", 2, "TAG", None), all),
        ("the same by SQL92", pull("new", 2, "SQL92", None), rejected(response::SUBSCRIPTION_GROUP_NOT_EXIST)),
    ] {
        let response = client.call(pull.command()).await;
        let messages = record::decode_all(&response.body).unwrap();
        let bodies: Vec<_> = messages.iter().map(|stored| str::from_utf8(&stored.message.body).unwrap()).collect();
        assert_eq!((response.code, &bodies[..]), expected, "{name}: {:?}", response.remark);
    }
    // The heartbeat arrives, and the broker filters from now on.
    client.heartbeat("c@1", &[], &[("h", "T", "b")]).await;
    assert_eq!(pulled(&client.call(pull("h", 1, "TAG", None).command()).await).4, ["b"]);
}

#[tokio::test]
async fn held_pull_wakes_only_for_a_matching_message() {
    let broker = BrokerEnv::new().start().await;
    let mut reader = broker.connect().await;
    let mut writer = broker.connect().await;
    writer.send(SendBuilder::to("T")).await;
    reader.heartbeat("c@1", &[], &[("g", "T", "b")]).await;
    let opaque = reader.post(PullBuilder::new("T", 0, 1).by("g").waiting(ENDLESS_HOLD).command()).await;
    // The response to a later request proves that the pull is held by now.
    assert_eq!(reader.max_offset("T", 0).await, 1);
    writer.send(SendBuilder::to("T").property("TAGS", "a").body("not wanted")).await;
    writer.send(SendBuilder::to("T").property("TAGS", "b").body("wanted")).await;
    let (code, next, _, _, bodies) = pulled(&reader.response(opaque).await);
    assert_eq!((code, next), (response::SUCCESS, 3));
    assert_eq!(bodies, ["wanted"]);
}

#[tokio::test]
async fn a_pull_waits_on_a_queue_that_nobody_wrote_to_yet() {
    let broker = BrokerEnv::new().start().await;
    let mut reader = broker.connect().await;
    let mut writer = broker.connect().await;
    writer.send(SendBuilder::to("T")).await;
    let opaque = reader.post(PullBuilder::new("T", 2, 0).waiting(ENDLESS_HOLD).command()).await;
    reader.max_offset("T", 2).await;
    let mut send = SendBuilder::to("T");
    send.header.queue_id = 2;
    writer.send(send).await;
    assert_eq!(pulled(&reader.response(opaque).await).0, response::SUCCESS);
}

#[tokio::test]
async fn held_pull_times_out_when_no_message_arrives() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    let started = tokio::time::Instant::now();
    let response = client.call(PullBuilder::new("T", 0, 1).waiting(Duration::from_millis(300)).command()).await;
    assert_eq!(pulled(&response), (response::PULL_NOT_FOUND, 1, 0, 1, vec![]));
    let waited = started.elapsed();
    assert!(waited >= Duration::from_millis(290), "{waited:?}");
}

#[tokio::test]
async fn pull_response_has_whole_messages_and_at_least_one() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for n in 0..4u8 {
        client.send(SendBuilder::to("T").body(vec![n; 200 << 10])).await;
    }
    let mut next = 0;
    for n in 0..4u8 {
        let (code, then, .., bodies) = pulled(&client.call(PullBuilder::new("T", 0, next).command()).await);
        assert_eq!((code, bodies.len()), (response::SUCCESS, 1));
        assert!(bodies[0].iter().all(|byte| *byte == n));
        next = then as i64;
    }
}

#[tokio::test]
async fn a_pull_may_carry_the_consumers_progress() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    client.heartbeat("c@1", &[], &[("g", "T", "*")]).await;
    for (group, progress) in [("g", Ok(1)), ("nobody's", Err(response::QUERY_NOT_FOUND))] {
        let mut pull = PullBuilder::new("T", 0, 1);
        pull.0.consumer_group = group.into();
        pull.0.sys_flag |= mq_protocol::sys_flag::pull::COMMIT_OFFSET;
        pull.0.commit_offset = 1;
        client.call(pull.command()).await;
        assert_eq!(client.offset(group, "T", 0, Some(false)).await, progress, "{group}");
    }
}

#[tokio::test]
async fn oneway_pull_never_gets_a_response() {
    let broker = BrokerEnv::new().start().await;
    let mut reader = broker.connect().await;
    let mut writer = broker.connect().await;
    writer.send(SendBuilder::to("T")).await;
    reader.post(PullBuilder::new("T", 0, 1).waiting(ENDLESS_HOLD).command().oneway()).await;
    let opaque = reader.post(PullBuilder::new("T", 0, 1).waiting(ENDLESS_HOLD).command()).await;
    reader.call(Command::request(9999)).await;
    writer.send(SendBuilder::to("T")).await;
    // The request that has waited longest gets its response first.
    assert_eq!(reader.read().await.expect("a response").opaque, opaque);
}

#[tokio::test]
async fn tools_learn_a_queues_bounds_times_and_messages() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    for n in 0..3 {
        env.clock.set(UnixMillis(START.0 + n * 1000));
        client.send(SendBuilder::to("T")).await;
    }
    let topic = mq_protocol::ByteString::from("T");
    let queue_id = QueueId(0);
    let by_time = |after_ms: i64, boundary: &'static str| {
        let header = SearchOffset {
            topic: "T".into(),
            queue_id,
            timestamp: UnixMillis(START.0 + after_ms),
            boundary_type: Some(boundary.into()),
            bname: None,
        };
        Command::request_with(request::SEARCH_OFFSET_BY_TIMESTAMP, &header)
    };
    let min = GetMinOffset { topic: topic.clone(), queue_id, bname: None };
    for (name, command, offset) in [
        ("min", Command::request_with(request::GET_MIN_OFFSET, &min), 0),
        ("before all", by_time(-5, "lower"), 0),
        ("between, lower", by_time(500, "lower"), 1),
        ("between, upper", by_time(1500, "upper"), 1),
        ("exact", by_time(1000, "LOWER"), 1),
        ("behind all", by_time(9000, "lower"), 3),
    ] {
        let response = client.call(command).await;
        assert_eq!(response.header::<OffsetResponse>().unwrap().offset.0, offset, "{name}");
    }
    assert_eq!(client.max_offset("T", 0).await, 3);
    for (queue, expected) in [(0, START.0), (1, -1)] {
        let header = GetEarliestStoreTime { topic: topic.clone(), queue_id: QueueId(queue), bname: None };
        let response = client.call(Command::request_with(request::GET_EARLIEST_MSG_STORETIME, &header)).await;
        assert_eq!(response.header::<EarliestStoreTimeResponse>().unwrap().timestamp.0, expected);
    }
    for offset in [LogOffset(7), LogOffset(1 << 40)] {
        let header = ViewMessage { offset, topic: None };
        let response = client.call(Command::request_with(request::VIEW_MESSAGE_BY_ID, &header)).await;
        assert_eq!(response.code, response::SYSTEM_ERROR, "{offset}");
    }
}

#[tokio::test]
async fn corrupt_message_is_rejected_with_its_offset_and_its_neighbours_are_served() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    for _ in 0..4 {
        client.send(SendBuilder::to("T").body(vec![b'x'; 9000])).await;
    }
    // The clean stop writes checksums for all messages.
    broker.stop().await.expect("a clean end");
    let broker = env.start_with(|config| config.memory_hot_percent = 0).await;
    let log = env.backend.open("commitlog/00000000000000000000").unwrap();
    let third_body = 2 * (9000 + 200) + 4500;
    log.write_at(third_body, b"damaged").unwrap();
    let mut client = broker.connect().await;
    for (from, expected) in [(0, 1), (1, 1), (3, 1)] {
        let response = client.call(PullBuilder::new("T", 0, from).command()).await;
        assert_eq!(pulled(&response).4.len(), expected, "from {from}");
    }
    let response = client.call(PullBuilder::new("T", 0, 2).command()).await;
    let remark = response.remark.as_deref().unwrap_or_default();
    assert_eq!(response.code, response::SYSTEM_ERROR, "{remark}");
    assert!(remark.contains("commitlog/00000000000000000000") && remark.contains("checksum"), "{remark}");
}
