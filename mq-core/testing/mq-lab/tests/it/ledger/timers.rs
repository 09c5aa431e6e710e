//! Far-off timers, which a drain has to move. The ledger has no others, so their count shows a loss or a copy.

use std::time::Duration;

use anyhow::{Result, ensure};
use mq_client::{Message, Producer};
use mq_protocol::drain::RemainderKind;
use mq_test_support::{TIMEOUT, try_eventually_blocking};
use mq_testkit::multi_broker::MultiBrokerCluster;
use mq_testkit::scaling::drain_report;

use super::TOPIC;

const TIMERS: u64 = 200;
/// The delay is longer than any test, so the timers never fire.
const DELAY: Duration = Duration::from_secs(2 * 3_600);

pub(super) fn send(cluster: &MultiBrokerCluster) -> Result<()> {
    let builder = Producer::builder(cluster.name_servers()).group("timers").security(cluster.user()?);
    mq_bench::block_on(async {
        // A send that is retried after a timeout might store its timer twice.
        let producer = Box::pin(builder.send_timeout(TIMEOUT).build()).await?;
        for _ in 0..TIMERS {
            Box::pin(producer.send(Message::new(TOPIC, "timer").delay(DELAY))).await?;
        }
        Ok(())
    })
}

/// Waits until each of these brokers has timers, and together they have as many as [`send`] has sent.
pub(super) fn wait_for_all(cluster: &MultiBrokerCluster, brokers: &[&str]) -> Result<()> {
    let count = |name: &&str| anyhow::Ok(drain_report(cluster, name)?.count(RemainderKind::Timers));
    Ok(try_eventually_blocking(format!("{brokers:?} share {TIMERS} timers"), || -> Result<()> {
        let counts = brokers.iter().map(count).collect::<Result<Vec<_>>>()?;
        ensure!(!counts.contains(&0) && counts.iter().sum::<u64>() == TIMERS, "they have {counts:?}");
        Ok(())
    })?)
}
