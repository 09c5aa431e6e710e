//! An order from its placing to its end, without refunds.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::Method;
use serde_json::{Value, json};
use shop_simulators::gateway::{ALIPAY, DECLINED_CARD};
use tokio::task::JoinSet;

use super::shop::{ShopDriver, number, text, until};
use crate::stack::api_client::{by_card, decide_at_gateway};

/// Orders that are paid and cancelled at the same time.
const RACES: u32 = 10;
/// How much later each of them is approved than the one before.
const APPROVAL_DELAY_STEP: Duration = Duration::from_millis(15);

pub(super) async fn cancellation(shop: ShopDriver) -> Result<String> {
    let bob = shop.user("bob");
    let order = bob.place(shop.at.orders, "book").await?;
    bob.post(shop.at.orders, &format!("/orders/{order}/cancel"), &Value::Null).await?;
    shop.reaches(&bob, &order, "closed").await?;
    let payment = bob.request(Method::POST, shop.at.orders, &format!("/orders/{order}/pay"), &by_card()).await?;
    let rejection = payment.err().context("a cancelled order was paid")?;
    Ok(format!("closed; paying it then is rejected: {}", rejection.name()))
}

pub(super) async fn payment_timeout(shop: ShopDriver) -> Result<String> {
    let bob = shop.user("bob");
    let order = bob.place(shop.at.orders, "book").await?;
    let order = shop.reaches(&bob, &order, "closed").await?;
    let open_ms = number(&order, "closed_ms")? - number(&order, "created_ms")?;
    Ok(format!("closed by its delayed message after {} s", open_ms / 1000))
}

pub(super) async fn decline_and_redirect(shop: ShopDriver) -> Result<String> {
    let nia = shop.user("nia");
    let _share = shop.share_gateway().await;
    let order = nia.place(shop.at.orders, "book").await?;
    let declined = shop.start_payment_by(DECLINED_CARD, &nia, &order).await.err().context("the card was accepted")?;
    ensure!(declined.to_string().contains("payment_declined"), "the card got {declined}");
    let started = shop.start_payment_by(ALIPAY, &nia, &order).await?;
    let page = text(&started, "redirect_url")?;
    let payment = text(&started, "gateway_id")?;
    ensure!(page.ends_with(&payment), "the buyer is sent to {page}");
    decide_at_gateway(shop.at.gateway, &payment, true).await?;
    shop.reaches(&nia, &order, "paid").await?;
    Ok("the card was declined; the buyer then approved a payment on the gateway's page".to_owned())
}

/// An order is either paid, or closed without a charge.
pub(super) async fn pay_cancel_race(shop: ShopDriver) -> Result<String> {
    let (orders, cleo) = (shop.at.orders, shop.user("cleo"));
    let _share = shop.share_gateway().await;
    let mut racing = JoinSet::new();
    for race in 0..RACES {
        let (shop, cleo) = (shop.clone(), cleo.clone());
        racing.spawn(async move {
            let order = cleo.place(orders, "book").await?;
            let payment = text(&shop.start_payment_by(ALIPAY, &cleo, &order).await?, "gateway_id")?;
            let approval = async {
                tokio::time::sleep(APPROVAL_DELAY_STEP * race).await;
                decide_at_gateway(shop.at.gateway, &payment, true).await
            };
            let path = format!("/orders/{order}/cancel");
            let ((), cancellation) =
                tokio::try_join!(approval, cleo.request(Method::POST, orders, &path, &Value::Null))?;
            let is_charged = shop.at_gateway(&payment).await?.charged_ms.is_some();
            match cancellation {
                Ok(_) => ensure!(!is_charged, "order {order} was cancelled and charged"),
                Err(problem) => ensure!(is_charged && problem.name() == "already_paid", "order {order} got {problem}"),
            }
            anyhow::Ok(u32::from(is_charged))
        });
    }
    let paid = racing.join_all().await.into_iter().sum::<Result<u32>>()?;
    Ok(format!("{paid} orders were paid, and {} were closed without a charge", RACES - paid))
}

pub(super) async fn full_coupon(shop: ShopDriver) -> Result<String> {
    let (orders, dora) = (shop.at.orders, shop.user("dora"));
    shop.buy(&dora, "phone").await?;
    let first = || async { dora.get(orders, "/coupons").await.ok()?.get(0).cloned() };
    let coupon = until("the coupon of a paid order", first).await?;
    let new = json!({"items": [{"product": "book"}], "coupon": text(&coupon, "id")?});
    let order = dora.post(orders, "/orders", &new).await?;
    ensure!(order["amount_minor"] == 0 && order["state"] == "paid", "the coupon did not pay for the order: {order}");
    let (worth, price) = (number(&coupon, "amount_minor")?, number(&order, "discount_minor")?);
    Ok(format!("a coupon of {worth} covered {price}, so the order was paid at once"))
}
