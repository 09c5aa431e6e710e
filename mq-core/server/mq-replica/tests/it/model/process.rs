//! A replica's process, from its start to its crash. It registers, and takes the role that its real `Membership`
//! decides.

use std::time::Duration;

use mq_protocol::group::{GroupCommand, GroupState, ProposalResult, ReplicaAddresses, ReplicaRegistration};
use mq_protocol::ids::{Epoch, LogOffset};
use mq_replica::group::{Membership, Role};

use super::controller::machine_of;
use super::disk::Disk;
use super::invariants::InvariantChecker;
use super::master::MasterRoleState;
use super::network::{CONTROLLER, Frame, HandshakeRequest, MachineId, Message, RequestId, SimulatedNetwork, Socket};
use super::slave::SlaveRoleState;

/// A registration without a response is repeated after this time.
const REGISTRATION_TIMEOUT: Duration = Duration::from_millis(300);

pub(super) struct Process {
    machine: MachineId,
    membership: Membership,
    /// The registration whose response the process waits for, and until when.
    registering: Option<(RequestId, Duration)>,
    has_registered: bool,
    role: Role,
    pub master: Option<MasterRoleState>,
    pub slave: Option<SlaveRoleState>,
}

impl Process {
    pub(super) fn start(machine: MachineId, disk: &Disk) -> Self {
        let membership = Membership::new(disk.token, disk.epochs.last());
        Self {
            machine,
            membership,
            registering: None,
            has_registered: false,
            role: Role::Wait,
            master: None,
            slave: None,
        }
    }

    /// Acts on the last event. A slave changes its role at once. A deposed master goes on until its next tick, as a
    /// real one does while it drains.
    pub(super) fn advance(
        &mut self,
        disk: &mut Disk,
        network: &mut SimulatedNetwork,
        invariants: &mut InvariantChecker,
    ) {
        if self.membership.is_stale_master() {
            self.membership.resign();
        }
        if self.master.is_none() && self.membership.role() != self.role {
            self.change_role(disk, network, invariants);
        }
        if self.membership.registration().is_none() && self.registering.is_none_or(|(_, until)| until < network.now) {
            self.register(disk, network);
        }
        if let Some(master) = &mut self.master {
            master.set.confirmed(self.membership.state().unwrap());
            master.advance(disk, network, invariants);
        }
    }

    fn change_role(&mut self, disk: &mut Disk, network: &mut SimulatedNetwork, invariants: &mut InvariantChecker) {
        self.close_all(network);
        self.role = self.membership.role();
        self.connect(disk, network);
        if let Role::Lead { epoch } = self.role {
            invariants.an_epoch_is_led_once(epoch);
            let own = self.membership.registration().unwrap().id;
            self.master = Some(MasterRoleState::open(own, self.membership.state().unwrap().clone(), disk, network));
        }
    }

    pub(super) fn step_down(&mut self, network: &mut SimulatedNetwork) {
        self.close_all(network);
        self.membership.resign();
    }

    fn register(&mut self, disk: &Disk, network: &mut SimulatedNetwork) {
        let clients = self.machine.to_string();
        let register = ReplicaRegistration {
            token: disk.token,
            replaces: self.membership.state().and_then(|group| group.predecessor(disk.token, &clients)),
            addresses: ReplicaAddresses { clients, ..ReplicaAddresses::default() },
            is_empty: disk.end() == LogOffset::ZERO,
            leaves: !self.has_registered,
            bootstrap: disk.bootstrap.then(|| disk.epochs.last()),
            ..ReplicaRegistration::default()
        };
        let request_id = self.command(GroupCommand::Register(register), network);
        self.registering = Some((request_id, network.now + REGISTRATION_TIMEOUT));
    }

    fn command(&self, command: GroupCommand, network: &mut SimulatedNetwork) -> RequestId {
        let request_id = RequestId(network.number());
        network.send(self.machine, CONTROLLER, Message::Command(request_id, command));
        request_id
    }

    pub(super) fn on_response(&mut self, request_id: RequestId, decision: ProposalResult) {
        let Some(group) = decision.state else { return };
        if self.registering.take_if(|(awaited, _)| *awaited == request_id && decision.rejection.is_none()).is_some() {
            self.membership.registered(group);
            self.has_registered = true;
        } else {
            self.on_state(group);
        }
    }

    pub(super) fn on_state(&mut self, group: GroupState) {
        self.membership.on_state(group);
    }

    /// Does what timers do: a slave connects again, and a master changes the in-sync set or steps down.
    pub(super) fn tick(&mut self, disk: &Disk, network: &mut SimulatedNetwork) {
        self.connect(disk, network);
        let (Some(master), Some(group)) = (&mut self.master, self.membership.state()) else { return };
        if self.membership.role() != self.role || master.set.should_resign(&group.in_sync, network.now) {
            self.step_down(network);
        } else if let Some(change) = master.set.next_command(network.now) {
            self.command(change, network);
        }
    }

    fn connect(&mut self, disk: &Disk, network: &mut SimulatedNetwork) {
        if let (Role::Follow { epoch, master }, None) = (self.role, &self.slave) {
            let peer = machine_of(self.membership.state().unwrap(), master);
            let socket = Socket { own: self.machine, peer, connection: network.number() };
            self.slave =
                Some(SlaveRoleState::connect(socket, self.membership.registration().unwrap(), epoch, disk, network));
        }
    }

    /// Only the master of exactly the slave's epoch takes the slave.
    pub(super) fn on_handshake(
        &mut self,
        socket: Socket,
        handshake: &HandshakeRequest,
        disk: &Disk,
        network: &mut SimulatedNetwork,
    ) {
        if let (Some(master), Role::Lead { epoch }) = (&mut self.master, self.role) {
            self.membership.observe_epoch(handshake.epoch);
            if epoch == handshake.epoch {
                return master.accept_slave(socket, handshake, disk, network);
            }
            network.write(socket, Frame::OtherEpoch(epoch));
        }
        network.write(socket, Frame::Closed);
    }

    pub(super) fn observe_epoch(&mut self, epoch: Epoch) {
        self.membership.observe_epoch(epoch);
    }

    pub(super) fn sockets(&self) -> Vec<Socket> {
        self.master
            .iter()
            .flat_map(MasterRoleState::sockets)
            .chain(self.slave.as_ref().map(|slave| slave.socket))
            .collect()
    }

    /// Forgets a connection that has ended.
    pub(super) fn closed(&mut self, socket: Socket, now: Duration) {
        self.slave.take_if(|slave| slave.socket == socket);
        if let Some(master) = &mut self.master {
            master.closed(socket, now);
        }
    }

    pub(super) fn close_all(&mut self, network: &mut SimulatedNetwork) {
        for socket in self.sockets() {
            network.write(socket, Frame::Closed);
        }
        self.master = None;
        self.slave = None;
    }
}
