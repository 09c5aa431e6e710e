//! Calls the HTTP interface of the carrier or of the provider of texts. Requests are signed, and each has a
//! timeout.

use std::sync::Arc;
use std::time::Duration;

use crate::http::http_client;
use reqwest::{Client, Method, StatusCode};
use serde::de::{DeserializeOwned, IgnoredAny};
use thiserror::Error;

use super::breaker::{self, CircuitBreaker};
use super::http::MerchantKey;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const _: () = assert!(2 * REQUEST_TIMEOUT.as_secs() <= breaker::OPEN_DURATION.as_secs());
const EMPTY_BATCH: &str = r#"{"items":[]}"#;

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
    fn is_outage(&self) -> bool {
        match self {
            CallError::Rejected { status, .. } => status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS,
            CallError::NoResponse { .. } | CallError::BreakerOpen { .. } => true,
        }
    }
}

#[derive(Clone, Debug)]
pub struct ThirdPartyClient {
    /// For errors, for example `carrier`.
    name: &'static str,
    base_url: String,
    /// A path that takes a batch.
    batch_path: &'static str,
    merchant: MerchantKey,
    http: Client,
    pub(crate) breaker: Arc<CircuitBreaker>,
}

impl ThirdPartyClient {
    /// `base_url` looks like `http://127.0.0.1:8088`. `merchant` signs the requests.
    pub fn new(
        name: &'static str,
        base_url: impl Into<String>,
        batch_path: &'static str,
        merchant: MerchantKey,
    ) -> ThirdPartyClient {
        let breaker = Arc::new(CircuitBreaker::new(merchant.clock.clone()));
        ThirdPartyClient { name, base_url: base_url.into(), batch_path, merchant, http: http_client(), breaker }
    }

    /// Sends a request, or fails at once while the circuit breaker is open.
    pub async fn call_with_breaker<T: DeserializeOwned + Sync>(
        &self,
        method: Method,
        target: &str,
        body: String,
    ) -> Result<T, CallError> {
        if !self.breaker.try_admit() {
            return Err(CallError::BreakerOpen { party: self.name });
        }
        let result = self.call(method, target, body).await;
        let is_outage = match result.as_ref().err() {
            None => false,
            // One item can cause these statuses too, for example a text to a recipient who is over a rate limit. A partner that
            // also fails an empty batch is down.
            Some(CallError::Rejected {
                status: StatusCode::INTERNAL_SERVER_ERROR | StatusCode::TOO_MANY_REQUESTS,
                ..
            }) => {
                let probe = self.call::<IgnoredAny>(Method::POST, self.batch_path, EMPTY_BATCH.to_owned()).await;
                probe.is_err_and(|error| error.is_outage())
            }
            Some(error) => error.is_outage(),
        };
        self.breaker.record_result(!is_outage);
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
