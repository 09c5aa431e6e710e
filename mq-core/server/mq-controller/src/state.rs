//! What the controller has decided about each group, and the commands that change it (rules 1 to 3 of
//! `docs/internals/replication.md`). Every name server applies the same commands in the same order, so a command must not
//! depend on the clock or on who is alive.

use std::collections::BTreeMap;

use mq_protocol::catalog::{CatalogChanges, CatalogCommand, CatalogQuery};
use mq_protocol::group::{GroupCommand, GroupProposal, GroupState, ProposalResult, Replica, ReplicaRegistration};
use mq_protocol::ids::{Epoch, GroupVersion, Incarnation, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, CatalogError, CatalogUsage};

/// Each command writes the whole state to the disk, and the state has to fit into one frame.
pub const MAX_GROUPS: usize = 256;
/// A master waits for every replica of the in-sync set, so a larger group is a mistake.
pub const MAX_REPLICAS: usize = 16;
/// The limit for a broker name, a cluster name and an address.
pub const MAX_NAME_BYTES: usize = 255;
/// Leaves room to count on within the Java `long` that carries an epoch.
const MAX_BOOTSTRAP_EPOCH: Epoch = Epoch(1 << 62);
/// Limit of broker names in a rejection.
const MAX_LISTED: usize = 8;

/// Why a command changes nothing.
#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error(
        "the controller has no group of this broker name (its groups: {0}); correct brokerName, or create the \
         group with `mq admin cluster bootstrap`"
    )]
    NoGroup(String),
    #[error(
        "the group exists already, and `mq cluster init` has prepared this directory to begin another one; start this \
         replica with an empty directory, or give it another brokerName"
    )]
    GroupExists,
    #[error("the group exists already")]
    AlreadyBootstrapped,
    #[error("a group has 1 to {MAX_REPLICAS} replicas, not {0}")]
    ReplicaCount(usize),
    #[error("the group belongs to the cluster {0}; correct brokerClusterName or brokerName")]
    OtherCluster(String),
    #[error("the controller has {MAX_GROUPS} groups, which is the limit; use other name servers")]
    TooManyGroups,
    #[error(
        "the group has {MAX_REPLICAS} replicas, which is the limit; remove a dead one with `mq admin cluster forget`"
    )]
    TooManyReplicas,
    #[error("the {what} takes {bytes} bytes, and the limit is {MAX_NAME_BYTES}; use a shorter one")]
    NameTooLong { what: &'static str, bytes: usize },
    #[error("the log ends in epoch {0}, and the limit is {MAX_BOOTSTRAP_EPOCH}; check the store directory")]
    EpochTooHigh(Epoch),
    #[error("the command was made for version {expected} of the group, which is now in version {current}; try again")]
    Stale { expected: GroupVersion, current: GroupVersion },
    #[error("another registration of this directory or address has come first; try again")]
    Overtaken,
    #[error("the group has no replica {0}")]
    NoReplica(ReplicaId),
    #[error("replica {0} is not in the in-sync set, so it may lack acknowledged messages; wait until it has caught up")]
    NotInSync(ReplicaId),
    #[error("replica {0} is in the in-sync set, so no loss has to be accepted; the controller elects it when it runs")]
    InSync(ReplicaId),
    #[error("replica {0} is not the master")]
    NotMaster(ReplicaId),
    #[error("replica {0} is the master")]
    IsMaster(ReplicaId),
    #[error("the master has to stay in the in-sync set")]
    MasterLeaves,
    #[error("replica {0} has registered again since its handshake with the master")]
    Restarted(ReplicaId),
    #[error(
        "replica {0} is the last one in the in-sync set, so no replica could lead without it; start it, or use `accept-loss`"
    )]
    LastInSync(ReplicaId),
    #[error(
        "the in-sync set would hold {size} and min would be {min}, so nothing could be committed; let another replica \
         catch up first, or choose a lower min"
    )]
    BelowMin { size: usize, min: usize },
    #[error("min has to be at least 1")]
    ZeroMin,
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// All groups, by broker name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ControllerState {
    groups: BTreeMap<String, GroupRecord>,
    /// The highest epoch and version of any deleted group. A new group counts on from them, so that it outranks a master
    /// of a deleted group with its name, and rejects late commands for that group.
    deleted_epoch: Epoch,
    deleted_version: GroupVersion,
    /// By cluster name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    catalogs: BTreeMap<String, Catalog>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupRecord {
    cluster: String,
    state: GroupState,
    /// The highest id that a replica has ever had.
    last_id: ReplicaId,
    /// An operator has set `min`, so the controller leaves it alone.
    is_min_fixed: bool,
    /// True from a bootstrap until a master can commit. An empty replica lacks nothing during that time.
    is_new: bool,
}

impl ControllerState {
    /// Takes the command whole and raises the group's version, or rejects it and changes nothing.
    pub fn apply(&mut self, proposal: &GroupProposal) -> ProposalResult {
        if let GroupCommand::ChangeCatalog(command) = &proposal.command {
            let rejection = self.change_catalog(&proposal.group, command).err();
            return ProposalResult { state: None, rejection: rejection.map(|rejection| rejection.to_string()) };
        }
        let rejection = match self.group_after(proposal) {
            Ok(group) if matches!(proposal.command, GroupCommand::Delete { .. }) => {
                self.groups.remove(&proposal.group);
                self.leave_catalog(&proposal.group);
                self.deleted_epoch = self.deleted_epoch.max(group.state.epoch);
                self.deleted_version = self.deleted_version.max(group.state.version);
                None
            }
            Ok(group) => {
                self.groups.insert(proposal.group.clone(), group);
                None
            }
            Err(rejection) => Some(rejection.to_string()),
        };
        ProposalResult { state: self.group(&proposal.group).cloned(), rejection }
    }

    /// Returns the decision on a command that [`Self::apply`] would reject.
    #[must_use]
    pub fn rejection(&self, proposal: &GroupProposal) -> Option<ProposalResult> {
        let rejection = self.group_after(proposal).err()?;
        Some(ProposalResult { state: self.group(&proposal.group).cloned(), rejection: Some(rejection.to_string()) })
    }

    #[must_use]
    pub fn group(&self, name: &str) -> Option<&GroupState> {
        self.groups.get(name).map(|group| &group.state)
    }

    /// Lists each group as its broker name, its cluster name and its state.
    pub fn groups(&self) -> impl Iterator<Item = (&str, &str, &GroupState)> {
        self.groups.iter().map(|(name, group)| (name.as_str(), group.cluster.as_str(), &group.state))
    }

    /// Returns the catalog version of a group's cluster. A cluster gets a catalog when its second group joins.
    pub(crate) fn catalog_version(&self, group: &str) -> Option<u64> {
        let cluster = &self.groups.get(group)?.cluster;
        match self.catalogs.get(cluster) {
            Some(catalog) => Some(catalog.version),
            None if self.brokers_in(cluster).count() > 1 => Some(0),
            None => None,
        }
    }

    pub(crate) fn catalog_changes(&self, query: &CatalogQuery) -> CatalogChanges {
        let empty = Catalog::default();
        self.catalogs.get(&query.cluster).unwrap_or(&empty).changes(query.after, self.brokers_in(&query.cluster))
    }

    pub(crate) fn catalog(&self, cluster: &str) -> Option<&Catalog> {
        self.catalogs.get(cluster)
    }

    pub(crate) fn has_users(&self) -> bool {
        self.catalogs.values().any(Catalog::has_users)
    }

    /// Returns the brokers of a cluster. A bootstrapped group is in no cluster until its first replica has registered.
    fn brokers_in<'s>(&'s self, cluster: &'s str) -> impl Iterator<Item = &'s str> {
        self.groups().filter(move |(_, own, _)| *own == cluster && !own.is_empty()).map(|(name, _, _)| name)
    }

    fn change_catalog(&mut self, group: &str, command: &CatalogCommand) -> Result<(), CommandError> {
        let cluster = self.groups.get(group).ok_or_else(|| self.no_group())?.cluster.clone();
        let catalog = self.catalogs.get(&cluster).cloned().unwrap_or_default();
        let catalog = catalog.after(group, command, CatalogUsage::of(self.catalogs.values()))?;
        self.catalogs.insert(cluster, catalog);
        Ok(())
    }

    /// A catalog is deleted with the last group of its cluster.
    fn leave_catalog(&mut self, deleted_group: &str) {
        self.catalogs.retain(|cluster, catalog| {
            catalog.seeded.remove(deleted_group);
            self.groups.values().any(|group| group.cluster == *cluster)
        });
    }

    fn group_after(&self, proposal: &GroupProposal) -> Result<GroupRecord, CommandError> {
        if let GroupCommand::Register(register) = &proposal.command {
            check_names(&proposal.group, register)?;
        }
        let mut group = match (self.groups.get(&proposal.group), &proposal.command) {
            (Some(group), command) => {
                let mut group = group.clone();
                group.take(command)?;
                group
            }
            (None, GroupCommand::Register(register)) => self.bootstrap_group(register)?,
            (None, GroupCommand::Bootstrap { replicas }) => self.empty_group(&proposal.group, *replicas)?,
            (None, _) => return Err(self.no_group()),
        };
        let state = &mut group.state;
        state.version.0 += 1;
        state.successor = state.successor.filter(|id| state.in_sync.contains(id));
        group.is_new &= state.master.is_none() || state.in_sync.len() < state.min;
        Ok(group)
    }

    fn no_group(&self) -> CommandError {
        let mut names: Vec<&str> = self.groups.keys().map(String::as_str).take(MAX_LISTED).collect();
        names.extend((self.groups.len() > MAX_LISTED).then_some("and more"));
        CommandError::NoGroup(if names.is_empty() { "none".into() } else { names.join(", ") })
    }

    fn bootstrap_group(&self, register: &ReplicaRegistration) -> Result<GroupRecord, CommandError> {
        let epoch = register.bootstrap.ok_or_else(|| self.no_group())?;
        if epoch > MAX_BOOTSTRAP_EPOCH {
            return Err(CommandError::EpochTooHigh(epoch));
        }
        let state = self.first_state(epoch, 1)?;
        let mut group = GroupRecord { cluster: register.cluster.clone(), state, ..GroupRecord::default() };
        let first = group.add(register);
        group.state.in_sync.insert(first);
        Ok(group)
    }

    /// Returns a group without replicas. Unless it is to have only one, it commits nothing before two are in sync.
    fn empty_group(&self, name: &str, replicas: usize) -> Result<GroupRecord, CommandError> {
        require(name.len() <= MAX_NAME_BYTES, CommandError::NameTooLong { what: "broker name", bytes: name.len() })?;
        require((1..=MAX_REPLICAS).contains(&replicas), CommandError::ReplicaCount(replicas))?;
        let state = self.first_state(Epoch(0), replicas.min(2))?;
        Ok(GroupRecord { state, is_new: true, ..GroupRecord::default() })
    }

    fn first_state(&self, epoch: Epoch, min: usize) -> Result<GroupState, CommandError> {
        require(self.groups.len() < MAX_GROUPS, CommandError::TooManyGroups)?;
        Ok(GroupState {
            epoch: epoch.max(self.deleted_epoch),
            version: self.deleted_version,
            min,
            ..GroupState::default()
        })
    }
}

fn check_names(group: &str, register: &ReplicaRegistration) -> Result<(), CommandError> {
    let names = [
        ("broker name", group),
        ("cluster name", &register.cluster),
        ("address for clients", &register.addresses.clients),
        ("address for slaves", &register.addresses.slaves),
    ];
    match names.into_iter().find(|(_, name)| name.len() > MAX_NAME_BYTES) {
        Some((what, name)) => Err(CommandError::NameTooLong { what, bytes: name.len() }),
        None => Ok(()),
    }
}

fn require(holds: bool, otherwise: CommandError) -> Result<(), CommandError> {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl GroupRecord {
    fn take(&mut self, command: &GroupCommand) -> Result<(), CommandError> {
        match command {
            GroupCommand::Register(register) => self.register(register),
            GroupCommand::Elect { version, to, gone } => self.elect(*version, *to, *gone),
            GroupCommand::Change { version, master, in_sync } => self.change(*version, *master, in_sync),
            GroupCommand::Transfer { to } => self.transfer(*to),
            GroupCommand::SetMin { min } => self.set_min(*min),
            GroupCommand::Forget { id } => self.forget(*id),
            GroupCommand::AcceptLoss { version, to } => self.accept_loss(*version, *to),
            GroupCommand::Bootstrap { .. } => Err(CommandError::AlreadyBootstrapped),
            GroupCommand::Delete { version } => self.require_version(*version),
            GroupCommand::ChangeCatalog(_) => Ok(()),
        }
    }

    fn register(&mut self, register: &ReplicaRegistration) -> Result<(), CommandError> {
        let state = &self.state;
        let predecessor = state.predecessor(register.token, &register.addresses.clients);
        require(register.replaces == predecessor, CommandError::Overtaken)?;
        let id = match state.replica_with(register.token) {
            Some((id, _)) => {
                self.restart(id, register);
                id
            }
            None => self.admit(register)?,
        };
        if self.is_new && register.is_empty && self.state.in_sync.is_empty() {
            self.state.in_sync.insert(id);
        }
        Ok(())
    }

    fn restart(&mut self, id: ReplicaId, register: &ReplicaRegistration) {
        self.cluster.clone_from(&register.cluster);
        let state = &mut self.state;
        state.replicas.entry(id).and_modify(|replica| {
            replica.incarnation.0 += 1;
            replica.addresses = register.addresses.clone();
        });
        state.master.take_if(|master| *master == id);
        let others = state.in_sync.iter().filter(|other| **other != id).count();
        // The first replica sends `bootstrap` until its first record is committed, so its empty log lacks nothing.
        let is_bootstrapping_alone = register.bootstrap.is_some() && others == 0;
        if (register.is_empty && !is_bootstrapping_alone) || (register.leaves && others >= state.min) {
            state.in_sync.remove(&id);
        }
    }

    /// Adds a directory that the controller does not know. A replica that had its address has lost its disk, unless
    /// the address is a dynamic one.
    fn admit(&mut self, register: &ReplicaRegistration) -> Result<ReplicaId, CommandError> {
        require(register.bootstrap.is_none(), CommandError::GroupExists)?;
        // The first replica of a bootstrapped group names its cluster.
        if self.last_id == ReplicaId(0) {
            self.cluster.clone_from(&register.cluster);
        }
        require(register.cluster == self.cluster, CommandError::OtherCluster(self.cluster.clone()))?;
        if let Some((replaced, _)) = register.replaces
            && !register.has_dynamic_address
        {
            self.remove(replaced);
        }
        require(self.state.replicas.len() < MAX_REPLICAS, CommandError::TooManyReplicas)?;
        Ok(self.add(register))
    }

    fn add(&mut self, register: &ReplicaRegistration) -> ReplicaId {
        self.last_id.0 += 1;
        let replica =
            Replica { token: register.token, incarnation: Incarnation(1), addresses: register.addresses.clone() };
        self.state.replicas.insert(self.last_id, replica);
        self.last_id
    }

    fn remove(&mut self, id: ReplicaId) {
        self.state.replicas.remove(&id);
        self.state.in_sync.remove(&id);
        self.state.master.take_if(|master| *master == id);
    }

    fn elect(&mut self, version: GroupVersion, to: ReplicaId, gone: Option<ReplicaId>) -> Result<(), CommandError> {
        self.require_version(version)?;
        self.require_in_sync(to)?;
        if let Some(gone) = gone.filter(|gone| *gone != to && self.state.in_sync.len() > self.state.min) {
            self.state.in_sync.remove(&gone);
        }
        self.begin_epoch(to);
        Ok(())
    }

    fn begin_epoch(&mut self, master: ReplicaId) {
        self.state.epoch.0 += 1;
        self.state.master = Some(master);
        self.state.successor = None;
    }

    fn change(
        &mut self,
        version: GroupVersion,
        master: ReplicaId,
        in_sync: &BTreeMap<ReplicaId, Incarnation>,
    ) -> Result<(), CommandError> {
        self.require_version(version)?;
        require(self.state.master == Some(master), CommandError::NotMaster(master))?;
        require(in_sync.contains_key(&master), CommandError::MasterLeaves)?;
        for (id, incarnation) in in_sync.iter().filter(|(id, _)| !self.state.in_sync.contains(id)) {
            require(self.replica(*id)?.incarnation == *incarnation, CommandError::Restarted(*id))?;
        }
        let size = in_sync.len();
        let min = self.state.min;
        // An empty disk can take the set below `min`. From there the set may grow step by step.
        require(size >= min.min(self.state.in_sync.len()), CommandError::BelowMin { size, min })?;
        self.state.in_sync = in_sync.keys().copied().collect();
        if size >= 3 && !self.is_min_fixed {
            self.state.min = 2;
        }
        Ok(())
    }

    fn transfer(&mut self, to: Option<ReplicaId>) -> Result<(), CommandError> {
        if let Some(to) = to {
            self.require_in_sync(to)?;
            require(self.state.master != Some(to), CommandError::IsMaster(to))?;
        }
        self.state.successor = to;
        Ok(())
    }

    fn set_min(&mut self, min: usize) -> Result<(), CommandError> {
        let size = self.state.in_sync.len();
        require(min > 0, CommandError::ZeroMin)?;
        require(min <= size.max(self.state.min), CommandError::BelowMin { size, min })?;
        self.state.min = min;
        self.is_min_fixed = true;
        Ok(())
    }

    fn forget(&mut self, id: ReplicaId) -> Result<(), CommandError> {
        self.replica(id)?;
        if self.state.in_sync.contains(&id) {
            let size = self.state.in_sync.len() - 1;
            let min = self.state.min;
            require(size > 0, CommandError::LastInSync(id))?;
            require(self.state.master != Some(id), CommandError::IsMaster(id))?;
            require(size >= min, CommandError::BelowMin { size, min })?;
        }
        self.remove(id);
        Ok(())
    }

    fn accept_loss(&mut self, version: GroupVersion, to: ReplicaId) -> Result<(), CommandError> {
        self.require_version(version)?;
        self.replica(to)?;
        require(!self.state.in_sync.contains(&to), CommandError::InSync(to))?;
        self.state.in_sync = [to].into();
        self.is_new = false;
        self.begin_epoch(to);
        Ok(())
    }

    fn replica(&self, id: ReplicaId) -> Result<&Replica, CommandError> {
        self.state.replicas.get(&id).ok_or(CommandError::NoReplica(id))
    }

    fn require_in_sync(&self, id: ReplicaId) -> Result<(), CommandError> {
        self.replica(id)?;
        require(self.state.in_sync.contains(&id), CommandError::NotInSync(id))
    }

    fn require_version(&self, expected: GroupVersion) -> Result<(), CommandError> {
        require(expected == self.state.version, CommandError::Stale { expected, current: self.state.version })
    }
}
