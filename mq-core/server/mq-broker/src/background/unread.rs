//! Finds unread messages and open dead letters that expire, so that operators are warned before and after that. They
//! expire with their topic's retention, or with their file unless it is archived.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::topic;
use mq_store::DiskError;
use tracing::{error, warn};

use crate::broker::retention_state::{LastUnreadScan, warning_period};
use crate::broker::topic_expiry::TopicExpiry;
use crate::broker::{Broker, Log};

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

/// Counts some of a queue's messages from a group's offset on.
type CountFrom<'c> = &'c dyn Fn(&str, QueueId, QueueOffset) -> Result<u64, DiskError>;

/// Returns a group's unread messages that expire soon, by topic. `end` is [`expiring_until`].
pub(crate) fn expiring_in_group(
    broker: &Broker,
    group: &str,
    end: LogOffset,
) -> Result<Vec<UnreadMessageCount>, DiskError> {
    let log = &broker.log;
    let mut unread = for_group(broker, group, &|topic, queue, consumed| {
        let from = consumed.max(log.known_bounds(topic, queue).min);
        let by_topic =
            log.topic_expiry.load().get(topic).map_or(0, |expiry| expiry.expiring(queue).0.saturating_sub(from.0));
        Ok(log.store.count_below(topic, queue, from, end)?.max(by_topic))
    })?;
    if let Some(settings) = broker.metadata.lite_group(group) {
        let end = log.topic_expiry.load().get(&settings.parent).map_or(end, |expiry| expiry.lite_expiring.max(end));
        unread.extend(lite_in_group(broker, group, end));
    }
    Ok(unread)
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
fn for_group(broker: &Broker, group: &str, count_from: CountFrom<'_>) -> Result<Vec<UnreadMessageCount>, DiskError> {
    let mut unread = Vec::new();
    if broker.replication.is_slave() || topic::is_system_group(group) {
        return Ok(unread);
    }
    let subscribed = broker.topics_of(group).into_iter().map(|name| (group, name));
    for (reader, name) in subscribed.chain([(topic::TOOLS_GROUP, topic::dead_letter_topic(group))]) {
        let mut count = 0;
        for queue in broker.read_queues(&name) {
            count += count_from(&name, queue, broker.backlog(reader, &name, queue).committed)?;
        }
        if count > 0 {
            unread.push(UnreadMessageCount { group: group.to_owned(), topic: name, count });
        }
    }
    Ok(unread)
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
    *last = Some(LastUnreadScan { uptime, end, has_warned: !found.is_empty() });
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
    Ok(())
}

/// A scan that found nothing is repeated as soon as another file is about to expire, because the [`warning_period`] may
/// be shorter than the interval.
fn is_scan_due(last: Option<LastUnreadScan>, uptime: Duration, end: LogOffset) -> bool {
    last.is_none_or(|last| uptime >= last.uptime + WARNING_INTERVAL || (!last.has_warned && end > last.end))
}

/// Counts and logs the unread messages of the files that were just removed, unless they are archived. Call it before
/// [`mq_store::Store::sweep`].
pub(super) fn record_expired(broker: &Broker) {
    let log = &broker.log;
    record(broker, &|topic, queue, consumed| {
        let archived = log.archive.as_ref().and_then(|archive| archive.queue_bounds(topic, queue).ok()?);
        let from = archived.map_or(consumed, |archived| archived.max.max(consumed));
        log.store.count_below(topic, queue, from.max(log.known_bounds(topic, queue).min), log.store.min_local())
    });
}

/// Counts and logs the unread messages that `next` hides. Call it before `next` replaces the log's table.
pub(super) fn record_expired_by_topic(broker: &Broker, next: &HashMap<String, TopicExpiry>) {
    let log = &broker.log;
    let former = log.topic_expiry.load_full();
    record(broker, &|topic, queue, consumed| {
        let Some(expiry) = next.get(topic) else { return Ok(0) };
        // The archive may have deleted messages since the last round, and nobody has counted them.
        let counted = match former.get(topic) {
            Some(former) if log.archive.is_some() => {
                former.expired(queue).max(log.deletions.deleted_below(topic, queue))
            }
            _ => log.known_bounds(topic, queue).min,
        };
        Ok(expiry.expired(queue).0.saturating_sub(counted.max(consumed).0))
    });
}

fn record(broker: &Broker, count_from: CountFrom<'_>) {
    let found = for_all_groups(broker, |group| for_group(broker, group, count_from));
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
