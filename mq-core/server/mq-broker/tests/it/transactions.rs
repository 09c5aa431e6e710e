//! Tests of half messages, verdicts and checkbacks over sockets.

use std::sync::Arc;
use std::time::Duration;

use mq_broker::{BrokerConfig, FlushDiskType};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{CheckTransactionState, EndTransaction, SendMessageResponse};
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::record::StoredMessage;
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_NONE, TRANSACTION_ROLLBACK};
use mq_store::backend::{CrashBackend, CrashMode};
use mq_test_support::eventually;

use crate::harness::{BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, SendBuilder, end, end_at, pulled};
use crate::retention::metric;

const GROUP: &str = "producers";
const TIMEOUT: Duration = Duration::from_secs(6);

async fn visible(client: &mut Client) -> Vec<bytes::Bytes> {
    let response = client.call(PullBuilder::new("T", 0, 0).command()).await;
    if response.code == response::TOPIC_NOT_EXIST { Vec::new() } else { pulled(&response).4 }
}

async fn half(client: &mut Client, key: &str) -> SendMessageResponse {
    client.send(SendBuilder::to("T").half(key).property("TAGS", "paid").body(key.to_owned())).await
}

#[tokio::test]
async fn half_message_that_claims_a_sender_is_rejected() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for property in ["CHECKBACK_SENDER", "CHECKBACK_SENDER_USER"] {
        let send = SendBuilder::to("T").half("a").body("a").property(property, "billing");
        assert_eq!(client.call(send.command()).await.code, response::MESSAGE_ILLEGAL, "{property}");
    }
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn a_half_message_is_invisible_until_commit_and_a_rollback_keeps_it_so() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let first = half(&mut client, "kept").await;
    let second = half(&mut client, "dropped").await;
    assert_eq!((first.queue_offset.0, second.queue_offset.0), (0, 1), "offsets of the half queue");
    assert_eq!((first.queue_id.0, first.transaction_id.as_deref()), (0, Some("kept")));
    assert!(visible(&mut client).await.is_empty());
    for (sent, bits) in [(&first, TRANSACTION_COMMIT), (&second, TRANSACTION_ROLLBACK)] {
        assert_eq!(client.call(end(sent, GROUP, bits)).await.code, response::SUCCESS);
    }
    let stored = client.pull(PullBuilder::new("T", 0, 0).tags("paid")).await;
    assert_eq!(stored.len(), 1);
    let message = &stored[0].message;
    assert_eq!((&message.body[..], message.property("TRAN_MSG")), (&b"kept"[..], Some("true")));
    assert_eq!(message.sys_flag & 0xC, TRANSACTION_COMMIT);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn the_first_verdict_stands() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let committed = half(&mut client, "committed").await;
    let rolled_back = half(&mut client, "rolled back").await;
    let open = half(&mut client, "open").await;
    let nowhere = end_at(QueueOffset(77), LogOffset(1 << 30), GROUP, TRANSACTION_COMMIT);
    let shifted = {
        let (_, offset) = mq_protocol::message_id::parse_offset_id(&open.msg_id).unwrap();
        end_at(open.queue_offset, offset.plus(1), GROUP, TRANSACTION_COMMIT)
    };
    for (name, command, code) in [
        ("commit", end(&committed, GROUP, TRANSACTION_COMMIT), response::SUCCESS),
        ("commit again", end(&committed, GROUP, TRANSACTION_COMMIT), response::SUCCESS),
        ("rollback of committed", end(&committed, GROUP, TRANSACTION_ROLLBACK), response::ILLEGAL_OPERATION),
        ("rollback", end(&rolled_back, GROUP, TRANSACTION_ROLLBACK), response::SUCCESS),
        ("rollback again", end(&rolled_back, GROUP, TRANSACTION_ROLLBACK), response::SUCCESS),
        ("commit of rolled back", end(&rolled_back, GROUP, TRANSACTION_COMMIT), response::ILLEGAL_OPERATION),
        ("other group", end(&open, "others", TRANSACTION_COMMIT), response::SYSTEM_ERROR),
        ("no such half", nowhere, response::SYSTEM_ERROR),
        ("other log offset", shifted, response::SYSTEM_ERROR),
        ("no verdict", end(&open, GROUP, 5), response::SYSTEM_ERROR),
        ("unknown", end(&open, GROUP, TRANSACTION_NONE), response::SUCCESS),
    ] {
        let response = client.call(command).await;
        assert_eq!(response.code, code, "{name}: {:?}", response.remark);
    }
    assert_eq!(visible(&mut client).await, ["committed"]);
}

#[tokio::test]
async fn verdict_survives_a_power_cut_once_a_conflicting_one_was_rejected() {
    let disk = CrashBackend::new();
    let asynchronous = |config: &mut BrokerConfig| {
        config.flush_disk_type = FlushDiskType::Async;
        config.flush_interval = Duration::from_secs(3600);
    };
    let env = BrokerEnv::on(Arc::new(disk.clone()));
    let broker = env.start_with(asynchronous).await;
    let mut client = broker.connect().await;
    let sent = half(&mut client, "K").await;
    client.post(end(&sent, GROUP, TRANSACTION_COMMIT).oneway()).await;
    assert_eq!(client.call(end(&sent, GROUP, TRANSACTION_ROLLBACK)).await.code, response::ILLEGAL_OPERATION);
    let env = BrokerEnv { backend: Arc::new(disk.crash(CrashMode::Drop, 0)), ..env };
    broker.abandon().await;
    let broker = env.start_with(asynchronous).await;
    let mut client = broker.connect().await;
    assert_eq!(client.call(end(&sent, GROUP, TRANSACTION_ROLLBACK)).await.code, response::ILLEGAL_OPERATION);
    assert_eq!(visible(&mut client).await, ["K"]);
}

#[tokio::test]
async fn oneway_verdict_applies_without_a_response() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let sent = half(&mut client, "kept").await;
    client.post(end(&sent, GROUP, TRANSACTION_COMMIT).oneway()).await;
    let waited = client.call(PullBuilder::new("T", 0, 0).waiting(ENDLESS_HOLD).command()).await;
    assert_eq!(pulled(&waited).4, ["kept"], "the first response that came is the pull's");
}

#[tokio::test]
async fn a_commit_does_not_end_the_same_message_that_follows_it_in_one_read() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let send = || SendBuilder::to("T").half("key").body("paid");
    let first = client.send(send()).await;
    let (_, commit) = client.frame(end(&first, GROUP, TRANSACTION_COMMIT).oneway());
    let (opaque, again) = client.frame(send().command());
    client.write(&[&commit[..], &again[..]].concat()).await;
    let second: SendMessageResponse = client.response(opaque).await.header().unwrap();
    assert_eq!(client.call(end(&second, GROUP, TRANSACTION_COMMIT)).await.code, response::SUCCESS);
    assert_eq!(visible(&mut client).await, ["paid", "paid"]);
}

#[tokio::test]
async fn a_broker_may_reject_transactions() {
    let broker = BrokerEnv::new().start_with(|config| config.live.reject_transactions = true).await;
    let mut client = broker.connect().await;
    let response = client.call(SendBuilder::to("T").half("K").command()).await;
    assert_eq!(response.code, response::NO_PERMISSION);
}

fn decode_check(check: &Command) -> (CheckTransactionState, StoredMessage) {
    assert!(check.is_oneway());
    (check.header().unwrap(), StoredMessage::decode(&check.body).unwrap())
}

#[tokio::test]
async fn sender_is_checked_first_and_its_verdict_ends_the_transaction() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut other = broker.connect().await;
    let mut sender = broker.connect().await;
    other.heartbeat("a@other", &[GROUP], &[]).await;
    sender.heartbeat("b@sender", &[GROUP], &[]).await;
    let sent = half(&mut sender, "silent").await;
    env.clock.advance(TIMEOUT);
    let check = sender.request(request::CHECK_TRANSACTION_STATE).await;
    let (header, message) = decode_check(&check);
    assert_eq!(header.tran_state_table_offset, sent.queue_offset);
    assert_eq!(header.transaction_id.as_deref(), Some("silent"));
    assert_eq!(header.bname.as_deref(), Some("broker-a"));
    assert_eq!((&*message.message.topic, &message.message.body[..]), ("T", &b"silent"[..]));
    assert_eq!(message.message.property("PGROUP"), Some(GROUP));
    let verdict = end_at(header.tran_state_table_offset, header.commit_log_offset, GROUP, TRANSACTION_COMMIT);
    assert_eq!(sender.call(verdict).await.code, response::SUCCESS);
    assert_eq!(visible(&mut other).await, ["silent"]);
}

#[tokio::test]
async fn check_goes_to_another_or_the_next_producer_when_the_sender_is_gone() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut sender = broker.connect().await;
    sender.heartbeat("a@sender", &[GROUP], &[]).await;
    half(&mut sender, "orphan").await;
    drop(sender);
    env.clock.advance(TIMEOUT);
    let mut successor = broker.connect().await;
    successor.heartbeat("b@heir", &[GROUP], &[]).await;
    // The first check may have found no client. The next one follows after an interval.
    env.clock.advance(Duration::from_secs(31));
    let (header, _) = decode_check(&successor.request(request::CHECK_TRANSACTION_STATE).await);
    let verdict = end_at(header.tran_state_table_offset, header.commit_log_offset, GROUP, TRANSACTION_ROLLBACK);
    assert_eq!(successor.call(verdict).await.code, response::SUCCESS);
    assert!(visible(&mut successor).await.is_empty());
}

/// A relay declares no topics. The clock stands still after the first check, so the second one is not a regular one.
#[tokio::test]
async fn check_that_found_no_producer_is_repeated_when_one_registers() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let sent = half(&mut broker.connect().await, "orphan").await;
    env.clock.advance(TIMEOUT);
    eventually("the check finds nobody", async || metric(&broker, "checkback_nobody_to_ask") > 0).await;
    let mut successor = broker.connect().await;
    successor.heartbeat("b@heir", &[GROUP], &[]).await;
    let (header, _) = decode_check(&successor.request(request::CHECK_TRANSACTION_STATE).await);
    assert_eq!(header.tran_state_table_offset, sent.queue_offset);
}

#[tokio::test]
async fn unknown_verdict_is_rechecked_at_the_interval_until_the_message_is_parked() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.live.transaction_check_max = 3).await;
    let mut client = broker.connect().await;
    client.heartbeat("a@1", &[GROUP], &[]).await;
    half(&mut client, "undecided").await;
    env.clock.advance(TIMEOUT);
    for attempt in 1..=3 {
        let (header, message) = decode_check(&client.request(request::CHECK_TRANSACTION_STATE).await);
        assert_eq!(message.message.property("TRANSACTION_CHECK_TIMES"), Some(attempt.to_string().as_str()));
        let unknown = end_at(header.tran_state_table_offset, header.commit_log_offset, GROUP, TRANSACTION_NONE);
        client.call(unknown).await;
        env.clock.advance(Duration::from_secs(31));
    }
    let parked = PullBuilder::new("TRANS_CHECK_MAX_TIME_TOPIC", 0, 0).waiting(ENDLESS_HOLD);
    assert_eq!(client.pull(parked).await[0].message.body, "undecided");
    assert!(visible(&mut client).await.is_empty());
}

#[tokio::test]
async fn open_half_messages_and_verdicts_survive_a_restart() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let open = half(&mut client, "open").await;
    let done = half(&mut client, "done").await;
    client.call(end(&done, GROUP, TRANSACTION_COMMIT)).await;
    broker.stop().await.unwrap();

    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.heartbeat("a@1", &[GROUP], &[]).await;
    assert_eq!(client.call(end(&done, GROUP, TRANSACTION_ROLLBACK)).await.code, response::ILLEGAL_OPERATION);
    env.clock.advance(TIMEOUT + Duration::from_secs(31));
    let (header, _) = decode_check(&client.request(request::CHECK_TRANSACTION_STATE).await);
    assert_eq!(header.tran_state_table_offset, open.queue_offset);
    let verdict = end_at(header.tran_state_table_offset, header.commit_log_offset, GROUP, TRANSACTION_COMMIT);
    assert_eq!(client.call(verdict).await.code, response::SUCCESS);
    assert_eq!(visible(&mut client).await, ["done", "open"]);
}

#[tokio::test]
async fn several_messages_of_several_topics_have_one_verdict() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let part = |topic: &'static str, number: u8| {
        let key = format!("order-1-{number}");
        SendBuilder::to(topic)
            .half(&key)
            .property("CHECKBACK_SHARED_ID", "order-1")
            .property("CHECKBACK_PART", format!("{number}/2"))
    };
    let paid = client.send(part("PAID", 1).body("paid")).await;
    let early = client.call(end(&paid, GROUP, TRANSACTION_COMMIT)).await;
    assert_eq!(early.code, response::SYSTEM_BUSY, "{:?}", early.remark);
    let packet = client.send(part("PACKET", 2).body("packet")).await;
    assert_eq!(client.call(end(&packet, GROUP, TRANSACTION_COMMIT)).await.code, response::SUCCESS);
    for (topic, queue, body) in [("PAID", paid.queue_id, "paid"), ("PACKET", packet.queue_id, "packet")] {
        let stored = client.pull(PullBuilder::new(topic, queue.0, 0)).await;
        assert_eq!(Vec::from_iter(stored.iter().map(|stored| stored.message.body.clone())), [body]);
    }
    assert_eq!(client.call(end(&paid, GROUP, TRANSACTION_COMMIT)).await.code, response::SUCCESS);
    assert_eq!(client.call(end(&paid, GROUP, TRANSACTION_ROLLBACK)).await.code, response::ILLEGAL_OPERATION);
    broker.stop().await.unwrap();
}

/// apache/rocketmq #546, #9923: Apache's broker removes the delay, or loses the half message.
#[tokio::test]
async fn a_delay_begins_at_the_commit() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let rejected = client.call(SendBuilder::to("T").half("K0").property("TIMER_DELAY_MS", "5000").command()).await;
    assert_eq!(rejected.code, response::MESSAGE_ILLEGAL, "a delay that would begin now is rejected with a reason");
    let sent = client.send(SendBuilder::to("T").half("K2").property("CHECKBACK_DELAY_MS", "20000").body("late")).await;
    env.clock.advance(Duration::from_secs(4));
    assert_eq!(client.call(end(&sent, GROUP, TRANSACTION_COMMIT)).await.code, response::SUCCESS);
    env.clock.advance(Duration::from_secs(18));
    assert!(visible(&mut client).await.is_empty(), "counted from the send it would be there");
    env.clock.advance(Duration::from_secs(4));
    let waited = client.call(PullBuilder::new("T", 0, 0).waiting(ENDLESS_HOLD).command()).await;
    assert_eq!(pulled(&waited).4, ["late"]);
    assert_eq!(client.call(end(&sent, GROUP, TRANSACTION_ROLLBACK)).await.code, response::ILLEGAL_OPERATION);
    broker.stop().await.unwrap();
}

/// Spring Cloud Stream copies all properties of a function's input to its output, except Apache's own.
#[tokio::test]
async fn consumers_get_no_property_that_would_control_a_forwarded_message() {
    for (property, value) in [
        ("CHECKBACK_MAX_CHECKS", "1"),
        ("CHECKBACK_DATABASE", "orders"),
        ("CHECKBACK_DELAYED_SINCE_MS", "1"),
        ("CHECKBACK_DELAYED_LEVEL", "3"),
    ] {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let mut client = broker.connect().await;
        let sent = client.send(SendBuilder::to("T").half("K").property(property, value).property("own", "1")).await;
        assert_eq!(client.call(end(&sent, GROUP, TRANSACTION_COMMIT)).await.code, response::SUCCESS);
        env.clock.advance(Duration::from_secs(20));
        let pull = PullBuilder::new("T", sent.queue_id.0, 0).waiting(ENDLESS_HOLD);
        let message = client.pull(pull).await.remove(0).message;
        assert_eq!((message.property(property), message.property("own")), (None, Some("1")), "{property}");
        broker.stop().await.unwrap();
    }
}

#[tokio::test]
async fn half_message_may_lower_its_check_limit() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.heartbeat("a@1", &[GROUP], &[]).await;
    client.send(SendBuilder::to("T").half("K").property("CHECKBACK_MAX_CHECKS", "1").body("undecided")).await;
    env.clock.advance(TIMEOUT);
    client.request(request::CHECK_TRANSACTION_STATE).await;
    env.clock.advance(Duration::from_secs(31));
    let parked = PullBuilder::new("TRANS_CHECK_MAX_TIME_TOPIC", 0, 0).waiting(ENDLESS_HOLD);
    let parked = client.pull(parked).await;
    let copy = &parked[0].message;
    assert_eq!(
        (copy.property("TRANSACTION_CHECK_TIMES"), copy.property("CHECKBACK_PARKED")),
        (Some("1"), Some("no verdict"))
    );
    broker.stop().await.unwrap();
}

fn verdict_for(check: &Command, bits: i32) -> Command {
    let (header, _) = decode_check(check);
    let end = end_at(header.tran_state_table_offset, header.commit_log_offset, GROUP, bits);
    let header = EndTransaction { from_transaction_check: Some(true), ..end.header().unwrap() };
    Command::request_with(request::END_TRANSACTION, &header)
}

/// Checkback's client drops checks beyond 256. They must not count as attempts.
#[tokio::test]
async fn client_has_at_most_200_outstanding_checks_and_queued_ones_are_not_counted() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.heartbeat("a@1", &[GROUP], &[]).await;
    for number in 0..250 {
        half(&mut client, &format!("t{number}")).await;
    }
    env.clock.advance(TIMEOUT);
    let mut checks = Vec::new();
    for _ in 0..200 {
        checks.push(client.request(request::CHECK_TRANSACTION_STATE).await);
    }
    eventually("checks are held back", async || metric(&broker, "checkback_held_back_checks") >= 50).await;
    assert_eq!(metric(&broker, "checkback_checks_sent"), 200);
    for check in &checks {
        assert_eq!(client.call(verdict_for(check, TRANSACTION_ROLLBACK)).await.code, response::SUCCESS);
    }
    env.clock.advance(Duration::from_secs(1));
    for _ in 0..50 {
        let check = client.request(request::CHECK_TRANSACTION_STATE).await;
        let (_, message) = decode_check(&check);
        assert_eq!(message.message.property("TRANSACTION_CHECK_TIMES"), Some("1"));
        assert_eq!(client.call(verdict_for(&check, TRANSACTION_ROLLBACK)).await.code, response::SUCCESS);
    }
    broker.stop().await.unwrap();
}

/// The sender may have lost its database, while its peers still have theirs.
#[tokio::test]
async fn check_goes_to_another_producer_after_four_unknown_verdicts() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut other = broker.connect().await;
    let mut sender = broker.connect().await;
    other.heartbeat("a@other", &[GROUP], &[]).await;
    sender.heartbeat("b@sender", &[GROUP], &[]).await;
    half(&mut sender, "lost").await;
    env.clock.advance(TIMEOUT);
    for attempt in 1..=4 {
        let check = sender.request(request::CHECK_TRANSACTION_STATE).await;
        assert_eq!(decode_check(&check).1.message.property("TRANSACTION_CHECK_TIMES"), Some(&*attempt.to_string()));
        sender.call(verdict_for(&check, TRANSACTION_NONE)).await;
        env.clock.advance(Duration::from_secs(31));
    }
    let check = other.request(request::CHECK_TRANSACTION_STATE).await;
    assert_eq!(decode_check(&check).1.message.property("TRANSACTION_CHECK_TIMES"), Some("5"));
    assert_eq!(other.call(verdict_for(&check, TRANSACTION_COMMIT)).await.code, response::SUCCESS);
    assert_eq!(visible(&mut other).await, ["lost"]);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn verdicts_apply_to_half_messages_that_were_evicted_from_memory() {
    let broker = BrokerEnv::new().start_with(|config| config.memory_hot_percent = 0).await;
    let mut client = broker.connect().await;
    let kept = half(&mut client, "kept").await;
    let dropped = half(&mut client, "dropped").await;
    for (half, bits, code) in [
        (&kept, TRANSACTION_COMMIT, response::SUCCESS),
        (&kept, TRANSACTION_COMMIT, response::SUCCESS),
        (&kept, TRANSACTION_ROLLBACK, response::ILLEGAL_OPERATION),
        (&dropped, TRANSACTION_NONE, response::SUCCESS),
        (&dropped, TRANSACTION_ROLLBACK, response::SUCCESS),
        (&dropped, TRANSACTION_COMMIT, response::ILLEGAL_OPERATION),
    ] {
        assert_eq!(client.call(end(half, GROUP, bits)).await.code, code, "{bits} of {}", half.queue_offset);
    }
    let nowhere = end_at(QueueOffset(0), LogOffset(1 << 40), GROUP, TRANSACTION_COMMIT);
    assert_eq!(client.call(nowhere).await.code, response::SYSTEM_ERROR);
    assert_eq!(visible(&mut client).await, ["kept"]);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn messages_that_could_not_be_published_at_once_are_rejected_when_they_are_sent() {
    let broker = BrokerEnv::new().start_with(|config| config.commit_log_segment_bytes = 64 << 10).await;
    let mut client = broker.connect().await;
    let part = |bytes: usize| {
        let half = SendBuilder::to("T").half("k").body(vec![b'x'; bytes]);
        half.property("CHECKBACK_SHARED_ID", "s").property("CHECKBACK_PART", "1/32").command()
    };
    let rejected = client.call(part(1000)).await;
    let remark = rejected.remark.as_deref().unwrap_or_default();
    assert!(rejected.code == response::MESSAGE_ILLEGAL && remark.contains("the limit is 1024"), "{remark}");
    assert_eq!(client.call(part(500)).await.code, response::SUCCESS);
    broker.stop().await.unwrap();
}
