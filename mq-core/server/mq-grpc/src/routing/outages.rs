//! Decides how long calls wait for a broker name that cannot be reached. They wait through a change of its master, but
//! a name that stays down must not block the threads of a client that also calls other names.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

/// Covers a failover, and the three attempts of a client's send.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Holds the broker's uptime at the first and the last failure, for each member of the cluster at most.
#[derive(Default)]
pub(crate) struct NameOutages(Mutex<BTreeMap<String, (Duration, Duration)>>);

impl NameOutages {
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
