//! Loads and saves the table of half messages.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::QueueId;
use mq_protocol::topic;
use mq_store::ReadError;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use txn_coordinator::Coordinator;

use crate::broker::Broker;
use crate::tables::offsets::OffsetTable;

/// Limits how much of the log a restart reads for its transactions.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    tokio::join!(load(&broker, &stop), save_periodically(&broker, &stop));
}

/// Reads the half messages that the last run left pending, while the broker already serves clients.
async fn load(broker: &Arc<Broker>, stop: &CancellationToken) {
    loop {
        let shared = broker.clone();
        let stopped = stop.clone();
        let read = mq_process::spawn_blocking(move || {
            while !stopped.is_cancelled() && shared.transactions.load_batch()? {
                shared.leader_state.half_message_added.notify_one();
            }
            Ok(())
        });
        match read.await {
            Ok(Ok(())) => return broker.leader_state.half_message_added.notify_one(),
            Ok(Err::<(), ReadError>(error)) => warn!(%error, "pending half messages wait to be read"),
            Err(error) => return warn!(%error, "reading the pending half messages ended early"),
        }
        if timeout(SAVE_INTERVAL, stop.cancelled()).await.is_ok() {
            return;
        }
    }
}

async fn save_periodically(broker: &Arc<Broker>, stop: &CancellationToken) {
    while timeout(SAVE_INTERVAL, stop.cancelled()).await.is_err() {
        let broker = broker.clone();
        if let Err(error) =
            mq_process::spawn_blocking(move || save(&broker.metadata.offsets, &broker.transactions)).await
        {
            warn!(%error, "saving the verdicts ended early");
        }
    }
}

/// Saves the verdicts for the next start. Also saves how far half messages and OP records are settled, for an Apache
/// broker that may open this directory next.
pub(crate) fn save(offsets: &OffsetTable, coordinator: &Coordinator) {
    if let Err(error) = coordinator.catch_up() {
        warn!(%error, "the newest verdicts of the master are not read");
    }
    mq_store::failpoint("verdicts-before-save");
    if let Err(error) = coordinator.checkpoint() {
        warn!(%error, "the verdicts are not saved; a restart reads more of the log");
    }
    let progress = coordinator.progress();
    for (topic, offset) in [(topic::HALF, progress.half), (topic::OP_HALF, progress.op)] {
        if offsets.get(topic::TRANSACTION_GROUP, topic, QueueId(0)) != Some(offset) {
            offsets.reset(topic::TRANSACTION_GROUP, topic, QueueId(0), offset);
        }
    }
    mq_store::failpoint("verdicts-saved");
}
