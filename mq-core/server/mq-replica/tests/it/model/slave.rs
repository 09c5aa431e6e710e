//! A slave's connection to the master of its epoch. The slave cuts its log, takes the master's epochs, and then
//! receives records.

use mq_protocol::ids::Epoch;
use mq_replica::group::{LeadershipCheckNumber, Registration};

use super::disk::Disk;
use super::invariants::InvariantChecker;
use super::network::{Frame, HandshakeRequest, SimulatedNetwork, Socket};

pub(super) struct SlaveRoleState {
    pub socket: Socket,
    /// The newest round of this connection. `None` until the slave has cut its log.
    round: Option<LeadershipCheckNumber>,
}

impl SlaveRoleState {
    pub(super) fn connect(
        socket: Socket,
        own: Registration,
        epoch: Epoch,
        disk: &Disk,
        network: &mut SimulatedNetwork,
    ) -> Self {
        let handshake = HandshakeRequest {
            id: own.id,
            incarnation: own.incarnation,
            epoch,
            epochs: disk.epochs.clone(),
            end: disk.end(),
        };
        network.write(socket, Frame::Handshake(handshake));
        Self { socket, round: None }
    }

    pub(super) fn receive(
        &mut self,
        frame: Frame,
        disk: &mut Disk,
        network: &mut SimulatedNetwork,
        invariants: &mut InvariantChecker,
    ) {
        let round = match frame {
            Frame::Follow { cut, epochs } => {
                invariants.a_cut_spares_committed_records(disk, cut);
                disk.cut(cut);
                disk.epochs = epochs;
                disk.bootstrap = false;
                LeadershipCheckNumber(0)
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

    pub(super) fn acknowledge(&self, disk: &Disk, network: &mut SimulatedNetwork) {
        if let Some(round) = self.round {
            network.write(self.socket, Frame::Ack { durable: disk.durable, round });
        }
    }
}
