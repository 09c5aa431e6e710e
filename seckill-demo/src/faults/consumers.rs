//! Faults between the queue and the services that read it.

use std::time::Instant;

use anyhow::{Result, ensure};
use mq_admin::OffsetResetTarget;
use mq_client::UnixMillis;
use order_service::red_packets;
use shop_platform::events::ORDER_EVENTS;

use super::Observation;
use super::context::FaultContext;
use super::journal::FaultNote;
use crate::stack::shop::{number, until};

pub(super) async fn paused(ctx: &FaultContext) -> Result<Observation> {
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
    let pause = FaultNote::now("The red-packet service was paused.", "红包服务被暂停。");
    let (order, took) = ctx.control.while_paused("red-packets", buying).await?;
    ctx.journal.add(&order, pause);
    ctx.journal.add(&order, FaultNote::now("The red-packet service was resumed.", "红包服务恢复运行。"));
    ctx.check_each_effect_once(std::slice::from_ref(&order)).await?;
    let ms = took.as_millis();
    Ok(Observation {
        english: format!("its message waited; everything else was done after {ms} ms; each effect happened once"),
        chinese: format!("它的消息排队等待；其他操作在 {ms} 毫秒后全部完成；每个操作只生效一次"),
        order_id: order,
    })
}

/// Sets the offsets of all groups back to the payment, so that the broker delivers its messages again.
pub(super) async fn delivered_twice(ctx: &FaultContext) -> Result<Observation> {
    let (shop, admin) = (&ctx.shop, &ctx.admin);
    let noa = shop.user("noa");
    let (order, _) = shop.buy_now(&noa, "tea").await?;
    ctx.check_each_effect_once(std::slice::from_ref(&order)).await?;
    let paid = noa.get(shop.at.orders, &format!("/orders/{order}")).await?;
    // The half message, and so the visible one, may be stored a little before the order's time.
    let since = OffsetResetTarget::Time(UnixMillis(number(&paid, "created_ms")?));
    let groups = ctx.consumer_groups().await?;
    for group in &groups {
        let plan = admin.plan_reset(group, ORDER_EVENTS, since).await?;
        ensure!(plan.iter().any(|queue| queue.redelivered() > 0), "the reset would redeliver nothing to {group}");
        admin.reset(group, ORDER_EVENTS, since).await?;
    }
    ctx.journal.add(
        &order,
        FaultNote::now(
            "The broker delivered this message to each service a second time.",
            "消息代理把这条消息向每个服务又投递了一次。",
        ),
    );
    ctx.check_each_effect_once(std::slice::from_ref(&order)).await?;
    let effects = ctx.effects(&order).await?;
    Ok(Observation {
        english: format!("{} groups got the payment again; the order still has {effects}", groups.len()),
        chinese: format!("{} 个消费组再次收到支付消息；订单仍然是{}", groups.len(), effects.in_chinese()),
        order_id: order,
    })
}
