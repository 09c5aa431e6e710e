//! The stock of the products. Orders and flash sales take their units from it.
//!
//! A product's row counts the units that are taken. The state of an order says whether its units are held or sold, so a
//! payment deducts them without a lock on that row.
//!
//! All buyers of a product wait for its row. So a transaction changes products after all other rows, and in the order of their
//! ids, which also prevents deadlocks. It reads nothing before, because MariaDB rejects the update of a row that has changed
//! since the transaction's first read.

use std::collections::{BTreeMap, HashMap};

use schemars::JsonSchema;
use sea_orm::sea_query::Expr;
use sea_orm::{
    ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, ExprTrait, JoinType, QueryFilter,
    QuerySelect, Select,
};
use serde::{Deserialize, Serialize};
use shop_platform::{database, money};

use super::error::OrderError;
use super::products;
use super::reader::Order;
use super::tables::product::{Column, Entity};
use super::tables::{OrderState, order, order_item, sale};

/// The limit of a product's units in all unpaid orders of one buyer, who could otherwise empty the shop without paying.
const MAX_UNPAID_UNITS: i64 = money::MAX_QUANTITY;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProductStock {
    pub product: String,
    /// The units of unpaid orders.
    pub held: i64,
    /// The units that flash sales have set aside, and that nobody has ordered yet.
    pub in_sales: i64,
    /// The units of paid orders, and of refunded ones whose goods have not come back.
    pub sold: i64,
    pub left: i64,
}

/// Holds the units of an order that the transaction has inserted. After an error the transaction must be rolled back.
pub(super) async fn hold(tx: &impl ConnectionTrait, order: &Order) -> Result<(), OrderError> {
    for (product, units) in units_by_product(std::slice::from_ref(order)) {
        take(tx, &product, units).await?;
    }
    // The products are locked now, so this read sees every other order of them. It must be the transaction's first read,
    // because that one fixes the snapshot on MySQL and MariaDB.
    let unpaid_units: Vec<i64> = order::Entity::find()
        .filter(order::Column::UserId.eq(order.row.user_id.as_str()))
        .filter(order::Column::State.eq(OrderState::Created))
        .select_only()
        .column(order::Column::Units)
        .into_tuple()
        .all(tx)
        .await?;
    // Few buyers get past this. The join below would cost each order more than any other statement.
    if unpaid_units.iter().sum::<i64>() <= MAX_UNPAID_UNITS {
        return Ok(());
    }
    let held: Vec<(String, i64)> = held_units(tx)
        .filter(order::Column::UserId.eq(order.row.user_id.as_str()))
        .filter(order_item::Column::Product.is_in(order.items.iter().map(|item| item.product.as_str())))
        .into_tuple()
        .all(tx)
        .await?;
    match held.into_iter().find(|(_, units)| *units > MAX_UNPAID_UNITS) {
        Some((product, _)) => Err(OrderError::TooManyUnpaid { product, limit: MAX_UNPAID_UNITS }),
        None => Ok(()),
    }
}

/// Selects each product of the unpaid orders, with the sum of its units.
fn held_units(db: &impl ConnectionTrait) -> Select<order_item::Entity> {
    let orders = order_item::Entity::belongs_to(order::Entity).from(order_item::Column::OrderId).to(order::Column::Id);
    order_item::Entity::find()
        .join(JoinType::InnerJoin, orders.into())
        .filter(order::Column::State.eq(OrderState::Created))
        .select_only()
        .column(order_item::Column::Product)
        .column_as(database::sum(db, Expr::col(order_item::Column::Quantity)), "held")
        .group_by(order_item::Column::Product)
}

/// Returns the units of orders to their products. The same transaction changes the orders, so they return only once.
pub(super) async fn release(tx: &impl ConnectionTrait, orders: &[Order]) -> Result<(), OrderError> {
    for (product, units) in units_by_product(orders) {
        take(tx, &product, -units).await?;
    }
    Ok(())
}

/// Takes units of a product if enough are left. A negative quantity gives units back.
pub(super) async fn take(tx: &impl ConnectionTrait, product: &str, quantity: i64) -> Result<(), OrderError> {
    let ordered = Expr::col(Column::OrderedUnits).add(quantity);
    let mut update = Entity::update_many().col_expr(Column::OrderedUnits, ordered).filter(Column::Id.eq(product));
    if quantity > 0 {
        update = update.filter(Expr::col(Column::TotalUnits).sub(Expr::col(Column::OrderedUnits)).gte(quantity));
    }
    if quantity != 0 && update.exec(tx).await?.rows_affected == 0 {
        return Err(OrderError::SoldOut { product: product.to_owned(), quantity });
    }
    Ok(())
}

/// Locks a product, and returns how many units are left.
pub(super) async fn lock(tx: &impl ConnectionTrait, product: &str) -> Result<i64, DbErr> {
    let product = Entity::find_by_id(product.to_owned()).lock_exclusive().one(tx).await?;
    Ok(product.map_or(0, |product| product.total_units - product.ordered_units))
}

fn units_by_product(orders: &[Order]) -> BTreeMap<String, i64> {
    let mut units = BTreeMap::new();
    for item in orders.iter().flat_map(|order| &order.items) {
        *units.entry(item.product.clone()).or_default() += item.quantity;
    }
    units
}

/// Counts the stock of the listed products at one moment. It scans the orders, so it is for operators.
pub(super) async fn count(db: &DatabaseConnection) -> Result<Vec<ProductStock>, DbErr> {
    let snapshot = database::snapshot(db).await?;
    let products = products::listed().all(&snapshot).await?;
    let held: Vec<(String, i64)> = held_units(db).into_tuple().all(&snapshot).await?;
    let sales = sale::Entity::find().filter(sale::Column::HoldsStock.eq(true)).all(&snapshot).await?;
    snapshot.rollback().await?;
    let held: HashMap<String, i64> = held.into_iter().collect();
    let stock = products.into_iter().map(|row| {
        let held = held.get(&row.id).copied().unwrap_or_default();
        let in_sales = sales.iter().filter(|sale| sale.product == row.id).map(|sale| sale.left_units).sum();
        ProductStock {
            product: row.id,
            held,
            in_sales,
            sold: row.ordered_units - held - in_sales,
            left: row.total_units - row.ordered_units,
        }
    });
    Ok(stock.collect())
}
