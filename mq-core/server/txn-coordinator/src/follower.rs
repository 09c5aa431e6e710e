//! Keeps the transactions ready on a broker that does not decide them: it replays the records that become visible.

use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::topic;
use mq_store::{ReadError, Store};

use crate::coordinator::Coordinator;
use crate::driver::CoordinatorState;
use crate::engine::{CheckCount, StateMachineInput};
use crate::half::QUEUE;
use crate::replay::{LogReplayTargets, is_transaction_record};
use crate::types::{HalfOffset, HalfOffsets};

/// Number of records that are replayed under one lock.
const BATCH: usize = 512;

impl Coordinator {
    /// Says that records will become visible which this coordinator did not write. Call it right after opening. Until
    /// [`Coordinator::lead`], it rejects verdicts and operators' actions, and sends no checks.
    pub fn follow(&self) {
        self.0.state.lock().followed = Some(self.0.store.visible());
    }

    /// Replays the records that have become visible, if this coordinator follows. It may wait for the disk.
    pub fn catch_up(&self) -> Result<(), ReadError> {
        let store = &self.0.store;
        let until = store.visible();
        loop {
            let Some(from) = self.0.state.lock().followed.filter(|from| *from < until) else { return Ok(()) };
            while self.load_batch()? {}
            let is_used =
                [topic::HALF, topic::OP_HALF].iter().any(|name| store.queue_end(name, QUEUE) > QueueOffset::ZERO);
            let records = store.scan_for(from, is_transaction_record).take(if is_used { BATCH } else { 0 });
            let records = records.collect::<Result<Vec<_>, _>>()?;
            let read_to = records.last().map_or(from, |last| last.log_offset.plus(last.size.into()));
            let mut state = self.0.state.lock();
            // Another thread may have replayed them meanwhile.
            if state.followed == Some(from) {
                let now = state.time.at(self.0.clock.now());
                state.skip_expired(store);
                let CoordinatorState { engine, ops, quarantine, unsaved_state, followed, .. } = &mut *state;
                let mut replay = LogReplayTargets { engine, ops, quarantine, unsaved_state };
                records.iter().for_each(|record| replay.record(store, record, now));
                *followed = Some(if records.len() < BATCH { read_to.max(until) } else { read_to });
                replay.end_unnamed(store, now)?;
            }
        }
    }

    /// Ends the decided half messages below `finished`, which the master is done with. Apache's broker stores a half
    /// message again for each check, and writes no OP record for the earlier copies, nor for a half message that it
    /// parks.
    pub fn finish_below(&self, finished: QueueOffset) {
        let (now, mut state) = (self.0.clock.now(), self.0.state.lock());
        let end = HalfOffset::from(finished.min(self.0.store.queue_bounds(topic::HALF, QUEUE).max));
        let mut half = state.engine.first_open().unwrap_or(end);
        while half < end {
            if let Some(outcome) = state.engine.pending_of(half).and_then(|pending| pending.decided) {
                state.apply(
                    now,
                    StateMachineInput::Written(HalfOffsets::from_slice(&[half]), Some(outcome), LogOffset::ZERO),
                );
            }
            half = state.engine.verdicts().next_without(HalfOffset(half.0 + 1), end);
        }
    }

    /// Returns how often each pending half message was checked, if at all.
    #[must_use]
    pub fn counts(&self) -> Vec<(HalfOffset, CheckCount)> {
        self.0.state.lock().engine.counts()
    }

    /// Takes counts of checks from the master. Their half messages must be visible. It may wait for the disk.
    pub fn take_counts(&self, counts: &[(HalfOffset, CheckCount)]) -> Result<(), ReadError> {
        while self.load_batch()? {}
        self.catch_up()?;
        {
            let (now, mut state) = (self.0.clock.now(), self.0.state.lock());
            counts.iter().for_each(|(half, count)| state.apply(now, StateMachineInput::Counted(*half, *count)));
        }
        self.0.save_counts(counts);
        Ok(())
    }

    /// Stops following. The whole log must be visible.
    pub fn lead(&self) -> Result<(), ReadError> {
        self.catch_up()?;
        let mut state = self.0.state.lock();
        state.skip_expired(&self.0.store);
        (state.followed, state.written_to) = (None, self.0.store.end());
        Ok(())
    }
}

impl CoordinatorState {
    /// Moves the tables of outcomes to the starts of their queues. On a new slave, these may be any offsets.
    fn skip_expired(&mut self, store: &Store) {
        self.engine.verdicts_mut().forget_below(store.queue_bounds(topic::HALF, QUEUE).min.into());
        self.engine.forget_copies_below(store.queue_bounds(topic::CHECK_MAX_TIME, QUEUE).min);
    }
}
