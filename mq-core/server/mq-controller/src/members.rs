//! Keeps openraft's voters equal to the directories that the peers have, and finds out which peers can be reached.
//!
//! The first peer of the list forms the controller, once all peers have said that they are blank. A majority would not
//! do: a peer with a lost disk and a peer that has never run could form a second controller. Later the leader replaces
//! the voter of a peer that responds with a new id. That needs a majority of the former voters, so no decision is lost.
//! Once the controller is formed, its log says who the peers are, and the configured list does not.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_protocol::codes::request;
use openraft::error::Fatal;
use openraft::{BasicNode, ChangeMembers, Membership, Raft};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::PeerList;
use crate::raft_net::{IdentifyRequest, LocalRaftEndpoint, PeerConnection, PeerIdentity};
use crate::raft_store::{NodeId, RaftTypes};

/// A partition is noticed within this interval plus [`IDENTIFY_TIMEOUT`].
const IDENTIFY_INTERVAL: Duration = Duration::from_millis(500);
/// Nobody can register before the controller is formed, so the peers are asked more often until then.
const BOOTSTRAP_IDENTIFY_INTERVAL: Duration = Duration::from_millis(100);
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// A change that takes longer is continued in the next round.
pub(crate) const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Voters = BTreeMap<NodeId, BasicNode>;

struct PeerReachability {
    address: String,
    link: PeerConnection,
    /// Why its last response is missing. The log gets a line when this changes.
    problem: Option<String>,
    /// A peer that rejects a request or closes the connection is reachable. Otherwise two name servers that close
    /// silent connections could keep each other cut off.
    is_reachable: bool,
}

impl PeerReachability {
    fn new(address: &str, endpoint: &LocalRaftEndpoint) -> Self {
        Self { address: address.to_owned(), link: endpoint.link(address, None), problem: None, is_reachable: true }
    }

    async fn identify(mut self, identify: IdentifyRequest) -> (Self, Option<PeerIdentity>) {
        let response = timeout(IDENTIFY_TIMEOUT, self.link.call(request::RAFT_IDENTIFY, identify)).await;
        let response = response.unwrap_or_else(|late| Err(late.into()));
        self.is_reachable = response.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::Other);
        let problem = response.as_ref().err().map(ToString::to_string);
        if problem != self.problem {
            match &problem {
                Some(problem) => {
                    tracing::warn!(peer = self.address, "a peer of the controller is unavailable: {problem}")
                }
                None => tracing::info!(peer = self.address, "a peer of the controller responds"),
            }
        }
        self.problem = problem;
        (self, response.ok())
    }
}

/// Runs until it is dropped.
pub(crate) async fn reconcile(
    raft: &Raft<RaftTypes>,
    endpoint: &LocalRaftEndpoint,
    peers: &PeerList,
    reaches_majority: &AtomicBool,
) {
    let listed: BTreeSet<String> = peers.others().cloned().collect();
    let connect = |addresses: &BTreeSet<String>| -> Vec<PeerReachability> {
        addresses.iter().map(|address| PeerReachability::new(address, endpoint)).collect()
    };
    let mut addresses = listed.clone();
    let mut others = connect(&addresses);
    if !others.is_empty() && is_blank(raft).await {
        tracing::info!("this name server has no data of the controller yet; a new controller forms once all peers run");
    }
    loop {
        let is_blank = is_blank(raft).await;
        if let Some(voters) = other_voters(raft, endpoint).filter(|voters| *voters != addresses) {
            if voters != listed {
                let peers = Vec::from_iter(voters.iter().map(String::as_str)).join(";");
                tracing::warn!(peers, "the controller's other members differ from --peers; make the two equal");
            }
            others = connect(&voters);
            addresses = voters;
        }
        let mut identities = BTreeMap::from([(peers.own.clone(), PeerIdentity { id: endpoint.id, is_blank })]);
        let identify = |peer: PeerReachability| {
            let request = endpoint.identify_request(&peer.address, is_blank);
            peer.identify(request)
        };
        let requests: JoinSet<_> = others.drain(..).map(identify).collect();
        for (peer, identity) in requests.join_all().await {
            identities.extend(identity.map(|identity| (peer.address.clone(), identity)));
            others.push(peer);
        }
        let reachable = 1 + others.iter().filter(|peer| peer.is_reachable).count();
        reaches_majority.store(2 * reachable > 1 + others.len(), Ordering::Relaxed);
        let adjusted = timeout(MEMBERSHIP_CHANGE_TIMEOUT, adjust(raft, endpoint, peers, &identities)).await;
        if let Err(error) = adjusted.unwrap_or_else(|late| Err(late.into())) {
            let error = crate::raft_error::describe(&*error);
            tracing::warn!(error, "the voters of the controller are not changed yet");
        }
        sleep(if is_blank { BOOTSTRAP_IDENTIFY_INTERVAL } else { IDENTIFY_INTERVAL }).await;
    }
}

/// Returns the addresses of the other voters, or `None` while this name server knows no voter.
fn other_voters(raft: &Raft<RaftTypes>, endpoint: &LocalRaftEndpoint) -> Option<BTreeSet<String>> {
    let metrics = raft.server_metrics().borrow().clone();
    let voters = newest_voters(metrics.membership_config.membership());
    let others = voters.iter().filter(|(id, node)| **id != endpoint.id && node.addr != endpoint.address);
    let addresses: BTreeSet<String> = others.map(|(_, node)| node.addr.clone()).collect();
    (!voters.is_empty()).then_some(addresses)
}

/// Asks openraft itself, because its metrics may lag behind a change that has just ended.
pub(crate) async fn current_membership(raft: &Raft<RaftTypes>) -> Result<Membership<NodeId, BasicNode>, Fatal<NodeId>> {
    raft.with_raft_state(|state| state.membership_state.effective().membership().clone()).await
}

/// Returns the voters, or during a change those that it leads to.
pub(crate) fn newest_voters(membership: &Membership<NodeId, BasicNode>) -> Voters {
    let newest = membership.get_joint_config().last().into_iter().flatten();
    newest.filter_map(|id| Some((*id, membership.get_node(id)?.clone()))).collect()
}

async fn is_blank(raft: &Raft<RaftTypes>) -> bool {
    raft.is_initialized().await.is_ok_and(|is_initialized| !is_initialized)
}

async fn adjust(
    raft: &Raft<RaftTypes>,
    endpoint: &LocalRaftEndpoint,
    peers: &PeerList,
    identities: &BTreeMap<String, PeerIdentity>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    if let Some(voters) = first_voters(peers, identities) {
        return Ok(raft.initialize(voters).await?);
    }
    if !raft.server_metrics().borrow().state.is_leader() {
        return Ok(());
    }
    // An operator's change has a learner that must stay.
    let Ok(_turn) = endpoint.membership_lock.try_lock() else { return Ok(()) };
    let membership = current_membership(raft).await?;
    let wanted = wanted_voters(&membership, identities);
    let ids: BTreeSet<NodeId> = wanted.keys().copied().collect();
    if *membership.get_joint_config() != [ids.clone()] {
        for (id, node) in wanted.into_iter().filter(|(id, _)| membership.get_node(id).is_none()) {
            tracing::warn!(
                peer = node.addr,
                id,
                "a peer has a new directory; it gets a copy and replaces its former voter"
            );
            raft.add_learner(id, node, true).await?;
        }
        raft.change_membership(ChangeMembers::ReplaceAllVoters(ids), false).await?;
        tracing::info!("the controller has all its voters again");
    } else if membership.learner_ids().next().is_some() {
        // The directory of such a learner was lost before it became a voter, or its addition was interrupted.
        raft.change_membership(ChangeMembers::RemoveNodes(membership.learner_ids().collect()), false).await?;
    }
    Ok(())
}

/// Returns the voters of a new controller, if this name server is to form one now.
fn first_voters(peers: &PeerList, identities: &BTreeMap<String, PeerIdentity>) -> Option<Voters> {
    let voters: Voters = identities.iter().map(|(address, peer)| (peer.id, BasicNode::new(address))).collect();
    let are_all_blank = voters.len() >= peers.all.len() && identities.values().all(|peer| peer.is_blank);
    (peers.rank() == 0 && are_all_blank).then_some(voters)
}

/// Gives each address the id that its name server has told. A silent one keeps its newest voter.
fn wanted_voters(membership: &Membership<NodeId, BasicNode>, identities: &BTreeMap<String, PeerIdentity>) -> Voters {
    let nodes = newest_voters(membership).into_iter();
    nodes.map(|(id, node)| (identities.get(&node.addr).map_or(id, |peer| peer.id), node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ControllerConfig;

    /// Peer N has the address `host:N`. Each tuple is a peer's number, its id, and whether it is blank.
    fn identities(identities: &[(u16, NodeId, bool)]) -> BTreeMap<String, PeerIdentity> {
        identities.iter().map(|&(peer, id, is_blank)| (format!("host:{peer}"), PeerIdentity { id, is_blank })).collect()
    }

    #[test]
    fn only_the_first_peer_forms_a_controller_and_only_when_all_are_blank() {
        let all_blank = [(1, 10, true), (2, 20, true), (3, 30, true)];
        for (case, own, known, forms) in [
            ("all are blank", 1, &all_blank[..], true),
            ("it is not the first", 2, &all_blank, false),
            ("a blank majority", 1, &all_blank[..2], false),
            ("two lost disks", 1, &[(1, 10, true), (2, 20, true), (3, 30, false)], false),
            ("one directory under two addresses", 1, &[(1, 10, true), (2, 10, true), (3, 30, true)], false),
        ] {
            let peers = ["host:3", "host:1", "host:2"].map(String::from).into();
            let config = ControllerConfig { address: format!("host:{own}"), peers, ..ControllerConfig::default() };
            assert_eq!(
                first_voters(&PeerList::from_config(&config).unwrap(), &identities(known)).is_some(),
                forms,
                "{case}"
            );
        }
    }

    #[test]
    fn an_interrupted_replacement_is_finished_or_begun_again_with_the_newest_directory() {
        let nodes = [10, 20, 30, 31].map(|id| (id, BasicNode::new(format!("host:{}", id / 10))));
        let joint = Membership::new(vec![[10, 20, 30].into(), [10, 20, 31].into()], Voters::from(nodes));
        let wanted = |known| wanted_voters(&joint, &identities(known)).into_keys().collect::<Vec<_>>();
        assert_eq!(wanted(&[]), [10, 20, 31]);
        assert_eq!(wanted(&[(3, 32, true)]), [10, 20, 32]);
    }
}
