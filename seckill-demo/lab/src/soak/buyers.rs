//! The buyers of a soak: they place orders, now and then with a coupon or with two requests at once, and pay, cancel or refund them.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use fastrand::Rng;
use reqwest::Method;
use seckill_demo::stack::programs::StackAddresses;
use serde_json::json;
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
    let receipts = Arc::new(Mutex::new(Vec::new()));
    let mut buyers = JoinSet::new();
    for number in 0..BUYERS {
        let mut buyer = Buyer {
            client: ShopClient::new(&http_client(), at, format!("buyer-{number}")),
            rng: Rng::with_seed(seed ^ number << 32),
            placed: 0,
            receipts: receipts.clone(),
        };
        let stop = stop.clone();
        buyers.spawn(async move { while stop.run_until_cancelled(buyer.buy_once()).await.is_some() {} });
    }
    buyers.join_all().await;
    std::mem::take(&mut *receipts.lock().unwrap_or_else(PoisonError::into_inner))
}

struct Buyer {
    client: ShopClient,
    rng: Rng,
    placed: u64,
    receipts: Arc<Mutex<Vec<AcknowledgedOrder>>>,
}

impl Buyer {
    async fn buy_once(&mut self) {
        tokio::time::sleep(Duration::from_millis(self.rng.u64(..MAX_PAUSE_MS))).await;
        if let Some(order) = self.place().await {
            BuyerAction::random(&mut self.rng).perform(&self.client, &order).await;
        }
    }

    /// Returns the id of the order.
    async fn place(&mut self) -> Option<String> {
        let orders = self.client.at.orders;
        let product = self.rng.choice(PRODUCTS)?;
        let mut order = json!({"items": [{"product": product, "quantity": self.rng.i64(1..=3)}]});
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
        let mut receipts = self.receipts.lock().unwrap_or_else(PoisonError::into_inner);
        for id in &ids {
            receipts.push(AcknowledgedOrder {
                user_id: self.client.id.clone(),
                key: key.clone(),
                order_id: (*id).to_owned(),
            });
        }
        ids.first().map(|id| (*id).to_owned())
    }
}
