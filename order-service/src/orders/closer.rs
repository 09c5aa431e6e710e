//! Closes unpaid orders when their timers fire, or at the request of the buyer. One transaction changes their state, gives their
//! stock and their coupons back, and publishes the events. A repeated timer has no effect.

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, QueryFilter};
use shop_platform::events::{self, OrderTask, ReservationOutcome};
use shop_platform::gateway;

use super::context::OrderContext;
use super::error::OrderError;
use super::reader::{self, Order};
use super::tables::{OrderState, PaymentState, order};
use super::workflow::{self, OrderTransition};
use super::{coupons, messages, payment_rows, payments, sales, settlement, stock};

/// Closes the unpaid orders whose timers have fired. An order whose payment the gateway has not cancelled may still be charged,
/// so it stays open and gets a new timer.
pub(super) async fn close_unpaid(context: &OrderContext, timers: Vec<OrderTask>) -> Result<(), OrderError> {
    let tx = context.txn.begin().await?;
    let mut orders = reader::read_all(&tx, timers.iter().map(|timer| timer.order_id.clone()).collect()).await?;
    tx.rollback_and_confirm().await?;
    orders.retain(|order| order.row.state == OrderState::Created);
    if orders.is_empty() {
        return Ok(());
    }
    match cancel_payments(context, &orders).await {
        Err(OrderError::Gateway(error)) => tracing::warn!(%error, "an order stays open until the gateway responds"),
        result => result?,
    }
    close(context, orders, "unpaid", &timers).await
}

/// Cancels the order and its open payment for its buyer. Succeeds for a closed order, and fails for one that was charged.
pub(super) async fn cancel(context: &OrderContext, user_id: &str, id: &str) -> Result<Order, OrderError> {
    let order = reader::read_own(&context.db, user_id, id).await?;
    if order.row.state == OrderState::Created {
        let orders = vec![order];
        cancel_payments(context, &orders).await?;
        close(context, orders, "cancelled", &[]).await?;
    }
    let order = reader::read_confirmed(context, id).await?;
    match order.row.state {
        OrderState::Closed => Ok(order),
        OrderState::Created => Err(OrderError::PaymentUnderWay),
        _ => Err(OrderError::AlreadyPaid),
    }
}

/// Cancels the open and the declined payments at the gateway. One that was charged already pays its order. If the gateway fails
/// some calls, the other results are still recorded.
async fn cancel_payments(context: &OrderContext, orders: &[Order]) -> Result<(), OrderError> {
    let open = payment_rows::chargeable(ids(orders)).all(&context.db).await?;
    let mut result = Ok(());
    for response in gateway::send_all(open.iter().map(|payment| payments::cancel(context, payment)).collect()).await {
        match response {
            Ok(report) => _ = settlement::settle(context, &report).await?,
            Err(error) => result = Err(error.into()),
        }
    }
    result
}

/// Closes the orders that are still unpaid and cannot be charged. The other unpaid ones get the next attempt of their timer, in
/// the same transaction, so that a batch that fails and is redelivered does not set it twice.
async fn close(
    context: &OrderContext,
    mut orders: Vec<Order>,
    reason: &str,
    timers: &[OrderTask],
) -> Result<(), OrderError> {
    let mut tx = context.txn.begin().await?;
    let locked = reader::lock_all(&tx, ids(&orders)).await?;
    orders.retain(|order| locked.iter().any(|row| row.id == order.row.id && row.state == OrderState::Created));
    let mut chargeable = payment_rows::lock_in_states(&tx, ids(&orders), &PaymentState::CHARGEABLE).await?;
    // An order gets one new timer, however many payments it has.
    chargeable.dedup_by(|left, right| left.order_id == right.order_id);
    for open in chargeable {
        orders.retain(|order| order.row.id != open.order_id);
        if let Some(timer) = timers.iter().find(|timer| timer.order_id == open.order_id) {
            tx.publish(timer.retry(events::ORDER_CLOSE_DUE))?;
        }
    }
    let update = workflow::update(OrderTransition::Close, context.clock.now_ms())
        .col_expr(order::Column::CloseReason, Expr::value(reason))
        .filter(order::Column::Id.is_in(ids(&orders)));
    update.exec(&tx).await?;
    for Order { row, .. } in &orders {
        coupons::release(&tx, row).await?;
        tx.publish(messages::closed(row, reason))?;
        if let Some(sale_id) = &row.sale_id {
            tx.publish(messages::reservation_end(sale_id, &row.id, ReservationOutcome::Released))?;
        }
    }
    let others = sales::return_units(&tx, orders).await?;
    stock::release(&tx, &others).await?;
    tx.commit().await?;
    Ok(())
}

fn ids(orders: &[Order]) -> Vec<String> {
    orders.iter().map(|order| order.row.id.clone()).collect()
}
