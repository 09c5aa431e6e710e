//! Tests of the deletion of old messages, by the clock and by operators. Messages that are still needed stay.

use std::time::Duration;

use mq_broker::BrokerConfig;
use mq_protocol::body::{GroupSummary, TxnActionRequest, TxnVerdict, from_json, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{GetMinOffset, OffsetResponse, UpdateConsumerOffset};
use mq_protocol::ids::QueueId;
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use mq_store::Clock;
use mq_test_support::{equal, eventually, matching};

use crate::harness::{BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, START, SendBuilder, TestBroker, end, pulled};
use crate::pop;
use crate::retries::back;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

/// Files hold few messages, are kept for an hour, and are deleted only on request.
pub(crate) const MANUAL_CLEANUP: &str =
    "fileReservedTime=1\ncleanResourceInterval=86400000\nmappedFileSizeCommitLog=16384\n";

pub(crate) fn manual_cleanup(config: &mut BrokerConfig) {
    config.apply(MANUAL_CLEANUP).unwrap();
}

/// Sends request 329 and returns how many files of the log it deleted.
pub(crate) async fn clean(client: &mut Client) -> usize {
    let response = client.call(Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    let remark = response.remark.unwrap();
    remark.split(' ').next().unwrap().parse().unwrap_or_else(|_| panic!("{remark}"))
}

pub(crate) async fn fill(client: &mut Client, messages: u32) {
    for number in 0..messages {
        client.send(SendBuilder::to("T").body(format!("{number:0900}"))).await;
    }
}

pub(crate) async fn min_offset(client: &mut Client) -> u64 {
    let header = GetMinOffset { topic: "T".into(), queue_id: QueueId(0), bname: None };
    let response = client.call(Command::request_with(request::GET_MIN_OFFSET, &header)).await;
    response.header::<OffsetResponse>().unwrap().offset.0
}

#[tokio::test]
async fn expired_messages_are_deleted_at_the_set_hour_and_lagging_consumers_are_redirected() {
    let env = BrokerEnv::new();
    let every_hour = (0..24).map(|hour| format!("{hour:02}")).collect::<Vec<_>>().join(";");
    let broker = env
        .start_with(|config| {
            manual_cleanup(config);
            config.apply(&format!("cleanResourceInterval=10\ndeleteWhen={every_hour}\n")).unwrap();
        })
        .await;
    let mut client = broker.connect().await;
    fill(&mut client, 60).await;
    assert_eq!(min_offset(&mut client).await, 0);
    env.clock.advance(HOUR);
    let min =
        eventually("the old files expire", async || matching(min_offset(&mut client).await, |min| *min > 40)).await;
    let (code, next, first, last, _) = pulled(&client.call(PullBuilder::new("T", 0, 3).command()).await);
    assert_eq!((code, next, first, last), (response::PULL_OFFSET_MOVED, min, min, 60));
    let left = client.pull(PullBuilder::new("T", 0, min as i64)).await;
    assert_eq!(left.len() as u64, 60 - min);
    broker.stop().await.unwrap();
}

/// Returns the sum of a metric over its labels.
pub(crate) fn metric(broker: &TestBroker, name: &str) -> u64 {
    let text = broker.metrics();
    let lines = text.lines().filter(|line| line.starts_with(name));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Returns what the console gets about a group.
pub(crate) async fn summary(client: &mut Client, name: &str) -> GroupSummary {
    let response = pop::call_ok(client, Command::request(request::LIST_GROUPS)).await;
    let groups: Vec<GroupSummary> = from_json("groups", &response.body).unwrap();
    groups.into_iter().find(|group| group.name == name).unwrap()
}

/// Returns the expiring messages and dead letters of group `g`.
async fn expiring(client: &mut Client) -> (u64, u64) {
    let group = summary(client, "g").await;
    (group.expiring, group.expiring_dead_letters)
}

#[tokio::test]
async fn unfinished_messages_that_are_not_kept_are_reported_before_they_expire_and_counted_afterwards() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &[], &[("g", "T", "*")]).await;
    fill(&mut client, 1).await;
    let poison = client.pull(PullBuilder::new("T", 0, 0)).await.remove(0);
    pop::call_ok(&mut client, back(poison.log_offset, "g", -1, None)).await;
    fill(&mut client, 59).await;
    let commit = UpdateConsumerOffset {
        consumer_group: "g".into(),
        topic: "T".into(),
        queue_id: QueueId(0),
        commit_offset: 5,
        bname: None,
    };
    pop::call_ok(&mut client, Command::request_with(request::UPDATE_CONSUMER_OFFSET, &commit)).await;
    crate::throttle::change(&mut client, "+keep.unfinished", "false").await;
    // A pause must not hide the warning.
    crate::throttle::change(&mut client, "+consume.paused", "true").await;

    env.clock.advance(HOUR * 44 / 60);
    assert_eq!(expiring(&mut client).await, (0, 0));
    env.clock.advance(HOUR / 60);
    let (unread, dead_letters) = expiring(&mut client).await;
    assert_eq!(metric(&broker, "checkback_expiring_messages"), unread + dead_letters);
    assert_eq!((clean(&mut client).await, metric(&broker, "checkback_expired_unread_messages")), (0, 0));

    env.clock.advance(HOUR / 4);
    assert!(clean(&mut client).await > 2);
    assert_eq!((unread, dead_letters), (min_offset(&mut client).await - 5, 1), "the last file does not expire");
    assert_eq!(metric(&broker, "checkback_expired_unread_messages"), unread + dead_letters);
    assert_eq!(expiring(&mut client).await, (0, 0));
}

#[tokio::test]
async fn a_clock_that_jumps_ahead_expires_only_the_files_that_are_really_old() {
    let env = BrokerEnv::new();
    let broker = env.start_with(at_any_hour).await;
    let mut client = broker.connect().await;
    fill(&mut client, 30).await;
    env.clock.advance(HOUR * 3 / 4);
    fill(&mut client, 60).await;
    env.clock.set(env.clock.now().plus(HOUR * 1000));
    env.clock.advance(HOUR / 4);
    eventually("the first file expires", async || min_offset(&mut client).await > 0).await;
    // A round sweeps the queues only after it has removed all files that it takes for expired.
    assert!(min_offset(&mut client).await <= 30);
    assert!(clean(&mut client).await > 2, "an operator's request goes by the wall clock");
}

/// Deletes expired files by itself, at once.
fn at_any_hour(config: &mut BrokerConfig) {
    let every_hour = (0..24).map(|hour| format!("{hour:02}")).collect::<Vec<_>>().join(";");
    config.apply(&format!("{MANUAL_CLEANUP}cleanResourceInterval=10\ndeleteWhen={every_hour}\n")).unwrap();
}

#[tokio::test]
async fn a_restart_does_not_trust_a_clock_that_has_jumped_and_stored_messages() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    fill(&mut client, 30).await;
    env.clock.advance(HOUR * 3 / 4);
    fill(&mut client, 60).await;
    assert_eq!(clean(&mut client).await, 0);
    env.clock.set(env.clock.now().plus(HOUR * 1000));
    fill(&mut broker.connect().await, 1).await;
    broker.stop().await.unwrap();

    let broker = env.start_with(at_any_hour).await;
    env.clock.advance(HOUR / 4);
    let mut client = broker.connect().await;
    eventually("the first file expires", async || min_offset(&mut client).await > 0).await;
    assert!(min_offset(&mut client).await <= 30);
}

#[tokio::test]
async fn a_restart_of_an_idle_broker_does_not_postpone_expiry() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    fill(&mut broker.connect().await, 60).await;
    env.clock.advance(HOUR * 3 / 4);
    assert_eq!(clean(&mut broker.connect().await).await, 0);
    broker.stop().await.unwrap();

    let broker = env.start_with(at_any_hour).await;
    env.clock.advance(HOUR / 4);
    let mut client = broker.connect().await;
    eventually("the first file expires", async || min_offset(&mut client).await > 0).await;
}

#[tokio::test]
async fn a_large_half_message_and_a_large_undelivered_message_keep_their_files_until_they_are_done() {
    // Three files expire with each message, which is larger than a quarter of them. So copying it does not pay.
    let large = |topic| SendBuilder::to(topic).body(vec![7; 13_000]);
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    let half = client.send(large("T").half("key")).await;
    fill(&mut client, 40).await;
    env.clock.advance(HOUR);
    assert_eq!(clean(&mut client).await, 0, "the half is in the first file");
    let ended = client.call(end(&half, "producers", TRANSACTION_ROLLBACK)).await;
    assert_eq!(ended.code, response::SUCCESS, "{:?}", ended.remark);
    assert!(clean(&mut client).await > 2);

    client.send(large("later").property("DELAY", "18")).await;
    fill(&mut client, 40).await;
    env.clock.advance(HOUR + HOUR / 2);
    let removed = clean(&mut client).await;
    let before = min_offset(&mut client).await;
    assert!(removed < 2 && before <= 41, "{removed} files, up to the one with the delayed message: {before}");
    env.clock.advance(HOUR);
    let delivered = client.pull(PullBuilder::new("later", 0, 0).waiting(ENDLESS_HOLD)).await;
    assert_eq!(delivered.len(), 1);
    eventually("the files are deleted", async || {
        clean(&mut client).await;
        matching(min_offset(&mut client).await, |min| *min > 41)
    })
    .await;

    broker.stop().await.unwrap();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    let half = client.send(SendBuilder::to("T").half("another")).await;
    let ended = client.call(end(&half, "producers", TRANSACTION_ROLLBACK)).await;
    assert_eq!(ended.code, response::SUCCESS, "transactions go on above the new begin: {:?}", ended.remark);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn a_half_message_and_a_delayed_message_outlive_their_file_and_are_published_once() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    let half = client.send(SendBuilder::to("paid").half("key")).await;
    client.send(SendBuilder::to("later").property("DELAY", "18").body("first")).await;
    fill(&mut client, 60).await;
    env.clock.advance(HOUR);
    eventually("their file is deleted", async || clean(&mut client).await > 0).await;
    broker.stop().await.unwrap();

    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    pop::call_ok(&mut client, end(&half, "producers", TRANSACTION_COMMIT)).await;
    assert_eq!((client.max_offset("paid", 0).await, client.max_offset("later", 0).await), (1, 0));
    // A second delivery would come before this message.
    client.send(SendBuilder::to("later").property("TIMER_DELAY_SEC", "7200").body("last")).await;
    env.clock.advance(HOUR * 3);
    let mut client = broker.connect().await;
    eventually("both are delivered", async || {
        env.clock.advance(Duration::from_secs(1));
        client.max_offset("later", 0).await >= 2
    })
    .await;
    let (.., mut bodies) = pulled(&client.call(PullBuilder::new("later", 0, 0).command()).await);
    bodies.sort();
    assert_eq!(bodies, ["first", "last"]);
}

#[tokio::test]
async fn a_parked_half_message_outlives_its_file_until_an_operator_has_decided() {
    let env = BrokerEnv::new();
    let set = |config: &mut BrokerConfig| {
        manual_cleanup(config);
        config.live.transaction_check_max = 1;
    };
    let broker = env.start_with(set).await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &["producers"], &[]).await;
    client.send(SendBuilder::to("T").half("key")).await;
    eventually("the half message is parked", async || {
        env.clock.advance(Duration::from_secs(40));
        client.max_offset("TRANS_CHECK_MAX_TIME_TOPIC", 0).await > 0
    })
    .await;
    fill(&mut client, 60).await;
    env.clock.advance(HOUR);
    assert!(clean(&mut client).await > 2);
    broker.stop().await.unwrap();

    let broker = env.start_with(set).await;
    let mut client = broker.connect().await;
    fill(&mut client, 60).await;
    env.clock.advance(HOUR);
    assert!(clean(&mut client).await > 2, "a restart knows that it waits, so it is stored anew once more");
    let verdict = Some(TxnVerdict::Rollback);
    let action = TxnActionRequest { parked: Some(2), confirm: "key".into(), verdict, ..TxnActionRequest::default() };
    let resolved = client.call(Command::request(request::TXN_RESOLVE).with_body(to_json(&action))).await;
    assert_eq!(resolved.code, response::SUCCESS, "{:?}", resolved.remark);
    fill(&mut client, 60).await;
    env.clock.advance(HOUR);
    assert!(clean(&mut client).await > 2);
    assert_eq!(client.max_offset("TRANS_CHECK_MAX_TIME_TOPIC", 0).await, 3);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn pending_timers_keep_their_files_while_timers_are_disabled() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("timed").property("TIMER_DELAY_SEC", "7200")).await;
    fill(&mut client, 60).await;
    broker.stop().await.unwrap();

    let broker = env
        .start_with(|config| {
            manual_cleanup(config);
            config.apply("timerWheelEnable=false\n").unwrap();
        })
        .await;
    let mut client = broker.connect().await;
    env.clock.advance(HOUR + HOUR / 2);
    assert_eq!(clean(&mut client).await, 0, "the timer's message is in the first file");
    broker.stop().await.unwrap();

    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    env.clock.advance(HOUR);
    let delivered = client.pull(PullBuilder::new("timed", 0, 0).waiting(ENDLESS_HOLD)).await;
    assert_eq!(delivered.len(), 1);
    eventually("the file of the delivered message is deleted", async || clean(&mut client).await > 0).await;
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn messages_of_unconfigured_topics_are_deleted_on_request() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    for topic in ["kept", "orphaned"] {
        client.send(SendBuilder::to(topic)).await;
    }
    client.send(SendBuilder::to("T").half("pending")).await;
    broker.stop().await.unwrap();
    let table = env.directory.path().join("config/topics.json");
    let text = std::fs::read_to_string(&table).unwrap();
    // docs/internals/format.md says to remove the line of the checksum.
    let (content, _) = text.split_once(",\n\t\"checkbackSum\"").unwrap();
    std::fs::write(&table, content.replace("\"orphaned\"", "\"renamed\"") + "\n}").unwrap();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    let response = client.call(Command::request(request::CLEAN_UNUSED_TOPIC)).await;
    assert_eq!(response.remark.as_deref(), Some("the messages of 1 topics were removed"));
    assert_eq!(client.call(Command::request(request::CLEAN_EXPIRED_CONSUMEQUEUE)).await.code, response::SUCCESS);
    assert_eq!(client.pull(PullBuilder::new("kept", 0, 0)).await.len(), 1);
    let sent = client.send(SendBuilder::to("orphaned")).await;
    assert_eq!(sent.queue_offset.0, 1, "its numbering goes on");
    broker.stop().await.unwrap();
}

/// The first message of the next file says when a file was finished.
#[tokio::test]
async fn a_damaged_message_at_the_start_of_a_file_does_not_keep_the_files_before_it() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    fill(&mut client, 80).await;
    broker.stop().await.expect("a clean end");
    let log = env.backend.open("commitlog/00000000000000016384").unwrap();
    log.write_at(0, &[0; 50]).unwrap();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    env.clock.advance(HOUR);
    assert!(clean(&mut client).await >= 3);
}

#[tokio::test]
async fn messages_of_a_long_level_outlive_their_files_and_come_once_in_order() {
    const DAY: Duration = Duration::from_secs(86_400);
    let env = BrokerEnv::new();
    let set = |config: &mut BrokerConfig| {
        config.apply(&format!("{MANUAL_CLEANUP}fileReservedTime=72\nmessageDelayLevel=15d\n")).unwrap();
    };
    let mut broker = env.start_with(set).await;
    let progress = env.directory.path().join("config/delayOffset.json");
    let at_start = std::fs::read(&progress).unwrap();
    let mut client = broker.connect().await;
    for body in ["first", "second"] {
        client.send(SendBuilder::to("later").property("DELAY", "1").body(body)).await;
    }
    eventually("both messages wait as timers", async || equal(client.max_offset("rmq_sys_wheel_timer", 0).await, 2))
        .await;
    for day in 0..15 {
        if day % 5 == 0 {
            broker.stop().await.unwrap();
            // Like after kill -9, the progress file is old.
            std::fs::write(&progress, &at_start).unwrap();
            broker = env.start_with(set).await;
            client = broker.connect().await;
        }
        fill(&mut client, 20).await;
        assert_eq!(client.max_offset("later", 0).await, 0, "day {day}");
        env.clock.advance(DAY);
        eventually("the old files expire", async || {
            clean(&mut client).await;
            min_offset(&mut client).await >= 20 * u64::saturating_sub(day, 4)
        })
        .await;
    }
    eventually("both messages are delivered", async || client.max_offset("later", 0).await >= 2).await;
    let (.., bodies) = pulled(&client.call(PullBuilder::new("later", 0, 0).command()).await);
    assert_eq!(bodies, ["first", "second"]);
}

#[tokio::test]
async fn files_expire_on_time_after_a_clock_that_was_ahead_is_corrected() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    for now in [START.plus(HOUR * 10_000), START] {
        env.clock.set(now);
        fill(&mut client, 40).await;
    }
    assert_eq!(clean(&mut client).await, 0);
    env.clock.advance(HOUR);
    clean(&mut client).await;
    assert!(min_offset(&mut client).await > 60);
}

#[tokio::test]
async fn a_popped_message_outlives_its_file_and_comes_again_when_it_can_no_longer_be_renewed() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = pop::member(&broker).await;
    client.send(SendBuilder::to("popped").body("held")).await;
    fill(&mut client, 60).await;
    let pop_request = pop::waiting(pop::pop("g", "popped"));
    let mut held = pop::popped(&mut client, &pop_request).await.remove(0);
    for _ in 0..3 {
        held = held.changed(&pop::call_ok(&mut client, held.change(HOUR * 12)).await);
        env.clock.advance(HOUR * 11);
        clean(&mut client).await;
        assert!(min_offset(&mut client).await > 40);
    }
    assert_eq!(client.call(held.change(HOUR * 12)).await.code, response::NO_MESSAGE);
    env.clock.advance(HOUR * 2);
    assert_eq!(pop::popped(&mut client, &pop_request).await[0].body(), "held");
}

#[tokio::test]
async fn a_clock_that_is_behind_for_a_while_makes_no_young_file_expire() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let mut client = broker.connect().await;
    for (now, messages) in [(START, 1), (mq_protocol::ids::UnixMillis(1000), 40), (START, 40)] {
        env.clock.set(now);
        fill(&mut client, messages).await;
    }
    assert_eq!(clean(&mut client).await, 0);
}
