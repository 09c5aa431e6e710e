//! What each name server knows of this broker, with ways to wait until it knows more, and what name servers know of
//! the cluster.

use std::sync::Arc;

use mq_net::Connector;
use mq_protocol::ids::Epoch;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::peers::routes::RouteCache;

pub(crate) struct NameServerState {
    pub(crate) registrations: RegistrationState,
    pub(crate) routes: RouteCache,
}

impl NameServerState {
    pub(crate) fn at(addresses: &[String], connector: Connector, role: Option<RegistrationRole>) -> Self {
        Self { registrations: RegistrationState::with(addresses, role), routes: RouteCache::new(addresses, connector) }
    }
}

/// The state of each name server, in the order of the configuration.
#[derive(Clone)]
pub(crate) struct RegistrationState {
    /// `None`: the broker does not register yet.
    role: watch::Sender<Option<RegistrationRole>>,
    /// The version of the topics at each name server. `None`: the broker is not registered there.
    known: watch::Sender<Vec<Option<u64>>>,
    /// The revision of the users that each name server was last offered. `None`: the broker is not registered there.
    offered_users: watch::Sender<Vec<Option<u64>>>,
    /// Each name server's remark on the last registration, which warns of another broker with the same name.
    warnings: Arc<Mutex<Vec<Option<String>>>>,
    /// The master's addresses that a name server last reported to this slave.
    master: Arc<Mutex<Option<MasterAddresses>>>,
    master_address_requested: Arc<Notify>,
}

/// What a broker registers as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RegistrationRole {
    pub(crate) broker_id: u64,
    /// The epoch of a group's master. Name servers keep the master with the highest one.
    pub(crate) epoch: Option<Epoch>,
}

/// Where a master serves clients and slaves, each as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MasterAddresses {
    pub(crate) clients: String,
    pub(crate) slaves: String,
}

impl RegistrationState {
    pub(crate) fn with(name_servers: &[String], role: Option<RegistrationRole>) -> Self {
        let servers = name_servers.len();
        Self {
            role: watch::Sender::new(role),
            known: watch::Sender::new(vec![None; servers]),
            offered_users: watch::Sender::new(vec![None; servers]),
            warnings: Arc::new(Mutex::new(vec![None; servers])),
            master: Arc::default(),
            master_address_requested: Arc::default(),
        }
    }

    pub(crate) fn set_role(&self, role: Option<RegistrationRole>) {
        self.role.send_if_modified(|held| std::mem::replace(held, role) != role);
    }

    pub(crate) fn role(&self) -> watch::Receiver<Option<RegistrationRole>> {
        self.role.subscribe()
    }

    pub(crate) fn note_master(&self, master: MasterAddresses) {
        *self.master.lock() = Some(master);
    }

    pub(crate) fn master(&self) -> Option<MasterAddresses> {
        self.master.lock().clone()
    }

    /// Makes a slave register again, because only the registration's response has its master's port for slaves.
    pub(crate) fn request_master_address(&self) {
        self.master_address_requested.notify_waiters();
    }

    /// Completes at the next [`RegistrationState::request_master_address`].
    pub(crate) async fn master_address_requested(&self) {
        self.master_address_requested.notified().await;
    }

    /// Completes once the broker is registered at one name server.
    pub(crate) async fn any(&self) {
        let _ = self.known.subscribe().wait_for(|known| known.iter().any(Option::is_some)).await;
    }

    /// Completes once every name server with this broker has the topics of `version`. Completes at once if there is
    /// none.
    pub(crate) async fn all_know(&self, version: u64) {
        let known = |known: &Vec<Option<u64>>| known.iter().flatten().all(|known| *known >= version);
        let _ = self.known.subscribe().wait_for(known).await;
    }

    /// Like [`Self::all_know`], for a revision of the users. A name server that cannot take them counts too.
    pub(crate) async fn all_were_offered_users(&self, revision: u64) {
        let offered = |offered: &Vec<Option<u64>>| offered.iter().flatten().all(|offered| *offered >= revision);
        let _ = self.offered_users.subscribe().wait_for(offered).await;
    }

    pub(crate) fn note_users(&self, name_server: usize, revision: Option<u64>) {
        self.offered_users.send_modify(|offered| offered[name_server] = revision);
    }

    pub(crate) fn changes(&self) -> RegistrationWatcher {
        RegistrationWatcher { known: self.known.subscribe(), newest: 0 }
    }

    /// Returns the first warning.
    pub(crate) fn warning(&self) -> Option<String> {
        self.warnings.lock().iter().flatten().next().cloned()
    }

    pub(crate) fn warn(&self, name_server: usize, warning: Option<String>) {
        self.warnings.lock()[name_server] = warning;
    }

    pub(crate) fn note(&self, name_server: usize, version: Option<u64>) {
        self.known.send_if_modified(|known| std::mem::replace(&mut known[name_server], version) != version);
    }
}

pub(crate) struct RegistrationWatcher {
    known: watch::Receiver<Vec<Option<u64>>>,
    newest: u64,
}

impl RegistrationWatcher {
    /// Waits until a name server has a newer version of the topics, and returns it.
    pub(crate) async fn newer(&mut self) -> Option<u64> {
        let newest = |known: &Vec<Option<u64>>| known.iter().flatten().max().copied().unwrap_or(0);
        self.newest =
            self.known.wait_for(|known| newest(known) > self.newest).await.ok().map(|known| newest(&known))?;
        Some(self.newest)
    }
}
