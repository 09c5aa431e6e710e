//! What a slave serves, rejects and copies.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::codes::response::{PULL_RETRY_IMMEDIATELY, SERVICE_NOT_AVAILABLE, TOPIC_NOT_EXIST};
use mq_protocol::header::{DeleteSubscriptionGroup, PullMessageResponse, TopicName, UpdateConsumerOffset};
use mq_protocol::ids::QueueId;
use mq_protocol::topic::TOOLS_GROUP;
use mq_test_support::{equal, eventually};

use super::*;
use crate::harness::SendBuilder;
use crate::probes::{wait_until_ready, wait_until_unready};
use crate::stalled_disk::StalledDisk;
use crate::topics_and_groups::group;
use crate::{pop, retention, throttle};

#[tokio::test]
async fn slave_serves_reads_with_and_without_its_master_and_rejects_writes() {
    let master = master(&BrokerEnv::new(), SYNC).await;
    let mut producer = master.connect().await;
    producer.send(SendBuilder::to("T").body("before")).await;
    let slave = slave(&BrokerEnv::new(), &master, "").await;
    producer.send(SendBuilder::to("T").body("after")).await;
    let mut client = slave.connect().await;
    assert_eq!(bodies(&mut client, "T", 2).await, ["before", "after"]);
    producer.send(SendBuilder::to("New").body("last")).await;
    master.abandon().await;
    assert_eq!(bodies(&mut client, "New", 1).await, ["last"], "also of a topic that no copy of the table has");
    let (code, next, ..) = pulled(&client.call(PullBuilder::new("T", 0, 9).command()).await);
    assert_eq!((code, next), (PULL_RETRY_IMMEDIATELY, 9), "only the master moves a reader's offset");
    for code in
        [request::SEND_MESSAGE, request::END_TRANSACTION, request::POP_MESSAGE, request::UPDATE_AND_CREATE_TOPIC]
    {
        assert_rejected(&client.call(Command::request(code)).await, SERVICE_NOT_AVAILABLE, "slave 1 of broker-a");
    }
}

#[tokio::test]
async fn slave_is_ready_only_while_it_follows_its_master() {
    let master = master(&BrokerEnv::new(), SYNC).await;
    master.connect().await.send(SendBuilder::to("T")).await;
    let env = BrokerEnv::new();
    let slave = start_slave(&env, &master, "").await;
    wait_until_ready(slave.address).await;
    assert!(!slave.metrics().contains(r#"broker_role="master""#));
    master.abandon().await;
    wait_until_unready(slave.address, "master").await;
}

#[tokio::test]
async fn a_reader_that_is_far_behind_is_sent_to_the_slave_and_comes_back_once_it_has_caught_up() {
    let all_is_old = "accessMessageInMemoryMaxRatio=0\n";
    let suggested = async |broker: &TestBroker, from| {
        let mut pull = PullBuilder::new("T", 0, from);
        pull.0.max_msg_nums = 1;
        let mut client = broker.connect().await;
        bodies(&mut client, "T", 2).await;
        client.call(pull.command()).await.header::<PullMessageResponse>().unwrap().suggest_which_broker_id
    };
    for is_enabled in [true, false] {
        let master = master(&BrokerEnv::new(), &format!("{SYNC}{all_is_old}slaveReadEnable={is_enabled}")).await;
        for _ in 0..2 {
            master.connect().await.send(SendBuilder::to("T")).await;
        }
        assert_eq!(suggested(&master, 0).await, 0, "there is no slave");
        let slave = slave(&BrokerEnv::new(), &master, all_is_old).await;
        assert_eq!(suggested(&master, 0).await, u64::from(is_enabled));
        assert_eq!([suggested(&slave, 0).await, suggested(&slave, 1).await], [1, 0]);
    }
}

#[tokio::test]
async fn a_deleted_topic_leaves_the_slave_with_its_messages_and_its_numbering_goes_on() {
    let master = master(&BrokerEnv::new(), SYNC).await;
    let slave = slave(&BrokerEnv::new(), &master, "").await;
    let (mut operator, mut reader) = (master.connect().await, slave.connect().await);
    operator.send(SendBuilder::to("T")).await;
    bodies(&mut reader, "T", 1).await;
    operator.call(Command::request_with(request::DELETE_TOPIC_IN_BROKER, &TopicName { topic: "T".into() })).await;
    let pull = || PullBuilder::new("T", 0, 1).command();
    eventually("the topic is gone", async || equal(reader.call(pull()).await.code, TOPIC_NOT_EXIST)).await;
    // Another topic shows that this copy of the tables is over.
    operator.send(SendBuilder::to("U")).await;
    bodies(&mut reader, "U", 1).await;
    operator.send(SendBuilder::to("T").body("anew")).await;
    eventually("the topic exists", async || reader.call(pull()).await.code != TOPIC_NOT_EXIST).await;
    assert_eq!(pulled(&reader.call(pull()).await), (response::SUCCESS, 2, 1, 2, vec!["anew".into()]));
}

#[tokio::test]
async fn a_slave_ends_and_keeps_its_messages_if_its_master_has_another_log() {
    let env = BrokerEnv::new();
    let former = master(&BrokerEnv::new(), "").await;
    let first = slave(&env, &former, "").await;
    former.connect().await.send(SendBuilder::to("T").body("mine")).await;
    former.stop().await.unwrap();
    first.stop().await.unwrap();
    let other = master(&BrokerEnv::new(), "").await;
    for expected_text in ["behind the master's end", "another record at log offset 0"] {
        let error = start_slave(&env, &other, "").await.ended().await.unwrap_err().to_string();
        assert!(error.contains(expected_text), "{error}");
        other.connect().await.send(SendBuilder::to("U").body("else")).await;
    }
    assert_eq!(bodies(&mut env.start().await.connect().await, "T", 1).await, ["mine"]);
}

#[tokio::test]
async fn slave_exits_with_a_reason_when_its_master_has_deleted_what_it_lacks() {
    let (of_master, of_slave) = (BrokerEnv::new(), BrokerEnv::new());
    let master = master(&of_master, &format!("{SYNC}{}", retention::MANUAL_CLEANUP)).await;
    let first = slave(&of_slave, &master, retention::MANUAL_CLEANUP).await;
    let mut client = master.connect().await;
    client.send(SendBuilder::to("T")).await;
    first.stop().await.unwrap();
    eventually("the slave is gone", async || status(&master).await.ha_connection_info.is_empty()).await;
    retention::fill(&mut client, 40).await;
    of_master.clock.advance(retention::HOUR);
    assert!(retention::clean(&mut client).await > 0);
    let error = start_slave(&of_slave, &master, retention::MANUAL_CLEANUP).await.ended().await.unwrap_err().to_string();
    assert!(error.contains("the master's files begin at") && error.contains("empty store directory"), "{error}");
}

#[tokio::test]
async fn a_slave_keeps_the_file_of_a_popped_message_until_it_is_acknowledged() {
    let (of_master, of_slave) = (BrokerEnv::new(), BrokerEnv::new());
    let master = master(&of_master, &format!("{SYNC}{}", retention::MANUAL_CLEANUP)).await;
    let slave = slave(&of_slave, &master, retention::MANUAL_CLEANUP).await;
    let mut client = pop::member(&master).await;
    client.send(SendBuilder::to("popped")).await;
    retention::fill(&mut client, 40).await;
    let held = pop::popped(&mut client, &pop::pop("g", "popped")).await.remove(0);
    // A slave may acknowledge a record before it is visible there. A later message shows that the pop is.
    client.send(SendBuilder::to("marker")).await;
    let mut at_slave = slave.connect().await;
    eventually("the slave has the marker", async || equal(at_slave.max_offset("marker", 0).await, 1)).await;
    of_slave.clock.advance(retention::HOUR);
    assert_eq!(retention::clean(&mut at_slave).await, 0);
    pop::call_ok(&mut client, held.ack()).await;
    of_master.clock.advance(retention::HOUR);
    eventually("the master deletes a file", async || retention::clean(&mut client).await > 0).await;
    eventually("the slave deletes a file", async || retention::clean(&mut at_slave).await > 0).await;
}

/// Commits an offset in queue 0 of topic T.
fn commit(group: &str, commit_offset: i64) -> Command {
    let header = UpdateConsumerOffset {
        consumer_group: group.to_owned().into(),
        topic: "T".into(),
        queue_id: QueueId(0),
        commit_offset,
        bname: None,
    };
    Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header)
}

pub(super) async fn all_offsets(client: &mut Client) -> String {
    String::from_utf8_lossy(&client.call(Command::request(request::GET_ALL_CONSUMER_OFFSET)).await.body).into_owned()
}

#[tokio::test]
async fn a_slave_forgets_the_offsets_of_a_group_that_was_deleted_and_made_again_between_two_copies() {
    let master = master(&BrokerEnv::new(), SYNC).await;
    let slave = slave(&BrokerEnv::new(), &master, "").await;
    let (mut operator, mut reader) = (master.connect().await, slave.connect().await);
    operator.send(SendBuilder::to("T")).await;
    for name in ["anew", "kept"] {
        operator.call(group(name, 3)).await;
        operator.call(commit(name, 1)).await;
    }
    eventually("the slave has the offset", async || all_offsets(&mut reader).await.contains("T@kept")).await;
    assert!(all_offsets(&mut reader).await.contains("T@anew"));
    let delete = DeleteSubscriptionGroup { group_name: "anew".into(), clean_offset: Some(true) };
    operator.call(Command::request_with(request::DELETE_SUBSCRIPTIONGROUP, &delete)).await;
    operator.call(group("anew", 3)).await;
    eventually("the offset is gone", async || !all_offsets(&mut reader).await.contains("T@anew")).await;
    assert!(all_offsets(&mut reader).await.contains("T@kept"));
}

#[tokio::test]
async fn a_slave_follows_an_operator_who_sets_an_offset_back() {
    let master = master(&BrokerEnv::new(), SYNC).await;
    let slave = slave(&BrokerEnv::new(), &master, "").await;
    let (mut operator, mut reader) = (master.connect().await, slave.connect().await);
    operator.send(SendBuilder::to("T")).await;
    for commit_offset in [1, 0] {
        operator.call(commit(TOOLS_GROUP, commit_offset)).await;
        let expected = format!(r#""T@{TOOLS_GROUP}":{{"0":{commit_offset}}}"#);
        eventually("the slave has the offset", async || all_offsets(&mut reader).await.contains(&expected)).await;
    }
}

#[tokio::test]
async fn a_slave_acknowledges_nothing_before_its_disk_has_it() {
    let disk = Arc::new(StalledDisk::default());
    let (env, master) = (BrokerEnv::on(disk.clone()), master(&BrokerEnv::new(), SYNC).await);
    let slave = slave(&env, &master, "").await;
    let mut client = master.connect().await;
    client.send(SendBuilder::to("T")).await;
    let following = async || status(&slave).await.ha_client_runtime_info;
    let synced = following().await.max_offset;
    disk.stall.set(true);
    let send = client.post(SendBuilder::to("T").command()).await;
    eventually("the slave has the send", async || following().await.max_offset > synced).await;
    // The master has received the first of two heartbeats.
    for _ in 0..2 {
        let last = following().await.last_write_timestamp;
        env.clock.advance(Duration::from_millis(1));
        eventually("the slave sends a heartbeat", async || following().await.last_write_timestamp > last).await;
    }
    let acknowledged = status(&master).await.ha_connection_info[0].slave_ack_offset;
    disk.stall.set(false);
    assert_eq!((acknowledged, client.response(send).await.code), (synced, response::SUCCESS));
}

#[tokio::test]
async fn a_slave_with_files_of_another_length_ends_at_once() {
    let master = master(&BrokerEnv::new(), "").await;
    let error =
        start_slave(&BrokerEnv::new(), &master, "mappedFileSizeCommitLog=1048576").await.ended().await.unwrap_err();
    assert!(error.to_string().contains("1048576 here and 33554432 at the master"), "{error}");
}

#[tokio::test]
async fn a_slave_takes_an_offset_that_went_back_while_it_was_away() {
    let master = master(&BrokerEnv::new(), "").await;
    let env = BrokerEnv::new();
    let mut operator = master.connect().await;
    operator.send(SendBuilder::to("T")).await;
    for commit_offset in [1i64, 0] {
        operator.call(commit(TOOLS_GROUP, commit_offset)).await;
        let slave = start_slave(&env, &master, "").await;
        let mut reader = slave.connect().await;
        eventually("the slave has the offset", async || {
            equal(reader.offset(TOOLS_GROUP, "T", 0, Some(false)).await, Ok(commit_offset.cast_unsigned()))
        })
        .await;
        slave.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_promoted_slave_keeps_the_restriction_of_its_master() {
    let master = master(&BrokerEnv::new(), "").await;
    let env = BrokerEnv::new();
    let slave = slave(&env, &master, "").await;
    let update = crate::settings::update;
    assert_eq!(master.connect().await.call(update("brokerPermission=4")).await.code, response::SUCCESS);
    let mut tool = slave.connect().await;
    eventually("the slave has the restriction", async || {
        let settings = tool.call(Command::request(request::GET_BROKER_CONFIG)).await.body;
        String::from_utf8_lossy(&settings).contains("brokerPermission=4")
    })
    .await;
    assert_ne!(tool.call(update("brokerPermission=6")).await.code, response::SUCCESS, "only the master ends it");
    master.abandon().await;
    slave.stop().await.unwrap();
    let promoted = env.start().await;
    assert_eq!(promoted.connect().await.call(SendBuilder::to("T").command()).await.code, response::NO_PERMISSION);
}

#[tokio::test]
async fn a_slave_returns_to_its_broker_conf_when_the_master_no_longer_has_a_restriction() {
    let env = BrokerEnv::new();
    let file = env.directory.path().join("config/broker.properties");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, "brokerPermission=4\ndeleteWhen=03\n").unwrap();
    let master = master(&BrokerEnv::new(), "").await;
    let slave = slave(&env, &master, "brokerPermission=2").await;
    let mut tool = slave.connect().await;
    eventually("the slave restores its setting", async || {
        let settings = tool.call(Command::request(request::GET_BROKER_CONFIG)).await.body;
        let is_restored = String::from_utf8_lossy(&settings).contains("brokerPermission=2");
        is_restored && std::fs::read_to_string(&file).unwrap().trim() == "deleteWhen=03"
    })
    .await;
}

#[tokio::test]
async fn a_promoted_slave_keeps_the_retention_of_its_master() {
    let master = master(&BrokerEnv::new(), "fileReservedTime=2160").await;
    let env = BrokerEnv::new();
    slave(&env, &master, "").await.stop().await.unwrap();
    let promoted = env.start().await;
    assert_eq!(crate::settings::value_of(&mut promoted.connect().await, "fileReservedTime").await, "2160");
}

#[tokio::test]
async fn a_tool_ends_an_inherited_retention_by_repeating_the_pinned_one() {
    let master = master(&BrokerEnv::new(), "fileReservedTime=2160").await;
    let env = BrokerEnv::new();
    slave(&env, &master, "").await.stop().await.unwrap();
    let pinned = [("fileReservedTime".to_owned(), "5".to_owned())];
    let promoted = env.start_with(|config| assert_eq!(config.pin(pinned.into()).unwrap(), [])).await;
    let mut tool = promoted.connect().await;
    for (hours, code, applied) in [(6, response::NO_PERMISSION, "2160"), (5, response::SUCCESS, "5")] {
        assert_eq!(tool.call(crate::settings::update(format!("fileReservedTime={hours}"))).await.code, code);
        assert_eq!(crate::settings::value_of(&mut tool, "fileReservedTime").await, applied);
    }
}

#[tokio::test]
async fn slave_sends_a_group_with_a_rate_to_the_master() {
    let master_env = BrokerEnv::new();
    let slave_env = BrokerEnv::new();
    let master = master(&master_env, SYNC).await;
    let mut producer = master.connect().await;
    producer.send(SendBuilder::to("T")).await;
    // The rate limit is too high to be reached, so the slave withholds the message only because a limit is set.
    throttle::change(&mut producer, "+consume.rate", "1000000000").await;
    let slave = slave(&slave_env, &master, "").await;
    let mut client = slave.connect().await;
    bodies(&mut client, "T", 1).await;
    eventually("the slave withholds the message", async || {
        let reply = client.call(throttle::pull().command()).await;
        reply.code == response::PULL_NOT_FOUND
            && reply.header::<PullMessageResponse>().unwrap().suggest_which_broker_id == 0
    })
    .await;
}
