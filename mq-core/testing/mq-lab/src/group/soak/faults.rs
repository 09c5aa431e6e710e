//! The faults of a soak, and how each one is done to a group. [`ReplicaGroup::heal`] ends them.

use anyhow::Result;
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::group::{GroupNodeId, ReplicaGroup};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupFault {
    KillMaster,
    PauseMaster,
    CutMasterOff,
    CutFromMaster,
    CutToMaster,
    CutMasterFromSlaves,
    KillSlave,
    PauseSlave,
    CutSlaveOneWay,
    WipeSlave,
    LoseLeaderAndMaster,
    KillAll,
    Transfer,
}

impl GroupFault {
    pub(super) const ALL: [Self; 13] = [
        Self::KillMaster,
        Self::PauseMaster,
        Self::CutMasterOff,
        Self::CutFromMaster,
        Self::CutToMaster,
        Self::CutMasterFromSlaves,
        Self::KillSlave,
        Self::PauseSlave,
        Self::CutSlaveOneWay,
        Self::WipeSlave,
        Self::LoseLeaderAndMaster,
        Self::KillAll,
        Self::Transfer,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::KillMaster => "the master is killed",
            Self::PauseMaster => "the master is paused",
            Self::CutMasterOff => "the master is cut off in both directions",
            Self::CutFromMaster => "packets from the master are dropped",
            Self::CutToMaster => "packets to the master are dropped",
            Self::CutMasterFromSlaves => "the master reaches only the controller",
            Self::KillSlave => "a slave is killed",
            Self::PauseSlave => "a slave is paused",
            Self::CutSlaveOneWay => "a slave's link to the master is cut in one direction",
            Self::WipeSlave => "a slave loses its disk",
            Self::LoseLeaderAndMaster => "the controller's leader and the master are lost at once",
            Self::KillAll => "all processes are killed",
            Self::Transfer => "the master hands over",
        }
    }

    /// Waits until the group has a master. Slaves may still be catching up after the last fault.
    pub(super) fn begin(self, group: &mut ReplicaGroup, rng: &mut SmallRng) -> Result<()> {
        // A group guarantees nothing if its last good disk is wiped, and it hands over to a replica in sync only.
        let needs_all = matches!(self, Self::WipeSlave | Self::Transfer);
        let number = if needs_all { group.in_sync()? } else { group.master()? };
        let replicas = group.replicas().len();
        let other = (number + rng.random_range(1..replicas)) % replicas;
        let [master, slave] = [number, other].map(GroupNodeId::Replica);
        let mut rest = group.nodes().into_iter().filter(|node| *node != master);
        match self {
            Self::KillMaster => group.kill(master),
            Self::PauseMaster => group.pause(master),
            Self::CutMasterOff => separate(group, master, rest),
            Self::CutFromMaster => rest.try_for_each(|node| group.cut(master, node)),
            Self::CutToMaster => rest.try_for_each(|node| group.cut(node, master)),
            Self::CutMasterFromSlaves => {
                separate(group, master, rest.filter(|node| matches!(node, GroupNodeId::Replica(_))))
            }
            Self::KillSlave => group.kill(slave),
            Self::PauseSlave => group.pause(slave),
            Self::CutSlaveOneWay if rng.random() => group.cut(master, slave),
            Self::CutSlaveOneWay => group.cut(slave, master),
            Self::WipeSlave => group.kill(slave).and_then(|()| group.wipe(other)),
            Self::LoseLeaderAndMaster => {
                let (leader, _) = group.until("the controller has a leader", || group.controller())?;
                let lose = if rng.random() { ReplicaGroup::kill } else { ReplicaGroup::pause };
                [leader, master].into_iter().try_for_each(|node| lose(group, node))
            }
            Self::KillAll => group.nodes().into_iter().try_for_each(|node| group.kill(node)),
            Self::Transfer => group.transfer(other),
        }
    }
}

fn separate(group: &mut ReplicaGroup, node: GroupNodeId, mut from: impl Iterator<Item = GroupNodeId>) -> Result<()> {
    from.try_for_each(|other| group.cut(node, other).and_then(|()| group.cut(other, node)))
}
