//! Carries openraft's requests between name servers, as JSON in frames on their ordinary port.
//!
//! Each request names the node that it is meant for. So a name server with a new disk, or on a reused address, never
//! responds in another one's place.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_net::{Connector, RpcClient};
use mq_protocol::body::to_json;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{BasicNode, Raft, RaftNetwork, RaftNetworkFactory, Snapshot, Vote};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::error::ControllerError;
use crate::raft_store::{AppliedState, NodeId, RaftStore, RaftTypes};

/// The pause before the next request to an unreachable peer. A peer that restarts learns of the leader before its own
/// election timeout.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A connection is replaced after this many requests in a row without a response. After a network cut, TCP itself would
/// wait for many seconds before it sends again.
const MAX_OUTSTANDING: u32 = 2;

#[derive(Serialize, Deserialize)]
struct RaftRequestEnvelope<T> {
    /// `None` only in RAFT_IDENTIFY.
    to: Option<NodeId>,
    request: T,
}

/// RAFT_IDENTIFY. The receiver rejects it unless it can be the sender's peer at this address.
#[derive(Serialize, Deserialize)]
pub(crate) struct IdentifyRequest {
    /// The address that the sender has dialled. A stale DNS record may lead to another name server.
    address: String,
    /// The hash of the sender's list of peers, if the sender is blank.
    peers: Option<u32>,
    controller: Option<NodeId>,
}

/// The response to RAFT_IDENTIFY.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PeerIdentity {
    pub(crate) id: NodeId,
    /// The node has no vote and no entry.
    pub(crate) is_blank: bool,
}

/// One name server's end of the network.
#[derive(Clone)]
pub(crate) struct LocalRaftEndpoint {
    pub(crate) id: NodeId,
    /// The hash of its list of peers.
    pub(crate) peers: u32,
    pub(crate) address: String,
    pub(crate) connector: Connector,
    pub(crate) store: RaftStore,
    /// Held from reading the voters until a change of them has ended.
    pub(crate) membership_lock: Arc<Mutex<()>>,
}

impl LocalRaftEndpoint {
    pub(crate) fn link(&self, address: &str, to: Option<NodeId>) -> PeerConnection {
        PeerConnection {
            address: address.to_owned(),
            connector: self.connector.clone(),
            to,
            client: None,
            outstanding: 0,
        }
    }

    pub(crate) fn identify_request(&self, address: &str, is_blank: bool) -> IdentifyRequest {
        IdentifyRequest {
            address: address.to_owned(),
            peers: is_blank.then_some(self.peers),
            controller: self.store.controller_id(),
        }
    }

    fn identify(&self, request: &IdentifyRequest, is_blank: bool) -> Result<PeerIdentity, ControllerError> {
        if request.address != self.address {
            return Err(ControllerError::OtherAddress(self.address.clone()));
        }
        if is_blank && request.peers.is_some_and(|peers| peers != self.peers) {
            return Err(ControllerError::OtherPeers);
        }
        if request.controller.zip(self.store.controller_id()).is_some_and(|(theirs, own)| theirs != own) {
            return Err(ControllerError::OtherController);
        }
        Ok(PeerIdentity { id: self.id, is_blank })
    }

    /// Serves a peer's request and returns the body of the response.
    pub(crate) async fn serve(&self, raft: &Raft<RaftTypes>, command: &Command) -> Result<Bytes, ControllerError> {
        Ok(match command.code {
            request::RAFT_APPEND => to_json(&raft.append_entries(self.open(command)?).await.map_err(stopped)?),
            request::RAFT_VOTE => to_json(&raft.vote(self.open(command)?).await.map_err(stopped)?),
            request::RAFT_SNAPSHOT => {
                let (vote, applied): (Vote<NodeId>, AppliedState) = self.open(command)?;
                to_json(&raft.install_full_snapshot(vote, applied.into_snapshot()).await.map_err(stopped)?)
            }
            _ => {
                let is_blank = !raft.is_initialized().await.map_err(stopped)?;
                to_json(&self.identify(&self.open::<IdentifyRequest>(command)?, is_blank)?)
            }
        })
    }

    fn open<T: DeserializeOwned>(&self, command: &Command) -> Result<T, ControllerError> {
        let envelope: RaftRequestEnvelope<T> = serde_json::from_slice(&command.body)?;
        if envelope.to != Some(self.id) && command.code != request::RAFT_IDENTIFY {
            return Err(ControllerError::OtherNode(self.id));
        }
        Ok(envelope.request)
    }
}

fn stopped(error: impl std::error::Error) -> ControllerError {
    ControllerError::Stopped(error.to_string())
}

/// A connection to one peer, which is opened when it is needed.
pub(crate) struct PeerConnection {
    address: String,
    connector: Connector,
    to: Option<NodeId>,
    client: Option<RpcClient>,
    outstanding: u32,
}

impl PeerConnection {
    /// The caller sets the time limit by dropping the future.
    pub(crate) async fn call<A: DeserializeOwned>(&mut self, code: i32, request: impl Serialize) -> io::Result<A> {
        let body = to_json(&RaftRequestEnvelope { to: self.to, request });
        let request = Command::request(code).with_body(body);
        let response = self.exchange(request).await.inspect_err(|_| self.client = None)?;
        if response.code != response::SUCCESS {
            return Err(io::Error::other(response.remark.unwrap_or_default().to_string()));
        }
        Ok(serde_json::from_slice(&response.body)?)
    }

    async fn exchange(&mut self, request: Command) -> io::Result<Command> {
        // The client is taken out for the write, so that a cancelled call does not leave half a frame on its
        // connection.
        let mut client = match self.client.take().filter(|_| self.outstanding < MAX_OUTSTANDING) {
            Some(client) => client,
            None => {
                self.outstanding = 0;
                RpcClient::connect(&self.connector, &self.address).await?
            }
        };
        client.send(request).await?;
        self.outstanding += 1;
        let response = self.client.insert(client).receive().await?;
        self.outstanding = 0;
        Ok(response)
    }
}

impl RaftNetworkFactory<RaftTypes> for LocalRaftEndpoint {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: NodeId, node: &BasicNode) -> PeerConnection {
        self.link(&node.addr, Some(target))
    }
}

type RpcResult<T> = Result<T, RPCError<NodeId, BasicNode, RaftError<NodeId>>>;

impl RaftNetwork<RaftTypes> for PeerConnection {
    async fn append_entries(
        &mut self,
        append: AppendEntriesRequest<RaftTypes>,
        _: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<NodeId>> {
        self.call(request::RAFT_APPEND, append).await.map_err(|error| Unreachable::new(&error).into())
    }

    async fn vote(&mut self, vote: VoteRequest<NodeId>, _: RPCOption) -> RpcResult<VoteResponse<NodeId>> {
        self.call(request::RAFT_VOTE, vote).await.map_err(|error| Unreachable::new(&error).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<NodeId>,
        snapshot: Snapshot<RaftTypes>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<NodeId>, StreamingError<RaftTypes, Fatal<NodeId>>> {
        // openraft limits the time of its other requests itself, but not of this one.
        let call =
            tokio::time::timeout(option.hard_ttl(), self.call(request::RAFT_SNAPSHOT, (vote, snapshot.snapshot)));
        let response = tokio::select! {
            closed = cancel => return Err(closed.into()),
            response = call => response.unwrap_or_else(|late| Err(late.into())),
        };
        response.map_err(|error| Unreachable::new(&error).into())
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_DELAY))
    }
}
