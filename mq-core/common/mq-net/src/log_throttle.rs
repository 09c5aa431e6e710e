//! Logs one line for many equal events.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A client that repeats its mistake, or opens connections by the thousand, must not fill the disk with log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Decides which of many equal events get a log line: the first one, and then one every ten seconds.
#[derive(Default)]
pub struct LogThrottle(Mutex<LogThrottleState>);

#[derive(Default)]
struct LogThrottleState {
    logged_at: Option<Instant>,
    suppressed: u64,
}

impl LogThrottle {
    /// Counts an event. `Some`: it gets a line, and this number of events before it got none.
    pub fn count(&self) -> Option<u64> {
        self.0.lock().count(Instant::now())
    }
}

impl LogThrottleState {
    fn count(&mut self, now: Instant) -> Option<u64> {
        if self.logged_at.is_some_and(|logged_at| now.duration_since(logged_at) < LOG_INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_event_is_logged_at_once_and_later_ones_as_a_number() {
        let begun = Instant::now();
        let mut events = LogThrottleState::default();
        let mut count = |after: Duration| events.count(begun + after);
        assert_eq!(count(Duration::ZERO), Some(0));
        assert_eq!(count(LOG_INTERVAL / 2), None);
        assert_eq!(count(LOG_INTERVAL - Duration::from_nanos(1)), None);
        assert_eq!(count(LOG_INTERVAL), Some(2));
        assert_eq!(count(LOG_INTERVAL * 3), Some(0));
    }
}
