//! The order side of a flash sale: purchases arrive by the queue, and a delayed message closes unpaid orders.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mq_test_support::eventually;
use order_service::orders::stock::ProductStock;
use order_service::orders::tables::OrderState;
use sea_orm::ConnectionTrait;
use serde_json::json;
use shop_platform::events::ReservationOutcome::{self, Rejected, Released, Sold};
use shop_platform::events::{self, Purchase, ReservationEnd};
use shop_platform::sales::{GateStockSnapshot, SaleStats};

use crate::shop::{DAY, TestPayment, TestShop};
use crate::support::{DatabaseEngine, collect};

/// A shop with one flash sale. A plain producer plays the gate, and `ends` collects the `ReservationEnd` messages.
struct SaleFixture {
    shop: TestShop,
    epoch: i64,
    ends: Arc<Mutex<Vec<ReservationEnd>>>,
}

impl SaleFixture {
    async fn open(units: i64, close_after: Duration) -> SaleFixture {
        let shop = TestShop::closing_after(DatabaseEngine::Sqlite, close_after).await;
        let new = json!({ "id": "s1", "product": "phone", "unit_price_minor": 500, "units": units });
        assert!(shop.post("op", "sales", &new).await.status().is_success());
        let plan: GateStockSnapshot =
            shop.post("op", "sales/s1/gate-plan", &json!({ "epoch": 0 })).await.json().await.unwrap();
        let ends = collect(&shop.cluster.name_servers(), events::RESERVATION_ENDED);
        SaleFixture { shop, epoch: plan.sale.epoch, ends }
    }

    async fn send(&self, id: &str, user: &str, epoch: i64) {
        let purchase_id = id.to_owned();
        let user_id = user.to_owned();
        let purchase = Purchase { purchase_id, sale_id: "s1".into(), user_id, quantity: 1, epoch };
        self.shop.producer.send(events::message(events::SALE_PURCHASE, id, &purchase)).await.unwrap();
    }

    async fn stats(&self) -> SaleStats {
        let stats: SaleStats = self.shop.get("op", "sales/s1").await.json().await.unwrap();
        assert_eq!(stats.sold + stats.reserved + stats.left, stats.initial, "{stats:?}");
        stats
    }

    fn ends(&self, outcome: ReservationOutcome) -> Vec<String> {
        let ends = self.ends.lock().unwrap();
        let mut ids: Vec<_> =
            ends.iter().filter(|end| end.outcome == outcome).map(|end| end.purchase_id.clone()).collect();
        ids.sort();
        ids
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unpaid_order_is_closed_once_when_messages_repeat() {
    let sale = SaleFixture::open(3, Duration::from_secs(1)).await;
    sale.shop.fire_close_timer("p0").await; // A close without an order has no effect.
    for _ in 0..3 {
        sale.send("p1", "ann", sale.epoch).await;
    }
    eventually("the order is there", async || sale.stats().await.orders == 1).await;
    for _ in 0..3 {
        sale.shop.fire_close_timer("p1").await;
    }
    eventually("the order is closed", async || sale.ends(Released).len() == 1).await;
    sale.send("p2", "bob", sale.epoch).await;
    eventually("its own delayed message came too", async || sale.ends(Released).len() == 2).await;
    assert_eq!(sale.ends(Released), ["p1", "p2"]);
    let stats = sale.stats().await;
    assert_eq!((stats.sold, stats.reserved, stats.left, stats.orders), (0, 0, 3, 2));
    assert_eq!(sale.shop.state("ann", "p1").await, OrderState::Closed);
}

#[tokio::test(flavor = "multi_thread")]
async fn reservation_is_released_when_the_database_rejects_the_purchase() {
    let sale = SaleFixture::open(2, DAY).await;
    sale.send("old", "old", sale.epoch - 1).await;
    sale.send("p1", "ann", sale.epoch).await;
    eventually("ann's order", async || sale.stats().await.orders == 1).await;
    sale.send("p2", "ann", sale.epoch).await;
    sale.send("p3", "bob", sale.epoch).await;
    eventually("bob's order", async || sale.stats().await.orders == 2).await;
    sale.send("p4", "cat", sale.epoch).await;
    let mut expect = vec!["old", "p2", "p4"];
    eventually("the rejections", async || sale.ends(Rejected) == expect).await;
    // A purchase that is redelivered after its rejection may have reserved at a new gate.
    sale.send("p4", "cat", sale.epoch).await;
    expect.push("p4");
    eventually("the second release", async || sale.ends(Rejected) == expect).await;
    let outcome: serde_json::Value =
        sale.shop.get("op", "purchases?purchase_id=p4&sale_id=s1&user_id=cat").await.json().await.unwrap();
    assert_eq!(outcome, json!({ "state": "rejected", "reason": "sold_out" }));
    let path = "purchases?purchase_id=p4&sale_id=s1&user_id=bob";
    let outcome: serde_json::Value = sale.shop.get("op", path).await.json().await.unwrap();
    assert_eq!(outcome, json!({ "state": "pending" }), "bob has no such purchase");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paid_order_of_a_sale_stays_paid_when_its_close_comes() {
    let sale = SaleFixture::open(2, DAY).await;
    sale.send("p1", "ann", sale.epoch).await;
    eventually("the order is there", async || sale.stats().await.orders == 1).await;
    let charged = TestPayment { order_id: "p1".into(), gateway_id: sale.shop.start_payment("ann", "p1").await };
    assert_eq!(sale.shop.webhook(&charged).await, (200, "paid".into()));
    sale.shop.fire_close_timer("p1").await;
    let lag = async || sale.shop.producer.client().lag("order-service-payments", events::ORDER_CLOSE_DUE).await.ok();
    eventually("the timer is handled", async || lag().await == Some(0) && sale.ends(Sold) == ["p1"]).await;
    assert_eq!(sale.shop.state("ann", "p1").await, OrderState::Paid);
    let stats = sale.stats().await;
    assert_eq!((stats.sold, stats.reserved, stats.left), (1, 0, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn sale_and_product_count_the_same_units_as_sold_after_refunds() {
    let sale = SaleFixture::open(2, DAY).await;
    let shop = &sale.shop;
    let sold = async || {
        let stats = sale.stats().await;
        let products: Vec<ProductStock> = shop.get("op", "admin/stock").await.json().await.unwrap();
        (stats.sold - stats.returned, products.iter().map(|product| product.sold).sum::<i64>())
    };
    // Each order has the name of its buyer.
    for (id, orders) in [("unshipped", 1), ("shipped", 2)] {
        sale.send(id, id, sale.epoch).await;
        eventually("the order is there", async || sale.stats().await.orders == orders).await;
        let charged = TestPayment { order_id: id.into(), gateway_id: shop.start_payment(id, id).await };
        shop.webhook(&charged).await;
        if id == "shipped" {
            shop.ship(id, id).await;
        }
        shop.refund_at_the_gateway(&charged.gateway_id).await;
        shop.webhook(&charged).await;
        shop.until_state(id, id, OrderState::Refunded).await;
    }
    assert_eq!(sold().await, (1, 1), "the shipped unit is not back yet");
    shop.act("op", "orders/shipped/return").await;
    assert_eq!(sold().await, (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn sale_of_an_earlier_release_with_an_unpayable_price_can_be_stopped() {
    let sale = SaleFixture::open(3, DAY).await;
    let old_price = "UPDATE sales SET unit_price_minor = 18655, currency = 'KWD'";
    sale.shop.orders_db.execute_unprepared(old_price).await.unwrap();
    let response = sale.shop.post("op", "sales/s1/stop", &json!({})).await;
    let stopped: serde_json::Value = response.json().await.unwrap();
    assert!(stopped["stopped_ms"].is_i64(), "{stopped}");
}
