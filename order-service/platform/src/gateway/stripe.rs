//! Calls [Stripe's API](https://docs.stripe.com/api): PaymentIntents, refunds, events and webhooks. The simulator serves the same
//! subset.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use jiff::fmt::rfc2822::DateTimeParser;
use reqwest::header::DATE;
use reqwest::{Certificate, Client, Method, RequestBuilder, Response, StatusCode};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::{
    ChangeKind, ChangePage, GatewayError, GatewayOptions, NewPayment, PaymentReport, PaymentStatus, RefundTotals,
    WebhookError,
};
use crate::breaker::{self, CircuitBreaker};
use crate::clock::Clock;
use crate::http::http_client_builder;
use crate::signature::{self, SignatureError};

pub const WEBHOOK_SIGNATURE_HEADER: &str = "stripe-signature";

/// Responses have this version's fields, whatever the account's default is.
const API_VERSION: &str = "2026-09-30.endive";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const _: () = assert!(REQUEST_TIMEOUT.as_secs() + PROBE_TIMEOUT.as_secs() <= breaker::OPEN_DURATION.as_secs());
/// The largest page that Stripe returns.
const PAGE_SIZE: &str = "100";

/// Returns false for the currencies that Stripe counts in other units than ISO 4217 does. An amount would be off by a factor of 100.
pub fn supports_currency(currency: &str) -> bool {
    !matches!(currency, "ISK" | "MGA" | "UGX")
}

/// Returns the number of which each amount must be a multiple. In Stripe's currencies with three decimals, the last one must be 0.
pub fn charge_step_minor(currency: &str) -> i64 {
    if matches!(currency, "BHD" | "JOD" | "KWD" | "OMR" | "TND") { 10 } else { 1 }
}

/// Returns [the smallest amount that Stripe charges](https://docs.stripe.com/currencies#minimum-and-maximum-charge-amounts)
/// on an account that settles in this currency.
pub fn minimum_charge_minor(currency: &str) -> i64 {
    match currency {
        "GBP" => 30,
        "AED" | "MYR" | "PLN" | "RON" => 200,
        "DKK" => 250,
        "NOK" | "SEK" => 300,
        "HKD" => 400,
        // Stripe converts CNY to the account's currency. This amount is above 0.50 USD, 0.50 EUR and 4.00 HKD.
        "CNY" => 500,
        "MXN" | "THB" => 1_000,
        "CZK" => 1_500,
        "HUF" => 17_500,
        // This is right for USD, EUR, JPY and several others. Add your currency if it needs more.
        _ => 50,
    }
}

/// Returns an amount that Stripe charges whatever currency the account settles in.
///
/// Stripe converts a charge to that currency, and applies its minimum there. So 0.30 GBP is too little for an account in USD. The
/// minimums are worth up to about 0.70 USD, and these amounts about 1 USD, which leaves room for exchange rates to move.
pub fn convertible_charge_minor(currency: &str) -> i64 {
    match currency {
        "CAD" | "SGD" => 140,
        "AUD" | "NZD" | "JPY" => 170,
        "BHD" | "KWD" | "OMR" => 400,
        "AED" | "MYR" | "PLN" | "RON" => 450,
        // This is enough for an account in USD, EUR, GBP or HKD.
        "CNY" => 500,
        "BRL" | "DKK" | "JOD" => 700,
        "HKD" => 800,
        "NOK" | "SEK" => 1_100,
        "KRW" => 1_500,
        "CZK" | "MXN" => 2_200,
        "THB" | "TND" | "TWD" => 3_500,
        "INR" => 9_000,
        "HUF" => 35_000,
        // This is right for USD, EUR, GBP and CHF. Add your currency if it needs more.
        _ => 100,
    }
}

#[derive(Clone, Debug)]
pub struct GatewayClient {
    options: GatewayOptions,
    http: Client,
    clock: Clock,
    breaker: Arc<CircuitBreaker>,
}

impl GatewayClient {
    /// Fails if the URL needs TLS and the system has no certificates.
    pub fn new(options: GatewayOptions, clock: Clock) -> anyhow::Result<GatewayClient> {
        let mut http = http_client_builder().timeout(REQUEST_TIMEOUT);
        if options.url.starts_with("https:") {
            let found = rustls_native_certs::load_native_certs();
            if found.certs.is_empty() {
                let cause = found.errors.first().map_or_else(|| "the system has none".into(), ToString::to_string);
                anyhow::bail!("no certificates for TLS ({cause}): install them, or name a file in SSL_CERT_FILE");
            }
            for certificate in found.certs {
                http = http.tls_certs_only([Certificate::from_der(&certificate)?]);
            }
        }
        let http = http.build().context("cannot set up the client of the payment gateway")?;
        Ok(GatewayClient { options, http, breaker: Arc::new(CircuitBreaker::new(clock.clone())), clock })
    }

    /// Returns the gateway's id of the new payment. Within a day, the same key returns the same payment.
    pub async fn create(&self, new: NewPayment<'_>, idempotency_key: &str) -> Result<String, GatewayError> {
        if !supports_currency(new.currency) {
            return Err(GatewayError::Rejected(format!("the shop cannot charge {}", new.currency)));
        }
        let method_field = if new.method.starts_with("pm_") { "payment_method" } else { "payment_method_data[type]" };
        let request = self.post("payment_intents", idempotency_key).form(&[
            ("amount", new.amount_minor.to_string().as_str()),
            ("currency", &new.currency.to_ascii_lowercase()),
            (method_field, new.method),
            ("metadata[order_id]", new.order_id),
        ]);
        Ok(self.send::<PaymentIntent>(request).await?.id)
    }

    /// Charges the buyer, or returns the page on which the buyer approves. That page leads back to `return_url`.
    pub async fn confirm(&self, id: &str, return_url: Option<&str>) -> Result<PaymentReport, GatewayError> {
        let request = self.post(&format!("payment_intents/{id}/confirm"), &format!("{id}-confirm"));
        match self.send::<PaymentIntent>(request.form(&[("return_url", return_url)])).await {
            Ok(intent) => Ok(intent.into_report(&[])),
            Err(GatewayError::Rejected(reason)) => {
                let mut report = self.payment(id).await?;
                if report.status == PaymentStatus::Unconfirmed {
                    report.status = PaymentStatus::Declined { reason };
                }
                Ok(report)
            }
            Err(error) => Err(error),
        }
    }

    /// Cancels a payment unless it is too late, and returns its state.
    pub async fn cancel(&self, id: &str) -> Result<PaymentReport, GatewayError> {
        // It has no idempotency key, because Stripe would repeat a rejection after the payment has become cancellable.
        let request = self.request(Method::POST, &format!("payment_intents/{id}/cancel"));
        // For stripe-mock 0.208.0, even a POST without parameters needs the content type of a form.
        match self.send::<PaymentIntent>(request.form(&())).await {
            Ok(intent) => Ok(intent.into_report(&[])),
            Err(GatewayError::Rejected(_)) => self.payment(id).await,
            Err(error) => Err(error),
        }
    }

    /// Reads a payment with its refunds.
    pub async fn payment(&self, id: &str) -> Result<PaymentReport, GatewayError> {
        let request = self.request(Method::GET, &format!("payment_intents/{id}"));
        let mut intent: PaymentIntent = self.send(request.query(&[("expand[]", "latest_charge.refunds")])).await?;
        let mut page = match intent.latest_charge.take() {
            Some(LatestCharge::Expanded { refunds }) => refunds,
            _ => return Ok(intent.into_report(&[])),
        };
        let mut refunds = Vec::new();
        loop {
            refunds.append(&mut page.data);
            let (Some(last), true) = (refunds.last(), page.has_more) else { return Ok(intent.into_report(&refunds)) };
            let query = [("payment_intent", id), ("limit", PAGE_SIZE), ("starting_after", &last.id)];
            page = self.send(self.request(Method::GET, "refunds").query(&query)).await?;
        }
    }

    /// Begins a refund. [`Self::payment`] tells how it ends.
    pub async fn refund(&self, id: &str, amount_minor: i64, idempotency_key: &str) -> Result<(), GatewayError> {
        let form = [("payment_intent", id), ("amount", &amount_minor.to_string())];
        self.send::<IgnoredAny>(self.post("refunds", idempotency_key).form(&form)).await.map(drop)
    }

    /// Lists the payments that have had such a change since a time, at most 30 days ago. `cursor` is the `next` of the last page.
    pub async fn changes(
        &self,
        kind: ChangeKind,
        since_ms: i64,
        cursor: Option<&str>,
    ) -> Result<ChangePage, GatewayError> {
        let event_type = match kind {
            ChangeKind::Charge => "payment_intent.succeeded",
            ChangeKind::Refund => "refund.*",
        };
        let query = [("type", event_type), ("created[gte]", &(since_ms / 1000).to_string()), ("limit", PAGE_SIZE)];
        let request = self.request(Method::GET, "events").query(&query).query(&[("starting_after", cursor)]);
        let response = self.execute(request).await?;
        let date = response.headers().get(DATE).map(|date| date.as_bytes()).unwrap_or_default();
        let now_ms = DateTimeParser::new().parse_timestamp(date).map_err(unavailable)?.as_millisecond();
        let events: List<Event> = response.json().await.map_err(unavailable)?;
        let next = if events.has_more { events.data.last().map(|event| event.id.clone()) } else { None };
        Ok(ChangePage { payment_ids: events.data.into_iter().filter_map(Event::payment_id).collect(), next, now_ms })
    }

    /// Checks [a webhook's signature](https://docs.stripe.com/webhooks#verify-manually), and returns the id of the payment that
    /// has changed. Returns `None` for an event about something else.
    pub fn read_webhook(&self, signature_header: &str, body: &[u8]) -> Result<Option<String>, WebhookError> {
        let values = |name| signature_header.split(',').filter_map(move |pair| pair.strip_prefix(name));
        let timestamp = values("t=").next().unwrap_or_default();
        let expected = self.options.webhook_secret.hmac_hex(&[timestamp.as_bytes(), b".", body]);
        // While a secret is being replaced, Stripe signs with both.
        if !values("v1=").any(|given| signature::constant_time_eq(given.as_bytes(), expected.as_bytes())) {
            return Err(SignatureError::Forged.into());
        }
        signature::check_age(timestamp, self.clock.now_ms())?;
        Ok(serde_json::from_slice::<Event>(body)?.payment_id())
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.request(method, format!("{}/v1/{path}", self.options.url.trim_end_matches('/')));
        let api_key = String::from_utf8_lossy(self.options.api_key.as_bytes());
        request.bearer_auth(api_key).header("stripe-version", API_VERSION)
    }

    fn post(&self, path: &str, idempotency_key: &str) -> RequestBuilder {
        self.request(Method::POST, path).header("idempotency-key", idempotency_key)
    }

    async fn send<T: DeserializeOwned>(&self, request: RequestBuilder) -> Result<T, GatewayError> {
        self.execute(request).await?.json().await.map_err(unavailable)
    }

    async fn execute(&self, request: RequestBuilder) -> Result<Response, GatewayError> {
        if !self.breaker.try_admit() {
            return Err(unavailable("it has failed several times in a row, so it is not called for a while"));
        }
        let response = request.send().await;
        let is_up = match response.as_ref().ok().map(Response::status) {
            // One payment can cause this status again and again, which must not keep other buyers from paying.
            Some(StatusCode::INTERNAL_SERVER_ERROR) => Box::pin(self.probe()).await,
            status => status.is_some_and(|status| !status.is_server_error()),
        };
        self.breaker.record_result(is_up);
        let response = response.map_err(unavailable)?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let message = response.json::<ErrorResponse>().await.ok().and_then(|body| body.error.message);
        match (status.as_u16(), message) {
            (400 | 402, Some(message)) => Err(GatewayError::Rejected(message)),
            (404, Some(message)) => Err(GatewayError::NotFound(message)),
            (500, message) => Err(GatewayError::Internal(message.unwrap_or_default())),
            (401 | 403, message) => {
                tracing::error!(%status, reason = message, "the payment gateway rejects the API key; check GATEWAY_API_KEY");
                Err(unavailable("it rejects the API key"))
            }
            // The other statuses say nothing about this request, such as a rate limit or a concurrent duplicate.
            (_, message) => Err(GatewayError::Unavailable(format!("{status} {}", message.unwrap_or_default()))),
        }
    }

    /// Returns whether the gateway serves a request that is about no particular payment.
    async fn probe(&self) -> bool {
        let request = self.request(Method::GET, "events").query(&[("limit", "1")]).timeout(PROBE_TIMEOUT);
        request.send().await.is_ok_and(|response| !response.status().is_server_error())
    }
}

fn unavailable(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> GatewayError {
    GatewayError::Unavailable(format!("{:#}", anyhow::Error::from_boxed(error.into())))
}

#[derive(Deserialize)]
struct PaymentIntent {
    id: String,
    status: IntentStatus,
    amount: i64,
    amount_received: Option<i64>,
    currency: String,
    metadata: Metadata,
    next_action: Option<NextAction>,
    last_payment_error: Option<ErrorObject>,
    latest_charge: Option<LatestCharge>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum IntentStatus {
    RequiresConfirmation,
    RequiresAction,
    RequiresPaymentMethod,
    Canceled,
    Succeeded,
    #[serde(other)]
    Processing,
}

#[derive(Deserialize)]
struct Metadata {
    order_id: Option<String>,
}

#[derive(Deserialize)]
struct NextAction {
    redirect_to_url: Option<Redirect>,
    alipay_handle_redirect: Option<Redirect>,
}

#[derive(Deserialize)]
struct Redirect {
    url: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum LatestCharge {
    Expanded { refunds: List<Refund> },
    Id(#[expect(dead_code, reason = "any other value must fail, and not count as no refunds")] String),
}

#[derive(Deserialize)]
struct Refund {
    id: String,
    amount: i64,
    status: RefundStatus,
    failure_reason: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum RefundStatus {
    Succeeded,
    #[serde(alias = "canceled")]
    Failed,
    #[serde(other)]
    Pending,
}

#[derive(Deserialize)]
struct List<T> {
    data: Vec<T>,
    has_more: bool,
}

#[derive(Deserialize)]
struct Event {
    id: String,
    #[serde(rename = "type")]
    kind: String,
    data: EventData,
}

#[derive(Deserialize)]
struct EventData {
    object: serde_json::Value,
}

#[derive(Deserialize)]
struct ErrorResponse {
    error: ErrorObject,
}

#[derive(Deserialize)]
struct ErrorObject {
    message: Option<String>,
}

impl PaymentIntent {
    fn into_report(self, refunds: &[Refund]) -> PaymentReport {
        let redirect =
            self.next_action.and_then(|action| action.redirect_to_url.or(action.alipay_handle_redirect)?.url);
        let status = match (self.status, redirect) {
            (IntentStatus::RequiresConfirmation, _) => PaymentStatus::Unconfirmed,
            (IntentStatus::RequiresAction, Some(url)) => PaymentStatus::NeedsBuyer { url },
            (IntentStatus::RequiresAction, None) => PaymentStatus::Declined {
                reason: "The payment needs an approval that is not a redirect. Send a return_url, or pay another way."
                    .into(),
            },
            (IntentStatus::RequiresPaymentMethod, _) => {
                let reason = self.last_payment_error.and_then(|error| error.message);
                PaymentStatus::Declined { reason: reason.unwrap_or_else(|| "The payment has failed.".into()) }
            }
            (IntentStatus::Processing, _) => PaymentStatus::Processing,
            (IntentStatus::Canceled, _) => PaymentStatus::Cancelled,
            (IntentStatus::Succeeded, _) => PaymentStatus::Charged,
        };
        let received_minor = if status == PaymentStatus::Charged { self.amount_received } else { None };
        PaymentReport {
            id: self.id,
            order_id: self.metadata.order_id,
            amount_minor: received_minor.unwrap_or(self.amount),
            currency: self.currency.to_ascii_uppercase(),
            status,
            refunds: totals(refunds),
        }
    }
}

/// Sums up refunds, which Stripe lists newest first. A refund only moves from pending over succeeded to failed, so the sum of
/// these steps is a version.
fn totals(refunds: &[Refund]) -> RefundTotals {
    let mut totals = RefundTotals::default();
    for refund in refunds.iter().rev() {
        match refund.status {
            RefundStatus::Pending => {
                totals.pending_minor += refund.amount;
                totals.version += 1;
            }
            RefundStatus::Succeeded => {
                totals.succeeded_minor += refund.amount;
                totals.version += 2;
            }
            RefundStatus::Failed => {
                totals.failures += 1;
                totals.failure_reason.clone_from(&refund.failure_reason);
                totals.version += 3;
            }
        }
    }
    totals
}

impl Event {
    /// Only ids are read from an event. Its other fields have the version of the webhook endpoint, and may be out of date.
    fn payment_id(self) -> Option<String> {
        let has_order = self.data.object["metadata"]["order_id"].is_string();
        let field = match self.kind.as_str() {
            "payment_intent.succeeded" | "payment_intent.payment_failed" | "payment_intent.canceled" if has_order => {
                "id"
            }
            "refund.created" | "refund.updated" | "refund.failed" => "payment_intent",
            _ => return None,
        };
        let id = self.data.object[field].as_str()?;
        // The id becomes a part of a path.
        id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_').then(|| id.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::{get, post};
    use mq_net::Listener;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::signature::Secret;

    #[tokio::test]
    async fn status_500_holds_other_buyers_back_if_the_probe_fails_too() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let routes = Router::new()
            .route("/v1/payment_intents", post(async || StatusCode::INTERNAL_SERVER_ERROR))
            .route("/v1/events", get(async || StatusCode::INTERNAL_SERVER_ERROR));
        tokio::spawn(crate::http::serve(listener, routes, CancellationToken::new()));
        let options = GatewayOptions { url, api_key: Secret::new("key"), webhook_secret: Secret::new("secret") };
        let client = GatewayClient::new(options, Clock::new(|| 0)).unwrap();
        let first = NewPayment { order_id: "first", amount_minor: 1_000, currency: "CNY", method: "pm_card_visa" };
        for _ in 0..breaker::FAILURE_THRESHOLD {
            let result = client.create(first, "first").await;
            assert!(matches!(result, Err(GatewayError::Internal(_))), "{result:?}");
        }

        let result = client.create(NewPayment { order_id: "other", ..first }, "other").await;
        assert!(matches!(result, Err(GatewayError::Unavailable(_))), "{result:?}");
        assert_eq!(client.breaker.report(), breaker::BreakerReport { is_open: true, delayed_calls: 1 });
    }
}
