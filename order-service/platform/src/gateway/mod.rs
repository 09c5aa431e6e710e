//! What the shop needs from a payment gateway, in the shop's own words. Only the module `stripe` knows Stripe's API. For another
//! gateway, such as Alipay's own API, write a [`GatewayClient`] with the same methods.

mod stripe;

use futures_util::{StreamExt, stream};
use thiserror::Error;

pub use self::stripe::{
    GatewayClient, WEBHOOK_SIGNATURE_HEADER, charge_step_minor, convertible_charge_minor, minimum_charge_minor,
    supports_currency,
};
use crate::signature::{Secret, SignatureError};

/// The limit of concurrent requests for a batch of messages. Stripe allows about 25 requests a second for each endpoint, and
/// buyers need their share.
const MAX_CONCURRENT_REQUESTS: usize = 8;

/// Sends the requests for a batch of messages, a few at a time. Returns the responses in the order of the requests.
pub async fn send_all<F: Future>(requests: Vec<F>) -> Vec<F::Output> {
    stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS).collect().await
}

#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// For example `https://api.stripe.com`, or the simulator's `http://127.0.0.1:8082`.
    pub url: String,
    pub api_key: Secret,
    /// The key with which the gateway signs its webhooks.
    pub webhook_secret: Secret,
}

/// A payment to create. It charges nobody until it is confirmed.
#[derive(Clone, Copy, Debug)]
pub struct NewPayment<'a> {
    pub order_id: &'a str,
    pub amount_minor: i64,
    /// An ISO 4217 code, such as `CNY`.
    pub currency: &'a str,
    /// The gateway's id of the buyer's card, such as `pm_card_visa`, or a kind of wallet, such as `alipay`.
    pub method: &'a str,
}

/// A payment as the gateway had it when it responded. Reports that were read at the same time can arrive in any order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PaymentReport {
    /// The gateway's id of the payment.
    pub id: String,
    /// `None` if another application of the same account has created the payment.
    pub order_id: Option<String>,
    /// What the buyer was charged, or is going to be.
    pub amount_minor: i64,
    pub currency: String,
    pub status: PaymentStatus,
    pub refunds: RefundTotals,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PaymentStatus {
    Unconfirmed,
    /// The buyer has to approve the payment on the gateway's page.
    NeedsBuyer {
        url: String,
    },
    /// The bank has not decided yet. The payment cannot be cancelled meanwhile.
    Processing,
    /// `reason` is a sentence for the buyer.
    Declined {
        reason: String,
    },
    Cancelled,
    Charged,
}

/// All refunds of a payment, including those that the gateway's staff have made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefundTotals {
    pub succeeded_minor: i64,
    pub pending_minor: i64,
    /// The number of refunds that have failed. A refund can fail days after it has succeeded.
    pub failures: i64,
    /// Why the newest failed refund has failed.
    pub failure_reason: Option<String>,
    /// Grows with each change of a refund, so the report with the higher version is the newer one. It is 0 without refunds.
    pub version: i64,
}

impl PaymentReport {
    /// Returns the part of the amount that no refund covers.
    pub fn refundable_minor(&self) -> i64 {
        self.amount_minor - self.refunds.succeeded_minor - self.refunds.pending_minor
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Charge,
    Refund,
}

/// A part of the list of changed payments.
#[derive(Clone, Debug)]
pub struct ChangePage {
    /// The gateway's ids of the payments.
    pub payment_ids: Vec<String>,
    /// The cursor of the next page. `None` at the end.
    pub next: Option<String>,
    /// The gateway's clock at the time of its response, in Unix milliseconds.
    pub now_ms: i64,
}

#[derive(Debug, Error)]
pub enum GatewayError {
    /// The request may have had its effect. It is safe to repeat.
    #[error("the payment gateway is unavailable: {0}")]
    Unavailable(String),
    /// The request may have had its effect, or may still get it. Its idempotency key gets this error from now on.
    #[error("the payment gateway had an internal error: {0}")]
    Internal(String),
    /// The request had no effect, and repeating it will not help.
    #[error("{0}")]
    Rejected(String),
    /// The account has no such payment.
    #[error("{0}")]
    NotFound(String),
}

#[derive(Debug, Error)]
pub enum WebhookError {
    #[error(transparent)]
    Signature(#[from] SignatureError),
    #[error("the webhook's body is not an event: {0}")]
    Body(#[from] serde_json::Error),
}
