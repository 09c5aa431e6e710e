//! The stock of ordinary products, over HTTP.

use futures_util::future::join_all;
use mq_test_support::eventually;
use order_service::orders::stock::ProductStock;
use order_service::orders::tables::OrderState;
use reqwest::Method;
use sea_orm::{ConnectionTrait, DbBackend, Statement};
use serde_json::json;
use shop_platform::database;
use shop_platform::events::Purchase;
use shop_platform::http::ADMIN_HEADER;
use shop_platform::sales::SaleWithStats;
use tokio::task::JoinSet;

use crate::shop::{ADMIN, ShopServices, TestShop, status_and_name};
use crate::support::{DatabaseEngine, on_each_database};

/// Returns the name of the rejection, or `-`.
async fn try_set_total(shop: &ShopServices, product: &str, units: i64) -> String {
    let request = shop.request(Method::PUT, "", &format!("products/{product}")).header(ADMIN_HEADER, ADMIN);
    let new = json!({ "name": product, "price_minor": 1_000, "total_units": units });
    status_and_name(request.json(&new).send().await.unwrap()).await.1
}

async fn set_total(shop: &ShopServices, product: &str, units: i64) {
    assert_eq!(try_set_total(shop, product, units).await, "-");
}

/// Returns the name of the rejection, or `-`.
async fn try_order_books(shop: &ShopServices, user: &str, key: &str, quantity: i64) -> String {
    let request = shop.request(Method::POST, user, "orders").header("idempotency-key", key);
    let order = json!({ "items": [{ "product": "book", "quantity": quantity }] });
    status_and_name(request.json(&order).send().await.unwrap()).await.1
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
        shop.webhook(&charge).await;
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

on_each_database!(racing_orders_hold_all_of_their_items_or_none);

async fn racing_orders_hold_all_of_their_items_or_none(engine: DatabaseEngine) {
    let shop = TestShop::on(engine).await;
    set_total(&shop, "book", 10).await;
    set_total(&shop, "sticker", 7).await;
    let mut buyers = JoinSet::new();
    for number in 0..30 {
        // Alternate the order of the items. A shop that locked the products in request order would deadlock.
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

#[tokio::test(flavor = "multi_thread")]
async fn shipped_unit_is_restocked_with_its_goods_and_not_with_its_refund() {
    let shop = TestShop::open().await;
    set_total(&shop, "book", 1).await;
    let charge = shop.order_to_pay("ann").await;
    shop.webhook(&charge).await;
    shop.ship("ann", &charge.order_id).await;
    shop.refund_at_the_gateway(&charge.gateway_id).await;
    shop.webhook(&charge).await;
    assert_eq!(shop.state("ann", &charge.order_id).await, OrderState::Refunded);
    assert_eq!(stock(&shop, "book").await, [0, 1, 0]);
    for _ in 0..2 {
        assert_eq!(shop.act("op", &format!("orders/{}/return", charge.order_id)).await.0, 202);
        assert_eq!(stock(&shop, "book").await, [0, 0, 1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sale_takes_its_units_from_the_product_and_returns_the_rest() {
    let shop = TestShop::open().await;
    let sale = json!({ "id": "s", "product": "book", "unit_price_minor": 500, "units": 3 });
    set_total(&shop, "book", 0).await;
    set_total(&shop, "book", 1).await;
    shop.webhook(&shop.order_to_pay("ann").await).await;
    // The step, its rejection, and the units that are held, sold and left afterwards.
    for (step, rejection, expected) in [
        ("create", "sold_out", [0, 1, 0]),
        ("total 5", "-", [0, 1, 4]),
        ("create", "-", [0, 1, 1]),
        ("create", "-", [0, 1, 1]),
        ("gate", "-", [0, 1, 1]),
        ("total 3", "units_in_use", [0, 1, 1]),
        ("release 3", "-", [0, 1, 1]),
        ("top-up first", "-", [0, 1, 0]),
        ("top-up second", "sold_out", [0, 1, 0]),
        ("buy bob", "-", [1, 1, 0]),
        ("buy cat", "-", [2, 1, 0]),
        ("cancel bob", "-", [1, 1, 0]),
        ("stop", "-", [1, 1, 0]),
        ("release 2", "-", [1, 1, 0]),
        ("release 3", "-", [1, 1, 3]),
        ("cancel cat", "-", [0, 1, 4]),
        ("buy dan", "-", [1, 1, 3]),
        ("total 2", "-", [1, 1, 0]),
        ("buy eve", "sold_out", [1, 1, 0]),
        ("start", "sold_out", [1, 1, 0]),
        ("total 5", "-", [1, 1, 3]),
        ("start", "-", [1, 1, 0]),
    ] {
        let seen = match step.split_once(' ').unwrap_or((step, "")) {
            ("create", _) => status_and_name(shop.post("op", "sales", &sale).await).await.1,
            ("total", units) => try_set_total(&shop, "book", units.parse().unwrap()).await,
            ("release", left_units) => {
                let sale: SaleWithStats = shop.get("op", "sales/s").await.json().await.unwrap();
                let gate = json!({ "revision": sale.sale.revision, "left_units": left_units.parse::<i64>().unwrap() });
                status_and_name(shop.post("op", "sales/s/release", &gate).await).await.1
            }
            ("gate", _) => status_and_name(shop.post("op", "sales/s/gate-plan", &json!({ "epoch": 0 })).await).await.1,
            ("top-up", key) => {
                let request = shop.request(Method::POST, "", "sales/s/top-up").header(ADMIN_HEADER, ADMIN);
                let request = request.header("idempotency-key", key).json(&json!({ "units": 1 }));
                status_and_name(request.send().await.unwrap()).await.1
            }
            ("buy", user) => {
                let purchase = Purchase {
                    purchase_id: user.into(),
                    sale_id: "s".into(),
                    user_id: user.into(),
                    quantity: 1,
                    epoch: 1,
                };
                crate::stock::place(&shop.orders_db, &purchase).await.unwrap_or("-".into())
            }
            ("cancel", user) => shop.act(user, &format!("orders/{user}/cancel")).await.1,
            (action, _) => shop.act("op", &format!("sales/s/{action}")).await.1,
        };
        assert_eq!((seen.as_str(), stock(&shop, "book").await), (rejection, expected), "{step}");
    }
    shop.orders_db.execute_unprepared("UPDATE sales SET ends_ms = 1").await.unwrap();
    eventually("a sale that ended long ago returns its units", async || stock(&shop, "book").await == [1, 1, 3]).await;
}

on_each_database!(concurrent_orders_of_one_buyer_hold_at_most_a_hundred_units);

async fn concurrent_orders_of_one_buyer_hold_at_most_a_hundred_units(engine: DatabaseEngine) {
    let shop = TestShop::on(engine).await;
    set_total(&shop, "book", 1_000).await;
    let keys: Vec<_> = (0..10).map(|number| format!("key-{number}")).collect();
    let mut rejections = join_all(keys.iter().map(|key| try_order_books(&shop, "ann", key, 50))).await;
    rejections.retain(|name| name != "-");
    assert_eq!(rejections, ["too_many_unpaid"; 8], "{engine:?}");
    assert_eq!(try_order_books(&shop, "bob", "key", 100).await, "-", "{engine:?}");
    assert_eq!(stock(&shop, "book").await, [200, 0, 800], "{engine:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_unpaid_orders_count_towards_the_buyers_limit() {
    let shop = TestShop::open().await;
    let paid = shop.order_to_pay("ann").await;
    let cancelled = shop.place("ann", "cancelled").await.row.id;
    shop.webhook(&paid).await;
    assert_eq!(try_order_books(&shop, "ann", "key", 100).await, "too_many_unpaid");
    shop.act("ann", &format!("orders/{cancelled}/cancel")).await;
    assert_eq!(try_order_books(&shop, "ann", "key", 100).await, "-");
}

on_each_database!(requests_that_wait_for_one_key_survive_its_rollback:
    #[ignore = "needs MariaDB"] mariadb(MariaDb),
    #[ignore = "needs MySQL"] mysql(MySql)
);

async fn requests_that_wait_for_one_key_survive_its_rollback(engine: DatabaseEngine) {
    let shop = TestShop::on(engine).await;
    set_total(&shop, "book", 0).await;
    // This transaction plays the first request, which inserts the key and then finds the product sold out.
    let first = database::begin(&shop.orders_db).await.unwrap();
    let insert_key = "INSERT INTO idempotency_keys VALUES ('ann', 'key', '', '', 4000000000000)";
    first.execute_unprepared(insert_key).await.unwrap();
    let repeats = join_all((0..2).map(|_| try_order_books(&shop, "ann", "key", 1)));
    let (rejections, ()) = tokio::join!(repeats, async {
        let sql = "SELECT 1 FROM information_schema.processlist
            WHERE db = DATABASE() AND info LIKE 'INSERT INTO %idempotency_keys%'";
        let inserts = Statement::from_string(DbBackend::MySql, sql);
        eventually("both repeats wait", async || {
            shop.orders_db.query_all_raw(inserts.clone()).await.unwrap().len() == 2
        })
        .await;
        first.rollback().await.unwrap();
    });
    assert_eq!(rejections, ["sold_out"; 2], "{engine:?}");
}
