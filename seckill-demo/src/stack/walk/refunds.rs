//! Refunds by a gateway that repeats itself, does not respond, loses its webhook, and rejects.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use shop_simulators::gateway::GatewayFaultPlan;

use super::shop::{ShopDriver, number};

pub(super) async fn gateway_failures(shop: ShopDriver) -> Result<String> {
    let (eve, operator) = (shop.user("eve"), shop.operator());
    let mut bought = Vec::new();
    for _ in 0..3 {
        bought.push(shop.buy(&eve, "tea").await?);
    }
    let none = GatewayFaultPlan::default();
    let plans = [
        GatewayFaultPlan { hang_refunds: 1, repeat_webhooks: 1, ..none },
        GatewayFaultPlan { hang_refunds: 1, lose_webhooks: 1, ..none },
        GatewayFaultPlan { reject_refunds: 1, ..none },
    ];
    let mut waited_ms = Vec::new();
    for ((order, payment), plan) in bought.iter().zip(plans) {
        let path = format!("/orders/{order}/return");
        shop.with_faults(plan, operator.post(shop.at.orders, &path, &Value::Null)).await?;
        if plan.lose_webhooks > 0 {
            shop.reconcile().await?;
        }
        let order = shop.reaches(&eve, order, "refunded").await?;
        ensure!(shop.at_gateway(payment).await?.kept_minor() == 0, "order {order} is refunded, and its charge is not");
        waited_ms.push(number(&order, "refunded_ms")? - number(&order, "refunding_ms")?);
    }
    let seconds: Vec<_> = waited_ms.iter().map(|ms| format!("{:.1} s", *ms as f64 / 1000.0)).collect();
    Ok(format!(
        "it did not respond, but sent its webhook twice: {}; it lost the webhook too, and the reconciliation found the refund: \
         {}; it rejected the refund, which was retried: {}",
        seconds[0], seconds[1], seconds[2]
    ))
}

/// The gateway's staff returns the money, and the shop has not asked for it.
pub(super) async fn gateway_initiated(shop: ShopDriver) -> Result<String> {
    let finn = shop.user("finn");
    let (order, payment) = shop.buy(&finn, "tea").await?;
    shop.packet_becomes(&finn, &order, "open").await?;
    shop.operator().post(shop.at.gateway, &format!("/payments/{payment}/refund"), &json!({})).await?;
    shop.reaches(&finn, &order, "refunded").await?;
    shop.packet_becomes(&finn, &order, "refunded").await?;
    Ok("the order and its red packet are refunded as well".to_owned())
}
