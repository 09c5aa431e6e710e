//! Reads the committed control records in their order, and returns what they change. It begins at the last snapshot, so
//! that it also undoes what this replica changed as a master and could not commit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, ReplicaId};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::{QueueEnd, ReadError, Store};
use serde_json::Value;

use super::record::{AUDIT, ControlRecord, RECORDS, ReplicatedTableName, SNAPSHOTS};
use crate::tables::merge_patch;

/// Limit of records whose changes are returned together.
const MAX_BATCH_RECORDS: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlReplayError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(
        "the control record at log offset {at} is of a newer version of Checkback than {}; upgrade this broker \
         ({reason})",
        env!("CARGO_PKG_VERSION")
    )]
    Unknown { at: LogOffset, reason: String },
}

/// What a batch of records changes.
#[derive(Default)]
pub(crate) struct ControlReplayBatch {
    /// The changed tables, each as a whole.
    pub(crate) tables: Vec<(ReplicatedTableName, Value)>,
    /// The changed entries of large tables that are not in `tables`, each as an object. A removed entry is null.
    pub(crate) entries: Vec<(ReplicatedTableName, Value)>,
    /// True if `offsets` replace all consumer offsets.
    pub(crate) has_all_offsets: bool,
    pub(crate) offsets: Vec<Bytes>,
    pub(crate) queue_ends: Vec<QueueEnd>,
    pub(crate) checks: Vec<(u64, u16, u32)>,
    pub(crate) audit: Vec<(LogOffset, ReplicaId, Value)>,
}

#[derive(Default)]
pub(crate) struct ControlRecordReplayer {
    /// `None` before the first batch.
    next: Option<QueueOffset>,
    next_audit: QueueOffset,
    tables: BTreeMap<ReplicatedTableName, Value>,
    changed: BTreeSet<ReplicatedTableName>,
    changed_entries: BTreeMap<ReplicatedTableName, BTreeSet<String>>,
    /// The consumer offsets of a snapshot that has not ended.
    all_offsets: Option<Vec<Bytes>>,
}

impl ControlRecordReplayer {
    /// Reads the next batch. `None`: there is no new record. Records before `start_of_group` are skipped. After an
    /// error, the caller begins with another [`ControlRecordReplayer`].
    pub(crate) fn next(
        &mut self,
        store: &Store,
        start_of_group: LogOffset,
    ) -> Result<Option<ControlReplayBatch>, ControlReplayError> {
        let next = match self.next {
            Some(next) => next,
            None => last_snapshot(store, start_of_group)?.map_or(QueueOffset::ZERO, |snapshot| snapshot.first),
        };
        let mut replayed = None;
        for (queue, next) in [(RECORDS, next), (AUDIT, self.next_audit)] {
            let first = next.max(store.queue_bounds(topic::CONTROL, queue).min);
            for offset in (first.0..).take(MAX_BATCH_RECORDS).map(QueueOffset) {
                let Some((at, record)) = read(store, queue, offset)? else { break };
                let replayed = replayed.get_or_insert_default();
                if at >= start_of_group {
                    self.take(at, record, replayed);
                }
                match queue {
                    AUDIT => self.next_audit = offset.plus(1),
                    _ => self.next = Some(offset.plus(1)),
                }
            }
        }
        let changed = std::mem::take(&mut self.changed);
        let mut changed_entries = std::mem::take(&mut self.changed_entries);
        changed_entries.retain(|name, _| !changed.contains(name));
        let entries =
            changed_entries.into_iter().filter_map(|(name, keys)| Some((name, self.entries(name, keys)?))).collect();
        let tables = changed.into_iter().filter_map(|name| Some((name, self.tables.get(&name)?.clone()))).collect();
        Ok(replayed.map(|replayed| ControlReplayBatch { tables, entries, ..replayed }))
    }

    fn entries(&self, name: ReplicatedTableName, keys: BTreeSet<String>) -> Option<Value> {
        let all = self.tables.get(&name)?.get(name.entries_key()?)?;
        let with_value = |key: String| {
            let value = all.get(&key).cloned().unwrap_or_default();
            (key, value)
        };
        Some(Value::Object(keys.into_iter().map(with_value).collect()))
    }

    fn take(&mut self, at: LogOffset, record: ControlRecord, replayed: &mut ControlReplayBatch) {
        match record {
            ControlRecord::EpochOpened { .. }
            | ControlRecord::FileOpened
            | ControlRecord::Format(_)
            | ControlRecord::TopicDeleted(..)
            | ControlRecord::TimersImported(_)
            | ControlRecord::DeadLetters(_)
            | ControlRecord::Pack(_)
            | ControlRecord::Scheduler(_)
            | ControlRecord::PackList(_)
            | ControlRecord::SerializedTable(..) => {}
            ControlRecord::SnapshotBegin => self.all_offsets = Some(Vec::new()),
            ControlRecord::AllOffsets(part) => self.all_offsets.iter_mut().for_each(|parts| parts.push(part.clone())),
            ControlRecord::SnapshotEnd { .. } => {
                if let Some(all) = self.all_offsets.take() {
                    (replayed.has_all_offsets, replayed.offsets) = (true, all);
                }
            }
            ControlRecord::OffsetChanges(changes) => replayed.offsets.push(changes),
            ControlRecord::Table(name, table) => {
                self.tables.insert(name, table);
                self.changed.insert(name);
            }
            ControlRecord::Patch(name, patch) => {
                // A new replica may see patches before its first snapshot, which includes them.
                if let Some(table) = self.tables.get_mut(&name) {
                    if let Some(keys) = patched_entries(name, &patch) {
                        self.changed_entries.entry(name).or_default().extend(keys);
                    } else {
                        self.changed.insert(name);
                    }
                    merge_patch::apply(table, patch);
                }
            }
            ControlRecord::QueueEnds(ends) => replayed.queue_ends.extend(ends),
            ControlRecord::Checks(counts) => replayed.checks.extend(counts),
            ControlRecord::Audit(writer, line) => replayed.audit.push((at, writer, line)),
        }
    }
}

/// Returns the entries that a patch changes, if it changes nothing else but the table's version.
fn patched_entries(name: ReplicatedTableName, patch: &Value) -> Option<Vec<String>> {
    let entries_key = name.entries_key()?;
    let entries = patch.get(entries_key)?.as_object()?;
    let has_only_entries = patch.as_object()?.keys().all(|key| key == entries_key || key == "dataVersion");
    has_only_entries.then(|| entries.keys().cloned().collect())
}

/// Where a snapshot begins.
pub(crate) struct ControlSnapshotPosition {
    first: QueueOffset,
    pub(crate) at: LogOffset,
    /// The start of its writer's local log.
    pub(crate) log_start: LogOffset,
}

/// Finds the group's last committed snapshot of which this log has all.
pub(crate) fn last_snapshot(
    store: &Store,
    start_of_group: LogOffset,
) -> Result<Option<ControlSnapshotPosition>, ControlReplayError> {
    let Some(last) = store.queue_bounds(topic::CONTROL, SNAPSHOTS).max.0.checked_sub(1) else { return Ok(None) };
    let Some((_, ControlRecord::SnapshotEnd { first, log_start })) = read(store, SNAPSHOTS, QueueOffset(last))? else {
        return Ok(None);
    };
    let at = store.log_offset(topic::CONTROL, RECORDS, first)?.filter(|at| *at >= start_of_group);
    Ok(at.map(|at| ControlSnapshotPosition { first, at, log_start }))
}

/// Returns the start of its writer's local log, if this record completes a snapshot.
pub(crate) fn log_start_of_snapshot(stored: &StoredMessage) -> Result<Option<LogOffset>, ControlReplayError> {
    if stored.message.topic != topic::CONTROL || stored.message.queue_id != SNAPSHOTS {
        return Ok(None);
    }
    match ControlRecord::read(&stored.message) {
        Ok(ControlRecord::SnapshotEnd { log_start, .. }) => Ok(Some(log_start)),
        Ok(_) => Ok(None),
        Err(reason) => Err(ControlReplayError::Unknown { at: stored.log_offset, reason }),
    }
}

/// Returns true if the log has a snapshot of the group, committed or not.
pub(crate) fn has_snapshot(store: &Store, start_of_group: LogOffset) -> Result<bool, ControlReplayError> {
    let is_pending = store.queue_end(topic::CONTROL, SNAPSHOTS) > store.queue_bounds(topic::CONTROL, SNAPSHOTS).max;
    Ok(is_pending || last_snapshot(store, start_of_group)?.is_some())
}

/// Returns true if a record from the last snapshot on names a user, committed or not.
pub(crate) fn has_users(store: &Store, start_of_group: LogOffset) -> Result<bool, ControlReplayError> {
    // The mark may move meanwhile. Taken first, it leaves no gap between the queue and the scan.
    let visible = store.visible();
    let first = last_snapshot(store, start_of_group)?.map_or(QueueOffset::ZERO, |snapshot| snapshot.first);
    let mut next = first.max(store.queue_bounds(topic::CONTROL, RECORDS).min);
    while let Some((_, record)) = read(store, RECORDS, next)? {
        if names_user(&record) {
            return Ok(true);
        }
        next = next.plus(1);
    }
    for stored in store.scan_written(visible, |record| record.topic == topic::CONTROL) {
        let stored = stored?;
        let at = stored.log_offset;
        // A scan may also return a record of another topic, after it has corrected it.
        if &*stored.message.topic == topic::CONTROL {
            let record = ControlRecord::read(&stored.message);
            if names_user(&record.map_err(|reason| ControlReplayError::Unknown { at, reason })?) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

pub(super) fn names_user(record: &ControlRecord) -> bool {
    match record {
        ControlRecord::Table(ReplicatedTableName::Users, json)
        | ControlRecord::Patch(ReplicatedTableName::Users, json) => {
            json.get("users").and_then(Value::as_object).is_some_and(|users| !users.is_empty())
        }
        _ => false,
    }
}

fn read(
    store: &Store,
    queue: QueueId,
    offset: QueueOffset,
) -> Result<Option<(LogOffset, ControlRecord)>, ControlReplayError> {
    let Some(entry) = store.entry(topic::CONTROL, queue, offset)? else { return Ok(None) };
    let Some(stored) = store.read(entry.log_offset)? else { return Ok(None) };
    let at = stored.log_offset;
    Ok(Some((at, ControlRecord::read(&stored.message).map_err(|reason| ControlReplayError::Unknown { at, reason })?)))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::time::Duration;

    use mq_auth::{UserTable, UserType};
    use mq_protocol::ids::UnixMillis;
    use mq_store::{ManualClock, MemoryBackend, StoreOptions};

    use super::*;
    use crate::control::ControlRecorder;

    #[test]
    fn replay_fails_when_a_snapshot_has_a_newer_format() {
        let clock = Arc::new(ManualClock::at(UnixMillis(1)));
        let options = StoreOptions { segment_bytes: 64 << 10, ..StoreOptions::default() };
        let (store, _) = Store::open(Arc::new(MemoryBackend::default()), options, clock.clone()).unwrap();
        let recorder = ControlRecorder::new(store.clone(), SocketAddr::from(([127, 0, 0, 1], 1)), clock);
        for (format, is_unknown) in [(mq_store::FORMAT, false), (mq_store::FORMAT + 1, true)] {
            recorder.snapshot(Vec::new(), vec![ControlRecord::Format(format)]).unwrap();
            store.flush().unwrap();
            let replayed = ControlRecordReplayer::default().next(&store, LogOffset::ZERO);
            assert_eq!(matches!(replayed, Err(ControlReplayError::Unknown { .. })), is_unknown, "format {format}");
        }
    }

    #[test]
    fn first_user_is_found_before_and_after_its_record_is_committed() {
        let clock = Arc::new(ManualClock::at(UnixMillis(1)));
        let committed = Some(LogOffset::ZERO);
        let options = StoreOptions { segment_bytes: 64 << 10, committed, ..StoreOptions::default() };
        let (store, _) = Store::open(Arc::new(MemoryBackend::default()), options, clock.clone()).unwrap();
        let recorder = ControlRecorder::new(store.clone(), SocketAddr::from(([127, 0, 0, 1], 1)), clock);
        let before_and_after_commit = || {
            let before = has_users(&store, LogOffset::ZERO).unwrap();
            store.set_committed(store.end());
            store.wait_for_high_watermark(store.end(), Duration::from_secs(60)).unwrap();
            [before, has_users(&store, LogOffset::ZERO).unwrap()]
        };
        let mut users = UserTable::default();
        recorder.table(ReplicatedTableName::Users, &users);
        recorder.snapshot(Vec::new(), Vec::new()).unwrap();
        assert_eq!(before_and_after_commit(), [false, false]);

        users.add_user("alice", "correct-horse-battery", UserType::Super).unwrap();
        recorder.table(ReplicatedTableName::Users, &users);
        assert_eq!(before_and_after_commit(), [true, true]);

        recorder.snapshot(Vec::new(), Vec::new()).unwrap();
        assert_eq!(before_and_after_commit(), [true, true]);
    }
}
