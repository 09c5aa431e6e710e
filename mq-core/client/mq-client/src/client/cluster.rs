//! Tracks which brokers of a cluster do not respond, and which broker has inherited the keys of a drained one. This
//! module sends no requests while the cluster has only one broker.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use mq_protocol::ByteString;
use mq_protocol::body;
use mq_protocol::cluster::ClusterView;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ClientInner;

/// The timeout for reading a master's cluster view. It is short, because sends wait for the refresh.
const VIEW_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct ClusterState {
    /// The state and successor of each broker, as the masters have reported them.
    pub(crate) view: ArcSwap<ClusterView>,
    /// The latest deadline of a send that waits for a move.
    pub(crate) moving_until: Mutex<Option<Instant>>,
    /// True if a name server's last list had several brokers. The routes may not have them yet.
    pub(super) lists_several_brokers: AtomicBool,
    /// The brokers whose masters are slow or lost.
    unresponsive: ArcSwap<BTreeSet<String>>,
    /// When the last refresh for each topic began. It is locked during a refresh.
    refreshed_at: tokio::sync::Mutex<HashMap<ByteString, Instant>>,
}

impl ClusterState {
    pub(crate) fn is_responsive(&self, broker: &str) -> bool {
        !self.unresponsive.load().contains(broker)
    }
}

impl ClientInner {
    /// Notes which brokers do not respond. Returns true if the routes have several brokers.
    pub(super) fn check_brokers(&self) -> bool {
        let masters = self.routes.named_masters();
        let has_several = masters.len() > 1;
        let mut unresponsive = BTreeSet::new();
        for (name, address) in masters {
            if has_several && self.is_slow_or_lost(&address) {
                unresponsive.insert(name);
            }
        }
        self.cluster.unresponsive.store(Arc::new(unresponsive));
        has_several
    }

    /// Looks for added and drained brokers in the routes of the producers' topics. An added broker has to know this
    /// client before its first checkback.
    pub(super) async fn refresh_producer_routes(&self) {
        if !self.cluster.lists_several_brokers.load(Ordering::Relaxed) {
            return;
        }
        let topics: BTreeSet<_> = self.producers.lock().values().flat_map(|it| it.topics.clone()).collect();
        for topic in topics {
            self.routes.refresh_unless_smaller(&topic).await;
        }
    }

    /// Refreshes the route and the cluster view if the owner of `broker`'s keys has no queue or does not respond. The
    /// owner may have been removed, or another producer may have chosen it from a newer route than ours.
    pub(crate) async fn refresh_if_away(&self, topic: &ByteString, broker: &str) {
        let Ok(route) = self.routes.for_sending(topic).await else { return };
        let view = self.cluster.view.load_full();
        let owner = view.resolve(broker);
        // A removed broker stays in the route, without queues, until its processes stop.
        let has_queue = route.readable.iter().any(|queue| queue.broker_name == owner)
            || (route.writable.iter().any(|queue| queue.broker_name == owner) && route.master(owner).is_some());
        if !has_queue || !self.cluster.is_responsive(owner) {
            Box::pin(self.refresh_cluster(topic)).await;
        }
    }

    /// Reads the topic's route and the masters' cluster views again. Callers that wait together share one refresh.
    pub(crate) async fn refresh_cluster(&self, topic: &ByteString) {
        let called_at = Instant::now();
        let mut refreshed_at = self.cluster.refreshed_at.lock().await;
        if refreshed_at.get(topic).is_some_and(|began| *began > called_at) {
            return;
        }
        let began = Instant::now();
        drop(self.routes.refresh(topic).await);
        let mut reads = Vec::new();
        for (name, address) in self.routes.named_masters() {
            if self.cluster.is_responsive(&name) {
                reads.push(self.view_at(address));
            }
        }
        let reported = join_all(reads).await;
        let mut view = ClusterView::clone(&self.cluster.view.load());
        view.merge(reported.into_iter().flatten().flat_map(|other| other.brokers.into_values()));
        self.cluster.view.store(Arc::new(view));
        refreshed_at.insert(topic.clone(), began);
    }

    /// Reads a master's cluster view. Returns `None` if the master does not respond, or is Apache's broker.
    async fn view_at(&self, address: ByteString) -> Option<ClusterView> {
        let command = Command::request(request::GET_CLUSTER_VIEW);
        let response = self.call_with_timeout(&address, command, VIEW_TIMEOUT).await.ok()?;
        body::from_json("cluster view", &response.body).ok()
    }
}
