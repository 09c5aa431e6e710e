//! The requests of tools and other replicas about a broker's status in its group, and about its log.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use mq_auth::AuthenticationMode;
use mq_process::spawn_blocking;
use mq_protocol::body::EpochEntryCache;
use mq_protocol::group::{LogChecksum, LogRange, QueueRange, ReplicaStatus};
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_store::{Backend, Store, intact_log_bytes};

use crate::control::TopicDeletionTracker;
use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::{Completion, Operation, PendingResult, Service};

/// A page of ranges ends with the topic that reaches this number of queues, so that it fits into a frame.
const MAX_RANGES_PER_PAGE: usize = 10_000;
/// The length of a signing key in a control record, where it is a quoted string of hexadecimal digits.
const SIGNING_KEY_DIGITS: u64 = 80;

impl Service {
    pub fn replica_status(&self, from: &Connection) -> PendingResult<'_, ReplicaStatus> {
        self.run(from, Operation::DescribeBroker, |broker| {
            ready(broker.replica_status().ok_or_else(BrokerError::not_a_replica)?)
        })
    }

    /// Returns the epochs of the log in Apache's form.
    pub fn epochs(&self, from: &Connection) -> PendingResult<'_, EpochEntryCache> {
        self.run(from, Operation::DescribeBroker, |broker| {
            let status = broker.replica_status().ok_or_else(BrokerError::not_a_replica)?;
            ready(EpochEntryCache::from_status(
                &broker.settings.config.cluster_name,
                broker.replication.broker_id(),
                &status,
            ))
        })
    }

    /// Returns the checksum of committed bytes of the log.
    pub fn log_checksum(&self, from: &Connection, range: LogRange) -> PendingResult<'_, LogChecksum> {
        self.run(from, Operation::ReadLogChecksum, |broker| {
            let range = check_range(
                range,
                broker.log.store.min_local()..broker.log.store.high_watermark(),
                LogRange::MAX_BYTES,
            )?;
            Ok(Completion::blocking(broker, move |broker| {
                let store = &broker.log.store;
                let range = outside_keys(store, range.start)?..outside_keys(store, range.end)?;
                ready(LogChecksum { crc32: store.checksum_of(range)? })
            }))
        })
    }

    /// Returns bytes of the log. It returns all durable ones, because a replica that has just started may not know yet
    /// that they are committed.
    pub fn log_bytes(&self, from: &Connection, range: LogRange) -> PendingResult<'_, Bytes> {
        self.run(from, Operation::ReadLog, |broker| {
            broker.replication.role.replica().ok_or_else(BrokerError::not_a_replica)?;
            let range = check_range(
                range,
                broker.log.store.min_local()..broker.log.store.durable(),
                LogRange::MAX_FETCHED_BYTES,
            )?;
            Ok(Completion::blocking(broker, move |broker| {
                ready(Bytes::from(intact_log_bytes(broker.log.store.files(), range)?))
            }))
        })
    }

    /// Returns a page of the ranges of those queues whose topics follow `after_topic`.
    pub fn queue_ranges(&self, from: &Connection, after_topic: Bytes) -> PendingResult<'_, Vec<QueueRange>> {
        self.run_blocking(from, Operation::DescribeBroker, move |broker| {
            ready(queue_ranges(&broker.log.store, &after_topic)?)
        })
    }
}

/// Like [`Service::log_bytes`] while the store is closed, and its bounds are unknown. Without it, damaged replicas
/// would wait for each other.
pub(crate) async fn read_closed_log(
    files: Arc<dyn Backend>,
    mode: AuthenticationMode,
    from: &Connection,
    range: LogRange,
) -> Result<Bytes, BrokerError> {
    // The users are unknown now, and none of them may read the log.
    if !Operation::ReadLog.requirement().is_open_to(mode, from.principal()) {
        return Err(BrokerError::not_a_node());
    }
    let range = check_range(range, LogOffset::ZERO..LogOffset(u64::MAX), LogRange::MAX_FETCHED_BYTES)?;
    let bytes =
        spawn_blocking(move || intact_log_bytes(&*files, range)).await.map_err(|_| BrokerError::internal())??;
    Ok(bytes.into())
}

/// Moves a bound of a checksum back until it cannot lie within a signing key. Otherwise the checksums of growing ranges
/// would reveal the key digit by digit. Equal logs move a bound equally, and adjacent ranges stay adjacent.
fn outside_keys(store: &Store, at: LogOffset) -> Result<LogOffset, BrokerError> {
    let reach = SIGNING_KEY_DIGITS.min(at.0 % store.segment_bytes());
    let before = store.log_bytes(LogOffset(at.0 - reach)..at)?;
    let digits = before.iter().rev().take_while(|byte| byte.is_ascii_hexdigit()).count();
    Ok(LogOffset(at.0 - digits as u64))
}

/// The range has to lie `within` the log, and to have at most `limit` bytes.
fn check_range(range: LogRange, within: Range<LogOffset>, limit: u64) -> Result<Range<LogOffset>, BrokerError> {
    let LogRange { from, to } = range;
    let Range { start, end } = within;
    if start <= from && from <= to && to <= end && to.0 - from.0 <= limit {
        return Ok(from..to);
    }
    Err(BrokerError::no_log_range(format_args!("{from}..{to} is not at most {limit} bytes within {start}..{end}")))
}

fn queue_ranges(store: &Store, after_topic: &[u8]) -> Result<Vec<QueueRange>, BrokerError> {
    if after_topic.is_empty() {
        // The starts of the queues follow the start of the log only with a sweep.
        store.sweep()?;
    }
    let mut topics = store.topics();
    topics.retain(|topic| topic.as_bytes()[..] > *after_topic);
    topics.sort_unstable();
    let mut ranges = Vec::new();
    for topic in topics {
        if ranges.len() >= MAX_RANGES_PER_PAGE {
            break;
        }
        ranges.extend(store.queue_ends(&topic).into_iter().map(|(topic, queue_id, end)| QueueRange {
            start: store.queue_bounds(&topic, queue_id).min,
            topic,
            queue_id,
            end,
        }));
    }
    // This is read last, because a deletion is in the log before it moves the start of a queue.
    let deleted = TopicDeletionTracker::topics(store)?;
    ranges.iter_mut().filter(|range| deleted.contains(&range.topic)).for_each(|range| range.start = QueueOffset::ZERO);
    Ok(ranges)
}
