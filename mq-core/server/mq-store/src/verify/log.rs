//! Checks the log record by record, and its checksums. Behind damage it continues at the next record that states its
//! own offset.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::ids::LogOffset;
use mq_protocol::record::{MAGIC_V1, MAGIC_V2, StoredMessage};

use super::index::IndexVerifier;
use super::queues::{MissingRecord, QueueVerifierTable};
use super::{AffectedMessages, RepairAdvice, Severity, VerifyFinding, VerifyReport, add_affected, is_below};
use crate::append::{has_entry, is_directory_name};
use crate::backend::{self, Backend, File};
use crate::checkpoint::{DurableMarkValidity, LastShutdownState};
use crate::checksums::{ChecksumFile, StoredChecksum, WrongByte, wrong_byte};
use crate::error::{DiskError, IoResultPathExt};
use crate::options::DispatchRules;
use crate::queue::QueueEntry;
use crate::record_reader::{LogByteSource, LogScanItem, has_unwritten_sector, step};
use crate::segments::{self, path_of};

/// The log's files as they are, whatever their length.
pub(super) struct LogFiles {
    segment_bytes: u64,
    files: BTreeMap<u64, SegmentFile>,
}

struct SegmentFile {
    file: Arc<dyn File>,
    map: Option<Bytes>,
    bytes: u64,
}

impl LogFiles {
    pub(super) fn list(
        backend: &dyn Backend,
        segment_bytes: u64,
        clean: bool,
        report: &mut VerifyReport,
    ) -> Result<Self, DiskError> {
        let bases = backend::list_bases(backend, segments::DIRECTORY).at_path(backend, segments::DIRECTORY)?;
        let mut files = BTreeMap::new();
        for (index, base) in bases.iter().copied().enumerate() {
            let path = path_of(base);
            let file = backend.open(&path).at_path(backend, &path)?;
            let bytes = file.bytes().at_path(backend, &path)?;
            let unfinished = !clean && index + 1 == bases.len() && bytes < segment_bytes;
            if bytes != segment_bytes && !unfinished || base % segment_bytes != 0 {
                let what = format!("it has {bytes} bytes instead of {segment_bytes} (mappedFileSizeCommitLog)");
                report.add(lost(backend.locate(&path), 0..bytes, what));
            }
            // A file that somebody may truncate is not mapped.
            let map = if bytes == segment_bytes { file.map().at_path(backend, &path)? } else { None };
            files.insert(base, SegmentFile { file, map, bytes });
        }
        Ok(Self { segment_bytes, files })
    }

    pub(super) fn min(&self) -> LogOffset {
        LogOffset(self.files.keys().next().copied().unwrap_or(0))
    }

    /// The first record at or behind `from` that states its own offset.
    pub(super) fn next_record(&self, from: u64) -> Result<Option<u64>, DiskError> {
        for (base, file) in self.files.range(from - from % self.segment_bytes..) {
            let first = from.max(*base);
            let Some(bytes) =
                self.bytes(first, (base + file.bytes.min(self.segment_bytes)).saturating_sub(first) as usize)?
            else {
                continue;
            };
            for (index, window) in bytes.windows(8).enumerate() {
                // The high byte is compared first: most positions fail there.
                if window[4] == 0xDA
                    && matches!(u32::from_be_bytes([window[4], window[5], window[6], window[7]]), MAGIC_V1 | MAGIC_V2)
                    && let LogScanItem::Record(_) = step(self, LogOffset(first + index as u64), u64::MAX)?
                {
                    return Ok(Some(first + index as u64));
                }
            }
        }
        Ok(None)
    }
}

impl LogByteSource for LogFiles {
    fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    fn bytes(&self, at: u64, bytes: usize) -> Result<Option<Bytes>, DiskError> {
        let base = at - at % self.segment_bytes;
        let Some(one) = self.files.get(&base) else { return Ok(None) };
        let within = at - base;
        if within + bytes as u64 > one.bytes.min(self.segment_bytes) {
            return Ok(None);
        }
        if let Some(map) = &one.map {
            return Ok(Some(map.slice(within as usize..within as usize + bytes)));
        }
        let mut copy = vec![0; bytes];
        match one.file.read_at(within, &mut copy) {
            Ok(()) => Ok(Some(copy.into())),
            Err(error) => Err(DiskError::Io { path: path_of(base), error: Arc::new(error) }),
        }
    }
}

fn lost(path: String, bytes: Range<u64>, what: String) -> VerifyFinding {
    let severity = Severity::Lost;
    let bytes = Some(bytes);
    let advice = RepairAdvice::RestoreLog;
    VerifyFinding { severity, path, bytes, what, affects: Vec::new(), advice }
}

/// A damaged part of the log.
struct LogDamage {
    log: Range<u64>,
    what: String,
    affects: Vec<AffectedMessages>,
    /// The checksums can correct the bytes.
    is_correctable: bool,
}

impl LogDamage {
    fn new(log: Range<u64>, what: String) -> Self {
        Self { log, what, affects: Vec::new(), is_correctable: false }
    }
}

pub(super) struct CommitLogVerifier<'l> {
    backend: Arc<dyn Backend>,
    log: &'l LogFiles,
    /// The durable end of the log, if it is known.
    durable: Option<LogOffset>,
    clean: bool,
    trusted: bool,
    /// Parts where no record can be read.
    broken: Vec<LogDamage>,
    /// Ranges whose checksum does not match, neighbours merged. If only one byte of a range is wrong, just that byte.
    mismatches: Vec<LogDamage>,
    covered_bytes: u64,
    pub(super) end: LogOffset,
}

impl<'l> CommitLogVerifier<'l> {
    pub(super) fn new(backend: Arc<dyn Backend>, log: &'l LogFiles, last_run: &LastShutdownState) -> Self {
        Self {
            backend,
            log,
            durable: last_run.marks.map(|(durable, _)| durable),
            clean: last_run.clean,
            trusted: last_run.mark == DurableMarkValidity::Trusted,
            broken: Vec::new(),
            mismatches: Vec::new(),
            covered_bytes: 0,
            end: LogOffset::ZERO,
        }
    }

    pub(super) fn run(
        &mut self,
        rules: &dyn DispatchRules,
        queues: &mut QueueVerifierTable,
        index: &mut IndexVerifier,
        report: &mut VerifyReport,
    ) -> Result<(), DiskError> {
        for base in self.log.files.keys().copied().collect::<Vec<_>>() {
            self.check_sums(base, report)?;
        }
        let mut at = self.log.min();
        report.log.start = at.0;
        while !(self.clean && self.trusted && Some(at) == self.durable) {
            match step(self.log, at, u64::MAX)? {
                LogScanItem::Blank(next) => at = next,
                LogScanItem::Record(record)
                    if !is_below(at, self.durable) && has_unwritten_sector(self.log, &record)? =>
                {
                    break;
                }
                LogScanItem::Record(record) => {
                    report.records += 1;
                    self.visit(&record, rules, queues, report)?;
                    let next = at.plus(u64::from(record.size));
                    let tainted = touching(&mut self.mismatches, &(at.0..next.0)).next().is_some();
                    index.visit(&record, tainted, |at| self.is_broken(at))?;
                    at = next;
                }
                // An unclean end may be torn. A start cuts it.
                LogScanItem::Invalid(_) if !self.clean && self.durable.is_some() && !is_below(at, self.durable) => {
                    break;
                }
                LogScanItem::Invalid(reason) => match self.log.next_record(at.0 + 1)? {
                    Some(next) => {
                        self.broken.push(LogDamage::new(at.0..next, reason.to_string()));
                        at = LogOffset(next);
                    }
                    None => {
                        if let Some(durable) = self.durable.filter(|durable| at < *durable) {
                            let what = format!("{reason}; it was durable up to log offset {durable}");
                            self.broken.push(LogDamage::new(at.0..durable.0, what));
                        }
                        break;
                    }
                },
            }
        }
        self.end = at;
        report.log.end = at.0;
        report.unprotected_bytes = (at.0 - report.log.start).saturating_sub(self.covered_bytes);
        Ok(())
    }

    fn visit(
        &mut self,
        record: &StoredMessage,
        rules: &dyn DispatchRules,
        queues: &mut QueueVerifierTable,
        report: &mut VerifyReport,
    ) -> Result<(), DiskError> {
        let message = &record.message;
        let log = record.log_offset.0..record.log_offset.0 + u64::from(record.size);
        let topic = &*message.topic;
        let queue_id = message.queue_id;
        let offset = record.queue_offset.0;
        if !has_entry(message.sys_flag) || !is_directory_name(&message.topic) {
            return Ok(());
        }
        let tags_code = rules.tags_code(message, record.store_timestamp);
        let expected = QueueEntry { log_offset: record.log_offset, size: record.size, tags_code };
        if let Some(mismatch) = touching(&mut self.mismatches, &log).next() {
            // The record's statements about itself may be damaged. If so, its queue reports it as missing.
            if !queues.has(topic, queue_id, offset, expected)? {
                return Ok(());
            }
            add_affected(&mut mismatch.affects, topic, queue_id, offset);
        }
        let Some(lost_before) = queues.visit(topic, queue_id, offset, expected, report)? else {
            let what = format!("a second record has offset {offset} of topic {topic} queue {queue_id}");
            report.add(self.finding(LogDamage::new(log, what)));
            return Ok(());
        };
        for missing in lost_before {
            if self.add_lost(topic, queue_id, &missing) {
                continue;
            }
            if missing.in_front {
                queues.bad(topic, queue_id, missing.offset);
            } else {
                let what = format!("offset {} of topic {topic} queue {queue_id} is not in the log", missing.offset);
                report.add(self.finding(LogDamage::new(log.clone(), what)));
            }
        }
        Ok(())
    }

    /// Adds a message without a record to the damage that destroyed it. Returns false if there is no such damage.
    pub(super) fn add_lost(
        &mut self,
        topic: &str,
        queue_id: mq_protocol::ids::QueueId,
        missing: &MissingRecord,
    ) -> bool {
        let at = missing.entry.map(|entry| entry.log_offset.0);
        let culprit = match at {
            Some(at) => self.broken.iter_mut().chain(&mut self.mismatches).find(|part| {
                // A record whose bytes do not match may start before the mismatch.
                part.log.start < at + missing.bytes() && at < part.log.end
            }),
            None => self.broken.last_mut(),
        };
        culprit.is_some_and(|broken| add_affected(&mut broken.affects, topic, queue_id, missing.offset))
    }

    /// Returns true if damage destroyed the record at `at`.
    pub(super) fn is_broken(&self, at: LogOffset) -> bool {
        self.broken.iter().any(|part| part.log.contains(&at.0))
    }

    fn finding(&self, broken: LogDamage) -> VerifyFinding {
        let LogDamage { log, what, mut affects, is_correctable } = broken;
        join_runs(&mut affects);
        let base = log.start - log.start % self.log.segment_bytes;
        let within = log.start - base..log.end.min(base + self.log.segment_bytes) - base;
        let advice = if is_correctable { RepairAdvice::Correct } else { RepairAdvice::RestoreLog };
        VerifyFinding { affects, advice, ..lost(self.backend.locate(&path_of(base)), within, what) }
    }

    /// Reports the findings of the log, after the queues have reported missing messages.
    pub(super) fn report(mut self, report: &mut VerifyReport) {
        let mut mismatches = std::mem::take(&mut self.mismatches);
        let mut all_broken = std::mem::take(&mut self.broken);
        for broken in &mut all_broken {
            let mut wrong = touching(&mut mismatches, &broken.log).peekable();
            broken.is_correctable = wrong.peek().is_some() && wrong.all(|mismatch| mismatch.is_correctable);
        }
        // The reason why no record can be read says more than the checksum.
        mismatches.retain(|mismatch| touching(&mut all_broken, &mismatch.log).next().is_none());
        for broken in mismatches.into_iter().chain(all_broken) {
            report.add(self.finding(broken));
        }
    }

    /// Compares a segment with its checksums, and checks the checksum file itself.
    fn check_sums(&mut self, base: u64, report: &mut VerifyReport) -> Result<(), DiskError> {
        let path = ChecksumFile::path(base);
        // The next start removes them.
        if !self.trusted {
            return Ok(());
        }
        let mut damaged = |bytes, what: &str| {
            let path = self.backend.locate(&path);
            let what = what.to_owned();
            report.add(VerifyFinding {
                severity: Severity::Derived,
                path,
                bytes,
                what,
                affects: Vec::new(),
                advice: RepairAdvice::Remove,
            });
        };
        let segment_bytes = self.log.segment_bytes;
        let sums = match ChecksumFile::open(&*self.backend, base, segment_bytes).at_path(&*self.backend, &path)? {
            Some(sums) => sums,
            None => {
                // A crash may leave the file unfinished.
                if self.clean
                    && backend::open_if_exists(&*self.backend, &path).at_path(&*self.backend, &path)?.is_some()
                {
                    damaged(None, "its length or its header is wrong for the checksums of this segment");
                }
                return Ok(());
            }
        };
        let on_disk = sums.on_disk_up_to().at_path(&*self.backend, &path)?.unwrap_or(base);
        for (at, known) in sums.read(base..base + segment_bytes).at_path(&*self.backend, &path)? {
            let position = sums.position_of(at);
            match known {
                StoredChecksum::Missing if at < on_disk => {
                    damaged(Some(position..position + 16), "a checksum is missing")
                }
                StoredChecksum::Missing => {}
                StoredChecksum::Unreadable => damaged(Some(position..position + 16), "the checksum itself is damaged"),
                StoredChecksum::Sum { covered, crc } => {
                    self.durable = self.durable.max(Some(LogOffset(at + u64::from(covered))));
                    self.covered_bytes += u64::from(covered);
                    let found = self.log.bytes(at, covered as usize)?.map(|bytes| crc32fast::hash(&bytes));
                    if found != Some(crc) {
                        let wrong = found.and_then(|found| wrong_byte(covered as usize, found, crc));
                        add_mismatch(&mut self.mismatches, at..at + u64::from(covered), wrong);
                    }
                }
            }
        }
        Ok(())
    }
}

fn join_runs(affects: &mut Vec<AffectedMessages>) {
    affects.sort_by(|a, b| (&a.topic, a.queue_id, a.offsets.start).cmp(&(&b.topic, b.queue_id, b.offsets.start)));
    affects.dedup_by(|next, run| {
        let joins = (&run.topic, run.queue_id, run.offsets.end) == (&next.topic, next.queue_id, next.offsets.start);
        if joins {
            run.offsets.end = next.offsets.end;
        }
        joins
    });
}

fn add_mismatch(mismatches: &mut Vec<LogDamage>, log: Range<u64>, wrong: Option<WrongByte>) {
    let what = || "the bytes do not match their checksum".to_owned();
    if let Some(WrongByte { index, .. }) = wrong {
        let at = log.start + index as u64;
        mismatches.push(LogDamage { is_correctable: true, ..LogDamage::new(at..at + 1, what()) });
        return;
    }
    match mismatches.last_mut().filter(|last| last.log.end == log.start && !last.is_correctable) {
        Some(last) => last.log.end = log.end,
        None => mismatches.push(LogDamage::new(log, what())),
    }
}

/// The parts that have bytes in `log`. `parts` are ascending and disjoint.
fn touching<'b>(parts: &'b mut [LogDamage], log: &Range<u64>) -> impl Iterator<Item = &'b mut LogDamage> {
    let start = log.start;
    let end = log.end;
    let first = parts.partition_point(|part| part.log.end <= start);
    parts[first..].iter_mut().take_while(move |part| part.log.start < end)
}
