//! Tests of half messages that name their checker group. The clock stands still, so no check comes by the schedule.

use mq_protocol::body::{self, CheckerRole, HeartbeatData, ProducerData};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{CheckTransactionState, EndTransaction};
use mq_protocol::properties::name;
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_NONE};
use mq_test_support::eventually;

use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, end, end_at};

const GROUP: &str = "orders";

pub(crate) fn half_for_checker(topic: &str, key: &str) -> SendBuilder {
    SendBuilder::to(topic)
        .half(key)
        .property(name::PRODUCER_GROUP, GROUP)
        .property(name::CHECKER_GROUP, GROUP)
        .property(name::SDK_TRANSACTION, key.to_owned())
        .property(name::SDK_DATABASE, "database")
}

async fn join(client: &mut Client, id: &str, is_dedicated: bool) {
    let producer = ProducerData {
        group_name: GROUP.into(),
        checkback_topics: vec!["T".into()],
        checkback_checker_role: if is_dedicated { CheckerRole::Dedicated } else { CheckerRole::ReadsMarkers },
    };
    let data = HeartbeatData { client_id: id.into(), producer_data_set: vec![producer], ..HeartbeatData::default() };
    let response = client.call(Command::request(request::HEART_BEAT).with_body(body::to_json(&data))).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
}

/// Waits for a check, and returns the response to it.
async fn next_check(checker: &mut Client, bits: i32) -> Command {
    let header: CheckTransactionState = checker.request(request::CHECK_TRANSACTION_STATE).await.header().unwrap();
    end_at(header.tran_state_table_offset, header.commit_log_offset, GROUP, bits)
}

async fn commit_next_check(checker: &mut Client) {
    let commit = next_check(checker, TRANSACTION_COMMIT).await;
    assert_eq!(checker.call(commit).await.code, response::SUCCESS);
}

#[tokio::test]
async fn dedicated_checker_gets_every_check_at_once() {
    let broker = BrokerEnv::new().start().await;
    let mut sender = broker.connect().await;
    let mut checker = broker.connect().await;
    join(&mut sender, "sdk", false).await;
    join(&mut checker, "checker", true).await;
    for number in 0..8 {
        sender.send(half_for_checker("T", &format!("K{number}"))).await;
        commit_next_check(&mut checker).await;
    }
    assert_eq!(sender.max_offset("T", 0).await, 8);
}

#[tokio::test]
async fn published_message_cannot_be_forwarded_as_a_half_message() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    join(&mut client, "sdk", false).await;
    client.send(half_for_checker("T", "K")).await;
    commit_next_check(&mut client).await;
    let message = client.pull(PullBuilder::new("T", 0, 0)).await.remove(0).message;
    for property in [name::TRANSACTION_PREPARED, name::CHECKER_GROUP, name::SDK_TRANSACTION, name::SDK_DATABASE] {
        assert_eq!(message.property(property), None, "{property}");
    }
}

/// A tracing agent writes a new value at each attempt, under a name of its own choice.
#[tokio::test]
async fn retry_with_other_properties_is_published_once() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let mut attempts = Vec::new();
    for span in ["1", "2"] {
        attempts.push(client.send(half_for_checker("T", "K").property("x-acme-span", span)).await);
    }
    for attempt in &attempts {
        assert_eq!(client.call(end(attempt, GROUP, TRANSACTION_COMMIT)).await.code, response::SUCCESS);
    }
    assert_eq!(client.max_offset("T", 0).await, 1);
}

#[tokio::test]
async fn contradictory_properties_are_rejected_by_name() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for (property, value) in [
        (name::PRODUCER_GROUP, "others"),
        (name::TRANSACTION_PREPARED, "false"),
        (name::SDK_TRANSACTION, ""),
        (name::SDK_DATABASE, ""),
    ] {
        let response = client.call(half_for_checker("T", "K").property(property, value).command()).await;
        assert_eq!(response.code, response::MESSAGE_ILLEGAL, "{property}");
        assert!(response.remark.is_some_and(|remark| remark.contains(property)), "{property}");
    }
}

#[tokio::test]
async fn group_is_reported_until_a_checker_connects_and_gets_the_check() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    broker.connect().await.send(half_for_checker("T", "K")).await;
    broker.stop().await.unwrap();
    let broker = env.start_with(|config| config.metrics_enabled = true).await;
    let mut plain = broker.connect().await;
    plain.heartbeat("plain", &[GROUP], &[]).await;
    let is_reported = || broker.metrics().contains("producer_group=\"orders\"");
    eventually("the group is reported", async || is_reported()).await;
    let mut checker = broker.connect().await;
    join(&mut checker, "checker", true).await;
    commit_next_check(&mut checker).await;
    assert!(!is_reported());
}

#[tokio::test]
async fn check_of_an_open_transaction_is_repeated_when_its_checker_disconnects() {
    let broker = BrokerEnv::new().start_with(|config| config.live.transaction_check_max = 1).await;
    let mut sender = broker.connect().await;
    let mut checker = broker.connect().await;
    join(&mut sender, "sdk", false).await;
    join(&mut checker, "checker", true).await;
    sender.send(half_for_checker("T", "K")).await;
    let mut still_open = next_check(&mut checker, TRANSACTION_NONE).await;
    still_open.ext.push(EndTransaction::STORE_UNAVAILABLE, "true");
    checker.call(still_open).await;
    drop(checker);
    commit_next_check(&mut sender).await;
}

#[tokio::test]
async fn at_most_twenty_groups_without_a_checker_are_reported() {
    let broker = BrokerEnv::new().start_with(|config| config.metrics_enabled = true).await;
    let mut sender = broker.connect().await;
    for number in (10..=30).rev() {
        let half = half_for_checker("T", "K").property(name::PRODUCER_GROUP, format!("g{number}"));
        sender.send(half.property(name::CHECKER_GROUP, format!("g{number}"))).await;
    }
    eventually("the last group is reported", async || broker.metrics().contains("producer_group=\"g10\"")).await;
    assert_eq!(broker.metrics().matches("checkback_halves_without_checker{").count(), 20);
}
