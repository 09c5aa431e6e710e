//! Metrics that Apache's broker does not have.

use std::sync::atomic::Ordering::Relaxed;

use tokio_util::task::TaskTracker;
use txn_coordinator::Coordinator;

use super::{counter, gauge};
use crate::background::disk_space::DiskSpace;
use crate::background::metrics::{MetricFamily, MetricKind};
use crate::broker::{AccessControl, Log};
use crate::config::BrokerConfig;
use crate::stats::BrokerMetricInstruments;

pub(super) fn transactions(coordinator: &Coordinator) -> Vec<MetricFamily> {
    let stats = coordinator.stats();
    let counts = stats.counters;
    vec![
        gauge(
            "checkback_pending_halves",
            "Half messages that wait for their verdict",
            stats.pending_half_messages as u64,
        ),
        counter("checkback_parked_messages", "Half messages that were parked", counts.parked),
        gauge(
            "checkback_parked_waiting",
            "Parked half messages that wait for an operator",
            stats.waiting_copies as u64,
        ),
        counter("checkback_checks_sent", "Checks of half messages that reached a client", counts.checks_sent),
        counter(
            "checkback_nobody_to_ask",
            "Checks of half messages that found no producer with a known checker",
            counts.no_producer,
        ),
        counter(
            "checkback_held_back_checks",
            "Checks of half messages that waited for a client with too many outstanding checks",
            counts.throttled,
        ),
        counter("checkback_contrary_verdicts", "Verdicts that contradicted the first one", counts.contrary),
        counter("checkback_repeated_verdicts", "Verdicts that repeated the first one", counts.repeated),
        counter("checkback_mismatched_verdicts", "Verdicts that matched no half message", counts.mismatched),
        counter("checkback_lost_halves", "Half messages that vanished from the disk without a verdict", counts.gone),
        counter("checkback_incomplete_commits", "Commits of transactions that lacked a message", counts.incomplete),
        counter("checkback_quarantined_halves", "Records of the half topic that can never be ended", stats.quarantined),
        gauge("checkback_unread_halves", "Pending half messages that a start has yet to read", stats.unread as u64),
    ]
}

pub(super) fn access(access: &AccessControl) -> Vec<MetricFamily> {
    let plain_connections = access.plain_connections.get().map_or(0, TaskTracker::len);
    vec![
        counter(
            "checkback_unsigned_requests",
            "Requests that permissive mode accepted without a signature",
            access.unsigned_requests.load(Relaxed),
        ),
        gauge("checkback_plain_text_connections", "Open connections without TLS", plain_connections as u64),
        counter(
            "checkback_authentication_failures",
            "Requests with missing or invalid credentials",
            access.authentication_failures.total(),
        ),
        counter("checkback_denied_requests", "Requests that their caller may not make", access.denials.total()),
        counter("checkback_quota_rejections", "Requests beyond a user's quota", access.quota_rejections.total()),
    ]
}

pub(super) fn storage(
    config: &BrokerConfig,
    log: &Log,
    popped: u64,
    instruments: &BrokerMetricInstruments,
) -> Vec<MetricFamily> {
    let store = &log.store;
    let is_full = !store.has_room() || log.holders.load().shortage.is_some();
    let end = store.end();
    let durable = store.durable();
    let waiting = instruments.waiting_for_disk.load(Relaxed);
    let blocking_requests = instruments.blocking_requests.load(Relaxed);
    let syncs =
        MetricFamily::new(MetricKind::Histogram, "checkback_log_sync_latency_milliseconds", "Syncs of the commit log");
    let mut families = vec![
        gauge("checkback_durable_lag_bytes", "Bytes of the log that are not on disk yet", end.0 - durable.0.min(end.0)),
        gauge(
            "checkback_damaged_log_ranges",
            "Ranges of the log in which reads have found damage since the store was opened",
            store.damaged_ranges(),
        ),
        gauge("checkback_disk_full", "1 while the store has no room for more messages", is_full.into()),
        syncs.with(Vec::new(), instruments.log_syncs.distribution()),
        gauge("checkback_requests_waiting_for_disk", "Requests whose responses wait for the disk", waiting as u64),
        gauge("checkback_blocking_requests", "Requests on the blocking pool", blocking_requests as u64),
        gauge("checkback_popped_messages", "Popped messages that are not acknowledged", popped),
    ];
    if let Ok(space) = DiskSpace::read(&config.store_root) {
        families.push(gauge("checkback_disk_free_bytes", "Free bytes of the store's file system", space.free_bytes));
        families.push(gauge("checkback_disk_size_bytes", "Bytes of the store's file system", space.total_bytes));
    }
    families
}
