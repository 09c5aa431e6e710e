//! The simulated gateway charges once and calls back until it gets 200, also after a restart.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use bytes::Bytes;
use mq_test_support::{eventually, matching};
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::gateway::{ChargeReport, ChargeRequest, GatewayClient};
use shop_platform::http::MerchantKey;
use shop_platform::signature::{NONCE_HEADER, SIGNATURE_HEADER, Secret, TIMESTAMP_HEADER};
use shop_simulators::gateway::{ChargeStore, ChargeTotals, GatewaySimulator, GatewaySimulatorOptions};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_util::sync::{CancellationToken, DropGuard};

/// A merchant that responds with 503 to the first callbacks and with 200 to the others, and records them.
#[derive(Clone)]
struct TestMerchant {
    reject: Arc<AtomicUsize>,
    calls: UnboundedSender<(HeaderMap, Bytes)>,
}

impl TestMerchant {
    async fn start(reject: usize) -> (String, UnboundedReceiver<(HeaderMap, Bytes)>) {
        TestMerchant::listen(reject, TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    fn listen(reject: usize, listener: TcpListener) -> (String, UnboundedReceiver<(HeaderMap, Bytes)>) {
        let (calls, received) = unbounded_channel();
        let merchant = TestMerchant { reject: Arc::new(AtomicUsize::new(reject)), calls };
        let url = format!("http://{}/callback", listener.local_addr().unwrap());
        let router = Router::new().route("/callback", post(TestMerchant::called)).with_state(merchant);
        tokio::spawn(async move { axum::serve(listener, router).await });
        (url, received)
    }

    async fn called(State(merchant): State<TestMerchant>, headers: HeaderMap, body: Bytes) -> StatusCode {
        merchant.calls.send((headers, body)).unwrap();
        let reject = merchant.reject.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        if reject.is_ok() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK }
    }
}

struct GatewayFixture {
    url: String,
    charges: ChargeStore,
    _stop: DropGuard,
    stopped: tokio::task::JoinHandle<anyhow::Result<()>>,
}

async fn start_gateway(path: &std::path::Path) -> GatewayFixture {
    let db = database::connect(&database::sqlite_url(path)).await.unwrap();
    let charges = ChargeStore::open(db.clone(), Clock::system()).await.unwrap();
    let options =
        GatewaySimulatorOptions { db, clock: Clock::system(), secret: Secret::new("shared"), admin_token: None };
    let gateway = GatewaySimulator::open(options).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let shutdown = CancellationToken::new();
    let stopped = tokio::spawn(gateway.run(listener.into(), shutdown.clone()));
    GatewayFixture { url, charges, _stop: shutdown.drop_guard(), stopped }
}

/// A merchant's client that signs with this key.
fn client(gateway: &GatewayFixture, key: &str) -> GatewayClient {
    GatewayClient::new(&gateway.url, MerchantKey { secret: Secret::new(key), clock: Clock::system() })
}

fn request(callback_url: &str) -> ChargeRequest {
    ChargeRequest {
        pay_id: "pay-1".into(),
        order_id: "order-1".into(),
        amount_minor: 500,
        currency: "CNY".into(),
        callback_url: callback_url.into(),
    }
}

async fn until_acknowledged(gateway: &GatewayFixture) -> ChargeTotals {
    eventually("all callbacks are acknowledged", async || {
        matching(gateway.charges.totals().await.unwrap(), |totals| totals.acknowledged == totals.charges)
    })
    .await
}

#[tokio::test]
async fn callback_is_retried_with_a_new_signature_until_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = start_gateway(&dir.path().join("gateway.db")).await;
    let (url, mut calls) = TestMerchant::start(2).await;
    client(&gateway, "shared").charge(&request(&url)).await.unwrap();
    let mut nonces = Vec::new();
    for _ in 0..3 {
        let (headers, body) = calls.recv().await.unwrap();
        let text = |name| headers.get(name).unwrap().to_str().unwrap().to_owned();
        let nonce = text(NONCE_HEADER);
        assert!(Secret::new("shared").verify(&text(TIMESTAMP_HEADER), &nonce, &body, &text(SIGNATURE_HEADER)));
        let charged: ChargeReport = serde_json::from_slice(&body).unwrap();
        assert_eq!((charged.order_id.as_str(), charged.amount_minor), ("order-1", 500));
        assert!(!nonces.contains(&nonce), "a nonce is used once");
        nonces.push(nonce);
    }
    assert_eq!(until_acknowledged(&gateway).await, ChargeTotals { charges: 1, acknowledged: 1, refunded: 0 });
    assert!(calls.try_recv().is_err(), "an acknowledged callback is not repeated");
}

#[tokio::test]
async fn a_payment_is_charged_once_and_refunded_once() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = start_gateway(&dir.path().join("gateway.db")).await;
    let (url, _calls) = TestMerchant::start(0).await;
    let client = client(&gateway, "shared");
    client.charge(&request(&url)).await.unwrap();
    client.charge(&request(&url)).await.unwrap();
    let dearer = ChargeRequest { amount_minor: 501, ..request(&url) };
    assert!(client.charge(&dearer).await.unwrap_err().to_string().contains("charged_with_other_terms"));
    for amount_minor in [0, -1, i64::MAX] {
        let rejected = client.charge(&ChargeRequest { amount_minor, ..request(&url) }).await.unwrap_err();
        assert!(rejected.to_string().contains("invalid_amount"), "{amount_minor}: {rejected}");
    }
    client.refund("pay-1").await.unwrap();
    client.refund("pay-1").await.unwrap();
    assert!(client.refund("pay-2").await.unwrap_err().to_string().contains("unknown_payment"));
    assert_eq!(until_acknowledged(&gateway).await, ChargeTotals { charges: 1, acknowledged: 1, refunded: 1 });
}

#[tokio::test]
async fn callbacks_continue_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("gateway.db");
    let first = start_gateway(&path).await;
    let (url, mut calls) = TestMerchant::start(1).await;
    client(&first, "shared").charge(&request(&url)).await.unwrap();
    calls.recv().await.unwrap();
    drop(first._stop);
    first.stopped.await.unwrap().unwrap();
    let second = start_gateway(&path).await;
    calls.recv().await.unwrap();
    assert_eq!(until_acknowledged(&second).await, ChargeTotals { charges: 1, acknowledged: 1, refunded: 0 });
}

#[tokio::test]
async fn only_a_merchant_can_charge_and_refund() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = start_gateway(&dir.path().join("gateway.db")).await;
    let (url, _calls) = TestMerchant::start(0).await;
    client(&gateway, "shared").charge(&request(&url)).await.unwrap();
    let stranger = client(&gateway, "guessed");
    for rejected in [stranger.charge(&request(&url)).await, stranger.refund("pay-1").await] {
        assert!(rejected.unwrap_err().to_string().contains("not_a_merchant"));
    }
    assert!(stranger.statement(&Default::default()).await.unwrap_err().to_string().contains("not_a_merchant"));
    assert_eq!(gateway.charges.totals().await.unwrap().refunded, 0);
}

#[tokio::test]
async fn unresponsive_merchant_does_not_delay_other_callbacks() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = start_gateway(&dir.path().join("gateway.db")).await;
    // The first listener accepts connections and never responds. The other merchant's address begins with the same characters.
    let (silent, other) = similar_addresses().await;
    let silent_url = format!("http://{}/callback", silent.local_addr().unwrap());
    let client = client(&gateway, "shared");
    for number in 0..150 {
        let pay_id = format!("silent-{number}");
        client.charge(&ChargeRequest { pay_id, ..request(&silent_url) }).await.unwrap();
    }
    let (url, mut calls) = TestMerchant::listen(0, other);
    client.charge(&request(&url)).await.unwrap();
    calls.recv().await.unwrap();
    assert_eq!(gateway.charges.totals().await.unwrap().charges, 151);
}

/// Listens on two ports such as 4321 and 43210.
async fn similar_addresses() -> (TcpListener, TcpListener) {
    for port in 2_000..6_000 {
        let listeners =
            (TcpListener::bind(("127.0.0.1", port)).await, TcpListener::bind(("127.0.0.1", port * 10)).await);
        if let (Ok(short), Ok(long)) = listeners {
            return (short, long);
        }
    }
    panic!("no two such ports are free");
}
