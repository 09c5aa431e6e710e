//! Runs the commands with which an operator repairs a lost disk, as `docs/operate/backups.md#after-a-loss`
//! describes them.

use std::process::Output;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde::Deserialize;
use shop_platform::events::ORDER_EVENTS;
use tokio::time::timeout;

use crate::stack::process::ProcessSpec;
use crate::stack::programs::ProcessSpecFactory;
use crate::stack::shop::TIMEOUT;

/// The exit status of `mq outbox compare` if the database and the brokers differ.
const DIFFERENT: i32 = 3;

/// A line of `mq outbox compare`.
#[derive(Deserialize)]
struct Difference {
    finding: String,
    topic: String,
    /// The shop's events have one key, which is the order's id.
    keys: String,
}

/// Returns the orders whose events `mq outbox compare` lists as lost, sorted. It also lists their timers.
pub(super) async fn list_lost_orders(programs: &ProcessSpecFactory, since: Timestamp) -> Result<Vec<String>> {
    let Output { status, stdout, stderr } = run(programs.compare_orders(since)).await?;
    let is_complete = status.success() || status.code() == Some(DIFFERENT);
    ensure!(is_complete, "mq outbox compare failed: {}", String::from_utf8_lossy(&stderr));
    let differences: Vec<Difference> = serde_json::from_slice(&stdout).context("mq outbox compare printed no list")?;
    let lost = differences.into_iter().filter(|line| line.finding == "lost" && line.topic == ORDER_EVENTS);
    let mut orders: Vec<String> = lost.map(|line| line.keys).collect();
    orders.sort();
    Ok(orders)
}

/// Publishes the events of all orders that have changed at `since` or later.
pub(super) async fn republish(programs: &ProcessSpecFactory, since: Timestamp) -> Result<()> {
    let Output { status, stderr, .. } = run(programs.republish_orders(since)).await?;
    ensure!(status.success(), "order-service republish failed: {}", String::from_utf8_lossy(&stderr));
    Ok(())
}

async fn run(command: ProcessSpec) -> Result<Output> {
    let output = timeout(TIMEOUT, command.output()).await;
    output.with_context(|| format!("`{}` did not end in time", command.args.join(" ")))?
}
