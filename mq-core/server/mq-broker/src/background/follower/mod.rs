//! The work of a slave: it finds its master, compares the two logs, and then copies the log and the tables.

mod addresses;
mod log_comparison;
mod log_start;
mod master;
mod progress;
mod queues;
mod tables;
mod users;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_net::RpcError;
use mq_protocol::body::BodyError;
use mq_protocol::ids::LogOffset;
use mq_replica::{ReplicationConnectionError, ReplicationSlave};
use tokio::time::{sleep, timeout};
use tracing::warn;

use self::addresses::MasterAddressCandidates;
use self::log_start::SlaveLogStartSync;
use self::master::MasterClient;
use self::progress::SlaveProgressSync;
use self::users::SlaveUserSync;
pub(crate) use self::users::forward_user_change;
use crate::broker::Broker;

/// Pause between attempts to reach the master.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A master that stops closes its port for clients first, and then sends the rest of its log.
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The limits of the pause between two copies of the tables. It is ten times as long as the last copy took, so that
/// very large tables do not keep the master busy.
const COPY_INTERVAL_BOUNDS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// How long a master's port for slaves has to be the only open one before the slave copies the log without the tables.
/// A master that is starting may open it first.
const CLIENT_PORT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub(crate) enum FollowError {
    #[error("no name server knows a master with this brokerName and brokerClusterName")]
    NoMaster,
    #[error("the master at {address}: {error}")]
    Call { address: String, error: RpcError },
    #[error("the broker at {0} is not the master of this brokerName")]
    OtherBroker(String),
    #[error("the connection to the master is in plain text; set tlsMode=preferred or enforcing")]
    PlainText,
    #[error("the ends of the master's queues cannot be stored: {0}")]
    Queues(TableError),
    #[error("the master's response cannot be read: {0}")]
    Body(#[from] BodyError),
    #[error("the master does not report its {0}")]
    MissingStat(&'static str),
    #[error(
        "the master has another record at log offset {0}, so the two logs have diverged; keep this store directory if \
         its last messages matter, and start the slave with an empty one"
    )]
    Diverged(LogOffset),
    #[error(
        "mappedFileSizeCommitLog is {own} here and {master} at the master; set the master's, and start with an empty \
         store directory"
    )]
    SegmentBytes { own: u64, master: u64 },
    #[error("the master's haListenPort at {address}: {error}")]
    Copying { address: String, error: ReplicationConnectionError },
    #[error(transparent)]
    Link(#[from] ReplicationConnectionError),
}

/// Follows the master, also through its restarts. Returns if that cannot succeed without an operator.
pub(crate) async fn run(broker: &Arc<Broker>, slave: &ReplicationSlave) -> FollowError {
    let registrations = &broker.peers.name_servers.registrations;
    let _ = timeout(RETRY_INTERVAL, broker.registered()).await;
    loop {
        let addresses = MasterAddressCandidates::new(&broker.settings.config, registrations.master());
        let Err(error) = follow(broker, slave, addresses).await;
        match &error {
            FollowError::Diverged(_) | FollowError::SegmentBytes { .. } => return error,
            FollowError::Link(link) | FollowError::Copying { error: link, .. } if link.is_fatal() => return error,
            _ => {}
        }
        // Once is not enough: a copy of the topics may still be on its way to the disk, and would undo it.
        change_tables(broker, |broker| tables::complete_topics(&broker.log.store, &broker.metadata, &*broker.clock))
            .await;
        if slave.note_problem(error.to_string()) {
            warn!("the slave is not connected to its master, and keeps trying: {error}");
        }
        registrations.request_master_address();
        sleep(RETRY_INTERVAL).await;
    }
}

async fn follow(
    broker: &Arc<Broker>,
    slave: &ReplicationSlave,
    addresses: Option<MasterAddressCandidates>,
) -> Result<Infallible, FollowError> {
    let addresses = addresses.ok_or(FollowError::NoMaster)?;
    // The tables come over the connection on which the logs were compared. Those of an emptied master would delete all
    // topics.
    let mut master = match addresses.connect().await {
        Ok(master) => master,
        Err(unreachable) => {
            change_tables(broker, |broker| {
                tables::complete_topics(&broker.log.store, &broker.metadata, &*broker.clock)
            })
            .await;
            Box::pin(copy_only_log(slave, &addresses, unreachable)).await?
        }
    };
    slave.synced_to(broker.log.store.end()).await;
    log_comparison::compare_logs(&broker.log.store, &mut master).await?;
    // On a full disk, each of the next steps may end the connection.
    let mut log_start = SlaveLogStartSync::default();
    log_start.advance(&broker.log.store, slave, &mut master).await?;
    queues::copy_starts(&broker.log, &broker.replication, &mut master).await?;
    // The settings come first, or this slave could expire old log files that the master's retention still keeps.
    tables::copy_settings(broker, &mut master).await?;
    let tables = async {
        let ended = copy_tables(broker, slave, &mut master, &mut log_start).await;
        slave.set_caught_up(false);
        sleep(LOG_DRAIN_TIMEOUT).await;
        ended
    };
    tokio::select! {
        ended = copy_log(slave, &addresses) => Err(ended),
        ended = tables => ended,
    }
}

async fn copy_log(slave: &ReplicationSlave, addresses: &MasterAddressCandidates) -> FollowError {
    let Err(error) = slave.follow(&addresses.slaves).await;
    FollowError::Copying { address: addresses.slaves.clone(), error }
}

/// Copies the log of a master whose port for clients is `unreachable`, as Apache's slave does. Returns once that port
/// responds.
async fn copy_only_log(
    slave: &ReplicationSlave,
    addresses: &MasterAddressCandidates,
    unreachable: FollowError,
) -> Result<MasterClient, FollowError> {
    if !addresses.accepts_slaves().await {
        return Err(unreachable);
    }
    let connecting = async {
        loop {
            sleep(RETRY_INTERVAL).await;
            if let Ok(master) = addresses.connect().await {
                return master;
            }
        }
    };
    let copying = async {
        sleep(CLIENT_PORT_TIMEOUT).await;
        match slave.find_divergence(&addresses.slaves).await {
            Ok(None) => {}
            Ok(Some(at)) => return FollowError::Diverged(at),
            Err(error) => return FollowError::Copying { address: addresses.slaves.clone(), error },
        }
        warn!(
            "the slave copies only the log, without topics, consumer offsets and the offsets of expired queues; let it \
             reach the master's listenPort before you promote it: {unreachable}"
        );
        copy_log(slave, addresses).await
    };
    tokio::select! {
        master = connecting => Ok(master),
        ended = copying => Err(ended),
    }
}

async fn copy_tables(
    broker: &Arc<Broker>,
    slave: &ReplicationSlave,
    master: &mut MasterClient,
    log_start: &mut SlaveLogStartSync,
) -> Result<Infallible, FollowError> {
    let mut progress = SlaveProgressSync::default();
    let mut users = SlaveUserSync::default();
    loop {
        let began = Instant::now();
        users.copy(broker, master).await?;
        unless_rejected(tables::copy_topics(broker, master).await)?;
        tables::copy_settings(broker, master).await?;
        unless_rejected(tables::copy_groups(broker, master).await)?;
        unless_rejected(tables::copy_cluster(broker, master).await)?;
        unless_rejected(progress.advance(broker, master).await)?;
        unless_rejected(log_start.advance(&broker.log.store, slave, master).await)?;
        slave.set_caught_up(progress.has_caught_up(broker.log.store.visible()));
        sleep((began.elapsed() * 10).clamp(COPY_INTERVAL_BOUNDS.0, COPY_INTERVAL_BOUNDS.1)).await;
    }
}

/// Skips a table whose request the master rejects, for example because it is too large. The log and the other tables
/// are still copied.
fn unless_rejected<T>(copied: Result<T, FollowError>) -> Result<Option<T>, FollowError> {
    match copied {
        Err(error @ (FollowError::Body(_) | FollowError::Call { error: RpcError::Rejected { .. }, .. })) => {
            warn!("a table of the master is not copied: {error}");
            Ok(None)
        }
        copied => copied.map(Some),
    }
}

/// Why a table was not changed. The slave only logs it, because the next copy tries again.
type TableError = Box<dyn std::error::Error + Send + Sync>;

/// Changes tables on a thread that may wait for the disk.
async fn change_tables(broker: &Arc<Broker>, change: impl FnOnce(&Broker) -> Result<(), TableError> + Send + 'static) {
    if let Err(error) = broker.run_blocking(change).await {
        warn!(%error, "the slave's tables are behind those of its master");
    }
}
