//! The controller as one real `ControllerState`; openraft is trusted to give every name server the same one. Its
//! elections here are random, because the invariants must not depend on whom it takes for alive.

use mq_controller::ControllerState;
use mq_protocol::group::{GroupCommand, GroupProposal, GroupState, ProposalResult};
use mq_protocol::ids::ReplicaId;

use super::network::{CONTROLLER, MachineId, Message, RequestId, SimulatedNetwork};

const GROUP: &str = "a";

pub(super) fn machine_of(group: &GroupState, id: ReplicaId) -> MachineId {
    group.replicas[&id].addresses.clients.parse().unwrap()
}

#[derive(Default)]
pub(super) struct Controller {
    state: ControllerState,
    /// Every state that the group has had.
    history: Vec<GroupState>,
    in_sync: Vec<MachineId>,
}

impl Controller {
    /// `None` until the first replica has registered.
    pub(super) fn group(&self) -> Option<&GroupState> {
        self.history.last()
    }

    pub(super) fn in_sync(&self) -> &[MachineId] {
        &self.in_sync
    }

    pub(super) fn master(&self) -> Option<MachineId> {
        let group = self.group()?;
        Some(machine_of(group, group.master?))
    }

    pub(super) fn apply(&mut self, command: GroupCommand) -> ProposalResult {
        let decision = self.state.apply(&GroupProposal { group: GROUP.into(), command });
        if let ProposalResult { state: Some(group), rejection: None } = &decision {
            self.in_sync = group.in_sync.iter().map(|id| machine_of(group, *id)).collect();
            self.history.push(group.clone());
        }
        decision
    }

    /// Responds to a heartbeat. The name server that responds may be some states behind.
    pub(super) fn send_heartbeat_response(&self, to: MachineId, network: &mut SimulatedNetwork) {
        let behind = if network.fails(5) { network.random.usize(1..8) } else { 0 };
        if let Some(group) = self.history.iter().nth_back(behind) {
            network.send(CONTROLLER, to, Message::HeartbeatResponse(group.clone()));
        }
    }

    /// Proposes any replica as the master, also one that `ControllerState` has to reject.
    pub(super) fn propose_election(&self, network: &mut SimulatedNetwork) {
        let Some(group) = self.group() else { return };
        let to = *network.random.choice(group.replicas.keys()).unwrap();
        let gone = group.master.filter(|_| network.random.bool());
        propose(GroupCommand::Elect { version: group.version, to, gone }, network);
    }

    /// Plays the operator who sets `min` as soon as the in-sync set is large enough.
    pub(super) fn propose_min(&self, min: usize, network: &mut SimulatedNetwork) {
        if self.group().is_some_and(|group| group.min != min && group.in_sync.len() >= min) {
            propose(GroupCommand::SetMin { min }, network);
        }
    }
}

fn propose(command: GroupCommand, network: &mut SimulatedNetwork) {
    let request_id = RequestId(network.number());
    network.send(CONTROLLER, CONTROLLER, Message::Command(request_id, command));
}
