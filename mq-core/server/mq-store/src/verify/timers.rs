//! Checks the timer wheel and its log beside the commit log.

use std::sync::Arc;

use mq_protocol::record::StoredMessage;

use super::log::LogFiles;
use super::{RepairAdvice, Severity, VerifyFinding, VerifyReport, lock_if_exists};
use crate::backend::Backend;
use crate::checkpoint::CheckpointFiles;
use crate::error::OpenError;
use crate::file_lengths;
use crate::options::StoreOptions;
use crate::record_reader::{LogScanItem, step};
use crate::timer::{self, TimerEntry, TimerOptions, TimerVerifyFinding};

/// Compares wheel and timer log with each other and with the waiting messages. `fits` says whether a record waits as
/// its entry states. The store must be stopped.
pub fn verify_timers(
    backend: Arc<dyn Backend>,
    options: &StoreOptions,
    timers: &TimerOptions,
    fits: impl Fn(&TimerEntry, &StoredMessage) -> bool,
    report: &mut VerifyReport,
) -> Result<(), OpenError> {
    let _lock = lock_if_exists(&*backend)?;
    let segment_bytes = file_lengths::detect_segment_bytes(&*backend, options.segment_bytes)?;
    let (_, last_run) = CheckpointFiles::load(backend.clone())?;
    // The check of the log reports its own damage.
    let log = LogFiles::list(&*backend, segment_bytes, last_run.clean, &mut VerifyReport::default())?;
    let waits = |entry: &TimerEntry| {
        Ok(match step(&log, entry.log_offset, u64::MAX)? {
            _ if entry.log_offset < log.min() => true,
            LogScanItem::Record(record) => record.size == entry.size && fits(entry, &record),
            LogScanItem::Blank(_) | LogScanItem::Invalid(_) => false,
        })
    };
    let on_fault = |TimerVerifyFinding { path, bytes, what, is_suspect }| {
        let (severity, advice) = if is_suspect {
            (Severity::Doubt, RepairAdvice::StartOrRebuild)
        } else {
            (Severity::Derived, RepairAdvice::Rebuild)
        };
        report.add(VerifyFinding { severity, path: backend.locate(&path), bytes, what, affects: Vec::new(), advice });
    };
    Ok(timer::check(&backend, timers, last_run.clean, waits, on_fault)?)
}
