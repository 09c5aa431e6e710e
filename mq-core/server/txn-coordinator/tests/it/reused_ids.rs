//! Message ids that are used again (apache/rocketmq #6919, #1648, #9909).

use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::record::Message;
use mq_store::{Backend, MemoryBackend};
use txn_coordinator::{Outcome, ParkedCopyState, Verdict};

use crate::harness::{GROUP, HalfPosition, Harness};
use crate::parked_actions::park_all;

/// The id of every message here.
const ID: &str = "id";

fn harness() -> Harness<MemoryBackend> {
    Harness::new(MemoryBackend::new(), Harness::<MemoryBackend>::options())
}

fn send(harness: &Harness<MemoryBackend>, message: Message) -> HalfPosition {
    let (position, stored) = harness.try_append(message).unwrap();
    harness.store.flush().unwrap();
    harness.coordinator.stored([stored]);
    position
}

/// Returns a message. `b`, `t` and `p` differ from `a` in body, topic or a user property. `m` has a marker, `r` is its
/// retry under a tracing agent, and `n` has another marker, like the copy from a second relay of an outbox.
fn message(harness: &Harness<MemoryBackend>, name: &str) -> Message {
    let marked = |marker, span| {
        harness.message(ID, &[("CHECKBACK_TX_ID", marker), ("CHECKBACK_DATABASE", "d"), ("x-acme-span", span)])
    };
    match name {
        "m" => marked("1", "1"),
        "r" => marked("1", "2"),
        "n" => marked("2", "1"),
        "a" => harness.message(ID, &[]),
        "b" => Message { body: "other".into(), ..harness.message(ID, &[]) },
        "t" => Message { topic: "OTHER".into(), ..harness.message(ID, &[]) },
        "p" => harness.message(ID, &[("amount", "2")]),
        _ => panic!("there is no message {name}"),
    }
}

/// Returns the numbers of the half messages whose messages are published, in the order of the log.
fn published(harness: &Harness<MemoryBackend>, half_messages: &[HalfPosition]) -> Vec<usize> {
    let real = harness.read_log().real.remove(ID).unwrap_or_default();
    let number = |at| half_messages.iter().position(|half| half.log == at).unwrap();
    real.iter().map(|real| number(real.message.prepared_transaction_offset)).collect()
}

/// A script sends messages, commits (`+`) and rolls back (`-`) half messages by number. The outcome of each half
/// message is `c` for committed, `r` for rolled back, or `o` for open.
const CASES: [(&str, &[usize], &str); 16] = [
    ("a -0 a +1", &[1], "rc"),
    ("a +0 a +1", &[0, 1], "cc"),
    ("a +0 a -1", &[0], "cr"),
    ("a +0 a", &[0], "co"),
    ("a a +1", &[1], "cc"),
    ("a a +0 +1", &[0], "cc"),
    ("a a -0 +1", &[1], "rc"),
    ("a a -1 +0", &[0], "cr"),
    ("a a -1", &[], "or"),
    ("a b +1 -0", &[1], "rc"),
    ("a b -0 +1", &[1], "rc"),
    ("a b t p +3 +2 +1 +0", &[3, 2, 1, 0], "cccc"),
    ("a b t p +0", &[0], "cooo"),
    ("m r +1 +0", &[1], "cc"),
    ("m n +1 -0", &[1], "rc"),
    ("m n +0", &[0], "co"),
];

/// Runs a script, and calls `between` after each step.
fn run(script: &str, between: impl Fn(&mut Harness<MemoryBackend>)) -> (Harness<MemoryBackend>, Vec<HalfPosition>) {
    let mut harness = harness();
    let mut half_messages: Vec<HalfPosition> = Vec::new();
    for step in script.split(' ') {
        let end =
            |number: &str, verdict| harness.end(half_messages[number.parse::<usize>().unwrap()], ID, verdict).unwrap();
        match step.split_at(1) {
            ("+", number) => _ = end(number, Verdict::Commit),
            ("-", number) => _ = end(number, Verdict::Rollback),
            _ => half_messages.push(send(&harness, message(&harness, step))),
        }
        harness.store.flush().unwrap();
        between(&mut harness);
        assert!(harness.tick().is_empty());
    }
    (harness, half_messages)
}

fn outcomes(harness: &Harness<MemoryBackend>) -> String {
    let letter = |outcome| match outcome {
        Some(Outcome::Committed) => 'c',
        Some(Outcome::RolledBack) => 'r',
        Some(Outcome::Parked) => 'p',
        None => 'o',
    };
    harness.outcomes().into_iter().map(letter).collect()
}

fn restart(harness: &mut Harness<MemoryBackend>) {
    harness.restart_on(harness.backend.clone());
}

fn save_and_restart(harness: &mut Harness<MemoryBackend>) {
    harness.coordinator.checkpoint().unwrap();
    restart(harness);
}

#[test]
fn a_reused_id_neither_loses_a_message_nor_publishes_one_without_a_commit() {
    let modes: [fn(&mut Harness<MemoryBackend>); 3] = [|_| {}, restart, save_and_restart];
    for (mode, between) in modes.into_iter().enumerate() {
        for (script, messages, expected) in CASES {
            let (harness, half_messages) = run(script, between);
            assert_eq!(published(&harness, &half_messages), messages, "{script}, mode {mode}");
            assert_eq!(outcomes(&harness), expected, "{script}, mode {mode}");
        }
    }
}

#[test]
fn a_slave_has_its_masters_outcomes_for_reused_ids() {
    for (script, _, expected) in CASES {
        let (master, _) = run(script, |_| {});
        let slave = harness();
        slave.coordinator.follow();
        for at in master.store.scan(LogOffset::ZERO).map(|record| record.unwrap().log_offset) {
            slave.store.receive(at, &master.store.durable_record(at).unwrap().unwrap()).unwrap();
        }
        slave.store.flush().unwrap();
        slave.coordinator.lead().unwrap();
        assert!(slave.tick().is_empty());
        assert_eq!(outcomes(&slave), expected, "{script}");
    }
}

#[test]
fn the_order_of_the_log_decides_whether_a_half_is_a_copy() {
    let mut harness = harness();
    let first = harness.half(ID);
    let (_, before) = harness.append_half(ID);
    harness.end(first, ID, Verdict::Commit).unwrap();
    let (_, after) = harness.append_half(ID);
    harness.store.flush().unwrap();
    harness.coordinator.stored([before]);
    assert!(harness.tick().is_empty());
    harness.coordinator.stored([after]);
    assert!(harness.tick().is_empty());
    assert_eq!(outcomes(&harness), "cco");
    harness.store.flush().unwrap();
    let _ = harness.backend.remove("checkback/verdicts");
    restart(&mut harness);
    assert_eq!(outcomes(&harness), "cco");
}

#[test]
fn a_copy_that_ends_after_a_checkpoint_is_still_committed_after_a_restart() {
    let mut harness = harness();
    let first = harness.half(ID);
    let (_, copy) = harness.append_half(ID);
    harness.end(first, ID, Verdict::Commit).unwrap();
    harness.store.flush().unwrap();
    harness.coordinator.stored([copy]);
    harness.coordinator.checkpoint().unwrap();
    harness.half(ID);
    assert!(harness.tick().is_empty());
    harness.store.flush().unwrap();
    restart(&mut harness);
    assert_eq!(outcomes(&harness), "cco");
}

#[test]
fn parked_messages_with_one_id_are_resolved_separately() {
    let mut harness = harness();
    for name in ["a", "a", "b"] {
        send(&harness, message(&harness, name));
        park_all(&harness);
    }
    let later = send(&harness, message(&harness, "a"));
    harness.end(later, ID, Verdict::Commit).unwrap();
    harness.coordinator.resolve_parked(QueueOffset(0), Verdict::Rollback, "eve").unwrap();
    harness.coordinator.resolve_parked(QueueOffset(2), Verdict::Commit, "eve").unwrap();
    assert_eq!(harness.read_log().real[ID].len(), 2);
    for _ in 0..2 {
        let states: Vec<_> =
            harness.coordinator.parked(QueueOffset(0), 9).unwrap().rows.iter().map(|row| row.state).collect();
        let ended = ParkedCopyState::Ended;
        assert_eq!(states, [ended(Outcome::RolledBack), ParkedCopyState::Parked, ended(Outcome::Committed)]);
        restart(&mut harness);
    }
}

#[test]
fn an_operator_finds_all_open_messages_with_an_id() {
    let (harness, half_messages) = run("a b t -1", |_| {});
    assert_eq!(harness.coordinator.find(GROUP, ID).to_vec(), [half_messages[0].half, half_messages[2].half]);
}

#[test]
fn a_message_of_a_set_can_be_forwarded_in_a_transaction_of_its_own() {
    let harness = harness();
    let part = |id, part| harness.half_with(id, &[("CHECKBACK_SHARED_ID", "set"), ("CHECKBACK_PART", part)]);
    let first = part(ID, "1/2");
    part("second", "2/2");
    harness.end(first, ID, Verdict::Commit).unwrap();
    let consumed = harness.read_log().real[ID][0].message.clone();
    let forwarded = send(&harness, Message { topic: "NEXT".into(), ..consumed });
    harness.end(forwarded, ID, Verdict::Commit).unwrap();
    assert_eq!(published(&harness, &[first, forwarded]), [0, 1]);
}

#[test]
fn a_larger_set_with_a_reused_shared_id_needs_its_own_commit() {
    let harness = harness();
    let part = |id, part| harness.half_with(id, &[("CHECKBACK_SHARED_ID", "set"), ("CHECKBACK_PART", part)]);
    let first = part(ID, "1/2");
    part("second", "2/2");
    harness.end(first, ID, Verdict::Commit).unwrap();
    part("third", "3/3");
    assert!(harness.tick().is_empty());
    assert_eq!(outcomes(&harness), "cco");
}
