//! Notifies consumers of changes (40), so that they need not wait 20 to 30 s for their next rebalance.
//!
//! The notification only asks for a rebalance. Java's client then asks the name server for the route of an unknown
//! topic, but takes its queues only at the next rebalance, and rebalances at most once a second. So each notification
//! is repeated a little later.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::broker::{Broker, MetadataTables, PeerRegistries};
use crate::tables::topics::TopicTableVersion;

/// Longer than Java's client waits between two rebalances (a second) plus a route query.
const REMINDER_DELAY: Duration = Duration::from_millis(1_500);

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let mut routed = broker.peers.name_servers.registrations.changes();
    let mut known = broker.metadata.topics.version();
    let mut due: Option<Instant> = None;
    loop {
        tokio::select! {
            Some(version) = routed.newer() => announce_topics(&broker.metadata, &broker.peers, &mut known, version),
            () = broker.peers.reminders.added() => {
                due.get_or_insert_with(|| Instant::now() + REMINDER_DELAY);
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                due = None;
                broker.peers.notify_members(&broker.metadata.groups, &broker.peers.reminders.take());
            }
            () = stop.cancelled() => return,
        }
    }
}

/// Notifies the groups that wait for a topic, or for more queues of one, once the name servers have its route.
fn announce_topics(metadata: &MetadataTables, peers: &PeerRegistries, known: &mut TopicTableVersion, routed: u64) {
    let newest = *metadata.topics.changes().borrow();
    let topics = metadata.topics.version();
    let mut changed = topics.changed_since(Some(&*known));
    changed.retain(|new| known.get(&new.topic_name).is_none_or(|old| old.read_queue_nums != new.read_queue_nums));
    let groups: BTreeSet<String> =
        changed.into_iter().flat_map(|topic| peers.clients.groups_of_topic(&topic.topic_name)).collect();
    let groups: Vec<String> = groups.into_iter().collect();
    peers.notify_members(&metadata.groups, &groups);
    peers.reminders.add(groups);
    if newest == routed {
        // Otherwise the name servers do not have some topics yet. This runs again when they do.
        *known = topics;
    }
}
