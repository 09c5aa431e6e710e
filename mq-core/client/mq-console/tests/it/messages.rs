//! Messages: sent, found, followed to each group, traced and explained.

use mq_client::{Filter, Message, TRACE_TOPIC};
use mq_testkit::cluster::ClusterOptions;
use reqwest::Method;
use serde_json::{Value, json};

use crate::test_console::{GROUP, HandledBodies, TOPIC, TestConsole, column, problem, rows, text};

#[tokio::test(flavor = "multi_thread")]
async fn pages_by_time_have_every_message_once_although_many_share_a_millisecond() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 3).await;
    let sends = (0..100).map(|number| console.producer.send(Message::new(TOPIC, format!("{number:03}"))));
    futures_util::future::try_join_all(sends).await.unwrap();
    let paged = console.all_rows("/api/messages?topic=orders&since=0&limit=7", |page| page).await;
    let mut bodies = column(&paged, "/preview");
    bodies.sort_unstable();
    assert_eq!(bodies, (0..100).map(|number| format!("{number:03}")).collect::<Vec<_>>());
    assert!(paged.is_sorted_by_key(|message| message["storedAt"].as_i64()));
    let newest = console.get("/api/messages?topic=orders&limit=5").await;
    assert_eq!(rows(&newest), paged.iter().rev().take(5).cloned().collect::<Vec<_>>());
    let at = &paged[50]["storedAt"];
    let within = console.get(&format!("/api/messages?topic=orders&since={at}&until={at}&limit=200")).await;
    assert_eq!(rows(&within), paged.iter().filter(|message| message["storedAt"] == *at).cloned().collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sent_message_is_found_tracked_traced_explained_and_resent() {
    let options = ClusterOptions { configuration: "traceTopicEnable=true".into(), ..ClusterOptions::default() };
    let (console, _cluster) = TestConsole::start(options, 1).await;
    let handled = HandledBodies::default();
    let consumer = console.consumer(GROUP).concurrent(handled.unless(|_| false));
    let _consumer = consumer.options(|options| options.trace = Some(TRACE_TOPIC.into())).start().await.unwrap();
    let filtered = console
        .consumer("picky")
        .subscribe(TOPIC, Filter::tags("refund"))
        .concurrent(HandledBodies::default().unless(|_| false));
    let _filtered = filtered.start().await.unwrap();
    console.post("/api/groups", json!({"name": "absent"})).await;
    console.post("/api/groups/absent/reset", json!({"topic": TOPIC, "to": "start", "confirm": "absent"})).await;

    let new =
        json!({"body": "已付款", "tags": "paid", "keys": ["order-7"], "properties": {"shop": "a"}, "trace": true});
    let sent = console.post("/api/topics/orders/send", new).await;
    let (id, offset_id) = (text(&sent["id"]), text(&sent["offsetId"]));
    for query in [
        format!("topic=orders&id={id}"),
        format!("id={id}"),
        format!("id={offset_id}"),
        format!("topic=orders&id={offset_id}"),
        "topic=orders&key=order-7".into(),
    ] {
        console.until(&format!("/api/messages?{query}"), |page| column(rows(page), "/offsetId") == [offset_id]).await;
    }
    let is_tracked = |page: &Value| column(rows(&page["track"]), "/state") == ["noConsumer", "consumed", "filtered"];
    let details = console.until(&format!("/api/messages/{offset_id}"), is_tracked).await;
    assert_eq!(column(rows(&details["track"]), "/group"), ["absent", GROUP, "picky"]);
    assert_eq!(
        [&details["body"], &details["properties"]["shop"], &details["message"]["tags"]],
        ["已付款", "a", "paid"]
    );

    let has_all =
        |trace: &Value| ["sent", "begun", "handled"].iter().all(|event| column(rows(trace), "/event").contains(event));
    console.until(&format!("/api/traces?id={id}"), has_all).await;
    console.until("/api/traces?key=order-7", has_all).await;
    let explained = console.get("/api/explain?key=order-7").await;
    assert_eq!(explained["explanation"]["missing"][0]["remedy"], json!({"action": "startConsumer", "group": "absent"}));

    let resend = format!("/api/messages/{offset_id}/resend");
    assert_eq!(console.rejected(&resend, json!({"group": "absent", "confirm": "absent"})).await, "rejected");
    let before = handled.times("已付款");
    console.post(&resend, json!({"group": GROUP, "confirm": GROUP, "by": "alice"})).await;
    assert_eq!(handled.times("已付款"), before + 1);
    assert_eq!(console.get("/api/audit").await["rows"][0]["action"], "repeat");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_or_binary_body_is_shown_in_part_and_a_foreign_id_is_not_followed() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    let details = async |body: Vec<u8>| {
        let receipt = console.producer.send(Message::new(TOPIC, body)).await.unwrap();
        console.get(&format!("/api/messages/{}", receipt.offset_message_id)).await
    };
    let large = details("款".repeat(30_000).into()).await;
    assert_eq!((text(&large["body"]).len(), &large["isCut"]), (65_535, &json!(true)));
    assert_eq!(text(&large["message"]["preview"]).chars().count(), 200);
    let binary = details(vec![0xff, 0, 7]).await;
    assert_eq!((&binary["body"], &binary["message"]["isText"]), (&json!("ff0007"), &json!(false)));

    // The id names the offset of the first message, and the address of this listener.
    let foreign_listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    foreign_listener.set_nonblocking(true).unwrap();
    let foreign = format!("/api/messages/7F000001{:08X}{:016X}", foreign_listener.local_addr().unwrap().port(), 0);
    assert_eq!(problem(console.request(Method::GET, &foreign)).await, "not_found");
    assert!(foreign_listener.accept().is_err(), "the console has connected to the address in an id");
}
