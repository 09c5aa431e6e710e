//! Brings a payment and its order up to date with the gateway's report. Webhooks, the closer, refunds and reconciliation all end
//! here, and a report may come twice or late.
//!
//! A charge without a row may be the right one, because the database may have been restored, or be a copy. So the shop does not
//! refund it. It pays its order if it can, and otherwise waits for an operator.

use schemars::JsonSchema;
use sea_orm::QuerySelect;
use serde::Serialize;
use shop_platform::database;
use shop_platform::events;
use shop_platform::gateway::{GatewayError, PaymentReport, PaymentStatus};

use super::context::OrderContext;
use super::error::OrderError;
use super::pay::pay;
use super::tables::PaymentState;
use super::tables::payment::{ActiveModel, Model};
use super::{payment_rows, reader, refunds};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum SettlementResult {
    /// This report paid the order.
    Paid,
    /// The payment has changed in another way: for example, it was declined or refunded.
    Updated,
    /// The shop knew everything in this report.
    Unchanged,
    /// The report is not about a payment of this shop.
    Ignored,
    /// A charge names an order that this shop does not know. It may belong to another shop with the same account.
    UnknownOrder,
    /// A charge had no row, and cannot pay its order. It waits for an operator.
    Unmatched,
}

/// Reads a payment from the gateway, and settles it.
pub(super) async fn refresh(context: &OrderContext, gateway_id: &str) -> Result<SettlementResult, OrderError> {
    match context.gateway.payment(gateway_id).await {
        Err(GatewayError::NotFound(reason)) => {
            // If the payment is ours, the API key is wrong. The report must then come again, until somebody has fixed that.
            let tx = context.txn.begin().await?;
            let stored = payment_rows::by_gateway_ids(&[gateway_id.to_owned()]).one(&tx).await?;
            tx.rollback_and_confirm().await?;
            if stored.is_some() {
                return Err(GatewayError::NotFound(reason).into());
            }
            tracing::warn!(gateway_id, reason, "ignored a payment of another account, which the API key cannot read");
            Ok(SettlementResult::Ignored)
        }
        report => settle(context, &report?).await,
    }
}

/// After `Ok`, the gateway need not report this state again.
pub(super) async fn settle(context: &OrderContext, report: &PaymentReport) -> Result<SettlementResult, OrderError> {
    let Some(order_id) = &report.order_id else { return Ok(SettlementResult::Ignored) };
    let mut result = Box::pin(settle_stored(context, order_id, report)).await?;
    if result == SettlementResult::UnknownOrder {
        Box::pin(store_if_missing(context, order_id, report)).await?;
        result = Box::pin(settle_stored(context, order_id, report)).await?;
    }
    if result == SettlementResult::UnknownOrder {
        tracing::error!(
            gateway_id = report.id,
            order_id,
            "the gateway has charged for an order that this shop does not know"
        );
    }
    Ok(result)
}

/// Returns `UnknownOrder` for any charge that has no row.
async fn settle_stored(
    context: &OrderContext,
    order_id: &str,
    report: &PaymentReport,
) -> Result<SettlementResult, OrderError> {
    let is_kept = report.status == PaymentStatus::Charged && report.refundable_minor() > 0;
    if !is_kept || !pay(context, order_id, report).await? {
        return record(context, order_id, report).await;
    }
    if report.refunds.version > 0 {
        record(context, order_id, report).await?;
    }
    Ok(SettlementResult::Paid)
}

/// Stores a charge for one of our orders, unless it has a row.
async fn store_if_missing(context: &OrderContext, order_id: &str, charge: &PaymentReport) -> Result<(), OrderError> {
    let tx = context.txn.begin().await?;
    let order = reader::lock_all(&tx, vec![order_id.to_owned()]).await?.pop();
    let stored = payment_rows::by_gateway_ids(std::slice::from_ref(&charge.id)).one(&tx).await?;
    let (Some(order), None) = (order, stored) else {
        tx.rollback().await;
        return Ok(());
    };
    let has_orders_amount = (charge.amount_minor, &charge.currency) == (order.amount_minor, &order.currency);
    // In any other state, a concurrent report of this charge could refund it before it has paid its order.
    let payment = Model {
        state: PaymentState::Unmatched,
        failure: (!has_orders_amount).then(|| "the charge has another amount than the order".to_owned()),
        amount_minor: charge.amount_minor,
        currency: charge.currency.clone(),
        ..Model::started(&order, charge.id.clone(), String::new(), context.clock.now_ms())
    };
    database::insert_all::<ActiveModel>(&tx, vec![payment]).await?;
    tx.commit().await?;
    Ok(())
}

/// Records everything except a charge that pays its order.
async fn record(
    context: &OrderContext,
    order_id: &str,
    report: &PaymentReport,
) -> Result<SettlementResult, OrderError> {
    let now_ms = context.clock.now_ms();
    let (mut tx, order) = reader::begin_and_lock(context, order_id).await?;
    let stored = payment_rows::by_gateway_ids(std::slice::from_ref(&report.id)).lock_exclusive().one(&tx).await?;
    let Some(before) = stored.filter(|payment| payment.order_id == order_id) else {
        tx.rollback_and_confirm().await?;
        let is_charged = report.status == PaymentStatus::Charged;
        return Ok(if is_charged { SettlementResult::UnknownOrder } else { SettlementResult::Ignored });
    };
    let after = updated(&before, report);
    let is_unmatched = after.state == PaymentState::Unmatched;
    if is_unmatched {
        tracing::error!(order_id, after.gateway_id, "a charge is unmatched; see GET /admin/refunds");
    }
    if after == before {
        tx.rollback_and_confirm().await?;
        return Ok(if is_unmatched { SettlementResult::Unmatched } else { SettlementResult::Unchanged });
    }
    payment_rows::save(&tx, Model { updated_ms: now_ms, ..after.clone() }).await?;
    if after.refund_failures > before.refund_failures {
        refunds::log_failure(&after, after.failure.as_deref().unwrap_or_default());
    }
    if after.state == PaymentState::Repaid && after.refunded_minor > before.refunded_minor {
        tracing::error!(
            order_id,
            after.gateway_id,
            "the gateway has refunded a repaid payment, so the buyer has the money twice"
        );
    }
    match (after.state, order) {
        (state, _) if state == before.state => {}
        (PaymentState::RefundDue, _) => tx.publish(events::task(events::REFUND_DUE, order_id))?,
        (PaymentState::Refunded, Some(order)) if after.pays_order => {
            refunds::mark_refunded(&mut tx, &order, now_ms).await?;
        }
        _ => {}
    }
    tx.commit().await?;
    Ok(if is_unmatched { SettlementResult::Unmatched } else { SettlementResult::Updated })
}

/// Returns the payment after a report that has not paid its order.
fn updated(before: &Model, report: &PaymentReport) -> Model {
    let mut after = before.clone();
    match &report.status {
        // The charge came late, is a second one, or has another amount than the order.
        PaymentStatus::Charged if !before.state.is_charged() => {
            after.state = PaymentState::RefundDue;
            after.amount_minor = report.amount_minor;
            after.currency.clone_from(&report.currency);
            after.failure = None;
        }
        PaymentStatus::Declined { reason } if before.state == PaymentState::Started => {
            after.state = PaymentState::Declined;
            after.failure = Some(reason.clone());
        }
        PaymentStatus::Cancelled if PaymentState::CHARGEABLE.contains(&before.state) => {
            after.state = PaymentState::Cancelled;
        }
        _ => {}
    }
    let refunds = &report.refunds;
    if refunds.version <= before.refund_version {
        return after;
    }
    after.refund_version = refunds.version;
    after.refund_failures = refunds.failures;
    after.refunded_minor = refunds.succeeded_minor;
    if refunds.succeeded_minor >= after.amount_minor && before.state != PaymentState::Repaid {
        after.state = PaymentState::Refunded;
        after.failure = None;
    } else if refunds.failures > before.refund_failures {
        after.failure.clone_from(&refunds.failure_reason);
        // A refund that the gateway's staff have begun leaves the payment paid.
        if matches!(before.state, PaymentState::RefundDue | PaymentState::Refunded) {
            after.state = PaymentState::RefundFailed;
        }
    }
    after
}

#[cfg(test)]
mod tests {
    use shop_platform::gateway::RefundTotals;

    use super::PaymentState::{
        Cancelled, Declined, Paid, RefundDue, RefundFailed, Refunded, Repaid, Started, Unmatched,
    };
    use super::*;
    use crate::orders::tables::order;

    #[test]
    fn payment_only_moves_forward() {
        let declined = PaymentStatus::Declined { reason: "no funds".into() };
        let charged = PaymentStatus::Charged;
        // The row's state, refund version and failures. The report's status, refund version, failures and refunded amount.
        let cases = [
            ((Started, 0, 0), (&PaymentStatus::Processing, 0, 0, 0), Started),
            ((Started, 0, 0), (&declined, 0, 0, 0), Declined),
            ((Started, 0, 0), (&PaymentStatus::Cancelled, 0, 0, 0), Cancelled),
            ((Started, 0, 0), (&charged, 0, 0, 0), RefundDue),
            ((Started, 0, 0), (&charged, 2, 0, 88), Refunded),
            ((Started, 0, 0), (&charged, 3, 1, 0), RefundDue),
            ((Declined, 0, 0), (&PaymentStatus::Cancelled, 0, 0, 0), Cancelled),
            ((Declined, 0, 0), (&charged, 0, 0, 0), RefundDue),
            ((Unmatched, 0, 0), (&charged, 0, 0, 0), Unmatched),
            ((Unmatched, 0, 0), (&charged, 3, 1, 0), Unmatched),
            ((Unmatched, 0, 0), (&charged, 2, 0, 88), Refunded),
            ((Paid, 0, 0), (&declined, 0, 0, 0), Paid),
            ((Paid, 0, 0), (&charged, 2, 0, 10), Paid),
            ((Paid, 1, 0), (&charged, 3, 1, 0), Paid),
            ((Paid, 2, 0), (&charged, 4, 0, 88), Refunded),
            ((RefundDue, 0, 0), (&charged, 1, 0, 0), RefundDue),
            ((RefundDue, 1, 0), (&charged, 3, 1, 0), RefundFailed),
            // An operator has tried again, so the old failure no longer counts.
            ((RefundDue, 3, 1), (&charged, 4, 1, 0), RefundDue),
            ((RefundFailed, 3, 1), (&charged, 2, 0, 88), RefundFailed),
            ((RefundFailed, 3, 1), (&charged, 5, 1, 88), Refunded),
            ((Repaid, 3, 1), (&charged, 6, 2, 0), Repaid),
            ((Repaid, 3, 1), (&charged, 5, 1, 88), Repaid),
            ((Refunded, 2, 0), (&charged, 0, 0, 0), Refunded),
            ((Refunded, 2, 0), (&charged, 3, 1, 0), RefundFailed),
        ];
        let order = order::Model { amount_minor: 88, ..order::Model::default() };
        for case @ ((state, refund_version, refund_failures), (status, version, failures, succeeded_minor), expected) in
            cases
        {
            let before =
                Model { state, refund_version, refund_failures, ..Model::started(&order, "p".into(), "m".into(), 0) };
            let report = PaymentReport {
                id: "p".into(),
                order_id: None,
                amount_minor: 88,
                currency: String::new(),
                status: status.clone(),
                refunds: RefundTotals { version, failures, succeeded_minor, ..RefundTotals::default() },
            };
            assert_eq!(updated(&before, &report).state, expected, "{case:?}");
        }
    }
}
