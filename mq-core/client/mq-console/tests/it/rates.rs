//! The rate and the pause of a group.

use mq_client::QueueOffset;
use mq_testkit::cluster::ClusterOptions;
use serde_json::json;

use crate::test_console::{GROUP, TOPIC, TestConsole, text};

#[tokio::test(flavor = "multi_thread")]
async fn status_follows_each_change_of_rate_or_pause() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    for key in ["a", "b", "c", "d"] {
        console.send(key).await;
    }
    let queues = console.producer.queues(TOPIC).await.unwrap();
    console.admin.reset_queue(GROUP, &queues[0], QueueOffset(0)).await.unwrap();
    console.until("/api/groups/packers", |group| group["lag"] == 4).await;

    let end = mq_client::now().0 + 86_400_000;
    let timed_pause = format!("pause packers --until {}", mq_admin::time::format_point(mq_client::UnixMillis(end)));
    for (path, body, command, expected) in [
        ("rate", json!({"perSecond": 2}), "rate packers 2", json!([2, false, null, 2.0])),
        ("pause", json!({"paused": true}), "pause packers", json!([2, true, null, null])),
        ("pause", json!({"paused": false}), "resume packers", json!([2, false, null, 2.0])),
        ("rate", json!({"perSecond": null}), "rate packers --unlimited", json!([null, false, null, null])),
        ("pause", json!({"paused": true, "until": end}), timed_pause.as_str(), json!([null, true, end, null])),
    ] {
        let done = console.post(&format!("/api/groups/packers/{path}"), body).await;
        assert!(text(&done["command"]).starts_with(&format!("mq admin group {command} -n ")), "{done}");
        let status = console.get("/api/groups/packers/rate").await;
        let shown = ["perSecond", "paused", "pausedUntil", "drainSeconds"].map(|name| &status[name]);
        assert_eq!(json!(shown), expected, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_rate_or_pause_is_rejected() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    for (path, body, problem) in [
        ("packers/rate", json!({"perSecond": 0}), "rejected"),
        ("packers/rate", json!({"perSecond": -1}), "rejected"),
        ("packers/pause", json!({"paused": true, "until": 1_700_000_000_000_i64}), "rejected"),
        ("packers/pause", json!({"paused": false, "until": 1}), "invalid"),
        ("unknown/rate", json!({"perSecond": 1}), "not_found"),
        ("unknown/pause", json!({"paused": true}), "not_found"),
    ] {
        assert_eq!(console.rejected(&format!("/api/groups/{path}"), body.clone()).await, problem, "{path} {body}");
    }
}
