//! What an operator finds and may do: one claim each.

use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::{Clock, MemoryBackend};
use txn_coordinator::{
    CheckSendResult, EndError, HalfOffset, OperatorError, Outcome, PendingQuery, TxnErrorKind, Verdict, VerdictEffect,
    VerdictRejection,
};

use crate::harness::{GROUP, Harness, TOPIC, end_request};

fn harness() -> Harness<MemoryBackend> {
    Harness::new(MemoryBackend::new(), Harness::<MemoryBackend>::options())
}

fn history_lines(harness: &Harness<MemoryBackend>, half: HalfOffset) -> Vec<String> {
    let shown = harness.coordinator.show(half).unwrap().unwrap();
    shown.history.iter().map(|event| format!("{}: {}", event.by, event.kind)).collect()
}

#[test]
fn pending_half_messages_are_listed_in_pages() {
    let harness = harness();
    let positions: Vec<_> = (0..25).map(|n| harness.half(&format!("t{n:02}"))).collect();
    harness.end(positions[3], "t03", Verdict::Commit).unwrap();
    let (mut ids, mut query) = (Vec::new(), PendingQuery { limit: 7, ..PendingQuery::default() });
    loop {
        let page = harness.coordinator.pending(&query);
        assert!(page.rows.len() <= 7);
        ids.extend(page.rows.into_iter().map(|row| row.summary.transaction_id));
        let Some(next) = page.next else { break };
        query.from = HalfOffset(next);
    }
    assert_eq!(ids, (0..25).filter(|n| *n != 3).map(|n| format!("t{n:02}")).collect::<Vec<_>>());
    let of = |group: &str, topic: &str| {
        let (group, topic) = (Some(group.to_owned()), Some(topic.to_owned()));
        harness.coordinator.pending(&PendingQuery { limit: 100, group, topic, ..PendingQuery::default() }).rows.len()
    };
    assert_eq!((of(GROUP, TOPIC), of("others", TOPIC), of(GROUP, "OTHERS")), (24, 0, 0));
    let row = harness.coordinator.pending(&PendingQuery { limit: 1, ..PendingQuery::default() }).rows.remove(0);
    let of = &row.summary;
    assert_eq!((&*of.group, &*of.topic, of.log_offset, row.max_checks), (GROUP, TOPIC, positions[0].log, 3));
    let next_check = row.next_check_at.map(|at| at.since(of.stored_at).as_secs());
    assert_eq!((of.client.as_deref(), next_check), (Some("client-1"), Some(6)));
    assert_eq!(harness.coordinator.find(GROUP, "t07").to_vec(), [positions[7].half]);
    assert!(harness.coordinator.find(GROUP, "t03").is_empty() && harness.coordinator.find("others", "t07").is_empty());
}

#[test]
fn history_lists_checks_and_verdicts_with_their_clients() {
    let harness = harness();
    let half = harness.half("a");
    let peer = "10.1.1.1:999".parse().unwrap();
    harness.advance(6);
    assert_eq!(harness.tick().len(), 1);
    harness.coordinator.check_results([(half.half, CheckSendResult::Delivered, Some("c1 (10.1.1.1:999)".into()))]);
    let send_verdict =
        |verdict| harness.coordinator.end_by(peer, None, &[end_request(half, "a", verdict)], None).remove(0);
    send_verdict(Verdict::Unknown).unwrap();
    harness.advance(30);
    assert_eq!(harness.tick().len(), 1);
    harness.coordinator.check_results([(half.half, CheckSendResult::NoProducer, None)]);
    send_verdict(Verdict::Commit).unwrap();
    send_verdict(Verdict::Commit).unwrap();
    send_verdict(Verdict::Rollback).unwrap_err();
    assert_eq!(
        history_lines(&harness, half.half),
        [
            "c1 (10.1.1.1:999): was sent check 1",
            "10.1.1.1:999: sent verdict unknown",
            "the broker: check not sent: no producer connected",
            "10.1.1.1:999: sent verdict commit",
            "10.1.1.1:999: sent verdict commit again",
            "10.1.1.1:999: sent verdict rollback, rejected: the transaction is already committed: its first outcome counts",
        ]
    );
    let shown = harness.coordinator.show(half.half).unwrap().unwrap();
    assert_eq!((shown.outcome, shown.half.next_check_at, shown.members.len()), (Some(Outcome::Committed), None, 0));
    assert_eq!((shown.half.checks, shown.half.undelivered, shown.half.summary.client), (Some(1), None, None));
    let undelivered = harness.half("b");
    harness.end(undelivered, "b", Verdict::Commit).unwrap();
    assert_eq!(
        harness.coordinator.show(undelivered.half).unwrap().unwrap().half.checks,
        None,
        "nothing is remembered of it"
    );
    assert_eq!(harness.coordinator.show(HalfOffset(99)).unwrap(), None);
}

#[test]
fn operator_check_is_sent_at_the_next_tick() {
    let harness = harness();
    let half = harness.half("a");
    assert!(harness.tick().is_empty());
    harness.coordinator.check_now(half.half, "eve").unwrap();
    for _ in 0..3 {
        let [check] = &harness.tick()[..] else { panic!("a check is due") };
        harness.coordinator.check_result(check.half, CheckSendResult::Delivered);
        if check.attempt < 3 {
            harness.coordinator.check_now(half.half, "eve").unwrap();
        }
    }
    let used_up = OperatorError::CheckLimitReached { half: half.half, checks: 3 };
    assert_eq!(harness.coordinator.check_now(half.half, "eve"), Err(used_up));
    assert_eq!(harness.coordinator.check_now(HalfOffset(9), "eve"), Err(OperatorError::NotPending(HalfOffset(9))));
    assert_eq!(history_lines(&harness, half.half)[0], "operator eve: requested a check");
}

#[test]
fn an_operators_verdict_is_one_like_any_other_and_the_first_one_wins() {
    let harness = harness();
    let (a, b) = (harness.half("a"), harness.half("b"));
    assert_eq!(
        harness.coordinator.resolve(a.half, Verdict::Commit, "eve").unwrap().effect,
        VerdictEffect::Decided(Outcome::Committed)
    );
    harness.end(b, "b", Verdict::Rollback).unwrap();
    let rejected = harness.coordinator.resolve(b.half, Verdict::Commit, "eve").unwrap_err();
    assert!(matches!(rejected, EndError::Rejected(VerdictRejection::Contrary(Outcome::RolledBack))), "{rejected}");
    assert_eq!(harness.end(a, "a", Verdict::Rollback).unwrap_err().kind(), TxnErrorKind::FailedPrecondition);
    assert!(harness.coordinator.resolve(HalfOffset(7), Verdict::Commit, "eve").is_err());
    assert_eq!(harness.read_log().real.keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(history_lines(&harness, a.half)[0], "operator eve: sent verdict commit");
}

#[test]
fn invalid_half_records_are_quarantined_without_blocking_others() {
    use mq_store::Backend;
    let mut harness = harness();
    let positions: Vec<_> = (0..300).map(|n| harness.half(&format!("t{n}"))).collect();
    let bad = |properties: &str| Message {
        topic: topic::HALF.into(),
        queue_id: mq_protocol::ids::QueueId(0),
        sys_flag: 0,
        properties: properties.to_owned().into(),
        ..harness.message("bad", &[])
    };
    harness.append_raw(bad("UNIQ_KEY\u{1}k\u{2}REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}0\u{2}"));
    harness.append_raw(bad("PGROUP\u{1}g\u{2}REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}0\u{2}"));
    harness.append_raw(bad("PGROUP\u{1}g\u{2}UNIQ_KEY\u{1}k\u{2}REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}x\u{2}"));
    let last = harness.half("last");
    harness.store.settle().unwrap();
    let log = harness.backend.open("commitlog/00000000000000000000").unwrap();
    log.write_at(positions[20].log.0 + 90, &[0xFF; 20]).unwrap();
    for saved in [false, true] {
        if saved {
            harness.coordinator.checkpoint().unwrap();
        }
        harness.restart_on(harness.backend.clone());
        harness.advance(40);
        let mut checked: Vec<_> = Vec::new();
        while harness.coordinator.next_due().is_some_and(|due| due <= harness.clock.now()) {
            checked.extend(harness.tick().into_iter().map(|check| check.half.0));
        }
        checked.sort_unstable();
        let bad = [20, 300, 301, 302];
        let others: Vec<_> = (0..304).filter(|half| !bad.contains(half)).collect();
        assert_eq!(checked, others, "the others are asked about (saved: {saved})");
        let named: Vec<_> = harness.coordinator.quarantined().into_iter().map(|bad| (bad.half.0, bad.reason)).collect();
        assert_eq!(named.iter().map(|(half, _)| *half).collect::<Vec<_>>(), bad, "saved: {saved}");
        assert!(named[1].1.contains("PGROUP") && named[2].1.contains("UNIQ_KEY") && named[3].1.contains("REAL_QID"));
        assert_eq!(harness.coordinator.stats().quarantined, 4);
    }
    assert_eq!(harness.end(last, "last", Verdict::Commit).unwrap().effect, VerdictEffect::Decided(Outcome::Committed));
}
