//! Publishes one batch of the outbox: sends its rows as sets of half messages, deletes the rows and inserts a marker for each set
//! in one transaction, and sends the verdicts.
//!
//! That transaction commits only if it has deleted every row, and if each order key still has the predecessor that the half
//! messages name. So a row is published once and in order, whatever crashes and however many relays run. No transaction is open
//! while a broker is asked, so a broker that hangs holds no lock.

use std::{collections::BTreeSet, slice, sync::Arc};

use futures_util::{FutureExt, future::join_all};
use mq_client::{CallError, Message, Properties, SendFailure, Verdict, property};
use mq_protocol::codes::response;

use super::plan::{self, SendableRow, StateChange, UnavailableDestinations};
use crate::database::{DatabaseError, Engine, SdkPool, SqlCommitError, SqlTransaction};
use crate::decision::CommitOutcome;
use crate::error::TxnError;
use crate::failpoints::reach;
use crate::half::order::{LastMessages, LinkedSet};
use crate::half::{HalfSender, UncommittedMessageGuard};
use crate::id::TransactionId;
use crate::marker;
use crate::outbox;
use crate::tables::{
    self,
    order::OrderKey,
    outbox::{RowState, StoredRow},
    writes::{MarkerInsert, OrderLink, SdkWrites},
};

/// The length at which the reason in a row is cut.
const MAX_ERROR_BYTES: usize = 1000;

#[derive(Default)]
pub(super) struct BatchResult {
    pub(super) published: usize,
    /// The batch took so long that a checkback has rolled it back.
    pub(super) is_fenced: bool,
    /// The destinations that have stored a set.
    pub(super) available: BTreeSet<RowState>,
    pub(super) unavailable: UnavailableDestinations,
    /// The rows that are rejected, or whose destination has failed.
    pub(super) changes: Vec<StateChange>,
    /// The topics of which a broker has rejected a set. The reason may be any of its rows, or a stale route.
    pub(super) rejected_topics: BTreeSet<String>,
}

enum BatchOutcome {
    Committed,
    Fenced,
    /// For example, another relay was faster.
    RolledBack,
}

/// Rows with one marker and one verdict. Each attempt has a new id, because a half message that has timed out may be stored.
pub(super) struct RowSet {
    pub(super) id: TransactionId,
    /// Never empty.
    pub(super) rows: Vec<StoredRow>,
    pub(super) links: Vec<OrderLink>,
}

/// The order keys with a row that a batch leaves out. It must leave out their later rows, too.
#[derive(Default)]
struct StoppedKeys(BTreeSet<OrderKey>);

impl StoppedKeys {
    fn add(&mut self, rows: &[StoredRow]) {
        self.0.extend(rows.iter().filter_map(|stored| stored.row.order_key()));
    }

    fn contains_any(&self, rows: &[StoredRow]) -> bool {
        !self.0.is_empty() && rows.iter().filter_map(|stored| stored.row.order_key()).any(|key| self.0.contains(&key))
    }
}

struct SentSet {
    set: RowSet,
    destination: RowState,
    response: Result<UncommittedMessageGuard, TxnError>,
}

/// One attempt to publish sendable rows of a group.
pub(super) struct Batch<'b> {
    sender: &'b Arc<HalfSender>,
    /// The topics whose routes were just refreshed. Their rows are sent alone, and only these can be rejected by a broker.
    retried_topics: &'b BTreeSet<String>,
    last_messages: LastMessages,
    result: BatchResult,
}

impl<'b> Batch<'b> {
    pub(super) fn new(sender: &'b Arc<HalfSender>, retried_topics: &'b BTreeSet<String>) -> Self {
        Self { sender, retried_topics, last_messages: LastMessages::default(), result: BatchResult::default() }
    }

    /// Publishes as many of the rows as it can. `server` is the name of the server that has passed the relay's trial.
    pub(super) async fn publish(
        mut self,
        pool: &SdkPool,
        server: &str,
        rows: Vec<SendableRow>,
    ) -> Result<BatchResult, DatabaseError> {
        if rows.is_empty() {
            return Ok(self.result);
        }
        pool.require_standby().await?;
        let messages = self.make_messages(rows);
        let sent = Box::pin(self.send(messages)).await;
        reach("outbox-after-half");
        let (sets, halves) = self.select_committable(sent);
        if sets.is_empty() {
            return Ok(self.result);
        }
        match Box::pin(commit(pool, server, self.sender, &sets, halves)).await? {
            BatchOutcome::Committed => self.result.published = sets.iter().map(|set| set.rows.len()).sum(),
            BatchOutcome::Fenced => self.result.is_fenced = true,
            BatchOutcome::RolledBack => {}
        }
        self.sender.counters.outbox_relayed.add(self.result.published as u64);
        Ok(self.result)
    }

    /// Rejects the rows that are no valid messages, and leaves out the later rows of their order keys.
    fn make_messages(&mut self, rows: Vec<SendableRow>) -> Vec<(SendableRow, Message)> {
        let mut messages = Vec::new();
        let mut stopped = StoppedKeys::default();
        for row in rows {
            if stopped.contains_any(slice::from_ref(&row.stored)) {
                continue;
            }
            match self.make_message(&row) {
                Ok(message) => messages.push((row, message)),
                Err(reason) => {
                    stopped.add(slice::from_ref(&row.stored));
                    self.change_state(vec![row.stored], &RowState::REJECTED, &shortened(&reason));
                }
            }
        }
        messages
    }

    fn make_message(&mut self, SendableRow { stored, order, .. }: &SendableRow) -> Result<Message, String> {
        if let Some(defect) = &stored.defect {
            return Err(defect.clone());
        }
        let row = &stored.row;
        let message = outbox::to_message(row)?;
        self.sender.validate_content(&message).map_err(|error| reason_of(&error))?;
        if let Some(key) = row.order_key() {
            self.last_messages.add(key, order.clone()).map_err(|error| reason_of(&error))?;
        }
        let message = message.property(property::UNIQ_KEY, outbox::message_id(row));
        Ok(message.property(property::SDK_OUTBOX_TRANSACTION, row.id.as_str()))
    }

    /// Sends all sets at once, except those that cannot be linked to their predecessors.
    async fn send(&mut self, messages: Vec<(SendableRow, Message)>) -> Vec<SentSet> {
        let (sender, retried_topics) = (self.sender, self.retried_topics);
        let is_sent_alone = |topic: &str| retried_topics.contains(topic) || sender.client.lacks_shared_verdicts(topic);
        let mut sends = Vec::new();
        let mut stopped = StoppedKeys::default();
        for set in plan::form_sets(messages, is_sent_alone) {
            let destination = set[0].0.destination.clone();
            let (rows, messages): (Vec<_>, Vec<_>) =
                set.into_iter().map(|(row, message)| (row.stored, message)).unzip();
            if self.result.unavailable.contains_key(&destination) || stopped.contains_any(&rows) {
                stopped.add(&rows);
                continue;
            }
            let id = TransactionId::generate();
            let (messages, links, broker) = if rows[0].row.order_key.is_empty() {
                (messages, Vec::new(), None)
            } else {
                match self.last_messages.link_next(sender, id, messages).await {
                    Ok(LinkedSet { messages, links, broker }) => (messages, links, Some(broker)),
                    Err(error) => {
                        stopped.add(&rows);
                        self.fail(rows, destination, &error);
                        continue;
                    }
                }
            };
            let set = RowSet { id, rows, links };
            let sending = sender.clone().send_halves(id, messages, broker, sender.running.token());
            sends.push(Box::pin(sending).map(|response| SentSet { set, destination, response }));
        }
        join_all(sends).await
    }

    /// Returns the sets that may commit. A broker has acknowledged all their half messages, and those of their predecessors.
    fn select_committable(&mut self, sent: Vec<SentSet>) -> (Vec<RowSet>, Vec<UncommittedMessageGuard>) {
        let mut committable = Vec::new();
        let mut stopped = StoppedKeys::default();
        for SentSet { set, destination, response } in sent {
            match response {
                // One of its predecessors has failed. Dropping its half messages cancels them.
                _ if stopped.contains_any(&set.rows) => stopped.add(&set.rows),
                Ok(half) => {
                    self.result.available.insert(destination);
                    committable.push((set, half));
                }
                Err(error) => {
                    stopped.add(&set.rows);
                    self.fail(set.rows, destination, &error);
                }
            }
        }
        committable.into_iter().unzip()
    }

    /// Records why a set has no half messages.
    fn fail(&mut self, rows: Vec<StoredRow>, destination: RowState, error: &TxnError) {
        let reason = shortened(&reason_of(error));
        let topic = &rows[0].row.topic;
        if !is_rejection(error) {
            self.change_state(rows, &destination, &reason);
            self.result.unavailable.insert(destination, reason);
        } else if self.retried_topics.contains(topic) {
            self.change_state(rows, &RowState::REJECTED, &reason);
        } else {
            self.result.rejected_topics.insert(topic.clone());
        }
    }

    fn change_state(&mut self, rows: Vec<StoredRow>, state: &RowState, error: &str) {
        for row in rows.into_iter().filter(|row| row.state != *state || row.last_error != error) {
            self.result.changes.push(StateChange { row, state: state.clone(), error: error.to_owned() });
        }
    }
}

fn shortened(reason: &str) -> String {
    Properties::one_line(reason, MAX_ERROR_BYTES)
}

/// The rest of a send's error differs with each attempt.
fn reason_of(error: &TxnError) -> String {
    match error {
        TxnError::HalfRejected(error) | TxnError::HalfUnknown(error) => error.reason.to_string(),
        error => error.to_string(),
    }
}

/// Says whether a message may be at fault. A missing topic or permission is not that, because an outage looks the same.
fn is_rejection(error: &TxnError) -> bool {
    match error {
        TxnError::HalfRejected(error) => match &*error.reason {
            SendFailure::Call(CallError::Rejected(rejection)) => {
                matches!(rejection.code, response::MESSAGE_ILLEGAL | response::LMQ_QUOTA_EXCEEDED)
            }
            reason => matches!(reason, SendFailure::Invalid(_)),
        },
        TxnError::Unsupported { .. } => true,
        _ => false,
    }
}

/// Commits the batch and ends its half messages.
async fn commit(
    pool: &SdkPool,
    tried_server: &str,
    sender: &HalfSender,
    sets: &[RowSet],
    mut halves: Vec<UncommittedMessageGuard>,
) -> Result<BatchOutcome, DatabaseError> {
    let mut tx = pool.begin_for_batch().await?;
    let server = match replace_rows_with_markers(&mut tx, sender.writes(), sets).await {
        // After a switchover of PostgreSQL, the new server may be a subscriber, or may number its rows from 1.
        Ok(Some(server)) if server == tried_server || pool.engine() != Engine::Postgres => server,
        Ok(_) => return tx.rollback().await.map(|()| BatchOutcome::RolledBack),
        Err(SqlCommitError::Fenced(_)) => return tx.rollback().await.map(|()| BatchOutcome::Fenced),
        Err(error) => return Err(error.into()),
    };
    let barrier = pool.barrier_on(&mut tx, server).await?;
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

/// Returns the name of the server. `None`: a row or an order key has changed since it was read.
pub(super) async fn replace_rows_with_markers(
    tx: &mut SqlTransaction,
    mut writes: SdkWrites<'_>,
    sets: &[RowSet],
) -> Result<Option<String>, SqlCommitError> {
    let stored = Vec::from_iter(sets.iter().flat_map(|set| &set.rows));
    if !tables::outbox::delete(tx, &stored).await.map_err(SqlCommitError::Rejected)? {
        return Ok(None);
    }
    for RowSet { id, rows, links } in sets {
        let keys = rows.iter().map(|stored| stored.row.keys.clone()).collect();
        writes.markers.push(MarkerInsert { id: *id, topic: rows[0].row.topic.clone(), keys, links: links.clone() });
    }
    if !writes.claim_order_keys(tx).await.map_err(SqlCommitError::Rejected)? {
        return Ok(None);
    }
    writes.run(tx).await.map(Some)
}
