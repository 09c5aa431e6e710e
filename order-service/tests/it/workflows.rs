//! Every workflow of an order, on every database.

use mq_test_support::eventually;
use mq_testkit::apache::ApacheCluster;
use order_service::orders::tables::{OrderState, PaymentState, coupon, payment};
use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, EntityTrait, QueryFilter};
use serde_json::{Value, json};
use shop_platform::events;
use shop_simulators::gateway::{CARD, GatewayFaultPlan};
use tokio::task::JoinSet;

use crate::shop::{ShopServices, TestPayment, status_and_name};
use crate::support::{DatabaseEngine, EmptyDatabase, on_each_database};

on_each_database!(every_workflow_ends_as_it_should);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Apache RocketMQ"]
async fn service_says_that_it_does_not_run_on_apaches_broker() {
    let apache = ApacheCluster::start("mappedFileSizeCommitLog=67108864\n", &events::TOPICS).await.unwrap();
    let database = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
    let mut program = crate::databases::program(&database.url);
    program.args(["serve", "--listen", "127.0.0.1:0", "--namesrv-addr", &apache.name_server.to_string()]);
    let output = tokio::time::timeout(mq_test_support::TIMEOUT, program.output()).await.unwrap().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && error.contains("the shop needs Checkback's broker"), "{error}");
}

async fn every_workflow_ends_as_it_should(engine: DatabaseEngine) {
    let cluster = crate::shop::cluster().await;
    let shop =
        ShopServices::open(engine, &cluster.name_servers(), crate::shop::DAY, txn_sdk::PublishMode::HalfMessages).await;
    let forgotten = shop.place("cat", "forgotten").await.row.id;
    let bought = buy(&shop).await;
    spend_the_coupon(&shop, &bought).await;
    ship_and_complete(&shop, &bought).await;
    refund_with_every_fault(&shop, &bought).await;
    refund_what_earned_a_coupon_in_use(&shop).await;
    find_lost_refund(&shop).await;
    submit_fifty_times(&shop).await;
    pay_and_cancel_at_once(&shop).await;
    shop.fire_close_timer(&forgotten).await;
    shop.until_state("cat", &forgotten, OrderState::Closed).await;
    money_in_is_money_out(&shop).await;
    only_operators_list_everything(&shop, &forgotten, &bought).await;
}

async fn only_operators_list_everything(shop: &ShopServices, closed: &str, refunded: &str) {
    let lists = [
        ("admin/orders?state=closed", "id", closed),
        ("admin/payments?", "order_id", refunded),
        ("admin/refunds?", "order_id", refunded),
    ];
    for (list, field, oldest) in lists {
        let rejected = shop.request(reqwest::Method::GET, "ann", list).send().await.unwrap();
        assert_eq!(status_and_name(rejected).await, (403, "not_admin".into()), "{list}");
        let mut page: Value = shop.get("op", list).await.json().await.unwrap();
        while let Some(next) = page["next"].as_str() {
            page = shop.get("op", &format!("{list}&before={next}")).await.json().await.unwrap();
        }
        assert_eq!(page["rows"].as_array().unwrap().last().unwrap()[field], oldest, "{list}");
    }
}

async fn buy(shop: &ShopServices) -> String {
    let items = json!({ "items": [{ "product": "book", "quantity": 2 }, { "product": "sticker" }] });
    let order = shop.place_items("ann", "first", items).await;
    assert_eq!((order.row.amount_minor, order.row.units, order.row.state), (2_040, 3, OrderState::Created));
    let id = order.row.id;
    assert_eq!(
        status_and_name(shop.post("ann", &format!("orders/{id}/complete"), &json!({})).await).await.1,
        "not_shipped"
    );
    shop.start_payment("ann", &id).await;
    shop.until_state("ann", &id, OrderState::Paid).await;
    id
}

async fn ship_and_complete(shop: &ShopServices, id: &str) {
    shop.ship("ann", id).await;
    assert!(shop.post("ann", &format!("orders/{id}/complete"), &json!({})).await.status().is_success());
    let order = shop.order("ann", id).await.row;
    assert_eq!((order.state, order.tracking_id.as_deref()), (OrderState::Completed, Some("T-1")));
    let times = [Some(order.created_ms), order.paid_ms, order.shipped_ms, order.completed_ms];
    assert!(times.is_sorted() && times[1].is_some(), "{times:?}");
}

/// The paid order earned a coupon of 102, which covers a sticker for 40.
async fn spend_the_coupon(shop: &ShopServices, earned_by: &str) {
    let usable = async || -> Vec<coupon::Model> { shop.get("ann", "coupons").await.json().await.unwrap() };
    eventually("the coupon", async || usable().await.len() == 1).await;
    let coupon = usable().await.remove(0);
    assert_eq!(coupon.amount_minor, 102);
    let order = json!({ "items": [{ "product": "sticker" }], "coupon": coupon.id });
    let free = shop.place_items("ann", "free", order.clone()).await.row;
    assert_eq!((free.state, free.amount_minor, free.discount_minor), (OrderState::Paid, 0, 40));
    let request = shop.request(reqwest::Method::POST, "ann", "orders").header("idempotency-key", "again");
    assert_eq!(status_and_name(request.json(&order).send().await.unwrap()).await, (409, "spent_coupon".into()));
    let earning = shop.post("ann", &format!("orders/{earned_by}/refund"), &json!({})).await;
    assert_eq!(
        status_and_name(earning).await,
        (409, "coupon_used".into()),
        "nobody keeps the coupon and gets the money back"
    );
    let refunded = shop.post("ann", &format!("orders/{}/refund", free.id), &json!({})).await;
    assert_eq!(refunded.status().as_u16(), 202);
    assert_eq!(shop.state("ann", &free.id).await, OrderState::Refunded);
    assert_eq!(usable().await.len(), 1, "the refund gives the coupon back");
}

async fn refund_with_every_fault(shop: &ShopServices, bought: &str) {
    shop.plan_faults(GatewayFaultPlan {
        reject_refunds: 1,
        hang_refunds: 1,
        repeat_webhooks: 2,
        ..GatewayFaultPlan::default()
    })
    .await;
    let keeps_the_goods = shop.post("ann", &format!("orders/{bought}/refund"), &json!({})).await;
    assert_eq!(status_and_name(keeps_the_goods).await, (409, "not_refundable".into()));
    assert_eq!(shop.post("op", &format!("orders/{bought}/return"), &json!({})).await.status().as_u16(), 202);
    shop.until_state("ann", bought, OrderState::Refunded).await;
    assert_eq!(shop.get("ann", "coupons").await.json::<Value>().await.unwrap(), json!([]), "its coupon went with it");

    // The webhook about this charge is lost, and the gateway's events have it.
    shop.plan_faults(GatewayFaultPlan { lose_webhooks: 1, ..GatewayFaultPlan::default() }).await;
    let silent = shop.place("bob", "silent").await.row.id;
    let payment = shop.start_payment("bob", &silent).await;
    assert_eq!(shop.state("bob", &silent).await, OrderState::Created);
    let findings: Value = shop.post("op", "reconciliation", &json!({})).await.json().await.unwrap();
    assert_eq!((&findings["settled"], &findings["problems"]), (&json!(1), &json!([])), "{findings}");
    assert_eq!(shop.state("bob", &silent).await, OrderState::Paid);
    shop.refund_at_the_gateway(&payment).await;
    shop.until_state("bob", &silent, OrderState::Refunded).await;
}

/// An unpaid order uses a coupon while the gateway's staff refunds the order that earned it. Afterwards nobody has the coupon.
async fn refund_what_earned_a_coupon_in_use(shop: &ShopServices) {
    let usable = async || -> Vec<coupon::Model> { shop.get("fay", "coupons").await.json().await.unwrap() };
    let earning = shop.place("fay", "earning").await.row.id;
    let payment = shop.start_payment("fay", &earning).await;
    eventually("fay's coupon", async || usable().await.len() == 1).await;
    let order = json!({ "items": [{ "product": "book" }], "coupon": usable().await[0].id });
    let using = shop.place_items("fay", "using", order).await.row.id;
    shop.refund_at_the_gateway(&payment).await;
    shop.until_state("fay", &earning, OrderState::Refunded).await;
    assert_eq!(shop.post("fay", &format!("orders/{using}/cancel"), &json!({})).await.status().as_u16(), 200);
    assert_eq!(usable().await, []);
}

/// The message about the refund became a dead letter.
async fn find_lost_refund(shop: &ShopServices) {
    let TestPayment { order_id, gateway_id } = shop.order_to_pay("gus").await;
    shop.until_state("gus", &order_id, OrderState::Paid).await;
    let update = payment::Entity::update_many().col_expr(payment::Column::State, Expr::value(PaymentState::RefundDue));
    let update = update.col_expr(payment::Column::UpdatedMs, Expr::value(0));
    update.filter(payment::Column::GatewayId.eq(gateway_id)).exec(&shop.orders_db).await.unwrap();
    let findings: Value = shop.post("op", "reconciliation", &json!({})).await.json().await.unwrap();
    assert_eq!((&findings["repeated"], &findings["problems"]), (&json!(1), &json!([])), "{findings}");
    shop.until_state("gus", &order_id, OrderState::Refunded).await;
}

async fn submit_fifty_times(shop: &ShopServices) {
    let orders = json!({ "items": [{ "product": "book" }] });
    let mut submits = JoinSet::new();
    for _ in 0..50 {
        let request = shop.request(reqwest::Method::POST, "dan", "orders").header("idempotency-key", "nervous");
        let request = request.json(&orders);
        submits.spawn(async move {
            let reply: Value = request.send().await.unwrap().json().await.unwrap();
            reply["id"].as_str().unwrap_or_else(|| panic!("{reply}")).to_owned()
        });
    }
    let mut ids = submits.join_all().await;
    ids.dedup();
    assert_eq!(ids.len(), 1, "fifty submits of one key make one order");
}

async fn pay_and_cancel_at_once(shop: &ShopServices) {
    for round in 0..6 {
        let id = shop.place("eve", &format!("race-{round}")).await.row.id;
        let (cancel, empty) = (format!("orders/{id}/cancel"), json!({}));
        let (paid, cancelled) = tokio::join!(shop.pay_by(CARD, "eve", &id), shop.post("eve", &cancel, &empty));
        let (paid, cancelled) = (paid.status().as_u16(), cancelled.status().as_u16());
        assert!(paid == 202 || cancelled == 200, "{paid} {cancelled}");
        eventually(format!("{id} is decided"), async || shop.state("eve", &id).await != OrderState::Created).await;
    }
}

/// What the gateway took is the price of all paid orders, and the rest went back.
async fn money_in_is_money_out(shop: &ShopServices) {
    eventually("the gateway's charges agree with the orders", async || {
        let mut earned = 0;
        for user in ["ann", "bob", "cat", "dan", "eve", "fay", "gus"] {
            let orders: Vec<order_service::orders::reader::Order> =
                shop.get(user, "orders").await.json().await.unwrap();
            let paid = orders.iter().filter(|order| {
                order.row.state.was_paid() && !matches!(order.row.state, OrderState::Refunding | OrderState::Refunded)
            });
            earned += paid.map(|order| order.row.amount_minor).sum::<i64>();
        }
        earned == shop.gateway_balance().await
    })
    .await;
}
