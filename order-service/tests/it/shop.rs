//! A complete shop in this process: broker, gateway, order service and red packets.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mq_client::Producer;
use mq_test_support::{equal, eventually};
use mq_testkit::cluster::{Cluster, ClusterOptions, FAST};
use order_service::orders::reader::Order;
use order_service::orders::service::{self, OrderServiceOptions};
use order_service::orders::tables::{OrderState, PaymentState, payment};
use order_service::red_packets;
use order_service::red_packets::totals::RedPacketTotals;
use reqwest::{Client, Method, RequestBuilder, Response};
use sea_orm::{DatabaseConnection, EntityTrait};
use serde_json::{Value, json};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::events::{self, ParcelSent};
use shop_platform::gateway::GatewayOptions;
use shop_platform::http::{ADMIN_HEADER, http_client};
use shop_platform::signature::Secret;
use shop_simulators::gateway::tables::intent;
use shop_simulators::gateway::{ALIPAY, CARD, GatewayFaultPlan, GatewaySimulator, GatewaySimulatorOptions};
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use txn_sdk::PublishMode;
use uuid::Uuid;

use crate::support::{DatabaseEngine, EmptyDatabase, access, add_products, context};

pub(crate) const ADMIN: &str = "admin";
pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);

/// localstripe wants the prefix.
pub(crate) const API_KEY: &str = "sk_test_checkback";
pub(crate) const WEBHOOK_SECRET: &str = "shared";

/// Every webhook of the gateway is lost, so that a test can send its own.
pub(crate) fn no_webhooks() -> GatewayFaultPlan {
    GatewayFaultPlan { lose_webhooks: u32::MAX, ..GatewayFaultPlan::default() }
}

pub(crate) fn gateway_options(url: &str) -> GatewayOptions {
    GatewayOptions { url: url.to_owned(), api_key: Secret::new(API_KEY), webhook_secret: Secret::new(WEBHOOK_SECRET) }
}

/// A payment that has started.
#[derive(Clone, Debug)]
pub(crate) struct TestPayment {
    pub(crate) order_id: String,
    pub(crate) gateway_id: String,
}

/// The services of a shop. The broker belongs to the test.
pub(crate) struct ShopServices {
    pub(crate) http: Client,
    /// Sends what timers and other services would.
    pub(crate) producer: Producer,
    pub(crate) access: Arc<AccessControl>,
    /// The order service's database.
    pub(crate) orders_db: DatabaseConnection,
    /// Counts the order service's queries of payments.
    pub(crate) payment_reads: Arc<AtomicUsize>,
    pub(crate) gateway_db: DatabaseConnection,
    orders_url: String,
    pub(crate) packets_url: String,
    pub(crate) gateway_url: String,
    _stop: DropGuard,
    _databases: [EmptyDatabase; 3],
}

/// The services with a broker of their own.
pub(crate) struct TestShop {
    pub(crate) cluster: Cluster,
    services: ShopServices,
}

impl std::ops::Deref for TestShop {
    type Target = ShopServices;

    fn deref(&self) -> &ShopServices {
        &self.services
    }
}

/// A broker with short times.
pub(crate) async fn cluster() -> Cluster {
    let configuration = FAST.replace("=200", "=1000");
    Cluster::start(ClusterOptions { configuration, ..ClusterOptions::default() }).await.unwrap()
}

impl TestShop {
    /// Opens a shop whose test sends the gateway's webhooks.
    pub(crate) async fn open() -> TestShop {
        TestShop::on(DatabaseEngine::Sqlite).await
    }

    /// Opens a shop on this engine whose test sends the gateway's webhooks.
    pub(crate) async fn on(engine: DatabaseEngine) -> TestShop {
        TestShop::closing_after(engine, DAY).await
    }

    pub(crate) async fn closing_after(engine: DatabaseEngine, close_after: Duration) -> TestShop {
        let cluster = cluster().await;
        let services =
            ShopServices::open(engine, &cluster.name_servers(), close_after, PublishMode::HalfMessages).await;
        let shop = TestShop { cluster, services };
        shop.plan_faults(no_webhooks()).await;
        shop
    }
}

impl ShopServices {
    pub(crate) async fn open(
        engine: DatabaseEngine,
        name_servers: &str,
        close_after: Duration,
        mode: PublishMode,
    ) -> ShopServices {
        Box::pin(ShopServices::open_with_gateway(engine, name_servers, close_after, mode, None)).await
    }

    /// With `other_gateway`, the shop calls that URL instead of the simulator.
    pub(crate) async fn open_with_gateway(
        engine: DatabaseEngine,
        name_servers: &str,
        close_after: Duration,
        mode: PublishMode,
        other_gateway: Option<&str>,
    ) -> ShopServices {
        let databases =
            [EmptyDatabase::new(engine).await, EmptyDatabase::new(engine).await, EmptyDatabase::new(engine).await];
        Box::pin(ShopServices::open_on(databases, name_servers, close_after, mode, other_gateway)).await
    }

    /// The databases are those of the gateway, the orders and the red packets.
    pub(crate) async fn open_on(
        databases: [EmptyDatabase; 3],
        name_servers: &str,
        close_after: Duration,
        mode: PublishMode,
        other_gateway: Option<&str>,
    ) -> ShopServices {
        let shutdown = CancellationToken::new();
        let clock = Clock::system();
        let access = access();

        let (gateway_listener, gateway_url) = listen().await;
        let (listener, orders_url) = listen().await;
        let gateway_db = databases[0].connect().await;
        let options = GatewaySimulatorOptions {
            db: gateway_db.clone(),
            clock,
            api_key: Secret::new(API_KEY),
            webhook_secret: Secret::new(WEBHOOK_SECRET),
            webhook_url: format!("{orders_url}/gateway/webhook"),
            public_url: gateway_url.clone(),
            admin_token: Some(Secret::new(ADMIN)),
        };
        tokio::spawn(GatewaySimulator::open(options).await.unwrap().run(gateway_listener.into(), shutdown.clone()));

        let orders_db = databases[1].connect().await;
        let options = OrderServiceOptions {
            gateway: gateway_options(other_gateway.unwrap_or(&gateway_url)),
            preset_users: vec!["ann:in the open".parse().unwrap()],
            return_hosts: vec!["127.0.0.1".into()],
            close_after,
        };
        let mut counted = context(&databases[1], name_servers).await;
        counted.publishing.mode = mode;
        let payment_reads = Arc::new(AtomicUsize::new(0));
        let reads = payment_reads.clone();
        counted.db.set_metric_callback(move |query| {
            reads.fetch_add(query.statement.sql.contains(r#"FROM "payments""#).into(), Ordering::Relaxed);
        });
        let orders = service::open(counted, options).await.unwrap();
        add_products(&orders_db).await;
        tokio::spawn(orders.run(listener.into(), shutdown.clone()));

        let (listener, packets_url) = listen().await;
        let mut packets_context = context(&databases[2], name_servers).await;
        packets_context.publishing.mode = mode;
        let packets = red_packets::open(packets_context, DAY).await.unwrap();
        tokio::spawn(packets.run(listener.into(), shutdown.clone()));

        let (http, _stop) = (http_client(), shutdown.drop_guard());
        let _databases = databases;
        let producer = Producer::builder(name_servers).group("test").build().await.unwrap();
        let shop = ShopServices {
            payment_reads,
            gateway_db,
            producer,
            http,
            access,
            orders_db,
            orders_url,
            packets_url,
            gateway_url,
            _stop,
            _databases,
        };
        eventually("order-service is ready", async || shop.get("ann", "readyz").await.status().is_success()).await;
        shop
    }

    pub(crate) async fn fire_close_timer(&self, order_id: &str) {
        self.producer.send(events::task(events::ORDER_CLOSE_DUE, order_id)).await.unwrap();
    }

    pub(crate) async fn ship(&self, user: &str, order_id: &str) {
        let parcel = ParcelSent { order_id: order_id.to_owned(), tracking_id: "T-1".into() };
        self.producer.send(events::message(events::PARCEL_SENT, order_id, &parcel)).await.unwrap();
        self.until_state(user, order_id, OrderState::Shipped).await;
    }

    /// Posts without a body, and returns the status and the problem's name.
    pub(crate) async fn act(&self, user: &str, path: &str) -> (u16, String) {
        status_and_name(self.post(user, path, &json!({})).await).await
    }

    pub(crate) fn url(&self) -> &str {
        &self.orders_url
    }

    pub(crate) async fn plan_faults(&self, plan: GatewayFaultPlan) {
        let request = self.http.put(format!("{}/faults", self.gateway_url)).header(ADMIN_HEADER, ADMIN);
        request.json(&plan).send().await.unwrap().error_for_status().unwrap();
    }

    /// Plays the gateway's staff, or the banks.
    pub(crate) async fn operate_gateway(&self, path: &str, body: &Value) -> Value {
        let request = self.http.post(format!("{}/{path}", self.gateway_url)).header(ADMIN_HEADER, ADMIN);
        request.json(body).send().await.unwrap().error_for_status().unwrap().json().await.unwrap()
    }

    /// The gateway's staff refunds all of a payment.
    pub(crate) async fn refund_at_the_gateway(&self, gateway_id: &str) {
        self.operate_gateway(&format!("payments/{gateway_id}/refund"), &json!({})).await;
    }

    pub(crate) async fn at_gateway(&self, gateway_id: &str) -> intent::Model {
        intent::Entity::find_by_id(gateway_id).one(&self.gateway_db).await.unwrap().unwrap()
    }

    /// Returns what the gateway has charged and not refunded.
    pub(crate) async fn gateway_balance(&self) -> i64 {
        intent::Entity::find().all(&self.gateway_db).await.unwrap().iter().map(intent::Model::kept_minor).sum()
    }

    /// Places an order of one book for 1,000, for which the gateway charges a card.
    pub(crate) async fn order_to_pay(&self, user: &str) -> TestPayment {
        let order_id = self.place(user, &Uuid::now_v7().to_string()).await.row.id;
        TestPayment { gateway_id: self.start_payment(user, &order_id).await, order_id }
    }

    /// Places an order of one book for 1,000, whose payment waits on the gateway's page.
    pub(crate) async fn order_to_approve(&self, user: &str) -> TestPayment {
        let order_id = self.place(user, &Uuid::now_v7().to_string()).await.row.id;
        let started: Value = self.pay_by(ALIPAY, user, &order_id).await.json().await.unwrap();
        TestPayment { gateway_id: started["gateway_id"].as_str().unwrap().to_owned(), order_id }
    }

    /// Presses a button on the gateway's page, and returns the URL to which that leads.
    pub(crate) async fn decide_on_page(&self, payment: &TestPayment, pays: bool) -> String {
        let request = self.http.post(format!("{}/checkout/{}", self.gateway_url, payment.gateway_id));
        request.form(&[("pay", pays)]).send().await.unwrap().url().to_string()
    }

    /// Pays by card, and returns the gateway's id of the payment.
    pub(crate) async fn start_payment(&self, user: &str, order_id: &str) -> String {
        let started: Value = self.pay_by(CARD, user, order_id).await.json().await.unwrap();
        started["gateway_id"].as_str().unwrap_or_else(|| panic!("{started}")).to_owned()
    }

    pub(crate) async fn pay_by(&self, method: &str, user: &str, order_id: &str) -> Response {
        let request = json!({ "method": method, "return_url": format!("{}/livez", self.orders_url) });
        self.post(user, &format!("orders/{order_id}/pay"), &request).await
    }

    pub(crate) async fn payments(&self, user: &str, order_id: &str) -> Vec<payment::Model> {
        self.get(user, &format!("orders/{order_id}/payments")).await.json().await.unwrap()
    }

    pub(crate) async fn until_payments(&self, user: &str, order_id: &str, expected: &[PaymentState]) {
        eventually("the payments have their states", async || {
            equal(Vec::from_iter(self.payments(user, order_id).await.iter().map(|payment| payment.state)), expected)
        })
        .await;
    }

    pub(crate) async fn place(&self, user: &str, key: &str) -> Order {
        self.place_items(user, key, json!({ "items": [{ "product": "book" }] })).await
    }

    pub(crate) async fn place_items(&self, user: &str, key: &str, order: Value) -> Order {
        let request = self.request(Method::POST, user, "orders").header("idempotency-key", key);
        let response = request.json(&order).send().await.unwrap();
        let (status, text) = (response.status(), response.text().await.unwrap());
        serde_json::from_str(&text).unwrap_or_else(|_| panic!("{status} {text}"))
    }

    /// A request with the user's session. The user `""` has none.
    pub(crate) fn request(&self, method: Method, user: &str, path: &str) -> RequestBuilder {
        let request = self.http.request(method, format!("{}/{path}", self.orders_url));
        if user.is_empty() { request } else { request.bearer_auth(self.access.session(user).token) }
    }

    pub(crate) async fn post(&self, user: &str, path: &str, body: &Value) -> Response {
        self.request(Method::POST, user, path).header(ADMIN_HEADER, ADMIN).json(body).send().await.unwrap()
    }

    pub(crate) async fn get(&self, user: &str, path: &str) -> Response {
        self.request(Method::GET, user, path).header(ADMIN_HEADER, ADMIN).send().await.unwrap()
    }

    pub(crate) async fn order(&self, user: &str, order_id: &str) -> Order {
        self.get(user, &format!("orders/{order_id}")).await.json().await.unwrap()
    }

    pub(crate) async fn state(&self, user: &str, order_id: &str) -> OrderState {
        self.order(user, order_id).await.row.state
    }

    pub(crate) async fn until_state(&self, user: &str, order_id: &str, state: OrderState) {
        eventually(format!("{order_id} is {state:?}"), async || self.state(user, order_id).await == state).await;
    }

    /// Sends a webhook about the payment. Returns the status, and the `result` or the problem's name.
    pub(crate) async fn webhook(&self, payment: &TestPayment) -> (u16, String) {
        let body = event("payment_intent.succeeded", &payment.gateway_id);
        self.post_webhook(&sign(WEBHOOK_SECRET, 0, &body), body).await
    }

    pub(crate) async fn post_webhook(&self, signature: &str, body: String) -> (u16, String) {
        let request = self.http.post(format!("{}/gateway/webhook", self.orders_url));
        status_and_name(request.header("stripe-signature", signature).body(body).send().await.unwrap()).await
    }

    pub(crate) async fn packets(&self) -> i64 {
        let request = self.http.get(format!("{}/packets/totals", self.packets_url)).header(ADMIN_HEADER, ADMIN);
        let totals: RedPacketTotals = request.send().await.unwrap().json().await.unwrap();
        totals.packets
    }

    pub(crate) async fn packet(&self, user: &str, order: &str) -> Value {
        let request = self.http.get(format!("{}/packets/{order}", self.packets_url));
        request.bearer_auth(self.access.session(user).token).send().await.unwrap().json().await.unwrap()
    }
}

/// Returns the status, and the `result` or the problem's name. `-` if the response has neither.
pub(crate) async fn status_and_name(response: Response) -> (u16, String) {
    let status = response.status().as_u16();
    let reply: Value = response.json().await.unwrap();
    let name = reply["type"].as_str().and_then(|kind| kind.strip_prefix("urn:checkback:problem:"));
    (status, reply["result"].as_str().or(name).unwrap_or("-").to_owned())
}

pub(crate) fn event(kind: &str, object_id: &str) -> String {
    json!({ "id": "evt_1", "type": kind, "data": { "object": { "id": object_id, "metadata": { "order_id": "any" } } } })
        .to_string()
}

/// Returns the signature header of a webhook that was sent `age_s` seconds ago.
pub(crate) fn sign(secret: &str, age_s: i64, body: &str) -> String {
    let timestamp = Clock::system().now_ms() / 1000 - age_s;
    format!("t={timestamp},v1={}", Secret::new(secret).hmac_hex(&[format!("{timestamp}.{body}").as_bytes()]))
}

pub(crate) async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}
