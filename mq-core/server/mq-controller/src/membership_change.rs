//! Adds a name server to the controller, or removes one, at an operator's request. `members.rs` finishes or undoes a
//! change that was interrupted.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::time::Duration;

use mq_protocol::codes::request;
use mq_protocol::group::{ControllerMemberChange, ControllerMembers};
use openraft::{BasicNode, ChangeMembers, Raft};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::MAX_PEERS;
use crate::error::ControllerError;
use crate::members::{Voters, current_membership, newest_voters};
use crate::raft_net::{LocalRaftEndpoint, PeerIdentity};
use crate::raft_store::{NodeId, RaftTypes};

/// Shorter than the time for which the operator's request waits, so that the response names a silent name server.
const IDENTIFY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Returns once the new voters are committed. A repeated request changes nothing.
pub(crate) async fn apply(
    raft: Raft<RaftTypes>,
    endpoint: LocalRaftEndpoint,
    change: ControllerMemberChange,
) -> Result<ControllerMembers, ControllerError> {
    let _turn = endpoint.membership_lock.lock().await;
    let mut voters = newest_voters(&current_membership(&raft).await.map_err(undecided)?);
    // The address of a controller of one may have changed, and its first peer has to reach it.
    let own = Voters::from([(endpoint.id, BasicNode::new(&endpoint.address))]);
    if voters.keys().eq(own.keys()) && voters != own {
        raft.change_membership(ChangeMembers::SetNodes(own.clone()), true).await.map_err(undecided)?;
        voters = own;
    }
    let before = voters.len();
    match change {
        ControllerMemberChange::Add(address) => add(&raft, &endpoint, &mut voters, address).await?,
        ControllerMemberChange::Remove(address) => remove(&endpoint, &mut voters, &address).await?,
    }
    let ids: BTreeSet<NodeId> = voters.keys().copied().collect();
    raft.change_membership(ChangeMembers::ReplaceAllVoters(ids), false).await.map_err(undecided)?;
    let has_changed = voters.len() != before;
    let addresses: BTreeSet<String> = voters.into_values().map(|node| node.addr).collect();
    if has_changed {
        let members = Vec::from_iter(addresses.iter().map(String::as_str)).join(";");
        tracing::info!(members, "an operator has changed the name servers of the controller");
    }
    Ok(ControllerMembers { addresses, has_changed })
}

/// Gives the name server a copy of the state as a learner, and then adds it to `voters`.
async fn add(
    raft: &Raft<RaftTypes>,
    endpoint: &LocalRaftEndpoint,
    voters: &mut Voters,
    address: String,
) -> Result<(), ControllerError> {
    if voters.values().any(|node| node.addr == address) {
        return Ok(());
    }
    let rejected = |reason: String| ControllerError::MembersUnchanged(format!("{address} is not added: {reason}"));
    if voters.len() >= MAX_PEERS {
        return Err(rejected(format!("the controller has {MAX_PEERS} name servers, which is the limit")));
    }
    let id = identify(endpoint.clone(), address.clone()).await.map_err(|error| {
        rejected(format!("{error}; it has to run with an empty --controller directory and the new list as --peers"))
    })?;
    if let Some(known) = voters.get(&id) {
        return Err(rejected(format!("its directory is that of the member {}; remove that one first", known.addr)));
    }
    let node = BasicNode::new(&address);
    raft.add_learner(id, node.clone(), true).await.map_err(undecided)?;
    voters.insert(id, node);
    Ok(())
}

/// Removes the name server from `voters`, unless the others could decide nothing without it.
async fn remove(endpoint: &LocalRaftEndpoint, voters: &mut Voters, address: &str) -> Result<(), ControllerError> {
    let before = voters.len();
    voters.retain(|_, node| node.addr != address);
    if voters.len() == before {
        return Ok(());
    }
    let rejected = |reason: &str| ControllerError::MembersUnchanged(format!("{address} is not removed: {reason}"));
    if voters.is_empty() {
        return Err(rejected("it is the controller's only name server"));
    }
    let mut others = voters.clone();
    let mut responding = usize::from(others.remove(&endpoint.id).is_some());
    let mut requests = JoinSet::new();
    for (id, node) in others {
        let request = identify(endpoint.clone(), node.addr);
        requests.spawn(async move { request.await.is_ok_and(|found| found == id) });
    }
    while 2 * responding <= voters.len() {
        let Some(response) = requests.join_next().await else {
            return Err(rejected("no majority of the remaining name servers responds; start them first"));
        };
        responding += usize::from(response.unwrap_or(false));
    }
    Ok(())
}

async fn identify(endpoint: LocalRaftEndpoint, address: String) -> io::Result<NodeId> {
    let mut link = endpoint.link(&address, None);
    let call = link.call(request::RAFT_IDENTIFY, endpoint.identify_request(&address, false));
    let identity: PeerIdentity = timeout(IDENTIFY_TIMEOUT, call).await??;
    Ok(identity.id)
}

fn undecided(error: impl Error + Send + Sync + 'static) -> ControllerError {
    let error = crate::raft_error::describe(&error);
    tracing::warn!(error, "a change of the controller's name servers was interrupted");
    ControllerError::Undecided
}
