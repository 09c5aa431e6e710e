//! The simulated gateway moves money once for each key, and repeats a webhook until it is accepted, also after a restart.

use std::path::Path;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::gateway::{ChangeKind, GatewayClient, GatewayError, GatewayOptions, NewPayment, PaymentStatus};
use shop_platform::signature::Secret;
use shop_simulators::gateway::{CARD, GatewaySimulator, GatewaySimulatorOptions};
use tokio::net::TcpListener;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const PAYMENT: NewPayment<'_> = NewPayment { order_id: "order-1", amount_minor: 500, currency: "CNY", method: CARD };

struct GatewayFixture {
    url: String,
    shutdown: CancellationToken,
    running: JoinHandle<anyhow::Result<()>>,
}

impl GatewayFixture {
    async fn start(directory: &Path, webhook_url: &str) -> GatewayFixture {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let options = GatewaySimulatorOptions {
            db: database::connect(&database::sqlite_url(&directory.join("gateway.db"))).await.unwrap(),
            clock: Clock::system(),
            api_key: Secret::new("key"),
            webhook_secret: Secret::new("secret"),
            webhook_url: webhook_url.to_owned(),
            public_url: url.clone(),
            admin_token: None,
        };
        let shutdown = CancellationToken::new();
        let running =
            tokio::spawn(GatewaySimulator::open(options).await.unwrap().run(listener.into(), shutdown.clone()));
        GatewayFixture { url, shutdown, running }
    }

    fn client(&self, api_key: &str) -> GatewayClient {
        let options = GatewayOptions {
            url: self.url.clone(),
            api_key: Secret::new(api_key),
            webhook_secret: Secret::new("secret"),
        };
        GatewayClient::new(options, Clock::system()).unwrap()
    }
}

#[tokio::test]
async fn rejected_webhook_is_repeated_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let merchant = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = merchant.local_addr().unwrap();
    let (webhooks, mut received) = unbounded_channel();
    let reject = async move |uri: axum::http::Uri, headers: HeaderMap, body: String| {
        webhooks.send((uri, headers["stripe-signature"].to_str().unwrap().to_owned(), body)).unwrap();
        StatusCode::SERVICE_UNAVAILABLE
    };
    tokio::spawn(axum::serve(merchant, Router::new().fallback(reject)).into_future());

    let first = GatewayFixture::start(directory.path(), &format!("http://{address}/first")).await;
    let client = first.client("key");
    let id = client.create(PAYMENT, "a").await.unwrap();
    client.confirm(&id, None).await.unwrap();
    received.recv().await.unwrap();
    first.shutdown.cancel();
    first.running.await.unwrap().unwrap();
    let _second = GatewayFixture::start(directory.path(), &format!("http://{address}/second")).await;
    loop {
        let (uri, signature, body) = received.recv().await.unwrap();
        assert_eq!(client.read_webhook(&signature, body.as_bytes()).unwrap().as_ref(), Some(&id));
        if uri == "/second" {
            break;
        }
    }
}

#[tokio::test]
async fn repeated_key_moves_money_once() {
    let directory = tempfile::tempdir().unwrap();
    let gateway = GatewayFixture::start(directory.path(), "http://127.0.0.1:9").await;
    let client = gateway.client("key");
    let id = client.create(PAYMENT, "a").await.unwrap();
    for _ in 0..2 {
        assert_eq!(client.create(PAYMENT, "a").await.unwrap(), id);
        assert_eq!(client.confirm(&id, None).await.unwrap().status, PaymentStatus::Charged);
        client.refund(&id, 100, "b").await.unwrap();
        assert_eq!(client.payment(&id).await.unwrap().refundable_minor(), 400);
    }
}

#[tokio::test]
async fn invalid_request_is_rejected_with_its_reason() {
    let directory = tempfile::tempdir().unwrap();
    let gateway = GatewayFixture::start(directory.path(), "http://127.0.0.1:9").await;
    let client = gateway.client("key");
    let id = client.create(PAYMENT, "a").await.unwrap();
    let unconfirmed = client.refund(&id, 1, "b").await;
    client.confirm(&id, None).await.unwrap();
    let too_small = NewPayment { amount_minor: 49, currency: "USD", ..PAYMENT };
    let cases = [
        (unconfirmed, "requires_confirmation"),
        (client.create(NewPayment { amount_minor: 501, ..PAYMENT }, "a").await.map(drop), "other parameters"),
        (client.create(NewPayment { amount_minor: 0, ..PAYMENT }, "c").await.map(drop), "above zero"),
        (client.create(too_small, "i").await.map(drop), "at least 0.50 USD"),
        (client.create(NewPayment { method: "cash", ..PAYMENT }, "d").await.map(drop), "payment methods"),
        (client.create(NewPayment { currency: "ISK", ..PAYMENT }, "e").await.map(drop), "cannot charge ISK"),
        (client.refund(&id, 501, "f").await, "not refunded yet, 500"),
        (client.refund("pi_1", 1, "g").await, "no payment"),
    ];
    for (result, expected) in cases {
        assert!(
            matches!(&result, Err(GatewayError::Rejected(reason) | GatewayError::NotFound(reason)) if reason.contains(expected)),
            "{expected}: {result:?}"
        );
    }
    let stranger = gateway.client("guessed").refund(&id, 1, "h").await;
    assert!(matches!(&stranger, Err(GatewayError::Unavailable(reason)) if reason.contains("API key")), "{stranger:?}");
}

#[tokio::test]
async fn list_of_changes_has_every_charge_once() {
    let directory = tempfile::tempdir().unwrap();
    let gateway = GatewayFixture::start(directory.path(), "http://127.0.0.1:9").await;
    let client = gateway.client("key");
    let mut ids = Vec::new();
    for number in 0..101 {
        ids.insert(0, client.create(PAYMENT, &number.to_string()).await.unwrap());
        client.confirm(&ids[0], None).await.unwrap();
    }
    let first = client.changes(ChangeKind::Charge, 0, None).await.unwrap();
    let second = client.changes(ChangeKind::Charge, 0, first.next.as_deref()).await.unwrap();
    assert_eq!(([first.payment_ids, second.payment_ids].concat(), second.next), (ids, None));
}
