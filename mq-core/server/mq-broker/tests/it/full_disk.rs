//! A nearly full disk with the default policy: sends are rejected, nothing is deleted, and accepted work can be finished.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::{TxnActionRequest, TxnVerdict, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::TopicName;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_store::backend::{Backend, CrashBackend};
use mq_test_support::{equal, eventually};

use crate::access::recall;
use crate::dead_letters::dismiss_all;
use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, TestBroker, end};
use crate::pop::{call_ok, pop, popped};
use crate::retention::{HOUR, clean, metric};
use crate::retries::back;

const FILE_BYTES: u64 = 256 << 10;

/// The client is a member of group `g`, so the broker closes its connection some seconds after the clock has jumped.
async fn start() -> (CrashBackend, BrokerEnv, TestBroker, Client) {
    let (disk, env, broker, mut client) = start_with("").await;
    client.heartbeat("c", &[], &[("g", "T", "*")]).await;
    (disk, env, broker, client)
}

/// Starts a broker with small files and `more` settings, on a disk that has room for a few files.
pub(crate) async fn start_with(more: &str) -> (CrashBackend, BrokerEnv, TestBroker, Client) {
    let disk = CrashBackend::new();
    let env = BrokerEnv::on(Arc::new(disk.clone()));
    let settings = format!(
        "mappedFileSizeCommitLog={FILE_BYTES}\nminFreeDiskBytes={FILE_BYTES}\nmessageIndexEnable=false\n\
         recallMessageEnable=true\n{more}"
    );
    let broker = env.start_with(|config| drop(config.apply(&settings).unwrap())).await;
    // With room for a whole number of files, the last one would fit only until the store writes its queue files in the
    // background. Sends could have used up the reserve by then.
    disk.set_capacity(disk.usage().unwrap().used_bytes + 5 * FILE_BYTES - FILE_BYTES / 8);
    let client = broker.connect().await;
    (disk, env, broker, client)
}

/// Sends until not even the smallest message is accepted. Returns the last error.
pub(crate) async fn fill(client: &mut Client) -> String {
    for bytes in [16 << 10, 1 << 10, 1] {
        let mut sent = 0;
        while client.call(SendBuilder::to("filler").body(vec![7; bytes]).command()).await.code == response::SUCCESS {
            sent += 1;
            assert!(sent < 100, "the disk has no room for that many");
        }
    }
    let response = client.call(SendBuilder::to("filler").command()).await;
    assert_eq!(response.code, response::SERVICE_NOT_AVAILABLE);
    response.remark.unwrap().to_string()
}

#[tokio::test]
async fn a_full_disk_rejects_sends_until_there_is_room_instead_of_deleting_young_messages() {
    let (disk, _env, _broker, mut client) = start().await;
    client.send(SendBuilder::to("T")).await;
    let remark = fill(&mut client).await;
    for part in ["the disk is full", "reserve", "minFreeDiskBytes", "free disk space"] {
        assert!(remark.contains(part), "{remark}");
    }
    assert!(disk.usage().unwrap().used_bytes > 2 * FILE_BYTES, "there is a file that could be deleted");
    assert_eq!(clean(&mut client).await, 0);
    assert_eq!(client.pull(PullBuilder::new("T", 0, 0)).await.len(), 1);
    disk.set_capacity(u64::MAX);
    client.send(SendBuilder::to("T")).await;
}

#[tokio::test]
async fn the_reserve_takes_verdicts_acknowledgements_and_deliveries_of_accepted_messages() {
    let (_disk, env, _broker, mut client) = start().await;
    client.send(SendBuilder::to("T")).await;
    let message = popped(&mut client, &pop("g", "T")).await.remove(0);
    let half = client.send(SendBuilder::to("T").half("by its producer")).await;
    let other = client.send(SendBuilder::to("T").half("by an operator")).await;
    client.send(SendBuilder::to("T").property("DELAY", "1")).await;
    fill(&mut client).await;

    call_ok(&mut client, message.ack()).await;
    call_ok(&mut client, end(&half, "producers", TRANSACTION_COMMIT)).await;
    let action = TxnActionRequest {
        half: Some(other.queue_offset.0),
        confirm: "by an operator".into(),
        verdict: Some(TxnVerdict::Commit),
        ..TxnActionRequest::default()
    };
    call_ok(&mut client, Command::request(request::TXN_RESOLVE).with_body(to_json(&action))).await;
    env.clock.advance(Duration::from_secs(1));
    eventually("the accepted messages are delivered", async || equal(client.max_offset("T", 0).await, 4)).await;
}

#[tokio::test]
async fn retries_leave_a_part_of_the_reserve_for_verdicts() {
    let (_disk, _env, _broker, mut client) = start().await;
    let half = client.send(SendBuilder::to("T").half("key").body(vec![7; 8 << 10])).await;
    client.send(SendBuilder::to("T").body(vec![7; 4 << 10])).await;
    let failed = client.pull(PullBuilder::new("T", 0, 0)).await.remove(0);
    fill(&mut client).await;
    let retry = back(failed.log_offset, "g", 0, None);
    call_ok(&mut client, retry.clone()).await;
    while client.call(retry.clone()).await.code == response::SUCCESS {}
    call_ok(&mut client, end(&half, "producers", TRANSACTION_COMMIT)).await;
}

#[tokio::test]
async fn repeated_requests_leave_a_part_of_the_reserve_for_accepted_work() {
    for kind in ["reply without a requester", "recall", "acknowledgement", "renewal"] {
        let (_disk, _env, _broker, mut client) = start().await;
        let half = client.send(SendBuilder::to("T").half("key").body(vec![7; 8 << 10])).await;
        client.send(SendBuilder::to("T")).await;
        client.send(SendBuilder::to("T")).await;
        let messages = popped(&mut client, &pop("g", "T")).await;
        fill(&mut client).await;
        let repeated = match kind {
            "recall" => recall("T"),
            "acknowledgement" => messages[0].ack(),
            "renewal" => messages[0].change(HOUR),
            _ => SendBuilder { code: request::SEND_REPLY_MESSAGE_V2, ..SendBuilder::to("T") }.command(),
        };
        // The reserve is a quarter of the file, and each record has more than 128 bytes.
        for _ in 0..FILE_BYTES / 4 / 128 {
            client.call(repeated.clone()).await;
        }
        for request in [end(&half, "producers", TRANSACTION_COMMIT), messages[1].ack()] {
            let response = client.call(request).await;
            assert_eq!(response.code, response::SUCCESS, "{kind}: {:?}", response.remark);
        }
    }
}

/// Fills the disk, and then the deliveries' share of the reserve until less than 5 KiB of it are left.
async fn fill_with_dead_letters(client: &mut Client) {
    client.send(SendBuilder::to("poison").body(vec![7; 4 << 10])).await;
    let failed = client.pull(PullBuilder::new("poison", 0, 0)).await.remove(0);
    fill(client).await;
    let dead_letter = back(failed.log_offset, "g", -1, None);
    call_ok(client, dead_letter.clone()).await;
    while client.call(dead_letter.clone()).await.code == response::SUCCESS {}
}

#[tokio::test]
async fn sends_resume_by_expiry_although_a_waiting_delivery_keeps_the_oldest_file() {
    let message = || SendBuilder::to("T").body(vec![7; 6 << 10]);
    let timer = |seconds: &'static str| message().property("TIMER_DELAY_SEC", seconds);
    for (sends, topic) in [
        (vec![message().property("DELAY", "1")], "T"),
        // The second timer is beyond the roll window.
        (vec![timer("60"), timer("216000")], "T"),
        (vec![message()], "%RETRY%g+T"),
    ] {
        let (_disk, env, broker, mut client) = start().await;
        let count = sends.len() as u64;
        for send in sends {
            client.send(send).await;
        }
        if topic != "T" {
            assert_eq!(popped(&mut client, &pop("g", "T")).await.len(), 1);
        }
        fill_with_dead_letters(&mut client).await;
        env.clock.advance(HOUR * 73);
        let mut client = broker.connect().await;
        eventually("sends are accepted again", async || {
            clean(&mut client).await;
            // A failed revival is retried after a second.
            env.clock.advance(Duration::from_millis(100));
            client.call(SendBuilder::to("filler").command()).await.code == response::SUCCESS
        })
        .await;
        eventually("the waiting messages are delivered", async || equal(client.max_offset(topic, 0).await, count))
            .await;
    }
}

#[tokio::test]
async fn dead_letters_are_dismissed_on_a_full_disk() {
    let (_disk, _env, broker, mut client) = start().await;
    fill_with_dead_letters(&mut client).await;
    let open = client.max_offset("%DLQ%g", 0).await;
    assert_eq!(dismiss_all(&mut client).await, open);
    assert_eq!(metric(&broker, "checkback_open_dead_letters"), 0);
}

#[tokio::test]
async fn a_topic_is_deleted_on_a_full_disk() {
    let (disk, _env, _broker, mut client) = start().await;
    client.send(SendBuilder::to("T").body("old")).await;
    fill_with_dead_letters(&mut client).await;
    call_ok(&mut client, Command::request_with(request::DELETE_TOPIC_IN_BROKER, &TopicName { topic: "T".into() }))
        .await;
    disk.set_capacity(u64::MAX);
    let sent = client.send(SendBuilder::to("T").body("new")).await;
    assert_eq!(sent.queue_offset.0, 1, "the queue goes on behind its deleted message");
    let from_start = client.call(PullBuilder::new("T", 0, 0).command()).await;
    assert_eq!(from_start.code, response::PULL_OFFSET_MOVED);
}
