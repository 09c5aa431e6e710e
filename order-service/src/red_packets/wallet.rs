//! The wallets of users: a ledger with an entry for each share of a red packet that a user opened, and for each packet that a buyer
//! has to pay back. Entries never change.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::{DatabaseConnection, FromQueryResult, IntoActiveModel, QueryOrder, QuerySelect};
use serde::{Deserialize, Serialize};
use shop_platform::database;

use super::packets;

/// The limit of entries in a response. The balance counts all of them.
const LIST_LIMIT: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema)]
#[sea_orm(rs_type = "String", db_type = "String(StringLen::N(16))")]
#[serde(rename_all = "snake_case")]
pub enum WalletReason {
    #[sea_orm(string_value = "opened")]
    Opened,
    /// The packet's order was refunded, so its buyer pays what friends had opened.
    #[sea_orm(string_value = "refunded")]
    Refunded,
}

#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WalletEntry")]
#[sea_orm(table_name = "wallet_entries")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub user_id: String,
    #[sea_orm(primary_key, auto_increment = false)]
    pub packet_id: String,
    #[sea_orm(primary_key, auto_increment = false)]
    pub reason: WalletReason,
    /// Below zero for a refund.
    pub amount_minor: i64,
    pub currency: String,
    pub since_ms: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Wallet {
    /// One for each currency. It may be below zero after a refund.
    pub balances: Vec<Balance>,
    /// The newest entries.
    pub entries: Vec<Model>,
}

#[derive(Clone, Debug, PartialEq, Eq, FromQueryResult, Serialize, Deserialize, JsonSchema)]
pub struct Balance {
    pub currency: String,
    pub amount_minor: i64,
}

/// Returns the share of the packet that the user has opened.
pub async fn opened(db: &impl ConnectionTrait, user_id: &str, packet_id: &str) -> Result<Option<Model>, DbErr> {
    Entity::find_by_id((user_id.to_owned(), packet_id.to_owned(), WalletReason::Opened)).one(db).await
}

/// Lets the buyer of a refunded order pay what friends had opened.
pub async fn pay_back(tx: &impl ConnectionTrait, packet: packets::Model, now_ms: i64) -> Result<(), DbErr> {
    let entry = Model {
        user_id: packet.user_id,
        packet_id: packet.id,
        reason: WalletReason::Refunded,
        amount_minor: -packet.owed_minor,
        currency: packet.currency,
        since_ms: now_ms,
    };
    Entity::insert(entry.into_active_model()).exec_without_returning(tx).await.map(drop)
}

pub async fn for_user(db: &DatabaseConnection, user_id: &str) -> Result<Wallet, DbErr> {
    let snapshot = database::snapshot(db).await?;
    let own = Entity::find().filter(Column::UserId.eq(user_id));
    let sums = own.clone().select_only().column(Column::Currency);
    let sums =
        sums.column_as(database::sum(db, Expr::col(Column::AmountMinor)), "amount_minor").group_by(Column::Currency);
    let balances = sums.order_by_asc(Column::Currency).into_model().all(&snapshot).await?;
    let entries = own.order_by_desc(Column::SinceMs).limit(LIST_LIMIT).all(&snapshot).await?;
    snapshot.rollback().await?;
    Ok(Wallet { balances, entries })
}
