//! Counters that only metrics need, updated where things happen. All other metrics are read from the tables on
//! request.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::histogram::{BucketBounds, Histogram};
use super::rpc::RpcLatencyHistograms;

/// Apache's buckets for the creation of a topic or group, in microseconds.
static CREATE_MILLIS: BucketBounds<5> =
    BucketBounds { bounds: [10_000, 100_000, 1_000_000, 3_000_000, 5_000_000], per_unit: 1000 };
/// Buckets for syncs of the log, from good to bad disks, in microseconds.
static SYNC_MILLIS: BucketBounds<9> =
    BucketBounds { bounds: [100, 250, 500, 1000, 2500, 5000, 10_000, 100_000, 1_000_000], per_unit: 1000 };

pub(crate) struct BrokerMetricInstruments {
    pub(crate) rpc: RpcLatencyHistograms,
    pub(crate) topics_created: LatencyByOutcome,
    pub(crate) groups_created: LatencyByOutcome,
    pub(crate) log_syncs: Histogram<9>,
    /// The number of requests whose responses wait for the disk.
    pub(crate) waiting_for_disk: AtomicUsize,
    /// The number of requests on the blocking pool.
    pub(crate) blocking_requests: AtomicUsize,
    /// The number of messages that were deleted before a group had consumed them, once for each such group.
    pub(crate) expired_unread: AtomicU64,
}

/// Durations of an operation that may fail, by its outcome.
pub(crate) struct LatencyByOutcome {
    pub(crate) done: Histogram<5>,
    pub(crate) failed: Histogram<5>,
}

impl BrokerMetricInstruments {
    pub(crate) fn new() -> Self {
        let created =
            || LatencyByOutcome { done: Histogram::new(&CREATE_MILLIS), failed: Histogram::new(&CREATE_MILLIS) };
        Self {
            rpc: RpcLatencyHistograms::new(),
            topics_created: created(),
            groups_created: created(),
            log_syncs: Histogram::new(&SYNC_MILLIS),
            waiting_for_disk: AtomicUsize::new(0),
            blocking_requests: AtomicUsize::new(0),
            expired_unread: AtomicU64::new(0),
        }
    }

    pub(crate) fn log_synced(&self, took: Duration) {
        self.log_syncs.add(micros(took), 1);
    }

    /// Updates the total when one session's number of waiting requests changes.
    pub(crate) fn waiting_changed(&self, before: usize, now: usize) {
        if now > before {
            self.waiting_for_disk.fetch_add(now - before, Relaxed);
        } else {
            self.waiting_for_disk.fetch_sub(before - now, Relaxed);
        }
    }
}

impl LatencyByOutcome {
    pub(crate) fn timed<T, E>(&self, work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let start = std::time::Instant::now();
        let outcome = work();
        let histogram = if outcome.is_ok() { &self.done } else { &self.failed };
        histogram.add(micros(start.elapsed()), 1);
        outcome
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
