//! The ledger of points. An order's payment and its refund have an entry each, which never changes. The balance is the sum of
//! the entries, so it does not matter which of them comes first.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::{DatabaseConnection, IntoActiveModel, QueryOrder, QuerySelect, Select};
use serde::{Deserialize, Serialize};
use shop_platform::database;
use shop_platform::events::{self, OrderPaid, OrderRefunded};
use txn_sdk::ReceivedMessage;

/// The minor units that earn a point.
const POINT_MINOR: i64 = 100;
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
    pub order_id: String,
    #[sea_orm(primary_key, auto_increment = false)]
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
    /// Below zero for a moment if the refund event arrives before the payment event.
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

impl Model {
    pub fn paid(paid: OrderPaid) -> Model {
        let points = paid.amount_minor / POINT_MINOR;
        let OrderPaid { order_id, user_id, paid_ms: since_ms, .. } = paid;
        Model { order_id, reason: PointsReason::Paid, user_id, points, since_ms }
    }

    pub fn refunded(refunded: OrderRefunded) -> Model {
        let points = -(refunded.amount_minor / POINT_MINOR);
        let OrderRefunded { order_id, user_id, refunded_ms: since_ms, .. } = refunded;
        Model { order_id, reason: PointsReason::Refunded, user_id, points, since_ms }
    }
}

/// Describes for `mq explain` what a message changed.
pub fn describe(message: &ReceivedMessage) -> Option<String> {
    let entry = match &*message.topic {
        events::ORDER_PAID => Model::paid(message.json().ok()?),
        _ => Model::refunded(message.json().ok()?),
    };
    Some(format!("{:+} points", entry.points))
}

pub async fn record(tx: &impl ConnectionTrait, entries: Vec<Model>) -> Result<(), DbErr> {
    let rows: Vec<ActiveModel> = entries.into_iter().map(IntoActiveModel::into_active_model).collect();
    Entity::insert_many(rows).exec_without_returning(tx).await.map(drop)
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
