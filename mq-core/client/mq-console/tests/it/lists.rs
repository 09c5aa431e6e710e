//! Lists of topics, groups, half messages and timers: their filters, their order and their pages.

use std::time::Duration;

use mq_client::{Filter, InboxStatus, Message, ReceivedMessage, UnixMillis};
use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig, perm};
use mq_testkit::cluster::ClusterOptions;
use reqwest::Method;
use serde_json::{Value, json};

use crate::test_console::{GROUP, HandledBodies, TOPIC, TestConsole, column, problem, rows};

#[tokio::test(flavor = "multi_thread")]
async fn topics_are_listed_by_kind_and_in_pages_and_are_added_and_deleted() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 2).await;
    let names: Vec<String> = (0..120).map(|number| format!("Many-{number:03}")).collect();
    console.admin.put_topics(names.iter().map(|name| TopicConfig::new(name, 1, perm::READ)).collect()).await.unwrap();
    console.post("/api/topics", json!({"name": "paid", "queues": 3, "kind": "transaction", "onlyIfNew": true})).await;
    console.send("one").await;
    assert_eq!(column(&console.all_rows("/api/topics?search=mANY", |page| page).await, "/name"), names);
    assert_eq!(console.get("/api/topics").await["total"], 122);
    assert_eq!(column(rows(&console.get("/api/topics?kind=transaction").await), "/name"), ["paid"]);
    assert!(column(rows(&console.get("/api/topics?kind=system").await), "/name").contains(&"broker-a"));
    let orders = console.get("/api/topics?search=orders").await;
    assert_eq!([&orders["rows"][0]["messages"], &orders["rows"][0]["queues"]], [1, 2]);

    assert_eq!(console.rejected("/api/topics", json!({"name": "paid", "queues": 2})).await, "rejected");
    assert_eq!(console.rejected("/api/topics", json!({"name": "a b", "queues": 2})).await, "invalid");
    assert_eq!(
        console.rejected("/api/topics", json!({"name": "paid", "queues": 5, "onlyIfNew": true})).await,
        "exists"
    );
    console.post("/api/topics", json!({"name": "paid", "queues": 4, "perm": "r"})).await;
    let paid = console.until("/api/topics/paid", |topic| topic["route"]["rows"][0]["perm"] == "r").await;
    assert_eq!((&paid["kind"], rows(&paid["queues"]).len()), (&json!("transaction"), 4));
    assert_eq!(console.rejected("/api/topics/paid/delete", json!({"confirm": "orders"})).await, "not_confirmed");
    console.post("/api/topics/paid/delete", json!({"confirm": "paid"})).await;
    assert_eq!(problem(console.request(Method::GET, "/api/topics/paid")).await, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_listed_by_lag_with_the_stats_of_their_pages() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 2).await;
    let named = |number| SubscriptionGroupConfig {
        group_name: format!("idle-{number:02}"),
        ..SubscriptionGroupConfig::default()
    };
    console.admin.put_groups((0..60).map(named).collect()).await.unwrap();
    for group in ["idle-59", "idle-07", "idle-30"] {
        console
            .post(&format!("/api/groups/{group}/reset"), json!({"topic": TOPIC, "to": "end", "confirm": group}))
            .await;
        console.send("one more").await;
    }
    let groups = console.all_rows("/api/groups?limit=25", |page| page).await;
    assert_eq!(groups.len(), 60);
    assert_eq!(column(&groups[..4], "/name"), ["idle-59", "idle-07", "idle-30", "idle-00"]);
    assert_eq!(groups[..4].iter().map(|group| &group["lag"]).collect::<Vec<_>>(), [3, 2, 1, 0]);
    let oldest = console.get("/api/messages?topic=orders&since=0").await["rows"][0]["storedAt"].clone();
    assert_eq!((&groups[0]["waitingSince"], &groups[3]["waitingSince"]), (&oldest, &Value::Null));
    assert_eq!(console.get("/api/groups/idle-07").await["lag"], 2);
    assert_eq!(
        console.get("/api/topics/orders").await["groups"]["rows"][0],
        json!({"group": "idle-07", "lag": 2, "restriction": null})
    );
    assert_eq!(
        column(rows(&console.get("/api/groups?sort=name&search=-5&limit=2").await), "/name"),
        ["idle-50", "idle-51"]
    );
    assert_eq!(console.get("/api/groups?system=true&search=tools").await["total"], 1);

    console.post("/api/groups", json!({"name": "idle-07", "retries": 3})).await;
    let new = json!({"name": "idle-07", "retries": 5, "onlyIfNew": true});
    assert_eq!(console.rejected("/api/groups", new.clone()).await, "exists");
    assert_eq!(console.get("/api/groups/idle-07").await["retries"], 3);
    console.post("/api/groups/idle-07/delete", json!({"confirm": "idle-07"})).await;
    assert_eq!(problem(console.request(Method::GET, "/api/groups/idle-07")).await, "not_found");
    console.post("/api/groups", new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dry_run_of_a_reset_changes_nothing_and_says_what_the_inbox_skips() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 2).await;
    let inbox = async |message: ReceivedMessage| match &message.body[..] {
        b"forgotten" => InboxStatus::NotThere { key: String::new() },
        _ => InboxStatus::Done { key: String::new(), at: UnixMillis(1), effect: None },
    };
    let handled = HandledBodies::default();
    let _consumer = console.consumer(GROUP).concurrent(handled.unless(|_| false)).inbox(inbox).start().await.unwrap();
    for key in ["one", "two", "forgotten"] {
        console.send(key).await;
    }
    let plan =
        console.until("/api/groups/packers/reset?topic=orders&to=start", |plan| plan["inbox"]["sampled"] == 3).await;
    assert_eq!((&plan["again"], &plan["inbox"]), (&json!(3), &json!({"state": "sampled", "sampled": 3, "skips": 2})));
    assert_eq!(console.get("/api/groups/packers").await["lag"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_half_messages_are_paged_with_their_total() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    let keys: Vec<String> = (0..7).map(|number| format!("order-{number}")).collect();
    for key in &keys {
        let half = Message::new(TOPIC, "{}").key(key.as_str()).check_after(Duration::from_secs(3600));
        console.producer.send_half(half).await.unwrap();
    }
    console.until("/api/transactions?limit=3", |page| page["halfMessages"]["total"] == 7 && page["pending"] == 7).await;
    assert_eq!(
        column(&console.all_rows("/api/transactions?limit=3", |page| &page["halfMessages"]).await, "/keys"),
        keys
    );
    assert!(rows(&console.get("/api/transactions?group=others").await["halfMessages"]).is_empty());
    assert_eq!(console.attention("pendingLong").await["group"], "shop");
    assert_eq!(problem(console.request(Method::GET, "/api/transactions/broker-a/99")).await, "not_found");
    assert_eq!(problem(console.request(Method::GET, "/api/transactions?broker=other")).await, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn timers_and_delay_levels_are_listed_in_the_order_in_which_they_are_due() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    let hours = |count: u64| Duration::from_secs(count * 3600);
    let message = |key: &'static str| Message::new(TOPIC, key).key(key);
    let later = [message("in-6h").delay(hours(6)), message("in-2h").delay_level(18), message("in-3h").delay(hours(3))];
    for message in later.into_iter().chain([message("in-1h").delay_level(17)]) {
        console.producer.send(message).await.unwrap();
    }
    let is_complete = |timers: &Value| rows(&timers["next"]).len() == 4 && timers["topics"]["rows"][0]["messages"] == 2;
    console.until("/api/timers", is_complete).await;
    let timers = console.get("/api/timers").await;
    let next = rows(&timers["next"]);
    assert_eq!(column(next, "/keys"), ["in-1h", "in-2h", "in-3h", "in-6h"]);
    assert_eq!(column(next, "/topic"), [TOPIC; 4]);
    let filled = |table: &str, name: &str| -> Vec<Value> {
        rows(&timers[table]).iter().filter(|row| row["messages"] == 1).map(|row| row[name].clone()).collect()
    };
    assert_eq!(filled("ranges", "withinSeconds"), [14_400, 28_800]);
    assert_eq!(filled("levels", "nextDueAt"), [next[0]["dueAt"].clone(), next[1]["dueAt"].clone()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_different_filters_are_listed_with_their_own() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    let mut members = Vec::new();
    for tags in ["paid", "paid || refunded"] {
        let builder = console.consumer(GROUP).subscribe(TOPIC, Filter::tags(tags));
        members.push((tags, builder.concurrent(HandledBodies::default().unless(|_| false)).start().await.unwrap()));
    }
    for (tags, member) in &members {
        let filters = json!([{"topic": TOPIC, "expression": tags}]);
        let is_member = |row: &Value| row["client"] == member.client().id() && row["differingFilters"] == filters;
        console.until("/api/groups/packers", |group| rows(&group["members"]).iter().any(is_member)).await;
    }
}
