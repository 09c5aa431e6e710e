//! Tests the order and the words of a timeline, and its pending steps.

use mq_protocol::transaction::{ParkReason, RecordPosition};

use super::*;

#[test]
fn rollback_names_its_actor() {
    let verdict = |history: &[TxnEvent]| {
        let mut facts = consumed_transaction();
        facts.messages[0].id = "K2".into();
        status(&mut facts.transactions[0]).state = TxnState::RolledBack;
        facts.transactions[0].shown.as_mut().expect("the broker reports it").history.extend(history.iter().cloned());
        let steps = analyze(&facts).timeline;
        steps.into_iter().find(|step| step.stage == Stage::Verdict).expect("a verdict").what
    };
    assert_eq!(verdict(&[]), "rolled back: nothing is published");
    assert_eq!(
        verdict(&[event(12_000, ROLLBACK, alice())]),
        "rolled back by operator alice (127.0.0.1:5): nothing is published"
    );
    assert_eq!(
        verdict(&[event(12_000, ROLLBACK, client("shop-1")), event(12_000, LATE, client("shop-2"))]),
        "rolled back by shop: nothing is published"
    );
}

/// The broker has lost the history of the resumption, as after a restart. The log still has the half.
#[test]
fn timeline_is_in_time_order_when_a_half_was_parked_and_resumed() {
    let mut facts = consumed_transaction();
    facts.messages.clear();
    let half = &mut facts.transactions[0];
    (half.parked, half.resent) = (vec![(UnixMillis(20_000), 2)], vec![(UnixMillis(30_000), 9)]);
    (status(half).state, status(half).parts) = (TxnState::RolledBack, 1);
    half.shown.as_mut().expect("the broker reports it").history = vec![
        event(10_000, TxnEventKind::HalfSent, client("shop-0")),
        event(11_000, CHECK, client("shop-1")),
        event(12_000, UNKNOWN, client("127.0.0.1:5")),
        event(20_000, TxnEventKind::Parked { reason: ParkReason::NoVerdict }, TxnActor::Broker),
    ];
    let describe = |facts: &MessageKeyFacts| {
        let steps = analyze(facts).timeline.into_iter();
        let client =
            |step: &TimelineStep| step.client.as_ref().map(|client| format!(" [{client}]")).unwrap_or_default();
        steps.map(|step| format!("{} {:?}: {}{}", step.at.0, step.stage, step.what, client(&step))).collect::<Vec<_>>()
    };
    let mut expected = vec![
        "10000 Half: half message 7 for PAID stored on a by producer group shop [shop-0]",
        "11000 Check: shop was sent check 1 [shop-1]",
        "12000 Check: shop sent verdict unknown [127.0.0.1:5]",
        "20000 Parked: parked, because no check returned a verdict: its copy is p2",
        "30000 Half: half message 9 for PAID stored: an operator resumed p2",
        "30000 Verdict: rolled back: nothing is published",
    ];
    assert_eq!(describe(&facts), expected);
    facts.transactions[0].parked.clear();
    expected.remove(3);
    expected[3] = "30000 Half: half message 9 for PAID stored: its client sent it once more";
    assert_eq!(describe(&facts), expected);
}

#[test]
fn ordered_message_names_its_predecessor_and_the_successor_that_published_it() {
    let mut facts = consumed_transaction();
    let half = &mut facts.transactions[0];
    half.order_key = Some("account-7".into());
    half.predecessor = Some("T0".into());
    let published = TxnEventKind::PublishedBySuccessor { successor: RecordPosition::Half(HalfOffset(9)) };
    half.shown.as_mut().expect("the broker reports it").history = vec![event(12_000, published, TxnActor::Broker)];
    let steps = analyze(&facts).timeline;
    assert!(steps[0].what.ends_with("; for order key account-7, its transaction T1 follows T0"), "{}", steps[0].what);
    assert_eq!(steps[1].what, "committed: published by the commit of a successor, half message 9");
}

#[test]
fn repeated_events_are_one_step() {
    let mut facts = consumed_transaction();
    let nobody = |at| event(at, TxnEventKind::NoProducer, TxnActor::Broker);
    let history = &mut facts.transactions[0].shown.as_mut().expect("the broker reports it").history;
    history.splice(0..0, (1..=19).map(|n| nobody(10_000 + n)));
    let checks = analyze(&facts).timeline.into_iter().filter(|step| step.stage == Stage::Check);
    let checks: Vec<String> = checks.map(|step| step.what).collect();
    assert_eq!(checks, ["check not sent: no producer connected, 19 times in a row", "shop was sent check 1"]);
}

#[test]
fn operator_action_is_not_a_check() {
    let mut facts = consumed_transaction();
    let commit = event(11_500, COMMIT, alice());
    facts.transactions[0].shown.as_mut().expect("the broker reports it").history.push(commit);
    let steps = analyze(&facts).timeline.into_iter().map(|step| (step.stage, step.what));
    let by_operator: Vec<_> = steps.filter(|(stage, _)| *stage == Stage::Operator).collect();
    assert_eq!(by_operator, [(Stage::Operator, "operator alice (127.0.0.1:5) sent verdict commit".to_owned())]);
}

#[test]
fn client_whose_id_reads_like_an_operator_is_still_a_client() {
    let mut facts = consumed_transaction();
    let unknown = event(11_500, UNKNOWN, client("operator alice"));
    facts.transactions[0].shown.as_mut().expect("the broker reports it").history.push(unknown);
    assert!(analyze(&facts).timeline.iter().all(|step| step.stage != Stage::Operator));
}

#[test]
fn steps_of_a_transaction_have_details_for_programs() {
    for (is_from_outbox, sent) in [(false, StepDetail::SentBeforeCommit), (true, StepDetail::SentAfterCommit)] {
        let mut facts = consumed_transaction();
        facts.transactions[0].is_from_outbox = is_from_outbox;
        let details: Vec<_> = analyze(&facts).timeline.into_iter().filter_map(|step| step.detail).collect();
        assert_eq!(details[..3], [sent, StepDetail::CheckSent, StepDetail::Committed]);
    }
}

#[test]
fn timeline_is_in_time_order_when_nothing_is_missing() {
    let mut facts = consumed_transaction();
    let group = &mut facts.messages[0].groups[0];
    group.retries = vec![RetryFacts { at: UnixMillis(13_000), number: 2, state: RetryState::Done }];
    facts.traces.insert("K1".into(), vec![handled()]);
    let explanation = analyze(&facts);
    let steps: Vec<String> = explanation
        .timeline
        .iter()
        .map(|step| format!("{} {:?} {:?}: {}", step.at, step.stage, step.source, step.what))
        .collect();
    assert_eq!(
        steps,
        [
            "10000 Half Log: half message 7 for PAID stored on a by producer group shop, 1 of 2 under one verdict",
            "11000 Check Broker: shop was sent check 1",
            "12000 Verdict Broker: committed",
            "12000 Visible Log: visible at offset 4 of queue 3 of PAID on a",
            "13000 Retry Log: try 2 for packets: the one before failed",
            "14500 Delivery Broker: acknowledged by packets at try 2: its committed position is past it",
            "14500 Delivery Trace: packets handled it in less than 1 ms",
        ]
    );
    assert_eq!(explanation.missing, []);
}

#[test]
fn delayed_message_is_pending_with_its_due_time() {
    for (due, stage, what) in [
        (Some(NOW + 600_000), Stage::Delayed, "it is delivered to PAID in 10 min"),
        (Some(NOW - 100), Stage::Visible, "it is delivered to PAID now"),
        (None, Stage::Delayed, "it is delivered to PAID after the time of its delay level"),
    ] {
        let mut facts = consumed_transaction();
        delayed(&mut facts, due);
        let explanation = analyze(&facts);
        let message = "K1".to_owned();
        let due = due.map(UnixMillis);
        assert_eq!(explanation.waiting, [PendingStep { stage, message, what: what.to_owned(), due }]);
        assert_eq!((explanation.missing, explanation.timeline[0].until), (vec![], due));
    }
    let mut facts = consumed_transaction();
    delayed(&mut facts, Some(NOW + 600_000)).recalled_at = Some(UnixMillis(12_000));
    let explanation = analyze(&facts);
    assert_eq!(
        (explanation.waiting, explanation.missing),
        (vec![], vec![]),
        "nobody waits for a message that was recalled"
    );
    assert_eq!(explanation.timeline[1].what, "recalled by its producer: it does not come to PAID");
}

#[test]
fn delivery_is_pending_when_in_progress() {
    for (committed, delivered_offset, what) in [
        (Some(4), 5, "packets is handling it and has not acknowledged it yet"),
        (Some(4), 4, "packets is online and reads it next"),
        (None, 0, "packets is online and reads it next"),
    ] {
        let mut facts = consumed_transaction();
        facts.now = UnixMillis(facts.messages[0].stored_at.0 + 50);
        let group = unread(&mut facts);
        (group.committed, group.delivered_offset) = (committed, delivered_offset);
        let explanation = analyze(&facts);
        let waiting = PendingStep { stage: Stage::Delivery, message: "K1".into(), what: what.into(), due: None };
        assert_eq!((explanation.waiting, explanation.missing), (vec![waiting], vec![]));
    }
}

#[test]
fn the_verdict_of_a_delayed_transaction_has_the_time_of_its_commit() {
    let verdict_at = |facts: &MessageKeyFacts| {
        let steps = analyze(facts).timeline;
        steps.into_iter().find(|step| step.stage == Stage::Verdict).expect("a verdict").at.0
    };
    let mut facts = consumed_transaction();
    let transactions = facts.transactions.clone();
    delayed(&mut facts, Some(NOW + 600_000));
    facts.transactions = transactions;
    assert_eq!(verdict_at(&facts), 11_500, "it waits since then");
    facts.messages = consumed_transaction().messages;
    assert_eq!(verdict_at(&facts), 11_500, "it is out");
    facts.delayed.clear();
    add_event(&mut facts.transactions[0], 11_600, COMMIT);
    assert_eq!(verdict_at(&facts), 11_600, "by the broker's memory alone");
}

#[test]
fn only_the_ack_is_pending_when_the_inbox_has_the_effect() {
    let mut facts = consumed_transaction();
    let group = retried(&mut facts, RetryState::Ready);
    (group.retries[0].number, group.inbox) = (1, done());
    group.dead_at = Some(UnixMillis(12_500));
    let what =
        "an operator has sent it to packets again; the effect is committed, and only its acknowledgement is awaited";
    let waiting = PendingStep { stage: Stage::Delivery, message: "K1".into(), what: what.into(), due: None };
    let explanation = analyze(&facts);
    assert_eq!((explanation.waiting, explanation.missing), (vec![waiting], vec![]));
}

#[test]
fn equal_failures_have_equal_texts() {
    let describe = |id: &str| {
        let mut facts = consumed_transaction();
        retried(&mut facts, IN_12_S).inbox = Some(InboxStatus::NotThere { key: id.into() });
        facts.messages[0].id = id.into();
        let missing = analyze(&facts).missing.remove(0);
        (missing.why, missing.fix)
    };
    assert_eq!(describe("K1"), describe("K2"));
}

#[test]
fn timeline_warns_of_redelivery_when_a_group_left_without_a_commit() {
    let mut facts = consumed_transaction();
    let group = unread(&mut facts);
    (group.committed, group.consumers) = (None, 0);
    facts.traces.insert("K1".into(), vec![handled()]);
    let explanation = analyze(&facts);
    let steps: Vec<&str> = explanation.timeline[1..].iter().map(|step| step.what.as_str()).collect();
    let gone =
        "packets has no consumer online, and left no position behind the message: its next consumer may get it again";
    assert_eq!(steps, [gone, "packets handled it in less than 1 ms"]);
    assert_eq!(explanation.missing, []);
}

#[test]
fn a_traced_send_counts_as_published_only_if_the_message_was_visible_at_once() {
    let message = TracedMessage {
        topic: "PAID".into(),
        id: "K1".into(),
        tags: None,
        keys: None,
        broker: "a".into(),
        kind: TracedMessageKind::Normal,
    };
    let sent = TraceRecord::Sent {
        at: UnixMillis(9_000),
        region: "".into(),
        group: "shop".into(),
        message,
        body_bytes: 1,
        cost_ms: 1,
        offset_id: "".into(),
        success: true,
    };
    let stage_of_send = |change: fn(&mut MessageKeyFacts)| {
        let mut facts = consumed_transaction();
        change(&mut facts);
        facts.traces.insert("K1".into(), vec![sent.clone()]);
        analyze(&facts).timeline.into_iter().find(|step| step.source == StepSource::Trace).map(|step| step.stage)
    };
    assert_eq!(stage_of_send(|facts| _ = parked(facts)), Some(Stage::Half));
    assert_eq!(stage_of_send(|facts| _ = delayed(facts, None)), Some(Stage::Delayed));
    assert_eq!(stage_of_send(|facts| _ = unread(facts)), Some(Stage::Visible));
}

#[test]
fn a_message_that_is_not_visible_right_after_its_commit_is_waiting() {
    let mut facts = consumed_transaction();
    facts.messages.clear();
    add_event(&mut facts.transactions[0], NOW - 20, COMMIT);
    let explanation = analyze(&facts);
    assert_eq!(explanation.missing, []);
    assert_eq!(explanation.waiting[0].what, "it is being published to PAID");
}

#[test]
fn an_unknown_key_is_not_blamed_on_the_producer_alone() {
    let why = |facts: MessageKeyFacts| analyze(&facts).missing.remove(0).why;
    assert!(why(MessageKeyFacts::default()).contains("not a shortened one"));
    let incomplete = MessageKeyFacts { brokers_without_master: vec!["b".into()], ..MessageKeyFacts::default() };
    assert!(why(incomplete).ends_with("no master could be searched for b"));
}
