//! Searches by tag, property and body, and the live tail.

use mq_admin::{MessageFilter, MessageSearch, SearchCursor};
use mq_client::{Message, UnixMillis};
use mq_testkit::cluster::ClusterOptions;
use serde_json::{Value, json};

use crate::test_console::{TOPIC, TestConsole, column, rows, text};

/// Sends the bodies `000` to `119` at once, so that many share a store time.
async fn send_numbers(console: &TestConsole) {
    let sends = (0..120_usize).map(|number| {
        let message = Message::new(TOPIC, format!("{number:03}")).tags(["a", "b", "c"][number % 3]);
        console.producer.send(if number < 10 { message.property("digit", number.to_string()) } else { message })
    });
    futures_util::future::try_join_all(sends).await.unwrap();
    console.until("/api/topics/orders/search?limit=200", |page| page["scanned"] == 120).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_a_search_have_each_match_once_in_the_order_of_store_times() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 3).await;
    send_numbers(&console).await;
    let cases: [(&str, Vec<u32>); 7] = [
        ("tags=a", (0..120).step_by(3).collect()),
        ("property=digit", (0..10).collect()),
        ("property=digit%3D7", vec![7]),
        ("body=10", [10].into_iter().chain(100..=110).collect()),
        ("tags=a%7C%7Cb&property=digit&body=00&since=1", vec![0, 1, 3, 4, 6, 7, 9]),
        ("tags=a&until=1", vec![]),
        ("tags=a&since=9999999999999", vec![]),
    ];
    for (query, expected) in cases {
        let found = console.all_rows(&format!("/api/topics/orders/search?limit=7&{query}"), |page| page).await;
        assert!(found.is_sorted_by_key(|message| message["storedAt"].as_i64()), "{query}");
        let mut numbers: Vec<u32> = column(&found, "/preview").iter().map(|body| body.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, expected, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn search_continues_where_the_scan_limit_has_ended_a_page() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 3).await;
    send_numbers(&console).await;
    let filter = MessageFilter { body: Some("119".into()), ..MessageFilter::default() };
    let search = MessageSearch { topic: TOPIC.into(), filter, until: None, max_matches: 10, max_scanned: 50 };
    let mut cursor = SearchCursor::since(UnixMillis(0));
    let mut matches = 0;
    for expected in [(50, false), (50, false), (20, true), (0, true)] {
        let page = console.admin.search(&search, cursor, |message| message.queue_offset).await.unwrap();
        assert_eq!((page.scanned, page.is_complete), expected);
        matches += page.rows.len();
        cursor = page.cursor;
    }
    assert_eq!(matches, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_shows_each_new_match_once() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 2).await;
    console.send("paid before").await;
    console.until("/api/topics/orders/search", |page| page["scanned"] == 1).await;
    let path = "/api/topics/orders/search?tail=true&body=paid";
    let after = |page: &Value| format!("{path}&from={}", text(&page["next"]));
    let first = console.get(path).await;
    assert_eq!(first["rows"], json!([]));
    for body in ["paid 1", "cancelled", "paid 2"] {
        console.send(body).await;
    }
    let second = console.until(&after(&first), |page| page["scanned"] == 3).await;
    assert_eq!(column(rows(&second), "/preview"), ["paid 1", "paid 2"]);
    assert_eq!(console.get(&after(&second)).await["scanned"], 0);
}
