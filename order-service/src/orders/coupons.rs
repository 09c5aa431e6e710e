//! Coupons of users. An order uses a coupon in the transaction that places it, and gives it back when it is closed or refunded.
//! A paid order earns a new one, through an inbox, and its refund ends that one.

use std::time::Duration;

use sea_orm::sea_query::Expr;
use sea_orm::{
    ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, QueryFilter, QueryOrder, QuerySelect,
};
use shop_platform::events::OrderPaid;
use shop_platform::{database, money};
use txn_sdk::ReceivedMessage;
use uuid::Uuid;

use super::error::OrderError;
use super::reader;
use super::tables::coupon::{ActiveModel, Column, Entity, Model};
use super::tables::order;

/// A coupon is worth a twentieth of the order that earned it.
const ORDER_PARTS: i64 = 20;
const VALID_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
const LIST_LIMIT: u64 = 100;
/// The expiry of a revoked coupon. An order that has read its clock before the revocation must find it expired too.
const REVOKED_EXPIRY_MS: i64 = 0;

/// Returns the most that the coupon covers.
pub(super) async fn discount(
    db: &impl ConnectionTrait,
    user_id: &str,
    coupon_id: &str,
    currency: &str,
    now_ms: i64,
) -> Result<i64, OrderError> {
    let coupon = Entity::find_by_id(coupon_id.to_owned()).one(db).await?.filter(|coupon| coupon.user_id == user_id);
    let coupon = coupon.ok_or_else(|| OrderError::UnknownCoupon(coupon_id.to_owned()))?;
    if coupon.order_id.is_some() || coupon.expires_ms <= now_ms {
        return Err(OrderError::SpentCoupon(coupon.id));
    }
    if coupon.currency != currency {
        return Err(OrderError::CouponCurrency { coupon: coupon.id, currency: coupon.currency });
    }
    Ok(coupon.amount_minor)
}

/// Uses the coupon for the order. Fails if another order was faster.
pub(super) async fn use_for(
    tx: &impl ConnectionTrait,
    coupon_id: &str,
    order: &order::Model,
    now_ms: i64,
) -> Result<(), OrderError> {
    let used = Entity::update_many()
        .col_expr(Column::OrderId, Expr::value(order.id.clone()))
        .filter(Column::Id.eq(coupon_id))
        .filter(Column::UserId.eq(&order.user_id))
        .filter(Column::OrderId.is_null())
        .filter(Column::ExpiresMs.gt(now_ms))
        .exec(tx)
        .await?;
    if used.rows_affected == 1 { Ok(()) } else { Err(OrderError::SpentCoupon(coupon_id.to_owned())) }
}

/// Gives the coupon of an order back to its user. It keeps its expiry.
pub(super) async fn release(tx: &impl ConnectionTrait, order: &order::Model) -> Result<(), DbErr> {
    if order.coupon_id.is_none() {
        return Ok(());
    }
    let none: Option<String> = None;
    let update = Entity::update_many().col_expr(Column::OrderId, Expr::value(none));
    let used_here = update.filter(Column::Id.eq(order.coupon_id.as_deref())).filter(Column::OrderId.eq(&order.id));
    used_here.exec(tx).await.map(drop)
}

/// Takes back the coupon that the order earned, because its money goes back. If another order uses the coupon, that order
/// keeps its price. The coupon expires, and its row stays as the record that it was issued.
pub(super) async fn revoke(tx: &impl ConnectionTrait, order_id: &str) -> Result<(), DbErr> {
    let expire = Entity::update_many().col_expr(Column::ExpiresMs, Expr::value(REVOKED_EXPIRY_MS));
    expire.filter(Column::EarnedBy.eq(order_id)).exec(tx).await.map(drop)
}

/// Takes back the coupon that the order earned, at its buyer's request. Fails if another order uses it, because the buyer would
/// keep that discount. The transaction must then be rolled back.
pub(super) async fn revoke_unused(tx: &impl ConnectionTrait, order_id: &str) -> Result<(), OrderError> {
    revoke(tx, order_id).await?;
    let revoked = Entity::find().filter(Column::EarnedBy.eq(order_id)).lock_exclusive().one(tx).await?;
    revoked.and_then(|coupon| coupon.order_id).map_or(Ok(()), |used_by| Err(OrderError::CouponUsed(used_by)))
}

/// Describes for `mq explain` what a paid order earned.
pub(super) async fn describe(db: DatabaseConnection, message: ReceivedMessage) -> Option<String> {
    let order_id = message.keys().next()?;
    Some(match Entity::find().filter(Column::EarnedBy.eq(order_id)).one(&db).await.ok()? {
        Some(coupon) => format!("coupon: {}", money::display(coupon.amount_minor, &coupon.currency)),
        None => "coupon: none".to_owned(),
    })
}

/// Issues the coupons that paid orders earn. An order whose money or goods go back earns none.
pub(super) async fn issue(tx: &impl ConnectionTrait, payments: Vec<OrderPaid>, now_ms: i64) -> Result<(), DbErr> {
    let mut coupons = Vec::new();
    // A refund waits for this lock, and then finds the coupon.
    for order in reader::lock_all(tx, payments.into_iter().map(|paid| paid.order_id).collect()).await? {
        let amount_minor = order.amount_minor / ORDER_PARTS;
        if amount_minor > 0 && order.state.was_paid() && !order.state.is_refund() && order.returning_ms.is_none() {
            coupons.push(Model {
                id: Uuid::now_v7().to_string(),
                user_id: order.user_id,
                amount_minor,
                currency: order.currency,
                expires_ms: now_ms + VALID_FOR.as_millis() as i64,
                order_id: None,
                earned_by: order.id,
            });
        }
    }
    database::insert_missing::<ActiveModel>(tx, coupons, Column::EarnedBy).await
}

/// Lists the coupons that the user can use now. The ones that expire first come first.
pub(super) async fn usable(db: &DatabaseConnection, user_id: &str, now_ms: i64) -> Result<Vec<Model>, DbErr> {
    let usable = Entity::find()
        .filter(Column::UserId.eq(user_id))
        .filter(Column::OrderId.is_null())
        .filter(Column::ExpiresMs.gt(now_ms));
    usable.order_by_asc(Column::ExpiresMs).limit(LIST_LIMIT).all(db).await
}
