//! Lists the orders, payments and refunds of all users for operators, newest first and page by page. Ids grow with time, so a page
//! begins below an id, and new rows do not shift it.

use schemars::JsonSchema;
use sea_orm::{
    ColumnTrait, Condition, DatabaseConnection, DbErr, EntityTrait, QueryFilter, QueryOrder, QuerySelect, QueryTrait,
    Select,
};
use serde::{Deserialize, Serialize};

use super::tables::{OrderState, PaymentState, order, payment};

const PAGE_ROWS: usize = 20;

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct PageCursor {
    /// The `next` of the previous page.
    before: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct OrderFilter {
    /// Lists only the orders in this state.
    state: Option<OrderState>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct RefundFilter {
    /// Lists only the payments in this state, for example `refund_failed`.
    state: Option<PaymentState>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(super) struct Page<T> {
    rows: Vec<T>,
    /// The `before` of the next page. `null` on the last page.
    next: Option<String>,
}

pub(super) async fn orders(
    db: &DatabaseConnection,
    filter: OrderFilter,
    cursor: PageCursor,
) -> Result<Page<order::Model>, DbErr> {
    let orders = order::Entity::find().apply_if(filter.state, |all, state| all.filter(order::Column::State.eq(state)));
    let rows = cursor.narrow(orders, order::Column::Id).all(db).await?;
    Ok(Page::from_rows(rows, |order| &order.id))
}

pub(super) async fn payments(db: &DatabaseConnection, cursor: PageCursor) -> Result<Page<payment::Model>, DbErr> {
    let rows = cursor.narrow(payment::Entity::find(), payment::Column::Id).all(db).await?;
    Ok(Page::from_rows(rows, |payment| &payment.id))
}

/// Lists the payments whose money goes back or is back, in part or in full, those with a failed refund, and unmatched ones.
pub(super) async fn refunds(
    db: &DatabaseConnection,
    filter: RefundFilter,
    cursor: PageCursor,
) -> Result<Page<payment::Model>, DbErr> {
    let is_refund = Condition::any()
        .add(payment::Column::State.is_in([PaymentState::RefundDue, PaymentState::RefundFailed, PaymentState::Repaid]))
        .add(payment::Column::State.eq(PaymentState::Unmatched))
        .add(payment::Column::RefundedMinor.gt(0))
        .add(payment::Column::RefundFailures.gt(0));
    let refunds = payment::Entity::find().filter(is_refund);
    let refunds = refunds.apply_if(filter.state, |all, state| all.filter(payment::Column::State.eq(state)));
    let rows = cursor.narrow(refunds, payment::Column::Id).all(db).await?;
    Ok(Page::from_rows(rows, |payment| &payment.id))
}

impl PageCursor {
    /// Selects one row more than a page has, which tells whether another page follows.
    fn narrow<E: EntityTrait>(self, rows: Select<E>, id: E::Column) -> Select<E> {
        let older = rows.apply_if(self.before, |rows, before| rows.filter(id.lt(before)));
        older.order_by_desc(id).limit(PAGE_ROWS as u64 + 1)
    }
}

impl<T> Page<T> {
    fn from_rows(mut rows: Vec<T>, id: fn(&T) -> &String) -> Self {
        let has_more = rows.len() > PAGE_ROWS;
        rows.truncate(PAGE_ROWS);
        let next = if has_more { rows.last().map(id).cloned() } else { None };
        Self { next, rows }
    }
}
