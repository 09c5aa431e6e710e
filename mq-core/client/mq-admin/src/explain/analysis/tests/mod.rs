//! The facts that the tests of the timeline and of missing steps start from.

mod missing;
mod timeline;
mod waits;

use mq_client::{TracedMessage, TracedMessageKind};
use mq_protocol::body::{HalfMessageRow, InboxStatus, TxnDetails, TxnState};
use mq_protocol::ids::HalfOffset;
use mq_protocol::transaction::{self, Outcome, TxnActor, TxnEvent, TxnEventKind, VerdictRejection};

use super::*;
use crate::explain::facts::{
    ArchivedOutcome, DelayedMessageFacts, GroupFacts, MessageFacts, RetryFacts, RetryState, TransactionFacts,
};

const NOW: i64 = 1_000_000;
const IN_12_S: RetryState = RetryState::Delayed(Some(UnixMillis(NOW + 12_000)));
const CHECK: TxnEventKind = TxnEventKind::CheckSent { attempt: 1 };
const COMMIT: TxnEventKind = TxnEventKind::VerdictReceived { verdict: transaction::Verdict::Commit };
const ROLLBACK: TxnEventKind = TxnEventKind::VerdictReceived { verdict: transaction::Verdict::Rollback };
const UNKNOWN: TxnEventKind = TxnEventKind::VerdictReceived { verdict: transaction::Verdict::Unknown };
const LATE: TxnEventKind = rejected_commit(VerdictRejection::Contrary(Outcome::Parked));
const INCOMPLETE: TxnEventKind = rejected_commit(VerdictRejection::Incomplete { present: 1, total: 2 });

const fn rejected_commit(reason: VerdictRejection) -> TxnEventKind {
    TxnEventKind::VerdictRejected { verdict: transaction::Verdict::Commit, reason }
}

/// A transaction that was committed, and consumed by one group.
fn consumed_transaction() -> MessageKeyFacts {
    let status = HalfMessageRow {
        half: Some(7),
        part: 1,
        parts: 2,
        state: TxnState::Committed,
        checks: Some(1),
        max_checks: Some(15),
        ..HalfMessageRow::default()
    };
    let check = event(11_000, CHECK, client("shop-1"));
    let half = TransactionFacts {
        id: "K1".into(),
        fingerprint: Default::default(),
        group: "shop".into(),
        topic: "PAID".into(),
        broker: "a".into(),
        half: 7,
        stored_at: UnixMillis(10_000),
        resent: Vec::new(),
        moved: Vec::new(),
        parked: Vec::new(),
        shown: Some(TxnDetails { half: status, members: vec![7], history: vec![check] }),
        archived: None,
        sdk_transaction: Some("T1".into()),
        is_from_outbox: false,
        order_key: None,
        predecessor: None,
        producers: 1,
    };
    let group = GroupFacts { group: "packets".into(), consumers: 2, committed: Some(5), ..GroupFacts::default() };
    let message = MessageFacts {
        id: "K1".into(),
        fingerprint: Default::default(),
        topic: "PAID".into(),
        tag: None,
        broker: "a".into(),
        queue: 3,
        offset: 4,
        stored_at: UnixMillis(12_000),
        cause: None,
        groups: vec![group],
    };
    MessageKeyFacts {
        key: "order-7".into(),
        now: UnixMillis(NOW),
        topics: vec!["PAID".into()],
        all_topics: true,
        transactions: vec![half],
        messages: vec![message],
        ..MessageKeyFacts::default()
    }
}

/// The transaction without a verdict, and nothing published.
fn open(facts: &mut MessageKeyFacts) -> &mut TransactionFacts {
    facts.messages.clear();
    let half = &mut facts.transactions[0];
    half.stored_at = UnixMillis(NOW - 60_000);
    status(half).state = TxnState::Open;
    status(half).checks = Some(3);
    half
}

/// The transaction after the broker has parked it.
fn parked(facts: &mut MessageKeyFacts) -> &mut TransactionFacts {
    let half = open(facts);
    half.parked = vec![(UnixMillis(NOW), 2)];
    status(half).state = TxnState::Parked;
    half
}

fn status(half: &mut TransactionFacts) -> &mut HalfMessageRow {
    &mut half.shown.as_mut().expect("the broker reports it").half
}

fn event(at: i64, kind: TxnEventKind, by: TxnActor) -> TxnEvent {
    TxnEvent { at: UnixMillis(at), half: HalfOffset(7), kind, by }
}

fn client(id: &str) -> TxnActor {
    TxnActor::Client(id.into())
}

fn alice() -> TxnActor {
    TxnActor::Operator("alice (127.0.0.1:5)".into())
}

fn add_event(half: &mut TransactionFacts, at: i64, kind: TxnEventKind) {
    half.shown.as_mut().expect("the broker reports it").history.push(event(at, kind, client("shop-1")));
}

/// The message without a transaction, before its group handled it.
fn unread(facts: &mut MessageKeyFacts) -> &mut GroupFacts {
    facts.transactions.clear();
    let group = &mut facts.messages[0].groups[0];
    group.committed = Some(1);
    group
}

fn retried(facts: &mut MessageKeyFacts, state: RetryState) -> &mut GroupFacts {
    let group = unread(facts);
    group.committed = Some(5);
    group.retries = vec![RetryFacts { at: UnixMillis(13_000), number: 2, state }];
    group
}

/// The message alone, before its delivery time.
fn delayed(facts: &mut MessageKeyFacts, due: Option<i64>) -> &mut DelayedMessageFacts {
    facts.messages.clear();
    facts.transactions.clear();
    let id = "K1".into();
    let topic = "PAID".into();
    let due = due.map(UnixMillis);
    facts.delayed = vec![DelayedMessageFacts {
        id,
        fingerprint: Default::default(),
        topic,
        broker: "a".into(),
        moves: Vec::new(),
        stored_at: UnixMillis(11_500),
        due,
        number: 1,
        error: None,
        is_archived: false,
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

fn not_there() -> Option<InboxStatus> {
    Some(InboxStatus::NotThere { key: "order-7".into() })
}

fn done() -> Option<InboxStatus> {
    Some(InboxStatus::Done { key: "order-7".into(), at: UnixMillis(13_000), effect: None })
}

fn key_taken() -> Option<InboxStatus> {
    Some(InboxStatus::KeyTaken { key: "order-7".into(), at: UnixMillis(13_000), by: "K0".into() })
}
