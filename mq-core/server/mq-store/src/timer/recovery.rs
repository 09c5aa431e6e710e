//! Recovery of wheel, timer log and checkpoint at a start: decides how much of them can be trusted.

use std::collections::HashSet;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, UnixMillis};

use super::TimerError;
use super::checkpoint::{LoadedTimerCheckpoint, TimerCheckpointFile, TimerProgress};
use super::index::{TimerIndex, TimerOptions, slot_with_entry};
use super::log::TimerLog;
use super::wheel::{TimerWheel, WheelSlot};
use crate::backend::Backend;
use crate::error::DiskError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimerRecoveryOutcome {
    /// The saved state is intact. It is empty if nothing was saved.
    Intact,
    /// Apache ran here last. It may have linked these messages already, although its checkpoint does not count them.
    FromApache { linked: HashSet<LogOffset> },
    /// Wheel or timer log cannot be used. The timer topic has to be enqueued again.
    Lost,
}

impl TimerIndex {
    /// Opens the timers and returns the progress to continue from. If the precision changed, the wheel is lost.
    pub fn open(
        backend: Arc<dyn Backend>,
        options: TimerOptions,
        now: UnixMillis,
    ) -> Result<(Self, TimerProgress, TimerRecoveryOutcome), TimerError> {
        let options = options.with_detected_lengths(&*backend)?;
        let (checkpoint, saved) = TimerCheckpointFile::open(backend.clone())?;
        let wheel = TimerWheel::open(backend.clone(), &options)?;
        let log = TimerLog::open(backend.clone(), options.log_file_bytes)?;
        let whole = wheel.is_some() && log.is_some();
        let nothing_there =
            wheel.as_ref().is_some_and(|wheel| !wheel.exists()) && log.as_ref().is_some_and(|log| !log.has_files());
        let mut index = Self {
            wheel: wheel.unwrap_or_else(|| TimerWheel::empty(backend.clone(), &options)),
            log: log.unwrap_or_else(|| TimerLog::empty(backend, options.log_file_bytes)),
            options,
            checkpoint,
            suspect: false,
        };
        let (progress, kept) = match saved {
            LoadedTimerCheckpoint::Missing if nothing_there => {
                (TimerProgress::default(), Ok(Some(TimerRecoveryOutcome::Intact)))
            }
            // No checkpoint ever counted any of it.
            LoadedTimerCheckpoint::Missing => {
                (index.reset(TimerProgress::default(), now)?, Ok(Some(TimerRecoveryOutcome::Intact)))
            }
            LoadedTimerCheckpoint::Ours(progress, _) if index.checkpoint.current.log_end == 0 => {
                (progress, index.keep_nothing())
            }
            LoadedTimerCheckpoint::Ours(progress, precision_ms) if whole && precision_ms == options.precision_ms => {
                (progress, index.keep(progress.read_time))
            }
            LoadedTimerCheckpoint::FromApache(progress) if whole && index.wheel.exists() => {
                (progress, index.adopt(progress.read_time))
            }
            LoadedTimerCheckpoint::Ours(progress, _) | LoadedTimerCheckpoint::FromApache(progress) => {
                (progress, Ok(None))
            }
        };
        match kept {
            Ok(Some(start)) => {
                // A slot can be emptied on disk before the checkpoint counts it, but never in part.
                let begun = index.wheel.get(progress.read_time)?.is_some();
                let fired = if begun { progress.fired } else { 0 };
                Ok((index, TimerProgress { fired, ..progress }, start))
            }
            Ok(None) | Err(TimerError::Damaged { .. }) => {
                let progress = index.reset(progress, now)?;
                Ok((index, progress, TimerRecoveryOutcome::Lost))
            }
            Err(error) => Err(error),
        }
    }

    /// Removes all entries, because the checkpoint counts none.
    fn keep_nothing(&mut self) -> Result<Option<TimerRecoveryOutcome>, TimerError> {
        self.wheel.remove()?;
        self.log.clear()?;
        Ok(Some(TimerRecoveryOutcome::Intact))
    }

    /// Removes everything that the checkpoint does not count. `None` if the files do not match it.
    fn keep(&mut self, read_time: UnixMillis) -> Result<Option<TimerRecoveryOutcome>, TimerError> {
        let end = self.checkpoint.current.log_end;
        if !self.log.reaches(end) || !self.wheel.exists() {
            return Ok(None);
        }
        self.wheel.load(read_time)?;
        for slot in self.slots_behind(end)? {
            self.cut_slot(slot, end)?;
        }
        // Written before new entries take places that slots on disk still point to.
        self.wheel.write()?;
        self.sync_wheel()?;
        self.log.cut(end)?;
        Ok(Some(TimerRecoveryOutcome::Intact))
    }

    /// Apache writes the wheel some time after the log, even when it stops. So entries that the wheel lacks are linked
    /// here. `None` if the wheel or the checkpoint points to missing entries.
    fn adopt(&mut self, read_time: UnixMillis) -> Result<Option<TimerRecoveryOutcome>, TimerError> {
        let synced = self.checkpoint.current.log_end;
        // A damaged checkpoint of ours looks like Apache's, which has no checksum.
        if self.log.ends_before(synced) {
            return Ok(None);
        }
        self.wheel.load(read_time)?;
        let wheel = &mut self.wheel;
        let mut linked = HashSet::new();
        let mut failed = None;
        self.log.scan(self.log.file_before(synced), |at, found| {
            let entry = &found.entry;
            if at >= synced {
                linked.insert(entry.log_offset);
            }
            if entry.slot < read_time {
                return;
            }
            match wheel.get(entry.slot) {
                Ok(Some(slot)) if slot.last >= at => {}
                Ok(slot) => wheel.put(slot_with_entry(slot, entry, at)),
                Err(error) => failed = Some(error),
            }
        })?;
        failed.map_or(Ok(()), |error: DiskError| Err(error))?;
        if !self.slots_behind(self.log.end())?.is_empty() {
            return Ok(None);
        }
        self.log.cut(self.log.end())?;
        Ok(Some(TimerRecoveryOutcome::FromApache { linked }))
    }

    fn slots_behind(&self, end: u64) -> Result<Vec<WheelSlot>, DiskError> {
        let mut found = Vec::new();
        self.wheel.for_each(|slot| {
            if slot.last >= end {
                found.push(slot);
            }
        })?;
        Ok(found)
    }
}
