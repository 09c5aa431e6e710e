//! The store's first failed sync, and how all parts of the broker learn of it.

use std::sync::OnceLock;

use mq_store::PoisonedError;
use tokio_util::sync::CancellationToken;

/// The reason of the failure, once there is one.
#[derive(Default)]
pub(crate) struct StoreFailure {
    signal: CancellationToken,
    reason: OnceLock<PoisonedError>,
}

impl StoreFailure {
    pub(crate) fn set(&self, reason: PoisonedError) {
        // Only the first failure counts.
        let _ = self.reason.set(reason);
        self.signal.cancel();
    }

    pub(crate) fn get(&self) -> Option<&PoisonedError> {
        self.reason.get()
    }

    pub(crate) async fn occurred(&self) {
        self.signal.cancelled().await;
    }
}
