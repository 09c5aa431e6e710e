//! `mq admin cluster`: its subcommands, and the code of those that change or verify a replica group.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use mq_admin::{Admin, ReplicaLogMismatch, ReplicaQueueEndMismatch, verify_replica_status};
use mq_protocol::group::{GroupCommand, GroupState, LogRange, Replica, ReplicaGroupReport, ReplicaStatus};
use mq_protocol::ids::ReplicaId;

use super::group_status::join_ids;
use super::{brokers, replicas, sender};
use crate::options::confirmation::ConfirmationFlag;
use crate::options::time::parse_duration;
use crate::output::OutputTable;

/// How long `transfer` waits. A leadership transfer takes less than a second, unless the disks are very slow.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Subcommand)]
pub(super) enum ClusterSubcommand {
    /// Lists every broker with its version, messages per second, and messages of today and yesterday.
    List,
    /// Shows masters and slaves: their roles, how much of the log each has, and which are in sync.
    Status {
        /// Also query the replica at this address, which the name servers may not know. Can be repeated.
        #[arg(long, value_name = "ADDRESS")]
        replica: Vec<String>,
    },
    /// Sends messages to each broker and measures how long that takes.
    Latency {
        /// The number of messages to send to each broker.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        count: u32,
    },
    /// Creates a replica group from empty replicas that are running. Fails if the group exists, or a replica has data.
    Bootstrap(BootstrapOptions),
    /// Deletes a replica group from the controller. All its replicas must be stopped. Their directories stay as they are.
    Delete {
        /// The brokerName of the group.
        broker_name: String,
        #[command(flatten)]
        confirmation: ConfirmationFlag,
    },
    /// Transfers the leadership of a replica group, and waits until the new master leads.
    Transfer {
        /// The new master's id [default: any other replica that is in sync].
        id: Option<ReplicaId>,
        #[command(flatten)]
        group: ReplicaGroupSelector,
    },
    /// Changes the controller's settings for a replica group.
    #[command(subcommand)]
    Set(ReplicaGroupSetSubcommand),
    /// Removes a stopped replica from its group.
    Forget {
        id: ReplicaId,
        #[command(flatten)]
        group: ReplicaGroupSelector,
    },
    /// Elects an out-of-sync replica as master (an unclean election). The messages that it lacks are lost.
    AcceptLoss {
        id: ReplicaId,
        #[command(flatten)]
        group: ReplicaGroupSelector,
        #[command(flatten)]
        confirmation: ConfirmationFlag,
    },
    /// Compares the logs of a group's replicas by their checksums. Fails if they differ, or a replica is unreachable.
    Verify {
        #[command(flatten)]
        group: ReplicaGroupSelector,
    },
}

#[derive(Debug, Args)]
pub(super) struct BootstrapOptions {
    /// The brokerName of the replicas.
    broker_name: String,
    /// How many empty replicas must be running. With two or more, every acknowledged message has at least two copies.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    replicas: u8,
    /// Succeed if the group exists already.
    #[arg(long)]
    if_missing: bool,
    /// Wait this long, such as 90s or 5m, for the name servers and the replicas, and until the replicas are in sync.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
}

#[derive(Debug, Subcommand)]
pub(super) enum ReplicaGroupSetSubcommand {
    /// Sets how many replicas must have a message before it is acknowledged.
    Min {
        count: usize,
        #[command(flatten)]
        group: ReplicaGroupSelector,
    },
}

#[derive(Debug, Args)]
pub(super) struct ReplicaGroupSelector {
    /// The broker name of the replica group [default: the only one].
    #[arg(long)]
    broker: Option<String>,
}

impl ReplicaGroupSelector {
    async fn find(&self, admin: &Admin) -> Result<(String, ReplicaGroupReport)> {
        let controller = admin.controller().await?;
        let (name, group) = controller.group(self.broker.as_deref())?;
        Ok((name.to_owned(), group.clone()))
    }
}

impl ClusterSubcommand {
    pub(super) fn is_mutating(&self) -> bool {
        matches!(
            self,
            Self::Bootstrap(_)
                | Self::Delete { .. }
                | Self::Transfer { .. }
                | Self::Set(_)
                | Self::Forget { .. }
                | Self::AcceptLoss { .. }
        )
    }
}

pub(super) async fn cluster(admin: &Admin, command: &ClusterSubcommand) -> Result<OutputTable> {
    match command {
        ClusterSubcommand::List => brokers::clusters(admin).await,
        ClusterSubcommand::Status { replica } => replicas::status(admin, replica).await,
        ClusterSubcommand::Latency { count } => sender::latency(admin, *count).await,
        ClusterSubcommand::Bootstrap(options) => bootstrap(admin, options).await,
        ClusterSubcommand::Delete { broker_name, confirmation } => delete(admin, broker_name, confirmation).await,
        ClusterSubcommand::Transfer { id, group } => transfer(admin, group, *id).await,
        ClusterSubcommand::Set(ReplicaGroupSetSubcommand::Min { count, group }) => set_min(admin, group, *count).await,
        ClusterSubcommand::Forget { id, group } => forget(admin, group, *id).await,
        ClusterSubcommand::AcceptLoss { id, group, confirmation } => accept_loss(admin, group, *id, confirmation).await,
        ClusterSubcommand::Verify { group } => verify(admin, group).await,
    }
}

async fn bootstrap(admin: &Admin, options: &BootstrapOptions) -> Result<OutputTable> {
    let began = Instant::now();
    let name = &options.broker_name;
    let replicas = usize::from(options.replicas);
    let is_created = admin.bootstrap_group(name, replicas, options.wait.unwrap_or_default()).await?;
    ensure!(is_created || options.if_missing, "{name} exists already, so nothing was done; --if-missing accepts that");
    let outcome = if is_created { "is created" } else { "exists already" };
    let Some(wait) = options.wait else { return Ok(OutputTable::done(format!("{name} {outcome}"))) };
    let state = admin.wait_in_sync(name, replicas, wait.saturating_sub(began.elapsed())).await?;
    Ok(OutputTable::done(format!("{name} {outcome}: in sync {}, min {}", join_ids(&state.in_sync), state.min)))
}

async fn delete(admin: &Admin, name: &str, confirmation: &ConfirmationFlag) -> Result<OutputTable> {
    let version = admin.controller().await?.group(Some(name))?.1.state.version;
    confirmation.wait_for(&format!("The controller will forget {name} and which of its replicas are in sync"), name)?;
    admin.change_group(name, GroupCommand::Delete { version }).await?;
    Ok(OutputTable::done(format!("{name} is deleted; the directories of its replicas still have its messages")))
}

async fn transfer(admin: &Admin, selector: &ReplicaGroupSelector, to: Option<ReplicaId>) -> Result<OutputTable> {
    let (name, ReplicaGroupReport { state, alive, .. }) = selector.find(admin).await?;
    let other = state.in_sync.intersection(&alive).copied().find(|id| state.master != Some(*id));
    let to = to
        .or(other)
        .with_context(|| format!("no other replica of {name} runs and is in sync, so none can take over"))?;
    find_replica(&name, &state, to)?;
    ensure!(alive.contains(&to), "replica {to} of {name} is not running, so it cannot take over; start it");
    if state.master == Some(to) {
        return Ok(OutputTable::done(format!("replica {to} is the master of {name} already")));
    }
    let state = admin.transfer(&name, to, TRANSFER_TIMEOUT).await?;
    Ok(OutputTable::done(format!("replica {to} is the master of {name} in epoch {}", state.epoch)))
}

async fn set_min(admin: &Admin, selector: &ReplicaGroupSelector, min: usize) -> Result<OutputTable> {
    let (name, _) = selector.find(admin).await?;
    let state = admin.change_group(&name, GroupCommand::SetMin { min }).await?;
    let consequence = match min {
        1 => "a master without slaves acknowledges messages that have one copy",
        _ if min >= state.replicas.len() => "sends stop while any replica is down",
        _ => "sends stop while fewer replicas are in sync",
    };
    Ok(OutputTable::done(format!("min of {name} is {min}: {consequence}")))
}

async fn forget(admin: &Admin, selector: &ReplicaGroupSelector, id: ReplicaId) -> Result<OutputTable> {
    let (name, before) = selector.find(admin).await?;
    find_replica(&name, &before.state, id)?;
    let state = admin.change_group(&name, GroupCommand::Forget { id }).await?;
    Ok(OutputTable::done(format!(
        "replica {id} is forgotten; the replicas of {name} are {}",
        join_ids(state.replicas.keys())
    )))
}

async fn accept_loss(
    admin: &Admin,
    selector: &ReplicaGroupSelector,
    to: ReplicaId,
    confirmation: &ConfirmationFlag,
) -> Result<OutputTable> {
    let (name, ReplicaGroupReport { state, alive, .. }) = selector.find(admin).await?;
    let replica = find_replica(&name, &state, to)?;
    ensure!(
        !state.in_sync.contains(&to),
        "replica {to} of {name} is in sync, so it can lead without a loss; nothing was done"
    );
    if let Some(complete) = state.in_sync.intersection(&alive).next() {
        bail!(
            "replica {complete} of {name} runs and has every acknowledged message, so no loss is needed; nothing was done"
        );
    }
    let status =
        admin.status_of(replica).await.with_context(|| format!("replica {to} must be running to become the master"))?;
    let loss = describe_loss(&state, &status);
    confirmation.wait_for(&format!("Replica {to} becomes the master of {name}. {loss}"), &name)?;
    let state = admin.change_group(&name, GroupCommand::AcceptLoss { version: state.version, to }).await?;
    let mut text = format!("replica {to} is elected as the master of {name} in epoch {}. {loss}", state.epoch);
    if state.min > 1 {
        text += &format!(". Sends wait until {} replicas are in sync, or for `mq admin cluster set min 1`", state.min);
    }
    Ok(OutputTable::done(text))
}

/// Describes what is lost if the replica with this status leads.
fn describe_loss(state: &GroupState, status: &ReplicaStatus) -> String {
    let mut text = format!(
        "Its log ends at {}. All that was acknowledged after that is lost for good: messages, half messages of committed \
         transactions, verdicts and consumer offsets. New messages get the queue offsets of the lost ones, so restart the consumers",
        status.end
    );
    if !state.in_sync.is_empty() {
        text += &format!(
            ". Empty the directory of each replica that was in sync ({}) before it starts again",
            join_ids(&state.in_sync)
        );
    }
    text
}

fn find_replica<'s>(name: &str, state: &'s GroupState, id: ReplicaId) -> Result<&'s Replica> {
    let missing = || format!("{name} has no replica {id}; its replicas are {}", join_ids(state.replicas.keys()));
    state.replicas.get(&id).with_context(missing)
}

async fn verify(admin: &Admin, selector: &ReplicaGroupSelector) -> Result<OutputTable> {
    let (name, ReplicaGroupReport { state, .. }) = selector.find(admin).await?;
    let addresses: Vec<String> = state.replicas.values().map(|replica| replica.addresses.clients.clone()).collect();
    let mut statuses = Vec::new();
    for ((id, replica), status) in state.replicas.iter().zip(admin.replica_statuses(&addresses).await) {
        let status = status.and_then(|status| verify_replica_status(replica, status));
        statuses
            .push(status.with_context(|| format!("cannot compare the logs: replica {id} of {name} does not respond"))?);
    }
    ensure!(statuses.len() > 1, "{name} has one replica, so there is nothing to compare");
    let range = common_range(&statuses);
    ensure!(
        range.from < range.to,
        "the replicas of {name} have no committed byte in common yet; wait until all are in sync"
    );
    if let Some(ReplicaLogMismatch { range, checksums }) = admin.compare_logs(&addresses, range).await? {
        let sums = state.replicas.keys().zip(checksums).map(|(id, sum)| format!("replica {id} has {:08x}", sum.crc32));
        bail!(
            "the logs of {name} differ first between offsets {} and {}: {}. Stop the replica that differs from the others, \
             and run `mq store repair` on it. If that does not help, start it with an empty directory",
            range.from,
            range.to,
            sums.collect::<Vec<_>>().join(", ")
        );
    }
    if let Some(ReplicaQueueEndMismatch { topic, queue_id, ends }) = admin.compare_queues(&addresses).await? {
        let ends = state.replicas.keys().zip(ends).map(|(id, end)| format!("offset {end} at replica {id}"));
        bail!(
            "the replicas of {name} disagree about topic {topic} queue {queue_id}, which continues with {}. If all are in \
             sync, start the replica that differs from the others with an empty directory",
            ends.collect::<Vec<_>>().join(", ")
        );
    }
    let ids = join_ids(state.replicas.keys());
    Ok(OutputTable::done(format!(
        "replicas {ids} of {name} have the same log from offset {} to {}",
        range.from, range.to
    )))
}

/// The committed bytes that all of these replicas have.
fn common_range(statuses: &[ReplicaStatus]) -> LogRange {
    LogRange {
        from: statuses.iter().map(|status| status.min).max().unwrap_or_default(),
        to: statuses.iter().map(|status| status.committed.min(status.durable)).min().unwrap_or_default(),
    }
}
