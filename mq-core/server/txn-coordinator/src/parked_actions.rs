//! Lets an operator resume or resolve parked transactions.
//!
//! Each copy is used once. Reading a copy, appending the result and noting its use happen under one lock, and a start finds
//! the same in the log.

use std::collections::BTreeSet;
use std::fmt;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_protocol::transaction::TxnEventKind;
use mq_store::{AppendError, QueueBounds, ReadError};

use crate::coordinator::{Coordinator, StoredHalf};
use crate::driver::{CoordinatorInner, CoordinatorState};
use crate::end::{EndError, EndResponse, VerdictEffect};
use crate::engine::{ParkedCopyState, StateMachineInput};
use crate::half::{QUEUE, real_message, transaction_in};
use crate::history::HistoryEventActor;
use crate::parked_copy::{ResumeError, half_in, resumed, rolled_back};
use crate::recovery::copy_at;
use crate::txn_properties::read_properties;
use crate::types::{
    HalfOffset, MessagePartNumber, NotLeader, Outcome, ParkedCopyOutcome, RecordPosition, TransactionKey, TxnErrorKind,
    Verdict,
};

/// How many copies on each side are searched for other messages of the same transaction.
const MIN_SEARCH_DISTANCE: u64 = 64;
/// How many copies on each side are searched while messages of the transaction are missing. An Apache broker parks each
/// message by itself, so they may be far apart.
const MAX_SEARCH_DISTANCE: u64 = 20_000;

/// Half messages that were appended again. Call [`Coordinator::stored`] once the log is durable up to
/// `required_offset`.
#[derive(Debug)]
pub struct ResumeResult {
    pub half_messages: Vec<StoredHalf>,
    pub required_offset: LogOffset,
}

/// Why a copy stays as it is.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ParkedActionError {
    #[error("there is no parked half message p{0}: list the parked ones")]
    NotFound(QueueOffset),
    #[error(transparent)]
    Unusable(#[from] ResumeError),
    #[error("parked half message p{copy} {state}: it can be resumed or resolved once")]
    AlreadyUsed { copy: QueueOffset, state: ParkedCopyState },
    #[error(
        "other messages of the transaction are open again, as half message {0}: resume this one too, and resolve that one"
    )]
    OthersOpen(HalfOffset),
    #[error(
        "only {present} of the transaction's {total} messages are parked: roll it back, or resume it with the others"
    )]
    Incomplete { present: usize, total: u8 },
    #[error("parked half messages cannot be read: {0}")]
    Read(#[from] ReadError),
    #[error("the change could not be written: {0}")]
    Append(#[from] AppendError),
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The message or one of its predecessors cannot be published now.
    #[error(transparent)]
    Commit(EndError),
}

impl From<EndError> for ParkedActionError {
    fn from(error: EndError) -> Self {
        match error {
            EndError::Read(error) => Self::Read(error),
            EndError::Append(error) => Self::Append(error),
            error => Self::Commit(error),
        }
    }
}

impl ParkedActionError {
    #[must_use]
    pub fn kind(&self) -> TxnErrorKind {
        match self {
            Self::NotFound(_) => TxnErrorKind::NotFound,
            Self::AlreadyUsed { .. } | Self::OthersOpen(_) | Self::Incomplete { .. } => {
                TxnErrorKind::FailedPrecondition
            }
            Self::Unusable(_) | Self::Read(_) => TxnErrorKind::Internal,
            Self::Append(_) | Self::NotLeader(_) => TxnErrorKind::Unavailable,
            Self::Commit(error) => error.kind(),
        }
    }
}

impl fmt::Display for ParkedCopyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Parked => f.write_str("waits"),
            Self::Reopened(half) => write!(f, "was resumed and is open, as half message {half}"),
            Self::Resumed => f.write_str("was resumed before"),
            Self::Ended(outcome) => write!(f, "is {outcome} by now"),
        }
    }
}

impl Coordinator {
    /// Opens the transaction of this copy again. All of its parked messages become half messages, with one append.
    pub fn resume(&self, copy: QueueOffset, by: &str) -> Result<ResumeResult, ParkedActionError> {
        let (key, copies) = self.0.copies_with(copy)?;
        let (now, mut state) = (self.0.clock.now(), self.0.state.lock());
        let waiting = state.waiting(copy, &key, copies)?;
        let made = waiting.iter().map(resumed).collect::<Result<Vec<_>, _>>()?;
        // The half messages are independent records. If a crash tears some of them off, their copies still wait and can be
        // resumed.
        let (messages, new): (Vec<[Message; 1]>, Vec<_>) = made.into_iter().map(|(half, new)| ([half], new)).unzip();
        let appended = self.0.store.append(&messages)?;
        waiting.iter().for_each(|copy| {
            state.apply(now, StateMachineInput::CopyEnded(copy.queue_offset, ParkedCopyOutcome::Resumed))
        });
        let mut half_messages = Vec::with_capacity(new.len());
        for (new, appended) in new.into_iter().zip(appended) {
            let (_, at) = appended.records[0];
            // Until the half message is reported as stored, a successor would otherwise take it for published.
            if let Some(digest) = new.order_digest {
                state.engine.index_ordered(RecordPosition::Half(at.into()), digest);
            }
            state.written_to = appended.end;
            state.history.record(now, at.into(), TxnEventKind::Resumed, HistoryEventActor::Operator(by.into()));
            tracing::warn!(target: "audit", operator = by, copy = copy.0, half = at.0, "an operator resumed a transaction");
            half_messages.push(StoredHalf::new(new, &appended, None));
        }
        Ok(ResumeResult { half_messages, required_offset: state.written_to })
    }

    /// Commits or rolls back the transaction of this copy without asking its producer. Respond once the log is durable
    /// up to [`EndResponse::required_offset`].
    pub fn resolve_parked(
        &self,
        copy: QueueOffset,
        verdict: Verdict,
        by: &str,
    ) -> Result<EndResponse, ParkedActionError> {
        let (key, copies) = self.0.copies_with(copy)?;
        if copies.iter().any(|copy| copy.message.property(name::ORDER_AFTER).is_some()) {
            while self.load_batch()? {}
        }
        let (now, mut state) = (self.0.clock.now(), self.0.state.lock());
        let waiting = state.waiting(copy, &key, copies)?;
        let is_set = waiting.iter().any(|copy| part(copy).total > 1);
        if is_set && let Some(half) = state.engine.half_messages_of(&key).first() {
            return Err(ParkedActionError::OthersOpen(*half));
        }
        let (outcome, end) = match verdict {
            Verdict::Commit => (Outcome::Committed, ParkedCopyOutcome::Committed),
            Verdict::Rollback => (Outcome::RolledBack, ParkedCopyOutcome::RolledBack),
            Verdict::Unknown => {
                return Ok(EndResponse { required_offset: LogOffset::ZERO, effect: VerdictEffect::Unknown });
            }
        };
        if verdict == Verdict::Commit {
            check_complete(&waiting)?;
            self.0.commit_predecessors(&mut state, &waiting, None, now)?;
        }
        self.0.end_copies(&mut state, &waiting, end, now)?;
        for copy in &waiting {
            let half = half_in(&copy.message).into_iter();
            half.for_each(|half| {
                state.history.record(
                    now,
                    half,
                    TxnEventKind::VerdictReceived { verdict },
                    HistoryEventActor::Operator(by.into()),
                )
            });
        }
        tracing::warn!(
            target: "audit", operator = by, copy = copy.0, %verdict, transaction = waiting[0].message.property(name::UNIQ_KEY),
            "an operator resolved a parked transaction"
        );
        Ok(EndResponse { required_offset: state.written_to, effect: VerdictEffect::Decided(outcome) })
    }
}

impl CoordinatorInner {
    /// Finds the copies of the transaction to which `named` belongs, in the order of its messages.
    fn copies_with(&self, named: QueueOffset) -> Result<(TransactionKey, Vec<StoredMessage>), ParkedActionError> {
        let first = copy_at(&self.store, named)?.ok_or(ParkedActionError::NotFound(named))?;
        resumed(&first)?;
        let key = transaction_in(&first.message).expect("it could be resumed");
        let is_waiting = |copy| self.state.lock().engine.copies().get(copy).is_none();
        let copies = self.copies_around(named, &key, part(&first).total, vec![first], is_waiting)?;
        Ok((key, copies))
    }

    /// Adds the copies of a transaction on both sides of `center` to `found`, and sorts them by their parts.
    pub(crate) fn copies_around(
        &self,
        center: QueueOffset,
        key: &TransactionKey,
        parts: u8,
        mut found: Vec<StoredMessage>,
        is_waiting: impl Fn(QueueOffset) -> bool,
    ) -> Result<Vec<StoredMessage>, ReadError> {
        if parts == 1 {
            // Equal messages that were parked separately are separate transactions.
            return Ok(found);
        }
        let mut present: BTreeSet<u8> = found.iter().map(|copy| part(copy).number).collect();
        let QueueBounds { min, max } = self.store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE);
        for distance in 1..=MAX_SEARCH_DISTANCE {
            let sides = [center.0.checked_sub(distance), center.0.checked_add(distance)];
            let sides: Vec<_> =
                sides.into_iter().flatten().map(QueueOffset).filter(|at| (min..max).contains(at)).collect();
            if sides.is_empty() || (distance > MIN_SEARCH_DISTANCE && present.len() >= usize::from(parts)) {
                break;
            }
            for at in sides {
                match copy_at(&self.store, at) {
                    Ok(Some(copy)) if transaction_in(&copy.message).as_ref() == Some(key) => {
                        // A renewed part waits under a new number, which may be far away.
                        if is_waiting(at) {
                            present.insert(part(&copy).number);
                        }
                        found.push(copy);
                    }
                    Ok(_) => {}
                    Err(error) if error.damaged_at().is_some() => {
                        tracing::warn!(copy = at.0, %error, "a parked copy is damaged")
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        found.sort_by_key(|copy| (part(copy).number, copy.queue_offset));
        Ok(found)
    }

    /// Commits or rolls back the waiting copies of one transaction, with one append.
    pub(crate) fn end_copies(
        &self,
        state: &mut CoordinatorState,
        waiting: &[StoredMessage],
        end: ParkedCopyOutcome,
        now: UnixMillis,
    ) -> Result<(), EndError> {
        let published = if end == ParkedCopyOutcome::Committed { one_of_each_part(waiting) } else { Vec::new() };
        let mut messages = Vec::with_capacity(waiting.len());
        let mut topics = Vec::with_capacity(published.len());
        for (index, copy) in published.iter().enumerate() {
            let real = real_message(copy, published.len() - index - 1).ok_or(EndError::NoRealTopic)?;
            topics.push(real.message.topic.clone());
            messages.push(self.placed(real, now)?);
        }
        let rest = waiting.iter().filter(|copy| published.iter().all(|other| other.log_offset != copy.log_offset));
        messages.extend(rest.map(|copy| rolled_back(copy, now, self.options.store_host)));
        let appended = self.store.append(std::slice::from_ref(&messages))?.remove(0);
        state.written_to = appended.end;
        appended.records[published.len()..].iter().for_each(|(_, op)| state.ops.record(*op, &[]));
        for (topic, message) in topics.iter().zip(&messages) {
            state.outcomes.add(topic, Outcome::Committed, Some(message), now);
        }
        for copy in waiting {
            state.apply(now, StateMachineInput::CopyEnded(copy.queue_offset, end));
        }
        Ok(())
    }
}

impl CoordinatorState {
    /// Returns those of the copies that wait for an operator. Fails if the named one does not, or if the coordinator
    /// follows.
    fn waiting(
        &self,
        named: QueueOffset,
        key: &TransactionKey,
        mut copies: Vec<StoredMessage>,
    ) -> Result<Vec<StoredMessage>, ParkedActionError> {
        self.ensure_leader()?;
        match self.engine.parked_state(named, key) {
            ParkedCopyState::Parked => {}
            state => return Err(ParkedActionError::AlreadyUsed { copy: named, state }),
        }
        copies.retain(|copy| self.engine.parked_state(copy.queue_offset, key) == ParkedCopyState::Parked);
        Ok(copies)
    }
}

/// Returns the copies that a commit publishes. `waiting` is sorted by parts, and may have a part twice.
fn one_of_each_part(waiting: &[StoredMessage]) -> Vec<&StoredMessage> {
    let mut copies: Vec<_> = waiting.iter().collect();
    copies.dedup_by_key(|copy| part(copy).number);
    copies
}

/// Fails unless `waiting` has all messages of its transaction.
pub(crate) fn check_complete(waiting: &[StoredMessage]) -> Result<(), ParkedActionError> {
    let present = one_of_each_part(waiting).len();
    let total = waiting.iter().map(|copy| part(copy).total).max().unwrap_or(1);
    if present < usize::from(total) { Err(ParkedActionError::Incomplete { present, total }) } else { Ok(()) }
}

pub(crate) fn part(copy: &StoredMessage) -> MessagePartNumber {
    read_properties(&copy.message).part()
}
