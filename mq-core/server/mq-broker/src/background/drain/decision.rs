//! Decides the next step of a drain. It reads no clock, store or network. `decision_cases.txt` has its cases.

use std::time::Duration;

use mq_protocol::cluster::BrokerState;

use crate::broker::drain_state::DrainPhase::{
    self, AwaitingConsumers, AwaitingVerdicts, Backoff, Emptying, FencedConsumers, FencedSends, FencedVerdicts, Idle,
    MoveCommitted, Prepared,
};

/// The fence stops sends, so it is closed only if verdicts and consumers have caught up within this time.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// Consumers commit the offset of an idle queue every 5 s, so a shorter fence would stop sends in vain.
const FENCE_TIMEOUT: Duration = Duration::from_secs(8);
/// A transaction without a verdict after this time is probably retrying a send that the fence rejects.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(2);
/// Sends get this long to catch up after a fence that was lifted.
const FENCE_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the half messages for which a drain waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HalfState {
    Decided,
    /// Some lack a verdict, but none needs another send to this broker.
    Open,
    /// A half message is parked, or a transaction may have more messages to send, which must reach the same broker.
    Blocked,
}

pub(super) struct DrainInput {
    pub(super) state: BrokerState,
    pub(super) phase: DrainPhase,
    /// The time since `AwaitingVerdicts`, `FencedSends` or `Backoff` last began.
    pub(super) elapsed: Duration,
    /// True if the operator has removed this broker while it was down, and so has given up its timers.
    pub(super) is_abandoned: bool,
    pub(super) has_lifted_fence: bool,
    pub(super) has_stale_routes: bool,
    pub(super) knows_readers: bool,
    /// True if an admitted send is not appended yet.
    pub(super) has_sends: bool,
    pub(super) halves: HalfState,
    /// True if all groups have consumed what was stored when the wait for them began.
    pub(super) is_consumed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DrainAction {
    /// Nothing happens until the broker's state changes.
    Suspend,
    Wait,
    Enter(DrainPhase),
    MoveKeys,
    ExportTimers,
}

pub(super) fn decide(input: &DrainInput) -> DrainAction {
    match (input.state, input.phase) {
        (BrokerState::Active, _) => DrainAction::Suspend,
        (BrokerState::Draining, phase) if phase.is_fenced() => behind_fence(input),
        (BrokerState::Draining, _) => before_fence(input),
        _ if input.is_abandoned => DrainAction::Suspend,
        // A producer may recall a timer even after the removal, and the successor must get that recall.
        (_, Emptying) => DrainAction::ExportTimers,
        (_, MoveCommitted) => DrainAction::Enter(Emptying),
        _ => DrainAction::Enter(MoveCommitted),
    }
}

fn before_fence(input: &DrainInput) -> DrainAction {
    let is_ready = input.knows_readers && !input.has_stale_routes;
    DrainAction::Enter(match input.phase {
        Idle => Prepared,
        Backoff if input.elapsed >= FENCE_INTERVAL => Prepared,
        Prepared if is_ready => AwaitingVerdicts,
        AwaitingVerdicts | AwaitingConsumers if !is_ready || input.elapsed >= MAX_DELAY => Prepared,
        AwaitingVerdicts if input.halves == HalfState::Decided => AwaitingConsumers,
        AwaitingConsumers if input.is_consumed => FencedSends,
        _ => return DrainAction::Wait,
    })
}

fn behind_fence(input: &DrainInput) -> DrainAction {
    // A transaction that waits at the fence may hold a lock that a consumer needs.
    if input.elapsed >= FENCE_TIMEOUT || !input.knows_readers {
        return DrainAction::Enter(Backoff);
    }
    let is_late = input.elapsed >= VERDICT_TIMEOUT;
    let halves_allow_move = match input.halves {
        HalfState::Decided => true,
        // Under load, every fence may catch a transaction between two sends, which can finish only after the move. But
        // open transactions delay the successor's ordered groups, so the first attempt requires all verdicts.
        HalfState::Open => is_late && input.has_lifted_fence,
        HalfState::Blocked => false,
    };
    match input.phase {
        FencedSends if !input.has_sends => DrainAction::Enter(FencedVerdicts),
        FencedVerdicts if halves_allow_move => DrainAction::Enter(FencedConsumers),
        FencedVerdicts if is_late => DrainAction::Enter(Backoff),
        FencedConsumers if !halves_allow_move => DrainAction::Enter(Backoff),
        FencedConsumers if input.is_consumed => DrainAction::MoveKeys,
        _ => DrainAction::Wait,
    }
}

/// Returns what a draining or moved broker waits for. `None`: it can be removed.
pub(super) fn waiting_for(phase: DrainPhase, knows_readers: bool, has_remainder: bool) -> Option<&'static str> {
    Some(match phase {
        _ if !knows_readers => "every other broker to say which groups read its topics",
        Idle => "the name servers, the replicas and the successor to confirm its state",
        Prepared => "clients to read the new routes",
        AwaitingVerdicts => "the verdicts of open or parked half messages",
        AwaitingConsumers => "consumers to catch up",
        FencedSends => "the last sends, while new ones are rejected",
        FencedVerdicts => "the last verdicts, while sends are rejected",
        FencedConsumers => "consumers to finish, while sends are rejected",
        Backoff => "the next attempt to move the keys",
        MoveCommitted => "the static orders and the timers to move",
        Emptying if has_remainder => "the remaining counts to reach zero",
        Emptying => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named<T: Copy + std::fmt::Debug>(values: &[T], name: Option<String>) -> T {
        name.map_or(values[0], |name| *values.iter().find(|value| format!("{value:?}") == name).unwrap())
    }

    #[test]
    fn drain_advances_as_the_table_says() {
        let states = [BrokerState::Draining, BrokerState::Active, BrokerState::Moved, BrokerState::Removed];
        let phases = [
            Idle,
            Prepared,
            AwaitingVerdicts,
            AwaitingConsumers,
            FencedSends,
            FencedVerdicts,
            FencedConsumers,
            Backoff,
            MoveCommitted,
            Emptying,
        ];
        mq_test_support::assert_cases(include_str!("decision_cases.txt"), |case| {
            let input = DrainInput {
                state: named(&states, case.value("state")),
                phase: named(&phases, case.value("phase")),
                elapsed: Duration::from_secs_f64(case.value("after").unwrap_or(0.0)),
                is_abandoned: case.flag("abandoned"),
                has_lifted_fence: case.flag("lifted"),
                has_stale_routes: case.flag("stale"),
                knows_readers: !case.flag("unreachable"),
                has_sends: case.flag("sends"),
                halves: named(&[HalfState::Decided, HalfState::Open, HalfState::Blocked], case.value("halves")),
                is_consumed: !case.flag("lag"),
            };
            format!("{:?}", decide(&input))
        });
    }
}
