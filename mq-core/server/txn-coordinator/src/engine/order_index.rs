//! Finds the open and parked messages that have an order key. Other messages take no memory here.

use std::collections::{BTreeMap, BTreeSet};

use mq_protocol::ids::QueueOffset;

use crate::types::{OrderDigest, PredecessorCandidate, RecordPosition};

/// It has at most one entry for each open half message and each waiting copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct OrderIndex {
    by_digest: BTreeSet<(OrderDigest, RecordPosition)>,
    by_position: BTreeMap<RecordPosition, OrderDigest>,
    /// For a record that could not be committed, the direct or indirect predecessor at which that failed.
    blockers: BTreeMap<RecordPosition, PredecessorCandidate>,
}

impl OrderIndex {
    pub(super) fn insert(&mut self, position: RecordPosition, digest: OrderDigest) {
        self.by_digest.insert((digest, position));
        self.by_position.insert(position, digest);
    }

    pub(super) fn remove(&mut self, position: RecordPosition) {
        if let Some(digest) = self.by_position.remove(&position) {
            self.by_digest.remove(&(digest, position));
            self.blockers.remove(&position);
        }
    }

    pub(super) fn set_blocker(&mut self, position: RecordPosition, blocker: PredecessorCandidate) {
        if self.contains(position) {
            self.blockers.insert(position, blocker);
        }
    }

    /// Returns the predecessor at which the last commit of this record failed, if it is still undecided.
    pub(crate) fn blocker_of(&self, position: RecordPosition) -> Option<PredecessorCandidate> {
        self.blockers.get(&position).filter(|blocker| self.contains(blocker.position)).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_position.is_empty()
    }

    pub(super) fn contains(&self, position: RecordPosition) -> bool {
        self.by_position.contains_key(&position)
    }

    /// Returns the records with this digest: parked copies first, and each kind oldest first.
    pub(crate) fn find(&self, digest: OrderDigest) -> impl Iterator<Item = RecordPosition> {
        let entries = self.by_digest.range((digest, RecordPosition::Parked(QueueOffset::ZERO))..);
        entries.take_while(move |(other, _)| *other == digest).map(|(_, position)| *position)
    }

    pub(super) fn forget_copies_below(&mut self, first: QueueOffset) {
        while let Some(position) = self.by_position.keys().next().copied()
            && position < RecordPosition::Parked(first)
        {
            self.remove(position);
        }
    }
}
