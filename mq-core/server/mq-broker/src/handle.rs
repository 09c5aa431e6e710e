//! What front ends know of a node: whether its store is open, and who serves the requests of clients now.
//!
//! The node publishes each change of its role here. A front end looks once per connection or call, not once per
//! message.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use mq_auth::AuthenticationMode;
use mq_net::Readiness;
use mq_protocol::cluster::ClusterView;
use mq_protocol::ids::Epoch;
use mq_replica::group::{Member, Membership};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::broker::{Broker, STORE_IS_CLOSED};
use crate::config::BrokerConfig;
use crate::service::Service;

/// A front end's view of a [`Node`](crate::Node). It is cheap to clone, and stays valid through all changes of role.
#[derive(Clone)]
pub struct NodeHandle {
    config: Arc<BrokerConfig>,
    /// `None` outside a replica group.
    member: Option<Arc<Member>>,
    state: watch::Sender<NodeServingState>,
    cluster: watch::Sender<Arc<ClusterView>>,
    /// Has a token for each open connection in plain text.
    pub(crate) plain_connections: TaskTracker,
}

#[derive(Default)]
struct NodeServingState {
    /// `None` while the store is closed.
    broker: Option<Arc<Broker>>,
    /// `None` unless that broker serves clients.
    permits: Option<ServicePermitSet>,
    /// The idle timeout of the previous broker, which applies while the store is closed.
    last_max_idle: Option<Duration>,
}

/// The permits that are revoked together.
struct ServicePermitSet {
    revoked: CancellationToken,
    holders: TaskTracker,
}

/// Who has to serve the requests of clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestTarget {
    /// This node. [`NodeHandle::try_acquire`] gives access to its service.
    Local,
    /// Another replica of the group.
    Master { epoch: Epoch, address: String },
    /// No node serves clients now: the group elects a master, or this node does not run.
    Unavailable,
}

/// The right to serve clients from the local broker.
///
/// A node that stops or steps down revokes its permits, and waits until they are dropped. A master that steps down
/// waits for `slaveTimeout` at most. Awaited long polls end then, with an error of the kind
/// [`Unavailable`](crate::ErrorKind::Unavailable).
pub struct ServicePermit {
    broker: Arc<Broker>,
    revoked: CancellationToken,
    _holder: TaskTrackerToken,
}

impl ServicePermit {
    /// Returns the operations of the local broker. They are not meant to be used after the permit is dropped.
    #[must_use]
    pub fn service(&self) -> Service {
        Service::new(self.broker.clone())
    }

    pub(crate) fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// Returns a token that is cancelled when the holder has to finish its open requests and drop the permit.
    #[must_use]
    pub fn revoked(&self) -> &CancellationToken {
        &self.revoked
    }
}

impl NodeHandle {
    pub(crate) fn new(config: BrokerConfig, member: Option<Arc<Member>>) -> Self {
        Self {
            config: Arc::new(config),
            member,
            state: watch::Sender::default(),
            cluster: watch::Sender::default(),
            plain_connections: TaskTracker::new(),
        }
    }

    /// Returns the settings with which the node has started.
    #[must_use]
    pub fn config(&self) -> &BrokerConfig {
        &self.config
    }

    /// Returns the broker that has the store open now, in any role. Clients are served through a [`ServicePermit`]
    /// instead.
    #[must_use]
    pub fn broker(&self) -> Option<Arc<Broker>> {
        self.state.borrow().broker.clone()
    }

    /// Returns the response to `/readyz`.
    pub(crate) fn readiness(&self) -> Readiness {
        self.broker().ok_or(STORE_IS_CLOSED)?.readiness()
    }

    /// Waits until the store is open, and returns its broker. It never completes once the node has ended.
    pub async fn opened(&self) -> Arc<Broker> {
        self.wait_for(Self::broker).await
    }

    /// Returns a permit if this node serves clients now. A replica does so only while it leads.
    #[must_use]
    pub fn try_acquire(&self) -> Option<ServicePermit> {
        // The borrow holds off a revocation until the permit is counted.
        let state = self.state.borrow();
        let permits = state.permits.as_ref()?;
        Some(ServicePermit {
            broker: state.broker.clone()?,
            // Holders poll their token often, so they do not share one.
            revoked: permits.revoked.child_token(),
            _holder: permits.holders.token(),
        })
    }

    /// Waits until this node serves clients, and returns a permit. It never completes once the node has ended.
    pub async fn acquire(&self) -> ServicePermit {
        self.wait_for(Self::try_acquire).await
    }

    /// Returns who has to serve the requests of clients now.
    #[must_use]
    pub fn target(&self) -> RequestTarget {
        self.target_after(None)
    }

    /// `forwarded_in` is the epoch in which another replica took this one for the master. Only a later master is a target
    /// then, so that requests do not circle.
    #[must_use]
    pub fn target_after(&self, forwarded_in: Option<Epoch>) -> RequestTarget {
        if self.state.borrow().permits.is_some() {
            return RequestTarget::Local;
        }
        let Some(member) = &self.member else { return RequestTarget::Unavailable };
        let own = member.id();
        let state = member.state().filter(|state| state.master != own && Some(state.epoch) > forwarded_in);
        let master = state.and_then(|mut state| Some((state.epoch, state.replicas.remove(&state.master?)?)));
        master.map_or(RequestTarget::Unavailable, |(epoch, master)| RequestTarget::Master {
            epoch,
            address: master.addresses.for_replicas(),
        })
    }

    /// Returns how long a new connection may be silent. A tool may have changed that since the start.
    pub(crate) fn max_idle(&self) -> Duration {
        let state = self.state.borrow();
        let live = state.broker.as_ref().map(|broker| broker.settings.live().max_idle);
        live.or(state.last_max_idle).unwrap_or(self.config.live.max_idle)
    }

    pub(crate) fn member(&self) -> Option<&Arc<Member>> {
        self.member.as_ref()
    }

    /// Returns true if only a node may forward for a client. Whoever names a client's address evades the limit of failed
    /// authentications, and the source addresses of access lists.
    #[must_use]
    pub fn forwarders_must_be_nodes(&self) -> bool {
        match self.member() {
            Some(member) => member.port().is_nodes_only(),
            None => self.config.security.authentication != AuthenticationMode::Disabled,
        }
    }

    /// Returns each `host:port` at which a replica of the group serves clients or other replicas. Outside a group there
    /// is none.
    #[must_use]
    pub fn replica_addresses(&self) -> BTreeSet<String> {
        let replicas = self.member().and_then(|member| member.state()).unwrap_or_default().replicas;
        replicas
            .into_values()
            .flat_map(|replica| [replica.addresses.for_replicas(), replica.addresses.clients])
            .collect()
    }

    /// Returns a watcher that wakes whenever [`NodeHandle::target`] may have changed.
    #[must_use]
    pub fn watch_role(&self) -> RoleWatcher {
        RoleWatcher { state: self.state.subscribe(), membership: self.member().map(|member| member.membership()) }
    }

    /// Returns this node's view of its cluster, in any role. It is empty until the store has been opened.
    #[must_use]
    pub fn watch_cluster(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.cluster.subscribe()
    }

    /// Publishes the broker that has opened the store, or `None` before the store closes. It does not serve clients
    /// yet.
    pub(crate) fn set_broker(&self, broker: Option<Arc<Broker>>) {
        if let Some(broker) = &broker {
            broker.access.plain_connections.get_or_init(|| self.plain_connections.clone());
            broker.metadata.cluster.publish_to(&self.cluster);
        }
        let last_max_idle = Some(self.max_idle());
        self.state.send_replace(NodeServingState { broker, permits: None, last_max_idle });
    }

    /// Lets the broker serve clients. Cancelling `revoked` tells the holders of permits to finish.
    pub(crate) fn issue_permits(&self, revoked: CancellationToken) {
        self.state.send_modify(|state| state.permits = Some(ServicePermitSet { revoked, holders: TaskTracker::new() }));
    }

    /// Issues no more permits, and tells the holders to finish. The tracker's `wait` completes when they have.
    pub(crate) fn revoke_permits(&self) -> TaskTracker {
        let mut permits = None;
        self.state.send_modify(|state| permits = state.permits.take());
        // A broker gets permits only once, so this is final.
        if let Some(broker) = self.broker() {
            broker.peers.held.revoked.cancel();
        }
        let holders = permits.map_or_else(TaskTracker::new, |ServicePermitSet { revoked, holders }| {
            revoked.cancel();
            holders
        });
        holders.close();
        holders
    }

    async fn wait_for<T>(&self, get: fn(&Self) -> Option<T>) -> T {
        let mut state = self.state.subscribe();
        loop {
            if let Some(found) = get(self) {
                return found;
            }
            // This handle is a sender, so the channel stays open.
            let _ = state.changed().await;
        }
    }
}

/// Wakes when the node's role or its group changes. It must not outlive the handle that it comes from.
pub struct RoleWatcher {
    state: watch::Receiver<NodeServingState>,
    membership: Option<watch::Receiver<Membership>>,
}

impl RoleWatcher {
    /// Cancelling it loses no change.
    pub async fn changed(&mut self) {
        let Self { state, membership } = self;
        let group_changed = async {
            match membership {
                Some(membership) => _ = membership.changed().await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = state.changed() => {}
            () = group_changed => {}
        }
    }
}
