//! Limits the reserved connections to several databases together.
//!
//! If the limit allows it, each database owns one permit, so that databases which hang cannot starve it. The other permits are
//! shared, and an idle connection with such a permit gives way to a database that needs one.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicUsize, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::endpoint::DatabaseEndpoint;

pub(crate) struct ConnectionLimit {
    permits_per_database: usize,
    shared_permits: Arc<Semaphore>,
    waiters: AtomicUsize,
    endpoints: Mutex<Vec<Weak<DatabaseEndpoint>>>,
}

/// One database's part of a [`ConnectionLimit`]. Each open connection holds a permit.
pub(super) struct ConnectionQuota {
    own_permits: Arc<Semaphore>,
    limit: Arc<ConnectionLimit>,
}

/// Counts a waiter, also if its wait is cancelled.
struct WaiterGuard<'l>(&'l AtomicUsize);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl ConnectionLimit {
    pub(crate) fn new(connections: usize, databases: usize) -> Self {
        let connections = connections.clamp(1, Semaphore::MAX_PERMITS);
        let permits_per_database = usize::from(connections >= databases);
        Self {
            permits_per_database,
            shared_permits: Arc::new(Semaphore::new(connections - permits_per_database * databases)),
            waiters: AtomicUsize::new(0),
            endpoints: Mutex::default(),
        }
    }

    pub(super) fn add(self: &Arc<Self>, endpoint: Weak<DatabaseEndpoint>) -> ConnectionQuota {
        self.endpoints.lock().push(endpoint);
        ConnectionQuota { own_permits: Arc::new(Semaphore::new(self.permits_per_database)), limit: self.clone() }
    }
}

impl ConnectionQuota {
    /// Waits until one more connection may be opened.
    pub(super) async fn acquire(&self) -> OwnedSemaphorePermit {
        let own = self.own_permits.clone();
        let shared = self.limit.shared_permits.clone();
        if let Ok(permit) = own.clone().try_acquire_owned().or_else(|_| shared.clone().try_acquire_owned()) {
            return permit;
        }
        self.limit.waiters.fetch_add(1, Ordering::SeqCst);
        let _waiter = WaiterGuard(&self.limit.waiters);
        self.close_idle_if_contended();
        let permit = tokio::select! {
            biased;
            permit = own.acquire_owned() => permit,
            permit = shared.acquire_owned() => permit,
        };
        permit.expect("the semaphores are never closed")
    }

    pub(super) fn is_shared(&self, permit: &OwnedSemaphorePermit) -> bool {
        Arc::ptr_eq(permit.semaphore(), &self.limit.shared_permits)
    }

    /// Frees a shared permit of an idle connection, if somebody waits. Call it when a connection has become idle.
    pub(super) fn close_idle_if_contended(&self) {
        if self.limit.waiters.load(Ordering::SeqCst) > 0 {
            let endpoints: Vec<_> = self.limit.endpoints.lock().iter().filter_map(Weak::upgrade).collect();
            let _ = endpoints.iter().any(|endpoint| endpoint.close_idle_with_shared_permit());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn database_that_hangs_cannot_take_the_last_connection_of_another() {
        let limit = Arc::new(ConnectionLimit::new(5, 2));
        let (hanging, healthy) = (limit.add(Weak::new()), limit.add(Weak::new()));
        let taken = Vec::from_iter(std::iter::from_fn(|| hanging.acquire().now_or_never()));
        assert_eq!(taken.len(), 4);
        assert!(healthy.acquire().now_or_never().is_some());
    }
}
