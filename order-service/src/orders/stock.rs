//! The stock of the catalogue's products. A flash sale has units of its own (`sales`).
//!
//! A product's row counts the units that orders have. The state of an order says whether its units are held or sold, so a
//! payment deducts them without a lock on that row.
//!
//! All buyers of a product wait for its row. So a transaction changes products after all other rows, and in the order of their
//! ids, which also prevents deadlocks. It reads nothing before, because MariaDB rejects the update of a row that has changed
//! since the transaction's first read.

use std::collections::HashMap;

use schemars::JsonSchema;
use sea_orm::sea_query::Expr;
use sea_orm::{
    ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, ExprTrait, JoinType, QueryFilter,
    QuerySelect, UpdateMany,
};
use serde::{Deserialize, Serialize};
use shop_platform::database;
use shop_platform::events::OrderItem;
use thiserror::Error;

use super::catalogue;
use super::reader::Order;
use super::tables::product::{Column, Entity};
use super::tables::{OrderState, order, order_item};

#[derive(Debug, Error)]
pub enum HoldStockError {
    #[error("product {product:?} has fewer than {quantity} units left: see GET /products")]
    SoldOut { product: String, quantity: i64 },
    #[error(transparent)]
    Database(#[from] DbErr),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProductStock {
    pub product: String,
    /// The units of unpaid orders.
    pub held: i64,
    /// The units of paid orders that were not refunded.
    pub sold: i64,
    /// Below zero if an operator has set the total below what orders have.
    pub left: i64,
}

/// Holds the units of a new order. After an error the transaction must be rolled back.
pub(super) async fn hold(tx: &impl ConnectionTrait, order: &Order) -> Result<(), HoldStockError> {
    for item in in_lock_order(order) {
        let left = Expr::col(Column::TotalUnits).sub(Expr::col(Column::OrderedUnits));
        let held = add_ordered(&item.product, item.quantity).filter(left.gte(item.quantity)).exec(tx).await?;
        if held.rows_affected == 0 {
            return Err(HoldStockError::SoldOut { product: item.product.clone(), quantity: item.quantity });
        }
    }
    Ok(())
}

/// Returns the units of an order to its products. The same transaction closes or refunds the order, so they return only once.
pub(super) async fn release(tx: &impl ConnectionTrait, order: &Order) -> Result<(), DbErr> {
    for item in in_lock_order(order) {
        add_ordered(&item.product, -item.quantity).exec(tx).await?;
    }
    Ok(())
}

fn in_lock_order(order: &Order) -> Vec<&OrderItem> {
    let mut items: Vec<&OrderItem> = order.items.iter().collect();
    items.sort_by_key(|&item| item.product.as_str());
    items
}

fn add_ordered(product: &str, units: i64) -> UpdateMany<Entity> {
    let ordered = Expr::col(Column::OrderedUnits).add(units);
    Entity::update_many().col_expr(Column::OrderedUnits, ordered).filter(Column::Id.eq(product))
}

/// Counts the stock of the listed products at one moment. It scans the orders, so it is for operators.
pub(super) async fn count(db: &DatabaseConnection) -> Result<Vec<ProductStock>, DbErr> {
    let snapshot = database::snapshot(db).await?;
    let products = catalogue::listed().all(&snapshot).await?;
    let orders = order_item::Entity::belongs_to(order::Entity).from(order_item::Column::OrderId).to(order::Column::Id);
    let held: Vec<(String, i64)> = order_item::Entity::find()
        .join(JoinType::InnerJoin, orders.into())
        .filter(order::Column::State.eq(OrderState::Created))
        .filter(order::Column::SaleId.is_null())
        .select_only()
        .column(order_item::Column::Product)
        .column_as(database::sum(db, Expr::col(order_item::Column::Quantity)), "held")
        .group_by(order_item::Column::Product)
        .into_tuple()
        .all(&snapshot)
        .await?;
    snapshot.rollback().await?;
    let held: HashMap<String, i64> = held.into_iter().collect();
    let stock = products.into_iter().map(|row| {
        let held = held.get(&row.id).copied().unwrap_or_default();
        ProductStock {
            product: row.id,
            held,
            sold: row.ordered_units - held,
            left: row.total_units - row.ordered_units,
        }
    });
    Ok(stock.collect())
}
