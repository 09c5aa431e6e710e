//! Keeps the wheel ready on a slave. The driver repeats what its master has done, by the master's time, and appends
//! nothing. So a start as master finds what it would find after a crash of its own.

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_store::timer::TimerCheckpoint;

use super::{TimerDriver, TimerDriverError};

impl TimerDriver {
    /// Links and fires as far as the master's checkpoint says. The log must have all that the checkpoint counts. Other
    /// deliveries lie at or after `uncounted_from`.
    pub(crate) fn follow(
        &mut self,
        master: TimerCheckpoint,
        uncounted_from: LogOffset,
    ) -> Result<(), TimerDriverError> {
        self.master = Some(master);
        // The master's mark goes back with its clock.
        let mark = Some(uncounted_from);
        self.unsaved |= mark < self.progress.log_offset;
        self.progress.log_offset = self.progress.log_offset.min(mark);
        if self.timers.index.lock().next_slot(self.progress.read_time).is_none() {
            // A new wheel begins at the slave's own time.
            self.progress.read_time = self.progress.read_time.min(master.read_time);
        }
        self.turn()?;
        if self.progress.queue_offset >= master.queue_offset {
            self.progress.log_offset = mark;
        }
        self.save_if_due();
        Ok(())
    }

    /// Saves what [`Self::follow`] has reached, without waiting for the interval.
    pub(crate) fn save_followed(&mut self) -> Result<(), TimerDriverError> {
        // Without a master's checkpoint, a save would claim that the log has no uncounted delivery.
        if self.master.is_some() { self.save() } else { Ok(()) }
    }

    /// Stops following. The driver goes on as after a start.
    pub(crate) fn lead(&mut self) {
        self.master = None;
    }

    /// Returns the time by which messages are due.
    pub(super) fn now(&self) -> UnixMillis {
        self.master.map_or_else(|| self.clock.now(), |master| master.read_time)
    }
}
