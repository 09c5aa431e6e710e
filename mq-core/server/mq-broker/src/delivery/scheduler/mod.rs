//! Decides which messages of one topic a group gets, and when. `docs/internals/delivery.md` explains why.
//!
//! It is pure. A decision returns [`Change`]s, which the caller journals and then applies. A start applies the same
//! changes, so it reaches the same state. This file has the state, `admission.rs` takes new messages, and
//! `transitions.rs` follows them from there. `cases.txt` lists the cases.

mod admission;
mod entry;
mod transitions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use foldhash::HashMap;
use mq_protocol::ids::{QueueOffset, UnixMillis};
use smallvec::SmallVec;

pub(crate) use self::admission::{Admission, Arrival, MAX_OVERFLOW_QUEUES};
use self::entry::Overflow;
pub(crate) use self::entry::{
    Change, Entry, EntryId, Filter, HandOver, KeyHash, OriginHash, Place, Source, Span, State,
};
pub(crate) use self::transitions::{Outcome, Wanted};

#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    entries: BTreeMap<EntryId, Entry>,
    positions: BTreeMap<Source, QueueOffset>,
    overflows: HashMap<KeyHash, Overflow>,
    filters: BTreeSet<Filter>,
    hand_over: HandOver,
    index: Index,
}

/// What follows from the entries.
#[derive(Debug, Default)]
struct Index {
    /// Ascending.
    keys: HashMap<KeyHash, SmallVec<[EntryId; 2]>>,
    /// The queued entries that wait for no other.
    ready: BTreeMap<ReadyClass, BTreeSet<EntryId>>,
    ends: BTreeSet<(UnixMillis, EntryId)>,
    /// No wait began later.
    latest_start: UnixMillis,
    exhausted: BTreeSet<EntryId>,
    dead: BTreeSet<(OriginHash, EntryId)>,
    /// The entries that are not dead, by their origins.
    origins: BTreeSet<(Place, EntryId)>,
    /// The entries with a key that have failed.
    stuck: BTreeSet<EntryId>,
    counts: BTreeMap<Source, EntryCounts>,
    suspects_in_flight: usize,
    error_bytes: usize,
}

/// A member takes either all ready entries of a class, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReadyClass {
    tags_code: i64,
    has_key: bool,
    is_suspect: bool,
}

/// The entries that have come from one queue, without the dead ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryCounts {
    pub(crate) in_flight: u64,
    pub(crate) waiting: u64,
}

impl Scheduler {
    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Put(id, entry) => {
                self.remove(id);
                self.insert(id, entry);
            }
            Change::Remove(id) => self.remove(id),
            Change::Position(source, next) => {
                self.positions.insert(source, next);
                if source.is_overflow() {
                    self.overflows.retain(|_, overflow| overflow.queue != source.queue || overflow.last >= next);
                }
            }
            Change::Overflow(key, overflow) => _ = self.overflows.insert(key, overflow),
            Change::AddFilter(filter) => _ = self.filters.insert(filter),
            Change::RemoveFilter(filter) => _ = self.filters.remove(&filter),
            Change::Close => *self = Self::default(),
            Change::HandOver(stage) => self.hand_over = stage,
        }
    }

    fn insert(&mut self, id: EntryId, entry: Entry) {
        let key = entry.key;
        self.index.add(id, &entry);
        self.entries.insert(id, entry);
        let Some(key) = key else { return self.set_ready(id, true) };
        let ids = self.index.keys.entry(key).or_default();
        let rank = ids.partition_point(|other| *other < id);
        ids.insert(rank, id);
        if rank == 0 {
            if let Some(former_first) = ids.get(1).copied() {
                self.set_ready(former_first, false);
            }
            self.set_ready(id, true);
        }
    }

    fn remove(&mut self, id: EntryId) {
        self.set_ready(id, false);
        let Some(entry) = self.entries.remove(&id) else { return };
        self.index.subtract(id, &entry);
        let Some(key) = entry.key else { return };
        let ids = self.index.keys.entry(key).or_default();
        ids.retain(|other| *other != id);
        match ids.first().copied() {
            Some(first) => self.set_ready(first, true),
            None => _ = self.index.keys.remove(&key),
        }
    }

    /// Does nothing unless the entry is queued.
    fn set_ready(&mut self, id: EntryId, is_ready: bool) {
        let Some(entry) = self.entries.get(&id).filter(|entry| entry.state == State::Queued) else { return };
        let class =
            ReadyClass { tags_code: entry.tags_code, has_key: entry.key.is_some(), is_suspect: entry.is_suspect() };
        let ids = self.index.ready.entry(class).or_default();
        if is_ready {
            ids.insert(id);
        } else {
            ids.remove(&id);
        }
        if ids.is_empty() {
            self.index.ready.remove(&class);
        }
    }

    /// Returns the changes that restore everything but the entries.
    pub(crate) fn snapshot_without_entries(&self) -> Vec<Change> {
        let filters = self.filters.iter().cloned().map(Change::AddFilter);
        let positions = self.positions().map(|(source, next)| Change::Position(source, next));
        let overflows = self.overflows.iter().map(|(key, overflow)| Change::Overflow(*key, *overflow));
        filters.chain(positions).chain(overflows).chain([Change::HandOver(self.hand_over)]).collect()
    }

    /// Returns the entries behind `after` in the order of their ids. `None`: all.
    pub(crate) fn entries(&self, after: Option<EntryId>) -> impl Iterator<Item = (EntryId, &Entry)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.entries.range((start, Bound::Unbounded)).map(|(id, entry)| (*id, entry))
    }

    pub(crate) fn get(&self, id: EntryId) -> Option<&Entry> {
        self.entries.get(&id)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn position(&self, source: Source) -> Option<QueueOffset> {
        self.positions.get(&source).copied()
    }

    pub(crate) fn positions(&self) -> impl Iterator<Item = (Source, QueueOffset)> {
        self.positions.iter().map(|(source, next)| (*source, *next))
    }

    pub(crate) fn filters(&self) -> impl Iterator<Item = &Filter> {
        self.filters.iter()
    }

    pub(crate) fn counts(&self, source: Source) -> EntryCounts {
        self.index.counts.get(&source).copied().unwrap_or_default()
    }

    pub(crate) fn in_flight(&self) -> u64 {
        self.index.counts.values().map(|counts| counts.in_flight).sum()
    }

    /// Returns the first entry that is not dead, and has come from this place or a later one of its queue.
    pub(crate) fn first_from(&self, origin: Place) -> Option<(QueueOffset, EntryId)> {
        let (found, id) = self.index.origins.range((origin, EntryId(0))..).next()?;
        (found.source == origin.source).then_some((found.offset, *id))
    }

    /// Returns the entry of the message at this place, unless it is dead.
    pub(crate) fn find(&self, origin: Place) -> Option<EntryId> {
        self.first_from(origin).filter(|(offset, _)| *offset == origin.offset).map(|(_, id)| id)
    }

    /// Returns the entries of a key in their order.
    pub(crate) fn of_key(&self, key: KeyHash) -> &[EntryId] {
        self.index.keys.get(&key).map_or(&[], |ids| ids)
    }

    pub(crate) fn overflows(&self, key: KeyHash) -> bool {
        self.overflows.contains_key(&key)
    }

    /// Counts the keys whose first unfinished message is still in an overflow queue.
    pub(crate) fn keys_without_entries(&self) -> usize {
        self.overflows.keys().filter(|key| self.of_key(**key).is_empty()).count()
    }

    pub(crate) fn exhausted(&self) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.index.exhausted.iter().map(|id| (*id, &self.entries[id]))
    }

    /// Returns the entries whose failures hold their keys.
    pub(crate) fn stuck(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.index.stuck.iter().map(|id| &self.entries[id])
    }

    pub(crate) fn hand_over(&self) -> HandOver {
        self.hand_over
    }

    pub(crate) fn dead_entries(&self) -> usize {
        self.index.dead.len()
    }

    /// Returns the dead entries, each with the offset of its dead letter.
    pub(crate) fn dead(&self) -> impl Iterator<Item = (EntryId, QueueOffset)> {
        self.index.dead.iter().filter_map(|(_, id)| match self.entries[id].state {
            State::Dead { letter, .. } => Some((*id, letter)),
            _ => None,
        })
    }
}

impl Index {
    fn add(&mut self, id: EntryId, entry: &Entry) {
        self.error_bytes += entry.error.as_deref().map_or(0, str::len);
        self.suspects_in_flight += usize::from(entry.is_suspect() && entry.state.is_in_flight());
        if entry.key.is_some() && entry.failed_attempts > 0 {
            self.stuck.insert(id);
        }
        if let State::Dead { origin, .. } = entry.state {
            self.dead.insert((origin, id));
            return;
        }
        self.origins.insert((entry.origin(), id));
        *self.counter(entry) += 1;
        if let Some(span) = entry.state.span() {
            self.ends.insert((span.end, id));
            self.latest_start = self.latest_start.max(span.start);
        } else if entry.state == State::Exhausted {
            self.exhausted.insert(id);
        }
    }

    fn subtract(&mut self, id: EntryId, entry: &Entry) {
        self.error_bytes -= entry.error.as_deref().map_or(0, str::len);
        self.suspects_in_flight -= usize::from(entry.is_suspect() && entry.state.is_in_flight());
        self.stuck.remove(&id);
        if let State::Dead { origin, .. } = entry.state {
            self.dead.remove(&(origin, id));
            return;
        }
        self.origins.remove(&(entry.origin(), id));
        *self.counter(entry) -= 1;
        if let Some(span) = entry.state.span() {
            self.ends.remove(&(span.end, id));
        }
        self.exhausted.remove(&id);
    }

    fn counter(&mut self, entry: &Entry) -> &mut u64 {
        let counts = self.counts.entry(entry.origin().source).or_default();
        if entry.state.is_in_flight() { &mut counts.in_flight } else { &mut counts.waiting }
    }
}

#[cfg(test)]
mod tests;
