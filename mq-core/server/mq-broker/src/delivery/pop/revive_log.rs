//! Reads the revive topic into the engine, moves the groups' offsets with it, and notes how far it has read.

use mq_protocol::body::PopCheckpointRecord;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::{self, StoredMessage};
use mq_protocol::topic;
use mq_store::{PullLimits, ReadError};
use tracing::{error, warn};

use super::engine::{GroupQueue, PopEngine, RevivePosition};
use super::records::{ReviveRecord, apache_ack_deadline};
use super::{PopState, ReviveRound};
use crate::error::BrokerError;
use crate::tables::offsets::OffsetTable;

/// Checkback's own group of the revive topic. It stores how far the engine had read when the offsets were saved.
/// Otherwise older records would undo an operator's reset to a lower offset.
const TAIL_GROUP: &str = "CID_RMQ_SYS_REVIVE_TAIL";
/// Limits of one read from a revive queue.
const READ_LIMITS: PullLimits = PullLimits { messages: 512, bytes: 1 << 20 };
const SINGLE_RECORD_LIMITS: PullLimits = PullLimits { messages: 1, ..READ_LIMITS };
/// Limit of one append, because sends wait for it.
const MAX_BATCH_SNAPSHOTS: usize = 128;

/// The engine, and how far it has read each revive queue.
pub(super) struct JournaledPopEngine {
    pub(super) engine: PopEngine,
    pub(super) next: Vec<QueueOffset>,
    /// The records that the saved offsets include.
    known_to_offsets: Vec<QueueOffset>,
    replays: Vec<SnapshotReplay>,
    pub(super) round: Option<ReviveRound>,
}

/// Consumers go on while a snapshot is written. So a reader that learns a checkpoint from its snapshot reads the last
/// records of that revive queue twice.
#[derive(Clone, Default)]
struct SnapshotReplay {
    first_read: Option<QueueOffset>,
    /// Where the next replay begins, if one is due.
    from: Option<QueueOffset>,
    /// The records below this were applied before.
    until: QueueOffset,
}

impl JournaledPopEngine {
    /// Begins where the offsets say that unfinished records begin.
    pub(super) fn at(offsets: &OffsetTable, revive_topic: &str, revive_queues: u32) -> Self {
        let queues = || (0..revive_queues).map(QueueId);
        let saved = |group, queue| offsets.get(group, revive_topic, queue);
        Self {
            engine: PopEngine::default(),
            // Apache stores the last processed offset, not the next one.
            next: queues()
                .map(|queue| saved(topic::REVIVE_GROUP, queue).map_or(QueueOffset::ZERO, |done| done.plus(1)))
                .collect(),
            replays: vec![SnapshotReplay::default(); revive_queues as usize],
            round: None,
            known_to_offsets: queues().map(|queue| saved(TAIL_GROUP, queue).unwrap_or_default()).collect(),
        }
    }
}

impl PopState {
    /// Reads the records of the revive topic that became visible.
    pub(crate) fn catch_up(&self, offsets: &OffsetTable) -> Result<(), ReadError> {
        self.read_new_records(&mut self.journal.lock(), offsets)
    }

    pub(super) fn read_new_records(
        &self,
        journal: &mut JournaledPopEngine,
        offsets: &OffsetTable,
    ) -> Result<(), ReadError> {
        for queue_id in (0..self.revive_queues).map(QueueId) {
            let index = queue_id.0 as usize;
            // Read one by one around a damaged record.
            let mut one_by_one_until = QueueOffset::ZERO;
            loop {
                let from = journal.next[index];
                let limits = if from < one_by_one_until { SINGLE_RECORD_LIMITS } else { READ_LIMITS };
                let pulled = self.store.pull(&self.writer.topic, queue_id, from, limits, &|_| true)?;
                let decoded: Result<Vec<_>, _> = pulled.slices.iter().map(record::decode_all).collect();
                match decoded {
                    Ok(records) => records.iter().flatten().for_each(|stored| {
                        let at = RevivePosition { queue_id, offset: stored.queue_offset };
                        self.apply(journal, stored, at, offsets);
                    }),
                    Err(_) if pulled.messages > 1 => {
                        one_by_one_until = pulled.next;
                        continue;
                    }
                    Err(error) => error!(%error, %queue_id, %from, "a record of a pop is damaged and skipped"),
                }
                journal.next[index] = pulled.next;
                if pulled.next == from {
                    let replay = &mut journal.replays[index];
                    let Some(again) = replay.from.take() else { break };
                    replay.until = from;
                    journal.next[index] = again;
                }
            }
        }
        Ok(())
    }

    fn apply(
        &self,
        journal: &mut JournaledPopEngine,
        stored: &StoredMessage,
        at: RevivePosition,
        offsets: &OffsetTable,
    ) {
        let replay = &mut journal.replays[at.queue_id.0 as usize];
        let first_read = *replay.first_read.get_or_insert(at.offset);
        let is_replayed = at.offset < replay.until;
        match ReviveRecord::read(&stored.message) {
            Ok(Some(ReviveRecord::Ack(record))) if is_replayed => journal.engine.ack(&record),
            Ok(Some(ReviveRecord::Checkpoint(record))) if is_replayed && record.from.is_some() => {
                journal.engine.checkpoint(&record, at, None);
            }
            // It only moves the checkpoints that the replay has opened.
            Ok(Some(ReviveRecord::Snapshot(snapshot))) if is_replayed => {
                journal.engine.apply_snapshot(&snapshot, QueueOffset::ZERO);
            }
            _ if is_replayed => {}
            Ok(Some(ReviveRecord::Snapshot(snapshot))) => {
                if journal.engine.apply_snapshot(&snapshot, first_read) {
                    replay.from = replay.from.into_iter().chain([snapshot.read_until.offset]).min();
                }
            }
            Ok(Some(ReviveRecord::Checkpoint(record))) => {
                self.counters.read(&record.topic, &record.consumer_group, at.queue_id, false);
                let not_before = apache_ack_deadline(stored, self.started_at);
                journal.engine.checkpoint(&record, at, not_before);
                // Apache moves the offset with the pop, long before the record is written.
                let moves = record.from.is_none() && not_before.is_none();
                if moves && at.offset >= journal.known_to_offsets[at.queue_id.0 as usize] {
                    self.move_offset(&record, offsets);
                }
            }
            Ok(Some(ReviveRecord::Ack(record))) => {
                self.counters.read(&record.topic, &record.consumer_group, at.queue_id, true);
                journal.engine.ack(&record);
            }
            Ok(None) => {}
            Err(error) => warn!(%error, queue = %at.queue_id, offset = %at.offset, "a record of a pop is skipped"),
        }
    }

    /// Counts the checkpoints that need a record below this offset of a revive queue.
    pub(crate) fn checkpoints_below(&self, queue_id: QueueId, offset: QueueOffset) -> usize {
        self.journal.lock().engine.checkpoints_below(RevivePosition { queue_id, offset })
    }

    /// Appends a snapshot of each open checkpoint that needs a record below `end` of the log.
    pub(crate) fn renew(&self, end: LogOffset, offsets: &OffsetTable, now: UnixMillis) -> Result<(), BrokerError> {
        self.catch_up(offsets)?;
        for queue_id in (0..self.revive_queues).map(QueueId) {
            let min = self.store.queue_bounds(&self.writer.topic, queue_id).min;
            let old = self.store.count_below(&self.writer.topic, queue_id, min, end).map_err(ReadError::from)?;
            let journal = self.journal.lock();
            let read_until = RevivePosition { queue_id, offset: journal.next[queue_id.0 as usize] };
            let snapshots = journal.engine.snapshots(min.plus(old), read_until);
            drop(journal);
            for batch in snapshots.chunks(MAX_BATCH_SNAPSHOTS) {
                let groups: Vec<_> = batch.iter().map(|snapshot| [self.writer.snapshot(snapshot, now)]).collect();
                self.store.append_deliveries(&groups, || Some(LogOffset::ZERO))?;
            }
        }
        Ok(())
    }

    /// Moves the group's offset past the messages of this pop.
    fn move_offset(&self, record: &PopCheckpointRecord, offsets: &OffsetTable) {
        let PopCheckpointRecord { topic, consumer_group: group, queue_id, .. } = record;
        let Some(last) = record.offsets().last() else { return };
        let group_queue =
            GroupQueue { topic: topic.as_str().into(), group: group.as_str().into(), queue_id: *queue_id };
        let mut cursors = self.cursors.lock();
        let mut next = Some(last.plus(1));
        if let Some(cursor) = cursors.get_mut(&group_queue) {
            cursor.unread -= 1;
            if cursor.unread == 0 {
                // The cursor also counts if the pop skipped messages after these, or if the group was moved meanwhile.
                next = Some(cursor.next);
                cursors.remove(&group_queue);
            } else if cursor.next <= last {
                next = None;
            }
        }
        if let Some(next) = next {
            let end = self.store.queue_bounds(topic, *queue_id).max;
            offsets.commit(group, topic, *queue_id, next, end);
        }
    }

    /// Stores the read and processed positions of the revive topic in the offset table, to be saved with it.
    pub(crate) fn note_progress(&self, offsets: &OffsetTable) {
        let mut journal = self.journal.lock();
        // Unread records would move offsets at the next start, also those that were set back meanwhile.
        if let Err(error) = self.read_new_records(&mut journal, offsets) {
            warn!(%error, "only the records of pops that could be read are in the saved offsets");
        }
        self.note_tails(&journal, offsets);
        for queue_id in (0..self.revive_queues).map(QueueId) {
            let next = journal.next[queue_id.0 as usize];
            let done = journal.engine.first_open(queue_id).unwrap_or(next);
            if let Some(last) = done.0.checked_sub(1) {
                let end = self.store.queue_bounds(&self.writer.topic, queue_id).max;
                offsets.commit(topic::REVIVE_GROUP, &self.writer.topic, queue_id, QueueOffset(last), end);
            }
        }
    }

    /// Notes that the groups' offsets include all records read so far.
    pub(super) fn note_tails(&self, journal: &JournaledPopEngine, offsets: &OffsetTable) {
        for (queue, next) in (0..).zip(&journal.next).filter(|(_, next)| **next > QueueOffset::ZERO) {
            let end = self.store.queue_bounds(&self.writer.topic, QueueId(queue)).max;
            offsets.commit(TAIL_GROUP, &self.writer.topic, QueueId(queue), *next, end);
        }
    }
}
