//! Reads orders with their items. A user reads only their own orders.

use std::collections::HashMap;

use schemars::JsonSchema;
use sea_orm::{
    ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, QueryFilter, QueryOrder, QuerySelect,
};
use serde::{Deserialize, Serialize};
use shop_platform::events::{OrderItem, OrderPaid};
use thiserror::Error;

use super::tables::{order, order_item};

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

#[derive(Debug, Error)]
pub enum ReadOrderError {
    #[error("you have no order {0}")]
    Unknown(String),
    #[error("no order id ends with {0}")]
    UnknownNumber(String),
    #[error("several orders have this short number, among them {0} and {1}: use the whole id")]
    AmbiguousNumber(String, String),
    #[error(transparent)]
    Database(#[from] DbErr),
}

impl Order {
    /// The event that says that this order was paid.
    pub fn paid(&self, paid_ms: i64) -> OrderPaid {
        OrderPaid {
            order_id: self.row.id.clone(),
            user_id: self.row.user_id.clone(),
            sale_id: self.row.sale_id.clone(),
            items: self.items.clone(),
            amount_minor: self.row.amount_minor,
            currency: self.row.currency.clone(),
            paid_ms,
        }
    }
}

#[derive(Clone, Debug)]
pub struct OrderReader {
    db: DatabaseConnection,
}

impl OrderReader {
    pub fn new(db: DatabaseConnection) -> OrderReader {
        OrderReader { db }
    }

    /// Reads the order if it belongs to this user. The error does not tell whether somebody else has such an order.
    pub async fn read(&self, user_id: &str, id: &str) -> Result<Order, ReadOrderError> {
        let row = find_own(&self.db, user_id, id).await?;
        Ok(with_items(&self.db, row).await?)
    }

    /// Returns the id of the order with a short number, such as `…41953c9d` or `41953c9d`. Returns any other text
    /// unchanged. A short number costs a scan of all ids, so this is for operators.
    pub async fn expand_id(&self, text: String) -> Result<String, ReadOrderError> {
        let number = text.trim_start_matches(['…', '.']).to_ascii_lowercase();
        if number.len() != SHORT_NUMBER_DIGITS || !number.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Ok(text);
        }
        let matching = order::Entity::find().filter(order::Column::Id.ends_with(&number));
        match matching.limit(2).all(&self.db).await?.as_slice() {
            [] => Err(ReadOrderError::UnknownNumber(number)),
            [order] => Ok(order.id.clone()),
            [first, second, ..] => Err(ReadOrderError::AmbiguousNumber(first.id.clone(), second.id.clone())),
        }
    }

    /// Lists this user's newest orders.
    pub async fn list(&self, user_id: &str) -> Result<Vec<Order>, DbErr> {
        let newest = order::Entity::find().filter(order::Column::UserId.eq(user_id)).order_by_desc(order::Column::Id);
        let rows = newest.limit(LIST_LIMIT).all(&self.db).await?;
        let mut items = items_by_order(&self.db, rows.iter().map(|row| row.id.as_str())).await?;
        Ok(rows.into_iter().map(|row| Order { items: items.remove(&row.id).unwrap_or_default(), row }).collect())
    }
}

pub async fn find(db: &impl ConnectionTrait, id: &str) -> Result<Option<order::Model>, DbErr> {
    order::Entity::find_by_id(id.to_owned()).one(db).await
}

/// Reads an order of this user without its items.
pub async fn find_own(db: &DatabaseConnection, user_id: &str, id: &str) -> Result<order::Model, ReadOrderError> {
    let order = find(db, id).await?.filter(|order| order.user_id == user_id);
    order.ok_or_else(|| ReadOrderError::Unknown(id.to_owned()))
}

pub async fn with_items(db: &impl ConnectionTrait, row: order::Model) -> Result<Order, DbErr> {
    let items = items_by_order(db, [row.id.as_str()].into_iter()).await?.remove(&row.id).unwrap_or_default();
    Ok(Order { row, items })
}

async fn items_by_order(
    db: &impl ConnectionTrait,
    orders: impl Iterator<Item = &str>,
) -> Result<HashMap<String, Vec<OrderItem>>, DbErr> {
    let found = order_item::Entity::find().filter(order_item::Column::OrderId.is_in(orders));
    let mut items: HashMap<String, Vec<OrderItem>> = HashMap::new();
    for row in found.order_by_asc(order_item::Column::Product).all(db).await? {
        let order_item::Model { order_id, product, quantity, unit_price_minor } = row;
        items.entry(order_id).or_default().push(OrderItem { product, quantity, unit_price_minor });
    }
    Ok(items)
}
