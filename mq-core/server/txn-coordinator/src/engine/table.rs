//! The table of open transactions. It finds them by key, by half message, and by the time at which they are due.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;

use foldhash::quality::RandomState;
use hashbrown::HashTable;
use mq_protocol::ids::UnixMillis;

use super::half_map::HalfOffsetSlotMap;
use super::names::NameId;
use super::open_transaction::OpenTransaction;
use crate::types::{HalfOffset, KeyDigest, Outcome};

/// Number of transactions in one allocation. So the table grows without moving them.
const CHUNK: usize = 1024;

/// The place of a transaction in the table while it is open.
pub(super) type TableSlot = u32;

#[derive(Clone, Debug, Default)]
pub(super) struct TransactionTable {
    chunks: Vec<Vec<Option<OpenTransaction>>>,
    free: Vec<TableSlot>,
    by_key: HashTable<TableSlot>,
    by_half: HalfOffsetSlotMap,
    /// A binary heap, ordered by due time and then by oldest half message. Each transaction knows its place in it.
    schedule: Vec<TableSlot>,
    hasher: RandomState,
    /// The transactions whose last attempt found no producer.
    without_producer: BTreeSet<TableSlot>,
    /// When the next regular check is due, for the transactions that have got an extra check since the last one.
    regular_due: BTreeMap<TableSlot, UnixMillis>,
}

impl TransactionTable {
    pub(super) fn half_messages(&self) -> usize {
        self.by_half.len()
    }

    pub(super) fn first_half(&self) -> Option<HalfOffset> {
        self.by_half.from(HalfOffset(0)).next()
    }

    /// Returns the open half messages from `from` on.
    pub(super) fn half_messages_from(&self, from: HalfOffset) -> impl Iterator<Item = HalfOffset> {
        self.by_half.from(from)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.chunks.iter().flatten().flatten()
    }

    /// Returns the undecided transactions whose last attempt found no producer. It visits no others.
    pub(super) fn without_producer(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.without_producer.iter().map(|slot| self.get(*slot)).filter(|open| open.decided.is_none())
    }

    pub(super) fn set_lacks_producer(&mut self, slot: TableSlot, lacks_producer: bool) {
        if lacks_producer {
            self.without_producer.insert(slot);
        } else {
            self.without_producer.remove(&slot);
        }
    }

    /// Makes a transaction due now, and remembers when its regular check is due.
    pub(super) fn add_extra_check(&mut self, slot: TableSlot, now: UnixMillis) {
        let due = self.get(slot).due;
        self.regular_due.entry(slot).or_insert(due);
        self.set_due(slot, now);
    }

    /// Returns `None` unless the transaction has got an extra check since its last regular one.
    pub(super) fn regular_due(&self, slot: TableSlot) -> Option<UnixMillis> {
        self.regular_due.get(&slot).copied()
    }

    /// Makes the next check of a transaction a regular one.
    pub(super) fn end_extra_checks(&mut self, slot: TableSlot) {
        self.regular_due.remove(&slot);
    }

    /// Finds a transaction by its key and state. A key has at most one undecided transaction, and may have decided ones.
    pub(super) fn find(&self, group: NameId, digest: KeyDigest, decided: Option<Outcome>) -> Option<TableSlot> {
        let same = |slot: &TableSlot| {
            let open = self.get(*slot);
            open.group == group && open.digest == digest && open.decided == decided
        };
        self.by_key.find(self.hasher.hash_one((group, digest)), same).copied()
    }

    pub(super) fn slot_of(&self, half: HalfOffset) -> Option<TableSlot> {
        self.by_half.get(half)
    }

    pub(super) fn get(&self, slot: TableSlot) -> &OpenTransaction {
        self.chunks[slot as usize / CHUNK][slot as usize % CHUNK].as_ref().expect("a known slot is taken")
    }

    /// Returns a transaction to change. Only the table may change its key, half messages and due time.
    pub(super) fn get_mut(&mut self, slot: TableSlot) -> &mut OpenTransaction {
        self.chunks[slot as usize / CHUNK][slot as usize % CHUNK].as_mut().expect("a known slot is taken")
    }

    pub(super) fn insert(&mut self, open: OpenTransaction) -> TableSlot {
        let slot = self.free.pop().unwrap_or_else(|| self.grow());
        let (first, key) = (open.first(), self.hasher.hash_one((open.group, open.digest)));
        self.chunks[slot as usize / CHUNK][slot as usize % CHUNK] = Some(open);
        let Self { chunks, by_key, hasher, .. } = self;
        by_key.insert_unique(key, slot, |slot| {
            let open = chunks[*slot as usize / CHUNK][*slot as usize % CHUNK].as_ref();
            let open = open.expect("a known slot is taken");
            hasher.hash_one((open.group, open.digest))
        });
        self.by_half.insert(first, slot);
        self.schedule.push(slot);
        self.sift_up(self.schedule.len() - 1);
        slot
    }

    /// Adds a slot at the end.
    fn grow(&mut self) -> TableSlot {
        if self.chunks.last().is_none_or(|chunk| chunk.len() == CHUNK) {
            self.chunks.push(Vec::with_capacity(CHUNK));
        }
        let chunk = self.chunks.len() - 1;
        let last = self.chunks.last_mut().expect("pushed above if there was none");
        last.push(None);
        TableSlot::try_from(chunk * CHUNK + last.len() - 1).expect("the limit of pending half messages is below 2^32")
    }

    fn remove(&mut self, slot: TableSlot) -> OpenTransaction {
        let index = self.get(slot).heap_index as usize;
        self.schedule.swap_remove(index);
        if index < self.schedule.len() {
            self.restore_heap(index);
        }
        let open = self.chunks[slot as usize / CHUNK][slot as usize % CHUNK].take().expect("a known slot is taken");
        let entry = self.by_key.find_entry(self.hasher.hash_one((open.group, open.digest)), |known| *known == slot);
        entry.expect("an open transaction is found by its key").remove();
        self.free.push(slot);
        self.without_producer.remove(&slot);
        self.regular_due.remove(&slot);
        open
    }

    /// Adds a half message to an open transaction. `change` updates the transaction.
    pub(super) fn add_half(&mut self, slot: TableSlot, half: HalfOffset, change: impl FnOnce(&mut OpenTransaction)) {
        self.by_half.insert(half, slot);
        change(self.get_mut(slot));
        self.restore_heap(self.get(slot).heap_index as usize);
    }

    /// Removes a half message. Returns the transaction if this was its last half message.
    pub(super) fn take_half(&mut self, slot: TableSlot, half: HalfOffset) -> Option<OpenTransaction> {
        self.by_half.remove(half);
        if self.get_mut(slot).leave(half) {
            self.restore_heap(self.get(slot).heap_index as usize);
            return None;
        }
        Some(self.remove(slot))
    }

    /// Returns the transaction that is due first.
    pub(super) fn next(&self) -> Option<(TableSlot, UnixMillis)> {
        self.schedule.first().map(|slot| (*slot, self.get(*slot).due))
    }

    pub(super) fn set_due(&mut self, slot: TableSlot, due: UnixMillis) {
        self.get_mut(slot).due = due;
        self.restore_heap(self.get(slot).heap_index as usize);
    }

    fn key(&self, index: usize) -> (UnixMillis, HalfOffset) {
        let open = self.get(self.schedule[index]);
        (open.due, open.first())
    }

    /// Moves the transaction at `index` of the heap to its right place.
    fn restore_heap(&mut self, index: usize) {
        let new_index = self.sift_up(index);
        if new_index == index {
            self.sift_down(index);
        }
    }

    fn sift_up(&mut self, mut index: usize) -> usize {
        while index > 0 && self.key(index) < self.key((index - 1) / 2) {
            self.swap(index, (index - 1) / 2);
            index = (index - 1) / 2;
        }
        self.update_heap_index(index);
        index
    }

    fn sift_down(&mut self, mut index: usize) {
        loop {
            let children = [2 * index + 1, 2 * index + 2].into_iter().filter(|child| *child < self.schedule.len());
            let Some(smallest) = children.min_by_key(|child| self.key(*child)) else { break };
            if self.key(index) <= self.key(smallest) {
                break;
            }
            self.swap(index, smallest);
            index = smallest;
        }
        self.update_heap_index(index);
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.schedule.swap(one, other);
        self.update_heap_index(one);
        self.update_heap_index(other);
    }

    fn update_heap_index(&mut self, index: usize) {
        let slot = self.schedule[index];
        self.get_mut(slot).heap_index = index as u32;
    }
}

#[cfg(test)]
impl TransactionTable {
    /// Returns all open transactions after checking that all indexes agree.
    pub(super) fn audit(&self) -> Vec<&OpenTransaction> {
        let open: Vec<&OpenTransaction> = self.all().collect();
        assert_eq!(open.len(), self.schedule.len(), "one schedule for each transaction");
        assert_eq!(open.len(), self.by_key.len());
        assert_eq!(self.by_half.len(), open.iter().map(|open| open.count()).sum::<usize>());
        for open in &open {
            let slot = self.slot_of(open.first()).expect("found by its half");
            let by_key = self.find(open.group, open.digest, open.decided).expect("found by its key");
            assert!(open.decided.is_some() || by_key == slot, "a key has one undecided transaction");
            assert!(
                open.half_messages().is_sorted()
                    && open.half_messages().iter().all(|half| self.slot_of(*half) == Some(slot))
            );
            assert_eq!(self.schedule[open.heap_index as usize], slot);
            assert!(
                open.heap_index == 0
                    || self.key((open.heap_index as usize - 1) / 2) <= self.key(open.heap_index as usize)
            );
        }
        open
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mq_test_support::case_seed;
    use rand::rngs::StdRng;
    use rand::seq::IteratorRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::engine::names::NameInterner;
    use crate::types::{MessagePartNumber, TransactionKey};

    /// Compares with a plain set of (due, half message) of the standard library.
    #[test]
    fn schedule_stays_ordered_after_random_changes() {
        let (mut table, mut names, mut rng) =
            (TransactionTable::default(), NameInterner::default(), StdRng::seed_from_u64(case_seed(5)));
        let mut expected: BTreeMap<HalfOffset, UnixMillis> = BTreeMap::new();
        for step in 0..6_000_u64 {
            let due = UnixMillis(rng.random_range(0..500));
            let known = expected.keys().copied().choose(&mut rng);
            match (rng.random_range(0..10), known) {
                (0..5, _) | (_, None) => {
                    let digest = TransactionKey::shared("g", &step.to_string()).digest();
                    let open = OpenTransaction::new(
                        names.intern("g"),
                        digest,
                        HalfOffset(step),
                        MessagePartNumber::WHOLE,
                        due,
                    );
                    table.insert(open);
                    expected.insert(HalfOffset(step), due);
                }
                (5..7, Some(half)) => {
                    table.set_due(table.slot_of(half).unwrap(), due);
                    expected.insert(half, due);
                }
                (_, Some(half)) => {
                    assert!(table.take_half(table.slot_of(half).unwrap(), half).is_some());
                    expected.remove(&half);
                }
            }
            let first = expected.iter().map(|(half, due)| (*due, *half)).min();
            assert_eq!(table.next().map(|(slot, due)| (due, table.get(slot).first())), first);
            if step % 100 == 0 {
                table.audit();
            }
        }
    }
}
