//! Applies records of the log to the engine, at a start and on a slave.
//!
//! The engine gets the inputs of normal operation, in the order of the log. A real message is the verdict of a half
//! message if its PREPARED_TX_OFFSET, group, id and body match. This holds even without an OP record, which is missing
//! after a torn commit, or if an Apache broker still had it in memory. The first tick then appends the missing records.

use std::collections::HashMap;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::record_view::RecordView;
use mq_protocol::{sys_flag, topic};
use mq_store::{QueueBounds, ReadError, Store};

use crate::engine::{StateMachineInput, TransactionStateMachine};
use crate::half::{QUEUE, is_resumed, read_half, transaction_in};
use crate::moved_half::MovedHalfTable;
use crate::op::{ended_by, outcome_in};
use crate::parked_copy::half_in;
use crate::predecessors::index_copy;
use crate::progress::RetainedOpOffsets;
use crate::quarantine::{Quarantine, QuarantinedHalf};
use crate::recovery::{half_at, log_offset_in};
use crate::types::{HalfOffset, Outcome, ParkedCopyOutcome, TransactionKey};

/// The parts of the coordinator that records change.
pub(crate) struct LogReplayTargets<'s> {
    pub(crate) engine: &'s mut TransactionStateMachine,
    pub(crate) ops: &'s mut RetainedOpOffsets,
    pub(crate) quarantine: &'s mut Quarantine,
    pub(crate) unsaved_state: &'s mut UncheckpointedReplayState,
}

/// State from replayed records that the verdict files cannot hold yet.
#[derive(Default)]
pub(crate) struct UncheckpointedReplayState {
    /// Transactions whose copies before this place were resumed or published by an Apache broker, whose records do not name
    /// the copies.
    unnamed: HashMap<TransactionKey, LogOffset>,
    /// The places of real messages and parked copies whose OP record is missing.
    without_op: HashMap<HalfOffset, LogOffset>,
    pub(crate) moved: MovedHalfTable,
}

impl UncheckpointedReplayState {
    /// Returns the first record that the next start has to read again. Without it, its OP record would mean a rollback.
    pub(crate) fn first_needed(&mut self, engine: &TransactionStateMachine) -> Option<LogOffset> {
        self.without_op.retain(|half, _| engine.is_open(*half));
        self.without_op.values().min().copied()
    }
}

/// Says whether [`LogReplayTargets::record`] needs a record.
pub(crate) fn is_transaction_record(record: &RecordView<'_>) -> bool {
    matches!(record.topic, topic::HALF | topic::OP_HALF | topic::CHECK_MAX_TIME)
        || sys_flag::transaction_bits(record.sys_flag) == sys_flag::TRANSACTION_COMMIT
}

/// Reads the half message from which a real message or parked copy was made. Records that name no half message have the
/// offset zero, where a half message with the same id may be, so the body is compared as well.
fn source_half(store: &Store, derived: &Message) -> Option<StoredMessage> {
    let half = store.read(derived.prepared_transaction_offset).ok()??;
    let is_equal = |name| half.message.property(name) == derived.property(name);
    let is_source = is_equal(name::PRODUCER_GROUP) && is_equal(name::UNIQ_KEY) && half.message.body == derived.body;
    (half.message.topic == topic::HALF && is_source).then_some(half)
}

impl LogReplayTargets<'_> {
    pub(crate) fn record(&mut self, store: &Store, record: &StoredMessage, now: UnixMillis) {
        let message = &record.message;
        if message.topic == topic::HALF && message.queue_id == QUEUE {
            self.reopen(store, record, now);
            self.track_half(record, now);
        } else if message.topic == topic::OP_HALF && message.queue_id == QUEUE {
            self.end_copy(store, message, ParkedCopyOutcome::RolledBack, now);
            let ends = ended_by(message);
            self.ops.record(record.queue_offset, &ends);
            for half in &ends {
                self.ensure_loaded(store, *half, now);
                self.unsaved_state.without_op.remove(half);
            }
            let input = match outcome_in(message) {
                Some(outcome) => StateMachineInput::Closed(ends.into(), outcome),
                None => StateMachineInput::Written(ends.into(), None, record.log_offset),
            };
            self.apply(input, now);
        } else if message.topic == topic::CHECK_MAX_TIME {
            self.parked(store, record, now);
        } else if sys_flag::transaction_bits(message.sys_flag) == sys_flag::TRANSACTION_COMMIT {
            self.published(store, record, now);
        }
    }

    fn decided(&mut self, half: HalfOffset, outcome: Outcome, by: &StoredMessage, now: UnixMillis) {
        self.unsaved_state.without_op.entry(half).or_insert(by.log_offset);
        self.apply(StateMachineInput::Decided(half, outcome, by.log_offset), now);
    }

    fn parked(&mut self, store: &Store, copy: &StoredMessage, now: UnixMillis) {
        index_copy(self.engine, copy.queue_offset, &copy.message);
        // A copy that was stored again parks no half message. Neither does one whose half message is deleted.
        let is_deleted = (1..store.min_local().0).contains(&copy.message.prepared_transaction_offset.0);
        if is_deleted || self.end_copy(store, &copy.message, ParkedCopyOutcome::Resumed, now) {
            return;
        }
        let Some(key) = transaction_in(&copy.message) else { return };
        // Apache's copies do not say which half message they are of.
        let is_named = copy.message.prepared_transaction_offset != LogOffset::ZERO || half_in(&copy.message).is_some();
        let half = match source_half(store, &copy.message) {
            Some(half) if is_named => self.open_half(&half, now),
            _ => self.engine.half_messages_of(&key).first().copied(),
        };
        half.into_iter().for_each(|half| self.decided(half, Outcome::Parked, copy, now));
    }

    /// Handles a committed message. It was made from a half message, or by an operator from a parked copy.
    fn published(&mut self, store: &Store, record: &StoredMessage, now: UnixMillis) {
        let Some(source) = source_half(store, &record.message) else {
            self.end_copy(store, &record.message, ParkedCopyOutcome::Committed, now);
            return;
        };
        let open = self.open_half(&source, now);
        let half = HalfOffset::from(source.queue_offset);
        let decided = || self.engine.pending_of(half)?.decided;
        if self.engine.outcome(half).or_else(decided) == Some(Outcome::Parked) {
            // An Apache broker published a half message that it had parked.
            self.unsaved_state.unnamed.extend(transaction_in(&source.message).map(|key| (key, record.log_offset)));
        }
        open.into_iter().for_each(|half| self.decided(half, Outcome::Committed, record, now));
    }

    /// Handles a half message that an operator made from a copy.
    fn reopen(&mut self, store: &Store, half: &StoredMessage, now: UnixMillis) {
        let is_named = self.end_copy(store, &half.message, ParkedCopyOutcome::Resumed, now);
        if !is_named && is_resumed(&half.message) {
            self.unsaved_state.unnamed.extend(transaction_in(&half.message).map(|key| (key, half.log_offset)));
        }
    }

    /// Notes the use of a copy, which a record names in PREPARED_TX_OFFSET. False: the record was not made from a copy.
    fn end_copy(&mut self, store: &Store, derived: &Message, end: ParkedCopyOutcome, now: UnixMillis) -> bool {
        let at = derived.prepared_transaction_offset;
        if at == LogOffset::ZERO {
            return false;
        }
        let Ok(Some(copy)) = store.read(at) else { return false };
        let is_copy = copy.message.topic == topic::CHECK_MAX_TIME && copy.message.queue_id == QUEUE;
        if is_copy {
            self.apply(StateMachineInput::CopyEnded(copy.queue_offset, end), now);
        }
        is_copy
    }

    /// Finds the copies of [`UncheckpointedReplayState::unnamed`] and notes their use.
    pub(crate) fn end_unnamed(&mut self, store: &Store, now: UnixMillis) -> Result<(), ReadError> {
        let QueueBounds { min, max } = store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE);
        let mut next =
            if self.unsaved_state.unnamed.is_empty() { max } else { self.engine.copies().next_without(min, max) };
        while next < max {
            let at = log_offset_in(store, topic::CHECK_MAX_TIME, next)?;
            let copy = at.and_then(|at| store.read(at).ok()?);
            let until = copy.as_ref().and_then(|copy| self.unsaved_state.unnamed.get(&transaction_in(&copy.message)?));
            if copy.as_ref().is_some_and(|copy| until.is_some_and(|until| copy.log_offset < *until)) {
                self.apply(StateMachineInput::CopyEnded(next, ParkedCopyOutcome::Resumed), now);
            }
            next = self.engine.copies().next_without(next.plus(1), max);
        }
        self.unsaved_state.unnamed = HashMap::new();
        Ok(())
    }

    /// Returns the offset of a half message if it is open. It may not have been read yet.
    fn open_half(&mut self, half: &StoredMessage, now: UnixMillis) -> Option<HalfOffset> {
        let offset = HalfOffset::from(half.queue_offset);
        if !self.engine.is_open(offset) {
            self.track_half(half, now);
        }
        self.engine.is_open(offset).then_some(offset)
    }

    /// Reads a half message that the file covers, because a record names it.
    fn ensure_loaded(&mut self, store: &Store, half: HalfOffset, now: UnixMillis) {
        if self.engine.is_open(half) || self.engine.outcome(half).is_some() {
            return;
        }
        if let Ok(Some(record)) = half_at(store, half) {
            self.track_half(&record, now);
        }
    }

    pub(crate) fn track_half(&mut self, record: &StoredMessage, now: UnixMillis) -> bool {
        self.unsaved_state.moved.note(record);
        match read_half(record) {
            Ok(half) => self.apply(StateMachineInput::Stored(half), now),
            Err(reason) => {
                self.quarantine_half(record.queue_offset.into(), Some(record.log_offset), reason.to_string(), now);
                return false;
            }
        }
        true
    }

    pub(crate) fn quarantine_half(
        &mut self,
        half: HalfOffset,
        log_offset: Option<LogOffset>,
        reason: String,
        at: UnixMillis,
    ) {
        self.quarantine.add(QuarantinedHalf { half, log_offset, reason, at });
    }

    pub(crate) fn apply(&mut self, input: StateMachineInput, now: UnixMillis) {
        let actions = self.engine.step(now, input);
        assert!(actions.is_empty(), "this input leads to no actions: {actions:?}");
    }
}
