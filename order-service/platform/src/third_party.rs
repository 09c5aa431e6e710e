//! Calls the HTTP interface of a third party: payment gateway, carrier, or the provider of texts. Requests are signed, and each
//! has a time limit. Knows no orders.

use std::sync::Arc;
use std::time::Duration;

use crate::http::http_client;
use reqwest::{Client, Method, StatusCode};
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::breaker::{self, CircuitBreaker};
use super::http::MerchantKey;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const _: () = assert!(REQUEST_TIMEOUT.as_secs() < breaker::OPEN_DURATION.as_secs());

#[derive(Debug, Error)]
pub enum CallError {
    #[error("the {party} does not respond: {error}")]
    NoResponse { party: &'static str, error: reqwest::Error },
    #[error("the {party} has failed several times in a row, so it is not called for a while")]
    BreakerOpen { party: &'static str },
    #[error("the {party} rejected the request: {status} {body}")]
    Rejected { party: &'static str, status: StatusCode, body: String },
}

impl CallError {
    /// Returns true if the error counts towards opening the circuit breaker. Status 500 does not, because one bad item
    /// of a batch can cause it. The consumer finds that item by splitting the batch.
    fn is_outage(&self) -> bool {
        match self {
            CallError::Rejected { status, .. } => matches!(status.as_u16(), 429 | 502..=504),
            CallError::NoResponse { .. } | CallError::BreakerOpen { .. } => true,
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
    pub(crate) breaker: Arc<CircuitBreaker>,
}

impl ThirdPartyClient {
    /// `base_url` looks like `http://127.0.0.1:8088`. `merchant` signs the requests.
    pub fn new(name: &'static str, base_url: impl Into<String>, merchant: MerchantKey) -> ThirdPartyClient {
        let breaker = Arc::new(CircuitBreaker::new(merchant.clock.clone()));
        ThirdPartyClient { name, base_url: base_url.into(), merchant, http: http_client(), breaker }
    }

    /// Sends a request, or fails at once while the circuit breaker is open.
    pub async fn call_with_breaker<T: DeserializeOwned>(
        &self,
        method: Method,
        target: &str,
        body: String,
    ) -> Result<T, CallError> {
        if !self.breaker.try_admit() {
            return Err(CallError::BreakerOpen { party: self.name });
        }
        let result = self.call(method, target, body).await;
        self.breaker.record_result(!result.as_ref().is_err_and(CallError::is_outage));
        result
    }

    /// Sends a request. `target` is its path with the query, and `body` is JSON or empty.
    pub async fn call<T: DeserializeOwned>(&self, method: Method, target: &str, body: String) -> Result<T, CallError> {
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
}
