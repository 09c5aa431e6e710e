//! What walks and fault switches need: the services, their clients, and waiting for a condition.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use flash_sale::buyer::Buyer;
use reqwest::Client;
use serde_json::{Value, json};
use shop_platform::http::http_client;
use shop_simulators::gateway::tables::intent;
use shop_simulators::gateway::{CARD, GatewayFaultPlan};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::load::buyers::client_from;
use crate::stack::api_client::{self, ApiClient};
use crate::stack::programs::StackAddresses;

/// The limit of each wait for the shop. It must suffice on a busy machine, and for a failed message, which is delivered
/// again after 10, 40 and 100 seconds.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(crate) struct ShopDriver {
    pub(crate) at: StackAddresses,
    http: Client,
    /// A fault of the gateway hits the next request of anybody. Whoever plans one has the gateway alone until it has hit.
    gateway: Arc<RwLock<()>>,
    payers: Arc<Mutex<BTreeSet<String>>>,
}

impl ShopDriver {
    pub(crate) fn new(at: StackAddresses) -> Self {
        Self { at, http: http_client(), gateway: Arc::default(), payers: Arc::default() }
    }

    pub(crate) fn user(&self, id: &str) -> ApiClient {
        ApiClient::user(&self.http, id)
    }

    /// The user in front of a flash sale, who comes through nginx and from an address that no other user has.
    pub(crate) fn buyer(&self, sale: &str, user: &str) -> Result<Buyer> {
        let mut hasher = DefaultHasher::new();
        user.hash(&mut hasher);
        let [a, b, c, ..] = hasher.finish().to_be_bytes();
        let http = client_from(Ipv4Addr::new(127, a, b, c))?;
        Ok(Buyer::new(&http, format!("http://{}/sales/{sale}", self.at.proxy), api_client::session(user)))
    }

    pub(crate) fn operator(&self) -> ApiClient {
        ApiClient::operator(&self.http)
    }

    /// While this is held, nobody plans a fault of the gateway.
    pub(crate) async fn share_gateway(&self) -> RwLockReadGuard<'_, ()> {
        self.gateway.read().await
    }

    /// While this is held, nobody else pays.
    pub(crate) async fn gateway_alone(&self) -> RwLockWriteGuard<'_, ()> {
        self.gateway.write().await
    }

    /// Everybody who began a payment.
    pub(crate) fn payers(&self) -> BTreeSet<String> {
        self.payers.lock().expect("nobody panics with this lock").clone()
    }

    /// Places an order for one unit, and pays it. Returns the ids of order and payment.
    pub(crate) async fn buy(&self, buyer: &ApiClient, product: &str) -> Result<(String, String)> {
        let _share = self.share_gateway().await;
        self.buy_now(buyer, product).await
    }

    /// Does not care what others do at the gateway.
    pub(crate) async fn buy_now(&self, buyer: &ApiClient, product: &str) -> Result<(String, String)> {
        let order = buyer.place(self.at.orders, product).await?;
        let payment = self.start_payment(buyer, &order).await?;
        self.reaches(buyer, &order, "paid").await?;
        Ok((order, payment))
    }

    /// Returns the gateway's id of the payment. The order is paid when the gateway's webhook has arrived.
    pub(crate) async fn start_payment(&self, buyer: &ApiClient, order: &str) -> Result<String> {
        text(&self.start_payment_by(CARD, buyer, order).await?, "gateway_id")
    }

    pub(crate) async fn start_payment_by(&self, method: &str, buyer: &ApiClient, order: &str) -> Result<Value> {
        self.payers.lock().expect("nobody panics with this lock").insert(buyer.id().to_owned());
        let request = json!({"method": method, "return_url": format!("http://{}/", self.at.proxy)});
        buyer.post(self.at.orders, &format!("/orders/{order}/pay"), &request).await
    }

    /// Waits until the order was in this state, and returns it. It may have moved on since.
    pub(crate) async fn reaches(&self, buyer: &ApiClient, order: &str, state: &str) -> Result<Value> {
        let (path, since) = (format!("/orders/{order}"), format!("{state}_ms"));
        let poll = || async { buyer.get(self.at.orders, &path).await.ok().filter(|order| order[&since].is_i64()) };
        until(&format!("order {order} to be {state}"), poll).await
    }

    /// Waits until the red packet of an order is in this state, and returns it.
    pub(crate) async fn packet_becomes(&self, buyer: &ApiClient, order: &str, state: &str) -> Result<Value> {
        let path = format!("/packets/{order}");
        let poll = || async { buyer.get(self.at.red_packets, &path).await.ok().filter(|it| it["state"] == state) };
        until(&format!("the red packet of order {order} to be {state}"), poll).await
    }

    /// Returns the money of a paid order as an operator, because the parcel may have left, and waits until the buyer has it.
    pub(crate) async fn refund(&self, buyer: &ApiClient, order: &str) -> Result<Value> {
        let _share = self.share_gateway().await;
        self.operator().post(self.at.orders, &format!("/orders/{order}/return"), &Value::Null).await?;
        self.reaches(buyer, order, "refunded").await
    }

    /// Reads a payment from the gateway's books.
    pub(crate) async fn at_gateway(&self, payment: &str) -> Result<intent::Model> {
        Ok(serde_json::from_value(self.operator().get(self.at.gateway, &format!("/payments/{payment}")).await?)?)
    }

    /// Compares the payments with the gateway's events, as the order service does once a minute.
    pub(crate) async fn reconcile(&self) -> Result<()> {
        self.operator().post(self.at.orders, "/reconciliation", &Value::Null).await.map(drop)
    }

    /// Lets `action` run into faults of the gateway. Returns once all of them have hit.
    pub(crate) async fn with_faults<T>(
        &self,
        plan: GatewayFaultPlan,
        action: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let _alone = self.gateway_alone().await;
        let (operator, gateway) = (self.operator(), self.at.gateway);
        operator.put(gateway, "/faults", &json!(plan)).await?;
        let done = action.await?;
        let none_left = json!(GatewayFaultPlan::default());
        let poll = || async { operator.get(gateway, "/faults").await.ok().filter(|left| *left == none_left) };
        until("the gateway's faults to hit", poll).await?;
        Ok(done)
    }
}

pub(crate) fn text(value: &Value, field: &str) -> Result<String> {
    Ok(value[field].as_str().with_context(|| format!("no {field} in {value}"))?.to_owned())
}

pub(crate) fn number(value: &Value, field: &str) -> Result<i64> {
    value[field].as_i64().with_context(|| format!("no number {field} in {value}"))
}

/// Repeats an idempotent operation until it succeeds. It reports the last error after the timeout.
pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(what: &str, attempt: impl Fn() -> F) -> Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if let Ok(value) = Box::pin(attempt()).await {
            return Ok(value);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Box::pin(attempt()).await.with_context(|| format!("waited {} s for {what}", TIMEOUT.as_secs()))
}

/// Polls until there is a value, or until the timeout.
pub async fn until<T, F: Future<Output = Option<T>>>(what: &str, poll: impl Fn() -> F) -> Result<T> {
    retry(what, || async { poll().await.context("it did not happen") }).await
}
