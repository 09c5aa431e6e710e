//! The table of red packets. A packet begins with the payment of an order, and ends when it expires or the order is refunded.
//! Then its rest returns to the shop. Knows no wallets.

use std::time::Duration;

use schemars::JsonSchema;
use sea_orm::entity::prelude::*;
use sea_orm::sea_query::{Expr, OnConflict};
use sea_orm::{DatabaseConnection, IntoActiveModel, QueryOrder, QuerySelect, UpdateMany};
use serde::{Deserialize, Serialize};
use shop_platform::events::{OrderPaid, OrderRefunded, RefundDue};
use shop_platform::money;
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
    #[sea_orm(primary_key, auto_increment = false)]
    pub order_id: String,
    /// Anyone who knows this id can open a share. The buyer gives it to friends.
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
    /// When the order was paid. If the refund event arrived first, when it was refunded.
    pub earned_ms: i64,
    pub expires_ms: i64,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

/// What a packet follows from. Each message about an order has it, because any of them may be the first to arrive.
#[derive(Clone, Debug)]
pub struct RedPacketOrderFields {
    order_id: String,
    user_id: String,
    order_minor: i64,
    currency: String,
    earned_ms: i64,
    expires_ms: i64,
}

impl RedPacketOrderFields {
    pub fn from_payment(paid: OrderPaid, open_for: Duration) -> RedPacketOrderFields {
        let OrderPaid { order_id, user_id, amount_minor: order_minor, currency, paid_ms: earned_ms, .. } = paid;
        RedPacketOrderFields {
            order_id,
            user_id,
            order_minor,
            currency,
            earned_ms,
            expires_ms: expires_ms(earned_ms, open_for),
        }
    }

    pub fn from_refund(refunded: OrderRefunded) -> RedPacketOrderFields {
        let OrderRefunded { order_id, user_id, amount_minor: order_minor, currency, refunded_ms, .. } = refunded;
        RedPacketOrderFields {
            order_id,
            user_id,
            order_minor,
            currency,
            earned_ms: refunded_ms,
            expires_ms: refunded_ms,
        }
    }

    /// `None`: the order was closed before its charge, so it has no packet.
    pub fn from_refund_due(due: RefundDue, now_ms: i64) -> Option<RedPacketOrderFields> {
        let RefundDue { order_id, paid_by, amount_minor: order_minor, currency, .. } = due;
        Some(RedPacketOrderFields {
            order_id,
            user_id: paid_by?,
            order_minor,
            currency,
            earned_ms: now_ms,
            expires_ms: now_ms,
        })
    }
}

/// Returns when the packet of an order expires that was paid at `paid_ms`.
pub fn expires_ms(paid_ms: i64, open_for: Duration) -> i64 {
    paid_ms.saturating_add(i64::try_from(open_for.as_millis()).unwrap_or(i64::MAX))
}

/// Issues the packet of each order with one statement, unless the order has one or was free.
pub async fn issue(tx: &impl ConnectionTrait, mut orders: Vec<RedPacketOrderFields>) -> Result<(), DbErr> {
    orders.retain(|order| order.order_minor > 0);
    let packets: Vec<ActiveModel> = orders.into_iter().map(|order| new_packet(order).into_active_model()).collect();
    let keeps = OnConflict::column(Column::OrderId).do_nothing_on([Column::OrderId]).to_owned();
    Entity::insert_many(packets).on_conflict(keeps).exec_without_returning(tx).await.map(drop)
}

fn new_packet(terms: RedPacketOrderFields) -> Model {
    let amount_minor = (terms.order_minor / ORDER_PARTS).max(1);
    Model {
        order_id: terms.order_id,
        // A random id, because the order's id is known to others.
        id: Uuid::new_v4().to_string(),
        user_id: terms.user_id,
        state: PacketState::Open,
        amount_minor,
        currency: terms.currency,
        opened_minor: 0,
        left_minor: amount_minor,
        returned_minor: 0,
        owed_minor: 0,
        shares_left: amount_minor.min(SHARES),
        earned_ms: terms.earned_ms,
        expires_ms: terms.expires_ms,
    }
}

/// Ends the packet of an order when it expires.
pub async fn expire(tx: &impl ConnectionTrait, terms: RedPacketOrderFields) -> Result<(), DbErr> {
    let order_id = terms.order_id.clone();
    issue(tx, vec![terms]).await?;
    let open = end(PacketState::Expired).filter(Column::State.eq(PacketState::Open));
    open.filter(Column::OrderId.eq(order_id)).exec(tx).await.map(drop)
}

/// Ends the packet of an order whose money goes back, also if it has expired before. Returns the packet if its buyer now owes
/// what friends have opened. A missing packet is issued first, so that a late ORDER_PAID finds it ended.
pub async fn refund(tx: &impl ConnectionTrait, terms: RedPacketOrderFields) -> Result<Option<Model>, DbErr> {
    let order_id = terms.order_id.clone();
    issue(tx, vec![terms]).await?;
    let ended = end(PacketState::Refunded)
        .col_expr(Column::OwedMinor, Expr::col(Column::OpenedMinor))
        .filter(Column::State.ne(PacketState::Refunded))
        .filter(Column::OrderId.eq(&order_id))
        .exec(tx)
        .await?;
    if ended.rows_affected == 0 {
        return Ok(None);
    }
    Ok(Entity::find_by_id(order_id).one(tx).await?.filter(|packet| packet.owed_minor > 0))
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
pub async fn describe(db: &DatabaseConnection, order_id: &str) -> Option<String> {
    let packet = Entity::find_by_id(order_id.to_owned()).one(db).await.ok()??;
    let amounts = [packet.amount_minor, packet.opened_minor, packet.left_minor, packet.returned_minor];
    let [amount, opened, left, returned] = amounts.map(|minor| money::display(minor, &packet.currency));
    Some(format!("a red packet of {amount}: {opened} opened, {left} left, {returned} returned"))
}

pub async fn for_order(db: &DatabaseConnection, user_id: &str, order_id: &str) -> Result<Option<Model>, DbErr> {
    let packet = Entity::find_by_id(order_id.to_owned()).one(db).await?;
    Ok(packet.filter(|packet| packet.user_id == user_id))
}

/// Lists the newest packets of a buyer.
pub async fn for_user(db: &DatabaseConnection, user_id: &str) -> Result<Vec<Model>, DbErr> {
    let packets = Entity::find().filter(Column::UserId.eq(user_id)).order_by_desc(Column::EarnedMs);
    packets.limit(LIST_LIMIT).all(db).await
}
