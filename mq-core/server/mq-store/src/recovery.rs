//! Recovery at a start. It finds the end of the log, rejects damage, derives the queues again, and makes all of it
//! durable before anyone can read it.

use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;

use crate::append::{RecoveredAppendState, has_entry, is_directory_name};
use crate::backend::Backend;
use crate::checkpoint::{CheckpointFiles, LastShutdownState};
use crate::checksums::CommitLogChecksums;
use crate::error::{ChecksumMismatch, DiskError, IoResultPathExt, OpenError};
use crate::file_lengths;
use crate::options::{BUFFERED_ENTRIES, DispatchRules, StoreOptions};
use crate::queue::{self, QueueEntry, QueueFilePool, QueueTable, SavedQueueList, WriteOutScope};
use crate::receive::{self, ReplicatedRecord};
use crate::record_reader::{LogScanItem, has_unwritten_sector, step};
use crate::segments::{self, Segments};
use crate::skipped_ranges::{self, SkippedRangeTally};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The last run ended with [`crate::Store::close`] or with Apache's clean shutdown.
    pub clean: bool,
    /// Where reading started: at the start of a segment, and early enough to cover the last segment. After a clean end,
    /// at the end.
    pub scanned_from: LogOffset,
    pub scanned_records: u64,
    pub end: LogOffset,
    /// The log from here to its end is not committed. See [`StoreOptions::committed`].
    pub visible: LogOffset,
    /// How far the log was known to be durable. `None` if the mark is missing or Apache ran in between.
    pub durable_mark: Option<LogOffset>,
    /// First byte of an incomplete group of records, which was cut.
    pub torn_group: Option<LogOffset>,
}

pub(crate) struct RecoveredState {
    pub(crate) segments: Arc<Segments>,
    pub(crate) queues: QueueTable,
    pub(crate) checkpoints: CheckpointFiles,
    pub(crate) checksums: CommitLogChecksums,
    pub(crate) last_timestamp: UnixMillis,
    /// Index files that end before this time are complete.
    pub(crate) indexed_until: UnixMillis,
    pub(crate) tail: RecoveredAppendState,
    pub(crate) report: RecoveryReport,
}

pub(crate) fn recover(backend: &Arc<dyn Backend>, options: &StoreOptions) -> Result<RecoveredState, OpenError> {
    let options = &file_lengths::detect(&**backend, options)?;
    let segments = Arc::new(Segments::load(backend.clone(), options.segment_bytes, options.min_free_bytes)?);
    let (mut checkpoints, last_run) = CheckpointFiles::load(backend.clone())?;
    let checksums =
        CommitLogChecksums::load(backend.clone(), segments.clone(), options.checksums, last_run.marks.is_some())?;
    let clean_end = clean_end(&segments, &last_run)?;
    let mut from = match clean_end {
        // Somebody removed the queues so that they are derived again.
        _ if no_queues(&**backend)? => segments.min(),
        Some(end) => end,
        None => first_to_scan(&segments, &last_run)?,
    };
    let durable_mark = last_run.marks.map(|(durable, _)| durable);
    // The mark is written without a sync. Checksums only cover durable bytes, so they may prove more.
    let durable = durable_mark.map(|durable| durable.max(checksums.durable_before()));
    if let Some(mismatch) = checksums.check(from.min(checksums.unsure_from()).0..checksums.durable_before().0)? {
        let (at, reason) = locate_damage(&segments, from, &mismatch)?;
        return Err(damaged(&**backend, &segments, at, checksums.durable_before(), reason));
    }
    // Queue files and checksums are only written for visible messages. Without the marks, another broker ran here last.
    let was_visible = last_run.marks.map(|(_, settled)| settled.max(checksums.durable_before()));
    let committed = options.committed.zip(was_visible).map(|(known, was_visible)| known.max(was_visible));
    let queue_list =
        if last_run.marks.is_some() { SavedQueueList::load_or_warn(&**backend) } else { SavedQueueList::Missing };
    let (queues, scan) = loop {
        let queues = QueueTable::new(QueueFilePool::new(backend.clone(), options.queue_file_entries, !last_run.clean));
        queues.load(from.0, segments.min().0)?;
        queue_list.resume_retired(&queues)?;
        let missing = queue_list.missing(&queues);
        if let Some(queue) = missing.first()
            && from > segments.min()
        {
            let count = missing.len();
            tracing::warn!(%queue, count, "the files of queues are missing; the queues are derived again from the whole log");
            from = segments.min();
            continue;
        }
        let derives_all = from == segments.min();
        if derives_all {
            queue_list.begin(&queues)?;
        }
        let scan =
            RecoveryScan::run(&segments, &queues, &*options.rules, from, RecoveryWatermarks { durable, committed })?;
        if let Some(lost) = scan.skipped_ranges {
            queue_list.fill(&queues, lost)?;
        }
        let changed = || queue_list.changed(&queues, clean_end.is_some());
        let Some(damage) = queues.damage().or(scan.gap).or_else(changed).filter(|_| !derives_all) else {
            if derives_all {
                queue_list.finish(&queues)?;
            }
            break (queues, RecoveryScan { gap: None, ..scan });
        };
        tracing::warn!(%damage, "queues are derived again from the whole log");
        from = segments.min();
    };
    if let Some(durable) = durable.filter(|durable| scan.end < *durable) {
        return Err(damaged(&**backend, &segments, scan.end, durable, scan.stopped_by));
    }
    let intact = last_run.clean && last_run.marks == Some((scan.end, scan.end));
    if !intact {
        segments.cut(scan.end.0)?;
    }
    // A killed process leaves bytes that are only in the page cache. They must be durable before they become visible.
    segments.sync(from.0, scan.end.0)?;
    queues.write_out(WriteOutScope::All)?;
    if !intact {
        queues.cut_all()?;
    }
    queues.sync()?;
    SavedQueueList::from_queues(&queues).save(&**backend);
    let last_timestamp = scan.last_timestamp.max(last_run.checkpoint.flushed_until());
    let visible = scan.uncommitted_from.unwrap_or(scan.end);
    checkpoints.start(scan.end, visible, last_timestamp)?;
    let mut skipped_ranges = scan.skipped_ranges;
    let tail = RecoveredAppendState {
        pending: receive::assign(scan.uncommitted, &queues, &mut skipped_ranges)?,
        skipped_ranges,
    };
    let report = RecoveryReport {
        clean: last_run.clean,
        scanned_from: from,
        scanned_records: scan.records,
        end: scan.end,
        visible,
        durable_mark,
        torn_group: scan.torn_group,
    };
    let indexed_until = last_run.checkpoint.indexed_until();
    Ok(RecoveredState { segments, queues, checkpoints, checksums, last_timestamp, indexed_until, tail, report })
}

fn damaged(backend: &dyn Backend, segments: &Segments, at: LogOffset, durable: LogOffset, reason: String) -> OpenError {
    OpenError::Damaged { path: backend.locate(&segments::path_of(segments.base_of(at.0))), at, durable, reason }
}

/// Finds the damaged record behind a checksum mismatch, if reading the log identifies it.
fn locate_damage(
    segments: &Segments,
    from: LogOffset,
    mismatch: &ChecksumMismatch,
) -> Result<(LogOffset, String), DiskError> {
    let mut at = from;
    while at < mismatch.at.plus(mismatch.to - mismatch.from) {
        match step(segments, at, u64::MAX)? {
            LogScanItem::Record(record) => at = at.plus(u64::from(record.size)),
            LogScanItem::Blank(next) => at = next,
            LogScanItem::Invalid(reason) => return Ok((at, reason.to_string())),
        }
    }
    Ok((mismatch.at, mismatch.to_string()))
}

fn no_queues(backend: &dyn Backend) -> Result<bool, DiskError> {
    let found = backend.list(queue::DIRECTORY).at_path(backend, queue::DIRECTORY)?;
    Ok(!found.iter().any(|entry| entry.is_directory))
}

/// The end of the last run, if it ended cleanly and the log still ends there with the same bytes. Then no record has to
/// be read.
fn clean_end(segments: &Segments, last_run: &LastShutdownState) -> Result<Option<LogOffset>, DiskError> {
    let (Some((durable, settled)), Some(tail), true) = (last_run.marks, last_run.tail, last_run.clean) else {
        return Ok(None);
    };
    let whole = durable == settled && durable >= segments.min() && durable.0 <= segments.limit();
    if !whole || segments.tail(durable.0)? != tail {
        return Ok(None);
    }
    let ends = matches!(step(segments, durable, u64::MAX)?, LogScanItem::Invalid(_));
    Ok(ends.then_some(durable))
}

/// The start of a segment such that the queue files hold the entries of all earlier records.
fn first_to_scan(segments: &Segments, last_run: &LastShutdownState) -> Result<LogOffset, OpenError> {
    if let Some((_, settled)) = last_run.marks {
        let from = segments.base_of(settled.0.min(segments.limit()));
        return Ok(LogOffset(from).max(segments.min()));
    }
    for base in segments.bases().into_iter().rev() {
        if let LogScanItem::Record(first) = step(segments, LogOffset(base), u64::MAX)?
            && first.store_timestamp <= last_run.checkpoint.settled_until()
        {
            return Ok(LogOffset(base));
        }
    }
    Ok(segments.min())
}

/// How far the log is known to be durable and committed.
#[derive(Clone, Copy)]
struct RecoveryWatermarks {
    durable: Option<LogOffset>,
    /// `None`: all of it.
    committed: Option<LogOffset>,
}

#[derive(Default)]
struct RecoveryScan {
    /// The start of the first group that is not committed, and the records from there on.
    uncommitted_from: Option<LogOffset>,
    uncommitted: Vec<ReplicatedRecord>,
    end: LogOffset,
    records: u64,
    last_timestamp: UnixMillis,
    stopped_by: String,
    torn_group: Option<LogOffset>,
    /// Describes a queue that lacks entries of records before the scan.
    gap: Option<String>,
    skipped_ranges: Option<SkippedRangeTally>,
}

impl RecoveryScan {
    /// Reads records up to the first incomplete one, and adds their queue entries group by group.
    fn run(
        segments: &Segments,
        queues: &QueueTable,
        rules: &dyn DispatchRules,
        from: LogOffset,
        RecoveryWatermarks { durable, committed }: RecoveryWatermarks,
    ) -> Result<Self, DiskError> {
        let mut scan = Self { end: from, ..Self::default() };
        let from_start = from == segments.min();
        // The records of the current group, and how many are still missing.
        let mut group = Vec::new();
        let mut missing = 0;
        let give = |record: &StoredMessage, skipped_ranges: Option<SkippedRangeTally>| {
            if let Some(lost) = skipped_ranges {
                fill(queues, record, lost)?;
            }
            if !from_start && let Some(gap) = gap(queues, record) {
                return Ok(Some(gap));
            }
            restore(queues, rules, record).map(|()| None)
        };
        loop {
            match step(segments, scan.end, u64::MAX)? {
                LogScanItem::Blank(next) => {
                    if committed.is_some_and(|committed| scan.end >= committed) {
                        scan.uncommitted_from.get_or_insert(scan.end);
                    }
                    scan.end = next;
                }
                LogScanItem::Invalid(reason) => {
                    scan.stopped_by = reason.to_string();
                    break;
                }
                LogScanItem::Record(record)
                    if durable.is_some_and(|durable| scan.end >= durable)
                        && has_unwritten_sector(segments, &record)? =>
                {
                    scan.stopped_by = "a sector of the record was not written".into();
                    break;
                }
                LogScanItem::Record(record) => {
                    if skipped_ranges::is_skipped_range(&record) {
                        scan.skipped_ranges = Some(SkippedRangeTally::with(scan.skipped_ranges, &record));
                    }
                    missing = if group.is_empty() { rules.followers(&record) } else { missing - 1 };
                    scan.end = record.log_offset.plus(u64::from(record.size));
                    scan.records += 1;
                    scan.last_timestamp = scan.last_timestamp.max(record.store_timestamp);
                    if missing > 0 {
                        group.push(record);
                        continue;
                    }
                    let start = group.first().unwrap_or(&record).log_offset;
                    if committed.is_some_and(|committed| start >= committed) {
                        scan.uncommitted_from.get_or_insert(start);
                        let records = group.drain(..).chain([record]).filter(|record| !is_deleted(queues, record));
                        scan.uncommitted
                            .extend(records.filter_map(|record| ReplicatedRecord::new(record, queues, rules)));
                        continue;
                    }
                    for record in group.drain(..) {
                        scan.gap = give(&record, scan.skipped_ranges)?;
                        if scan.gap.is_some() {
                            return Ok(scan);
                        }
                    }
                    scan.gap = give(&record, scan.skipped_ranges)?;
                    if scan.gap.is_some() {
                        return Ok(scan);
                    }
                }
            }
        }
        // Below the mark every group was written completely. A group that seems torn there comes from a wrong record.
        match group.first().map(|record| record.log_offset) {
            Some(start) if durable.is_none_or(|durable| start >= durable) => {
                scan.records -= group.len() as u64;
                scan.end = start;
                scan.torn_group = Some(start);
            }
            _ => group.iter().try_for_each(|record| restore(queues, rules, record))?,
        }
        Ok(scan)
    }
}

/// Returns true if the record's topic was deleted after it was written.
fn is_deleted(queues: &QueueTable, record: &StoredMessage) -> bool {
    queues.get(&record.message.topic, record.message.queue_id).is_some_and(|queue| record.queue_offset < queue.next())
}

/// Describes the gap if the queue has no entry before this record's.
fn gap(queues: &QueueTable, record: &StoredMessage) -> Option<String> {
    let StoredMessage { message, queue_offset, .. } = record;
    let queue = has_entry(message.sys_flag).then(|| queues.get(&message.topic, message.queue_id))?;
    let next = queue.map_or(QueueOffset::ZERO, |queue| queue.next());
    let text =
        || format!("topic {} queue {} ends at {next} instead of {queue_offset}", message.topic, message.queue_id);
    (*queue_offset > next).then(text)
}

/// Adds entries for the offsets missing before this record. They belonged to messages in skipped ranges, and stay
/// used.
fn fill(queues: &QueueTable, record: &StoredMessage, lost: SkippedRangeTally) -> Result<(), DiskError> {
    let StoredMessage { message, queue_offset, .. } = record;
    let queue = has_entry(message.sys_flag).then(|| queues.get(&message.topic, message.queue_id)).flatten();
    queue.map_or(Ok(()), |queue| queues.fill(&queue, *queue_offset, lost))
}

fn restore(queues: &QueueTable, rules: &dyn DispatchRules, record: &StoredMessage) -> Result<(), DiskError> {
    let message = &record.message;
    if !has_entry(message.sys_flag) || !is_directory_name(&message.topic) {
        return Ok(());
    }
    let tags_code = rules.tags_code(message, record.store_timestamp);
    let entry = QueueEntry { log_offset: record.log_offset, size: record.size, tags_code };
    let queue = queues.get_or_create(&message.topic, message.queue_id);
    queues.restore(&queue, record.queue_offset, entry)?;
    if queues.waiting_entries() > BUFFERED_ENTRIES { queues.write_out(WriteOutScope::All) } else { Ok(()) }
}
