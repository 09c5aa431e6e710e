//! A complete flash sale in this process: cluster, order-service and the sale on a real Redis, over HTTP.

use std::net::Ipv4Addr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use flash_sale::admission::AdmissionOptions;
use flash_sale::buyer::{Buyer, BuyerRequestError};
use flash_sale::gate::GateStatus;
use flash_sale::purchases::PurchaseResponse;
use flash_sale::serve::{FlashSaleService, SaleOptions};
use mq_client::Producer;
use mq_test_support::try_eventually;
use mq_testkit::cluster::{Cluster, ClusterOptions, FAST};
use mq_testkit::redis::RedisServer;
use order_service::orders::products::{NewProduct, Products};
use order_service::orders::service::{self, OrderServiceOptions};
use order_service::orders::tables::order;
use reqwest::{Client, RequestBuilder, Response};
use sea_orm::{DatabaseConnection, EntityTrait};
use serde_json::{Value, json};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::events;
use shop_platform::gateway::GatewayOptions;
use shop_platform::http::{ADMIN_HEADER, http_client};
use shop_platform::publisher::PublisherOptions;
use shop_platform::sales::SaleStats;
use shop_platform::service::ServiceContext;
use shop_platform::signature::Secret;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use txn_sdk::PublishMode;

pub(crate) const ADMIN: &str = "the operator's token";
pub(crate) const SESSION_KEY: &str = "the key of all sessions";
/// Payment deadlines. `CLOSE_LATE` outlasts any test, which then closes orders with [`TestSaleShop::close_unpaid`].
pub(crate) const CLOSE_SOON: Duration = Duration::from_secs(6);
pub(crate) const CLOSE_LATE: Duration = Duration::from_secs(7_200);

pub(crate) struct ShopOptions {
    /// The delay after which unpaid orders are closed.
    pub(crate) close_after: Duration,
    pub(crate) cache_ttl: Duration,
    /// The limits of requests per second, of a user and of an address.
    pub(crate) requests: u32,
    /// A Redis of the test, which the sale uses instead of the shop's own.
    pub(crate) redis_url: Option<String>,
}

impl Default for ShopOptions {
    fn default() -> ShopOptions {
        ShopOptions { close_after: CLOSE_LATE, cache_ttl: Duration::from_secs(1), requests: 1_000_000, redis_url: None }
    }
}

pub(crate) struct TestSaleShop {
    pub(crate) cluster: Cluster,
    pub(crate) redis: RedisServer,
    pub(crate) orders_db: DatabaseConnection,
    pub(crate) http: Client,
    pub(crate) url: String,
    /// How far the sale's clock is ahead.
    pub(crate) ahead_ms: Arc<AtomicI64>,
    options: SaleOptions,
    /// Stops the order service and the sale.
    pub(crate) stop: CancellationToken,
    _stop: DropGuard,
    _dir: TempDir,
}

impl TestSaleShop {
    pub(crate) async fn open(close_after: Duration) -> TestSaleShop {
        TestSaleShop::with(ShopOptions { close_after, ..ShopOptions::default() }).await
    }

    pub(crate) async fn with(settings: ShopOptions) -> TestSaleShop {
        let ShopOptions { close_after, cache_ttl, requests, redis_url } = settings;
        let requests = NonZeroU32::new(requests).unwrap();
        // A checkback rolls back a purchase that has no reservation yet, so it must not come while a busy machine makes one.
        let configuration = FAST.replace("TimeOut=200", "TimeOut=10000").replace("=200", "=1000");
        let cluster = Cluster::start(ClusterOptions { configuration, ..ClusterOptions::default() }).await.unwrap();
        let redis = RedisServer::start().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let shutdown = CancellationToken::new();
        let (listener, order_service_url) = listen().await;
        let context = ServiceContext {
            instance: "test".into(),
            db: database::connect(&database::sqlite_url(&dir.path().join("orders.db"))).await.unwrap(),
            clock: Clock::system(),
            name_servers: cluster.name_servers(),
            access: access(),
            publishing: PublisherOptions {
                mode: PublishMode::HalfMessages,
                check_interval: Duration::from_secs(1),
                deadline: Duration::from_secs(12),
            },
        };
        let options = OrderServiceOptions {
            gateway: GatewayOptions {
                url: "http://127.0.0.1:9".into(),
                api_key: Secret::new("unused"),
                webhook_secret: Secret::new("unused"),
            },
            preset_users: Vec::new(),
            return_hosts: Vec::new(),
            close_after,
        };
        let orders_db = context.db.clone();
        let products = Products::new(orders_db.clone());
        let orders = Box::pin(service::open(context, options)).await.unwrap();
        let phone = NewProduct { name: "A phone".into(), price_minor: 99_900, currency: None, total_units: 1_000_000 };
        products.put("phone", phone).await.unwrap();
        tokio::spawn(orders.run(listener.into(), shutdown.clone()));
        let (listener, url) = listen().await;
        let ahead_ms = Arc::<AtomicI64>::default();
        let ahead = ahead_ms.clone();
        let options = SaleOptions {
            redis_url: redis_url.unwrap_or_else(|| redis.url()),
            name_servers: cluster.name_servers(),
            order_service_url,
            session_key: Secret::new(SESSION_KEY),
            admin_token: Secret::new(ADMIN),
            admission: AdmissionOptions {
                proof_difficulty: 1,
                cache_ttl,
                per_user: requests,
                per_address: requests,
                proxies: vec![Ipv4Addr::LOCALHOST.into()],
            },
            clock: Clock::new(move || Clock::system().now_ms() + ahead.load(Ordering::Relaxed)),
        };
        tokio::spawn(FlashSaleService::open(options.clone()).await.unwrap().run(listener.into(), shutdown.clone()));
        let (http, stop) = (http_client(), shutdown.clone());
        let _stop = shutdown.drop_guard();
        let shop = TestSaleShop { cluster, redis, orders_db, http, url, ahead_ms, options, stop, _stop, _dir: dir };
        shop.until("the sale is ready", async || shop.get("ann", "readyz").await.status().is_success()).await;
        shop
    }

    /// Starts another instance of the flash sale, and returns its address.
    pub(crate) async fn add_instance(&self) -> String {
        self.add_instance_on(self.options.redis_url.clone()).await
    }

    /// Starts another instance with this URL of Redis, and returns its address.
    pub(crate) async fn add_instance_on(&self, redis_url: String) -> String {
        let (listener, url) = listen().await;
        let instance = FlashSaleService::open(SaleOptions { redis_url, ..self.options.clone() }).await.unwrap();
        tokio::spawn(instance.run(listener.into(), self.stop.clone()));
        url
    }

    /// Creates sale s1 and opens it.
    pub(crate) async fn sell(&self, units: i64) {
        self.open_sale("s1", units).await;
    }

    pub(crate) async fn open_sale(&self, id: &str, units: i64) {
        let new = json!({ "id": id, "product": "phone", "unit_price_minor": 99_900, "units": units });
        assert!(self.post("op", "sales", &new).await.status().is_success());
        assert_eq!(self.post("op", &format!("sales/{id}/warm-up"), &json!({})).await.status(), 200);
    }

    pub(crate) async fn warm_up(&self) -> (u16, Value) {
        status_and_body(self.post("op", "sales/s1/warm-up", &json!({})).await).await
    }

    /// A user in front of sale s1.
    pub(crate) fn buyer(&self, user: &str) -> Buyer {
        self.buyer_at(&self.url, user)
    }

    /// A user in front of sale s1, at one of several instances.
    fn buyer_at(&self, instance: &str, user: &str) -> Buyer {
        Buyer::new(&self.http, format!("{instance}/sales/s1"), session(user))
    }

    /// Returns the purchase's id, or the name of the rejection.
    pub(crate) async fn buy(&self, user: &str) -> Result<String, String> {
        self.buy_at(&self.url, user).await
    }

    pub(crate) async fn buy_at(&self, instance: &str, user: &str) -> Result<String, String> {
        outcome(self.buyer_at(instance, user).buy().await)
    }

    pub(crate) async fn progress(&self, user: &str, id: &str) -> (u16, Value) {
        status_and_body(self.get(user, &format!("sales/s1/purchases/{id}")).await).await
    }

    /// The counts of the gate and of the database. At any time each of them adds up to the initial stock.
    pub(crate) async fn stock(&self) -> (Option<GateStatus>, SaleStats) {
        let (_, overview) = status_and_body(self.get("op", "sales/s1").await).await;
        let gate: Option<GateStatus> = serde_json::from_value(overview["gate"].clone()).unwrap();
        let database: SaleStats = serde_json::from_value(overview["database"].clone()).unwrap();
        assert!(gate.is_none_or(|it| it.sold + it.reserved + it.left == it.initial), "{gate:?}");
        assert_eq!(database.sold + database.reserved + database.left, database.initial, "{database:?}");
        (gate, database)
    }

    /// Sends now what the broker delivers when the time to pay is over, for each order that exists.
    pub(crate) async fn close_unpaid(&self) {
        let producer = Producer::builder(self.cluster.name_servers()).group("test-closing").build().await.unwrap();
        for order in order::Entity::find().all(&self.orders_db).await.unwrap() {
            producer.send(events::task(events::ORDER_CLOSE_DUE, &order.id)).await.unwrap();
        }
    }

    /// Waits until gate and database have these counts.
    pub(crate) async fn settles_at(&self, sold: i64, reserved: i64, left: i64) {
        self.until(&format!("both settle at {sold} + {reserved} + {left}"), async || {
            let (gate, database) = self.stock().await;
            let gate = gate.map(|it| (it.sold, it.reserved, it.left));
            gate == Some((sold, reserved, left))
                && (database.sold, database.reserved, database.left) == (sold, reserved, left)
        })
        .await;
    }

    pub(crate) async fn post(&self, user: &str, path: &str, body: &Value) -> Response {
        self.operate(path).bearer_auth(session(user)).json(body).send().await.unwrap()
    }

    pub(crate) fn operate(&self, path: &str) -> RequestBuilder {
        self.http.post(format!("{}/{path}", self.url)).header(ADMIN_HEADER, ADMIN)
    }

    pub(crate) async fn get(&self, user: &str, path: &str) -> Response {
        self.http.get(format!("{}/{path}", self.url)).bearer_auth(session(user)).send().await.unwrap()
    }

    pub(crate) async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        if let Err(error) = try_eventually(what, holds).await {
            panic!("{error}; {:?}", self.stock().await);
        }
    }
}

pub(crate) fn access() -> Arc<AccessControl> {
    AccessControl::new(Clock::system(), Secret::new(SESSION_KEY), Some(Secret::new(ADMIN)))
}

pub(crate) fn session(user: &str) -> String {
    access().session(user).token
}

pub(crate) fn outcome(bought: Result<PurchaseResponse, BuyerRequestError>) -> Result<String, String> {
    match bought {
        Ok(bought) => Ok(bought.purchase_id),
        Err(BuyerRequestError::Rejected(problem)) => Err(problem.name().to_owned()),
        Err(error) => panic!("{error}"),
    }
}

/// The name of the problem that a reply describes.
pub(crate) fn problem(reply: &Value) -> &str {
    reply["type"].as_str().and_then(|kind| kind.strip_prefix("urn:checkback:problem:")).unwrap_or("-")
}

pub(crate) async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}

pub(crate) async fn status_and_body(response: Response) -> (u16, Value) {
    (response.status().as_u16(), response.json().await.unwrap())
}
