//! The HTTP interfaces of the carrier and of the SMS provider as a merchant sees them: their requests, and a client for each.

use std::sync::Arc;

use reqwest::Method;
use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::breaker::CircuitBreaker;
use crate::http::MerchantKey;
use crate::third_party::{CallError, ThirdPartyClient};

/// Several requests in one call. It fails if one of them does.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Batch")]
#[serde(deny_unknown_fields)]
pub struct BatchRequest<T> {
    pub items: Vec<T>,
}

/// A merchant's request to take a parcel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ParcelHandoverRequest {
    /// The merchant's id of the order.
    pub order_id: String,
}

/// The carrier's response to a handover or a recall.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ParcelReceipt {
    pub order_id: String,
    pub tracking_id: String,
    pub taken_ms: Option<i64>,
    pub recalled_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema)]
#[sea_orm(rs_type = "String", db_type = "String(StringLen::N(8))")]
#[serde(rename_all = "snake_case")]
pub enum NotificationChannel {
    #[sea_orm(string_value = "sms")]
    Sms,
    #[sea_orm(string_value = "push")]
    Push,
}

/// A merchant's request to send a text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TextMessageRequest {
    /// A repeated request with the same key sends nothing.
    pub key: String,
    pub channel: NotificationChannel,
    /// The merchant's id of the user. The provider has the number and the device.
    pub recipient: String,
    pub text: String,
}

/// The part of the provider's response that a merchant reads.
#[derive(Clone, Debug, Deserialize)]
pub struct TextMessageReceipt {
    pub key: String,
    pub sent_ms: i64,
}

/// A carrier that is not called for a while after several failures.
#[derive(Clone, Debug)]
pub struct CarrierClient(ThirdPartyClient);

impl CarrierClient {
    pub fn new(base_url: impl Into<String>, merchant: MerchantKey) -> CarrierClient {
        CarrierClient(ThirdPartyClient::new("carrier", base_url, "/parcels", merchant))
    }

    /// Hands parcels over. Repeated calls return the same parcels.
    pub async fn take(&self, items: Vec<ParcelHandoverRequest>) -> Result<Vec<ParcelReceipt>, CallError> {
        self.0.call_with_breaker(Method::POST, "/parcels", json!(BatchRequest { items }).to_string()).await
    }

    /// Gets a parcel back. The carrier does not take it later either.
    pub async fn recall(&self, order_id: &str) -> Result<ParcelReceipt, CallError> {
        // An order's id needs no escaping.
        self.0.call_with_breaker(Method::DELETE, &format!("/parcels/{order_id}"), String::new()).await
    }

    pub fn breaker(&self) -> Arc<CircuitBreaker> {
        self.0.breaker.clone()
    }
}

/// A provider of texts that is not called for a while after several failures.
#[derive(Clone, Debug)]
pub struct NotificationClient(ThirdPartyClient);

impl NotificationClient {
    pub fn new(base_url: impl Into<String>, merchant: MerchantKey) -> NotificationClient {
        NotificationClient(ThirdPartyClient::new("provider of texts", base_url, "/texts", merchant))
    }

    pub async fn send(&self, items: Vec<TextMessageRequest>) -> Result<Vec<TextMessageReceipt>, CallError> {
        self.0.call_with_breaker(Method::POST, "/texts", json!(BatchRequest { items }).to_string()).await
    }

    pub fn breaker(&self) -> Arc<CircuitBreaker> {
        self.0.breaker.clone()
    }
}
