//! A circuit breaker: a third party that has failed several times in a row is not called for a while. Then one call probes
//! whether it works again.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::clock::Clock;

/// Failures in a row after which a breaker opens.
pub const FAILURE_THRESHOLD: u32 = 5;
/// How long an open breaker lets no call through. Longer than any call may take, so that only one probe runs at a time.
pub const OPEN_DURATION: Duration = Duration::from_secs(10);
const OPEN_DURATION_MS: i64 = OPEN_DURATION.as_secs().cast_signed() * 1000;

/// `Closed` lets all calls through. `Open` lets none through before its time, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BreakerState {
    Closed { failures: u32 },
    Open { until_ms: i64 },
}

impl BreakerState {
    /// Returns the state after a request for a call, and whether the call may begin.
    fn on_request(self, now_ms: i64) -> (BreakerState, bool) {
        match self {
            BreakerState::Closed { .. } => (self, true),
            // More than a pause is left only if the clock was set back. The time is meaningless then.
            BreakerState::Open { until_ms } if now_ms < until_ms && until_ms - now_ms <= OPEN_DURATION_MS => {
                (self, false)
            }
            // This call is the probe. If it never reports its result, the next one probes after another pause.
            BreakerState::Open { .. } => (BreakerState::opened(now_ms), true),
        }
    }

    /// Returns the state after the end of a call.
    fn record_result(self, succeeded: bool, now_ms: i64) -> BreakerState {
        match self {
            _ if succeeded => BreakerState::Closed { failures: 0 },
            BreakerState::Closed { failures } if failures + 1 < FAILURE_THRESHOLD => {
                BreakerState::Closed { failures: failures + 1 }
            }
            _ => BreakerState::opened(now_ms),
        }
    }

    fn opened(now_ms: i64) -> BreakerState {
        BreakerState::Open { until_ms: now_ms + OPEN_DURATION_MS }
    }
}

/// The state of a circuit breaker, for operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BreakerReport {
    /// The third party has failed several times in a row.
    pub is_open: bool,
    /// Calls that had to wait because of that, since the start of the process.
    pub delayed_calls: u64,
}

/// Guards the calls to one third party.
#[derive(Debug)]
pub struct CircuitBreaker {
    clock: Clock,
    inner: Mutex<CircuitBreakerInner>,
}

#[derive(Debug)]
struct CircuitBreakerInner {
    state: BreakerState,
    delayed_calls: u64,
}

impl CircuitBreaker {
    pub fn new(clock: Clock) -> CircuitBreaker {
        CircuitBreaker {
            clock,
            inner: Mutex::new(CircuitBreakerInner { state: BreakerState::Closed { failures: 0 }, delayed_calls: 0 }),
        }
    }

    /// Returns whether a call may begin. The caller reports the end of that call.
    pub fn try_admit(&self) -> bool {
        let mut inner = self.lock();
        let (state, is_admitted) = inner.state.on_request(self.clock.now_ms());
        inner.state = state;
        inner.delayed_calls += u64::from(!is_admitted);
        is_admitted
    }

    pub fn record_result(&self, succeeded: bool) {
        let mut inner = self.lock();
        inner.state = inner.state.record_result(succeeded, self.clock.now_ms());
    }

    pub fn report(&self) -> BreakerReport {
        let inner = self.lock();
        BreakerReport { is_open: matches!(inner.state, BreakerState::Open { .. }), delayed_calls: inner.delayed_calls }
    }

    fn lock(&self) -> MutexGuard<'_, CircuitBreakerInner> {
        self.inner.lock().expect("nobody panics with this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::BreakerState::{self, Closed, Open};

    #[derive(Clone, Copy, Debug)]
    enum BreakerEvent {
        Request { admitted: bool },
        Success,
        Failure,
    }

    #[test]
    fn breaker_opens_after_five_failures_until_a_probe_succeeds() {
        use BreakerEvent::{Failure, Request, Success};
        let yes = Request { admitted: true };
        let no = Request { admitted: false };
        let cases = [
            // (state, event, at millisecond, state afterwards)
            (Closed { failures: 0 }, yes, 0, Closed { failures: 0 }),
            (Closed { failures: 0 }, Failure, 0, Closed { failures: 1 }),
            (Closed { failures: 4 }, yes, 0, Closed { failures: 4 }),
            (Closed { failures: 4 }, Success, 0, Closed { failures: 0 }),
            (Closed { failures: 4 }, Failure, 5, Open { until_ms: 10_005 }),
            (Open { until_ms: 10_005 }, no, 5, Open { until_ms: 10_005 }),
            (Open { until_ms: 10_005 }, no, 10_004, Open { until_ms: 10_005 }),
            // The first call is the probe. Others wait for its result.
            (Open { until_ms: 10_005 }, yes, 10_005, Open { until_ms: 20_005 }),
            (Open { until_ms: 20_005 }, no, 10_006, Open { until_ms: 20_005 }),
            (Open { until_ms: 20_005 }, Failure, 11_000, Open { until_ms: 21_000 }),
            (Open { until_ms: 20_005 }, Success, 11_000, Closed { failures: 0 }),
            // The clock was set back by an hour.
            (Open { until_ms: 3_610_005 }, yes, 5, Open { until_ms: 10_005 }),
        ];
        for (state, event, now_ms, expected) in cases {
            let next: BreakerState = match event {
                Request { admitted } => {
                    let (next, is_admitted) = state.on_request(now_ms);
                    assert_eq!(is_admitted, admitted, "{state:?} {event:?} at {now_ms}");
                    next
                }
                Success => state.record_result(true, now_ms),
                Failure => state.record_result(false, now_ms),
            };
            assert_eq!(next, expected, "{state:?} {event:?} at {now_ms}");
        }
    }
}
