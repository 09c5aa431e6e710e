//! A replica while it leads one epoch. It does what its real `SyncStateTracker` decides.

use std::collections::VecDeque;
use std::time::Duration;

use mq_protocol::group::{EpochStart, GroupState};
use mq_protocol::ids::{LogOffset, ReplicaId};
use mq_replica::group::{LeadershipCheckNumber, MasterLogOffsets, SlaveConnectionId, SyncStateTracker, common_point};

use super::disk::Disk;
use super::invariants::InvariantChecker;
use super::network::{Frame, HandshakeRequest, SimulatedNetwork, Socket};

/// Short, so that slaves often leave the in-sync set and masters sometimes step down.
const MAX_LAG: Duration = Duration::from_millis(400);

/// A slave's connection, and what the master has sent on it.
struct SlaveConnection {
    socket: Socket,
    link: SlaveConnectionId,
    sent: LogOffset,
    last_sent: (LogOffset, LeadershipCheckNumber),
}

/// A client has asked for a record that the master does not have.
struct PendingRead {
    round: LeadershipCheckNumber,
    /// How far any master had committed at that time. Only the check of the response knows it.
    committed_before: LogOffset,
}

pub(super) struct MasterRoleState {
    pub set: SyncStateTracker,
    connections: Vec<SlaveConnection>,
    pending_reads: VecDeque<PendingRead>,
}

impl MasterRoleState {
    /// Syncs the log, notes the epoch on the disk, and then appends its first record.
    pub(super) fn open(own: ReplicaId, group: GroupState, disk: &mut Disk, network: &mut SimulatedNetwork) -> Self {
        disk.sync();
        disk.epochs.open(EpochStart { epoch: group.epoch, start: disk.end(), nonce: network.number() });
        disk.append(&[network.number()]);
        let set = SyncStateTracker::new(own, group, disk.committed, disk.end(), MAX_LAG, network.now);
        Self { set, connections: Vec::new(), pending_reads: VecDeque::new() }
    }

    pub(super) fn sockets(&self) -> Vec<Socket> {
        self.connections.iter().map(|connection| connection.socket).collect()
    }

    /// Tells a slave where to cut.
    pub(super) fn accept_slave(
        &mut self,
        socket: Socket,
        handshake: &HandshakeRequest,
        disk: &Disk,
        network: &mut SimulatedNetwork,
    ) {
        let cut = common_point((&disk.epochs, disk.end()), (&handshake.epochs, handshake.end));
        network.write(socket, Frame::Follow { cut, epochs: disk.epochs.clone() });
        let link = self.set.connected(handshake.id, handshake.incarnation);
        self.connections.push(SlaveConnection { socket, link, sent: cut, last_sent: Default::default() });
    }

    pub(super) fn on_ack(
        &mut self,
        socket: Socket,
        durable: LogOffset,
        round: LeadershipCheckNumber,
        network: &mut SimulatedNetwork,
    ) {
        let Some(connection) = self.connections.iter().find(|connection| connection.socket == socket) else { return };
        if !self.set.on_ack(connection.link, durable, round) {
            self.closed(socket, network.now);
            network.write(socket, Frame::Closed);
        }
    }

    pub(super) fn closed(&mut self, socket: Socket, now: Duration) {
        for connection in self.connections.extract_if(.., |connection| connection.socket == socket) {
            self.set.ended(connection.link, now);
        }
    }

    pub(super) fn read(&mut self, committed_before: LogOffset) {
        self.pending_reads.push_back(PendingRead { round: self.set.begin_round(), committed_before });
    }

    /// Commits, responds and sends whatever the last event has made possible.
    pub(super) fn advance(
        &mut self,
        disk: &mut Disk,
        network: &mut SimulatedNetwork,
        invariants: &mut InvariantChecker,
    ) {
        self.set.decide(MasterLogOffsets { durable: disk.durable, end: disk.end() }, network.now);
        disk.commit(self.set.committed());
        while let Some(pending_read) =
            self.pending_reads.pop_front_if(|pending_read| pending_read.round <= self.set.confirmed_round())
        {
            invariants.a_read_is_not_stale(disk.committed, pending_read.committed_before);
        }
        for connection in &mut self.connections {
            connection.send(disk, self.set.round(), network);
        }
    }
}

impl SlaveConnection {
    /// Sends the log in pieces, also what the master has not synced yet.
    fn send(&mut self, disk: &Disk, round: LeadershipCheckNumber, network: &mut SimulatedNetwork) {
        while self.sent < disk.end() || self.last_sent != (disk.committed, round) {
            let to = disk.end().min(LogOffset(self.sent.0 + network.random.u64(1..=6)));
            let records = disk.records(self.sent, to).to_vec();
            network.write(self.socket, Frame::Records { records, committed: disk.committed, round });
            self.sent = to;
            self.last_sent = (disk.committed, round);
        }
    }
}
