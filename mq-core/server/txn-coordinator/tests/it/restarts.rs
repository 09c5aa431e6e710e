//! What a restart finds: counts of checks, verdicts, and half messages that are read while the broker serves.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::{Backend, Clock, MemoryBackend};
use txn_coordinator::{
    CheckSendResult, Coordinator, CoordinatorOptions, HalfOffset, Outcome, TxnErrorKind, Verdict, VerdictEffect,
};

use crate::harness::{HalfPosition, Harness};

fn harness() -> Harness<MemoryBackend> {
    Harness::new(MemoryBackend::new(), Harness::<MemoryBackend>::options())
}

fn check_all(harness: &Harness<MemoryBackend>) -> Vec<u32> {
    let checks = harness.tick();
    let results = checks.iter().map(|check| (check.half, CheckSendResult::Delivered, None));
    harness.coordinator.check_results(results.collect::<Vec<_>>());
    checks.into_iter().map(|check| check.attempt).collect()
}

#[test]
fn check_limit_holds_across_restarts() {
    for checkpoint in [false, true] {
        let mut harness = harness();
        harness.half("a");
        harness.half("b");
        for attempt in 1..=3 {
            harness.advance(36);
            assert_eq!(check_all(&harness), [attempt, attempt]);
            if checkpoint {
                harness.coordinator.checkpoint().unwrap();
            }
            harness.restart_on(harness.backend.clone());
        }
        harness.advance(29);
        assert!(check_all(&harness).is_empty(), "the last response may still come");
        harness.advance(1);
        assert!(check_all(&harness).is_empty());
        assert_eq!(harness.outcomes(), [Some(Outcome::Parked); 2]);
    }
}

/// Fifteen checks of each of a hundred half messages: the log grows by nothing, the journal by a few bytes that go
/// again.
#[test]
fn checks_do_not_grow_the_log() {
    let mut options = Harness::<MemoryBackend>::options();
    (options.rules.check_max, options.rules.due_batch) = (15, 1_000);
    let harness = Harness::new(MemoryBackend::new(), options);
    let positions: Vec<_> = (0..100).map(|n| harness.half(&format!("t{n}"))).collect();
    let end = harness.store.end();
    harness.advance(6);
    for attempt in 1..=15 {
        assert_eq!(check_all(&harness), vec![attempt; 100]);
        harness.advance(30);
        harness.coordinator.checkpoint().unwrap();
    }
    assert_eq!(harness.store.end(), end, "no message is written anew");
    let bytes = harness.backend.open("checkback/checks").unwrap().bytes().unwrap();
    assert!(bytes <= 64 << 10, "{bytes} bytes of counts");
    for (n, position) in positions.iter().enumerate() {
        harness.end(*position, &format!("t{n}"), Verdict::Commit).unwrap();
    }
}

#[test]
fn check_journal_is_replaced_when_damaged() {
    let mut harness = harness();
    harness.half("a");
    harness.advance(6);
    assert_eq!(check_all(&harness), [1]);
    harness.backend.open("checkback/checks").unwrap().write_at(17, &[0xFF]).unwrap();
    harness.restart_on(harness.backend.clone());
    assert_eq!(check_all(&harness), [1]);
    harness.restart_on(harness.backend.clone());
    harness.advance(36);
    assert_eq!(check_all(&harness), [2], "a new journal stands in its place");
}

#[test]
fn verdicts_expire_with_their_half_messages() {
    let mut harness = harness();
    for round in 0..6 {
        for n in 0..5_000 {
            let id = format!("r{round}n{n}");
            let (position, stored) = harness.append_half(&id);
            harness.store.flush().unwrap();
            harness.coordinator.stored([stored]);
            harness.end(position, &id, Verdict::Commit).unwrap();
        }
        harness.store.flush().unwrap();
        harness.store.settle().unwrap();
        while let Some(oldest) = harness.store.oldest_segment().unwrap() {
            harness.store.remove_segment(oldest).unwrap();
        }
        harness.store.sweep().unwrap();
        harness.coordinator.checkpoint().unwrap();
    }
    let half_messages = harness.store.queue_bounds(topic::HALF, mq_protocol::ids::QueueId(0));
    assert!(half_messages.min.0 > 20_000, "most half messages are deleted: {half_messages:?}");
    let kept =
        (0..half_messages.max.0).filter(|half| harness.coordinator.outcome(HalfOffset(*half)).is_some()).count() as u64;
    assert!(kept <= half_messages.max.0 - half_messages.min.0 + 16_368, "{kept} verdicts for {half_messages:?}");
    harness.restart_on(harness.backend.clone());
    assert_eq!(harness.coordinator.outcome(HalfOffset(half_messages.max.0 - 1)), Some(Outcome::Committed));
}

/// A coordinator that has just started on what `harness` left, and has read none of its pending half messages.
fn open_lazily(harness: &Harness<MemoryBackend>) -> Coordinator {
    let options: CoordinatorOptions = Harness::<MemoryBackend>::options();
    let backend = Arc::new(harness.backend.clone());
    Coordinator::open_lazily(harness.store.clone(), backend, options, harness.clock.clone()).unwrap()
}

fn end(
    coordinator: &Coordinator,
    position: HalfPosition,
    id: &str,
    verdict: Verdict,
) -> Result<VerdictEffect, TxnErrorKind> {
    let ended = coordinator.end(&[crate::harness::end_request(position, id, verdict)]).remove(0);
    ended.map(|ended| ended.effect).map_err(|error| error.kind())
}

#[test]
fn coordinator_serves_before_pending_half_messages_are_loaded() {
    let harness = harness();
    let positions: Vec<_> = (0..2_000).map(|n| harness.half(&format!("t{n}"))).collect();
    let sibling = harness.half("t7");
    harness.end(positions[3], "t3", Verdict::Rollback).unwrap();
    harness.store.flush().unwrap();
    harness.coordinator.checkpoint().unwrap();
    harness.end(positions[4], "t4", Verdict::Commit).unwrap();
    harness.store.flush().unwrap();
    let coordinator = open_lazily(&harness);
    assert_eq!(coordinator.stats().pending_half_messages, 1_999);
    assert!(coordinator.stats().unread > 1_900);
    assert_eq!(coordinator.first_pending().map(|half| half.0), Some(0), "nothing is removed that was not read");
    let (committed, rolled_back) =
        (VerdictEffect::Decided(Outcome::Committed), VerdictEffect::Repeated(Outcome::RolledBack));
    assert_eq!(end(&coordinator, positions[5], "t5", Verdict::Commit), Ok(committed));
    assert_eq!(end(&coordinator, positions[3], "t3", Verdict::Rollback), Ok(rolled_back));
    assert_eq!(end(&coordinator, positions[4], "t4", Verdict::Rollback), Err(TxnErrorKind::FailedPrecondition));
    // Its older half message is not read yet: it is closed when it is.
    assert_eq!(end(&coordinator, sibling, "t7", Verdict::Commit), Ok(committed));
    harness.store.flush().unwrap();
    coordinator.checkpoint().unwrap();
    while coordinator.load_batch().unwrap() {}
    while coordinator.next_due().is_some_and(|due| due <= harness.clock.now()) {
        assert!(coordinator.tick(harness.clock.now()).is_empty());
    }
    assert_eq!(coordinator.outcome(positions[7].half), Some(Outcome::Committed));
    assert_eq!((coordinator.stats().pending_half_messages, coordinator.stats().unread), (1_996, 0));
    assert_eq!(harness.read_log().real["t7"].len(), 1);
    assert_eq!(coordinator.outcome(HalfOffset(0)), None);
    assert!(harness.store.durable() > LogOffset::ZERO);
}

/// Back, forward, and to and fro: neither is a half message asked about before its time, nor later, nor is a verdict
/// forgotten.
#[test]
fn check_schedule_is_unaffected_when_the_clock_jumps() {
    const HOURS: i64 = 3_600_000;
    for jumps in [&[73 * HOURS][..], &[-73 * HOURS], &[73 * HOURS, -73 * HOURS], &[-5, 73 * HOURS, 5]] {
        let mut harness = harness();
        let ended = harness.half("ended");
        harness.end(ended, "ended", Verdict::Rollback).unwrap();
        harness.half_with("slow", &[("CHECK_IMMUNITY_TIME_IN_SECONDS", "600")]);
        let jump = |harness: &Harness<MemoryBackend>| {
            for by in jumps {
                harness.clock.set(UnixMillis(harness.clock.now().0 + by));
                assert!(harness.tick().is_empty(), "{jumps:?}");
                let wait = harness.coordinator.next_due().unwrap().since(harness.clock.now());
                assert!(wait > Duration::from_secs(20), "{jumps:?}: {wait:?}");
            }
        };
        jump(&harness);
        harness.advance(599);
        assert!(harness.tick().is_empty(), "{jumps:?}");
        harness.advance(1);
        let run_checks = |harness: &Harness<MemoryBackend>, result| {
            let checks = harness.tick();
            checks.iter().for_each(|check| harness.coordinator.check_result(check.half, result));
            checks.len()
        };
        assert_eq!(run_checks(&harness, CheckSendResult::NoProducer), 1, "{jumps:?}");
        jump(&harness);
        harness.advance(30);
        assert_eq!(
            run_checks(&harness, CheckSendResult::Delivered),
            1,
            "{jumps:?}: one check an interval, whatever the clock says"
        );
        harness.coordinator.checkpoint().unwrap();
        harness.restart_on(harness.backend.clone());
        assert_eq!(harness.end(ended, "ended", Verdict::Commit).unwrap_err().kind(), TxnErrorKind::FailedPrecondition);
        harness.advance(600);
        assert_eq!(run_checks(&harness, CheckSendResult::Delivered), 1, "{jumps:?}");
        assert_eq!(harness.outcomes(), [Some(Outcome::RolledBack), None]);
    }
}

#[test]
fn half_message_without_a_producer_is_parked_despite_restarts() {
    let mut harness = harness();
    harness.half("a");
    harness.advance(6);
    for attempt in 1..=4 {
        let [check] = &harness.tick()[..] else { panic!("attempt {attempt}") };
        harness.coordinator.check_result(check.half, CheckSendResult::NoProducer);
        harness.restart_on(harness.backend.clone());
        harness.advance(30);
    }
    assert!(harness.tick().is_empty());
    assert_eq!(harness.outcomes(), [Some(Outcome::Parked)]);
    assert_eq!(
        harness.read_log().parked["a"][0].message.property("CHECKBACK_PARKED"),
        Some("no known checker connected")
    );
}
