//! Half messages: committed, rolled back, open, parked, and one that an operator has rolled back after it was parked.

use mq_client::{Message, TxnActionRequest, Verdict};
use mq_protocol::body::{HalfMessageRow, TxnListQuery, TxnSelector, TxnVerdict};
use mq_protocol::transaction::TxnEventKind;
use mq_test_support::{equal, eventually_blocking, matching};

use crate::upgrade::clients::{BROKER, Clients, block_on, retry, sorted};

const TOPIC: &str = "payments";
const OPERATOR: &str = "ada";

pub(super) fn write(clients: &Clients) {
    let bank = clients.bank(Verdict::Unknown);
    for (name, verdict) in [("rolled-back", Verdict::Rollback), ("committed", Verdict::Commit)] {
        let half = block_on(bank.send_half_at(payment(name), BROKER)).unwrap();
        block_on(bank.end(&half, verdict)).unwrap();
    }
    for message in [payment("resolved").max_checks(1), payment("parked").max_checks(1), payment("open")] {
        block_on(bank.send_half_at(message, BROKER)).unwrap();
    }
    wait_for_undecided(clients, &["open"], &["parked", "resolved"]);
    let resolved = parked(clients).into_iter().find(|row| row.keys == "resolved").unwrap();
    let rollback = TxnActionRequest { verdict: Some(TxnVerdict::Rollback), ..action(&resolved) };
    block_on(clients.admin.resolve_transaction(&clients.master(), &rollback)).unwrap();
    clients.wait_for_bodies(TOPIC, &["committed"]);
    block_on(bank.close());
}

pub(super) fn check(clients: &Clients) {
    wait_for_undecided(clients, &["open"], &["parked"]);
    assert_eq!(clients.bodies(TOPIC), ["committed"]);
    check_history(clients);

    // This producer would also commit a half message whose verdict was forgotten.
    let bank = clients.bank(Verdict::Commit);
    clients.wait_for_bodies(TOPIC, &["committed", "open"]);
    eventually_blocking("the parked message is resumed and committed", || {
        // The message has one check, so a slow response parks it again. A broker with an archive may renumber it.
        for row in parked(clients) {
            let _ = block_on(clients.admin.resume_transaction(&clients.master(), &action(&row)));
        }
        clients.has_bodies(TOPIC, &["committed", "open", "parked"])
    });

    block_on(bank.send_half_at(payment("sentinel"), BROKER)).unwrap();
    wait_for_undecided(clients, &[], &[]);
    clients.wait_for_bodies(TOPIC, &["committed", "open", "parked", "sentinel"]);
    block_on(bank.close());
}

fn check_history(clients: &Clients) {
    eventually_blocking("the parked message has its check in its history", || {
        let master = clients.master();
        let copy = TxnSelector { parked: parked(clients).first().and_then(|row| row.parked), ..TxnSelector::default() };
        let details = block_on(clients.admin.transaction(&master, &copy)).ok().flatten();
        matching(details.unwrap_or_default().history, |history| {
            history.iter().any(|event| event.kind == TxnEventKind::CheckSent { attempt: 1 })
        })
    });
}

pub(super) fn check_audit(clients: &Clients) {
    let master = clients.master();
    let lines = retry("the audit is read", || clients.admin.audit(&master));
    let resolution = lines.iter().find(|line| line.by.contains(OPERATOR) && line.group.as_deref() == Some("bank"));
    assert!(resolution.is_some_and(|line| line.transaction.is_some() && line.outcome.is_some()), "{lines:?}");
    assert!(lines.iter().any(|line| line.action.contains("auditors") && line.change.is_some()), "{lines:?}");
}

fn payment(name: &'static str) -> Message {
    Message::new(TOPIC, name).key(name)
}

fn action(row: &HalfMessageRow) -> TxnActionRequest {
    let confirm = row.transaction_id.clone();
    TxnActionRequest { parked: row.parked, confirm, by: OPERATOR.to_owned(), ..TxnActionRequest::default() }
}

fn list(clients: &Clients, query: &TxnListQuery) -> Vec<HalfMessageRow> {
    let master = clients.master();
    retry("half messages are listed", || clients.admin.transactions(&master, query)).rows
}

/// Returns the parked messages that wait for an operator.
fn parked(clients: &Clients) -> Vec<HalfMessageRow> {
    list(clients, &TxnListQuery { parked: true, waiting: true, ..TxnListQuery::default() })
}

#[track_caller]
fn wait_for_undecided(clients: &Clients, open_keys: &[&str], parked_keys: &[&str]) {
    let keys = |rows: Vec<HalfMessageRow>| sorted(rows.into_iter().map(|row| row.keys).collect::<Vec<String>>());
    eventually_blocking("the open half messages", || equal(keys(list(clients, &TxnListQuery::default())), open_keys));
    eventually_blocking("the parked half messages", || equal(keys(parked(clients)), parked_keys));
}
