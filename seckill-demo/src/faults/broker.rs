//! Kills the broker, or the master of its replica group, while buyers place and pay orders.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::demo::Demo;
use crate::stack::group::REPLICAS;
use crate::stack::shop::{Shop, text, until};

const BUYERS: usize = 6;
/// Orders of each buyer, one after the other, so that the broker dies in the middle.
const ORDERS: usize = 3;

/// How often a request was refused, by the name of the problem.
type Refusals = Arc<Mutex<BTreeMap<String, u32>>>;

/// Kills every process of the broker, so that no replica can take over.
pub(super) async fn restarted(demo: &Demo) -> Result<String> {
    let parts: &[&'static str] = if demo.group.is_some() { &REPLICAS } else { &["broker"] };
    let buyers = Buyers::start(&demo.shop).await?;
    demo.control.while_stopped(parts, ready(Ok(()))).await?;
    buyers.finish(demo).await
}

/// The killed master stays down until all orders have their effects, so that only another replica can have served them.
pub(super) async fn master_killed(demo: &Demo) -> Result<String> {
    let group = demo.group.as_ref().context("the shop has no replica group")?;
    let buyers = Buyers::start(&demo.shop).await?;
    let killed = group.master().await?.name;
    let failing_over = async {
        let started = Instant::now();
        let successor = group.successor_of(killed).await?.name;
        let seconds = started.elapsed().as_secs_f64();
        let bought = buyers.finish(demo).await?;
        Ok(format!("{successor} took over from {killed} after {seconds:.1} s; {bought}"))
    };
    let seen = demo.control.while_stopped(&[killed], failing_over).await?;
    group.all_in_sync().await?;
    Ok(format!("{seen}; {killed} was started again and is in sync"))
}

/// Buyers who place and pay orders in the background.
struct Buyers {
    tasks: JoinSet<Result<()>>,
    first_order: String,
    /// The other orders, as they are paid.
    paid: mpsc::Receiver<String>,
    refusals: Refusals,
}

impl Buyers {
    /// Returns once the first order is paid.
    async fn start(shop: &Shop) -> Result<Self> {
        let refusals = Refusals::default();
        let (tell, mut paid) = mpsc::channel(BUYERS * ORDERS);
        let mut tasks = JoinSet::new();
        for number in 0..BUYERS {
            let (shop, refusals, tell) = (shop.clone(), refusals.clone(), tell.clone());
            tasks.spawn(async move {
                for _ in 0..ORDERS {
                    tell.send(buy(&shop, &format!("impatient-{number}"), &refusals).await?).await?;
                }
                anyhow::Ok(())
            });
        }
        drop(tell);
        let first_order = paid.recv().await.context("no order was paid")?;
        Ok(Self { tasks, first_order, paid, refusals })
    }

    /// Waits until all orders are paid, and checks that each effect happened once. Returns what the buyers saw.
    async fn finish(mut self, demo: &Demo) -> Result<String> {
        let mut orders = vec![self.first_order];
        while let Some(order) = self.paid.recv().await {
            orders.push(order);
        }
        self.tasks.join_all().await.into_iter().collect::<Result<()>>()?;
        demo.each_effect_once(&orders).await?;
        let refused = describe(&self.refusals.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(format!("{refused}; all {} orders are paid, and each has one red packet", orders.len()))
    }
}

fn describe(refusals: &BTreeMap<String, u32>) -> String {
    if refusals.is_empty() {
        return "requests waited, and none was refused".to_owned();
    }
    let refusals: Vec<_> = refusals.iter().map(|(name, times)| format!("{times} requests got {name}")).collect();
    refusals.join(", ")
}

/// Places and pays an order. A refused request is sent again.
async fn buy(shop: &Shop, user: &str, refusals: &Refusals) -> Result<String> {
    let placed = insist(shop, user, "/orders", &json!({"items": [{"product": "tea"}]}), refusals).await?;
    let order = text(&placed, "id")?;
    insist(shop, user, &format!("/orders/{order}/pay"), &Value::Null, refusals).await?;
    shop.reaches(&shop.user(user), &order, "paid").await?;
    Ok(order)
}

async fn insist(shop: &Shop, user: &str, path: &str, body: &Value, refusals: &Refusals) -> Result<Value> {
    let ask = || async {
        match shop.user(user).ask(Method::POST, shop.at.orders, path, body).await {
            Ok(Err(problem)) if problem.status().is_server_error() => {
                let mut refusals = refusals.lock().unwrap_or_else(PoisonError::into_inner);
                *refusals.entry(problem.name().to_owned()).or_default() += 1;
                None
            }
            Ok(Err(problem)) => Some(Err(anyhow!("{problem}"))),
            Ok(Ok(answer)) => Some(Ok(answer)),
            // order-service runs all the time, so it has to answer.
            Err(error) => Some(Err(error)),
        }
    };
    until("the broker to be back", ask).await?
}
