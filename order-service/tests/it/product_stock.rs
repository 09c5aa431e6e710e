//! The stock of ordinary products, over HTTP.

use order_service::orders::stock::ProductStock;
use order_service::orders::tables::OrderState;
use reqwest::Method;
use serde_json::json;
use shop_platform::http::ADMIN_HEADER;
use tokio::task::JoinSet;

use crate::shop::{ADMIN, ShopServices, TestShop, status_and_name};
use crate::support::DatabaseEngine;

async fn set_total(shop: &ShopServices, product: &str, units: i64) {
    let request = shop.request(Method::PUT, "", &format!("products/{product}")).header(ADMIN_HEADER, ADMIN);
    let new = json!({ "name": product, "price_minor": 1_000, "total_units": units });
    request.json(&new).send().await.unwrap().error_for_status().unwrap();
}

/// Returns the units that are held, sold and left.
async fn stock(shop: &ShopServices, product: &str) -> [i64; 3] {
    let all: Vec<ProductStock> = shop.get("op", "admin/stock").await.json().await.unwrap();
    let stock = all.iter().find(|stock| stock.product == product).unwrap();
    [stock.held, stock.sold, stock.left]
}

#[tokio::test(flavor = "multi_thread")]
async fn stock_follows_each_step_of_an_order_once() {
    let shop = TestShop::open().await;
    set_total(&shop, "book", 5).await;
    let charge = shop.order_to_pay("ann").await;
    let unpaid = shop.place("bob", "key").await.row.id;
    shop.place("bob", "key").await;
    assert_eq!(stock(&shop, "book").await, [2, 0, 3]);
    for _ in 0..2 {
        shop.callback(&charge).await;
        assert_eq!(stock(&shop, "book").await, [1, 1, 3]);
    }
    set_total(&shop, "book", 6).await;
    for _ in 0..2 {
        shop.post("bob", &format!("orders/{unpaid}/cancel"), &json!({})).await;
        assert_eq!(stock(&shop, "book").await, [0, 1, 5]);
    }
    for _ in 0..2 {
        shop.post("ann", &format!("orders/{}/refund", charge.order_id), &json!({})).await;
        shop.until_state("ann", &charge.order_id, OrderState::Refunded).await;
        assert_eq!(stock(&shop, "book").await, [0, 0, 6]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_orders_hold_all_of_their_items_or_none() {
    for engine in [DatabaseEngine::Sqlite, DatabaseEngine::MariaDb, DatabaseEngine::MySql, DatabaseEngine::Postgres] {
        let shop = TestShop::on(engine).await;
        set_total(&shop, "book", 10).await;
        set_total(&shop, "sticker", 7).await;
        let mut buyers = JoinSet::new();
        for number in 0..30 {
            // Locks in the order of the items would deadlock.
            let mut items = [json!({ "product": "book" }), json!({ "product": "sticker" })];
            items.rotate_left(number % 2);
            let request = shop.request(Method::POST, &format!("u{number}"), "orders").header("idempotency-key", "key");
            let request = request.json(&json!({ "items": items }));
            buyers.spawn(async move { status_and_name(request.send().await.unwrap()).await });
        }
        let mut rejections = buyers.join_all().await;
        rejections.retain(|(status, _)| *status != 201);
        assert_eq!(rejections, vec![(409, "sold_out".to_owned()); 23], "{engine:?}");
        assert_eq!(stock(&shop, "book").await, [7, 0, 3], "{engine:?}");
        assert_eq!(stock(&shop, "sticker").await, [7, 0, 0], "{engine:?}");
    }
}
