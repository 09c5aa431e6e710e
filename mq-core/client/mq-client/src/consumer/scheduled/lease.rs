//! The right to handle the messages of one receive.

use std::ops::Range;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(in crate::consumer) struct Lease(Mutex<LeaseState>);

struct LeaseState {
    /// By the messages' positions in the response. `None`: the message is settled, or the broker has taken it back.
    receipts: Vec<Option<String>>,
    until: Instant,
}

impl Lease {
    pub(super) fn new(receipts: impl Iterator<Item = String>, until: Instant) -> Self {
        Self(Mutex::new(LeaseState { receipts: receipts.map(Some).collect(), until }))
    }

    /// Returns false if another member may have the message.
    pub(in crate::consumer) fn holds(&self, index: usize) -> bool {
        let state = self.0.lock();
        state.receipts[index].is_some() && Instant::now() < state.until
    }

    pub(super) fn all(&self) -> Range<usize> {
        0..self.0.lock().receipts.len()
    }

    pub(super) fn until(&self) -> Instant {
        self.0.lock().until
    }

    pub(super) fn extend(&self, until: Instant) {
        self.0.lock().until = until;
    }

    /// Returns the receipts that still count, each with its position.
    pub(super) fn receipts(&self, indexes: Range<usize>) -> Vec<(usize, String)> {
        let state = self.0.lock();
        indexes.filter_map(|index| Some((index, state.receipts[index].clone()?))).collect()
    }

    pub(super) fn replace(&self, index: usize, receipt: Option<String>) {
        self.0.lock().receipts[index] = receipt;
    }
}
