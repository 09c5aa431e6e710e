//! Checks the timer wheel and its log beside the commit log.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};

use super::log::LogFiles;
use super::{RepairAdvice, Severity, VerifyFinding, VerifyReport, lock_if_exists};
use crate::backend::Backend;
use crate::checkpoint::CheckpointFiles;
use crate::error::{DiskError, OpenError};
use crate::file_lengths;
use crate::options::StoreOptions;
use crate::record_reader::{LogScanItem, step};
use crate::timer::{self, TimerEntry, TimerOptions, TimerVerifyFinding};

/// Compares wheel and timer log with each other and with the waiting messages. `fits` says whether a record waits as
/// its entry states. `is_copy` says whether its first message was made from the second, waiting one. A copy keeps the
/// born timestamp. The store must be stopped.
pub fn verify_timers(
    backend: Arc<dyn Backend>,
    options: &StoreOptions,
    timers: &TimerOptions,
    fits: impl Fn(&TimerEntry, &StoredMessage) -> bool,
    is_copy: impl Fn(&Message, &Message) -> bool,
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
    Ok(timer::check(
        &backend,
        timers,
        last_run.clean,
        waits,
        |messages| without_copy(&log, messages, is_copy),
        on_fault,
    )?)
}

/// Returns those of `messages` that are in the log without a later copy. The search ends where the log is damaged.
fn without_copy(
    log: &LogFiles,
    messages: Vec<LogOffset>,
    is_copy: impl Fn(&Message, &Message) -> bool,
) -> Result<BTreeSet<LogOffset>, DiskError> {
    let mut remaining: BTreeSet<LogOffset> = messages.into_iter().filter(|at| *at >= log.min()).collect();
    let Some(mut at) = remaining.first().copied() else { return Ok(remaining) };
    let mut passed: HashMap<UnixMillis, Vec<StoredMessage>> = HashMap::new();
    while !remaining.is_empty() {
        match step(log, at, u64::MAX)? {
            LogScanItem::Record(record) => {
                at = at.plus(u64::from(record.size));
                let born = record.message.born_timestamp;
                for waiting in passed.get(&born).into_iter().flatten() {
                    if is_copy(&record.message, &waiting.message) {
                        remaining.remove(&waiting.log_offset);
                    }
                }
                if remaining.contains(&record.log_offset) {
                    passed.entry(born).or_default().push(record);
                }
            }
            LogScanItem::Blank(next) => at = next,
            LogScanItem::Invalid(_) => break,
        }
    }
    Ok(remaining)
}
