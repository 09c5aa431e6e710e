//! The two schedules of checks: when a check is due, and which checks count. It has the engine's differences between a
//! half message that its sender decides and one that is for a checker.

use std::time::Duration;

use super::interface::CheckCount;
use crate::types::{CheckSendResult, ParkReason};

/// Pause for a transaction whose clients have too many unanswered checks. Clients respond to thousands of checks a
/// second, but each attempt reads the half message from the log again.
const THROTTLE_DELAY: Duration = Duration::from_secs(1);
/// The first pause for a transaction that is for a checker, because its consumers wait for this check.
const CHECKER_THROTTLE_DELAY: Duration = Duration::from_millis(100);
/// How often that pause doubles, up to 3.2 s. Otherwise the broker would keep reading the half messages of a frozen checker.
const MAX_THROTTLE_DOUBLINGS: u8 = 5;
/// Pause after a checker has responded to the first check that it cannot give a verdict now.
const SECOND_CHECK_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckSchedule {
    /// The sender gives the verdict, so the first check waits for it. A check counts when it is delivered.
    Producer,
    /// The sender gives no verdict, so the first check is due at once. A check counts when the response is "unknown".
    Checker,
}

/// Why a check is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckKind {
    Regular,
    /// A checker has connected or disconnected, or a producer has become reachable. The check is no attempt, and does
    /// not move the next regular check. So reconnections neither hasten nor postpone the parking.
    Extra,
}

impl CheckSchedule {
    pub(super) fn new(is_for_checker: bool) -> Self {
        if is_for_checker { Self::Checker } else { Self::Producer }
    }

    /// `sender_time` is what is left of the time in which a sender may give its verdict unasked.
    pub(super) fn first_check_delay(self, sender_time: Duration) -> Duration {
        match self {
            Self::Producer => sender_time,
            Self::Checker => Duration::ZERO,
        }
    }

    /// Returns the pause after a throttled check. `throttled_before` checks in a row were throttled before it.
    pub(super) fn throttle_delay(self, throttled_before: u8) -> Duration {
        match self {
            Self::Producer => THROTTLE_DELAY,
            Self::Checker => CHECKER_THROTTLE_DELAY * 2_u32.pow(throttled_before.min(MAX_THROTTLE_DOUBLINGS).into()),
        }
    }

    /// Returns a shorter pause than the interval after the response that the store is unavailable. The first check for
    /// a checker is repeated soon, because another checker may reach the database.
    pub(super) fn outage_delay(self, attempts: u32) -> Option<Duration> {
        (self == Self::Checker && attempts == 1).then_some(SECOND_CHECK_DELAY)
    }

    /// Returns the count after a regular check with this result.
    pub(super) fn count_sent(self, count: CheckCount, result: CheckSendResult) -> CheckCount {
        match (self, result) {
            (_, CheckSendResult::Throttled) => count,
            (Self::Producer, CheckSendResult::Delivered) => {
                CheckCount { checks: count.checks.saturating_add(1), attempts: 0 }
            }
            _ => CheckCount { attempts: count.attempts.saturating_add(1), ..count },
        }
    }

    /// Says whether the response "unknown" counts as a check.
    pub(super) fn counts_unknown(self) -> bool {
        self == Self::Checker
    }

    /// Says whether this result shows that the group has no checker.
    pub(super) fn lacks_checker(self, result: CheckSendResult) -> bool {
        self == Self::Checker && result == CheckSendResult::NoProducer
    }

    /// Says whether this result shows that no producer is known to answer the check.
    pub(super) fn lacks_producer(self, result: CheckSendResult) -> bool {
        self == Self::Producer && matches!(result, CheckSendResult::NoProducer | CheckSendResult::Unconfirmed)
    }

    /// Returns why a transaction is parked whose attempts have taken the whole retention time.
    pub(super) fn expiry_reason(self, lacks_checker: bool) -> ParkReason {
        if self == Self::Checker && !lacks_checker { ParkReason::Expired } else { ParkReason::NoProducer }
    }

    /// Says whether the check that led to this count is one that every half message gets.
    pub(crate) fn is_routine_check(self, count: CheckCount) -> bool {
        self == Self::Checker && count.attempts <= 1
    }

    /// Returns the number under which the history shows the delivered check that led to this count.
    pub(crate) fn check_number(self, count: CheckCount) -> u32 {
        match self {
            // Only an extra check leaves attempts. It has the number of the next regular check.
            Self::Producer => u32::from(count.checks) + u32::from(count.attempts > 0),
            Self::Checker => count.attempts.max(1),
        }
    }

    /// Says whether a changed count is saved. Every counted check is, but only one in `step` attempts.
    pub(crate) fn is_worth_saving(self, count: CheckCount, step: u32) -> bool {
        count.attempts.is_multiple_of(step) || self == Self::Checker && count.checks > 0
    }
}
