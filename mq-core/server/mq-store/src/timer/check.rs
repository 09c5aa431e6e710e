//! Checks wheel and timer log of a stopped store without changing them. Every waiting entry of the log has to be in the
//! chain of its slot, and the wheel has to point to it. A slot may be empty before its time if its messages were appended
//! again, which leaves their old entries in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, UnixMillis};

use super::checkpoint::{self, LoadedTimerCheckpoint};
use super::entry::{BYTES, TimerEntry};
use super::index::{TimerOptions, slot_with_entry};
use super::log::{self, TimerLog};
use super::wheel::{self, TimerWheel, WheelSlot};
use crate::backend::{self, Backend};
use crate::error::{DiskError, IoResultPathExt};

pub(crate) struct TimerVerifyFinding {
    pub(crate) path: String,
    pub(crate) bytes: Option<Range<u64>>,
    pub(crate) what: String,
    /// Apache may have written it.
    pub(crate) is_suspect: bool,
}

/// A slot according to the log.
struct ExpectedTimerSlot {
    slot: WheelSlot,
    /// The slot after the last entry that the checkpoint counts.
    counted: Option<WheelSlot>,
    /// Some of its entries were in files that were removed.
    cut: bool,
    /// The message of its last entry. The broker handles a slot's messages in order before it empties the slot.
    last_message: LogOffset,
}

impl ExpectedTimerSlot {
    /// `later` is the slot after the entry to which `found` points, if the checkpoint does not count that entry.
    fn matches(&self, found: WheelSlot, later: Option<WheelSlot>) -> bool {
        [self.counted, later].into_iter().flatten().any(|expected| {
            let from_start = (found.first, found.count) == (expected.first, expected.count);
            found.last == expected.last && (from_start || self.cut)
        })
    }
}

/// `waits` says whether a waiting record belongs to an entry. `without_copy` returns those of the given messages that are
/// in the commit log and were not appended again. After an unclean end, slots may be empty or contain later entries than
/// the checkpoint counts.
pub(crate) fn check(
    backend: &Arc<dyn Backend>,
    options: &TimerOptions,
    clean: bool,
    mut waits: impl FnMut(&TimerEntry) -> Result<bool, DiskError>,
    without_copy: impl FnOnce(Vec<LogOffset>) -> Result<BTreeSet<LogOffset>, DiskError>,
    mut on_fault: impl FnMut(TimerVerifyFinding),
) -> Result<(), DiskError> {
    let options = &options.with_detected_lengths(&**backend)?;
    let mut fault = |path: &str, bytes, what: String| {
        on_fault(TimerVerifyFinding { path: path.into(), bytes, what, is_suspect: false })
    };
    let (log_end, read_time) = match checkpoint::read(&**backend)? {
        (LoadedTimerCheckpoint::Ours(progress, precision_ms), shared) if precision_ms == options.precision_ms => {
            (shared.log_end, progress.read_time)
        }
        (LoadedTimerCheckpoint::FromApache(_), _) => {
            let what = "this store did not write its last version, so timers are not checked".into();
            on_fault(TimerVerifyFinding { path: checkpoint::PATH.into(), bytes: Some(0..108), what, is_suspect: true });
            return Ok(());
        }
        (LoadedTimerCheckpoint::Missing, _) => {
            // A crash may come between the first wheel and the first checkpoint.
            if clean && backend::open_if_exists(&**backend, wheel::PATH).at_path(&**backend, wheel::PATH)?.is_some() {
                fault(checkpoint::PATH, None, "it is missing or empty, although there is a wheel".into());
            }
            return Ok(());
        }
        // The wheel has another precision. A start builds it again.
        (LoadedTimerCheckpoint::Ours(..), _) => return Ok(()),
    };
    if log_end == 0 {
        return Ok(());
    }
    let Some(mut wheel) = TimerWheel::open(backend.clone(), options)?.filter(TimerWheel::exists) else {
        fault(wheel::PATH, None, "it is missing or has a wrong length".into());
        return Ok(());
    };
    let Some(mut log) = open_read_only(backend, options.log_file_bytes, log_end)? else {
        fault(log::DIRECTORY, None, format!("its files are incomplete below {log_end}, where the log ends"));
        return Ok(());
    };
    let mut expected: BTreeMap<UnixMillis, ExpectedTimerSlot> = BTreeMap::new();
    let start = log.start();
    let mut later = BTreeMap::new();
    let mut failed = None;
    log.scan(start, |at, linked| {
        let entry = &linked.entry;
        if entry.slot < read_time || clean && at >= log_end {
            return;
        }
        let before = expected.get(&entry.slot);
        let cut = before.map_or(linked.previous.is_some_and(|previous| previous < start), |before| before.cut);
        // The wheel on disk keeps a slot until the next save, even if the slot was emptied and used again.
        let counted = before.and_then(|before| before.counted);
        // A slot is used again after its messages were appended again, or after it was fired and the clock went back.
        let before = if linked.previous.is_some() { before } else { None };
        let slot = slot_with_entry(before.map(|before| before.slot), entry, at);
        if at >= log_end {
            // The crash came before the checkpoint was saved, and before or after the wheel was.
            later.insert(at, slot);
            expected.insert(entry.slot, ExpectedTimerSlot { slot, counted, cut, last_message: entry.log_offset });
            return;
        }
        let chained = before.map_or(cut || linked.previous.is_none(), |one| linked.previous == Some(one.slot.last));
        let waiting = waits(entry).unwrap_or_else(|error| {
            failed.get_or_insert(error);
            true
        });
        if !chained || !waiting {
            let what =
                if waiting { "does not point to the previous one of its slot" } else { "points to no waiting message" };
            let (path, at) = log::position(at, options.log_file_bytes);
            fault(&path, Some(at..at + BYTES as u64), format!("the entry {what}"));
        }
        expected
            .insert(entry.slot, ExpectedTimerSlot { slot, counted: Some(slot), cut, last_message: entry.log_offset });
    })?;
    failed.map_or(Ok(()), Err)?;
    if log.end() < log_end {
        let (path, at) = log::position(log.end(), options.log_file_bytes);
        fault(&path, Some(at..at + BYTES as u64), format!("there is no entry, but the log ends only at {log_end}"));
    }
    wheel.load(read_time)?;
    let mut found = BTreeMap::new();
    wheel.for_each(|slot| {
        found.insert(slot.time, slot);
    })?;
    let emptied = expected.iter().filter(|(time, _)| clean && !found.contains_key(*time));
    let lost = without_copy(emptied.map(|(_, one)| one.last_message).collect())?;
    for (time, one) in &expected {
        let whole = match found.remove(time) {
            Some(slot) => one.matches(slot, later.get(&slot.last).copied()),
            None => !lost.contains(&one.last_message),
        };
        if !whole {
            fault(wheel::PATH, Some(wheel.bytes_of(*time)), format!("the slot of {time} does not match its entries"));
        }
    }
    for time in found.into_keys() {
        fault(wheel::PATH, Some(wheel.bytes_of(time)), format!("the slot of {time} has no entries in the log"));
    }
    Ok(())
}

/// The timer log, if its files below `end` exist and are complete.
fn open_read_only(backend: &Arc<dyn Backend>, file_bytes: u64, end: u64) -> Result<Option<TimerLog>, DiskError> {
    let bases = backend::list_bases(&**backend, log::DIRECTORY).at_path(&**backend, log::DIRECTORY)?;
    let mut next = bases.first().copied().unwrap_or(0);
    let mut log = TimerLog::empty(backend.clone(), file_bytes);
    for base in bases {
        // A crash may leave any bytes behind the end.
        if base != next || !log.add(base)? {
            break;
        }
        next = base + file_bytes;
    }
    Ok((next >= end && log.has_files()).then_some(log))
}

/// Removes the wheel, so that the next start enqueues all waiting messages from their topic again.
pub(crate) fn remove_all(backend: &Arc<dyn Backend>) -> Result<(), DiskError> {
    let options = TimerOptions::default();
    // Without the wheel, a start ignores the timer log.
    TimerWheel::empty(backend.clone(), &options).remove()?;
    TimerLog::empty(backend.clone(), options.log_file_bytes).clear()
}
