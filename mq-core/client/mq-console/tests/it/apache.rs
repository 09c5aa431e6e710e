//! The console with Apache RocketMQ's broker, which lacks our requests.

use mq_console::ConsoleOptions;
use mq_testkit::apache::{ApacheCluster, LOW_IDLE_CPU};
use reqwest::Method;
use serde_json::json;

use crate::test_console::{GROUP, HandledBodies, TOPIC, TestConsole, column, problem, rows};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Apache RocketMQ"]
async fn only_checkback_pages_fail_when_the_broker_is_apaches() {
    let apache = ApacheCluster::start(LOW_IDLE_CPU, &[TOPIC]).await.unwrap();
    let console = TestConsole::connect(ConsoleOptions {
        name_servers: apache.name_server.to_string(),
        ..ConsoleOptions::default()
    })
    .await;
    console.until_routed(TOPIC).await;
    console.until("/api/session", |session| session["checkback"] == false).await;
    for path in ["/api/transactions", "/api/timers", "/api/audit", "/api/time-series", "/api/groups/packers/rate"] {
        assert_eq!(problem(console.request(Method::GET, path)).await, "needs_checkback", "{path}");
    }
    assert_eq!(console.rejected("/api/login", json!({"user": "admin", "secret": "any"})).await, "login_unavailable");
    assert_eq!(column(rows(&console.get("/api/topics").await), "/name"), [TOPIC]);
    let brokers = console.until("/api/brokers", |brokers| brokers["rows"][0]["isReachable"] == true).await;
    assert!(brokers["rows"][0]["store"]["diskFreeBytes"].is_u64(), "{brokers:#}");
    assert_eq!(problem(console.request(Method::GET, "/api/groups/unknown")).await, "not_found");
    assert_eq!(console.get("/api/groups").await["total"], 0, "looking at a group has created it");

    let consumer = console.consumer(GROUP).concurrent(HandledBodies::default().unless(|_| true));
    let consumer = consumer.options(|options| options.max_reconsume_times = Some(0)).start().await.unwrap();
    let sent = console.send("poisoned").await;
    assert_eq!(console.attention("deadLetters").await["count"], 1);
    console.until("/api/groups", |groups| groups["rows"][0]["members"] == 1 && groups["rows"][0]["lag"] == 0).await;
    console.until("/api/groups/packers", |group| group["members"]["rows"][0]["isReachable"] == true).await;
    let message = format!("/api/messages/{}", sent.offset_message_id);
    console.until(&message, |message| column(rows(&message["track"]), "/state") == ["deadLetter"]).await;
    consumer.shut_down().await;

    console.until_routed("%RETRY%packers").await;
    console.until("/api/dead-letters/packers", |dead_letters| column(rows(dead_letters), "/state") == ["open"]).await;
    assert_eq!(console.post("/api/dead-letters/packers/resend", json!({"confirm": GROUP})).await["changed"], 1);
    console.no_attention("deadLetters").await;
    console.send("waits").await;
    assert!(console.attention("noConsumer").await["since"].is_i64());
}
