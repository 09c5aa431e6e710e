//! Starts the background tasks of one shard: the cleaner of its markers, its watcher and, with the outbox, its relay.

use futures_util::FutureExt;

use super::{
    shards::Shard,
    state::{Mode, ProducerState},
    watcher::MarkerWatcher,
};
use crate::marker::MarkerStore;
use crate::relay::OutboxRelay;

pub(super) fn spawn(Shard { shared, checker }: &Shard<MarkerStore>) {
    let sender = &shared.sender;
    shared.supervisor.spawn(
        "the marker cleanup task",
        checker.cleaner(sender.counters.add_cleaner()).run_until(sender.stopped.clone()),
    );
    let watcher = MarkerWatcher::new(shared.watched.clone(), checker);
    let watching = shared.supervisor.supervise("the marker watcher", watcher.run_until(sender.stopped.clone()));
    // A cancelled watcher leaves its transactions in the list, and a shutdown would wait for them forever.
    let watched = shared.watched.clone();
    mq_process::spawn(watching.map(move |()| watched.close()));
    if let Some(relay) = new_relay(shared, checker) {
        let stopped = sender.stopped.clone();
        let running = Box::pin(async move { relay.run_until(stopped).await });
        sender.running.spawn(shared.supervisor.supervise("the outbox relay", running));
    }
}

/// The relay gets a sender of its own, so that the producer's sender ends, and stops the relay, with the producer's last handle.
pub(crate) fn new_relay(shared: &ProducerState, markers: &MarkerStore) -> Option<OutboxRelay> {
    let Mode::Outbox(handle) = &shared.mode else { return None };
    let relay = OutboxRelay::new(markers.pool(), markers.database_id(), handle.clone());
    relay.add_group(shared.sender.sibling());
    Some(relay)
}
