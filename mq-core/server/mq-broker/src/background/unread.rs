//! Finds unread messages and open dead letters that expire, so that operators are warned before and after that. They do
//! if their topic has its own retention, if their group keeps nothing, or if a full disk deletes by force.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mq_protocol::ids::LogOffset;
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::topic;
use mq_store::DiskError;
use tracing::{error, warn};

use crate::broker::needed::UnfinishedRange;
use crate::broker::retention_state::{LastUnreadScan, warning_period};
use crate::broker::topic_expiry::TopicExpiry;
use crate::broker::{Broker, Log};
use crate::offset_range::{self, ALL_OFFSETS};

const WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// Limit of the log lines in one round. The metrics include all groups.
const MAX_LOGGED: usize = 100;

/// The messages of a topic that a group has not consumed, or its dead letters that no operator has closed.
pub(crate) struct UnreadMessageCount {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) count: u64,
}

/// Returns the end of the files that have expired or will do so within the [`warning_period`]. With a tier, no message
/// expires with its file.
pub(crate) fn expiring_until(broker: &Broker) -> Result<LogOffset, DiskError> {
    if broker.log.archive.is_some() {
        return Ok(LogOffset::ZERO);
    }
    let retention = broker.settings.live().file_reserved_time;
    let age = retention - warning_period(retention);
    broker.log.store.closed_until(broker.clock.now().minus(age))
}

/// Counts some of the messages in a range.
type CountIn<'c> = &'c dyn Fn(&UnfinishedRange) -> Result<u64, DiskError>;

/// Returns a group's unread messages that expire soon, by topic. `end` is [`expiring_until`].
pub(crate) fn expiring_in_group(
    broker: &Broker,
    group: &str,
    end: LogOffset,
) -> Result<Vec<UnreadMessageCount>, DiskError> {
    let log = &broker.log;
    let keeps = broker.keeps_unfinished(group);
    let mut unread = for_group(broker, group, &|range| {
        if keeps && broker.is_kept_topic(&range.topic) { Ok(0) } else { count_expiring(log, range, end) }
    })?;
    if let Some(settings) = broker.metadata.lite_group(group) {
        let end = log.topic_expiry.load().get(&settings.parent).map_or(end, |expiry| expiry.lite_expiring.max(end));
        unread.extend(lite_in_group(broker, group, end));
    }
    Ok(unread)
}

fn count_expiring(log: &Log, range: &UnfinishedRange, end: LogOffset) -> Result<u64, DiskError> {
    let UnfinishedRange { topic, queue, offsets } = range;
    let from = offsets.start.max(log.known_bounds(topic, *queue).min);
    let by_file = from.plus(log.store.count_below(topic, *queue, from, end)?);
    let by_topic = log.topic_expiry.load().get(&**topic).map_or(from, |expiry| expiry.expiring(*queue));
    Ok(by_file.max(by_topic).min(offsets.end).0.saturating_sub(from.0))
}

/// Returns a lite group's unread messages below `end`.
fn lite_in_group(broker: &Broker, group: &str, end: LogOffset) -> Option<UnreadMessageCount> {
    if broker.replication.is_slave() {
        return None;
    }
    let (topic, count) = broker.lite_unread_below(group, end)?;
    (count > 0).then(|| UnreadMessageCount { group: group.to_owned(), topic, count })
}

/// Returns the unread lite messages that are lost with the files below `end`. Call it before the files are removed,
/// because the index then forgets them.
pub(super) fn lite_below(broker: &Broker, end: LogOffset) -> Vec<UnreadMessageCount> {
    if broker.log.archive.is_some() {
        return Vec::new();
    }
    broker.metadata.groups.names().iter().filter_map(|group| lite_in_group(broker, group, end)).collect()
}

/// A slave reports no unread messages, because its master does.
fn for_group(broker: &Broker, group: &str, count_in: CountIn<'_>) -> Result<Vec<UnreadMessageCount>, DiskError> {
    if broker.replication.is_slave() || topic::is_system_group(group) {
        return Ok(Vec::new());
    }
    let mut counts: BTreeMap<_, u64> = BTreeMap::new();
    for range in broker.unfinished(group) {
        *counts.entry(range.topic.clone()).or_default() += count_in(&range)?;
    }
    let unread = counts.into_iter().filter(|(_, count)| *count > 0);
    Ok(unread
        .map(|(topic, count)| UnreadMessageCount { group: group.to_owned(), topic: topic.to_string(), count })
        .collect())
}

fn for_all_groups(
    broker: &Broker,
    in_group: impl Fn(&str) -> Result<Vec<UnreadMessageCount>, DiskError>,
) -> Result<Vec<UnreadMessageCount>, DiskError> {
    let mut unread = Vec::new();
    for group in &broker.metadata.groups.names() {
        unread.extend(in_group(group)?);
    }
    Ok(unread)
}

/// Returns the unread messages that expire soon.
pub(crate) fn expiring(broker: &Broker) -> Result<Vec<UnreadMessageCount>, DiskError> {
    let end = expiring_until(broker)?;
    if may_expire(&broker.log, end) {
        for_all_groups(broker, |group| expiring_in_group(broker, group, end))
    } else {
        Ok(Vec::new())
    }
}

fn may_expire(log: &Log, end: LogOffset) -> bool {
    end > log.store.min_local() || !log.topic_expiry.load().is_empty()
}

/// Logs the unread messages that expire soon, at most once in a [`WARNING_INTERVAL`].
pub(super) fn warn_of_expiring(broker: &Broker, last: &mut Option<LastUnreadScan>) {
    if let Err(error) = scan_if_due(broker, last) {
        warn!(%error, "unread messages could not be counted");
    }
}

fn scan_if_due(broker: &Broker, last: &mut Option<LastUnreadScan>) -> Result<(), DiskError> {
    let uptime = broker.clock.uptime();
    let end = expiring_until(broker)?;
    if !may_expire(&broker.log, end) || !is_scan_due(*last, uptime, end) {
        return Ok(());
    }
    let found = for_all_groups(broker, |group| expiring_in_group(broker, group, end))?;
    let without_group = expiring_without_group(broker, end)?;
    *last = Some(LastUnreadScan { uptime, end, has_warned: !found.is_empty() || !without_group.is_empty() });
    for UnreadMessageCount { group, topic, count } in found.into_iter().take(MAX_LOGGED) {
        let setting = match &broker.log.archive {
            _ if broker.metadata.topics.reserve_time(&topic).is_some() => "the topic's reserve.time",
            Some(_) => "tieredStoreFileReservedTime",
            None => "fileReservedTime",
        };
        let config = broker.metadata.groups.get(&group);
        let is_throttled =
            config.is_some_and(|config| GroupThrottle::from_group(&config, broker.clock.now()).is_active());
        let remedy = if is_throttled && !topic::is_dead_letter(&topic) {
            "lift the group's pause or rate"
        } else {
            "consume them"
        };
        warn!(group, topic, count, "unread messages will be deleted soon: {remedy}, or raise {setting}");
    }
    for (topic, count) in without_group.into_iter().take(MAX_LOGGED) {
        warn!(
            topic,
            count,
            "no consumer group reads a topic whose messages will be deleted soon: start its consumers, or confirm the \
             loss with `mq admin topic update {topic} --retention`"
        );
    }
    Ok(())
}

/// Counts the messages that expire soon in the topics that no group reads, unless a topic has its own retention.
fn expiring_without_group(broker: &Broker, end: LogOffset) -> Result<Vec<(String, u64)>, DiskError> {
    let Broker { log, metadata, settings, .. } = broker;
    let mut found = Vec::new();
    if broker.replication.is_slave() {
        return Ok(found);
    }
    let groups = metadata.groups.names().into_iter().filter(|group| !topic::is_system_group(group));
    let read: HashSet<String> = groups.flat_map(|group| metadata.offsets.topics_of(&group)).collect();
    for topic in log.store.topics() {
        let is_internal = topic::is_internal(&topic, &settings.config.cluster_name, &settings.config.broker_name);
        if is_internal
            || read.contains(&*topic)
            || !broker.is_kept_topic(&topic)
            || broker.delivery.lite.get(&topic).is_some()
        {
            continue;
        }
        let mut count = 0;
        for queue in broker.read_queues(&topic) {
            count += count_expiring(log, &UnfinishedRange { topic: topic.clone(), queue, offsets: ALL_OFFSETS }, end)?;
        }
        if count > 0 {
            found.push((topic.to_string(), count));
        }
    }
    Ok(found)
}

/// A scan that found nothing is repeated as soon as another file is about to expire, because the [`warning_period`] may
/// be shorter than the interval.
fn is_scan_due(last: Option<LastUnreadScan>, uptime: Duration, end: LogOffset) -> bool {
    last.is_none_or(|last| uptime >= last.uptime + WARNING_INTERVAL || (!last.has_warned && end > last.end))
}

/// Counts and logs the unread messages of the files that were just removed, unless they are archived or carried. Call it
/// before [`mq_store::Store::sweep`].
pub(super) fn record_expired(broker: &Broker) {
    let log = &broker.log;
    record(broker, &|UnfinishedRange { topic, queue, offsets }| {
        let archived = log.archive.as_ref().and_then(|archive| archive.queue_bounds(topic, *queue).ok()?);
        let from = offsets.start.max(log.first_local_offset(topic, *queue));
        let from = archived.map_or(from, |archived| archived.max.max(from));
        let end = offsets.end.min(from.plus(log.store.count_below(topic, *queue, from, log.store.min_local())?));
        let carried = log.carried.ranges(topic, *queue, from..end).into_iter();
        Ok(offset_range::length(&(from..end)) - carried.map(|(offsets, _)| offset_range::length(&offsets)).sum::<u64>())
    });
}

/// Counts and logs the unread messages whose newest pack lies below `end`. Call it before that file is removed.
pub(super) fn record_packed_below(broker: &Broker, end: LogOffset) {
    let carried = &broker.log.carried;
    if !carried.is_empty() {
        record(broker, &|UnfinishedRange { topic, queue, offsets }| {
            let lost = carried.ranges(topic, *queue, offsets.clone()).into_iter().filter(|(_, pack)| pack.at < end);
            Ok(lost.map(|(offsets, _)| offset_range::length(&offsets)).sum())
        });
    }
}

/// Counts and logs the unread messages that `next` hides. Call it before `next` replaces the log's table.
pub(super) fn record_expired_by_topic(broker: &Broker, next: &HashMap<String, TopicExpiry>) {
    let log = &broker.log;
    let former = log.topic_expiry.load_full();
    record(broker, &|range| {
        let (topic, queue, offsets) = (&*range.topic, range.queue, &range.offsets);
        let Some(expiry) = next.get(topic) else { return Ok(0) };
        // The archive may have deleted messages since the last round, and nobody has counted them.
        let counted = match former.get(topic) {
            Some(former) if log.archive.is_some() => {
                former.expired(queue).max(log.deletions.deleted_below(topic, queue))
            }
            _ => log.known_bounds(topic, queue).min,
        };
        Ok(expiry.expired(queue).min(offsets.end).0.saturating_sub(counted.max(offsets.start).0))
    });
}

fn record(broker: &Broker, count_in: CountIn<'_>) {
    let found = for_all_groups(broker, |group| for_group(broker, group, count_in));
    let unread = found.inspect_err(|error| warn!(%error, "unread messages could not be counted")).unwrap_or_default();
    record_deleted(broker, unread);
}

pub(super) fn record_deleted(broker: &Broker, unread: Vec<UnreadMessageCount>) {
    broker.metrics.instruments.expired_unread.fetch_add(unread.iter().map(|unread| unread.count).sum(), Relaxed);
    for UnreadMessageCount { group, topic, count } in unread.into_iter().take(MAX_LOGGED) {
        error!(group, topic, count, "unread messages were deleted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_scanned_again_only_after_the_interval_or_for_another_file() {
        let scan = |has_warned| Some(LastUnreadScan { uptime: Duration::ZERO, end: LogOffset(10), has_warned });
        let soon = Duration::from_secs(10);
        for (what, last, uptime, end, expected) in [
            ("the first round", None, soon, 10, true),
            ("nothing was unread", scan(false), soon, 10, false),
            ("nothing was unread, another file", scan(false), soon, 20, true),
            ("nothing was unread, after the interval", scan(false), WARNING_INTERVAL, 10, true),
            ("a warning, another file", scan(true), soon, 20, false),
            ("a warning, after the interval", scan(true), WARNING_INTERVAL, 10, true),
        ] {
            assert_eq!(is_scan_due(last, uptime, LogOffset(end)), expected, "{what}");
        }
    }
}
