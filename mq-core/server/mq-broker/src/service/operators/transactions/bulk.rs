//! Resumes many parked transactions: one request for each page of the parked list. Each transaction is resumed like a
//! single one, with its own audit lines. A repeated request, also after a crash, resumes none twice.

use std::time::{Duration, Instant};

use mq_protocol::body::{TxnActionRequest, TxnListQuery, TxnResumeAllRequest, TxnResumeAllResult, TxnResumeRejection};
use mq_protocol::ids::QueueOffset;
use txn_coordinator::{ParkedCopyState, ParkedHalf};

use super::{AuditedTxnAction, TxnAuditEntry, operator_label, parked, parked_details, reopen};
use crate::broker::Broker;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;

/// Clients wait three seconds for a response.
const MAX_DURATION: Duration = Duration::from_secs(1);

pub(super) fn resume_all(
    broker: &Broker,
    action: &TxnResumeAllRequest,
    from: &Connection,
) -> Result<TxnResumeAllResult, BrokerError> {
    let TxnResumeAllRequest { group, topic, from: first, limit, confirm, by } = action;
    let query = TxnListQuery {
        parked: true,
        waiting: false,
        from: *first,
        limit: *limit,
        group: group.clone(),
        topic: topic.clone(),
    };
    let page = parked(&broker.transactions, &query)?;
    let waiting: Vec<ParkedHalf> = page.rows.into_iter().filter(|half| half.state == ParkedCopyState::Parked).collect();
    let count = waiting.len();
    if confirm.trim().parse() != Ok(count) {
        let wait = if count == 1 { "half message waits" } else { "half messages wait" };
        let reason = format!("{count} parked {wait} there, not {confirm:?}: nothing was done");
        let group = group.as_deref().unwrap_or_default();
        let outcome = format!("rejected: {reason}");
        let line = TxnAuditEntry {
            at: broker.clock.now().0,
            by: &operator_label(by, from),
            action: "resume all",
            half: None,
            parked: None,
            group,
            transaction: "",
            outcome: &outcome,
        };
        broker.audit_trail().write(&line).map_err(|error| BrokerError::not_audited(&error))?;
        return Err(BrokerError::new(ErrorKind::InvalidArgument, reason));
    }
    let started = Instant::now();
    let mut response = TxnResumeAllResult { next: page.next, ..TxnResumeAllResult::default() };
    for half in waiting {
        if started.elapsed() > MAX_DURATION {
            response.next = Some(half.copy.0);
            break;
        }
        match resume_one(broker, half.copy, by, from) {
            Ok(half_messages) => response.resumed += half_messages as u64,
            Err(rejection) if affects_only_this_copy(&rejection) => {
                response
                    .rejected
                    .push(TxnResumeRejection { parked: half.copy.0, reason: rejection.message.into_owned() });
            }
            Err(rejection) => {
                let reason = format!("{}, then not p{}: {}", summary(&response), half.copy, rejection.message);
                return Err(BrokerError::new(rejection.kind, reason));
            }
        }
    }
    response.done = summary(&response);
    Ok(response)
}

/// Resumes one copy. Returns the number of new half messages: 0 if another message of its transaction had it resumed.
fn resume_one(broker: &Broker, copy: QueueOffset, by: &str, from: &Connection) -> Result<usize, BrokerError> {
    let half = parked_details(&broker.transactions, copy)?.0;
    if half.state != ParkedCopyState::Parked {
        return Ok(0);
    }
    let confirm = half.summary.transaction_id.clone();
    let action = TxnActionRequest { parked: Some(copy.0), confirm, by: by.to_owned(), ..TxnActionRequest::default() };
    Ok(reopen(
        &broker.log,
        &broker.replication,
        &broker.transactions,
        &broker.leader_state,
        &AuditedTxnAction::new(broker.audit_trail(), &action, from)?,
        copy,
        &half.summary,
    )?
    .1)
}

/// Returns true if the error concerns only this copy, so that others may succeed.
fn affects_only_this_copy(rejection: &BrokerError) -> bool {
    [ErrorKind::FailedPrecondition, ErrorKind::NotFound, ErrorKind::Internal].contains(&rejection.kind)
}

fn summary(so_far: &TxnResumeAllResult) -> String {
    let rejected = match so_far.rejected.len() {
        0 => String::new(),
        1 => "; 1 stays as it was".to_owned(),
        rejected => format!("; {rejected} stay as they were"),
    };
    match so_far.resumed {
        1 => format!("1 half message is checked again{rejected}"),
        resumed => format!("{resumed} half messages are checked again{rejected}"),
    }
}
