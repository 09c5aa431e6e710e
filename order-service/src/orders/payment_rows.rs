//! The rows of payments, and the conditional updates that change their state.

use std::collections::HashMap;

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, ConnectionTrait, DbErr, EntityTrait, QueryFilter, QueryOrder, QuerySelect};
use shop_platform::gateway::ChargeReport;

use super::tables::PaymentState;
use super::tables::payment::{Column, Entity, Model};

/// Returns the payments of these orders, by the ids of the orders.
pub(super) async fn for_orders(
    db: &impl ConnectionTrait,
    order_ids: Vec<String>,
) -> Result<HashMap<String, Model>, DbErr> {
    let payments = Entity::find().filter(Column::OrderId.is_in(order_ids)).all(db).await?;
    Ok(payments.into_iter().map(|payment| (payment.order_id.clone(), payment)).collect())
}

pub(super) async fn for_order(db: &impl ConnectionTrait, order_id: &str) -> Result<Option<Model>, DbErr> {
    Entity::find().filter(Column::OrderId.eq(order_id)).one(db).await
}

/// Moves a payment that was only started. Returns false, without a change, if another request was faster or the
/// charge has other terms.
pub(super) async fn record_charge(
    db: &impl ConnectionTrait,
    charge: &ChargeReport,
    to: PaymentState,
    now_ms: i64,
) -> Result<bool, DbErr> {
    let moved = Entity::update_many()
        .col_expr(Column::State, Expr::value(to))
        .col_expr(Column::ChargeId, Expr::value(charge.charge_id.clone()))
        .col_expr(Column::UpdatedMs, Expr::value(now_ms))
        .filter(Column::Id.eq(&charge.pay_id))
        .filter(Column::OrderId.eq(&charge.order_id))
        .filter(Column::AmountMinor.eq(charge.amount_minor))
        .filter(Column::Currency.eq(&charge.currency))
        .filter(Column::State.eq(PaymentState::Started))
        .exec(db)
        .await?;
    Ok(moved.rows_affected == 1)
}

/// Moves a payment from one of the states. Returns false, without a change, if it is in another one.
pub(super) async fn change(
    db: &impl ConnectionTrait,
    order_id: &str,
    from: &[PaymentState],
    to: PaymentState,
    now_ms: i64,
) -> Result<bool, DbErr> {
    let moved = Entity::update_many()
        .col_expr(Column::State, Expr::value(to))
        .col_expr(Column::UpdatedMs, Expr::value(now_ms))
        .filter(Column::OrderId.eq(order_id))
        .filter(Column::State.is_in(from.iter().copied()))
        .exec(db)
        .await?;
    Ok(moved.rows_affected == 1)
}

/// Returns payments whose refund is due since this time or longer, oldest first.
pub(super) async fn due_since(db: &impl ConnectionTrait, before_ms: i64, limit: u64) -> Result<Vec<Model>, DbErr> {
    let due = Entity::find().filter(Column::State.eq(PaymentState::RefundDue)).filter(Column::UpdatedMs.lte(before_ms));
    due.order_by_asc(Column::UpdatedMs).limit(limit).all(db).await
}
