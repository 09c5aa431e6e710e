//! Returns money to buyers. The row of a payment says that a refund is due, and REFUND_DUE is published with it. A consumer calls
//! the gateway until the gateway agrees. The gateway refunds a payment only once, however often it is called.

use std::slice;

use futures_util::future::join_all;
use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, DbErr, EntityTrait, QueryFilter};
use shop_platform::events::{self, OrderTask, tag};
use shop_platform::gateway::ChargeReport;
use shop_platform::service::Transaction;

use super::context::OrderContext;
use super::error::OrderError;
use super::reader::{self, Order};
use super::tables::{OrderState, PaymentState, order, payment};
use super::workflow::{self, OrderTransition};
use super::{coupons, messages, payment_rows, stock};

/// A refund that nobody has tried for longer than the broker's longest retry delay has lost its message.
const LOST_AFTER_MS: i64 = 3 * 3600 * 1000;
/// The limit of lost refunds that are repeated at once.
const MAX_REPEATED: u64 = 100;

/// Begins the refund of an order for its buyer, unless the parcel was sent. Succeeds if the refund has begun before.
pub(super) async fn request(context: &OrderContext, user_id: &str, id: &str) -> Result<Order, OrderError> {
    let now_ms = context.clock.now_ms();
    let (mut tx, order) = begin(context, reader::read_own(&context.db, user_id, id).await?).await?;
    if !order.row.state.is_refund() {
        coupons::revoke_unused(&tx, id, now_ms).await?;
        start(&mut tx, &order, OrderTransition::Refund, now_ms).await?;
    }
    tx.commit().await?;
    reader::read(&context.db, id).await
}

/// The buyer of a shipped order announces that the goods come back. The money follows when the warehouse has them.
pub(super) async fn request_return(context: &OrderContext, user_id: &str, id: &str) -> Result<Order, OrderError> {
    let now_ms = context.clock.now_ms();
    let (tx, order) = begin(context, reader::read_own(&context.db, user_id, id).await?).await?;
    if order.row.returning_ms.is_none() {
        if !matches!(order.row.state, OrderState::Shipped | OrderState::Completed) {
            return Err(OrderError::NotShipped(order.row.state));
        }
        coupons::revoke_unused(&tx, id, now_ms).await?;
        set_time(&tx, id, order::Column::ReturningMs, now_ms).await?;
    }
    tx.commit().await?;
    reader::read(&context.db, id).await
}

/// An operator confirms that the warehouse has the goods. They are for sale again, and the money goes back unless it has
/// already, whatever became of the coupon that the order earned.
pub(super) async fn accept_return(context: &OrderContext, id: &str) -> Result<Order, OrderError> {
    let now_ms = context.clock.now_ms();
    let (mut tx, order) = begin(context, reader::read(&context.db, id).await?).await?;
    if !order.row.state.is_refund() {
        coupons::revoke(&tx, id, now_ms).await?;
        start(&mut tx, &order, OrderTransition::Return, now_ms).await?;
    }
    if order.row.shipped_ms.is_some() && order.row.returned_ms.is_none() {
        set_time(&tx, id, order::Column::ReturnedMs, now_ms).await?;
        stock::release(&tx, slice::from_ref(&order)).await?;
    }
    tx.commit().await?;
    reader::read(&context.db, id).await
}

/// Begins a transaction that locks the order, and returns the order as it is now.
async fn begin(context: &OrderContext, order: Order) -> Result<(Transaction, Order), OrderError> {
    let tx = context.txn.begin().await?;
    let row = reader::lock(&tx, &order.row.id).await?;
    Ok((tx, Order { row, ..order }))
}

async fn set_time(tx: &Transaction, id: &str, column: order::Column, now_ms: i64) -> Result<(), DbErr> {
    let update = order::Entity::update_many().col_expr(column, Expr::value(now_ms));
    update.filter(order::Column::Id.eq(id)).exec(tx).await.map(drop)
}

async fn start(tx: &mut Transaction, order: &Order, step: OrderTransition, now_ms: i64) -> Result<(), OrderError> {
    let row = &order.row;
    if !workflow::apply(tx, &row.id, step, now_ms).await? {
        return Err(OrderError::NotRefundable(row.state));
    }
    tx.publish(messages::refund(tag::REFUNDING, row, now_ms))?;
    if row.amount_minor == 0 {
        // A coupon covered everything, so no money goes back.
        return mark_refunded(tx, order, now_ms).await;
    }
    payment_rows::change(tx, &row.id, &[PaymentState::Paid], PaymentState::RefundDue, now_ms).await?;
    Ok(tx.publish(events::task(events::REFUND_DUE, &row.id))?)
}

/// Refunds a charge whose order was closed before it. Returns false if another request was faster.
pub(super) async fn return_late_charge(context: &OrderContext, charge: &ChargeReport) -> Result<bool, OrderError> {
    let mut tx = context.txn.begin().await?;
    if !payment_rows::record_charge(&tx, charge, PaymentState::RefundDue, context.clock.now_ms()).await? {
        return Ok(false);
    }
    tx.publish(events::task(events::REFUND_DUE, &charge.order_id))?;
    tx.commit().await?;
    Ok(true)
}

/// Requests the due refunds from the gateway. If the gateway fails, a timer retries, for as long as it takes.
pub(super) async fn execute(context: &OrderContext, commands: Vec<OrderTask>) -> Result<(), OrderError> {
    let order_ids = commands.iter().map(|command| command.order_id.clone()).collect();
    let tx = context.txn.begin().await?;
    let mut payments = payment_rows::for_orders(&tx, order_ids).await?;
    tx.rollback_and_confirm().await?;
    let mut refunds = Vec::new();
    for command in commands {
        if let Some(payment) = payments.remove(&command.order_id)
            && payment.state == PaymentState::RefundDue
        {
            refunds.push(async move { (context.gateway.refund(&payment.id).await, payment, command) });
        }
    }
    // The gateway's responses are recorded one at a time, which leaves the other database connections to buyers.
    let mut failed = Vec::new();
    for (response, payment, command) in join_all(refunds).await {
        if let Err(error) = response {
            tracing::warn!(%error, payment.id, command.attempt, "a refund failed; it is tried again");
            failed.push(command);
        } else {
            finish(context, &payment).await?;
        }
    }
    retry(context, &failed).await
}

/// Sets a retry timer for each refund. It also updates the payment's timestamp, so that `repeat_lost` skips it.
async fn retry(context: &OrderContext, commands: &[OrderTask]) -> Result<(), OrderError> {
    if commands.is_empty() {
        return Ok(());
    }
    let mut tx = context.txn.begin().await?;
    for command in commands {
        tx.publish(command.retry(events::REFUND_DUE))?;
        let due = PaymentState::RefundDue;
        payment_rows::change(&tx, &command.order_id, &[due], due, context.clock.now_ms()).await?;
    }
    tx.commit().await?;
    Ok(())
}

/// Retries the refunds that nobody tries any more, for example because their message became a dead letter. Returns their number.
pub(super) async fn repeat_lost(context: &OrderContext) -> Result<u64, OrderError> {
    let lost = payment_rows::due_since(&context.db, context.clock.now_ms() - LOST_AFTER_MS, MAX_REPEATED).await?;
    let lost: Vec<_> = lost.into_iter().map(|payment| OrderTask { order_id: payment.order_id, attempt: 0 }).collect();
    retry(context, &lost).await?;
    Ok(lost.len() as u64)
}

/// Records that the gateway has returned the money. Returns false if that was recorded before.
pub(super) async fn finish(context: &OrderContext, payment: &payment::Model) -> Result<bool, OrderError> {
    let now_ms = context.clock.now_ms();
    // The buyer may have removed a closed order.
    let order = reader::read_all(&context.db, vec![payment.order_id.clone()]).await?.pop();
    let mut tx = context.txn.begin().await?;
    let locked = reader::lock_all(&tx, vec![payment.order_id.clone()]).await?.pop();
    // The gateway may refund a charge before its callback about the charge has arrived.
    let any = [PaymentState::Started, PaymentState::Paid, PaymentState::RefundDue];
    let is_new = payment_rows::change(&tx, &payment.order_id, &any, PaymentState::Refunded, now_ms).await?;
    if let (Some(order), Some(row)) = (order, locked) {
        mark_refunded(&mut tx, &Order { row, ..order }, now_ms).await?;
    }
    tx.commit().await?;
    Ok(is_new)
}

/// Ends the refund of a locked order, unless it was never paid or is refunded already.
async fn mark_refunded(tx: &mut Transaction, order: &Order, now_ms: i64) -> Result<(), OrderError> {
    let row = &order.row;
    if !workflow::apply(tx, &row.id, OrderTransition::FinishRefund, now_ms).await? {
        return Ok(());
    }
    coupons::release(tx, row).await?;
    // The gateway's own staff may refund an order whose coupon is used. Then the shop bears it.
    coupons::revoke(tx, &row.id, now_ms).await?;
    // The units of a shipped order return with its goods, and not with its money.
    if row.shipped_ms.is_none() {
        stock::release(tx, slice::from_ref(order)).await?;
    }
    Ok(tx.publish(messages::refund(tag::REFUNDED, row, now_ms))?)
}
