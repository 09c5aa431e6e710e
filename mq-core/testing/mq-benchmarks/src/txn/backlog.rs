//! Writes a backlog, and measures how fast a consumer of the SDK drains it.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use mq_admin::{Admin, TopicSettings};
use mq_client::{ClientOptions, Producer, property};
use tokio::time::{Instant, sleep};
use txn_sdk::{ConsumerCounters, Message};

use super::deployment::{POLL_INTERVAL, TIMEOUT};

pub(crate) const QUEUES: usize = 4;
/// Concurrent sends share a sync, so the backlog is written quickly.
const CONCURRENT_SENDS: usize = 256;

/// Sends the numbers below `count`, spread over the order keys if there are any.
///
/// Plain sends are faster than transactions. They have the key where the broker puts it when it publishes in commit order.
pub(crate) async fn fill_topic(
    name_servers: &str,
    topic: &'static str,
    count: usize,
    keys: Option<Range<usize>>,
) -> Result<()> {
    let admin = Admin::new(ClientOptions::new(name_servers))?;
    admin.create_topic(topic, TopicSettings::with_queues(QUEUES as u32)).await?;
    let producer = Producer::builder(name_servers).group("bench-backlog").build().await?;
    let queues = producer.queues(topic).await?;
    ensure!(queues.len() == QUEUES, "{topic} has {} queues instead of {QUEUES}", queues.len());
    let sends = (0..count).map(|number| {
        let key = keys.as_ref().map(|keys| keys.start + number % keys.len());
        let mut message = Message::json(topic, &number);
        if let Some(key) = key {
            message = message.property(property::SHARDING_KEY, key.to_string());
        }
        producer.send_to_queue(message, &queues[key.unwrap_or(number) % QUEUES])
    });
    let mut receipts = stream::iter(sends).buffer_unordered(CONCURRENT_SENDS);
    while receipts.try_next().await?.is_some() {}
    Ok(())
}

/// Returns the committed deliveries a second. The warm-up begins with the first one.
pub(crate) async fn measure_rate(counters: &ConsumerCounters, warmup_seconds: f64, seconds: f64) -> Result<f64> {
    wait_until_handled(counters, 1).await?;
    sleep(Duration::from_secs_f64(warmup_seconds)).await;
    let began = Instant::now();
    let before = handled(counters);
    sleep(Duration::from_secs_f64(seconds)).await;
    // On a busy machine, one commit can take longer than a short run.
    wait_until_handled(counters, before + 1).await?;
    let count = handled(counters) - before;
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

pub(crate) async fn wait_until_handled(counters: &ConsumerCounters, count: u64) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while handled(counters) < count {
        ensure!(Instant::now() < deadline, "{} of {count} messages were handled in {TIMEOUT:?}", handled(counters));
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the number of messages whose effect is committed.
pub(crate) fn handled(counters: &ConsumerCounters) -> u64 {
    let sample = counters.samples().into_iter().find(|sample| sample.name == "consumer_handled_total");
    sample.expect("every consumer has this counter").value
}
