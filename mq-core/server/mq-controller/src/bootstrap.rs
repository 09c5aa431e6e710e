//! Keeps track of the replicas whose group the controller does not have, so that it bootstraps a group only from empty
//! ones. Pure: the caller passes the time.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_protocol::group::ReplicaHeartbeat;
use mq_protocol::ids::{DirectoryToken, LogOffset};

use crate::liveness::STARTUP_TIMEOUT;
use crate::state::{MAX_GROUPS, MAX_NAME_BYTES, MAX_REPLICAS};

/// No controller could take more replicas.
const MAX_WAITING: usize = MAX_GROUPS * MAX_REPLICAS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreState {
    /// The replica does not know yet whether it has data.
    Closed,
    Empty,
    HasData,
}

/// Why a group cannot be bootstrapped now.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BootstrapError {
    #[error(
        "a running replica has data, so the controller has lost or deleted this group; to keep the data, see \
         docs/operate/repairs.md#most-name-servers-have-lost-their-disks, or else start every replica with an empty \
         directory"
    )]
    HasData,
    #[error("a replica is still opening its store; try again")]
    Opening,
    #[error(
        "{found} of {wanted} empty replicas are running; start the others with this brokerName and \
         enableControllerMode=true, or lower --replicas"
    )]
    TooFew { found: usize, wanted: usize },
}

/// The last heartbeat of each such replica, by broker name and directory.
#[derive(Debug, Default)]
pub(crate) struct WaitingReplicas(BTreeMap<(String, DirectoryToken), (Duration, StoreState)>);

impl WaitingReplicas {
    pub(crate) fn on_heartbeat(&mut self, heartbeat: &ReplicaHeartbeat, now: Duration) {
        let store = if heartbeat.end > LogOffset::ZERO || heartbeat.incarnation.is_some() {
            StoreState::HasData
        } else if heartbeat.can_lead {
            StoreState::Empty
        } else {
            StoreState::Closed
        };
        let key = (heartbeat.group.clone(), heartbeat.token);
        if !self.0.contains_key(&key) {
            self.expire(now);
            if self.0.len() >= MAX_WAITING || heartbeat.group.len() > MAX_NAME_BYTES {
                return;
            }
        }
        self.0.insert(key, (now, store));
    }

    /// Succeeds if at least `wanted` replicas wait for this group, and all of them are empty.
    pub(crate) fn check(&mut self, group: &str, wanted: usize, now: Duration) -> Result<(), BootstrapError> {
        self.expire(now);
        let of_group = self.0.iter().filter(|((name, _), _)| name == group);
        let stores: Vec<StoreState> = of_group.map(|(_, (_, store))| *store).collect();
        if stores.contains(&StoreState::HasData) {
            Err(BootstrapError::HasData)
        } else if stores.contains(&StoreState::Closed) {
            Err(BootstrapError::Opening)
        } else if stores.len() < wanted {
            Err(BootstrapError::TooFew { found: stores.len(), wanted })
        } else {
            Ok(())
        }
    }

    fn expire(&mut self, now: Duration) {
        self.0.retain(|_, (seen_at, _)| now.saturating_sub(*seen_at) < STARTUP_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty(group: &str, token: u64) -> ReplicaHeartbeat {
        let token = DirectoryToken(token);
        ReplicaHeartbeat { group: group.into(), token, can_lead: true, ..ReplicaHeartbeat::default() }
    }

    #[test]
    fn bootstrap_needs_enough_replicas_that_are_all_empty() {
        for (third, expected) in [
            (empty("a", 3), Ok(())),
            (empty("a", 2), Err(BootstrapError::TooFew { found: 2, wanted: 3 })),
            (empty("b", 3), Err(BootstrapError::TooFew { found: 2, wanted: 3 })),
            (ReplicaHeartbeat { can_lead: false, ..empty("a", 3) }, Err(BootstrapError::Opening)),
            (ReplicaHeartbeat { end: LogOffset(1), ..empty("a", 3) }, Err(BootstrapError::HasData)),
        ] {
            let mut waiting = WaitingReplicas::default();
            for heartbeat in [&empty("a", 1), &empty("a", 2), &third] {
                waiting.on_heartbeat(heartbeat, Duration::ZERO);
            }
            assert_eq!(waiting.check("a", 3, Duration::ZERO), expected, "{third:?}");
        }
    }

    #[test]
    fn silent_replica_no_longer_counts() {
        let mut waiting = WaitingReplicas::default();
        waiting.on_heartbeat(&empty("a", 1), Duration::ZERO);
        assert_eq!(waiting.check("a", 1, STARTUP_TIMEOUT), Err(BootstrapError::TooFew { found: 0, wanted: 1 }));
    }
}
