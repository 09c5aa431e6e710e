//! Decides how long calls wait for an unreachable broker. They wait through a failover, but a broker that stays down
//! must not block the threads of a client that also calls other brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

/// How long after the start of an outage calls still wait. It covers a failover, and a client's three send attempts.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The times of the first and the latest failed call to each unreachable broker, measured as local uptime.
#[derive(Default)]
pub(crate) struct BrokerOutages(Mutex<BTreeMap<String, (Duration, Duration)>>);

impl BrokerOutages {
    /// Returns true if the call may wait. A failure after a long pause begins a new outage.
    pub(super) fn note_failure(&self, name: &str, now: Duration) -> bool {
        let mut outages = self.0.lock();
        let (first, last) = outages.entry(name.to_owned()).or_insert((now, now));
        if now > *last + MAX_WAIT {
            *first = now;
        }
        *last = now;
        now < *first + MAX_WAIT
    }

    pub(super) fn end(&self, name: &str) {
        self.0.lock().remove(name);
    }
}
