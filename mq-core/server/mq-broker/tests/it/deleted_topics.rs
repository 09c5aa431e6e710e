//! No request returns a message of a deleted topic, although other topics hold copies of it.

use std::time::Duration;

use mq_protocol::body::{TxnSelector, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::ViewMessage;
use mq_protocol::ids::LogOffset;
use mq_protocol::record::{self, StoredMessage};
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_protocol::topic::{self, dead_letter_topic, retry_topic};
use mq_store::ManualClock;
use mq_test_support::{equal, eventually};

use crate::group::call_ok;
use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, end};
use crate::queries::{query, search};
use crate::retention::HOUR;
use crate::retries::back;
use crate::tier::TierEnv;
use crate::topics_and_groups::{delete, group};

const SETTINGS: &str = "messageDelayLevel=1h\ntransactionCheckMax=1\nserverChannelMaxIdleTimeSeconds=0\n";

/// Makes a message for topic `T` that has its body as a key.
fn send(body: &'static str) -> SendBuilder {
    SendBuilder::to("T").body(body).property("KEYS", body)
}

async fn pull(client: &mut Client, topic: &str) -> Vec<StoredMessage> {
    let response = eventually("the queue can be read", async || {
        let response = client.call(PullBuilder::new(topic, 0, 0).command()).await;
        let codes = [response::SUCCESS, response::PULL_NOT_FOUND, response::PULL_RETRY_IMMEDIATELY];
        codes.contains(&response.code).then_some(response)
    })
    .await;
    record::decode_all(&response.body).unwrap()
}

async fn view(client: &mut Client, offset: LogOffset) -> i32 {
    client.call(Command::request_with(request::VIEW_MESSAGE_BY_ID, &ViewMessage { offset, topic: None })).await.code
}

async fn show_first_transaction(client: &mut Client) -> i32 {
    let selector = TxnSelector { half: Some(0), ..TxnSelector::default() };
    client.call(Command::request(request::TXN_SHOW).with_body(to_json(&selector))).await.code
}

/// Leaves a copy of a message of `T` in each other topic that can hold one. Returns these copies.
async fn leave_copies(client: &mut Client, clock: &ManualClock) -> Vec<StoredMessage> {
    let committed = client.send(send("old").half("committed")).await;
    call_ok(client, end(&committed, "producers", TRANSACTION_COMMIT)).await;
    let published = pull(client, "T").await[0].log_offset;
    call_ok(client, group("g", 16)).await;
    call_ok(client, back(published, "g", -1, None)).await;
    call_ok(client, back(published, "g", 1, None)).await;
    client.heartbeat("c", &["producers"], &[]).await;
    client.send(send("old").half("parked")).await;
    eventually("the half message is parked", async || {
        clock.advance(Duration::from_secs(40));
        client.max_offset(topic::CHECK_MAX_TIME, 0).await > 0
    })
    .await;
    clock.advance(HOUR);
    eventually("the retry is due", async || client.max_offset(&retry_topic("g"), 0).await > 0).await;
    client.send(send("old").property("DELAY", "1")).await;
    client.send(send("old").property("TIMER_DELAY_SEC", "3600")).await;

    let mut copies = Vec::new();
    let (retries, dead_letters) = (retry_topic("g"), dead_letter_topic("g"));
    for holder in [topic::HALF, topic::CHECK_MAX_TIME, topic::SCHEDULE, topic::TIMER, &retries, &dead_letters] {
        let found = pull(client, holder).await;
        assert!(!found.is_empty(), "{holder} has a copy");
        copies.extend(found);
    }
    copies
}

async fn assert_hidden(client: &mut Client, copies: &[StoredMessage]) {
    for copy in copies {
        let holder: &str = &copy.message.topic;
        assert!(pull(client, holder).await.iter().all(|stored| stored.message.body != "old"), "{holder} is pulled");
        assert_ne!(view(client, copy.log_offset).await, response::SUCCESS, "{holder} is read by id");
        let found = search(client, &query(holder, "old", None)).await;
        assert_eq!(found.code, response::QUERY_NOT_FOUND, "{holder} is searched by key");
    }
}

#[tokio::test]
async fn copies_are_hidden_after_a_deletion_and_those_of_a_recreated_topic_are_not() {
    let env = BrokerEnv::new();
    let start = async || env.start_with(|config| assert_eq!(config.apply(SETTINGS).unwrap(), [])).await;
    let broker = start().await;
    let copies = leave_copies(&mut broker.connect().await, &env.clock).await;
    let mut client = broker.connect().await;
    assert_eq!(show_first_transaction(&mut client).await, response::SUCCESS);
    call_ok(&mut client, delete("T")).await;
    assert_hidden(&mut client, &copies).await;
    assert_ne!(show_first_transaction(&mut client).await, response::SUCCESS);

    client.send(send("new").half("new")).await;
    broker.stop().await.unwrap();
    let broker = start().await;
    let mut client = broker.connect().await;
    assert_hidden(&mut client, &copies).await;
    let halves: Vec<_> = pull(&mut client, topic::HALF).await.into_iter().map(|half| half.message.body).collect();
    assert_eq!(halves, ["new"]);
}

#[tokio::test]
async fn archived_copies_stay_hidden_when_the_record_of_the_deletion_has_left_the_disk() {
    let tier = TierEnv::new();
    let broker = tier.start_with(SETTINGS).await;
    let mut client = broker.connect().await;
    let half = client.send(send("old").half("committed")).await;
    call_ok(&mut client, end(&half, "producers", TRANSACTION_COMMIT)).await;
    let copies = pull(&mut client, topic::HALF).await;
    call_ok(&mut client, delete("T")).await;
    tier.remove_local_files(&mut client).await;
    broker.stop().await.unwrap();

    let broker = tier.start_with(SETTINGS).await;
    assert_hidden(&mut broker.connect().await, &copies).await;
}

#[tokio::test]
async fn waiting_messages_of_a_deleted_topic_do_not_reach_the_recreated_one() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| assert_eq!(config.apply(SETTINGS).unwrap(), [])).await;
    let mut client = broker.connect().await;
    for body in ["old", "new"] {
        if body == "new" {
            call_ok(&mut client, delete("T")).await;
        }
        client.send(send(body).property("DELAY", "1")).await;
        client.send(send(body).property("TIMER_DELAY_SEC", "3600")).await;
    }
    env.clock.advance(HOUR + Duration::from_secs(2));
    let is_new = |stored: &&StoredMessage| stored.message.body == "new";
    eventually("the new messages arrive", async || {
        equal(pull(&mut client, "T").await.iter().filter(is_new).count(), 2)
    })
    .await;
    assert_eq!(client.max_offset("T", 0).await, 2);
}
