//! Logins, sessions and the pages of users, against an `mq up` that enforces authentication and TLS.

use mq_console::ConsoleOptions;
use mq_net::TlsConnector;
use mq_testkit::cluster::{Cluster, ClusterOptions};
use mq_testkit::process::MqProcess;
use mq_testkit::security::{TestSecurity, UserTarget};
use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::browser::{Browser, Connection};
use crate::test_console::{column, problem, rows, text};

const ADMIN: &str = TestSecurity::ADMIN;
/// It has Pub and Sub on the topic `orders`, and nothing else.
const SHOP: &str = "shop";

struct SecuredCluster {
    options: ConsoleOptions,
    _mq: MqProcess,
    _directory: TempDir,
}

impl SecuredCluster {
    fn start(configuration: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let security = TestSecurity::new(directory.path()).unwrap();
        let mut mq = security.mq(directory.path(), configuration).unwrap();
        security.add_user(UserTarget::Store(&mq.store()), SHOP, &["Topic:orders"]).unwrap();
        mq.start().unwrap();
        let tls = Some(TlsConnector::from_ca_file(&security.ca).unwrap());
        let options = ConsoleOptions { name_servers: mq.name_server.to_string(), tls, ..ConsoleOptions::default() };
        Self { options, _mq: mq, _directory: directory }
    }

    async fn visit(&self, connection: Connection) -> Browser {
        Browser::open(self.options.clone(), connection).await
    }
}

async fn log_in(browser: &Browser, user: &str) -> Browser {
    browser.logged_in(user, &TestSecurity::secret(user)).await
}

fn orders() -> Value {
    json!({"name": "orders", "queues": 1})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_visitor_without_a_session_gets_nothing() {
    let cluster = SecuredCluster::start("");
    for connection in [Connection::Local, Connection::RemoteTls] {
        let browser = cluster.visit(connection).await;
        assert_eq!(browser.get("/api/session").await["login"], "required");
        for path in ["/api/overview", "/api/topics", "/api/users"] {
            assert_eq!(problem(browser.request(Method::GET, path)).await, "login_required", "{path}");
        }
        assert_eq!(browser.rejected("/api/topics", orders()).await, "login_required");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_changes_things_from_another_machine_until_it_logs_out() {
    let cluster = SecuredCluster::start("");
    let admin = log_in(&cluster.visit(Connection::RemoteTls).await, ADMIN).await;
    assert!(admin.set_cookie.ends_with("; Max-Age=43200; HttpOnly; SameSite=Strict; Secure"), "{}", admin.set_cookie);
    assert_eq!(admin.get("/api/session").await["user"], json!({"name": ADMIN, "isSuper": true}));
    admin.post("/api/topics", orders()).await;
    let from_another_site = admin.request(Method::POST, "/api/topics").header("origin", "https://elsewhere.example");
    assert_eq!(problem(from_another_site.json(&orders())).await, "foreign_site");
    admin.post("/api/logout", json!({})).await;
    assert_eq!(admin.rejected("/api/topics", orders()).await, "login_required");
}

#[tokio::test(flavor = "multi_thread")]
async fn time_series_needs_the_rights_of_its_visitor() {
    let cluster = SecuredCluster::start("");
    let browser = cluster.visit(Connection::Local).await;
    let admin = log_in(&browser, ADMIN).await;
    admin.post("/api/topics", orders()).await;
    let shop = log_in(&browser, SHOP).await;
    for path in ["/api/time-series", "/api/time-series?topic=orders"] {
        assert!(admin.get(path).await["samples"].is_array(), "{path}");
        assert_eq!(problem(shop.request(Method::GET, path)).await, "denied", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_logins_are_limited() {
    let cluster = SecuredCluster::start("");
    let browser = cluster.visit(Connection::RemoteTls).await;
    let guess = json!({"user": ADMIN, "secret": "a guess"});
    let mut failures = 0;
    loop {
        match browser.rejected("/api/login", guess.clone()).await.as_str() {
            "login_failed" => failures += 1,
            "too_many_attempts" => break,
            other => panic!("{other}"),
        }
        assert!(failures < 100);
    }
    assert!(failures >= 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_machine_cannot_log_in_without_tls() {
    let cluster = SecuredCluster::start("");
    let options = ConsoleOptions { is_exposed: true, ..cluster.options.clone() };
    let browser = Browser::open(options, Connection::RemotePlain).await;
    let login = json!({"user": ADMIN, "secret": TestSecurity::secret(ADMIN)});
    assert_eq!(browser.rejected("/api/login", login).await, "login_unavailable");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_is_a_login_where_authentication_is_disabled() {
    let cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    let options = ConsoleOptions { name_servers: cluster.name_servers(), ..ConsoleOptions::default() };
    let local = Browser::open(options.clone(), Connection::Local).await;
    let added = local.post("/api/users", json!({"name": ADMIN, "isSuper": true})).await;
    assert_eq!(local.get("/api/session").await["login"], "unavailable");
    let remote = Browser::open(options, Connection::RemoteTls).await;
    for secret in ["anything", text(&added["secret"])] {
        assert_eq!(remote.rejected("/api/login", json!({"user": ADMIN, "secret": secret})).await, "login_unavailable");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_is_optional_on_this_machine_while_authentication_is_permissive() {
    let cluster = SecuredCluster::start("authenticationMode=permissive\n");
    let browser = cluster.visit(Connection::Local).await;
    assert_eq!(browser.get("/api/session").await["login"], "optional");
    browser.post("/api/topics", orders()).await;
    assert_eq!(browser.rejected("/api/login", json!({"user": ADMIN, "secret": "a guess"})).await, "login_failed");
    log_in(&browser, ADMIN).await.get("/api/users").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_session_has_only_the_rights_of_its_user() {
    let cluster = SecuredCluster::start("");
    let browser = cluster.visit(Connection::Local).await;
    let admin = log_in(&browser, ADMIN).await;
    let shop = log_in(&browser, SHOP).await;
    admin.post("/api/topics", orders()).await;
    admin.get("/api/overview").await;
    assert_eq!(problem(shop.request(Method::GET, "/api/overview")).await, "denied");
    assert_eq!(shop.get("/api/session").await["user"]["isSuper"], false);
    assert_eq!(shop.rejected("/api/topics/orders/delete", json!({"confirm": "orders"})).await, "denied");
    assert_eq!(shop.rejected("/api/users", json!({"name": "root", "isSuper": true})).await, "denied");
}

/// Gives `orders` a message that the group `packers` has not read. Returns the browser of a new user with All on one
/// resource, and the message's offset id.
async fn owner_of(cluster: &SecuredCluster, resource: &str) -> (Browser, String) {
    let browser = cluster.visit(Connection::Local).await;
    let admin = log_in(&browser, ADMIN).await;
    admin.post("/api/topics", orders()).await;
    admin.post("/api/groups", json!({"name": "packers"})).await;
    admin.post("/api/groups/packers/reset", json!({"topic": "orders", "to": "start", "confirm": "packers"})).await;
    let sent = admin.post("/api/topics/orders/send", json!({"body": "paid"})).await;
    let added = admin.post("/api/users", json!({"name": "ann", "isSuper": false})).await;
    let entry = json!({"resource": resource, "actions": ["All"], "sourceIps": [], "allows": true, "isDefault": false});
    admin.post("/api/users/ann/entries", entry).await;
    (browser.logged_in("ann", text(&added["secret"])).await, text(&sent["offsetId"]).to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_opens_without_a_right_on_its_readers() {
    let cluster = SecuredCluster::start("");
    let (ann, _) = Box::pin(owner_of(&cluster, "Topic:orders")).await;
    let topic = ann.get("/api/topics/orders").await;
    assert_eq!(topic["groups"]["rows"], json!([{"group": "packers", "lag": null, "restriction": null}]));
}

#[tokio::test(flavor = "multi_thread")]
async fn message_opens_without_a_right_on_its_readers() {
    let cluster = SecuredCluster::start("");
    let (ann, offset_id) = Box::pin(owner_of(&cluster, "Topic:orders")).await;
    let details = ann.get(&format!("/api/messages/{offset_id}")).await;
    assert!(details["body"] == "paid" && details["trackDenial"].is_string(), "{details}");
}

#[tokio::test(flavor = "multi_thread")]
async fn group_opens_and_pauses_without_a_right_on_its_topic_or_the_cluster() {
    let cluster = SecuredCluster::start("");
    let (ann, _) = Box::pin(owner_of(&cluster, "Group:packers")).await;
    assert_eq!(ann.get("/api/groups/packers").await["lag"], 1);
    ann.post("/api/groups/packers/pause", json!({"paused": true})).await;
    assert_eq!(ann.get("/api/groups/packers/rate").await["paused"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_user_is_out_at_its_next_request() {
    let cluster = SecuredCluster::start("");
    let browser = cluster.visit(Connection::Local).await;
    let admin = log_in(&browser, ADMIN).await;
    let shop = log_in(&browser, SHOP).await;
    admin.post("/api/users/shop/status", json!({"isEnabled": false})).await;
    assert_eq!(problem(shop.request(Method::GET, "/api/topics")).await, "login_required");
    admin.post("/api/users/shop/status", json!({"isEnabled": true})).await;
    assert_eq!(shop.get("/api/session").await["user"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_does_not_lend_its_address_to_a_user_with_source_addresses() {
    let cluster = SecuredCluster::start("");
    let browser = cluster.visit(Connection::RemoteTls).await;
    let admin = log_in(&browser, ADMIN).await;
    let shop = log_in(&browser, SHOP).await;
    let entry = json!({"resource": "Cluster:*", "actions": ["Get"], "sourceIps": ["127.0.0.1"], "allows": true, "isDefault": false});
    admin.post("/api/users/shop/entries", entry).await;
    assert_eq!(problem(shop.request(Method::GET, "/api/overview")).await, "login_unavailable");
    log_in(&cluster.visit(Connection::Local).await, SHOP).await.get("/api/brokers").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_super_user_manages_a_user_from_its_creation_to_its_deletion() {
    let cluster = SecuredCluster::start("");
    let admin = log_in(&cluster.visit(Connection::Local).await, ADMIN).await;
    let ann = json!({"name": "ann", "isSuper": false});
    let added = admin.post("/api/users", ann.clone()).await;
    assert_eq!(admin.rejected("/api/users", ann).await, "exists");
    let users = admin.get("/api/users").await;
    assert_eq!(column(rows(&users), "/name"), [ADMIN, "ann", SHOP]);
    assert!(!users.to_string().contains(text(&added["secret"])));

    let entry =
        json!({"resource": "Topic:pay*", "actions": ["Pub"], "sourceIps": [], "allows": true, "isDefault": false});
    admin.post("/api/users/ann/entries", entry.clone()).await;
    admin.post("/api/users/ann/quotas", json!({"messagesPerSecond": 10})).await;
    let rotated = admin.post("/api/users/ann/rotate", json!({"gracePeriodSeconds": 3600, "confirm": "ann"})).await;
    assert_ne!(rotated["secret"], added["secret"]);
    let user = admin.get("/api/users/ann").await;
    assert_eq!(user["entries"], json!([entry]));
    assert_eq!(user["quotas"], json!({"messagesPerSecond": 10}));
    assert!(user["previousSecretExpiresAt"].is_i64(), "{user}");

    let explain = "/api/users/ann/explain?resource=Topic:payments&action=Pub&sourceIp=";
    assert_eq!(admin.get(explain).await["isAllowed"], true);
    assert_eq!(
        admin.rejected("/api/users/ann/entries/delete", json!({"resource": " ", "isDefault": false})).await,
        "invalid"
    );
    admin.post("/api/users/ann/entries/delete", json!({"resource": "Topic:pay*", "isDefault": false})).await;
    assert_eq!(admin.get(explain).await["isAllowed"], false);
    admin.post("/api/users/ann/delete", json!({"confirm": "ann"})).await;
    assert_eq!(problem(admin.request(Method::GET, "/api/users/ann")).await, "not_found");
}

#[tokio::test]
async fn console_rejects_a_connector_with_a_node_certificate() {
    let directory = TempDir::new().unwrap();
    let security = TestSecurity::new(directory.path()).unwrap();
    let node =
        TlsConnector::for_node(&security.ca, &security.certificate, &security.key, mq_net::DEFAULT_NODE_NAME).unwrap();
    let options = ConsoleOptions { name_servers: "127.0.0.1:1".into(), tls: Some(node), ..ConsoleOptions::default() };
    assert!(mq_console::router(options).unwrap_err().to_string().contains("no certificate"));
}
