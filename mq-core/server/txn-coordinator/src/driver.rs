//! Runs the engine on the store: appends what the engine decides, and reports what is written.
//!
//! One lock covers deciding, appending and reporting, so two verdicts cannot both be first. Nobody waits for the disk
//! under this lock. Callers get the offset that the high watermark has to reach before they respond.

use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::{AppendError, Clock, QueueBounds, ReadError, Store};
use parking_lot::Mutex;

use crate::check_journal::CheckJournal;
use crate::coordinator::{CheckpointError, CoordinatorOptions};
use crate::engine::{StateMachineAction, StateMachineInput, TransactionStateMachine};
use crate::half::{self, QUEUE};
use crate::history::TransactionHistory;
use crate::loader::PendingHalfLoadProgress;
use crate::op::op_record;
use crate::outcomes::TransactionStatsByTopic;
use crate::plan::{self, AppendPlan};
use crate::predecessors::index_copy;
use crate::progress::{CheckConsumerOffsets, DurableCheckOffsets, RetainedOpOffsets};
use crate::quarantine::{Quarantine, QuarantinedHalf};
use crate::recovery::{RecoveredState, half_at, log_offset_in, log_offset_of};
use crate::replay::UncheckpointedReplayState;
use crate::steady_time::MonotonicClock;
use crate::types::{HalfOffset, NotLeader};
use crate::verdict_file::{CheckpointOffsets, NumberedBlock, VerdictFile};

pub(crate) struct CoordinatorInner {
    pub(crate) store: Store,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) options: CoordinatorOptions,
    /// The verdict files of half messages and of copies. The lock lets one checkpoint run at a time.
    pub(crate) verdict_files: Mutex<[VerdictFile; 2]>,
    /// The journal of checks. If both locks are needed, this one is taken before `state`.
    pub(crate) journal: Mutex<CheckJournal>,
    pub(crate) state: Mutex<CoordinatorState>,
}

pub(crate) struct CoordinatorState {
    pub(crate) engine: TransactionStateMachine,
    pub(crate) time: MonotonicClock,
    pub(crate) published: DurableCheckOffsets,
    pub(crate) outcomes: TransactionStatsByTopic,
    pub(crate) history: TransactionHistory,
    pub(crate) quarantine: Quarantine,
    /// Half messages that the start has not read yet.
    pub(crate) loading: Option<PendingHalfLoadProgress>,
    /// Parked copies that the start has not searched for order keys yet.
    pub(crate) unread_copies: Range<QueueOffset>,
    pub(crate) ops: RetainedOpOffsets,
    pub(crate) unsaved_state: UncheckpointedReplayState,
    /// How far the log is replayed. `None`: this coordinator decides, so it knows all records.
    pub(crate) followed: Option<LogOffset>,
    /// Every half message below this one has ended.
    finished: HalfOffset,
    /// The end of the last record that ended a half message or a copy.
    pub(crate) written_to: LogOffset,
    /// The file of copies covers the log up to here.
    copies_saved: LogOffset,
}

impl CoordinatorInner {
    /// Appends the plans and reports them to the engine. Returns the offset that the high watermark has to reach.
    pub(crate) fn write(
        &self,
        state: &mut CoordinatorState,
        plans: &[AppendPlan],
        now: UnixMillis,
    ) -> Result<LogOffset, AppendError> {
        if plans.is_empty() {
            return Ok(state.written_to);
        }
        let groups = plan::groups(plans, now, self.options.store_host);
        let appended = self.store.append(&groups)?;
        for (appended, group) in appended.iter().zip(&groups) {
            let (_, op) = appended.records.last().expect("every group ends with its OP record");
            state.ops.record(*op, &group.ends);
            state.written_to = appended.end;
            for (message, (_, offset)) in group.messages.iter().zip(&appended.records) {
                if message.topic == topic::CHECK_MAX_TIME {
                    index_copy(&mut state.engine, *offset, message);
                }
            }
        }
        for plan in plans {
            for (index, topic) in plan.topics.iter().enumerate() {
                state.outcomes.add(topic, plan.outcome, plan.messages.get(index), now);
            }
            state.apply(now, StateMachineInput::Written(plan.ends.clone(), Some(plan.outcome), appended[0].start));
        }
        Ok(state.written_to)
    }

    /// Appends an OP record that ends nothing if the log is empty. Otherwise the first half message could belong to a
    /// transaction of several messages, and its message would name a half message at offset 0. Independent copies do
    /// that too, so recovery would ignore its followers.
    pub(crate) fn begin_log(&self, state: &mut CoordinatorState) -> Result<(), AppendError> {
        if self.store.end() > LogOffset::ZERO {
            return Ok(());
        }
        let first = op_record(&[], self.clock.now(), self.options.store_host);
        let appended = self.store.append(&[[first]])?;
        let (_, op) = appended[0].records[0];
        state.ops.record(op, &[]);
        Ok(())
    }

    pub(crate) fn checkpoint(&self) -> Result<(), CheckpointError> {
        self.compact_journal().map_err(CheckpointError::Journal)?;
        let mut files = self.verdict_files.lock();
        let [half_messages, copies] = &mut *files;
        let (covered, blocks, copies_covered, copies_blocks, end) = {
            let mut state = self.state.lock();
            let (mut covered, blocks) = state.cover(&self.store, self.clock.now());
            let (copies_covered, copies_blocks) = state.cover_copies(&self.store, &covered);
            covered.copies = if copies_blocks.is_empty() { state.copies_saved } else { covered.log };
            (covered, blocks, copies_covered, copies_blocks, state.written_to)
        };
        // The blocks have verdicts up to this offset, and the file must not know more than the log.
        let durable =
            self.store.wait_for_high_watermark(end, self.options.checkpoint_timeout).map_err(CheckpointError::from);
        let saved = durable.and_then(|()| {
            if !copies_blocks.is_empty() {
                copies.save(&copies_covered, &copies_blocks)?;
            }
            Ok(half_messages.save(&covered, &blocks)?)
        });
        let mut state = self.state.lock();
        if saved.is_err() {
            state.engine.verdicts_mut().mark_unsaved(&blocks);
            state.engine.copies_mut().mark_unsaved(&copies_blocks);
        } else {
            state.copies_saved = covered.copies;
        }
        saved
    }
}

impl CoordinatorState {
    pub(crate) fn new(recovered: RecoveredState, store: &Store, time: MonotonicClock, now: UnixMillis) -> Self {
        let RecoveredState { engine, ops, finished, quarantine, loading, copies_saved, unsaved_state } = recovered;
        let (published, outcomes, history) =
            (DurableCheckOffsets::default(), TransactionStatsByTopic::default(), TransactionHistory::default());
        let written_to = store.visible();
        let copies = store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE);
        let mut state = Self {
            engine,
            time,
            outcomes,
            history,
            quarantine,
            loading,
            unread_copies: copies.min..copies.max,
            ops,
            unsaved_state,
            followed: None,
            finished,
            published,
            written_to,
            copies_saved,
        };
        state.published = DurableCheckOffsets::at(state.progress(store, now));
        if state.loading.as_ref().is_some_and(|loading| loading.next >= loading.end) {
            state.finish_loading();
        }
        state
    }

    /// Fails while the coordinator follows. Everything that appends a decision calls this under the lock.
    pub(crate) fn ensure_leader(&self) -> Result<(), NotLeader> {
        if self.followed.is_some() { Err(NotLeader) } else { Ok(()) }
    }

    pub(crate) fn step(&mut self, now: UnixMillis, mut input: StateMachineInput) -> Vec<StateMachineAction> {
        let steady = self.time.at(now);
        if let StateMachineInput::Stored(half) = &mut input {
            half.stored_at = self.time.to_steady(half.stored_at);
        }
        self.engine.step(steady, input)
    }

    pub(crate) fn apply(&mut self, now: UnixMillis, input: StateMachineInput) {
        let actions = self.step(now, input);
        assert!(actions.is_empty(), "this input leads to no actions: {actions:?}");
    }

    /// Adds a durable record of the half topic to the engine. This is needed, for example, if its sender ends it before
    /// the broker has reported it. False: the record is not a half message, and is quarantined.
    pub(crate) fn track_half(&mut self, record: &StoredMessage, now: UnixMillis) -> bool {
        let offset = HalfOffset::from(record.queue_offset);
        if self.engine.is_open(offset) {
            return true;
        }
        if self.engine.outcome(offset).is_none() {
            self.mark_read(offset);
        }
        self.unsaved_state.moved.note(record);
        match half::read_half(record) {
            Ok(half) => {
                self.apply(now, StateMachineInput::Stored(half));
                if let Some(count) = self.loading.as_mut().and_then(|loading| loading.counts.remove(&offset)) {
                    self.apply(now, StateMachineInput::Counted(offset, count));
                }
                true
            }
            Err(reason) => {
                self.quarantine_half(offset, Some(record.log_offset), reason.to_string(), now);
                false
            }
        }
    }

    pub(crate) fn quarantine_half(&mut self, half: HalfOffset, at: Option<LogOffset>, reason: String, now: UnixMillis) {
        self.quarantine.add(QuarantinedHalf { half, log_offset: at, reason, at: now });
    }

    /// Quarantines a half message that is gone or damaged, so that the others are not affected.
    pub(crate) fn quarantine_lost_half(
        &mut self,
        half: HalfOffset,
        reason: &str,
        now: UnixMillis,
    ) -> Option<StoredMessage> {
        self.quarantine_half(half, None, reason.to_owned(), now);
        self.apply(now, StateMachineInput::Gone(half));
        None
    }

    /// Returns the oldest half message without an outcome.
    pub(crate) fn first_pending(&self) -> Option<HalfOffset> {
        let unread = self.loading.as_ref().map(|loading| loading.next);
        self.engine.first_open().into_iter().chain(unread).min()
    }

    /// Returns how far an Apache broker may skip, with what is written now.
    pub(crate) fn progress(&mut self, store: &Store, now: UnixMillis) -> CheckConsumerOffsets {
        let half_messages = store.queue_bounds(topic::HALF, QUEUE);
        self.finished = self.finished.max(half_messages.min.into());
        while self.finished < half_messages.max.into() && self.has_ended(store, now) {
            self.finished.0 += 1;
        }
        CheckConsumerOffsets { half: self.finished.into(), op: self.ops.first_needed(self.finished) }
    }

    /// Says whether the half message at `finished` has ended, or is not a half message at all.
    fn has_ended(&mut self, store: &Store, now: UnixMillis) -> bool {
        if self.engine.outcome(self.finished).is_some() {
            return true;
        }
        if !self.engine.is_open(self.finished) {
            match half_at(store, self.finished) {
                Ok(Some(record)) if !is_below_high_watermark(store, &record) => return false,
                Ok(Some(record)) => _ = self.track_half(&record, now),
                // The half message is no longer on disk, or not visible yet.
                Ok(None) => {
                    return matches!(log_offset_of(store, self.finished), Ok(Some(at)) if at < store.min_local());
                }
                Err(error) => return !matches!(error, ReadError::Disk(_)),
            }
        }
        !self.engine.is_open(self.finished)
    }

    /// Returns what to save in the verdict file once the log is durable up to `covered.log`.
    fn cover(&mut self, store: &Store, now: UnixMillis) -> (CheckpointOffsets, Vec<NumberedBlock>) {
        // The order matters: a half message in the visible log must be below the queue's end as well.
        let unsaved = self.followed.into_iter().chain(self.unsaved_state.first_needed(&self.engine));
        let log = unsaved.fold(store.visible().min(store.high_watermark()), Ord::min);
        let half_messages = store.queue_bounds(topic::HALF, QUEUE);
        let (first, half) = (HalfOffset::from(half_messages.min), HalfOffset::from(half_messages.max));
        while let Some(gone) = self.engine.first_open().filter(|open| *open < first) {
            self.quarantine_lost_half(gone, "it expired from disk", now);
        }
        let CheckConsumerOffsets { op, .. } = self.progress(store, now);
        let last_half_at =
            half.0.checked_sub(1).and_then(|last| log_offset_of(store, HalfOffset(last)).ok()?).unwrap_or_default();
        let covered =
            CheckpointOffsets { log, half, last_half_at, op, finished: self.finished, first, copies: LogOffset::ZERO };
        self.quarantine.forget_below(first);
        self.unsaved_state.moved.forget_below(first);
        self.engine.verdicts_mut().forget_below(first);
        (covered, self.engine.verdicts_mut().take_changed())
    }

    /// Returns what to save in the file of copies, for the same part of the log.
    fn cover_copies(
        &mut self,
        store: &Store,
        half_messages: &CheckpointOffsets,
    ) -> (CheckpointOffsets, Vec<NumberedBlock>) {
        let QueueBounds { min, max } = store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE);
        let last = max.0.checked_sub(1).map(QueueOffset);
        let last_at = last.and_then(|last| log_offset_in(store, topic::CHECK_MAX_TIME, last).ok()?);
        let last_half_at = last_at.unwrap_or_default();
        let (first, half) = (HalfOffset::from(min), HalfOffset::from(max));
        self.engine.forget_copies_below(min);
        let covered = CheckpointOffsets { half, last_half_at, finished: first, first, ..*half_messages };
        (covered, self.engine.copies_mut().take_changed())
    }
}

pub(crate) fn is_below_high_watermark(store: &Store, record: &StoredMessage) -> bool {
    record.log_offset.plus(u64::from(record.size)) <= store.high_watermark()
}
