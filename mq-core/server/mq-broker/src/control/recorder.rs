//! Appends a master's control records. If one cannot be appended, the next snapshot makes up for it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::ids::LogOffset;
use mq_protocol::topic;
use mq_store::{AppendError, AppendPriority, Clock, Store};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;

use super::record::{AUDIT, ControlRecord, RECORDS, ReplicatedTableName, SNAPSHOTS};
use crate::tables::durable_table::{LazyTableJson, TableUpdate};
use crate::tables::merge_patch;

/// A snapshot follows this many records, because a start replays all since the last one.
const RECORDS_PER_SNAPSHOT: usize = 4096;
/// Limit of queues in one record. They take less than 150 KiB, even with the longest names.
const MAX_QUEUES_PER_RECORD: usize = 512;

pub(crate) struct ControlRecorder {
    store: Store,
    host: SocketAddr,
    clock: Arc<dyn Clock>,
    state: Mutex<ControlRecorderState>,
}

#[derive(Default)]
struct ControlRecorderState {
    tables: BTreeMap<ReplicatedTableName, Value>,
    /// The tables that report their own patches.
    patched_tables: BTreeMap<ReplicatedTableName, LazyTableJson>,
    /// The end of the last snapshot. `None`: the log lacks changes, or has no snapshot of this master.
    snapshot_end: Option<LogOffset>,
    since_snapshot: usize,
    /// The start of the local log that the last snapshot names.
    log_start: LogOffset,
    /// The size of the queue ends in the last attempt at a snapshot. It is the estimate for the next one.
    queue_ends_bytes: usize,
}

impl ControlRecorder {
    pub(crate) fn new(store: Store, host: SocketAddr, clock: Arc<dyn Clock>) -> Self {
        Self { store, host, clock, state: Mutex::default() }
    }

    /// Records how a table has changed. Before the first snapshot it only keeps the table.
    pub(crate) fn table(&self, name: ReplicatedTableName, table: &impl Serialize) {
        let table = serde_json::to_value(table).expect("tables have text keys and printable values");
        self.update(name, TableUpdate::Whole(table));
    }

    /// Like [`Self::table`], for a table that may know its own change.
    pub(crate) fn update(&self, name: ReplicatedTableName, update: TableUpdate) {
        let mut state = self.state.lock();
        let patch = match update {
            TableUpdate::Whole(table) => {
                let patch = state.tables.get(&name).and_then(|former| merge_patch::between(former, &table));
                state.tables.insert(name, table);
                patch
            }
            TableUpdate::Patched { table, patch } => {
                state.patched_tables.insert(name, table);
                patch
            }
        };
        if state.snapshot_end.is_some()
            && let Some(patch) = patch
        {
            let _ = self.append(&mut state, &ControlRecord::Patch(name, patch));
        }
    }

    pub(crate) fn record(&self, record: &ControlRecord) -> Result<(), AppendError> {
        self.append(&mut self.state.lock(), record)
    }

    fn append(&self, state: &mut ControlRecorderState, record: &ControlRecord) -> Result<(), AppendError> {
        state.since_snapshot += 1;
        let queue = if matches!(record, ControlRecord::Audit(..)) { AUDIT } else { RECORDS };
        let appended = self.store.append(&[[record.message(queue, self.host, self.clock.now())]]);
        appended.map(drop).inspect_err(|_| state.snapshot_end = None)
    }

    /// Returns true if a snapshot is due. Each file of the log gets one, because a new replica may begin with any of
    /// them.
    pub(crate) fn wants_snapshot(&self) -> bool {
        let file_of = |offset: LogOffset| offset.0 / self.store.segment_bytes();
        let state = self.state.lock();
        state.since_snapshot >= RECORDS_PER_SNAPSHOT
            || state.snapshot_end.map(file_of) != Some(file_of(self.store.end()))
    }

    /// Returns true if files were deleted since the last snapshot, so that a restore would download more than it needs.
    pub(crate) fn has_log_start_moved(&self) -> bool {
        self.state.lock().log_start != self.store.min_local()
    }

    /// Records all tables, all consumer `offsets`, the ends of all queues and the `others`.
    pub(crate) fn snapshot(&self, offsets: Vec<Bytes>, others: Vec<ControlRecord>) -> Result<(), AppendError> {
        let mut state = self.state.lock();
        state.snapshot_end = None;
        let tables = state.tables.iter().map(|(name, table)| ControlRecord::Table(*name, table.clone()));
        let patched = state.patched_tables.iter().map(|(name, json)| ControlRecord::SerializedTable(*name, json()));
        let format = std::iter::once(ControlRecord::Format(mq_store::FORMAT));
        let parts =
            format.chain(tables).chain(patched).chain(offsets.into_iter().map(ControlRecord::AllOffsets)).chain(others);
        let log_start = self.store.min_local();
        let ends = ControlRecord::SnapshotEnd { first: self.store.queue_end(topic::CONTROL, RECORDS), log_start };
        let now = self.clock.now();
        let message = |record: ControlRecord| [record.message(RECORDS, self.host, now)];
        let begins = message(ControlRecord::SnapshotBegin);
        let mut messages: Vec<_> = parts.map(message).collect();
        let last = [RECORDS, SNAPSHOTS].map(|queue| [ends.message(queue, self.host, now)]);
        // Without this check, each attempt on a full disk would leave its first record in the reserve.
        let known = messages.iter().chain(&last).chain([&begins]);
        let known_bytes: usize = known.map(|[message]| message.record_bytes()).sum();
        self.store.check_reserve(AppendPriority::Control, known_bytes + state.queue_ends_bytes)?;
        // The queues are read after this append. So a replica whose log has the snapshot also has every message that it
        // misses.
        self.store.append(&[begins])?;
        let queues: Vec<_> = self.queue_ends().into_iter().map(message).collect();
        state.queue_ends_bytes = queues.iter().map(|[message]| message.record_bytes()).sum();
        messages.extend(queues.into_iter().chain(last));
        let appended = self.store.append(&messages)?;
        (state.snapshot_end, state.since_snapshot) = (appended.last().map(|last| last.end), 0);
        state.log_start = log_start;
        Ok(())
    }

    fn queue_ends(&self) -> Vec<ControlRecord> {
        let queues: Vec<_> = self.store.topics().iter().flat_map(|topic| self.store.queue_ends(topic)).collect();
        queues.chunks(MAX_QUEUES_PER_RECORD).map(|part| ControlRecord::QueueEnds(part.to_vec())).collect()
    }
}

#[cfg(test)]
mod tests {
    use mq_protocol::ids::UnixMillis;
    use mq_store::{ManualClock, MemoryBackend, StoreOptions};

    use super::*;

    #[test]
    fn snapshot_that_does_not_fit_appends_nothing() {
        let clock = Arc::new(ManualClock::at(UnixMillis(1)));
        let options = StoreOptions { segment_bytes: 64 << 10, ..StoreOptions::default() };
        let (store, _) = Store::open(Arc::new(MemoryBackend::default()), options, clock.clone()).expect("opened");
        let recorder = ControlRecorder::new(store.clone(), SocketAddr::from(([127, 0, 0, 1], 1)), clock);
        recorder.snapshot(Vec::new(), Vec::new()).expect("there is room");
        store.set_min_free_bytes(u64::MAX);
        let end = store.end();
        let offsets = vec![Bytes::from(vec![7; 40 << 10]); 2];
        recorder.snapshot(offsets.clone(), Vec::new()).expect_err("it needs another file");
        assert_eq!(store.end(), end);
        store.set_min_free_bytes(0);
        recorder.snapshot(offsets, Vec::new()).expect("there is room again");
    }
}
