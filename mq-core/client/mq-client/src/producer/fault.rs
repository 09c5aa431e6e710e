//! Decides which brokers a producer avoids for a while: slow ones for a short time, failed ones for longer.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::time::Instant;

/// For each response time, how long a producer avoids the broker. It does not avoid faster brokers.
const AVOID_DURATIONS: [(Duration, Duration); 5] = [
    (Duration::from_secs(15), Duration::from_secs(30)),
    (Duration::from_secs(5), Duration::from_secs(10)),
    (Duration::from_secs(3), Duration::from_secs(6)),
    (Duration::from_millis(1800), Duration::from_secs(5)),
    (Duration::from_millis(550), Duration::from_secs(2)),
];
/// A failure counts as a response that took this long.
const FAILURE_LATENCY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct BrokerAvoidanceTable {
    until: RwLock<HashMap<String, Instant>>,
}

impl BrokerAvoidanceTable {
    pub(crate) fn record_latency(&self, broker: &str, took: Duration, now: Instant) {
        match avoid_duration(took) {
            Duration::ZERO => self.clear(broker),
            pause => drop(self.until.write().insert(broker.to_owned(), now + pause)),
        }
    }

    pub(crate) fn record_failure(&self, broker: &str, now: Instant) {
        self.record_latency(broker, FAILURE_LATENCY, now);
    }

    pub(crate) fn is_available(&self, broker: &str, now: Instant) -> bool {
        self.until.read().get(broker).is_none_or(|until| *until <= now)
    }

    fn clear(&self, broker: &str) {
        if self.until.read().contains_key(broker) {
            self.until.write().remove(broker);
        }
    }
}

fn avoid_duration(took: Duration) -> Duration {
    AVOID_DURATIONS.iter().find(|(from, _)| took >= *from).map_or(Duration::ZERO, |(_, pause)| *pause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_is_avoided_in_proportion_to_its_latency() {
        let table = BrokerAvoidanceTable::default();
        let now = Instant::now();
        for (took_ms, pause_ms) in [(0, 0), (549, 0), (550, 2_000), (1_800, 5_000), (4_000, 6_000), (60_000, 30_000)] {
            table.record_latency("b", Duration::from_millis(took_ms), now);
            assert!(table.is_available("b", now + Duration::from_millis(pause_ms)), "{took_ms}");
            let just_before = now + Duration::from_millis(pause_ms).saturating_sub(Duration::from_millis(1));
            assert_eq!(table.is_available("b", just_before), pause_ms == 0, "{took_ms}");
            assert!(table.is_available("other", now));
        }
        table.record_failure("b", now);
        assert!(!table.is_available("b", now));
        table.record_latency("b", Duration::from_millis(1), now);
        assert!(table.is_available("b", now), "a fast response clears the fault");
    }
}
