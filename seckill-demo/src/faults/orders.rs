//! Faults during the payment of one order.

use anyhow::{Result, bail, ensure};
use mq_admin::explain::Stage;
use sea_orm::{ColumnTrait, EntityTrait, QueryFilter};
use shop_platform::events::ORDER_EVENTS;
use shop_simulators::gateway::GatewayFaultPlan;
use shop_simulators::gateway::tables::event;

use super::Observation;
use super::context::FaultContext;
use crate::stack::ready::ReadinessProbe;
use crate::stack::shop::until;

const CRASH_POINT: &str = "txn-between-commit-and-end=return";
/// With the outbox, the relay inside order-service sends the verdict.
const OUTBOX_CRASH_POINT: &str = "outbox-between-commit-and-end=return";
/// Another transaction of the shop may reach the crash point first. Then the switch tries again.
const MAX_ATTEMPTS: u32 = 3;

pub(super) async fn arm_crash(ctx: &FaultContext) -> Result<()> {
    let crash_point = if ctx.uses_outbox { OUTBOX_CRASH_POINT } else { CRASH_POINT };
    ctx.control.restart_until("orders", crash_point).await?;
    ReadinessProbe::Http(ctx.shop.at.orders).wait().await
}

pub(super) async fn killed_before_end(ctx: &FaultContext) -> Result<Observation> {
    let FaultContext { shop, admin, .. } = ctx;
    let kim = shop.user("kim");
    for _ in 0..MAX_ATTEMPTS {
        let order = until("order-service", || async { kim.place(shop.at.orders, "tea").await.ok() }).await?;
        // The crash is armed only now, because placing the order would trigger it too.
        arm_crash(ctx).await?;
        let paid = || async {
            // The service may die before it responds, so the request is repeated. It continues the same payment.
            let _ = shop.start_payment(&kim, &order).await;
            let path = format!("/orders/{order}");
            kim.get(shop.at.orders, &path).await.ok().filter(|order| order["paid_ms"].is_i64())
        };
        until("the payment", paid).await?;
        ctx.check_each_effect_once(std::slice::from_ref(&order)).await?;
        let explained = admin.explain(&order, Some(ORDER_EVENTS)).await?;
        let first = |stage| explained.timeline.iter().find(|step| step.stage == stage);
        // A checkback proves that the crash lost the verdict. The order's first half message is that of its payment.
        if let (Some(half), Some(check)) = (first(Stage::Half), first(Stage::Check))
            && half.message == check.message
        {
            let seconds = (check.at.0 - half.at.0) as f64 / 1000.0;
            return Ok(Observation {
                english: format!(
                    "order-service died after the commit; the checkback published the message after {seconds:.1} s; \
                     the order has one red packet"
                ),
                chinese: format!("订单服务在提交之后崩溃；{seconds:.1} 秒后回查使消息得以发布；订单恰好有一个红包"),
                order_id: order,
            });
        }
    }
    bail!(
        "other transactions reached the crash point first, {MAX_ATTEMPTS} times: try again when the shop has less to do"
    )
}

pub(super) async fn webhook_dropped(ctx: &FaultContext) -> Result<Observation> {
    let shop = &ctx.shop;
    let lea = shop.user("lea");
    let dropped = GatewayFaultPlan { drop_webhooks: 1, ..GatewayFaultPlan::default() };
    let (order, payment) = shop.with_faults(dropped, shop.buy_now(&lea, "tea")).await?;
    let events = event::Entity::find().filter(event::Column::IntentId.eq(payment)).all(&ctx.databases.gateway).await?;
    let failed_attempts: i64 = events.iter().map(|event| event.failed_attempts).sum();
    ensure!(failed_attempts > 0, "the webhook of somebody else was dropped: try again when nobody else pays");
    ctx.check_each_effect_once(std::slice::from_ref(&order)).await?;
    let calls = failed_attempts + 1;
    Ok(Observation {
        english: format!("the gateway called {calls} times; the order is paid once, and has one red packet"),
        chinese: format!("网关回调了 {calls} 次；订单只支付一次，恰好有一个红包"),
        order_id: order,
    })
}
