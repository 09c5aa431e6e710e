//! A replica's machine: its disk, the process that may run on it, and what events and packets do to the two.

use std::time::Duration;

use mq_protocol::ids::{DirectoryToken, LogOffset};

use super::disk::Disk;
use super::invariants::InvariantChecker;
use super::master::MasterRoleState;
use super::network::{Frame, MachineId, Message, Packet, RequestId, SimulatedNetwork, Socket};
use super::process::Process;

pub(super) struct Replica {
    pub machine: MachineId,
    pub disk: Disk,
    pub process: Option<Process>,
    /// The disk does not sync before this time.
    pub hangs_until: Duration,
    /// The disk as it was at an earlier crash.
    image: Option<Disk>,
    /// A registration with a higher ticket comes from the present disk. `None`: that disk is the first one.
    replaced: Option<RequestId>,
    /// The controller has taken a registration from the present disk.
    is_reported: bool,
}

impl Replica {
    pub(super) fn new(machine: MachineId, disk: Disk) -> Self {
        Self {
            machine,
            disk,
            process: None,
            hangs_until: Duration::ZERO,
            image: None,
            replaced: None,
            is_reported: true,
        }
    }

    pub(super) fn start(&mut self) {
        self.process.get_or_insert_with(|| Process::start(self.machine, &self.disk));
    }

    pub(super) fn advance(&mut self, network: &mut SimulatedNetwork, invariants: &mut InvariantChecker) {
        if let Some(process) = &mut self.process {
            process.advance(&mut self.disk, network, invariants);
        }
    }

    pub(super) fn tick(&mut self, network: &mut SimulatedNetwork) {
        if let Some(process) = &mut self.process {
            process.tick(&self.disk, network);
        }
    }

    fn master(&mut self) -> Option<&mut MasterRoleState> {
        self.process.as_mut()?.master.as_mut()
    }

    pub(super) fn append(&mut self, network: &mut SimulatedNetwork) {
        if self.master().is_some() {
            self.disk.append(&[network.number()]);
        }
    }

    pub(super) fn read(&mut self, committed_before: LogOffset) {
        if let Some(master) = self.master() {
            master.read(committed_before);
        }
    }

    pub(super) fn step_down(&mut self, network: &mut SimulatedNetwork) {
        if let Some(process) = self.process.as_mut().filter(|process| process.master.is_some()) {
            process.step_down(network);
        }
    }

    pub(super) fn sync(&mut self, network: &mut SimulatedNetwork) {
        if self.hangs_until <= network.now && self.disk.durable < self.disk.end() {
            self.disk.sync();
            if let Some(slave) = self.process.as_ref().and_then(|process| process.slave.as_ref()) {
                slave.acknowledge(&self.disk, network);
            }
        }
    }

    pub(super) fn receive(
        &mut self,
        packet: Packet,
        network: &mut SimulatedNetwork,
        invariants: &mut InvariantChecker,
    ) {
        let Some(process) = &mut self.process else { return };
        match packet.message {
            Message::Command(..) => unreachable!("commands go to the controller"),
            Message::Response(request_id, decision) => process.on_response(request_id, decision),
            Message::HeartbeatResponse(group) => process.on_state(group),
            Message::Frame { connection, frame } => {
                let socket = Socket { own: self.machine, peer: packet.from, connection };
                match (frame, &mut process.master, &mut process.slave) {
                    (Frame::Handshake(handshake), ..) => process.on_handshake(socket, &handshake, &self.disk, network),
                    (Frame::OtherEpoch(epoch), ..) => process.observe_epoch(epoch),
                    (Frame::Closed, ..) => process.closed(socket, network.now),
                    (Frame::Ack { durable, round }, Some(master), _) => master.on_ack(socket, durable, round, network),
                    (frame, _, Some(slave)) if slave.socket == socket => {
                        slave.receive(frame, &mut self.disk, network, invariants);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Ends one connection. The other side learns of it after all that is on its way.
    pub(super) fn disconnect(&mut self, network: &mut SimulatedNetwork) {
        let Some(process) = &mut self.process else { return };
        if let Some(socket) = network.random.choice(process.sockets()) {
            process.closed(socket, network.now);
            network.write(socket, Frame::Closed);
        }
    }

    /// The other replicas may see the connections end, or only receive nothing more.
    pub(super) fn crash(&mut self, network: &mut SimulatedNetwork) {
        if let Some(mut process) = self.process.take().filter(|_| network.random.bool()) {
            process.close_all(network);
        }
        self.disk.lose_power(&mut network.random);
        if self.image.is_none() && !self.disk.bootstrap {
            self.image = Some(self.disk.clone());
        }
    }

    /// Empties the whole directory, or only the log.
    pub(super) fn empty_disk(&mut self, network: &mut SimulatedNetwork) {
        let mut disk = Disk::empty(DirectoryToken(network.number()));
        if network.random.bool() {
            disk.token = self.disk.token;
            disk.epochs = self.disk.epochs.clone();
        }
        self.replace_disk(disk, network);
    }

    pub(super) fn restore_image(&mut self, network: &mut SimulatedNetwork) {
        if let Some(image) = self.image.take() {
            self.replace_disk(image, network);
        }
    }

    fn replace_disk(&mut self, disk: Disk, network: &mut SimulatedNetwork) {
        self.crash(network);
        self.disk = disk;
        self.replaced = Some(RequestId(network.number()));
        self.is_reported = false;
    }

    pub(super) fn has_lost_a_disk(&self) -> bool {
        self.replaced.is_some()
    }

    pub(super) fn has_unreported_disk(&self) -> bool {
        !self.is_reported
    }

    /// Returns true if a registration comes from a replaced disk of which the controller does not know yet.
    pub(super) fn reports_disk(&self, registration: RequestId) -> bool {
        !self.is_reported && Some(registration) > self.replaced
    }

    pub(super) fn note_reported(&mut self) {
        self.is_reported = true;
    }
}
