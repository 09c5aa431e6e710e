//! Decides whether a broker is ready. `/readyz`, the run-time statistics and the metrics report the same result.

use mq_net::Readiness;
use mq_replica::group::Role;

use super::Broker;
use super::replica::{CONTROLLER_CONTACT_TIMEOUT, GroupReplicaState};
use super::role::RoleState;

/// Why a node without a [`Broker`] is not ready.
pub(crate) const STORE_IS_CLOSED: &str = "the broker is opening its store, changing its role or stopping";
const NOT_CONNECTED: &str = "the slave is not connected to a master";

impl Broker {
    pub(crate) fn readiness(&self) -> Readiness {
        require(!self.peers.held.revoked.is_cancelled(), "the broker is stopping or stepping down")?;
        let leads = self.replication.is_serving_master();
        match &self.replication.role {
            RoleState::Master(_) => require(leads, "the master waits until its slaves have its log"),
            RoleState::Slave(slave) => {
                require(slave.is_connected(), NOT_CONNECTED)?;
                require(slave.has_caught_up(), "the slave has not caught up with its master")
            }
            RoleState::Replica(replica) => match replica.member.role() {
                Role::Lead { .. } => require(leads, "the replica is elected and has not taken over yet"),
                Role::Follow { .. } => follower_readiness(replica),
                Role::Wait => Err("the replica is not registered at the controller, or its group has no master"),
            },
        }
    }
}

/// The master changes the in-sync set at the controller. So a slave without contact to it may have left the set
/// without knowing it.
fn follower_readiness(replica: &GroupReplicaState) -> Readiness {
    let member = &replica.member;
    require(replica.follower.is_connected(), NOT_CONNECTED)?;
    let has_contact = member.has_seen_leader_within(CONTROLLER_CONTACT_TIMEOUT);
    require(has_contact, "the replica does not reach the controller's leader")?;
    let is_in_sync = member.id().zip(member.state()).is_some_and(|(id, state)| state.in_sync.contains(&id));
    require(is_in_sync, "the replica is not in the in-sync set")
}

fn require(condition: bool, reason: &'static str) -> Readiness {
    if condition { Ok(()) } else { Err(reason) }
}
