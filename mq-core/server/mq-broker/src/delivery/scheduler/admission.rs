//! Takes the messages that were read from the queues. Each becomes an entry, or a copy in an overflow queue if its key
//! has too many.

use std::collections::BTreeSet;

use foldhash::HashMap;
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::pop::MAX_MESSAGES;

use super::Scheduler;
use super::entry::{Change, Entry, EntryId, KeyHash, OriginHash, Overflow, Place, State};

/// Limit of one key's entries: a whole receive in flight, and the next one.
const MAX_KEY_ENTRIES: usize = 2 * MAX_MESSAGES;
/// Limit of the overflow queues of a group and topic. Further keys share them, and so can wait for each other.
pub(crate) const MAX_OVERFLOW_QUEUES: u32 = 1023;

/// A message that a member wants.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    pub(crate) place: Place,
    pub(crate) copied_from: Option<Place>,
    pub(crate) key: Option<KeyHash>,
    pub(crate) tags_code: i64,
    pub(crate) bytes: u32,
    pub(crate) failed_attempts: u32,
    /// `Some` for a message of a retry queue, which may be a resent dead letter.
    pub(crate) origin: Option<OriginHash>,
}

impl Arrival {
    fn entry(&self, key: Option<KeyHash>) -> Entry {
        let Self { place, copied_from, tags_code, bytes, failed_attempts, .. } = *self;
        Entry {
            place,
            copied_from,
            key,
            tags_code,
            bytes,
            failed_attempts,
            delivered_at: None,
            state: State::Queued,
            error: None,
            max_retries: None,
            expiries: 0,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Admission {
    pub(crate) changes: Vec<Change>,
    /// The arrivals to copy, by their indexes, each with its overflow queue.
    pub(crate) copies: Vec<(usize, QueueId)>,
    /// How many arrivals are taken. Only an overflow queue stops early, at a message whose key is full.
    pub(crate) taken: usize,
}

impl Scheduler {
    /// Takes messages in the order of the log. `queue_end` returns the next offset of an overflow queue. Without room
    /// for copies no key is full, so that a group can still finish the backlog that fills a disk.
    pub(crate) fn admit(
        &self,
        arrivals: &[Arrival],
        has_room_for_copies: bool,
        queue_end: impl Fn(QueueId) -> QueueOffset,
    ) -> Admission {
        let mut admission = Admission::default();
        let mut next_id = self.entries.last_key_value().map_or(0, |(id, _)| id.0 + 1);
        let mut added: HashMap<KeyHash, usize> = HashMap::default();
        let mut overflows = NewOverflows::default();
        let mut resent = BTreeSet::new();
        for (index, arrival) in arrivals.iter().enumerate() {
            let is_full =
                |key| has_room_for_copies && self.of_key(key).len() + added.get(&key).unwrap_or(&0) >= MAX_KEY_ENTRIES;
            let is_copy = arrival.place.source.is_overflow();
            if let Some(id) = self.dead_original(arrival).filter(|id| resent.insert(*id)) {
                admission.changes.push(Change::Put(id, arrival.entry(self.entries[&id].key)));
            } else if self.find(arrival.place).is_some() {
                // A reset has made the group read an unfinished message again.
            } else if is_copy && arrival.key.is_some_and(is_full) {
                break;
            } else if let Some(key) = arrival.key.filter(|key| !is_copy && (self.overflows(*key) || is_full(*key))) {
                admission.copies.push((index, overflows.append(self, key, &queue_end)));
            } else {
                admission.changes.push(Change::Put(EntryId(next_id), arrival.entry(arrival.key)));
                next_id += 1;
                if let Some(key) = arrival.key {
                    *added.entry(key).or_default() += 1;
                }
            }
            admission.taken += 1;
        }
        admission.changes.extend(overflows.keys.into_iter().map(|(key, overflow)| Change::Overflow(key, overflow)));
        admission
    }

    /// Returns the entry whose dead letter this is a copy of.
    fn dead_original(&self, arrival: &Arrival) -> Option<EntryId> {
        let origin = arrival.origin?;
        self.index.dead.range((origin, EntryId(0))..=(origin, EntryId(u64::MAX))).next().map(|(_, id)| *id)
    }

    /// Returns true if it pays to read the overflow queue that has stopped at this key.
    pub(crate) fn has_room(&self, key: KeyHash) -> bool {
        self.of_key(key).len() <= MAX_KEY_ENTRIES - MAX_MESSAGES
    }
}

/// The copies of one admission.
#[derive(Default)]
struct NewOverflows {
    keys: HashMap<KeyHash, Overflow>,
    ends: HashMap<QueueId, QueueOffset>,
}

impl NewOverflows {
    /// Returns the queue for the next copy of a key.
    fn append(&mut self, scheduler: &Scheduler, key: KeyHash, queue_end: impl Fn(QueueId) -> QueueOffset) -> QueueId {
        let known = self.keys.get(&key).or_else(|| scheduler.overflows.get(&key));
        let queue = known.map_or_else(|| self.choose_queue(scheduler, key), |overflow| overflow.queue);
        let end = self.ends.entry(queue).or_insert_with(|| queue_end(queue));
        self.keys.insert(key, Overflow { queue, last: *end });
        *end = end.plus(1);
        queue
    }

    fn choose_queue(&self, scheduler: &Scheduler, key: KeyHash) -> QueueId {
        let used: BTreeSet<QueueId> =
            scheduler.overflows.values().chain(self.keys.values()).map(|overflow| overflow.queue).collect();
        let free = (1..=MAX_OVERFLOW_QUEUES).map(QueueId).find(|queue| !used.contains(queue));
        free.unwrap_or(QueueId(1 + key.bucket(MAX_OVERFLOW_QUEUES)))
    }
}
