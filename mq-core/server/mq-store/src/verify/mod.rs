//! The scrub reads every file of a stopped store and reports damage: what, where, and what to do. It never writes.
//!
//! It shares the readers of records, entries and checksums with the store, but not the repairs of a start. A store that
//! starts may still have damage in old files, which only the scrub finds.

mod advice;
mod correct;
mod index;
mod log;
mod metadata;
mod queues;
mod repair;
mod skip;
mod timers;

use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId};

pub use self::advice::RepairAdvice;
use self::index::IndexVerifier;
use self::log::{CommitLogVerifier, LogFiles};
use self::queues::QueueVerifierTable;
pub use self::repair::{LogRepairSession, intact_log_bytes};
pub use self::timers::verify_timers;
use crate::backend::Backend;
use crate::checkpoint::CheckpointFiles;
use crate::checksums;
use crate::error::{IoResultPathExt, OpenError};
use crate::file_lengths;
use crate::options::StoreOptions;

/// The limit of listed findings. Further ones are only counted.
const MAX_FINDINGS: usize = 1000;
/// The limit of message runs that one finding lists.
const MAX_AFFECTED: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The file is not as this store left it. Another program wrote it, or it is damaged and the next start ignores it.
    Doubt,
    /// Damaged, but derived from the log: it can be made again.
    Derived,
    /// Damaged, and nothing else in the store has these bytes.
    Lost,
}

/// Messages of a queue, by their offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AffectedMessages {
    pub topic: String,
    pub queue_id: QueueId,
    pub offsets: Range<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyFinding {
    pub severity: Severity,
    pub path: String,
    /// The damaged bytes of the file.
    pub bytes: Option<Range<u64>>,
    pub what: String,
    pub affects: Vec<AffectedMessages>,
    pub advice: RepairAdvice,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    pub findings: Vec<VerifyFinding>,
    pub more_findings: usize,
    pub records: u64,
    /// From the first record to the end of the last one.
    pub log: Range<u64>,
    /// Bytes of the log that only Apache's checksums of the bodies cover.
    pub unprotected_bytes: u64,
    pub queues: u64,
    pub queue_entries: u64,
    pub index_entries: u64,
    /// Records of topics without any queue on disk, which are deleted topics.
    pub records_without_queue: u64,
}

impl VerifyReport {
    pub fn add(&mut self, finding: VerifyFinding) {
        if self.findings.len() < MAX_FINDINGS { self.findings.push(finding) } else { self.more_findings += 1 }
    }

    /// Returns true if something is lost or has to be made again.
    #[must_use]
    pub fn has_damage(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity > Severity::Doubt)
    }
}

/// Reads the whole store, which must be stopped.
pub fn verify(backend: Arc<dyn Backend>, options: &StoreOptions) -> Result<VerifyReport, OpenError> {
    let _lock = lock_if_exists(&*backend)?;
    let options = &file_lengths::detect(&*backend, options)?;
    let mut report = VerifyReport::default();
    let (_, last_run) = CheckpointFiles::load(backend.clone())?;
    metadata::check(&*backend, &last_run, &mut report)?;
    let log = LogFiles::list(&*backend, options.segment_bytes, last_run.clean, &mut report)?;
    let mut queues =
        QueueVerifierTable::list(backend.clone(), options.queue_file_entries, &last_run, log.min(), &mut report)?;
    let mut walk = CommitLogVerifier::new(backend.clone(), &log, &last_run);
    let mut index = IndexVerifier::list(backend, options.index, &last_run, log.min())?;
    walk.run(&*options.rules, &mut queues, &mut index, &mut report)?;
    index.finish(walk.end, |at| walk.is_broken(at), &mut report)?;
    queues.finish(&mut walk, &mut report)?;
    walk.report(&mut report);
    Ok(report)
}

/// Takes the lock of a running store, if its file exists. A store that never ran has no such file, and gets none.
fn lock_if_exists(backend: &dyn Backend) -> Result<Option<crate::backend::LockGuard>, OpenError> {
    let there = backend.list("").at_path(backend, "")?.iter().any(|entry| entry.name == "lock");
    if there { crate::store::lock(backend).map(Some) } else { crate::check_compatibility(backend).map(|()| None) }
}

/// What [`rebuild`] changed in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebuildReport {
    pub corrected_bytes: u64,
    /// Parts of the log whose messages are lost.
    pub skipped_ranges: Vec<Range<u64>>,
}

/// Corrects single wrong bytes of the log and makes the next start derive every queue, the index and the timers from
/// the whole log. With `skip_damaged`, damage that cannot be corrected is lost for good, and everything else can be
/// read.
pub fn rebuild(
    backend: Arc<dyn Backend>,
    options: &StoreOptions,
    skip_damaged: bool,
) -> Result<RebuildReport, OpenError> {
    let _lock = lock_if_exists(&*backend)?;
    let segment_bytes = file_lengths::detect(&*backend, options)?.segment_bytes;
    let (mut checkpoints, last_run) = CheckpointFiles::load(backend.clone())?;
    let mut rebuilt = RebuildReport::default();
    if last_run.marks.is_some() {
        rebuilt.corrected_bytes = correct::correct_log(&backend, segment_bytes)?;
    } else {
        // The mark that is written below would make a start trust them.
        checksums::remove_all(&*backend)?;
    }
    if skip_damaged {
        skip::complete_files(&*backend, segment_bytes)?;
        let log = LogFiles::list(&*backend, segment_bytes, last_run.clean, &mut VerifyReport::default())?;
        rebuilt.skipped_ranges = skip::skip_damaged(&backend, &log, &last_run)?;
    }
    crate::index::remove_all(&*backend)?;
    crate::timer::remove_all(&backend)?;
    checkpoints.unsettle(&last_run)?;
    Ok(rebuilt)
}

/// Adds one message to a list of runs. Returns false if the list is full.
fn add_affected(affected: &mut Vec<AffectedMessages>, topic: &str, queue_id: QueueId, offset: u64) -> bool {
    let full = affected.len() >= MAX_AFFECTED;
    let mut runs = affected.iter_mut();
    let known = runs.find(|run| run.topic == topic && run.queue_id == queue_id && run.offsets.end == offset);
    match known {
        Some(run) => run.offsets.end += 1,
        None if full => return false,
        None => affected.push(AffectedMessages { topic: topic.into(), queue_id, offsets: offset..offset + 1 }),
    }
    true
}

/// Returns true if the log is known to be complete up to `at`.
fn is_below(at: LogOffset, mark: Option<LogOffset>) -> bool {
    mark.is_some_and(|mark| at < mark)
}
