//! The engine of pops. From the records of the revive topic it computes which messages are in flight and which
//! checkpoints expired. It is pure: records and the time go in, and expired messages come out.
//!
//! A checkpoint stays until each of its messages is acknowledged. A revival is recorded as an acknowledgement, too,
//! beside the message's new copy, so that the records alone say what is open.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use mq_protocol::body::{PopAckRecord, PopCheckpointRecord};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_store::CLOCK_TOLERANCE;
use serde::{Deserialize, Serialize};

use crate::limits::{MAX_INVISIBLE, MAX_RENEWAL};

/// The memory for the handler errors of all checkpoints. An error that does not fit is dropped, and its message stays.
const MAX_TOTAL_ERROR_BYTES: usize = 64 << 20;

/// A queue that a group reads. The topic may be a retry topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct GroupQueue {
    pub(crate) topic: ByteString,
    pub(crate) group: ByteString,
    pub(crate) queue_id: QueueId,
}

/// The checkpoint that a receipt handle names.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PopCheckpointId {
    pub(crate) group_queue: Arc<GroupQueue>,
    pub(crate) start: QueueOffset,
    pub(crate) pop_time: UnixMillis,
}

/// The position of a record in the revive topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RevivePosition {
    pub(crate) queue_id: QueueId,
    pub(crate) offset: QueueOffset,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PopCheckpoint {
    /// The first record that a start must read to know this checkpoint: its own, or that of the checkpoint from which
    /// its message was taken.
    needs: RevivePosition,
    /// Offsets that are not acknowledged, ascending.
    open: Vec<QueueOffset>,
    /// When it expires. `None` while its messages are being revived.
    due: Option<UnixMillis>,
    /// The time of the pop or change, or an earlier one if the clock was set back since.
    popped_at: UnixMillis,
    /// When the messages were popped, before a consumer changed their time.
    first_popped_at: UnixMillis,
    by_consumer: bool,
    is_suspended: bool,
    /// The handler's error. Only the checkpoint of a change has one, so it belongs to a single message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<Box<str>>,
}

impl PopCheckpoint {
    fn error_bytes(&self) -> usize {
        self.error.as_deref().map_or(0, str::len)
    }
}

/// The state of a checkpoint after the records below `read_until`. It replaces them, which frees their files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PopSnapshot {
    topic: String,
    group: String,
    queue_id: QueueId,
    start: QueueOffset,
    pop_time: UnixMillis,
    state: PopCheckpoint,
    pub(super) read_until: RevivePosition,
}

/// Messages that were not acknowledged in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpiredPopCheckpoint {
    pub(crate) id: PopCheckpointId,
    pub(crate) open: Vec<QueueOffset>,
    pub(crate) revive_queue: QueueId,
    /// The pop time of `id`, or an earlier one if the clock was set back since.
    pub(crate) popped_at: UnixMillis,
    /// True if a consumer chose this time (200053). Then no retry policy adds to it.
    pub(crate) by_consumer: bool,
    /// True if the next delivery does not count as another attempt.
    pub(crate) is_suspended: bool,
    /// The handler's error, if the consumer has reported one.
    pub(crate) error: Option<Box<str>>,
}

#[derive(Default)]
pub(crate) struct PopEngine {
    checkpoints: HashMap<PopCheckpointId, PopCheckpoint>,
    due: BTreeSet<(UnixMillis, PopCheckpointId)>,
    /// The number of checkpoints that need each record.
    needed: BTreeMap<RevivePosition, usize>,
    group_queues: HashMap<Arc<GroupQueue>, usize>,
    groups: HashMap<ByteString, usize>,
    messages: usize,
    error_bytes: usize,
    /// No checkpoint was popped later.
    latest_pop: UnixMillis,
}

impl PopEngine {
    /// Adds a checkpoint for a pop, or for a consumer that changed a message's time. If that message was taken from a
    /// checkpoint which no longer has it, nothing changes: it was acknowledged or revived meanwhile. The checkpoint
    /// does not expire before `not_before`, because acknowledgements may still arrive until then.
    pub(crate) fn checkpoint(
        &mut self,
        record: &PopCheckpointRecord,
        at: RevivePosition,
        not_before: Option<UnixMillis>,
    ) {
        let group_queue = self.intern(&record.topic, &record.consumer_group, record.queue_id);
        let id = PopCheckpointId { group_queue, start: record.start_offset, pop_time: record.pop_time };
        let mut open: Vec<QueueOffset> = record.offsets().collect();
        let mut needs = at;
        let popped_at = record.pop_time;
        let mut first_popped_at = popped_at;
        if let Some(from) = record.from {
            let old = PopCheckpointId {
                group_queue: id.group_queue.clone(),
                start: from.start_offset,
                pop_time: from.pop_time,
            };
            if let Some(old) = self.checkpoints.get(&old) {
                needs = old.needs;
                first_popped_at = old.first_popped_at;
            }
            open.retain(|offset| self.close(&old, *offset));
        }
        if open.is_empty() || self.checkpoints.contains_key(&id) {
            self.forget_if_unused(&id.group_queue);
            return;
        }
        // Another broker may have allowed longer times.
        let invisible = Duration::from_millis(u64::try_from(record.invisible_time).unwrap_or(0)).min(MAX_INVISIBLE);
        let due = record.pop_time.plus(invisible);
        let due = not_before.map_or(due, |not_before| due.max(not_before));
        let by_consumer = record.from.is_some();
        let is_suspended = record.is_suspended;
        let error = record.error.as_deref().map(Box::<str>::from);
        self.insert(
            id,
            PopCheckpoint { needs, open, due: Some(due), popped_at, first_popped_at, by_consumer, is_suspended, error },
        );
    }

    fn insert(&mut self, id: PopCheckpointId, mut checkpoint: PopCheckpoint) {
        if self.error_bytes + checkpoint.error_bytes() > MAX_TOTAL_ERROR_BYTES {
            checkpoint.error = None;
        }
        self.error_bytes += checkpoint.error_bytes();
        *self.group_queues.entry(id.group_queue.clone()).or_default() += checkpoint.open.len();
        *self.groups.entry(id.group_queue.group.clone()).or_default() += checkpoint.open.len();
        self.messages += checkpoint.open.len();
        *self.needed.entry(checkpoint.needs).or_default() += 1;
        self.due.extend(checkpoint.due.map(|due| (due, id.clone())));
        self.latest_pop = self.latest_pop.max(checkpoint.popped_at);
        self.checkpoints.insert(id, checkpoint);
    }

    fn release(&mut self, record: RevivePosition) {
        let count = self.needed.get_mut(&record).expect("counted when it was opened");
        *count -= 1;
        if *count == 0 {
            self.needed.remove(&record);
        }
    }

    /// Counts the checkpoints that need a record below `end` in its revive queue.
    pub(crate) fn checkpoints_below(&self, end: RevivePosition) -> usize {
        let start = RevivePosition { offset: QueueOffset::ZERO, ..end };
        self.needed.range(start..end).map(|(_, count)| count).sum()
    }

    /// Returns the snapshots of the checkpoints that need a record below `end` in the revive queue of `read_until`.
    pub(crate) fn snapshots(&self, end: QueueOffset, read_until: RevivePosition) -> Vec<PopSnapshot> {
        let is_old = |needs: RevivePosition| needs.queue_id == read_until.queue_id && needs.offset < end;
        let old = self.checkpoints.iter().filter(|(_, checkpoint)| is_old(checkpoint.needs));
        old.map(|(id, checkpoint)| PopSnapshot {
            topic: id.group_queue.topic.to_string(),
            group: id.group_queue.group.to_string(),
            queue_id: id.group_queue.queue_id,
            start: id.start,
            pop_time: id.pop_time,
            // A revival that has begun may never be recorded.
            state: PopCheckpoint { due: checkpoint.due.or(Some(checkpoint.popped_at)), ..checkpoint.clone() },
            read_until,
        })
        .collect()
    }

    /// Applies a snapshot for a reader that has begun its revive queue at `first_read`. Returns true if the checkpoint
    /// is new to it. Then it has to apply the acknowledgements and changes from `read_until` on again.
    pub(crate) fn apply_snapshot(&mut self, snapshot: &PopSnapshot, first_read: QueueOffset) -> bool {
        let needs = snapshot.read_until;
        let group_queue = self.intern(&snapshot.topic, &snapshot.group, snapshot.queue_id);
        let id = PopCheckpointId { group_queue, start: snapshot.start, pop_time: snapshot.pop_time };
        if let Some(known) = self.checkpoints.get_mut(&id) {
            let former = known.needs;
            known.needs = former.max(needs);
            *self.needed.entry(known.needs).or_default() += 1;
            self.release(former);
            return false;
        }
        // A reader that began earlier has seen the checkpoint end. A reader begins later only after that end or a
        // newer snapshot.
        let is_new = snapshot.state.needs.offset < first_read && first_read <= needs.offset;
        if is_new {
            self.insert(id, PopCheckpoint { needs, ..snapshot.state.clone() });
        }
        is_new
    }

    /// Lets the time of pops that lie in the future begin now. They come from a clock that was ahead.
    pub(crate) fn adjust_to_clock(&mut self, now: UnixMillis) {
        if self.latest_pop <= now.plus(CLOCK_TOLERANCE) {
            return;
        }
        self.latest_pop = now;
        for (id, checkpoint) in self.checkpoints.iter_mut().filter(|(_, checkpoint)| checkpoint.popped_at > now) {
            if let Some(due) = &mut checkpoint.due {
                self.due.remove(&(*due, id.clone()));
                *due = now.plus(due.since(checkpoint.popped_at));
                self.due.insert((*due, id.clone()));
            }
            checkpoint.popped_at = now;
            checkpoint.first_popped_at = checkpoint.first_popped_at.min(now);
        }
    }

    /// Returns true if the checkpoint's messages have been in flight for too long to get a new time.
    pub(crate) fn is_past_renewal(&self, id: &PopCheckpointId, now: UnixMillis) -> bool {
        self.checkpoints.get(id).is_some_and(|checkpoint| now.since(checkpoint.first_popped_at) > MAX_RENEWAL)
    }

    pub(crate) fn messages_in_flight(&self) -> impl Iterator<Item = (Arc<GroupQueue>, QueueOffset)> {
        let checkpoints = self.checkpoints.iter();
        checkpoints.flat_map(|(id, checkpoint)| checkpoint.open.iter().map(|offset| (id.group_queue.clone(), *offset)))
    }

    pub(crate) fn ack(&mut self, record: &PopAckRecord) {
        let group_queue = self.intern(&record.topic, &record.consumer_group, record.queue_id);
        let id = PopCheckpointId { group_queue, start: record.start_offset, pop_time: record.pop_time };
        for offset in record.offsets() {
            self.close(&id, offset);
        }
        self.forget_if_unused(&id.group_queue);
    }

    /// Returns expired checkpoints: at least one, with about `messages` messages in all. They then wait for their
    /// closing records, or for `postpone`.
    pub(crate) fn expired(&mut self, now: UnixMillis, messages: usize) -> Vec<ExpiredPopCheckpoint> {
        let mut expired = Vec::new();
        let mut count = 0;
        while count < messages
            && let Some((due, _)) = self.due.first()
            && *due <= now
        {
            let (_, id) = self.due.pop_first().expect("looked at above");
            let checkpoint = self.checkpoints.get_mut(&id).expect("what is due is open");
            checkpoint.due = None;
            count += checkpoint.open.len();
            let open = checkpoint.open.clone();
            let by_consumer = checkpoint.by_consumer;
            expired.push(ExpiredPopCheckpoint {
                id,
                open,
                revive_queue: checkpoint.needs.queue_id,
                popped_at: checkpoint.popped_at,
                by_consumer,
                is_suspended: checkpoint.is_suspended,
                error: checkpoint.error.clone(),
            });
        }
        expired
    }

    /// Returns true if the checkpoint's messages are being revived or expire by `until`. A revived message has left
    /// its checkpoint.
    pub(crate) fn is_expired(&self, id: &PopCheckpointId, until: Option<UnixMillis>) -> bool {
        self.checkpoints.get(id).is_some_and(|checkpoint| checkpoint.due.is_none_or(|due| Some(due) <= until))
    }

    /// Lets the open messages of an expired checkpoint expire again at `until`.
    pub(crate) fn postpone(&mut self, id: &PopCheckpointId, until: UnixMillis) {
        if let Some(checkpoint) = self.checkpoints.get_mut(id) {
            if let Some(before) = checkpoint.due.replace(until) {
                self.due.remove(&(before, id.clone()));
            }
            self.due.insert((until, id.clone()));
        }
    }

    pub(crate) fn next_due(&self) -> Option<UnixMillis> {
        self.due.first().map(|(due, _)| *due)
    }

    /// Returns the first record of a revive queue that is still needed.
    pub(crate) fn first_open(&self, queue_id: QueueId) -> Option<QueueOffset> {
        let from = RevivePosition { queue_id, offset: QueueOffset::ZERO };
        let first = self.needed.range(from..).next().map(|(first, _)| first);
        first.filter(|first| first.queue_id == queue_id).map(|first| first.offset)
    }

    pub(crate) fn in_flight(&self, group_queue: &GroupQueue) -> usize {
        self.group_queues.get(group_queue).copied().unwrap_or(0)
    }

    /// Returns true if the checkpoint still has this message.
    pub(crate) fn is_open(&self, id: &PopCheckpointId, offset: QueueOffset) -> bool {
        self.checkpoints.get(id).is_some_and(|checkpoint| checkpoint.open.contains(&offset))
    }

    /// Returns the handler's error that came with a checkpoint.
    pub(crate) fn error(&self, id: &PopCheckpointId) -> Option<&str> {
        self.checkpoints.get(id)?.error.as_deref()
    }

    /// Returns when an unacknowledged message was popped and when its time ends. Scans all checkpoints if the queue has
    /// any.
    pub(crate) fn held(
        &self,
        group_queue: &GroupQueue,
        offset: QueueOffset,
    ) -> Option<(UnixMillis, Option<UnixMillis>)> {
        let (known, _) = self.group_queues.get_key_value(group_queue)?;
        let holds = |(id, checkpoint): &(&PopCheckpointId, &PopCheckpoint)| {
            Arc::ptr_eq(&id.group_queue, known) && checkpoint.open.contains(&offset)
        };
        self.checkpoints.iter().find(holds).map(|(id, checkpoint)| (id.pop_time, checkpoint.due))
    }

    /// Returns the records that acknowledge all messages in flight of a queue, each with its revive queue. Scans all
    /// checkpoints if the queue has any.
    pub(crate) fn missing_acks(&self, group_queue: &GroupQueue) -> Vec<(PopAckRecord, QueueId)> {
        let mut acks = Vec::new();
        let Some((known, _)) = self.group_queues.get_key_value(group_queue) else { return acks };
        for (id, checkpoint) in self.checkpoints.iter().filter(|(id, _)| Arc::ptr_eq(&id.group_queue, known)) {
            let record = PopAckRecord {
                ack_offset: -1,
                start_offset: id.start,
                consumer_group: known.group.to_string(),
                topic: known.topic.to_string(),
                queue_id: known.queue_id,
                pop_time: id.pop_time,
                broker_name: None,
                ack_offsets: checkpoint.open.clone(),
            };
            acks.push((record, checkpoint.needs.queue_id));
        }
        acks
    }

    pub(crate) fn in_flight_of_group(&self, group: &str) -> usize {
        self.groups.get(group).copied().unwrap_or(0)
    }

    pub(crate) fn open_checkpoints(&self) -> usize {
        self.checkpoints.len()
    }

    pub(crate) fn in_flight_in_total(&self) -> usize {
        self.messages
    }

    /// Closes a message. Returns false if it was not open.
    fn close(&mut self, id: &PopCheckpointId, offset: QueueOffset) -> bool {
        let Some(checkpoint) = self.checkpoints.get_mut(id) else { return false };
        let Some(index) = checkpoint.open.iter().position(|open| *open == offset) else { return false };
        checkpoint.open.remove(index);
        if checkpoint.open.is_empty() {
            let checkpoint = self.checkpoints.remove(id).expect("found above");
            self.release(checkpoint.needs);
            self.error_bytes -= checkpoint.error_bytes();
            if let Some(due) = checkpoint.due {
                self.due.remove(&(due, id.clone()));
            }
        }
        self.messages -= 1;
        *self.group_queues.get_mut(&id.group_queue).expect("counted when it was opened") -= 1;
        let group = self.groups.get_mut(&id.group_queue.group).expect("counted when it was opened");
        *group -= 1;
        if *group == 0 {
            self.groups.remove(&id.group_queue.group);
        }
        true
    }

    /// Returns the shared copy of a [`GroupQueue`].
    fn intern(&mut self, topic: &str, group: &str, queue_id: QueueId) -> Arc<GroupQueue> {
        let group_queue = GroupQueue { topic: topic.into(), group: group.into(), queue_id };
        match self.group_queues.get_key_value(&group_queue) {
            Some((known, _)) => known.clone(),
            None => Arc::new(group_queue),
        }
    }

    fn forget_if_unused(&mut self, group_queue: &Arc<GroupQueue>) {
        if self.group_queues.get(group_queue) == Some(&0) {
            self.group_queues.remove(group_queue);
        }
    }
}

#[cfg(test)]
#[path = "engine_cases.rs"]
mod cases;
