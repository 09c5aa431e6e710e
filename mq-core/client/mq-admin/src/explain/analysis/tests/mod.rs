//! The facts that the tests of the timeline and of missing steps start from.

mod missing;
mod timeline;

use mq_client::{TracedMessage, TracedMessageKind};
use mq_protocol::body::{HalfMessageRow, InboxStatus, TxnDetails, TxnEvent, TxnState};

use super::*;
use crate::explain::facts::{
    ArchivedOutcome, DelayedMessageFacts, GroupFacts, MessageFacts, RetryFacts, RetryState, TransactionFacts,
};

const NOW: i64 = 1_000_000;
const IN_12_S: RetryState = RetryState::Delayed(Some(UnixMillis(NOW + 12_000)));
const LATE: &str = "sent verdict commit, rejected: the transaction is already parked: its first outcome counts";
const INCOMPLETE: &str = "sent verdict commit, rejected: the broker has only 1 of the transaction's 2 messages: send the others first, or roll it back";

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
    let check = TxnEvent { at: 11_000, half: 7, what: "was sent check 1".into(), by: Some("shop-1".into()) };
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

fn event(at: i64, half: u64, what: &str, by: &str) -> TxnEvent {
    TxnEvent { at, half, what: what.into(), by: Some(by.into()) }
}

fn add_event(half: &mut TransactionFacts, at: i64, what: &str) {
    half.shown.as_mut().expect("the broker reports it").history.push(event(at, 7, what, "shop-1"));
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
