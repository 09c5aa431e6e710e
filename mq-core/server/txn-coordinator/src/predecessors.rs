//! Commits the open or parked predecessors of an ordered message before that message.
//!
//! A sender reads the predecessor under a database lock, so the commit of a message proves that of its predecessor. Each
//! predecessor has an append of its own, oldest first. So a failed write or a crash leaves a prefix of the order, and a
//! long chain holds the bodies of only one transaction in memory.

use std::collections::HashSet;

use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_protocol::transaction::TxnEventKind;
use mq_store::ReadError;

use crate::driver::{CoordinatorInner, CoordinatorState, is_below_high_watermark};
use crate::end::{EndError, TopicCheck, check_topic};
use crate::engine::{StateMachineAction, TransactionStateMachine};
use crate::half::{QUEUE, is_resumed, transaction_in};
use crate::history::HistoryEventActor;
use crate::parked_actions::{check_complete, part};
use crate::parked_copy::half_in;
use crate::recovery::{copy_at, log_offset_in};
use crate::txn_properties::{order_id_of, predecessor_of};
use crate::types::{HalfOffset, Outcome, ParkedCopyOutcome, PredecessorCandidate, RecordPosition, VerdictRejection};

/// A depth-first walk. A set has a predecessor for each of its keys, so the links form a graph.
struct PredecessorWalk {
    successor: RecordPosition,
    visited: HashSet<RecordPosition>,
    steps: Vec<WalkStep>,
}

impl PredecessorWalk {
    /// Returns the records whose commit waits for the current step.
    fn path(&self) -> impl Iterator<Item = RecordPosition> {
        self.steps.iter().filter_map(|step| match step {
            WalkStep::Visit(_) => None,
            WalkStep::Commit(candidate) => Some(candidate.position),
        })
    }
}

enum WalkStep {
    Visit(PredecessorCandidate),
    Commit(PredecessorCandidate),
}

/// Lets successors find a parked copy, if it has an order key.
pub(crate) fn index_copy(engine: &mut TransactionStateMachine, offset: QueueOffset, copy: &Message) {
    if let Some(id) = order_id_of(copy) {
        engine.index_ordered(RecordPosition::Parked(offset), id.digest());
    }
}

impl CoordinatorState {
    /// Looks up the direct predecessors of these records. A predecessor that is not found has been published.
    pub(crate) fn predecessors(
        &self,
        records: &[StoredMessage],
    ) -> Result<Vec<PredecessorCandidate>, VerdictRejection> {
        let mut candidates = Vec::new();
        for id in records.iter().filter_map(|record| predecessor_of(&record.message)) {
            if !self.is_loaded() {
                return Err(VerdictRejection::PredecessorsNotLoaded);
            }
            for position in self.engine.order_index().find(id.digest()) {
                candidates.push(PredecessorCandidate { position, id: id.clone() });
            }
        }
        Ok(candidates)
    }

    /// Returns the positions of all records that a commit of `records` ends.
    fn members(&self, records: &[StoredMessage]) -> Vec<RecordPosition> {
        match position_of(&records[0]) {
            RecordPosition::Half(half) => {
                self.engine.half_messages_with(half).into_iter().map(RecordPosition::Half).collect()
            }
            RecordPosition::Parked(_) => records.iter().map(position_of).collect(),
        }
    }
}

impl CoordinatorInner {
    /// Commits all undecided predecessors of the transaction that has the records `successor`. After an error, that
    /// transaction must not be published.
    pub(crate) fn commit_predecessors(
        &self,
        state: &mut CoordinatorState,
        successor: &[StoredMessage],
        check: Option<TopicCheck<'_>>,
        now: UnixMillis,
    ) -> Result<(), EndError> {
        let members = state.members(successor);
        let mut walk = PredecessorWalk {
            successor: position_of(&successor[0]),
            visited: members.iter().copied().collect(),
            steps: state.predecessors(successor)?.into_iter().rev().map(WalkStep::Visit).collect(),
        };
        while let Some(step) = walk.steps.pop() {
            if let Err(error) = self.take_step(state, &mut walk, &step, check, now) {
                let (WalkStep::Visit(blocker) | WalkStep::Commit(blocker)) = step;
                for blocked in walk.path().chain(members) {
                    state.engine.set_blocker(blocked, blocker.clone());
                }
                return Err(error);
            }
        }
        Ok(())
    }

    fn take_step(
        &self,
        state: &mut CoordinatorState,
        walk: &mut PredecessorWalk,
        step: &WalkStep,
        check: Option<TopicCheck<'_>>,
        now: UnixMillis,
    ) -> Result<(), EndError> {
        match step {
            WalkStep::Visit(candidate) if walk.visited.contains(&candidate.position) => {}
            WalkStep::Visit(candidate) => {
                let Some(records) = self.predecessor_records(state, candidate, now)? else { return Ok(()) };
                if let Some(check) = check {
                    records.iter().try_for_each(|record| check_topic(check, record))?;
                }
                walk.visited.extend(state.members(&records));
                walk.steps.push(WalkStep::Commit(candidate.clone()));
                walk.steps.extend(state.predecessors(&records)?.into_iter().rev().map(WalkStep::Visit));
                // While one predecessor cannot be published, each new transaction of its key lengthens the chain. Visit
                // that known blocker first, so that the commit fails without reading the whole chain.
                walk.steps.extend(state.engine.order_index().blocker_of(candidate.position).map(WalkStep::Visit));
            }
            WalkStep::Commit(candidate) => {
                let event = TxnEventKind::PublishedBySuccessor { successor: walk.successor };
                for half in self.commit_predecessor(state, candidate.position, now)? {
                    state.history.record(now, half, event, HistoryEventActor::Broker);
                }
            }
        }
        Ok(())
    }

    /// Reads the records of a predecessor's transaction. `None`: the candidate has nothing to publish.
    fn predecessor_records(
        &self,
        state: &mut CoordinatorState,
        candidate: &PredecessorCandidate,
        now: UnixMillis,
    ) -> Result<Option<Vec<StoredMessage>>, EndError> {
        let Some(record) = self.read_predecessor(state, candidate.position)? else { return Ok(None) };
        if order_id_of(&record.message).as_ref() != Some(&candidate.id) {
            return Ok(None);
        }
        let not_ready = VerdictRejection::PredecessorNotReady(candidate.position);
        let has_invisible_copies = self.visible_copies_end() < self.store.queue_end(topic::CHECK_MAX_TIME, QUEUE);
        let has_parts_elsewhere = match candidate.position {
            RecordPosition::Half(_) => {
                // The broker may not have reported a resumed half message yet.
                if is_below_high_watermark(&self.store, &record) {
                    state.track_half(&record, now);
                }
                match self.records_to_publish(state, &record) {
                    Err(EndError::Rejected(VerdictRejection::Incomplete { .. })) => {}
                    Err(EndError::Rejected(VerdictRejection::Contrary(Outcome::RolledBack))) => return Ok(None),
                    Err(EndError::Rejected(_)) => return Err(not_ready.into()),
                    records => return records,
                }
                is_resumed(&record.message) || !self.waiting_parts(state, &record)?.is_empty()
            }
            RecordPosition::Parked(_) => {
                let waiting = self.waiting_parts(state, &record)?;
                if check_complete(&waiting).is_ok() {
                    return Ok(Some(waiting));
                }
                transaction_in(&record.message).is_some_and(|key| state.engine.count_of(&key) > 0)
            }
        };
        // The broker had all parts before the database committed. So if the others are neither open nor parked, the set
        // was published, and these are late copies.
        if has_parts_elsewhere || has_invisible_copies { Err(not_ready.into()) } else { Ok(None) }
    }

    /// Reads the half messages that a commit of `named` publishes. `None`: they are published already.
    pub(crate) fn records_to_publish(
        &self,
        state: &CoordinatorState,
        named: &StoredMessage,
    ) -> Result<Option<Vec<StoredMessage>>, EndError> {
        let own = HalfOffset::from(named.queue_offset);
        let Some(StateMachineAction::Commit { copies, .. }) = state.engine.commit_action(own)? else { return Ok(None) };
        let mut records = vec![named.clone()];
        for half in copies.into_iter().filter(|half| *half != own) {
            records.push(state.unsaved_state.moved.read(&self.store, half)?.ok_or(VerdictRejection::NoSuchHalf)?);
        }
        Ok(Some(records))
    }

    /// Publishes a transaction whose own predecessors are published. Returns its half messages.
    fn commit_predecessor(
        &self,
        state: &mut CoordinatorState,
        position: RecordPosition,
        now: UnixMillis,
    ) -> Result<Vec<HalfOffset>, EndError> {
        let not_ready = VerdictRejection::PredecessorNotReady(position);
        let record = self.read_predecessor(state, position)?.ok_or(not_ready)?;
        match position {
            RecordPosition::Half(half) => {
                let Ok(Some(StateMachineAction::Commit { copies, ends })) = state.engine.commit_action(half) else {
                    return Err(not_ready.into());
                };
                let plan = self.commit_plan(state, &record, &copies, ends, now)?;
                self.write(state, std::slice::from_ref(&plan), now)?;
                Ok(plan.ends.into_vec())
            }
            RecordPosition::Parked(copy) => {
                let waiting = self.waiting_parts(state, &record)?;
                check_complete(&waiting).map_err(|_| not_ready)?;
                self.end_copies(state, &waiting, ParkedCopyOutcome::Committed, now)?;
                tracing::info!(copy = copy.0, "a parked transaction was published by the commit of a successor");
                Ok(waiting.iter().filter_map(|copy| half_in(&copy.message)).collect())
            }
        }
    }

    /// Reads a record of the index. `None`: it is a parked copy that is lost, and must not block its key for ever. A lost
    /// half message is an error until its next check quarantines it.
    fn read_predecessor(
        &self,
        state: &CoordinatorState,
        position: RecordPosition,
    ) -> Result<Option<StoredMessage>, EndError> {
        let record = match position {
            RecordPosition::Half(half) => state.unsaved_state.moved.read(&self.store, half)?,
            RecordPosition::Parked(copy) => match copy_at(&self.store, copy) {
                Err(error) if error.damaged_at().is_some() => {
                    tracing::error!(copy = copy.0, %error, "a parked copy is damaged; its order key continues without it");
                    return Ok(None);
                }
                Ok(None) if self.is_copy_deleted(copy)? => return Ok(None),
                record => record?,
            },
        };
        // A record that was just parked or resumed is not visible yet.
        Ok(Some(record.ok_or(VerdictRejection::PredecessorNotReady(position))?))
    }

    fn is_copy_deleted(&self, copy: QueueOffset) -> Result<bool, ReadError> {
        Ok(copy < self.store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE).min
            || log_offset_in(&self.store, topic::CHECK_MAX_TIME, copy)?.is_some_and(|at| at < self.store.min_local()))
    }

    fn visible_copies_end(&self) -> QueueOffset {
        self.store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE).max
    }

    /// Returns the waiting copies of the transaction of a half message or copy, in the order of their parts.
    fn waiting_parts(&self, state: &CoordinatorState, record: &StoredMessage) -> Result<Vec<StoredMessage>, EndError> {
        let key = transaction_in(&record.message).ok_or(EndError::NoRealTopic)?;
        let (center, known) = match position_of(record) {
            RecordPosition::Parked(copy) => (copy, vec![record.clone()]),
            RecordPosition::Half(_) => (self.visible_copies_end(), Vec::new()),
        };
        let is_waiting = |copy| state.engine.copies().get(copy).is_none();
        let mut copies = self.copies_around(center, &key, part(record).total, known, is_waiting)?;
        copies.retain(|copy| is_waiting(copy.queue_offset));
        Ok(copies)
    }
}

fn position_of(record: &StoredMessage) -> RecordPosition {
    if record.message.topic == topic::HALF {
        RecordPosition::Half(record.queue_offset.into())
    } else {
        RecordPosition::Parked(record.queue_offset)
    }
}
