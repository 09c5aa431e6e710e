//! The HTTP client of one user during a soak. It retries a request, with the same idempotency key, until the shop
//! responds.

use std::net::SocketAddr;
use std::time::Duration;

use flash_sale::buyer::{Buyer, BuyerRequestError};
use flash_sale::purchases::PurchaseResponse;
use reqwest::{Client, Method, RequestBuilder};
use seckill_demo::stack::api_client;
use seckill_demo::stack::programs::{ADMIN_TOKEN, StackAddresses};
use serde_json::{Value, json};
use shop_platform::http::{ADMIN_HEADER, Problem};
use shop_simulators::gateway::{ALIPAY, CARD};
use tokio::time::{sleep, timeout};

/// A service that was killed during a request never responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug)]
pub(super) struct ShopClient {
    pub id: String,
    pub at: StackAddresses,
    http: Client,
    session: String,
}

impl ShopClient {
    pub(super) fn new(http: &Client, at: StackAddresses, id: String) -> Self {
        Self { session: api_client::session(&id), id, at, http: http.clone() }
    }

    pub(super) async fn get(&self, at: SocketAddr, path: &str) -> Option<Value> {
        self.request(Method::GET, at, path, None, &Value::Null).await.ok()
    }

    pub(super) async fn post(&self, at: SocketAddr, path: &str) -> Option<Value> {
        self.request(Method::POST, at, path, None, &Value::Null).await.ok()
    }

    /// Retries until there is a response. Fails if the shop rejects the request permanently.
    pub(super) async fn request(
        &self,
        method: Method,
        at: SocketAddr,
        path: &str,
        key: Option<&str>,
        body: &Value,
    ) -> Result<Value, Problem> {
        retry_until_response(|| {
            let request = self.http.request(method.clone(), format!("http://{at}{path}")).bearer_auth(&self.session);
            try_send(request.header("idempotency-key", key.unwrap_or("-")).json(body))
        })
        .await
    }

    /// Pays by card, and tries again if the bank declines. Returns the gateway's id of the payment.
    pub(super) async fn pay(&self, order: &str) -> Option<String> {
        self.start_payment(order, CARD).await
    }

    /// Starts a payment that needs the buyer, and approves or declines it on the gateway's page.
    pub(super) async fn decide_on_page(&self, order: &str, pays: bool) {
        if let Some(payment) = self.start_payment(order, ALIPAY).await {
            let _ = timeout(RESPONSE_TIMEOUT, api_client::decide_at_gateway(self.at.gateway, &payment, pays)).await;
        }
    }

    async fn start_payment(&self, order: &str, method: &str) -> Option<String> {
        let request = json!({"method": method, "return_url": format!("http://{}/", self.at.proxy)});
        loop {
            match self.request(Method::POST, self.at.orders, &format!("/orders/{order}/pay"), None, &request).await {
                Err(problem) if problem.name() == "payment_declined" => {}
                response => return Some(response.ok()?["gateway_id"].as_str()?.to_owned()),
            }
        }
    }

    /// Sends a request as an operator, and ignores a rejection.
    pub(super) async fn operate(&self, method: Method, at: SocketAddr, path: &str, body: &Value) {
        let request = || self.http.request(method.clone(), format!("http://{at}{path}")).json(body);
        let _ = retry_until_response(|| try_send(request().header(ADMIN_HEADER, ADMIN_TOKEN))).await;
    }

    /// Returns `None` if the order does not reach the state soon, for example because a webhook was lost.
    pub(super) async fn wait_for_state(&self, order: &str, state: &str) -> Option<()> {
        let polling = async {
            while self.get(self.at.orders, &format!("/orders/{order}")).await?["state"] != state {
                sleep(RETRY_INTERVAL).await;
            }
            Some(())
        };
        timeout(RESPONSE_TIMEOUT, polling).await.ok()?
    }

    /// Buys in a flash sale. Posts the same ticket until there is a response, so this makes one purchase at most.
    pub(super) async fn buy(&self, sale: &str, quantity: i64) -> Result<PurchaseResponse, Problem> {
        let buyer = Buyer::new(&self.http, format!("http://{}/sales/{sale}", self.at.sale), &self.session);
        let ticket = retry_until_response(|| async { decided(buyer.ticket().await) }).await?.ticket;
        retry_until_response(|| async { decided(buyer.purchase(&ticket, quantity).await) }).await
    }
}

/// Retries until there is a response: `request` returns `None` if the shop gives none now.
async fn retry_until_response<T, F>(request: impl Fn() -> F) -> Result<T, Problem>
where
    F: Future<Output = Option<Result<T, Problem>>>,
{
    loop {
        if let Ok(Some(response)) = timeout(RESPONSE_TIMEOUT, request()).await {
            return response;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns `None` if the sale has not decided, because a part of the shop is down.
fn decided<T>(result: Result<T, BuyerRequestError>) -> Option<Result<T, Problem>> {
    match result {
        Ok(response) => Some(Ok(response)),
        Err(BuyerRequestError::Rejected(problem)) if problem.status().is_client_error() => Some(Err(problem)),
        Err(_) => None,
    }
}

/// Returns `None` if the shop gives no response now.
async fn try_send(request: RequestBuilder) -> Option<Result<Value, Problem>> {
    let response = request.send().await.ok()?;
    if response.status().is_client_error() {
        return Some(Err(response.json().await.ok()?));
    }
    let response = response.error_for_status().ok()?;
    Some(Ok(response.json().await.ok()?))
}
