//! The gateway responds with 500, and repeats that response for the request's idempotency key, as Stripe does.

use order_service::orders::tables::{OrderState, PaymentState};
use shop_platform::breaker;
use shop_simulators::gateway::{CARD, GatewayFaultPlan};

use crate::shop::{TestShop, no_webhooks, status_and_name};

/// Returns the shop, and the id of an unpaid order of ann.
async fn shop_with_faults(plan: GatewayFaultPlan) -> (TestShop, String) {
    let shop = TestShop::open().await;
    let id = shop.place("ann", "k").await.row.id;
    shop.plan_faults(plan).await;
    (shop, id)
}

async fn assert_payment_fails(shop: &TestShop, id: &str) {
    assert_eq!(status_and_name(shop.pay_by(CARD, "ann", id).await).await, (502, "gateway_unavailable".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn buyer_pays_at_the_next_attempt_after_a_failed_creation() {
    let (shop, id) = shop_with_faults(GatewayFaultPlan { fail_creations: 1, ..GatewayFaultPlan::default() }).await;
    assert_payment_fails(&shop, &id).await;
    shop.start_payment("ann", &id).await;
    shop.until_payments("ann", &id, &[PaymentState::Rejected, PaymentState::Paid]).await;
    assert_eq!(shop.gateway_balance().await, 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn buyer_pays_at_the_next_attempt_after_a_failed_charge() {
    let (shop, id) = shop_with_faults(GatewayFaultPlan { fail_charges: 1, ..GatewayFaultPlan::default() }).await;
    assert_payment_fails(&shop, &id).await;
    shop.start_payment("ann", &id).await;
    shop.until_payments("ann", &id, &[PaymentState::Cancelled, PaymentState::Paid]).await;
    assert_eq!(shop.gateway_balance().await, 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_creations_use_up_no_attempts() {
    let (shop, id) = shop_with_faults(GatewayFaultPlan { fail_creations: 10, ..no_webhooks() }).await;
    for _ in 0..10 {
        assert_payment_fails(&shop, &id).await;
    }
    assert_eq!(shop.pay_by(CARD, "ann", &id).await.status(), 202);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_charges_use_up_no_attempts() {
    let (shop, id) = shop_with_faults(GatewayFaultPlan { fail_charges: 10, ..no_webhooks() }).await;
    for _ in 0..10 {
        assert_payment_fails(&shop, &id).await;
    }
    assert_eq!(shop.pay_by(CARD, "ann", &id).await.status(), 202);
}

#[tokio::test(flavor = "multi_thread")]
async fn order_has_at_most_fifty_payments_with_status_500() {
    let (shop, id) = shop_with_faults(GatewayFaultPlan { fail_creations: u32::MAX, ..no_webhooks() }).await;
    for _ in 0..50 {
        assert_payment_fails(&shop, &id).await;
    }
    assert_eq!(status_and_name(shop.pay_by(CARD, "ann", &id).await).await, (409, "too_many_payments".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_charge_is_replaced_only_once_it_is_cancelled() {
    let plan = GatewayFaultPlan { fail_charges: 1, reject_cancellations: 1, ..no_webhooks() };
    let (shop, id) = shop_with_faults(plan).await;
    for state in [PaymentState::Started, PaymentState::Cancelled] {
        assert_payment_fails(&shop, &id).await;
        shop.until_payments("ann", &id, &[state]).await;
    }
    shop.start_payment("ann", &id).await;
    assert_eq!(shop.gateway_balance().await, 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn charge_that_succeeds_despite_its_error_is_the_only_one() {
    let (shop, id) = shop_with_faults(GatewayFaultPlan { hide_charges: 1, ..no_webhooks() }).await;
    let first = shop.start_payment("ann", &id).await;
    assert_eq!(shop.start_payment("ann", &id).await, first);
    assert_eq!(shop.gateway_balance().await, 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_one_buyer_do_not_keep_another_from_paying() {
    let plan = GatewayFaultPlan { fail_creations: breaker::FAILURE_THRESHOLD, ..no_webhooks() };
    let (shop, id) = shop_with_faults(plan).await;
    for _ in 0..breaker::FAILURE_THRESHOLD {
        assert_payment_fails(&shop, &id).await;
    }
    let other = shop.place("bob", "k").await.row.id;
    assert_eq!(shop.pay_by(CARD, "bob", &other).await.status(), 202);
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_repeats_a_failed_refund_with_a_new_key() {
    let (shop, id) = shop_with_faults(GatewayFaultPlan { fail_refunds: 1, ..GatewayFaultPlan::default() }).await;
    shop.start_payment("ann", &id).await;
    shop.until_state("ann", &id, OrderState::Paid).await;
    shop.act("ann", &format!("orders/{id}/refund")).await;
    shop.until_payments("ann", &id, &[PaymentState::RefundFailed]).await;
    shop.act("op", &format!("orders/{id}/retry-refund")).await;
    shop.until_state("ann", &id, OrderState::Refunded).await;
    assert_eq!(shop.gateway_balance().await, 0);
}
