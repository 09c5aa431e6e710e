//! Tests every step that can be missing, with its likely cause and its remedy.

use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::throttle::Pause;

use super::*;

#[test]
#[expect(clippy::too_many_lines, reason = "a table with a row for each case")]
fn each_missing_step_is_named_with_its_cause_and_what_to_do() {
    type FactsChange = fn(&mut MessageKeyFacts);
    type ExpectedStep = (Stage, &'static str, &'static str);
    let table: [(&str, FactsChange, Option<ExpectedStep>); 61] = [
        ("all there", |_| {}, None),
        ("rolled back", |facts| status(open(facts)).state = TxnState::RolledBack, None),
        (
            "nothing",
            |facts| *facts = MessageKeyFacts { topics: vec!["PAID".into()], ..MessageKeyFacts::default() },
            Some((Stage::Half, "no half message and no message of PAID has the key", "the producer's own log")),
        ),
        (
            "no producer connected",
            |facts| open(facts).producers = 0,
            Some((
                Stage::Verdict,
                "half message stored 60 s ago, 3 of 15 checks, no verdict: producer group shop has no client online",
                "start a client of shop",
            )),
        ),
        (
            "no producer connected, and the next check is soon",
            |facts| {
                let half = open(facts);
                half.producers = 0;
                status(half).next_check_at = Some(NOW + 30_000);
            },
            Some((Stage::Verdict, "no client online; the next check is due in 30 s", "mq admin txn resolve 7")),
        ),
        (
            "not checked yet",
            |facts| status(open(facts)).checks = Some(0),
            Some((Stage::Verdict, "not checked, no verdict: the producer has not reported", "mq admin txn check 7")),
        ),
        (
            "not checked yet, and a part is missing",
            |facts| {
                let half = open(facts);
                status(half).checks = Some(0);
                add_event(half, NOW - 5_000, INCOMPLETE);
            },
            Some((
                Stage::Verdict,
                "not checked, no verdict: producer group shop sent verdict commit, rejected: the broker has only 1 of the transaction's 2 messages",
                "send what is missing, or `mq admin txn resolve 7 rollback`",
            )),
        ),
        (
            "checked, and a part is missing",
            |facts| add_event(open(facts), NOW - 5_000, INCOMPLETE),
            Some((
                Stage::Verdict,
                "3 of 15 checks, no verdict: producer group shop sent verdict commit, rejected",
                "send what is",
            )),
        ),
        (
            "an operator found that a part is missing",
            |facts| {
                let half = open(facts);
                status(half).checks = Some(0);
                let history = &mut half.shown.as_mut().expect("the broker reports it").history;
                history.push(event(NOW - 5_000, INCOMPLETE, alice()));
            },
            Some((Stage::Verdict, "the producer has not reported a verdict", "mq admin txn check 7")),
        ),
        (
            "checked without a response",
            |facts| {
                open(facts);
            },
            Some((Stage::Verdict, "1 client of shop online, but none responds to checks", "the checker of shop")),
        ),
        (
            "checked, and not over yet",
            |facts| {
                let half = open(facts);
                status(half).next_check_at = Some(NOW + 9_000);
                add_event(half, NOW - 5_000, UNKNOWN);
            },
            Some((Stage::Verdict, "shop responds `unknown`: the transaction is not over", "wait;")),
        ),
        (
            "checked as often as may be",
            |facts| {
                let half = open(facts);
                (status(half).checks, status(half).next_check_at) = (Some(15), Some(NOW + 9_000));
            },
            Some((Stage::Verdict, "without a verdict it is parked in 9", "the checker of shop")),
        ),
        (
            "parked, and known since",
            |facts| {
                let half = parked(facts);
                add_event(half, 11_500, UNKNOWN);
                add_event(half, NOW + 500, LATE);
            },
            Some((
                Stage::Verdict,
                "parked after 3 checks: producer group shop reported the verdict only after that",
                "it will report it again at the next check: `mq admin txn resume p2`",
            )),
        ),
        (
            "parked, because nobody was there, and known since",
            |facts| {
                let half = parked(facts);
                status(half).checks = Some(0);
                add_event(half, NOW + 500, LATE);
            },
            Some((
                Stage::Verdict,
                "parked: producer group shop reported the verdict only after that",
                "report it again",
            )),
        ),
        (
            "resumed and parked once more, and not known since",
            |facts| {
                let half = open(facts);
                half.resent = vec![(UnixMillis(NOW - 10_000), 9)];
                half.parked = vec![(UnixMillis(NOW - 30_000), 2), (UnixMillis(NOW), 3)];
                status(half).state = TxnState::Parked;
                add_event(half, NOW - 20_000, LATE);
            },
            Some((
                Stage::Verdict,
                "parked after 3 checks: no client of producer group shop responded",
                "once the producer can give a verdict: `mq admin txn resume p3`",
            )),
        ),
        (
            "parked, for a part is missing",
            |facts| add_event(parked(facts), 11_500, INCOMPLETE),
            Some((
                Stage::Verdict,
                "parked after 3 checks: producer group shop sent verdict commit, rejected: the broker has only 1 of the transaction's 2 messages",
                "once that is fixed: `mq admin txn resume p2`",
            )),
        ),
        (
            "parked",
            |facts| {
                parked(facts);
            },
            Some((
                Stage::Verdict,
                "parked after 3 checks: no client of producer group shop responded",
                "mq admin txn resume p2",
            )),
        ),
        (
            "parked, because nobody knew",
            |facts| add_event(parked(facts), 11_500, UNKNOWN),
            Some((
                Stage::Verdict,
                "parked after 3 checks: producer group shop responded, but never with a verdict",
                "mq admin txn resume p2",
            )),
        ),
        (
            "parked, because nobody was there",
            |facts| status(parked(facts)).checks = Some(0),
            Some((Stage::Verdict, "parked: no client of producer group shop was online", "mq admin txn resume p2")),
        ),
        (
            "parked after checks that did not count",
            |facts| {
                let half = parked(facts);
                status(half).checks = Some(0);
                add_event(half, 11_500, TxnEventKind::UncountedCheckSent);
            },
            Some((Stage::Verdict, "parked: only clients of producer group shop that may", "mq admin txn resume p2")),
        ),
        (
            "parked, by the log alone",
            |facts| {
                let half = open(facts);
                half.parked = vec![(UnixMillis(NOW), 2)];
                half.shown = None;
            },
            Some((Stage::Verdict, "parked: no client of producer group shop", "mq admin txn resume p2")),
        ),
        (
            "checked again",
            |facts| {
                let half = open(facts);
                half.parked = vec![(UnixMillis(NOW - 20_000), 2)];
                half.resent = vec![(UnixMillis(NOW - 10_000), 9)];
                status(half).state = TxnState::Resumed;
            },
            Some((
                Stage::Verdict,
                "half message stored 10 s ago, 3 of 15 checks, no verdict",
                "mq admin txn resolve 9",
            )),
        ),
        (
            "the broker does not report it",
            |facts| open(facts).shown = None,
            Some((Stage::Verdict, "its broker does not report whether it is open or rolled back", "")),
        ),
        ("the broker does not report it, and it is visible", |facts| facts.transactions[0].shown = None, None),
        (
            "committed and gone",
            |facts| facts.messages.clear(),
            Some((Stage::Visible, "committed, and not in the index of PAID", "")),
        ),
        ("delayed", |facts| _ = delayed(facts, Some(NOW + 600_000)), None),
        (
            "delayed, and late",
            |facts| _ = delayed(facts, Some(NOW - 600_000)),
            Some((Stage::Visible, "it was due in PAID 10 min ago, but is not there", "mq admin broker health")),
        ),
        (
            "no group",
            |facts| facts.messages[0].groups.clear(),
            Some((Stage::Delivery, "no group reads PAID", "start a consumer")),
        ),
        (
            "no consumer",
            |facts| unread(facts).consumers = 0,
            Some((Stage::Delivery, "packets has no consumer online", "mq admin group clients packets")),
        ),
        (
            "no consumer, so its tags are unknown",
            |facts| (unread(facts).consumers, facts.messages[0].tag) = (0, Some("SHIPPED".into())),
            Some((Stage::Delivery, "no consumer online; this matters only if it subscribes to SHIPPED", "start one")),
        ),
        (
            "no consumer, after one had it in flight",
            |facts| (unread(facts).consumers, unread(facts).delivered_offset) = (0, 5),
            Some((Stage::Delivery, "packets has no consumer online", "mq admin group clients packets")),
        ),
        (
            "paused",
            |facts| unread(facts).throttle.pause = Some(Pause::Indefinite),
            Some((Stage::Delivery, "packets is paused", "mq admin group resume packets")),
        ),
        (
            "limited",
            |facts| unread(facts).throttle.rate = Some(8),
            Some((Stage::Delivery, "packets is limited to 8 messages a second", "mq admin group rate packets")),
        ),
        (
            "a backlog",
            |facts| {
                unread(facts);
            },
            Some((
                Stage::Delivery,
                "packets is online and has not reached it yet; messages before it in its queue: 3",
                "more consumers",
            )),
        ),
        (
            "in flight",
            |facts| unread(facts).delivered_offset = 5,
            Some((
                Stage::Delivery,
                "packets received it and has not acknowledged it: a handler is slow or stuck",
                "mq admin group status packets",
            )),
        ),
        (
            "in flight since a moment ago",
            |facts| {
                facts.now = UnixMillis(facts.messages[0].stored_at.0 + 5_000);
                unread(facts).delivered_offset = 5;
            },
            None,
        ),
        (
            "next since a moment ago",
            |facts| {
                facts.now = UnixMillis(facts.messages[0].stored_at.0 + 5_000);
                unread(facts).committed = Some(4);
            },
            None,
        ),
        (
            "popped",
            |facts| {
                let group = unread(facts);
                group.committed = Some(5);
                group.popped = Some((UnixMillis(13_000), Some(UnixMillis(NOW + 20_000))));
            },
            Some((
                Stage::Delivery,
                "packets popped it and has not acknowledged it; unless it does, it comes again in 20 s",
                "read the consumer's log",
            )),
        ),
        (
            "popped, where the broker reports no acknowledgements",
            |facts| {
                let group = unread(facts);
                group.committed = Some(5);
                group.acks_unknown = true;
            },
            None,
        ),
        (
            "next",
            |facts| unread(facts).committed = Some(4),
            Some((Stage::Delivery, "packets is online and reads it next", "")),
        ),
        (
            "never committed",
            |facts| unread(facts).committed = None,
            Some((Stage::Delivery, "has not committed anything in its queue yet", "mq admin group progress packets")),
        ),
        ("filtered out", |facts| unread(facts).excluded_by = Some("gift".into()), None),
        (
            "different filters",
            |facts| {
                let filters = [("gift".into(), ["old".into()].into()), ("*".into(), ["new".into()].into())];
                unread(facts).differing_filters = filters.into();
            },
            Some((Stage::Delivery, "its members have different filters", "mq admin group clients packets")),
        ),
        ("broadcast", |facts| unread(facts).broadcast = true, None),
        (
            "delayed before a retry",
            |facts| {
                retried(facts, IN_12_S);
            },
            Some((Stage::Delivery, "packets failed it; try 2 comes in 12 s", "mq admin group status packets")),
        ),
        (
            "delayed before a retry, with the handler's error",
            |facts| retried(facts, IN_12_S).error = Some("no gift left".into()),
            Some((Stage::Delivery, "packets failed it; try 2 comes in 12 s; handler error: no gift left", "status")),
        ),
        (
            "delayed before a retry, for a time that is not reported",
            |facts| _ = retried(facts, RetryState::Delayed(None)),
            Some((Stage::Delivery, "packets failed it; try 2 waits for its time", "mq admin group status packets")),
        ),
        (
            "nobody for the retry",
            |facts| retried(facts, RetryState::Ready).consumers = 0,
            Some((Stage::Delivery, "packets failed it, and has no consumer online for try 2", "")),
        ),
        ("done, and not acknowledged", |facts| unread(facts).inbox = done(), None),
        (
            "done, sent again, and not acknowledged",
            |facts| {
                let group = retried(facts, RetryState::Ready);
                (group.retries[0].number, group.inbox) = (1, done());
            },
            None,
        ),
        (
            "done, and in flight still",
            |facts| {
                let group = unread(facts);
                group.delivered_offset = 5;
                group.inbox = done();
            },
            None,
        ),
        (
            "delayed before a retry, with nothing done",
            |facts| retried(facts, IN_12_S).inbox = not_there(),
            Some((Stage::Delivery, "try 2 comes in 12 s; its inbox has no row order-7: nothing of the effect", "")),
        ),
        (
            "skipped, says the inbox",
            |facts| facts.messages[0].groups[0].inbox = not_there(),
            Some((
                Stage::Inbox,
                "the position of packets is past it, and the inbox has no row order-7: its handler never succeeded",
                "`mq admin offset reset packets PAID --to 12000 --apply`",
            )),
        ),
        (
            "skipped by an inbox that goes by KEYS",
            |facts| facts.messages[0].groups[0].inbox = key_taken(),
            Some((
                Stage::Inbox,
                "packets skipped it without an effect: its inbox goes by the key order-7",
                "`mq admin message repeat packets --key K1 --apply`; and let that service identify messages by their unique ids",
            )),
        ),
        (
            "skipped, and in flight still",
            |facts| {
                let group = unread(facts);
                group.delivered_offset = 5;
                group.inbox = key_taken();
            },
            Some((Stage::Inbox, "another message with that key, K0, has had its effect", "unique ids")),
        ),
        (
            "on its way to an inbox that will skip it",
            |facts| unread(facts).inbox = key_taken(),
            Some((Stage::Delivery, "its inbox will skip it: another message with the key order-7 has had", "")),
        ),
        (
            "an inbox without its database",
            |facts| facts.messages[0].groups[0].inbox = Some(InboxStatus::Unknown { reason: "no database".into() }),
            Some((Stage::Inbox, "the inbox of packets does not respond: no database", "database of packets")),
        ),
        (
            "dead, sent again, and done",
            |facts| {
                let group = retried(facts, RetryState::Done);
                group.dead_at = Some(UnixMillis(14_000));
                group.retries.push(RetryFacts { at: UnixMillis(15_000), number: 1, state: RetryState::Done });
            },
            None,
        ),
        (
            "dead",
            |facts| retried(facts, RetryState::Done).dead_at = Some(UnixMillis(14_000)),
            Some((
                Stage::Delivery,
                "packets moved it to the dead letters after 2 tries",
                "mq admin message resend packets --key order-7",
            )),
        ),
        (
            "dead, beside a message of the same key that was sent again and is done",
            |facts| {
                let mut done = consumed_transaction().messages.remove(0);
                retried(facts, RetryState::Done).dead_at = Some(UnixMillis(14_000));
                done.id = "K2".into();
                let again = RetryFacts { at: UnixMillis(15_000), number: 1, state: RetryState::Done };
                (done.groups[0].dead_at, done.groups[0].retries) = (Some(UnixMillis(14_000)), vec![again]);
                facts.messages.push(done);
            },
            Some((
                Stage::Delivery,
                "packets moved it to the dead letters after 2 tries",
                "mq admin message resend packets --key K1",
            )),
        ),
        (
            "handled, and its group has left without a position",
            |facts| {
                let group = unread(facts);
                (group.committed, group.consumers) = (None, 0);
                facts.traces.insert("K1".into(), vec![handled()]);
            },
            None,
        ),
    ];
    for (what, change, expected) in table {
        let mut facts = consumed_transaction();
        change(&mut facts);
        let missing = analyze(&facts).missing;
        match (&missing[..], expected) {
            ([], None) => {}
            ([missing], Some((stage, why, fix))) => {
                assert_eq!(missing.stage, stage, "{what}: {missing:?}");
                assert!(missing.why.contains(why) && missing.fix.contains(fix), "{what}: {missing:?}");
            }
            (missing, expected) => panic!("{what}: {missing:?} instead of {expected:?}"),
        }
    }
}

fn dead_letter(facts: &mut MessageKeyFacts, state: DeadLetterState) {
    let group = retried(facts, RetryState::Done);
    group.dead_at = Some(UnixMillis(14_000));
    group.dead_letter_id = "D1".into();
    group.dead_letter_state = Some(state);
}

#[test]
fn resent_dead_letter_is_not_missing_when_its_copy_has_another_body() {
    let mut facts = consumed_transaction();
    dead_letter(&mut facts, DeadLetterState::Resent);
    assert_eq!(analyze(&facts).missing, []);
}

#[test]
fn a_missing_step_has_a_remedy_unless_a_person_has_to_decide() {
    let remedy = |change: fn(&mut MessageKeyFacts)| {
        let mut facts = consumed_transaction();
        change(&mut facts);
        analyze(&facts).missing.remove(0).remedy
    };
    let start = Remedy::StartConsumer { group: "packets".into() };
    assert_eq!(remedy(|facts| unread(facts).consumers = 0), Some(start));
    let resend = Remedy::Resend { group: "packets".into(), id: "D1".into() };
    assert_eq!(remedy(|facts| dead_letter(facts, DeadLetterState::Open)), Some(resend));
    assert_eq!(remedy(|facts| dead_letter(facts, DeadLetterState::Dismissed)), None);
    let TransactionFacts { broker, half, .. } = consumed_transaction().transactions.remove(0);
    assert_eq!(remedy(|facts| status(open(facts)).checks = Some(0)), Some(Remedy::Check { broker, half }));
    assert_eq!(remedy(|facts| open(facts).producers = 0), None);
}

#[test]
fn unknown_key_names_the_command_that_searches_the_outbox() {
    let missing = analyze(&MessageKeyFacts { key: "order-7".into(), ..MessageKeyFacts::default() }).missing;
    assert!(missing[0].fix.contains("`mq outbox list --key order-7 "), "{missing:?}");
}

/// Returns the facts about a row of an outbox, with a half message for each attempt of a relay.
fn relayed_row(attempts: &[TxnState]) -> MessageKeyFacts {
    let mut facts = consumed_transaction();
    let template = TransactionFacts { is_from_outbox: true, ..facts.transactions.remove(0) };
    for state in attempts {
        let mut half = template.clone();
        status(&mut half).state = *state;
        facts.transactions.push(half);
    }
    if !attempts.contains(&TxnState::Committed) {
        facts.messages.clear();
    }
    facts
}

#[test]
fn half_message_of_a_crashed_relay_is_no_loss_if_its_row_is_published() {
    for state in [TxnState::Open, TxnState::RolledBack] {
        let Explanation { timeline, missing, .. } = analyze(&relayed_row(&[state, TxnState::Committed]));
        assert!(missing.is_empty(), "{missing:?}");
        assert!(timeline.iter().any(|step| step.what.contains("has published its row")), "{timeline:?}");
    }
}

#[test]
fn row_of_an_outbox_is_missing_once_all_its_attempts_are_rolled_back() {
    use TxnState::{Open, RolledBack};
    for (attempts, expected) in [([RolledBack, RolledBack], 1), ([RolledBack, Open], 0)] {
        let missing = analyze(&relayed_row(&attempts)).missing;
        let hints = missing.iter().filter(|step| step.fix.contains("`mq outbox list --key order-7 "));
        assert_eq!(hints.count(), expected, "{missing:?}");
    }
}

#[test]
fn archived_half_message_is_called_rolled_back_only_if_its_topic_is_complete() {
    let explain = |outcome| {
        let mut facts = consumed_transaction();
        let half = open(&mut facts);
        half.shown = None;
        half.archived = Some(outcome);
        analyze(&facts)
    };
    let rolled_back = explain(ArchivedOutcome::RolledBack);
    assert!(rolled_back.missing.is_empty() && rolled_back.timeline[1].what.starts_with("rolled back"));
    let unknown = explain(ArchivedOutcome::Unknown);
    assert_eq!(unknown.timeline.len(), 1, "{unknown:?}");
    assert!(unknown.missing[0].why.contains("rolled back, or committed"), "{unknown:?}");
}

#[test]
fn key_is_not_called_unknown_when_the_archive_was_not_searched() {
    let facts = MessageKeyFacts { archive_error: Some("the bucket is down".into()), ..MessageKeyFacts::default() };
    let missing = analyze(&facts).missing;
    assert_eq!(missing.iter().map(|step| step.stage).collect::<Vec<_>>(), [Stage::Search]);
    assert!(missing[0].why.contains("incomplete") && missing[0].why.contains("the bucket is down"), "{missing:?}");
}

#[test]
fn timer_is_not_called_late_when_a_broker_was_not_searched() {
    let mut facts = MessageKeyFacts { brokers_without_master: vec!["b".into()], ..consumed_transaction() };
    delayed(&mut facts, Some(NOW - 60_000));
    assert_eq!(analyze(&facts).missing.iter().map(|step| step.stage).collect::<Vec<_>>(), [Stage::Search]);
}

#[test]
fn commands_name_the_broker_of_a_half_message_if_there_are_several() {
    let mut facts = MessageKeyFacts { has_several_brokers: true, ..consumed_transaction() };
    open(&mut facts);
    assert!(analyze(&facts).missing[0].fix.contains("txn resolve 7 --broker a commit|rollback"));
    parked(&mut facts);
    assert!(analyze(&facts).missing[0].fix.contains("txn resume p2 --broker a"));
}

#[test]
fn missing_step_has_the_handlers_error_in_a_field_of_its_own() {
    let mut facts = consumed_transaction();
    retried(&mut facts, IN_12_S).error = Some("no gift left".into());
    assert_eq!(analyze(&facts).missing[0].error.as_deref(), Some("no gift left"));
}
