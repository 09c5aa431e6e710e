//! Flash sales: a crowd buys more than there is, and a buyer forgets to pay.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tokio::task::JoinSet;

use super::shop::ShopDriver;
use crate::stack::sale::SaleDriver;

const BUYERS_PER_UNIT: usize = 20;
/// The limit of buyers in the shop at once. More of them would only wait for each other.
const MAX_CONCURRENT_BUYERS: usize = 50;
/// The limit with which a large sale starts. On a slow machine, more open orders would wait for the database until their
/// time to pay is over.
const INITIAL_CONCURRENT_BUYERS: usize = 15;
/// Each buyer who is done within this time raises the limit by one.
const FAST_VISIT: Duration = Duration::from_secs(5);

pub(super) async fn oversubscription(shop: ShopDriver, buyers: usize) -> Result<String> {
    let units = buyers / BUYERS_PER_UNIT;
    let sale = SaleDriver::open(&shop, "rush", units).await?;
    let mut buying = JoinSet::new();
    let mut outcomes = Vec::new();
    let mut limit = if units > INITIAL_CONCURRENT_BUYERS { INITIAL_CONCURRENT_BUYERS } else { MAX_CONCURRENT_BUYERS };
    for buyer in 0..buyers {
        if buying.len() >= limit {
            let (outcome, took) = buying.join_next().await.context("somebody is buying")??;
            outcomes.push(outcome);
            if took < FAST_VISIT && limit < MAX_CONCURRENT_BUYERS {
                limit += 1;
            }
        }
        let sale = sale.clone();
        let started = Instant::now();
        buying.spawn(async move { (buy_and_pay(&sale, &format!("buyer-{buyer}")).await, started.elapsed()) });
    }
    outcomes.extend(buying.join_all().await.into_iter().map(|(outcome, _)| outcome));
    let bought: HashSet<String> = outcomes.into_iter().filter_map(Result::transpose).collect::<Result<_>>()?;
    let sold_out = |sale: &Value| sale["gate"]["sold"] == units && sale["database"]["sold"] == units;
    let sale = sale.settled(sold_out).await?;
    ensure!(bought.len() == units && sale["database"]["orders"] == units, "{} orders: {sale}", bought.len());
    let rejected = buyers - units;
    Ok(format!("{units} bought and paid one unit each, {rejected} were rejected; Redis and the database agree"))
}

pub(super) async fn unpaid_purchase(shop: ShopDriver) -> Result<String> {
    let sale = SaleDriver::open(&shop, "forgetful", 1).await?;
    let purchase = sale.buy("bob").await?.context("bob was rejected")?;
    shop.reaches(&shop.user("bob"), &purchase, "closed").await?;
    sale.settled(|sale| sale["gate"]["left"] == 1 && sale["database"]["left"] == 1).await?;
    Ok("closed by itself; the unit is free again, in Redis and in the database".to_owned())
}

/// More buyers come at once than the order service makes orders for, so the last one waits.
pub(super) async fn queue_position(shop: ShopDriver) -> Result<String> {
    let sale = SaleDriver::open(&shop, "queue", MAX_CONCURRENT_BUYERS).await?;
    let mut buying = JoinSet::new();
    for number in 0..MAX_CONCURRENT_BUYERS {
        let buyer = sale.buyer(&format!("waiting-{number}"))?;
        buying.spawn(async move {
            let purchase = buyer.buy().await?.purchase_id;
            buyer.follow(&purchase).await
        });
    }
    let mut positions = Vec::new();
    for events in buying.join_all().await {
        let events = events?;
        ensure!(events.last().is_some_and(|event| event["state"] == "ordered"), "no order came: {events:?}");
        positions.extend(events.iter().filter_map(|event| event["position"].as_u64()));
    }
    let last = positions.iter().max().map_or("nobody had to wait".to_owned(), |position| {
        format!("the highest position in the queue was {position}")
    });
    Ok(format!("{MAX_CONCURRENT_BUYERS} buyers followed their purchases by events until each had an order; {last}"))
}

/// Returns the id of the paid order, or `None` if the buyer got no unit.
async fn buy_and_pay(sale: &SaleDriver, user: &str) -> Result<Option<String>> {
    let Some(order) = buy_twice(sale, user).await? else { return Ok(None) };
    sale.pay(user, &order).await?;
    Ok(Some(order))
}

/// An impatient buyer sends two requests at once. At most one may get a unit.
async fn buy_twice(sale: &SaleDriver, user: &str) -> Result<Option<String>> {
    match tokio::try_join!(sale.buy(user), sale.buy(user))? {
        (Some(_), Some(_)) => bail!("{user} bought twice"),
        (first, second) => Ok(first.or(second)),
    }
}
