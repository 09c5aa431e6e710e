//! A replica while it leads one epoch. It does what its real `SyncSet` decides.

use std::collections::VecDeque;
use std::time::Duration;

use mq_protocol::group::{EpochStart, GroupState};
use mq_protocol::ids::{LogOffset, ReplicaId};
use mq_replica::group::{Link, OwnLog, Round, SyncSet, common_point};

use super::disk::Disk;
use super::network::{Frame, Hello, Network, Socket};
use super::promises::Promises;

/// Short, so that slaves often leave the in-sync set and masters sometimes give up.
const MAX_LAG: Duration = Duration::from_millis(400);

/// A slave's connection, and what the master has sent on it.
struct Served {
    socket: Socket,
    link: Link,
    sent: LogOffset,
    told: (LogOffset, Round),
}

/// A client has asked for a record that the master does not have.
struct Question {
    round: Round,
    /// How far any master had committed at that time. Only the check of the answer knows it.
    committed_before: LogOffset,
}

pub(super) struct Master {
    pub set: SyncSet,
    served: Vec<Served>,
    questions: VecDeque<Question>,
}

impl Master {
    /// Syncs the log, notes the epoch on the disk, and then appends its first record.
    pub(super) fn open(own: ReplicaId, group: GroupState, disk: &mut Disk, network: &mut Network) -> Self {
        disk.sync();
        disk.epochs.open(EpochStart { epoch: group.epoch, start: disk.end(), nonce: network.number() });
        disk.append(&[network.number()]);
        let set = SyncSet::new(own, group, disk.committed, disk.end(), MAX_LAG, network.now);
        Self { set, served: Vec::new(), questions: VecDeque::new() }
    }

    pub(super) fn sockets(&self) -> Vec<Socket> {
        self.served.iter().map(|served| served.socket).collect()
    }

    /// Tells a slave where to cut.
    pub(super) fn meet(&mut self, socket: Socket, hello: &Hello, disk: &Disk, network: &mut Network) {
        let cut = common_point((&disk.epochs, disk.end()), (&hello.epochs, hello.end));
        network.write(socket, Frame::Welcome { cut, epochs: disk.epochs.clone() });
        let link = self.set.connected(hello.id, hello.start);
        self.served.push(Served { socket, link, sent: cut, told: Default::default() });
    }

    pub(super) fn heard(&mut self, socket: Socket, durable: LogOffset, round: Round, network: &mut Network) {
        let Some(served) = self.served.iter().find(|served| served.socket == socket) else { return };
        if !self.set.heard(served.link, durable, round) {
            self.closed(socket, network.now);
            network.write(socket, Frame::Closed);
        }
    }

    pub(super) fn closed(&mut self, socket: Socket, now: Duration) {
        for served in self.served.extract_if(.., |served| served.socket == socket) {
            self.set.ended(served.link, now);
        }
    }

    pub(super) fn ask(&mut self, committed_before: LogOffset) {
        self.questions.push_back(Question { round: self.set.begin_round(), committed_before });
    }

    /// Commits, answers and sends whatever the last event has made possible.
    pub(super) fn advance(&mut self, disk: &mut Disk, network: &mut Network, promises: &mut Promises) {
        self.set.decide(OwnLog { durable: disk.durable, end: disk.end() }, network.now);
        disk.commit(self.set.committed());
        while let Some(question) = self.questions.pop_front_if(|question| question.round <= self.set.confirmed_round())
        {
            promises.an_answer_is_not_stale(disk.committed, question.committed_before);
        }
        for served in &mut self.served {
            served.send(disk, self.set.round(), network);
        }
    }
}

impl Served {
    /// Sends the log in pieces, also what the master has not synced yet.
    fn send(&mut self, disk: &Disk, round: Round, network: &mut Network) {
        while self.sent < disk.end() || self.told != (disk.committed, round) {
            let to = disk.end().min(LogOffset(self.sent.0 + network.random.u64(1..=6)));
            let records = disk.records(self.sent, to).to_vec();
            network.write(self.socket, Frame::Records { records, committed: disk.committed, round });
            self.sent = to;
            self.told = (disk.committed, round);
        }
    }
}
