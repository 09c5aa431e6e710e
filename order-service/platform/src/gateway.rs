//! The payment gateway's HTTP interface as a merchant sees it: its requests, its reports, and a client.

use reqwest::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::http::MerchantKey;
use crate::third_party::{CallError, ThirdPartyClient};

/// The gateway's report of a payment: it was charged, and perhaps refunded later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChargeReport {
    pub charge_id: String,
    pub pay_id: String,
    pub order_id: String,
    pub amount_minor: i64,
    pub currency: String,
    #[serde(default)]
    pub refunded: bool,
}

/// The position in a statement after which the next page begins: the last charge's `changed_ms` and `id`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatementCursor {
    #[serde(default)]
    pub after_ms: i64,
    #[serde(default)]
    pub after_id: String,
}

/// A part of the statement, in the order of the changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatementPage {
    pub charges: Vec<ChargeReport>,
    /// `None` at the end.
    pub next: Option<StatementCursor>,
    /// No change before this time can still appear, in Unix milliseconds of the gateway's clock.
    pub complete_ms: i64,
}

/// A merchant's request for a charge. Each `pay_id` is charged once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChargeRequest {
    pub pay_id: String,
    pub order_id: String,
    pub amount_minor: i64,
    pub currency: String,
    pub callback_url: String,
}

/// The part of the gateway's response to a charge or a refund that a merchant reads.
#[derive(Clone, Debug, Deserialize)]
pub struct ChargeReceipt {
    /// The gateway's id of the charge.
    pub id: String,
}

#[derive(Clone, Debug)]
pub struct GatewayClient(ThirdPartyClient);

impl GatewayClient {
    /// `base_url` looks like `http://127.0.0.1:8082`. `merchant` signs the requests.
    pub fn new(base_url: impl Into<String>, merchant: MerchantKey) -> GatewayClient {
        GatewayClient(ThirdPartyClient::new("payment gateway", base_url, merchant))
    }

    pub async fn charge(&self, request: &ChargeRequest) -> Result<ChargeReceipt, CallError> {
        self.0.call(Method::POST, "/charge", json!(request).to_string()).await
    }

    pub async fn refund(&self, pay_id: &str) -> Result<ChargeReceipt, CallError> {
        self.0.call_with_breaker(Method::POST, "/refund", json!({ "pay_id": pay_id }).to_string()).await
    }

    /// Returns the charge of a payment. If there is none, the gateway will never make one.
    pub async fn cancel(&self, pay_id: &str) -> Result<Option<ChargeReport>, CallError> {
        self.0.call_with_breaker(Method::POST, "/cancel", json!({ "pay_id": pay_id }).to_string()).await
    }

    pub async fn statement(&self, after: &StatementCursor) -> Result<StatementPage, CallError> {
        // An id of the gateway needs no escaping.
        let target = format!("/statement?after_ms={}&after_id={}", after.after_ms, after.after_id);
        self.0.call(Method::GET, &target, String::new()).await
    }
}
