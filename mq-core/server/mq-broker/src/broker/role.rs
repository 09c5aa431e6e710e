//! Whether the broker is a master, a slave or a replica of a group, and what follows from it for requests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_protocol::body::{MASTER_ID, ReplicationStatus};
use mq_protocol::ids::LogOffset;
use mq_replica::group::Member;
use mq_replica::{
    OffsetCheckpointFile, ReplicaAckPolicy, ReplicationMaster, ReplicationPort, ReplicationSlave, SlaveMarkerFile,
};
use mq_store::{Backend, Clock, Store};
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use tracing::warn;

use super::replica::GroupReplicaState;
use super::settings::replication_port;
use crate::config::{BrokerConfig, BrokerRole, ReplicationConfig};
use crate::control::ControlRecorder;
use crate::error::BrokerError;
use crate::peers::name_servers::RegistrationRole;

/// If this file is old or lost, more messages wait until a slave confirms them again.
pub(crate) const COMMITTED: &str = "checkback/replica/committed";

pub(crate) enum RoleState {
    /// A single broker is a master without slaves.
    Master(Arc<ReplicationMaster>),
    Slave(Arc<ReplicationSlave>),
    Replica(Box<GroupReplicaState>),
}

impl RoleState {
    /// `file` comes from [`committed_at_start`].
    pub(super) fn new(
        config: &BrokerConfig,
        member: Option<Arc<Member>>,
        store: &Store,
        backend: &Arc<dyn Backend>,
        file: Option<OffsetCheckpointFile>,
        clock: Arc<dyn Clock>,
    ) -> io::Result<Self> {
        let ReplicationConfig { role, min_replicas, wanted_replicas, max_lag, .. } = config.replication;
        if config.replication.times_out_before_dropping_a_slave() {
            warn!(
                "haMaxTimeSlaveNotCatchup is not below slaveTimeout, so sends fail while the master waits for a silent \
                 slave"
            );
        }
        // The master waits for every slave that is in sync anyway, so only the lower limit of the adapted number
        // remains.
        let wanted_replicas =
            if config.replication.adapts_wanted_replicas { Some(min_replicas) } else { wanted_replicas };
        let rules = ReplicaAckPolicy { waits: role == BrokerRole::SyncMaster, min_replicas, wanted_replicas, max_lag };
        Ok(match (member, file) {
            (Some(member), Some(file)) => {
                Self::Replica(Box::new(GroupReplicaState::new(member, store, &**backend, file)?))
            }
            _ if role == BrokerRole::Slave => {
                Self::Slave(ReplicationSlave::new(store.clone(), config.security.connector(), clock))
            }
            (_, file) => {
                let marker = SlaveMarkerFile::open(backend.clone())?;
                Self::Master(ReplicationMaster::new(
                    store.clone(),
                    replication_port(config),
                    rules,
                    file,
                    marker,
                    clock,
                ))
            }
        })
    }

    /// Returns the port for slaves, which a plain slave lacks.
    pub(crate) fn port(&self) -> Option<&ReplicationPort> {
        match self {
            Self::Master(master) => Some(master.port()),
            Self::Replica(replica) => Some(replica.member.port()),
            Self::Slave(_) => None,
        }
    }

    /// Counts the slaves' connections that were accepted without a node certificate.
    pub(crate) fn unauthenticated_slaves(&self) -> u64 {
        self.port().map_or(0, ReplicationPort::unauthenticated_connections)
    }

    pub(crate) fn replica(&self) -> Option<&GroupReplicaState> {
        if let Self::Replica(replica) = self { Some(replica) } else { None }
    }

    pub(crate) fn master(&self) -> Option<&Arc<ReplicationMaster>> {
        if let Self::Master(master) = self { Some(master) } else { None }
    }

    pub(crate) fn slave(&self) -> Option<&Arc<ReplicationSlave>> {
        if let Self::Slave(slave) = self { Some(slave) } else { None }
    }

    pub(crate) fn status(&self, store: &Store) -> ReplicationStatus {
        match self {
            Self::Master(master) => master.status(),
            Self::Slave(slave) => slave.status(),
            Self::Replica(replica) => replica.replication_status(store),
        }
    }

    /// Returns true if this broker copies the log of a master now.
    pub(crate) fn is_following(&self) -> bool {
        match self {
            Self::Master(_) => false,
            Self::Slave(slave) => slave.is_connected(),
            Self::Replica(replica) => replica.follower.is_connected(),
        }
    }

    pub(crate) fn is_any_replica_full(&self) -> bool {
        self.replica().is_some_and(|replica| replica.member.is_any_full())
    }

    /// Returns the first byte that a connected slave lacks.
    pub(crate) fn uncopied_from(&self) -> Option<LogOffset> {
        match self {
            Self::Master(master) => master.needed_from(),
            Self::Slave(_) => None,
            Self::Replica(replica) => replica.uncopied_from(),
        }
    }

    /// Returns the start of the master's local log as it was last reported, and zero before that. Only the master
    /// knows whether a later file has needed messages. `None`: this broker is the master, or is elected to be it.
    pub(crate) fn master_log_start(&self) -> Option<LogOffset> {
        match self {
            Self::Master(_) => None,
            Self::Slave(slave) => Some(slave.master_log_start()),
            Self::Replica(replica) => replica.leader.get().is_none().then(|| replica.follower.master_log_start()),
        }
    }

    /// Returns how far the log has as many copies as producers expect.
    pub(crate) fn fully_copied(&self) -> LogOffset {
        self.master().filter(|master| master.rules().waits).map_or(LogOffset(u64::MAX), |master| master.fully_copied())
    }
}

/// Returns how far the log is committed at a start (see [`mq_store::StoreOptions::committed`]), and the file that keeps
/// this mark.
pub(super) fn committed_at_start(
    config: &ReplicationConfig,
    backend: &dyn Backend,
) -> io::Result<(Option<LogOffset>, Option<OffsetCheckpointFile>)> {
    if config.in_group || config.role == BrokerRole::SyncMaster && config.min_replicas > 1 {
        let file = OffsetCheckpointFile::open(backend, COMMITTED)?;
        return Ok((Some(file.read()), Some(file)));
    }
    Ok(match config.role {
        // The master starts without slaves, and its own disk is enough then.
        BrokerRole::SyncMaster => (Some(LogOffset(u64::MAX)), None),
        BrokerRole::AsyncMaster | BrokerRole::Slave => (None, None),
    })
}

/// A replica registers at name servers once it knows its id.
pub(super) fn initial_registration_role(config: &ReplicationConfig) -> Option<RegistrationRole> {
    (!config.in_group).then_some(RegistrationRole { broker_id: config.broker_id, epoch: None })
}

/// The broker's role, and whether it leads now.
pub(crate) struct ReplicationState {
    pub(crate) role: RoleState,
    /// The tasks and threads of the role, and the blocking steps of requests. They write files, so the store stays open
    /// until they have ended.
    pub(crate) role_tasks: TaskTracker,
    /// `None`: this broker never writes its tables to the log.
    pub(super) recorder: Option<Arc<ControlRecorder>>,
    /// Held from taking changes until they are recorded, so that their records keep the order.
    pub(super) recording: Mutex<()>,
    is_leading: AtomicBool,
    config: ReplicationConfig,
    broker_name: String,
}

impl ReplicationState {
    pub(super) fn new(role: RoleState, is_leading: bool, recorder: ControlRecorder, config: &BrokerConfig) -> Self {
        // The slaves of a group get their tables from the log, and so does a restore from the archive.
        let records = role.replica().is_some() || role.master().is_some() && config.tier.is_enabled();
        Self {
            role,
            recorder: records.then(|| Arc::new(recorder)),
            recording: Mutex::default(),
            role_tasks: TaskTracker::new(),
            is_leading: is_leading.into(),
            config: config.replication.clone(),
            broker_name: config.broker_name.clone(),
        }
    }

    /// Returns true if this node may append. A master leads once all of the log that it started with is committed,
    /// because it does not know the verdicts and deliveries in the rest.
    pub(crate) fn leads(&self) -> bool {
        self.is_leading.load(Ordering::Acquire)
    }

    pub(crate) fn set_leading(&self) {
        self.is_leading.store(true, Ordering::Release);
    }

    /// Returns the replica if this broker is the master of a group.
    pub(crate) fn leading_replica(&self) -> Option<&GroupReplicaState> {
        if self.leads() { self.role.replica() } else { None }
    }

    /// Returns the recorder if this broker writes its tables to the log now.
    pub(crate) fn leading_recorder(&self) -> Option<&Arc<ControlRecorder>> {
        if self.leads() { self.recorder.as_ref() } else { None }
    }

    pub(crate) fn as_replica(&self) -> &GroupReplicaState {
        self.role.replica().expect("a node opens its brokers as replicas")
    }

    /// Returns true for a slave, and for a replica that does not lead.
    pub(crate) fn is_slave(&self) -> bool {
        self.role.master().is_none() && !self.leads()
    }

    /// Returns 0 on a master, and the id of a slave.
    pub(crate) fn broker_id(&self) -> u64 {
        match self.role.replica() {
            Some(_) if self.leads() => MASTER_ID,
            Some(replica) => replica.member.id().map_or(u64::MAX >> 1, |id| id.0),
            None => self.config.broker_id,
        }
    }

    pub(crate) fn check_master(&self) -> Result<(), BrokerError> {
        if self.is_slave() { Err(BrokerError::slave(&self.broker_name, self.broker_id())) } else { Ok(()) }
    }

    pub(crate) fn check_leads(&self) -> Result<(), BrokerError> {
        self.check_master()?;
        if self.leads() { Ok(()) } else { Err(BrokerError::unconfirmed_log(self.config.min_replicas)) }
    }

    pub(crate) fn check_replicas(&self) -> Result<(), BrokerError> {
        match &self.role {
            RoleState::Master(master) if master.replicas() < master.rules().min_replicas => {
                Err(BrokerError::too_few_replicas(master.replicas(), master.rules().min_replicas))
            }
            RoleState::Replica(replica) if replica.leader.get().is_some_and(|leader| !leader.has_min()) => {
                let state = replica.member.state().unwrap_or_default();
                Err(BrokerError::too_few_replicas(state.in_sync.len(), state.min))
            }
            _ => self.check_leads(),
        }
    }

    /// Returns how long a response may wait for its records. `None`: it only waits for this broker's disk, without a
    /// limit.
    pub(crate) fn slave_timeout(&self) -> Option<Duration> {
        let config = &self.config;
        let has_slaves = || self.role.master().is_some_and(|master| master.replicas() > 1 || config.min_replicas > 1);
        (config.in_group || config.role == BrokerRole::SyncMaster && has_slaves()).then_some(config.slave_timeout)
    }
}
