//! The order side of a flash sale: purchases arrive by the queue, and a delayed message closes unpaid orders.

use std::sync::{Arc, Mutex};

use mq_client::Producer;
use mq_test_support::eventually;
use order_service::orders::closer::close_due;
use order_service::orders::tables::OrderState;
use serde_json::json;
use shop_platform::consumer::EventConsumer;
use shop_platform::events::{self, OrderClosed, Purchase};
use shop_platform::sales::{GateStockSnapshot, SaleStats};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::shop::TestShop;

/// A shop with one sale, a producer in place of the gate, and all ORDER_CLOSED events.
struct SaleFixture {
    shop: TestShop,
    producer: Producer,
    epoch: i64,
    closed: Arc<Mutex<Vec<OrderClosed>>>,
    _stop: DropGuard,
}

impl SaleFixture {
    async fn open(units: i64) -> SaleFixture {
        let shop = TestShop::open().await;
        let new = json!({ "id": "s1", "product": "phone", "unit_price_minor": 500, "units": units });
        assert!(shop.post("op", "sales", &new).await.status().is_success());
        let plan: GateStockSnapshot =
            shop.post("op", "sales/s1/gate-plan", &json!({ "epoch": 0 })).await.json().await.unwrap();
        let producer = Producer::builder(shop.cluster.name_servers()).group("gate").build().await.unwrap();
        let closed: Arc<Mutex<Vec<OrderClosed>>> = Arc::default();
        let received = closed.clone();
        let listener = EventConsumer::new(&shop.cluster.name_servers(), "test-closed");
        let listener = listener.on(events::ORDER_CLOSED, move |event: OrderClosed| {
            received.lock().unwrap().push(event);
            async { Ok::<(), std::convert::Infallible>(()) }
        });
        let shutdown = CancellationToken::new();
        tokio::spawn(listener.run_until(shutdown.clone()));
        SaleFixture { shop, producer, epoch: plan.sale.epoch, closed, _stop: shutdown.drop_guard() }
    }

    async fn send(&self, id: &str, user: &str, epoch: i64) {
        let purchase_id = id.to_owned();
        let user_id = user.to_owned();
        let purchase = Purchase { purchase_id, sale_id: "s1".into(), user_id, quantity: 1, epoch };
        self.producer.send(events::message(events::SALE_PURCHASE, id, &purchase)).await.unwrap();
    }

    async fn send_close(&self, id: &str) {
        self.producer.send(close_due(id)).await.unwrap();
    }

    async fn stats(&self) -> SaleStats {
        let stats: SaleStats = self.shop.get("op", "sales/s1").await.json().await.unwrap();
        assert_eq!(stats.sold + stats.reserved + stats.left, stats.initial, "{stats:?}");
        stats
    }

    fn closed(&self) -> Vec<(String, String)> {
        let mut closed: Vec<_> =
            self.closed.lock().unwrap().iter().map(|it| (it.order_id.clone(), it.reason.clone())).collect();
        closed.sort();
        closed
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unpaid_order_is_closed_once_when_messages_repeat() {
    let sale = SaleFixture::open(3).await;
    sale.send_close("p0").await; // A close without an order has no effect.
    for _ in 0..3 {
        sale.send("p1", "ann", sale.epoch).await;
    }
    eventually("the order is there", async || sale.stats().await.orders == 1).await;
    for _ in 0..3 {
        sale.send_close("p1").await;
    }
    eventually("the order is closed", async || sale.closed().len() == 1).await;
    sale.send("p2", "bob", sale.epoch).await;
    eventually("its own delayed message came too", async || sale.closed().len() == 2).await;
    let unpaid = |id: &str| (id.to_owned(), "unpaid".to_owned());
    assert_eq!(sale.closed(), [unpaid("p1"), unpaid("p2")]);
    let stats = sale.stats().await;
    assert_eq!((stats.sold, stats.reserved, stats.left, stats.orders), (0, 0, 3, 2));
    assert_eq!(sale.shop.state("ann", "p1").await, OrderState::Closed);
}

#[tokio::test(flavor = "multi_thread")]
async fn reservation_is_released_when_the_database_rejects_the_purchase() {
    let sale = SaleFixture::open(2).await;
    sale.send("old", "old", sale.epoch - 1).await;
    sale.send("p1", "ann", sale.epoch).await;
    eventually("ann's order", async || sale.stats().await.orders == 1).await;
    sale.send("p2", "ann", sale.epoch).await;
    sale.send("p3", "bob", sale.epoch).await;
    eventually("bob's order", async || sale.stats().await.orders == 2).await;
    sale.send("p4", "cat", sale.epoch).await;
    let rejected = |id: &str, why: &str| (id.to_owned(), why.to_owned());
    let mut expect = vec![rejected("old", "old_gate"), rejected("p2", "limited"), rejected("p4", "sold_out")];
    eventually("the rejections", async || sale.closed() == expect).await;
    // A purchase that is redelivered after its rejection may have reserved at a new gate.
    sale.send("p4", "cat", sale.epoch).await;
    expect.push(rejected("p4", "sold_out"));
    eventually("the second release", async || sale.closed() == expect).await;
    let outcome: serde_json::Value =
        sale.shop.get("op", "purchases?purchase_id=p4&sale_id=s1&user_id=cat").await.json().await.unwrap();
    assert_eq!(outcome, json!({ "state": "rejected", "reason": "sold_out" }));
    let path = "purchases?purchase_id=p4&sale_id=s1&user_id=bob";
    let outcome: serde_json::Value = sale.shop.get("op", path).await.json().await.unwrap();
    assert_eq!(outcome, json!({ "state": "pending" }), "bob has no such purchase");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paid_order_of_a_sale_stays_paid_when_its_close_comes() {
    let sale = SaleFixture::open(2).await;
    sale.send("p1", "ann", sale.epoch).await;
    eventually("the order is there", async || sale.stats().await.orders == 1).await;
    let pay_id = sale.shop.start_payment("ann", "p1").await;
    let charged = sale.shop.charges.for_payment(&pay_id).await.unwrap().report();
    assert_eq!(sale.shop.callback(&charged).await, (200, "paid".into()));
    sale.send_close("p1").await;
    // A later order has the same delay. Once it is closed, the earlier close of p1 was due too.
    sale.send("p2", "bob", sale.epoch).await;
    eventually("the later order is closed", async || sale.closed().len() == 1).await;
    assert_eq!(sale.shop.state("ann", "p1").await, OrderState::Paid);
    let stats = sale.stats().await;
    assert_eq!((stats.sold, stats.reserved, stats.left), (1, 0, 1));
    assert_eq!(sale.closed(), [("p2".to_owned(), "unpaid".to_owned())]);
}
