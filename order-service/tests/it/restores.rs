//! The gateway has a charge for which the orders' database has no row, as after a restore or in a staging copy.

use order_service::orders::tables::{OrderState, PaymentState};
use sea_orm::ConnectionTrait;
use serde_json::{Value, json};
use shop_simulators::gateway::{ALIPAY, GatewayFaultPlan};

use crate::shop::{TestPayment, TestShop, no_webhooks};

/// Charges a new order, and returns the database to the moment between the order and its payment.
async fn lose_the_row_of_a_charge(shop: &TestShop) -> TestPayment {
    let charge = shop.order_to_pay("ann").await;
    shop.orders_db.execute_unprepared("DELETE FROM payments").await.unwrap();
    charge
}

/// Returns the states of the order and of its payments.
async fn states(shop: &TestShop, order_id: &str) -> (OrderState, Vec<PaymentState>) {
    let payments = shop.payments("ann", order_id).await;
    (shop.state("ann", order_id).await, payments.iter().map(|payment| payment.state).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn charge_without_a_row_pays_its_unpaid_order() {
    let shop = TestShop::open().await;
    let charge = lose_the_row_of_a_charge(&shop).await;
    assert_eq!(shop.act("op", "reconciliation").await.0, 200);
    assert_eq!(states(&shop, &charge.order_id).await, (OrderState::Paid, vec![PaymentState::Paid]));
}

#[tokio::test(flavor = "multi_thread")]
async fn charge_without_a_row_waits_for_an_operator_if_its_order_has_closed() {
    let shop = TestShop::open().await;
    let charge = lose_the_row_of_a_charge(&shop).await;
    shop.fire_close_timer(&charge.order_id).await;
    shop.until_state("ann", &charge.order_id, OrderState::Closed).await;
    let report: Value = shop.post("op", "reconciliation", &json!({})).await.json().await.unwrap();
    assert_eq!(report["problems"].as_array().unwrap().len(), 1, "{report}");
    let listed: Value = shop.get("op", "admin/refunds?state=unmatched").await.json().await.unwrap();
    assert_eq!(listed["rows"][0]["gateway_id"], charge.gateway_id.as_str(), "{listed}");

    shop.refund_at_the_gateway(&charge.gateway_id).await;
    shop.webhook(&charge).await;
    assert_eq!(states(&shop, &charge.order_id).await, (OrderState::Closed, vec![PaymentState::Refunded]));
}

#[tokio::test(flavor = "multi_thread")]
async fn charge_without_a_row_waits_for_an_operator_if_its_order_was_paid_again() {
    let shop = TestShop::open().await;
    let charge = lose_the_row_of_a_charge(&shop).await;
    let started: Value = shop.pay_by(ALIPAY, "ann", &charge.order_id).await.json().await.unwrap();
    let again = TestPayment { gateway_id: started["gateway_id"].as_str().unwrap().into(), ..charge.clone() };
    shop.decide_on_page(&again, true).await;
    assert_eq!(shop.webhook(&again).await.1, "paid");
    assert_eq!(shop.webhook(&charge).await, (200, "unmatched".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn charge_without_a_row_does_not_pay_an_order_of_another_amount() {
    let shop = TestShop::open().await;
    shop.plan_faults(GatewayFaultPlan { short_charges: 1, ..no_webhooks() }).await;
    let charge = lose_the_row_of_a_charge(&shop).await;
    for _ in 0..2 {
        assert_eq!(shop.webhook(&charge).await, (200, "unmatched".into()));
    }
    assert_eq!(states(&shop, &charge.order_id).await, (OrderState::Created, vec![PaymentState::Unmatched]));
}
