//! Chooses the hint for a failed round. A wrong hint is worse than none, so each needs evidence. Does no IO.

use crate::plan::Scenario;

const TIMER: &str = "the check passed until a timer fired, so look at its handler. Pass --no-early-timers only if that \
    handler reads the clock";
const ORDER: &str = "a handler relies on the order of its messages. Order needs one topic and an order key, and one of them is \
    missing";
const DUPLICATE: &str = "a handler repeats its effect for a duplicate. Use an inbox, and write through its transaction";
const MEMORY: &str =
    "the service relies on its memory, which a restart loses. Keep that state in the database or in the message";
const OUTSIDE_EFFECT: &str = "the handler has an effect outside its transaction, which the next delivery repeats. Write through \
    the handler's transaction, and give a partner the message's idempotency key";
const TWO_TRANSACTIONS: &str = "a write and its message are not in one transaction. Run both on the transaction from begin(), \
    and publish before its commit";

/// The points at which a crash loses a message, because its transaction has not committed or it has not been sent.
const BEFORE_PUBLICATION: [&str; 8] = [
    "txn-begun",
    "txn-before-half",
    "txn-half-sent",
    "txn-after-half",
    "txn-after-rows",
    "txn-marked",
    "txn-commit-sent",
    "send-before",
];
/// The points at which a handler has run, and its transaction has not committed.
const AFTER_HANDLER: [&str; 2] = ["inbox-after-effect", "inbox-commit-sent"];

/// What a failed round has observed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// The check has found wrong data. Otherwise the round has failed for another reason, such as a timeout.
    pub(crate) has_failed_check: bool,
    pub(crate) has_passed_before_timers: bool,
    pub(crate) has_reordered: bool,
    pub(crate) has_crashed_in_handler: bool,
    /// The earlier rounds have excluded their causes. `--at` skips them.
    pub(crate) follows_all_rounds: bool,
}

pub(crate) fn likely_cause(scenario: &Scenario, evidence: Evidence) -> Option<&'static str> {
    match scenario {
        _ if !evidence.has_failed_check => None,
        Scenario::Reversed => evidence.has_reordered.then_some(ORDER),
        Scenario::InOrder => evidence.has_passed_before_timers.then_some(TIMER),
        Scenario::Twice => Some(DUPLICATE),
        _ if !evidence.follows_all_rounds => None,
        Scenario::Restart => Some(MEMORY),
        Scenario::KillInHandler => Some(OUTSIDE_EFFECT),
        Scenario::Crashes(crashes) => cause_at(&crashes.last()?.point, evidence),
    }
}

/// Returns true if a process that visited these points was running a handler at its end.
pub(crate) fn ends_in_handler(visits: &[String]) -> bool {
    let count = |point: &str| visits.iter().filter(|visit| *visit == point).count();
    count("inbox-before-row") > count("inbox-before-ack")
}

fn cause_at(point: &str, evidence: Evidence) -> Option<&'static str> {
    if BEFORE_PUBLICATION.contains(&point) {
        // A handler that publishes visits these points too, and its outside effect is as likely a cause.
        return (!evidence.has_crashed_in_handler).then_some(TWO_TRANSACTIONS);
    }
    AFTER_HANDLER.contains(&point).then_some(OUTSIDE_EFFECT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_needs_evidence() {
        let failed = Evidence { has_failed_check: true, follows_all_rounds: true, ..Evidence::default() };
        for (round, evidence, expected) in [
            ("in-order", failed, None),
            ("in-order", Evidence { has_passed_before_timers: true, ..failed }, Some(TIMER)),
            ("reversed", failed, None),
            ("reversed", Evidence { has_reordered: true, ..failed }, Some(ORDER)),
            ("reversed", Evidence { has_reordered: true, has_failed_check: false, ..failed }, None),
            ("txn-before-half:2", Evidence { has_crashed_in_handler: true, ..failed }, None),
            ("twice", failed, Some(DUPLICATE)),
            ("restart", failed, Some(MEMORY)),
            ("restart", Evidence { has_failed_check: false, ..failed }, None),
            ("txn-after-half:2", failed, Some(TWO_TRANSACTIONS)),
            ("txn-after-half", Evidence { follows_all_rounds: false, ..failed }, None),
            ("txn-between-commit-and-end", failed, None),
            ("inbox-after-effect", failed, Some(OUTSIDE_EFFECT)),
            ("inbox-before-row", failed, None),
        ] {
            assert_eq!(
                likely_cause(&round.parse::<Scenario>().unwrap(), evidence),
                expected,
                "{round} with {evidence:?}"
            );
        }
    }
}
