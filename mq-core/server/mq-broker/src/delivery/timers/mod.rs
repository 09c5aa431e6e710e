//! Messages for an arbitrary time. They wait in the topic `rmq_sys_wheel_timer`, indexed by the store's timer wheel.
//! When their slot ends, they are appended to their real topic. `plan` decides the slot of a send, and `driver` links
//! and delivers.

mod congestion;
mod copies;
mod counts;
mod driver;
mod export;
mod message;
mod plan;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use mq_protocol::body::TimerMetrics;
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::timer::{
    TimerCheckpoint, TimerEntry, TimerError, TimerIndex, TimerOptions, TimerProgress, TimerRecoveryOutcome,
};
use mq_store::{Backend, DiskError, ReadError, Store};
use parking_lot::Mutex;

use congestion::TimerSlotLimiter;
use counts::{TimerMetricsTable, TimerStats};

use crate::delivery::scheduled_messages::first_at;
use crate::stats::Stats;

pub(crate) use driver::TimerDriver;
pub(crate) use export::{ExportedTimer, TimerExportProgress};
pub(crate) use message::{QUEUE, first_offset, fits, imported, is_copy, recall, waiting};
pub(crate) use plan::{DeliveryTime, TimerAdmissionRules, TimerRejection};
pub(crate) use window::RollWindow;

/// Ranges in which Apache's broker counts messages by their due time.
const DUE_WITHIN_SECONDS: [u64; 8] = [5, 60, 300, 900, 3600, 14_400, 28_800, 86_400];

/// Operators see only the number of a slot's messages if it has more than this.
const MAX_LISTED_SLOT_MESSAGES: u64 = 10_000;

/// A slot whose messages wait.
pub(crate) struct UpcomingTimerSlot {
    pub(crate) due: UnixMillis,
    pub(crate) messages: u64,
    /// Oldest first. A crowded slot has none.
    pub(crate) entries: Vec<TimerEntry>,
}

/// The state of the timers that other parts of the broker read.
pub(crate) struct SharedTimerIndex {
    index: Mutex<TimerIndex>,
    counts: Mutex<TimerMetricsTable>,
    progress: Mutex<TimerProgress>,
    stats: Arc<Stats>,
    pub(crate) congestion: TimerSlotLimiter,
    window: RollWindow,
    /// Where the deliveries begin that the saved checkpoint does not count. It changes under the lock of `index`.
    uncounted_from: AtomicU64,
    /// See [`Self::request_roll`]. Zero: there is no request.
    roll_below: AtomicU64,
    /// See [`TimerExportProgress::cutoff`]. It is `i64::MAX` unless this broker is drained.
    cutoff: AtomicI64,
}

/// Settings that may change while the broker runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LiveTimerSettings {
    pub(crate) window: Duration,
    /// Limit of messages in one slot.
    pub(crate) congestion: u64,
}

/// The progress of linking and delivering.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimerLag {
    /// How long ago the oldest undelivered slot ended.
    pub(crate) late: Duration,
    /// Messages of the timer topic below this offset are linked.
    pub(crate) linked: QueueOffset,
}

impl SharedTimerIndex {
    pub(crate) fn open(
        backend: Arc<dyn Backend>,
        options: TimerOptions,
        config_directory: &Path,
        window: RollWindow,
        congestion_limit: u64,
        stats: Arc<Stats>,
        now: UnixMillis,
    ) -> Result<(Arc<Self>, TimerProgress, TimerRecoveryOutcome), TimerError> {
        let (index, progress, start) = TimerIndex::open(backend, options, now)?;
        let mut counts = TimerMetricsTable::open(config_directory.join("timermetrics"));
        if start == TimerRecoveryOutcome::Lost {
            counts.clear();
        }
        let counts = Mutex::new(counts);
        let shared_progress = Mutex::new(progress);
        let congestion = TimerSlotLimiter::new(congestion_limit);
        let shared = Self {
            index: Mutex::new(index),
            counts,
            progress: shared_progress,
            stats,
            congestion,
            window,
            uncounted_from: progress.log_offset.filter(|_| progress.fired == 0).unwrap_or_default().0.into(),
            roll_below: AtomicU64::new(0),
            cutoff: AtomicI64::new(i64::MAX),
        };
        Ok((Arc::new(shared), progress, start))
    }

    /// Applies settings from the driver's next turn on.
    pub(crate) fn apply_settings(&self, settings: LiveTimerSettings) {
        self.window.set(settings.window);
        self.congestion.set_limit(settings.congestion);
    }

    /// Returns how many bytes [`Self::request_roll`] would append at most. It stops counting above `limit`.
    pub(crate) fn roll_bytes(&self, end: LogOffset, limit: u64) -> Result<u64, TimerError> {
        let slots = self.index.lock().slots_below(end)?;
        let mut bytes = 0;
        for slot in slots {
            self.index
                .lock()
                .walk(slot, |entry| bytes += u64::from(entry.size) + message::ROLL_PROPERTIES_BYTES as u64)?;
            if bytes > limit {
                break;
            }
        }
        Ok(bytes)
    }

    /// Lets the driver's next turn roll the slots that have a message below `end`.
    pub(crate) fn request_roll(&self, end: LogOffset) {
        self.roll_below.store(end.0, Relaxed);
    }

    /// Returns the saved checkpoint, and the log offset at or after which all deliveries lie that it does not count.
    pub(crate) fn checkpoint(&self) -> (TimerCheckpoint, LogOffset) {
        let index = self.index.lock();
        (index.checkpoint(), LogOffset(self.uncounted_from.load(Relaxed)))
    }

    pub(crate) fn metrics(&self) -> TimerMetrics {
        self.counts.lock().metrics().clone()
    }

    /// Returns the number of messages that wait for their delivery to a topic.
    pub(crate) fn waiting_for(&self, topic: &str) -> u64 {
        self.counts.lock().metrics().timing_count.get(topic).map_or(0, |counted| counted.count.max(0).unsigned_abs())
    }

    /// Returns the counts of each topic since the start.
    pub(crate) fn topic_stats(&self) -> Vec<(String, TimerStats)> {
        self.counts.lock().topic_stats()
    }

    /// Keeps the [`Self::topic_stats`] of the topics for which `is_kept` returns true.
    pub(crate) fn retain_counters(&self, is_kept: impl Fn(&str) -> bool) {
        self.counts.lock().retain_counters(is_kept);
    }

    pub(crate) fn behind(&self, now: UnixMillis) -> TimerLag {
        let progress = *self.progress.lock();
        let index = self.index.lock();
        // If no message is due, nothing is late, however old the read time is.
        let due = index.next_slot(progress.read_time).map(|slot| UnixMillis(slot.0 + index.precision_ms()));
        let late = due.map_or(Duration::ZERO, |due| now.since(due));
        TimerLag { late, linked: progress.queue_offset }
    }

    /// Returns the first log record that waits in the wheel or to be linked. If the timer log is unreadable, returns
    /// the first record of the topic, because the wheel is then rebuilt from it.
    pub(crate) fn needed_from(&self, store: &Store) -> Result<Option<LogOffset>, ReadError> {
        let unlinked = first_at(store, topic::TIMER, QUEUE, self.progress.lock().queue_offset)?;
        let oldest = match self.index.lock().oldest() {
            Err(TimerError::Disk(error)) => return Err(error.into()),
            Err(TimerError::Damaged { .. }) => first_at(store, topic::TIMER, QUEUE, QueueOffset::ZERO)?,
            Ok(oldest) => oldest,
        };
        Ok(oldest.into_iter().chain(unlinked).min())
    }

    /// Returns the next slots, until they have `limit` messages. The entries of a crowded slot are not read, because
    /// deliveries wait meanwhile.
    pub(crate) fn next_slots(&self, limit: u64) -> Result<Vec<UpcomingTimerSlot>, TimerError> {
        let mut from = self.progress.lock().read_time;
        let index = self.index.lock();
        let mut slots: Vec<UpcomingTimerSlot> = Vec::new();
        let mut listed = 0;
        while listed < limit
            && let Some(slot) = index.next_slot(from)
        {
            let messages = index.messages_in(slot)?;
            let mut entries = Vec::new();
            // Behind its last slot the wheel begins again, with slots of other times.
            if messages <= MAX_LISTED_SLOT_MESSAGES && index.walk(slot, |entry| entries.push(*entry))?.is_none() {
                break;
            }
            entries.reverse();
            listed += messages.min(entries.len() as u64).max(1);
            from = UnixMillis(slot.0 + index.precision_ms());
            slots.push(UpcomingTimerSlot { due: from, messages, entries });
        }
        Ok(slots)
    }

    /// Returns how many messages are due within each range. Later ones count under `Duration::MAX`.
    pub(crate) fn pending(&self, now: UnixMillis) -> Result<BTreeMap<Duration, u64>, DiskError> {
        self.pending_before(now, None)
    }

    /// Returns the counts of [`Self::pending`] without the slots from `end` on.
    pub(crate) fn pending_before(
        &self,
        now: UnixMillis,
        end: Option<UnixMillis>,
    ) -> Result<BTreeMap<Duration, u64>, DiskError> {
        let index = self.index.lock();
        let bounds = DUE_WITHIN_SECONDS.map(Duration::from_secs).into_iter().chain([Duration::MAX]);
        let mut pending: BTreeMap<Duration, u64> = bounds.map(|bound| (bound, 0)).collect();
        index.counts(|count| {
            if end.is_some_and(|end| count.slot >= end) {
                return;
            }
            let due = UnixMillis(count.slot.0 + index.precision_ms());
            let ahead = due.since(now);
            let (_, messages) = pending.range_mut(ahead..).next().expect("nothing is later than the last bound");
            *messages += count.messages;
        })?;
        Ok(pending)
    }
}
