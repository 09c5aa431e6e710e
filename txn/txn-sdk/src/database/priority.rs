//! A semaphore at which one kind of waiter overtakes the queue.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// Who gets a reserved connection first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    /// For the relay. A slow batch causes a checkback for each of its rows. If its commit queued behind those, it would time
    /// out, and so would each later batch.
    High,
}

pub(super) struct PrioritySemaphore {
    permits: Arc<Semaphore>,
    /// Waiters of normal priority queue here, so that only the first of them waits for a permit.
    normal_queue: Mutex<()>,
}

impl PrioritySemaphore {
    pub(super) fn new(permits: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(permits)), normal_queue: Mutex::new(()) }
    }

    /// A waiter of high priority waits behind at most one of normal priority. So neither kind starves.
    pub(super) async fn acquire(&self, priority: Priority) -> OwnedSemaphorePermit {
        let _first_in_queue = if priority == Priority::Normal { Some(self.normal_queue.lock().await) } else { None };
        self.permits.clone().acquire_owned().await.expect("the semaphore is never closed")
    }
}
