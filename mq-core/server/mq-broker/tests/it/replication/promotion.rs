//! A slave is started as the master, and goes on where its master has died.

use std::time::Duration;

use mq_protocol::body::{ConsumerOffsetTable, TopicConfigTable};
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK, pull};
use mq_store::timer::TimerCheckpoint;
use mq_test_support::{equal, eventually};

use super::*;
use crate::harness::{SendBuilder, end};
use crate::pop;
use crate::topics_and_groups::create;

/// Timers are stored anew after a minute.
const SETTINGS: &str = "timerRollWindowSlot=60\nmessageDelayLevel=1s 200s\nhaMaxTimeSlaveNotCatchup=600000\n";

/// When the slave gets the progress of its master.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ProgressSyncTiming {
    /// The master dies at once, so that the slave has to find most of it in the log.
    Stale,
    /// The slave has followed all the time.
    Current,
    /// The slave starts after all of it has happened.
    LateJoin,
}

fn later(topic: &str, body: &'static str, name: &'static str, value: &'static str) -> SendBuilder {
    SendBuilder::to(topic).body(body).property("UNIQ_KEY", body).property(name, value)
}

async fn popped(client: &mut Client) -> Vec<pop::PoppedMessage> {
    let header = pop::waiting(pop::pop("poppers", "Pop"));
    pop::messages(&header, &client.call(pop::command(&header)).await)
}

/// Waits until the slave has saved that this many timers are linked, and that the first delayed message is delivered.
async fn has_progress(slave: &TestBroker, linked: u64) {
    let mut client = slave.connect().await;
    let mut fetch = async |code| client.call(Command::request(code)).await.body;
    eventually("the timers are linked", async || {
        equal(TimerCheckpoint::read(&fetch(request::GET_TIMER_CHECK_POINT).await).unwrap().queue_offset.0, linked)
    })
    .await;
    eventually("the slave has the delay offset", async || {
        String::from_utf8_lossy(&fetch(request::GET_ALL_DELAY_OFFSET).await).contains(r#""1":1"#)
    })
    .await;
    let offsets: ConsumerOffsetTable =
        body::from_json("offsets", &fetch(request::GET_ALL_CONSUMER_OFFSET).await).unwrap();
    assert_eq!(offsets.offset_table["Txn@readers"][&0], 1);
}

async fn promote(progress: ProgressSyncTiming) {
    let of_master = BrokerEnv::new();
    let of_slave = BrokerEnv { clock: of_master.clock.clone(), ..BrokerEnv::new() };
    let pass = |seconds| of_master.clock.advance(Duration::from_secs(seconds));
    let master = master(&of_master, &format!("{SYNC}{SETTINGS}")).await;
    let early =
        if progress == ProgressSyncTiming::LateJoin { None } else { Some(slave(&of_slave, &master, SETTINGS).await) };
    let mut client = master.connect().await;
    let mut half = async |key| client.send(SendBuilder::to("Txn").half(key).body(key)).await;
    let [paid, cancelled, open] = [half("paid").await, half("cancelled").await, half("open").await];
    client.call(end(&paid, "producers", TRANSACTION_COMMIT)).await;
    client.call(end(&cancelled, "producers", TRANSACTION_ROLLBACK)).await;
    client.heartbeat("me", &[], &[("readers", "Txn", "*"), ("poppers", "Pop", "*")]).await;
    let mut committing = PullBuilder::new("Txn", 0, 1).by("readers");
    (committing.0.sys_flag, committing.0.commit_offset) = (pull::COMMIT_OFFSET, 1);
    client.call(committing.command()).await;
    for send in [
        later("Level", "soon", "DELAY", "1"),
        later("Level", "late", "DELAY", "2"),
        later("Timer", "soon", "TIMER_DELAY_SEC", "5"),
        later("Timer", "late", "TIMER_DELAY_SEC", "110"),
        SendBuilder::to("Pop").body("done"),
        SendBuilder::to("Pop").body("left"),
    ] {
        client.send(send).await;
    }
    pass(70);
    for (topic, count) in [("Level", 1), ("Timer", 1), (mq_protocol::topic::TIMER, 3)] {
        eventually("the messages are delivered", async || equal(client.max_offset(topic, 0).await, count)).await;
    }
    let done = popped(&mut client).await[0].ack();
    client.call(done).await;
    let slave = if let Some(early) = early { early } else { slave(&of_slave, &master, SETTINGS).await };
    if progress != ProgressSyncTiming::Stale {
        has_progress(&slave, 3).await;
    }
    master.abandon().await;
    slave.stop().await.unwrap();

    let promoted = super::master(&of_slave, SETTINGS).await;
    let mut client = promoted.connect().await;
    client.heartbeat("me", &["producers"], &[("poppers", "Pop", "*")]).await;
    for (half, verdict, is_taken) in [
        (&paid, TRANSACTION_ROLLBACK, false),
        (&paid, TRANSACTION_COMMIT, true),
        (&cancelled, TRANSACTION_COMMIT, false),
        (&open, TRANSACTION_COMMIT, true),
    ] {
        assert_eq!(client.call(end(half, "producers", verdict)).await.code == response::SUCCESS, is_taken, "{half:?}");
    }
    assert_eq!(bodies(&mut client, "Txn", 2).await, ["paid", "open"]);
    // A message that was delivered twice would come before these.
    client.send(later("Level", "last", "DELAY", "2")).await;
    client.send(later("Timer", "last", "TIMER_DELAY_SEC", "55")).await;
    pass(200);
    for topic in ["Level", "Timer"] {
        assert_eq!(bodies(&mut client, topic, 3).await, ["soon", "late", "last"], "{topic}");
    }
    assert_eq!(popped(&mut client).await.iter().map(pop::PoppedMessage::body).collect::<Vec<_>>(), ["left"]);
}

#[tokio::test]
async fn nothing_is_lost_or_doubled_if_the_slave_lacks_the_last_progress() {
    promote(ProgressSyncTiming::Stale).await;
}

#[tokio::test]
async fn nothing_is_lost_or_doubled_if_the_slave_has_followed_the_progress() {
    promote(ProgressSyncTiming::Current).await;
}

#[tokio::test]
async fn nothing_is_lost_or_doubled_if_the_slave_has_joined_late() {
    promote(ProgressSyncTiming::LateJoin).await;
}

/// Returns the number of read queues of a topic, if the broker has the topic.
async fn read_queues(broker: &TestBroker, topic: &str) -> Option<u32> {
    let response = broker.connect().await.call(Command::request(request::GET_ALL_TOPIC_CONFIG)).await;
    let topics: TopicConfigTable = body::from_json("topics", &response.body).unwrap();
    topics.topic_config_table.get(topic).map(|config| config.read_queue_nums)
}

#[tokio::test]
async fn a_new_slave_that_is_promoted_does_not_bring_back_removed_queues() {
    let former = master(&BrokerEnv::new(), "").await;
    let mut client = former.connect().await;
    assert_eq!(client.call(create("T", 3, 6, "")).await.code, response::SUCCESS);
    let mut send = SendBuilder::to("T");
    send.header.queue_id = 2;
    client.send(send).await;
    assert_eq!(client.call(create("T", 2, 6, "")).await.code, response::SUCCESS);
    let env = BrokerEnv::new();
    let successor = slave(&env, &former, "").await;
    all_copied(&former).await;
    eventually("the successor has the topic", async || read_queues(&successor, "T").await.is_some()).await;
    former.abandon().await;
    successor.stop().await.unwrap();

    let promoted = master(&env, "").await;
    assert_eq!(read_queues(&promoted, "T").await, Some(2));
}

#[tokio::test]
async fn a_master_that_was_stopped_comes_back_as_the_slave_of_its_successor() {
    let (first, second) = (BrokerEnv::new(), BrokerEnv::new());
    let former = master(&first, SYNC).await;
    let successor = slave(&second, &former, "").await;
    former.connect().await.send(SendBuilder::to("T").body("before")).await;
    former.stop().await.unwrap();
    successor.stop().await.unwrap();

    let successor = master(&second, SYNC).await;
    let mut client = successor.connect().await;
    client.send(SendBuilder::to("T").body("alone")).await;
    let former = slave(&first, &successor, "").await;
    client.send(SendBuilder::to("T").body("together")).await;
    assert_eq!(bodies(&mut former.connect().await, "T", 3).await, ["before", "alone", "together"]);
}

#[tokio::test]
async fn the_successor_of_an_async_master_lacks_only_what_was_not_copied_and_the_former_master_cannot_follow_it() {
    let (first, second) = (BrokerEnv::new(), BrokerEnv::new());
    let former = master(&first, "").await;
    let successor = slave(&second, &former, "").await;
    let mut client = former.connect().await;
    client.send(SendBuilder::to("T").body("copied")).await;
    let half = client.send(SendBuilder::to("T").half("key").body("paid")).await;
    all_copied(&former).await;
    successor.stop().await.unwrap();
    assert_eq!(client.call(end(&half, "producers", TRANSACTION_COMMIT)).await.code, response::SUCCESS);
    client.send(SendBuilder::to("T").body("lost")).await;
    former.abandon().await;
    first.wait_unlocked().await;

    let successor = master(&second, "").await;
    let mut client = successor.connect().await;
    client.send(SendBuilder::to("T").body("new")).await;
    // The commit is lost, so the transaction is open again.
    assert_eq!(client.call(end(&half, "producers", TRANSACTION_COMMIT)).await.code, response::SUCCESS);
    assert_eq!(bodies(&mut client, "T", 3).await, ["copied", "new", "paid"]);
    let error = start_slave(&first, &successor, "").await.ended().await.unwrap_err().to_string();
    assert!(error.contains("start the slave with an empty"), "{error}");
}
