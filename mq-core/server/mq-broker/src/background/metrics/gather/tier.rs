//! Metrics of the archive. All of them are 0 while the tier is off.

use mq_store::Clock;
use mq_tier::{Archive, TierError};

use super::{counter, gauge};
use crate::background::metrics::MetricFamily;
use crate::broker::Log;

pub(super) fn tier(log: &Log, clock: &dyn Clock) -> Vec<MetricFamily> {
    let archive = log.archive.as_ref();
    let status = archive.map(Archive::status).unwrap_or_default();
    let requests = archive.map(|archive| archive.bucket().stats()).unwrap_or_default();
    let pending_seconds = status.pending_since.map_or(0, |since| clock.now().since(since).as_secs());
    let pending_from = status.uploaded_end.max(log.store.min_local());
    let pending_bytes = archive.map_or(0, |_| log.store.high_watermark().0.saturating_sub(pending_from.0));
    let is_conflict = status.error.as_ref().is_some_and(TierError::is_conflict);
    vec![
        gauge("rocketmq_tiered_store_read_ahead_cache_bytes", "Bytes of the archive in memory", status.cache_bytes),
        counter(
            "rocketmq_tiered_store_read_ahead_cache_access",
            "Lookups in the cache of the archive",
            status.cache_hits + status.cache_misses,
        ),
        counter("rocketmq_tiered_store_read_ahead_cache_hit", "Lookups that the cache has served", status.cache_hits),
        gauge("checkback_tier_enabled", "1 if the broker has an archive", archive.is_some().into()),
        gauge(
            "checkback_tier_pending_seconds",
            "Age of the oldest committed byte that is not uploaded",
            pending_seconds,
        ),
        gauge("checkback_tier_pending_bytes", "Committed bytes that are not uploaded", pending_bytes),
        gauge(
            "checkback_tier_archived_bytes",
            "Bytes of the log from the start of the archive to its end",
            status.uploaded_end.0.saturating_sub(status.start.0),
        ),
        gauge("checkback_tier_conflict", "1 while the bucket contradicts this broker's log", is_conflict.into()),
        gauge("checkback_tier_gaps", "Ranges of the log that were removed before they were archived", status.gaps),
        counter("checkback_tier_damaged_reads", "Reads that met a missing or altered object", status.damaged_reads),
        counter(
            "checkback_tier_requests",
            "Requests to the bucket",
            requests.puts + requests.gets + requests.lists + requests.deletes,
        ),
        counter("checkback_tier_request_failures", "Requests to the bucket that failed", requests.failures),
        counter("checkback_tier_uploaded_bytes", "Bytes written to the bucket", requests.uploaded_bytes),
        counter("checkback_tier_downloaded_bytes", "Bytes read from the bucket", requests.downloaded_bytes),
    ]
}
