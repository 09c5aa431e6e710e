//! Rebuilds the engine from the log: the verdict file says where to begin, the records say what happened since.

use std::collections::{BTreeMap, HashMap};
use std::io;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::{QueueBounds, ReadError, Store};

use crate::engine::{CheckCount, CheckSettingsAndLimits, StateMachineInput, TransactionStateMachine};
use crate::half::QUEUE;
use crate::loader::PendingHalfLoadProgress;
use crate::progress::RetainedOpOffsets;
use crate::quarantine::Quarantine;
use crate::replay::{LogReplayTargets, UncheckpointedReplayState, is_transaction_record};
use crate::types::{HalfOffset, Outcome, ParkedCopyOutcome};
use crate::verdict_file::{CheckpointOffsets, VerdictFile};
use crate::verdicts::{OutcomeTable, ParkedCopyOutcomeTable};

/// How many ended half messages a start reads back. Their older copies may still lack an OP record, and must not be
/// published again.
const MAX_RECALLED: u64 = 10_000;

pub(crate) struct RecoveredState {
    pub(crate) engine: TransactionStateMachine,
    pub(crate) ops: RetainedOpOffsets,
    /// Every half message below this one has ended.
    pub(crate) finished: HalfOffset,
    pub(crate) quarantine: Quarantine,
    /// The half messages that are read later, while the broker serves.
    pub(crate) loading: Option<PendingHalfLoadProgress>,
    /// The file of copies covers the log up to here.
    pub(crate) copies_saved: LogOffset,
    pub(crate) unsaved_state: UncheckpointedReplayState,
}

/// The contents of the verdict file and of the file of copies.
pub(crate) struct SavedVerdicts {
    pub(crate) covered: CheckpointOffsets,
    pub(crate) verdicts: OutcomeTable,
    pub(crate) copies: ParkedCopyOutcomeTable,
}

/// Loads both files. `None`: one is missing, damaged or belongs to another log, so the whole log has to be read.
pub(crate) fn load(
    store: &Store,
    verdicts: &mut VerdictFile,
    copies: &mut VerdictFile,
) -> io::Result<Option<SavedVerdicts>> {
    let saved = verdicts.load::<Outcome>()?.filter(|(covered, _)| matches_log(store, topic::HALF, covered));
    let Some((covered, verdicts)) = saved else { return Ok(None) };
    if covered.copies == LogOffset::ZERO {
        let copies = ParkedCopyOutcomeTable::starting_at(store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE).min);
        return Ok(Some(SavedVerdicts { covered, verdicts, copies }));
    }
    let loaded = copies.load::<ParkedCopyOutcome>()?.filter(|(loaded, _)| loaded.log >= covered.copies);
    let loaded = loaded.filter(|(loaded, _)| matches_log(store, topic::CHECK_MAX_TIME, loaded));
    Ok(loaded.map(|(_, copies)| SavedVerdicts { covered, verdicts, copies }))
}

pub(crate) fn rebuild(
    store: &Store,
    saved: Option<SavedVerdicts>,
    counts: HashMap<HalfOffset, CheckCount>,
    rules: CheckSettingsAndLimits,
    now: UnixMillis,
) -> Result<RecoveredState, ReadError> {
    let first = HalfOffset::from(store.queue_bounds(topic::HALF, QUEUE).min);
    if let Some(SavedVerdicts { covered, verdicts, copies }) = saved {
        let ops = RetainedOpOffsets::starting_at(covered.op, covered.half);
        let mut recovered = RecoveredState::new(rules.clone(), verdicts, copies, ops, covered.finished.max(first));
        recovered.copies_saved = covered.copies;
        // Remember all ended transactions until everything is read, because a half message that is read late needs the
        // verdict that its transaction got meanwhile.
        recovered.engine.remember(usize::MAX);
        recovered.recall(store, first, covered.half, now)?;
        let replayed = recovered.replay_from(store, covered.log, now);
        match replayed.and_then(|()| recovered.replay().end_unnamed(store, now)) {
            Ok(()) => {
                recovered.count(&counts, now);
                recovered.defer_loading(covered.half, counts);
                return Ok(recovered);
            }
            Err(error) => tracing::warn!(%error, "the verdict file does not fit the log; the whole log is read"),
        }
    }
    let copies = ParkedCopyOutcomeTable::starting_at(store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE).min);
    let mut recovered =
        RecoveredState::new(rules, OutcomeTable::starting_at(first), copies, RetainedOpOffsets::default(), first);
    let mut from = LogOffset::ZERO;
    while let Err(error) = recovered.replay_from(store, from, now) {
        let Some(at) = error.damaged_at() else { return Err(error) };
        tracing::error!(%error, "a damaged record is skipped; commits after it may be shown as rolled back");
        let Some(next) = next_record(store, at)? else { break };
        from = next;
    }
    recovered.replay().end_unnamed(store, now)?;
    recovered.quarantine_damaged(store, now);
    recovered.count(&counts, now);
    recovered.engine.reset_counters();
    Ok(recovered)
}

/// Finds the first half message or OP record after `damaged`, where reading can continue.
fn next_record(store: &Store, damaged: LogOffset) -> Result<Option<LogOffset>, ReadError> {
    let mut next: Option<LogOffset> = None;
    for topic in [topic::HALF, topic::OP_HALF] {
        let QueueBounds { min, max } = store.queue_bounds(topic, QUEUE);
        let (mut low, mut high) = (min, max);
        while low < high {
            let middle = QueueOffset(low.0.midpoint(high.0));
            match store.entry(topic, QUEUE, middle)? {
                Some(entry) if entry.log_offset > damaged => high = middle,
                _ => low = middle.plus(1),
            }
        }
        let found = store.entry(topic, QUEUE, low)?.map(|entry| entry.log_offset);
        next = next.into_iter().chain(found).min();
    }
    Ok(next)
}

/// Says whether the file was made from this log, and the log still has everything that the file covers of this topic.
fn matches_log(store: &Store, topic: &str, covered: &CheckpointOffsets) -> bool {
    let last = covered.half.0.checked_sub(1).map(QueueOffset);
    let last_at = last.and_then(|last| log_offset_in(store, topic, last).ok()?);
    // After a power cut, a master may show less than it had committed.
    let visible = store.queue_bounds(topic, QUEUE).max;
    covered.log <= store.visible()
        && QueueOffset::from(covered.half) <= visible
        && last_at.is_none_or(|at| at == covered.last_half_at)
}

impl RecoveredState {
    fn new(
        rules: CheckSettingsAndLimits,
        verdicts: OutcomeTable,
        copies: ParkedCopyOutcomeTable,
        ops: RetainedOpOffsets,
        finished: HalfOffset,
    ) -> Self {
        let mut engine = TransactionStateMachine::new(rules, verdicts);
        *engine.copies_mut() = copies;
        let (quarantine, copies_saved, unsaved_state) =
            (Quarantine::default(), LogOffset::ZERO, UncheckpointedReplayState::default());
        Self { engine, ops, finished, quarantine, loading: None, copies_saved, unsaved_state }
    }

    /// Remembers the keys of the last half messages that have a verdict in the file.
    fn recall(&mut self, store: &Store, first: HalfOffset, end: HalfOffset, now: UnixMillis) -> Result<(), ReadError> {
        for half in (first.0.max(end.0.saturating_sub(MAX_RECALLED))..end.0).map(HalfOffset) {
            if self.engine.outcome(half).is_none() {
                continue;
            }
            match half_at(store, half) {
                Ok(Some(record)) => _ = self.replay().track_half(&record, now),
                Ok(None) => {}
                // The half message has ended, so it matters only if one of its copies is still open.
                Err(error) if error.damaged_at().is_some() => {
                    tracing::warn!(half = half.0, %error, "an ended half message is damaged")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Leaves half messages without a verdict in the file to be read while the broker serves.
    fn defer_loading(&mut self, end: HalfOffset, counts: HashMap<HalfOffset, CheckCount>) {
        self.engine.reset_counters();
        let next = self.engine.verdicts().next_without(self.finished, end);
        let left = self.engine.verdicts().count_without(next, end).saturating_sub(self.engine.pending_below(end));
        let counts = counts.into_iter().filter(|(half, _)| !self.engine.is_open(*half)).collect();
        self.loading = Some(PendingHalfLoadProgress { next, end, left, counts });
    }

    fn count(&mut self, counts: &HashMap<HalfOffset, CheckCount>, now: UnixMillis) {
        for (half, count) in counts.iter().filter(|(half, _)| self.engine.is_open(**half)).collect::<BTreeMap<_, _>>() {
            self.replay().apply(StateMachineInput::Counted(*half, *count), now);
        }
    }

    /// Names the damaged half messages after the whole log was read: those that are neither open nor ended.
    fn quarantine_damaged(&mut self, store: &Store, now: UnixMillis) {
        let end = HalfOffset::from(store.queue_bounds(topic::HALF, QUEUE).max);
        let mut half = self.engine.verdicts().next_without(self.finished, end);
        while half < end {
            if !self.engine.is_open(half)
                && let Err(error) = half_at(store, half)
            {
                self.replay().quarantine_half(half, error.damaged_at(), error.to_string(), now);
            }
            half = self.engine.verdicts().next_without(HalfOffset(half.0 + 1), end);
        }
    }

    fn replay_from(&mut self, store: &Store, from: LogOffset, now: UnixMillis) -> Result<(), ReadError> {
        for record in store.scan_for(from, is_transaction_record) {
            self.replay().record(store, &record?, now);
        }
        Ok(())
    }

    fn replay(&mut self) -> LogReplayTargets<'_> {
        LogReplayTargets {
            engine: &mut self.engine,
            ops: &mut self.ops,
            quarantine: &mut self.quarantine,
            unsaved_state: &mut self.unsaved_state,
        }
    }
}

pub(crate) fn log_offset_of(store: &Store, half: HalfOffset) -> Result<Option<LogOffset>, ReadError> {
    log_offset_in(store, topic::HALF, half.into())
}

pub(crate) fn log_offset_in(store: &Store, topic: &str, at: QueueOffset) -> Result<Option<LogOffset>, ReadError> {
    Ok(store.entry(topic, QUEUE, at)?.map(|entry| entry.log_offset))
}

/// Reads the copy at this place of the topic of parked half messages. `None`: it is not on disk.
pub(crate) fn copy_at(store: &Store, copy: QueueOffset) -> Result<Option<StoredMessage>, ReadError> {
    log_offset_in(store, topic::CHECK_MAX_TIME, copy)?.map_or(Ok(None), |at| store.read(at))
}

/// Reads the half message at this offset of the half queue. `None`: it is not on disk.
pub(crate) fn half_at(store: &Store, half: HalfOffset) -> Result<Option<StoredMessage>, ReadError> {
    log_offset_of(store, half)?.map_or(Ok(None), |at| store.read(at))
}
