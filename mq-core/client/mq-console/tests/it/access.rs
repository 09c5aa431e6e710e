//! Who may read and change, and what a request gets that cannot be read.

use mq_console::ConsoleOptions;
use mq_testkit::cluster::ClusterOptions;
use reqwest::Method;
use serde_json::json;

use crate::test_console::{TestConsole, problem};

#[tokio::test(flavor = "multi_thread")]
async fn no_path_changes_anything_for_another_site_another_host_or_a_read_only_console() {
    let (own, cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    let options = ConsoleOptions { name_servers: cluster.name_servers(), ..ConsoleOptions::default() };
    let exposed = TestConsole::connect(ConsoleOptions { is_exposed: true, ..options.clone() }).await;
    let read_only = TestConsole::connect(ConsoleOptions { is_read_only: true, ..options }).await;
    let document = serde_json::to_value(mq_console::openapi()).unwrap();
    let changing = document["paths"].as_object().unwrap().iter().filter(|(_, methods)| methods["post"].is_object());
    let changing = changing.filter(|(path, _)| !["/api/login", "/api/logout"].contains(&path.as_str()));
    let paths: Vec<String> = changing.map(|(path, _)| path.replace(['{', '}'], "")).collect();
    assert!(paths.contains(&"/api/topics/topic/delete".to_owned()), "{paths:?}");
    for path in &paths {
        let post = |console: &TestConsole| console.request(Method::POST, path).json(&json!({}));
        assert_eq!(problem(post(&own).header("origin", "https://elsewhere.example")).await, "foreign_site", "{path}");
        assert_eq!(problem(post(&own).header("host", "elsewhere.example")).await, "foreign_site", "{path}");
        assert_eq!(problem(post(&exposed).header("host", "192.0.2.1")).await, "read_only", "{path}");
        assert_eq!(problem(post(&read_only)).await, "read_only", "{path}");
        // A form of another site can send text without asking first.
        assert_eq!(
            problem(own.request(Method::POST, path).header("content-type", "text/plain").body("{}")).await,
            "invalid"
        );
    }
    assert_eq!(
        problem(own.request(Method::GET, "/api/topics").header("host", "elsewhere.example")).await,
        "foreign_site"
    );
    let session = exposed.request(Method::GET, "/api/session").header("host", "192.0.2.1").send().await.unwrap();
    assert_eq!(session.json::<serde_json::Value>().await.unwrap()["mayChange"], false);
    assert_eq!(read_only.get("/api/session").await["mayChange"], false);
    own.until("/api/session", |session| session["mayChange"] == true && session["checkback"] == true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_request_or_unknown_path_gets_a_problem() {
    let (console, _cluster) = TestConsole::start(ClusterOptions::default(), 1).await;
    for (path, name) in [
        ("/api/topics?kind=blue", "invalid"),
        ("/api/topics?limit=many", "invalid"),
        ("/api/groups?from=x", "invalid"),
        ("/api/messages", "invalid"),
        ("/api/messages?topic=orders&since=0&from=x", "invalid"),
        ("/api/messages/no-id", "invalid"),
        ("/api/topics/orders/delete", "invalid"),
        ("/api/topics/orders/search?from=x", "invalid"),
        ("/api/topics/orders/search?tail=true&since=0", "invalid"),
        ("/api/time-series?topic=orders&group=packers", "invalid"),
        ("/api/time-series?topic=unknown", "not_found"),
        ("/api/time-series?group=unknown", "not_found"),
        ("/api/time-series?broker=unknown", "not_found"),
        ("/api/nothing", "not_found"),
        ("/livez", "not_found"),
        ("/metrics", "not_found"),
        ("/topics/orders/more", "not_found"),
        ("/transactions/broker-a", "not_found"),
        ("/assets/nothing.js", "not_found"),
    ] {
        assert_eq!(problem(console.request(Method::GET, path)).await, name, "{path}");
    }
    assert_eq!(console.rejected("/api/groups", json!({"name": "g", "retrys": 1})).await, "invalid");
    for path in ["/", "/groups/", "/topics/%25DLQ%25a%2Fb", "/transactions/broker-a/7", "/messages?topic=orders"] {
        assert_eq!(console.request(Method::GET, path).send().await.unwrap().status(), 200, "{path}");
    }
    let page = console.request(Method::GET, "/topics").send().await.unwrap();
    assert!(page.headers()["content-security-policy"].to_str().unwrap().contains("frame-ancestors 'none'"));
    assert_eq!(page.text().await.unwrap().contains("pages are missing"), !mq_console::has_pages());
}
