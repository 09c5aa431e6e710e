//! Tests complete flash sales.

use flash_sale::gate::RedisStockGate;
use flash_sale::purchases::GROUP;
use shop_platform::events::{self, Purchase};
use shop_platform::http::ADMIN_HEADER;
use txn_sdk::{TxnProducer, Verdict};

use crate::shop::{ADMIN, CLOSE_LATE, CLOSE_SOON, TestSaleShop, problem, session, status_and_body};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_buyer_whose_process_died_is_settled_by_the_checkback() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    shop.sell(5).await;
    let gate = RedisStockGate::connect(&shop.redis.url()).unwrap();
    let dying = TxnProducer::builder(shop.cluster.name_servers())
        .group(GROUP)
        .topics([events::SALE_PURCHASE])
        .checker(|_| async { Verdict::Unknown })
        .build()
        .await
        .unwrap();
    let epoch = gate.peek("s1", "ann", 1).await.unwrap().unwrap();
    // Both have stored their half message. Only ann got a reservation.
    for (user, reserves) in [("ann", true), ("bob", false)] {
        let purchase = Purchase {
            purchase_id: format!("p-{user}"),
            sale_id: "s1".into(),
            user_id: user.into(),
            quantity: 1,
            epoch,
        };
        let message = events::message(events::SALE_PURCHASE, &purchase.purchase_id, &purchase);
        let pending = dying.begin_with(message).await.unwrap();
        if reserves {
            gate.reserve(&purchase).await.unwrap().unwrap();
        }
        pending.leave_to_checkback();
    }
    dying.shutdown().await;
    drop(dying);
    shop.until("ann has her order", async || shop.progress("ann", "p-ann").await.1["state"] == "ordered").await;
    shop.until("bob's purchase times out", async || shop.progress("bob", "p-bob").await.1["reason"] == "timed_out")
        .await;
    shop.settles_at(0, 1, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn reservation_becomes_an_order_after_redis_was_cut_off_for_more_than_fifteen_checks() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    shop.sell(5).await;
    let gate = RedisStockGate::connect(&shop.redis.url()).unwrap();
    let builder = TxnProducer::builder(shop.cluster.name_servers()).group(GROUP).topics([events::SALE_PURCHASE]);
    let dying = builder.checker(|_| async { Verdict::Unknown }).build().await.unwrap();
    let epoch = gate.peek("s1", "ann", 1).await.unwrap().unwrap();
    let purchase =
        Purchase { purchase_id: "p".into(), sale_id: "s1".into(), user_id: "ann".into(), quantity: 1, epoch };
    let pending = dying.begin_with(events::message(events::SALE_PURCHASE, "p", &purchase)).await.unwrap();
    gate.reserve(&purchase).await.unwrap().unwrap();
    let mut redis = redis::Client::open(shop.redis.url()).unwrap().get_multiplexed_async_connection().await.unwrap();
    let mut allow_scripts = async |rule: &str| {
        redis::cmd("ACL").arg(["SETUSER", "default", rule].as_slice()).exec_async(&mut redis).await.unwrap();
    };
    allow_scripts("-@scripting").await;
    pending.leave_to_checkback();
    dying.shutdown().await;
    drop(dying);

    shop.until("the broker has asked twenty times", async || {
        let metrics = shop.get("op", "metrics").await.text().await.unwrap();
        let checks = metrics.lines().filter(|line| line.starts_with("txn_check"));
        checks.filter_map(|line| line.rsplit(' ').next()?.parse::<u32>().ok()).any(|count| count >= 20)
    })
    .await;
    allow_scripts("+@scripting").await;
    shop.until("ann has her order", async || shop.progress("ann", "p").await.1["state"] == "ordered").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn without_a_queue_nothing_is_reserved() {
    let mut shop = TestSaleShop::open(CLOSE_SOON).await;
    shop.sell(5).await;
    shop.cluster.stop_broker().await.unwrap();
    assert_eq!(shop.buy("ann").await, Err("queue_unavailable".to_owned()));
    let gate = shop.stock().await.0.unwrap();
    assert_eq!((gate.reserved, gate.left), (0, 5));
    shop.cluster.restart().await.unwrap();
    shop.until("she can buy again", async || shop.buy("ann").await.is_ok()).await;
    shop.until("her order came", async || shop.stock().await.1.orders == 1).await;
    shop.settles_at(0, 0, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn http_errors_have_named_problems() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    assert_eq!(shop.buy("ann").await, Err("closed".to_owned()), "no such sale");
    shop.sell(5).await;
    let post = async |token: &str, user: &str, path: &str, body: &str| -> (u16, String) {
        let request = shop.http.post(format!("{}/{path}", shop.url)).body(body.to_owned());
        let proof = if user.is_empty() { "forged".to_owned() } else { session(user) };
        let (status, reply) =
            status_and_body(request.bearer_auth(proof).header(ADMIN_HEADER, token).send().await.unwrap()).await;
        (status, problem(&reply).to_owned())
    };
    let sale = r#"{"id":"s1","product":"phone","unit_price_minor":99900,"units":5}"#;
    let other = r#"{"id":"s1","product":"phone","unit_price_minor":99900,"units":6}"#;
    let cheap = r#"{"id":"s2","product":"phone","unit_price_minor":0,"units":6}"#;
    let cases = [
        ("", "op", "sales", sale, 403, "not_admin"),
        ("guessed", "op", "sales/s1/warm-up", "", 403, "not_admin"),
        (ADMIN, "op", "sales", sale, 200, "-"),
        (ADMIN, "op", "sales", other, 409, "sale_exists"),
        (ADMIN, "op", "sales", cheap, 422, "invalid_amount"),
        (ADMIN, "op", "sales", &sale.replace("phone", "moon").replace("s1", "s3"), 422, "unknown_product"),
        (ADMIN, "op", "sales/s9/warm-up", "", 404, "unknown_sale"),
        (ADMIN, "op", "sales/s9/start", "", 404, "unknown_sale"),
        (ADMIN, "op", "sales/s9/stop", "", 404, "unknown_sale"),
        ("", "op", "sales/s1/start", "", 403, "not_admin"),
        ("", "op", "sales/s1/top-up", r#"{"units":1}"#, 403, "not_admin"),
        ("", "", "sales/s1/tickets", "{}", 401, "no_session"),
        ("", "", "sales/s1/purchases/x", "{}", 401, "no_session"),
        ("", "ann", "sales/s1/purchases/x", r#"{"units":1}"#, 400, "invalid_body"),
        (ADMIN, "op", "sales/s1/stop", "", 200, "-"),
    ];
    for (token, user, path, body, status, name) in cases {
        assert_eq!(post(token, user, path, body).await, (status, name.to_owned()), "{token} {user} {path} {body}");
    }
    assert_eq!(shop.buy("ann").await, Err("closed".to_owned()), "the sale was stopped");
}
