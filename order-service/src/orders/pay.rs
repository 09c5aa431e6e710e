//! Pays an order. The event is published if and only if this transaction commits, wherever the process dies.
//! `red_packets/mod.rs` consumes it.

use shop_platform::events::ReservationOutcome;
use shop_platform::gateway::ChargeReport;

use super::context::OrderContext;
use super::error::OrderError;
use super::tables::PaymentState;
use super::workflow::{self, OrderTransition};
use super::{callbacks, messages, payment_rows, reader};

/// Returns false, without a change, unless the order is unpaid and the charge matches its payment. `nonce` belongs to the
/// callback that reported the charge.
pub(super) async fn pay(
    context: &OrderContext,
    charge: &ChargeReport,
    nonce: Option<&str>,
) -> Result<bool, OrderError> {
    let now_ms = context.clock.now_ms();
    let mut tx = context.txn.begin().await?;

    // Both updates are conditional, so only one of several callbacks and closes wins.
    let is_paid = workflow::apply(&tx, &charge.order_id, OrderTransition::Pay, now_ms).await?
        && payment_rows::record_charge(&tx, charge, PaymentState::Paid, now_ms).await?;
    if !is_paid {
        tx.rollback().await;
        return Ok(false);
    }
    if let Some(nonce) = nonce {
        callbacks::spend_nonce(&tx, nonce, now_ms).await?;
    }

    let order = reader::read(&tx, &charge.order_id).await?;
    tx.publish(messages::paid(&order, now_ms))?;
    if let Some(sale_id) = &order.row.sale_id {
        tx.publish(messages::reservation_end(sale_id, &order.row.id, ReservationOutcome::Sold))?;
    }
    tx.commit().await?;
    Ok(true)
}
