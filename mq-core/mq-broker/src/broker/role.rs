//! Whether the broker is a master or a slave, and what follows from it for requests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mq_protocol::body::ReplicationStatus;
use mq_protocol::ids::LogOffset;
use mq_replica::{Master, OffsetFile, Rules, Slave};
use mq_store::{Backend, Clock, ReadError, Store};

use super::Broker;
use crate::config::{BrokerRole, ReplicationConfig};
use crate::refusal::Refusal;

/// If this file is old or lost, more messages wait until a slave confirms them again.
const COMMITTED: &str = "checkback/replica/committed";

pub(crate) enum Role {
    /// A single broker is a master without slaves.
    Master(Arc<Master>),
    Slave(Arc<Slave>),
}

impl Role {
    pub(super) fn new(
        config: &ReplicationConfig,
        store: Store,
        file: Option<OffsetFile>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let &ReplicationConfig { role, min_replicas, wanted_replicas, max_lag, .. } = config;
        if role == BrokerRole::Slave {
            return Self::Slave(Slave::new(store, clock));
        }
        let rules = Rules { waits: role == BrokerRole::SyncMaster, min_replicas, wanted_replicas, max_lag };
        Self::Master(Master::new(store, rules, file, clock))
    }

    pub(crate) fn master(&self) -> Option<&Arc<Master>> {
        if let Self::Master(master) = self { Some(master) } else { None }
    }

    pub(crate) fn slave(&self) -> Option<&Arc<Slave>> {
        if let Self::Slave(slave) = self { Some(slave) } else { None }
    }

    pub(crate) fn status(&self) -> ReplicationStatus {
        match self {
            Self::Master(master) => master.status(),
            Self::Slave(slave) => slave.status(),
        }
    }

    /// Returns how far the log has as many copies as producers expect.
    pub(crate) fn fully_copied(&self) -> LogOffset {
        self.master().filter(|master| master.rules().waits).map_or(LogOffset(u64::MAX), |master| master.fully_copied())
    }
}

/// Returns how far the log is committed at a start (see [`mq_store::Options::committed`]), and the file that keeps this mark.
pub(super) fn committed_at_start(
    config: &ReplicationConfig,
    backend: &dyn Backend,
) -> io::Result<(Option<LogOffset>, Option<OffsetFile>)> {
    Ok(match config.role {
        BrokerRole::SyncMaster if config.min_replicas > 1 => {
            let file = OffsetFile::open(backend, COMMITTED)?;
            (Some(file.read()), Some(file))
        }
        // The master starts without slaves, and its own disk is enough then.
        BrokerRole::SyncMaster => (Some(LogOffset(u64::MAX)), None),
        BrokerRole::AsyncMaster | BrokerRole::Slave => (None, None),
    })
}

impl Broker {
    /// Returns true if this node may append. A master leads once all of the log that it started with is committed, because it
    /// does not know the verdicts and deliveries in the rest.
    pub(crate) fn leads(&self) -> bool {
        self.leading.has_begun.load(Ordering::Acquire)
    }

    /// Reads the part of the log that was not committed at the start, and leads. It may wait for the disk.
    pub(crate) fn begin_to_lead(&self) -> Result<(), ReadError> {
        self.transactions.lead()?;
        self.pops.catch_up(&self.offsets)?;
        self.leading.schedule.lock().recover()?;
        self.leading.has_begun.store(true, Ordering::Release);
        Ok(())
    }

    pub(crate) fn check_master(&self) -> Result<&Master, Refusal> {
        let refusal = || Refusal::slave(&self.config.broker_name, self.config.replication.broker_id);
        self.role.master().map(Arc::as_ref).ok_or_else(refusal)
    }

    pub(crate) fn check_leads(&self) -> Result<(), Refusal> {
        let min = self.check_master()?.rules().min_replicas;
        if self.leads() { Ok(()) } else { Err(Refusal::unconfirmed_log(min)) }
    }

    pub(crate) fn check_replicas(&self) -> Result<(), Refusal> {
        let master = self.check_master()?;
        let (replicas, min) = (master.replicas(), master.rules().min_replicas);
        if replicas < min { Err(Refusal::too_few_replicas(replicas, min)) } else { self.check_leads() }
    }

    /// Returns how long an answer may wait for its records. `None`: it only waits for this broker's disk, without a limit.
    pub(crate) fn slave_timeout(&self) -> Option<Duration> {
        let config = &self.config.replication;
        (config.role == BrokerRole::SyncMaster).then_some(config.slave_timeout)
    }
}
