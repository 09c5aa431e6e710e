//! Applies the deletions of topics as their records are committed.

use std::sync::Arc;
use std::time::Duration;

use mq_process::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::broker::Broker;

/// Pause after an error, for example on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let shared = broker.clone();
        let applying = spawn_blocking(move || shared.log.deletions.apply(&shared.log.store));
        if let Ok(Err(error)) = applying.await {
            warn!(%error, "the messages of a deleted topic are not removed yet; retrying");
            stop.run_until_cancelled(sleep(RETRY_INTERVAL)).await;
        } else {
            stop.run_until_cancelled(broker.log.deletions.committed()).await;
        }
    }
}
