//! A slave's connection to the master of its epoch. The slave cuts its log, takes the master's epochs, and then receives records.

use mq_protocol::ids::Epoch;
use mq_replica::group::{Registration, Round};

use super::disk::Disk;
use super::network::{Frame, Hello, Network, Socket};
use super::promises::Promises;

pub(super) struct Slave {
    pub socket: Socket,
    /// The newest round of this connection. `None` until the slave has cut its log.
    round: Option<Round>,
}

impl Slave {
    pub(super) fn connect(socket: Socket, own: Registration, epoch: Epoch, disk: &Disk, network: &mut Network) -> Self {
        let hello = Hello { id: own.id, start: own.start, epoch, epochs: disk.epochs.clone(), end: disk.end() };
        network.write(socket, Frame::Hello(hello));
        Self { socket, round: None }
    }

    pub(super) fn receive(&mut self, frame: Frame, disk: &mut Disk, network: &mut Network, promises: &mut Promises) {
        let round = match frame {
            Frame::Welcome { cut, epochs } => {
                promises.a_cut_spares_committed_records(disk, cut);
                disk.cut(cut);
                disk.epochs = epochs;
                disk.founds = false;
                Round(0)
            }
            Frame::Records { records, committed, round } => {
                disk.append(&records);
                disk.commit(committed.min(disk.end()));
                round
            }
            other => panic!("a slave got {other:?}"),
        };
        if self.round.replace(round) != Some(round) {
            self.acknowledge(disk, network);
        }
    }

    pub(super) fn acknowledge(&self, disk: &Disk, network: &mut Network) {
        if let Some(round) = self.round {
            network.write(self.socket, Frame::Acknowledged { durable: disk.durable, round });
        }
    }
}
