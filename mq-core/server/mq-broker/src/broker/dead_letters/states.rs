//! The states of all dead letters. Every node derives them from the records in its log, so they have no file.
//!
//! A master also applies its changes when it appends them, so that the next operator sees them before their commit. A
//! log is only truncated under a broker that has not led, so no change outlives its record.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::topic;
use mq_store::{MessageArrival, QueueBounds, ReadError, Store, StoreListener};
use parking_lot::{Mutex, RwLock};
use rangemap::RangeSet;
use tokio::sync::{Notify, OnceCell};

use super::copies::UnfinishedResends;
use super::ranges::QueueStates;
use crate::broker::{Broker, Log};
use crate::control::{ClosedDeadLetters, DeadLetterRecord};
use crate::delivery::scheduled_messages::first_at;
use crate::offset_range::{self, ALL_OFFSETS};

/// A record of this many ranges has at most 11 KiB, which fits into the reserve of a full disk.
const MAX_RANGES_PER_RECORD: usize = 256;
/// The states are appended again after this many changes, because a start reads all since the last renewal.
const CHANGES_PER_RENEWAL: u64 = 1024;
/// About the size of a record without its group's name and its ranges, and that of a range.
const RECORD_BYTES: u64 = 256;
pub(super) const RANGE_BYTES: u64 = 24;

#[derive(Default)]
pub(crate) struct DeadLetterStates {
    pub(super) table: RwLock<StateTable>,
    /// The next record to read. Its lock allows one reader at a time.
    next: Mutex<QueueOffset>,
    /// Held from the look at a state until its change is in the table.
    pub(super) turn: Mutex<()>,
    committed: Notify,
    /// Set once this broker, as a master, knows that the log has the states that tools have kept before.
    pub(crate) import: OnceCell<()>,
    pub(crate) resends: UnfinishedResends,
}

#[derive(Default)]
pub(super) struct StateTable {
    groups: HashMap<String, BTreeMap<QueueId, QueueStates>>,
    /// [`DeadLetterRecord::base`] of the last record, committed or not.
    pub(super) base: QueueOffset,
    committed_base: QueueOffset,
    pub(super) is_imported: bool,
    changes: u64,
}

/// The dead letters of one group.
#[derive(Default)]
pub(crate) struct DeadLetterCount {
    /// The offsets between the first readable one and the end.
    pub(crate) stored: u64,
    pub(crate) open: u64,
}

impl StateTable {
    pub(super) fn apply(&mut self, record: &DeadLetterRecord) {
        self.changes += 1;
        self.base = self.base.max(record.base);
        self.is_imported |= record.is_imported;
        if let Some(ClosedDeadLetters { group, queue, state, ranges }) = &record.closed {
            let states = self.queue_mut(group, *queue);
            ranges.iter().for_each(|(from, until)| states.close(*from..*until, *state));
        }
    }

    pub(super) fn queue_mut(&mut self, group: &str, queue: QueueId) -> &mut QueueStates {
        self.groups.entry(group.to_owned()).or_default().entry(queue).or_default()
    }

    fn queues(&self) -> impl Iterator<Item = (&str, QueueId, &QueueStates)> {
        self.groups
            .iter()
            .flat_map(|(group, queues)| queues.iter().map(move |(queue, states)| (group.as_str(), *queue, states)))
    }

    /// Returns all states, in parts that fit into a record each.
    pub(super) fn parts(&self) -> Vec<ClosedDeadLetters> {
        let mut parts = Vec::new();
        for (group, queue, states) in self.queues() {
            for state in [DeadLetterState::Resent, DeadLetterState::Dismissed] {
                parts.extend(split(group, queue, state, &states.ranges(state, ALL_OFFSETS)));
            }
        }
        parts
    }
}

/// Divides ranges into parts that fit into a record each.
pub(super) fn split(
    group: &str,
    queue: QueueId,
    state: DeadLetterState,
    ranges: &[Range<QueueOffset>],
) -> Vec<ClosedDeadLetters> {
    ranges.chunks(MAX_RANGES_PER_RECORD).map(|part| closed(group, queue, state, part)).collect()
}

pub(super) fn closed(
    group: &str,
    queue: QueueId,
    state: DeadLetterState,
    ranges: &[Range<QueueOffset>],
) -> ClosedDeadLetters {
    let ranges = ranges.iter().map(|range| (range.start, range.end)).collect();
    ClosedDeadLetters { group: group.to_owned(), queue, state, ranges }
}

/// Returns the number of offsets in these ranges.
pub(super) fn count(ranges: &[Range<QueueOffset>]) -> u64 {
    ranges.iter().map(offset_range::length).sum()
}

impl DeadLetterStates {
    /// Applies the records that were committed since the last call. It may wait for the disk.
    pub(crate) fn catch_up(&self, log: &Log) -> Result<(), ReadError> {
        let store = &log.store;
        let mut next = self.next.lock();
        if *next == QueueOffset::ZERO
            && let Some(last) = store.queue_bounds(topic::CONTROL, DeadLetterRecord::QUEUE).max.0.checked_sub(1)
            && let Some(last) = DeadLetterRecord::read(store, QueueOffset(last))?
        {
            *next = last.base;
        }
        let mut is_renewed = false;
        for offset in DeadLetterRecord::offsets(store, *next) {
            if let Some(record) = DeadLetterRecord::read(store, offset)? {
                let mut table = self.table.write();
                table.apply(&record);
                is_renewed |= record.base > table.committed_base;
                table.committed_base = table.committed_base.max(record.base);
            }
            *next = offset.plus(1);
        }
        if is_renewed {
            self.join_expired(log);
        }
        Ok(())
    }

    /// Returns a number that grows whenever a state may have changed.
    pub(crate) fn changes(&self) -> u64 {
        self.table.read().changes
    }

    /// Completes if a record was committed since the last call.
    pub(crate) async fn committed(&self) {
        self.committed.notified().await;
    }

    fn inspect<T>(&self, group: &str, queue: QueueId, inspect: impl FnOnce(&QueueStates) -> T) -> T {
        let table = self.table.read();
        match table.groups.get(group).and_then(|queues| queues.get(&queue)) {
            Some(states) => inspect(states),
            None => inspect(&QueueStates::default()),
        }
    }

    pub(crate) fn state(&self, group: &str, queue: QueueId, offset: QueueOffset) -> DeadLetterState {
        self.inspect(group, queue, |states| states.state(offset))
    }

    /// Returns the open dead letters within `bounds`, in their order. It reads nothing from the disk.
    pub(crate) fn open_ranges(&self, group: &str, queue: QueueId, bounds: QueueBounds) -> Vec<Range<QueueOffset>> {
        self.inspect(group, queue, |states| states.ranges(DeadLetterState::Open, bounds.min..bounds.max))
    }

    /// Returns the offsets within `bounds` that have one of these states.
    pub(super) fn select(
        &self,
        group: &str,
        queue: QueueId,
        wanted: &[DeadLetterState],
        bounds: &Range<QueueOffset>,
    ) -> RangeSet<QueueOffset> {
        let wanted = DeadLetterState::ALL.into_iter().filter(|state| wanted.contains(state));
        self.inspect(group, queue, |states| wanted.flat_map(|state| states.ranges(state, bounds.clone())).collect())
    }

    /// Returns each queue's group, its id, and the offset behind its last closed dead letter.
    pub(super) fn closed_ends(&self) -> Vec<(String, QueueId, QueueOffset)> {
        let table = self.table.read();
        table.queues().map(|(group, queue, states)| (group.to_owned(), queue, states.closed_until())).collect()
    }

    /// Keeps the number of ranges from growing with the dead letters that have expired.
    pub(super) fn join_expired(&self, log: &Log) {
        for (group, queue, _) in self.closed_ends() {
            if let Ok(bounds) = log.queue_bounds(&topic::dead_letter_topic(&group), queue) {
                self.table.write().queue_mut(&group, queue).join_below(bounds.min);
            }
        }
    }

    /// Returns true if the states that tools have kept are in the log, or were there and have expired.
    pub(crate) fn is_imported(&self, store: &Store) -> bool {
        self.table.read().is_imported
            || store.queue_bounds(topic::CONTROL, DeadLetterRecord::QUEUE).min > QueueOffset::ZERO
    }

    /// Returns the first record that is still needed. `None`: no readable dead letter is closed. A renewal moves it once
    /// it is committed. It may wait for the disk.
    pub(crate) fn needed_from(&self, log: &Log) -> Result<Option<LogOffset>, ReadError> {
        self.catch_up(log)?;
        let may_be_readable = |(group, queue, end): (String, QueueId, QueueOffset)| {
            log.queue_bounds(&topic::dead_letter_topic(&group), queue).ok().is_none_or(|bounds| bounds.min < end)
        };
        if !self.closed_ends().into_iter().any(may_be_readable) {
            return Ok(None);
        }
        let base = self.table.read().committed_base;
        first_at(&log.store, topic::CONTROL, DeadLetterRecord::QUEUE, base)
    }

    /// Returns about how many bytes a renewal appends.
    pub(crate) fn renewal_bytes(&self) -> u64 {
        let bytes =
            |part: &ClosedDeadLetters| RECORD_BYTES + part.group.len() as u64 + RANGE_BYTES * part.ranges.len() as u64;
        let parts = self.table.read().parts();
        RECORD_BYTES + parts.iter().map(bytes).sum::<u64>()
    }

    /// Returns true if a start would read too many records.
    pub(crate) fn is_renewal_due(&self, store: &Store) -> bool {
        let end = store.queue_end(topic::CONTROL, DeadLetterRecord::QUEUE);
        let table = self.table.read();
        let records = end.0.saturating_sub(table.base.0);
        records > CHANGES_PER_RENEWAL && records > CHANGES_PER_RENEWAL + table.parts().len() as u64
    }
}

impl StoreListener for DeadLetterStates {
    fn visible(&self, arrivals: &[MessageArrival]) {
        if DeadLetterRecord::is_among(arrivals) {
            self.committed.notify_one();
        }
    }
}

impl Broker {
    pub(crate) fn count_dead_letters(&self, group: &str) -> DeadLetterCount {
        let topic = topic::dead_letter_topic(group);
        let mut total = DeadLetterCount::default();
        for queue in self.read_queues(&topic) {
            let bounds = self.log.known_bounds(&topic, queue);
            total.stored += bounds.max.0.saturating_sub(bounds.min.0);
            total.open += count(&self.dead_letters.open_ranges(group, queue, bounds));
        }
        total
    }

    /// Returns the groups that have a topic of dead letters, sorted. Some of them may be deleted.
    pub(crate) fn groups_with_dead_letter_topic(&self) -> Vec<String> {
        let mut groups: Vec<String> = self.metadata.topics.scan(|topics| {
            topics.filter_map(|config| config.topic_name.strip_prefix(topic::DLQ_PREFIX)).map(str::to_owned).collect()
        });
        groups.sort_unstable();
        groups
    }
}
