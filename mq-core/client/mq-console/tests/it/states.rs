//! The lists show what an operator has changed: a pause, a setting that waits, and a broker that has stopped.

use mq_testkit::cluster::ClusterOptions;
use serde_json::{Value, json};

use crate::test_console::{GROUP, TOPIC, TestConsole, rows};

#[tokio::test(flavor = "multi_thread")]
async fn paused_group_is_marked_in_both_lists() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    console.post("/api/groups/packers/reset", json!({"topic": TOPIC, "to": "start", "confirm": GROUP})).await;
    console.post("/api/groups/packers/pause", json!({"paused": true})).await;
    assert_eq!(console.get("/api/groups?search=packers").await["rows"][0]["restriction"], "paused");
    console.until("/api/topics/orders", |topic| topic["groups"]["rows"][0]["restriction"] == "paused").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_is_pending_while_it_differs_from_the_running_value() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    for (value, running, pending) in
        [("true", json!("false"), json!(["recallMessageEnable"])), ("false", Value::Null, json!([]))]
    {
        let setting = json!({"key": "recallMessageEnable", "value": value, "confirm": "broker-a"});
        console.post("/api/brokers/broker-a/settings", setting).await;
        let broker = console.get("/api/brokers/broker-a").await;
        let entry = rows(&broker["settings"]).iter().find(|entry| entry["key"] == "recallMessageEnable").unwrap();
        assert_eq!(entry["untilRestart"], running);
        assert_eq!(console.get("/api/brokers").await["rows"][0]["pendingSettings"], pending);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_broker_is_listed_as_offline() {
    let (console, mut cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.until("/api/brokers", |brokers| brokers["rows"][0]["isReachable"] == true).await;
    cluster.stop_broker().await.unwrap();
    let brokers = console.until("/api/brokers", |brokers| brokers["rows"][0]["isOffline"] == true).await;
    assert_eq!(brokers["rows"][0]["name"], "broker-a");
}
