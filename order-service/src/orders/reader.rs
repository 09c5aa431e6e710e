//! Reads orders with their items. A user reads only their own orders.

use schemars::JsonSchema;
use sea_orm::{
    ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, JoinType, QueryFilter, QueryOrder,
    QuerySelect,
};
use serde::{Deserialize, Serialize};
use shop_platform::events::OrderItem;
use shop_platform::service::Transaction;

use super::context::OrderContext;
use super::error::OrderError;
use super::tables::order::{Column, Entity};
use super::tables::{order, order_item, payment};

const LIST_LIMIT: u64 = 100;
/// The pages show the last hex digits of an id as the short order number.
const SHORT_NUMBER_DIGITS: usize = 8;

/// An order as its buyer sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Order {
    #[serde(flatten)]
    pub row: order::Model,
    pub items: Vec<OrderItem>,
}

/// Reads the orders that exist with one query, newest first.
pub async fn read_all(db: &impl ConnectionTrait, ids: Vec<String>) -> Result<Vec<Order>, DbErr> {
    let query = Entity::find()
        .filter(Column::Id.is_in(ids))
        .join(
            JoinType::LeftJoin,
            Entity::belongs_to(order_item::Entity).from(Column::Id).to(order_item::Column::OrderId).into(),
        )
        .order_by_desc(Column::Id)
        .order_by_asc(order_item::Column::Product);
    let mut orders: Vec<Order> = Vec::new();
    for (row, item) in query.select_also(order_item::Entity).all(db).await? {
        let item = item.map(|order_item::Model { product, quantity, unit_price_minor, .. }| OrderItem {
            product,
            quantity,
            unit_price_minor,
        });
        match orders.last_mut() {
            Some(order) if order.row.id == row.id => order.items.extend(item),
            _ => orders.push(Order { row, items: Vec::from_iter(item) }),
        }
    }
    Ok(orders)
}

pub async fn read(db: &impl ConnectionTrait, id: &str) -> Result<Order, OrderError> {
    read_all(db, vec![id.to_owned()]).await?.pop().ok_or_else(|| OrderError::UnknownOrder(id.to_owned()))
}

/// Reads the order, and waits until no failover can change what was read.
pub(super) async fn read_confirmed(context: &OrderContext, id: &str) -> Result<Order, OrderError> {
    let tx = context.txn.begin().await?;
    let order = read(&tx, id).await?;
    tx.rollback_and_confirm().await?;
    Ok(order)
}

/// Reads the order if it belongs to this user. The error does not tell whether somebody else has such an order.
pub(super) async fn read_own(db: &DatabaseConnection, user_id: &str, id: &str) -> Result<Order, OrderError> {
    let order = read(db, id).await?;
    if order.row.user_id == user_id { Ok(order) } else { Err(OrderError::UnknownOrder(id.to_owned())) }
}

/// Like [`read_own`], without the items.
pub(super) async fn read_own_row(db: &DatabaseConnection, user_id: &str, id: &str) -> Result<order::Model, OrderError> {
    let row = Entity::find_by_id(id).one(db).await?;
    row.filter(|row| row.user_id == user_id).ok_or_else(|| OrderError::UnknownOrder(id.to_owned()))
}

/// Like [`read_own_row`], with the order's payments from the same query, oldest first.
pub(super) async fn read_own_with_payments(
    db: &DatabaseConnection,
    user_id: &str,
    id: &str,
) -> Result<(order::Model, Vec<payment::Model>), OrderError> {
    let payments = Entity::belongs_to(payment::Entity).from(Column::Id).to(payment::Column::OrderId);
    let query = Entity::find_by_id(id).join(JoinType::LeftJoin, payments.into()).order_by_asc(payment::Column::Id);
    let mut rows = query.select_also(payment::Entity).all(db).await?.into_iter();
    match rows.next() {
        Some((order, first)) if order.user_id == user_id => {
            Ok((order, first.into_iter().chain(rows.filter_map(|(_, payment)| payment)).collect()))
        }
        _ => Err(OrderError::UnknownOrder(id.to_owned())),
    }
}

/// Locks the orders that exist until the transaction ends. All transactions lock in the same order.
pub(super) async fn lock_all(tx: &impl ConnectionTrait, ids: Vec<String>) -> Result<Vec<order::Model>, DbErr> {
    Entity::find().filter(Column::Id.is_in(ids)).order_by_asc(Column::Id).lock_exclusive().all(tx).await
}

pub(super) async fn lock(tx: &impl ConnectionTrait, id: &str) -> Result<order::Model, OrderError> {
    lock_all(tx, vec![id.to_owned()]).await?.pop().ok_or_else(|| OrderError::UnknownOrder(id.to_owned()))
}

/// Begins a transaction that locks the order, and returns the order as it is then. Returns `None` for an order that does not
/// exist, for example because its buyer has removed it.
pub(super) async fn begin_and_lock(
    context: &OrderContext,
    id: &str,
) -> Result<(Transaction, Option<Order>), OrderError> {
    // Items never change. They are read first, because a transaction that changes stock must not read before; see `stock`.
    let order = read_all(&context.db, vec![id.to_owned()]).await?.pop();
    let tx = context.txn.begin().await?;
    let locked = lock_all(&tx, vec![id.to_owned()]).await?.pop();
    let Some(row) = locked else { return Ok((tx, None)) };
    // During a failover, the first read may have reached a server that lacks the order.
    let order = order.ok_or_else(|| DbErr::RecordNotFound(format!("items of order {id}")))?;
    Ok((tx, Some(Order { row, ..order })))
}

/// Lists this user's newest orders.
pub(super) async fn list(db: &DatabaseConnection, user_id: &str) -> Result<Vec<Order>, DbErr> {
    let newest = Entity::find().filter(Column::UserId.eq(user_id)).order_by_desc(Column::Id).limit(LIST_LIMIT);
    read_all(db, newest.select_only().column(Column::Id).into_tuple().all(db).await?).await
}

/// Returns the id of the order with a short number, such as `…41953c9d` or `41953c9d`. Returns any other text
/// unchanged. A short number costs a scan of all ids, so this is for operators.
pub(super) async fn expand_id(db: &DatabaseConnection, text: String) -> Result<String, OrderError> {
    let number = text.trim_start_matches(['…', '.']).to_ascii_lowercase();
    if number.len() != SHORT_NUMBER_DIGITS || !number.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(text);
    }
    match Entity::find().filter(Column::Id.ends_with(&number)).limit(2).all(db).await?.as_slice() {
        [] => Err(OrderError::UnknownNumber(number)),
        [order] => Ok(order.id.clone()),
        [first, second, ..] => Err(OrderError::AmbiguousNumber(first.id.clone(), second.id.clone())),
    }
}
