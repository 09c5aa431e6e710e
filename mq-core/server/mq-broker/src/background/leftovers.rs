//! Removes what deleted topics and groups have left behind. A deletion cannot do that itself, because late records count for
//! its name again, a slave learns of it in several steps, and a group's dead letters stay until they expire.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::topic;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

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
    // A retirement writes before it removes.
    if !broker.log.store.has_room() {
        return Ok(());
    }
    // The topic of a deleted group's dead letters stays, because its deletion could take a new dead letter with it, if the group is
    // created again meanwhile. An empty queue can retire at any moment.
    let is_of_deleted_group = |name: &str| {
        name.strip_prefix(topic::DLQ_PREFIX).is_some_and(|group| broker.metadata.groups.get(group).is_none())
    };
    broker.log.store.retire_queues(|name| !has_topic(name) || is_of_deleted_group(name))?;
    Ok(())
}
