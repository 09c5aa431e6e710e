//! Flash sales in order-service's database, which decides how many units are left. The gate in front of a sale is
//! built from it and never overrules it.

use std::collections::BTreeMap;

use sea_orm::sea_query::Expr;
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, FromQueryResult,
    IntoActiveModel, JoinType, QueryFilter, QuerySelect,
};
use shop_platform::clock::Clock;
use shop_platform::money::{self, AmountError};
use shop_platform::publisher::PublishError;
use shop_platform::sales::{
    GateStockSnapshot, GateStockSnapshotRequest, NewSale, PurchaseOutcome, PurchaseQuery, SaleOrder, SaleStats,
    SaleWithStats,
};
use shop_platform::{access, database};
use thiserror::Error;
use txn_sdk::{CommitError, TxnError};

use super::error::OrderError;
use super::products::Products;
use super::reader::Order;
use super::tables::sale::{ActiveModel, Column, Entity, Model};
use super::tables::{OrderState, order, purchase};
use super::{campaigns, placement, stock};

pub const MAX_UNITS: i64 = 10_000_000;
/// The limit of sales that are not over. The service in front of them looks at each of them several times a second.
pub const MAX_SALES: u64 = 1_000;

#[derive(Debug, Error)]
pub enum SaleError {
    #[error(transparent)]
    Amount(#[from] AmountError),
    #[error("a sale's id is 1 to 64 letters, digits, `-` or `_`")]
    Id,
    #[error("sale {0} exists with other terms")]
    Exists(String),
    #[error("there is no product {0:?}: add it with PUT /products/{{id}}")]
    Product(String),
    #[error("no sale {0}")]
    Unknown(String),
    #[error("{0}")]
    Times(&'static str),
    #[error("{MAX_SALES} sales are planned or open: stop one first")]
    TooMany,
    #[error("sale {0} has ended")]
    Ended(String),
    #[error("send an Idempotency-Key of 1 to 64 printable characters, without spaces")]
    Key,
    #[error("this Idempotency-Key was used for {0} units: send a new one")]
    KeyReused(i64),
    #[error("sale {0} has a newer gate than the one that was lost")]
    NewerGate(String),
    #[error("sale {id} would have more than {MAX_UNITS} units")]
    TooManyUnits { id: String },
    #[error(transparent)]
    Stock(#[from] OrderError),
    #[error(transparent)]
    Publish(PublishError),
    #[error(transparent)]
    Database(#[from] DbErr),
}

impl From<TxnError> for SaleError {
    fn from(error: TxnError) -> SaleError {
        SaleError::Publish(error.into())
    }
}

impl From<CommitError> for SaleError {
    fn from(error: CommitError) -> SaleError {
        SaleError::Publish(error.into())
    }
}

/// The orders of a sale that are in the same state and have the same number of units. A sale without orders has one group
/// without a state.
#[derive(Debug, FromQueryResult)]
struct SaleOrderCountRow {
    initial_units: i64,
    left_units: i64,
    epoch: i64,
    state: Option<OrderState>,
    units: Option<i64>,
    orders: i64,
    shipped_orders: i64,
    /// The shipped orders whose goods are back.
    returned_orders: i64,
}

impl SaleOrderCountRow {
    /// Counts the units that `refunds` has given back to the product: with the goods, or with the money if nothing was shipped.
    fn returned_units(&self) -> i64 {
        let never_shipped =
            if self.state == Some(OrderState::Refunded) { self.orders - self.shipped_orders } else { 0 };
        self.units.unwrap_or_default() * (self.returned_orders + never_shipped)
    }
}

impl From<order::Model> for SaleOrder {
    fn from(order: order::Model) -> SaleOrder {
        SaleOrder { order_id: order.id, user_id: order.user_id, quantity: order.units, state: order.state }
    }
}

#[derive(Clone, Debug)]
pub struct SaleStore {
    db: DatabaseConnection,
    clock: Clock,
}

impl SaleStore {
    pub fn new(db: DatabaseConnection, clock: Clock) -> SaleStore {
        SaleStore { db, clock }
    }

    /// Creates the sale, and takes its units from the product. Succeeds if it exists with the same terms.
    pub async fn create(&self, new: &NewSale) -> Result<Model, SaleError> {
        validate(new)?;
        if let Some(existing) = Entity::find_by_id(new.id.clone()).one(&self.db).await? {
            return same_terms(existing, new);
        }
        let now_ms = self.clock.now_ms();
        campaigns::check_times(new, now_ms)?;
        let products = Products::new(self.db.clone()).find([new.product.as_str()].into_iter()).await?;
        let product = products.get(&new.product).ok_or_else(|| SaleError::Product(new.product.clone()))?;
        if campaigns::count_running(&self.db, now_ms).await? >= MAX_SALES {
            return Err(SaleError::TooMany);
        }
        let sale = row(new, &product.currency, now_ms);
        placement::require_payable(sale.unit_price_minor, &sale.currency)?;
        let tx = database::begin(&self.db).await?;
        match database::insert_all::<ActiveModel>(&tx, vec![sale.clone()]).await {
            // Somebody else created it at the same moment.
            Err(error) if database::is_duplicate(&error) => {
                tx.rollback().await?;
                return same_terms(find(&self.db, &new.id).await?, new);
            }
            inserted => inserted?,
        }
        stock::take(&tx, &sale.product, sale.left_units).await?;
        tx.commit().await?;
        Ok(sale)
    }

    pub async fn with_stats(&self, id: &str) -> Result<SaleWithStats, SaleError> {
        Ok(SaleWithStats { sale: find(&self.db, id).await?, stats: self.stats(id).await? })
    }

    /// Counts with one statement, so that all numbers are from the same moment.
    pub async fn stats(&self, id: &str) -> Result<SaleStats, SaleError> {
        let orders = Entity::belongs_to(order::Entity).from(Column::Id).to(order::Column::SaleId);
        let groups: Vec<SaleOrderCountRow> = Entity::find_by_id(id.to_owned())
            .join(JoinType::LeftJoin, orders.into())
            .select_only()
            .columns([Column::InitialUnits, Column::LeftUnits, Column::Epoch])
            .columns([order::Column::State, order::Column::Units])
            .column_as(order::Column::Id.count(), "orders")
            .column_as(order::Column::ShippedMs.count(), "shipped_orders")
            .column_as(order::Column::ReturnedMs.count(), "returned_orders")
            .group_by(Column::Id)
            .group_by(order::Column::State)
            .group_by(order::Column::Units)
            .into_model()
            .all(&self.db)
            .await?;
        let sale = groups.first().ok_or_else(|| SaleError::Unknown(id.to_owned()))?;
        // A sum in SQL would have another type on each database.
        let units = |is_in: fn(OrderState) -> bool| -> i64 {
            let counted = groups.iter().filter(|group| group.state.is_some_and(is_in));
            counted.map(|group| group.units.unwrap_or_default() * group.orders).sum()
        };
        Ok(SaleStats {
            initial: sale.initial_units,
            sold: units(OrderState::was_paid),
            returned: groups.iter().map(SaleOrderCountRow::returned_units).sum(),
            reserved: units(|state| state == OrderState::Created),
            left: sale.left_units,
            orders: groups.iter().map(|group| group.orders).sum(),
            epoch: sale.epoch,
        })
    }

    pub async fn outcome(&self, wanted: &PurchaseQuery) -> Result<PurchaseOutcome, DbErr> {
        let PurchaseQuery { purchase_id, sale_id, user_id } = wanted;
        let purchase = purchase::Entity::find_by_id(purchase_id.clone());
        let purchase =
            purchase.filter(purchase::Column::SaleId.eq(sale_id)).filter(purchase::Column::UserId.eq(user_id));
        let Some(purchase) = purchase.one(&self.db).await? else {
            return Ok(PurchaseOutcome::Pending);
        };
        if let Some(reason) = purchase.rejection {
            return Ok(PurchaseOutcome::Rejected { reason });
        }
        let order = order::Entity::find_by_id(purchase_id.clone()).one(&self.db).await?;
        let order = order.ok_or_else(|| DbErr::RecordNotFound(format!("order of purchase {purchase_id}")))?;
        Ok(PurchaseOutcome::Ordered { order_id: order.id, order_state: order.state })
    }
}

/// Starts the next epoch. From now on, purchases of older gates are rejected. So the units that the plan counts as
/// left stay left until the new gate opens. Fails if somebody else has replaced the lost gate.
pub async fn plan_gate(
    tx: &impl ConnectionTrait,
    id: &str,
    lost: GateStockSnapshotRequest,
) -> Result<GateStockSnapshot, SaleError> {
    let moved = Entity::update_many()
        .col_expr(Column::Epoch, Expr::value(lost.epoch + 1))
        .filter(Column::Id.eq(id))
        .filter(Column::Epoch.eq(lost.epoch))
        .exec(tx)
        .await?;
    let sale = find(tx, id).await?;
    if moved.rows_affected == 0 {
        return Err(SaleError::NewerGate(sale.id));
    }
    let orders = orders_for_sale(tx, id).await?;
    Ok(GateStockSnapshot { sale, orders: orders.into_iter().map(SaleOrder::from).collect() })
}

/// Locks a sale until the transaction ends. Orders are locked before it, and products after it.
pub(super) async fn lock(tx: &impl ConnectionTrait, id: &str) -> Result<Option<Model>, DbErr> {
    Entity::find_by_id(id.to_owned()).lock_exclusive().one(tx).await
}

/// Writes a sale that the transaction has locked.
pub(super) async fn save(tx: &impl ConnectionTrait, sale: &Model) -> Result<(), DbErr> {
    let update = Entity::update_many().set(sale.clone().into_active_model().reset_all());
    update.filter(Column::Id.eq(&sale.id)).exec(tx).await.map(drop)
}

/// Gives the units of closed orders back to their sales. Returns the orders whose units go back to the product, because
/// they have no sale that still holds stock.
pub(super) async fn return_units(tx: &impl ConnectionTrait, mut orders: Vec<Order>) -> Result<Vec<Order>, DbErr> {
    let mut units_by_sale: BTreeMap<String, i64> = BTreeMap::new();
    for Order { row, .. } in &orders {
        if let Some(sale_id) = &row.sale_id {
            *units_by_sale.entry(sale_id.clone()).or_default() += row.units;
        }
    }
    for (id, units) in units_by_sale {
        let mut sale = lock(tx, &id).await?.ok_or_else(|| DbErr::RecordNotFound(format!("sale {id}")))?;
        sale.left_units += units;
        save(tx, &sale).await?;
        if sale.holds_stock {
            orders.retain(|order| order.row.sale_id.as_ref() != Some(&id));
        }
    }
    Ok(orders)
}

pub(super) async fn find(db: &impl ConnectionTrait, id: &str) -> Result<Model, SaleError> {
    let sale = Entity::find_by_id(id.to_owned()).one(db).await?;
    sale.ok_or_else(|| SaleError::Unknown(id.to_owned()))
}

async fn orders_for_sale(db: &impl ConnectionTrait, sale_id: &str) -> Result<Vec<order::Model>, DbErr> {
    order::Entity::find().filter(order::Column::SaleId.eq(sale_id)).all(db).await
}

fn validate(new: &NewSale) -> Result<(), SaleError> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if !access::is_valid_id(&new.id) || !new.id.bytes().all(plain) {
        return Err(SaleError::Id);
    }
    new.currency.as_deref().map_or(Ok(()), money::currency)?;
    money::check_range("units", new.units, MAX_UNITS)?;
    money::total(new.unit_price_minor, new.per_user)?;
    Ok(())
}

fn row(new: &NewSale, product_currency: &str, now_ms: i64) -> Model {
    Model {
        id: new.id.clone(),
        product: new.product.clone(),
        unit_price_minor: new.unit_price_minor,
        currency: new.currency.as_deref().unwrap_or(product_currency).to_owned(),
        per_user: new.per_user,
        initial_units: new.units,
        left_units: new.units,
        holds_stock: true,
        created_ms: now_ms,
        starts_ms: new.starts_ms,
        ends_ms: new.ends_ms,
        ..Model::default()
    }
}

fn same_terms(existing: Model, new: &NewSale) -> Result<Model, SaleError> {
    let terms = NewSale {
        id: existing.id.clone(),
        product: existing.product.clone(),
        unit_price_minor: existing.unit_price_minor,
        currency: new.currency.is_some().then(|| existing.currency.clone()),
        units: existing.initial_units - existing.added_units,
        per_user: existing.per_user,
        starts_ms: existing.starts_ms,
        ends_ms: existing.ends_ms,
    };
    if terms == *new { Ok(existing) } else { Err(SaleError::Exists(existing.id)) }
}
