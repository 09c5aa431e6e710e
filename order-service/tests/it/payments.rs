//! Payments from the callback to the red packet, with a real broker in this process.

use mq_admin::Admin;
use mq_client::{ClientOptions, Producer};
use mq_test_support::eventually;
use order_service::orders::reader::Order;
use order_service::orders::tables::OrderState;
use serde_json::json;
use shop_platform::events::{self, OrderRefunded, ParcelSent};
use shop_platform::gateway::ChargeReport;
use tokio::task::JoinSet;

use crate::shop::{SignatureParts, TestShop};

#[tokio::test(flavor = "multi_thread")]
async fn callback_takes_effect_once_when_authentic() {
    let shop = TestShop::open().await;
    let right = shop.order_to_pay("ann").await;
    let dearer = ChargeReport { amount_minor: 1001, ..right.clone() };
    let cheaper = ChargeReport { amount_minor: 1, ..right.clone() };
    let negative = ChargeReport { amount_minor: -1000, ..right.clone() };
    let dollars = ChargeReport { currency: "USD".into(), ..right.clone() };
    let nobodys = ChargeReport { order_id: "nobody".into(), ..right.clone() };
    let unpaid = ChargeReport { pay_id: "nothing".into(), ..right.clone() };
    let again = ChargeReport { charge_id: "another".into(), ..right.clone() };
    let stamp = |nonce| SignatureParts { secret: "shared", age_s: 0, nonce };
    let cases = [
        (&right, SignatureParts { secret: "guessed", ..stamp("n1") }, 401, "forged_callback"),
        (&right, SignatureParts { age_s: 302, ..stamp("n2") }, 401, "stale_callback"),
        (&right, SignatureParts { age_s: -400, ..stamp("n3") }, 401, "stale_callback"),
        (&dearer, stamp("n4"), 422, "wrong_amount"),
        (&cheaper, stamp("n5"), 422, "wrong_amount"),
        (&negative, stamp("n6"), 422, "wrong_amount"),
        (&dollars, stamp("n7"), 422, "wrong_currency"),
        (&nobodys, stamp("n8"), 404, "unknown_order"),
        (&unpaid, stamp("n9"), 404, "unknown_order"),
        (&right, stamp("n4"), 409, "replayed_callback"),
        (&right, stamp("n10"), 200, "paid"),
        (&right, stamp("n10"), 409, "replayed_callback"),
        (&right, stamp("n11"), 200, "already_processed"),
        (&dearer, stamp("n12"), 422, "wrong_amount"),
        (&again, stamp("n13"), 409, "settled_by_another_charge"),
    ];
    for (charged, stamp, status, name) in cases {
        let before = shop.state("ann", &right.order_id).await;
        assert_eq!(shop.callback_with(charged, stamp).await, (status, name.to_owned()), "{}", stamp.nonce);
        let after = shop.state("ann", &right.order_id).await;
        assert_eq!(before != after, name == "paid", "{} changed the order", stamp.nonce);
    }
    eventually("the red packet", async || shop.packets().await == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_poll_returns_when_the_order_is_paid() {
    let shop = TestShop::open().await;
    let charged = shop.order_to_pay("ann").await;
    let path = format!("orders/{}", charged.order_id);
    assert_eq!(
        shop.state("ann", &charged.order_id).await,
        OrderState::Created,
        "without ?wait the response is immediate"
    );
    let never = shop.get("ann", &format!("{path}?wait=forever")).await;
    assert_eq!(never.status().as_u16(), 400);
    let order_path = format!("{path}?wait=60");
    let packet_path = format!("{}?wait=60", charged.order_id);
    let (order, packet, called) =
        tokio::join!(shop.get("ann", &order_path), shop.packet("ann", &packet_path), shop.callback(&charged));
    assert_eq!(called, (200, "paid".into()));
    assert_eq!(order.json::<Order>().await.unwrap().row.state, OrderState::Paid);
    assert_eq!(packet["order_id"], charged.order_id.as_str());
}

#[tokio::test(flavor = "multi_thread")]
async fn parallel_callbacks_about_one_charge_all_succeed_and_issue_one_packet() {
    let shop = std::sync::Arc::new(TestShop::open().await);
    let charged = shop.order_to_pay("ann").await;
    let mut calls = JoinSet::new();
    for _ in 0..20 {
        let shop = shop.clone();
        let charged = charged.clone();
        calls.spawn(async move { shop.callback(&charged).await });
    }
    let replies = calls.join_all().await;
    assert_eq!(replies.iter().filter(|it| **it == (200, "paid".into())).count(), 1, "{replies:?}");
    assert_eq!(replies.iter().filter(|it| **it == (200, "already_processed".into())).count(), 19, "{replies:?}");
    let other = shop.order_to_pay("bob").await;
    shop.callback(&other).await;
    eventually("both packets", async || shop.packets().await == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_wins_when_payment_and_cancellation_race() {
    const ORDERS: usize = 24;
    let shop = std::sync::Arc::new(TestShop::open().await);
    let mut races = JoinSet::new();
    for _ in 0..ORDERS {
        let shop = shop.clone();
        races.spawn(async move {
            let charged = shop.order_to_pay("ann").await;
            let path = format!("orders/{}/cancel", charged.order_id);
            // Both sides try again while the shop has no time for them.
            let pay = async {
                loop {
                    match shop.callback(&charged).await {
                        (503, _) => {}
                        response => return response,
                    }
                }
            };
            let cancel = async {
                loop {
                    match shop.post("ann", &path, &json!({})).await.status().as_u16() {
                        503 => {}
                        status => return status,
                    }
                }
            };
            let (paid, cancelled) = tokio::join!(pay, cancel);
            (shop.state("ann", &charged.order_id).await, paid, cancelled, charged.pay_id)
        });
    }
    let mut paid_orders = 0;
    let mut expected_refunds = Vec::new();
    for (state, paid, cancelled, pay_id) in races.join_all().await {
        match state {
            OrderState::Paid => {
                assert_eq!((paid, cancelled), ((200, "paid".into()), 409));
                paid_orders += 1;
            }
            OrderState::Closed => {
                assert_eq!((paid, cancelled), ((200, "refund_due".into()), 200));
                expected_refunds.push(pay_id);
            }
            other => panic!("{other:?}"),
        }
    }
    eventually("every late charge is refunded", async || {
        for pay_id in &expected_refunds {
            if shop.charges.for_payment(pay_id).await.unwrap().refunded_ms.is_none() {
                return false;
            }
        }
        shop.charges.totals().await.unwrap().refunded == expected_refunds.len() as u64
    })
    .await;
    eventually("a packet for each paid order", async || shop.packets().await == paid_orders).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callback_fails_until_the_broker_is_available() {
    let mut shop = TestShop::open().await;
    let charged = shop.order_to_pay("ann").await;
    shop.cluster.stop_broker().await.unwrap();
    let (status, name) = shop.callback(&charged).await;
    assert_eq!((status, name.as_str()), (503, "queue_unavailable"));
    assert_eq!(shop.state("ann", &charged.order_id).await, OrderState::Created);
    shop.cluster.restart().await.unwrap();
    eventually("paid in the end", async || shop.callback(&charged).await.0 == 200).await;
    eventually("the red packet", async || shop.packets().await == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refund_event_says_whether_the_order_was_shipped() {
    let shop = TestShop::open().await;
    let logistics = Producer::builder(shop.cluster.name_servers()).group("test-logistics").build().await.unwrap();
    let admin = Admin::new(ClientOptions::new(shop.cluster.name_servers())).unwrap();
    for is_shipped in [false, true] {
        let charge = shop.order_to_pay("ann").await;
        let id = &charge.order_id;
        assert_eq!(shop.callback(&charge).await.1, "paid");
        if is_shipped {
            let parcel = ParcelSent { order_id: id.clone(), tracking_id: "T-1".into() };
            logistics.send(events::message(events::PARCEL_SENT, id, &parcel)).await.unwrap();
            shop.until_state("ann", id, OrderState::Shipped).await;
        }
        assert_eq!(shop.post("op", &format!("orders/{id}/return"), &json!({})).await.status().as_u16(), 202);
        let published = async || admin.all_messages_by_key(events::ORDER_REFUNDED, id, 9).await.ok()?.pop();
        let refunded: OrderRefunded = eventually("ORDER_REFUNDED", published).await.json().unwrap();
        assert_eq!(refunded.was_shipped, is_shipped);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeline_of_an_order_leads_from_the_request_to_the_effects() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    assert_eq!(shop.callback(&charge).await.1, "paid");
    let path = format!("orders/{}/timeline", charge.order_id);
    let steps = async || -> Vec<(String, String)> {
        let explained: serde_json::Value = shop.get("ann", &path).await.json().await.unwrap();
        let steps = explained["timeline"].as_array().unwrap().iter();
        let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
        steps.map(|step| (text(&step["stage"]), text(&step["what"]))).collect()
    };
    let expected = [
        ("cause", "POST /orders"),
        ("cause", "POST /gateway/callback"),
        ("half", "half message 1 for ORDER_PAID"),
        ("verdict", "committed"),
        ("visible", "of ORDER_PAID"),
        ("inbox", "a coupon of 0.50 CNY"),
        ("inbox", "a red packet of 0.10 CNY"),
    ];
    eventually("every step", async || {
        let steps = steps().await;
        expected.iter().all(|(stage, what)| steps.iter().any(|step| step.0 == *stage && step.1.contains(what)))
    })
    .await;
    let number = &charge.order_id[charge.order_id.len() - 8..];
    for short in [number.to_owned(), format!("…{number}")] {
        let response = shop.get("ann", &format!("orders/{short}/timeline")).await;
        assert_eq!(response.json::<serde_json::Value>().await.unwrap()["key"], charge.order_id, "{short}");
    }
    assert_eq!(shop.get("ann", "orders/00000000/timeline").await.status().as_u16(), 404);
    let buyers = shop.request(reqwest::Method::GET, "ann", &path).send().await.unwrap();
    assert_eq!(buyers.status().as_u16(), 403, "the timeline names groups and errors that are not for buyers");
}
