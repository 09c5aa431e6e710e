//! Decides from the database's health checks whether a consumer is ready, and whether it keeps its queues.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::database::SdkPool;
use crate::metrics::Counter;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A consumer is not ready once its checks have failed or hung for this long.
pub(super) const NOT_READY_AFTER: Duration = Duration::from_secs(3);
/// A consumer leaves its group once its checks have failed or hung for this long. Most database restarts take less.
pub(super) const LEAVE_AFTER: Duration = Duration::from_secs(10);

/// What a consumer knows about one of its shards. A consumer without shards has one of these.
#[derive(Debug, Default)]
pub(super) struct ShardAvailability {
    pub(super) postponed: Counter,
    /// True from the warning about an outage until the next successful delivery.
    pub(super) is_outage_logged: AtomicBool,
    /// Since when health checks have been failing or waiting. A successful check or delivery resets it to `None`.
    pub(super) unconfirmed_since: Mutex<Option<Instant>>,
}

impl ShardAvailability {
    fn downtime(&self) -> Duration {
        self.unconfirmed_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) async fn wait_until_down(&self) {
        while self.downtime() < NOT_READY_AFTER {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns for how long all shards have been down. The outage of a single shard does not count: all members of the
/// group would see it and leave, and nobody would consume for the healthy shards.
pub(super) fn downtime(shards: &[ShardAvailability]) -> Duration {
    shards.iter().map(ShardAvailability::downtime).min().unwrap_or_default()
}

/// Repeats the check of one shard, and keeps its [`ShardAvailability::unconfirmed_since`] up to date.
pub(super) async fn monitor(pool: SdkPool, shards: Arc<[ShardAvailability]>, shard: usize) {
    let state = &shards[shard];
    let mut postponed_before = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let was_healthy = state.unconfirmed_since.lock().is_none();
        state.unconfirmed_since.lock().get_or_insert_with(Instant::now);
        // While deliveries fail, test a new connection too. After a password change, for example, the check's old
        // connection still works.
        let postponed = state.postponed.get();
        let all_fail = postponed > postponed_before && state.is_outage_logged.load(Ordering::Relaxed);
        match pool.check_health(all_fail).await {
            Ok(()) => {
                postponed_before = postponed;
                *state.unconfirmed_since.lock() = None;
            }
            Err(error) if was_healthy => {
                tracing::warn!(shard, %error, "the database has failed the consumer's health check")
            }
            Err(_) => {}
        }
    }
}
