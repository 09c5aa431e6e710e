//! The HTTP client of one user during a soak. It retries a request, with the same idempotency key, until the shop
//! responds.

use std::net::SocketAddr;
use std::time::Duration;

use flash_sale::buyer::{Buyer, BuyerRequestError};
use flash_sale::purchases::PurchaseResponse;
use reqwest::{Client, Method, RequestBuilder};
use seckill_demo::stack::api_client;
use seckill_demo::stack::programs::{ADMIN_TOKEN, StackAddresses};
use serde_json::Value;
use shop_platform::http::{ADMIN_HEADER, Problem};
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

    /// Sends a request as an operator, and ignores a rejection.
    pub(super) async fn operate(&self, method: Method, at: SocketAddr, path: &str, body: &Value) {
        let request = || self.http.request(method.clone(), format!("http://{at}{path}")).json(body);
        let _ = retry_until_response(|| try_send(request().header(ADMIN_HEADER, ADMIN_TOKEN))).await;
    }

    /// Returns `None` if the order does not reach the state soon, for example because a callback was lost.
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
