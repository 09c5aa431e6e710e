//! Places orders, once per idempotency key. The buyer names products and numbers, and the prices come from the catalogue. An
//! order that a coupon covers completely is paid at once.

use std::collections::HashSet;

use schemars::JsonSchema;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, IntoActiveModel};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shop_platform::clock::Clock;
use shop_platform::events::{self, OrderItem};
use shop_platform::money::{self, AmountError};
use shop_platform::publisher::PublishError;
use thiserror::Error;
use txn_sdk::{CommitError, TxnError, TxnProducer};
use uuid::Uuid;

use super::catalogue::Catalogue;
use super::closer::OrderCloser;
use super::coupons::{self, CouponError};
use super::reader::Order;
use super::stock::{self, HoldStockError};
use super::tables::{OrderState, idempotency_key, order, order_item};

/// Different products in one order.
const MAX_ITEMS: usize = 50;
const MAX_KEY_BYTES: usize = 128;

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
    /// The product's id in the catalogue.
    pub product: String,
    #[serde(default = "one")]
    pub quantity: i64,
}

fn one() -> i64 {
    1
}

#[derive(Debug, Error)]
pub enum PlaceOrderError {
    #[error(transparent)]
    Amount(#[from] AmountError),
    #[error("an order has 1 to {MAX_ITEMS} items, got {0}")]
    Items(usize),
    #[error("product {0:?} is listed twice: add the numbers")]
    Twice(String),
    #[error("the catalogue has no product {0:?}: see GET /products")]
    UnknownProduct(String),
    #[error("product {0:?} has another currency than the rest: place an order of its own for it")]
    Currency(String),
    #[error(transparent)]
    Coupon(#[from] CouponError),
    #[error("the Idempotency-Key header must have 1 to {MAX_KEY_BYTES} printable ASCII characters")]
    Key,
    #[error("this Idempotency-Key was used for another request: choose a new one")]
    KeyReused,
    #[error(transparent)]
    Stock(#[from] HoldStockError),
    #[error(transparent)]
    Publish(PublishError),
    #[error("the database did not confirm the commit; try again with the same Idempotency-Key")]
    InDoubt,
    #[error(transparent)]
    Database(#[from] DbErr),
}

impl From<TxnError> for PlaceOrderError {
    fn from(error: TxnError) -> PlaceOrderError {
        PlaceOrderError::Publish(error.into())
    }
}

impl From<CommitError> for PlaceOrderError {
    fn from(error: CommitError) -> PlaceOrderError {
        match error {
            CommitError::RolledBack(error) => error.into(),
            CommitError::InDoubt(_) => PlaceOrderError::InDoubt,
        }
    }
}

/// A request of one user under one key.
#[derive(Clone, Copy, Debug)]
struct IdempotentRequest<'r> {
    user_id: &'r str,
    key: &'r str,
    sha256: &'r str,
}

#[derive(Clone)]
pub struct OrderPlacer {
    db: DatabaseConnection,
    clock: Clock,
    txn: TxnProducer<DatabaseConnection>,
    catalogue: Catalogue,
    closer: OrderCloser,
}

impl OrderPlacer {
    pub fn new(
        db: DatabaseConnection,
        clock: Clock,
        txn: TxnProducer<DatabaseConnection>,
        catalogue: Catalogue,
        closer: OrderCloser,
    ) -> OrderPlacer {
        OrderPlacer { db, clock, txn, catalogue, closer }
    }

    /// Places the order. If the key was used before, returns the order as it was placed then.
    pub async fn place(&self, user_id: &str, key: &str, new: &NewOrder) -> Result<Order, PlaceOrderError> {
        validate(key, new)?;
        let sha256 = fingerprint(new);
        let request = IdempotentRequest { user_id, key, sha256: &sha256 };
        if let Some(reply) = self.stored_response(request).await? {
            return Ok(reply);
        }
        match self.place_new(request, new).await {
            Ok(order) => Ok(order),
            // Another request with the same key may have committed meanwhile: it took the key, or the coupon.
            Err(error) => self.stored_response(request).await?.ok_or(error),
        }
    }

    async fn place_new(&self, request: IdempotentRequest<'_>, new: &NewOrder) -> Result<Order, PlaceOrderError> {
        let order = self.price(request.user_id, new).await?;
        let message = match order.row.paid_ms {
            Some(paid_ms) => events::message(events::ORDER_PAID, &order.row.id, &order.paid(paid_ms)),
            None => self.closer.due_message(&order.row.id),
        };
        let tx = self.txn.begin_with(message).await?;
        write(&tx, request, &order, self.clock.now_ms()).await?;
        tx.commit().await?;
        Ok(order)
    }

    async fn stored_response(&self, request: IdempotentRequest<'_>) -> Result<Option<Order>, PlaceOrderError> {
        let key = (request.user_id.to_owned(), request.key.to_owned());
        match idempotency_key::Entity::find_by_id(key).one(&self.db).await? {
            Some(used) if used.request_sha256 == request.sha256 => {
                let order = serde_json::from_str(&used.reply).map_err(|e| DbErr::Json(e.to_string()))?;
                Ok(Some(order))
            }
            Some(_) => Err(PlaceOrderError::KeyReused),
            None => Ok(None),
        }
    }

    async fn price(&self, user_id: &str, new: &NewOrder) -> Result<Order, PlaceOrderError> {
        let products = self.catalogue.find(new.items.iter().map(|item| item.product.as_str())).await?;
        let mut items = Vec::with_capacity(new.items.len());
        let mut currency = None;
        for NewItem { product, quantity } in &new.items {
            let known = products.get(product).ok_or_else(|| PlaceOrderError::UnknownProduct(product.clone()))?;
            if *currency.get_or_insert(&known.currency) != &known.currency {
                return Err(PlaceOrderError::Currency(product.clone()));
            }
            items.push(OrderItem {
                product: product.clone(),
                quantity: *quantity,
                unit_price_minor: known.price_minor,
            });
        }
        let currency = currency.ok_or(PlaceOrderError::Items(0))?.clone();
        let total_minor = money::sum(items.iter().map(|item| (item.unit_price_minor, item.quantity)))?;
        let discount_minor = match &new.coupon {
            Some(coupon) => coupons::discount(&self.db, user_id, coupon, &currency, self.clock.now_ms()).await?,
            None => 0,
        };
        let discount_minor = discount_minor.min(total_minor);
        let amount_minor = total_minor - discount_minor;
        let now_ms = self.clock.now_ms();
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
}

fn validate(key: &str, new: &NewOrder) -> Result<(), PlaceOrderError> {
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(PlaceOrderError::Key);
    }
    if !(1..=MAX_ITEMS).contains(&new.items.len()) {
        return Err(PlaceOrderError::Items(new.items.len()));
    }
    let mut seen = HashSet::new();
    let twice = new.items.iter().find(|item| !seen.insert(&item.product));
    twice.map_or(Ok(()), |item| Err(PlaceOrderError::Twice(item.product.clone())))
}

async fn write(
    tx: &impl ConnectionTrait,
    request: IdempotentRequest<'_>,
    order: &Order,
    now_ms: i64,
) -> Result<(), PlaceOrderError> {
    let used = idempotency_key::Model {
        user_id: request.user_id.to_owned(),
        idempotency_key: request.key.to_owned(),
        request_sha256: request.sha256.to_owned(),
        reply: serde_json::to_string(order).expect("an order serializes to JSON"),
        created_ms: now_ms,
    };
    // Reading the row back would fix what the transaction sees, and the coupon may change while this order waits for it.
    idempotency_key::Entity::insert(used.into_active_model()).exec_without_returning(tx).await?;
    if let Some(coupon) = &order.row.coupon_id {
        coupons::use_for(tx, coupon, &order.row, now_ms).await?;
    }
    insert(tx, order).await?;
    Ok(stock::hold(tx, order).await?)
}

/// Writes the order and its items.
pub async fn insert(tx: &impl ConnectionTrait, order: &Order) -> Result<(), DbErr> {
    order::Entity::insert(order.row.clone().into_active_model()).exec_without_returning(tx).await?;
    let rows = order.items.iter().map(|item| {
        let OrderItem { product, quantity, unit_price_minor } = item.clone();
        order_item::Model { order_id: order.row.id.clone(), product, quantity, unit_price_minor }.into_active_model()
    });
    order_item::Entity::insert_many(rows).exec_without_returning(tx).await.map(drop)
}

/// Equal requests have equal fingerprints, whatever the spacing and the order of their fields.
fn fingerprint(new: &NewOrder) -> String {
    let canonical = serde_json::to_vec(new).expect("a request serializes to JSON");
    hex::encode(Sha256::digest(canonical))
}
