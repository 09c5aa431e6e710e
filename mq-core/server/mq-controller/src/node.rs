//! This name server's openraft node. It runs on a thread of its own, and every call to it has a time limit.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use mq_net::Connector;
use mq_protocol::command::Command;
use mq_protocol::group::{ControllerMemberChange, ControllerMembers, GroupProposal, ProposalResult};
use openraft::error::Fatal;
use openraft::{Config, Raft, SnapshotPolicy};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::config::{ControllerConfig, PeerList};
use crate::error::ControllerError;
use crate::members::{self, MEMBERSHIP_CHANGE_TIMEOUT};
use crate::membership_change;
use crate::raft_net::LocalRaftEndpoint;
use crate::raft_store::{FILE_NAME, NodeId, RaftStore, RaftTypes};
use crate::state::ControllerState;

/// A leader without a majority goes on calling itself the leader, so no caller waits longer. mqadmin waits for 3 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounds the log of a leader that has just lost its majority.
const MAX_UNDECIDED: u64 = 64;
/// The log is purged after this many entries. A peer that lags by more than `KEPT_ENTRIES` then gets the whole state.
const SNAPSHOT_ENTRIES: u64 = 32;
const KEPT_ENTRIES: u64 = 8;
/// Limit of one Raft append, so that it fits into a frame even if every command has the maximum size.
const MAX_ENTRIES_PER_APPEND: u64 = 8;
/// A leader sends this many heartbeats within one peer timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 5;

/// A name server that leads the controller, or is believed to.
pub(crate) struct LeaderInfo {
    pub(crate) id: NodeId,
    pub(crate) address: String,
}

pub(crate) struct RaftNode {
    raft: Raft<RaftTypes>,
    store: RaftStore,
    endpoint: LocalRaftEndpoint,
    pub(crate) peers: PeerList,
    pub(crate) groups: watch::Receiver<Arc<ControllerState>>,
    reaches_majority: Arc<AtomicBool>,
    stop: CancellationToken,
    /// Cancelled once the thread has released the directory.
    ended: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl RaftNode {
    pub(crate) fn start(config: &ControllerConfig, connector: Connector) -> io::Result<Self> {
        let peers = PeerList::from_config(config)?;
        let in_directory =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", config.directory.display()));
        let lock = take_directory(&config.directory).map_err(in_directory)?;
        let store = RaftStore::open(&config.directory)?;
        let endpoint = LocalRaftEndpoint {
            id: store.id(),
            peers: peers.hash(),
            address: peers.own.clone(),
            connector,
            store: store.clone(),
            membership_lock: Arc::default(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let stop = CancellationToken::new();
        let ended = CancellationToken::new();
        let (started, raft) = mpsc::channel();
        let reaches_majority = Arc::new(AtomicBool::new(true));
        let timing = raft_config(config.peer_timeout, peers.rank())?;
        let work = run(
            store.clone(),
            endpoint.clone(),
            peers.clone(),
            timing,
            reaches_majority.clone(),
            started,
            stop.clone(),
        );
        let end = ended.clone().drop_guard();
        std::thread::Builder::new().name("controller".into()).spawn(move || {
            runtime.block_on(work);
            runtime.shutdown_background();
            drop((lock, end));
        })?;
        let raft = raft.recv().map_err(io::Error::other).flatten().map_err(in_directory)?;
        let _stop_on_drop = stop.clone().drop_guard();
        Ok(Self { raft, groups: store.groups(), store, endpoint, peers, reaches_majority, stop, ended, _stop_on_drop })
    }

    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.ended.cancelled().await;
    }

    /// Logs each change of the leader. Returns when openraft has failed, for example because the disk is full.
    pub(crate) async fn failure(&self) -> io::Error {
        let mut metrics = self.raft.metrics();
        let mut logged = None;
        loop {
            let is_closed = metrics.changed().await.is_err();
            if let Err(fatal) = &metrics.borrow().running_state {
                return io::Error::other(format!("the controller has failed: {fatal}"));
            }
            if is_closed {
                return io::Error::other("the thread of the controller has panicked");
            }
            if let Some(leader) = self.leader().filter(|leader| logged != Some(leader.id)) {
                tracing::info!(leader = leader.address, "the controller has a leader");
                logged = Some(leader.id);
            }
        }
    }

    /// The groups as this name server knows them. They may be old.
    pub(crate) fn state(&self) -> Arc<ControllerState> {
        Arc::clone(&self.groups.borrow())
    }

    pub(crate) fn id(&self) -> NodeId {
        self.endpoint.id
    }

    /// Names this node only while a majority responds to it.
    pub(crate) fn leader(&self) -> Option<LeaderInfo> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let id = metrics.current_leader?;
        if id == self.id() {
            let has_majority =
                metrics.millis_since_quorum_ack.is_some_and(|ms| Duration::from_millis(ms) < RESPONSE_TIMEOUT);
            return has_majority.then(|| LeaderInfo { id, address: self.peers.own.clone() });
        }
        Some(LeaderInfo { id, address: metrics.membership_config.membership().get_node(&id)?.addr.clone() })
    }

    /// Returns false if this name server and the peers that it reaches are no majority. An election does not change the
    /// result.
    pub(crate) fn reaches_majority(&self) -> bool {
        self.reaches_majority.load(Ordering::Relaxed)
    }

    /// Lists the voters by id and address.
    pub(crate) fn voters(&self) -> Vec<(NodeId, String)> {
        let config = Arc::clone(&self.raft.metrics().borrow().membership_config);
        let address = |id, stored: &str| if id == self.id() { self.peers.own.clone() } else { stored.to_owned() };
        let voters = config.nodes().filter(|(id, _)| config.voter_ids().any(|voter| voter == **id));
        voters.map(|(id, node)| (*id, address(*id, &node.addr))).collect()
    }

    pub(crate) fn require_leading(&self) -> Result<(), ControllerError> {
        self.require_disk()?;
        match self.leader() {
            Some(leader) if leader.id == self.id() => Ok(()),
            Some(leader) => Err(ControllerError::NotLeader(leader.address)),
            None => Err(ControllerError::NoLeader),
        }
    }

    /// Requests would pile up in openraft's unbounded channel while its thread is blocked.
    fn require_disk(&self) -> Result<(), ControllerError> {
        if self.store.writing_for() < RESPONSE_TIMEOUT { Ok(()) } else { Err(ControllerError::DiskHangs) }
    }

    pub(crate) async fn propose(&self, proposal: GroupProposal) -> Result<ProposalResult, ControllerError> {
        self.require_leading()?;
        if self.undecided() >= MAX_UNDECIDED {
            return Err(ControllerError::Backlog(MAX_UNDECIDED));
        }
        match timeout(RESPONSE_TIMEOUT, self.raft.client_write(proposal)).await {
            Ok(Ok(written)) => Ok(written.data),
            // A leader that was replaced may have sent the entry to a peer, which can still commit it.
            Ok(Err(_)) | Err(_) => Err(ControllerError::Undecided),
        }
    }

    /// The change goes on in a task, so that the retry of a request that has timed out finds it done.
    pub(crate) async fn change_members(
        &self,
        change: ControllerMemberChange,
    ) -> Result<ControllerMembers, ControllerError> {
        self.require_leading()?;
        let applying = Box::pin(membership_change::apply(self.raft.clone(), self.endpoint.clone(), change));
        let task = tokio::spawn(timeout(MEMBERSHIP_CHANGE_TIMEOUT, applying));
        match timeout(RESPONSE_TIMEOUT, task).await {
            Ok(Ok(Ok(outcome))) => outcome,
            _ => Err(ControllerError::Undecided),
        }
    }

    fn undecided(&self) -> u64 {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.last_log_index.unwrap_or(0).saturating_sub(metrics.last_applied.map_or(0, |applied| applied.index))
    }

    /// Returns the groups after a majority has confirmed that this node leads.
    pub(crate) async fn confirmed_state(&self) -> Result<Arc<ControllerState>, ControllerError> {
        // A leader that has restarted keeps its term, and does not know yet how much of its log was committed.
        let logged = self.raft.metrics().borrow().last_log_index;
        let confirm = async {
            loop {
                self.require_leading()?;
                // One attempt gives the peers only one peer timeout to respond.
                if self.raft.ensure_linearizable().await.is_ok() {
                    self.raft
                        .wait(None)
                        .applied_index_at_least(logged, "")
                        .await
                        .map_err(|_| ControllerError::NoLeader)?;
                    return Ok(self.state());
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(RESPONSE_TIMEOUT, confirm).await.unwrap_or(Err(ControllerError::NoLeader))
    }

    pub(crate) async fn serve_peer(&self, command: &Command) -> Result<Bytes, ControllerError> {
        self.require_disk()?;
        timeout(RESPONSE_TIMEOUT, self.endpoint.serve(&self.raft, command))
            .await
            .unwrap_or(Err(ControllerError::DiskHangs))
    }
}

/// Locks the directory, and removes the temporary files of writes that a crash has interrupted.
fn take_directory(directory: &Path) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    let lock = File::create(directory.join("controller.lock"))?;
    lock.try_lock().map_err(|error| match error {
        fs::TryLockError::WouldBlock => io::Error::other("another name server uses the directory; give each its own"),
        fs::TryLockError::Error(error) => error,
    })?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(FILE_NAME) && name.ends_with(".tmp")) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(lock)
}

/// openraft uses `heartbeat_interval` as the timeout of an append, and checks its timers every 1.5 times that. A
/// follower starts an election after twice the election timeout. So the election timeout is as short as openraft
/// allows, and [`run_timers`] does what has to happen more promptly.
fn raft_config(peer_timeout: Duration, rank: u64) -> io::Result<Config> {
    // openraft draws its timeout once per process, and two nodes with equal timers can tie for ever (its issue 1838).
    let timeout_ms = peer_timeout.as_millis() as u64 * (10 + rank) / 10;
    let config = Config {
        enable_heartbeat: false,
        heartbeat_interval: timeout_ms,
        election_timeout_min: timeout_ms + 1,
        election_timeout_max: timeout_ms + 2,
        install_snapshot_timeout: 5_000,
        max_payload_entries: MAX_ENTRIES_PER_APPEND,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
        max_in_snapshot_log_to_keep: KEPT_ENTRIES,
        replication_lag_threshold: SNAPSHOT_ENTRIES,
        ..Config::default()
    };
    config.validate().map_err(io::Error::other)
}

/// Sends a leader's heartbeats, and starts a follower's first election without waiting for openraft's next check.
/// openraft repeats an election that fails. Runs until openraft stops.
async fn run_timers(raft: &Raft<RaftTypes>) -> Result<(), Fatal<NodeId>> {
    let peer_timeout = Duration::from_millis(raft.config().heartbeat_interval);
    loop {
        sleep(peer_timeout / HEARTBEATS_PER_TIMEOUT).await;
        let has_lost_leader = raft.with_raft_state(move |state| {
            let is_silent = state.vote_last_modified().is_some_and(|last_seen| last_seen.elapsed() > 2 * peer_timeout);
            state.server_state.is_follower() && state.vote_ref().is_committed() && is_silent
        });
        if has_lost_leader.await? {
            raft.trigger().elect().await?;
        } else {
            // openraft ignores this unless the node leads.
            raft.trigger().heartbeat().await?;
        }
    }
}

async fn open(store: RaftStore, endpoint: LocalRaftEndpoint, config: Config) -> io::Result<Raft<RaftTypes>> {
    let config = Arc::new(config);
    let raft = Raft::new(endpoint.id, config, endpoint, store.clone(), store).await.map_err(io::Error::other)?;
    // openraft counts toward the next purge from each start, so frequent restarts would let the log grow.
    let applied = raft.with_raft_state(|state| state.committed).await.map_err(io::Error::other)?;
    if let Some(up_to) = applied.and_then(|applied| applied.index.checked_sub(KEPT_ENTRIES)) {
        raft.trigger().purge_log(up_to).await.map_err(io::Error::other)?;
    }
    Ok(raft)
}

async fn run(
    store: RaftStore,
    endpoint: LocalRaftEndpoint,
    peers: PeerList,
    config: Config,
    reaches_majority: Arc<AtomicBool>,
    started: mpsc::Sender<io::Result<Raft<RaftTypes>>>,
    stop: CancellationToken,
) {
    let opened = open(store, endpoint.clone(), config).await;
    let raft = opened.as_ref().ok().cloned();
    if let (Ok(()), Some(raft)) = (started.send(opened), raft) {
        let members = members::reconcile(&raft, &endpoint, &peers, &reaches_majority);
        stop.run_until_cancelled(async { tokio::join!(members, run_timers(&raft)) }).await;
        // `RaftNode::failure` has reported an error of openraft's task already.
        let _ = raft.shutdown().await;
    }
}
