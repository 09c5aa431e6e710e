//! "The order is paid, but there is no red packet": starts the shop's processes one by one, and checks that `mq explain
//! ORDER` names the missing step each time.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use mq_test_support::try_eventually;
use mq_testkit::process::{MqProcess, free_ports, mq_binary, workspace_binary};
use seckill_demo::stack::api_client::ApiClient;
use seckill_demo::stack::process::{LogSink, Process, ProcessSpec};
use seckill_demo::stack::programs::{ADMIN_TOKEN, GATEWAY_API_KEY, GATEWAY_WEBHOOK_SECRET, SESSION_KEY};
use seckill_demo::stack::ready::ReadinessProbe;
use seckill_demo::stack::{products, topics};
use serde_json::json;
use shop_platform::database::sqlite_url;
use shop_platform::events;
use shop_platform::http::http_client;

const SETTINGS: &str = "transactionTimeOut=500\ntransactionCheckInterval=500\nmappedFileSizeCommitLog=16777216\n";

struct ShopProcessFixture {
    directory: tempfile::TempDir,
    mq: MqProcess,
    program: PathBuf,
    buyer: ApiClient,
    gateway: SocketAddr,
    orders: SocketAddr,
    red_packets: SocketAddr,
}

impl ShopProcessFixture {
    /// Starts broker, name server and gateway. The test starts the services.
    async fn open() -> (Self, Process) {
        let directory = tempfile::tempdir().unwrap();
        let mut mq = MqProcess::new(directory.path(), SETTINGS).unwrap();
        let (mq, program) = tokio::task::spawn_blocking(move || {
            mq.start().unwrap();
            (mq, workspace_binary("order-service").unwrap())
        })
        .await
        .unwrap();
        topics::create(mq.name_server, &events::TOPICS).await.unwrap();
        let [gateway, orders, red_packets] =
            free_ports().unwrap().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let shop = Self {
            directory,
            mq,
            program,
            buyer: ApiClient::user(&http_client(), "ada"),
            gateway,
            orders,
            red_packets,
        };
        let gateway =
            shop.start(Path::new(env!("CARGO_BIN_EXE_seckill-demo")), "gateway", "gateway", shop.gateway).await;
        (shop, gateway)
    }

    fn database(&self, name: &str) -> PathBuf {
        self.directory.path().join(format!("{name}.db"))
    }

    async fn start(&self, program: &Path, name: &'static str, command: &str, listen: SocketAddr) -> Process {
        let program = ProcessSpec::new(name, program)
            .args([command])
            .env("LISTEN", listen.to_string())
            .env("DATABASE_URL", sqlite_url(&self.database(name)))
            .env("NAMESRV_ADDR", self.mq.name_server.to_string())
            .env("GATEWAY_URL", format!("http://{}", self.gateway))
            .env("GATEWAY_API_KEY", GATEWAY_API_KEY)
            .env("GATEWAY_WEBHOOK_SECRET", GATEWAY_WEBHOOK_SECRET)
            .env("WEBHOOK_URL", format!("http://{}/gateway/webhook", self.orders))
            .env("SESSION_KEY", SESSION_KEY)
            .env("ADMIN_TOKEN", ADMIN_TOKEN)
            .env("CHECK_INTERVAL_MS", "500")
            .env("TRANSACTION_DEADLINE_MS", "2000")
            .env("RUST_LOG", "warn");
        let process = program.start(LogSink::file(&self.directory.path().join("log"))).unwrap();
        ReadinessProbe::Http(listen).wait().await.unwrap();
        process
    }

    async fn start_orders(&self) -> Process {
        let process = self.start(&self.program, "orders", "serve", self.orders).await;
        products::fill(self.orders).await.unwrap();
        process
    }

    async fn start_red_packets(&self) -> Process {
        self.start(&self.program, "red-packets", "red-packets", self.red_packets).await
    }

    /// Lets the gateway charge a new order, and returns the order's number.
    async fn pay(&self) -> String {
        let order = self.buyer.place(self.orders, "tea").await.unwrap();
        self.buyer.pay(self.orders, &order).await.unwrap();
        order
    }

    async fn until_paid(&self, order: &str) {
        let path = format!("/orders/{order}");
        self.until(&format!("{order} is paid"), async || {
            let order = self.buyer.get(self.orders, &path).await.ok()?;
            (order["state"] == "paid").then_some(())
        })
        .await;
    }

    async fn has_packet(&self, order: &str) -> bool {
        self.buyer.get(self.red_packets, &format!("/packets/{order}")).await.is_ok()
    }

    /// Returns the output of `mq explain` once it contains `wanted`.
    async fn explanation(&self, order: &str, wanted: &str) -> String {
        let explain = async || {
            let mut mq = tokio::process::Command::new(mq_binary().unwrap());
            // Other topics have messages that are delivered much later, such as the one that closes an unpaid order.
            mq.args(["explain", "--key", order, "--topic", events::ORDER_EVENTS]);
            mq.args(["--namesrv", &self.mq.name_server.to_string()]);
            mq.env("COLUMNS", "1000"); // Sentences stay on one line.
            let output = mq.output().await.unwrap();
            let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
            if text.contains(wanted) { Ok(text) } else { Err(text) }
        };
        self.until(&format!("{wanted} of {order}"), explain).await
    }

    async fn until<O: mq_test_support::ConditionOutcome>(&self, what: &str, poll: impl AsyncFnMut() -> O) -> O::Value {
        try_eventually(what, poll).await.unwrap_or_else(|error| panic!("{error}\n{}", log(self.directory.path())))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn edited_product_survives_the_demos_next_start() {
    let (shop, _gateway) = ShopProcessFixture::open().await;
    let _orders = shop.start_orders().await;
    let operator = ApiClient::operator(&http_client());
    let edited = json!({"name": "Black tea", "price_minor": 100, "total_units": 500});
    let stored = operator.put(shop.orders, "/products/tea", &edited).await.unwrap();
    products::fill(shop.orders).await.unwrap();
    assert_eq!(operator.get(shop.orders, "/products/tea").await.unwrap(), stored);
}

fn log(directory: &Path) -> String {
    std::fs::read_to_string(directory.join("log")).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paid_order_without_a_red_packet_is_explained_with_the_step_that_is_missing() {
    let (mut shop, gateway) = ShopProcessFixture::open().await;
    let orders = shop.start_orders().await;
    let red_packets = shop.start_red_packets().await;

    let order = shop.pay().await;
    shop.until_paid(&order).await;
    let output = shop.explanation(&order, "nothing is missing").await;
    for step in ["half message", "committed", "visible at offset", "the effect is committed"] {
        assert!(output.contains(step), "{step}: {output}");
    }
    assert!(shop.has_packet(&order).await, "{output}");

    // If a group is killed before it has committed a first offset, the broker no longer knows it.
    shop.explanation(&order, "acknowledged by").await;
    drop(red_packets); // kill -9
    let order = shop.pay().await;
    shop.until_paid(&order).await;
    let output = shop.explanation(&order, "has no consumer online").await;
    assert!(output.contains("missing: delivery") && !shop.has_packet(&order).await, "{output}");
    let red_packets = shop.start_red_packets().await;
    shop.explanation(&order, "nothing is missing").await;
    assert!(shop.has_packet(&order).await);

    for process in [red_packets, orders, gateway] {
        process.stop().await.unwrap();
    }
    shop.mq.stop().unwrap();
}
