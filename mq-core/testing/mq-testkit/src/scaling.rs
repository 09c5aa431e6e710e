//! The steps with which tests and benchmarks grow and shrink a cluster of replica groups. The caller provides the load.

use std::time::Duration;

use anyhow::{Result, ensure};
use mq_admin::TopicSettings;
use mq_protocol::drain::DrainReport;
use mq_test_support::try_eventually_blocking;

use crate::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};

pub const BROKER_A: &str = "broker-a";
pub const BROKER_B: &str = "broker-b";
pub const BROKER_C: &str = "broker-c";
pub const REPLICAS: usize = 3;
/// Each poll opens new connections, whose handshakes take CPU from the load.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// With these settings, a short test archives parts, deletes local segments and moves timers.
const SHORT_TIMES: [&str; 4] = [
    "tieredStoreGroupCommitTimeout=1000",
    "tieredStorePartBytes=262144",
    "tieredStoreLocalReservedTime=10",
    "drainTimerHorizonMs=10000",
];

/// Returns the options for replica groups with users, TLS and the tier.
#[must_use]
pub fn production_options(brokers: usize) -> MultiBrokerOptions {
    MultiBrokerOptions {
        brokers,
        replicas: REPLICAS,
        secure: true,
        tier: true,
        settings: SHORT_TIMES.map(String::from).into(),
    }
}

/// Creates a topic on all brokers, or gives it more queues.
pub fn put_topic(cluster: &MultiBrokerCluster, topic: &str, queues: u32) -> Result<()> {
    cluster.with_admin(async |admin| Box::pin(admin.create_topic(topic, TopicSettings::with_queues(queues))).await)
}

/// Starts a new replica group, and adds it to the cluster.
pub fn add(cluster: &mut MultiBrokerCluster, name: &str) -> Result<()> {
    cluster.start_broker(name)?;
    cluster.mq(&["admin", "broker", "add", name, "--replicas", &REPLICAS.to_string()]).map(drop)
}

/// Kills a master, and restarts it once another replica has taken over.
pub fn fail_over(cluster: &mut MultiBrokerCluster, name: &str) -> Result<()> {
    cluster.kill_master(name)?;
    cluster.master(name)?;
    cluster.start_broker(name)
}

/// Drains a broker or continues its drain, removes it, and kills its processes.
pub fn remove(cluster: &mut MultiBrokerCluster, name: &str, successor: &str) -> Result<()> {
    start_drain(cluster, name, successor)?;
    wait_for_report(cluster, name, "is drained", DrainReport::is_drained)?;
    poll("the broker is removed", || cluster.mq(&["admin", "broker", "remove", name]))?;
    cluster.kill_broker(name)
}

/// Like [`remove`], but kills the masters of both brokers after the start of the drain, and again after the keys have
/// moved.
pub fn remove_under_kills(cluster: &mut MultiBrokerCluster, name: &str, successor: &str) -> Result<()> {
    start_drain(cluster, name, successor)?;
    fail_over(cluster, name)?;
    fail_over(cluster, successor)?;
    wait_for_report(cluster, name, "has moved its keys", |report| report.record.state.has_moved())?;
    fail_over(cluster, successor)?;
    fail_over(cluster, name)?;
    remove(cluster, name, successor)
}

/// Waits until a broker has archived all that it has committed by now. Fails if its archive has a gap.
pub fn wait_for_archive(cluster: &MultiBrokerCluster, name: &str) -> Result<()> {
    let address = cluster.master(name)?.to_string();
    let status = || cluster.with_admin(async |admin| admin.tier_status_at(&address).await);
    let end = status()?.committed_end;
    poll(&format!("{name} has archived its log"), || {
        let status = status()?;
        ensure!(status.enabled && status.uploaded_end >= end && status.gaps == 0, "{status:?}");
        Ok(())
    })
}

/// Waits until a broker has stored this many further messages of a topic.
pub fn wait_for_messages(cluster: &MultiBrokerCluster, name: &str, topic: &str, messages: u64) -> Result<()> {
    let mut first = None;
    poll(&format!("{name} stores messages of {topic}"), || {
        let mut queues = cluster.with_admin(async |admin| admin.topic_stats(topic).await)?.offset_table;
        queues.retain(|queue, _| queue.0.broker_name == name);
        ensure!(!queues.is_empty(), "it has no queue");
        let total: u64 = queues.values().map(|offsets| offsets.max_offset).sum();
        let stored = total.saturating_sub(*first.get_or_insert(total));
        ensure!(stored >= messages, "it has stored {stored} of {messages}");
        Ok(())
    })
}

/// Starts a drain without waiting for its end. It retries, because the other brokers may not know a new master yet.
pub fn start_drain(cluster: &MultiBrokerCluster, name: &str, successor: &str) -> Result<()> {
    let arguments = ["admin", "broker", "drain", name, "--to", successor, "--no-wait"];
    poll("the drain starts", || cluster.mq(&arguments).map(drop))
}

pub fn drain_report(cluster: &MultiBrokerCluster, name: &str) -> Result<DrainReport> {
    cluster.with_admin(async |admin| Box::pin(admin.drain_report(name)).await)
}

fn wait_for_report(
    cluster: &MultiBrokerCluster,
    name: &str,
    what: &str,
    holds: fn(&DrainReport) -> bool,
) -> Result<()> {
    poll(&format!("{name} {what}"), || {
        let report = drain_report(cluster, name)?;
        ensure!(holds(&report), "{report:?}");
        Ok(())
    })
}

fn poll<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    Ok(try_eventually_blocking(what, || attempt().inspect_err(|_| std::thread::sleep(POLL_INTERVAL)))?)
}
