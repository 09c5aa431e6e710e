//! Checks the timer wheel and its log beside the commit log.

use std::sync::Arc;

use mq_protocol::record::StoredMessage;

use super::log::LogFiles;
use super::{Advice, Finding, Severity, VerifyReport, lock_if_there};
use crate::backend::Backend;
use crate::checkpoint::Checkpoints;
use crate::error::OpenError;
use crate::file_lengths;
use crate::options::Options;
use crate::record_reader::{Step, step};
use crate::timer::{self, Fault, TimerEntry, TimerOptions};

/// Compares wheel and timer log with each other and with the waiting messages. `fits` says whether a record waits as
/// its entry states. The store must be stopped.
pub fn verify_timers(
    backend: Arc<dyn Backend>,
    options: &Options,
    timers: &TimerOptions,
    fits: impl Fn(&TimerEntry, &StoredMessage) -> bool,
    report: &mut VerifyReport,
) -> Result<(), OpenError> {
    let _lock = lock_if_there(&*backend)?;
    let segment_bytes = file_lengths::of_log(&*backend, options.segment_bytes)?;
    let (_, last_run) = Checkpoints::load(backend.clone())?;
    // The check of the log reports its own damage.
    let log = LogFiles::list(&*backend, segment_bytes, last_run.clean, &mut VerifyReport::default())?;
    let waits = |entry: &TimerEntry| {
        Ok(match step(&log, entry.log_offset, u64::MAX)? {
            _ if entry.log_offset < log.min() => true,
            Step::Record(record) => record.size == entry.size && fits(entry, &record),
            Step::Blank(_) | Step::Nothing(_) => false,
        })
    };
    let tell = |Fault { path, bytes, what, doubt }| {
        let (severity, advice) =
            if doubt { (Severity::Doubt, Advice::StartOrRebuild) } else { (Severity::Derived, Advice::Rebuild) };
        report.add(Finding { severity, path: backend.locate(&path), bytes, what, affects: Vec::new(), advice });
    };
    Ok(timer::check(&backend, timers, last_run.clean, waits, tell)?)
}
