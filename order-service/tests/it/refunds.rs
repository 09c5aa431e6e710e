//! Refunds that are partial, pending, failed or rejected.

use mq_test_support::{equal, eventually};
use order_service::orders::tables::{OrderState, PaymentState};
use sea_orm::{ConnectionTrait, EntityTrait, PaginatorTrait};
use serde_json::{Value, json};
use shop_platform::clock::Clock;
use shop_platform::events;
use shop_platform::gateway::GatewayClient;
use shop_simulators::gateway::GatewayFaultPlan;
use shop_simulators::gateway::tables::refund;

use crate::shop::{TestPayment, TestShop, gateway_options, no_webhooks};

async fn shop_with_a_paid_order() -> (TestShop, TestPayment) {
    let shop = TestShop::open().await;
    let payment = shop.order_to_pay("ann").await;
    assert_eq!(shop.webhook(&payment).await.1, "paid");
    (shop, payment)
}

async fn until_refund_count(shop: &TestShop, expected: u64) {
    eventually("the refunds at the gateway", async || {
        equal(refund::Entity::find().count(&shop.gateway_db).await.unwrap(), expected)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_refund_that_fails_waits_for_an_operator() {
    let (shop, TestPayment { order_id: id, .. }) = shop_with_a_paid_order().await;
    let retry = format!("orders/{id}/retry-refund");
    shop.plan_faults(GatewayFaultPlan { hold_refunds: 2, ..GatewayFaultPlan::default() }).await;
    shop.act("ann", &format!("orders/{id}/refund")).await;
    until_refund_count(&shop, 1).await;
    eventually("the shop knows the refund", async || shop.payments("ann", &id).await[0].refund_version > 0).await;
    assert_eq!(shop.state("ann", &id).await, OrderState::Refunding);
    assert_eq!(shop.act("op", &retry).await, (409, "no_failed_refund".into()));

    shop.operate_gateway("pending-refunds", &json!({ "succeed": false })).await;
    shop.until_payments("ann", &id, &[PaymentState::RefundFailed]).await;
    assert_eq!((shop.state("ann", &id).await, shop.gateway_balance().await), (OrderState::Refunding, 1_000));
    let failed: Value = shop.get("op", "admin/refunds?state=refund_failed").await.json().await.unwrap();
    assert_eq!(failed["rows"][0]["failure"], "expired_or_canceled_card", "{failed}");

    assert_eq!(shop.act("op", &retry).await.0, 202);
    until_refund_count(&shop, 2).await;
    shop.operate_gateway("pending-refunds", &json!({ "succeed": true })).await;
    shop.until_state("ann", &id, OrderState::Refunded).await;
    assert_eq!(shop.gateway_balance().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn refund_that_the_gateway_rejects_waits_for_an_operator() {
    let (shop, TestPayment { order_id: id, .. }) = shop_with_a_paid_order().await;
    // The gateway has less than it reports, as after a dispute.
    shop.gateway_db.execute_unprepared("UPDATE payment_intents SET refunded_minor = 1").await.unwrap();
    shop.act("ann", &format!("orders/{id}/refund")).await;
    shop.until_payments("ann", &id, &[PaymentState::RefundFailed]).await;
    shop.gateway_db.execute_unprepared("UPDATE payment_intents SET refunded_minor = 0").await.unwrap();
    shop.act("op", &format!("orders/{id}/retry-refund")).await;
    shop.until_state("ann", &id, OrderState::Refunded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_ends_a_failed_refund_by_repaying_the_buyer() {
    let (shop, TestPayment { order_id: id, .. }) = shop_with_a_paid_order().await;
    let payment_id = shop.payments("ann", &id).await.remove(0).id;
    let repay = async |payment_id: &str| {
        shop.post("op", &format!("orders/{id}/repayment"), &json!({ "payment_id": payment_id })).await.status().as_u16()
    };
    assert_eq!(repay(&payment_id).await, 409);
    shop.gateway_db.execute_unprepared("UPDATE payment_intents SET refunded_minor = 1").await.unwrap();
    shop.act("ann", &format!("orders/{id}/refund")).await;
    shop.until_payments("ann", &id, &[PaymentState::RefundFailed]).await;
    assert_eq!([repay("another").await, repay(&payment_id).await], [409, 200]);
    assert_eq!(shop.state("ann", &id).await, OrderState::Refunded);
    assert_eq!(shop.act("op", &format!("orders/{id}/retry-refund")).await, (409, "no_failed_refund".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_sees_a_failed_refund_of_the_staff() {
    let (shop, payment) = shop_with_a_paid_order().await;
    shop.plan_faults(GatewayFaultPlan { hold_refunds: 1, ..no_webhooks() }).await;
    let staff = GatewayClient::new(gateway_options(&shop.gateway_url), Clock::system()).unwrap();
    staff.refund(&payment.gateway_id, 100, "staff").await.unwrap();
    shop.operate_gateway("pending-refunds", &json!({ "succeed": false })).await;
    shop.act("op", "reconciliation").await;
    let listed: Value = shop.get("op", "admin/refunds").await.json().await.unwrap();
    assert_eq!([&listed["rows"][0]["state"], &listed["rows"][0]["failure"]], ["paid", "expired_or_canceled_card"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_refund_of_the_staff_is_recorded_and_a_later_refund_returns_the_rest() {
    let (shop, payment) = shop_with_a_paid_order().await;
    let id = &payment.order_id;
    let refund_by_staff = format!("payments/{}/refund", payment.gateway_id);
    shop.operate_gateway(&refund_by_staff, &json!({ "amount_minor": 100 })).await;
    shop.act("op", "reconciliation").await;
    assert_eq!(shop.payments("ann", id).await[0].refunded_minor, 100);
    assert_eq!(shop.state("ann", id).await, OrderState::Paid);
    // The shop does not learn of this one before it refunds.
    shop.operate_gateway(&refund_by_staff, &json!({ "amount_minor": 200 })).await;
    shop.act("ann", &format!("orders/{id}/refund")).await;
    shop.until_state("ann", id, OrderState::Refunded).await;
    assert_eq!((shop.payments("ann", id).await[0].refunded_minor, shop.gateway_balance().await), (1_000, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn refund_is_made_once_when_its_response_is_lost_and_its_command_repeats() {
    let (shop, TestPayment { order_id: id, .. }) = shop_with_a_paid_order().await;
    shop.plan_faults(GatewayFaultPlan { hide_refunds: 1, ..no_webhooks() }).await;
    shop.act("ann", &format!("orders/{id}/refund")).await;
    for _ in 0..3 {
        shop.producer.send(events::task(events::REFUND_DUE, &id)).await.unwrap();
    }
    shop.until_state("ann", &id, OrderState::Refunded).await;
    until_refund_count(&shop, 1).await;
}
