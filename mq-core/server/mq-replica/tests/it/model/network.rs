//! The clock, and the packets on their way. A connection between replicas keeps its order and loses nothing while it
//! lasts. Packets to and from the controller overtake each other, get lost and arrive twice.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use fastrand::Rng;
use mq_protocol::group::{GroupCommand, GroupState, ProposalResult};
use mq_protocol::ids::{Epoch, Incarnation, LogOffset, ReplicaId};
use mq_replica::group::{EpochTable, LeadershipCheckNumber};

use super::disk::RecordId;

/// A machine. Replicas count from 0, and the number is also a replica's address.
pub(super) type MachineId = usize;
pub(super) const CONTROLLER: MachineId = 9;

/// Pairs a command with its response. A later command has a higher one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestId(pub u64);

/// One end of a connection between a slave and a master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Socket {
    pub own: MachineId,
    pub peer: MachineId,
    pub connection: u64,
}

#[derive(Clone, Debug)]
pub(super) struct HandshakeRequest {
    pub id: ReplicaId,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    pub epochs: EpochTable,
    pub end: LogOffset,
}

#[derive(Clone, Debug)]
pub(super) enum Frame {
    Handshake(HandshakeRequest),
    Follow { cut: LogOffset, epochs: EpochTable },
    OtherEpoch(Epoch),
    Records { records: Vec<RecordId>, committed: LogOffset, round: LeadershipCheckNumber },
    Ack { durable: LogOffset, round: LeadershipCheckNumber },
    Closed,
}

#[derive(Clone, Debug)]
pub(super) enum Message {
    Command(RequestId, GroupCommand),
    Response(RequestId, ProposalResult),
    HeartbeatResponse(GroupState),
    Frame { connection: u64, frame: Frame },
}

#[derive(Debug)]
pub(super) struct Packet {
    pub from: MachineId,
    pub to: MachineId,
    pub message: Message,
    due: Duration,
}

pub(super) struct SimulatedNetwork {
    pub now: Duration,
    pub random: Rng,
    /// The faults have ended.
    pub is_quiet: bool,
    /// Sorted by the time of arrival.
    packets: VecDeque<Packet>,
    /// The times until which packets from one machine to another are held back.
    cuts: BTreeMap<(MachineId, MachineId), Duration>,
    last_number: u64,
}

impl SimulatedNetwork {
    pub(super) fn new(seed: u64) -> Self {
        let (now, is_quiet, packets, cuts, last_number) = Default::default();
        Self { now, random: Rng::with_seed(seed), is_quiet, packets, cuts, last_number }
    }

    /// Returns a number that is higher than all earlier ones.
    pub(super) fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Returns true once in so many `times`, and never after the faults have ended.
    pub(super) fn fails(&mut self, times: u32) -> bool {
        !self.is_quiet && self.random.u32(..times) == 0
    }

    /// Returns a time in the next `ms` milliseconds.
    pub(super) fn within(&mut self, ms: u64) -> Duration {
        self.now + Duration::from_millis(self.random.u64(..=ms))
    }

    pub(super) fn cut(&mut self, from: MachineId, to: MachineId, max_ms: u64) {
        let until = self.within(max_ms);
        self.cuts.insert((from, to), until);
    }

    /// Sends a packet to or from the controller.
    pub(super) fn send(&mut self, from: MachineId, to: MachineId, message: Message) {
        if self.fails(15) {
            let due = self.arrival(from, to);
            self.insert(Packet { from, to, message: message.clone(), due });
        }
        if !self.fails(15) {
            let due = self.arrival(from, to);
            self.insert(Packet { from, to, message, due });
        }
    }

    pub(super) fn write(&mut self, socket: Socket, frame: Frame) {
        let Socket { own: from, peer: to, connection } = socket;
        let is_ahead = |packet: &&Packet| {
            packet.to == to && matches!(packet.message, Message::Frame { connection: its, .. } if its == connection)
        };
        let ahead = self.packets.iter().rfind(is_ahead).map_or(Duration::ZERO, |packet| packet.due);
        let due = self.arrival(from, to).max(ahead);
        self.insert(Packet { from, to, message: Message::Frame { connection, frame }, due });
    }

    pub(super) fn next_arrival(&mut self) -> Option<Packet> {
        self.packets.pop_front_if(|packet| packet.due <= self.now)
    }

    fn arrival(&mut self, from: MachineId, to: MachineId) -> Duration {
        let max_ms = if self.fails(40) {
            2_000
        } else if self.fails(6) {
            200
        } else {
            10
        };
        self.within(max_ms).max(self.cuts.get(&(from, to)).copied().unwrap_or_default())
    }

    fn insert(&mut self, packet: Packet) {
        let behind = self.packets.partition_point(|other| other.due <= packet.due);
        self.packets.insert(behind, packet);
    }
}
