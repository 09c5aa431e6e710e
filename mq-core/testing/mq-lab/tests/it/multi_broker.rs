//! An operator's commands on several brokers. `grpc_clients::multi_broker` has the tests with official clients.

mod grpc;
mod transfers;

use std::net::SocketAddr;

use anyhow::Result;
use mq_client::SecurityOptions;
use mq_lab::group::{connect, succeeded};
use mq_protocol::codes::request;
use mq_protocol::codes::response::{NO_PERMISSION, SUCCESS};
use mq_protocol::command::Command;
use mq_protocol::header::{ConsumerSendMsgBack, PullMessage, SendMessage};
use mq_protocol::ids::QueueId;
use mq_protocol::record::decode_all;
use mq_test_support::{TIMEOUT, equal, eventually_blocking};
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use serde_json::Value;

/// Starts two secured brokers. The user may send to the topic `orders`, but not to `payments`.
fn start(replicas: usize) -> MultiBrokerCluster {
    let settings = vec!["autoCreateTopicEnable=false".into()];
    let options = MultiBrokerOptions { replicas, secure: true, settings, ..MultiBrokerOptions::default() };
    let cluster = MultiBrokerCluster::start(options).unwrap();
    for topic in ["orders", "payments"] {
        cluster.mq(&["admin", "topic", "create", topic, "--queues", "1"]).unwrap();
    }
    cluster.mq(&["acl", "deny", MultiBrokerCluster::USER, "Pub", "Topic:payments"]).unwrap();
    cluster
}

fn call(sender: &SecurityOptions, broker: SocketAddr, request: Command) -> Result<Command> {
    Ok(connect(sender, broker)?.call(request, TIMEOUT)?)
}

/// Sends one message to this broker, and returns the response code.
fn send(sender: &SecurityOptions, broker: SocketAddr, topic: &str) -> Result<i32> {
    let header = SendMessage::new("producers".into(), topic.into());
    Ok(call(sender, broker, Command::request_with(request::SEND_MESSAGE, &header).with_body("paid"))?.code)
}

#[test]
#[ignore = "slow"]
fn an_added_broker_has_the_definitions_of_the_cluster() {
    for (replicas, flags) in [(0, &[][..]), (2, &["--replicas", "2"][..])] {
        let mut cluster = start(replicas);
        cluster.start_broker("broker-c").unwrap();
        cluster.mq(&[&["admin", "broker", "add", "broker-c"][..], flags].concat()).unwrap();
        let added = cluster.master("broker-c").unwrap();
        let codes = ["orders", "payments"].map(|topic| send(&cluster.user().unwrap(), added, topic).unwrap());
        assert_eq!(codes, [SUCCESS, NO_PERMISSION], "with {replicas} replicas");
    }
}

#[test]
#[ignore = "slow"]
fn a_broker_that_was_down_never_serves_a_user_who_was_disabled_meanwhile() {
    let mut cluster = start(1);
    let user = cluster.user().unwrap();
    let operator = cluster.operator().unwrap();
    let broker = cluster.master("broker-b").unwrap();
    assert_eq!(send(&user, broker, "orders").unwrap(), SUCCESS);
    cluster.kill_broker("broker-b").unwrap();
    cluster.wait_for_views().unwrap();
    cluster.mq(&["user", "disable", MultiBrokerCluster::USER]).unwrap_err();

    // The user tries throughout the start, until the broker serves others.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eventually_blocking("broker-b serves again", || {
                let served = send(&operator, broker, "orders").ok();
                assert_ne!(send(&user, broker, "orders").ok(), Some(SUCCESS));
                equal(served, Some(SUCCESS))
            });
        });
        cluster.start_broker("broker-b").unwrap();
    });
    assert_eq!(send(&user, broker, "orders").unwrap(), NO_PERMISSION);
}

#[test]
#[ignore = "slow"]
fn a_change_that_misses_a_broker_exits_with_an_error() {
    let mut cluster = start(1);
    cluster.kill_broker("broker-b").unwrap();
    cluster.wait_for_views().unwrap();
    // The chart's hook runs `user apply` again until it succeeds.
    let manifest = cluster.directory().join("manifest.json");
    std::fs::write(&manifest, r#"{"users":{"hook":{"secretFile":"hook.secret"}}}"#).unwrap();
    std::fs::write(cluster.directory().join("hook.secret"), "0123456789abcdefghijklmnopqrstuvwxyzABCD").unwrap();
    let apply = ["user", "apply", manifest.to_str().unwrap()];
    for command in [
        &apply[..],
        &["user", "disable", MultiBrokerCluster::USER, "--broker", "broker-a"][..],
        &["user", "disable", MultiBrokerCluster::USER][..],
        &["acl", "deny", MultiBrokerCluster::USER, "Pub", "Topic:orders"][..],
        &["admin", "group", "create", "packers"][..],
        &["admin", "broker", "set", "transactionCheckMax=7"][..],
    ] {
        let error = cluster.mq(command).unwrap_err().to_string();
        assert!(error.contains("has not reached broker-b"), "{error}");
    }
    cluster.mq(&["user", "list"]).unwrap();
    cluster.start_broker("broker-b").unwrap();
    eventually_blocking("the hook succeeds", || cluster.mq(&apply));
}

#[test]
#[ignore = "slow"]
fn without_a_controller_no_user_is_disabled_while_a_broker_is_down() {
    let mut cluster = start(0);
    cluster.kill_broker("broker-b").unwrap();
    cluster.wait_for_views().unwrap();
    let error = cluster.mq(&["user", "disable", MultiBrokerCluster::USER]).unwrap_err();
    assert!(error.to_string().contains("broker-b"), "{error}");
    assert_eq!(send(&cluster.user().unwrap(), cluster.master("broker-a").unwrap(), "orders").unwrap(), SUCCESS);
}

#[test]
#[ignore = "slow"]
fn health_counts_a_retry_that_waits_in_a_delay_level() {
    const LEVEL_OF_TWO_HOURS: i32 = 18;
    let cluster = start(0);
    let user = cluster.user().unwrap();
    let broker = cluster.master("broker-b").unwrap();
    assert_eq!(send(&user, broker, "orders").unwrap(), SUCCESS);
    cluster.mq(&["admin", "group", "create", "packers"]).unwrap();
    let pull = PullMessage::new("packers".into(), "orders".into(), QueueId(0), 0);
    let pulled = eventually_blocking("the message is visible", || {
        succeeded(call(&user, broker, Command::request_with(request::PULL_MESSAGE, &pull))?)
    });
    let failure = ConsumerSendMsgBack {
        offset: decode_all(&pulled.body).unwrap()[0].log_offset,
        group: "packers".into(),
        delay_level: LEVEL_OF_TWO_HOURS,
        origin_msg_id: None,
        origin_topic: Some("orders".into()),
        unit_mode: None,
        max_reconsume_times: None,
        bname: None,
        error: None,
    };
    call(&user, broker, Command::request_with(request::CONSUMER_SEND_MSG_BACK, &failure)).and_then(succeeded).unwrap();

    cluster.mq(&["admin", "broker", "stop-writes", "broker-b"]).unwrap();
    for (name, retries) in [("broker-a", 0), ("broker-b", 1)] {
        let health = cluster.mq(&["admin", "broker", "health", "--broker", name, "--json"]).unwrap();
        assert_eq!(serde_json::from_str::<Value>(&health).unwrap()[0]["retries"], retries, "{health}");
    }
}
