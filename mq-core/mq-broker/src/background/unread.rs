//! Finds unread messages and open dead letters in the oldest files, so that operators are warned before and after their
//! deletion.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::pop::normal_topic;
use mq_protocol::topic;
use mq_store::{Clock, DiskError, Store};
use tracing::{error, warn};

use crate::broker::retention_state::{LastUnreadScan, warning_period};
use crate::broker::{Broker, MetadataTables, ReplicationState, Settings};
use crate::peers::clients::Clients;

const WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// Limit of the log lines in one round. The metrics include all groups.
const MAX_LOGGED: usize = 100;

/// The messages of a topic that a group has not consumed, or its dead letters that no operator has closed.
pub(crate) struct UnreadMessageCount {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) count: u64,
}

/// The dead letters of one group.
#[derive(Default)]
pub(crate) struct DeadLetterCount {
    pub(crate) stored: u64,
    /// Those that no operator has closed.
    pub(crate) open: u64,
}

pub(crate) fn dead_letters(store: &Store, metadata: &MetadataTables, group: &str) -> DeadLetterCount {
    let topic = topic::dead_letter_topic(group);
    let queues = metadata.topics.get(&topic).map_or(0, |config| config.read_queue_nums);
    let mut count = DeadLetterCount::default();
    for queue in (0..queues).map(QueueId) {
        let bounds = store.queue_bounds(&topic, queue);
        let closed = metadata.offsets.get(topic::TOOLS_GROUP, &topic, queue).unwrap_or(QueueOffset::ZERO);
        count.stored += bounds.max.0.saturating_sub(bounds.min.0);
        count.open += bounds.max.0.saturating_sub(closed.max(bounds.min).0);
    }
    count
}

/// Returns the topics to which the group still subscribes. Offsets of other topics are old, unless no member is
/// connected.
pub(crate) fn still_subscribed(
    clients: &Clients,
    group: &str,
    mut topics: Vec<String>,
) -> impl Iterator<Item = String> {
    let subscribed: BTreeSet<String> = clients
        .consumer(group, |group| group.subscriptions().map(|subscription| subscription.topic.clone()).collect())
        .unwrap_or_default();
    // A group that pops a topic reads its retry topic without subscribing to it.
    topics.retain(|topic| {
        subscribed.is_empty() || subscribed.contains(topic) || subscribed.contains(normal_topic(topic, group))
    });
    topics.into_iter()
}

/// Returns the end of the files that have expired or will do so within the [`warning_period`].
pub(crate) fn expiring_until(settings: &Settings, store: &Store, clock: &dyn Clock) -> Result<LogOffset, DiskError> {
    let retention = settings.live().file_reserved_time;
    let age = UnixMillis(0).plus(retention - warning_period(retention));
    store.closed_until(UnixMillis(clock.now().0.saturating_sub(age.0)))
}

/// Returns a group's unread messages below `end`, by topic. A slave reports none, because it does not know the
/// subscriptions.
pub(crate) fn for_group(
    store: &Store,
    replication: &ReplicationState,
    metadata: &MetadataTables,
    clients: &Clients,
    group: &str,
    end: LogOffset,
) -> Result<Vec<UnreadMessageCount>, DiskError> {
    let mut unread = Vec::new();
    if replication.is_slave() || topic::is_system_group(group) {
        return Ok(unread);
    }
    let subscribed = still_subscribed(clients, group, metadata.offsets.topics_of(group)).map(|name| (group, name));
    for (reader, name) in subscribed.chain([(topic::TOOLS_GROUP, topic::dead_letter_topic(group))]) {
        let Some(config) = metadata.topics.get(&name) else { continue };
        let offsets = metadata.offsets.queue_offsets(reader, &name);
        let mut count = 0;
        for queue in (0..config.read_queue_nums).map(QueueId) {
            let consumed = offsets.get(&queue).copied().unwrap_or(QueueOffset::ZERO);
            count += store.count_below(&name, queue, consumed, end)?;
        }
        if count > 0 {
            unread.push(UnreadMessageCount { group: group.to_owned(), topic: name, count });
        }
    }
    Ok(unread)
}

fn for_all_groups(
    store: &Store,
    replication: &ReplicationState,
    metadata: &MetadataTables,
    clients: &Clients,
    end: LogOffset,
) -> Result<Vec<UnreadMessageCount>, DiskError> {
    let mut unread = Vec::new();
    for group in &metadata.groups.names() {
        unread.extend(for_group(store, replication, metadata, clients, group, end)?);
    }
    Ok(unread)
}

/// Returns the unread messages below [`expiring_until`].
pub(crate) fn expiring(broker: &Broker) -> Result<Vec<UnreadMessageCount>, DiskError> {
    let end = expiring_until(&broker.settings, &broker.log.store, &*broker.clock)?;
    if end <= broker.log.store.min_readable() {
        Ok(Vec::new())
    } else {
        for_all_groups(&broker.log.store, &broker.replication, &broker.metadata, &broker.peers.clients, end)
    }
}

/// Logs the unread messages that expire soon, at most once in a [`WARNING_INTERVAL`].
pub(super) fn warn_of_expiring(broker: &Broker, last: &mut Option<LastUnreadScan>) {
    if let Err(error) = scan_if_due(broker, last) {
        warn!(%error, "unread messages could not be counted");
    }
}

fn scan_if_due(broker: &Broker, last: &mut Option<LastUnreadScan>) -> Result<(), DiskError> {
    let uptime = broker.clock.uptime();
    let end = expiring_until(&broker.settings, &broker.log.store, &*broker.clock)?;
    if end <= broker.log.store.min_readable() || !is_scan_due(*last, uptime, end) {
        return Ok(());
    }
    let found = for_all_groups(&broker.log.store, &broker.replication, &broker.metadata, &broker.peers.clients, end)?;
    *last = Some(LastUnreadScan { uptime, end, has_warned: !found.is_empty() });
    for UnreadMessageCount { group, topic, count } in found.into_iter().take(MAX_LOGGED) {
        warn!(group, topic, count, "unread messages will be deleted soon: consume them, or raise fileReservedTime");
    }
    Ok(())
}

/// A scan that found nothing is repeated as soon as another file is about to expire, because the [`warning_period`] may
/// be shorter than the interval.
fn is_scan_due(last: Option<LastUnreadScan>, uptime: Duration, end: LogOffset) -> bool {
    last.is_none_or(|last| uptime >= last.uptime + WARNING_INTERVAL || (!last.has_warned && end > last.end))
}

/// Counts and logs the unread messages of the files that were just removed. Call it before [`mq_store::Store::sweep`].
pub(super) fn record_expired(broker: &Broker) {
    let found = for_all_groups(
        &broker.log.store,
        &broker.replication,
        &broker.metadata,
        &broker.peers.clients,
        broker.log.store.min_readable(),
    );
    let unread = found.inspect_err(|error| warn!(%error, "unread messages could not be counted")).unwrap_or_default();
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
