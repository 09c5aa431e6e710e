//! Writes rows as [Stripe's objects](https://docs.stripe.com/api), with the fields that the simulator has values for. Pure.

use serde_json::{Value, json};

use super::ALIPAY;
use super::tables::intent::{self, IntentStatus};
use super::tables::refund::{self, RefundStatus};

pub(super) const API_VERSION: &str = "2026-09-30.endive";

/// `public_url` is where browsers reach the gateway. With `refunds`, the charge is expanded.
pub(super) fn intent(row: &intent::Model, public_url: &str, refunds: Option<&[refund::Model]>) -> Value {
    let next_action = (row.status == IntentStatus::RequiresAction).then(|| {
        let kind = if row.method == ALIPAY { "alipay_handle_redirect" } else { "redirect_to_url" };
        json!({"type": kind, kind: {"url": format!("{public_url}/checkout/{}", row.id), "return_url": row.return_url}})
    });
    let latest_charge = row.charged_ms.map(|charged_ms| match refunds {
        None => json!(charge_id(&row.id)),
        Some(refunds) => json!({
            "id": charge_id(&row.id),
            "object": "charge",
            "amount": row.received_minor,
            "created": charged_ms / 1000,
            "currency": row.currency,
            "payment_intent": row.id,
            "refunds": list("/v1/refunds", refunds.iter().map(refund).collect(), false),
            "status": "succeeded",
        }),
    });
    json!({
        "id": row.id,
        "object": "payment_intent",
        "amount": row.amount_minor,
        "amount_received": row.received_minor,
        "created": row.created_ms / 1000,
        "currency": row.currency,
        "last_payment_error": (row.status == IntentStatus::RequiresPaymentMethod).then(decline),
        "latest_charge": latest_charge,
        "livemode": false,
        "metadata": if row.order_id.is_empty() { json!({}) } else { json!({"order_id": row.order_id}) },
        "next_action": next_action,
        "status": row.status,
    })
}

pub(super) fn decline() -> Value {
    json!({"type": "card_error", "code": "card_declined", "message": "The payment was declined."})
}

pub(super) fn refund(row: &refund::Model) -> Value {
    json!({
        "id": row.id,
        "object": "refund",
        "amount": row.amount_minor,
        "charge": charge_id(&row.intent_id),
        "created": row.created_ms / 1000,
        "currency": row.currency,
        "failure_reason": (row.status == RefundStatus::Failed).then_some("expired_or_canceled_card"),
        "payment_intent": row.intent_id,
        "status": row.status,
    })
}

pub(super) fn event(id: &str, kind: &str, object: &Value, now_ms: i64) -> Value {
    json!({
        "id": id,
        "object": "event",
        "api_version": API_VERSION,
        "created": now_ms / 1000,
        "data": {"object": object},
        "livemode": false,
        "type": kind,
    })
}

pub(super) fn list(url: &str, data: Vec<Value>, has_more: bool) -> Value {
    json!({"object": "list", "url": url, "has_more": has_more, "data": Value::Array(data)})
}

fn charge_id(intent_id: &str) -> String {
    intent_id.replacen("pi_", "ch_", 1)
}
