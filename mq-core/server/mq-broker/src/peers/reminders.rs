//! Groups whose members get a second rebalance notification after a change.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct PendingRebalanceNotifications {
    pending: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl PendingRebalanceNotifications {
    pub(crate) fn add(&self, groups: impl IntoIterator<Item = String>) {
        let mut pending = self.pending.lock();
        let before = pending.len();
        pending.extend(groups);
        if pending.len() > before {
            self.added.notify_one();
        }
    }

    /// Completes when groups were added since the last call.
    pub(crate) async fn added(&self) {
        self.added.notified().await;
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.pending.lock()).into_iter().collect()
    }
}
