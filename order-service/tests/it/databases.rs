//! The order service on databases as production has them: behind TLS, as a user without CREATE, read-only, and failing over.
//! Each test has a server of its own.

use std::process::Stdio;

use mq_client::{Message, Producer};
use mq_test_support::{Proxy, Upstream, equal, eventually};
use mq_testkit::cluster::{Cluster, ClusterOptions, FAST};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use order_service::schemas;
use reqwest::{Client, RequestBuilder};
use sea_orm::{ConnectionTrait, DatabaseConnection, Statement};
use serde_json::{Value, json};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http::http_client;
use shop_platform::service::{Service, ServiceContext};
use shop_platform::signature::Secret;
use shop_platform::{database, events};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::block_in_place;
use uuid::Uuid;

use crate::support::{DatabaseEngine, EmptyDatabase, add_products, context, free_address, on_servers};

const KEY: &str = "a key of more than sixteen bytes";
const RIGHTS: &str = "SELECT, INSERT, UPDATE, DELETE";

/// A server with the empty database `shop`, and the user `shop`, who may not create tables.
struct ShopDatabase {
    kind: DatabaseKind,
    owner: DatabaseConnection,
    server: DatabaseServer,
}

impl ShopDatabase {
    async fn start(kind: DatabaseKind) -> ShopDatabase {
        let server = block_in_place(|| DatabaseServer::start_with_tcp(kind, &[])).unwrap();
        let first = database::connect(&server.url(None)).await.unwrap();
        first.execute_unprepared("CREATE DATABASE shop").await.unwrap();
        let owner = database::connect(&server.url(Some("shop"))).await.unwrap();
        let database = ShopDatabase { kind, owner, server };
        let postgres = format!(
            "CREATE USER shop PASSWORD 'secret'; REVOKE CREATE ON SCHEMA public FROM PUBLIC; \
             ALTER DEFAULT PRIVILEGES GRANT {RIGHTS} ON TABLES TO shop"
        );
        let mysql = format!("CREATE USER shop IDENTIFIED BY 'secret'; GRANT {RIGHTS} ON shop.* TO shop");
        database.run(database.choose(&postgres, &mysql)).await;
        database
    }

    fn choose<T>(&self, postgres: T, mysql: T) -> T {
        if self.kind == DatabaseKind::Postgres { postgres } else { mysql }
    }

    /// The URL of the user `shop`.
    fn url(&self) -> String {
        self.server.tcp_url("shop:secret", "shop")
    }

    async fn run(&self, statements: &str) {
        for statement in statements.split("; ") {
            self.owner.execute_unprepared(statement).await.unwrap();
        }
    }

    async fn migrate(&self) {
        let status = program(&self.server.url(Some("shop"))).args(["migrate", "orders"]).status().await.unwrap();
        assert!(status.success());
        add_products(&self.owner).await;
    }

    async fn set_read_only(&self, value: &str) {
        let postgres = format!("ALTER SYSTEM SET default_transaction_read_only = {value}; SELECT pg_reload_conf()");
        let mysql = format!("SET GLOBAL read_only = {value}");
        self.run(self.choose(&postgres, &mysql)).await;
    }

    /// Kills the shop's sessions, which would otherwise stay logged in, and on MySQL keep their old privileges.
    async fn end_sessions(&self) {
        let list = self.choose(
            "SELECT 'SELECT pg_terminate_backend(' || pid || ')' FROM pg_stat_activity WHERE usename = 'shop'",
            "SELECT CONCAT('KILL ', id) FROM information_schema.processlist WHERE user = 'shop'",
        );
        let list = Statement::from_string(self.owner.get_database_backend(), list);
        for row in self.owner.query_all_raw(list).await.unwrap() {
            // The session may have ended meanwhile.
            let _ = self.owner.execute_unprepared(&row.try_get_by_index::<String>(0).unwrap()).await;
        }
    }

    async fn set_password(&self, password: &str) {
        self.run(&format!("ALTER USER shop {} '{password}'", self.choose("PASSWORD", "IDENTIFIED BY"))).await;
    }
}

pub(crate) fn program(database_url: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_order-service"));
    command
        .envs([("DATABASE_URL", database_url), ("SESSION_KEY", KEY), ("GATEWAY_API_KEY", KEY)])
        .env("GATEWAY_WEBHOOK_SECRET", KEY);
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// The process `order-service serve` with a broker.
struct ServiceProcess {
    url: String,
    http: Client,
    _process: Child,
    cluster: Cluster,
}

impl ServiceProcess {
    async fn start(database_url: &str) -> ServiceProcess {
        let configuration = FAST.replace("=200", "=1000");
        let cluster = Cluster::start(ClusterOptions { configuration, ..ClusterOptions::default() }).await.unwrap();
        let listen = free_address().to_string();
        let process = program(database_url)
            .args(["serve", "--listen", &listen, "--namesrv-addr", &cluster.name_servers()])
            .args(["--gateway-url", "http://127.0.0.1:1", "--check-interval-ms", "1000"])
            .args(["--transaction-deadline-ms", "10000"])
            .spawn()
            .unwrap();
        let url = format!("http://{listen}");
        let service = ServiceProcess { url, http: http_client(), _process: process, cluster };
        service.until_working().await;
        service
    }

    /// Returns the body of a success, or the name of the problem.
    async fn send(&self, request: RequestBuilder) -> Result<Value, String> {
        let session = AccessControl::new(Clock::system(), Secret::new(KEY), None).session("ann");
        let response = request.bearer_auth(session.token).send().await.map_err(|error| error.to_string())?;
        let is_success = response.status().is_success();
        let body: Value = response.json().await.unwrap_or_default();
        let name = body["type"].as_str().unwrap_or_default().replace("urn:checkback:problem:", "");
        if is_success { Ok(body) } else { Err(name) }
    }

    async fn ready(&self) -> Result<Value, String> {
        self.send(self.http.get(format!("{}/readyz", self.url))).await
    }

    async fn place(&self) -> Result<Value, String> {
        let request = self.http.post(format!("{}/orders", self.url));
        let request = request.header("idempotency-key", Uuid::now_v7().to_string());
        self.send(request.json(&json!({ "items": [{ "product": "book" }] }))).await
    }

    async fn cancel(&self, order: &Value) -> Result<Value, String> {
        self.send(self.http.post(format!("{}/orders/{}/cancel", self.url, order["id"].as_str().unwrap()))).await
    }

    async fn until_working(&self) {
        eventually("the service is ready", async || self.ready().await).await;
        eventually("an order is placed and cancelled", async || self.cancel(&self.place().await?).await).await;
    }

    async fn until_failing_with(&self, name: &str) {
        let expected = Some(name.to_owned());
        eventually("the service is not ready", async || equal(self.ready().await.err(), expected.clone())).await;
        eventually("an order fails", async || equal(self.place().await.err(), expected.clone())).await;
    }
}

on_servers!(url_chooses_how_tls_is_used: mariadb, mysql, postgres);

async fn url_chooses_how_tls_is_used(kind: DatabaseKind) {
    let database = ShopDatabase::start(kind).await;
    let url = database.url();
    let [plain, encrypted, verified, root] = database.choose(
        ["sslmode=disable", "sslmode=require", "sslmode=verify-full", "sslrootcert"],
        ["ssl-mode=disabled", "ssl-mode=required", "ssl-mode=verify_identity", "ssl-ca"],
    );
    let trusted = format!("{verified}&{root}={}", database.server.tcp().tls.authority.display());
    // Plain TCP comes first, because MySQL asks for the password only at a user's first login.
    for query in [plain, encrypted, trusted.as_str()] {
        database::connect(&format!("{url}?{query}")).await.unwrap_or_else(|error| panic!("{query}: {error}"));
    }
    let untrusted = database::connect(&format!("{url}?{verified}")).await.unwrap_err();
    assert!(untrusted.to_string().contains("certificate"), "{untrusted}");
}

on_servers!(user_without_create_starts_after_migrate: mariadb, mysql, postgres);

async fn user_without_create_starts_after_migrate(kind: DatabaseKind) {
    let database = ShopDatabase::start(kind).await;
    // First the tables are missing, and then they are too old.
    for change in ["SELECT 1", "DELETE FROM shop_migrations WHERE version > 1"] {
        database.run(change).await;
        let output = program(&database.url()).args(["serve", "--listen", "127.0.0.1:0"]).output().await.unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains("`order-service migrate orders`"), "{change}: {error}");
        database.migrate().await;
    }
    ServiceProcess::start(&database.url()).await;
}

on_servers!(fault_is_named_until_it_ends: mariadb, mysql, postgres);

async fn fault_is_named_until_it_ends(kind: DatabaseKind) {
    let database = ShopDatabase::start(kind).await;
    database.migrate().await;
    let service = ServiceProcess::start(&database.url()).await;
    let order = eventually("an order is placed", async || service.place().await).await;

    database.set_read_only("ON").await;
    service.until_failing_with("database_read_only").await;
    assert_eq!(service.cancel(&order).await.unwrap_err(), "database_read_only");
    database.set_read_only("OFF").await;
    service.until_working().await;

    let tables = database.choose("orders", "shop.*");
    database.run(&format!("REVOKE INSERT ON {tables} FROM shop")).await;
    database.end_sessions().await;
    service.until_failing_with("database_permission_denied").await;
    database.run(&format!("GRANT INSERT ON {tables} TO shop")).await;
    service.until_working().await;

    database.set_password("another").await;
    database.end_sessions().await;
    service.until_failing_with("database_login_failed").await;
    database.set_password("secret").await;
    service.until_working().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn event_uses_no_retry_while_the_database_is_read_only() {
    let database = ShopDatabase::start(DatabaseKind::MariaDb).await;
    database.migrate().await;
    database.set_read_only("ON").await;
    let db = database::connect(&database.url()).await.unwrap();
    // Retries take an hour, so the message arrives in time only if the outage uses no retry.
    let configuration = format!("messageDelayLevel={}\n", ["1h"; 18].join(" "));
    let cluster = Cluster::start(ClusterOptions { configuration, ..ClusterOptions::default() }).await.unwrap();
    let producer = Producer::builder(cluster.name_servers()).group("test").build().await.unwrap();
    producer.send(Message::new("EVENT", "{}")).await.unwrap();

    let (log, successes) = watch::channel(Vec::<bool>::new());
    let unused = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
    let context = ServiceContext { db: db.clone(), ..context(&unused, &cluster.name_servers()).await };
    let mut service = Service::open(&context, &schemas::ORDERS).await.unwrap();
    let consumer =
        service.idempotent_consumer("test-outage", None).unwrap().on("EVENT", async move |_: txn_sdk::Msg<Value>| {
            let result = db.execute_unprepared("DELETE FROM orders").await.map(drop);
            log.send_modify(|successes| successes.push(result.is_ok()));
            Ok(result?)
        });
    tokio::spawn(consumer.run_until(service.shutdown()));
    eventually("a second attempt", async || successes.borrow().starts_with(&[false, false])).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn service_follows_its_address_to_a_new_primary() {
    let old = ShopDatabase::start(DatabaseKind::Postgres).await;
    old.migrate().await;
    let upstream = |server: &DatabaseServer| Upstream::Tcp(([127, 0, 0, 1], server.tcp().port).into());
    // A redirect leaves the open connections where they are, as a change in DNS does.
    let address = Proxy::start(upstream(&old.server));
    let url = format!("postgres://shop:secret@{}/shop", address.address());
    let service = ServiceProcess::start(&url).await;
    let standby = block_in_place(|| old.server.start_standby()).unwrap();

    old.set_read_only("ON").await;
    service.until_failing_with("database_read_only").await;
    let new = database::connect(&standby.url(Some("shop"))).await.unwrap();
    new.execute_unprepared("SELECT pg_promote()").await.unwrap();
    address.redirect(Some(upstream(&standby)));
    service.until_working().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn task_is_not_dropped_because_a_demoted_primary_lacks_its_order() {
    for topic in [events::ORDER_CLOSE_DUE, events::REFUND_DUE] {
        let old = ShopDatabase::start(DatabaseKind::Postgres).await;
        old.migrate().await;
        let service = ServiceProcess::start(&old.url()).await;
        block_in_place(|| old.server.stop().and_then(|()| old.server.resume_as_standby())).unwrap();
        service.until_failing_with("database_read_only").await;

        let producer = Producer::builder(service.cluster.name_servers()).group("test").build().await.unwrap();
        eventually("the task is sent", async || producer.send(events::task(topic, "newer-order")).await).await;
        eventually("the task waits for a primary", async || {
            let metrics = service.http.get(format!("{}/metrics", service.url)).send().await.ok()?.text().await.ok()?;
            let postponed = r#"consumer_postponed_total{group="order-service-payments"} "#;
            metrics.lines().find_map(|line| line.strip_prefix(postponed)).filter(|count| *count != "0").map(drop)
        })
        .await;
    }
}
