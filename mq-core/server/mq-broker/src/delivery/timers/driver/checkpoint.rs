//! Saves the wheel and its progress, but only once the log that they refer to is committed.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::{CLOCK_POLL_INTERVAL, TimerDriver, TimerDriverError};

/// Apache's interval.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Saves within a slot after this many deliveries, because a start keeps the identity of each in memory.
const SAVE_INTERVAL_COPIES: u64 = 64 * 1024;

impl TimerDriver {
    pub(super) fn save_if_many(&mut self) {
        if self.copies_unsaved >= SAVE_INTERVAL_COPIES || self.timers.index.lock().wants_save() {
            self.save_if_committed();
        }
    }

    /// Saves at intervals. Returns when to call again if something is unsaved.
    pub(super) fn save_if_due(&mut self) -> Option<Duration> {
        if !self.unsaved {
            return None;
        }
        if self.saved_at.elapsed() >= SAVE_INTERVAL {
            self.save_if_committed();
        }
        self.unsaved.then(|| SAVE_INTERVAL.saturating_sub(self.saved_at.elapsed()).max(CLOCK_POLL_INTERVAL))
    }

    /// Keeps the older state until what the new one refers to is committed, because lost deliveries must be repeated.
    pub(super) fn save_if_committed(&mut self) {
        if self.linked.is_empty()
            && self.store.high_watermark() >= self.counted_until
            && let Err(error) = self.save()
        {
            warn!(%error, "the progress of the timers is not saved: {error}");
            self.saved_at = Instant::now();
        }
    }

    pub(in crate::delivery::timers) fn save(&mut self) -> Result<(), TimerDriverError> {
        if !self.keeps_mark() && self.master.is_none() {
            // The log after this mark may be truncated, and get another master's deliveries.
            self.progress.log_offset = Some(self.store.high_watermark());
        }
        let mut index = self.timers.index.lock();
        self.timers.counts.lock().save();
        let mark = self.progress.log_offset.unwrap_or_default().0;
        self.timers.uncounted_from.fetch_min(mark, Relaxed);
        // Apache's form of the checkpoint does not count a part of a slot.
        if index.save(self.progress, self.clock.now())? && self.progress.fired == 0 {
            self.timers.uncounted_from.store(mark, Relaxed);
        }
        index.remove_below(self.store.min_local())?;
        self.saved_log_offset = self.store.end();
        (self.unsaved, self.copies_unsaved) = (false, 0);
        self.saved_at = Instant::now();
        Ok(())
    }

    pub(super) fn save_all(&mut self) -> Result<(), TimerDriverError> {
        self.store.flush()?;
        if self.linked.is_empty() && self.store.high_watermark() >= self.counted_until {
            self.save()?;
        }
        info!(linked = %self.progress.queue_offset, "timers stopped");
        Ok(())
    }
}
