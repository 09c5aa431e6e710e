//! Tests every step that can be missing, with its likely cause, and a complete timeline.

use mq_protocol::body::{InboxAnswer, TxnEvent, TxnHalf, TxnShown, TxnState};

use super::super::facts::{DelayedFacts, GroupFacts, RetryFacts, RetryFate, TransactionFacts};
use super::*;
use crate::trace::{TracedKind, TracedMessage};

const NOW: i64 = 1_000_000;
const IN_12_S: RetryFate = RetryFate::Resting(Some(UnixMillis(NOW + 12_000)));
const LATE: &str = "said commit, refused: the transaction is already parked: its first outcome counts";
const INCOMPLETE: &str = "said commit, refused: the broker has only 1 of the transaction's 2 messages: send the others first, or roll it back";

/// A transaction that was committed, and consumed by one group.
fn good() -> Facts {
    let told = TxnHalf {
        half: Some(7),
        part: 1,
        parts: 2,
        state: TxnState::Committed,
        checks: Some(1),
        max_checks: Some(15),
        ..TxnHalf::default()
    };
    let asked = TxnEvent { at: 11_000, half: 7, what: "was asked (check 1)".into(), by: Some("shop-1".into()) };
    let half = TransactionFacts {
        id: "K1".into(),
        group: "shop".into(),
        topic: "PAID".into(),
        broker: "a".into(),
        half: 7,
        stored_at: UnixMillis(10_000),
        again: Vec::new(),
        parked: Vec::new(),
        shown: Some(TxnShown { half: told, members: vec![7], history: vec![asked] }),
        sdk_transaction: Some("T1".into()),
        producers: 1,
    };
    let group = GroupFacts { group: "packets".into(), consumers: 2, committed: Some(5), ..GroupFacts::default() };
    let message = MessageFacts {
        id: "K1".into(),
        topic: "PAID".into(),
        broker: "a".into(),
        queue: 3,
        offset: 4,
        stored_at: UnixMillis(12_000),
        outbox_of: None,
        cause: None,
        groups: vec![group],
    };
    Facts {
        key: "order-7".into(),
        now: UnixMillis(NOW),
        topics: vec!["PAID".into()],
        all_topics: true,
        transactions: vec![half],
        messages: vec![message],
        ..Facts::default()
    }
}

/// The transaction without a verdict, and nothing published.
fn open(facts: &mut Facts) -> &mut TransactionFacts {
    facts.messages.clear();
    let half = &mut facts.transactions[0];
    half.stored_at = UnixMillis(NOW - 60_000);
    told(half).state = TxnState::Open;
    told(half).checks = Some(3);
    half
}

/// The transaction after the broker has parked it.
fn given_up(facts: &mut Facts) -> &mut TransactionFacts {
    let half = open(facts);
    half.parked = vec![(UnixMillis(NOW), 2)];
    told(half).state = TxnState::Parked;
    half
}

fn told(half: &mut TransactionFacts) -> &mut TxnHalf {
    &mut half.shown.as_mut().expect("its broker tells").half
}

fn says(half: &mut TransactionFacts, at: i64, what: &str) {
    half.shown.as_mut().expect("its broker tells").history.push(event(at, 7, what, "shop-1"));
}

/// The message without a transaction, before its group handled it.
fn unread(facts: &mut Facts) -> &mut GroupFacts {
    facts.transactions.clear();
    let group = &mut facts.messages[0].groups[0];
    group.committed = Some(1);
    group
}

fn retried(facts: &mut Facts, fate: RetryFate) -> &mut GroupFacts {
    let group = unread(facts);
    group.committed = Some(5);
    group.retries = vec![RetryFacts { at: UnixMillis(13_000), number: 2, fate }];
    group
}

/// The message alone, before its delivery time.
fn delayed(facts: &mut Facts, due: Option<i64>) -> &mut DelayedFacts {
    facts.messages.clear();
    facts.transactions.clear();
    let id = "K1".into();
    let topic = "PAID".into();
    let due = due.map(UnixMillis);
    facts.delayed = vec![DelayedFacts {
        id,
        topic,
        stored_at: UnixMillis(11_500),
        due,
        number: 1,
        error: None,
        recalled_at: None,
        cause: None,
    }];
    &mut facts.delayed[0]
}

fn handled() -> TraceRecord {
    TraceRecord::Handled {
        at: UnixMillis(14_500),
        group: "packets".into(),
        request_id: "r".into(),
        message_id: "K1".into(),
        keys: None,
        cost_ms: 0,
        success: true,
        outcome: 0,
    }
}

fn not_there() -> Option<InboxAnswer> {
    Some(InboxAnswer::NotThere { key: "order-7".into() })
}

fn done() -> Option<InboxAnswer> {
    Some(InboxAnswer::Done { key: "order-7".into(), at: UnixMillis(13_000), effect: None })
}

fn key_taken() -> Option<InboxAnswer> {
    Some(InboxAnswer::KeyTaken { key: "order-7".into(), at: UnixMillis(13_000), by: Some("K0".into()) })
}

#[test]
fn a_rollback_is_told_with_who_gave_it_and_with_the_copy_from_the_outbox() {
    let said = |what: &str, by: &str| TxnEvent { at: 12_000, half: 7, what: what.into(), by: Some(by.into()) };
    let verdict = |change: fn(&mut Facts), history: &[TxnEvent]| {
        let mut facts = good();
        facts.messages[0].id = "K2".into();
        told(&mut facts.transactions[0]).state = TxnState::RolledBack;
        facts.transactions[0].shown.as_mut().expect("it tells").history.extend(history.iter().cloned());
        change(&mut facts);
        let steps = decide(&facts).timeline;
        steps.into_iter().find(|step| step.stage == Stage::Verdict).expect("a verdict").what
    };
    let alice = said("said rollback", "alice (127.0.0.1:5)");
    assert_eq!(verdict(|_| {}, &[]), "rolled back: nothing is published");
    assert_eq!(verdict(|_| {}, &[alice]), "rolled back by alice (127.0.0.1:5): nothing is published");
    assert_eq!(
        verdict(
            |facts| facts.messages[0].outbox_of = Some("T1".into()),
            &[said("said rollback", "shop-1"), said("said commit, refused: no", "shop-2")]
        ),
        "rolled back by shop-1: the transaction went to its producer's outbox, and came as K2"
    );
}

fn event(at: i64, half: u64, what: &str, by: &str) -> TxnEvent {
    TxnEvent { at, half, what: what.into(), by: Some(by.into()) }
}

/// The broker has lost the history of the resumption, as after a restart. The log still has the half.
#[test]
fn a_half_that_was_given_up_and_resumed_is_told_in_the_order_of_its_times() {
    let mut facts = good();
    facts.messages.clear();
    let half = &mut facts.transactions[0];
    (half.parked, half.again) = (vec![(UnixMillis(20_000), 2)], vec![(UnixMillis(30_000), 9)]);
    (told(half).state, told(half).parts) = (TxnState::RolledBack, 1);
    half.shown.as_mut().expect("its broker tells").history = vec![
        event(10_000, 7, "sent it", "shop-0"),
        event(11_000, 7, "was asked (check 1)", "shop-1"),
        event(12_000, 7, "said unknown", "127.0.0.1:5"),
        event(20_000, 7, "parked: no check was answered with a verdict", TxnEvent::THE_BROKER),
    ];
    let told = |facts: &Facts| {
        let steps = decide(facts).timeline.into_iter();
        steps.map(|step| format!("{} {:?}: {}", step.at.0, step.stage, step.what)).collect::<Vec<_>>()
    };
    let mut expected = vec![
        "10000 Half: half 7 for PAID stored on a by producer group shop (client shop-0)",
        "11000 Check: shop-1 was asked (check 1)",
        "12000 Check: 127.0.0.1:5 said unknown",
        "20000 Parked: given up, for no check was answered with a verdict: its copy is p2",
        "30000 Half: half 9 for PAID stored: an operator resumed p2",
        "30000 Verdict: rolled back: nothing is published",
    ];
    assert_eq!(told(&facts), expected);
    facts.transactions[0].parked.clear();
    expected.remove(3);
    expected[3] = "30000 Half: half 9 for PAID stored: its client sent it once more";
    assert_eq!(told(&facts), expected);
}

#[test]
fn what_happens_again_and_again_is_one_row() {
    let mut facts = good();
    let nobody = |at| TxnEvent { at, half: 7, what: "nobody is connected".into(), by: Some("the broker".into()) };
    let history = &mut facts.transactions[0].shown.as_mut().expect("it tells").history;
    history.splice(0..0, (1..=19).map(|n| nobody(10_000 + n)));
    let checks = decide(&facts).timeline.into_iter().filter(|step| step.stage == Stage::Check);
    let checks: Vec<String> = checks.map(|step| step.what).collect();
    assert_eq!(checks, ["nobody is connected, 19 times since", "shop-1 was asked (check 1)"]);
}

#[test]
fn what_an_operator_does_is_no_check() {
    let mut facts = good();
    let said = event(11_500, 7, "said commit", "operator alice (127.0.0.1:5)");
    facts.transactions[0].shown.as_mut().expect("it tells").history.push(said);
    let steps = decide(&facts).timeline.into_iter().map(|step| (step.stage, step.what));
    let by_hand: Vec<_> = steps.filter(|(stage, _)| *stage == Stage::Operator).collect();
    assert_eq!(by_hand, [(Stage::Operator, "operator alice (127.0.0.1:5) said commit".to_owned())]);
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table with a row for each case")]
fn each_missing_step_is_named_with_its_cause_and_what_to_do() {
    type Change = fn(&mut Facts);
    type Named = (Stage, &'static str, &'static str);
    let table: [(&str, Change, Option<Named>); 57] = [
        ("all there", |_| {}, None),
        ("rolled back", |facts| told(open(facts)).state = TxnState::RolledBack, None),
        (
            "nothing",
            |facts| *facts = Facts { topics: vec!["PAID".into()], ..Facts::default() },
            Some((Stage::Half, "no half message and no message of PAID has the key", "the producer's own log")),
        ),
        (
            "nobody to ask",
            |facts| open(facts).producers = 0,
            Some((
                Stage::Verdict,
                "half stored 60 s ago, 3 of 15 checks, no verdict: producer group shop has no client online",
                "start a client of shop",
            )),
        ),
        (
            "nobody to ask, and asked again soon",
            |facts| {
                let half = open(facts);
                half.producers = 0;
                told(half).next_check_at = Some(NOW + 30_000);
            },
            Some((Stage::Verdict, "no client online; the next check is due in 30 s", "mq admin txn resolve 7")),
        ),
        (
            "not asked yet",
            |facts| told(open(facts)).checks = Some(0),
            Some((Stage::Verdict, "not checked, no verdict: the producer has not reported", "mq admin txn check 7")),
        ),
        (
            "not asked yet, and a part is missing",
            |facts| {
                let half = open(facts);
                told(half).checks = Some(0);
                says(half, NOW - 5_000, INCOMPLETE);
            },
            Some((
                Stage::Verdict,
                "not checked, no verdict: producer group shop said commit, refused: the broker has only 1 of the transaction's 2 messages",
                "send what is missing, or `mq admin txn resolve 7 rollback`",
            )),
        ),
        (
            "asked, and a part is missing",
            |facts| says(open(facts), NOW - 5_000, INCOMPLETE),
            Some((
                Stage::Verdict,
                "3 of 15 checks, no verdict: producer group shop said commit, refused",
                "send what is",
            )),
        ),
        (
            "an operator found that a part is missing",
            |facts| {
                let half = open(facts);
                told(half).checks = Some(0);
                let history = &mut half.shown.as_mut().expect("its broker tells").history;
                history.push(event(NOW - 5_000, 7, INCOMPLETE, "operator alice (127.0.0.1:5)"));
            },
            Some((Stage::Verdict, "the producer has not reported a verdict", "mq admin txn check 7")),
        ),
        (
            "asked in vain",
            |facts| {
                open(facts);
            },
            Some((Stage::Verdict, "1 client of shop online, but none answers checks", "the checker of shop")),
        ),
        (
            "asked, and not over yet",
            |facts| {
                let half = open(facts);
                told(half).next_check_at = Some(NOW + 9_000);
                says(half, NOW - 5_000, "said unknown");
            },
            Some((Stage::Verdict, "shop answers `unknown`: the transaction is not over", "wait;")),
        ),
        (
            "asked as often as may be",
            |facts| {
                let half = open(facts);
                (told(half).checks, told(half).next_check_at) = (Some(15), Some(NOW + 9_000));
            },
            Some((Stage::Verdict, "without a verdict it is given up in 9", "the checker of shop")),
        ),
        (
            "given up, and known since",
            |facts| {
                let half = given_up(facts);
                says(half, 11_500, "said unknown");
                says(half, NOW + 500, LATE);
            },
            Some((
                Stage::Verdict,
                "given up after 3 checks: producer group shop reported the verdict only after that",
                "it will report it again when asked: `mq admin txn resume p2`",
            )),
        ),
        (
            "given up, for nobody was there, and known since",
            |facts| {
                let half = given_up(facts);
                told(half).checks = Some(0);
                says(half, NOW + 500, LATE);
            },
            Some((
                Stage::Verdict,
                "given up: producer group shop reported the verdict only after that",
                "report it again",
            )),
        ),
        (
            "resumed and given up once more, and not known since",
            |facts| {
                let half = open(facts);
                half.again = vec![(UnixMillis(NOW - 10_000), 9)];
                half.parked = vec![(UnixMillis(NOW - 30_000), 2), (UnixMillis(NOW), 3)];
                told(half).state = TxnState::Parked;
                says(half, NOW - 20_000, LATE);
            },
            Some((
                Stage::Verdict,
                "given up after 3 checks: no client of producer group shop answered",
                "once the group knows: `mq admin txn resume p3`",
            )),
        ),
        (
            "given up, for a part is missing",
            |facts| says(given_up(facts), 11_500, INCOMPLETE),
            Some((
                Stage::Verdict,
                "given up after 3 checks: producer group shop said commit, refused: the broker has only 1 of the transaction's 2 messages",
                "once that is fixed: `mq admin txn resume p2`",
            )),
        ),
        (
            "given up",
            |facts| {
                given_up(facts);
            },
            Some((
                Stage::Verdict,
                "given up after 3 checks: no client of producer group shop answered",
                "mq admin txn resume p2",
            )),
        ),
        (
            "given up, for nobody knew",
            |facts| says(given_up(facts), 11_500, "said unknown"),
            Some((
                Stage::Verdict,
                "given up after 3 checks: producer group shop answered, but never with a verdict",
                "mq admin txn resume p2",
            )),
        ),
        (
            "given up, for nobody was there",
            |facts| told(given_up(facts)).checks = Some(0),
            Some((Stage::Verdict, "given up: no client of producer group shop was there", "mq admin txn resume p2")),
        ),
        (
            "given up, by the log alone",
            |facts| {
                let half = open(facts);
                half.parked = vec![(UnixMillis(NOW), 2)];
                half.shown = None;
            },
            Some((Stage::Verdict, "given up: no client of producer group shop", "mq admin txn resume p2")),
        ),
        (
            "asked about again",
            |facts| {
                let half = open(facts);
                half.parked = vec![(UnixMillis(NOW - 20_000), 2)];
                half.again = vec![(UnixMillis(NOW - 10_000), 9)];
                told(half).state = TxnState::Resumed;
            },
            Some((Stage::Verdict, "half stored 10 s ago, 3 of 15 checks, no verdict", "mq admin txn resolve 9")),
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
            "no consumer, after one had it in hand",
            |facts| (unread(facts).consumers, unread(facts).handed_out_to) = (0, 5),
            Some((Stage::Delivery, "packets has no consumer online", "mq admin group clients packets")),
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
            "in hand",
            |facts| unread(facts).handed_out_to = 5,
            Some((
                Stage::Delivery,
                "packets received it and has not acknowledged it: a handler is slow or stuck",
                "mq admin group status packets",
            )),
        ),
        (
            "in hand since a moment ago",
            |facts| {
                facts.now = UnixMillis(facts.messages[0].stored_at.0 + 5_000);
                unread(facts).handed_out_to = 5;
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
                "",
            )),
        ),
        (
            "popped, where nobody tells more",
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
        ("broadcast", |facts| unread(facts).broadcast = true, None),
        (
            "resting before a retry",
            |facts| {
                retried(facts, IN_12_S);
            },
            Some((Stage::Delivery, "packets failed it; try 2 comes in 12 s", "mq admin group status packets")),
        ),
        (
            "resting before a retry, with what the handler said",
            |facts| retried(facts, IN_12_S).error = Some("no gift left".into()),
            Some((Stage::Delivery, "packets failed it; try 2 comes in 12 s; its handler said: no gift left", "status")),
        ),
        (
            "resting before a retry, for a time that nobody tells",
            |facts| _ = retried(facts, RetryFate::Resting(None)),
            Some((Stage::Delivery, "packets failed it; try 2 waits for its time", "mq admin group status packets")),
        ),
        (
            "nobody for the retry",
            |facts| retried(facts, RetryFate::Ready).consumers = 0,
            Some((Stage::Delivery, "packets failed it, and has no consumer online for try 2", "")),
        ),
        ("done, and not acknowledged", |facts| unread(facts).inbox = done(), None),
        (
            "done, sent again, and not acknowledged",
            |facts| {
                let group = retried(facts, RetryFate::Ready);
                (group.retries[0].number, group.inbox) = (1, done());
            },
            None,
        ),
        (
            "done, and in hand still",
            |facts| {
                let group = unread(facts);
                group.handed_out_to = 5;
                group.inbox = done();
            },
            None,
        ),
        (
            "resting before a retry, with nothing done",
            |facts| retried(facts, IN_12_S).inbox = not_there(),
            Some((Stage::Delivery, "try 2 comes in 12 s; its inbox has no row order-7: nothing of the effect", "")),
        ),
        (
            "passed over, says the inbox",
            |facts| facts.messages[0].groups[0].inbox = not_there(),
            Some((
                Stage::Inbox,
                "the position of packets is past it, and the inbox has no row order-7: its handler never ran",
                "`mq admin offset reset packets PAID --to 12000 --apply`",
            )),
        ),
        (
            "skipped by an inbox that goes by KEYS",
            |facts| facts.messages[0].groups[0].inbox = key_taken(),
            Some((
                Stage::Inbox,
                "packets skipped it without an effect: its inbox goes by the key order-7",
                "unique ids",
            )),
        ),
        (
            "skipped for a row of an earlier version, which names no message",
            |facts| {
                facts.messages[0].groups[0].inbox =
                    Some(InboxAnswer::KeyTaken { key: "order-7".into(), at: UnixMillis(13_000), by: None });
            },
            Some((
                Stage::Inbox,
                "a row of an earlier SDK version stands for every message with the key order-7 until it is cleaned",
                "if its effect is missing, have it handled: `mq admin message repeat packets --key K1 --apply`",
            )),
        ),
        (
            "skipped, and in hand still",
            |facts| {
                let group = unread(facts);
                group.handed_out_to = 5;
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
            |facts| facts.messages[0].groups[0].inbox = Some(InboxAnswer::Unknown { reason: "no database".into() }),
            Some((Stage::Inbox, "the inbox of packets does not answer: no database", "database of packets")),
        ),
        (
            "dead, sent again, and done",
            |facts| {
                let group = retried(facts, RetryFate::Done);
                group.dead_at = Some(UnixMillis(14_000));
                group.retries.push(RetryFacts { at: UnixMillis(15_000), number: 1, fate: RetryFate::Done });
            },
            None,
        ),
        (
            "dead",
            |facts| retried(facts, RetryFate::Done).dead_at = Some(UnixMillis(14_000)),
            Some((
                Stage::Delivery,
                "packets gave it up after 2 tries",
                "mq admin message resend packets --key order-7",
            )),
        ),
        (
            "dead, beside a message of the same key that was sent again and is done",
            |facts| {
                let mut done = good().messages.remove(0);
                retried(facts, RetryFate::Done).dead_at = Some(UnixMillis(14_000));
                done.id = "K2".into();
                let again = RetryFacts { at: UnixMillis(15_000), number: 1, fate: RetryFate::Done };
                (done.groups[0].dead_at, done.groups[0].retries) = (Some(UnixMillis(14_000)), vec![again]);
                facts.messages.push(done);
            },
            Some((Stage::Delivery, "packets gave it up after 2 tries", "mq admin message resend packets --key K1")),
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
        let mut facts = good();
        change(&mut facts);
        let missing = decide(&facts).missing;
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

#[test]
fn a_missing_step_has_a_remedy_unless_a_person_has_to_decide() {
    let remedy = |change: fn(&mut Facts)| {
        let mut facts = good();
        change(&mut facts);
        decide(&facts).missing.remove(0).remedy
    };
    let start = Remedy::StartConsumer { group: "packets".into() };
    assert_eq!(remedy(|facts| unread(facts).consumers = 0), Some(start));
    let resend = Remedy::Resend { group: "packets".into(), key: "order-7".into() };
    assert_eq!(remedy(|facts| retried(facts, RetryFate::Done).dead_at = Some(UnixMillis(14_000))), Some(resend));
    let TransactionFacts { broker, half, .. } = good().transactions.remove(0);
    assert_eq!(remedy(|facts| told(open(facts)).checks = Some(0)), Some(Remedy::Check { broker, half }));
    assert_eq!(remedy(|facts| open(facts).producers = 0), None);
}

#[test]
fn a_good_story_is_told_in_the_order_of_its_times() {
    let mut facts = good();
    let group = &mut facts.messages[0].groups[0];
    group.retries = vec![RetryFacts { at: UnixMillis(13_000), number: 2, fate: RetryFate::Done }];
    facts.traces.insert("K1".into(), vec![handled()]);
    let told = decide(&facts);
    let steps: Vec<String> = told
        .timeline
        .iter()
        .map(|step| format!("{} {:?} {:?}: {}", step.at, step.stage, step.source, step.what))
        .collect();
    assert_eq!(
        steps,
        [
            "10000 Half Log: half 7 for PAID stored on a by producer group shop, 1 of 2 under one verdict",
            "11000 Check Broker: shop-1 was asked (check 1)",
            "12000 Verdict Broker: committed",
            "12000 Visible Log: visible at offset 4 of queue 3 of PAID on a",
            "13000 Retry Log: try 2 for packets: the one before failed",
            "14500 Delivery Broker: acknowledged by packets at try 2: its committed position is past it",
            "14500 Delivery Trace: packets handled it in less than 1 ms",
        ]
    );
    assert_eq!(told.missing, []);
}

#[test]
fn a_delayed_message_is_told_as_waiting_with_the_time_at_which_it_is_due() {
    for (due, what) in [
        (Some(NOW + 600_000), "it is delivered to PAID in 10 min"),
        (Some(NOW - 100), "it is delivered to PAID now"),
        (None, "it is delivered to PAID after the time of its delay level"),
    ] {
        let mut facts = good();
        delayed(&mut facts, due);
        let told = decide(&facts);
        let message = "K1".to_owned();
        let due = due.map(UnixMillis);
        assert_eq!(told.waiting, [Waiting { stage: Stage::Visible, message, what: what.to_owned(), due }]);
        assert_eq!((told.missing, told.timeline[0].until), (vec![], due));
    }
    let mut facts = good();
    delayed(&mut facts, Some(NOW + 600_000)).recalled_at = Some(UnixMillis(12_000));
    let told = decide(&facts);
    assert_eq!((told.waiting, told.missing), (vec![], vec![]), "nobody waits for a message that was recalled");
    assert_eq!(told.timeline[1].what, "recalled by its producer: it does not come to PAID");
}

#[test]
fn a_delivery_that_is_under_way_is_told_as_waiting() {
    for (committed, handed_out_to, what) in [
        (Some(4), 5, "packets is handling it and has not acknowledged it yet"),
        (Some(4), 4, "packets is online and reads it next"),
        (None, 0, "packets is online and reads it next"),
    ] {
        let mut facts = good();
        facts.now = UnixMillis(facts.messages[0].stored_at.0 + 50);
        let group = unread(&mut facts);
        (group.committed, group.handed_out_to) = (committed, handed_out_to);
        let told = decide(&facts);
        let waiting = Waiting { stage: Stage::Delivery, message: "K1".into(), what: what.into(), due: None };
        assert_eq!((told.waiting, told.missing), (vec![waiting], vec![]));
    }
}

#[test]
fn the_verdict_of_a_delayed_transaction_has_the_time_of_its_commit() {
    let verdict_at = |facts: &Facts| {
        let steps = decide(facts).timeline;
        steps.into_iter().find(|step| step.stage == Stage::Verdict).expect("a verdict").at.0
    };
    let mut facts = good();
    let transactions = facts.transactions.clone();
    delayed(&mut facts, Some(NOW + 600_000));
    facts.transactions = transactions;
    assert_eq!(verdict_at(&facts), 11_500, "it waits since then");
    facts.messages = good().messages;
    assert_eq!(verdict_at(&facts), 11_500, "it is out");
    facts.delayed.clear();
    says(&mut facts.transactions[0], 11_600, "said commit");
    assert_eq!(verdict_at(&facts), 11_600, "by the broker's memory alone");
}

#[test]
fn an_effect_that_is_there_waits_for_its_acknowledgement_alone() {
    let mut facts = good();
    let group = retried(&mut facts, RetryFate::Ready);
    (group.retries[0].number, group.inbox) = (1, done());
    let what =
        "an operator has sent it to packets again; the effect is committed, and only its acknowledgement is awaited";
    let waiting = Waiting { stage: Stage::Delivery, message: "K1".into(), what: what.into(), due: None };
    let told = decide(&facts);
    assert_eq!((told.waiting, told.missing), (vec![waiting], vec![]));
}

#[test]
fn messages_that_failed_alike_are_told_in_the_same_words() {
    let told = |id: &str| {
        let mut facts = good();
        retried(&mut facts, IN_12_S).inbox = Some(InboxAnswer::NotThere { key: id.into() });
        facts.messages[0].id = id.into();
        let missing = decide(&facts).missing.remove(0);
        (missing.why, missing.fix)
    };
    assert_eq!(told("K1"), told("K2"));
}

#[test]
fn a_group_that_left_before_it_told_a_position_is_told_as_it_is() {
    let mut facts = good();
    let group = unread(&mut facts);
    (group.committed, group.consumers) = (None, 0);
    facts.traces.insert("K1".into(), vec![handled()]);
    let told = decide(&facts);
    let steps: Vec<&str> = told.timeline[1..].iter().map(|step| step.what.as_str()).collect();
    let gone =
        "packets has no consumer online, and left no position behind the message: its next consumer may get it again";
    assert_eq!(steps, [gone, "packets handled it in less than 1 ms"]);
    assert_eq!(told.missing, []);
}

#[test]
fn a_traced_send_counts_as_published_only_if_the_message_was_visible_at_once() {
    let message = TracedMessage {
        topic: "PAID".into(),
        id: "K1".into(),
        tags: None,
        keys: None,
        broker: "a".into(),
        kind: TracedKind::Normal,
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
    let stage_of_send = |change: fn(&mut Facts)| {
        let mut facts = good();
        change(&mut facts);
        facts.traces.insert("K1".into(), vec![sent.clone()]);
        decide(&facts).timeline.into_iter().find(|step| step.source == Source::Trace).map(|step| step.stage)
    };
    assert_eq!(stage_of_send(|facts| _ = given_up(facts)), Some(Stage::Half));
    assert_eq!(stage_of_send(|facts| _ = delayed(facts, None)), Some(Stage::Delayed));
    assert_eq!(stage_of_send(|facts| _ = unread(facts)), Some(Stage::Visible));
}
