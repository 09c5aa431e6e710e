//! Calls the services of a stack over HTTP, as its users and its operator do. The session of a user is signed here, because a
//! login takes long on purpose.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail};
use reqwest::redirect::Policy;
use reqwest::{Client, Method};
use serde_json::{Value, json};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http::{ADMIN_HEADER, Problem, http_client_builder};
use shop_platform::signature::Secret;
use shop_simulators::gateway::CARD;
use uuid::Uuid;

use super::programs::{ADMIN_TOKEN, SESSION_KEY};

/// One user, or the operator.
#[derive(Clone, Debug)]
pub struct ApiClient {
    http: Client,
    id: String,
    /// A header with its value.
    credentials: (&'static str, String),
}

impl ApiClient {
    #[must_use]
    pub fn user(http: &Client, id: &str) -> Self {
        Self {
            http: http.clone(),
            id: id.to_owned(),
            credentials: ("authorization", format!("Bearer {}", session(id))),
        }
    }

    #[must_use]
    pub fn operator(http: &Client) -> Self {
        Self::with_admin_token(http, &Secret::new(ADMIN_TOKEN))
    }

    /// The operator of a shop that has other secrets than a demo.
    #[must_use]
    pub fn with_admin_token(http: &Client, token: &Secret) -> Self {
        let token = String::from_utf8_lossy(token.as_bytes()).into_owned();
        Self { http: http.clone(), id: "operator".to_owned(), credentials: (ADMIN_HEADER, token) }
    }

    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    pub async fn get(&self, at: SocketAddr, path: &str) -> Result<Value> {
        accepted(self.request(Method::GET, at, path, &Value::Null).await?)
    }

    pub async fn post(&self, at: SocketAddr, path: &str, body: &Value) -> Result<Value> {
        accepted(self.request(Method::POST, at, path, body).await?)
    }

    pub async fn put(&self, at: SocketAddr, path: &str, body: &Value) -> Result<Value> {
        accepted(self.request(Method::PUT, at, path, body).await?)
    }

    /// Places an order for one unit of a product. Returns its id.
    pub async fn place(&self, orders: SocketAddr, product: &str) -> Result<String> {
        let placed = self.post(orders, "/orders", &json!({"items": [{"product": product}]})).await?;
        Ok(placed["id"].as_str().with_context(|| format!("the order has no id: {placed}"))?.to_owned())
    }

    /// Starts the payment of an order with a card that works. Returns the gateway's id of the payment.
    pub async fn pay(&self, orders: SocketAddr, order: &str) -> Result<String> {
        let started = self.post(orders, &format!("/orders/{order}/pay"), &by_card()).await?;
        Ok(started["gateway_id"].as_str().with_context(|| format!("the payment has no id: {started}"))?.to_owned())
    }

    /// Returns the response, or the service's rejection. Each request has an idempotency key of its own.
    pub async fn request(
        &self,
        method: Method,
        at: SocketAddr,
        path: &str,
        body: &Value,
    ) -> Result<Result<Value, Problem>> {
        let request =
            self.http.request(method, format!("http://{at}{path}")).header(self.credentials.0, &self.credentials.1);
        let request = request.header("idempotency-key", Uuid::now_v7().to_string());
        let reply = request.json(body).send().await?;
        if reply.status().is_success() { Ok(Ok(reply.json().await?)) } else { Ok(Err(reply.json().await?)) }
    }
}

/// The body of a payment with a card that works.
#[must_use]
pub fn by_card() -> Value {
    json!({"method": CARD})
}

/// Presses "pay" or "decline" on the gateway's page of a payment, which leads to the payment's `return_url`.
pub async fn decide_at_gateway(gateway: SocketAddr, payment: &str, pays: bool) -> Result<()> {
    let http = http_client_builder().redirect(Policy::none()).build()?;
    let request = http.post(format!("http://{gateway}/checkout/{payment}")).form(&[("pay", pays)]);
    Ok(request.send().await?.error_for_status().map(drop)?)
}

/// The token that the user would get for his password.
#[must_use]
pub fn session(user: &str) -> String {
    AccessControl::new(Clock::system(), Secret::new(SESSION_KEY), None).session(user).token
}

fn accepted(response: Result<Value, Problem>) -> Result<Value> {
    match response {
        Ok(value) => Ok(value),
        Err(problem) => bail!("{problem}"),
    }
}
