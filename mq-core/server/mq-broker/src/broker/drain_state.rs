//! The state of a drain that requests share with its background task, and the fence that stops sends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use mq_protocol::cluster::BrokerState;
use mq_protocol::drain::DrainOptions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Broker;
use crate::delivery::timers::TimerExportProgress;
use crate::error::BrokerError;

/// The keys of the saved state in the cluster table.
const OPTIONS: &str = "drain";
const TIMER_EXPORT: &str = "timerExport";

#[derive(Default)]
pub(crate) struct DrainState {
    pub(crate) fence: Arc<SendFence>,
    /// Held from reading the broker's drain state until changing it, and during an import of timers.
    pub(crate) transition: Mutex<()>,
    /// Ends a pause of the background task.
    pub(crate) changed: Notify,
    pub(crate) status: Mutex<DrainStatus>,
    /// What this successor has last heard from its predecessor.
    pub(crate) predecessor: Mutex<PredecessorProgress>,
}

/// Tells a successor which groups have consumed the messages from before the move.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PredecessorProgress {
    pub(crate) name: String,
    /// The finished groups by topic. In a topic that is not listed, the successor holds back no group.
    pub(crate) finished: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Default)]
pub(crate) struct DrainStatus {
    pub(crate) phase: DrainPhase,
    /// When this master last took its queues out of the routes of producers.
    pub(crate) routes_changed_at: Option<Instant>,
    /// True if every other broker responded when it was last asked which groups read this broker's topics.
    pub(crate) knows_readers: bool,
    /// The error of each task whose last attempt failed.
    pub(crate) errors: BTreeMap<&'static str, String>,
}

/// The progress within a saved [`BrokerState`]. A new master, and every change of that state, starts at `Idle`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DrainPhase {
    #[default]
    Idle,
    /// The successor has accepted the drain, and clients read the new routes.
    Prepared,
    /// This phase and the next show whether a fence is likely to succeed.
    AwaitingVerdicts,
    AwaitingConsumers,
    FencedSends,
    FencedVerdicts,
    FencedConsumers,
    /// The fence was lifted, and sends catch up.
    Backoff,
    /// No failover can undo the move of the keys.
    MoveCommitted,
    /// The static orders name the successor. Timers and retries may remain.
    Emptying,
}

impl DrainPhase {
    pub(crate) fn is_fenced(self) -> bool {
        matches!(self, Self::FencedSends | Self::FencedVerdicts | Self::FencedConsumers)
    }

    pub(crate) fn is_move_committed(self) -> bool {
        matches!(self, Self::MoveCommitted | Self::Emptying)
    }
}

/// Rejects sends while it is closed, and counts those that have passed it and are not appended yet.
#[derive(Default)]
pub(crate) struct SendFence {
    is_closed: AtomicBool,
    /// True while a removal is decided. Even the sends that pass a closed fence are then rejected.
    is_removing: AtomicBool,
    permits: AtomicUsize,
}

/// Makes a drain wait for the sends of one append.
pub(crate) struct SendPermit(Arc<SendFence>);

impl SendFence {
    /// A send takes a permit before [`Broker::check_fence`], so the drain sees the permit, or the send sees the fence.
    pub(crate) fn permit(self: &Arc<Self>) -> SendPermit {
        self.permits.fetch_add(1, SeqCst);
        SendPermit(self.clone())
    }

    pub(crate) fn set_removing(&self, is_removing: bool) {
        self.is_removing.store(is_removing, SeqCst);
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    pub(crate) fn has_permits(&self) -> bool {
        self.permits.load(SeqCst) > 0
    }
}

impl Drop for SendPermit {
    fn drop(&mut self) {
        self.0.permits.fetch_sub(1, SeqCst);
    }
}

impl Broker {
    /// Rejects a send while the fence is closed. An exempt send passes until the broker is removed.
    pub(crate) fn check_fence(&self, is_exempt: impl FnOnce() -> bool) -> Result<(), BrokerError> {
        let fence = &self.leader_state.drain.fence;
        let is_removed = || fence.is_removing.load(SeqCst) || self.metadata.cluster.own().state == BrokerState::Removed;
        if fence.is_closed.load(SeqCst) && (!is_exempt() || is_removed()) {
            return Err(BrokerError::moving(&self.settings.config.broker_name));
        }
        Ok(())
    }

    /// Returns how much longer clients may send here by an old route.
    pub(crate) fn stale_route_time(&self) -> Duration {
        let changed_at = self.leader_state.drain.status.lock().routes_changed_at;
        changed_at.map_or(Duration::ZERO, |at| self.settings.config.drain_route_refresh.saturating_sub(at.elapsed()))
    }

    /// Sets the registered permissions, the fence and the timers' cutoff from the cluster table. A master does it before
    /// it serves or delivers.
    pub(crate) fn apply_drain_state(&self) {
        let state = self.metadata.cluster.own().state;
        self.metadata.topics.set_broker_state(state);
        self.leader_state.drain.fence.is_closed.store(state.has_moved(), SeqCst);
        if let Ok(timers) = self.delivery.timers() {
            timers.set_cutoff(self.timer_export().map(|export| export.cutoff));
        }
    }

    pub(crate) fn drain_options(&self) -> DrainOptions {
        self.metadata.cluster.progress(OPTIONS).unwrap_or_default()
    }

    pub(crate) fn save_drain_options(&self, options: &DrainOptions) -> Result<(), BrokerError> {
        self.metadata.cluster.set_progress(OPTIONS, options)
    }

    /// Returns `None` until the export of timers has begun.
    pub(crate) fn timer_export(&self) -> Option<TimerExportProgress> {
        self.metadata.cluster.progress(TIMER_EXPORT)
    }

    pub(crate) fn save_timer_export(&self, progress: &TimerExportProgress) -> Result<(), BrokerError> {
        self.metadata.cluster.set_progress(TIMER_EXPORT, progress)
    }
}
