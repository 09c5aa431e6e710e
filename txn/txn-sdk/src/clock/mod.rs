//! The clocks. The system's clock decides only how soon a slow transaction is fenced off and old rows are deleted. It never
//! decides whether a transaction committed.

#[cfg(feature = "simulation")]
pub(crate) mod simulated;

use std::time::{Duration, SystemTime};

use mq_protocol::ids::UnixMillis;
use tokio::time::Instant;
#[cfg(not(feature = "simulation"))]
pub(crate) use tokio::time::timeout;

#[cfg(feature = "simulation")]
pub(crate) use simulated::timeout;

pub(crate) fn now() -> UnixMillis {
    #[cfg(feature = "simulation")]
    if let Some(now) = simulated::time() {
        return now;
    }
    let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    UnixMillis(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
}

/// Reads the monotonic clock, which nobody can set.
pub(crate) fn instant() -> Instant {
    #[cfg(feature = "simulation")]
    if let Some(instant) = simulated::instant() {
        return instant;
    }
    Instant::now()
}

/// Returns a random share of `limit`, so that tasks that wait for it do not wake together.
pub(crate) fn jitter(limit: Duration) -> Duration {
    #[cfg(feature = "simulation")]
    if let Some(fraction) = simulated::fraction() {
        return limit.mul_f64(fraction);
    }
    limit.mul_f64(fastrand::f64())
}
