//! Drains this broker: it moves the keys, and then the timers, to the successor. Every step starts from the cluster
//! table, so a new master continues it. `docs/internals/drain.md` has the rules.

mod decision;
mod driver;
pub(crate) mod orders;
pub(crate) mod report;
pub(crate) mod successor;
pub(crate) mod timers;

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::cluster::{BrokerRecord, BrokerState};
use mq_protocol::ids::LogOffset;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::driver::DrainDriver;
use crate::background::expansion::copy_missing_readers;
use crate::broker::Broker;
use crate::error::{BrokerError, ErrorKind};

/// Pause after a failed step, and between searches for new timers.
const STEP_INTERVAL: Duration = Duration::from_millis(500);
/// How often a drain asks which groups read its topics. Each round reads the offsets of all other brokers.
const READERS_INTERVAL: Duration = Duration::from_secs(2);
/// A stopping master waits for a running commit, so this is short.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Applies the saved state at once, before the master serves clients or delivers timers.
pub(crate) fn run(broker: Arc<Broker>, stop: CancellationToken) -> impl Future<Output = ()> {
    broker.apply_drain_state();
    async move {
        let driver = DrainDriver::new(broker.clone(), BrokerRecord::active(&broker.settings.config.broker_name));
        // The tasks run concurrently, so that an unresponsive broker cannot keep the fence closed.
        let tasks = async {
            tokio::join!(
                Box::pin(driver.run()),
                Box::pin(watch_readers(&broker)),
                Box::pin(successor::report_progress(&broker))
            )
        };
        stop.run_until_cancelled(tasks).await;
    }
}

/// Repeats [`refresh_readers`] during a drain, because a new group may start at another broker at any time.
async fn watch_readers(broker: &Arc<Broker>) {
    loop {
        if !is_in_drain(&broker.metadata.cluster.own()) {
            broker.leader_state.drain.status.lock().knows_readers = false;
            wait_for_record(broker, is_in_drain).await;
        }
        let pause = if refresh_readers(broker).await.is_ok() { READERS_INTERVAL } else { STEP_INTERVAL };
        sleep(pause).await;
    }
}

/// Makes the groups of all other brokers count in this broker's lag.
pub(crate) async fn refresh_readers(broker: &Arc<Broker>) -> Result<(), BrokerError> {
    let name = &broker.settings.config.broker_name;
    let outcome = Box::pin(copy_missing_readers(broker))
        .await
        .map_err(|cause| rejection(format!("{name} cannot ask every master which groups read its topics: {cause}")));
    note_outcome(broker, "readers", &outcome);
    broker.leader_state.drain.status.lock().knows_readers = outcome.is_ok();
    outcome
}

fn is_in_drain(record: &BrokerRecord) -> bool {
    matches!(record.state, BrokerState::Draining | BrokerState::Moved)
}

async fn wait_for_record(broker: &Broker, condition: impl Fn(&BrokerRecord) -> bool) {
    let mut views = broker.metadata.cluster.changes();
    while !condition(&broker.metadata.cluster.own()) {
        // The broker has the sender, so the channel stays open.
        let _ = views.changed().await;
    }
}

/// Keeps a task's error for the status, and logs it once.
fn note_outcome<T>(broker: &Broker, task: &'static str, outcome: &Result<T, BrokerError>) {
    let mut status = broker.leader_state.drain.status.lock();
    let former = status.errors.remove(task);
    if let Err(error) = outcome {
        let error = error.to_string();
        if former.as_ref() != Some(&error) {
            warn!(error, "a step of the drain failed and is retried");
        }
        status.errors.insert(task, error);
    }
}

/// Blocks until the tables and the whole log are committed and visible. Returns the end of that log.
pub(crate) fn commit(broker: &Broker) -> Result<LogOffset, BrokerError> {
    let store = &broker.log.store;
    broker.record_changes()?;
    let end = store.end();
    broker.log.request_flush();
    if store.wait_for_high_watermark(end, COMMIT_TIMEOUT).is_err() || store.visible() < end {
        return Err(BrokerError::replication_timeout(COMMIT_TIMEOUT));
    }
    Ok(end)
}

pub(crate) fn rejection(message: String) -> BrokerError {
    BrokerError::new(ErrorKind::FailedPrecondition, message)
}
