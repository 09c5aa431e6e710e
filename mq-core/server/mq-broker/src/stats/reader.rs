//! Counts a group's reads of a topic, and keeps how far it read each queue.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mq_protocol::ids::{QueueId, QueueOffset};
use parking_lot::RwLock;

use super::meter::ThroughputMeter;

/// The value of a queue without a pull.
const NOT_PULLED: u64 = u64::MAX;

pub(crate) struct ConsumptionMeter {
    pub(crate) meter: ThroughputMeter,
    /// The next offset after the last pull, by queue. It grows with the pulled queues, whose number the topic limits.
    pulled_to: RwLock<Vec<AtomicU64>>,
}

impl From<ThroughputMeter> for ConsumptionMeter {
    fn from(meter: ThroughputMeter) -> Self {
        Self { meter, pulled_to: RwLock::default() }
    }
}

impl AsRef<ThroughputMeter> for ConsumptionMeter {
    fn as_ref(&self) -> &ThroughputMeter {
        &self.meter
    }
}

impl AsRef<ThroughputMeter> for ThroughputMeter {
    fn as_ref(&self) -> &ThroughputMeter {
        self
    }
}

impl ConsumptionMeter {
    /// Notes that a pull of `queue` was served up to `next`. The last pull counts, as in Apache's broker: a consumer
    /// that restarts at a lower offset has nothing in flight beyond it.
    pub(crate) fn pulled(&self, queue: QueueId, next: QueueOffset) {
        let index = queue.0 as usize;
        if let Some(known) = self.pulled_to.read().get(index) {
            return known.store(next.0, Relaxed);
        }
        let mut queues = self.pulled_to.write();
        if queues.len() <= index {
            queues.resize_with(index + 1, || AtomicU64::new(NOT_PULLED));
        }
        queues[index].store(next.0, Relaxed);
    }

    pub(crate) fn pulled_to(&self, queue: QueueId) -> Option<QueueOffset> {
        let offset = self.pulled_to.read().get(queue.0 as usize)?.load(Relaxed);
        (offset != NOT_PULLED).then_some(QueueOffset(offset))
    }
}
