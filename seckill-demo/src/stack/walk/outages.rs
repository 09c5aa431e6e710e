//! Parcels that the carrier does not take: the circuit breaker, and a dead letter that an operator sends again. Each of these walks
//! needs the shop alone.

use anyhow::{Result, ensure};
use mq_admin::Admin;
use mq_client::ClientOptions;
use order_service::logistics::CARRIER_GROUP;
use serde_json::{Value, json};
use shop_platform::breaker::FAILURE_THRESHOLD;

use super::shop::{ShopDriver, number, until};
use crate::faults::{FaultInjector, IncidentKind};

pub(super) async fn circuit_breaker(shop: ShopDriver) -> Result<String> {
    let (kim, operator, partners) = (shop.user("kim"), shop.operator(), shop.at.partners);
    let breaker_until = async |what: &str, holds: fn(&Value) -> bool| {
        let poll = || async { operator.get(shop.at.logistics, "/shipments").await.ok() };
        until(what, || async { poll().await.filter(|totals| holds(&totals["carrier"])) }).await
    };
    operator.put(partners, "/faults", &json!({"carrier": {"down": true}})).await?;
    let mut orders = Vec::new();
    for _ in 0..FAILURE_THRESHOLD {
        orders.push(shop.buy(&kim, "book").await?.0);
    }
    breaker_until("the breaker to open", |breaker| breaker["is_open"] == true).await?;
    orders.push(shop.buy(&kim, "book").await?.0);
    breaker_until("the breaker to hold a call back", |breaker| breaker["delayed_calls"] != 0).await?;
    operator.put(partners, "/faults", &json!({})).await?;
    for order in &orders {
        shop.reaches(&kim, order, "shipped").await?;
    }
    let totals = breaker_until("the breaker to close", |breaker| breaker["is_open"] == false).await?;
    let held_back = number(&totals["carrier"], "delayed_calls")?;
    Ok(format!(
        "it opened after {FAILURE_THRESHOLD} failures and held back {held_back} calls; all {} parcels left",
        orders.len()
    ))
}

pub(super) async fn dead_letter_resend(shop: ShopDriver, faults: FaultInjector) -> Result<String> {
    let order = faults.cause(IncidentKind::DeadLetter).await??;
    let admin = Admin::new(ClientOptions::new(shop.at.name_server.to_string()))?;
    let resent = admin.resend(CARRIER_GROUP, &order).await?;
    ensure!(resent == 1, "order {order} has {resent} dead letters");
    shop.reaches(&shop.user(IncidentKind::BUYER), &order, "shipped").await?;
    Ok("the parcel's message became a dead letter; an operator sent it again, and the parcel left".to_owned())
}
