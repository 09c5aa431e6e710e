//! What services do for a paid order: a parcel, texts, a red packet and points.

use anyhow::{Result, bail, ensure};
use reqwest::Method;
use serde_json::{Value, json};

use super::shop::{ShopDriver, number, text, until};

pub(super) async fn delivery(shop: ShopDriver) -> Result<String> {
    let ada = shop.user("ada");
    let (order, _) = shop.buy(&ada, "tea").await?;
    let shipped = shop.reaches(&ada, &order, "shipped").await?;
    ada.post(shop.at.orders, &format!("/orders/{order}/complete"), &Value::Null).await?;
    shop.reaches(&ada, &order, "completed").await?;
    Ok(format!("paid, shipped as parcel {}, and completed by the buyer", text(&shipped, "tracking_id")?))
}

/// The order is paid while the carrier is down. Its parcel leaves later.
pub(super) async fn carrier_outage(shop: ShopDriver) -> Result<String> {
    let (gil, operator, partners) = (shop.user("gil"), shop.operator(), shop.at.partners);
    let requests = || async { number(&operator.get(partners, "/totals").await?, "carrier_requests") };
    let waiting = || async { number(&operator.get(shop.at.logistics, "/shipments").await?, "due") };
    let order = {
        let _nobody_else_pays = shop.gateway_alone().await;
        until("earlier parcels to leave", || async { waiting().await.ok().filter(|due| *due == 0) }).await?;
        operator.put(partners, "/faults", &json!({"carrier": {"down": true}})).await?;
        let before = requests().await?;
        let (order, _) = shop.buy_now(&gil, "book").await?;
        let was_called = || async { requests().await.ok().filter(|now| *now > before) };
        until("logistics to ask the carrier", was_called).await?;
        operator.put(partners, "/faults", &json!({})).await?;
        order
    };
    let order = shop.reaches(&gil, &order, "shipped").await?;
    let late_ms = number(&order, "shipped_ms")? - number(&order, "paid_ms")?;
    Ok(format!("the order was paid at once, and its parcel left {} s later", late_ms / 1000))
}

pub(super) async fn notifications(shop: ShopDriver) -> Result<String> {
    let hana = shop.user("hana");
    shop.buy(&hana, "tea").await?;
    let phone = || async {
        let texts = shop.operator().get(shop.at.partners, "/texts/hana").await.ok()?;
        // SMS and push message, for the payment and for the parcel.
        texts.as_array().filter(|texts| texts.len() >= 4).cloned()
    };
    let texts = until("all texts", phone).await?;
    let of = |channel: &str| texts.iter().filter(|text| text["channel"] == channel).count();
    ensure!(of("sms") == 2 && of("push") == 2, "these texts arrived: {texts:?}");
    Ok(format!("2 SMS and 2 push messages, such as “{}”", text(&texts[0], "text")?))
}

pub(super) async fn red_packet_shares(shop: ShopDriver) -> Result<String> {
    let ivo = shop.user("ivo");
    let (order, _) = shop.buy(&ivo, "phone").await?;
    let packet = shop.packet_becomes(&ivo, &order, "open").await?;
    let path = format!("/packets/{}/open", text(&packet, "id")?);
    let mut shares = Vec::new();
    loop {
        let friend = shop.user(&format!("friend-{}", shares.len()));
        match friend.request(Method::POST, shop.at.red_packets, &path, &Value::Null).await? {
            Ok(share) => shares.push(number(&share, "amount_minor")?),
            Err(rejection) if rejection.name() == "packet_empty" => break,
            Err(rejection) => bail!("friend {} got {rejection}", shares.len()),
        }
    }
    let amount = number(&packet, "amount_minor")?;
    ensure!(
        shares.iter().sum::<i64>() == amount && !shares.contains(&0),
        "a packet of {amount} had shares of {shares:?}"
    );
    Ok(format!("{} friends found {shares:?}, which is all of {amount}", shares.len()))
}

pub(super) async fn red_packet_expiry(shop: ShopDriver) -> Result<String> {
    let (lea, friend, packets) = (shop.user("lea"), shop.user("lea-s-friend"), shop.at.red_packets);
    let (order, _) = shop.buy(&lea, "phone").await?;
    let packet = shop.packet_becomes(&lea, &order, "open").await?;
    let opening = format!("/packets/{}/open", text(&packet, "id")?);
    let share = number(&friend.post(packets, &opening, &Value::Null).await?, "amount_minor")?;
    let packet = shop.packet_becomes(&lea, &order, "expired").await?;
    let (amount, returned) = (number(&packet, "amount_minor")?, number(&packet, "returned_minor")?);
    ensure!(returned == amount - share, "a friend opened {share}, and the rest did not return: {packet}");
    Ok(format!("a friend opened {share} of {amount}; the other {returned} returned to the buyer"))
}

pub(super) async fn order_timeline(shop: ShopDriver) -> Result<String> {
    const STAGES: [&str; 6] = ["cause", "half", "verdict", "visible", "delivery", "inbox"];
    let (order, _) = shop.buy(&shop.user("mia"), "tea").await?;
    let path = format!("/orders/{order}/timeline");
    let whole = || async {
        let explained = shop.operator().get(shop.at.orders, &path).await.ok()?;
        let steps = explained["timeline"].as_array()?;
        let has_all = STAGES.iter().all(|stage| steps.iter().any(|step| step["stage"] == *stage));
        (has_all && explained["missing"] == json!([])).then_some(steps.len())
    };
    let steps = until("a timeline in which nothing is missing", whole).await?;
    Ok(format!("{steps} steps, from the HTTP call over half message and verdict to the inboxes"))
}

pub(super) async fn loyalty_points(shop: ShopDriver) -> Result<String> {
    let (june, points) = (shop.user("june"), shop.at.points);
    let balance = || async { number(&june.get(points, "/points").await?, "balance") };
    let (order, _) = shop.buy(&june, "tea").await?;
    let earned = until("points", || async { balance().await.ok().filter(|points| *points > 0) }).await?;
    shop.refund(&june, &order).await?;
    until("the points to go", || async { balance().await.ok().filter(|points| *points == 0) }).await?;
    Ok(format!("{earned} points for the payment; none are left after the refund"))
}
