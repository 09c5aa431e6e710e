//! The rows of shipments, and the conditional updates that change their state. Each paid order has one shipment.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::sea_query::Expr;
use sea_orm::{ConnectionTrait, FromJsonQueryResult, QueryOrder, QuerySelect};
use serde::{Deserialize, Serialize};
use shop_platform::database;
use shop_platform::events::{OrderItem, OrderPaid, OrderTask, tag};
use shop_platform::partners::ParcelReceipt;
use txn_sdk::ReceivedMessage;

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

/// What the warehouse puts into the parcel.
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

/// Creates the shipments of paid orders.
pub async fn pack(tx: &impl ConnectionTrait, payments: Vec<OrderPaid>, now_ms: i64) -> Result<(), DbErr> {
    let shipments = payments.into_iter().map(|paid| Model {
        order_id: paid.order_id,
        user_id: paid.user_id,
        state: ShipmentState::Due,
        packing_list: PackingList(paid.items.iter().map(PackedItem::from).collect()),
        tracking_id: None,
        created_ms: now_ms,
        changed_ms: now_ms,
    });
    database::insert_missing::<ActiveModel>(tx, shipments.collect(), Column::OrderId).await
}

/// Returns false, without a change, if there is no shipment or it is cancelled already.
pub async fn cancel(tx: &impl ConnectionTrait, order_id: &str, now_ms: i64) -> Result<bool, DbErr> {
    let update = change(ShipmentState::Cancelled, Expr::value(None::<String>), now_ms)
        .filter(Column::OrderId.eq(order_id))
        .filter(Column::State.ne(ShipmentState::Cancelled));
    Ok(update.exec(tx).await?.rows_affected == 1)
}

/// Records that the carrier has the parcels. Returns those whose shipments were still due.
pub async fn mark_sent(
    tx: &impl ConnectionTrait,
    mut parcels: Vec<ParcelReceipt>,
    now_ms: i64,
) -> Result<Vec<ParcelReceipt>, DbErr> {
    let locked = select_states(parcels.iter().map(|parcel| &parcel.order_id)).lock_exclusive();
    let states: Vec<(String, ShipmentState)> = locked.into_tuple().all(tx).await?;
    parcels.retain(|parcel| states.contains(&(parcel.order_id.clone(), ShipmentState::Due)));
    if !parcels.is_empty() {
        let tracking_ids =
            database::value_by_key(Column::OrderId, parcels.iter().map(|it| (&it.order_id, &it.tracking_id)));
        let due = Column::OrderId.is_in(parcels.iter().map(|parcel| &parcel.order_id));
        change(ShipmentState::Sent, tracking_ids, now_ms).filter(due).exec(tx).await?;
    }
    Ok(parcels)
}

fn change(state: ShipmentState, tracking_id: Expr, now_ms: i64) -> sea_orm::UpdateMany<Entity> {
    Entity::update_many()
        .col_expr(Column::State, Expr::value(state))
        .col_expr(Column::TrackingId, tracking_id)
        .col_expr(Column::ChangedMs, Expr::value(now_ms))
}

pub(super) async fn states(
    db: &impl ConnectionTrait,
    tasks: Vec<OrderTask>,
) -> Result<Vec<(String, ShipmentState)>, DbErr> {
    let query = select_states(tasks.iter().map(|task| &task.order_id));
    query.into_tuple().all(db).await
}

fn select_states<'i>(order_ids: impl Iterator<Item = &'i String>) -> Select<Entity> {
    let shipments = Entity::find().filter(Column::OrderId.is_in(order_ids)).order_by_asc(Column::OrderId);
    shipments.select_only().columns([Column::OrderId, Column::State])
}

/// Describes for `mq explain` what a message did to an order's shipment, whatever became of the parcel later.
pub(super) async fn describe(db: DatabaseConnection, message: ReceivedMessage) -> Option<String> {
    let order_id = message.keys().next()?;
    let shipment = find(&db, order_id).await.ok()??;
    if message.tags() == Some(tag::PAID) {
        return Some("parcel: packed".to_owned());
    }
    (shipment.state == ShipmentState::Cancelled).then(|| "parcel: cancelled".to_owned())
}

pub async fn find(db: &impl ConnectionTrait, order_id: &str) -> Result<Option<Shipment>, DbErr> {
    Entity::find_by_id(order_id.to_owned()).one(db).await
}

pub async fn count(db: &impl ConnectionTrait, state: ShipmentState) -> Result<u64, DbErr> {
    Entity::find().filter(Column::State.eq(state)).count(db).await
}
