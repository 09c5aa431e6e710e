//! Keeps the indexes of lite topics up to date, in every role, so that a slave is ready to take over. It also ends the
//! blocks that have run out, and deletes the offsets of lite topics that are gone.

use std::sync::Arc;
use std::time::Duration;

use mq_process::spawn_blocking;
use mq_protocol::lite;
use mq_store::ReadError;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::broker::Broker;
use crate::tables::topics::TopicTableVersion;

/// A message whose invisible time has ended is delivered again at most this much later.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// A cleanup reads the whole table of offsets.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Pause after a failed read.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

type Step = fn(&Broker) -> Result<(), ReadError>;

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    tokio::join!(keep_indexed(broker.clone(), &stop), stop.run_until_cancelled(keep_fetching(&broker)));
}

/// Fetches the archived messages that the indexes of lite topics wait for. One parent's error does not stop the others.
async fn keep_fetching(broker: &Broker) {
    let parents = &broker.delivery.lite;
    loop {
        parents.unfetched.notified().await;
        for (topic, _) in parents.all() {
            if let Err(error) = broker.log.fill_scan_buffer(&topic).await {
                warn!(topic, %error, "old messages of lite topics cannot be indexed; retrying");
                sleep(RETRY_INTERVAL).await;
            }
        }
        parents.unindexed.notify_one();
    }
}

async fn keep_indexed(broker: Arc<Broker>, stop: &CancellationToken) {
    let parents = &broker.delivery.lite;
    let mut topics = broker.metadata.topics.changes();
    topics.mark_changed();
    let mut known = None;
    let [mut ticks, mut cleanups] = [TICK_INTERVAL, CLEANUP_INTERVAL].map(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    cleanups.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let step = tokio::select! {
                   () = stop.cancelled() => return,
                   Ok(()) = topics.changed() => {
        known = Some(add_parents(&broker, known.as_ref()));
        index as Step
        }
                   () = parents.unindexed.notified() => index as Step,
                   _ = ticks.tick(), if !parents.is_empty() => tick as Step,
                   _ = cleanups.tick() => clean_offsets as Step,
               };
        let shared = broker.clone();
        if let Ok(Err(error)) = spawn_blocking(move || step(&shared)).await {
            warn!(%error, "the newest messages of lite topics cannot be indexed; retrying");
            stop.run_until_cancelled(sleep(RETRY_INTERVAL)).await;
        }
    }
}

/// Adds the parents among the topics that changed since the version `known`, and returns the current version.
fn add_parents(broker: &Broker, known: Option<&TopicTableVersion>) -> TopicTableVersion {
    let topics = broker.metadata.topics.version();
    for config in topics.changed_since(known).into_iter().filter(|config| lite::is_parent(config)) {
        broker.delivery.lite.get_or_create(&config.topic_name);
    }
    topics
}

/// Advances each index by one step. An error of one parent does not stop the others.
fn index(broker: &Broker) -> Result<(), ReadError> {
    let parents = &broker.delivery.lite;
    let mut result = Ok(());
    for (topic, parent) in parents.all() {
        let Some(config) = broker.metadata.topics.get(&topic).filter(|config| lite::is_parent(config)) else {
            parents.remove(&topic);
            broker.log.scan_buffers.remove(&topic);
            continue;
        };
        match broker.advance_lite_index(&parent, &config) {
            Ok(_) if broker.log.scan_buffers.is_pending(&topic) => parents.unfetched.notify_one(),
            Ok(true) => {}
            Ok(false) => parents.unindexed.notify_one(),
            Err(error) => result = Err(error),
        }
    }
    result
}

fn tick(broker: &Broker) -> Result<(), ReadError> {
    for (topic, parent) in broker.delivery.lite.all() {
        let is_bound = |group: &str| broker.metadata.lite_group(group).is_some_and(|settings| settings.parent == topic);
        parent.tick(broker.clock.now(), is_bound);
    }
    // Expiry and retention need no new message.
    index(broker)
}

fn clean_offsets(broker: &Broker) -> Result<(), ReadError> {
    if broker.replication.leads() {
        broker.metadata.offsets.forget_lite(|topic, name, position| {
            broker.metadata.topics.get(topic).is_none_or(|config| !lite::is_parent(&config))
                || broker.delivery.lite.get(topic).is_some_and(|parent| parent.is_obsolete(name, position))
        });
    }
    Ok(())
}
