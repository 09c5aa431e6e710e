//! What the replicas of one broker, their controller and operators' tools tell each other. Only Checkback has
//! these bodies, so they are strict JSON. `docs/internals/replication.md` has the rules behind them.
//!
//! | request | to | body | response |
//! |---|---|---|---|
//! | REPLICA_HEARTBEAT | every name server | [`ReplicaHeartbeat`] | [`HeartbeatResponse`] |
//! | GROUP_COMMAND | the controller's leader | [`GroupProposal`] | [`ProposalResult`] |
//! | GET_GROUPS | the controller's leader | none | [`ReplicaGroupReports`] |
//! | CHANGE_CONTROLLER_MEMBERS | the controller's leader | [`ControllerMemberChange`] | [`ControllerMembers`] |
//! | GET_REPLICA_STATUS | a replica | none | [`ReplicaStatus`] |
//! | GET_LOG_CHECKSUM | a replica | [`LogRange`] | [`LogChecksum`] |
//! | GET_LOG_BYTES | a replica | [`LogRange`] | the bytes, up to the end of their file |
//! | GET_QUEUE_RANGES | any broker | the last topic of the previous page as text, or none | a list of [`QueueRange`], sorted by topic; the last page is empty |
//! | FORWARDED_FOR | a replica, one-way, first on its connection | [`ForwardedClientAnnouncement`] | none |

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::catalog::CatalogCommand;
use crate::command::Command;
use crate::ids::{DirectoryToken, Epoch, GroupVersion, Incarnation, LogOffset, QueueId, QueueOffset, ReplicaId};

/// How often a replica sends a [`ReplicaHeartbeat`] to each name server.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// Reads one of these bodies. [`crate::body::to_json`] writes them.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_slice(body)
}

/// What the controller has decided about the replicas of one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupState {
    pub epoch: Epoch,
    pub version: GroupVersion,
    pub master: Option<ReplicaId>,
    /// The replicas that have every committed byte. Only they can become the master.
    pub in_sync: BTreeSet<ReplicaId>,
    /// Nothing is committed while `in_sync` is smaller.
    pub min: usize,
    /// The replica to which an operator wants the master to hand over.
    pub successor: Option<ReplicaId>,
    pub replicas: BTreeMap<ReplicaId, Replica>,
}

impl GroupState {
    /// Orders the states of a group. The epoch comes first, because a controller that lost its disks counts versions
    /// anew.
    #[inline]
    #[must_use]
    pub fn age(&self) -> (Epoch, GroupVersion) {
        (self.epoch, self.version)
    }

    #[inline]
    #[must_use]
    pub fn replica_with(&self, token: DirectoryToken) -> Option<(ReplicaId, &Replica)> {
        self.replicas.iter().find(|(_, replica)| replica.token == token).map(|(id, replica)| (*id, replica))
    }

    /// Returns the registration that a directory replaces by registering: its own last one, or else that of the replica
    /// which had its address for clients.
    #[inline]
    #[must_use]
    pub fn predecessor(&self, token: DirectoryToken, clients: &str) -> Option<(ReplicaId, Incarnation)> {
        let mut replicas = self.replicas.iter().map(|(id, replica)| (*id, replica));
        let at_address = || replicas.find(|(_, replica)| replica.addresses.clients == clients);
        self.replica_with(token).or_else(at_address).map(|(id, replica)| (id, replica.incarnation))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    pub token: DirectoryToken,
    pub incarnation: Incarnation,
    pub addresses: ReplicaAddresses,
}

/// Where a replica listens, each as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaAddresses {
    pub clients: String,
    pub slaves: String,
}

impl ReplicaAddresses {
    /// Returns the port for clients on the host for slaves (`brokerIP2`). Other replicas send their requests there.
    #[must_use]
    pub fn for_replicas(&self) -> String {
        match (self.slaves.rsplit_once(':'), self.clients.rsplit_once(':')) {
            (Some((host, _)), Some((_, port))) => format!("{host}:{port}"),
            _ => self.clients.clone(),
        }
    }
}

/// A replica has started, or has stepped down as the master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaRegistration {
    pub cluster: String,
    /// An unknown token gets a new id, and replaces a replica that had the same address for clients.
    pub token: DirectoryToken,
    pub addresses: ReplicaAddresses,
    /// The address is an IP that another replica may have had before, as in a container. Such a registration replaces
    /// nobody.
    #[serde(default)]
    pub has_dynamic_address: bool,
    /// The replica's log has no byte.
    pub is_empty: bool,
    /// This is the first registration of its process, so its disk may be an older one. The controller's leader clears
    /// the flag unless another replica of the in-sync set has been up for a while.
    pub leaves: bool,
    /// `mq cluster init` has chosen this replica to begin the group. The value is the last epoch in its log.
    pub bootstrap: Option<Epoch>,
    /// The [`GroupState::predecessor`] as the replica knows it. The controller rejects the registration if it has
    /// another one, so that a late or repeated registration does nothing.
    pub replaces: Option<(ReplicaId, Incarnation)>,
}

/// A change of a group. One with a `version` is rejected in any other version, so that a late or repeated one does
/// nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum GroupCommand {
    Register(ReplicaRegistration),
    /// The controller names a master from the in-sync set. `gone` is a dead master.
    Elect {
        version: GroupVersion,
        to: ReplicaId,
        gone: Option<ReplicaId>,
    },
    /// The master sets the in-sync set. A replica that joins has to have this incarnation.
    Change {
        version: GroupVersion,
        master: ReplicaId,
        in_sync: BTreeMap<ReplicaId, Incarnation>,
    },
    /// An operator asks the master to hand over to a replica of the in-sync set. `None` withdraws the request.
    Transfer {
        to: Option<ReplicaId>,
    },
    SetMin {
        min: usize,
    },
    /// An operator removes a replica that is not alive.
    Forget {
        id: ReplicaId,
    },
    /// An operator makes a replica outside of the in-sync set the master, and accepts the loss of what only the set
    /// has.
    AcceptLoss {
        version: GroupVersion,
        to: ReplicaId,
    },
    /// An operator creates the group. The controller's leader proposes it once this many empty replicas wait for it.
    Bootstrap {
        replicas: usize,
    },
    /// An operator deletes a group of which no replica is alive.
    Delete {
        version: GroupVersion,
    },
    /// The master changes the catalog of its cluster. The group and its version stay as they are.
    ChangeCatalog(CatalogCommand),
}

/// An operator's change of the name servers that are the controller. Each value is a `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ControllerMemberChange {
    Add(String),
    Remove(String),
}

/// The name servers that vote after a [`ControllerMemberChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ControllerMembers {
    pub addresses: BTreeSet<String>,
    /// False if they were the same before.
    pub has_changed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupProposal {
    /// The broker name.
    pub group: String,
    pub command: GroupCommand,
}

/// The leader's response to a [`GroupProposal`]. Other name servers reject it with CONTROLLER_NOT_LEADER.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProposalResult {
    /// The group right after the command. `None`: there is no such group.
    pub state: Option<GroupState>,
    /// Why the command changed nothing, and what to do.
    pub rejection: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaHeartbeat {
    pub group: String,
    pub token: DirectoryToken,
    /// `None` until the replica's registration is accepted. Only a heartbeat with the controller's number shows that it
    /// lives.
    pub incarnation: Option<Incarnation>,
    /// The end of its log.
    pub end: LogOffset,
    /// False while its store is not open, and while it stops.
    pub can_lead: bool,
    /// True if its disk has no room for the next file of the log. It is elected only if nobody else can be.
    pub is_full: bool,
}

/// What one name server knows. It may be old.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeartbeatResponse {
    pub state: Option<GroupState>,
    /// The replicas whose heartbeats arrive here and say that they can lead and have room.
    pub candidates: BTreeSet<ReplicaId>,
    /// The replicas whose heartbeats arrive here and say that their disk is full.
    pub full: BTreeSet<ReplicaId>,
    /// This name server believes that it leads the controller.
    pub is_leader: bool,
    /// The address of the leader, if this name server knows that another one leads.
    pub other_leader: Option<String>,
    /// The version of the cluster's catalog. `None`: the cluster has needed none, because it has only this group.
    pub catalog_version: Option<u64>,
}

/// All groups of a controller, by broker name.
pub type ReplicaGroupReports = BTreeMap<String, ReplicaGroupReport>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaGroupReport {
    pub cluster: String,
    pub state: GroupState,
    /// The replicas whose heartbeats reach the controller's leader.
    pub alive: BTreeSet<ReplicaId>,
}

/// A stretch of a log that one master wrote. It ends where the next one begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EpochStart {
    pub epoch: Epoch,
    pub start: LogOffset,
    /// A random number of that master. It tells this epoch from the one with the same number in another group's log.
    pub nonce: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReplicaRole {
    /// It is not registered, or its group has no master.
    #[default]
    Waiting,
    Slave,
    /// It is elected, and its epoch's first record is not committed yet.
    Elected,
    Master,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaStatus {
    pub group: String,
    /// Tells this replica from another one that had its address.
    pub token: DirectoryToken,
    pub id: Option<ReplicaId>,
    pub role: ReplicaRole,
    /// The highest epoch that it has seen.
    pub epoch: Epoch,
    pub epochs: Vec<EpochStart>,
    pub min: LogOffset,
    pub end: LogOffset,
    pub durable: LogOffset,
    pub committed: LogOffset,
    /// The version of the program.
    pub release: String,
    /// On a master: its connected slaves.
    pub slaves: BTreeMap<ReplicaId, SlaveProgress>,
    /// True if too few other replicas live and have room, so that the group needs this one's disk.
    pub is_needed: bool,
    /// True if it keeps its disk reserve because too many in-sync replicas are full.
    pub replicas_full: bool,
    /// Why it neither leads nor follows.
    pub problem: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SlaveProgress {
    pub acknowledged: LogOffset,
    /// For how long the slave has been late with an acknowledgement.
    pub lag_ms: u64,
}

/// Committed bytes of the log, at most [`LogRange::MAX_BYTES`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRange {
    pub from: LogOffset,
    pub to: LogOffset,
}

impl LogRange {
    pub const MAX_BYTES: u64 = 64 << 20;
    /// The limit for GET_LOG_BYTES, whose response has the bytes themselves.
    pub const MAX_FETCHED_BYTES: u64 = 1 << 20;
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogChecksum {
    pub crc32: u32,
}

/// The offsets of a queue that has had messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueRange {
    pub topic: String,
    pub queue_id: QueueId,
    /// The broker's log has no message of the queue below this offset. It is 0 while the log has a deletion of the
    /// topic.
    pub start: QueueOffset,
    /// The offset of the queue's next message.
    pub end: QueueOffset,
}

/// Says that another replica passes on the requests of this client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedClientAnnouncement {
    pub client: SocketAddr,
    /// True if the client has shown a node certificate to the sender. It only counts if the sender is a node.
    #[serde(default)]
    pub is_node: bool,
    /// The epoch in which the sender takes the receiver for the master. The receiver passes the requests on only to the
    /// master of a later epoch, so that they never go round in a circle.
    pub epoch: Epoch,
}

/// The epoch of each replica group's master, by broker name. A name server adds it to its responses with routes and
/// with clusters. So a client knows which brokers may fail over, and which of two name servers is right.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MasterEpochs(pub BTreeMap<String, Epoch>);

impl MasterEpochs {
    const FIELD: &str = "CHECKBACK_EPOCHS";

    /// Reads the epochs of a response. Apache's name servers send none.
    #[must_use]
    pub fn from_response(response: &Command) -> Self {
        Self(response.ext.get(Self::FIELD).and_then(|json| decode(json.as_bytes()).ok()).unwrap_or_default())
    }

    /// Adds the epochs to a response. A response about single brokers stays as it is.
    #[must_use]
    pub fn add_to(&self, mut response: Command) -> Command {
        if !self.0.is_empty() {
            response
                .ext
                .push(Self::FIELD, serde_json::to_string(&self.0).expect("a map of strings to numbers is JSON"));
        }
        response
    }
}
