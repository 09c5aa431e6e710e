//! Limits the memory of the incomplete requests of all connections. It makes room by evicting the oldest ones, so a
//! client that sends slowly loses its own requests and holds up no others.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Clones share the budget.
#[derive(Clone)]
pub(super) struct RequestBudget(Arc<Mutex<ChargeTable>>);

struct ChargeTable {
    max_bytes: usize,
    bytes: usize,
    next_id: u64,
    /// The oldest request has the lowest id.
    by_id: BTreeMap<u64, ChargeEntry>,
}

struct ChargeEntry {
    bytes: usize,
    /// Dropping it wakes the request.
    _eviction: oneshot::Sender<()>,
}

/// The share of one incomplete request. Dropping it releases its bytes.
pub(super) struct Charge {
    budget: RequestBudget,
    id: u64,
    eviction: oneshot::Receiver<()>,
}

impl RequestBudget {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(ChargeTable { max_bytes, bytes: 0, next_id: 0, by_id: BTreeMap::new() })))
    }

    pub(super) fn open_charge(&self) -> Charge {
        let (sender, eviction) = oneshot::channel();
        let mut table = self.0.lock();
        let id = table.next_id;
        table.next_id += 1;
        table.by_id.insert(id, ChargeEntry { bytes: 0, _eviction: sender });
        Charge { budget: self.clone(), id, eviction }
    }
}

impl Charge {
    /// Notes how many bytes of the request have arrived. That may evict any request, also this one.
    pub(super) fn set_bytes(&self, bytes: usize) {
        let mut table = self.budget.0.lock();
        let Some(entry) = table.by_id.get_mut(&self.id) else { return };
        let before = std::mem::replace(&mut entry.bytes, bytes);
        table.bytes = table.bytes - before + bytes;
        while table.bytes > table.max_bytes
            && let Some((_, oldest)) = table.by_id.pop_first()
        {
            table.bytes -= oldest.bytes;
        }
    }

    /// If it returns false, an eviction wakes the task. It must not be called again after it has returned true.
    pub(super) fn is_evicted(&mut self, context: &mut Context<'_>) -> bool {
        Pin::new(&mut self.eviction).poll(context).is_ready()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut table = self.budget.0.lock();
        if let Some(entry) = table.by_id.remove(&self.id) {
            table.bytes -= entry.bytes;
        }
    }
}
