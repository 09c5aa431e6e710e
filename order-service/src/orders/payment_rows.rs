//! The rows of payments, and the conditional updates that change their state. A transaction locks an order before its payments.

use sea_orm::sea_query::{self, Expr};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DbErr, EntityTrait, ExprTrait, IntoActiveModel, QueryFilter,
    QueryOrder, QuerySelect, Select,
};
use shop_platform::gateway::PaymentReport;

use super::tables::PaymentState;
use super::tables::payment::{Column, Entity, INTERNAL_ERROR, Model};

/// Returns the payments of an order, oldest first.
pub(super) async fn for_order(db: &impl ConnectionTrait, order_id: &str) -> Result<Vec<Model>, DbErr> {
    Entity::find().filter(Column::OrderId.eq(order_id)).order_by_asc(Column::Id).all(db).await
}

/// Selects the payments of these orders that are in this state.
pub(super) fn in_state(order_ids: Vec<String>, state: PaymentState) -> Select<Entity> {
    Entity::find().filter(Column::OrderId.is_in(order_ids)).filter(Column::State.eq(state))
}

/// Selects the payments of these orders that the gateway can still charge.
pub(super) fn chargeable(order_ids: Vec<String>) -> Select<Entity> {
    Entity::find().filter(Column::OrderId.is_in(order_ids)).filter(Column::State.is_in(PaymentState::CHARGEABLE))
}

/// Locks all payments of these orders, and returns those in one of these states, sorted by their order.
///
/// The statement must not name the states. InnoDB locks what it scans, so through the index of states it would lock the payments of
/// other orders, and deadlock with their settlements.
pub(super) async fn lock_in_states(
    tx: &impl ConnectionTrait,
    order_ids: Vec<String>,
    states: &[PaymentState],
) -> Result<Vec<Model>, DbErr> {
    let of_orders = Entity::find().filter(Column::OrderId.is_in(order_ids)).order_by_asc(Column::OrderId);
    let mut payments = of_orders.lock_exclusive().all(tx).await?;
    payments.retain(|payment| states.contains(&payment.state));
    Ok(payments)
}

pub(super) fn by_gateway_ids(ids: &[String]) -> Select<Entity> {
    Entity::find().filter(Column::GatewayId.is_in(ids))
}

/// Writes a payment that the transaction has locked.
pub(super) async fn save(tx: &impl ConnectionTrait, payment: Model) -> Result<(), DbErr> {
    let this = Column::Id.eq(&payment.id);
    Entity::update_many().set(payment.into_active_model().reset_all()).filter(this).exec(tx).await.map(drop)
}

/// Returns false, without a change, if the charge was recorded before or has other terms than its payment.
pub(super) async fn mark_paid(
    tx: &impl ConnectionTrait,
    order_id: &str,
    charge: &PaymentReport,
    now_ms: i64,
) -> Result<bool, DbErr> {
    // An unmatched payment has the charge's amount. If the order has another, its `failure` says so.
    let is_adoptable = Column::State.eq(PaymentState::Unmatched).and(Column::Failure.is_null());
    let moved = Entity::update_many()
        .col_expr(Column::State, Expr::value(PaymentState::Paid))
        .col_expr(Column::PaysOrder, Expr::value(true))
        .col_expr(Column::Failure, Expr::value(None::<String>))
        .col_expr(Column::UpdatedMs, Expr::value(now_ms))
        .filter(Column::GatewayId.eq(&charge.id))
        .filter(Column::OrderId.eq(order_id))
        .filter(Column::AmountMinor.eq(charge.amount_minor))
        .filter(Column::Currency.eq(&charge.currency))
        .filter(Column::State.is_in(PaymentState::UNCHARGED).or(is_adoptable))
        .exec(tx)
        .await?;
    Ok(moved.rows_affected == 1)
}

/// Records that the confirmation got status 500, unless the payment was charged or the bank has declined it.
pub(super) async fn mark_internal_error(tx: &impl ConnectionTrait, gateway_id: &str) -> Result<(), DbErr> {
    let update = Entity::update_many()
        .col_expr(Column::Failure, Expr::value(INTERNAL_ERROR))
        .filter(Column::GatewayId.eq(gateway_id))
        .filter(Column::State.is_in(PaymentState::UNCHARGED))
        .filter(Column::Failure.is_null());
    update.exec(tx).await.map(drop)
}

/// Makes a new refund due for the order's payments that are in this state. Returns false if there are none.
pub(super) async fn mark_refund_due(
    tx: &impl ConnectionTrait,
    order_id: &str,
    from: PaymentState,
    now_ms: i64,
) -> Result<bool, DbErr> {
    let payments = lock_in_states(tx, vec![order_id.to_owned()], &[from]).await?;
    if payments.is_empty() {
        return Ok(false);
    }
    Entity::update_many()
        .col_expr(Column::State, Expr::value(PaymentState::RefundDue))
        .col_expr(Column::RefundAttempts, sea_query::ExprTrait::add(Expr::col(Column::RefundAttempts), 1))
        .col_expr(Column::Failure, Expr::value(None::<String>))
        .col_expr(Column::UpdatedMs, Expr::value(now_ms))
        .filter(Column::Id.is_in(payments.into_iter().map(|payment| payment.id)))
        .exec(tx)
        .await?;
    Ok(true)
}

/// Records that the gateway has rejected the refund, unless the payment has changed since it was read.
pub(super) async fn mark_refund_failed(
    tx: &impl ConnectionTrait,
    payment: &Model,
    reason: &str,
    now_ms: i64,
) -> Result<(), DbErr> {
    let update = Entity::update_many()
        .col_expr(Column::State, Expr::value(PaymentState::RefundFailed))
        .col_expr(Column::Failure, Expr::value(reason))
        .col_expr(Column::UpdatedMs, Expr::value(now_ms))
        .filter(Column::Id.eq(&payment.id))
        .filter(Column::State.eq(PaymentState::RefundDue))
        .filter(Column::RefundAttempts.eq(payment.refund_attempts));
    update.exec(tx).await.map(drop)
}

/// Notes that the due refunds of these orders have a new timer.
pub(super) async fn touch_due(tx: &impl ConnectionTrait, order_ids: Vec<String>, now_ms: i64) -> Result<(), DbErr> {
    let due = lock_in_states(tx, order_ids, &[PaymentState::RefundDue]).await?;
    if due.is_empty() {
        return Ok(());
    }
    let update = Entity::update_many().col_expr(Column::UpdatedMs, Expr::value(now_ms));
    update.filter(Column::Id.is_in(due.into_iter().map(|payment| payment.id))).exec(tx).await.map(drop)
}

/// Returns payments whose refund is due since this time or longer, oldest first.
pub(super) async fn due_since(db: &impl ConnectionTrait, before_ms: i64, limit: u64) -> Result<Vec<Model>, DbErr> {
    let due = Entity::find().filter(Column::State.eq(PaymentState::RefundDue)).filter(Column::UpdatedMs.lte(before_ms));
    due.order_by_asc(Column::UpdatedMs).limit(limit).all(db).await
}
