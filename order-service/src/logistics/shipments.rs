//! The rows of shipments, and the conditional updates that change their state. Each paid order has one shipment. Knows no
//! carrier and no queue.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::sea_query::{Expr, OnConflict};
use sea_orm::{ConnectionTrait, FromJsonQueryResult, IntoActiveModel};
use serde::{Deserialize, Serialize};
use shop_platform::events::{OrderItem, OrderPaid};

/// `due -> sent`, or `due -> cancelled`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema)]
#[sea_orm(rs_type = "String", db_type = "String(StringLen::N(16))")]
#[serde(rename_all = "snake_case")]
pub enum ShipmentState {
    /// The parcel waits for the carrier.
    #[sea_orm(string_value = "due")]
    Due,
    /// The carrier has the parcel.
    #[sea_orm(string_value = "sent")]
    Sent,
    /// The order was refunded before the parcel was sent.
    #[sea_orm(string_value = "cancelled")]
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Shipment")]
#[sea_orm(table_name = "shipments")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub order_id: String,
    pub user_id: String,
    pub state: ShipmentState,
    pub packing_list: PackingList,
    /// The carrier's id of the parcel.
    pub tracking_id: Option<String>,
    pub created_ms: i64,
    /// When the shipment got into its state.
    pub changed_ms: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

pub type Shipment = Model;

/// What the warehouse puts into the parcel. It is empty if the order was refunded before logistics received it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, FromJsonQueryResult)]
pub struct PackingList(pub Vec<PackedItem>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackedItem {
    pub product: String,
    pub quantity: i64,
}

impl From<&OrderItem> for PackedItem {
    fn from(item: &OrderItem) -> PackedItem {
        PackedItem { product: item.product.clone(), quantity: item.quantity }
    }
}

/// Creates the shipment of a paid order. Returns true if it is due, and false if a refund came first.
pub async fn pack(tx: &impl ConnectionTrait, paid: &OrderPaid, now_ms: i64) -> Result<bool, DbErr> {
    let packing_list = PackingList(paid.items.iter().map(PackedItem::from).collect());
    let shipment = Model { packing_list, ..new(&paid.order_id, &paid.user_id, ShipmentState::Due, now_ms) };
    insert_if_missing(tx, shipment).await?;
    Ok(find(tx, &paid.order_id).await?.is_some_and(|shipment| shipment.state == ShipmentState::Due))
}

/// Cancels the shipment of an order whose money goes back, unless the parcel was sent. Returns true if it was due, because then the carrier may have
/// the parcel already. If logistics receives the refund before the payment, the new row keeps the order from being shipped.
pub async fn cancel(tx: &impl ConnectionTrait, order_id: &str, user_id: &str, now_ms: i64) -> Result<bool, DbErr> {
    insert_if_missing(tx, new(order_id, user_id, ShipmentState::Cancelled, now_ms)).await?;
    change(tx, order_id, [ShipmentState::Due, ShipmentState::Cancelled], None, now_ms).await
}

/// Cancels a shipment whose parcel left while its order was refunded as not shipped. Returns true if there is such a parcel.
pub async fn cancel_sent(tx: &impl ConnectionTrait, order_id: &str, now_ms: i64) -> Result<bool, DbErr> {
    change(tx, order_id, [ShipmentState::Sent, ShipmentState::Cancelled], None, now_ms).await
}

/// Records that the carrier has the parcel. Returns false, without a change, if the shipment is no longer due.
pub async fn sent(tx: &impl ConnectionTrait, order_id: &str, tracking_id: &str, now_ms: i64) -> Result<bool, DbErr> {
    change(tx, order_id, [ShipmentState::Due, ShipmentState::Sent], Some(tracking_id), now_ms).await
}

/// Describes the state of an order's shipment for `mq explain`.
pub async fn describe(db: &impl ConnectionTrait, order_id: &str) -> Option<String> {
    let shipment = find(db, order_id).await.ok()??;
    Some(match (shipment.state, shipment.tracking_id) {
        (ShipmentState::Due, _) => "a parcel that waits for the carrier".to_owned(),
        (ShipmentState::Cancelled, _) => "a cancelled parcel".to_owned(),
        (ShipmentState::Sent, tracking_id) => format!("a parcel with the carrier: {}", tracking_id.unwrap_or_default()),
    })
}

pub async fn find(db: &impl ConnectionTrait, order_id: &str) -> Result<Option<Shipment>, DbErr> {
    Entity::find_by_id(order_id.to_owned()).one(db).await
}

pub async fn count(db: &impl ConnectionTrait, state: ShipmentState) -> Result<u64, DbErr> {
    Entity::find().filter(Column::State.eq(state)).count(db).await
}

fn new(order_id: &str, user_id: &str, state: ShipmentState, now_ms: i64) -> Shipment {
    Model {
        order_id: order_id.to_owned(),
        user_id: user_id.to_owned(),
        state,
        packing_list: PackingList::default(),
        tracking_id: None,
        created_ms: now_ms,
        changed_ms: now_ms,
    }
}

/// A plain insert would end the transaction on PostgreSQL if there is a row. MySQL does not count reliably what was inserted,
/// so callers look at the row.
async fn insert_if_missing(tx: &impl ConnectionTrait, shipment: Shipment) -> Result<(), DbErr> {
    let keeps = OnConflict::column(Column::OrderId).do_nothing_on([Column::OrderId]).to_owned();
    Entity::insert(shipment.into_active_model()).on_conflict(keeps).exec_without_returning(tx).await.map(drop)
}

async fn change(
    tx: &impl ConnectionTrait,
    order_id: &str,
    [from, to]: [ShipmentState; 2],
    tracking_id: Option<&str>,
    now_ms: i64,
) -> Result<bool, DbErr> {
    let moved = Entity::update_many()
        .col_expr(Column::State, Expr::value(to))
        .col_expr(Column::TrackingId, Expr::value(tracking_id.map(str::to_owned)))
        .col_expr(Column::ChangedMs, Expr::value(now_ms))
        .filter(Column::OrderId.eq(order_id))
        .filter(Column::State.eq(from))
        .exec(tx)
        .await?;
    Ok(moved.rows_affected == 1)
}
