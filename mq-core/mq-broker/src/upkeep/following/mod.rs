//! What a slave does: it finds its master, compares the two logs, and then copies the log and the tables.

mod comparing;
mod master;
mod progress;
mod tables;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_protocol::body::BodyError;
use mq_protocol::ids::LogOffset;
use mq_replica::{LinkError, Slave};
use tokio::time::{sleep, timeout};
use tracing::warn;

use self::master::MasterRequests;
use self::progress::ProgressCopy;
use crate::broker::Broker;
use crate::config::BrokerConfig;
use crate::peers::caller::CallError;
use crate::peers::name_servers::MasterAddresses;

/// Pause between attempts to reach the master.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A master that stops closes its port for clients first, and then sends the rest of its log.
const LAST_BYTES_WITHIN: Duration = Duration::from_secs(15);
/// The limits of the pause between two copies of the tables. It is ten times as long as the last copy took, so that very large
/// tables do not keep the master busy.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

#[derive(Debug, thiserror::Error)]
pub(crate) enum FollowError {
    #[error("no name server knows a master with this brokerName and brokerClusterName")]
    NoMaster,
    #[error("the master at {address}: {error}")]
    Call { address: String, error: CallError },
    #[error("the master's answer cannot be read: {0}")]
    Body(#[from] BodyError),
    #[error("the master does not tell its {0}")]
    Figure(&'static str),
    #[error(
        "the master has another record at log offset {0}, so the two logs have parted; keep this store directory if its \
         last messages matter, and start the slave with an empty one"
    )]
    Parted(LogOffset),
    #[error(
        "mappedFileSizeCommitLog is {own} here and {master} at the master; set the master's, and start with an empty store directory"
    )]
    SegmentBytes { own: u64, master: u64 },
    #[error("the master's haListenPort at {address}: {error}")]
    Copying { address: String, error: LinkError },
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// Follows the master, also through its restarts. Returns if that cannot succeed without an operator.
pub(crate) async fn run(broker: &Arc<Broker>, slave: &Slave) -> FollowError {
    let registrations = &broker.name_servers.registrations;
    let _ = timeout(RETRY_AFTER, broker.registered()).await;
    loop {
        let addresses = addresses(&broker.config, registrations.master());
        let Err(error) = follow(broker, slave, addresses).await;
        match &error {
            FollowError::Parted(_) | FollowError::SegmentBytes { .. } => return error,
            FollowError::Link(link) | FollowError::Copying { error: link, .. } if link.is_lasting() => return error,
            _ => {}
        }
        // Once is not enough: a copy of the topics may still be on its way to the disk, and would undo it.
        on_lane(broker, tables::complete_topics).await;
        if slave.note_problem(error.to_string()) {
            warn!("the slave is not connected to its master, and keeps trying: {error}");
        }
        registrations.ask_for_master();
        sleep(RETRY_AFTER).await;
    }
}

/// Returns the master's addresses, from the settings and from what name servers have `told`.
fn addresses(config: &BrokerConfig, told: Option<MasterAddresses>) -> Option<MasterAddresses> {
    let Some(slaves) = config.replication.master_address.clone() else { return told };
    if !config.name_servers.is_empty() {
        return Some(MasterAddresses { slaves, ..told? });
    }
    let (host, port) = slaves.rsplit_once(':')?;
    Some(MasterAddresses { clients: format!("{host}:{}", port.parse::<u16>().ok()?.checked_sub(1)?), slaves })
}

async fn follow(
    broker: &Arc<Broker>,
    slave: &Slave,
    addresses: Option<MasterAddresses>,
) -> Result<Infallible, FollowError> {
    let MasterAddresses { clients, slaves } = addresses.ok_or(FollowError::NoMaster)?;
    // The tables come over the connection on which the logs were compared. Those of an emptied master would delete all topics.
    let mut master = MasterRequests::connect(clients).await?;
    slave.synced_to(broker.store.end()).await;
    comparing::meet(&broker.store, &mut master).await?;
    let tables = async {
        let ended = copy_tables(broker, &mut master).await;
        sleep(LAST_BYTES_WITHIN).await;
        ended
    };
    tokio::select! {
        ended = slave.follow(&slaves) => ended.map_err(|error| FollowError::Copying { address: slaves.clone(), error }),
        ended = tables => ended,
    }
}

async fn copy_tables(broker: &Arc<Broker>, master: &mut MasterRequests) -> Result<Infallible, FollowError> {
    let mut progress = ProgressCopy::default();
    loop {
        let began = Instant::now();
        unless_refused(tables::copy_topics(broker, master).await)?;
        unless_refused(tables::copy_groups(broker, master).await)?;
        unless_refused(progress.advance(broker, master).await)?;
        sleep((began.elapsed() * 10).clamp(PAUSES.0, PAUSES.1)).await;
    }
}

/// Leaves out a table that the master does not give, for example because it is too large. The log and the others are copied on.
fn unless_refused<T>(copied: Result<T, FollowError>) -> Result<Option<T>, FollowError> {
    match copied {
        Err(error @ (FollowError::Body(_) | FollowError::Call { error: CallError::Refused { .. }, .. })) => {
            warn!("a table of the master is not copied: {error}");
            Ok(None)
        }
        copied => copied.map(Some),
    }
}

/// Why a table was not changed. The slave only logs it, because the next copy tries again.
type TableError = Box<dyn std::error::Error + Send + Sync>;

/// Changes tables on a thread that may wait for the disk.
async fn on_lane(broker: &Arc<Broker>, change: impl FnOnce(&Broker) -> Result<(), TableError> + Send + 'static) {
    let changed = broker.clone();
    let changing = broker.role_work.spawn_blocking(move || change(&changed));
    if let Err(error) = changing.await.unwrap_or_else(|error| Err(error.into())) {
        warn!(%error, "the slave's tables are behind those of its master");
    }
}
