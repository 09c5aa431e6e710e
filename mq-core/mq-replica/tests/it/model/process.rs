//! A replica's process, from its start to its crash. It registers, and takes the role that its real `Membership` decides.

use std::time::Duration;

use mq_protocol::group::{Addresses, Decision, GroupCommand, GroupState, Register};
use mq_protocol::ids::{Epoch, LogOffset};
use mq_replica::group::{Membership, Role};

use super::controller::place_of;
use super::disk::Disk;
use super::master::Master;
use super::network::{CONTROLLER, Frame, Hello, Message, Network, Place, Socket, Ticket};
use super::promises::Promises;
use super::slave::Slave;

/// A registration without an answer is repeated after this time.
const REGISTER_AGAIN_AFTER: Duration = Duration::from_millis(300);

pub(super) struct Process {
    place: Place,
    membership: Membership,
    /// The registration whose answer the process waits for, and until when.
    registering: Option<(Ticket, Duration)>,
    has_registered: bool,
    role: Role,
    pub master: Option<Master>,
    pub slave: Option<Slave>,
}

impl Process {
    pub(super) fn start(place: Place, disk: &Disk) -> Self {
        let membership = Membership::new(disk.token, disk.epochs.last());
        Self {
            place,
            membership,
            registering: None,
            has_registered: false,
            role: Role::Wait,
            master: None,
            slave: None,
        }
    }

    /// Acts on the last event. A slave changes its role at once. A deposed master goes on until its next tick, as a real one does
    /// while it drains.
    pub(super) fn advance(&mut self, disk: &mut Disk, network: &mut Network, promises: &mut Promises) {
        if self.membership.is_named_in_vain() {
            self.membership.resign();
        }
        if self.master.is_none() && self.membership.role() != self.role {
            self.change_role(disk, network, promises);
        }
        if self.membership.registration().is_none() && self.registering.is_none_or(|(_, until)| until < network.now) {
            self.register(disk, network);
        }
        if let Some(master) = &mut self.master {
            master.set.confirmed(self.membership.state().unwrap());
            master.advance(disk, network, promises);
        }
    }

    fn change_role(&mut self, disk: &mut Disk, network: &mut Network, promises: &mut Promises) {
        self.close_all(network);
        self.role = self.membership.role();
        self.connect(disk, network);
        if let Role::Lead { epoch } = self.role {
            promises.an_epoch_is_led_once(epoch);
            let own = self.membership.registration().unwrap().id;
            self.master = Some(Master::open(own, self.membership.state().unwrap().clone(), disk, network));
        }
    }

    pub(super) fn step_down(&mut self, network: &mut Network) {
        self.close_all(network);
        self.membership.resign();
    }

    fn register(&mut self, disk: &Disk, network: &mut Network) {
        let clients = self.place.to_string();
        let register = Register {
            token: disk.token,
            replaces: self.membership.state().and_then(|group| group.predecessor(disk.token, &clients)),
            addresses: Addresses { clients, ..Addresses::default() },
            is_empty: disk.end() == LogOffset::ZERO,
            leaves: !self.has_registered,
            founds: disk.founds.then(|| disk.epochs.last()),
            ..Register::default()
        };
        let ticket = self.command(GroupCommand::Register(register), network);
        self.registering = Some((ticket, network.now + REGISTER_AGAIN_AFTER));
    }

    fn command(&self, command: GroupCommand, network: &mut Network) -> Ticket {
        let ticket = Ticket(network.number());
        network.send(self.place, CONTROLLER, Message::Command(ticket, command));
        ticket
    }

    pub(super) fn answered(&mut self, ticket: Ticket, decision: Decision) {
        let Some(group) = decision.state else { return };
        if self.registering.take_if(|(awaited, _)| *awaited == ticket && decision.refused.is_none()).is_some() {
            self.membership.registered(group);
            self.has_registered = true;
        } else {
            self.news(group);
        }
    }

    pub(super) fn news(&mut self, group: GroupState) {
        self.membership.news(group);
    }

    /// Does what timers do: a slave connects again, and a master changes the in-sync set or steps down.
    pub(super) fn tick(&mut self, disk: &Disk, network: &mut Network) {
        self.connect(disk, network);
        let (Some(master), Some(group)) = (&mut self.master, self.membership.state()) else { return };
        if self.membership.role() != self.role || master.set.should_resign(&group.in_sync, network.now) {
            self.step_down(network);
        } else if let Some(change) = master.set.next_command(network.now) {
            self.command(change, network);
        }
    }

    fn connect(&mut self, disk: &Disk, network: &mut Network) {
        if let (Role::Follow { epoch, master }, None) = (self.role, &self.slave) {
            let peer = place_of(self.membership.state().unwrap(), master);
            let socket = Socket { own: self.place, peer, connection: network.number() };
            self.slave = Some(Slave::connect(socket, self.membership.registration().unwrap(), epoch, disk, network));
        }
    }

    /// Only the master of exactly the slave's epoch takes the slave.
    pub(super) fn greeted(&mut self, socket: Socket, hello: &Hello, disk: &Disk, network: &mut Network) {
        if let (Some(master), Role::Lead { epoch }) = (&mut self.master, self.role) {
            self.membership.heard_of(hello.epoch);
            if epoch == hello.epoch {
                return master.meet(socket, hello, disk, network);
            }
            network.write(socket, Frame::OtherEpoch(epoch));
        }
        network.write(socket, Frame::Closed);
    }

    pub(super) fn heard_of(&mut self, epoch: Epoch) {
        self.membership.heard_of(epoch);
    }

    pub(super) fn sockets(&self) -> Vec<Socket> {
        self.master.iter().flat_map(Master::sockets).chain(self.slave.as_ref().map(|slave| slave.socket)).collect()
    }

    /// Forgets a connection that has ended.
    pub(super) fn closed(&mut self, socket: Socket, now: Duration) {
        self.slave.take_if(|slave| slave.socket == socket);
        if let Some(master) = &mut self.master {
            master.closed(socket, now);
        }
    }

    pub(super) fn close_all(&mut self, network: &mut Network) {
        for socket in self.sockets() {
            network.write(socket, Frame::Closed);
        }
        self.master = None;
        self.slave = None;
    }
}
