//! Calls the HTTP interface of a third party: payment gateway, carrier, or the provider of texts. Requests are signed, and each
//! has a time limit. Knows no orders.

use std::sync::Arc;
use std::time::Duration;

use crate::http::http_client;
use reqwest::{Client, Method, StatusCode};
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::time::sleep;

use super::breaker::{self, BreakerReport, CircuitBreaker};
use super::http::MerchantKey;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a delayed call checks whether the circuit breaker admits it.
const BREAKER_POLL_INTERVAL: Duration = Duration::from_millis(500);
const _: () = assert!(REQUEST_TIMEOUT.as_secs() < breaker::OPEN_DURATION.as_secs());

#[derive(Debug, Error)]
pub enum CallError {
    #[error("the {party} does not respond: {error}")]
    NoResponse { party: &'static str, error: reqwest::Error },
    #[error("the {party} rejected the request: {status} {body}")]
    Rejected { party: &'static str, status: StatusCode, body: String },
}

impl CallError {
    /// A third party that rejects a single request still works.
    fn is_outage(&self) -> bool {
        match self {
            CallError::Rejected { status, .. } => status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS,
            CallError::NoResponse { .. } => true,
        }
    }
}

#[derive(Clone, Debug)]
pub struct ThirdPartyClient {
    /// For errors, for example `carrier`.
    name: &'static str,
    base_url: String,
    merchant: MerchantKey,
    http: Client,
    breaker: Option<Arc<CircuitBreaker>>,
}

impl ThirdPartyClient {
    /// `base_url` looks like `http://127.0.0.1:8088`. `merchant` signs the requests.
    pub fn new(name: &'static str, base_url: impl Into<String>, merchant: MerchantKey) -> ThirdPartyClient {
        ThirdPartyClient { name, base_url: base_url.into(), merchant, http: http_client(), breaker: None }
    }

    /// Stops calling for a while after several failures in a row. Calls wait until then, however long it takes, so only consumers
    /// should make them: a message that waits uses up none of its retries.
    #[must_use]
    pub fn with_breaker(self) -> ThirdPartyClient {
        let breaker = CircuitBreaker::new(self.merchant.clock.clone());
        ThirdPartyClient { breaker: Some(Arc::new(breaker)), ..self }
    }

    /// Sends a request. `target` is its path with the query, and `body` is JSON or empty.
    pub async fn call<T: DeserializeOwned>(&self, method: Method, target: &str, body: String) -> Result<T, CallError> {
        let Some(breaker) = &self.breaker else { return self.send(method, target, body).await };
        if !breaker.try_admit() {
            breaker.record_delay();
            while !breaker.try_admit() {
                sleep(BREAKER_POLL_INTERVAL).await;
            }
        }
        let result = self.send(method, target, body).await;
        breaker.record_result(!result.as_ref().is_err_and(CallError::is_outage));
        result
    }

    async fn send<T: DeserializeOwned>(&self, method: Method, target: &str, body: String) -> Result<T, CallError> {
        let party = self.name;
        let no_response = |error| CallError::NoResponse { party, error };
        let url = format!("{}{target}", self.base_url.trim_end_matches('/'));
        let request = self.http.request(method, url).timeout(REQUEST_TIMEOUT);
        let request = self.merchant.sign(request, target, body.as_bytes()).body(body);
        let response = request.send().await.map_err(no_response)?;
        let status = response.status();
        if status.is_success() {
            return response.json().await.map_err(no_response);
        }
        Err(CallError::Rejected { party, status, body: response.text().await.map_err(no_response)? })
    }

    /// Returns the state of the circuit breaker.
    pub fn report(&self) -> BreakerReport {
        self.breaker.as_ref().map(|breaker| breaker.report()).unwrap_or_default()
    }
}
