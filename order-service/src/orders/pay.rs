//! Pays an order. The event is published if and only if this transaction commits, wherever the process dies.
//! `red_packets/mod.rs` consumes it.

use shop_platform::events::ReservationOutcome;
use shop_platform::gateway::PaymentReport;

use super::context::OrderContext;
use super::error::OrderError;
use super::workflow::{self, OrderTransition};
use super::{messages, payment_rows, reader};

/// Returns false, without a change, unless the order is unpaid and the charge matches one of its payments.
pub(super) async fn pay(context: &OrderContext, order_id: &str, charge: &PaymentReport) -> Result<bool, OrderError> {
    let now_ms = context.clock.now_ms();
    let mut tx = context.txn.begin().await?;

    // Both updates are conditional, so only one of several webhooks and closes wins.
    let is_paid = workflow::apply(&tx, order_id, OrderTransition::Pay, now_ms).await?
        && payment_rows::mark_paid(&tx, order_id, charge, now_ms).await?;
    if !is_paid {
        tx.rollback().await;
        return Ok(false);
    }

    let order = reader::read(&tx, order_id).await?;
    tx.publish(messages::paid(&order, now_ms))?;
    if let Some(sale_id) = &order.row.sale_id {
        tx.publish(messages::reservation_end(sale_id, order_id, ReservationOutcome::Sold))?;
    }
    tx.commit().await?;
    Ok(true)
}
