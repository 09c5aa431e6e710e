//! Tests that a waiting message, such as a delayed one, does not keep its archived log file on the local disk, and is
//! still processed exactly once.

use std::time::Duration;

use mq_protocol::body::{TxnActionRequest, TxnVerdict, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::CheckTransactionState;
use mq_protocol::ids::QueueId;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_protocol::topic;
use mq_store::backend::CrashBackend;
use mq_test_support::{eventually, matching};

use super::{SMALL_DISK, TierEnv, fill_files};
use crate::group::call_ok;
use crate::harness::{PullBuilder, SendBuilder, TestBroker, end, end_at, pulled};
use crate::pop::{member, pop, popped};
use crate::retention::{HOUR, clean};

/// Removes the local log files, then kills and restarts the broker. A removal copies waiting messages to the end of the
/// log. It runs twice, so that those copies are copied, too.
async fn remove_files_and_restart(tier: &TierEnv, broker: TestBroker) -> TestBroker {
    for _ in 0..2 {
        tier.env.clock.advance(Duration::from_secs(10));
        tier.remove_local_files(&mut broker.connect().await).await;
    }
    broker.abandon().await;
    tier.env.wait_unlocked().await;
    tier.start().await
}

#[tokio::test]
async fn delayed_message_is_delivered_once_after_its_file_is_removed() {
    for (name, value, hours) in [("TIMER_DELAY_SEC", "86400", 24), ("DELAY", "18", 2)] {
        let tier = TierEnv::new();
        let broker = tier.start().await;
        broker.connect().await.send(SendBuilder::to("T").property(name, value).body("first")).await;
        let broker = remove_files_and_restart(&tier, broker).await;
        let mut client = broker.connect().await;
        // A second delivery would come before this message.
        client.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", (hours * 3600).to_string()).body("last")).await;
        assert_eq!(client.max_offset("T", 0).await, 0, "{name}");
        tier.env.clock.advance(HOUR * (hours + 1));
        let mut client = broker.connect().await;
        eventually("both are delivered", async || client.max_offset("T", 0).await >= 2).await;
        assert_eq!(pulled(&client.call(PullBuilder::new("T", 0, 0).command()).await).4, ["first", "last"], "{name}");
    }
}

#[tokio::test]
async fn timer_does_not_fill_a_small_disk() {
    let disk = CrashBackend::new();
    let tier = TierEnv::on(&disk);
    let broker = tier.start_with(SMALL_DISK).await;
    broker.connect().await.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", "86400")).await;
    // The stop writes the wheel's files before the disk gets its size.
    eventually("the timer is linked", async || {
        broker.broker.pending_timers().unwrap().values().any(|count| *count > 0)
    })
    .await;
    broker.stop().await.unwrap();
    let broker = tier.start_with(SMALL_DISK).await;
    tier.send_more_than_fits(&disk, &mut broker.connect().await).await;
    tier.env.clock.advance(25 * HOUR);
    let mut client = broker.connect().await;
    eventually("the timer is delivered", async || client.max_offset("T", 0).await == 1).await;
}

#[tokio::test]
async fn open_half_message_is_checked_after_its_file_is_removed() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    broker.connect().await.send(SendBuilder::to("T").half("key")).await;
    let broker = remove_files_and_restart(&tier, broker).await;
    let mut client = broker.connect().await;
    client.heartbeat("a@1", &["producers"], &[]).await;
    tier.env.clock.advance(Duration::from_secs(70));
    let check: CheckTransactionState = client.request(request::CHECK_TRANSACTION_STATE).await.header().unwrap();
    let commit = end_at(check.tran_state_table_offset, check.commit_log_offset, "producers", TRANSACTION_COMMIT);
    call_ok(&mut client, commit).await;
    assert_eq!(client.max_offset("T", 0).await, 1);
    assert_eq!(client.max_offset(topic::CHECK_MAX_TIME, 0).await, 0);
}

#[tokio::test]
async fn sender_commits_its_half_message_after_its_file_is_removed() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let half = broker.connect().await.send(SendBuilder::to("T").half("key")).await;
    let broker = remove_files_and_restart(&tier, broker).await;
    let mut client = broker.connect().await;
    call_ok(&mut client, end(&half, "producers", TRANSACTION_COMMIT)).await;
    assert_eq!(client.max_offset("T", 0).await, 1);
}

#[tokio::test]
async fn parked_half_message_is_resolved_after_its_file_is_removed() {
    let tier = TierEnv::new();
    let broker = tier.start_with("transactionCheckMax=1").await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").half("key")).await;
    eventually("the half message is parked", async || {
        client.heartbeat("a@1", &["producers"], &[]).await;
        tier.env.clock.advance(Duration::from_secs(40));
        client.max_offset(topic::CHECK_MAX_TIME, 0).await > 0
    })
    .await;
    let broker = remove_files_and_restart(&tier, broker).await;
    let mut client = broker.connect().await;
    let parked = Some(client.max_offset(topic::CHECK_MAX_TIME, 0).await - 1);
    let verdict = Some(TxnVerdict::Commit);
    let action = TxnActionRequest { parked, confirm: "key".into(), verdict, ..TxnActionRequest::default() };
    call_ok(&mut client, Command::request(request::TXN_RESOLVE).with_body(to_json(&action))).await;
    assert_eq!(client.max_offset("T", 0).await, 1);
}

#[tokio::test]
async fn popped_message_stays_in_flight_after_its_file_is_removed() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let mut client = member(&broker).await;
    for body in ["acknowledged", "abandoned"] {
        client.send(SendBuilder::to("T").body(body)).await;
    }
    let mut held = Vec::new();
    for message in popped(&mut client, &pop("g", "T")).await {
        held.push(message.changed(&call_ok(&mut client, message.change(HOUR)).await));
    }
    let broker = remove_files_and_restart(&tier, broker).await;
    assert_eq!(broker.broker.pop_in_flight("T", "g", QueueId(0)), 2);
    call_ok(&mut broker.connect().await, held[0].ack()).await;
    tier.env.clock.advance(HOUR);
    let mut client = broker.connect().await;
    // A revival that waits for the archive is postponed by the broker's clock.
    let again = eventually("the message comes again", async || {
        tier.env.clock.advance(Duration::from_millis(100));
        matching(popped(&mut client, &pop("g", "T")).await, |again| !again.is_empty())
    })
    .await;
    assert_eq!(again.iter().map(|message| message.body()).collect::<Vec<_>>(), ["abandoned"]);
}

#[tokio::test]
async fn status_names_what_keeps_the_oldest_file() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", "60")).await;
    fill_files(&mut client, 3).await;
    eventually("the status names the timer", async || {
        let status = call_ok(&mut client, Command::request(request::GET_TIER_STATUS)).await;
        matching(String::from_utf8_lossy(&status.body).into_owned(), |status| status.contains("timers"))
    })
    .await;
}

#[tokio::test]
async fn half_messages_that_fill_their_files_are_not_appended_again() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    for key in 0..24 {
        client.send(SendBuilder::to("T").half(&key.to_string()).body(vec![7; 8 << 10])).await;
    }
    tier.env.clock.advance(Duration::from_secs(10));
    tier.wait_uploaded(&mut client).await;
    assert_eq!(clean(&mut client).await, 0);
    assert_eq!(client.max_offset(topic::HALF, 0).await, 24);
}

#[tokio::test]
async fn message_of_a_level_follows_its_predecessor_to_the_timers() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").property("DELAY", "4").body("first")).await;
    fill_files(&mut client, 3).await;
    eventually("a file is removed", async || clean(&mut client).await > 0).await;
    client.send(SendBuilder::to("T").property("DELAY", "4").body("second")).await;
    eventually("both are timers", async || client.max_offset(topic::TIMER, 0).await == 2).await;
    tier.env.clock.advance(Duration::from_secs(31));
    eventually("both are delivered", async || client.max_offset("T", 0).await == 2).await;
    assert_eq!(pulled(&client.call(PullBuilder::new("T", 0, 0).command()).await).4, ["first", "second"]);
}

#[tokio::test]
async fn oldest_file_is_removed_although_later_timers_are_too_many_to_move() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", "600")).await;
    fill_files(&mut client, 1).await;
    for _ in 0..24 {
        client.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", "900").body(vec![7; 8 << 10])).await;
    }
    tier.wait_uploaded(&mut client).await;
    eventually("a file is removed", async || clean(&mut client).await > 0).await;
}

#[tokio::test]
async fn nothing_moves_behind_a_record_that_stays() {
    let tier = TierEnv::new();
    let broker = tier.start_with("timerWheelEnable=false").await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").property("DELAY", "18")).await;
    client.send(SendBuilder::to("T").half("key")).await;
    fill_files(&mut client, 3).await;
    tier.env.clock.advance(Duration::from_secs(10));
    tier.wait_uploaded(&mut client).await;
    assert_eq!(clean(&mut client).await, 0);
    assert_eq!(client.max_offset(topic::HALF, 0).await, 1);
}
