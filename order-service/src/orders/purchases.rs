//! Turns purchases that passed the flash sale's gate into orders, at the consumer group's rate. The database decides under the
//! lock of the sale's row: each user gets one order, and each purchase has one outcome. A batch updates that row once.

use std::collections::{BTreeMap, HashMap, HashSet};

use sea_orm::{ColumnTrait, ConnectionTrait, DbErr, EntityTrait, QueryFilter, QuerySelect, sea_query};
use shop_platform::database;
use shop_platform::events::{OrderItem, Purchase, ReservationOutcome};

use super::context::OrderContext;
use super::error::OrderError;
use super::reader::Order;
use super::tables::{order, purchase, sale};
use super::{messages, placement, sales, stock};

/// Why a purchase that passed the gate was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurchaseRejectReason {
    UnknownSale,
    /// A newer gate replaced the one that accepted the purchase.
    OldGate,
    /// The quantity is zero or above the limit per user.
    Quantity,
    /// The user already has an order of this sale.
    Limited,
    SoldOut,
}

impl PurchaseRejectReason {
    pub fn name(self) -> &'static str {
        match self {
            PurchaseRejectReason::UnknownSale => "unknown_sale",
            PurchaseRejectReason::OldGate => "old_gate",
            PurchaseRejectReason::Quantity => "invalid_quantity",
            PurchaseRejectReason::Limited => "limited",
            PurchaseRejectReason::SoldOut => "sold_out",
        }
    }
}

/// Accepts or rejects each purchase. The outcome is stored, so a redelivered purchase gets the same one.
pub(super) async fn accept(context: &OrderContext, batch: Vec<Purchase>) -> Result<(), OrderError> {
    let mut by_sale: BTreeMap<String, Vec<Purchase>> = BTreeMap::new();
    for purchase in batch {
        by_sale.entry(purchase.sale_id.clone()).or_default().push(purchase);
    }
    for (sale_id, purchases) in by_sale {
        let mut tx = context.txn.begin().await?;
        // An earlier rejection is published again, because the same ticket may have reserved units again at a gate that
        // did not know of the rejection.
        for outcome in place(&tx, &sale_id, &purchases, context.clock.now_ms()).await? {
            tx.publish(match outcome.rejection {
                Some(_) => messages::reservation_end(&sale_id, &outcome.id, ReservationOutcome::Rejected),
                None => messages::close_timer(&outcome.id, context.close_after),
            })?;
        }
        tx.commit().await?;
    }
    Ok(())
}

/// Writes the outcomes and the orders of purchases of one sale, and takes their units. Returns the outcome of each distinct
/// purchase, also if it was decided before.
pub async fn place(
    tx: &impl ConnectionTrait,
    sale_id: &str,
    purchases: &[Purchase],
    now_ms: i64,
) -> Result<Vec<purchase::Model>, OrderError> {
    let sale = sales::lock(tx, sale_id).await?;
    let available = match &sale {
        // A purchase can outlast the release if Redis lost its gate. It gets what the product still has.
        Some(sale) if !sale.holds_stock => sale.left_units.min(stock::lock(tx, &sale.product).await?),
        Some(sale) => sale.left_units,
        None => 0,
    };
    let mut outcomes = known_outcomes(tx, purchases).await?;
    let mut buyers = known_buyers(tx, sale_id, purchases).await?;
    let mut new_outcomes = Vec::new();
    let mut orders = Vec::new();
    let mut taken = 0;
    for purchase in purchases {
        if outcomes.contains_key(&purchase.purchase_id) {
            continue;
        }
        let decision = decide(purchase, sale.as_ref(), &buyers, available - taken, now_ms);
        let rejection = decision.as_ref().err().map(|reason| reason.name().to_owned());
        if let Ok(order) = decision {
            taken += purchase.quantity;
            buyers.insert(purchase.user_id.clone());
            orders.push(order);
        }
        let Purchase { purchase_id: id, sale_id, user_id, .. } = purchase.clone();
        let outcome = purchase::Model { id, sale_id, user_id, rejection, created_ms: now_ms };
        outcomes.insert(outcome.id.clone(), outcome.clone());
        new_outcomes.push(outcome);
    }
    database::insert_all::<purchase::ActiveModel>(tx, new_outcomes).await?;
    placement::insert(tx, &orders).await?;
    if let Some(mut sale) = sale {
        sale.left_units -= taken;
        sales::save(tx, &sale).await?;
        if !sale.holds_stock {
            stock::take(tx, &sale.product, taken).await?;
        }
    }
    Ok(outcomes.into_values().collect())
}

fn decide(
    purchase: &Purchase,
    sale: Option<&sale::Model>,
    buyers: &HashSet<String>,
    available: i64,
    now_ms: i64,
) -> Result<Order, PurchaseRejectReason> {
    let sale = sale.ok_or(PurchaseRejectReason::UnknownSale)?;
    let quantity = purchase.quantity;
    if purchase.epoch != sale.epoch {
        return Err(PurchaseRejectReason::OldGate);
    }
    if !(1..=sale.per_user).contains(&quantity) {
        return Err(PurchaseRejectReason::Quantity);
    }
    if buyers.contains(&purchase.user_id) {
        return Err(PurchaseRejectReason::Limited);
    }
    if quantity > available {
        return Err(PurchaseRejectReason::SoldOut);
    }
    let item = OrderItem { product: sale.product.clone(), quantity, unit_price_minor: sale.unit_price_minor };
    let row = order::Model {
        sale_id: Some(sale.id.clone()),
        units: quantity,
        // This cannot overflow: the price of `per_user` units was checked when the sale was created.
        amount_minor: sale.unit_price_minor * quantity,
        currency: sale.currency.clone(),
        ..order::Model::created(purchase.purchase_id.clone(), purchase.user_id.clone(), now_ms)
    };
    Ok(Order { row, items: vec![item] })
}

async fn known_outcomes(
    tx: &impl ConnectionTrait,
    purchases: &[Purchase],
) -> Result<HashMap<String, purchase::Model>, DbErr> {
    let in_batch = purchase::Column::Id.is_in(purchases.iter().map(|purchase| &purchase.purchase_id));
    let rows = purchase::Entity::find().filter(in_batch).all(tx).await?;
    Ok(rows.into_iter().map(|row| (row.id.clone(), row)).collect())
}

async fn known_buyers(
    tx: &impl ConnectionTrait,
    sale_id: &str,
    purchases: &[Purchase],
) -> Result<HashSet<String>, DbErr> {
    let in_batch = order::Column::UserId.is_in(purchases.iter().map(|purchase| &purchase.user_id));
    // This form hides the index of sales. The statistics do not know a new sale, so the planner would read all its orders.
    let in_sale = sea_query::ExprTrait::eq(order::Column::SaleId.if_null(""), sale_id);
    let orders = order::Entity::find().filter(in_sale).filter(in_batch);
    let users: Vec<String> = orders.select_only().column(order::Column::UserId).into_tuple().all(tx).await?;
    Ok(users.into_iter().collect())
}
