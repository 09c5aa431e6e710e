//! Maps a half message to its transaction, in the order of the half messages. Most open half messages are neighbours,
//! so the map keeps them in pages. A half message takes some six bytes instead of two dozen in a search tree, and
//! ninety if it has no neighbours.

use std::collections::BTreeMap;

use super::table::TableSlot;
use crate::types::HalfOffset;

const PAGE: usize = 16;
const NONE: TableSlot = TableSlot::MAX;

#[derive(Clone, Debug, Default)]
pub(super) struct HalfOffsetSlotMap {
    /// By page number; none is empty.
    pages: BTreeMap<u64, Box<[TableSlot; PAGE]>>,
    len: usize,
}

impl HalfOffsetSlotMap {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, half: HalfOffset) -> Option<TableSlot> {
        let (page, index) = locate(half);
        self.pages.get(&page).map(|slots| slots[index]).filter(|slot| *slot != NONE)
    }

    pub(super) fn insert(&mut self, half: HalfOffset, slot: TableSlot) {
        assert!(slot != NONE, "the limit of pending half messages is below 2^32");
        let (page, index) = locate(half);
        let slots = self.pages.entry(page).or_insert_with(|| Box::new([NONE; PAGE]));
        let before = std::mem::replace(&mut slots[index], slot);
        self.len += usize::from(before == NONE);
    }

    pub(super) fn remove(&mut self, half: HalfOffset) {
        let (page, index) = locate(half);
        let Some(slots) = self.pages.get_mut(&page) else { return };
        self.len -= usize::from(std::mem::replace(&mut slots[index], NONE) != NONE);
        if slots.iter().all(|slot| *slot == NONE) {
            self.pages.remove(&page);
        }
    }

    /// Returns the half messages from `from` on, in their order.
    pub(super) fn from(&self, from: HalfOffset) -> impl Iterator<Item = HalfOffset> {
        let half_messages = self.pages.range(locate(from).0..).flat_map(|(page, slots)| {
            let taken = (0..PAGE).filter(|index| slots[*index] != NONE);
            taken.map(move |index| HalfOffset(page * PAGE as u64 + index as u64))
        });
        half_messages.skip_while(move |half| *half < from)
    }
}

fn locate(half: HalfOffset) -> (u64, usize) {
    (half.0 / PAGE as u64, (half.0 % PAGE as u64) as usize)
}

#[cfg(test)]
mod tests {
    use mq_test_support::case_seed;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Compares with the map of the standard library.
    #[test]
    fn map_matches_btree_map_after_random_changes() {
        let (mut map, mut expected, mut rng) =
            (HalfOffsetSlotMap::default(), BTreeMap::new(), StdRng::seed_from_u64(case_seed(9)));
        for step in 0..20_000 {
            let half = HalfOffset(rng.random_range(0..200) + if rng.random() { 0 } else { 1 << 40 });
            if rng.random() {
                map.insert(half, step);
                expected.insert(half, step);
            } else {
                map.remove(half);
                expected.remove(&half);
            }
            let from = HalfOffset(rng.random_range(0..220));
            assert_eq!(map.get(half), expected.get(&half).copied());
            assert_eq!(map.len(), expected.len());
            assert!(map.from(from).eq(expected.range(from..).map(|(half, _)| *half)));
        }
        expected.keys().for_each(|half| map.remove(*half));
        assert!(map.pages.is_empty());
    }
}
