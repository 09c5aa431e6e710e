//! openraft's vote, log and state in one JSON file that is replaced whole. The state is its own snapshot.
//!
//! A write blocks the thread of openraft on purpose: a leader whose disk hangs falls silent, and its peers replace it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, io};

use mq_protocol::group::{GroupProposal, ProposalResult};
use mq_protocol::random::random_u64;
use openraft::storage::{LogFlushed, LogState, RaftLogStorage, RaftStateMachine, Snapshot};
use openraft::{
    BasicNode, Entry, EntryPayload, LogId, RaftLogReader, RaftSnapshotBuilder, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership, Vote,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::state::ControllerState;

pub(crate) const FILE_NAME: &str = "controller.json";
const FORMAT: u32 = 1;

/// A random number of a name server's directory. A name server that has lost its disk therefore has a new one.
pub(crate) type NodeId = u64;

openraft::declare_raft_types!(
    pub(crate) RaftTypes: D = GroupProposal, R = ProposalResult, NodeId = NodeId, Node = BasicNode, SnapshotData = AppliedState
);

type StorageResult<T> = Result<T, StorageError<NodeId>>;

/// The outcome of all entries up to `last`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppliedState {
    last: Option<LogId<NodeId>>,
    membership: StoredMembership<NodeId, BasicNode>,
    /// The lowest id of the first voters. It tells this controller from any other one.
    controller_id: Option<NodeId>,
    groups: ControllerState,
}

impl AppliedState {
    pub(crate) fn into_snapshot(self) -> Snapshot<RaftTypes> {
        let snapshot_id = self.last.map(|last| last.to_string()).unwrap_or_default();
        let meta = SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone(), snapshot_id };
        Snapshot { meta, snapshot: Box::new(self) }
    }

    fn apply(&mut self, entry: Entry<RaftTypes>) -> ProposalResult {
        self.last = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Normal(proposal) => return self.groups.apply(&proposal),
            EntryPayload::Membership(members) => {
                self.controller_id = self.controller_id.or(members.voter_ids().min());
                self.membership = StoredMembership::new(self.last, members);
            }
            EntryPayload::Blank => {}
        }
        ProposalResult::default()
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct RaftStoreContents {
    format: u32,
    id: NodeId,
    vote: Option<Vote<NodeId>>,
    purged: Option<LogId<NodeId>>,
    log: BTreeMap<u64, Entry<RaftTypes>>,
    applied: AppliedState,
    /// openraft may purge the log before it installs the snapshot that replaces the entries. A power cut between the
    /// two must not find the file without both, so the entries are only hidden until `applied` covers them.
    #[serde(skip)]
    hidden: Option<LogId<NodeId>>,
}

impl RaftStoreContents {
    fn purge_what_is_applied(&mut self) {
        let applied = self.applied.last;
        if let Some(hidden) = self.hidden.take_if(|hidden| applied.is_some_and(|last| last.index >= hidden.index)) {
            self.log = self.log.split_off(&(hidden.index + 1));
            self.purged = Some(hidden);
        }
    }

    fn is_shown(&self, entry: &Entry<RaftTypes>) -> bool {
        self.hidden.is_none_or(|hidden| entry.log_id.index > hidden.index)
    }
}

#[derive(Clone)]
pub(crate) struct RaftStore(Arc<RaftStoreInner>);

struct RaftStoreInner {
    path: PathBuf,
    id: NodeId,
    /// Locked during a write, so only the thread of openraft may take it.
    contents: Mutex<RaftStoreContents>,
    groups: watch::Sender<Arc<ControllerState>>,
    controller_id: OnceLock<NodeId>,
    writing_since: Mutex<Option<Instant>>,
}

impl RaftStore {
    /// Reads the directory's file, or creates it with a new id.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join(FILE_NAME);
        let contents = match fs::read(&path) {
            Ok(bytes) => parse(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => create(&path),
            Err(error) => Err(error),
        };
        let contents =
            contents.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        Ok(Self(Arc::new(RaftStoreInner {
            path,
            id: contents.id,
            groups: watch::Sender::new(Arc::new(contents.applied.groups.clone())),
            controller_id: contents.applied.controller_id.map_or_else(OnceLock::new, OnceLock::from),
            contents: Mutex::new(contents),
            writing_since: Mutex::new(None),
        })))
    }

    pub(crate) fn id(&self) -> NodeId {
        self.0.id
    }

    /// `None` until this name server has applied the first entry of a controller. It never waits for the disk.
    pub(crate) fn controller_id(&self) -> Option<NodeId> {
        self.0.controller_id.get().copied()
    }

    /// The groups as this name server has applied them. Reading them never waits for the disk.
    pub(crate) fn groups(&self) -> watch::Receiver<Arc<ControllerState>> {
        self.0.groups.subscribe()
    }

    /// For how long the present write has run. Zero if there is none.
    pub(crate) fn writing_for(&self) -> Duration {
        self.0.writing_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn save(&self, change: impl FnOnce(&mut RaftStoreContents)) -> io::Result<()> {
        let mut contents = self.0.contents.lock();
        change(&mut contents);
        contents.purge_what_is_applied();
        *self.0.writing_since.lock() = Some(Instant::now());
        let written = write(&self.0.path, &contents);
        *self.0.writing_since.lock() = None;
        written
    }

    fn not_saved(&self, error: &io::Error) -> StorageError<NodeId> {
        StorageIOError::write(&io::Error::other(format!("{}: {error}", self.0.path.display()))).into()
    }

    fn applied(&self) -> AppliedState {
        self.0.contents.lock().applied.clone()
    }

    fn publish(&self) {
        let AppliedState { controller_id, groups, .. } = self.applied();
        if let Some(id) = controller_id {
            self.0.controller_id.get_or_init(|| id);
        }
        self.0.groups.send_replace(Arc::new(groups));
    }
}

/// It is read before the rest. Otherwise a newer layout would count as damage, whose remedy is to empty the directory.
#[derive(Deserialize)]
struct FormatField {
    format: u32,
}

fn parse(bytes: &[u8]) -> io::Result<RaftStoreContents> {
    let wrong = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let damaged = |error: serde_json::Error| {
        wrong(format!("the file is damaged ({error}); see docs/operate/repairs.md#a-name-server-has-lost-its-disk"))
    };
    let FormatField { format } = serde_json::from_slice(bytes).map_err(damaged)?;
    if format > FORMAT {
        return Err(wrong(format!(
            "the file has format {format}, and this release reads formats up to {FORMAT}; nothing was changed: start the \
             newer release that wrote it, or see docs/operate/upgrading.md#downgrade"
        )));
    }
    serde_json::from_slice(bytes).map_err(damaged)
}

fn create(path: &Path) -> io::Result<RaftStoreContents> {
    // Tools that read JSON numbers as doubles show an id below 2^53 exactly.
    let id = (random_u64() % (1 << 53)).max(1);
    let contents = RaftStoreContents { format: FORMAT, id, ..RaftStoreContents::default() };
    write(path, &contents)?;
    Ok(contents)
}

fn write(path: &Path, contents: &RaftStoreContents) -> io::Result<()> {
    // Only the owner may read the file, because the catalog contains the users' signing keys.
    mq_files::replace_private(path, &serde_json::to_vec(contents)?)
}

impl RaftLogReader<RaftTypes> for RaftStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> StorageResult<Vec<Entry<RaftTypes>>> {
        let contents = self.0.contents.lock();
        let wanted = contents.log.values().filter(|entry| range.contains(&entry.log_id.index));
        Ok(wanted.filter(|entry| contents.is_shown(entry)).cloned().collect())
    }
}

impl RaftLogStorage<RaftTypes> for RaftStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> StorageResult<LogState<RaftTypes>> {
        let contents = self.0.contents.lock();
        let purged = contents.hidden.or(contents.purged);
        let last = contents.log.values().next_back().filter(|entry| contents.is_shown(entry));
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.map(|entry| entry.log_id).or(purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<NodeId>) -> StorageResult<()> {
        self.save(|contents| contents.vote = Some(*vote)).map_err(|error| self.not_saved(&error))
    }

    async fn read_vote(&mut self) -> StorageResult<Option<Vote<NodeId>>> {
        Ok(self.0.contents.lock().vote)
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<RaftTypes>) -> StorageResult<()>
    where
        I: IntoIterator<Item = Entry<RaftTypes>> + Send,
        I::IntoIter: Send,
    {
        let entries = entries.into_iter().map(|entry| (entry.log_id.index, entry));
        self.save(|contents| contents.log.extend(entries)).map_err(|error| self.not_saved(&error))?;
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<NodeId>) -> StorageResult<()> {
        self.save(|contents| contents.log.retain(|index, _| *index < from.index))
            .map_err(|error| self.not_saved(&error))
    }

    async fn purge(&mut self, up_to: LogId<NodeId>) -> StorageResult<()> {
        self.save(|contents| contents.hidden = Some(up_to)).map_err(|error| self.not_saved(&error))
    }
}

impl RaftSnapshotBuilder<RaftTypes> for RaftStore {
    async fn build_snapshot(&mut self) -> StorageResult<Snapshot<RaftTypes>> {
        Ok(self.applied().into_snapshot())
    }
}

impl RaftStateMachine<RaftTypes> for RaftStore {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> StorageResult<(Option<LogId<NodeId>>, StoredMembership<NodeId, BasicNode>)> {
        let applied = self.applied();
        Ok((applied.last, applied.membership))
    }

    /// The outcome reaches the disk with the next write. After a crash openraft applies the entries again.
    async fn apply<I>(&mut self, entries: I) -> StorageResult<Vec<ProposalResult>>
    where
        I: IntoIterator<Item = Entry<RaftTypes>> + Send,
        I::IntoIter: Send,
    {
        let decisions = entries.into_iter().map(|entry| self.0.contents.lock().applied.apply(entry)).collect();
        self.publish();
        Ok(decisions)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<Box<AppliedState>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<NodeId, BasicNode>,
        applied: Box<AppliedState>,
    ) -> StorageResult<()> {
        self.save(|contents| contents.applied = *applied).map_err(|error| self.not_saved(&error))?;
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<Option<Snapshot<RaftTypes>>> {
        let applied = self.applied();
        Ok(applied.last.is_some().then(|| applied.into_snapshot()))
    }
}

#[cfg(test)]
#[path = "raft_store_tests.rs"]
mod tests;
