//! The timer driver. It links new messages of the timer topic into the wheel, and appends due ones to their real
//! topics.
//!
//! Runs on its own thread. It links all new messages before a slot fires, so that a message and its recall meet in
//! their slot. A start finds in the log what was delivered after the last save and skips it, so that a crash delivers
//! nothing twice.
//!
//! A message beyond the window is always rolled (appended to the timer topic again) once the read time has passed its
//! slot in the window, however late that happens. So a slave knows from the checkpoint alone which record of a message
//! still waits.
//!
//! The read time goes back with the clock. Then the progress no longer shows that the slots in between were fired, and
//! a wheel that is built from the topic gets their messages again. So a start searches the whole log for deliveries
//! until the read time has caught up.

mod checkpoint;
mod dequeue;
mod enqueue;
mod eviction;
mod follower;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::timer::{TimerCheckpoint, TimerEntry, TimerError, TimerProgress, TimerRecoveryOutcome};
use mq_store::{AppendError, Clock, DiskError, PoisonedError, ReadError, Store};
use tracing::warn;
use txn_coordinator::DelayedDeliveryPolicy;

use super::copies::DeliveredTimerFingerprints;
use super::{SharedTimerIndex, message};
use crate::config::UNLIMITED_SLOT;
use crate::notifier::Notifier;

/// How often the clock is read while messages wait. It bounds the delay after a jump of the clock.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a failed append, for example on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Saves the progress after this much new log even if it has not changed, because a start reads from there.
const SAVE_INTERVAL_BYTES: u64 = 256 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TimerDriverError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Index(#[from] TimerError),
    #[error(transparent)]
    Poisoned(#[from] PoisonedError),
}

impl From<DiskError> for TimerDriverError {
    fn from(error: DiskError) -> Self {
        Self::Index(error.into())
    }
}

pub(crate) struct TimerDriver {
    pub(in crate::delivery::timers) store: Store,
    pub(in crate::delivery::timers) clock: Arc<dyn Clock>,
    pub(in crate::delivery::timers) timers: Arc<SharedTimerIndex>,
    pub(in crate::delivery::timers) progress: TimerProgress,
    placement: Arc<dyn DelayedDeliveryPolicy>,
    copies: DeliveredTimerFingerprints,
    /// The highest read time from which the driver went back.
    set_back_from: UnixMillis,
    /// The slot whose eviction has failed, and how many of its entries are done.
    evicting: Option<(UnixMillis, u64)>,
    /// True while the log has copies for a marker that the progress does not count.
    is_rolling: bool,
    /// On a slave: how far its master has linked and delivered.
    master: Option<TimerCheckpoint>,
    /// The limit with which full slots were reported last.
    congestion_limit: u64,
    /// Messages that Apache's broker linked without counting them.
    linked: HashSet<LogOffset>,
    /// The log position up to which the progress includes everything.
    counted_until: LogOffset,
    /// The end of the last message that was rolled.
    rolled_until: LogOffset,
    unsaved: bool,
    copies_unsaved: u64,
    saved_at: Instant,
    saved_log_offset: LogOffset,
}

impl TimerDriver {
    pub(crate) fn new(
        store: Store,
        clock: Arc<dyn Clock>,
        placement: Arc<dyn DelayedDeliveryPolicy>,
        timers: Arc<SharedTimerIndex>,
        (mut progress, start): (TimerProgress, TimerRecoveryOutcome),
    ) -> Self {
        if start == TimerRecoveryOutcome::Lost {
            warn!("the timer wheel is unusable and is rebuilt from its topic");
        }
        let linked = if let TimerRecoveryOutcome::FromApache { linked } = start { linked } else { HashSet::new() };
        let end = store.end();
        progress.log_offset = progress.log_offset.map(|at| at.min(end));
        let arrived = store.queue_end(topic::TIMER, message::QUEUE);
        progress.queue_offset = progress.queue_offset.min(arrived);
        progress.seen = progress.seen.min(arrived);
        if arrived == QueueOffset::ZERO {
            progress.read_time = progress.read_time.max(timers.index.lock().slot_of(clock.now()));
        }
        Self {
            saved_log_offset: progress.log_offset.unwrap_or(end),
            store,
            clock,
            timers,
            // `None`: the slots' contents are not reported yet.
            congestion_limit: UNLIMITED_SLOT,
            progress,
            placement,
            copies: DeliveredTimerFingerprints::default(),
            set_back_from: UnixMillis(0),
            evicting: None,
            is_rolling: false,
            linked,
            master: None,
            counted_until: LogOffset::ZERO,
            rolled_until: LogOffset::ZERO,
            unsaved: true,
            copies_unsaved: 0,
            saved_at: Instant::now(),
        }
    }

    /// Links and delivers until `notifier` stops it.
    pub(crate) fn run(&mut self, notifier: &Notifier) {
        if let Err(error) = self.begin() {
            warn!(%error, "timer messages are not delivered yet: {error}");
        }
        loop {
            let pause = match self.turn() {
                Ok(Some(due)) => Some(due.since(self.clock.now()).min(CLOCK_POLL_INTERVAL)),
                Ok(None) => self.keeps_mark().then_some(RETRY_INTERVAL),
                Err(error) => {
                    warn!(%error, "timer messages are not delivered yet: {error}");
                    Some(RETRY_INTERVAL)
                }
            };
            let save = self.save_if_due();
            if !notifier.wait(pause.into_iter().chain(save).min()) {
                break;
            }
        }
        if let Err(error) = self.save_all() {
            warn!(%error, "the progress of the timers is not saved; the next start finds it in the log");
        }
    }

    /// Reads the state on disk and reports it before anyone adds messages.
    pub(in crate::delivery::timers) fn begin(&mut self) -> Result<(), TimerDriverError> {
        // The log may have been cut since this driver last led.
        self.rolled_until = LogOffset::ZERO;
        self.find_copies();
        self.turn()?;
        self.save_if_committed();
        Ok(())
    }

    /// Finds all copies that were delivered before this start.
    fn find_copies(&mut self) {
        // Copies that were found earlier may have been cut from the log.
        self.copies = DeliveredTimerFingerprints::default();
        if self.progress.queue_offset < self.progress.seen {
            // A wheel that is rebuilt also gets the messages that were rolled long ago.
            self.progress.log_offset = Some(LogOffset::ZERO);
        }
        let Some(from) = self.progress.log_offset.filter(|from| *from < self.store.end()) else { return };
        let stored = self.store.queue_bounds(topic::TIMER, message::QUEUE).max;
        let waiting = self.timers.index.lock().next_slot(self.progress.read_time).is_some();
        // Even if nothing waits here, the copies tell how long slaves need the mark after a clock was set back.
        let may_be_set_back = from == LogOffset::ZERO && stored > QueueOffset::ZERO;
        if stored > self.progress.queue_offset || waiting || may_be_set_back {
            self.copies = DeliveredTimerFingerprints::find(&self.store, from, &self.progress, self.clock.now());
        }
    }

    /// Returns true while the log has deliveries that the read time does not count. The mark must not pass them.
    fn keeps_mark(&self) -> bool {
        self.is_rolling || !self.copies.is_empty() || self.progress.read_time < self.set_back_from
    }

    /// Lowers the read time. The slots from there on may have been fired anywhere in the log.
    fn set_back(&mut self, read_time: UnixMillis) {
        self.set_back_from = self.set_back_from.max(self.progress.read_time);
        self.progress.read_time = read_time;
        self.progress.log_offset = Some(LogOffset::ZERO);
    }

    /// Does all pending work. Returns when there is more to do, if any message waits.
    pub(in crate::delivery::timers) fn turn(&mut self) -> Result<Option<UnixMillis>, TimerDriverError> {
        if self.store.end().0 - self.saved_log_offset.0.min(self.store.end().0) >= SAVE_INTERVAL_BYTES {
            self.unsaved = true;
            self.save_if_committed();
        }
        self.note_limit()?;
        let kept_mark = self.keeps_mark();
        loop {
            // A rolled message may belong to the next slot, so no slot fires before the message is visible and linked.
            let rolled_until = self.rolled_until;
            if self.master.is_none() && self.store.visible() < rolled_until {
                *self.timers.progress.lock() = self.progress;
                return Ok(Some(self.clock.now().plus(CLOCK_POLL_INTERVAL)));
            }
            let linking_began = self.now();
            let blocked = self.link_arrivals()?;
            self.evict_unreachable()?;
            let now = self.now();
            let (next, precision_ms, has_slot_ended) = {
                let index = self.timers.index.lock();
                let has_slot_ended = index.slot_of(now) > index.slot_of(linking_began);
                (index.next_slot(self.progress.read_time), index.precision_ms(), has_slot_ended)
            };
            // A recall may have arrived after the last link and before the end of its slot.
            if has_slot_ended || self.rolled_until != rolled_until {
                continue;
            }
            // A slot that was begun before the clock was set back must not block new messages.
            let finishes = |slot| blocked && self.progress.fired > 0 && slot == self.progress.read_time;
            match next.map(|slot| (slot, UnixMillis(slot.0 + precision_ms))) {
                // From this slot on the wheel covers more, and a blocked message may belong to it.
                Some((slot, due)) if blocked && due <= now && slot > self.progress.read_time => {
                    (self.progress.read_time, self.progress.fired) = (slot, 0);
                }
                Some((slot, due)) if due <= now || finishes(slot) => self.fire(slot)?,
                next => {
                    let moved = self.pass_empty_slots(now);
                    if !blocked && self.begin_requested_roll()? {
                        continue;
                    }
                    if !(blocked && moved) {
                        *self.timers.progress.lock() = self.progress;
                        if !blocked {
                            self.copies.forget_below(self.progress.read_time);
                        }
                        self.unsaved |= kept_mark && !self.keeps_mark();
                        return Ok(next.map(|(_, due)| due));
                    }
                }
            }
        }
    }

    /// Skips the empty slots before the present one. Returns false if the time has not advanced.
    fn pass_empty_slots(&mut self, now: UnixMillis) -> bool {
        let current = self.timers.index.lock().slot_of(now);
        let moved = current > self.progress.read_time;
        if moved {
            (self.progress.read_time, self.progress.fired) = (current, 0);
        }
        moved
    }
}

/// A recall counts against the recalled message.
fn weight(entry: &TimerEntry) -> i64 {
    if entry.deletes { -1 } else { 1 }
}
