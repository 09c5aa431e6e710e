//! Tests what a message waits for in a group whose deliveries the broker schedules.

use mq_protocol::body::{DeliveryWait, KeyHolderState};
use mq_protocol::throttle::Pause;

use super::*;

/// Explains a waiting message, which the group's position has passed.
fn explain(wait: DeliveryWait, change: fn(&mut MessageKeyFacts)) -> Explanation {
    let mut facts = consumed_transaction();
    group(&mut facts).wait = Some(wait);
    change(&mut facts);
    let explanation = analyze(&facts);
    assert!(explanation.timeline.iter().all(|step| step.stage != Stage::Delivery), "{explanation:?}");
    explanation
}

fn missing(wait: DeliveryWait, change: fn(&mut MessageKeyFacts)) -> MissingStep {
    let mut missing = explain(wait, change).missing;
    assert_eq!(missing.len(), 1, "{missing:?}");
    missing.remove(0)
}

fn group(facts: &mut MessageKeyFacts) -> &mut GroupFacts {
    &mut facts.messages[0].groups[0]
}

fn retry(failed_attempts: u32) -> DeliveryWait {
    DeliveryWait::Retry { at: NOW + 12_000, failed_attempts }
}

fn behind(state: KeyHolderState, error: Option<&str>) -> DeliveryWait {
    DeliveryWait::Key { message_id: Some("K0".into()), state, error: error.map(str::to_owned) }
}

#[test]
fn wait_for_a_consumer_says_why_none_receives_it() {
    let why = |change: fn(&mut MessageKeyFacts)| missing(DeliveryWait::Consumer, change).why;
    assert_eq!(why(|_| {}), "it waits for a consumer of packets");
    assert!(why(|facts| group(facts).throttle.pause = Some(Pause::Indefinite)).ends_with("; packets is paused"));
    assert!(why(|facts| group(facts).excluded_by = Some("paid".into())).ends_with("subscribe only to paid"));
    let offline = missing(DeliveryWait::Consumer, |facts| group(facts).consumers = 0);
    assert!(offline.why.ends_with("; packets has no consumer online"), "{offline:?}");
    assert_eq!(offline.remedy, Some(Remedy::StartConsumer { group: "packets".into() }));
}

#[test]
fn scheduled_retry_has_its_time_its_attempts_and_its_error() {
    let failed = missing(retry(3), |facts| group(facts).error = Some("no gift left".into()));
    assert_eq!(failed.why, "packets failed it 3 times; the next try comes in 12 s; handler error: no gift left");
    assert_eq!((failed.due, failed.error.as_deref()), (Some(UnixMillis(NOW + 12_000)), Some("no gift left")));
    assert_eq!(missing(retry(0), |_| {}).why, "packets has postponed it; the next try comes in 12 s");
}

#[test]
fn wait_for_a_key_describes_the_earlier_message() {
    for (state, error, expected) in [
        (KeyHolderState::Ready, None, "which waits for a consumer"),
        (KeyHolderState::InFlight, None, "which is being handled"),
        (KeyHolderState::Retry { at: NOW + 12_000 }, None, "whose next try comes in 12 s"),
        (KeyHolderState::DeadLetter, Some("invalid"), "which is a dead letter; that message's handler error: invalid"),
    ] {
        let why = missing(behind(state, error), |_| {}).why;
        assert_eq!(why, format!("in packets it waits behind an earlier message of its order key, K0, {expected}"));
    }
}

#[test]
fn dead_letter_that_holds_a_key_comes_with_the_commands_that_release_it() {
    let fix = missing(behind(KeyHolderState::DeadLetter, None), |facts| group(facts).consumers = 0).fix;
    for part in ["`mq admin message resend packets --key K0`", "`mq admin message dismiss packets --key K0`", "start a"]
    {
        assert!(fix.contains(part), "{fix}");
    }
    let unnamed = DeliveryWait::Key { message_id: None, state: KeyHolderState::DeadLetter, error: None };
    assert!(missing(unnamed, |_| {}).fix.contains("`mq admin message dead packets`"));
}

#[test]
fn young_message_is_pending_unless_something_has_failed() {
    for (wait, expected) in [
        (DeliveryWait::Consumer, (1, 0)),
        (behind(KeyHolderState::InFlight, None), (1, 0)),
        (behind(KeyHolderState::InFlight, Some("invalid")), (0, 1)),
        (behind(KeyHolderState::DeadLetter, None), (0, 1)),
        (retry(1), (0, 1)),
    ] {
        let explanation = explain(wait, |facts| facts.now = UnixMillis(facts.messages[0].stored_at.0 + 50));
        assert_eq!((explanation.waiting.len(), explanation.missing.len()), expected, "{explanation:?}");
    }
}

#[test]
fn wait_overrides_an_earlier_dead_letter_or_finished_retry() {
    let expected = "packets failed it once; the next try comes in 12 s";
    assert_eq!(missing(retry(1), |facts| group(facts).dead_at = Some(UnixMillis(13_000))).why, expected);
    assert_eq!(missing(retry(1), |facts| _ = retried(facts, RetryState::Done)).why, expected);
}
