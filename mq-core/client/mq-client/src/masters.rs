//! The master of each replica group, as the name servers report it. Name servers may disagree for a while, and then the
//! newer epoch wins. This module does no IO and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{BrokerData, MASTER_ID};
use mq_protocol::ids::Epoch;
use tokio::time::Instant;

/// For this time after a name server reported a master, reports of an older epoch or of no master are stale. After it
/// they count, because a group may have lost its master for long, or may have been bootstrapped again.
const REPORT_TTL: Duration = Duration::from_secs(5);

/// The master of a replica group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MasterAddressAndEpoch {
    pub(crate) address: ByteString,
    pub(crate) epoch: Epoch,
}

struct MasterTableEntry {
    leader: MasterAddressAndEpoch,
    at: Instant,
    /// The addresses that a request in flight may have: the registered replicas, and the master before this one.
    replicas: BTreeSet<String>,
}

/// The replica groups among the brokers of a client's routes, by broker name.
#[derive(Default)]
pub(crate) struct MasterTable(BTreeMap<String, MasterTableEntry>);

impl MasterTable {
    /// Notes what a name server reports of a broker. Only the master of a replica group has an epoch.
    pub(crate) fn on_report(&mut self, broker: &BrokerData, epoch: Option<Epoch>, now: Instant) {
        let name = &broker.broker_name;
        let Some(address) = broker.broker_addrs.get(&MASTER_ID) else { return };
        if self.trusted(name, now).is_some_and(|known| Some(known.epoch) > epoch) {
            return;
        }
        let before = self.0.remove(name);
        // An address that serves this broker now has left any other group.
        for other in self.0.values_mut() {
            other.replicas.retain(|replica| !broker.broker_addrs.values().any(|address| address == replica));
        }
        let Some(epoch) = epoch else { return };
        let leader = MasterAddressAndEpoch { address: address.as_str().into(), epoch };
        let mut replicas: BTreeSet<String> = broker.broker_addrs.values().cloned().collect();
        match before {
            Some(before) if before.leader == leader => replicas.extend(before.replicas),
            Some(before) => _ = replicas.insert(before.leader.address.to_string()),
            None => {}
        }
        self.0.insert(name.clone(), MasterTableEntry { leader, at: now, replicas });
    }

    /// Leaves a replica group only its master. The other replicas would forward every request to it.
    pub(crate) fn correct(&self, broker: &mut BrokerData, now: Instant) {
        if let Some(leader) = self.trusted(&broker.broker_name, now) {
            broker.broker_addrs = [(MASTER_ID, leader.address.to_string())].into();
        }
    }

    /// Returns the last known master of the group that has a replica at this address.
    pub(crate) fn leader_for(&self, address: &str) -> Option<&MasterAddressAndEpoch> {
        self.0.values().find(|group| group.replicas.contains(address)).map(|group| &group.leader)
    }

    pub(crate) fn leaders(&self) -> BTreeMap<String, MasterAddressAndEpoch> {
        self.0.iter().map(|(name, group)| (name.clone(), group.leader.clone())).collect()
    }

    /// Returns the last known master of a broker. `None`: it is not a replica group.
    pub(crate) fn leader_of(&self, broker: &str) -> Option<&MasterAddressAndEpoch> {
        self.0.get(broker).map(|group| &group.leader)
    }

    fn trusted(&self, broker: &str, now: Instant) -> Option<&MasterAddressAndEpoch> {
        self.0.get(broker).filter(|group| now < group.at + REPORT_TTL).map(|group| &group.leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker(id: u64, address: &str) -> BrokerData {
        BrokerData { broker_name: "b".into(), broker_addrs: [(id, address.into())].into(), ..BrokerData::default() }
    }

    #[test]
    fn a_stale_report_loses_until_nobody_confirms_the_newer_one() {
        let start = Instant::now();
        for (id, epoch, after_secs, expected) in [
            (0, Some(3), 1, (0, "other")),
            (0, Some(1), 1, (0, "known")),
            (0, None, 1, (0, "known")),
            (2, None, 1, (0, "known")),
            (0, Some(1), 5, (0, "other")),
            (0, None, 5, (0, "other")),
            (2, None, 5, (2, "other")),
        ] {
            let mut masters = MasterTable::default();
            masters.on_report(&broker(0, "known"), Some(Epoch(2)), start);
            let now = start + Duration::from_secs(after_secs);
            let mut reported = broker(id, "other");
            masters.on_report(&reported, epoch.map(Epoch), now);
            masters.correct(&mut reported, now);
            assert_eq!(reported, broker(expected.0, expected.1), "{id} {epoch:?} {after_secs}");
        }
    }

    #[test]
    fn an_address_that_serves_another_broker_name_no_longer_leads_to_its_old_group() {
        let mut masters = MasterTable::default();
        let now = Instant::now();
        masters.on_report(&broker(0, "first"), Some(Epoch(1)), now);
        masters.on_report(&broker(0, "second"), Some(Epoch(2)), now);
        masters.on_report(&BrokerData { broker_name: "single".into(), ..broker(0, "first") }, None, now);
        assert_eq!(masters.leader_for("first"), None);
    }

    #[test]
    fn the_address_of_a_former_master_leads_to_the_present_one() {
        let mut masters = MasterTable::default();
        let now = Instant::now();
        for (address, epoch) in [("first", 1), ("second", 2), ("second", 2)] {
            masters.on_report(&broker(0, address), Some(Epoch(epoch)), now);
        }
        assert_eq!(
            masters.leader_for("first"),
            Some(&MasterAddressAndEpoch { address: "second".into(), epoch: Epoch(2) })
        );
        assert_eq!(masters.leader_for("elsewhere"), None);
    }
}
