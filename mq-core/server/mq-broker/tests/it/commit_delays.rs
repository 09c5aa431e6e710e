//! Tests of long delays from a commit, and of the copies that consumers make of such messages.

use std::time::Duration;

use mq_broker::BrokerConfig;
use mq_protocol::codes::response;
use mq_protocol::record::StoredMessage;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_protocol::topic::{self, dead_letter_topic, retry_topic};
use mq_test_support::eventually;

use crate::harness::{BrokerEnv, Client, START, SendBuilder, TestBroker, end};
use crate::pop::call_ok;
use crate::retention::{clean, fill, min_offset};
use crate::retries::{back, next};

const TOPIC: &str = "later";
const DELAY: &str = "CHECKBACK_DELAY_MS";
const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);
const THIRTY_DAYS_MS: &str = "2592000000";

fn delayed(key: &str, delay: Duration) -> SendBuilder {
    let mut half = SendBuilder::to(TOPIC).half(key).property(DELAY, delay.as_millis().to_string());
    half.header.born_timestamp = START;
    half
}

async fn commit(client: &mut Client, half: SendBuilder) {
    let sent = client.send(half).await;
    call_ok(client, end(&sent, "producers", TRANSACTION_COMMIT)).await;
}

/// Waits for the message at `offset`, and asserts that no other one follows it.
async fn assert_last_message(client: &mut Client, offset: u64, key: &str) {
    let stored = next(client, TOPIC, offset.cast_signed()).await;
    assert_eq!(stored.message.property("UNIQ_KEY"), Some(key));
    assert_eq!(client.max_offset(TOPIC, 0).await, offset + 1, "after {key}");
}

/// Returns a message that has waited for 30 days.
async fn deliver_after_thirty_days(env: &BrokerEnv, broker: &TestBroker) -> StoredMessage {
    let mut client = broker.connect().await;
    commit(&mut client, delayed("long", DAY * 30)).await;
    env.clock.advance(DAY * 3);
    next(&mut broker.connect().await, topic::TIMER, 1).await;
    env.clock.advance(DAY * 27);
    next(&mut broker.connect().await, TOPIC, 0).await
}

#[tokio::test]
async fn delay_above_thirty_days_is_rejected_with_the_name_of_its_setting() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let rejected = broker.connect().await.call(delayed("K", DAY * 30 + SECOND).command()).await;
    assert_eq!(rejected.code, response::MESSAGE_ILLEGAL);
    let remark = rejected.remark.unwrap();
    assert!(remark.contains("the limit is 2592000000 ms (transactionMaxDelaySec)"), "{remark}");
}

#[tokio::test]
async fn delay_of_thirty_days_fires_once_on_time_despite_retention_and_restarts() {
    let small_files = |config: &mut BrokerConfig| config.commit_log_segment_bytes = 16_384;
    let env = BrokerEnv::new();
    let mut broker = env.start_with(small_files).await;
    let mut client = broker.connect().await;
    commit(&mut client, delayed("long", DAY * 30)).await;
    for day in 0..30_u64 {
        // The last short delay ends one second before the long one.
        let step = if day == 29 { DAY.saturating_sub(SECOND) } else { DAY };
        let key = format!("short-{day}");
        commit(&mut client, delayed(&key, step)).await;
        fill(&mut client, 20).await;
        env.clock.advance(step);
        if day % 4 == 0 {
            if day % 8 == 0 {
                broker.abandon().await;
                env.wait_unlocked().await;
            } else {
                broker.stop().await.unwrap();
            }
            broker = env.start_with(small_files).await;
        }
        client = broker.connect().await;
        assert_last_message(&mut client, day, &key).await;
        eventually("the old files are deleted", async || {
            clean(&mut client).await;
            min_offset(&mut client).await >= 20 * day.saturating_sub(5)
        })
        .await;
    }
    env.clock.advance(SECOND);
    assert_last_message(&mut client, 30, "long").await;

    broker.abandon().await;
    env.wait_unlocked().await;
    let broker = env.start_with(small_files).await;
    let mut client = broker.connect().await;
    commit(&mut client, delayed("marker", SECOND)).await;
    env.clock.advance(SECOND);
    assert_last_message(&mut client, 31, "marker").await;
}

#[tokio::test]
async fn pulled_copies_keep_the_delay_and_born_time_without_waiting_again() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let first = deliver_after_thirty_days(&env, &broker).await;
    let mut client = broker.connect().await;
    client.heartbeat("c@1", &[], &[("g", TOPIC, "*")]).await;
    let retries = retry_topic("g");
    call_ok(&mut client, back(first.log_offset, "g", 1, None)).await;
    env.clock.advance(SECOND);
    let retry = next(&mut client, &retries, 0).await;
    call_ok(&mut client, back(retry.log_offset, "g", -1, None)).await;
    let dead = next(&mut client, &dead_letter_topic("g"), 0).await;

    // A client sends this copy if its send-back fails.
    let mut copy = SendBuilder { properties: first.message.parsed_properties(), ..SendBuilder::to(&retries) };
    copy.header.born_timestamp = first.message.born_timestamp;
    client.send(copy.property("TRAN_MSG", "").property("DELAY", "1")).await;
    env.clock.advance(SECOND);
    let sent = next(&mut client, &retries, 1).await;

    for (what, stored) in [("first", first), ("retry", retry), ("dead letter", dead), ("client's copy", sent)] {
        let message = stored.message;
        assert_eq!((message.property(DELAY), message.born_timestamp), (Some(THIRTY_DAYS_MS), START), "{what}");
        assert_eq!(message.property("TIMER_ROLL_TIMES").is_some(), what == "first", "{what}");
    }
}

/// Spring Cloud Stream copies all properties of a function's input to its output, except Apache's own.
#[tokio::test]
async fn forwarded_half_message_waits_only_for_a_delay_of_its_own() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let consumed = deliver_after_thirty_days(&env, &broker).await.message.parsed_properties();
    let mut forwarded = SendBuilder::to(TOPIC);
    for (name, value) in consumed.iter().filter(|(name, _)| name.starts_with("CHECKBACK_")) {
        forwarded.properties.set(name.clone(), value.clone());
    }
    let mut client = broker.connect().await;
    commit(&mut client, forwarded.clone().half("own").property(DELAY, "1000")).await;
    commit(&mut client, forwarded.half("copied")).await;
    assert_last_message(&mut client, 1, "copied").await;
    env.clock.advance(SECOND);
    assert_last_message(&mut client, 2, "own").await;
}
