//! Outside programs judge the client and the simulator: stripe-mock, localstripe and Stripe's Python SDK.
//! The Makefile beside this file installs them.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, Method, Uri};
use mq_test_support::eventually;
use mq_testkit::process::workspace;
use order_service::orders::tables::{OrderState, PaymentState};
use serde_json::{Value, json};
use shop_platform::clock::Clock;
use shop_platform::gateway::{ChangeKind, GatewayClient, NewPayment, PaymentStatus};
use shop_platform::http::http_client;
use shop_platform::signature::Secret;
use shop_simulators::gateway::{GatewaySimulator, GatewaySimulatorOptions};
use tokio::process::{Child, Command};
use tokio_util::sync::CancellationToken;
use txn_sdk::PublishMode;

use crate::shop::{API_KEY, DAY, ShopServices, WEBHOOK_SECRET, cluster, gateway_options, listen, status_and_name};
use crate::support::{DatabaseEngine, EmptyDatabase, free_address};

fn installed(program: &str) -> Command {
    let path: PathBuf = workspace().join("target").join(program);
    assert!(path.exists(), "{} is missing: run `make -C order-service/tests/it/stripe`", path.display());
    let mut command = Command::new(path);
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

async fn start(command: &mut Command, url: &str) -> Child {
    let server = command.spawn().unwrap();
    eventually("the server responds", async || http_client().get(url).send().await.is_ok()).await;
    server
}

/// stripe-mock validates each request against Stripe's OpenAPI document, and responds with Stripe's examples.
#[tokio::test]
#[ignore = "needs Stripe's test programs"]
async fn stripe_mock_accepts_every_request() {
    let address = free_address();
    let url = format!("http://{address}");
    let mut command = installed("stripe-mock/stripe-mock");
    let _server = start(command.args(["-strict-version-check", "-http-addr", &address.to_string()]), &url).await;
    let client = GatewayClient::new(gateway_options(&url), Clock::system()).unwrap();
    for method in ["pm_card_visa", "alipay"] {
        let new = NewPayment { order_id: "order-1", amount_minor: 8_800, currency: "CNY", method };
        let id = client.create(new, "key").await.unwrap();
        assert_eq!(client.payment(&id).await.unwrap().id, id);
        client.refund(&id, 10, "key").await.unwrap();
    }
    for (kind, cursor) in [(ChangeKind::Charge, None), (ChangeKind::Refund, Some("evt_1"))] {
        client.changes(kind, 1_800_000_000_000, cursor).await.unwrap();
    }
    // After a rejection these two read the payment instead of failing, so a proxy watches the statuses.
    let (proxy_url, statuses) = watch_statuses(url).await;
    let client = GatewayClient::new(gateway_options(&proxy_url), Clock::system()).unwrap();
    client.confirm("pi_1", Some("https://shop.example/orders/1")).await.unwrap();
    client.confirm("pi_1", None).await.unwrap();
    client.cancel("pi_1").await.unwrap();
    assert_eq!(*statuses.lock().unwrap(), [200; 3]);
}

async fn watch_statuses(upstream: String) -> (String, Arc<Mutex<Vec<u16>>>) {
    let (listener, url) = listen().await;
    let statuses = Arc::<Mutex<Vec<u16>>>::default();
    let seen = statuses.clone();
    let forward = async move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
        let request = http_client().request(method, format!("{upstream}{uri}")).headers(headers);
        let response = request.body(body).send().await.unwrap();
        seen.lock().unwrap().push(response.status().as_u16());
        (response.status(), response.text().await.unwrap())
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(forward)).into_future());
    (url, statuses)
}

/// localstripe 1.15.10 has no redirects, and sends no webhooks about refunds. It ignores a refund's `Idempotency-Key`,
/// so this test repeats no refund.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Stripe's test programs"]
async fn shop_takes_and_refunds_payments_at_localstripe() {
    use PaymentState::{Declined, Paid, Refunded};
    let port = free_address().port();
    let url = format!("http://127.0.0.1:{port}");
    // Its own command listens on all addresses.
    let serve = format!("from localstripe.server import app, web; web.run_app(app, host='127.0.0.1', port={port})");
    let _server = start(installed("stripe-python/bin/python").args(["-c", &serve]), &url).await;
    let cluster = cluster().await;
    let name_servers = cluster.name_servers();
    let shop = ShopServices::open_with_gateway(
        DatabaseEngine::Sqlite,
        &name_servers,
        DAY,
        PublishMode::HalfMessages,
        Some(&url),
    );
    let shop = Box::pin(shop).await;
    let post = async |path: &str, form: &[(&str, &str)]| {
        let request = shop.http.post(format!("{url}/{path}")).bearer_auth(API_KEY).form(form);
        request.send().await.unwrap().error_for_status().unwrap().text().await.unwrap()
    };
    let pay = async |id: &str, method: &str| {
        status_and_name(shop.post("ann", &format!("orders/{id}/pay"), &json!({ "method": method })).await).await
    };

    let before_webhooks = shop.place("ann", "lost").await.row.id;
    assert_eq!(pay(&before_webhooks, "pm_card_visa").await.0, 202);
    shop.act("op", "reconciliation").await;
    assert_eq!(shop.state("ann", &before_webhooks).await, OrderState::Paid);

    let webhook_url = format!("{}/gateway/webhook", shop.url());
    post("_config/webhooks/shop", &[("url", &webhook_url), ("secret", WEBHOOK_SECRET)]).await;
    let id = shop.place("ann", "k").await.row.id;
    assert_eq!(pay(&id, "pm_card_chargeCustomerFail").await, (402, "payment_declined".into()));
    assert_eq!(pay(&id, "pm_card_visa").await.0, 202);
    shop.until_payments("ann", &id, &[Declined, Paid]).await;

    // Eleven refunds do not fit into the page that comes with the payment.
    let gateway_id = shop.payments("ann", &id).await.remove(1).gateway_id;
    for _ in 0..11 {
        post("v1/refunds", &[("payment_intent", &gateway_id), ("amount", "10")]).await;
    }
    shop.act("ann", &format!("orders/{id}/refund")).await;
    shop.until_payments("ann", &id, &[Declined, Refunded]).await;
    let intent = shop.http.get(format!("{url}/v1/payment_intents/{gateway_id}")).bearer_auth(API_KEY).send().await;
    assert_eq!(intent.unwrap().json::<Value>().await.unwrap()["latest_charge"]["amount_refunded"], 1_000);

    let client = GatewayClient::new(gateway_options(&url), Clock::system()).unwrap();
    let new = NewPayment { order_id: "order-1", amount_minor: 1, currency: "CNY", method: "pm_card_visa" };
    assert_eq!(
        client.cancel(&client.create(new, "key").await.unwrap()).await.unwrap().status,
        PaymentStatus::Cancelled
    );
    assert_eq!(client.cancel(&gateway_id).await.unwrap().status, PaymentStatus::Charged);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Stripe's test programs"]
async fn stripes_python_sdk_accepts_the_simulator() {
    let database = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
    let (listener, url) = listen().await;
    let webhooks = free_address();
    let options = GatewaySimulatorOptions {
        db: database.connect().await,
        clock: Clock::system(),
        api_key: Secret::new(API_KEY),
        webhook_secret: Secret::new(WEBHOOK_SECRET),
        webhook_url: format!("http://{webhooks}/"),
        public_url: url.clone(),
        admin_token: None,
    };
    tokio::spawn(GatewaySimulator::open(options).await.unwrap().run(listener.into(), CancellationToken::new()));
    let mut sdk = installed("stripe-python/bin/python");
    sdk.args(["tests/it/stripe/sdk.py", &url, API_KEY, WEBHOOK_SECRET, &webhooks.port().to_string()]);
    assert!(sdk.status().await.unwrap().success());
}
