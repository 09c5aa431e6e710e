//! The console takes the times that `mq` takes, and shows only commands that `mq` accepts.

use mq_admin::time::TimeSpec;
use mq_testkit::cluster::ClusterOptions;
use reqwest::Method;
use serde_json::json;

use crate::test_console::{GROUP, TOPIC, TestConsole, problem, text};

const YEAR_2612_MS: i64 = 20_269_999_999_999;

#[tokio::test(flavor = "multi_thread")]
async fn change_is_rejected_when_its_time_is_implausible() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    for time in [0, 86_400_000, YEAR_2612_MS] {
        let plan = console.request(Method::GET, &format!("/api/groups/packers/reset?topic={TOPIC}&to={time}"));
        assert_eq!(problem(plan).await, "invalid", "{time}");
        let reset = json!({"topic": TOPIC, "to": time.to_string(), "confirm": GROUP});
        assert_eq!(console.rejected("/api/groups/packers/reset", reset).await, "invalid", "{time}");
        let pause = json!({"paused": true, "until": time});
        assert_eq!(console.rejected("/api/groups/packers/pause", pause).await, "invalid", "{time}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_skips_nothing_when_its_time_is_in_rocketmqs_form() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    console.send("a").await;
    console.until("/api/groups/packers/reset?topic=orders&to=end", |plan| plan["moves"]["rows"][0]["to"] == 1).await;
    let plan = console.get("/api/groups/packers/reset?topic=orders&to=20231114120000").await;
    assert_eq!(plan["moves"]["rows"][0]["to"], 0, "{plan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_has_plausible_times_when_a_read_has_wider_bounds() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    for path in ["/api/messages?topic=orders&", "/api/topics/orders/search?"] {
        let page = console.get(&format!("{path}since=0&until={YEAR_2612_MS}")).await;
        let command = text(&page["command"]);
        for flag in ["--from", "--until"] {
            let time = command.split(' ').skip_while(|word| *word != flag).nth(1).unwrap();
            assert!(time.parse::<TimeSpec>().is_ok(), "{command}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn span_that_ends_before_it_begins_is_invalid() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    for path in ["/api/messages?topic=orders&", "/api/topics/orders/search?", "/api/dead-letters/packers?"] {
        assert_eq!(problem(console.request(Method::GET, &format!("{path}since=2&until=1"))).await, "invalid", "{path}");
    }
}
