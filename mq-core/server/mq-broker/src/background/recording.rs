//! Appends what has changed in a leading master's memory to the log, as control records.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::broker::Broker;

/// A change of master, and a restore, repeat what consumers have committed within this time.
const INTERVAL: Duration = Duration::from_millis(100);
/// The progress of delay levels, timers and pops is recorded in one of so many rounds.
const PROGRESS_INTERVAL_ROUNDS: u32 = 10;

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let mut rounds = 0u32;
    while timeout(INTERVAL, stop.cancelled()).await.is_err() {
        rounds = rounds.wrapping_add(1);
        record(&broker, rounds.is_multiple_of(PROGRESS_INTERVAL_ROUNDS)).await;
    }
}

/// Records the last changes of a master whose requests and tasks have ended.
pub(crate) async fn finish(broker: &Arc<Broker>) {
    record(broker, true).await;
}

async fn record(broker: &Arc<Broker>, with_progress: bool) {
    let recording = broker.run_blocking(move |broker| {
        if with_progress {
            broker.record_progress();
        }
        broker.adopt_retention_of_slaves();
        broker.record_changes()
    });
    if let Err(error) = recording.await {
        debug!(%error, "the master's changes are not recorded yet");
    }
}
