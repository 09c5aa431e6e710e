//! The limits of a connection that has not authenticated yet, or keeps failing to. They are those of remoting.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use mq_auth::MAX_FAILURES_PER_CONNECTION;
use mq_net::UnauthenticatedPermit;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;

use super::request_body::MAX_CONNECTION_BYTES;

/// What a connection has proved so far.
pub(crate) struct Admission {
    /// True if the peer has a node certificate.
    pub(crate) is_node: bool,
    /// `None`: the peer has authenticated, or does not have to.
    permit: Mutex<Option<UnauthenticatedPermit>>,
    /// True while there is a permit. It spares each call the lock.
    is_pending: AtomicBool,
    failures: AtomicU32,
    /// The room for requests that are large enough to count. There is none before the peer has authenticated.
    pub(super) request_bytes: Arc<Semaphore>,
    rejected: CancellationToken,
}

impl Admission {
    /// With a `permit`, the connection is limited until its first valid signature.
    pub(crate) fn new(is_node: bool, permit: Option<UnauthenticatedPermit>) -> Self {
        let is_pending = permit.is_some();
        Self {
            is_node,
            permit: Mutex::new(permit),
            is_pending: AtomicBool::new(is_pending),
            failures: AtomicU32::new(0),
            request_bytes: Arc::new(Semaphore::new(if is_pending { 0 } else { MAX_CONNECTION_BYTES })),
            rejected: CancellationToken::new(),
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Acquire)
    }

    pub(crate) fn record_success(&self) {
        if !self.is_pending() {
            return;
        }
        // The lock is kept, so that a concurrent call finds the room for its request.
        let mut permit = self.permit.lock();
        if permit.take().is_some() {
            self.request_bytes.add_permits(MAX_CONNECTION_BYTES);
            self.is_pending.store(false, Ordering::Release);
        }
    }

    pub(crate) fn record_failure(&self) {
        if self.failures.fetch_add(1, Ordering::Relaxed) >= MAX_FAILURES_PER_CONNECTION - 1 {
            self.reject();
        }
    }

    /// Closes the connection once its open calls have ended.
    pub(super) fn reject(&self) {
        self.rejected.cancel();
    }

    /// Completes when the connection has to be closed.
    pub(super) async fn until_rejected(&self) {
        let deadline = self.permit.lock().as_ref().map(|permit| permit.deadline);
        let overdue = async {
            if let Some(deadline) = deadline {
                sleep_until(deadline).await;
            }
            if !self.is_pending() {
                pending::<()>().await;
            }
        };
        self.rejected.run_until_cancelled(overdue).await;
    }
}
