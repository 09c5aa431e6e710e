//! Stores open half messages and parked copies again before their log file is deleted, so that they wait without
//! keeping the log.
//!
//! A new parked copy names the old one in PREPARED_TX_OFFSET, like everything that is made from a copy. So the old one
//! counts as used, also after a start and on a slave.
//!
//! A new half message joins its transaction like one that was sent twice. An OP record then ends the old one as parked,
//! which decides nothing. If a crash tears that record off, both stay open, and a commit publishes one of them.

use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::record::{Message, StoredMessage};

use crate::coordinator::Coordinator;
use crate::engine::{CheckCount, StateMachineInput};
use crate::moved_half::{first_stored_at, moved};
use crate::op::{op_record, set_outcome};
use crate::parked_actions::ParkedActionError;
use crate::predecessors::index_copy;
use crate::recovery::{copy_at, half_at};
use crate::types::{HalfOffset, Outcome, ParkedCopyOutcome};

impl Coordinator {
    /// Counts the open half messages below this offset of their queue.
    #[must_use]
    pub fn pending_below(&self, end: QueueOffset) -> usize {
        self.0.state.lock().engine.pending_below(end.into())
    }

    /// Appends the half messages of the oldest open transaction again, if it begins below `end` of the log and its
    /// sender's verdict is overdue. Returns its new offset with its count of checks. The log has to be committed before
    /// the old records are deleted.
    pub fn renew_oldest_open(&self, end: LogOffset) -> Result<Option<(HalfOffset, CheckCount)>, ParkedActionError> {
        let store = &self.0.store;
        let now = self.0.clock.now();
        let state = self.0.state.lock();
        let Some(first) = state.engine.first_open() else { return Ok(None) };
        let members = state.engine.half_messages_with(first);
        drop(state);
        let mut old = Vec::new();
        for half in &members {
            let Some(record) = half_at(store, *half)? else { return Ok(None) };
            old.push(record);
        }

        let mut state = self.0.state.lock();
        state.ensure_leader()?;
        let Some((open, count)) = state.engine.pending_of(first).zip(state.engine.count(first)) else {
            return Ok(None);
        };
        let is_due = old[0].log_offset < end && now.since(first_stored_at(&old[0])) >= state.engine.rules().timeout;
        if !is_due || state.loading.is_some() || open.decided.is_some() || open.half_messages != members {
            return Ok(None);
        }
        let mut op = op_record(&members, now, self.0.options.store_host);
        set_outcome(&mut op, Outcome::Parked);
        let Some(copies) = old.iter().map(moved).collect::<Option<Vec<_>>>() else { return Ok(None) };
        let groups: Vec<[Message; 1]> = copies.into_iter().chain([op]).map(|message| [message]).collect();
        let appended = store.append_deliveries(&groups, || Some(old[0].log_offset))?;
        let (op, copies) = appended.split_last().expect("the OP record is there");
        for ([message], copy) in groups.into_iter().zip(copies) {
            let (log_offset, queue_offset) = copy.records[0];
            let size = message.record_bytes() as u32;
            state.track_half(
                &StoredMessage { message, queue_offset, log_offset, store_timestamp: copy.store_timestamp, size },
                now,
            );
        }
        state.ops.record(op.records[0].1, &members);
        state.written_to = op.end;
        state.apply(now, StateMachineInput::Closed(members, Outcome::Parked));
        let counted = (HalfOffset::from(copies[0].records[0].1), count);
        state.apply(now, StateMachineInput::Counted(counted.0, counted.1));
        drop(state);
        self.0.save_counts(&[counted]);
        Ok(Some(counted))
    }

    /// Appends the waiting copies below `end` of the log again, under new numbers, and returns how many there were. Sync
    /// the log before the old ones are deleted.
    pub fn renew_parked(&self, end: LogOffset) -> Result<usize, ParkedActionError> {
        let mut renewed = 0;
        while let Some(number) = self.first_waiting_copy()
            && let Some(copy) = copy_at(&self.0.store, number)?.filter(|copy| copy.log_offset < end)
        {
            let mut state = self.0.state.lock();
            if state.engine.copies().get(number).is_some() {
                // An operator has used it meanwhile.
                continue;
            }
            let message = Message { prepared_transaction_offset: copy.log_offset, ..copy.message };
            let appended = self.0.store.append(&[std::slice::from_ref(&message)])?.remove(0);
            state.written_to = appended.end;
            index_copy(&mut state.engine, appended.records[0].1, &message);
            state.apply(self.0.clock.now(), StateMachineInput::CopyEnded(number, ParkedCopyOutcome::Resumed));
            renewed += 1;
        }
        Ok(renewed)
    }
}
