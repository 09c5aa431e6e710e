//! Faults between the queue and the services that read it.

use std::time::Instant;

use anyhow::{Result, ensure};
use mq_admin::OffsetResetTarget;
use mq_client::UnixMillis;
use order_service::red_packets;
use shop_platform::events::ORDER_EVENTS;

use super::context::FaultContext;
use crate::stack::shop::{number, until};

pub(super) async fn paused(ctx: &FaultContext) -> Result<String> {
    let shop = &ctx.shop;
    let max = shop.user("max");
    let buying = async {
        let started = Instant::now();
        let (order, _) = shop.buy_now(&max, "tea").await?;
        let others = || async {
            let effects = ctx.effects(&order).await.ok()?;
            (effects.points > 0 && effects.has_parcel && effects.has_coupon).then_some(effects)
        };
        let effects = until("all other effects of the payment", others).await?;
        let took = started.elapsed();
        let waiting = ctx.admin.client().lag(red_packets::GROUP, ORDER_EVENTS).await?;
        ensure!(waiting > 0 && effects.packet_minor == 0, "{waiting} messages wait for the paused service: {effects}");
        Ok((order, took))
    };
    let (order, took) = ctx.control.while_paused("red-packets", buying).await?;
    ctx.check_each_effect_once(&[order]).await?;
    let ms = took.as_millis();
    Ok(format!("its message waited; everything else was done after {ms} ms; each effect happened once"))
}

/// Sets the offsets of all groups back to the payment, so that the broker delivers its messages again.
pub(super) async fn delivered_twice(ctx: &FaultContext) -> Result<String> {
    let (shop, admin) = (&ctx.shop, &ctx.admin);
    let noa = shop.user("noa");
    let (order, _) = shop.buy_now(&noa, "tea").await?;
    let orders = [order];
    ctx.check_each_effect_once(&orders).await?;
    let paid = noa.get(shop.at.orders, &format!("/orders/{}", orders[0])).await?;
    // The half message, and so the visible one, may be stored a little before the order's time.
    let since = OffsetResetTarget::Time(UnixMillis(number(&paid, "created_ms")?));
    let groups = ctx.consumer_groups().await?;
    for group in &groups {
        let plan = admin.plan_reset(group, ORDER_EVENTS, since).await?;
        ensure!(plan.iter().any(|queue| queue.redelivered() > 0), "the reset would redeliver nothing to {group}");
        admin.reset(group, ORDER_EVENTS, since).await?;
    }
    ctx.check_each_effect_once(&orders).await?;
    Ok(format!("{} groups got the payment again; the order still has {}", groups.len(), ctx.effects(&orders[0]).await?))
}
