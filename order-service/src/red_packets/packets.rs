//! The table of red packets. A packet begins with the payment of an order, and ends when it expires or the order is refunded.
//! Then its rest returns to the shop.

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::sea_query::Expr;
use sea_orm::{DatabaseConnection, QueryOrder, QuerySelect, UpdateMany};
use serde::{Deserialize, Serialize};
use shop_platform::events::{OrderPaid, OrderTask, tag};
use shop_platform::money;
use txn_sdk::ReceivedMessage;
use uuid::Uuid;

/// A packet is worth one percent of the order, and at least one minor unit.
const ORDER_PARTS: i64 = 100;
/// The number of friends that one packet is for. A packet with less money has a share for each minor unit.
pub const SHARES: i64 = 8;
/// The limit of packets in a list.
const LIST_LIMIT: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, EnumIter, DeriveActiveEnum, Serialize, Deserialize, JsonSchema)]
#[sea_orm(rs_type = "String", db_type = "String(StringLen::N(16))")]
#[serde(rename_all = "snake_case")]
pub enum PacketState {
    #[sea_orm(string_value = "open")]
    Open,
    #[sea_orm(string_value = "expired")]
    Expired,
    #[sea_orm(string_value = "refunded")]
    Refunded,
}

/// At any time, `amount_minor` is the sum of `opened_minor`, `left_minor` and `returned_minor`.
#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RedPacket")]
#[sea_orm(table_name = "red_packets")]
pub struct Model {
    pub order_id: String,
    /// Anyone who knows this id can open a share. The buyer gives it to friends.
    #[sea_orm(primary_key, auto_increment = false)]
    pub id: String,
    pub user_id: String,
    pub state: PacketState,
    pub amount_minor: i64,
    pub currency: String,
    /// What friends have opened.
    pub opened_minor: i64,
    /// What friends can still open.
    pub left_minor: i64,
    /// What nobody opened, once the packet has ended.
    pub returned_minor: i64,
    /// What the buyer's wallet has paid back, because the order was refunded: what friends had opened.
    pub owed_minor: i64,
    /// The number of shares that nobody has opened.
    pub shares_left: i64,
    /// When the order was paid.
    pub earned_ms: i64,
    pub expires_ms: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

/// Returns the packet that a payment earns.
pub fn for_payment(paid: OrderPaid, expires_ms: i64) -> Model {
    let amount_minor = (paid.amount_minor / ORDER_PARTS).max(1);
    Model {
        order_id: paid.order_id,
        // A random id, because the order's id is known to others.
        id: Uuid::new_v4().to_string(),
        user_id: paid.user_id,
        state: PacketState::Open,
        amount_minor,
        currency: paid.currency,
        opened_minor: 0,
        left_minor: amount_minor,
        returned_minor: 0,
        owed_minor: 0,
        shares_left: amount_minor.min(SHARES),
        earned_ms: paid.paid_ms,
        expires_ms,
    }
}

/// Ends the packets that are still open when their timers fire.
pub(super) async fn expire(db: &DatabaseConnection, timers: Vec<OrderTask>) -> Result<(), DbErr> {
    let due = Column::OrderId.is_in(timers.into_iter().map(|timer| timer.order_id));
    end(PacketState::Expired).filter(Column::State.eq(PacketState::Open)).filter(due).exec(db).await.map(drop)
}

/// Ends the packet of an order whose money goes back, also if it has expired before. Returns the packet if its buyer now owes
/// what friends have opened.
pub(super) async fn revoke(tx: &impl ConnectionTrait, order_id: &str) -> Result<Vec<Model>, DbErr> {
    let ended = end(PacketState::Refunded)
        .col_expr(Column::OwedMinor, Expr::col(Column::OpenedMinor))
        .filter(Column::State.ne(PacketState::Refunded))
        .filter(Column::OrderId.eq(order_id))
        .exec(tx)
        .await?;
    if ended.rows_affected == 0 {
        return Ok(Vec::new());
    }
    Entity::find().filter(Column::OrderId.eq(order_id)).filter(Column::OwedMinor.gt(0)).all(tx).await
}

/// Returns the rest to the shop.
fn end(state: PacketState) -> UpdateMany<Entity> {
    use sea_orm::ExprTrait;
    // MySQL assigns from left to right, so `left_minor` is read before it becomes 0.
    Entity::update_many()
        .col_expr(Column::State, Expr::value(state))
        .col_expr(Column::ReturnedMinor, Expr::col(Column::ReturnedMinor).add(Expr::col(Column::LeftMinor)))
        .col_expr(Column::LeftMinor, Expr::value(0))
}

/// Describes for `mq explain` what became of an order's packet.
pub(super) async fn describe(db: DatabaseConnection, message: ReceivedMessage) -> Option<String> {
    let order_id = message.keys().next()?;
    let packet = Entity::find().filter(Column::OrderId.eq(order_id)).one(&db).await.ok()??;
    if message.tags() == Some(tag::PAID) {
        return Some(format!("red packet: {}", money::display(packet.amount_minor, &packet.currency)));
    }
    let amounts = [packet.amount_minor, packet.opened_minor, packet.left_minor, packet.returned_minor];
    let [amount, opened, left, returned] = amounts.map(|minor| money::display(minor, &packet.currency));
    Some(format!("red packet: {amount}, opened: {opened}, left: {left}, returned: {returned}"))
}

pub async fn for_order(db: &DatabaseConnection, user_id: &str, order_id: &str) -> Result<Option<Model>, DbErr> {
    let packet = Entity::find().filter(Column::OrderId.eq(order_id)).one(db).await?;
    Ok(packet.filter(|packet| packet.user_id == user_id))
}

/// Lists the newest packets of a buyer.
pub async fn for_user(db: &DatabaseConnection, user_id: &str) -> Result<Vec<Model>, DbErr> {
    let packets = Entity::find().filter(Column::UserId.eq(user_id)).order_by_desc(Column::EarnedMs);
    packets.limit(LIST_LIMIT).all(db).await
}
