//! Removes what deleted topics and groups have left behind. A deletion cannot do that itself, because late records count for
//! its name again, a slave learns of it in several steps, and a group's dead letters stay until they expire.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::topic;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::broker::Broker;
use crate::error::BrokerError;

/// The pause between two rounds while no topic changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// Lets a deletion finish, and several share a round.
const DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let mut topics = broker.metadata.topics.changes();
    loop {
        let pause = async {
            let _ = timeout(IDLE_INTERVAL, topics.changed()).await;
            sleep(DELAY).await;
        };
        if stop.run_until_cancelled(pause).await.is_none() {
            return;
        }
        if let Err(error) = broker.run_blocking(remove).await {
            warn!(%error, "the files of deleted topics or groups are not removed yet");
        }
    }
}

fn remove(broker: &Broker) -> Result<(), BrokerError> {
    let has_topic = |name: &str| topic::is_system(name) || broker.metadata.topics.get(name).is_some();
    broker.delivery.pops.retain_counters(|name, group| has_topic(name) && broker.metadata.groups.get(group).is_some());
    broker.transactions.retain_outcomes(has_topic);
    if let Ok(timers) = broker.delivery.timers() {
        timers.retain_counters(has_topic);
    }
    // The other steps write before they remove.
    if !broker.log.store.has_room() {
        return Ok(());
    }
    broker.log.store.retire_queues(|name| !has_topic(name))?;
    if broker.replication.check_leads().is_ok() {
        delete_expired_dead_letter_topic(broker)?;
    }
    Ok(())
}

/// Deletes one topic of a deleted group whose dead letters have all expired. A deletion waits for the replicas, so a stop must not
/// wait for many. It begins the next round.
fn delete_expired_dead_letter_topic(broker: &Broker) -> Result<(), BrokerError> {
    let has_expired = |name: &String| {
        let ends = broker.log.store.queue_ends(name);
        !ends.is_empty() && ends.iter().all(|(_, queue, end)| broker.log.first_stored_offset(name, *queue) >= *end)
    };
    let mut groups = broker.groups_with_dead_letter_topic();
    groups.retain(|group| broker.metadata.groups.get(group).is_none());
    let Some(name) = groups.iter().map(|group| topic::dead_letter_topic(group)).find(has_expired) else {
        return Ok(());
    };
    info!(topic = name, "the last dead letter of a deleted group has expired, so its topic is deleted");
    broker.delete_topics(&[name])
}
