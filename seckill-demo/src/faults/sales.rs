//! Faults during a flash sale.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use flash_sale::gate::RedisStockGate;
use sea_orm::{DatabaseConnection, DatabaseTransaction};
use serde_json::Value;
use shop_platform::database;
use shop_platform::events::SALE_PURCHASE;
use shop_platform::sales::PURCHASES_GROUP;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::Observation;
use super::context::FaultContext;
use super::journal::FaultNote;
use crate::stack::sale::SaleDriver;
use crate::stack::shop::until;
use crate::stack::storage::flush_redis;

const UNITS: usize = 20;
/// The database is locked this long each time, which is less than order-service waits for it.
const LOCK_DURATION: Duration = Duration::from_secs(4);
/// Then others get the lock once. SQLite looks for it every 100 ms.
const UNLOCK_DURATION: Duration = Duration::from_millis(120);

/// Each fault has a sale of its own, which is stopped however the fault ends.
pub(super) async fn in_new_sale<F: Future<Output = Result<Observation>>>(
    ctx: &FaultContext,
    fault: impl FnOnce(SaleDriver) -> F,
) -> Result<Observation> {
    let sale = SaleDriver::open(&ctx.shop, &format!("fault-{}", Uuid::now_v7()), UNITS).await?;
    let observed = fault(sale.clone()).await;
    let stopped = sale.stop().await;
    observed.and_then(|observed| stopped.map(|()| observed))
}

pub(super) async fn database_slow(ctx: &FaultContext, sale: SaleDriver) -> Result<Observation> {
    let db = database::connect(&database::sqlite_url(&ctx.orders)).await?;
    // The lock precedes the first purchase, or the purchases could all become orders before the fault begins.
    let lock = database::begin(&db).await.context("the database cannot be locked")?;
    let note = FaultNote::now(
        "The database was locked, so the purchase waited in the queue.",
        "数据库被锁住，抢购请求在队列中等待。",
    );
    let buying = async {
        let started = Instant::now();
        let purchases = buy_concurrently(&sale, 0..UNITS).await?;
        let took = started.elapsed();
        let waiting = ctx.admin.client().lag(PURCHASES_GROUP, SALE_PURCHASE).await?;
        anyhow::Ok((purchases, took, waiting))
    };
    let (purchases, took, waiting) = tokio::select! {
        bought = buying => bought?,
        failed = slow_down(&db, lock) => return Err(failed),
    };
    ensure!(waiting > 0, "the last buyer had a response after {took:?}, when all purchases had an order already");
    for (user, purchase) in &purchases {
        sale.ordered(user, purchase).await?;
    }
    let drained =
        || async { ctx.admin.client().lag(PURCHASES_GROUP, SALE_PURCHASE).await.ok().filter(|lag| *lag == 0) };
    until("the queue of purchases to drain", drained).await?;
    let ms = took.as_millis();
    let order_id = last_order(purchases)?;
    ctx.journal.add(&order_id, note);
    Ok(Observation {
        english: format!(
            "all {UNITS} buyers had a response after {ms} ms, when {waiting} purchases were in the queue; now each has an order"
        ),
        chinese: format!("{UNITS} 位买家在 {ms} 毫秒内得到答复，当时队列中有 {waiting} 次抢购；现在每人都有订单"),
        order_id,
    })
}

pub(super) async fn redis_flushed(ctx: &FaultContext, sale: SaleDriver) -> Result<Observation> {
    let early_purchases = buy_concurrently(&sale, 0..UNITS / 2).await?;
    let redis = ctx.own_redis.as_ref().context("the shop has no Redis of its own")?;
    let gate = RedisStockGate::connect(redis)?;
    let lost = gate.status(&sale.id).await?.context("the sale has no gate")?;
    let flushed = Instant::now();
    flush_redis(redis).await?;
    let order_id = last_order(early_purchases)?;
    ctx.journal.add(&order_id, FaultNote::now("Redis lost all its data.", "Redis 丢失了全部数据。"));
    let is_reopened = |sale: &Value| sale["state"] == "open" && sale["gate"]["epoch"] != lost.epoch;
    until("the sale to reopen", || async { sale.overview().await.ok().filter(is_reopened) }).await?;
    let open_ms = flushed.elapsed().as_millis();
    buy_concurrently(&sale, UNITS / 2..UNITS).await?;
    let late = sale.try_buy("late").await?.err().context("more was sold than there was")?;
    ensure!(late.name() == "sold_out", "the buyer after the last one got {late}");
    sale.settled(|sale| sale["database"]["orders"] == UNITS && sale["database"]["left"] == 0).await?;
    Ok(Observation {
        english: format!("open again after {open_ms} ms; all {UNITS} units were sold, and no more"),
        chinese: format!("{open_ms} 毫秒后重新开放；{UNITS} 件全部售出，没有超卖"),
        order_id,
    })
}

/// An order has the id of its purchase.
fn last_order(mut purchases: Vec<(String, String)>) -> Result<String> {
    let (_, purchase) = purchases.pop().context("nobody has bought")?;
    Ok(purchase)
}

/// Holds the write lock of an SQLite file most of the time. Returns only if that fails.
async fn slow_down(db: &DatabaseConnection, mut lock: DatabaseTransaction) -> anyhow::Error {
    let locking = async move {
        loop {
            tokio::time::sleep(LOCK_DURATION).await;
            lock.rollback().await?;
            tokio::time::sleep(UNLOCK_DURATION).await;
            lock = database::begin(db).await?;
        }
    };
    let Err(error): Result<std::convert::Infallible> = locking.await;
    error.context("the database cannot be locked")
}

/// Lets these buyers buy at the same time. Returns each with the purchase.
async fn buy_concurrently(sale: &SaleDriver, buyers: std::ops::Range<usize>) -> Result<Vec<(String, String)>> {
    let mut buying = JoinSet::new();
    for number in buyers {
        let (sale, user) = (sale.clone(), format!("keen-{number}"));
        buying.spawn(async move {
            let purchase = sale.buy(&user).await?.with_context(|| format!("{user} got no unit"))?;
            anyhow::Ok((user, purchase))
        });
    }
    buying.join_all().await.into_iter().collect()
}
