//! Tests of settings of a running broker: they are read, changed and saved.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_broker::BrokerConfig;
use mq_broker::config::{java_properties, settings};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::BrokerConfigResponse;
use mq_store::Backend;
use mq_store::backend::CrashBackend;

use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder};

async fn read(tool: &mut Client) -> (HashMap<String, String>, String) {
    let response = tool.call(Command::request(request::GET_BROKER_CONFIG)).await;
    let text = std::str::from_utf8(&response.body).unwrap();
    (
        java_properties::parse(text).into_iter().collect(),
        response.header::<BrokerConfigResponse>().unwrap().version.into(),
    )
}

/// Returns the value that a broker reports for a setting.
pub(crate) async fn value_of(tool: &mut Client, key: &str) -> String {
    read(tool).await.0.remove(key).unwrap()
}

pub(crate) fn update(text: impl Into<Bytes>) -> Command {
    Command::request(request::UPDATE_BROKER_CONFIG).with_body(text)
}

#[tokio::test]
async fn a_broker_with_dots_in_its_names_keeps_its_messages_across_a_restart() {
    let env = BrokerEnv::new();
    for stored in 1..=2 {
        let names = "brokerName=mq1.example.com\nbrokerClusterName=eu.prod";
        let broker = env.start_with(|config| assert_eq!(config.apply(names).unwrap(), [])).await;
        let mut client = broker.connect().await;
        client.send(SendBuilder::to("orders")).await;
        assert_eq!(client.max_offset("orders", 0).await, stored);
        broker.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_changed_setting_works_at_once_and_outlives_the_broker() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("orders")).await;
    let (before, first_version) = read(&mut client).await;
    assert_eq!((&*before["transactionCheckInterval"], &*before["brokerName"]), ("30000", "broker-a"));

    assert_eq!(client.call(update("autoCreateTopicEnable=false\nrejectTransactionMessage=true\n")).await.code, 0);
    assert_eq!(client.call(SendBuilder::to("new").command()).await.code, response::TOPIC_NOT_EXIST);
    assert_eq!(client.call(SendBuilder::to("orders").half("K").command()).await.code, response::NO_PERMISSION);
    assert_eq!(client.call(update("brokerPermission=2\n")).await.code, 0);
    assert_eq!(client.call(PullBuilder::new("orders", 0, 0).command()).await.code, response::NO_PERMISSION);
    let (after, version) = read(&mut client).await;
    assert_eq!((&*after["brokerPermission"], &*after["autoCreateTopicEnable"]), ("2", "false"));
    assert!(version.starts_with(r#"{"counter":2,"#) && first_version.starts_with(r#"{"counter":0,"#), "{version}");

    let response = client.call(update("flushDiskType=ASYNC_FLUSH")).await;
    assert_eq!(response.remark.as_deref(), Some("saved; takes effect at the next start: flushDiskType"));
    broker.stop().await.unwrap();

    let broker = env.start().await;
    let mut client = broker.connect().await;
    let (kept, _) = read(&mut client).await;
    for (key, value) in
        [("brokerPermission", "2"), ("autoCreateTopicEnable", "false"), ("flushDiskType", "ASYNC_FLUSH")]
    {
        assert_eq!(kept[key], value, "{key}");
    }
    assert_eq!(client.call(SendBuilder::to("new").command()).await.code, response::TOPIC_NOT_EXIST);
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn the_schedule_of_checks_changes_while_half_messages_wait() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.live.transaction_timeout = Duration::from_secs(3600)).await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &["producers"], &[]).await;
    assert_eq!(client.call(update("transactionTimeOut=1000")).await.code, response::SUCCESS);
    client.send(SendBuilder::to("T").half("K")).await;
    env.clock.advance(Duration::from_secs(2));
    client.request(request::CHECK_TRANSACTION_STATE).await;
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn invalid_change_is_rejected_as_a_whole() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut tool = broker.connect().await;
    for (text, code, says) in [
        ("brokerPermission=4\nlistenPort=1", response::NO_PERMISSION, "listenPort can only be set in broker.conf"),
        ("brokerPermission=4\nstorePathRootDir=/x", response::NO_PERMISSION, "storePathRootDir can only be set"),
        (
            "brokerPermission=4\ntransactionCheckMax=many",
            response::INVALID_PARAMETER,
            "transactionCheckMax=many: a number",
        ),
        (
            "brokerPermission=4\nmessageDelayLevel=1x",
            response::INVALID_PARAMETER,
            "messageDelayLevel=1x: at most 256 times",
        ),
        ("brokerPermission=4\nmaxMessageSize=1", response::INVALID_PARAMETER, "maxMessageSize=1: at least 1024 bytes"),
        ("brokerPermission=4\nnamesrvAddr=a:1,b:1", response::INVALID_PARAMETER, "namesrvAddr=a:1,b:1: host:port of"),
        (
            "brokerPermission=4\nbrokerRole=SLAVE",
            response::INVALID_PARAMETER,
            "brokerRole=SLAVE does not go with brokerId=0",
        ),
        (
            "brokerPermission=4\ntransactionChekMax=1",
            response::INVALID_PARAMETER,
            "unknown key transactionChekMax; did",
        ),
    ] {
        let response = tool.call(update(text)).await;
        assert_eq!(response.code, code, "{text}");
        let remark = response.remark.unwrap();
        assert!(remark.starts_with(says), "{remark}");
    }
    assert_eq!(read(&mut tool).await.0["brokerPermission"], "6");
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn the_next_start_accepts_whatever_a_tool_was_allowed_to_set() {
    let long = "a".repeat(120);
    let levels = "1s ".repeat(256);
    let mut accepted_of_all = 0;
    for value in [
        "",
        "0",
        "1",
        "-1",
        "7",
        "1x",
        "3.5",
        "true",
        "FALSE",
        "04;16",
        "a b",
        "é",
        "localhost",
        "a:1;b:2",
        "PROM",
        "POP",
        "ASYNC_FLUSH",
        "4096",
        "2147483647",
        "4294967295",
        "9223372036854775807",
        "18446744073709551615",
        "99999999999999999999",
        &long,
        &levels,
    ] {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let mut tool = broker.connect().await;
        let mut accepted = Vec::new();
        // Each setting is changed by itself, so that a rejected one does not affect others. The next start gets all of
        // them together.
        for key in settings().map(|setting| setting.key) {
            // This setting would close the connection.
            let closes = key == "serverChannelMaxIdleTimeSeconds";
            if !closes && tool.call(update(format!("{key}={value}"))).await.code == response::SUCCESS {
                accepted.push(key);
            }
        }
        let (reported, _) = read(&mut tool).await;
        broker.stop().await.unwrap();
        let broker = env.start().await;
        let (kept, _) = read(&mut broker.connect().await).await;
        for key in &accepted {
            assert_eq!(kept.get(*key), reported.get(*key), "{key}={value}");
        }
        broker.stop().await.unwrap();
        accepted_of_all += accepted.len();
    }
    assert!(accepted_of_all > 200, "{accepted_of_all}");
}

#[tokio::test]
async fn free_space_setting_applies_at_once_unless_the_disk_lacks_the_space() {
    const GIB: u64 = 1 << 30;
    let disk = CrashBackend::new();
    disk.set_capacity(GIB);
    let env = BrokerEnv::on(Arc::new(disk.clone()));
    let small_files = |config: &mut BrokerConfig| {
        drop(config.apply("mappedFileSizeCommitLog=16384\ncleanFileForciblyEnable=true").unwrap())
    };
    let broker = env.start_with(small_files).await;
    let mut client = broker.connect().await;
    for _ in 0..40 {
        client.send(SendBuilder::to("T").body(vec![b'x'; 900])).await;
    }
    for (min_free, says) in [(2 * GIB, "leaves no room for messages"), (GIB - 20_000, "would remove unread messages")] {
        let response = client.call(update(format!("minFreeDiskBytes={min_free}"))).await;
        let remark = response.remark.unwrap();
        assert!(response.code == response::INVALID_PARAMETER && remark.contains(says), "{remark}");
    }
    let response = client.call(update("minFreeDiskBytes=400000000")).await;
    assert_eq!((response.code, response.remark), (response::SUCCESS, None));
    assert_eq!(
        client.pull(PullBuilder::new("T", 0, 0)).await.len(),
        32,
        "no message goes while there is that much room"
    );
    // The disk has enough space for the start's settings, but not for the changed ones.
    disk.set_capacity(disk.usage().unwrap().used_bytes + 300_000_000);
    client.call(Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
    assert!(disk.open("commitlog/00000000000000000000").is_err(), "the oldest file is removed");
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn a_pull_gives_as_many_messages_as_the_settings_allow() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for _ in 0..60 {
        client.send(SendBuilder::to("T").body(vec![b'x'; 1000])).await;
    }
    let mut fifty = PullBuilder::new("T", 0, 0);
    fifty.0.max_msg_nums = 50;
    for (change, messages) in [
        ("", 32),
        ("maxTransferCountOnMessageInMemory=40", 40),
        ("maxTransferCountOnMessageInMemory=100000", 50),
        ("maxTransferCountOnMessageInMemory=0", 1),
        ("maxTransferCountOnMessageInMemory=32\nmaxTransferBytesOnMessageInMemory=5000", 4),
        ("maxTransferBytesOnMessageInMemory=0", 1),
        // All messages are in memory here.
        ("maxTransferBytesOnMessageInMemory=262144\nmaxTransferCountOnMessageInDisk=8", 32),
    ] {
        assert_eq!(client.call(update(change)).await.code, response::SUCCESS, "{change}");
        assert_eq!(client.pull(fifty.clone()).await.len(), messages, "{change}");
    }
    broker.stop().await.unwrap();

    let env = BrokerEnv::new();
    let nothing_is_in_memory = |config: &mut BrokerConfig| {
        drop(config.apply("accessMessageInMemoryMaxRatio=0\nmaxTransferCountOnMessageInDisk=8").unwrap());
    };
    let broker = env.start_with(nothing_is_in_memory).await;
    let mut client = broker.connect().await;
    for _ in 0..60 {
        client.send(SendBuilder::to("T")).await;
    }
    assert_eq!(client.pull(fifty).await.len(), 8);
    broker.stop().await.unwrap();
}
