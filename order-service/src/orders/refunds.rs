//! Returns money to buyers. The row of a payment says that a refund is due, and REFUND_DUE is published with it. A consumer asks
//! the gateway for whatever no earlier refund covers, so a repeated message refunds nothing twice. A refund can stay pending for
//! days, and `settlement` records how it ends.

use std::slice;

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, DbErr, EntityTrait, QueryFilter, QuerySelect};
use shop_platform::events::{self, OrderTask, tag};
use shop_platform::gateway::{self, GatewayError, PaymentReport};
use shop_platform::service::Transaction;

use super::context::OrderContext;
use super::error::OrderError;
use super::reader::{self, Order};
use super::tables::{OrderState, PaymentState, order, payment};
use super::workflow::{self, OrderTransition};
use super::{coupons, messages, payment_rows, settlement, stock};

/// A refund that has not changed for longer than the broker's longest retry delay may have lost its message.
const LOST_AFTER_MS: i64 = 3 * 3600 * 1000;
/// The limit of lost refunds that are repeated at once.
const MAX_REPEATED: u64 = 100;

/// Begins the refund of an order for its buyer, unless the parcel was sent. Succeeds if the refund has begun before.
pub(super) async fn request(context: &OrderContext, user_id: &str, id: &str) -> Result<Order, OrderError> {
    let now_ms = context.clock.now_ms();
    reader::read_own_row(&context.db, user_id, id).await?;
    let (mut tx, order) = begin(context, id).await?;
    if !order.row.state.is_refund() {
        coupons::revoke_unused(&tx, id).await?;
        start(&mut tx, &order, OrderTransition::Refund, now_ms).await?;
    }
    tx.commit().await?;
    reader::read(&context.db, id).await
}

/// The buyer of a shipped order announces that the goods come back. The money follows when the warehouse has them.
pub(super) async fn request_return(context: &OrderContext, user_id: &str, id: &str) -> Result<Order, OrderError> {
    let now_ms = context.clock.now_ms();
    reader::read_own_row(&context.db, user_id, id).await?;
    let (tx, order) = begin(context, id).await?;
    if order.row.returning_ms.is_none() {
        if !matches!(order.row.state, OrderState::Shipped | OrderState::Completed) {
            return Err(OrderError::NotShipped(order.row.state));
        }
        coupons::revoke_unused(&tx, id).await?;
        set_time(&tx, id, order::Column::ReturningMs, now_ms).await?;
    }
    tx.commit().await?;
    reader::read(&context.db, id).await
}

/// An operator confirms that the warehouse has the goods. They are for sale again, and the money goes back unless it has
/// already, whatever became of the coupon that the order earned.
pub(super) async fn accept_return(context: &OrderContext, id: &str) -> Result<Order, OrderError> {
    let now_ms = context.clock.now_ms();
    let (mut tx, order) = begin(context, id).await?;
    if !order.row.state.is_refund() {
        coupons::revoke(&tx, id).await?;
        start(&mut tx, &order, OrderTransition::Return, now_ms).await?;
    }
    if order.row.shipped_ms.is_some() && order.row.returned_ms.is_none() {
        set_time(&tx, id, order::Column::ReturnedMs, now_ms).await?;
        stock::release(&tx, slice::from_ref(&order)).await?;
    }
    tx.commit().await?;
    reader::read(&context.db, id).await
}

async fn begin(context: &OrderContext, id: &str) -> Result<(Transaction, Order), OrderError> {
    let (tx, order) = reader::begin_and_lock(context, id).await?;
    Ok((tx, order.ok_or_else(|| OrderError::UnknownOrder(id.to_owned()))?))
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
    payment_rows::mark_refund_due(tx, &row.id, PaymentState::Paid, now_ms).await?;
    Ok(tx.publish(events::task(events::REFUND_DUE, &row.id))?)
}

/// An operator asks the gateway again for the order's refunds that have failed.
pub(super) async fn repeat_failed(context: &OrderContext, order_id: &str) -> Result<(), OrderError> {
    let mut tx = context.txn.begin().await?;
    if !payment_rows::mark_refund_due(&tx, order_id, PaymentState::RefundFailed, context.clock.now_ms()).await? {
        return Err(OrderError::NoFailedRefund(order_id.to_owned()));
    }
    tx.publish(events::task(events::REFUND_DUE, order_id))?;
    tx.commit().await?;
    Ok(())
}

/// An operator has returned the money of a failed refund in another way, for example by bank transfer.
pub(super) async fn record_repayment(
    context: &OrderContext,
    order_id: &str,
    payment_id: &str,
) -> Result<(), OrderError> {
    let now_ms = context.clock.now_ms();
    let (mut tx, order) = reader::begin_and_lock(context, order_id).await?;
    let failed = payment_rows::in_state(vec![order_id.to_owned()], PaymentState::RefundFailed);
    let failed = failed.filter(payment::Column::Id.eq(payment_id)).lock_exclusive().one(&tx).await?;
    let payment = failed.ok_or_else(|| OrderError::NoFailedRefund(order_id.to_owned()))?;
    if payment.pays_order
        && let Some(order) = order
    {
        mark_refunded(&mut tx, &order, now_ms).await?;
    }
    payment_rows::save(&tx, payment::Model { state: PaymentState::Repaid, updated_ms: now_ms, ..payment }).await?;
    tx.commit().await?;
    Ok(())
}

/// Requests the due refunds from the gateway. While the gateway is unavailable, a timer retries, for as long as it takes.
pub(super) async fn execute(context: &OrderContext, mut commands: Vec<OrderTask>) -> Result<(), OrderError> {
    let tx = context.txn.begin().await?;
    let due = payment_rows::in_state(order_ids(&commands), PaymentState::RefundDue).all(&tx).await?;
    tx.rollback_and_confirm().await?;
    let responses = gateway::send_all(due.iter().map(|payment| refund_rest(context, payment)).collect()).await;
    // The gateway's responses are recorded one at a time, which leaves the other database connections to buyers.
    let mut unfinished = Vec::new();
    for (response, payment) in responses.into_iter().zip(&due) {
        match response {
            Ok(report) => _ = settlement::settle(context, &report).await?,
            Err(GatewayError::Rejected(reason) | GatewayError::NotFound(reason)) => {
                log_failure(payment, &reason);
                let tx = context.txn.begin().await?;
                payment_rows::mark_refund_failed(&tx, payment, &reason, context.clock.now_ms()).await?;
                tx.commit().await?;
            }
            Err(error) => {
                tracing::warn!(%error, payment.order_id, "a refund got no response; it is tried again");
                unfinished.push(&payment.order_id);
            }
        }
    }
    commands.retain(|command| unfinished.contains(&&command.order_id));
    retry(context, &commands).await
}

/// Refunds what no earlier refund covers, and returns the payment's state afterwards.
async fn refund_rest(context: &OrderContext, payment: &payment::Model) -> Result<PaymentReport, GatewayError> {
    let id = &payment.gateway_id;
    let before = context.gateway.payment(id).await?;
    // After a failed refund, only an operator decides to try again.
    if before.refundable_minor() <= 0 || before.refunds.failures > payment.refund_failures {
        return Ok(before);
    }
    let idempotency_key = format!("{id}-refund-{}-{}", payment.refund_attempts, before.refunds.version);
    match context.gateway.refund(id, before.refundable_minor(), &idempotency_key).await {
        Err(GatewayError::Rejected(reason) | GatewayError::Internal(reason))
            if context.gateway.payment(id).await?.refunds != before.refunds =>
        {
            Err(GatewayError::Unavailable(format!("a refund was made at the same time: {reason}")))
        }
        // This key would repeat the error, and the gateway may still make the refund. So an operator decides on a new key.
        Err(GatewayError::Internal(reason)) => {
            Err(GatewayError::Rejected(format!("the gateway may still make this refund despite its error: {reason}")))
        }
        Err(error) => Err(error),
        Ok(()) => context.gateway.payment(id).await,
    }
}

pub(super) fn log_failure(payment: &payment::Model, reason: &str) {
    tracing::error!(payment.order_id, payment.gateway_id, reason, "a refund has failed; see GET /admin/refunds");
}

fn order_ids(commands: &[OrderTask]) -> Vec<String> {
    commands.iter().map(|command| command.order_id.clone()).collect()
}

/// Sets a retry timer for each refund. It also updates the payment's timestamp, so that `repeat_lost` skips it.
async fn retry(context: &OrderContext, commands: &[OrderTask]) -> Result<(), OrderError> {
    if commands.is_empty() {
        return Ok(());
    }
    let mut tx = context.txn.begin().await?;
    commands.iter().try_for_each(|command| tx.publish(command.retry(events::REFUND_DUE)))?;
    payment_rows::touch_due(&tx, order_ids(commands), context.clock.now_ms()).await?;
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

/// Ends the refund of a locked order, unless it was never paid or is refunded already.
pub(super) async fn mark_refunded(tx: &mut Transaction, order: &Order, now_ms: i64) -> Result<(), OrderError> {
    let row = &order.row;
    if !workflow::apply(tx, &row.id, OrderTransition::FinishRefund, now_ms).await? {
        return Ok(());
    }
    coupons::release(tx, row).await?;
    // The gateway's own staff may refund an order whose coupon is used. Then the shop bears it.
    coupons::revoke(tx, &row.id).await?;
    // The units of a shipped order return with its goods, and not with its money.
    if row.shipped_ms.is_none() {
        stock::release(tx, slice::from_ref(order)).await?;
    }
    Ok(tx.publish(messages::refund(tag::REFUNDED, row, now_ms))?)
}
