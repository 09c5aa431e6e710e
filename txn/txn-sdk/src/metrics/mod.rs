//! The SDK's counters, under the names that Prometheus shows. They are plain numbers, and the service chooses how to export
//! them.

#[cfg(feature = "prometheus")]
mod collector;

use std::{
    collections::HashSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use mq_client::Verdict;
use mq_protocol::ids::UnixMillis;
use parking_lot::Mutex;

use crate::clock;
use crate::id::TransactionId;
#[cfg(feature = "prometheus")]
pub(crate) use collector::register;

/// Number of transactions in doubt that are remembered until a checkback settles them here. Beyond it the gauge stands
/// still.
const MAX_IN_DOUBT: usize = 10_000;

/// Counters of one producer or consumer.
#[derive(Debug, Default)]
pub(crate) struct TxnCounters {
    pub(crate) committed: Counter,
    pub(crate) rolled_back: Counter,
    pub(crate) in_doubt: Counter,
    unsettled: Mutex<HashSet<TransactionId>>,
    pub(crate) rejected: Counter,
    pub(crate) end_lost: Counter,
    pub(crate) end_rejected: Counter,
    pub(crate) check_commit: Counter,
    pub(crate) check_rollback: Counter,
    pub(crate) check_unknown: Counter,
    pub(crate) check_other_database: Counter,
    pub(crate) outbox_relayed: Counter,
    pub(crate) consumer_handled: Counter,
    pub(crate) inbox_duplicate: Counter,
    pub(crate) inbox_key_taken: Counter,
    pub(crate) inbox_too_old: Counter,
    pub(crate) consumer_failed: Counter,
    pub(crate) consumer_postponed: Counter,
    pub(crate) consumer_stuck_keys: AtomicU64,
    /// True while the consumer is in its group, and no broker rejects its reads.
    pub(crate) is_consuming: AtomicBool,
    cleaners: Mutex<Vec<Weak<CleanupLag>>>,
}

/// Since when the oldest row that a clean-up has not yet deleted is due.
#[derive(Debug, Default)]
pub(crate) struct CleanupLag(Mutex<Option<UnixMillis>>);

impl CleanupLag {
    pub(crate) fn set(&self, due_since: Option<UnixMillis>) {
        *self.0.lock() = due_since;
    }

    /// A clean-up that fails before it finds its rows must not look up to date.
    pub(crate) fn start_if_unset(&self) {
        self.0.lock().get_or_insert_with(clock::now);
    }

    pub(crate) fn seconds(&self) -> u64 {
        self.0.lock().map_or(0, |due_since| clock::now().since(due_since).as_secs())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add_one(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl TxnCounters {
    pub(crate) fn add_cleaner(&self) -> Arc<CleanupLag> {
        let lag = Arc::default();
        let mut cleaners = self.cleaners.lock();
        cleaners.retain(|cleaner| cleaner.strong_count() > 0);
        cleaners.push(Arc::downgrade(&lag));
        lag
    }

    fn cleanup_sample(&self, name: &'static str) -> MetricSample {
        let longest = self.cleaners.lock().iter().filter_map(Weak::upgrade).map(|lag| lag.seconds()).max();
        MetricSample::new(name, "For how long the oldest expired row has been due for deletion.", longest.unwrap_or(0))
    }

    pub(crate) fn count_check(&self, verdict: Verdict) {
        match verdict {
            Verdict::Commit => &self.check_commit,
            Verdict::Rollback => &self.check_rollback,
            Verdict::Unknown => &self.check_unknown,
        }
        .add_one();
    }

    pub(crate) fn count_in_doubt(&self, id: TransactionId) {
        self.in_doubt.add_one();
        let mut unsettled = self.unsettled.lock();
        if unsettled.len() < MAX_IN_DOUBT {
            unsettled.insert(id);
        }
    }

    pub(crate) fn clear_in_doubt(&self, id: TransactionId) {
        self.unsettled.lock().remove(&id);
    }

    pub(crate) fn producer_samples(&self) -> Vec<MetricSample> {
        let outcome = |outcome, counter: &Counter| {
            MetricSample::new("txn_outcome_total", "Ends of transactions.", counter.get()).labeled("outcome", outcome)
        };
        let unsettled = self.unsettled.lock().len() as u64;
        let mut samples = vec![
            outcome("committed", &self.committed),
            outcome("rolled_back", &self.rolled_back),
            outcome("in_doubt", &self.in_doubt),
            outcome("refused", &self.rejected),
            MetricSample::new("txn_in_doubt", "Transactions in doubt that no checkback has settled here.", unsettled),
            self.end_lost_sample(),
            self.cleanup_sample("txn_oldest_due_row_seconds"),
            MetricSample::new("txn_end_refused_total", "Verdicts that a broker rejected.", self.end_rejected.get()),
        ];
        samples.extend(self.check_samples());
        samples
    }

    pub(crate) fn relay_samples(&self) -> Vec<MetricSample> {
        let other_database = self.check_other_database.get();
        let mut samples = vec![
            self.relayed_sample(),
            MetricSample::new("txn_relay_other_database_total", "Checkbacks for another database.", other_database),
            self.end_lost_sample(),
            self.cleanup_sample("txn_oldest_due_row_seconds"),
        ];
        samples.extend(self.check_samples());
        samples
    }

    fn end_lost_sample(&self) -> MetricSample {
        MetricSample::new("txn_end_lost_total", "Verdicts that no broker acknowledged.", self.end_lost.get())
    }

    fn check_samples(&self) -> [MetricSample; 3] {
        let check = |answer, counter: &Counter| {
            MetricSample::new("txn_check_total", "Checkbacks.", counter.get()).labeled("answer", answer)
        };
        [
            check("commit", &self.check_commit),
            check("rollback", &self.check_rollback),
            check("unknown", &self.check_unknown),
        ]
    }

    pub(crate) fn relayed_sample(&self) -> MetricSample {
        MetricSample::new("outbox_relayed_total", "Messages published from the outbox.", self.outbox_relayed.get())
    }

    pub(crate) fn consumer_samples(&self) -> Vec<MetricSample> {
        let stuck_keys = self.consumer_stuck_keys.load(Ordering::Relaxed);
        vec![
            MetricSample::new(
                "consumer_handled_total",
                "Deliveries that had their effect.",
                self.consumer_handled.get(),
            ),
            MetricSample::new("inbox_duplicate_total", "Deliveries skipped as duplicates.", self.inbox_duplicate.get()),
            MetricSample::new("inbox_key_taken_total", "Deliveries skipped for their key.", self.inbox_key_taken.get()),
            MetricSample::new("inbox_too_old_total", "Deliveries rejected for their age.", self.inbox_too_old.get()),
            MetricSample::new("consumer_failed_total", "Deliveries that failed.", self.consumer_failed.get()),
            MetricSample::new("consumer_postponed_total", "Attempts during an outage.", self.consumer_postponed.get()),
            MetricSample::new("consumer_stuck_keys", "Order keys that wait for a failing message.", stuck_keys),
            self.cleanup_sample("inbox_oldest_due_row_seconds"),
        ]
    }
}

/// One number of a snapshot, as a metrics exporter wants it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetricSample {
    /// The metric's name. Counters end in `_total`, and the others are gauges.
    pub name: &'static str,
    /// What the metric counts.
    pub help: &'static str,
    /// The name and the value of the metric's label, if any.
    pub label: Option<(&'static str, &'static str)>,
    /// The present value.
    pub value: u64,
}

impl MetricSample {
    pub(crate) fn new(name: &'static str, help: &'static str, value: u64) -> Self {
        Self { name, help, label: None, value }
    }

    fn labeled(self, name: &'static str, value: &'static str) -> Self {
        Self { label: Some((name, value)), ..self }
    }
}
