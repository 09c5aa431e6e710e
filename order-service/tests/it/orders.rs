//! Placing and reading orders over HTTP: who may, what is rejected, and what each rejection says.

use mq_test_support::eventually;
use order_service::orders::reader::Order;
use order_service::orders::tables::{OrderState, order};
use order_service::orders::{error::OrderError, expiry, removal};
use reqwest::Method;
use sea_orm::{ActiveModelTrait, ConnectionTrait, IntoActiveModel, TransactionTrait};
use serde_json::{Value, json};

use crate::shop::{TestShop, status_and_name};
use crate::support::{DatabaseEngine, TestDatabase};

#[tokio::test(flavor = "multi_thread")]
async fn invalid_orders_are_rejected_without_side_effects() {
    let shop = TestShop::open().await;
    let item = |product: &str, quantity: i64| json!({ "items": [{ "product": product, "quantity": quantity }] });
    let many: Vec<Value> = (0..51).map(|number| json!({ "product": format!("p{number}") })).collect();
    let cases = [
        ("k", item("book", 0), 422, "invalid_amount", "quantity must be above zero, got 0"),
        ("k", item("book", -1), 422, "invalid_amount", "quantity must be above zero, got -1"),
        ("k", item("book", i64::MAX), 422, "invalid_amount", "is above the limit of 100"),
        ("k", item("book", 100_000), 422, "invalid_amount", "is above the limit of 100"),
        ("k", item("phone", 100), 201, "-", ""),
        ("k2", item("'; DROP TABLE orders; --", 1), 422, "unknown_product", "see GET /products"),
        ("k2", item("te\u{0}a", 1), 400, "invalid_body", "leave it out"),
        ("k2", item("\\u0000", 1), 422, "unknown_product", "see GET /products"),
        ("k2", json!({ "items": [] }), 422, "invalid_items", "1 to 50 items, got 0"),
        ("k2", json!({ "items": many }), 422, "invalid_items", "1 to 50 items, got 51"),
        (
            "k2",
            json!({ "items": [{ "product": "book" }, { "product": "book" }] }),
            422,
            "invalid_items",
            "add the numbers",
        ),
        (
            "k2",
            json!({ "items": [{ "product": "book" }, { "product": "cup" }] }),
            422,
            "invalid_items",
            "another currency",
        ),
        (
            "k2",
            json!({ "items": [{ "product": "book", "unit_price_minor": 1 }] }),
            400,
            "invalid_body",
            "unknown field",
        ),
        (
            "k2",
            json!({ "items": [{ "product": "book" }], "coupon": "none" }),
            422,
            "unknown_coupon",
            "see GET /coupons",
        ),
        ("k2", json!({}), 400, "invalid_body", "missing field `items`"),
        ("", item("book", 1), 422, "invalid_idempotency_key", "must have 1 to 128"),
        ("k", item("book", 1), 422, "idempotency_key_reused", "choose a new one"),
        ("k2", item("book", 1), 201, "-", ""),
    ];
    for (key, order, status, name, detail) in cases {
        let request = shop.request(Method::POST, "ann", "orders").header("idempotency-key", key);
        let response = request.json(&order).send().await.unwrap();
        let is_problem = response.headers()["content-type"] == "application/problem+json";
        let status_seen = response.status().as_u16();
        let reply: Value = response.json().await.unwrap();
        assert_eq!((status_seen, is_problem), (status, name != "-"), "{order}: {reply}");
        if is_problem {
            assert_eq!(reply["type"], format!("urn:checkback:problem:{name}"), "{order}: {reply}");
            assert!(reply["detail"].as_str().unwrap().contains(detail), "{order}: {reply}");
        }
    }
    let orders: Vec<Order> = shop.get("ann", "orders").await.json().await.unwrap();
    assert_eq!(orders.len(), 2, "only the two accepted ones exist, and a rejection does not use its key up");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_belongs_to_one_request_of_one_user() {
    let shop = TestShop::open().await;
    let first = shop.place("ann", "k").await;
    assert_eq!(shop.place("ann", "k").await, first);
    assert_ne!(shop.place("bob", "k").await.row.id, first.row.id, "another user's key is another key");
    assert_ne!(shop.place("ann", "k2").await.row.id, first.row.id);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_is_rejected_when_the_caller_is_not_authorized() {
    let shop = TestShop::open().await;
    let id = shop.place("ann", "k").await.row.id;
    let (pay, cancel, refund) =
        (format!("orders/{id}/pay"), format!("orders/{id}/cancel"), format!("orders/{id}/refund"));
    let (complete, read, give_back) =
        (format!("orders/{id}/complete"), format!("orders/{id}"), format!("orders/{id}/return"));
    let cases = [
        (Method::GET, "bob", read.as_str(), 404, "unknown_order"),
        (Method::POST, "bob", &pay, 404, "unknown_order"),
        (Method::POST, "bob", &cancel, 404, "unknown_order"),
        (Method::POST, "bob", &refund, 404, "unknown_order"),
        (Method::POST, "bob", &complete, 404, "unknown_order"),
        (Method::GET, "", &read, 401, "no_session"),
        (Method::GET, "", "orders", 401, "no_session"),
        (Method::POST, "ann", "reconciliation", 403, "not_admin"),
        (Method::GET, "ann", "sales", 403, "not_admin"),
        (Method::PUT, "ann", "products/book", 403, "not_admin"),
        (Method::POST, "ann", &give_back, 403, "not_admin"),
        (Method::GET, "ann", "nowhere", 404, "no_such_path"),
        (Method::GET, "ann", "orders/%FF", 400, "invalid_path"),
        (Method::PATCH, "ann", "orders", 405, "wrong_method"),
    ];
    for (method, user, path, status, name) in cases {
        let response = shop
            .request(method, user, path)
            .header("x-user", "ann")
            .json(&json!({ "method": "alipay" }))
            .send()
            .await
            .unwrap();
        assert_eq!(status_and_name(response).await, (status, name.to_owned()), "{user} {path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_charge_is_refunded_when_its_order_was_removed() {
    let shop = TestShop::open().await;
    let charge = shop.order_to_approve("ann").await;
    let path = format!("orders/{}", charge.order_id);
    let remove = async |user: &str| shop.request(Method::DELETE, user, &path).send().await.unwrap();
    assert_eq!(status_and_name(remove("ann").await).await, (409, "not_closed".into()));
    shop.decide_on_page(&charge, false).await;
    shop.webhook(&charge).await;
    shop.post("ann", &format!("{path}/cancel"), &json!({})).await;
    assert_eq!(status_and_name(remove("bob").await).await, (404, "unknown_order".into()));
    assert_eq!(remove("ann").await.status(), 204);
    assert_eq!(status_and_name(shop.get("ann", &path).await).await, (404, "unknown_order".into()));
    // The shop does not rely on the gateway to keep a cancelled payment from being charged.
    let charged = "UPDATE payment_intents SET status = 'succeeded', received_minor = 1000, charged_ms = 1";
    shop.gateway_db.execute_unprepared(charged).await.unwrap();
    assert_eq!(shop.webhook(&charge).await, (200, "updated".into()));
    eventually("the refund", async || shop.gateway_balance().await == 0).await;
}

#[tokio::test]
async fn flash_sale_order_cannot_be_removed() {
    let TestDatabase { db, .. } = &TestDatabase::new().await;
    let row = order::Model {
        sale_id: Some("s1".into()),
        state: OrderState::Closed,
        ..order::Model::created("o1".into(), "ann".into(), 0)
    };
    row.into_active_model().insert(db).await.unwrap();
    let rejected = removal::remove(db, "ann", "o1").await;
    assert!(matches!(rejected, Err(OrderError::OrderOfSale)), "{rejected:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_needs_the_password_and_cannot_be_guessed_quickly() {
    let shop = TestShop::open().await;
    let log_in = async |user: &str, password: &str| {
        let body = json!({ "user": user, "password": password });
        shop.http.post(format!("{}/sessions", shop.url())).json(&body).send().await.unwrap()
    };
    let session: Value = log_in("ann", "in the open").await.json().await.unwrap();
    let request = shop.http.get(format!("{}/orders", shop.url())).bearer_auth(session["token"].as_str().unwrap());
    assert!(request.send().await.unwrap().status().is_success());
    for (user, password) in [("ann", "wrong"), ("nobody", "in the open"), ("ann", ""), ("ann' OR '1'='1", "x")] {
        assert_eq!(status_and_name(log_in(user, password).await).await, (401, "wrong_login".into()), "{user}");
    }
    let mut rejected = 0;
    while status_and_name(log_in("nobody", "guess").await).await.1 != "too_many_logins" {
        rejected += 1;
        assert!(rejected < 100, "a guesser is slowed down");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn key_expires_after_a_day() {
    let shop = TestShop::open().await;
    let first = shop.place("ann", "k").await;
    for (age_ms, is_known) in [(86_400_000, true), (86_400_001, false)] {
        expiry::delete_expired_rows(&shop.orders_db, first.row.created_ms + age_ms).await.unwrap();
        assert_eq!(shop.place("ann", "k").await == first, is_known);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs database servers"]
async fn expired_keys_are_deleted_beside_an_open_transaction_on_every_database_server() {
    for engine in [DatabaseEngine::MariaDb, DatabaseEngine::MySql, DatabaseEngine::Postgres] {
        let database = TestDatabase::on(engine).await;
        let expired = "INSERT INTO idempotency_keys VALUES ('ann', 'a', '', '', 1), ('ann', 'c', '', '', 1)";
        database.db.execute_unprepared(expired).await.unwrap();
        let open = database.db.begin().await.unwrap();
        open.execute_unprepared("INSERT INTO idempotency_keys VALUES ('ann', 'b', '', '', 1800000000000)")
            .await
            .unwrap();
        expiry::delete_expired_rows(&database.db, 1_800_000_000_000).await.unwrap();
        open.commit().await.unwrap();
        database.db.execute_unprepared(expired).await.expect("the keys are free again");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_requests_transactions_and_deliveries() {
    let shop = TestShop::open().await;
    shop.webhook(&shop.order_to_pay("ann").await).await;
    for line in [
        r#"http_request_duration_seconds_count{route="/orders/{id}/pay",status="202"} 1"#,
        r#"txn_outcome_total{group="order-service",outcome="committed"} 2"#,
        r#"consumer_handled_total{group="order-service-coupons"} 1"#,
    ] {
        eventually(line, async || shop.get("", "metrics").await.text().await.unwrap().contains(line)).await;
    }
}
