//! The broker's periodic work on its tables: removes silent clients and stale locks, saves offsets, compacts
//! journals, samples statistics.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::broker::Broker;

/// How often silent clients are removed. They expire after 120 s.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// The rates of the last ten seconds need samples at this interval.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A killed process loses at most this time of committed offsets, plus the time of an interrupted save of their table.
const JOURNAL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let mut scan = interval(EXPIRY_INTERVAL);
    let mut save = interval(broker.settings.config.flush_offsets_interval.max(Duration::from_millis(10)));
    save.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut journal = interval(JOURNAL_INTERVAL);
    journal.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sample = interval(SAMPLE_INTERVAL);
    sample.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = sample.tick() => broker.metrics.stats.sample(broker.clock.now()),
            _ = scan.tick() => {
                let now = broker.clock.uptime();
                broker.leader_state.queue_locks.expire(now);
                broker.peers.rate_limiters.lock().retain(|group, _| broker.metadata.groups.get(group).is_some());
                broker.peers.notify_members(&broker.metadata.groups, &broker.peers.clients.expire(now));
            }
            _ = journal.tick() => {
                if broker.metadata.offsets.has_changes() {
                    write_journal(&broker).await;
                }
            }
            _ = save.tick() => {
                save_offsets(&broker).await;
                let compacting = broker.clone();
                let _ = mq_process::spawn_blocking(move || compacting.compact_tables()).await;
            }
            () = stop.cancelled() => return,
        }
    }
}

async fn write_journal(broker: &Arc<Broker>) {
    let journalling = broker.clone();
    let too_long = mq_process::spawn_blocking(move || journalling.metadata.offsets.write_journal()).await;
    if too_long.unwrap_or(false) {
        save_offsets(broker).await;
    }
}

async fn save_offsets(broker: &Arc<Broker>) {
    let broker = broker.clone();
    if let Ok(Err(error)) = mq_process::spawn_blocking(move || broker.save_offsets()).await {
        error!(%error, "consumer offsets could not be saved and will be retried");
    }
}
