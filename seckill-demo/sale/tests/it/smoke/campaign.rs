//! The course of a sale: operators plan, open, stop and enlarge it, and Redis loses its gate meanwhile.

use flash_sale::gate::GatePhase;
use mq_admin::Admin;
use mq_client::ClientOptions;
use order_service::orders::products::Products;
use sea_orm::ConnectionTrait;
use seckill_demo::stack::storage::flush_redis;
use seckill_demo::stack::topics;
use serde_json::{Value, json};
use shop_platform::clock::Clock;
use shop_platform::sales::PURCHASES_GROUP;

use crate::shop::{CLOSE_LATE, TestSaleShop, problem, status_and_body};

const HOUR_MS: i64 = 3_600_000;

fn now_ms() -> i64 {
    Clock::system().now_ms()
}

fn sale(id: &str, starts_ms: Option<i64>, ends_ms: Option<i64>) -> Value {
    json!({ "id": id, "product": "phone", "unit_price_minor": 99_900, "units": 5, "starts_ms": starts_ms, "ends_ms": ends_ms })
}

/// What operators and visitors do. Each function returns the status and the response.
impl TestSaleShop {
    async fn plan(&self, sale: &Value) -> (u16, Value) {
        status_and_body(self.post("op", "sales", sale).await).await
    }

    async fn act(&self, action: &str) -> (u16, Value) {
        status_and_body(self.post("op", &format!("sales/s1/{action}"), &json!({})).await).await
    }

    async fn top_up(&self, key: &str, units: i64) -> (u16, Value) {
        let request = self.operate("sales/s1/top-up").header("idempotency-key", key);
        status_and_body(request.json(&json!({ "units": units })).send().await.unwrap()).await
    }

    async fn state(&self, sale: &str) -> String {
        let (_, overview) = status_and_body(self.get("op", &format!("sales/{sale}")).await).await;
        overview["state"].as_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn sale_opens_and_ends_on_schedule() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    let planned = sale("s1", Some(now_ms() + 1_500), None);
    assert_eq!(shop.plan(&planned).await.0, 200);
    shop.until("the sale opens", async || shop.buy("ann").await.is_ok()).await;
    let (_, overview) = status_and_body(shop.get("ann", "sales/s1").await).await;
    let [starts_ms, now_ms] = ["starts_ms", "now_ms"].map(|time| overview[time].as_i64().unwrap());
    assert!(overview["state"] == "open" && starts_ms <= now_ms, "{overview}");
    assert_eq!(shop.plan(&planned).await.0, 200, "a repeated request creates nothing, and is not too late");

    let short = sale("s2", None, Some(now_ms + 15_000));
    assert_eq!(shop.plan(&short).await.0, 200);
    assert_eq!(shop.state("s2").await, "planned");
    shop.post("op", "sales/s2/warm-up", &json!({})).await;
    let gate = flash_sale::gate::RedisStockGate::connect(&shop.redis.url()).unwrap();
    shop.until("the gate is closed", async || {
        gate.status("s2").await.unwrap().is_some_and(|gate| gate.phase == GatePhase::Closed)
    })
    .await;
    shop.until("the sale has ended", async || shop.state("s2").await == "ended").await;
    let (status, rejected) = status_and_body(shop.post("op", "sales/s2/start", &json!({})).await).await;
    assert_eq!((status, problem(&rejected)), (409, "sale_ended"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn sale_follows_operator_actions() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    shop.plan(&sale("s1", Some(now_ms() + HOUR_MS), None)).await;
    assert_eq!(shop.state("s1").await, "planned");
    assert_eq!(shop.act("warm-up").await.1["phase"], "warm");
    assert_eq!((shop.state("s1").await, shop.buy("ann").await), ("warm".into(), Err("not_started".into())));
    assert_eq!(shop.act("start").await.1["phase"], "open");
    assert_eq!(problem(&shop.act("warm-up").await.1), "already_open");
    shop.buy("ann").await.unwrap();
    assert_eq!(shop.act("stop").await.1["phase"], "closed");
    assert_eq!((shop.state("s1").await, shop.buy("bob").await), ("stopped".into(), Err("closed".into())));
    for _ in 0..2 {
        assert_eq!(shop.top_up("monday", 3).await.0, 200);
    }
    assert_eq!(problem(&shop.top_up("monday", 4).await.1), "idempotency_key_reused");
    assert_eq!(shop.act("start").await.1["phase"], "open");
    shop.buy("bob").await.unwrap();
    shop.settles_at(0, 2, 6).await;
    assert_eq!(shop.top_up("tuesday", 1).await.1["left"], 7, "buyers get them at once");
    shop.close_unpaid().await;
    shop.settles_at(0, 0, 9).await;
}

/// Ends a sale of 50 units while 40 winners wait in the queue, and checks that no other order can take their units.
async fn winners_keep_their_units(end_sale: impl AsyncFnOnce(&TestSaleShop)) {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    let admin = Admin::new(ClientOptions::new(shop.cluster.name_servers())).unwrap();
    topics::init_order_rate(&shop.cluster.name_servers(), 1).await.unwrap();
    shop.sell(50).await;
    for buyer in 0..40 {
        shop.buy(&format!("u{buyer}")).await.unwrap();
    }
    end_sale(&shop).await;
    let set_aside = async || Products::new(shop.orders_db.clone()).get("phone").await.unwrap().ordered_units;
    let orders = shop.stock().await.1.orders;
    // That takes longer than the interval at which the order service looks for sales to release.
    shop.until("seven more purchases have become orders", async || {
        assert!(set_aside().await >= 40, "the winners have lost their units");
        shop.stock().await.1.orders >= (orders + 7).min(40)
    })
    .await;
    Box::pin(admin.clear_group_rate(PURCHASES_GROUP)).await.unwrap();
    shop.settles_at(0, 40, 10).await;
    shop.until("the product has the rest back", async || set_aside().await == 40).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn winners_in_the_queue_keep_their_units_when_the_sale_ends() {
    Box::pin(winners_keep_their_units(async |shop| {
        shop.orders_db.execute_unprepared(&format!("UPDATE sales SET ends_ms = {}", now_ms())).await.unwrap();
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn winners_in_the_queue_keep_their_units_when_the_sale_is_stopped() {
    Box::pin(winners_keep_their_units(async |shop| assert_eq!(shop.act("stop").await.1["phase"], "closed"))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn winners_in_the_queue_keep_their_units_when_redis_loses_the_stopped_sale() {
    Box::pin(winners_keep_their_units(async |shop| {
        shop.act("stop").await;
        flush_redis(&shop.redis.url()).await.unwrap();
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn invalid_sale_is_rejected_with_named_problem() {
    let shop = TestSaleShop::open(CLOSE_LATE).await;
    let now = now_ms();
    let cases = [
        (sale("s1", Some(now - HOUR_MS), None), "invalid_times"),
        (sale("s1", Some(now / 1000), None), "invalid_times"),
        (sale("s1", Some(-1), None), "invalid_times"),
        (sale("s1", Some(i64::MIN), Some(i64::MAX)), "invalid_times"),
        (sale("s1", None, Some(now - 1)), "invalid_times"),
        (sale("s1", Some(now + HOUR_MS), Some(now + HOUR_MS)), "invalid_times"),
        (sale("s1", Some(now * 1000), None), "invalid_times"),
        (sale("s 1", None, None), "invalid_sale_id"),
        (sale("", None, None), "invalid_sale_id"),
    ];
    for (plan, name) in cases {
        assert_eq!(problem(&shop.plan(&plan).await.1), name, "{plan}");
    }
    shop.sell(5).await;
    let cases = [
        ("a", 0, "invalid_amount"),
        ("a", -1, "invalid_amount"),
        ("a", i64::MAX, "invalid_amount"),
        ("a", 9_999_996, "invalid_amount"),
        ("", 1, "invalid_idempotency_key"),
        ("a b", 1, "invalid_idempotency_key"),
    ];
    for (key, units, name) in cases {
        assert_eq!(problem(&shop.top_up(key, units).await.1), name, "{key:?} {units}");
    }
    assert_eq!(shop.stock().await.1.initial, 5);
}

/// Buyers come all the time, to both instances, while Redis is killed, restored from an old snapshot, and flushed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_sale_whose_redis_is_lost_reopens_by_itself_and_sells_every_unit_once() {
    let mut shop = TestSaleShop::open(CLOSE_LATE).await;
    let other = shop.add_instance().await;
    shop.sell(30).await;
    let mut buyer = 0;
    for loss in ["killed", "restored", "flushed"] {
        let command = |command: &'static str| {
            let client = redis::Client::open(shop.redis.url()).unwrap();
            async move {
                let mut connection = client.get_multiplexed_async_connection().await.unwrap();
                redis::cmd(command).query_async::<()>(&mut connection).await.unwrap();
            }
        };
        if loss == "restored" {
            command("SAVE").await;
        }
        for _ in 0..4 {
            buyer += 1;
            shop.buy(&format!("u{buyer}")).await.expect(loss);
        }
        match loss {
            "flushed" => command("FLUSHALL").await,
            _ => shop.redis.kill_and_restart(&[]).unwrap(),
        }
        shop.until("the sale reopens", async || {
            let rejection = shop.buy(&format!("after-{loss}")).await.err();
            let is_named = |name: &String| ["closed", "limited", "gate_unavailable"].contains(&name.as_str());
            assert!(rejection.iter().all(is_named), "{rejection:?}");
            rejection.is_none()
        })
        .await;
    }
    shop.until("everything is sold at one moment", async || {
        for late in 0..20 {
            let _ = shop.buy_at(&other, &format!("late-{late}-{}", now_ms())).await;
        }
        let (gate, database) = shop.stock().await;
        database.left == 0 && gate.is_some_and(|gate| gate.left == 0)
    })
    .await;
    // Nobody pays, so every unit comes back, also those of gates that were lost.
    shop.close_unpaid().await;
    shop.settles_at(0, 0, 30).await;
}
