//! What was observed in one run of `languages`, and the metrics that follow from it. Nothing here starts a process.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use mq_bench::statistics::{median, percentile};

use crate::txn::pacer::CommittedOrder;

pub(super) const THROUGHPUT: &str = "transactions/s that reach the consumer";
pub(super) const COMMITS: &str = "commits/s";
pub(super) const DELIVERY_P50: &str = "commit to consumer, p50 ms";
pub(super) const DELIVERY_P99: &str = "commit to consumer, p99 ms";
pub(super) const TRANSACTION_P50: &str = "transaction, p50 ms";
/// It is a part of the time from commit to consumer.
pub(super) const COMMIT_P50: &str = "COMMIT, p50 ms";
pub(super) const TOTAL_CPU: &str = "CPU of all processes per transaction, µs";
pub(super) const PROCESSES: [&str; 4] = ["service", "database", "broker", "relay"];

pub(super) fn cpu_metric(process: &str) -> String {
    format!("{process} CPU per transaction, µs")
}

pub(super) struct ObservedRun {
    /// The measured time, in Unix microseconds.
    pub(super) window: Range<u64>,
    /// All orders of the run, also those outside the window.
    pub(super) orders: Vec<CommittedOrder>,
    /// The arrival of each order, in Unix microseconds.
    pub(super) arrivals: HashMap<u64, u64>,
    /// The CPU time in the window, in the order of [`PROCESSES`].
    pub(super) cpu: [Duration; 4],
}

impl ObservedRun {
    pub(super) fn metrics(&self) -> Vec<(String, f64)> {
        let seconds = (self.window.end - self.window.start) as f64 / 1e6;
        let committed: Vec<_> =
            self.orders.iter().filter(|order| self.window.contains(&order.commit_unix_micros)).collect();
        let arrived = self.orders.iter().filter(|order| self.window.contains(&self.arrivals[&order.id])).count();
        // Neither a backlog that grows nor one that drains may raise the rate.
        let completed = arrived.min(committed.len()) as f64;
        let deliveries_ms = || committed.iter().map(|order| order.delivery_ms(self.arrivals[&order.id]));
        let transactions_micros = committed.iter().filter_map(|order| order.transaction_micros);
        let commits_micros = committed.iter().filter_map(|order| order.commit_micros);
        let mut metrics = vec![
            (THROUGHPUT.to_owned(), completed / seconds),
            (COMMITS.to_owned(), committed.len() as f64 / seconds),
            (DELIVERY_P50.to_owned(), median(deliveries_ms())),
            (DELIVERY_P99.to_owned(), percentile(deliveries_ms(), 99.0)),
            (TRANSACTION_P50.to_owned(), median(transactions_micros.map(|micros| micros as f64 / 1000.0))),
            (COMMIT_P50.to_owned(), median(commits_micros.map(|micros| micros as f64 / 1000.0))),
            (TOTAL_CPU.to_owned(), self.cpu.iter().sum::<Duration>().as_secs_f64() * 1e6 / completed),
        ];
        for (process, cpu) in PROCESSES.into_iter().zip(self.cpu) {
            // Apache's producer has no relay, and a ratio to zero means nothing.
            if !cpu.is_zero() {
                metrics.push((cpu_metric(process), cpu.as_secs_f64() * 1e6 / completed));
            }
        }
        metrics
    }
}
