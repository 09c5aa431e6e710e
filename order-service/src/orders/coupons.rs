//! Coupons of users. An order uses a coupon in the transaction that places it, and gives it back when it is closed or refunded.
//! A paid order earns a new one, through an inbox, and its refund ends that one.

use std::time::Duration;

use sea_orm::sea_query::Expr;
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, IntoActiveModel,
    QueryFilter, QueryOrder, QuerySelect,
};
use shop_platform::events::OrderPaid;
use shop_platform::money;
use thiserror::Error;
use uuid::Uuid;

use super::tables::coupon::{Column, Entity, Model};
use super::tables::order;

/// A coupon is worth a twentieth of the order that earned it.
const ORDER_PARTS: i64 = 20;
const VALID_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
const LIST_LIMIT: u64 = 100;

#[derive(Debug, Error)]
pub enum CouponError {
    #[error("you have no coupon {0}: see GET /coupons")]
    Unknown(String),
    #[error("coupon {0} was used or has expired: see GET /coupons")]
    Spent(String),
    #[error("coupon {coupon} is in {currency}: use it for products in that currency")]
    Currency { coupon: String, currency: String },
    #[error(transparent)]
    Database(#[from] DbErr),
}

/// Returns the most that the coupon covers.
pub async fn discount(
    db: &impl ConnectionTrait,
    user_id: &str,
    coupon_id: &str,
    currency: &str,
    now_ms: i64,
) -> Result<i64, CouponError> {
    let coupon = Entity::find_by_id(coupon_id.to_owned()).one(db).await?.filter(|coupon| coupon.user_id == user_id);
    let coupon = coupon.ok_or_else(|| CouponError::Unknown(coupon_id.to_owned()))?;
    if coupon.order_id.is_some() || coupon.expires_ms <= now_ms {
        return Err(CouponError::Spent(coupon.id));
    }
    if coupon.currency != currency {
        return Err(CouponError::Currency { coupon: coupon.id, currency: coupon.currency });
    }
    Ok(coupon.amount_minor)
}

/// Uses the coupon for the order. Fails if another order was faster.
pub async fn use_for(
    tx: &impl ConnectionTrait,
    coupon_id: &str,
    order: &order::Model,
    now_ms: i64,
) -> Result<(), CouponError> {
    let used = Entity::update_many()
        .col_expr(Column::OrderId, Expr::value(order.id.clone()))
        .filter(Column::Id.eq(coupon_id))
        .filter(Column::UserId.eq(&order.user_id))
        .filter(Column::OrderId.is_null())
        .filter(Column::ExpiresMs.gt(now_ms))
        .exec(tx)
        .await?;
    if used.rows_affected == 1 { Ok(()) } else { Err(CouponError::Spent(coupon_id.to_owned())) }
}

/// Gives the coupon of an order back to its user. It keeps its expiry.
pub async fn release(tx: &impl ConnectionTrait, order: &order::Model) -> Result<(), DbErr> {
    if order.coupon_id.is_none() {
        return Ok(());
    }
    let none: Option<String> = None;
    let update = Entity::update_many().col_expr(Column::OrderId, Expr::value(none));
    let used_here = update.filter(Column::Id.eq(order.coupon_id.as_deref())).filter(Column::OrderId.eq(&order.id));
    used_here.exec(tx).await.map(drop)
}

/// Takes back the coupon that the order earned, because its money goes back. If another order uses the coupon, that order
/// keeps its price. The coupon expires then, so that nobody can use it once more.
pub async fn revoke(tx: &impl ConnectionTrait, order_id: &str, now_ms: i64) -> Result<(), DbErr> {
    let earned_here = || Column::EarnedBy.eq(order_id);
    Entity::delete_many().filter(earned_here()).filter(Column::OrderId.is_null()).exec(tx).await?;
    let expire = Entity::update_many().col_expr(Column::ExpiresMs, Expr::value(now_ms));
    expire.filter(earned_here()).exec(tx).await.map(drop)
}

/// Returns the order that uses the coupon which this order earned.
pub async fn used_by(tx: &impl ConnectionTrait, order_id: &str) -> Result<Option<String>, DbErr> {
    Ok(Entity::find().filter(Column::EarnedBy.eq(order_id)).one(tx).await?.and_then(|coupon| coupon.order_id))
}

fn worth(paid: &OrderPaid) -> i64 {
    paid.amount_minor / ORDER_PARTS
}

/// Describes for `mq explain` what a paid order earned.
pub fn describe(paid: &OrderPaid) -> String {
    match worth(paid) {
        0 => "no coupon, because the order was too cheap".to_owned(),
        amount_minor => format!("a coupon of {}", money::display(amount_minor, &paid.currency)),
    }
}

/// Issues the coupon that a paid order earns. An order that a coupon covered completely earns none, and neither does one whose
/// money goes back.
pub async fn issue(tx: &impl ConnectionTrait, paid: &OrderPaid, now_ms: i64) -> Result<(), DbErr> {
    let amount_minor = worth(paid);
    // A refund waits for this lock, and then finds the coupon.
    let order = order::Entity::find_by_id(paid.order_id.clone()).lock_exclusive().one(tx).await?;
    let keeps_money = order.is_some_and(|order| order.state.was_paid() && !order.state.is_refund());
    if amount_minor == 0 || !keeps_money {
        return Ok(());
    }
    let coupon = Model {
        id: Uuid::now_v7().to_string(),
        user_id: paid.user_id.clone(),
        amount_minor,
        currency: paid.currency.clone(),
        expires_ms: now_ms + VALID_FOR.as_millis() as i64,
        order_id: None,
        earned_by: paid.order_id.clone(),
    };
    coupon.into_active_model().insert(tx).await.map(drop)
}

/// Lists the coupons that the user can use now. The ones that expire first come first.
pub async fn usable(db: &DatabaseConnection, user_id: &str, now_ms: i64) -> Result<Vec<Model>, DbErr> {
    let usable = Entity::find()
        .filter(Column::UserId.eq(user_id))
        .filter(Column::OrderId.is_null())
        .filter(Column::ExpiresMs.gt(now_ms));
    usable.order_by_asc(Column::ExpiresMs).limit(LIST_LIMIT).all(db).await
}
