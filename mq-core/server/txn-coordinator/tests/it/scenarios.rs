//! One claim each: what a producer, a consumer, an operator or an Apache broker finds.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::MemoryBackend;
use txn_coordinator::{
    CheckConsumerOffsets, CheckSendResult, CoordinatorOptions, EndError, EndResponse, HalfError, HalfOffset, Outcome,
    TxnErrorKind, Verdict, VerdictEffect, VerdictRejection, make_half,
};

use crate::harness::{HalfPosition, Harness, TOPIC, end_request};

fn harness() -> Harness<MemoryBackend> {
    Harness::new(MemoryBackend::new(), Harness::<MemoryBackend>::options())
}

fn restart(harness: &mut Harness<MemoryBackend>) {
    harness.restart_on(harness.backend.clone());
}

fn op_record(ends: &str, like: &Message) -> Message {
    Message {
        topic: topic::OP_HALF.into(),
        queue_id: QueueId(0),
        sys_flag: 0,
        properties: "TAGS\u{1}d\u{2}".into(),
        body: Bytes::from(ends.to_owned()),
        ..like.clone()
    }
}

/// The real message as an Apache broker writes it, without its OP record.
fn real_record(harness: &Harness<MemoryBackend>, id: &str, half: HalfPosition) -> Message {
    Message { sys_flag: 8, prepared_transaction_offset: half.log, ..harness.message(id, &[("__transactionId__", id)]) }
}

#[test]
fn half_message_is_invisible_until_commit_and_then_visible_once() {
    let harness = harness();
    let half = harness.half("a");
    assert!(harness.read_log().real.is_empty());
    let ended = harness.end(half, "a", Verdict::Commit).unwrap();
    assert_eq!(ended.effect, VerdictEffect::Decided(Outcome::Committed));
    assert_eq!(ended.required_offset, harness.store.end());
    assert_eq!(harness.end(half, "a", Verdict::Commit).unwrap().effect, VerdictEffect::Repeated(Outcome::Committed));
    let found = harness.read_log();
    let [real] = &found.real["a"][..] else { panic!("one copy: {found:?}") };
    let sent = harness.message("a", &[]);
    assert_eq!(
        (&real.message.topic, real.message.queue_id, &real.message.body),
        (&sent.topic, sent.queue_id, &sent.body)
    );
    assert_eq!((real.message.flag, real.message.sys_flag & 0xC), (5, 8));
    assert_eq!(real.message.prepared_transaction_offset, half.log);
    assert_eq!(found.ops.into_values().collect::<Vec<_>>(), [vec![half.half.0]]);
}

#[test]
fn real_message_and_op_record_are_one_append() {
    let harness = harness();
    let half = harness.half("a");
    let before = harness.store.end();
    harness.end(half, "a", Verdict::Commit).unwrap();
    harness.half("b");
    let tail: Vec<StoredMessage> = harness.store.scan(before).map(Result::unwrap).collect();
    let topics: Vec<_> = tail.iter().map(|record| &*record.message.topic).collect();
    assert_eq!(topics, [TOPIC, topic::OP_HALF, topic::HALF]);
}

/// Second, contrary, unknown and wrong verdicts among them: each gets the response that it would get alone.
#[test]
fn verdicts_of_one_batch_are_decided_in_order_and_share_an_op_record() {
    use Verdict::{Commit, Rollback, Unknown};
    let mut harness = harness();
    let half_messages: BTreeMap<&str, HalfPosition> = ["a", "b", "c", "d"].map(|id| (id, harness.half(id))).into();
    let sibling = harness.half("c");
    let verdicts = [
        ("a", half_messages["a"], Commit, "now committed"),
        ("b", half_messages["b"], Rollback, "now rolled back"),
        ("x", half_messages["a"], Commit, "the half message belongs to another transaction"),
        ("d", half_messages["d"], Unknown, "unknown"),
        ("c", sibling, Commit, "now committed"),
        ("b", half_messages["b"], Commit, "the transaction is already rolled back: its first outcome counts"),
        ("c", half_messages["c"], Commit, "before committed"),
        ("d", half_messages["d"], Commit, "now committed"),
    ];
    let requests: Vec<_> =
        verdicts.iter().map(|(id, position, verdict, _)| end_request(*position, id, *verdict)).collect();
    let responses = harness.coordinator.end(&requests);
    for ((id, _, verdict, expected), response) in verdicts.iter().zip(&responses) {
        let text = match response {
            Ok(EndResponse { effect: VerdictEffect::Decided(outcome), .. }) => format!("now {outcome}"),
            Ok(EndResponse { effect: VerdictEffect::Repeated(outcome), .. }) => format!("before {outcome}"),
            Ok(EndResponse { effect: VerdictEffect::Unknown, .. }) => "unknown".into(),
            Err(error) => error.to_string(),
        };
        assert_eq!(text, *expected, "{verdict:?} {id}");
    }
    let required_offset = |index: usize| responses[index].as_ref().unwrap().required_offset;
    assert!(
        required_offset(0) == required_offset(4)
            && required_offset(6) == required_offset(4)
            && required_offset(7) == harness.store.end()
    );
    for _ in 0..2 {
        let found = harness.read_log();
        // The first four until the second verdict for b, then d.
        assert_eq!(found.ops.values().collect::<Vec<_>>(), [&vec![0, 1, 2, 4], &vec![3]]);
        let copies: Vec<_> = found.real.iter().map(|(id, copies)| (&**id, copies.len())).collect();
        assert_eq!(copies, [("a", 1), ("c", 1), ("d", 1)]);
        restart(&mut harness);
    }
}

/// A half message may be durable before the broker has reported it: the verdict that names it is the first to say so.
#[test]
fn batch_commits_once_when_it_names_two_copies_of_a_message() {
    for reported in [0, 1] {
        let harness = harness();
        let half_messages = [harness.append_half("a"), harness.append_half("a")];
        harness.store.flush().unwrap();
        harness.coordinator.stored([half_messages[reported].1.clone()]);
        let requests = [reported, 1 - reported].map(|nth| end_request(half_messages[nth].0, "a", Verdict::Commit));
        let responses = harness.coordinator.end(&requests).into_iter().map(|ended| ended.unwrap().effect);
        let expected = [VerdictEffect::Decided(Outcome::Committed), VerdictEffect::Repeated(Outcome::Committed)];
        assert_eq!(responses.collect::<Vec<_>>(), expected, "the half {reported} was reported");
        assert_eq!(harness.read_log().real["a"].len(), 1, "the half {reported} was reported");
    }
}

#[test]
fn late_commit_is_rejected_after_a_rollback() {
    let mut harness = harness();
    let half = harness.half("a");
    harness.end(half, "a", Verdict::Rollback).unwrap();
    for _ in 0..2 {
        let error = harness.end(half, "a", Verdict::Commit).unwrap_err();
        assert!(matches!(error, EndError::Rejected(VerdictRejection::Contrary(Outcome::RolledBack))), "{error}");
        assert_eq!(error.kind(), TxnErrorKind::FailedPrecondition);
        assert!(harness.read_log().real.is_empty());
        assert_eq!(harness.coordinator.stats().counters.contrary, 1);
        restart(&mut harness);
    }
}

#[test]
fn an_unknown_verdict_changes_nothing() {
    let harness = harness();
    let half = harness.half("a");
    let before = harness.store.end();
    assert_eq!(harness.end(half, "a", Verdict::Unknown).unwrap().effect, VerdictEffect::Unknown);
    assert_eq!((harness.store.end(), harness.outcomes()), (before, vec![None]));
}

#[test]
fn a_verdict_is_matched_by_both_offsets_group_and_transaction() {
    let harness = harness();
    let (a, b) = (harness.half("a"), harness.half("b"));
    harness.append_raw(Message {
        topic: topic::HALF.into(),
        queue_id: QueueId(0),
        sys_flag: 0,
        ..harness.message("no half", &[])
    });
    let crossed = HalfPosition { half: a.half, log: b.log };
    let beyond = HalfPosition { half: HalfOffset(9), log: a.log };
    let not_a_half = HalfPosition {
        half: HalfOffset(2),
        log: harness.store.scan(LogOffset::ZERO).last().unwrap().unwrap().log_offset,
    };
    for (position, id, expected) in [
        (crossed, "a", VerdictRejection::WrongLogOffset),
        (beyond, "a", VerdictRejection::NoSuchHalf),
        (HalfPosition { half: HalfOffset(u64::MAX), log: LogOffset(u64::MAX) }, "a", VerdictRejection::NoSuchHalf),
        (not_a_half, "no half", VerdictRejection::NoSuchHalf),
        (a, "b", VerdictRejection::WrongTransaction),
    ] {
        let error = harness.end(position, id, Verdict::Commit).unwrap_err();
        assert!(matches!(&error, EndError::Rejected(rejection) if *rejection == expected), "{position:?}: {error}");
        assert_eq!(error.kind(), TxnErrorKind::Internal);
    }
    let stranger = txn_coordinator::EndRequest {
        half: a.half,
        log_offset: a.log,
        producer_group: "strangers".into(),
        topic: None,
        transaction_id: None,
        verdict: Verdict::Commit,
    };
    let rejected = harness.coordinator.end(&[stranger]).remove(0);
    assert!(matches!(rejected, Err(EndError::Rejected(VerdictRejection::WrongGroup))));
    assert_eq!(harness.coordinator.stats().counters.mismatched, 6);
    assert_eq!(harness.outcomes(), [None, None, None]);
    assert!(harness.read_log().real.is_empty());
}

#[test]
fn a_half_can_be_ended_only_once_it_is_durable() {
    let harness = harness();
    let (position, stored) = harness.append_half("a");
    assert!(harness.end(position, "a", Verdict::Commit).is_err());
    harness.store.flush().unwrap();
    // Its sender is quicker than the broker's own bookkeeping.
    assert_eq!(harness.end(position, "a", Verdict::Commit).unwrap().effect, VerdictEffect::Decided(Outcome::Committed));
    harness.coordinator.stored([stored]);
    assert_eq!(harness.coordinator.stats().pending_half_messages, 0);
}

#[test]
fn half_messages_that_a_client_sent_twice_end_with_one_verdict_and_one_message() {
    let mut harness = harness();
    let (first, second) = (harness.half("a"), harness.half("a"));
    harness.end(second, "a", Verdict::Commit).unwrap();
    assert_eq!(harness.end(first, "a", Verdict::Commit).unwrap().effect, VerdictEffect::Repeated(Outcome::Committed));
    restart(&mut harness);
    for position in [first, second] {
        assert_eq!(
            harness.end(position, "a", Verdict::Commit).unwrap().effect,
            VerdictEffect::Repeated(Outcome::Committed)
        );
        assert_eq!(harness.end(position, "a", Verdict::Rollback).unwrap_err().kind(), TxnErrorKind::FailedPrecondition);
    }
    assert_eq!(harness.read_log().real["a"].len(), 1);
}

#[test]
fn check_goes_to_the_sender_with_the_original_message() {
    let harness = harness();
    let half = harness.half("a");
    harness.advance(5);
    assert!(harness.tick().is_empty());
    harness.advance(1);
    let [check] = &harness.tick()[..] else { panic!("one check is due") };
    assert_eq!((&*check.producer_group, &*check.topic, check.attempt), ("producers", TOPIC, 1));
    assert_eq!(check.prefer_client.as_deref(), Some("client-1"));
    let header = &check.request.header;
    assert_eq!((HalfOffset::from(header.tran_state_table_offset), header.commit_log_offset), (half.half, half.log));
    let checked = StoredMessage::decode(&check.request.body).unwrap().message;
    assert_eq!((&checked.topic, &checked.body), (&harness.message("a", &[]).topic, &harness.message("a", &[]).body));
    assert_eq!(harness.coordinator.next_due(), Some(UnixMillis(1_700_000_036_000)));
}

#[test]
fn half_message_is_parked_with_its_op_record_after_the_last_check() {
    let mut harness = harness();
    let half = harness.half("a");
    harness.advance(6);
    for attempt in 1..=3 {
        let before = harness.store.end();
        let [check] = &harness.tick()[..] else { panic!("check {attempt} is due") };
        assert_eq!((check.attempt, harness.store.end()), (attempt, before), "counting a check writes nothing");
        harness.coordinator.check_result(check.half, CheckSendResult::Delivered);
        harness.advance(30);
    }
    assert!(harness.tick().is_empty(), "there is no fourth check");
    for _ in 0..2 {
        let found = harness.read_log();
        let [copy] = &found.parked["a"][..] else { panic!("one copy for the operator: {found:?}") };
        assert_eq!(copy.message.property("REAL_TOPIC"), Some(TOPIC));
        assert_eq!(copy.message.property("TRANSACTION_CHECK_TIMES"), Some("3"));
        assert_eq!((found.ended().collect::<Vec<_>>(), found.real.len()), (vec![half.half.0], 0));
        assert_eq!(harness.outcomes(), [Some(Outcome::Parked)]);
        assert_eq!(harness.end(half, "a", Verdict::Commit).unwrap_err().kind(), TxnErrorKind::FailedPrecondition);
        restart(&mut harness);
        assert!(harness.tick().is_empty());
    }
}

#[test]
fn half_message_is_parked_after_retention_when_no_producer_connects() {
    let harness = harness();
    harness.half("a");
    harness.advance(6);
    for _ in 0..4 {
        let [check] = &harness.tick()[..] else { panic!("a check is due") };
        assert_eq!(check.attempt, 1, "a check that nobody got is not counted");
        harness.coordinator.check_result(check.half, CheckSendResult::NoProducer);
        harness.advance(30);
    }
    assert!(harness.tick().is_empty());
    assert_eq!(harness.outcomes(), [Some(Outcome::Parked)]);
}

#[test]
fn pending_half_messages_survive_a_restart_with_and_without_the_verdict_file() {
    for checkpoint in [false, true] {
        let mut harness = harness();
        let positions: Vec<_> = ["a", "b", "c", "d"].map(|id| harness.half(id)).into();
        harness.end(positions[0], "a", Verdict::Commit).unwrap();
        harness.end(positions[1], "b", Verdict::Rollback).unwrap();
        if checkpoint {
            harness.store.flush().unwrap();
            harness.coordinator.checkpoint().unwrap();
        }
        harness.end(positions[2], "c", Verdict::Commit).unwrap();
        harness.store.flush().unwrap();
        restart(&mut harness);
        let expected = [Some(Outcome::Committed), Some(Outcome::RolledBack), Some(Outcome::Committed), None];
        assert_eq!(harness.outcomes(), expected, "with verdict file: {checkpoint}");
        harness.advance(6);
        assert_eq!(harness.tick().iter().map(|check| check.half).collect::<Vec<_>>(), [positions[3].half]);
        harness.end(positions[3], "d", Verdict::Commit).unwrap();
        assert_eq!(harness.read_log().real.keys().collect::<Vec<_>>(), ["a", "c", "d"]);
    }
}

#[test]
fn verdict_file_is_ignored_when_damaged_or_foreign() {
    use mq_store::Backend;
    for (at, byte) in [(0, 0xFF), (16, 0x55), (24, 0x01), (4096 + 4, 0xAA), (4096 + 4, 0x00)] {
        let mut harness = harness();
        let positions: Vec<_> = ["a", "b", "c"].map(|id| harness.half(id)).into();
        harness.end(positions[0], "a", Verdict::Commit).unwrap();
        harness.end(positions[1], "b", Verdict::Rollback).unwrap();
        harness.store.flush().unwrap();
        harness.coordinator.checkpoint().unwrap();
        harness.backend.open("checkback/verdicts").unwrap().write_at(at, &[byte]).unwrap();
        restart(&mut harness);
        assert_eq!(harness.outcomes(), [Some(Outcome::Committed), Some(Outcome::RolledBack), None], "byte {at}");
    }
}

#[test]
fn torn_commit_is_repaired_and_delivered_once() {
    for checkpoint in [false, true] {
        let mut harness = harness();
        let half = harness.half("a");
        if checkpoint {
            harness.coordinator.checkpoint().unwrap();
        }
        harness.append_raw(real_record(&harness, "a", half));
        restart(&mut harness);
        assert_eq!(harness.end(half, "a", Verdict::Rollback).unwrap_err().kind(), TxnErrorKind::FailedPrecondition);
        assert!(harness.tick().is_empty());
        assert_eq!(harness.outcomes(), [Some(Outcome::Committed)]);
        assert_eq!(
            harness.end(half, "a", Verdict::Commit).unwrap().effect,
            VerdictEffect::Repeated(Outcome::Committed)
        );
        let found = harness.read_log();
        assert_eq!((found.real["a"].len(), found.ended().collect::<Vec<_>>()), (1, vec![half.half.0]));
    }
}

#[test]
fn a_real_message_of_another_half_or_transaction_decides_nothing() {
    let mut harness = harness();
    let (a, b) = (harness.half("a"), harness.half("b"));
    harness.append_raw(real_record(&harness, "a", b));
    harness.append_raw(Message { sys_flag: 0, ..real_record(&harness, "a", a) });
    restart(&mut harness);
    assert_eq!(harness.outcomes(), [None, None]);
    harness.advance(6);
    assert_eq!(harness.tick().len(), 2);
}

/// Renewed copies without OP records for the old ones, batched and single OP records, one parked without any.
#[test]
fn a_directory_that_apache_wrote_is_understood() {
    let mut harness = harness();
    let half = |id: &str, checks: &str| {
        let (mut half, _) = make_half(harness.message(id, &[])).unwrap();
        if !checks.is_empty() {
            half.properties = format!("{}TRANSACTION_CHECK_TIMES\u{1}{checks}\u{2}", half.properties).into();
        }
        let (log, offset) = harness.append_raw(half);
        HalfPosition { half: offset.into(), log }
    };
    let like = harness.message("x", &[]);
    let committed = half("committed", "");
    let _renewed = [half("renewed", ""), half("renewed", "1")];
    let rolled_back = half("rolled-back", "");
    let renewed = half("renewed", "2");
    let _parked = half("parked", "3");
    let _open = half("open", "2");
    harness.append_raw(real_record(&harness, "committed", committed));
    harness.append_raw(op_record(&format!("{},", committed.half), &like));
    harness.append_raw(op_record(&rolled_back.half.to_string(), &like));
    harness.append_raw(real_record(&harness, "renewed", renewed));
    harness.append_raw(op_record(&format!("{},", renewed.half), &like));
    harness.append_raw(Message {
        topic: topic::CHECK_MAX_TIME.into(),
        queue_id: QueueId(0),
        ..make_half(harness.message("parked", &[])).unwrap().0
    });
    restart(&mut harness);
    harness.advance(6);
    let checks = harness.tick();
    assert_eq!(
        checks.iter().map(|check| check.attempt).collect::<Vec<_>>(),
        [3],
        "only the open one, and it counts on"
    );
    let (c, r, p) = (Some(Outcome::Committed), Some(Outcome::RolledBack), Some(Outcome::Parked));
    assert_eq!(harness.outcomes(), [c, c, c, r, c, p, None]);
    assert_eq!(harness.apache_would_check(CheckConsumerOffsets::default()), [6]);
    assert_eq!(harness.read_log().real["renewed"].len(), 1);
}

#[test]
fn an_apache_broker_neither_checks_finished_half_messages_again_nor_skips_open_ones() {
    let mut harness = harness();
    let positions: Vec<_> = (0..8).map(|n| (harness.half(&n.to_string()), n.to_string())).collect();
    for ended in [0, 1, 4, 2, 6] {
        harness
            .end(
                positions[ended].0,
                &positions[ended].1,
                if ended % 2 == 0 { Verdict::Commit } else { Verdict::Rollback },
            )
            .unwrap();
    }
    let early = harness.coordinator.progress();
    assert_eq!(early.half.0, 0, "not durable yet");
    harness.store.flush().unwrap();
    let progress = harness.coordinator.progress();
    assert_eq!((progress.half.0, progress.op.0), (3, 2));
    for progress in [early, progress] {
        assert_eq!(harness.apache_would_check(progress), [3, 5, 7]);
    }
    restart(&mut harness);
    assert_eq!(harness.coordinator.progress().half.0, 3);
    assert_eq!(harness.apache_would_check(harness.coordinator.progress()), [3, 5, 7]);
}

#[test]
fn limits_are_named_errors() {
    let options = CoordinatorOptions { max_pending: 5, max_siblings: 2, ..Harness::<MemoryBackend>::options() };
    let harness = Harness::new(MemoryBackend::new(), options);
    let first = harness.half("a");
    harness.half("a");
    let [a, e] = ["a", "e"].map(|id| make_half(harness.message(id, &[])).unwrap().1);
    assert_eq!(harness.coordinator.admit([&a, &e]), [Err(HalfError::TooManySiblings(2)), Ok(())]);
    ["b", "c", "d"].iter().for_each(|id| _ = harness.half(id));
    let rejected = HalfError::TooManyPending(5);
    assert_eq!(rejected.kind(), TxnErrorKind::Busy);
    assert_eq!(harness.coordinator.admit([&e]), [Err(rejected.clone())]);
    harness.end(first, "a", Verdict::Commit).unwrap();
    assert_eq!(harness.coordinator.admit([&e, &e]), [Ok(()), Ok(())], "an ended transaction makes room");
    harness.half("f");
    assert_eq!(harness.coordinator.admit([&e, &e]), [Ok(()), Err(rejected)], "for as many as there were");
}

#[test]
fn racing_verdicts_agree_on_one_outcome() {
    let harness = harness();
    for round in 0..40 {
        let id = format!("t{round}");
        let half = harness.half(&id);
        let start = std::sync::Barrier::new(6);
        let race = |verdict| {
            start.wait();
            harness.end(half, &id, verdict)
        };
        let responses: Vec<_> = std::thread::scope(|threads| {
            let verdicts = [Verdict::Commit, Verdict::Rollback].into_iter().cycle().take(6);
            let racers: Vec<_> = verdicts.map(|verdict| threads.spawn(move || race(verdict))).collect();
            racers.into_iter().map(|racer| racer.join().unwrap()).collect()
        });
        let first = harness.coordinator.outcome(half.half).unwrap();
        let firsts = responses
            .iter()
            .filter(|response| matches!(response, Ok(ended) if ended.effect == VerdictEffect::Decided(first)));
        assert_eq!(firsts.count(), 1);
        for response in &responses {
            match response {
                Ok(ended) => {
                    assert!([VerdictEffect::Decided(first), VerdictEffect::Repeated(first)].contains(&ended.effect))
                }
                Err(EndError::Rejected(VerdictRejection::Contrary(outcome))) => assert_eq!(*outcome, first),
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(harness.read_log().real.contains_key(&id), first == Outcome::Committed);
    }
}

#[test]
fn damaged_record_blocks_no_other_transaction() {
    use mq_store::Backend;
    let mut harness = harness();
    let positions: Vec<_> = (0..400).map(|n| harness.half(&format!("t{n:03}"))).collect();
    harness.end(positions[200], "t200", Verdict::Commit).unwrap();
    harness.end(positions[201], "t201", Verdict::Rollback).unwrap();
    harness.store.flush().unwrap();
    harness.store.settle().unwrap();
    let damaged = positions[100];
    let log = harness.backend.open("commitlog/00000000000000000000").unwrap();
    log.write_at(damaged.log.0 + 90, &[0xFF; 20]).unwrap();
    restart(&mut harness);
    let expected = |n| match n {
        200 => Some(Outcome::Committed),
        201 => Some(Outcome::RolledBack),
        _ => None,
    };
    assert_eq!(harness.outcomes(), (0..400).map(expected).collect::<Vec<_>>());
    assert_eq!(harness.coordinator.stats().pending_half_messages, 397);
    assert!(harness.end(damaged, "t100", Verdict::Commit).is_err());
    assert_eq!(
        harness.end(positions[399], "t399", Verdict::Commit).unwrap().effect,
        VerdictEffect::Decided(Outcome::Committed)
    );
}
