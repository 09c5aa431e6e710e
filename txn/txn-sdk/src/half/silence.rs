//! Measures how long the brokers have left half messages without an acknowledgement. Transactions wait for their half
//! messages while they hold locks, so they share one timeout: a broker that hangs does not delay other writers once for each
//! transaction.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::clock;

/// What remains of the timeout for a half message that follows a long silence. A broker that is back responds in this time.
const RETRY_WAIT: Duration = Duration::from_millis(250);
/// A half message follows a silence if it is sent within this time after it, as that of a transaction that waited for a lock is.
const MAX_GAP: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct BrokerSilence {
    state: Mutex<SilenceState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct SilenceState {
    /// Half messages that are on their way.
    unacknowledged: usize,
    /// When the silence had the length `length`. While no half message is on its way, it does not grow.
    measured: Option<Instant>,
    length: Duration,
}

impl SilenceState {
    fn length_at(&self, now: Instant) -> Duration {
        let passed = self.measured.map_or(Duration::ZERO, |measured| now.saturating_duration_since(measured));
        match self.unacknowledged {
            0 if passed > MAX_GAP => Duration::ZERO,
            0 => self.length,
            _ => self.length + passed,
        }
    }

    fn on_send(&mut self, now: Instant) {
        *self = Self { unacknowledged: self.unacknowledged + 1, measured: Some(now), length: self.length_at(now) };
    }

    fn on_end(&mut self, now: Instant, is_acknowledged: bool, timeout: Duration) {
        let unacknowledged = self.unacknowledged - 1;
        let length = match unacknowledged {
            _ if is_acknowledged => Duration::ZERO,
            0 => self.length_at(now).min(timeout.saturating_sub(RETRY_WAIT)),
            _ => self.length_at(now),
        };
        *self = Self { unacknowledged, measured: Some(now), length };
    }
}

/// Counts one half message as on its way, until it is dropped.
pub(super) struct UnacknowledgedHalf<'s> {
    silence: &'s BrokerSilence,
    timeout: Duration,
    is_acknowledged: bool,
}

impl BrokerSilence {
    pub(super) fn on_send(&self, timeout: Duration) -> UnacknowledgedHalf<'_> {
        self.state.lock().on_send(clock::instant());
        UnacknowledgedHalf { silence: self, timeout, is_acknowledged: false }
    }

    pub(crate) fn duration(&self) -> Duration {
        self.state.lock().length_at(clock::instant())
    }
}

impl UnacknowledgedHalf<'_> {
    pub(super) fn on_acknowledged(mut self) {
        self.is_acknowledged = true;
    }
}

impl Drop for UnacknowledgedHalf<'_> {
    fn drop(&mut self) {
        self.silence.state.lock().on_end(clock::instant(), self.is_acknowledged, self.timeout);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_lasts_from_the_first_send_to_an_acknowledgement_or_a_gap() {
        // Events as "what milliseconds", and the length of the silence at the last of them.
        for (events, expected_ms) in [
            ("look 500", 0),
            ("send 100, look 500", 400),
            ("send 0, send 2000, fail 3000, look 4000", 4000),
            ("send 0, send 2000, ack 2500, look 2600", 100),
            ("send 0, ack 2000, send 2010", 0),
            ("send 0, fail 3000, send 3010", 2750),
            ("send 0, fail 3000, send 3010, look 3300", 3040),
            ("send 0, fail 3000, send 4001", 0),
            ("send 0, fail 5, send 900", 5),
        ] {
            let (start, timeout) = (Instant::now(), Duration::from_secs(3));
            let mut state = SilenceState::default();
            let mut now = start;
            for (what, ms) in events.split(", ").map(|event| event.split_once(' ').unwrap()) {
                now = start + Duration::from_millis(ms.parse().unwrap());
                match what {
                    "send" => state.on_send(now),
                    "ack" | "fail" => state.on_end(now, what == "ack", timeout),
                    _ => {}
                }
            }
            assert_eq!(state.length_at(now), Duration::from_millis(expected_ms), "{events}");
        }
    }
}
