//! Payments from the callback to the red packet, with a real broker in this process.

use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_test_support::eventually;
use order_service::orders::reader::Order;
use order_service::orders::tables::OrderState;
use sea_orm::ConnectionTrait;
use serde_json::json;
use shop_platform::database;
use shop_platform::events::{self, OrderRefund, OrderTask, tag};
use shop_platform::gateway::{ChargeReport, ChargeRequest};
use shop_simulators::gateway::GatewayFaultPlan;
use tokio::task::JoinSet;
use txn_sdk::PublishMode;

use crate::shop::{DAY, NO_CALLBACKS, ShopServices, SignatureParts, TestShop, cluster};
use crate::support::{DatabaseEngine, collect};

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
async fn payments_that_wait_for_sqlites_write_lock_leave_connections_for_reads() {
    let shop = std::sync::Arc::new(TestShop::open().await);
    let order_id = shop.place("ann", "key").await.row.id;
    let write_lock = database::begin(&shop.orders_db).await.unwrap();
    let mut payments = JoinSet::new();
    for _ in 0..2 * shop.orders_db.get_sqlite_connection_pool().options().get_max_connections() {
        let (payer, id) = (shop.clone(), order_id.clone());
        payments.spawn(async move { payer.start_payment("ann", &id).await });
        assert_eq!(shop.state("ann", &order_id).await, OrderState::Created);
    }
    write_lock.rollback().await.unwrap();
    let mut pay_ids = payments.join_all().await;
    pay_ids.dedup();
    assert_eq!(pay_ids.len(), 1);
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
async fn outbox_keeps_a_payment_until_the_broker_is_available() {
    let mut cluster = cluster().await;
    cluster.stop_broker().await.unwrap();
    let shop = ShopServices::open(DatabaseEngine::Sqlite, &cluster.name_servers(), DAY, PublishMode::Outbox).await;
    shop.plan_faults(NO_CALLBACKS).await;
    let charged = shop.order_to_pay("ann").await;
    assert_eq!(shop.callback(&charged).await.1, "paid");
    cluster.restart().await.unwrap();
    eventually("the red packet", async || shop.packets().await == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refund_event_says_whether_the_order_was_shipped() {
    let shop = TestShop::open().await;
    let admin = Admin::new(ClientOptions::new(shop.cluster.name_servers())).unwrap();
    for is_shipped in [false, true] {
        let charge = shop.order_to_pay("ann").await;
        let id = &charge.order_id;
        assert_eq!(shop.callback(&charge).await.1, "paid");
        if is_shipped {
            shop.ship("ann", id).await;
        }
        assert_eq!(shop.post("op", &format!("orders/{id}/return"), &json!({})).await.status().as_u16(), 202);
        let published = async || {
            let all = admin.all_messages_by_key(events::ORDER_EVENTS, id, 9).await.ok()?;
            all.into_iter().find(|event| event.tags() == Some(tag::REFUNDED))
        };
        let refunded: OrderRefund = eventually("the event", published).await.json().unwrap();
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
        ("half", "half message 1 for ORDER_EVENTS"),
        ("verdict", "committed"),
        ("visible", "of ORDER_EVENTS"),
        ("inbox", "coupon: 0.50 CNY"),
        ("inbox", "red packet: 0.10 CNY"),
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

#[tokio::test(flavor = "multi_thread")]
async fn unpaid_order_is_closed_by_its_timer() {
    let shop = TestShop::closing_after(DatabaseEngine::Sqlite, std::time::Duration::from_secs(1)).await;
    shop.until_state("ann", &shop.place("ann", "k").await.row.id, OrderState::Closed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timer_pays_a_charged_order_whose_callback_is_lost() {
    let shop = TestShop::open().await;
    let id = shop.order_to_pay("ann").await.order_id;
    shop.fire_close_timer(&id).await;
    eventually("a decision", async || shop.state("ann", &id).await != OrderState::Created).await;
    assert_eq!(shop.state("ann", &id).await, OrderState::Paid);
}

#[tokio::test(flavor = "multi_thread")]
async fn order_stays_open_until_the_gateway_has_cancelled_its_payment() {
    let shop = TestShop::open().await;
    let timers = collect::<OrderTask>(&shop.cluster.name_servers(), events::ORDER_CLOSE_DUE);
    shop.plan_faults(GatewayFaultPlan { reject_charges: 1, reject_cancellations: u32::MAX, ..NO_CALLBACKS }).await;
    let id = shop.place("ann", "k").await.row.id;
    assert_eq!(shop.act("ann", &format!("orders/{id}/pay")).await.1, "gateway_unavailable");
    shop.fire_close_timer(&id).await;
    eventually("a second retry", async || {
        assert_eq!(shop.state("ann", &id).await, OrderState::Created);
        timers.lock().unwrap().iter().any(|timer| timer.attempt == 2)
    })
    .await;

    shop.plan_faults(NO_CALLBACKS).await;
    shop.until_state("ann", &id, OrderState::Closed).await;
    let payment: serde_json::Value = shop.get("ann", &format!("orders/{id}/payment")).await.json().await.unwrap();
    let delayed = ChargeRequest {
        pay_id: payment["id"].as_str().unwrap().into(),
        order_id: id,
        amount_minor: 1_000,
        currency: "CNY".into(),
        callback_url: shop.url().into(),
    };
    assert!(shop.charges.charge(&delayed).await.unwrap_err().to_string().ends_with("was cancelled"));
}

#[tokio::test(flavor = "multi_thread")]
async fn buyer_cannot_return_an_order_whose_coupon_is_spent() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    shop.callback(&charge).await;
    shop.ship("ann", &charge.order_id).await;
    let usable = async || shop.get("ann", "coupons").await.json::<Vec<serde_json::Value>>().await.unwrap().pop();
    let coupon = eventually("the coupon", &usable).await;
    let using = shop.place_items("ann", "k", json!({ "items": [{ "product": "book" }], "coupon": coupon["id"] })).await;
    let request = format!("orders/{}/return-request", charge.order_id);
    assert_eq!(shop.act("bob", &request).await.1, "unknown_order");
    assert_eq!(shop.act("ann", &request).await.1, "coupon_used");

    shop.act("ann", &format!("orders/{}/cancel", using.row.id)).await;
    assert_eq!(usable().await, Some(coupon));
    assert_eq!(shop.act("ann", &request).await.0, 200);
    assert_eq!(usable().await, None);
    assert_eq!(shop.state("ann", &charge.order_id).await, OrderState::Shipped, "the money waits for the goods");
}

#[tokio::test(flavor = "multi_thread")]
async fn reconciliation_reads_a_page_with_one_query_from_its_stored_cursor() {
    let shop = TestShop::open().await;
    for _ in 0..20 {
        shop.callback(&shop.order_to_pay("ann").await).await;
    }
    shop.gateway_db.execute_unprepared("UPDATE charges SET changed_ms = 1000").await.unwrap();
    let compared = async |path| {
        shop.post("op", path, &json!({})).await.json::<serde_json::Value>().await.unwrap()["charges"].take()
    };
    assert_eq!(compared("reconciliation?all=true").await, 20);
    // A run also looks for lost refunds, and the periodic one may have run, too.
    assert!((2..10).contains(&shop.payment_reads.load(std::sync::atomic::Ordering::Relaxed)));
    assert_eq!(compared("reconciliation").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn callback_that_its_refund_has_overtaken_is_accepted_without_effect() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    assert_eq!(shop.callback(&ChargeReport { refunded: true, ..charge.clone() }).await.0, 200);
    assert_eq!(shop.callback(&charge).await.0, 200);
    assert_eq!(shop.state("ann", &charge.order_id).await, OrderState::Created);
}
