//! The ledger of points. An order's payment and its refund have an entry each, which never changes. The balance is their sum.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::{DatabaseConnection, QueryOrder, QuerySelect, Select};
use serde::{Deserialize, Serialize};
use shop_platform::events::{OrderPaid, OrderRefund, tag};
use shop_platform::service::Transaction;
use shop_platform::{database, money, refund_flags};
use txn_sdk::{Msg, ReceivedMessage};
use uuid::Uuid;

/// The limit of entries in a response. The balance counts all of them.
const LIST_LIMIT: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema)]
#[sea_orm(rs_type = "String", db_type = "String(StringLen::N(16))")]
#[serde(rename_all = "snake_case")]
pub enum PointsReason {
    #[sea_orm(string_value = "paid")]
    Paid,
    #[sea_orm(string_value = "refunded")]
    Refunded,
}

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PointsEntry")]
#[sea_orm(table_name = "points_entries")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub id: String,
    pub order_id: String,
    pub reason: PointsReason,
    pub user_id: String,
    /// Below zero for a refund.
    pub points: i64,
    /// When the order was paid or refunded.
    pub since_ms: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PointsAccount {
    pub balance: i64,
    /// The newest entries.
    pub entries: Vec<Model>,
}

/// The points of all users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PointsTotals {
    pub earned: i64,
    /// The points of refunded orders.
    pub lost: i64,
}

/// Gives each buyer the points of the order.
pub(super) async fn credit(tx: &mut Transaction, batch: Vec<Msg<OrderPaid>>) -> anyhow::Result<()> {
    let payments = refund_flags::exclude_refunded(tx, batch).await?;
    let entries = payments.into_iter().map(|paid| Model {
        id: Uuid::now_v7().to_string(),
        order_id: paid.order_id,
        reason: PointsReason::Paid,
        user_id: paid.user_id,
        points: money::major_units(paid.amount_minor, &paid.currency),
        since_ms: paid.paid_ms,
    });
    Ok(database::insert_all::<ActiveModel>(tx, entries.collect()).await?)
}

/// Takes back the points that each order has earned.
pub(super) async fn debit(tx: &mut Transaction, batch: Vec<Msg<OrderRefund>>) -> anyhow::Result<()> {
    let mut entries = Vec::new();
    for OrderRefund { order_id, user_id, at_ms: since_ms, .. } in refund_flags::record(tx, batch).await? {
        // On MySQL only a locking read sees a payment that this refund has just waited for.
        let earned = of_order(&user_id, &order_id, PointsReason::Paid).lock_exclusive().all(tx).await?;
        let points = earned.iter().map(|entry| -entry.points).sum();
        let id = Uuid::now_v7().to_string();
        entries.push(Model { id, order_id, reason: PointsReason::Refunded, user_id, points, since_ms });
    }
    Ok(database::insert_all::<ActiveModel>(tx, entries).await?)
}

/// Describes for `mq explain` what a message changed.
pub(super) async fn describe(db: DatabaseConnection, message: ReceivedMessage) -> Option<String> {
    let event: serde_json::Value = message.json().ok()?;
    let reason = if message.tags() == Some(tag::PAID) { PointsReason::Paid } else { PointsReason::Refunded };
    let entries = of_order(event["user_id"].as_str()?, event["order_id"].as_str()?, reason);
    Some(format!("points: {:+}", sum(&db, entries).await.ok()?))
}

fn of_order(user_id: &str, order_id: &str, reason: PointsReason) -> Select<Entity> {
    let own = Entity::find().filter(Column::UserId.eq(user_id));
    own.filter(Column::OrderId.eq(order_id)).filter(Column::Reason.eq(reason))
}

pub async fn account(db: &DatabaseConnection, user_id: &str) -> Result<PointsAccount, DbErr> {
    let snapshot = database::snapshot(db).await?;
    let own = Entity::find().filter(Column::UserId.eq(user_id));
    let balance = sum(&snapshot, own.clone()).await?;
    let entries = own.order_by_desc(Column::SinceMs).limit(LIST_LIMIT).all(&snapshot).await?;
    snapshot.rollback().await?;
    Ok(PointsAccount { balance, entries })
}

pub async fn totals(db: &DatabaseConnection) -> Result<PointsTotals, DbErr> {
    let snapshot = database::snapshot(db).await?;
    let because = |reason| Entity::find().filter(Column::Reason.eq(reason));
    let earned = sum(&snapshot, because(PointsReason::Paid)).await?;
    let lost = -sum(&snapshot, because(PointsReason::Refunded)).await?;
    snapshot.rollback().await?;
    Ok(PointsTotals { earned, lost })
}

async fn sum(db: &impl ConnectionTrait, entries: Select<Entity>) -> Result<i64, DbErr> {
    let sum = entries.select_only().column_as(database::sum(db, Expr::col(Column::Points)), "points");
    Ok(sum.into_tuple().one(db).await?.unwrap_or_default())
}
