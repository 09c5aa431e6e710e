//! Four incidents, each found at the overview and fixed through the console alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_client::{Message, Producer, TransactionCheck, Verdict, property};
use mq_store::backend::{Backend, CrashBackend};
use mq_test_support::eventually;
use mq_testkit::cluster::{ClusterOptions, create_topics};
use reqwest::Method;
use serde_json::{Value, json};

use crate::test_console::{GROUP, HandledBodies, TEST_TIMEOUT, TOPIC, TestConsole, column, rows, text};

/// Follows the overview to the message at which the group is stuck, and skips it.
async fn skip_the_blocking_message(console: &TestConsole, offset: u64, body: &str) {
    assert_eq!(console.attention("stuck").await["group"], GROUP);
    let is_blocked =
        |queue: &Value| queue["topic"] == TOPIC && queue["committed"] == offset && queue["member"].is_string();
    let group = console.until("/api/groups/packers", |group| rows(&group["queues"]).iter().any(is_blocked)).await;
    let queue = rows(&group["queues"]).iter().find(|queue| is_blocked(queue)).unwrap();
    assert_eq!(group["members"]["rows"][0]["client"], queue["member"]);
    assert_eq!(group["members"]["rows"][0]["lag"], queue["lag"]);
    assert!(queue["waitingSince"].is_i64(), "{queue}");
    let blocking =
        console.get(&format!("/api/messages?topic=orders&broker=broker-a&queue=0&offset={offset}&limit=1")).await;
    assert_eq!(column(rows(&blocking), "/preview"), [body]);
    let skip = |offset, confirm| json!({"topic": TOPIC, "broker": "broker-a", "queue": 0, "offset": offset, "confirm": confirm});
    assert_eq!(console.rejected("/api/groups/packers/skip", skip(offset, "packer")).await, "not_confirmed");
    assert_eq!(console.rejected("/api/groups/packers/skip", skip(offset + 1, GROUP)).await, "rejected");
    console.post("/api/groups/packers/skip", skip(offset, GROUP)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_consumer_that_no_longer_pulls_goes_on_once_its_message_is_skipped() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    for key in ["first", "unreadable", "third"] {
        console.send(key).await;
    }
    let handled = HandledBodies::default();
    let consumer = console.consumer(GROUP).options(|options| options.flow.messages = 1);
    let _consumer = consumer.orderly(handled.unless(|body| body == "unreadable")).start().await.unwrap();
    skip_the_blocking_message(&console, 1, "unreadable").await;
    handled.wait_for("third").await;
    console.no_attention("stuck").await;
    assert_eq!([handled.times("first"), handled.times("unreadable")], [1, 0]);
    console.until("/api/dead-letters/packers", |page| column(rows(page), "/message/preview") == ["unreadable"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn skip_is_rejected_when_server_side_reset_is_off() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    console.post("/api/groups/packers/reset", json!({"topic": TOPIC, "to": "start", "confirm": GROUP})).await;
    console.send("unreadable").await;
    console.until("/api/groups/packers", |group| group["lag"] == 1).await;
    let setting = json!({"key": "useServerSideResetOffset", "value": "false", "confirm": "broker-a"});
    console.post("/api/brokers/broker-a/settings", setting).await;
    let skip = json!({"topic": TOPIC, "broker": "broker-a", "queue": 0, "offset": 0, "confirm": GROUP});
    let response = console.request(Method::POST, "/api/groups/packers/skip").json(&skip).send().await.unwrap();
    let problem = response.text().await.unwrap();
    assert!(problem.contains("needs useServerSideResetOffset=true"), "{problem}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letter_stays_open_when_another_topics_has_the_same_id() {
    let (console, cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    let topics = ["%DLQ%packers", "refunds", "returns"];
    create_topics(&cluster.name_servers(), &topics, 1).await.unwrap();
    for topic in topics {
        console.until_routed(topic).await;
    }
    for original in ["orders", "refunds", "returns"] {
        let dead_letter =
            Message::new("%DLQ%packers", original).key(original).property(property::RETRY_TOPIC, original);
        console.producer.send(dead_letter.property(property::UNIQ_KEY, "FORWARDED")).await.unwrap();
    }
    console.until("/api/messages?topic=%25DLQ%25packers&key=returns", |page| !rows(page).is_empty()).await;
    console.post("/api/dead-letters/packers/resend", json!({"key": "refunds", "confirm": GROUP})).await;
    let has_states = |page: &Value| column(rows(page), "/state") == ["open", "resent", "open"];
    console.until("/api/dead-letters/packers?all=true", has_states).await;
    let outcome = console.post("/api/dead-letters/packers/resend", json!({"confirm": GROUP})).await;
    assert_eq!(outcome["changed"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn poisoned_messages_leave_the_overview_when_they_are_resent_or_dismissed() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::fast(), 1).await;
    let handled = HandledBodies::default();
    let is_fixed = Arc::new(AtomicBool::new(false));
    let fixed = is_fixed.clone();
    let handler = handled.unless(move |body| body == "hopeless" || !fixed.load(Ordering::SeqCst));
    let consumer = console.consumer(GROUP).concurrent(handler).options(|options| options.max_reconsume_times = Some(0));
    let _consumer = consumer.start().await.unwrap();
    let open =
        async |count: u64| console.until("/api/dead-letters", |groups| groups["rows"][0]["waiting"] == count).await;
    for (count, key) in (1..).zip(["one", "two", "three", "hopeless"]) {
        console.send(key).await;
        open(count).await;
    }
    let item = console.attention("deadLetters").await;
    assert_eq!((&item["group"], &item["count"]), (&json!(GROUP), &json!(4)));
    console.until_routed("%DLQ%packers").await;
    console.until_routed("%RETRY%packers").await;
    let dead_letters = console.all_rows("/api/dead-letters/packers?limit=3", |page| page).await;
    assert_eq!(column(&dead_letters, "/message/preview"), ["one", "two", "three", "hopeless"]);
    assert_eq!((text(&dead_letters[0]["error"]), text(&dead_letters[0]["originalTopic"])), ("cannot read one", TOPIC));

    is_fixed.store(true, Ordering::SeqCst);
    let resend = async |request: Value| console.post("/api/dead-letters/packers/resend", request).await;
    let states = async |expected: &[&str]| {
        console.until("/api/dead-letters/packers?all=true", |page| column(rows(page), "/state") == expected).await
    };
    assert_eq!(resend(json!({"ids": [dead_letters[1]["message"]["offsetId"]]})).await["changed"], 1);
    assert_eq!(resend(json!({"key": "unknown", "confirm": GROUP})).await["changed"], 0);
    states(&["open", "resent", "open", "open"]).await;
    open(3).await;
    resend(json!({"key": "one", "confirm": GROUP})).await;
    states(&["resent", "resent", "open", "open"]).await;
    open(2).await;

    assert_eq!(console.rejected("/api/dead-letters/packers/resend", json!({})).await, "not_confirmed");
    let outcome = console.post("/api/dead-letters/packers/resend", json!({"confirm": GROUP})).await;
    assert_eq!((&outcome["changed"], &outcome["next"]), (&json!(2), &Value::Null));
    // The message that fails again is a new dead letter.
    states(&["resent", "resent", "resent", "resent", "open"]).await;
    console.post("/api/dead-letters/packers/dismiss", json!({"confirm": GROUP})).await;
    console.no_attention("deadLetters").await;
    for body in ["one", "two", "three"] {
        handled.wait_for(body).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn parked_transactions_are_resolved_or_resumed_with_their_id_and_audited() {
    let configuration = "transactionTimeOut=100\ntransactionCheckInterval=200\ntransactionCheckMax=2".to_owned();
    let (console, cluster) = TestConsole::start(ClusterOptions { configuration, ..ClusterOptions::default() }, 1).await;
    let knows = Arc::new(AtomicBool::new(false));
    let known = knows.clone();
    let checker = move |_: TransactionCheck| {
        std::future::ready(if known.load(Ordering::SeqCst) { Verdict::Commit } else { Verdict::Unknown })
    };
    let producer =
        Producer::builder(cluster.name_servers()).group("payments").send_timeout(TEST_TIMEOUT).checker(checker);
    let producer = producer.build().await.unwrap();
    for key in ["by-hand", "asked-again"] {
        producer.send_half(Message::new(TOPIC, key).key(key)).await.unwrap();
    }
    let parked = console.until("/api/transactions?state=parked", |page| rows(&page["halfMessages"]).len() == 2).await;
    assert_eq!(console.attention("parked").await["count"], 2);
    let half = |key: &str| rows(&parked["halfMessages"]).iter().find(|half| half["keys"] == key).unwrap();
    let path = |key: &str, verb: &str| format!("/api/transactions/broker-a/{}{verb}", text(&half(key)["number"]));
    assert_eq!(half("by-hand")["maxChecks"], 2);
    let producers =
        console.until("/api/producers?search=payments", |page| column(rows(page), "/group") == ["payments"]).await;
    assert_eq!((text(&rows(&producers)[0]["language"]), text(&rows(&producers)[0]["version"])), ("RUST", "5.3.3"));
    assert!(text(&producers["command"]).starts_with("mq admin producer clients payments "), "{producers}");
    let history = console.get(&path("by-hand", "")).await;
    assert!(column(rows(&history["history"]), "/what").iter().any(|what| what.starts_with("parked")), "{history:#}");

    let resolve = |confirm: &Value| json!({"verdict": "commit", "confirm": confirm, "by": "alice"});
    let other_id = &half("asked-again")["transactionId"];
    assert_eq!(console.rejected(&path("by-hand", "/resolve"), resolve(other_id)).await, "not_confirmed");
    console.post(&path("by-hand", "/resolve"), resolve(&half("by-hand")["transactionId"])).await;
    let left = console.get("/api/transactions?state=parked").await;
    assert_eq!(column(rows(&left["halfMessages"]), "/keys"), ["asked-again"]);
    knows.store(true, Ordering::SeqCst);
    // A producer that stalls before its response must not be parked once more.
    let more_checks = json!({"key": "transactionCheckMax", "value": "10000", "confirm": "broker-a"});
    console.post("/api/brokers/broker-a/settings", more_checks).await;
    console.post(&path("asked-again", "/resume"), json!({"confirm": other_id})).await;
    console
        .until("/api/messages?topic=orders", |page| column(rows(page), "/preview") == ["asked-again", "by-hand"])
        .await;
    console.no_attention("parked").await;

    let audit = console.get("/api/audit").await;
    let outcomes: Vec<&Value> = rows(&audit).iter().filter(|line| line["outcome"].is_string()).step_by(2).collect();
    let first_words = |line: &Value| {
        [text(&line["action"]), text(&line["by"]), text(&line["outcome"])]
            .map(|it| it.split(' ').next().unwrap().to_owned())
    };
    let expected =
        [["resume", "console", "transaction"], ["resolve", "alice", "transaction"], ["resolve", "alice", "rejected:"]];
    assert_eq!(outcomes.into_iter().map(first_words).collect::<Vec<_>>(), expected, "{audit:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parked_transactions_of_one_producer_group_are_resumed_at_once() {
    let configuration = "transactionTimeOut=100\ntransactionCheckInterval=100\ntransactionCheckMax=1".to_owned();
    let (console, cluster) = TestConsole::start(ClusterOptions { configuration, ..ClusterOptions::default() }, 1).await;
    let mut producers = Vec::new();
    for (group, half_messages) in [("payments", 2), ("refunds", 1)] {
        let producer = Producer::builder(cluster.name_servers()).group(group).send_timeout(TEST_TIMEOUT);
        let producer =
            producer.checker(|_: TransactionCheck| std::future::ready(Verdict::Unknown)).build().await.unwrap();
        for _ in 0..half_messages {
            producer.send_half(Message::new(TOPIC, group)).await.unwrap();
        }
        producers.push(producer);
    }
    let groups = async |state: &str, expected: &[&str]| {
        let path = format!("/api/transactions?state={state}");
        console.until(&path, |page| column(rows(&page["halfMessages"]), "/group") == expected).await;
    };
    console.until("/api/transactions?state=parked", |page| rows(&page["halfMessages"]).len() == 3).await;
    let more_checks = json!({"key": "transactionCheckMax", "value": "10000", "confirm": "broker-a"});
    console.post("/api/brokers/broker-a/settings", more_checks).await;

    let all = |confirm| json!({"broker": "broker-a", "group": "payments", "confirm": confirm, "by": "alice"});
    assert_eq!(console.rejected("/api/transactions/resume", all("refunds")).await, "not_confirmed");
    let resumed = console.post("/api/transactions/resume", all("payments")).await;
    assert_eq!(resumed["done"], "2 half messages are checked again");
    groups("parked", &["refunds"]).await;
    groups("pending", &["payments", "payments"]).await;
    assert!(text(&console.get("/api/audit").await["rows"][0]["by"]).starts_with("alice"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_takes_messages_again_once_old_files_are_removed() {
    const FILE_BYTES: u64 = 256 << 10;
    let disk = Arc::new(CrashBackend::new());
    let configuration = format!(
        "mappedFileSizeCommitLog={FILE_BYTES}\nminFreeDiskBytes={FILE_BYTES}\n\
         cleanResourceInterval=3600000\nmessageIndexEnable=false"
    );
    let options = ClusterOptions { configuration, backend: Some(disk.clone()), ..ClusterOptions::default() };
    let (console, _cluster) = TestConsole::start(options, 1).await;
    let send = async || {
        let body: Vec<u8> = (0..3000_u32).map(|number| number as u8).collect();
        console.producer.send(Message::new(TOPIC, body)).await
    };
    send().await.unwrap();
    console.no_attention("diskFull").await;
    disk.set_capacity(disk.usage().unwrap().used_bytes + 6 * FILE_BYTES);
    let mut sent = 0;
    while send().await.is_ok() {
        sent += 1;
        assert!(sent < 1000, "six files hold no 3 MB");
    }
    assert_eq!(console.attention("diskFull").await["broker"], "broker-a");
    let before = console.until("/api/brokers/broker-a", |broker| broker["files"].as_u64() > Some(3)).await;
    assert_eq!(
        (&before["retentionHours"], &before["replicas"]["rows"][0]["store"]["isFull"]),
        (&json!(72), &json!(true))
    );

    let setting = |value, confirm| json!({"key": "fileReservedTime", "value": value, "confirm": confirm});
    assert_eq!(console.rejected("/api/brokers/broker-a/settings", setting("0", "")).await, "not_confirmed");
    assert_eq!(console.rejected("/api/brokers/broker-a/settings", setting("soon", "broker-a")).await, "rejected");
    console.post("/api/brokers/broker-a/settings", setting("0", "broker-a")).await;
    let cleaned = console.post("/api/brokers/broker-a/clean", json!({"what": "log", "confirm": "broker-a"})).await;
    let removed = &cleaned["removedFiles"];
    assert!(removed.as_u64() > Some(2) && text(&cleaned["done"]).contains(&format!(" {removed} files")), "{cleaned}");
    console.no_attention("diskFull").await;
    eventually("a send succeeds", async || send().await.is_ok()).await;
    assert_eq!(console.attention("noRetention").await["broker"], "broker-a");
    console.post("/api/brokers/broker-a/settings", setting("72", "broker-a")).await;
    console.no_attention("noRetention").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_whose_old_files_are_needed_says_so_and_takes_messages_again_with_a_smaller_reserve() {
    const FILE_BYTES: u64 = 256 << 10;
    const RESERVE_BYTES: u64 = 8 * FILE_BYTES;
    let disk = Arc::new(CrashBackend::new());
    let configuration = format!(
        "mappedFileSizeCommitLog={FILE_BYTES}\nminFreeDiskBytes={RESERVE_BYTES}\nfileReservedTime=0\nmessageIndexEnable=false"
    );
    let options = ClusterOptions { configuration, backend: Some(disk.clone()), ..ClusterOptions::default() };
    let (console, _cluster) = TestConsole::start(options, 1).await;
    let send = async || {
        let body: Vec<u8> = (0..3000_u32).map(|number| number as u8).collect();
        // The delayed messages fill their files, so copying them would free nothing.
        let two_hours = 18;
        console.producer.send(Message::new(TOPIC, body).delay_level(two_hours)).await
    };
    send().await.unwrap();
    console.until("/api/timers", |timers| timers["next"]["rows"][0].is_object()).await;
    disk.set_capacity(disk.usage().unwrap().used_bytes + RESERVE_BYTES + 4 * FILE_BYTES);
    let mut sent = 0;
    while send().await.is_ok() {
        sent += 1;
        assert!(sent < 1000, "five files hold no 3 MB");
    }
    console.attention("diskFull").await;
    let cleaned = console.post("/api/brokers/broker-a/clean", json!({"what": "log", "confirm": "broker-a"})).await;
    assert_eq!(cleaned["removedFiles"], 0);
    assert!(text(&cleaned["done"]).contains("the oldest one stays, because"), "{cleaned}");

    let smaller = json!({"key": "minFreeDiskBytes", "value": "0", "confirm": "broker-a"});
    console.post("/api/brokers/broker-a/settings", smaller).await;
    console.no_attention("diskFull").await;
    eventually("a send succeeds", async || send().await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_without_consumers_is_reported_only_once_its_lag_is_old() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    console.post("/api/groups", json!({"name": GROUP})).await;
    console.post("/api/groups/packers/reset", json!({"topic": TOPIC, "to": "start", "confirm": GROUP})).await;
    console.send("waits").await;
    assert_eq!(console.attention("noConsumer").await["count"], 1);
    let overview = console.until("/api/overview?threshold=86400", |all| all["lag"] == 1).await;
    assert!(!column(overview["attention"].as_array().unwrap(), "/kind").contains(&"noConsumer"), "{overview:#}");
    let plan = console.get("/api/groups/packers/reset?topic=orders&to=end").await;
    assert_eq!((&plan["skipped"], &plan["inbox"]["state"]), (&json!(1), &json!("notNeeded")));
    console.post("/api/groups/packers/reset", json!({"topic": TOPIC, "to": "end", "confirm": GROUP})).await;
    console.no_attention("noConsumer").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overview_says_that_the_broker_is_gone() {
    let (console, mut cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    let totals = "inPerSecond outPerSecond lag deadLetters pendingHalfMessages parkedHalfMessages timers topics groups"
        .split(' ');
    console.no_attention("brokerDown").await;
    console.until("/api/overview", |overview| totals.clone().all(|total| overview[total].is_number())).await;
    cluster.stop_broker().await.unwrap();
    assert_eq!(console.attention("brokerDown").await["severity"], "critical");
    let overview = console.get("/api/overview").await;
    assert!(totals.clone().all(|total| overview[total].is_null()), "an unknown total is not 0: {overview:#}");
}
