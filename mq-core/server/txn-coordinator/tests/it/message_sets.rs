//! Transactions of several messages (apache/rocketmq #477, #2971): one verdict, one append, all or none.

use std::collections::BTreeMap;

use mq_protocol::ids::LogOffset;
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::backend::{CrashBackend, CrashMode, InjectedFault};
use mq_store::{Backend, MemoryBackend};
use txn_coordinator::{
    CheckSendResult, EndError, HalfError, HalfOffset, Outcome, TxnErrorKind, Verdict, VerdictEffect, VerdictRejection,
    make_half,
};

use crate::harness::{HalfPosition, Harness, end_request};

fn harness() -> Harness<MemoryBackend> {
    Harness::new(MemoryBackend::new(), Harness::<MemoryBackend>::options())
}

/// The parts of one transaction, `total` in all, each with a key of its own.
fn parts<B: mq_store::Backend + Clone + 'static>(
    harness: &Harness<B>,
    id: &str,
    which: &[u8],
    total: u8,
) -> Vec<(String, HalfPosition)> {
    let part = |number: &u8| {
        let (key, part) = (format!("{id}-{number}"), format!("{number}/{total}"));
        let position = harness.half_with(&key, &[("CHECKBACK_SHARED_ID", id), ("CHECKBACK_PART", &part)]);
        (key, position)
    };
    which.iter().map(part).collect()
}

fn counts<B: mq_store::Backend + Clone + 'static>(harness: &Harness<B>) -> Vec<(String, usize)> {
    harness.read_log().real.into_iter().map(|(id, copies)| (id, copies.len())).collect()
}

fn each(ids: &[&str]) -> Vec<(String, usize)> {
    ids.iter().map(|id| ((*id).to_owned(), 1)).collect()
}

#[test]
fn one_verdict_publishes_all_messages_in_one_append_in_their_order() {
    let mut harness = harness();
    harness.half("before");
    let all = parts(&harness, "t", &[2, 3, 1], 3);
    let before = harness.store.end();
    let (key, position) = &all[1];
    assert_eq!(
        harness.end(*position, key, Verdict::Commit).unwrap().effect,
        VerdictEffect::Decided(Outcome::Committed)
    );
    let tail: Vec<_> =
        harness.store.flush().map(|()| harness.store.scan(before).map(Result::unwrap).collect()).unwrap();
    let summary = |record: &mq_protocol::record::StoredMessage| {
        let message = &record.message;
        if message.topic == topic::OP_HALF { "op".into() } else { message.property("UNIQ_KEY").unwrap().to_owned() }
    };
    assert_eq!(Vec::from_iter(tail.iter().map(summary)), ["t-1", "t-2", "t-3", "op"]);
    assert_eq!(Vec::from_iter(tail.iter().map(txn_coordinator::followers)), [2, 1, 0, 0]);
    for _ in 0..2 {
        for (key, position) in &all {
            assert_eq!(
                harness.end(*position, key, Verdict::Commit).unwrap().effect,
                VerdictEffect::Repeated(Outcome::Committed)
            );
            assert_eq!(
                harness.end(*position, key, Verdict::Rollback).unwrap_err().kind(),
                TxnErrorKind::FailedPrecondition
            );
        }
        assert_eq!(counts(&harness), each(&["t-1", "t-2", "t-3"]));
        harness.restart_on(harness.backend.clone());
    }
}

#[test]
fn an_incomplete_set_is_never_published() {
    let mut harness = harness();
    let some = parts(&harness, "t", &[1, 3], 3);
    let (key, position) = &some[1];
    let error = harness.end(*position, key, Verdict::Commit).unwrap_err();
    assert!(matches!(error, EndError::Rejected(VerdictRejection::Incomplete { present: 2, total: 3 })), "{error}");
    assert_eq!(error.kind(), TxnErrorKind::Busy);
    harness.advance(6);
    let [check] = &harness.tick()[..] else { panic!("one check for the whole set") };
    assert_eq!(check.half, some[0].1.half);
    harness.end(some[0].1, &some[0].0, Verdict::Rollback).unwrap();
    let late = parts(&harness, "t", &[2], 3);
    harness.advance(6);
    assert_eq!(harness.tick().len(), 1, "a late part is checked, because it may begin a new attempt");
    harness.end(late[0].1, &late[0].0, Verdict::Rollback).unwrap();
    assert_eq!((harness.outcomes(), counts(&harness)), (vec![Some(Outcome::RolledBack); 3], vec![]));
    harness.restart_on(harness.backend.clone());
    assert_eq!(harness.outcomes(), [Some(Outcome::RolledBack); 3]);
}

#[test]
fn a_shared_id_and_a_unique_key_of_the_same_text_are_two_transactions() {
    let harness = harness();
    let plain = harness.half("t");
    let all = parts(&harness, "t", &[1, 2], 2);
    harness.end(plain, "t", Verdict::Rollback).unwrap();
    harness.end(all[0].1, &all[0].0, Verdict::Commit).unwrap();
    assert_eq!(counts(&harness), each(&["t-1", "t-2"]));
}

#[test]
fn set_is_parked_whole_when_no_verdict_comes() {
    let harness = harness();
    parts(&harness, "t", &[1, 2], 2);
    harness.advance(6);
    for _ in 0..3 {
        let [check] = &harness.tick()[..] else { panic!("one check for the whole set") };
        harness.coordinator.check_result(check.half, CheckSendResult::Delivered);
        harness.advance(30);
    }
    assert!(harness.tick().is_empty());
    assert_eq!(harness.outcomes(), [Some(Outcome::Parked); 2]);
    assert_eq!(harness.read_log().parked.keys().collect::<Vec<_>>(), ["t-1", "t-2"]);
}

/// Power fails at each write and sync of a commit, with every way to lose what was not synced: all are readable or none.
#[test]
fn a_torn_commit_of_a_set_is_cut_back_whole() {
    let (mut whole, mut none, mut torn) = (0, 0, 0);
    for operation in 0..6 {
        for mode in CrashMode::ALL {
            for seed in 0..40 {
                let mut harness = Harness::new(CrashBackend::new(), Harness::<CrashBackend>::options());
                if seed % 2 == 0 {
                    harness.half("before");
                }
                let all = parts(&harness, "t", &[1, 2, 3], 3);
                harness.store.flush().unwrap();
                let at = harness.backend.operations() + operation;
                harness.backend.plan(at, InjectedFault::PowerCut);
                let ended = harness.end(all[0].1, &all[0].0, Verdict::Commit);
                let _ = harness.store.flush();
                let promised = ended.is_ok_and(|ended| ended.required_offset <= harness.store.durable());
                let found = harness.backend.crash(mode, seed);
                harness.restart_on(found);
                torn += u32::from(harness.recovered.torn_group.is_some());
                while !harness.tick().is_empty() {}
                let outcomes = [0, 1, 2].map(|part: usize| harness.coordinator.outcome(all[part].1.half));
                let copies = counts(&harness);
                match outcomes {
                    [Some(Outcome::Committed), ..] => {
                        assert_eq!((outcomes, copies), ([Some(Outcome::Committed); 3], each(&["t-1", "t-2", "t-3"])));
                        whole += 1;
                    }
                    _ => {
                        assert!(!promised, "an acknowledged change was lost: {mode:?}, seed {seed}");
                        assert_eq!((outcomes, copies), ([None; 3], vec![]), "{mode:?}, seed {seed}");
                        none += 1;
                        harness.end(all[1].1, &all[1].0, Verdict::Commit).unwrap();
                        assert_eq!(counts(&harness), each(&["t-1", "t-2", "t-3"]));
                    }
                }
            }
        }
    }
    println!("commits found whole: {whole}, not at all: {none}; torn ones cut back: {torn}");
    assert!(whole > 0 && none > 0 && torn > 0, "{whole} whole, {none} not there, {torn} torn");
}

/// A disk writes sectors: with half messages of many lengths they end anywhere in the set. Also in a log that begins
/// with the set: a message that names log offset 0 as its half message would be taken for a copy.
#[test]
fn a_commit_of_a_set_that_is_torn_at_any_sector_is_cut_back_whole() {
    let whole = ([Some(Outcome::Committed); 3], each(&["t-1", "t-2", "t-3"]));
    let (mut committed, mut not_there) = (0, 0);
    for (before, padding) in [true, false].into_iter().flat_map(|before| (0..512).step_by(11).map(move |n| (before, n)))
    {
        for found in (0..).map_while(|sector| torn_at(before, padding, sector)) {
            if found == whole {
                committed += 1;
            } else {
                assert_eq!(found, ([None; 3], vec![]), "{padding} bytes longer, behind another half: {before}");
                not_there += 1;
            }
        }
    }
    println!("torn commits found whole: {committed}, not at all: {not_there}");
    // Whole are those of which only the OP record is torn.
    assert!(committed > 20 && not_there > 200, "{committed} whole, {not_there} not there");
}

/// Outcomes and messages of a set.
type MessageSetOutcomes = ([Option<Outcome>; 3], Vec<(String, usize)>);

/// What is found of a set whose commit is lost from a sector on; `None` behind its end.
fn torn_at(before: bool, padding: usize, sector: u64) -> Option<MessageSetOutcomes> {
    const SECTOR: u64 = 512;
    let mut harness = harness();
    if before {
        harness.half("before");
    }
    let padding = "x".repeat(padding);
    let all = [1, 2, 3].map(|number| {
        let part = format!("{number}/3");
        let extra = [("CHECKBACK_SHARED_ID", "t"), ("CHECKBACK_PART", &*part), ("PAD", &*padding)];
        harness.half_with(&format!("t-{number}"), &extra)
    });
    let begin = harness.store.end().0;
    // Not flushed: the mark stays before it.
    harness.end(all[0], "t-1", Verdict::Commit).unwrap();
    let cut = begin.max((begin / SECTOR + sector) * SECTOR);
    let lost = harness.store.end().0.checked_sub(cut).filter(|lost| *lost > 0)?;
    let log = harness.backend.open("commitlog/00000000000000000000").unwrap();
    log.write_at(cut, &vec![0; lost as usize]).unwrap();
    harness.restart_on(harness.backend.clone());
    let published = counts(&harness);
    while !harness.tick().is_empty() {}
    assert_eq!(published, counts(&harness), "nothing is left to be published one after the other");
    Some((all.map(|at| harness.coordinator.outcome(at.half)), published))
}

#[test]
fn set_is_completed_when_apache_committed_one_part() {
    let mut harness = harness();
    harness.half("before");
    let all = parts(&harness, "t", &[1, 2], 2);
    let like = harness.message("t-1", &[("CHECKBACK_SHARED_ID", "t"), ("CHECKBACK_PART", "1/2")]);
    harness.append_raw(Message { sys_flag: 8, prepared_transaction_offset: all[0].1.log, ..like.clone() });
    harness.append_raw(Message {
        topic: topic::OP_HALF.into(),
        sys_flag: 0,
        queue_id: mq_protocol::ids::QueueId(0),
        prepared_transaction_offset: LogOffset::ZERO,
        properties: "TAGS\u{1}d\u{2}".into(),
        body: format!("{},", all[0].1.half).into(),
        ..like
    });
    harness.restart_on(harness.backend.clone());
    assert!(harness.tick().is_empty());
    assert_eq!(counts(&harness), each(&["t-1", "t-2"]));
    let ended: BTreeMap<_, _> = [1, 2].map(|half| (half, harness.coordinator.outcome(HalfOffset(half)))).into();
    assert!(ended.values().all(|outcome| *outcome == Some(Outcome::Committed)), "{ended:?}");
}

#[test]
fn invalid_set_properties_are_rejected() {
    let harness = harness();
    let rejected = |extra: &[(&str, &str)]| make_half(harness.message("a", extra)).map(drop).unwrap_err();
    let id = ("CHECKBACK_SHARED_ID", "t");
    assert_eq!(rejected(&[id]), HalfError::Missing("CHECKBACK_PART"));
    assert_eq!(rejected(&[("CHECKBACK_PART", "1/2")]), HalfError::Missing("CHECKBACK_SHARED_ID"));
    for part in ["0/2", "3/2", "1/33", "1", "a/b", "-1/2"] {
        let error = rejected(&[id, ("CHECKBACK_PART", part)]);
        assert!(
            matches!(&error, HalfError::Malformed { name: "CHECKBACK_PART", .. })
                && error.kind() == TxnErrorKind::InvalidMessage,
            "{part}: {error}"
        );
    }
    for (name, value) in [
        ("CHECKBACK_MAX_CHECKS", "0"),
        ("CHECKBACK_MAX_CHECKS", "1001"),
        ("CHECKBACK_DELAY_MS", "0"),
        ("CHECKBACK_DELAY_MS", "soon"),
    ] {
        assert!(matches!(rejected(&[(name, value)]), HalfError::Malformed { .. }), "{name}={value}");
    }
    let long = "k".repeat(300);
    for name in ["CHECKBACK_ORDER_KEY", "CHECKBACK_SHARED_ID", "PGROUP", "UNIQ_KEY"] {
        let mut message = harness.message("a", &[id, ("CHECKBACK_PART", "1/2")]);
        let mut properties = message.parsed_properties();
        properties.set(name, long.clone());
        message.properties = properties.encode();
        assert!(matches!(make_half(message), Err(HalfError::TooLong { .. })), "{name}");
    }
    assert_eq!(rejected(&[("CHECKBACK_DELAY_MS", "5"), ("CHECKBACK_ORDER_KEY", "k")]), HalfError::DelayedInOrder);
}

#[test]
fn verdict_batch_decides_sets_in_order() {
    let harness = harness();
    let (one, other) = (parts(&harness, "t", &[1, 2], 2), parts(&harness, "u", &[1, 2], 2));
    let verdicts = [
        (&one[0], Verdict::Commit),
        (&other[1], Verdict::Rollback),
        (&one[1], Verdict::Commit),
        (&other[0], Verdict::Commit),
    ];
    let requests = verdicts.map(|((key, position), verdict)| end_request(*position, key, verdict));
    let responses = harness.coordinator.end(&requests);
    let summary: Vec<_> = responses
        .into_iter()
        .map(|response| response.map(|ended| ended.effect).map_err(|error| error.kind()))
        .collect();
    let (now, before) = (VerdictEffect::Decided, VerdictEffect::Repeated(Outcome::Committed));
    assert_eq!(
        summary,
        [Ok(now(Outcome::Committed)), Ok(now(Outcome::RolledBack)), Ok(before), Err(TxnErrorKind::FailedPrecondition)]
    );
    assert_eq!(counts(&harness), each(&["t-1", "t-2"]));
}
