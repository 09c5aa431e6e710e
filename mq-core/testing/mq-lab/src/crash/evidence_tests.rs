//! Known bugs. They prove that the checker can fail.

use super::*;

const PLAN: SeededMessageGenerator = SeededMessageGenerator { seed: 11 };

fn ids() -> impl Iterator<Item = MessageId> {
    (0..200).map(|sequence| MessageId { producer: 1, sequence })
}

fn with_kind(kind: MessageKind) -> MessageId {
    ids().find(|id| PLAN.kind(*id) == kind).expect("200 messages have every fate")
}

/// A run without faults: every message is sent, acknowledged, ended and read.
fn good() -> CrashRunObservations {
    let mut evidence = CrashRunObservations {
        plan: PLAN,
        history: ClientHistory::default(),
        view: ObservedTopicContents::default(),
        log: LogTransactionSummary::default(),
    };
    let CrashRunObservations { history, view: ObservedTopicContents { messages, ends }, log, .. } = &mut evidence;
    for (half_offset, id) in ids().enumerate() {
        let kind = PLAN.kind(id);
        history.attempted.insert(id);
        if kind.is_visible() {
            let end = ends.entry(PLAN.queue(id)).or_default();
            let position = (PLAN.queue(id), *end);
            *end += 1;
            messages.insert(position, ObservedMessage { id: Some(id), intact: true });
            history.read.insert(position, id);
            if kind == MessageKind::Plain {
                history.stored.insert(id, position);
            } else {
                log.committed.insert(id, 1);
                history.ended.insert(id, true);
            }
        }
        if kind.is_half() {
            log.half_messages.insert(half_offset as u64, id);
            log.ended.insert(half_offset as u64);
        }
        if kind == MessageKind::NeverDecided {
            log.parked.insert(id, 1);
        }
    }
    evidence
}

fn position_of(evidence: &CrashRunObservations, id: MessageId) -> QueuePosition {
    *evidence.view.messages.iter().find(|(_, seen)| seen.id == Some(id)).expect("it is visible").0
}

fn half_of(evidence: &CrashRunObservations, id: MessageId) -> u64 {
    *evidence.log.half_messages.iter().find(|(_, half)| **half == id).expect("its half message is there").0
}

/// A name, and the change that the bug makes to the evidence.
type EvidenceMutant = (&'static str, fn(&mut CrashRunObservations));

const BUGS: &[EvidenceMutant] = &[
    ("an acknowledged message is lost", |evidence| {
        let position = position_of(evidence, with_kind(MessageKind::Plain));
        evidence.view.messages.remove(&position);
    }),
    ("the tail of a queue is lost, and its end with it", |evidence| {
        let (position, _) = evidence.view.messages.pop_last().expect("not empty");
        *evidence.view.ends.get_mut(&position.0).expect("a queue") -= 1;
        evidence.history.stored.retain(|_, stored| *stored != position);
    }),
    ("bytes changed", |evidence| {
        let position = position_of(evidence, with_kind(MessageKind::Plain));
        evidence.view.messages.get_mut(&position).expect("visible").intact = false;
    }),
    ("two messages are swapped", |evidence| {
        let mut positions = evidence.view.messages.keys().copied().filter(|(queue, _)| *queue == 0);
        let a = positions.next().expect("one");
        let b = positions.next().expect("two");
        let first = evidence.view.messages[&a];
        let second = evidence.view.messages[&b];
        evidence.view.messages.insert(a, second);
        evidence.view.messages.insert(b, first);
    }),
    ("a message came twice", |evidence| {
        let end = evidence.view.ends[&0];
        evidence
            .view
            .messages
            .insert((0, end), ObservedMessage { id: Some(with_kind(MessageKind::Commit)), intact: true });
        evidence.view.ends.insert(0, end + 1);
    }),
    ("a rolled-back message is seen", |evidence| {
        let end = evidence.view.ends[&0];
        evidence
            .view
            .messages
            .insert((0, end), ObservedMessage { id: Some(with_kind(MessageKind::Rollback)), intact: true });
        evidence.view.ends.insert(0, end + 1);
    }),
    ("a message that nobody sent is seen", |evidence| {
        let end = evidence.view.ends[&0];
        evidence.view.messages.insert((0, end), ObservedMessage { id: None, intact: false });
        evidence.view.ends.insert(0, end + 1);
    }),
    ("a half message never ends", |evidence| {
        let half = half_of(evidence, with_kind(MessageKind::RollbackOnCheck));
        evidence.log.ended.remove(&half);
    }),
    ("an acknowledged half message is lost", |evidence| {
        let id = with_kind(MessageKind::Rollback);
        let receipt = super::super::history::HalfReceipt {
            half_offset: mq_protocol::ids::QueueOffset(7),
            log_offset: mq_protocol::ids::LogOffset(7),
        };
        evidence.history.half_messages.insert(id, receipt);
        let half = half_of(evidence, id);
        evidence.log.half_messages.remove(&half);
        evidence.log.ended.remove(&half);
    }),
    ("a commit is dropped", |evidence| {
        let id = with_kind(MessageKind::CommitOnCheck);
        evidence.log.committed.remove(&id);
    }),
    ("a commit is in the log twice", |evidence| {
        evidence.log.committed.insert(with_kind(MessageKind::Commit), 2);
    }),
    ("a commit is in the log and in no queue", |evidence| {
        let id = with_kind(MessageKind::Commit);
        let position = position_of(evidence, id);
        evidence.view.messages.remove(&position);
        evidence.history.read.remove(&position);
        evidence.view.ends.clear();
    }),
    ("an undecided half message is dropped instead of parked", |evidence| {
        evidence.log.parked.clear();
    }),
    ("a decided half message is parked", |evidence| {
        evidence.log.parked.insert(with_kind(MessageKind::Commit), 1);
    }),
];

#[test]
fn checker_passes_when_run_has_no_faults() {
    assert_eq!(good().violations(), [""; 0]);
}

#[test]
fn every_known_bug_is_found() {
    for (bug, change) in BUGS {
        let mut evidence = good();
        change(&mut evidence);
        assert!(!evidence.violations().is_empty(), "not found: {bug}");
    }
}

#[test]
fn body_contains_its_id_and_any_change_is_detected() {
    for id in ids() {
        let body = PLAN.body(id);
        assert_eq!(SeededMessageGenerator::id_of(&body), Some(id));
        assert!(PLAN.is_intact(id, &body) && !PLAN.is_intact(id, &body[..body.len() - 1]));
        assert!(!SeededMessageGenerator { seed: 12 }.is_intact(id, &body) || body.len() < 16);
    }
}
