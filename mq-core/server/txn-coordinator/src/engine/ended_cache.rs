//! The last transactions that ended. They are needed for half messages that were stored before a verdict, and that the
//! engine learns after it.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use foldhash::quality::RandomState;
use hashbrown::HashTable;
use mq_protocol::ids::LogOffset;

use super::interface::HalfMetadata;
use super::names::{NameId, NameInterner};
use super::open_transaction::MessagePartBitSet;
use crate::types::{KeyDigest, Outcome};

#[derive(Clone, Debug, Default)]
pub(super) struct EndedTransactionCache {
    max: usize,
    /// Finds the sequence number of a transaction by its key. The numbers wrap around.
    index: HashTable<u32>,
    /// The transactions, oldest first.
    order: VecDeque<EndedTransaction>,
    /// The sequence number of the first transaction in `order`.
    first: u32,
    hasher: RandomState,
}

/// A transaction that ended. It counts as a user of its group's name.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndedTransaction {
    pub(super) group: NameId,
    pub(super) digest: KeyDigest,
    pub(super) outcome: Outcome,
    /// The number of messages in the transaction.
    pub(super) parts: u8,
    /// Parts whose messages are in the log.
    pub(super) done: MessagePartBitSet,
    /// The transaction was open up to this offset of the log, at least.
    pub(super) open_until: LogOffset,
}

impl EndedTransaction {
    /// Returns true if the outcome also applies to this half message with the same key.
    pub(super) fn covers(&self, half: &HalfMetadata) -> bool {
        let was_open = half.log_offset < self.open_until;
        let is_in_set = half.part.total > 1;
        let is_missing = half.part.number <= self.parts && !self.done.has(half.part.number);
        match self.outcome {
            // Apache's broker commits the parts of a set one by one.
            Outcome::Committed => was_open || is_in_set && is_missing,
            Outcome::RolledBack => was_open && is_in_set,
            Outcome::Parked => was_open,
        }
    }
}

impl EndedTransactionCache {
    pub(super) fn new(max: usize) -> Self {
        Self { max, ..Self::default() }
    }

    pub(super) fn get(&self, group: NameId, digest: KeyDigest) -> Option<&EndedTransaction> {
        let found = self.index.find(hash(&self.hasher, group, digest), |number| {
            let ended = &self.order[self.position(*number)];
            ended.group == group && ended.digest == digest
        });
        found.map(|number| &self.order[self.position(*number)])
    }

    /// Remembers a transaction. If its key was used several times, the latest outcome in the log is kept.
    pub(super) fn remember(&mut self, ended: EndedTransaction, names: &mut NameInterner) {
        let key = hash(&self.hasher, ended.group, ended.digest);
        let same = |number: &u32| {
            let known = &self.order[number.wrapping_sub(self.first) as usize];
            known.group == ended.group && known.digest == ended.digest
        };
        if let Some(number) = self.index.find(key, same) {
            let position = self.position(*number);
            names.release(ended.group);
            let known = &mut self.order[position];
            if known.outcome == ended.outcome {
                known.parts = known.parts.max(ended.parts);
                known.done = known.done.and(ended.done);
                known.open_until = known.open_until.max(ended.open_until);
            } else if ended.open_until > known.open_until {
                *known = ended;
            }
        } else {
            let number = self.first.wrapping_add(self.order.len() as u32);
            self.order.push_back(ended);
            let Self { index, order, first, hasher, .. } = self;
            index.insert_unique(key, number, |number| {
                let ended = &order[number.wrapping_sub(*first) as usize];
                hash(hasher, ended.group, ended.digest)
            });
        }
        self.evict(names);
    }

    /// Changes how many are kept.
    pub(super) fn set_max(&mut self, max: usize, names: &mut NameInterner) {
        self.max = max;
        self.evict(names);
    }

    fn evict(&mut self, names: &mut NameInterner) {
        while self.order.len() > self.max {
            let oldest = self.order.pop_front().expect("longer than the limit");
            let number = self.first;
            let key = hash(&self.hasher, oldest.group, oldest.digest);
            let entry = self.index.find_entry(key, |known| *known == number);
            entry.expect("every remembered transaction is in the index").remove();
            self.first = number.wrapping_add(1);
            names.release(oldest.group);
        }
    }

    fn position(&self, number: u32) -> usize {
        number.wrapping_sub(self.first) as usize
    }
}

fn hash(hasher: &RandomState, group: NameId, digest: KeyDigest) -> u64 {
    hasher.hash_one((group, digest))
}
