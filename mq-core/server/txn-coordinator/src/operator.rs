//! Shows transactions to operators, and lets them check or resolve one. Everything here may read the disk.

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::transaction::{TxnEvent, TxnEventKind};
use mq_protocol::{ByteString, topic};
use mq_store::{QueryKeyKind, QueueBounds, ReadError, TimeWindow};

use crate::coordinator::Coordinator;
use crate::driver::{CoordinatorInner, CoordinatorState};
use crate::end::{EndError, EndRequest, EndResponse};
use crate::engine::{ParkedCopyState, PendingTransaction, StateMachineInput};
use crate::half::{self, QUEUE};
use crate::history::HistoryEventActor;
use crate::moved_half::first_stored_at;
use crate::parked_copy::{client_in, half_in, history_in};
use crate::quarantine::QuarantinedHalf;
use crate::recovery::{copy_at, half_at};
use crate::txn_properties::read_properties;
use crate::types::{
    HalfOffset, HalfOffsets, MessagePartNumber, NotLeader, Outcome, TxnErrorKind, Verdict, VerdictRejection,
};

/// Longest page.
const MAX_PAGE: usize = 1_000;
/// How many half messages one page searches for those that match its filter.
const MAX_SCANNED: usize = 20_000;
/// How many copies of one unique key are searched. A transaction leaves a copy each time that it is parked.
const MAX_COPIES: usize = 64;

/// Which pending half messages to list.
#[derive(Clone, Debug, Default)]
pub struct PendingQuery {
    pub from: HalfOffset,
    /// 1,000 at most.
    pub limit: usize,
    pub group: Option<String>,
    pub topic: Option<String>,
}

/// Some rows. A page without rows may have a next page, because a filter searches 20,000 half messages for one page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub rows: Vec<T>,
    /// Where the next page begins.
    pub next: Option<u64>,
}

/// What the record of a half message, or of its copy, says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HalfSummary {
    pub log_offset: LogOffset,
    pub group: String,
    /// The unique key of its message.
    pub transaction_id: String,
    /// The id that all messages of the transaction share, if there are several.
    pub shared_id: Option<String>,
    pub part: MessagePartNumber,
    pub topic: String,
    pub queue_id: QueueId,
    pub keys: String,
    pub stored_at: UnixMillis,
    pub born_at: UnixMillis,
    /// The client that sent it. The broker remembers it while the half message is open, and a remoting client only until
    /// a restart. The copy of a parked half message has it for good.
    pub client: Option<String>,
    /// The address that it came from.
    pub born_host: String,
}

/// A half message. It has no outcome, except in [`TransactionDetails`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingHalf {
    pub half: HalfOffset,
    pub summary: HalfSummary,
    /// `None`: the half message has ended, and the number is not remembered.
    pub checks: Option<u32>,
    pub max_checks: u32,
    /// How many attempts in a row did not count as a check when they were made. Only open half messages have it.
    pub undelivered: Option<u32>,
    pub next_check_at: Option<UnixMillis>,
    /// All open half messages of the transaction.
    pub half_messages: Vec<HalfOffset>,
    /// The outcome, if it is in the log and its OP record is not.
    pub decided: Option<Outcome>,
}

/// A copy in the topic of parked half messages. Its message id is what RESUME_CHECK_HALF_MESSAGE takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParkedHalf {
    pub copy: QueueOffset,
    /// The half message of which this is the copy. `None`: another broker parked it.
    pub half: Option<HalfOffset>,
    pub summary: HalfSummary,
    pub checks: u32,
    pub max_checks: u32,
    /// See [`ParkReason::name`](crate::ParkReason::name).
    pub reason: Option<String>,
    pub state: ParkedCopyState,
}

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDetails {
    pub half: PendingHalf,
    pub outcome: Option<Outcome>,
    /// Its open half messages, with their parts.
    pub members: Vec<(HalfOffset, MessagePartNumber)>,
    /// Checks and responses, oldest first; the broker keeps the last 100,000 of all transactions, since its start.
    pub history: Vec<TxnEvent>,
}

/// Why an operator's command was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorError {
    #[error("there is no pending half message {0}: list the pending ones")]
    NotPending(HalfOffset),
    #[error("half message {half} has reached its limit of {checks} checks: resolve it, or resume it once it is parked")]
    CheckLimitReached { half: HalfOffset, checks: u32 },
    #[error("half message {half} is {outcome} already")]
    Decided { half: HalfOffset, outcome: Outcome },
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
}

impl OperatorError {
    #[must_use]
    pub fn kind(&self) -> TxnErrorKind {
        match self {
            Self::NotPending(_) => TxnErrorKind::NotFound,
            Self::CheckLimitReached { .. } | Self::Decided { .. } => TxnErrorKind::FailedPrecondition,
            Self::NotLeader(_) => TxnErrorKind::Unavailable,
        }
    }
}

impl Coordinator {
    /// Lists pending half messages, oldest first.
    #[must_use]
    pub fn pending(&self, query: &PendingQuery) -> Page<PendingHalf> {
        let limit = query.limit.clamp(1, MAX_PAGE);
        let (mut rows, mut from, mut scan_budget) = (Vec::new(), Some(query.from), MAX_SCANNED);
        while rows.len() < limit
            && scan_budget > 0
            && let Some(at) = from
        {
            let batch = (limit - rows.len()).min(scan_budget);
            // A group is known by name and costs nothing; a topic is read from the disk.
            let scan_limit = if query.topic.is_some() { batch } else { scan_budget };
            let (half_messages, next) =
                self.0.state.lock().engine.pending_from(at, query.group.as_deref(), batch, scan_limit);
            scan_budget =
                scan_budget.saturating_sub(if query.group.is_some() { scan_limit } else { half_messages.len().max(1) });
            from = next;
            let found = half_messages.into_iter().filter_map(|half| self.0.row(half).ok().flatten());
            rows.extend(found.filter(|row| query.topic.as_ref().is_none_or(|topic| *topic == row.summary.topic)));
        }
        Page { rows, next: from.map(|next| next.0) }
    }

    /// Lists copies of parked half messages, oldest first.
    pub fn parked(&self, from: QueueOffset, limit: usize) -> Result<Page<ParkedHalf>, ReadError> {
        self.page_of_copies(from, limit, |at, _| at)
    }

    /// Lists the copies that wait for an operator, oldest first. It reads none of the others.
    pub fn waiting(&self, from: QueueOffset, limit: usize) -> Result<Page<ParkedHalf>, ReadError> {
        self.page_of_copies(from, limit, |at, end| self.0.state.lock().engine.copies().next_without(at, end))
    }

    /// `wanted` returns the first copy for the page between two offsets, or the second offset if there is none.
    fn page_of_copies(
        &self,
        from: QueueOffset,
        limit: usize,
        wanted: impl Fn(QueueOffset, QueueOffset) -> QueueOffset,
    ) -> Result<Page<ParkedHalf>, ReadError> {
        let bounds = self.0.store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE);
        let mut rows = Vec::new();
        let (mut next, mut scan_budget) = (wanted(from.max(bounds.min), bounds.max), MAX_SCANNED);
        while next < bounds.max && rows.len() < limit.clamp(1, MAX_PAGE) && scan_budget > 0 {
            match copy_at(&self.0.store, next) {
                Ok(copy) => rows.extend(copy.map(|copy| self.0.parked_row(&copy))),
                Err(error) if error.damaged_at().is_some() => {
                    tracing::warn!(offset = next.0, %error, "a parked copy is damaged")
                }
                Err(error) => return Err(error),
            }
            (next, scan_budget) = (wanted(next.plus(1), bounds.max), scan_budget - 1);
        }
        Ok(Page { rows, next: (next < bounds.max).then_some(next.0) })
    }

    /// Returns the oldest copy that waits for an operator.
    #[must_use]
    pub fn first_waiting_copy(&self) -> Option<QueueOffset> {
        let QueueBounds { min, max } = self.0.store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE);
        Some(self.0.state.lock().engine.copies().next_without(min, max)).filter(|copy| *copy < max)
    }

    /// Lists the copies below `end` of the log that wait for an operator, at most `limit` of them.
    pub fn waiting_copies(&self, end: LogOffset, limit: usize) -> Result<Vec<ParkedHalf>, ReadError> {
        let (mut found, mut next) = (Vec::new(), self.first_waiting_copy());
        while found.len() < limit
            && let Some(at) = next
        {
            match copy_at(&self.0.store, at) {
                Ok(Some(copy)) if copy.log_offset < end => found.push(self.0.parked_row(&copy)),
                Ok(_) => break,
                Err(error) if error.damaged_at().is_some() => {
                    tracing::warn!(copy = at.0, %error, "a parked copy is damaged")
                }
                Err(error) => return Err(error),
            }
            let max = self.0.store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE).max;
            let after = self.0.state.lock().engine.copies().next_without(at.plus(1), max);
            next = Some(after).filter(|after| *after < max);
        }
        Ok(found)
    }

    /// Shows one parked half message, with all checks and responses about it: those on its copy, and later ones.
    /// `None`: the copy is not on disk.
    pub fn show_parked(&self, copy: QueueOffset) -> Result<Option<(ParkedHalf, Vec<TxnEvent>)>, ReadError> {
        let Some(copy) = copy_at(&self.0.store, copy)? else { return Ok(None) };
        let row = self.0.parked_row(&copy);
        let mut entries = history_in(&copy.message);
        let until = entries.last().map(|last| last.at);
        let known = self.0.state.lock().history.entries_for(row.half.as_slice());
        entries.extend(known.into_iter().filter(|event| Some(event.at) > until));
        Ok(Some((row, entries)))
    }

    /// Finds the copy of a parked half message through the index.
    pub fn copy_of(&self, half: HalfOffset) -> Result<Option<QueueOffset>, ReadError> {
        let Some(record) = half_at(&self.0.store, half)? else { return Ok(None) };
        let id = text(&record.message, name::UNIQ_KEY);
        let window = TimeWindow { from: record.store_timestamp, to: UnixMillis(i64::MAX) };
        let found = self.0.store.query(topic::CHECK_MAX_TIME, &id, QueryKeyKind::Unique, window, MAX_COPIES)?;
        let copies = found.records.iter().filter_map(|copy| StoredMessage::decode(copy).ok());
        let is_its_copy = |copy: &StoredMessage| copy.message.prepared_transaction_offset == record.log_offset;
        Ok(copies.filter(is_its_copy).last().map(|copy| copy.queue_offset))
    }

    /// Shows the transaction of a half message, open or ended. `None`: the half message is not on disk.
    pub fn show(&self, half: HalfOffset) -> Result<Option<TransactionDetails>, ReadError> {
        let Some(record) = half_at(&self.0.store, half)? else { return Ok(None) };
        // Under one lock, the count of checks agrees with the history.
        let mut state = self.0.state.lock();
        let mut row = row(half, &record, pending_at(&mut state, half, self.0.clock.now()));
        let members = row.half_messages.iter().map(|half| (*half, state.engine.part_of(*half))).collect();
        let mut half_messages = row.half_messages.clone();
        half_messages.push(half);
        row.checks = row.checks.or_else(|| state.history.checks(&half_messages));
        let (outcome, history) = (state.engine.outcome(half), state.history.entries_for(&half_messages));
        Ok(Some(TransactionDetails { half: row, outcome, members, history }))
    }

    /// Finds the undecided half messages with this unique key or shared id, oldest first. They may be of several
    /// transactions.
    #[must_use]
    pub fn find(&self, group: &str, id: &str) -> HalfOffsets {
        self.0.state.lock().engine.half_messages_by_id(group, id)
    }

    /// Finds the newest half message of a group and topic with this unique key through the index, whether it is open or has ended.
    pub fn locate(
        &self,
        group: &str,
        real_topic: &str,
        unique_key: &str,
    ) -> Result<Option<(HalfOffset, LogOffset)>, ReadError> {
        let window = TimeWindow { from: UnixMillis(0), to: UnixMillis(i64::MAX) };
        let found = self.0.store.query(topic::HALF, unique_key, QueryKeyKind::Unique, window, MAX_COPIES)?;
        let mut newest_first = found.records.iter().rev().filter_map(|half| StoredMessage::decode(half).ok());
        let half = newest_first.find(|StoredMessage { message, .. }| {
            message.property(name::PRODUCER_GROUP) == Some(group)
                && message.property(name::REAL_TOPIC) == Some(real_topic)
        });
        Ok(half.map(|half| (half.queue_offset.into(), half.log_offset)))
    }

    /// Makes the next tick check a half message. This counts like any other check.
    pub fn check_now(&self, half: HalfOffset, by: &str) -> Result<(), OperatorError> {
        let (now, mut state) = (self.0.clock.now(), self.0.state.lock());
        state.ensure_leader()?;
        let ended = |outcome| OperatorError::Decided { half, outcome };
        let none = || state.engine.outcome(half).map_or(OperatorError::NotPending(half), ended);
        let pending = state.engine.pending_of(half).ok_or_else(none)?;
        if let Some(outcome) = pending.decided {
            return Err(OperatorError::Decided { half, outcome });
        }
        if pending.checks >= pending.check_max {
            return Err(OperatorError::CheckLimitReached { half, checks: pending.checks });
        }
        state.apply(now, StateMachineInput::CheckNow(half));
        state.history.record(now, half, TxnEventKind::CheckRequested, HistoryEventActor::Operator(by.into()));
        Ok(())
    }

    /// Ends the transaction of a half message as its producer would. The first verdict wins. Respond once the log is
    /// durable up to [`EndResponse::required_offset`].
    pub fn resolve(&self, half: HalfOffset, verdict: Verdict, by: &str) -> Result<EndResponse, EndError> {
        let record = half_at(&self.0.store, half)?.ok_or(VerdictRejection::NoSuchHalf)?;
        let property = |name| record.message.property(name).map(ByteString::from);
        let request = EndRequest {
            half,
            log_offset: record.log_offset,
            producer_group: property(name::PRODUCER_GROUP).ok_or(VerdictRejection::NoSuchHalf)?,
            topic: None,
            transaction_id: property(name::UNIQ_KEY),
            verdict,
        };
        let operator = HistoryEventActor::Operator(by.into());
        let ended = self.0.end(std::slice::from_ref(&request), &operator, None, None).remove(0);
        let EndRequest { producer_group, transaction_id, .. } = request;
        let effect = ended.as_ref().map_or_else(|error| format!("rejected: {error}"), |ended| ended.effect.to_string());
        tracing::warn!(
            target: "audit", operator = by, half = half.0, %verdict, %effect, group = %producer_group,
            transaction = transaction_id.as_deref(), "an operator gave a verdict"
        );
        ended
    }

    /// Lists records of the half topic that cannot be checked or ended, at most a thousand.
    #[must_use]
    pub fn quarantined(&self) -> Vec<QuarantinedHalf> {
        self.0.state.lock().quarantine.named()
    }
}

impl CoordinatorInner {
    fn row(&self, half: HalfOffset) -> Result<Option<PendingHalf>, ReadError> {
        let Some(record) = half_at(&self.store, half)? else { return Ok(None) };
        let pending = pending_at(&mut self.state.lock(), half, self.clock.now());
        Ok(Some(row(half, &record, pending)))
    }

    fn parked_row(&self, copy: &StoredMessage) -> ParkedHalf {
        let (message, state) = (&copy.message, self.state.lock());
        let number = message.property(name::TRANSACTION_CHECK_TIMES).and_then(|checks| checks.parse().ok());
        let copy_state = half::transaction_in(message).map(|key| state.engine.parked_state(copy.queue_offset, &key));
        ParkedHalf {
            copy: copy.queue_offset,
            half: half_in(message),
            summary: summary(copy, client_in(message)),
            checks: number.unwrap_or(0),
            max_checks: read_properties(message).check_max().map_or(state.engine.rules().check_max, u32::from),
            reason: message.property(name::PARKED_REASON).map(str::to_owned),
            state: copy_state.unwrap_or(ParkedCopyState::Parked),
        }
    }
}

/// Returns the open transaction of a half message, with the wall-clock time of its next check.
fn pending_at(state: &mut CoordinatorState, half: HalfOffset, now: UnixMillis) -> Option<PendingTransaction> {
    state.time.at(now);
    state.engine.pending_of(half).map(|it| PendingTransaction { due: state.time.wall(it.due), ..it })
}

fn row(half: HalfOffset, record: &StoredMessage, pending: Option<PendingTransaction>) -> PendingHalf {
    let known = pending.as_ref();
    PendingHalf {
        half,
        summary: summary(record, known.and_then(|pending| Some(pending.client.as_ref()?.to_string()))),
        checks: known.map(|pending| pending.checks),
        max_checks: known.map_or(0, |pending| pending.check_max),
        undelivered: known.map(|pending| pending.attempts),
        next_check_at: known.map(|pending| pending.due),
        decided: known.and_then(|pending| pending.decided),
        half_messages: known.map_or_else(Vec::new, |pending| pending.half_messages.to_vec()),
    }
}

fn summary(record: &StoredMessage, client: Option<String>) -> HalfSummary {
    let message = &record.message;
    let queue = message.property(name::REAL_QUEUE_ID).and_then(|queue| queue.parse().ok());
    HalfSummary {
        log_offset: record.log_offset,
        group: text(message, name::PRODUCER_GROUP),
        transaction_id: text(message, name::UNIQ_KEY),
        shared_id: message.property(name::SHARED_ID).map(str::to_owned),
        part: read_properties(message).part(),
        topic: text(message, name::REAL_TOPIC),
        queue_id: queue.unwrap_or(QueueId(0)),
        keys: text(message, name::KEYS),
        stored_at: first_stored_at(record),
        born_at: message.born_timestamp,
        client,
        born_host: message.born_host.to_string(),
    }
}

fn text(message: &Message, name: &str) -> String {
    message.property(name).unwrap_or_default().to_owned()
}
