//! The controller as a component of a name server: it joins the heartbeats with the openraft node, and proposes the
//! elections that follow from them. `requests.rs` decodes the requests that reach it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_net::{Connector, Readiness};
use mq_protocol::group::{
    GroupCommand, GroupProposal, GroupState, HeartbeatResponse, ProposalResult, ReplicaGroupReport,
    ReplicaGroupReports, ReplicaHeartbeat,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::bootstrap::{BootstrapError, WaitingReplicas};
use crate::config::ControllerConfig;
use crate::error::ControllerError;
use crate::failover;
use crate::liveness::{CHECK_INTERVAL, ConnectionId, GroupLiveness, HeartbeatTable, Liveness};
use crate::node::RaftNode;

/// The time between two checks while an election may be due.
const URGENT_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The controller as one name server sees it. The counts may be old while it has no leader.
#[derive(Clone, Copy, Debug)]
pub struct ControllerStats {
    pub has_leader: bool,
    pub is_leader: bool,
    pub voters: usize,
    pub groups: usize,
    pub groups_without_master: usize,
}

pub struct Controller {
    pub(crate) config: ControllerConfig,
    pub(crate) node: RaftNode,
    /// Whoever follows the node's state in this table reads the state under this lock, so that the table never goes
    /// back.
    alive: Mutex<HeartbeatTable>,
    waiting: Mutex<WaitingReplicas>,
    started: Instant,
    /// Wakes the watch when the connection of a replica ends.
    closed: Notify,
    is_cut_off: watch::Sender<bool>,
}

impl Controller {
    /// Opens the directory and starts the thread of openraft, which reaches its peers through `connector`.
    pub fn open(config: ControllerConfig, connector: Connector) -> io::Result<Arc<Self>> {
        let node = RaftNode::start(&config, connector)?;
        let alive = Mutex::new(HeartbeatTable::new(config.heartbeat_timeout));
        Ok(Arc::new(Self {
            config,
            node,
            alive,
            waiting: Mutex::default(),
            started: Instant::now(),
            closed: Notify::new(),
            is_cut_off: watch::Sender::new(false),
        }))
    }

    /// Elects masters until `shutdown`, or until the controller's file cannot be written. It has to run on the runtime
    /// that reads the heartbeats, because it takes its own delays for theirs.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) -> io::Result<()> {
        let outcome = tokio::select! {
            biased;
            () = shutdown.cancelled() => Ok(()),
            error = self.node.failure() => Err(error),
            () = self.watch() => Ok(()),
        };
        self.node.stop().await;
        outcome
    }

    /// Returns a channel that is true while this name server reaches no majority of its peers, and also gets no
    /// heartbeat from an in-sync replica of some group. The others may then have elected a master that this name server
    /// does not know.
    #[must_use]
    pub fn cut_off(&self) -> watch::Receiver<bool> {
        self.is_cut_off.subscribe()
    }

    /// A name server is ready while the controller has a leader and this node votes.
    pub fn readiness(&self) -> Readiness {
        if self.node.leader().is_none() || !self.node.reaches_majority() {
            return Err("the controller has no leader that this name server reaches");
        }
        let votes = self.node.voters().iter().any(|(id, _)| *id == self.node.id());
        if votes { Ok(()) } else { Err("this name server does not vote in the controller") }
    }

    #[must_use]
    pub fn stats(&self) -> ControllerStats {
        let leader = self.node.leader();
        let state = self.node.state();
        let groups = state.groups().count();
        let groups_without_master = state.groups().filter(|(_, _, group)| group.master.is_none()).count();
        ControllerStats {
            has_leader: leader.is_some(),
            is_leader: leader.is_some_and(|leader| leader.id == self.node.id()),
            voters: self.node.voters().len(),
            groups,
            groups_without_master,
        }
    }

    fn set_cut_off(&self, is_cut_off: bool) {
        let has_changed = self.is_cut_off.send_if_modified(|held| std::mem::replace(held, is_cut_off) != is_cut_off);
        match (has_changed, is_cut_off) {
            (true, true) => tracing::warn!("this name server is cut off, and makes clients ask the others for routes"),
            (true, false) => tracing::info!("this name server is no longer cut off"),
            (false, _) => {}
        }
    }

    pub fn connection_closed(&self, connection: ConnectionId) {
        if self.alive.lock().closed(connection, self.started.elapsed()) {
            self.closed.notify_one();
        }
    }

    /// Waits neither for openraft nor for the disk.
    pub(crate) fn heartbeat(&self, heartbeat: &ReplicaHeartbeat, connection: ConnectionId) -> HeartbeatResponse {
        self.alive.lock().on_heartbeat(&self.node.state(), heartbeat, connection, self.started.elapsed());
        let (state, observed) = self.observe(&heartbeat.group).unzip();
        if state.is_none() {
            self.waiting.lock().on_heartbeat(heartbeat, self.started.elapsed());
        }
        let observed = observed.unwrap_or_default();
        let leading = self.node.require_leading();
        let is_leader = leading.is_ok();
        let other_leader = if let Err(ControllerError::NotLeader(address)) = leading { Some(address) } else { None };
        let catalog_version = self.node.state().catalog_version(&heartbeat.group);
        HeartbeatResponse {
            state,
            candidates: observed.candidates(),
            full: observed.full(),
            is_leader,
            other_leader,
            catalog_version,
        }
    }

    fn observe(&self, name: &str) -> Option<(GroupState, GroupLiveness)> {
        let mut alive = self.alive.lock();
        let group = self.node.state().group(name)?.clone();
        let observed = alive.observe(name, &group, self.started.elapsed());
        Some((group, observed))
    }

    /// Decides the command of a replica or an operator.
    pub(crate) async fn decide(&self, mut proposal: GroupProposal) -> Result<ProposalResult, ControllerError> {
        self.node.require_leading()?;
        // This command is not logged, because it may have signing keys.
        if matches!(proposal.command, GroupCommand::ChangeCatalog(_)) {
            return self.node.propose(proposal).await;
        }
        if let GroupCommand::Bootstrap { replicas } = proposal.command {
            return self.bootstrap(proposal, replicas).await;
        }
        // A rejected replica tries again ten times a second, and each entry of the log costs a sync on every name
        // server.
        if matches!(proposal.command, GroupCommand::Register(_))
            && self.node.state().rejection(&proposal).is_some()
            && let Some(rejection) = self.node.confirmed_state().await?.rejection(&proposal)
        {
            return Ok(rejection);
        }
        match self.observe(&proposal.group) {
            Some((group, observed)) => match failover::validate(proposal.command, &group, &observed) {
                Ok(command) => proposal.command = command,
                Err(reason) => return Ok(ProposalResult { state: Some(group), rejection: Some(reason) }),
            },
            // A group that the leader has not applied yet must not be deleted without a look at its heartbeats.
            None if matches!(proposal.command, GroupCommand::Delete { .. }) => {
                let rejection = self.node.confirmed_state().await?.rejection(&proposal);
                return rejection.ok_or(ControllerError::NoLeader);
            }
            // A leader that has just started may not have applied the group yet, and knows nobody who has been up.
            None => {
                if let GroupCommand::Register(register) = &mut proposal.command {
                    register.leaves = false;
                }
            }
        }
        self.propose(proposal).await
    }

    /// A rejection is final. An error says that the replicas are not there yet.
    async fn bootstrap(&self, proposal: GroupProposal, replicas: usize) -> Result<ProposalResult, ControllerError> {
        if let Some(rejection) = self.node.confirmed_state().await?.rejection(&proposal) {
            return Ok(rejection);
        }
        let checked = self.waiting.lock().check(&proposal.group, replicas, self.started.elapsed());
        match checked {
            Ok(()) => self.propose(proposal).await,
            Err(reason @ BootstrapError::HasData) => {
                Ok(ProposalResult { state: None, rejection: Some(reason.to_string()) })
            }
            Err(reason) => Err(ControllerError::NotBootstrapped(reason)),
        }
    }

    async fn propose(&self, proposal: GroupProposal) -> Result<ProposalResult, ControllerError> {
        let decision = self.node.propose(proposal.clone()).await?;
        let GroupProposal { group, command } = proposal;
        let command = serde_json::to_string(&command).unwrap_or_default();
        match (&decision.rejection, &decision.state) {
            (None, Some(GroupState { epoch, master, in_sync, .. })) => {
                let master = master.map(|id| id.0);
                let in_sync = in_sync.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
                tracing::info!(group, %epoch, master, in_sync, command, "the controller has changed a group");
            }
            (None, None) => tracing::info!(group, "the controller has deleted a group"),
            (reason, _) => {
                tracing::debug!(group, command, reason, "the controller has rejected a command")
            }
        }
        Ok(decision)
    }

    pub(crate) async fn groups(&self) -> Result<ReplicaGroupReports, ControllerError> {
        let confirmed = self.node.confirmed_state().await?;
        let reports = confirmed.groups().filter_map(|(name, cluster, _)| {
            let (state, observed) = self.observe(name)?;
            Some((name.to_owned(), ReplicaGroupReport { cluster: cluster.to_owned(), state, alive: observed.alive() }))
        });
        Ok(reports.collect())
    }

    /// Checks every group repeatedly. Proposals run beside it, one for each group at most.
    async fn watch(self: &Arc<Self>) {
        let mut changes = self.node.groups.clone();
        let mut proposals = JoinSet::new();
        let mut proposing = BTreeSet::new();
        loop {
            while let Some(done) = proposals.try_join_next() {
                proposing.remove(&done.expect("a proposal does not panic"));
            }
            let (due, pause) = self.check_groups();
            for proposal in due.into_iter().filter(|proposal| proposing.insert(proposal.group.clone())) {
                proposals.spawn(Arc::clone(self).propose_own(proposal));
            }
            tokio::select! {
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                () = self.closed.notified() => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }

    /// Returns the name of the group. The next check proposes a failed command again, if it is still due.
    async fn propose_own(self: Arc<Self>, proposal: GroupProposal) -> String {
        let group = proposal.group.clone();
        if let Err(rejection) = self.propose(proposal).await {
            tracing::debug!(group, %rejection, "an election is not decided");
        }
        group
    }

    /// Returns the commands that are due, and the time until the next check. Without a group there is no such time.
    fn check_groups(&self) -> (Vec<GroupProposal>, Option<Duration>) {
        let leads = self.node.require_leading().is_ok();
        let mut alive = self.alive.lock();
        alive.retain_groups(&self.node.state());
        let mut due = Vec::new();
        let mut pause = None;
        let mut misses_replica = false;
        for (name, _, group) in self.node.state().groups() {
            let observed = alive.observe(name, group, self.started.elapsed());
            misses_replica |= group.in_sync.iter().any(|id| observed.liveness(*id) == Liveness::Dead);
            let command = failover::next_command(group, &observed);
            let is_urgent = leads && (command.is_some() || failover::is_urgent(group, &observed));
            pause = Some(if is_urgent { URGENT_CHECK_INTERVAL } else { pause.unwrap_or(CHECK_INTERVAL) });
            if leads && let Some(command) = command {
                due.push(GroupProposal { group: name.to_owned(), command });
            }
        }
        self.set_cut_off(misses_replica && !self.node.reaches_majority());
        (due, pause)
    }
}
