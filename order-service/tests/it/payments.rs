//! Payments from the request to the red packet, with a real broker in this process.

use std::sync::Arc;

use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_test_support::{eventually, matching};
use order_service::orders::products::{NewProduct, Products};
use order_service::orders::reader::Order;
use order_service::orders::tables::{OrderState, PaymentState, payment};
use sea_orm::{ConnectionTrait, EntityTrait, QuerySelect};
use serde_json::{Value, json};
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::events::{self, OrderRefund, OrderTask, tag};
use shop_platform::gateway::{GatewayClient, NewPayment};
use shop_simulators::gateway::tables::intent::{self, IntentStatus};
use shop_simulators::gateway::{ALIPAY, CARD, DECLINED_CARD, GatewayFaultPlan, PROCESSING_ACCOUNT, SECURE_CARD};
use tokio::task::JoinSet;
use txn_sdk::PublishMode;

use crate::shop::{
    DAY, ShopServices, TestPayment, TestShop, WEBHOOK_SECRET, cluster, event, gateway_options, no_webhooks, sign,
    status_and_name,
};
use crate::support::{DatabaseEngine, collect, on_each_database};

#[tokio::test(flavor = "multi_thread")]
async fn webhook_takes_effect_once_when_authentic() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    let unpaid = shop.order_to_approve("ann").await;
    let succeeded = |payment: &TestPayment| event("payment_intent.succeeded", &payment.gateway_id);
    let signed = |body: String| (sign(WEBHOOK_SECRET, 0, &body), body);
    let right = succeeded(&charge);
    let with_two_secrets = sign(WEBHOOK_SECRET, 0, &right).replace(",v1=", ",v1=00,v0=00,v1=");
    let cases = [
        ((sign("guessed", 0, &right), right.clone()), 401, "forged_webhook"),
        ((String::new(), right.clone()), 401, "forged_webhook"),
        ((sign(WEBHOOK_SECRET, 0, &succeeded(&unpaid)), right.clone()), 401, "forged_webhook"),
        ((sign(WEBHOOK_SECRET, 400, &right), right.clone()), 401, "stale_webhook"),
        ((sign(WEBHOOK_SECRET, -400, &right), right.clone()), 401, "stale_webhook"),
        (signed("{}".into()), 400, "invalid_body"),
        (signed(event("customer.created", &charge.gateway_id)), 200, "ignored"),
        (signed(succeeded(&unpaid)), 200, "unchanged"),
        ((with_two_secrets, right.clone()), 200, "paid"),
        (signed(right.clone()), 200, "unchanged"),
        (signed(event("payment_intent.payment_failed", &charge.gateway_id)), 200, "unchanged"),
    ];
    for ((signature, body), status, name) in cases {
        let before = shop.state("ann", &charge.order_id).await;
        assert_eq!(shop.post_webhook(&signature, body.clone()).await, (status, name.to_owned()), "{signature} {body}");
        assert_eq!(before != shop.state("ann", &charge.order_id).await, name == "paid", "{signature} {body}");
    }
    eventually("the red packet", async || shop.packets().await == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn buyer_approves_on_the_gateways_page_and_comes_back() {
    let shop = TestShop::open().await;
    shop.plan_faults(GatewayFaultPlan::default()).await;
    for method in [ALIPAY, SECURE_CARD] {
        let order_id = shop.place("ann", method).await.row.id;
        let started: Value = shop.pay_by(method, "ann", &order_id).await.json().await.unwrap();
        assert_eq!(
            shop.pay_by(method, "ann", &order_id).await.json::<Value>().await.unwrap(),
            started,
            "a repeat continues"
        );
        let page = shop.http.get(started["redirect_url"].as_str().unwrap()).send().await.unwrap().text().await.unwrap();
        assert!(page.contains("10.00 CNY"), "{page}");
        assert_eq!(shop.gateway_balance().await, if method == ALIPAY { 0 } else { 1_000 });
        let payment = TestPayment { order_id, gateway_id: started["gateway_id"].as_str().unwrap().into() };
        assert_eq!(shop.decide_on_page(&payment, true).await, format!("{}/livez", shop.url()));
        shop.until_state("ann", &payment.order_id, OrderState::Paid).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn buyer_is_told_of_a_decline_and_can_try_again() {
    use PaymentState::{Cancelled, Declined, Paid, Rejected};
    let shop = TestShop::open().await;
    let first = shop.order_to_approve("ann").await;
    let id = &first.order_id;
    // The webhook of this decline is lost.
    shop.decide_on_page(&first, false).await;
    let attempts = [
        (ALIPAY, 202, "-"),
        (DECLINED_CARD, 402, "payment_declined"),
        ("pm_unknown", 422, "payment_rejected"),
        ("two words", 422, "payment_rejected"),
    ];
    for (method, status, name) in attempts {
        assert_eq!(status_and_name(shop.pay_by(method, "ann", id).await).await, (status, name.to_owned()), "{method}");
    }
    let no_return_url = shop.post("ann", &format!("orders/{id}/pay"), &json!({ "method": ALIPAY })).await;
    assert!(no_return_url.text().await.unwrap().contains("needs a return_url"));
    shop.plan_faults(GatewayFaultPlan::default()).await;
    shop.start_payment("ann", id).await;
    shop.until_payments("ann", id, &[Declined, Cancelled, Declined, Rejected, Declined, Paid]).await;
    assert_eq!(shop.payments("ann", id).await[0].failure.as_deref(), Some("The payment was declined."));
    assert_eq!((shop.state("ann", id).await, shop.gateway_balance().await), (OrderState::Paid, 1_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn order_has_at_most_ten_payments() {
    let shop = TestShop::open().await;
    let id = shop.place("ann", "k").await.row.id;
    for attempt in 1..=11 {
        let expected = if attempt <= 10 { "payment_declined" } else { "too_many_payments" };
        assert_eq!(status_and_name(shop.pay_by(DECLINED_CARD, "ann", &id).await).await.1, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_cards_count_as_attempts() {
    let shop = TestShop::open().await;
    let id = shop.place("ann", "k").await.row.id;
    let cards: Vec<_> = (0..60).map(|number| format!("pm_guess_{number}")).collect();
    let mut names = Vec::new();
    for response in futures_util::future::join_all(cards.iter().map(|card| shop.pay_by(card, "ann", &id))).await {
        names.push(status_and_name(response).await.1);
    }
    // Only a request that has reached the gateway gets `payment_rejected`.
    names.retain(|name| name != "too_many_payments");
    assert_eq!(names, ["payment_rejected"; 10]);
}

#[tokio::test(flavor = "multi_thread")]
async fn coupon_leaves_the_gateways_minimum_to_pay() {
    let shop = TestShop::open().await;
    let coupon = "INSERT INTO coupons (id, user_id, amount_minor, currency, expires_ms, earned_by)
        VALUES ('large', 'ann', 651, 'USD', 4000000000000, 'earlier')";
    shop.orders_db.execute_unprepared(coupon).await.unwrap();
    let order = shop.place_items("ann", "k", json!({ "items": [{ "product": "cup" }], "coupon": "large" })).await.row;
    assert_eq!(shop.pay_by(CARD, "ann", &order.id).await.status(), 202);
    assert_eq!((order.discount_minor, shop.gateway_balance().await), (600, 100));
}

#[tokio::test(flavor = "multi_thread")]
async fn coupon_leaves_an_amount_that_an_account_in_dollars_can_charge() {
    let shop = TestShop::open().await;
    // Each currency has a rate that is bad for the shop, in minor units for 1 USD.
    for (currency, per_dollar) in [("GBP", 100), ("JPY", 200), ("INR", 12_000), ("KWD", 330), ("TND", 3_500)] {
        let product =
            NewProduct { name: "Tea".into(), price_minor: 50_000, currency: Some(currency.into()), total_units: 1 };
        let id = currency.to_lowercase();
        Products::new(shop.orders_db.clone()).put(&id, product).await.unwrap();
        let coupon = format!(
            "INSERT INTO coupons (id, user_id, amount_minor, currency, expires_ms, earned_by)
             VALUES ('{id}', 'ann', 49999, '{currency}', 4000000000000, '{id}')"
        );
        shop.orders_db.execute_unprepared(&coupon).await.unwrap();
        let order = shop.place_items("ann", &id, json!({ "items": [{ "product": id }], "coupon": id })).await.row;
        let cents = order.amount_minor * 100 / per_dollar;
        assert!((50..=150).contains(&cents), "{currency}: {cents} cents");
    }
}

async fn add_dates(shop: &TestShop, price_minor: i64, currency: &str) {
    let product = NewProduct { name: "Dates".into(), price_minor, currency: Some(currency.into()), total_units: 9 };
    Products::new(shop.orders_db.clone()).put("dates", product).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn coupon_leaves_a_multiple_of_ten_in_a_currency_with_three_decimals() {
    let shop = TestShop::open().await;
    add_dates(&shop, 18_650, "KWD").await;
    let coupon = "INSERT INTO coupons (id, user_id, amount_minor, currency, expires_ms, earned_by)
        VALUES ('odd', 'ann', 932, 'KWD', 4000000000000, 'earlier')";
    shop.orders_db.execute_unprepared(coupon).await.unwrap();
    let order = shop.place_items("ann", "k", json!({ "items": [{ "product": "dates" }], "coupon": "odd" })).await.row;
    assert_eq!(shop.pay_by(CARD, "ann", &order.id).await.status(), 202);
    assert_eq!((order.discount_minor, shop.gateway_balance().await), (930, 17_720));
}

#[tokio::test(flavor = "multi_thread")]
async fn order_that_the_gateway_would_never_charge_is_rejected() {
    let shop = TestShop::open().await;
    for currency in ["KWD", "ISK"] {
        add_dates(&shop, 18_655, currency).await;
        let request = shop.request(reqwest::Method::POST, "ann", "orders").header("idempotency-key", currency);
        let response = request.json(&json!({ "items": [{ "product": "dates" }] })).send().await.unwrap();
        assert_eq!(status_and_name(response).await, (422, "invalid_amount".into()), "{currency}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn return_url_must_name_a_host_of_the_shop() {
    let shop = TestShop::open().await;
    let path = format!("orders/{}/pay", shop.place("ann", "k").await.row.id);
    for (url, expected) in [
        ("https://evil.example/", "invalid_return_url"),
        ("https://127.0.0.1.evil.example/", "invalid_return_url"),
        ("https://127.0.0.1@evil.example/", "invalid_return_url"),
        ("https://evil.example\\@127.0.0.1/", "invalid_return_url"),
        ("//evil.example/", "invalid_return_url"),
        ("javascript://127.0.0.1/%0Aalert(1)", "invalid_return_url"),
        ("http://127.0.0.1:8080/#/shop/orders/1", "-"),
    ] {
        let response = shop.post("ann", &path, &json!({ "method": ALIPAY, "return_url": url })).await;
        assert_eq!(status_and_name(response).await.1, expected, "{url}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_an_order_cancels_its_declined_payments() {
    let shop = TestShop::open().await;
    let id = shop.place("ann", "k").await.row.id;
    shop.pay_by(DECLINED_CARD, "ann", &id).await;
    // Without a return_url, this payment stays unconfirmed at the gateway.
    shop.post("ann", &format!("orders/{id}/pay"), &json!({ "method": ALIPAY })).await;
    // The first timer cancels only one of them.
    shop.plan_faults(GatewayFaultPlan { reject_cancellations: 1, ..no_webhooks() }).await;
    shop.fire_close_timer(&id).await;
    shop.until_state("ann", &id, OrderState::Closed).await;
    let intents = intent::Entity::find().all(&shop.gateway_db).await.unwrap();
    assert_eq!(Vec::from_iter(intents.into_iter().map(|intent| intent.status)), [IntentStatus::Canceled; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_about_an_unreadable_payment_fails_only_if_the_payment_is_ours() {
    let shop = TestShop::open().await;
    let ours = shop.order_to_pay("ann").await;
    let foreign = TestPayment { gateway_id: "pi_of_another_account".into(), ..ours.clone() };
    shop.gateway_db.execute_unprepared("DELETE FROM payment_intents").await.unwrap();
    assert_eq!(shop.webhook(&foreign).await, (200, "ignored".into()));
    assert_eq!(shop.webhook(&ours).await, (502, "gateway_unavailable".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_webhook_pays_its_order() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    let body = event("payment_intent.succeeded", &charge.gateway_id) + &" ".repeat(100_000);
    assert_eq!(shop.post_webhook(&sign(WEBHOOK_SECRET, 0, &body), body).await, (200, "paid".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn buyer_who_pays_again_is_charged_once() {
    let shop = TestShop::open().await;
    let id = shop.place("ann", "k").await.row.id;
    shop.plan_faults(GatewayFaultPlan { reject_charges: 1, ..no_webhooks() }).await;
    assert_eq!(status_and_name(shop.pay_by(CARD, "ann", &id).await).await, (502, "gateway_unavailable".into()));
    for method in [CARD, CARD, ALIPAY] {
        assert_eq!(shop.pay_by(method, "ann", &id).await.status(), 202);
        assert_eq!((shop.payments("ann", &id).await.len(), shop.gateway_balance().await), (1, 1_000), "{method}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelling_an_order_cancels_its_payment() {
    let shop = TestShop::open().await;
    let payment = shop.order_to_approve("ann").await;
    let cancel = format!("orders/{}/cancel", payment.order_id);
    shop.plan_faults(GatewayFaultPlan { reject_cancellations: 1, ..no_webhooks() }).await;
    assert_eq!(shop.act("ann", &cancel).await, (502, "gateway_unavailable".into()));
    assert_eq!(shop.state("ann", &payment.order_id).await, OrderState::Created);
    assert_eq!(shop.act("ann", &cancel).await.0, 200);
    let page = shop.http.get(format!("{}/checkout/{}", shop.gateway_url, payment.gateway_id)).send().await.unwrap();
    assert_eq!(page.url().path(), "/livez", "the gateway's page leads back to the shop");
    shop.decide_on_page(&payment, true).await;
    assert_eq!(shop.at_gateway(&payment.gateway_id).await.status, IntentStatus::Canceled);
    assert_eq!(shop.payments("ann", &payment.order_id).await[0].state, PaymentState::Cancelled);
}

/// Such a wait can end in a deadlock with the other order's settlement.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MySQL"]
async fn cancellation_does_not_wait_for_the_payment_of_another_order() {
    let shop = TestShop::on(DatabaseEngine::MySql).await;
    // Fewer payments are open than one order has, so the index of states looks best to the optimizer.
    let mut orders = Vec::new();
    for number in 0..8 {
        let user = format!("u{number}");
        let id = shop.place(&user, "k").await.row.id;
        for _ in 0..8 {
            assert_eq!(shop.pay_by("pm_unknown", &user, &id).await.status(), 422);
        }
        orders.push(id);
    }
    let other = shop.order_to_approve("bob").await;
    let other_payment = shop.payments("bob", &other.order_id).await.remove(0);
    let settlement = database::begin(&shop.orders_db).await.unwrap();
    payment::Entity::find_by_id(other_payment.id).lock_exclusive().one(&settlement).await.unwrap();

    assert_eq!(shop.act("u0", &format!("orders/{}/cancel", orders[0])).await.0, 200);
}

on_each_database!(concurrent_payments_and_cancellations_all_get_a_decision:
    #[ignore = "needs MariaDB"] mariadb(MariaDb),
    #[ignore = "needs MySQL"] mysql(MySql),
    #[ignore = "needs PostgreSQL"] postgres(Postgres)
);

async fn concurrent_payments_and_cancellations_all_get_a_decision(engine: DatabaseEngine) {
    let shop = Arc::new(TestShop::on(engine).await);
    shop.plan_faults(GatewayFaultPlan::default()).await;
    let mut buyers = JoinSet::new();
    for number in 0..12 {
        let shop = shop.clone();
        buyers.spawn(async move {
            let user = format!("u{number}");
            for key in 0..4 {
                let id = shop.place(&user, &key.to_string()).await.row.id;
                let (method, expected) =
                    if (number + key) % 2 == 0 { (CARD, (202, 409)) } else { (DECLINED_CARD, (402, 200)) };
                let paid = status_and_name(shop.pay_by(method, &user, &id).await).await;
                let cancelled = shop.act(&user, &format!("orders/{id}/cancel")).await;
                assert_eq!((paid.0, cancelled.0), expected, "{engine:?}: {paid:?}, {cancelled:?}");
            }
        });
    }
    buyers.join_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn order_stays_open_while_the_bank_processes_its_payment() {
    let shop = TestShop::open().await;
    let id = shop.place("ann", "k").await.row.id;
    for method in [PROCESSING_ACCOUNT, CARD] {
        assert_eq!(shop.pay_by(method, "ann", &id).await.status(), 202);
    }
    assert_eq!(shop.act("ann", &format!("orders/{id}/cancel")).await, (409, "payment_under_way".into()));
    assert_eq!((shop.payments("ann", &id).await.len(), shop.gateway_balance().await), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn order_closes_although_the_gateway_does_not_know_its_payment() {
    let shop = TestShop::open().await;
    let id = shop.order_to_approve("ann").await.order_id;
    let forget = || shop.gateway_db.execute_unprepared("DELETE FROM payment_intents");
    forget().await.unwrap();
    assert_eq!(shop.pay_by(ALIPAY, "ann", &id).await.status(), 202, "the buyer can start again");
    forget().await.unwrap();
    shop.fire_close_timer(&id).await;
    shop.until_state("ann", &id, OrderState::Closed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_charge_is_refunded_and_its_order_stays_paid() {
    let shop = TestShop::open().await;
    let first = shop.order_to_pay("ann").await;
    shop.webhook(&first).await;
    shop.plan_faults(GatewayFaultPlan::default()).await;
    let staff = GatewayClient::new(gateway_options(&shop.gateway_url), Clock::system()).unwrap();
    let again = NewPayment { order_id: &first.order_id, amount_minor: 1_000, currency: "CNY", method: CARD };
    let gateway_id = staff.create(again, "again").await.unwrap();
    // The shop has started this payment, too.
    let order = shop.order("ann", &first.order_id).await.row;
    let started = payment::Model::started(&order, gateway_id.clone(), CARD.into(), 0);
    database::insert_all::<payment::ActiveModel>(&shop.orders_db, vec![started]).await.unwrap();
    staff.confirm(&gateway_id, None).await.unwrap();
    shop.until_payments("ann", &first.order_id, &[PaymentState::Paid, PaymentState::Refunded]).await;
    shop.webhook(&TestPayment { gateway_id, ..first.clone() }).await;
    assert_eq!(shop.state("ann", &first.order_id).await, OrderState::Paid);
    assert_eq!((shop.at_gateway(&first.gateway_id).await.kept_minor(), shop.gateway_balance().await), (1_000, 1_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn charges_of_other_applications_are_left_alone() {
    let shop = TestShop::open().await;
    let other = GatewayClient::new(gateway_options(&shop.gateway_url), Clock::system()).unwrap();
    for (order_id, expected) in [("", (200, "ignored")), ("elsewhere", (200, "unknown_order"))] {
        let new = NewPayment { order_id, amount_minor: 1_000, currency: "CNY", method: CARD };
        let gateway_id = other.create(new, &format!("key-{order_id}")).await.unwrap();
        other.confirm(&gateway_id, None).await.unwrap();
        let (status, name) = shop.webhook(&TestPayment { order_id: order_id.into(), gateway_id }).await;
        assert_eq!((status, name.as_str()), expected);
    }
    let report: Value = shop.post("op", "reconciliation?all=true", &json!({})).await.json().await.unwrap();
    assert_eq!((report["problems"].as_array().unwrap().len(), shop.gateway_balance().await), (1, 2_000), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn charge_that_is_one_cent_short_is_refunded_and_its_order_ends() {
    let shop = TestShop::open().await;
    shop.plan_faults(GatewayFaultPlan { short_charges: 1, ..no_webhooks() }).await;
    let id = shop.order_to_pay("ann").await.order_id;
    shop.fire_close_timer(&id).await;
    shop.until_state("ann", &id, OrderState::Closed).await;
    shop.until_payments("ann", &id, &[PaymentState::Refunded]).await;
    assert_eq!((shop.payments("ann", &id).await[0].refunded_minor, shop.gateway_balance().await), (999, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn payments_that_wait_for_sqlites_write_lock_leave_connections_for_reads() {
    let shop = std::sync::Arc::new(TestShop::open().await);
    let mut order_ids = Vec::new();
    for number in 0..2 * shop.orders_db.get_sqlite_connection_pool().options().get_max_connections() {
        order_ids.push(shop.place("ann", &number.to_string()).await.row.id);
    }
    let write_lock = database::begin(&shop.orders_db).await.unwrap();
    let mut payments = JoinSet::new();
    for order_id in order_ids {
        let (payer, id) = (shop.clone(), order_id.clone());
        payments.spawn(async move { payer.start_payment("ann", &id).await });
        assert_eq!(shop.state("ann", &order_id).await, OrderState::Created);
    }
    write_lock.rollback().await.unwrap();
    payments.join_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_continues_the_payment_that_another_instance_has_stored_meanwhile() {
    let shop = TestShop::open().await;
    let order = shop.place("ann", "key").await.row;
    let gateway = GatewayClient::new(gateway_options(&shop.gateway_url), Clock::system()).unwrap();
    let new = NewPayment { order_id: &order.id, amount_minor: 1_000, currency: "CNY", method: CARD };
    let gateway_id = gateway.create(new, "other").await.unwrap();
    let other = database::begin(&shop.orders_db).await.unwrap();
    let stored = payment::Model::started(&order, gateway_id.clone(), CARD.into(), 0);
    database::insert_all::<payment::ActiveModel>(&other, vec![stored]).await.unwrap();
    let (started, ()) = tokio::join!(shop.start_payment("ann", &order.id), async {
        let has_created = async || intent::Entity::find().all(&shop.gateway_db).await.unwrap().len() == 2;
        eventually("the request has created a payment of its own", has_created).await;
        other.commit().await.unwrap();
    });
    assert_eq!(started, gateway_id);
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
        tokio::join!(shop.get("ann", &order_path), shop.packet("ann", &packet_path), shop.webhook(&charged));
    assert_eq!(called, (200, "paid".into()));
    assert_eq!(order.json::<Order>().await.unwrap().row.state, OrderState::Paid);
    assert_eq!(packet["order_id"], charged.order_id.as_str());
}

#[tokio::test(flavor = "multi_thread")]
async fn parallel_webhooks_about_one_charge_all_succeed_and_issue_one_packet() {
    let shop = std::sync::Arc::new(TestShop::open().await);
    let charged = shop.order_to_pay("ann").await;
    let mut calls = JoinSet::new();
    for _ in 0..20 {
        let shop = shop.clone();
        let charged = charged.clone();
        calls.spawn(async move { shop.webhook(&charged).await });
    }
    let replies = calls.join_all().await;
    assert_eq!(replies.iter().filter(|it| **it == (200, "paid".into())).count(), 1, "{replies:?}");
    assert_eq!(replies.iter().filter(|it| **it == (200, "unchanged".into())).count(), 19, "{replies:?}");
    let other = shop.order_to_pay("bob").await;
    shop.webhook(&other).await;
    eventually("both packets", async || shop.packets().await == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_wins_when_payment_and_cancellation_race() {
    const ORDERS: usize = 24;
    let shop = &TestShop::open().await;
    let races = (0..ORDERS).map(|number| async move {
        let id = shop.place("ann", &number.to_string()).await.row.id;
        let path = format!("orders/{id}/cancel");
        // Both sides try again while the shop has no time for them, or has not decided.
        let pay = eventually("the payment", async || !shop.pay_by(CARD, "ann", &id).await.status().is_server_error());
        let cancel = eventually("the cancellation", async || {
            matching(shop.act("ann", &path).await, |(status, name)| *status == 200 || name == "already_paid")
        });
        let ((), (cancelled, _)) = tokio::join!(pay, cancel);
        assert_eq!(shop.state("ann", &id).await, if cancelled == 200 { OrderState::Closed } else { OrderState::Paid });
        i64::from(cancelled != 200)
    });
    let paid_orders: i64 = futures_util::future::join_all(races).await.into_iter().sum();
    assert_eq!(shop.gateway_balance().await, paid_orders * 1_000, "no closed order was charged");
    eventually("a packet for each paid order", async || shop.packets().await == paid_orders).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_fails_until_the_broker_is_available() {
    let mut shop = TestShop::open().await;
    let charged = shop.order_to_pay("ann").await;
    shop.cluster.stop_broker().await.unwrap();
    let (status, name) = shop.webhook(&charged).await;
    assert_eq!((status, name.as_str()), (503, "queue_unavailable"));
    assert_eq!(shop.state("ann", &charged.order_id).await, OrderState::Created);
    shop.cluster.restart().await.unwrap();
    eventually("paid in the end", async || shop.webhook(&charged).await.0 == 200).await;
    eventually("the red packet", async || shop.packets().await == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outbox_keeps_a_payment_until_the_broker_is_available() {
    let mut cluster = cluster().await;
    cluster.stop_broker().await.unwrap();
    let shop = ShopServices::open(DatabaseEngine::Sqlite, &cluster.name_servers(), DAY, PublishMode::Outbox).await;
    shop.plan_faults(no_webhooks()).await;
    let charged = shop.order_to_pay("ann").await;
    assert_eq!(shop.webhook(&charged).await.1, "paid");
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
        assert_eq!(shop.webhook(&charge).await.1, "paid");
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
    assert_eq!(shop.webhook(&charge).await.1, "paid");
    let path = format!("orders/{}/timeline", charge.order_id);
    let steps = async || -> Vec<(String, String)> {
        let explained: serde_json::Value = shop.get("ann", &path).await.json().await.unwrap();
        let steps = explained["timeline"].as_array().unwrap().iter();
        let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
        steps.map(|step| (text(&step["stage"]), text(&step["what"]))).collect()
    };
    let expected = [
        ("cause", "POST /orders"),
        ("cause", "POST /gateway/webhook"),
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
async fn timeline_keeps_the_coupon_of_a_refunded_order() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    let id = &charge.order_id;
    shop.webhook(&charge).await;
    let path = format!("orders/{id}/timeline");
    let has_coupon = async || shop.get("op", &path).await.text().await.unwrap().contains("coupon: 0.50 CNY");
    eventually("the coupon", &has_coupon).await;
    shop.act("ann", &format!("orders/{id}/refund")).await;
    shop.until_state("ann", id, OrderState::Refunded).await;
    eventually("the coupon after the refund", &has_coupon).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unpaid_order_is_closed_by_its_timer() {
    let shop = TestShop::closing_after(DatabaseEngine::Sqlite, std::time::Duration::from_secs(1)).await;
    shop.until_state("ann", &shop.place("ann", "k").await.row.id, OrderState::Closed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timer_pays_a_charged_order_whose_webhook_is_lost() {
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
    shop.plan_faults(GatewayFaultPlan { reject_charges: 1, reject_cancellations: u32::MAX, ..no_webhooks() }).await;
    let id = shop.place("ann", "k").await.row.id;
    assert_eq!(status_and_name(shop.pay_by(CARD, "ann", &id).await).await.1, "gateway_unavailable");
    shop.fire_close_timer(&id).await;
    eventually("a second retry", async || {
        assert_eq!(shop.state("ann", &id).await, OrderState::Created);
        timers.lock().unwrap().iter().any(|timer| timer.attempt == 2)
    })
    .await;

    shop.plan_faults(no_webhooks()).await;
    shop.until_state("ann", &id, OrderState::Closed).await;
    let payment = shop.payments("ann", &id).await.remove(0);
    assert_eq!(shop.at_gateway(&payment.gateway_id).await.status, IntentStatus::Canceled);
}

#[tokio::test(flavor = "multi_thread")]
async fn buyer_cannot_return_an_order_whose_coupon_is_spent() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    shop.webhook(&charge).await;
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
        shop.webhook(&shop.order_to_pay("ann").await).await;
    }
    shop.gateway_db.execute_unprepared("UPDATE events SET created_ms = 1000").await.unwrap();
    shop.payment_reads.store(0, std::sync::atomic::Ordering::Relaxed);
    let compared = async |path| {
        shop.post("op", path, &json!({})).await.json::<serde_json::Value>().await.unwrap()["charges"].take()
    };
    assert_eq!(compared("reconciliation?all=true").await, 20);
    // A run also looks for lost refunds, and the periodic one may have run, too.
    assert!((2..10).contains(&shop.payment_reads.load(std::sync::atomic::Ordering::Relaxed)));
    assert_eq!(compared("reconciliation").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn charge_that_was_refunded_before_its_webhook_pays_no_order() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    shop.refund_at_the_gateway(&charge.gateway_id).await;
    assert_eq!(shop.webhook(&charge).await.0, 200);
    assert_eq!(shop.state("ann", &charge.order_id).await, OrderState::Created);
}

#[tokio::test(flavor = "multi_thread")]
async fn sale_below_the_gateways_minimum_is_rejected() {
    let shop = TestShop::open().await;
    let sale = json!({ "id": "s", "product": "book", "unit_price_minor": 499, "units": 1 });
    assert_eq!(
        crate::shop::status_and_name(shop.post("op", "sales", &sale).await).await,
        (422, "invalid_amount".into())
    );
}
