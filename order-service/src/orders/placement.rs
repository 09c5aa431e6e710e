//! Places orders, once per idempotency key. The buyer names products and numbers, and the prices come from the database. An
//! order that a coupon covers completely is paid at once.

use std::collections::HashSet;
use std::slice;

use schemars::JsonSchema;
use sea_orm::{ConnectionTrait, DbErr, EntityTrait};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shop_platform::events::OrderItem;
use shop_platform::publisher::PublishError;
use shop_platform::{database, gateway, money};
use uuid::Uuid;

use super::context::OrderContext;
use super::error::OrderError;
use super::products::Products;
use super::reader::Order;
use super::tables::{OrderState, idempotency_key, order, order_item};
use super::{coupons, messages, stock};

/// Different products in one order.
const MAX_ITEMS: usize = 50;
const MAX_KEY_BYTES: usize = 128;
/// One request survives each deadlock, so this is enough for a key that is sent ten times at once.
const MAX_DEADLOCK_RETRIES: u32 = 10;

/// A buyer's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOrder {
    pub items: Vec<NewItem>,
    /// The id of one of the buyer's coupons.
    #[serde(default)]
    pub coupon: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewItem {
    /// The product's id.
    pub product: String,
    #[serde(default = "one")]
    pub quantity: i64,
}

fn one() -> i64 {
    1
}

/// Places the order. If the key was used within the last day, returns the order as it was placed then.
pub(super) async fn place(
    context: &OrderContext,
    user_id: &str,
    key: &str,
    new: &NewOrder,
) -> Result<Order, OrderError> {
    validate(key, new)?;
    // Repeated requests are rare, so the idempotency key is read only after a failure. A repeat always fails, because
    // the first request has used the key, and the coupon if there is one.
    let error = match place_new(context, user_id, key, new).await {
        Ok(order) => return Ok(order),
        Err(error @ OrderError::Publish(PublishError::InDoubt)) => return Err(error),
        Err(error) => error,
    };
    if find_key(&context.db, user_id, key).await?.is_none() {
        return Err(error);
    }
    // A primary that is cut off or demoted also shows the orders that a failover loses.
    let Ok(Some(used)) = find_confirmed_key(context, user_id, key).await else {
        return Err(OrderError::Publish(PublishError::InDoubt));
    };
    if used.request_sha256 != fingerprint(new) {
        return Err(OrderError::KeyReused);
    }
    Ok(serde_json::from_str(&used.reply).map_err(|error| DbErr::Json(error.to_string()))?)
}

async fn find_key(
    db: &impl ConnectionTrait,
    user_id: &str,
    key: &str,
) -> Result<Option<idempotency_key::Model>, DbErr> {
    idempotency_key::Entity::find_by_id((user_id.to_owned(), key.to_owned())).one(db).await
}

/// Reads the key, and waits until no failover can lose it.
async fn find_confirmed_key(
    context: &OrderContext,
    user_id: &str,
    key: &str,
) -> Result<Option<idempotency_key::Model>, OrderError> {
    let tx = context.txn.begin().await?;
    let used = find_key(&tx, user_id, key).await?;
    tx.rollback_and_confirm().await?;
    Ok(used)
}

/// Retries after a deadlock. MySQL and MariaDB have one when two requests wait for a key whose first request rolls back.
async fn place_new(context: &OrderContext, user_id: &str, key: &str, new: &NewOrder) -> Result<Order, OrderError> {
    let mut retries = 0;
    loop {
        match try_place(context, user_id, key, new).await {
            Err(OrderError::Database(error)) if database::is_deadlock(&error) && retries < MAX_DEADLOCK_RETRIES => {
                retries += 1;
            }
            result => return result,
        }
    }
}

async fn try_place(context: &OrderContext, user_id: &str, key: &str, new: &NewOrder) -> Result<Order, OrderError> {
    let order = price(context, user_id, new).await?;
    let used = idempotency_key::Model {
        user_id: user_id.to_owned(),
        idempotency_key: key.to_owned(),
        request_sha256: fingerprint(new),
        reply: serde_json::to_string(&order).expect("an order serializes to JSON"),
        created_ms: order.row.created_ms,
    };
    let message = match order.row.paid_ms {
        Some(paid_ms) => messages::paid(&order, paid_ms),
        None => messages::close_timer(&order.row.id, context.close_after),
    };
    // The close timer's half message is sent before the products are locked, so no other buyer waits for that send.
    let tx = context.txn.begin_with(message).await?;
    database::insert_all::<idempotency_key::ActiveModel>(&tx, vec![used]).await?;
    if let Some(coupon) = &order.row.coupon_id {
        coupons::use_for(&tx, coupon, &order.row, context.clock.now_ms()).await?;
    }
    insert(&tx, slice::from_ref(&order)).await?;
    stock::hold(&tx, &order).await?;
    tx.commit().await?;
    Ok(order)
}

async fn price(context: &OrderContext, user_id: &str, new: &NewOrder) -> Result<Order, OrderError> {
    let products = Products::new(context.db.clone()).find(new.items.iter().map(|item| item.product.as_str())).await?;
    let mut items = Vec::with_capacity(new.items.len());
    let mut currency = None;
    for NewItem { product, quantity } in &new.items {
        let known = products.get(product).ok_or_else(|| OrderError::UnknownProduct(product.clone()))?;
        if *currency.get_or_insert(&known.currency) != &known.currency {
            let why = format!("product {product:?} has another currency than the rest: place an order of its own");
            return Err(OrderError::InvalidItems(why));
        }
        items.push(OrderItem { product: product.clone(), quantity: *quantity, unit_price_minor: known.price_minor });
    }
    let currency = currency.expect("a valid order has items").clone();
    let total_minor = money::sum(items.iter().map(|item| (item.unit_price_minor, item.quantity)))?;
    let coupon_minor = match &new.coupon {
        Some(coupon) => coupons::discount(&context.db, user_id, coupon, &currency, context.clock.now_ms()).await?,
        None => 0,
    };
    let discount_minor = payable_discount(total_minor, coupon_minor, &currency);
    let amount_minor = total_minor - discount_minor;
    require_payable(amount_minor, &currency)?;
    let now_ms = context.clock.now_ms();
    let is_free = amount_minor == 0;
    // The id cannot be guessed: 74 of its bits are random.
    let id = Uuid::now_v7().to_string();
    let row = order::Model {
        coupon_id: new.coupon.clone(),
        units: items.iter().map(|item| item.quantity).sum(),
        amount_minor,
        discount_minor,
        currency,
        state: if is_free { OrderState::Paid } else { OrderState::Created },
        paid_ms: is_free.then_some(now_ms),
        ..order::Model::created(id, user_id.to_owned(), now_ms)
    };
    Ok(Order { row, items })
}

/// Returns what a coupon takes off the total. It leaves either nothing to pay, or an amount that the gateway charges on any account.
fn payable_discount(total_minor: i64, coupon_minor: i64, currency: &str) -> i64 {
    if coupon_minor >= total_minor {
        return total_minor;
    }
    let discount_minor = (total_minor - gateway::convertible_charge_minor(currency)).clamp(0, coupon_minor);
    // The rest is rounded up. For example, 0.932 KWD off 18.650 KWD leaves 17.720 KWD.
    let rounding_minor = (discount_minor - total_minor).rem_euclid(gateway::charge_step_minor(currency));
    (discount_minor - rounding_minor).max(0)
}

/// Rejects an amount that the gateway would never charge. A free order passes.
pub(super) fn require_payable(amount_minor: i64, currency: &str) -> Result<(), OrderError> {
    if !gateway::supports_currency(currency) {
        return Err(OrderError::UnsupportedCurrency(currency.to_owned()));
    }
    let step_minor = gateway::charge_step_minor(currency);
    if amount_minor % step_minor != 0 {
        return Err(OrderError::UnevenAmount(money::display(step_minor, currency)));
    }
    let minimum_minor = gateway::minimum_charge_minor(currency);
    if (1..minimum_minor).contains(&amount_minor) {
        return Err(OrderError::BelowMinimum(money::display(minimum_minor, currency)));
    }
    Ok(())
}

fn validate(key: &str, new: &NewOrder) -> Result<(), OrderError> {
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(OrderError::InvalidKey { max_bytes: MAX_KEY_BYTES });
    }
    if !(1..=MAX_ITEMS).contains(&new.items.len()) {
        return Err(OrderError::InvalidItems(format!("an order has 1 to {MAX_ITEMS} items, got {}", new.items.len())));
    }
    let mut seen = HashSet::new();
    if let Some(NewItem { product, .. }) = new.items.iter().find(|item| !seen.insert(&item.product)) {
        return Err(OrderError::InvalidItems(format!("product {product:?} is listed twice: add the numbers")));
    }
    Ok(())
}

/// Writes the orders and their items, with one statement for each table.
pub async fn insert(tx: &impl ConnectionTrait, orders: &[Order]) -> Result<(), DbErr> {
    let mut rows = Vec::new();
    let mut item_rows = Vec::new();
    for Order { row, items } in orders.iter().cloned() {
        for OrderItem { product, quantity, unit_price_minor } in items {
            item_rows.push(order_item::Model { order_id: row.id.clone(), product, quantity, unit_price_minor });
        }
        rows.push(row);
    }
    database::insert_all::<order::ActiveModel>(tx, rows).await?;
    database::insert_all::<order_item::ActiveModel>(tx, item_rows).await
}

/// Equal requests have equal fingerprints, whatever the spacing and the order of their fields.
fn fingerprint(new: &NewOrder) -> String {
    let canonical = serde_json::to_vec(new).expect("a request serializes to JSON");
    hex::encode(Sha256::digest(canonical))
}
