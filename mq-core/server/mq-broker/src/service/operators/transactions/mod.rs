//! Operators' actions on transactions. The coordinator decides what a verdict does. An action starts only after its
//! audit line is on disk.

mod bulk;
mod repeat_audit;
mod rows;

use std::net::SocketAddr;
use std::time::Duration;

use mq_auth::Principal;
use mq_protocol::ByteString;
use mq_protocol::body::{
    HalfMessageRow, TxnActionRequest, TxnActionResult, TxnDetails, TxnListQuery, TxnPage, TxnResumeAllRequest,
    TxnResumeAllResult, TxnSelector, TxnState, TxnVerdict,
};
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::properties::name;
use mq_protocol::topic;
use mq_protocol::transaction::TxnEvent;
use serde::Serialize;
use txn_coordinator::{
    Coordinator, HalfOffset, HalfSummary, Outcome, Page, ParkedActionError, ParkedHalf, PendingQuery, ResumeError,
    TransactionDetails, Verdict, VerdictEffect,
};

use crate::broker::{AuditRecorder, Broker, LeaderState, Log, ReplicationState, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::clients::Clients;
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::queries::is_deleted_copy;
use crate::service::{Operation, PendingResult, Service};
pub(super) use repeat_audit::audit_repeat;
use rows::{parked_row, quarantined_row, row};

/// Timeout for writes of a broker without slaves.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// An operator's name is cut to this number of characters.
const MAX_NAME_CHARS: usize = 64;

impl Service {
    /// Returns a page of pending or parked half messages.
    pub fn list_transactions(&self, from: &Connection, query: TxnListQuery) -> PendingResult<'_, TxnPage> {
        self.run_blocking(from, Operation::DescribeTransactions, move |broker| {
            let mut page = list(broker.log.store_host, &broker.transactions, query)?;
            page.rows.retain(|row| !is_hidden(&broker.log, row));
            ready(page)
        })
    }

    /// Returns a half message with its history.
    pub fn show_transaction(&self, from: &Connection, name: TxnSelector) -> PendingResult<'_, TxnDetails> {
        let caller = from.clone();
        self.begin(from, Operation::ShowTransaction, [Target::Record { group: None }]).run_blocking(move |broker| {
            let shown = show(broker.log.store_host, &broker.transactions, &name);
            let may_get =
                |topic: &str| broker.allows(&caller, Operation::ShowTransaction.requirement(), Target::Topic(topic));
            if !shown.as_ref().is_ok_and(|shown| may_get(&shown.half.topic)) {
                broker.authorize(&caller, Operation::DescribeTransactions.requirement(), [Target::Cluster])?;
            }
            let shown = shown?;
            if is_hidden(&broker.log, &shown.half) {
                let reason = "that transaction has ended, and its topic was deleted";
                return Err(BrokerError::new(ErrorKind::NotFound, reason));
            }
            ready(shown)
        })
    }

    /// Asks a producer about a half message now.
    pub fn check_transaction(&self, from: &Connection, action: TxnActionRequest) -> PendingResult<'_, TxnActionResult> {
        let caller = from.clone();
        self.run_blocking(from, Operation::CheckTransaction, move |broker| {
            ready(check(
                &broker.transactions,
                &broker.peers.clients,
                &broker.leader_state,
                &AuditedTxnAction::new(broker.audit_trail(), &action, &caller)?,
            )?)
        })
    }

    /// Ends a transaction with the operator's verdict.
    pub fn resolve_transaction(
        &self,
        from: &Connection,
        action: TxnActionRequest,
    ) -> PendingResult<'_, TxnActionResult> {
        let caller = from.clone();
        self.run_blocking(from, Operation::ResolveTransactions, move |broker| {
            ready(resolve(
                &broker.log,
                &broker.replication,
                &broker.transactions,
                &AuditedTxnAction::new(broker.audit_trail(), &action, &caller)?,
            )?)
        })
    }

    /// Resumes the checks of a parked transaction.
    pub fn resume_transaction(
        &self,
        from: &Connection,
        action: TxnActionRequest,
    ) -> PendingResult<'_, TxnActionResult> {
        let caller = from.clone();
        self.run_blocking(from, Operation::ResolveTransactions, move |broker| {
            ready(resume(
                &broker.log,
                &broker.replication,
                &broker.transactions,
                &broker.leader_state,
                &AuditedTxnAction::new(broker.audit_trail(), &action, &caller)?,
            )?)
        })
    }

    /// Resumes the transactions on one page of the parked list.
    pub fn resume_transactions(
        &self,
        from: &Connection,
        action: TxnResumeAllRequest,
    ) -> PendingResult<'_, TxnResumeAllResult> {
        let caller = from.clone();
        self.run_blocking(from, Operation::ResolveTransactions, move |broker| {
            ready(bulk::resume_all(broker, &action, &caller)?)
        })
    }

    /// Resumes the parked copy with this offset id, as `mqadmin` asks for it.
    pub fn resume_half_message(&self, from: &Connection, id: ByteString) -> PendingResult<'_, ()> {
        let caller = from.clone();
        self.begin(from, Operation::ResumeHalfMessage, [Target::Record { group: None }]).run_blocking(move |broker| {
            let (_, at) = parse_offset_id(&id).ok_or_else(|| BrokerError::not_an_offset_id(&id))?;
            let copy = broker.log.local_message_at(at)?.ok_or_else(|| BrokerError::no_message_at(at))?;
            let is_parked = copy.message.topic == topic::CHECK_MAX_TIME;
            let real_topic =
                copy.message.property(name::REAL_TOPIC).filter(|_| is_parked).unwrap_or(&copy.message.topic);
            broker.authorize_stored(&caller, Operation::ResumeHalfMessage.requirement(), Target::Topic(real_topic))?;
            if !is_parked {
                return Err(ParkedActionError::from(ResumeError::NotParked(copy.message.topic.to_string())).into());
            }
            resume_unconfirmed(broker, copy.queue_offset, &caller)?;
            ready(())
        })
    }
}

/// Returns true for an ended transaction of a deleted topic. One that waits for its verdict stays visible, because an
/// operator may have to decide it.
fn is_hidden(log: &Log, row: &HalfMessageRow) -> bool {
    !matches!(row.state, TxnState::Open | TxnState::Parked)
        && row.offset_id.as_deref().is_some_and(|id| is_deleted_copy(log, id))
}

fn list(store_host: SocketAddr, coordinator: &Coordinator, query: TxnListQuery) -> Result<TxnPage, BrokerError> {
    let limit = query.limit.min(TxnListQuery::MAX_ROWS);
    if query.parked {
        let page = parked(coordinator, &query)?;
        let rows = page.rows.into_iter().map(|half| parked_row(store_host, half)).collect();
        return Ok(TxnPage { rows, next: page.next, quarantined: Vec::new() });
    }
    let quarantined = if query.from == 0 { coordinator.quarantined() } else { Vec::new() };
    let TxnListQuery { from, group, topic, .. } = query;
    let page = coordinator.pending(&PendingQuery { from: HalfOffset(from), limit, group, topic });
    let rows = page.rows.into_iter().map(|half| row(store_host, half, None)).collect();
    Ok(TxnPage { rows, next: page.next, quarantined: quarantined.into_iter().map(quarantined_row).collect() })
}

/// Returns one page of parked copies without those that the filter excludes.
fn parked(coordinator: &Coordinator, query: &TxnListQuery) -> Result<Page<ParkedHalf>, BrokerError> {
    let from = QueueOffset(query.from);
    let limit = query.limit.min(TxnListQuery::MAX_ROWS);
    let mut page = if query.waiting { coordinator.waiting(from, limit)? } else { coordinator.parked(from, limit)? };
    page.rows.retain(|half| {
        query.group.as_ref().is_none_or(|group| *group == half.summary.group)
            && query.topic.as_ref().is_none_or(|topic| *topic == half.summary.topic)
    });
    Ok(page)
}

fn show(store_host: SocketAddr, coordinator: &Coordinator, name: &TxnSelector) -> Result<TxnDetails, BrokerError> {
    let target = match (name.half, name.parked, &name.group, &name.transaction_id) {
        (None, None, Some(group), Some(id)) => {
            let half_messages = coordinator.find(group, id);
            TxnActionTarget::Half(*half_messages.first().ok_or_else(|| {
                BrokerError::new(ErrorKind::NotFound, format!("group {group} has no open transaction {id}"))
            })?)
        }
        (half, parked, ..) => TxnActionTarget::new(half, parked)?,
    };
    let target = target.follow_parking(coordinator)?;
    if let TxnActionTarget::Copy(copy) = target {
        let (row, history) = parked_details(coordinator, copy)?;
        let members = row.half.into_iter().map(|half| half.0).collect();
        return Ok(TxnDetails { half: parked_row(store_host, row), members, history });
    }
    let TxnActionTarget::Half(half) = target else { unreachable!("copies are shown above") };
    let TransactionDetails { half: pending, outcome, members, history } = details(coordinator, half)?;
    Ok(TxnDetails {
        half: row(store_host, pending, outcome),
        members: members.into_iter().map(|(half, _)| half.0).collect(),
        history,
    })
}

/// The half message or parked copy that a request names.
#[derive(Clone, Copy, Debug)]
enum TxnActionTarget {
    Half(HalfOffset),
    Copy(QueueOffset),
}

impl TxnActionTarget {
    fn new(half: Option<u64>, parked: Option<u64>) -> Result<Self, BrokerError> {
        match (half, parked) {
            (Some(half), None) => Ok(Self::Half(HalfOffset(half))),
            (None, Some(copy)) => Ok(Self::Copy(QueueOffset(copy))),
            _ => {
                let reason = "name a half message, a parked copy, or (to show it) a group and a transactionId";
                Err(BrokerError::new(ErrorKind::InvalidArgument, reason))
            }
        }
    }

    /// Replaces a parked half message by its copy, if that is found.
    fn follow_parking(self, coordinator: &Coordinator) -> Result<Self, BrokerError> {
        match self {
            Self::Half(half) if coordinator.outcome(half) == Some(Outcome::Parked) => {
                Ok(coordinator.copy_of(half)?.map_or(self, Self::Copy))
            }
            target => Ok(target),
        }
    }
}

fn details(coordinator: &Coordinator, half: HalfOffset) -> Result<TransactionDetails, BrokerError> {
    let none = || BrokerError::new(ErrorKind::NotFound, format!("there is no half message {half} on disk"));
    coordinator.show(half)?.ok_or_else(none)
}

fn parked_details(coordinator: &Coordinator, copy: QueueOffset) -> Result<(ParkedHalf, Vec<TxnEvent>), BrokerError> {
    Ok(coordinator.show_parked(copy)?.ok_or(ParkedActionError::NotFound(copy))?)
}

/// An operator's action and its target.
struct AuditedTxnAction<'d> {
    trail: AuditRecorder<'d>,
    action: &'d TxnActionRequest,
    target: TxnActionTarget,
    /// The operator, from [`operator_label`].
    by: String,
}

/// Returns who acts, for the audit. The authenticated principal comes first, because a caller may claim any `name`.
pub(super) fn operator_label(name: &str, from: &Connection) -> String {
    let name: String = name.chars().filter(|character| !character.is_control()).take(MAX_NAME_CHARS).collect();
    let name = name.trim();
    let address = from.peer();
    let imitates_principal = name.starts_with("User:") || name.split(' ').next() == Some("node");
    match from.principal() {
        Principal::Anonymous if name.is_empty() => format!("somebody ({address})"),
        Principal::Anonymous if !imitates_principal => format!("{name} ({address})"),
        principal if name.is_empty() || matches!(principal, Principal::User(user) if **user == *name) => {
            format!("{principal} ({address})")
        }
        principal => format!("{principal} for {name} ({address})"),
    }
}

/// A line of the audit file.
#[derive(Serialize)]
struct TxnAuditEntry<'l> {
    at: i64,
    by: &'l str,
    action: &'l str,
    half: Option<u64>,
    parked: Option<u64>,
    group: &'l str,
    transaction: &'l str,
    outcome: &'l str,
}

impl<'d> AuditedTxnAction<'d> {
    fn new(trail: AuditRecorder<'d>, action: &'d TxnActionRequest, from: &Connection) -> Result<Self, BrokerError> {
        Ok(Self {
            trail,
            action,
            target: TxnActionTarget::new(action.half, action.parked)?,
            by: operator_label(&action.by, from),
        })
    }

    /// Rejects an action unless the operator confirmed the transaction's id, which prevents mistakes.
    fn confirmed(&self, HalfSummary { transaction_id: id, shared_id, .. }: &HalfSummary) -> Result<(), BrokerError> {
        let confirm = self.action.confirm.as_str();
        if confirm == id || shared_id.as_ref().is_some_and(|shared| shared == confirm) {
            return Ok(());
        }
        let reason = format!("that half message belongs to transaction {id}, not to {confirm:?}: nothing was done");
        Err(BrokerError::new(ErrorKind::InvalidArgument, reason))
    }

    /// Runs an action between two audit lines, the second with the outcome.
    fn run_audited<T>(
        &self,
        (action, summary): (&str, &HalfSummary),
        act: impl FnOnce() -> Result<T, BrokerError>,
        describe: impl FnOnce(&T) -> String,
    ) -> Result<(TxnActionResult, T), BrokerError> {
        let audit = |outcome: &str| {
            let (at, TxnActionRequest { half, parked, .. }) = (self.trail.clock.now().0, self.action);
            let group = &*summary.group;
            let transaction = &*summary.transaction_id;
            self.trail.write(&TxnAuditEntry {
                at,
                by: &self.by,
                action,
                half: *half,
                parked: *parked,
                group,
                transaction,
                outcome,
            })
        };
        audit("requested").map_err(|error| BrokerError::not_audited(&error))?;
        let done = act();
        let outcome = match &done {
            Ok(done) => describe(done),
            Err(rejection) if rejection.kind == ErrorKind::SyncTimeout => rejection.message.to_string(),
            Err(rejection) => format!("rejected: {}", rejection.message),
        };
        if let Err(error) = audit(&outcome) {
            tracing::error!(
                %error,
                by = self.by,
                action,
                transaction = &*summary.transaction_id,
                outcome,
                "the outcome of an operator's action could not be audited"
            );
        }
        done.map(|result| (TxnActionResult { done: outcome }, result))
    }
}

fn check(
    coordinator: &Coordinator,
    clients: &Clients,
    leader_state: &LeaderState,
    operator: &AuditedTxnAction<'_>,
) -> Result<TxnActionResult, BrokerError> {
    let TxnActionTarget::Half(half) = operator.target else {
        let reason = "a parked half message is not checked: resume it";
        return Err(BrokerError::new(ErrorKind::FailedPrecondition, reason));
    };
    let pending = details(coordinator, half)?.half;
    let summary = pending.summary;
    let is_open = pending.next_check_at.is_some();
    let act = || {
        let group = &summary.group;
        if is_open && clients.producers(group).is_empty() {
            let reason =
                format!("no client of producer group {group} is connected to this broker, so no check can be sent");
            return Err(BrokerError::new(ErrorKind::ClientOffline, reason));
        }
        coordinator.check_now(half, &operator.by)?;
        leader_state.half_message_added.notify_one();
        Ok(())
    };
    let describe = |(): &()| format!("half message {half} is checked now; `show` reports the result");
    operator.run_audited(("check", &summary), act, describe).map(|(done, ())| done)
}

fn resolve(
    log: &Log,
    replication: &ReplicationState,
    coordinator: &Coordinator,
    operator: &AuditedTxnAction<'_>,
) -> Result<TxnActionResult, BrokerError> {
    let target = operator.target.follow_parking(coordinator)?;
    let summary = match target {
        TxnActionTarget::Half(half) => details(coordinator, half)?.half.summary,
        TxnActionTarget::Copy(copy) => parked_details(coordinator, copy)?.0.summary,
    };
    let (verdict, action) = match operator.action.verdict {
        Some(TxnVerdict::Commit) => (Verdict::Commit, "resolve commit"),
        Some(TxnVerdict::Rollback) => (Verdict::Rollback, "resolve rollback"),
        None => {
            return Err(BrokerError::new(ErrorKind::InvalidArgument, "the verdict is missing: commit or rollback"));
        }
    };
    let act = || {
        operator.confirmed(&summary)?;
        let ended = match target {
            TxnActionTarget::Half(half) => coordinator.resolve(half, verdict, &operator.by)?,
            TxnActionTarget::Copy(copy) => coordinator.resolve_parked(copy, verdict, &operator.by)?,
        };
        wait_for_high_watermark(log, replication, ended.required_offset)?;
        Ok(ended.effect)
    };
    let id = &summary.transaction_id;
    let describe = |effect: &VerdictEffect| match effect {
        VerdictEffect::Decided(outcome) => format!("transaction {id} is {outcome}"),
        VerdictEffect::Repeated(outcome) => format!("transaction {id} was {outcome} before; nothing changed"),
        VerdictEffect::Unknown => format!("transaction {id} is unchanged"),
    };
    operator.run_audited((action, &summary), act, describe).map(|(done, _)| done)
}

fn resume(
    log: &Log,
    replication: &ReplicationState,
    coordinator: &Coordinator,
    leader_state: &LeaderState,
    operator: &AuditedTxnAction<'_>,
) -> Result<TxnActionResult, BrokerError> {
    let copy = match operator.target.follow_parking(coordinator)? {
        TxnActionTarget::Copy(copy) => copy,
        TxnActionTarget::Half(half) => {
            let reason = format!("half message {half} has no parked copy; list the parked half messages");
            return Err(BrokerError::new(ErrorKind::NotFound, reason));
        }
    };
    let summary = parked_details(coordinator, copy)?.0.summary;
    reopen(log, replication, coordinator, leader_state, operator, copy, &summary).map(|(done, _)| done)
}

/// Resumes a copy without a confirmed id, because `mqadmin` sends none.
fn resume_unconfirmed(broker: &Broker, copy: QueueOffset, from: &Connection) -> Result<(), BrokerError> {
    let summary = parked_details(&broker.transactions, copy)?.0.summary;
    let confirm = summary.transaction_id.clone();
    let action =
        TxnActionRequest { parked: Some(copy.0), by: "mqadmin".into(), confirm, ..TxnActionRequest::default() };
    reopen(
        &broker.log,
        &broker.replication,
        &broker.transactions,
        &broker.leader_state,
        &AuditedTxnAction::new(broker.audit_trail(), &action, from)?,
        copy,
        &summary,
    )
    .map(drop)
}

/// Resumes a transaction. Its checks begin once all of its half messages are durable. Returns the number of half
/// messages.
fn reopen(
    log: &Log,
    replication: &ReplicationState,
    coordinator: &Coordinator,
    leader_state: &LeaderState,
    operator: &AuditedTxnAction<'_>,
    copy: QueueOffset,
    summary: &HalfSummary,
) -> Result<(TxnActionResult, usize), BrokerError> {
    let act = || {
        operator.confirmed(summary)?;
        let reopened = coordinator.resume(copy, &operator.by)?;
        let committed = wait_for_high_watermark(log, replication, reopened.required_offset);
        let half_messages: Vec<String> = reopened.half_messages.iter().map(|half| half.offset().to_string()).collect();
        // The half messages may be committed after a timeout, too. The coordinator checks none before that.
        leader_state.track_half_messages(coordinator, reopened.half_messages);
        committed.map(|()| half_messages)
    };
    let id = &summary.transaction_id;
    let describe = |half_messages: &Vec<String>| {
        format!("transaction {id} is checked again, as half message {}", half_messages.join(", "))
    };
    let (done, half_messages) = operator.run_audited(("resume", summary), act, describe)?;
    Ok((done, half_messages.len()))
}

/// Waits even with ASYNC_FLUSH, because no producer would repeat an operator's verdict. The records are in the log
/// already, so after an error the action is in doubt.
fn wait_for_high_watermark(log: &Log, replication: &ReplicationState, until: LogOffset) -> Result<(), BrokerError> {
    log.request_flush();
    log.store.wait_for_high_watermark(until, replication.slave_timeout().unwrap_or(SYNC_TIMEOUT)).map_err(|error| {
        let reason = format!(
            "in doubt: the change is in the log and takes effect if the disk and the replicas confirm it ({error}); \
             run `mq admin txn show` to see the outcome"
        );
        BrokerError::new(ErrorKind::SyncTimeout, reason)
    })
}
