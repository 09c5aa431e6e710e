//! The masters that have failed a routed call. Calls that have a choice avoid them, because a name server needs many
//! seconds to notice a frozen machine.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::forwarding::{Origin, Upstream};
use crate::server::ServerState;

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// A master has this long to respond to a probe before calls avoid it. Otherwise one timeout would divert the client's
/// retry of a half message to another broker, which cannot deduplicate it.
const GRACE_PERIOD: Duration = Duration::from_millis(500);

/// Holds each address, with the time of its failure, until it responds to a probe or is no longer that of a master.
#[derive(Default)]
pub(crate) struct SuspectedMasters(RwLock<BTreeMap<String, Instant>>);

impl SuspectedMasters {
    pub(super) fn avoids(&self, address: &str, now: Instant) -> bool {
        self.0.read().get(address).is_some_and(|failed_at| now >= *failed_at + GRACE_PERIOD)
    }

    /// Returns false if the address is suspected already.
    fn insert(&self, address: &str, now: Instant) -> bool {
        let mut suspects = self.0.write();
        let Entry::Vacant(entry) = suspects.entry(address.to_owned()) else { return false };
        entry.insert(now);
        true
    }
}

pub(super) fn suspect(server: &Arc<ServerState>, address: &str, origin: Origin) {
    if !server.suspects.insert(address, Instant::now()) {
        return;
    }
    let server = server.clone();
    let address = address.to_owned();
    mq_process::spawn(async move {
        server.closing.run_until_cancelled(probe(&server, &address, origin)).await;
        server.suspects.0.write().remove(&address);
    });
}

async fn probe(server: &ServerState, address: &str, origin: Origin) {
    let upstream = Upstream::default();
    let mut is_logged = false;
    while server.view().masters.values().any(|master| master == address) {
        let Err(error) = upstream.connection(&server.node.config().security, address, origin).await else { return };
        if !is_logged {
            warn!(master = address, %error, "cannot route gRPC calls to the master of another broker");
            is_logged = true;
        }
        sleep(PROBE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn master_is_avoided_only_once_the_grace_period_of_its_first_failure_is_over() {
        let suspects = SuspectedMasters::default();
        let first = Instant::now();
        for (now, is_avoided) in [(first, false), (first + GRACE_PERIOD, true)] {
            suspects.insert("b:10911", now);
            assert_eq!(suspects.avoids("b:10911", now), is_avoided);
        }
    }
}
