//! The buyers of a soak: they place orders, now and then with a coupon or with two requests at once, and pay, cancel or refund them.

use std::time::Duration;

use fastrand::Rng;
use reqwest::Method;
use seckill_demo::stack::programs::StackAddresses;
use serde_json::{Value, json};
use shop_platform::http::http_client;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::actions::BuyerAction;
use super::client::ShopClient;
use super::snapshot::AcknowledgedOrder;

const BUYERS: u64 = 12;
/// The longest pause of a buyer between two orders. The load leaves the services time to start again on a small machine.
const MAX_PAUSE_MS: u64 = 800;
const PRODUCTS: [&str; 3] = ["tea", "book", "phone"];

/// Lets all buyers buy until `stop`, and returns their receipts.
pub(super) async fn buy(at: StackAddresses, seed: u64, stop: &CancellationToken) -> Vec<AcknowledgedOrder> {
    let mut buyers = JoinSet::new();
    for number in 0..BUYERS {
        let mut buyer = Buyer {
            client: ShopClient::new(&http_client(), at, format!("buyer-{number}")),
            rng: Rng::with_seed(seed ^ number << 32),
            placed: 0,
            receipts: Vec::new(),
        };
        let stop = stop.clone();
        buyers.spawn(async move {
            while stop.run_until_cancelled(buyer.buy_once()).await.is_some() {}
            buyer.receipts
        });
    }
    buyers.join_all().await.concat()
}

struct Buyer {
    client: ShopClient,
    rng: Rng,
    placed: u64,
    receipts: Vec<AcknowledgedOrder>,
}

impl Buyer {
    async fn buy_once(&mut self) {
        tokio::time::sleep(Duration::from_millis(self.rng.u64(..MAX_PAUSE_MS))).await;
        let product = PRODUCTS[self.rng.usize(..PRODUCTS.len())];
        let quantity = self.rng.i64(1..=3);
        if self.rng.u8(..10) == 0 {
            Box::pin(self.buy_last_unit_twice()).await;
        } else if let Some(order) = self.place(product, quantity).await {
            BuyerAction::random(&mut self.rng).perform(&self.client, &order).await;
        }
    }

    /// The only unit of a product is shipped, and the gateway's staff refund it. It may ship again only after its return.
    async fn buy_last_unit_twice(&mut self) -> Option<()> {
        let StackAddresses { orders, gateway, .. } = self.client.at;
        let product = format!("rare-{}-{}", self.client.id, self.placed);
        let terms = json!({"name": product, "price_minor": 99_900, "total_units": 1});
        self.client.operate(Method::PUT, orders, &format!("/products/{product}"), &terms).await;
        let first = self.place(&product, 1).await?;
        let payment = self.client.pay(&first).await?;
        self.client.wait_for_state(&first, "shipped").await?;
        let refund = format!("/payments/{payment}/refund");
        self.client.operate(Method::POST, gateway, &refund, &json!({})).await;
        self.client.wait_for_state(&first, "refunded").await?;
        if self.rng.bool() {
            self.client.operate(Method::POST, orders, &format!("/orders/{first}/return"), &Value::Null).await;
        }
        let second = self.place(&product, 1).await?;
        self.client.pay(&second).await.map(drop)
    }

    /// Returns the id of the order.
    async fn place(&mut self, product: &str, quantity: i64) -> Option<String> {
        let orders = self.client.at.orders;
        let mut order = json!({"items": [{"product": product, "quantity": quantity}]});
        if self.rng.u8(..3) == 0 {
            let coupons = self.client.get(orders, "/coupons").await?;
            order["coupon"] = coupons[0]["id"].clone();
        }
        self.placed += 1;
        let key = format!("{}-{}", self.client.id, self.placed);
        let submits_twice = self.rng.u8(..4) == 0;
        let submit = || self.client.request(Method::POST, orders, "/orders", Some(&key), &order);
        let responses =
            if submits_twice { <[_; 2]>::from(tokio::join!(submit(), submit())).into() } else { vec![submit().await] };
        let ids: Vec<_> = responses.iter().flatten().filter_map(|placed| placed["id"].as_str()).collect();
        for id in &ids {
            self.receipts.push(AcknowledgedOrder {
                user_id: self.client.id.clone(),
                key: key.clone(),
                order_id: (*id).to_owned(),
            });
        }
        ids.first().map(|id| (*id).to_owned())
    }
}
