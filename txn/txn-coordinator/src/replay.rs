//! Tells the engine what records of the log say, at a start and on a slave.
//!
//! The engine gets the inputs of normal operation, in the order of the log. A real message is the verdict of a half if its
//! PREPARED_TX_OFFSET and its transaction match. This holds even without an OP record, which is missing after a torn
//! commit, or if an Apache broker still had it in memory. The first tick then appends the missing records.

use std::collections::HashMap;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::record_view::RecordView;
use mq_protocol::{sys_flag, topic};
use mq_store::{Bounds, ReadError, Store};

use crate::engine::{Engine, Input};
use crate::half::{QUEUE, read_half, transaction_in};
use crate::op::ended_by;
use crate::progress::OpRecords;
use crate::quarantine::{Quarantine, QuarantinedHalf};
use crate::recovery::{half_at, place_in, place_of};
use crate::types::{CopyEnd, HalfOffset, Outcome, TransactionKey};

/// The parts of the coordinator that records change.
pub(crate) struct Replay<'s> {
    pub(crate) engine: &'s mut Engine,
    pub(crate) ops: &'s mut OpRecords,
    pub(crate) quarantine: &'s mut Quarantine,
    pub(crate) unfinished: &'s mut Unfinished,
}

/// What replayed records said, and the verdict files cannot hold yet.
#[derive(Default)]
pub(crate) struct Unfinished {
    /// Transactions whose copies before this place were resumed or published by an Apache broker, whose records do not name
    /// the copies.
    unnamed: HashMap<TransactionKey, LogOffset>,
    /// The places of real messages and parked copies whose OP record is missing.
    without_op: HashMap<HalfOffset, LogOffset>,
}

impl Unfinished {
    /// Returns the first record that the next start has to read again. Without it, its OP record would mean a rollback.
    pub(crate) fn first_needed(&mut self, engine: &Engine) -> Option<LogOffset> {
        self.without_op.retain(|half, _| engine.is_open(*half));
        self.without_op.values().min().copied()
    }
}

/// Says whether [`Replay::record`] needs a record.
pub(crate) fn says_something(record: &RecordView<'_>) -> bool {
    matches!(record.topic, topic::HALF | topic::OP_HALF | topic::CHECK_MAX_TIME)
        || sys_flag::transaction_bits(record.sys_flag) == sys_flag::TRANSACTION_COMMIT
}

impl Replay<'_> {
    pub(crate) fn record(&mut self, store: &Store, record: &StoredMessage, now: UnixMillis) {
        let message = &record.message;
        if message.topic == topic::HALF && message.queue_id == QUEUE {
            self.reopen(store, record, now);
            self.learn(record, now);
        } else if message.topic == topic::OP_HALF && message.queue_id == QUEUE {
            self.end_copy(store, message, CopyEnd::RolledBack, now);
            let ends = ended_by(message);
            self.ops.note(record.queue_offset, &ends);
            for half in &ends {
                self.know(store, *half, now);
                self.unfinished.without_op.remove(half);
            }
            self.tell(Input::Written(ends.into(), None), now);
        } else if message.topic == topic::CHECK_MAX_TIME {
            let half = self.half_of_copy(store, message, now).or_else(|| {
                // Apache's copies do not say which half they are of.
                let of = transaction_in(message)?;
                self.engine.halves_of(&of).first().copied()
            });
            half.into_iter().for_each(|half| self.decided(half, Outcome::Parked, record, now));
        } else if sys_flag::transaction_bits(message.sys_flag) == sys_flag::TRANSACTION_COMMIT {
            match self.half_of_copy(store, message, now) {
                Some(half) => {
                    self.note_if_parked(half, record);
                    self.decided(half, Outcome::Committed, record, now);
                }
                None => self.published(store, record, now),
            }
        }
    }

    fn decided(&mut self, half: HalfOffset, outcome: Outcome, by: &StoredMessage, now: UnixMillis) {
        self.unfinished.without_op.entry(half).or_insert(by.log_offset);
        self.tell(Input::Decided(half, outcome), now);
    }

    /// Handles a message whose half is not open. An operator published a copy, or an Apache broker published a half that it
    /// had parked.
    fn published(&mut self, store: &Store, record: &StoredMessage, now: UnixMillis) {
        if self.end_copy(store, &record.message, CopyEnd::Committed, now) {
            return;
        }
        let half = store.read(record.message.prepared_transaction_offset).ok().flatten();
        let half = half.filter(|half| half.message.topic == topic::HALF);
        half.into_iter().for_each(|half| self.note_if_parked(half.queue_offset.into(), record));
    }

    fn note_if_parked(&mut self, half: HalfOffset, record: &StoredMessage) {
        let decided = || self.engine.pending_of(half)?.decided;
        if self.engine.outcome(half).or_else(decided) == Some(Outcome::Parked) {
            self.unfinished.unnamed.extend(transaction_in(&record.message).map(|of| (of, record.log_offset)));
        }
    }

    /// Handles a half that an operator made from a copy.
    fn reopen(&mut self, store: &Store, half: &StoredMessage, now: UnixMillis) {
        let is_named = self.end_copy(store, &half.message, CopyEnd::Resumed, now);
        if !is_named && read_half(half).is_ok_and(|half| half.resumes) {
            self.unfinished.unnamed.extend(transaction_in(&half.message).map(|of| (of, half.log_offset)));
        }
    }

    /// Notes the use of a copy, which a record names in PREPARED_TX_OFFSET. False: the record was not made from a copy.
    fn end_copy(&mut self, store: &Store, made: &Message, end: CopyEnd, now: UnixMillis) -> bool {
        let at = made.prepared_transaction_offset;
        if at == LogOffset::ZERO {
            return false;
        }
        let Ok(Some(copy)) = store.read(at) else { return false };
        let is_copy = copy.message.topic == topic::CHECK_MAX_TIME && copy.message.queue_id == QUEUE;
        if is_copy {
            self.tell(Input::CopyEnded(copy.queue_offset, end), now);
        }
        is_copy
    }

    /// Finds the copies of [`Unfinished::unnamed`] and notes their use.
    pub(crate) fn end_unnamed(&mut self, store: &Store, now: UnixMillis) -> Result<(), ReadError> {
        let Bounds { min, max } = store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE);
        let mut next =
            if self.unfinished.unnamed.is_empty() { max } else { self.engine.copies().next_without(min, max) };
        while next < max {
            let at = place_in(store, topic::CHECK_MAX_TIME, next)?;
            let copy = at.and_then(|at| store.read(at).ok()?);
            let until = copy.as_ref().and_then(|copy| self.unfinished.unnamed.get(&transaction_in(&copy.message)?));
            if copy.as_ref().is_some_and(|copy| until.is_some_and(|until| copy.log_offset < *until)) {
                self.tell(Input::CopyEnded(next, CopyEnd::Resumed), now);
            }
            next = self.engine.copies().next_without(next.plus(1), max);
        }
        self.unfinished.unnamed = HashMap::new();
        Ok(())
    }

    /// Finds the open half from which a real message or parked copy was made.
    fn half_of_copy(&mut self, store: &Store, copy: &Message, now: UnixMillis) -> Option<HalfOffset> {
        let of = transaction_in(copy)?;
        let at = copy.prepared_transaction_offset;
        let lies_there = |half: &&HalfOffset| place_of(store, **half).is_ok_and(|place| place == Some(at));
        if let Some(half) = self.engine.halves_of(&of).iter().find(lies_there) {
            return Some(*half);
        }
        // The half may not have been read yet.
        let half = store.read(at).ok()??;
        let is_half = half.message.topic == topic::HALF && transaction_in(&half.message)? == of;
        let offset = HalfOffset::from(half.queue_offset);
        (is_half && self.learn(&half, now) && self.engine.is_open(offset)).then_some(offset)
    }

    /// Reads a half that the file covers, because a record names it.
    fn know(&mut self, store: &Store, half: HalfOffset, now: UnixMillis) {
        if self.engine.is_open(half) || self.engine.outcome(half).is_some() {
            return;
        }
        if let Ok(Some(record)) = half_at(store, half) {
            self.learn(&record, now);
        }
    }

    pub(crate) fn learn(&mut self, record: &StoredMessage, now: UnixMillis) -> bool {
        match read_half(record) {
            Ok(half) => self.tell(Input::Stored(half), now),
            Err(reason) => {
                self.put_aside(record.queue_offset.into(), Some(record.log_offset), reason.to_string(), now);
                return false;
            }
        }
        true
    }

    pub(crate) fn put_aside(
        &mut self,
        half: HalfOffset,
        log_offset: Option<LogOffset>,
        reason: String,
        at: UnixMillis,
    ) {
        self.quarantine.add(QuarantinedHalf { half, log_offset, reason, at });
    }

    pub(crate) fn tell(&mut self, input: Input, now: UnixMillis) {
        let actions = self.engine.step(now, input);
        assert!(actions.is_empty(), "facts lead to no actions: {actions:?}");
    }
}
