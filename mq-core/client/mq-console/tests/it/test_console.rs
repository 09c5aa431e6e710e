//! A console on a free port, and a caller of its API.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mq_admin::Admin;
use mq_client::{
    ClientOptions, ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer, PushConsumerBuilder,
    ReceivedMessage, SendReceipt,
};
use mq_console::ConsoleOptions;
use mq_test_support::eventually;
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use reqwest::{Method, RequestBuilder};
use serde_json::Value;

/// Bounds a failing test; nothing waits for it to pass.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const TOPIC: &str = "orders";
pub(crate) const GROUP: &str = "packers";

pub(crate) struct TestConsole {
    pub(crate) admin: Admin,
    pub(crate) producer: Producer,
    namesrv: String,
    address: SocketAddr,
    http: reqwest::Client,
}

impl TestConsole {
    /// Starts a broker that has [`TOPIC`] with this many queues, and its console.
    pub(crate) async fn start(options: ClusterOptions, queues: u32) -> (Self, Cluster) {
        let cluster = Cluster::start(options).await.unwrap();
        create_topics(&cluster.name_servers(), &[TOPIC], queues).await.unwrap();
        let console =
            Self::connect(ConsoleOptions { name_servers: cluster.name_servers(), ..ConsoleOptions::default() }).await;
        console.until_routed(TOPIC).await;
        (console, cluster)
    }

    pub(crate) async fn connect(options: ConsoleOptions) -> Self {
        let namesrv = options.name_servers.clone();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let service = mq_console::router(options).unwrap().into_make_service_with_connect_info::<SocketAddr>();
        tokio::spawn(axum::serve(listener, service).into_future());
        let admin =
            Admin::new(ClientOptions { request_timeout: TEST_TIMEOUT, ..ClientOptions::new(&namesrv) }).unwrap();
        let producer = Producer::builder("").client(admin.client().clone()).group("shop").send_timeout(TEST_TIMEOUT);
        let http = http_client();
        Self { producer: producer.build().await.unwrap(), admin, namesrv, address, http }
    }

    /// Waits until the name server knows a topic.
    pub(crate) async fn until_routed(&self, topic: &str) {
        eventually(format!("{topic} has a route"), async || self.admin.route(topic).await.is_ok()).await;
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("http://{}{path}", self.address))
    }

    /// Waits until a page is served and shows what is expected, and returns it.
    pub(crate) async fn until(&self, path: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        eventually(path, async || {
            let (status, page) = fetch_json(self.request(Method::GET, path)).await;
            if status == 200 && is_expected(&page) { Ok(page) } else { Err(format!("{status} {page:#}")) }
        })
        .await
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        self.until(path, |_| true).await
    }

    /// Returns the rows of all pages of a list. `path` has a query already.
    pub(crate) async fn all_rows(&self, path: &str, page_in: impl Fn(&Value) -> &Value) -> Vec<Value> {
        let mut all = Vec::new();
        let mut from = String::new();
        loop {
            let response = self.get(&format!("{path}&from={from}")).await;
            all.extend(rows(page_in(&response)).iter().cloned());
            let Some(next) = page_in(&response)["next"].as_str() else { return all };
            assert_ne!(next, from, "{path} does not move on");
            from = next.to_owned();
        }
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Value {
        let (status, done) = fetch_json(self.request(Method::POST, path).json(&body)).await;
        assert_eq!(status, 200, "{path} {body}: {done}");
        done
    }

    /// Returns the name of the problem with which a change is rejected.
    pub(crate) async fn rejected(&self, path: &str, body: Value) -> String {
        problem(self.request(Method::POST, path).json(&body)).await
    }

    /// Waits until the overview has an item of this kind, and returns it.
    pub(crate) async fn attention(&self, kind: &str) -> Value {
        let overview = self.until("/api/overview?threshold=0", |overview| item(overview, kind).is_some()).await;
        item(&overview, kind).unwrap().clone()
    }

    /// Waits until the overview has all its facts, and no item of this kind.
    pub(crate) async fn no_attention(&self, kind: &str) {
        let is_calm =
            |overview: &Value| [kind, "brokerDown", "brokerWarning"].iter().all(|kind| item(overview, kind).is_none());
        self.until("/api/overview?threshold=0", is_calm).await;
    }

    /// Sends a message whose key and body are this text.
    pub(crate) async fn send(&self, key: &str) -> SendReceipt {
        self.producer.send(Message::new(TOPIC, key.to_owned()).key(key)).await.unwrap()
    }

    /// Prepares a consumer that reads [`TOPIC`] from its start, and commits and rebalances often.
    pub(crate) fn consumer(&self, group: &str) -> PushConsumerBuilder {
        let builder = PushConsumer::builder(&self.namesrv).group(group).subscribe(TOPIC, Filter::all());
        builder
            .client_options(|options| options.request_timeout = TEST_TIMEOUT)
            .consume_from(ConsumeFrom::First)
            .options(|options| {
                options.commit_interval = Duration::from_millis(100);
                options.rebalance_interval = Duration::from_millis(500);
                options.orderly_pause = Duration::from_millis(50);
            })
    }
}

/// The bodies that a handler has acknowledged.
#[derive(Clone, Default)]
pub(crate) struct HandledBodies(Arc<Mutex<Vec<String>>>);

impl HandledBodies {
    /// Returns a handler that fails at the bodies that `fails` picks.
    pub(crate) fn unless(
        &self,
        fails: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> impl Fn(Vec<ReceivedMessage>) -> std::future::Ready<ConsumeAction> + Send + Sync + 'static {
        let handled = self.clone();
        move |batch| {
            let body = String::from_utf8_lossy(&batch[0].body).into_owned();
            if fails(&body) {
                return std::future::ready(ConsumeAction::Failed(format!("cannot read {body}")));
            }
            handled.0.lock().unwrap().push(body);
            std::future::ready(ConsumeAction::Ack)
        }
    }

    pub(crate) fn times(&self, body: &str) -> usize {
        self.0.lock().unwrap().iter().filter(|handled| *handled == body).count()
    }

    pub(crate) async fn wait_for(&self, body: &str) {
        eventually(format!("{body} is handled"), async || self.times(body) > 0).await;
    }
}

async fn fetch_json(request: RequestBuilder) -> (u16, Value) {
    let response = request.send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Returns the name of the problem with which a request is rejected.
pub(crate) async fn problem(request: RequestBuilder) -> String {
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    let media_type = response.headers()["content-type"].clone();
    let problem: Value = response.json().await.unwrap();
    assert!(media_type == "application/problem+json" && problem["status"] == status, "{status} {problem}");
    text(&problem["type"]).strip_prefix("urn:checkback:problem:").unwrap().to_owned()
}

fn item<'o>(overview: &'o Value, kind: &str) -> Option<&'o Value> {
    overview["attention"].as_array().unwrap().iter().find(|item| item["kind"] == kind)
}

pub(crate) fn rows(table: &Value) -> &[Value] {
    table["rows"].as_array().unwrap_or_else(|| panic!("no table: {table}"))
}

pub(crate) fn column<'r>(rows: &'r [Value], pointer: &str) -> Vec<&'r str> {
    rows.iter().map(|row| row.pointer(pointer).and_then(Value::as_str).unwrap_or_default()).collect()
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

pub(crate) fn http_client() -> reqwest::Client {
    mq_net::install_crypto_provider();
    reqwest::Client::builder().tls_certs_only([]).no_proxy().build().unwrap()
}
