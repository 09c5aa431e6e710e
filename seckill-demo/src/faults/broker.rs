//! Kills the broker, or the master of its replica group, while buyers place and pay orders.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use futures_util::FutureExt;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Observation;
use super::context::FaultContext;
use super::journal::FaultNote;
use crate::stack::api_client::by_card;
use crate::stack::group::REPLICAS;
use crate::stack::shop::{ShopDriver, text, until};

const BUYERS: usize = 6;
/// Orders of each buyer, one after the other, so that the broker dies in the middle.
const ORDERS: usize = 3;

/// How often a request was rejected, by the name of the problem.
type RejectionCounts = Arc<Mutex<BTreeMap<String, u32>>>;

/// Kills every process of the first broker, so that no replica can take over.
pub(super) async fn restarted(ctx: &FaultContext) -> Result<Observation> {
    let parts: &[&'static str] = if ctx.group.is_some() { &REPLICAS } else { &["broker"] };
    let buyers = BackgroundBuyers::start(&ctx.shop).await?;
    ctx.journal.add(&buyers.first_order, FaultNote::now("The broker was killed.", "消息代理被杀掉。"));
    ctx.control.while_stopped(parts, ready(Ok(()))).await?;
    buyers.finish(ctx).await
}

/// The killed master stays down until all orders have their effects, so that only another replica can have served them.
pub(super) async fn master_killed(ctx: &FaultContext) -> Result<Observation> {
    let group = ctx.group.as_ref().context("the shop has no replica group")?;
    let buyers = BackgroundBuyers::start(&ctx.shop).await?;
    let killed = group.master().await?.name;
    ctx.journal.add(&buyers.first_order, FaultNote::now("The master was killed.", "主节点被杀掉。"));
    let failing_over = async {
        let started = Instant::now();
        let successor = group.successor_of(killed).await?.name;
        let seconds = started.elapsed().as_secs_f64();
        let bought = buyers.finish(ctx).await?;
        Ok((successor, seconds, bought))
    };
    let (successor, seconds, bought) = ctx.control.while_stopped(&[killed], failing_over).await?;
    group.all_in_sync().await?;
    let Observation { english, chinese, order_id } = bought;
    Ok(Observation {
        english: format!(
            "{successor} took over from {killed} after {seconds:.1} s; {english}; {killed} was started again and is in sync"
        ),
        chinese: format!("{successor} 在 {seconds:.1} 秒后接替了 {killed}；{chinese}；{killed} 已重启并完成同步"),
        order_id,
    })
}

/// Buyers who place and pay orders in the background.
struct BackgroundBuyers {
    tasks: JoinSet<Result<()>>,
    first_order: String,
    /// The other orders, as they are paid.
    paid: mpsc::Receiver<String>,
    rejections: RejectionCounts,
}

impl BackgroundBuyers {
    /// Returns once the first order is paid.
    async fn start(shop: &ShopDriver) -> Result<Self> {
        let rejections = RejectionCounts::default();
        let (paid_tx, mut paid) = mpsc::channel(BUYERS * ORDERS);
        let mut tasks = JoinSet::new();
        for number in 0..BUYERS {
            let (shop, rejections, paid_tx) = (shop.clone(), rejections.clone(), paid_tx.clone());
            tasks.spawn(
                async move {
                    for _ in 0..ORDERS {
                        paid_tx.send(buy(&shop, &format!("impatient-{number}"), &rejections).await?).await?;
                    }
                    anyhow::Ok(())
                }
                .boxed(),
            );
        }
        drop(paid_tx);
        let first_order = paid.recv().await.context("no order was paid")?;
        Ok(Self { tasks, first_order, paid, rejections })
    }

    /// Waits until all orders are paid, and checks that each effect happened once. Returns what the buyers saw.
    async fn finish(mut self, ctx: &FaultContext) -> Result<Observation> {
        let mut orders = vec![self.first_order.clone()];
        while let Some(order) = self.paid.recv().await {
            orders.push(order);
        }
        self.tasks.join_all().await.into_iter().collect::<Result<()>>()?;
        ctx.check_each_effect_once(&orders).await?;
        let (english, chinese) = describe(&self.rejections.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(Observation {
            english: format!("{english}; all {} orders are paid, and each has one red packet", orders.len()),
            chinese: format!("{chinese}；{} 笔订单全部支付成功，每笔恰好有一个红包", orders.len()),
            order_id: self.first_order,
        })
    }
}

/// Returns the English and the Chinese text.
fn describe(rejections: &BTreeMap<String, u32>) -> (String, String) {
    if rejections.is_empty() {
        return ("no request was rejected".to_owned(), "没有请求被拒绝".to_owned());
    }
    let english: Vec<_> = rejections.iter().map(|(name, times)| format!("{times} requests got {name}")).collect();
    let chinese: Vec<_> = rejections.iter().map(|(name, times)| format!("{times} 个请求收到 {name}")).collect();
    (english.join(", "), chinese.join("，"))
}

/// Places and pays an order. A rejected request is sent again.
async fn buy(shop: &ShopDriver, user: &str, rejections: &RejectionCounts) -> Result<String> {
    let placed = post_with_retry(shop, user, "/orders", &json!({"items": [{"product": "tea"}]}), rejections).await?;
    let order = text(&placed, "id")?;
    post_with_retry(shop, user, &format!("/orders/{order}/pay"), &by_card(), rejections).await?;
    shop.reaches(&shop.user(user), &order, "paid").await?;
    Ok(order)
}

async fn post_with_retry(
    shop: &ShopDriver,
    user: &str,
    path: &str,
    body: &Value,
    rejections: &RejectionCounts,
) -> Result<Value> {
    let attempt = || async {
        match shop.user(user).request(Method::POST, shop.at.orders, path, body).await {
            Ok(Err(problem)) if problem.status().is_server_error() => {
                let mut rejections = rejections.lock().unwrap_or_else(PoisonError::into_inner);
                *rejections.entry(problem.name().to_owned()).or_default() += 1;
                None
            }
            Ok(Err(problem)) => Some(Err(anyhow!("{problem}"))),
            Ok(Ok(response)) => Some(Ok(response)),
            // order-service runs all the time, so it has to respond.
            Err(error) => Some(Err(error)),
        }
    };
    until("the broker to be back", attempt).await?
}
