//! Closes unpaid orders when their timers fire, or at the request of the buyer. One transaction changes their state, gives their
//! stock and their coupons back, and publishes the events. A repeated timer has no effect.

use futures_util::future::join_all;
use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, QueryFilter};
use shop_platform::events::{self, OrderTask, ReservationOutcome};
use txn_sdk::Message;

use super::context::OrderContext;
use super::error::OrderError;
use super::reader::{self, Order};
use super::tables::{OrderState, order};
use super::workflow::{self, OrderTransition};
use super::{coupons, messages, payment_rows, payments, sales, stock};

/// Closes the unpaid orders whose timers have fired. A started payment is first cancelled at the gateway. If that call
/// fails, the buyer may have been charged, so the order stays open and gets a new timer.
pub(super) async fn close_unpaid(context: &OrderContext, timers: Vec<OrderTask>) -> Result<(), OrderError> {
    let tx = context.txn.begin().await?;
    let mut orders = reader::read_all(&tx, timers.iter().map(|timer| timer.order_id.clone()).collect()).await?;
    tx.rollback_and_confirm().await?;
    orders.retain(|order| order.row.state == OrderState::Created);
    if orders.is_empty() {
        return Ok(());
    }
    let started = payment_rows::for_orders(&context.db, ids(&orders)).await?;
    let (paying, others): (Vec<_>, Vec<_>) = orders.into_iter().partition(|order| started.contains_key(&order.row.id));
    // Orders without a payment are closed first, because their buyers could start one during the calls to the gateway.
    close(context, others, "unpaid", Vec::new()).await?;

    let requests: Vec<_> = paying.iter().map(|order| context.gateway.cancel(&started[&order.row.id].id)).collect();
    let mut decided = Vec::new();
    let mut retries = Vec::new();
    for (response, order) in join_all(requests).await.into_iter().zip(paying) {
        match response {
            // The buyer was charged, and the gateway's callback is lost or late.
            Ok(Some(charge)) => drop(payments::settle(context, &charge, None).await?),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, order_id = order.row.id, "the order stays open until the gateway responds");
                let timer = timers.iter().find(|timer| timer.order_id == order.row.id);
                retries.extend(timer.map(|timer| timer.retry(events::ORDER_CLOSE_DUE)));
                continue;
            }
        }
        decided.push(order);
    }
    close(context, decided, "unpaid", retries).await
}

/// Closes the order for its buyer. Succeeds for a closed order, and fails for a paid one. A charge under way is refunded.
pub(super) async fn cancel(context: &OrderContext, user_id: &str, id: &str) -> Result<Order, OrderError> {
    let mut order = reader::read_own(&context.db, user_id, id).await?;
    if order.row.state == OrderState::Created {
        close(context, vec![order], "cancelled", Vec::new()).await?;
        order = reader::read(&context.db, id).await?;
    }
    if order.row.state == OrderState::Closed { Ok(order) } else { Err(OrderError::AlreadyPaid) }
}

/// Closes the orders that are still unpaid. `timers` are the retries of orders that stay open. They are published in
/// the same transaction, so that a batch that fails and is redelivered does not set them twice.
async fn close(
    context: &OrderContext,
    mut orders: Vec<Order>,
    reason: &str,
    timers: Vec<Message>,
) -> Result<(), OrderError> {
    if orders.is_empty() && timers.is_empty() {
        return Ok(());
    }
    let mut tx = context.txn.begin().await?;
    timers.into_iter().try_for_each(|timer| tx.publish(timer))?;
    let locked = reader::lock_all(&tx, ids(&orders)).await?;
    orders.retain(|order| locked.iter().any(|row| row.id == order.row.id && row.state == OrderState::Created));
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
