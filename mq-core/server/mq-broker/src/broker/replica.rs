//! The state of a broker as a replica of a group, and the status that it reports.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mq_protocol::body::{HaClientStatus, ReplicationStatus, SlaveStatus};
use mq_protocol::group::{ReplicaRole, ReplicaStatus};
use mq_protocol::ids::LogOffset;
use mq_replica::OffsetCheckpointFile;
use mq_replica::group::{Follower, Leader, Member, Role};
use mq_store::{Backend, Store};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{Broker, ReplicationState};
use crate::control::{ControlRecordReplayer, last_snapshot};

/// If this file is old or lost, the audit file gets some lines twice.
const AUDITED: &str = "checkback/replica/audited";
/// A master without contact to the controller's leader for this long may have a successor without knowing it.
pub(super) const CONTROLLER_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// A master without contact to the controller holds a pull or pop for this long at most. A Java consumer moves to a new
/// master only between two requests.
const MAX_HOLD_WITHOUT_CONTROLLER: Duration = Duration::from_secs(1);

/// A broker opens as a slave, and may lead once. To follow again it is closed, and another one opens the store.
pub(crate) struct GroupReplicaState {
    pub(crate) member: Arc<Member>,
    pub(crate) follower: Follower,
    /// Set when the replica is elected.
    pub(crate) leader: OnceLock<Arc<Leader>>,
    pub(crate) committed: OffsetCheckpointFile,
    /// Stores the log offset of the last control record whose line was written to the audit file.
    pub(super) audited: OffsetCheckpointFile,
    pub(super) replay: Mutex<ControlRecordReplayer>,
    /// Held while the master writes to the catalog or applies it.
    pub(crate) catalog_lock: Mutex<()>,
    /// True while an elected replica has yet to apply the catalog.
    pub(crate) awaits_catalog: AtomicBool,
}

impl GroupReplicaState {
    pub(super) fn new(
        member: Arc<Member>,
        store: &Store,
        backend: &dyn Backend,
        committed: OffsetCheckpointFile,
    ) -> io::Result<Self> {
        Ok(Self {
            follower: Follower::new(member.clone(), store.clone()),
            leader: OnceLock::new(),
            committed,
            audited: OffsetCheckpointFile::open(backend, AUDITED)?,
            replay: Mutex::default(),
            catalog_lock: Mutex::default(),
            awaits_catalog: AtomicBool::new(false),
            member,
        })
    }

    /// Returns where the group's control records begin. A directory that is about to begin a group has none.
    pub(super) fn start_of_group(&self) -> LogOffset {
        self.member.start_of_group().unwrap_or(LogOffset(u64::MAX))
    }

    /// Returns the first byte of the log that a start needs for its tables. If that is not known, it needs all.
    pub(crate) fn needed_from(&self, store: &Store) -> LogOffset {
        last_snapshot(store, self.start_of_group()).ok().flatten().map_or(LogOffset::ZERO, |snapshot| snapshot.at)
    }

    /// Returns the first byte that a connected slave has not acknowledged.
    pub(crate) fn uncopied_from(&self) -> Option<LogOffset> {
        self.leader.get()?.slaves().values().map(|slave| slave.acknowledged).min()
    }

    /// Returns the status in Apache's form.
    pub(super) fn replication_status(&self, store: &Store) -> ReplicationStatus {
        let state = self.member.state().unwrap_or_default();
        let end = store.end();
        let Some(leader) = self.leader.get() else {
            let master = state.master.and_then(|master| state.replicas.get(&master));
            let ha_client_runtime_info = HaClientStatus {
                master_addr: master.map(|master| master.addresses.slaves.clone()).unwrap_or_default(),
                max_offset: end.0.cast_signed(),
                problem: self.member.problem(),
                ..HaClientStatus::default()
            };
            return ReplicationStatus { ha_client_runtime_info, ..ReplicationStatus::default() };
        };
        let slaves = leader.slaves().into_iter().map(|(id, slave)| SlaveStatus {
            addr: state.replicas.get(&id).map(|replica| replica.addresses.clients.clone()).unwrap_or_default(),
            slave_ack_offset: slave.acknowledged.0.cast_signed(),
            diff: end.0.saturating_sub(slave.acknowledged.0).cast_signed(),
            in_sync: state.in_sync.contains(&id),
            lag_ms: Some(slave.lag_ms),
            ..SlaveStatus::default()
        });
        ReplicationStatus {
            master: true,
            master_commit_log_max_offset: end.0.cast_signed(),
            in_sync_slave_nums: state.in_sync.len().saturating_sub(1) as u32,
            ha_connection_info: slaves.collect(),
            ..ReplicationStatus::default()
        }
    }
}

impl ReplicationState {
    /// Returns true if this broker leads, and may tell name servers and probes so.
    pub(crate) fn is_serving_master(&self) -> bool {
        self.leads() && self.role.replica().is_none_or(|replica| !replica.awaits_catalog.load(Ordering::Acquire))
    }

    /// Returns how long to hold a pull or pop that has found nothing and wants to wait for `wanted`.
    pub(crate) fn limit_hold(&self, wanted: Duration) -> Duration {
        let has_contact =
            |replica: &GroupReplicaState| replica.member.has_seen_leader_within(CONTROLLER_CONTACT_TIMEOUT);
        if self.role.replica().is_none_or(has_contact) { wanted } else { wanted.min(MAX_HOLD_WITHOUT_CONTROLLER) }
    }
}

impl Broker {
    /// Returns true if the controller's catalog defines this broker's users, topics and groups.
    pub(crate) fn uses_catalog(&self) -> bool {
        let Some(replica) = self.replication.role.replica() else { return false };
        let announced = *replica.member.catalog_version().borrow();
        announced.is_some() || self.metadata.cluster.view().catalog.is_some()
    }

    /// Returns true if this broker is the master. The master of a group first makes sure that it has no successor, so
    /// two replicas never return true for the same moment. That takes a round trip to its in-sync set, and
    /// `slaveTimeout` at most.
    pub async fn confirm_leadership(&self) -> bool {
        match self.replication.leading_replica().and_then(|replica| replica.leader.get()) {
            Some(leader) => timeout(self.settings.config.replication.slave_timeout, leader.confirm()).await.is_ok(),
            None => self.replication.role.replica().is_none() && self.replication.leads(),
        }
    }

    /// Returns this broker's status in its replica group. `None`: it is in no group.
    #[must_use]
    pub fn replica_status(&self) -> Option<ReplicaStatus> {
        let GroupReplicaState { member, follower, leader, .. } = self.replication.role.replica()?;
        let role = match member.role() {
            Role::Lead { .. } if self.replication.is_serving_master() => ReplicaRole::Master,
            Role::Lead { .. } => ReplicaRole::Elected,
            Role::Follow { .. } if follower.is_connected() => ReplicaRole::Slave,
            Role::Follow { .. } | Role::Wait => ReplicaRole::Waiting,
        };
        let epoch = member.membership().borrow().epoch();
        let (committed, durable, end) =
            (self.log.store.high_watermark(), self.log.store.durable(), self.log.store.end());
        Some(ReplicaStatus {
            group: self.settings.config.broker_name.clone(),
            token: member.token(),
            id: member.id(),
            role,
            epoch,
            epochs: member.epochs().all().iter().copied().filter(|epoch| epoch.start < end).collect(),
            min: self.log.store.min_local(),
            end,
            durable,
            committed,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            slaves: leader.get().map(|leader| leader.slaves()).unwrap_or_default(),
            is_needed: member.is_needed(),
            replicas_full: self.log.store.replicas_full(),
            problem: member.problem(),
        })
    }
}
