//! The parts that run only on a leading node: they check transactions, deliver delayed messages, revive pops and lock
//! queues. If two nodes did this for one log, messages would be delivered twice. A single broker always leads.
//!
//! The tables that these parts read (half messages, pops, timers, delay offsets) are derived from the log and are in
//! other parts of the broker, because a slave keeps them up to date.

use std::sync::Arc;

use mq_protocol::{ByteString, topic};
use mq_store::{MessageArrival, StoreListener};
use parking_lot::Mutex;
use tokio::sync::Notify;
use txn_coordinator::{Coordinator, StoredHalf};

use super::drain_state::DrainState;
use crate::delivery::schedule::DelayScheduler;
use crate::delivery::timers;
use crate::notifier::Notifier;
use crate::tables::locks::QueueLocks;

pub(crate) struct LeaderState {
    /// Notified when the coordinator gets a half message, because the next check may now be earlier.
    pub(crate) half_message_added: Notify,
    /// Locked by the thread that delivers delayed messages, for as long as it runs. A slave passes its master's
    /// progress to it instead.
    pub(crate) schedule: Mutex<DelayScheduler>,
    /// Locked like `schedule`. `None`: timers are switched off.
    pub(crate) timers: Option<Mutex<timers::TimerDriver>>,
    pub(crate) queue_locks: QueueLocks,
    pub(crate) drain: DrainState,
    pub(crate) notifiers: DeliveryThreadNotifiers,
}

impl LeaderState {
    pub(super) fn new(schedule: DelayScheduler, timers: Option<timers::TimerDriver>, revive_topic: ByteString) -> Self {
        Self {
            half_message_added: Notify::new(),
            schedule: Mutex::new(schedule),
            timers: timers.map(Mutex::new),
            queue_locks: QueueLocks::default(),
            drain: DrainState::default(),
            notifiers: DeliveryThreadNotifiers {
                revive_topic,
                schedule: Arc::default(),
                timers: Arc::default(),
                revival: Arc::default(),
            },
        }
    }

    /// Passes half messages to the coordinator once they are below the high watermark.
    pub(crate) fn track_half_messages(&self, coordinator: &Coordinator, half_messages: Vec<StoredHalf>) {
        if !half_messages.is_empty() {
            coordinator.stored(half_messages);
            self.half_message_added.notify_one();
        }
    }
}

/// Wake the threads of a leading node when the store has a message for them.
#[derive(Clone)]
pub(crate) struct DeliveryThreadNotifiers {
    revive_topic: ByteString,
    pub(crate) schedule: Arc<Notifier>,
    pub(crate) timers: Arc<Notifier>,
    /// Also notified when an orderly queue is blocked.
    pub(crate) revival: Arc<Notifier>,
}

impl StoreListener for DeliveryThreadNotifiers {
    fn visible(&self, arrivals: &[MessageArrival]) {
        let mut delayed = false;
        let mut timed = false;
        let mut popped = false;
        for MessageArrival { topic, .. } in arrivals {
            delayed |= topic == topic::SCHEDULE;
            timed |= topic == topic::TIMER;
            popped |= *topic == self.revive_topic;
        }
        for (has_arrived, notifier) in [(delayed, &self.schedule), (timed, &self.timers), (popped, &self.revival)] {
            if has_arrived {
                notifier.notify();
            }
        }
    }
}
