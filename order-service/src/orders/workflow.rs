//! The states of an order, and the steps between them. A step is one conditional update. If two steps race, the database lets
//! one of them win.

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, ConnectionTrait, DbErr, EntityTrait, QueryFilter, UpdateMany};

use super::tables::OrderState::{self, Closed, Completed, Created, Paid, Refunded, Refunding, Shipped};
use super::tables::order::{Column, Entity};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderTransition {
    Pay,
    Close,
    Ship,
    Complete,
    /// The buyer wants the money back before the parcel is sent.
    Refund,
    /// An operator gives the money back, for example because the goods came back.
    Return,
    /// The gateway has returned the money. It may do so on its own, without a refund that the shop began.
    FinishRefund,
}

/// The whole workflow: the step, the states that it may leave, the state that it leads to, and the column with its time.
pub const WORKFLOW: [(OrderTransition, &[OrderState], OrderState, Column); 7] = [
    (OrderTransition::Pay, &[Created], Paid, Column::PaidMs),
    (OrderTransition::Close, &[Created], Closed, Column::ClosedMs),
    (OrderTransition::Ship, &[Paid], Shipped, Column::ShippedMs),
    (OrderTransition::Complete, &[Shipped], Completed, Column::CompletedMs),
    (OrderTransition::Refund, &[Paid], Refunding, Column::RefundingMs),
    (OrderTransition::Return, &[Paid, Shipped, Completed], Refunding, Column::RefundingMs),
    (OrderTransition::FinishRefund, &[Paid, Shipped, Completed, Refunding], Refunded, Column::RefundedMs),
];

/// Takes a step of an order. Returns false, without a change, if the order is in a state that the step may not leave.
pub async fn apply(
    db: &impl ConnectionTrait,
    order_id: &str,
    step: OrderTransition,
    now_ms: i64,
) -> Result<bool, DbErr> {
    Ok(update(step, now_ms).filter(Column::Id.eq(order_id)).exec(db).await?.rows_affected == 1)
}

/// Returns the update of a step, to which the caller adds the ids and further columns.
pub(super) fn update(step: OrderTransition, now_ms: i64) -> UpdateMany<Entity> {
    let (_, from, to, at) = WORKFLOW.into_iter().find(|row| row.0 == step).expect("the workflow has every step");
    Entity::update_many()
        .col_expr(Column::State, Expr::value(to))
        .col_expr(at, Expr::value(now_ms))
        .filter(Column::State.is_in(from.iter().copied()))
}
