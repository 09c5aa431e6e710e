//! Pop consumption: a consumer gets messages for a limited time. If it does not acknowledge them, the broker delivers
//! them again.
//!
//! The revive topic is the journal. Handlers append records to it (`records`), and the `engine` learns only from these
//! records, in their order. So a restarted broker reads the same records and has the same state. A group's offset moves
//! with the record of the pop, never before it. `order` handles pops in order, and `peers/held_pops.rs` holds waiting
//! pops.

mod copy;
mod engine;
mod order;
mod records;
mod revive_log;
mod stats;

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytestring::ByteString;
use mq_protocol::body::{PopAckRecord, PopCheckpointRecord};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::pop::{ORDERLY, ReceiptHandle};
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::{AppendError, Clock, ReadError, Store};
use parking_lot::{Mutex, MutexGuard};
use tracing::warn;

use crate::config::{BrokerConfig, PopConfig};
use crate::tables::config_file::{ConfigFile, ConfigSaveError};
use crate::tables::offsets::OffsetTable;
use order::{OrderInfoFile, OrderlyPops};
use records::ReviveRecordWriter;
use revive_log::JournaledPopEngine;
use stats::PopCounterTable;

pub(crate) use copy::retry_copy;
pub(crate) use engine::{ExpiredPopCheckpoint, GroupQueue, PopCheckpointId};
pub(crate) use order::{DeliveryCounts, OrderlyAckOutcome};

/// Number of locks. With so many, pops of different queues rarely wait for each other.
const LOCK_STRIPES: usize = 64;

pub(crate) struct PopState {
    pub(crate) config: PopConfig,
    store: Store,
    writer: ReviveRecordWriter,
    started_at: UnixMillis,
    revive_queues: u32,
    next_revive_queue: AtomicU32,
    journal: Mutex<JournaledPopEngine>,
    /// The next position of pops whose records the engine has not read yet.
    cursors: Mutex<HashMap<GroupQueue, PopCursor>>,
    counters: PopCounterTable,
    orders: Mutex<OrderlyPops>,
    orders_file: ConfigFile,
    /// Locks that allow one pop of a queue at a time.
    locks: Vec<Mutex<()>>,
    hasher: std::collections::hash_map::RandomState,
}

/// A round of revivals. Messages that expired by its start are revived once all records written until then are read.
/// Later writes do not move its end, and consumers can no longer change the time of these messages.
#[derive(Clone, Copy)]
struct ReviveRound {
    due_until: UnixMillis,
    end: LogOffset,
}

struct PopCursor {
    next: QueueOffset,
    unread: usize,
}

impl PopState {
    /// Reads the records of the revive topic. Moves `offsets` forward if their file is older than the records.
    pub(crate) fn open(
        config: &BrokerConfig,
        store: Store,
        store_host: SocketAddr,
        revive_queues: u32,
        offsets: &OffsetTable,
        now: UnixMillis,
    ) -> Result<Self, OpenError> {
        let revive_topic = topic::revive_topic(&config.cluster_name);
        let orders_file = ConfigFile::new(&config.config_directory(), "consumerOrderInfo.json");
        let orders = OrderlyPops::load(orders_file.load::<OrderInfoFile>()?.unwrap_or_default());
        let journal = JournaledPopEngine::at(offsets, &revive_topic, revive_queues);
        let pops = Self {
            config: config.pop.clone(),
            store,
            writer: ReviveRecordWriter {
                topic: revive_topic.into(),
                broker_name: config.broker_name.clone(),
                store_host,
            },
            started_at: now,
            revive_queues,
            next_revive_queue: AtomicU32::new(0),
            journal: Mutex::new(journal),
            cursors: Mutex::default(),
            counters: PopCounterTable::default(),
            orders: Mutex::new(orders),
            orders_file,
            locks: (0..LOCK_STRIPES).map(|_| Mutex::default()).collect(),
            hasher: std::collections::hash_map::RandomState::new(),
        };
        pops.catch_up(offsets)?;
        Ok(pops)
    }

    /// Forgets what was read, because the offsets have come from a master since. The next read goes on from them, like
    /// a start.
    pub(crate) fn reload(&self, offsets: &OffsetTable) {
        *self.journal.lock() = JournaledPopEngine::at(offsets, &self.writer.topic, self.revive_queues);
    }

    pub(crate) fn revive_topic(&self) -> &ByteString {
        &self.writer.topic
    }

    /// Chooses the revive queue of the next pop. Its acknowledgements go to the same queue, and so follow it.
    pub(crate) fn pick_revive_queue(&self) -> QueueId {
        QueueId(self.next_revive_queue.fetch_add(1, Ordering::Relaxed) % self.revive_queues)
    }

    pub(crate) fn is_revive_queue(&self, queue: u32) -> bool {
        queue < self.revive_queues
    }

    /// Moves a group to another offset, for an operator. The next pop starts there, and an orderly one does not wait.
    /// This is atomic for concurrent pops, acknowledgements and saves.
    pub(crate) fn reset(&self, group_queue: &GroupQueue, to: QueueOffset, offsets: &OffsetTable) {
        let _no_pop = self.lock(group_queue);
        self.seek_locked(group_queue, to, offsets);
    }

    /// Like [`Self::reset`], for a caller that holds the lock of the queue.
    pub(crate) fn seek_locked(&self, group_queue: &GroupQueue, to: QueueOffset, offsets: &OffsetTable) {
        let mut journal = self.journal.lock();
        if let Err(error) = self.read_new_records(&mut journal, offsets) {
            warn!(%error, "a group's offset is reset while records of pops cannot be read");
        }
        // These records are older than the move. A start must not apply them again.
        self.note_tails(&journal, offsets);
        if let Some(cursor) = self.cursors.lock().get_mut(group_queue) {
            cursor.next = to;
        }
        let mut orders = self.orders.lock();
        orders.forget(group_queue);
        offsets.reset(&group_queue.group, &group_queue.topic, group_queue.queue_id, to);
    }

    /// Acknowledges all unordered pops of a queue, for an operator. It waits for the disk.
    pub(crate) fn discard(&self, group_queue: &GroupQueue, now: UnixMillis) -> Result<(), AppendError> {
        let acks = self.journal.lock().engine.missing_acks(group_queue);
        if acks.is_empty() {
            return Ok(());
        }
        let mut groups = Vec::new();
        for (record, revive_queue) in acks {
            let record = PopAckRecord { broker_name: Some(self.writer.broker_name.clone()), ..record };
            groups.push([self.writer.ack(&record, revive_queue, now)]);
        }
        self.store.append(&groups)?;
        self.store.flush()?;
        Ok(())
    }

    /// Returns where the group's next pop of a queue starts, if the group has popped it or has an offset there.
    pub(crate) fn position(&self, group_queue: &GroupQueue, offsets: &OffsetTable) -> Option<QueueOffset> {
        let cursor = self.cursors.lock().get(group_queue).map(|cursor| cursor.next);
        cursor.or_else(|| offsets.get(&group_queue.group, &group_queue.topic, group_queue.queue_id))
    }

    /// Continues at `next` without a record, because no message was returned.
    pub(crate) fn skip_to(&self, group_queue: &GroupQueue, next: QueueOffset, offsets: &OffsetTable) {
        if let Some(cursor) = self.cursors.lock().get_mut(group_queue) {
            cursor.next = next;
            return;
        }
        let end = self.store.queue_bounds(&group_queue.topic, group_queue.queue_id).max;
        offsets.commit(&group_queue.group, &group_queue.topic, group_queue.queue_id, next, end);
    }

    /// Records a pop. The group owns the messages once the record is on disk.
    pub(crate) fn write_checkpoint(
        &self,
        group_queue: &GroupQueue,
        record: &PopCheckpointRecord,
        revive_queue: QueueId,
        next: QueueOffset,
        now: UnixMillis,
    ) -> Result<LogOffset, AppendError> {
        let before = {
            let mut cursors = self.cursors.lock();
            let cursor = cursors.entry(group_queue.clone()).or_insert(PopCursor { next, unread: 0 });
            cursor.unread += 1;
            std::mem::replace(&mut cursor.next, next)
        };
        let written = self.append(vec![self.writer.checkpoint(record, revive_queue, now)]);
        if written.is_ok() {
            self.counters.wrote(&group_queue.topic, &group_queue.group, 1, 0);
        } else {
            let mut cursors = self.cursors.lock();
            if let Some(cursor) = cursors.get_mut(group_queue) {
                cursor.unread -= 1;
                cursor.next = before;
                if cursor.unread == 0 {
                    cursors.remove(group_queue);
                }
            }
        }
        written
    }

    /// Returns the record that acknowledges messages of a checkpoint.
    pub(crate) fn ack(&self, record: &PopAckRecord, revive_queue: QueueId, now: UnixMillis) -> Message {
        self.counters.wrote(&record.topic, &record.consumer_group, 0, 1);
        self.writer.ack(record, revive_queue, now)
    }

    /// Returns true if the acknowledgement names a message in flight.
    pub(crate) fn ends_delivery(&self, ack: &PopAckRecord) -> bool {
        let id = checkpoint_of(ack);
        let journal = self.journal.lock();
        ack.offsets().any(|offset| journal.engine.is_open(&id, offset))
    }

    /// Records a new time for a message of a checkpoint. Writes the new checkpoint, and the old one's acknowledgement
    /// for brokers that do not know `from`. `None`: too late, the message is being revived or has been in
    /// flight for too long.
    pub(crate) fn write_change(
        &self,
        record: &PopCheckpointRecord,
        old: &PopAckRecord,
        revive_queue: QueueId,
        now: UnixMillis,
    ) -> Result<Option<LogOffset>, AppendError> {
        let id = checkpoint_of(old);
        let journal = self.journal.lock();
        if journal.engine.is_expired(&id, journal.round.map(|round| round.due_until))
            || journal.engine.is_past_renewal(&id, now)
        {
            return Ok(None);
        }
        let records = [self.writer.checkpoint(record, revive_queue, now), self.writer.ack(old, revive_queue, now)];
        let end = self.append(records.into())?;
        self.counters.wrote(&old.topic, &old.consumer_group, 1, 1);
        Ok(Some(end))
    }

    /// Returns expired checkpoints. `None`: some records that were written until now are still unread.
    pub(crate) fn expired(
        &self,
        clock: &dyn Clock,
        messages: usize,
        offsets: &OffsetTable,
    ) -> Result<Option<Vec<ExpiredPopCheckpoint>>, ReadError> {
        let mut journal = self.journal.lock();
        let ReviveRound { due_until, end } =
            *journal.round.get_or_insert_with(|| ReviveRound { due_until: clock.now(), end: self.store.end() });
        if self.store.visible() < end && self.store.poisoned().is_none() {
            return Ok(None);
        }
        self.read_new_records(&mut journal, offsets)?;
        // The clock may have been set back since the revival began, and pops that were made after that are not due.
        let due_until = due_until.min(clock.now());
        let expired = journal.engine.expired(due_until, messages);
        if journal.engine.next_due().is_none_or(|due| due > due_until) {
            journal.round = None;
        }
        Ok(Some(expired))
    }

    /// Writes records as one group. Returns the log offset that must become durable.
    fn append(&self, records: Vec<Message>) -> Result<LogOffset, AppendError> {
        let appended = self.store.append(&[records])?;
        Ok(appended[0].end)
    }

    pub(crate) fn lock(&self, group_queue: &GroupQueue) -> MutexGuard<'_, ()> {
        self.locks[self.hasher.hash_one(group_queue) as usize % LOCK_STRIPES].lock()
    }

    pub(crate) fn orders(&self) -> MutexGuard<'_, OrderlyPops> {
        self.orders.lock()
    }

    /// Returns how many popped messages a group has not acknowledged.
    pub(crate) fn in_flight(&self, group_queue: &GroupQueue) -> usize {
        let popped = self.in_flight_unordered(group_queue);
        popped + self.orders.lock().in_flight(group_queue)
    }

    /// Returns the part of [`PopState::in_flight`] that orderly pops have not taken.
    pub(crate) fn in_flight_unordered(&self, group_queue: &GroupQueue) -> usize {
        self.journal.lock().engine.in_flight(group_queue)
    }

    /// Returns true if the delivery that a handle names is still open.
    pub(crate) fn is_in_flight(&self, group_queue: GroupQueue, handle: &ReceiptHandle, offset: QueueOffset) -> bool {
        let ReceiptHandle { start_offset: start, pop_time, revive_qid, .. } = *handle;
        if revive_qid == ORDERLY {
            return self.orders.lock().held(&group_queue, offset).is_some_and(|(popped_at, _)| popped_at == pop_time);
        }
        let id = PopCheckpointId { group_queue: Arc::new(group_queue), start, pop_time };
        self.journal.lock().engine.is_open(&id, offset)
    }

    /// Returns when an unacknowledged message was popped, and when it is delivered again. It is for operators, who have
    /// no handle, and scans all checkpoints.
    pub(crate) fn held(
        &self,
        group_queue: &GroupQueue,
        offset: QueueOffset,
    ) -> Option<(UnixMillis, Option<UnixMillis>)> {
        let popped = self.journal.lock().engine.held(group_queue, offset);
        popped.or_else(|| self.orders.lock().held(group_queue, offset))
    }

    /// Returns the handler's error that a consumer has reported for the delivery that a handle names.
    pub(crate) fn reported_error(&self, group_queue: GroupQueue, handle: &ReceiptHandle) -> Option<String> {
        if handle.revive_qid == ORDERLY {
            let orders = self.orders.lock();
            let failure = orders.failure(&group_queue, handle.offset?)?;
            return (!failure.is_redelivered).then(|| failure.error.clone());
        }
        let id = PopCheckpointId {
            group_queue: Arc::new(group_queue),
            start: handle.start_offset,
            pop_time: handle.pop_time,
        };
        self.journal.lock().engine.error(&id).map(str::to_owned)
    }

    /// Returns the handler's last error for an unacknowledged message that was popped at `pop_time`. An orderly pop
    /// also knows the error of the attempt before.
    pub(crate) fn last_error(
        &self,
        group_queue: &GroupQueue,
        offset: QueueOffset,
        pop_time: UnixMillis,
    ) -> Option<String> {
        // The checkpoint of a change starts at its only message.
        let id = PopCheckpointId { group_queue: Arc::new(group_queue.clone()), start: offset, pop_time };
        let unordered = self.journal.lock().engine.error(&id).map(str::to_owned);
        unordered.or_else(|| self.orders.lock().failure(group_queue, offset).map(|failure| failure.error.clone()))
    }

    /// Returns the unacknowledged messages of all groups.
    pub(crate) fn in_flight_in_total(&self) -> usize {
        self.journal.lock().engine.in_flight_in_total()
    }

    /// Lets the time of pops that lie in the future begin now. The clock is read under each lock, so that no pop of
    /// this clock is in the future.
    pub(crate) fn adjust_to_clock(&self, clock: &dyn Clock) {
        let mut journal = self.journal.lock();
        let now = clock.now();
        journal.engine.adjust_to_clock(now);
        journal.round.take_if(|round| round.due_until > now);
        drop(journal);
        self.orders.lock().adjust_to_clock(clock.now());
    }

    /// Returns all popped messages that are not acknowledged.
    pub(crate) fn messages_in_flight(
        &self,
        offsets: &OffsetTable,
    ) -> Result<Vec<(Arc<GroupQueue>, QueueOffset)>, ReadError> {
        self.catch_up(offsets)?;
        let mut in_flight: Vec<_> = self.journal.lock().engine.messages_in_flight().collect();
        in_flight.extend(self.orders.lock().messages_in_flight());
        Ok(in_flight)
    }

    pub(crate) fn next_due(&self) -> Option<UnixMillis> {
        self.journal.lock().engine.next_due()
    }

    /// Returns the record that closes a message in its checkpoint, once it is revived or dropped.
    pub(crate) fn closing_record(&self, record: &PopAckRecord, revive_queue: QueueId, now: UnixMillis) -> Message {
        self.writer.ack(record, revive_queue, now)
    }

    pub(crate) fn count_revived(&self, group_queue: &GroupQueue) {
        self.counters.revived(&group_queue.topic, &group_queue.group);
    }

    /// Retries a failed revival at `until`.
    pub(crate) fn postpone(&self, id: &PopCheckpointId, until: UnixMillis) {
        self.journal.lock().engine.postpone(id, until);
    }

    /// Returns the limit that a group has reached, if any.
    pub(crate) fn reached_limit(&self, group: &str) -> Option<InFlightLimitError> {
        let journal = self.journal.lock();
        let in_group = journal.engine.in_flight_of_group(group);
        if let Some(limit) = self.reached_group_limit(in_group) {
            return Some(limit);
        }
        let count = journal.engine.in_flight_in_total();
        (count >= self.config.max_in_flight)
            .then_some(InFlightLimitError::Broker { count, limit: self.config.max_in_flight })
    }

    pub(crate) fn reached_group_limit(&self, count: usize) -> Option<InFlightLimitError> {
        let limit = self.config.max_in_flight_of_group;
        (count >= limit).then_some(InFlightLimitError::Group { count, limit })
    }

    pub(crate) fn save_orders(
        &self,
        now: UnixMillis,
        exists: impl Fn(&GroupQueue) -> bool,
    ) -> Result<(), ConfigSaveError> {
        let file = self.orders.lock().take_unsaved(now, exists);
        match file {
            Some(file) => self.orders_file.save(&file).inspect_err(|_| self.orders.lock().mark_unsaved()),
            None => Ok(()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A limit of unacknowledged messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InFlightLimitError {
    #[error("the group has {count} messages that it did not acknowledge, its limit is {limit}; acknowledge some first")]
    Group { count: usize, limit: usize },
    #[error(
        "{count} popped messages of this broker are not acknowledged, its limit is {limit}; acknowledge some first"
    )]
    Broker { count: usize, limit: usize },
}

fn checkpoint_of(ack: &PopAckRecord) -> PopCheckpointId {
    let group_queue = GroupQueue {
        topic: ack.topic.as_str().into(),
        group: ack.consumer_group.as_str().into(),
        queue_id: ack.queue_id,
    };
    PopCheckpointId { group_queue: Arc::new(group_queue), start: ack.start_offset, pop_time: ack.pop_time }
}

#[cfg(test)]
mod tests;
