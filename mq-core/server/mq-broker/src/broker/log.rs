//! The commit log: the store, its high watermark, and what waits for the watermark.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use mq_protocol::ids::LogOffset;
use mq_store::Store;
use mq_tier::Archive;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::archive_files::ArchiveFiles;
use super::holders::HolderReport;
use super::reader::ScanBuffers;
use super::retention_state::{RetentionState, SharedRetentionClock};
use super::topic_expiry::{ArchivedStoreTimes, TopicExpiryTable};
use crate::config::FlushDiskType;
use crate::control::{CarriedMessages, TopicDeletionTracker};
use crate::delivery::deleted_copies::DeletedCopyFilter;
use crate::error::BrokerError;
use crate::failure::StoreFailure;
use crate::notifier::Notifier;

pub(crate) struct Log {
    pub(crate) store: Store,
    /// `None`: the tier is off.
    pub(crate) archive: Option<Archive>,
    pub(crate) archive_files: Arc<ArchiveFiles>,
    pub(crate) durability: DurabilityState,
    /// The broker's address in the form that records and message ids have.
    pub(crate) store_host: SocketAddr,
    /// Allows one round of retention at a time.
    pub(crate) retention: Mutex<RetentionState>,
    pub(crate) retention_clock: SharedRetentionClock,
    pub(crate) deletions: Arc<TopicDeletionTracker>,
    pub(crate) deleted_copies: DeletedCopyFilter,
    pub(crate) carried: Arc<CarriedMessages>,
    pub(crate) holders: ArcSwap<HolderReport>,
    pub(crate) topic_expiry: TopicExpiryTable,
    pub(crate) archived_times: ArcSwap<ArchivedStoreTimes>,
    pub(crate) scan_buffers: ScanBuffers,
}

pub(crate) struct DurabilityState {
    /// The end of the durable and committed log. The store updates it, which wakes sessions with waiting responses.
    pub(crate) high_watermark: watch::Sender<LogOffset>,
    /// Set by the store's first failed sync. After that nothing is acknowledged.
    pub(crate) failed: Arc<StoreFailure>,
    /// True if ordinary responses wait for the disk.
    pub(crate) responses_wait: bool,
    /// Notified when a half message or a verdict needs a sync although flushing is asynchronous.
    pub(crate) flush_notifier: Arc<Notifier>,
}

impl DurabilityState {
    pub(super) fn new(store: &Store, flush: FlushDiskType) -> Self {
        Self {
            high_watermark: watch::Sender::new(store.high_watermark()),
            failed: Arc::default(),
            responses_wait: flush == FlushDiskType::Sync,
            flush_notifier: Arc::default(),
        }
    }
}

impl Log {
    /// Shows the messages that the archive's default retention has hidden, until its next round. A slave may have hidden
    /// them before it knew the groups that need them.
    pub(super) fn forget_default_expiry(&self) {
        let mut table = HashMap::clone(&self.topic_expiry.load());
        table.retain(|_, expiry| expiry.needed_from.is_none());
        self.topic_expiry.store(Arc::new(table));
    }

    /// Requests a sync now, for something that cannot wait for the next asynchronous flush.
    pub(crate) fn request_flush(&self) {
        if !self.durability.responses_wait {
            self.durability.flush_notifier.notify();
        }
    }

    /// Completes once the log is durable and committed up to `end`.
    pub(crate) async fn wait_for_commit(&self, end: LogOffset) -> Result<(), BrokerError> {
        self.request_flush();
        let mut high_watermark = self.durability.high_watermark.subscribe();
        let committed = high_watermark.wait_for(|committed| *committed >= end).await;
        committed.map(drop).map_err(|_| BrokerError::store_closed())
    }

    /// Syncs the log for all waiting half messages and verdicts at once, until `notifier` stops it.
    pub(crate) fn flush_on_demand(&self, notifier: &Notifier) {
        while notifier.wait(None) {
            if self.store.flush().is_err() {
                // The store's listeners get the error and stop the broker.
                return;
            }
        }
    }
}
