//! Half messages that were parked: what their copies tell, and that each is used once, whatever happens in between.

use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::backend::{CrashBackend, CrashMode, InjectedFault};
use mq_store::{Backend, MemoryBackend};
use txn_coordinator::{
    CheckSendResult, HalfOffset, Outcome, ParkedActionError, ParkedCopyState, ParkedHalf, TxnErrorKind, Verdict,
    VerdictEffect, make_half,
};

use crate::harness::{HalfPosition, Harness, end_request};

const FIRST: QueueOffset = QueueOffset(0);

fn harness() -> Harness<MemoryBackend> {
    Harness::new(MemoryBackend::new(), Harness::<MemoryBackend>::options())
}

/// Leaves all checks unanswered until every open transaction is parked.
pub(crate) fn park_all<B: Backend + Clone + 'static>(harness: &Harness<B>) {
    harness.advance(6);
    for _ in 0..4 {
        for check in harness.tick() {
            harness.coordinator.check_results([(
                check.half,
                CheckSendResult::Delivered,
                Some("c1 (10.1.1.1:99)".into()),
            )]);
        }
        harness.advance(30);
    }
    assert!(harness.tick().is_empty());
    harness.store.flush().unwrap();
}

fn parked<B: Backend + Clone + 'static>(harness: &Harness<B>) -> Vec<ParkedHalf> {
    harness.coordinator.parked(FIRST, 100).unwrap().rows
}

fn parked_states<B: Backend + Clone + 'static>(harness: &Harness<B>) -> Vec<ParkedCopyState> {
    parked(harness).into_iter().map(|row| row.state).collect()
}

/// As the broker does it: the half messages are reported once they are durable.
fn resume<B: Backend + Clone + 'static>(
    harness: &Harness<B>,
    copy: QueueOffset,
) -> Result<Vec<HalfOffset>, ParkedActionError> {
    let reopened = harness.coordinator.resume(copy, "eve")?;
    harness.store.flush().unwrap();
    assert!(reopened.required_offset <= harness.store.durable());
    let half_messages = reopened.half_messages.iter().map(|half| half.offset()).collect();
    harness.coordinator.stored(reopened.half_messages);
    Ok(half_messages)
}

/// Commits and rolls back others until nothing is remembered of the first ones.
fn forget(harness: &Harness<MemoryBackend>) {
    for n in 0..60 {
        let id = format!("other{n}");
        let position = harness.half(&id);
        harness.end(position, &id, Verdict::Rollback).unwrap();
    }
    harness.store.flush().unwrap();
}

fn visible<B: Backend + Clone + 'static>(harness: &Harness<B>) -> Vec<(String, usize)> {
    harness.read_log().real.into_iter().map(|(id, copies)| (id, copies.len())).collect()
}

fn one(id: &str) -> Vec<(String, usize)> {
    vec![(id.to_owned(), 1)]
}

#[test]
fn parked_copy_keeps_reason_and_history_after_a_restart() {
    let mut harness = harness();
    let half = harness.half("a");
    harness.half("b");
    let peer = "10.1.1.1:99".parse().unwrap();
    harness.advance(6);
    for _ in 0..4 {
        for check in harness.tick() {
            let is_a = check.half == half.half;
            let result = if is_a { CheckSendResult::Delivered } else { CheckSendResult::NoProducer };
            harness.coordinator.check_results([(check.half, result, is_a.then(|| "c|1".into()))]);
            if is_a {
                harness
                    .coordinator
                    .end_by(peer, None, &[end_request(half, "a", Verdict::Unknown)], None)
                    .remove(0)
                    .unwrap();
            }
        }
        harness.advance(30);
    }
    assert!(harness.tick().is_empty());
    harness.store.flush().unwrap();
    for restarted in [false, true] {
        let rows = parked(&harness);
        let reasons: Vec<_> = rows.iter().map(|row| (&*row.summary.transaction_id, row.reason.as_deref())).collect();
        assert_eq!(reasons, [("a", Some("no verdict")), ("b", Some("no known checker connected"))]);
        assert_eq!(rows.iter().map(|row| row.half).collect::<Vec<_>>(), [Some(HalfOffset(0)), Some(HalfOffset(1))]);
        let row = &rows[0];
        let client = row.summary.client.as_deref();
        assert_eq!((row.checks, row.max_checks, client, row.state), (3, 3, Some("client-1"), ParkedCopyState::Parked));
        let (_, history) = harness.coordinator.show_parked(FIRST).unwrap().unwrap();
        let history: Vec<_> = history.iter().map(|history| format!("{}: {}", history.by, history.kind)).collect();
        let mut expected = vec!["client-1: sent the half message".to_owned()];
        for check in 1..=3 {
            expected.push(format!("c|1: was sent check {check}"));
            expected.push("10.1.1.1:99: sent verdict unknown".to_owned());
        }
        if !restarted {
            expected.push("the broker: parked: no check returned a verdict".to_owned());
        }
        assert_eq!(history, expected, "restarted: {restarted}");
        harness.restart_on(harness.backend.clone());
    }
    let first = harness.coordinator.parked(FIRST, 1).unwrap();
    assert_eq!((first.rows.len(), first.next), (1, Some(1)));
    assert_eq!(harness.coordinator.show_parked(QueueOffset(7)).unwrap(), None);
    assert!(matches!(
        harness.coordinator.resume(QueueOffset(7), "eve"),
        Err(ParkedActionError::NotFound(QueueOffset(7)))
    ));
}

/// What an operator does with a copy, and what may be forgotten before he tries again.
#[test]
fn parked_copy_is_used_once_even_when_derived_files_are_lost() {
    enum OperatorAction {
        Resume(Option<Verdict>),
        Resolve(Verdict),
    }
    for (used, count) in [
        (OperatorAction::Resume(Some(Verdict::Commit)), 1),
        (OperatorAction::Resume(Some(Verdict::Rollback)), 0),
        (OperatorAction::Resume(None), 0),
        (OperatorAction::Resolve(Verdict::Commit), 1),
        (OperatorAction::Resolve(Verdict::Rollback), 0),
    ] {
        for saved in [None, Some(false), Some(true)] {
            for lost in
                [&[][..], &["checkback/verdicts"], &["checkback/parked"], &["checkback/verdicts", "checkback/parked"]]
            {
                let mut harness = harness();
                harness.half("a");
                park_all(&harness);
                if saved == Some(false) {
                    harness.coordinator.checkpoint().unwrap();
                }
                match used {
                    OperatorAction::Resume(verdict) => {
                        let half = resume(&harness, FIRST).unwrap()[0];
                        assert_eq!(parked_states(&harness), [ParkedCopyState::Reopened(half)]);
                        verdict.map(|verdict| harness.coordinator.resolve(half, verdict, "eve").unwrap());
                    }
                    OperatorAction::Resolve(verdict) => {
                        let ended = harness.coordinator.resolve_parked(FIRST, verdict, "eve").unwrap();
                        assert!(matches!(ended.effect, VerdictEffect::Decided(_)));
                    }
                }
                harness.store.flush().unwrap();
                forget(&harness);
                if saved == Some(true) {
                    harness.coordinator.checkpoint().unwrap();
                }
                for restarts in 0..3 {
                    let rejected = resume(&harness, FIRST).unwrap_err();
                    assert!(
                        matches!(rejected, ParkedActionError::AlreadyUsed { .. })
                            && rejected.kind() == TxnErrorKind::FailedPrecondition,
                        "{rejected}"
                    );
                    let rejected = harness.coordinator.resolve_parked(FIRST, Verdict::Commit, "eve").unwrap_err();
                    assert!(matches!(rejected, ParkedActionError::AlreadyUsed { .. }), "{rejected}");
                    assert!(
                        !parked_states(&harness).contains(&ParkedCopyState::Parked),
                        "{restarts} restarts, saved {saved:?}"
                    );
                    for path in lost.iter().filter(|path| harness.backend.open(path).is_ok()) {
                        harness.backend.remove(path).unwrap();
                    }
                    harness.restart_on(harness.backend.clone());
                }
                let copies = visible(&harness);
                assert_eq!(copies, if count == 1 { one("a") } else { vec![] }, "saved {saved:?}, lost {lost:?}");
            }
        }
    }
}

#[test]
fn resumed_transaction_can_be_parked_again() {
    let mut harness = harness();
    harness.half("a");
    for round in 0..3 {
        park_all(&harness);
        let mut expected = vec![ParkedCopyState::Resumed; round];
        expected.push(ParkedCopyState::Parked);
        assert_eq!(parked_states(&harness), expected);
        assert_eq!(parked(&harness)[round].half, Some(HalfOffset(round as u64)));
        resume(&harness, QueueOffset(round as u64)).unwrap();
        harness.restart_on(harness.backend.clone());
    }
    let half = HalfOffset(3);
    assert_eq!(parked_states(&harness), [ParkedCopyState::Reopened(half); 3]);
    harness.coordinator.resolve(half, Verdict::Commit, "eve").unwrap();
    assert_eq!(
        (parked_states(&harness), visible(&harness)),
        (vec![ParkedCopyState::Ended(Outcome::Committed); 3], one("a"))
    );
}

fn set<B: Backend + Clone + 'static>(harness: &Harness<B>, total: u8) -> Vec<HalfPosition> {
    let half = |number| {
        let (key, part) = (format!("t-{number}"), format!("{number}/{total}"));
        harness.half_with(&key, &[("CHECKBACK_SHARED_ID", "t"), ("CHECKBACK_PART", &part)])
    };
    (1..=total).map(half).collect()
}

#[test]
fn all_messages_of_one_verdict_are_resumed_and_resolved_together() {
    for verdict in [None, Some(Verdict::Commit), Some(Verdict::Rollback)] {
        let mut harness = harness();
        harness.half("before");
        set(&harness, 3);
        park_all(&harness);
        let named = QueueOffset(2);
        match verdict {
            None => {
                let half_messages = resume(&harness, named).unwrap();
                assert_eq!(half_messages, [HalfOffset(4), HalfOffset(5), HalfOffset(6)]);
                harness.coordinator.resolve(half_messages[1], Verdict::Commit, "eve").unwrap();
            }
            Some(verdict) => drop(harness.coordinator.resolve_parked(named, verdict, "eve").unwrap()),
        }
        let committed = verdict != Some(Verdict::Rollback);
        let expected = if committed { vec![1; 3] } else { vec![] };
        assert_eq!(visible(&harness).iter().map(|(_, copies)| *copies).collect::<Vec<_>>(), expected);
        harness.restart_on(harness.backend.clone());
        assert_eq!(
            parked_states(&harness).iter().filter(|now| **now == ParkedCopyState::Parked).count(),
            1,
            "the one before"
        );
        for copy in (1..4).map(QueueOffset) {
            assert!(matches!(resume(&harness, copy), Err(ParkedActionError::AlreadyUsed { .. })));
        }
    }
}

#[test]
fn operator_cannot_commit_an_incomplete_set() {
    let mut harness = harness();
    let position = harness.half_with("t-1", &[("CHECKBACK_SHARED_ID", "t"), ("CHECKBACK_PART", "1/2")]);
    harness.end(position, "t-1", Verdict::Commit).unwrap_err();
    park_all(&harness);
    // `mq explain` reads these words off the copy: whole.
    harness.restart_on(harness.backend.clone());
    let (_, history) = harness.coordinator.show_parked(FIRST).unwrap().unwrap();
    let words = "sent verdict commit, rejected: the broker has only 1 of the transaction's 2 messages: send the others first, or roll it back";
    assert!(history.iter().any(|history| history.kind.to_string() == words), "{history:?}");
    let rejected = harness.coordinator.resolve_parked(FIRST, Verdict::Commit, "eve").unwrap_err();
    assert!(matches!(rejected, ParkedActionError::Incomplete { present: 1, total: 2 }), "{rejected}");
    harness.coordinator.resolve_parked(FIRST, Verdict::Rollback, "eve").unwrap();
    assert_eq!(
        (visible(&harness), parked_states(&harness)),
        (vec![], vec![ParkedCopyState::Ended(Outcome::RolledBack)])
    );
}

/// Power fails at each write and sync of an operator's action, with every way to lose what was not synced. What was
/// acknowledged holds, no message is there twice, and what did not happen can be done again.
#[test]
fn operator_action_holds_or_is_repeatable_after_a_power_cut() {
    let (mut kept, mut undone) = (0, 0);
    for verdict in [None, Some(Verdict::Commit), Some(Verdict::Rollback)] {
        for operation in 0..6 {
            for mode in CrashMode::ALL {
                for seed in 0..8 {
                    let mut harness = Harness::new(CrashBackend::new(), Harness::<CrashBackend>::options());
                    harness.half("before");
                    set(&harness, 2);
                    park_all(&harness);
                    let named = QueueOffset(1);
                    harness.backend.plan(harness.backend.operations() + operation, InjectedFault::PowerCut);
                    let done = match verdict {
                        None => harness.coordinator.resume(named, "eve").map(|reopened| reopened.required_offset),
                        Some(verdict) => {
                            harness.coordinator.resolve_parked(named, verdict, "eve").map(|ended| ended.required_offset)
                        }
                    };
                    let _ = harness.store.flush();
                    let promised = done.is_ok_and(|required_offset| required_offset <= harness.store.durable());
                    let _ = harness.coordinator.checkpoint();
                    let found = harness.backend.crash(mode, seed);
                    harness.restart_on(found);
                    while !harness.tick().is_empty() {}
                    let history = format!(
                        "{verdict:?}, operation {operation}, {mode:?}, seed {seed}: {:?}",
                        parked_states(&harness)
                    );
                    let waiting: Vec<_> =
                        [1, 2].into_iter().filter(|n| parked_states(&harness)[*n] == ParkedCopyState::Parked).collect();
                    assert!(!promised || waiting.is_empty(), "an acknowledged change was lost: {history}");
                    if let Some(copy) = waiting.first() {
                        undone += 1;
                        assert_eq!(visible(&harness), [], "{history}");
                        resume(&harness, QueueOffset(*copy as u64)).expect(&history);
                    } else {
                        kept += 1;
                    }
                    if let ParkedCopyState::Reopened(half) = parked_states(&harness)[1] {
                        let other = harness.coordinator.show(half).unwrap().unwrap().members.len();
                        let whole = verdict.is_some() || other == 2;
                        assert!(whole, "{history}");
                        if other == 2 {
                            harness.coordinator.resolve(half, Verdict::Commit, "eve").expect(&history);
                        }
                    }
                    // A rollback that left no trace was resumed and committed above.
                    let is_rolled_back = verdict == Some(Verdict::Rollback) && waiting.len() < 2;
                    let expected = if is_rolled_back { Vec::new() } else { [one("t-1"), one("t-2")].concat() };
                    assert_eq!(visible(&harness), expected, "{history}");
                }
            }
        }
    }
    println!("actions kept: {kept}, undone: {undone}");
    assert!(kept > 0 && undone > 0, "{kept} kept, {undone} undone");
}

/// What Apache's broker leaves: copies that name no half message, resumed half messages that name no copy, and messages
/// of half messages that it had parked.
#[test]
fn copies_that_an_apache_broker_used_are_not_used_again() {
    for by_resuming in [true, false] {
        let mut harness = harness();
        let position = harness.half("a");
        harness.half("b");
        park_all(&harness);
        let plain = |copy: &Message, topic: &'static str, times: &str| {
            let mut properties = copy.parsed_properties();
            properties.set("TRANSACTION_CHECK_TIMES", times);
            Message {
                topic: topic.into(),
                prepared_transaction_offset: LogOffset::ZERO,
                properties: properties.encode(),
                ..copy.clone()
            }
        };
        let half = make_half(harness.message("a", &[])).unwrap().0;
        harness.append_raw(plain(&half, topic::CHECK_MAX_TIME, "15"));
        harness.coordinator.checkpoint().unwrap();
        if by_resuming {
            harness.append_raw(plain(&half, topic::HALF, "0"));
        } else {
            let properties = half.properties.clone();
            harness.append_raw(Message {
                sys_flag: 8,
                prepared_transaction_offset: position.log,
                properties,
                ..harness.message("a", &[])
            });
        }
        harness.append_raw(plain(&make_half(harness.message("c", &[])).unwrap().0, topic::CHECK_MAX_TIME, "15"));
        for lost in [false, true] {
            if lost {
                harness.backend.remove("checkback/verdicts").unwrap();
            }
            harness.restart_on(harness.backend.clone());
            let waiting: Vec<_> =
                parked(&harness).into_iter().filter(|row| row.state == ParkedCopyState::Parked).collect();
            let waiting: Vec<_> = waiting.iter().map(|row| (&*row.summary.transaction_id, row.half)).collect();
            assert_eq!(waiting, [("b", Some(HalfOffset(1))), ("c", None)], "lost: {lost}");
            assert!(matches!(resume(&harness, FIRST), Err(ParkedActionError::AlreadyUsed { .. })));
        }
        resume(&harness, QueueOffset(3)).expect("Apache's copy can be resumed");
        harness.coordinator.resolve_parked(QueueOffset(1), Verdict::Commit, "eve").unwrap();
        assert!(visible(&harness).contains(&("b".to_owned(), 1)));
    }
}
