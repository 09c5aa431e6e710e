//! Sends crowds of buyers to a flash sale that runs in this process.

use std::sync::Arc;

use seckill_demo::load::{self, LoadOptions, PurchaseResponseKind};
use serde_json::json;
use shop_platform::signature::Secret;
use tokio::task::JoinSet;

use crate::shop::{ADMIN, CLOSE_LATE, SESSION_KEY, TestSaleShop, problem};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis, and is slow"]
async fn load_report_matches_database() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    let options = LoadOptions {
        service_url: shop.url.clone(),
        session_key: Secret::new(SESSION_KEY),
        admin_token: Secret::new(ADMIN),
        product: "phone".into(),
        units: 30,
        rate: 100,
        buyers: 300,
        addresses: 20,
    };
    let report = load::run(options, |_| ()).await.unwrap();
    let count = |kind| report.responses.get(&kind).map_or(0, |summary| summary.count);
    let [accepted, sold_out] = [PurchaseResponseKind::Accepted, PurchaseResponseKind::SoldOut].map(count);
    assert_eq!((report.all.count, accepted + sold_out), (300, 300), "{report:?}");
    assert_eq!(accepted, 30, "{report:?}");
    assert_eq!((report.database.orders, report.database.units), (accepted, 30));
    assert!(report.holds(), "{}", report.outcome());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis, and is slow"]
async fn a_crowd_gets_exactly_the_stock_one_unit_each_and_unpaid_units_come_back() {
    let shop = Arc::new(TestSaleShop::open(CLOSE_LATE).await);
    shop.sell(10).await;
    let mut buyers = JoinSet::new();
    for buyer in 0..200 {
        let shop = shop.clone();
        // Everybody clicks twice.
        let user = format!("u{}", buyer / 2);
        buyers.spawn(async move { (shop.buy(&user).await, user) });
    }
    let mut bought = Vec::new();
    for (outcome, user) in buyers.join_all().await {
        match outcome {
            Ok(id) => bought.push((user, id)),
            Err(rejection) => assert!(["sold_out", "limited"].contains(&rejection.as_str()), "{rejection}"),
        }
    }
    assert_eq!(bought.len(), 10);
    shop.settles_at(0, 10, 0).await;
    assert_eq!(shop.stock().await.1.orders, 10);
    for (user, id) in &bought {
        let (status, progress) = shop.progress(user, id).await;
        assert_eq!((status, &progress["order_id"]), (200, &json!(id)), "{progress}");
    }
    let (user, id) = &bought[0];
    assert_eq!(shop.progress("stranger", id).await.1["state"], "unknown", "{user}'s purchase");
    assert_eq!(problem(&shop.warm_up().await.1), "already_open");
    shop.close_unpaid().await;
    shop.settles_at(0, 0, 10).await;
    assert_eq!(shop.progress(user, id).await.1["order_state"], "closed");
    shop.until("what came back is sold again", async || shop.buy("late").await.is_ok()).await;
    assert_eq!(shop.buy(user).await, Err("limited".to_owned()), "one chance per sale");
}
