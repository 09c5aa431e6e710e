//! Publishes one batch of the outbox: sends a half message for each row, deletes the rows and inserts the markers in one
//! transaction, and sends the verdicts.
//!
//! That transaction commits only if it has deleted every row, and if each order key still has the predecessor that the half
//! messages name. So a row is published once and in order, whatever crashes and however many relays run. No transaction is open
//! while a broker is asked, so a broker that hangs holds no lock.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join_all;
use mq_client::{CallError, Message, Properties, SendFailure, Verdict, property};
use mq_protocol::codes::response;

use crate::database::{DatabaseError, SdkPool, SqlCommitError, SqlTransaction};
use crate::decision::CommitOutcome;
use crate::failpoints::reach;
use crate::id::TransactionId;
use crate::marker;
use crate::outbox;
use crate::producer::{
    TxnError,
    half::{HalfDropAction, ProducerState, UncommittedMessageGuard},
    order::{self, LastMessages},
};
use crate::tables::{
    self,
    order::OrderRow,
    outbox::{Destination, ListedRow, StoredRow, Target},
    writes::{MarkerInsert, OrderLink},
};

/// The length at which the reason in a row is cut.
const MAX_ERROR_BYTES: usize = 1000;

#[derive(Default)]
pub(super) struct BatchResult {
    pub(super) published: usize,
    /// The batch took so long that a checkback has rolled it back.
    pub(super) is_fenced: bool,
    /// The rows that have no half message for a reason of their own. Later rows of their order keys wait behind them.
    pub(super) failures: Vec<RowFailure>,
}

pub(super) struct RowFailure {
    pub(super) row: StoredRow,
    pub(super) error: String,
    /// The destination that may take the row later. `None`: the row is rejected.
    pub(super) unavailable: Option<Destination>,
}

impl RowFailure {
    fn new(row: StoredRow, error: &str, unavailable: Option<Destination>) -> Self {
        Self { row, error: Properties::one_line(error, MAX_ERROR_BYTES), unavailable }
    }
}

enum BatchOutcome {
    Committed,
    Fenced,
    /// For example, another relay was faster.
    RolledBack,
}

/// A row whose message is ready to be sent.
struct LinkedRow {
    row: StoredRow,
    destination: Destination,
    id: TransactionId,
    links: Vec<OrderLink>,
}

/// Publishes as many of the rows as it can. They belong to one group, and include the oldest row of each of their order keys.
pub(super) async fn publish(
    pool: &SdkPool,
    producer: &Arc<ProducerState>,
    listed: &[ListedRow],
) -> Result<BatchResult, DatabaseError> {
    pool.require_standby().await?;
    let rows = tables::outbox::select_batch(&mut pool.reader(), producer.producer.group(), listed).await?;
    let mut result = BatchResult::default();
    // Another relay was faster, or an operator.
    if rows.len() != listed.len() || rows.iter().any(|(row, _)| row.is_rejected) {
        return Ok(result);
    }
    let (rows, messages): (Vec<_>, Vec<_>) = link(producer, rows, &mut result.failures).await.into_iter().unzip();
    let send = |(row, message): (&LinkedRow, Message)| {
        Box::pin(producer.send_half_to(None, row.id, message, HalfDropAction::Cancel, producer.running.token()))
    };
    let sent = join_all(Vec::from_iter(rows.iter().zip(messages).map(send))).await;
    reach("outbox-after-half");

    let mut stopped_keys = BTreeSet::new();
    let mut stored = Vec::new();
    for (row, sent) in rows.into_iter().zip(sent) {
        let key = row.row.row.order_key();
        match sent {
            // Its predecessor has failed. Dropping its half message cancels that.
            _ if key.as_ref().is_some_and(|key| stopped_keys.contains(key)) => {}
            Ok(half) => stored.push((row, half)),
            Err(error) => {
                stopped_keys.extend(key);
                result.failures.push(to_failure(row.row, row.destination, &error));
            }
        }
    }
    let (rows, halves): (Vec<_>, Vec<_>) = stored.into_iter().unzip();
    if rows.is_empty() {
        return Ok(result);
    }
    match Box::pin(commit(pool, producer, &rows, halves)).await? {
        BatchOutcome::Committed => result.published = rows.len(),
        BatchOutcome::Fenced => result.is_fenced = true,
        BatchOutcome::RolledBack => {}
    }
    producer.counters.outbox_relayed.add(result.published as u64);
    Ok(result)
}

/// Makes the messages, and gives the ordered ones their predecessors and homes.
async fn link(
    producer: &ProducerState,
    rows: Vec<(StoredRow, OrderRow)>,
    failures: &mut Vec<RowFailure>,
) -> Vec<(LinkedRow, Message)> {
    let mut last_messages = LastMessages::default();
    let mut stopped_keys = BTreeSet::new();
    let mut linked = Vec::new();
    for (row, order_row) in rows {
        let key = row.row.order_key();
        let destination = Destination { topic: row.row.topic.clone(), target: target_of(&row, &order_row) };
        let is_unavailable = failures.iter().any(|failure| failure.unavailable.as_ref() == Some(&destination));
        if is_unavailable || key.as_ref().is_some_and(|key| stopped_keys.contains(key)) {
            continue;
        }
        let id = TransactionId::generate();
        let failure = match to_message(&row) {
            Err(error) => RowFailure::new(row, &error, None),
            Ok(message) => match link_message(producer, &mut last_messages, id, &row, order_row, message).await {
                Err(error) => to_failure(row, destination, &error),
                Ok((message, links)) => {
                    linked.push((LinkedRow { row, destination, id, links }, message));
                    continue;
                }
            },
        };
        stopped_keys.extend(key);
        failures.push(failure);
    }
    linked
}

fn target_of(row: &StoredRow, OrderRow { home, .. }: &OrderRow) -> Target {
    if row.row.delay_ms.is_some() {
        Target::Timers
    } else if home.is_empty() {
        Target::AnyBroker
    } else {
        Target::Broker(order::broker_of(&String::from_utf8_lossy(home)).to_owned())
    }
}

fn to_message(row: &StoredRow) -> Result<Message, String> {
    match row.invalid_text {
        Some(column) => Err(format!("the column {column} is not UTF-8: write bytes as hexadecimal digits")),
        None => outbox::to_message(&row.row),
    }
}

async fn link_message(
    producer: &ProducerState,
    last_messages: &mut LastMessages,
    id: TransactionId,
    StoredRow { row, .. }: &StoredRow,
    order_row: OrderRow,
    message: Message,
) -> Result<(Message, Vec<OrderLink>), TxnError> {
    producer.validate_content(&message)?;
    let message = message.property(property::UNIQ_KEY, outbox::message_id(row));
    let message = message.property(property::SDK_OUTBOX_TRANSACTION, row.id.as_str());
    let Some(key) = row.order_key() else { return Ok((message, Vec::new())) };
    last_messages.add(key, order_row)?;
    let mut set = last_messages.link_next(producer, id, vec![message]).await?;
    Ok((set.messages.remove(0), set.links))
}

fn to_failure(row: StoredRow, destination: Destination, error: &TxnError) -> RowFailure {
    // The rest of a send's error differs with each attempt.
    let reason = match error {
        TxnError::HalfRejected(error) | TxnError::HalfUnknown(error) => error.reason.to_string(),
        error => error.to_string(),
    };
    RowFailure::new(row, &reason, (!is_rejection(error)).then_some(destination))
}

/// Says whether the message itself is at fault. A missing topic or permission is not that, because an outage looks the same.
fn is_rejection(error: &TxnError) -> bool {
    match error {
        TxnError::HalfRejected(error) => match &*error.reason {
            SendFailure::Call(CallError::Rejected(rejection)) => {
                matches!(rejection.code, response::MESSAGE_ILLEGAL | response::LMQ_QUOTA_EXCEEDED)
            }
            reason => matches!(reason, SendFailure::Invalid(_)),
        },
        TxnError::Reserved { .. } | TxnError::Unsupported { .. } | TxnError::UnreadableOrderRow { .. } => true,
        _ => false,
    }
}

/// Commits the batch and ends its half messages.
async fn commit(
    pool: &SdkPool,
    producer: &ProducerState,
    rows: &[LinkedRow],
    mut halves: Vec<UncommittedMessageGuard>,
) -> Result<BatchOutcome, DatabaseError> {
    let mut tx = pool.begin_for_relay().await?;
    let barrier = pool.barrier(&mut tx).await?;
    match replace_rows_with_markers(&mut tx, producer, rows).await {
        Ok(true) => {}
        Ok(false) => return tx.rollback().await.map(|()| BatchOutcome::RolledBack),
        Err(SqlCommitError::Fenced(_)) => return tx.rollback().await.map(|()| BatchOutcome::Fenced),
        Err(error) => return Err(error.into()),
    }
    halves.iter_mut().for_each(UncommittedMessageGuard::leave_to_checkback);
    let outcome = marker::commit_outcome(barrier.confirm_commit(tx.commit().await).await);
    if let Some(verdict) = outcome.verdict() {
        if verdict == Verdict::Commit {
            reach("outbox-between-commit-and-end");
        }
        join_all(Vec::from_iter(halves.iter_mut().map(|half| half.end(verdict)))).await;
    }
    match outcome {
        CommitOutcome::Committed => Ok(BatchOutcome::Committed),
        CommitOutcome::Fenced => Ok(BatchOutcome::Fenced),
        CommitOutcome::Ended => Ok(BatchOutcome::RolledBack),
        // Rows and markers have changed together or not at all. The next pass and the checkbacks see which.
        CommitOutcome::Rejected(error) | CommitOutcome::Unknown(error) => Err(error),
    }
}

/// Returns false if a row or an order key has changed since it was read.
async fn replace_rows_with_markers(
    tx: &mut SqlTransaction,
    producer: &ProducerState,
    rows: &[LinkedRow],
) -> Result<bool, SqlCommitError> {
    let stored = Vec::from_iter(rows.iter().map(|row| &row.row));
    if !tables::outbox::delete(tx, &stored).await.map_err(SqlCommitError::Rejected)? {
        return Ok(false);
    }
    let links = Vec::from_iter(rows.iter().flat_map(|row| &row.links));
    if !tables::order::are_unchanged(tx, producer.producer.group(), links).await.map_err(SqlCommitError::Rejected)? {
        return Ok(false);
    }
    let mut writes = producer.writes();
    for LinkedRow { row: StoredRow { row, .. }, id, links, .. } in rows {
        writes.markers.push(MarkerInsert {
            id: *id,
            topic: row.topic.clone(),
            keys: row.keys.clone(),
            links: links.clone(),
        });
    }
    writes.run(tx).await?;
    Ok(true)
}
