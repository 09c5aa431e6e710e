//! A process's place in its group. It lasts through all roles, also while the store is closed.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_net::Connector;
use mq_protocol::group::{GroupState, HeartbeatResponse, ReplicaAddresses, ReplicaHeartbeat, ReplicaRegistration};
use mq_protocol::ids::{DirectoryToken, LogOffset, ReplicaId};
use mq_store::{Backend, Store};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::identity::IdentityFile;
use super::leader_hints::LeaderHints;
use super::{EpochTable, Membership, Role, StoreIdentity};
use crate::port::ReplicationPort;

/// What the controller's leader has said about candidates is valid for this long. A master that does not reach the
/// leader must not step down for them: it could not register, and routes would be without a master although nobody may
/// be able to succeed it.
const CANDIDATES_TTL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct MemberOptions {
    pub cluster: String,
    pub addresses: ReplicaAddresses,
    /// See [`ReplicaRegistration::has_dynamic_address`].
    pub has_dynamic_address: bool,
    /// The name servers, which are the controller.
    pub name_servers: Vec<String>,
    /// The settings that all replicas of the group have to share, as `key=value`.
    pub shared_settings: Vec<String>,
    /// The settings that may differ between replicas. A slave reports them to its master.
    pub reported_settings: Vec<String>,
    /// A slave leaves the in-sync set once an acknowledgement has been outstanding for this long.
    pub max_lag: Duration,
    /// Opens the connections to name servers and to other replicas.
    pub connector: Connector,
    pub port: Arc<ReplicationPort>,
}

pub struct Member {
    pub(super) options: MemberOptions,
    pub(super) identity: IdentityFile,
    pub(super) membership: watch::Sender<Membership>,
    pub(super) hints: watch::Sender<LeaderHints>,
    catalog_version: watch::Sender<Option<u64>>,
    own: Mutex<MemberLocalState>,
}

#[derive(Default)]
struct MemberLocalState {
    /// `None` while the store is closed.
    store: Option<Store>,
    is_full: bool,
    is_ineligible: bool,
    /// `None` until the store was open once.
    is_empty: Option<bool>,
    /// True if the next registration asks to leave the in-sync set.
    leaves: bool,
    /// `None` until the controller's leader has responded to a heartbeat.
    candidates: Option<BTreeSet<ReplicaId>>,
    /// When the controller's leader last responded to a heartbeat.
    leader_last_seen: Option<Instant>,
    /// The replicas with a full disk, according to the controller's leader.
    full: BTreeSet<ReplicaId>,
    problem: Option<String>,
}

impl Member {
    /// `identity` is what the directory of `backend` has on disk.
    pub fn new(options: MemberOptions, backend: Arc<dyn Backend>, identity: StoreIdentity) -> Arc<Self> {
        Arc::new(Self {
            hints: watch::Sender::new(LeaderHints::new(&options.name_servers)),
            options,
            membership: watch::Sender::new(Membership::new(identity.token, identity.epochs.last())),
            identity: IdentityFile::new(backend, identity),
            catalog_version: watch::Sender::new(None),
            own: Mutex::new(MemberLocalState { leaves: true, ..MemberLocalState::default() }),
        })
    }

    /// Notes that the store is open. The first registration waits for it, because it tells whether the log is empty.
    pub fn store_opened(&self, store: Store) {
        let mut own = self.own.lock();
        own.is_empty = Some(store.end() == store.min_local());
        own.store = Some(store);
        drop(own);
        self.membership.send_modify(|_| ());
    }

    #[must_use]
    pub fn port(&self) -> &ReplicationPort {
        &self.options.port
    }

    /// Says whether the disk rejects writes, or lacks room for the next file of the log.
    pub fn set_full(&self, is_full: bool) {
        self.own.lock().is_full = is_full;
    }

    #[must_use]
    pub fn is_full(&self) -> bool {
        self.own.lock().is_full
    }

    /// Sets whether this replica is barred from elections. It replicates the log either way. Returns the former value.
    pub fn set_ineligible(&self, is_ineligible: bool) -> bool {
        std::mem::replace(&mut self.own.lock().is_ineligible, is_ineligible)
    }

    /// Ends the present role before the store closes. A replica that `leaves` is not coming back soon.
    pub fn resign(&self, leaves: bool) {
        let mut own = self.own.lock();
        own.is_empty = own.store.take().map(|store| store.end() == store.min_local()).or(own.is_empty);
        own.leaves = leaves;
        drop(own);
        self.membership.send_modify(Membership::resign);
    }

    /// Returns a channel with the version of the cluster's catalog, as heartbeats report it. `None`: there is no catalog.
    #[must_use]
    pub fn catalog_version(&self) -> watch::Receiver<Option<u64>> {
        self.catalog_version.subscribe()
    }

    /// Returns a channel that wakes when the role, the epoch or the group changes.
    #[must_use]
    pub fn membership(&self) -> watch::Receiver<Membership> {
        self.membership.subscribe()
    }

    #[must_use]
    pub fn role(&self) -> Role {
        self.membership.borrow().role()
    }

    /// Returns the newest state of the group that this replica has seen.
    #[must_use]
    pub fn state(&self) -> Option<GroupState> {
        self.membership.borrow().state().cloned()
    }

    #[must_use]
    pub fn token(&self) -> DirectoryToken {
        self.identity.read(|identity| identity.token)
    }

    /// Returns the replica's id, once it knows it.
    #[must_use]
    pub fn id(&self) -> Option<ReplicaId> {
        let token = self.token();
        Some(self.membership.borrow().state()?.replica_with(token)?.0)
    }

    #[must_use]
    pub fn epochs(&self) -> EpochTable {
        self.identity.read(|identity| identity.epochs.clone())
    }

    /// Returns where the first master of the group began. Control records before it belong to a former group.
    #[must_use]
    pub fn start_of_group(&self) -> Option<LogOffset> {
        self.identity.read(|identity| identity.epochs.start_of_group())
    }

    /// Notes on disk that the group exists, so that this replica never begins it again by itself.
    pub fn mark_bootstrapped(&self) -> io::Result<()> {
        self.identity.change(|identity| identity.bootstrap = false)
    }

    /// Returns true if the controller's leader has responded to a heartbeat within this time.
    #[must_use]
    pub fn has_seen_leader_within(&self, limit: Duration) -> bool {
        self.own.lock().leader_last_seen.is_some_and(|at| at.elapsed() < limit)
    }

    /// Returns the replicas that the controller's leader considers able to lead. There are none while no leader
    /// responds.
    #[must_use]
    pub fn candidates(&self) -> BTreeSet<ReplicaId> {
        let is_valid = self.has_seen_leader_within(CANDIDATES_TTL);
        if is_valid { self.own.lock().candidates.clone().unwrap_or_default() } else { BTreeSet::new() }
    }

    /// Returns true if another replica of the in-sync set can lead, and has room.
    #[must_use]
    pub fn has_successor(&self) -> bool {
        let (own, state) = (self.id(), self.state().unwrap_or_default());
        state.in_sync.intersection(&self.candidates()).any(|id| Some(*id) != own)
    }

    /// Returns true if the group is known to need this replica's disk: fewer than `min` other replicas of the in-sync
    /// set live and have room.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        let candidates = self.own.lock().candidates.clone();
        let (own, Some(state), Some(candidates)) = (self.id(), self.state(), candidates) else { return false };
        state.in_sync.intersection(&candidates).filter(|id| Some(**id) != own).count() < state.min
    }

    /// Returns true if full disks leave fewer than `min` replicas of the in-sync set with room for the next file of the
    /// log.
    #[must_use]
    pub fn are_too_many_full(&self) -> bool {
        let full = self.own.lock().full.clone();
        self.state().is_some_and(|state| {
            !state.in_sync.is_disjoint(&full) && state.in_sync.difference(&full).count() < state.min
        })
    }

    /// Returns true if a replica of the group has reported a full disk.
    #[must_use]
    pub fn is_any_full(&self) -> bool {
        !self.own.lock().full.is_empty()
    }

    /// Returns why the replica neither leads nor follows.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.own.lock().problem.clone()
    }

    /// Keeps a problem for operators, and logs it if it is a new one.
    pub(super) fn set_problem(&self, problem: Option<String>) {
        let former = std::mem::replace(&mut self.own.lock().problem, problem.clone());
        if let Some(problem) = problem.filter(|problem| former.as_ref() != Some(problem)) {
            tracing::warn!("{problem}");
        }
    }

    pub(super) fn group(&self) -> String {
        self.identity.read(|identity| identity.group.clone())
    }

    /// Changes the membership, and wakes those who watch it if that has made a difference.
    pub(super) fn update(&self, change: impl FnOnce(&mut Membership)) {
        self.membership.send_if_modified(|membership| {
            let before = membership.clone();
            change(membership);
            if membership.is_stale_master() {
                membership.resign();
            }
            *membership != before
        });
    }

    pub(super) fn on_heartbeat_response(&self, response: HeartbeatResponse) {
        // The first catalog version is accepted from any name server, later ones only from the leader. Any name server
        // may tell this replica that it is elected, and by then it must know that a catalog exists.
        if let Some(version) = response.catalog_version {
            self.catalog_version.send_if_modified(|known| {
                if known.is_some() && !response.is_leader {
                    return false;
                }
                known.replace(version) != Some(version)
            });
        }
        if response.is_leader {
            let mut own = self.own.lock();
            own.candidates = Some(response.candidates);
            own.leader_last_seen = Some(Instant::now());
            own.full = response.full;
        }
        if let Some(state) = response.state {
            self.update(|membership| membership.on_state(state));
        }
    }

    pub(super) fn heartbeat(&self) -> ReplicaHeartbeat {
        let (group, token) = self.identity.read(|identity| (identity.group.clone(), identity.token));
        let incarnation = self.membership.borrow().registration().map(|own| own.incarnation);
        let own = self.own.lock();
        let end = own.store.as_ref().map(Store::end);
        ReplicaHeartbeat {
            group,
            token,
            incarnation,
            end: end.unwrap_or_default(),
            can_lead: end.is_some() && !own.is_ineligible,
            is_full: own.is_full,
        }
    }

    /// Returns `None` until the store was open once.
    pub(super) fn register_command(&self) -> Option<ReplicaRegistration> {
        let (token, bootstrap) =
            self.identity.read(|identity| (identity.token, identity.bootstrap.then(|| identity.epochs.last())));
        let MemberOptions { cluster, addresses, has_dynamic_address, .. } = self.options.clone();
        let replaces = self.membership.borrow().state().and_then(|state| state.predecessor(token, &addresses.clients));
        let own = self.own.lock();
        let is_empty = own.store.as_ref().map(|store| store.end() == store.min_local()).or(own.is_empty)?;
        Some(ReplicaRegistration {
            cluster,
            token,
            addresses,
            has_dynamic_address,
            is_empty,
            leaves: own.leaves,
            bootstrap,
            replaces,
        })
    }

    pub(super) fn registered(&self, state: GroupState) {
        self.own.lock().leaves = false;
        self.update(|membership| membership.registered(state));
    }
}
