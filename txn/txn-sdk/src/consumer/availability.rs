//! Decides from the database's health checks whether a consumer is ready, and whether it keeps its queues.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::database::HealthCheck;
use crate::metrics::TxnCounters;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A consumer is not ready once its checks have failed or hung for this long.
pub(super) const NOT_READY_AFTER: Duration = Duration::from_secs(3);
/// It then leaves its group. A restart of the database is usually over before.
pub(super) const LEAVE_AFTER: Duration = Duration::from_secs(10);

/// Repeats the check, and keeps [`TxnCounters::database_unconfirmed_since`] up to date.
pub(super) async fn monitor(mut check: HealthCheck, counters: Arc<TxnCounters>) {
    let mut postponed_before = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let was_healthy = counters.database_unconfirmed_since.lock().is_none();
        counters.database_unconfirmed_since.lock().get_or_insert_with(Instant::now);
        // Deliveries also fail if only new connections do, for example after a change of the password.
        let postponed = counters.consumer_postponed.get();
        let all_fail = postponed > postponed_before && counters.is_outage_logged.load(Ordering::Relaxed);
        match check.run(all_fail).await {
            Ok(()) => {
                postponed_before = postponed;
                *counters.database_unconfirmed_since.lock() = None;
            }
            Err(error) if was_healthy => tracing::warn!(%error, "the database has failed the consumer's health check"),
            Err(_) => {}
        }
    }
}
