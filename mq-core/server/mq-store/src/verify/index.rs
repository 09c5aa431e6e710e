//! Checks the index files against the log: an entry for each key of each record, in log order, chained by slots.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_protocol::record_view::{IndexKeyHasher, RecordView};

use super::{AffectedMessages, MAX_FINDINGS, RepairAdvice, Severity, VerifyFinding, VerifyReport, add_affected};
use crate::backend::Backend;
use crate::checkpoint::LastShutdownState;
use crate::error::DiskError;
use crate::index::{
    self, HEADER_BYTES, IndexEntry, IndexFile, IndexHeader, IndexOptions, IndexRecoveryInput, SlotTable,
};

const STRAY: &str = "an entry points to no record of the log";
const WRONG: &str = "an entry does not match a key of its record";
const UNCHAINED: &str = "an entry does not point to the previous entry of its slot";

/// Reads the files once, in step with the walk through the log.
pub(super) struct IndexVerifier {
    backend: Arc<dyn Backend>,
    /// Files with entries that were not read yet, oldest first.
    files: VecDeque<IndexFileVerifier>,
    clean: bool,
    log_min: LogOffset,
    /// Records whose keys are missing in all files, neighbours merged.
    missing: Vec<(Range<u64>, Vec<AffectedMessages>)>,
    /// All keys of the last record with keys are missing.
    misses: bool,
    topic: (String, IndexKeyHasher),
    findings: Vec<VerifyFinding>,
    entries: u64,
}

struct IndexFileVerifier {
    file: IndexFile,
    header: IndexHeader,
    number: u32,
    /// Entries from `number` on.
    chunk: VecDeque<IndexEntry>,
    slots: SlotTable,
    used_slots: u32,
    first: Option<TimestampedIndexEntry>,
    last: Option<TimestampedIndexEntry>,
    bad: Vec<(Range<u32>, &'static str)>,
}

/// An entry, and the time of its record if that was found.
#[derive(Clone, Copy)]
struct TimestampedIndexEntry {
    entry: IndexEntry,
    stored: Option<UnixMillis>,
}

impl IndexVerifier {
    pub(super) fn list(
        backend: Arc<dyn Backend>,
        shape: Option<IndexOptions>,
        last_run: &LastShutdownState,
        log_min: LogOffset,
    ) -> Result<Self, DiskError> {
        let found = IndexRecoveryInput {
            clean: last_run.clean,
            own: last_run.marks.is_some(),
            whole_until: last_run.checkpoint.indexed_until(),
            log_end: LogOffset(u64::MAX),
        };
        let mut walk = Self {
            backend,
            files: VecDeque::new(),
            clean: last_run.clean,
            log_min,
            missing: Vec::new(),
            misses: false,
            topic: (String::new(), IndexKeyHasher::new("")),
            findings: Vec::new(),
            entries: 0,
        };
        let mut listed = shape.map_or(Ok(Vec::new()), |shape| index::files_of(&*walk.backend, shape))?.into_iter();
        while let Some(file) = listed.next() {
            match index::usable(&*walk.backend, &file, &found)? {
                Some(header) if header.next > 1 => walk.files.push_back(IndexFileVerifier::new(file, header)),
                Some(_) => {}
                None => {
                    // A crash may leave the last file unfinished, and Apache's crash some more. A start completes them.
                    if found.clean || found.own && listed.len() > 0 {
                        let what = "its length or its header is wrong for an index file";
                        walk.findings.push(finding(&*walk.backend, &file.path, None, what.into(), Vec::new()));
                    }
                    break;
                }
            }
        }
        Ok(walk)
    }

    /// Compares the entries of a record. Its contents may be damaged (`tainted`). `broken` says where no record can be
    /// read.
    pub(super) fn visit(
        &mut self,
        record: &StoredMessage,
        tainted: bool,
        broken: impl Fn(LogOffset) -> bool,
    ) -> Result<(), DiskError> {
        let at = record.log_offset;
        let keys = self.keys_of(record);
        let mut reported = false;
        let mut found = Vec::new();
        while let Some(entry) = self.front()? {
            if entry.log_offset == at {
                let fits = tainted || keys.contains(&entry.key_hash);
                reported |= self.take(Some(record.store_timestamp), if fits { None } else { Some(WRONG) })?;
                found.push(entry.key_hash);
            } else {
                match self.take_stray(&entry, at, &broken)? {
                    Some(damaged) => reported |= damaged,
                    None => break,
                }
            }
        }
        if found.is_empty() && self.front()?.is_none() {
            // The index ends here. A start continues it.
            return Ok(());
        }
        // If a file became full within a record, the next file may repeat all keys of the record.
        let repeated = found.len().saturating_sub(keys.len());
        let whole = found[repeated..] == keys && keys.starts_with(&found[..repeated]);
        let ends_full = self.files.front().is_some_and(|file| file.is_full() && file.number == file.header.next);
        let cut_short = self.files.len() == 1 && ends_full && keys.starts_with(&found);
        let missed = !(whole || cut_short || tainted || reported);
        if missed {
            self.miss(record);
        }
        self.misses = missed || self.misses && keys.is_empty();
        Ok(())
    }

    fn keys_of(&mut self, record: &StoredMessage) -> Vec<u32> {
        let message = &record.message;
        if self.topic.0 != *message.topic {
            self.topic = (message.topic.to_string(), IndexKeyHasher::new(&message.topic));
        }
        let view = RecordView {
            queue_id: record.message.queue_id,
            queue_offset: record.queue_offset,
            size: record.size,
            sys_flag: message.sys_flag,
            log_offset: record.log_offset,
            store_timestamp: record.store_timestamp,
            topic: &message.topic,
            properties: &message.properties,
        };
        let mut keys = Vec::new();
        view.each_key(|key| keys.push(self.topic.1.with_key(key)));
        keys
    }

    /// Skips the entry at the front if it belongs before the record at `at`. Returns true if the entry is damaged.
    fn take_stray(
        &mut self,
        entry: &IndexEntry,
        at: LogOffset,
        broken: impl Fn(LogOffset) -> bool,
    ) -> Result<Option<bool>, DiskError> {
        let displaced = entry.log_offset > at && self.second()?.is_some_and(|second| second.log_offset <= at);
        if entry.log_offset > at && !displaced {
            return Ok(None);
        }
        let gone = entry.log_offset < self.log_min || broken(entry.log_offset);
        self.take(None, if gone && !displaced { None } else { Some(STRAY) }).map(Some)
    }

    fn miss(&mut self, record: &StoredMessage) {
        let log = record.log_offset.0..record.log_offset.0 + u64::from(record.size);
        if !self.misses {
            self.missing.push((log.clone(), Vec::new()));
        }
        if let Some((run, affects)) = self.missing.last_mut() {
            run.end = log.end;
            let message = &record.message;
            add_affected(affects, &message.topic, message.queue_id, record.queue_offset.0);
        }
    }

    fn front(&mut self) -> Result<Option<IndexEntry>, DiskError> {
        while let Some(file) = self.files.front_mut() {
            if file.number < file.header.next {
                return file.front(&*self.backend).map(Some);
            }
            if self.files.len() == 1 {
                return Ok(None);
            }
            self.finish_file()?;
        }
        Ok(None)
    }

    fn second(&self) -> Result<Option<IndexEntry>, DiskError> {
        let there = self.files.front().filter(|file| file.number + 1 < file.header.next);
        there.map(|file| file.file.entry(&*self.backend, file.number + 1)).transpose()
    }

    /// Skips the entry at the front. Returns true if it is damaged.
    fn take(&mut self, stored: Option<UnixMillis>, what: Option<&'static str>) -> Result<bool, DiskError> {
        self.entries += 1;
        self.files.front_mut().map_or(Ok(false), |file| file.take(&*self.backend, stored, what))
    }

    fn finish_file(&mut self) -> Result<(), DiskError> {
        let Some(file) = self.files.pop_front() else { return Ok(()) };
        let derives_slots = !self.clean && self.files.is_empty() && !file.is_full();
        file.report(&*self.backend, !derives_slots, &mut self.findings)
    }

    /// Checks the entries behind the last record and reports the damage. The log ends at `end`.
    pub(super) fn finish(
        mut self,
        end: LogOffset,
        broken: impl Fn(LogOffset) -> bool,
        report: &mut VerifyReport,
    ) -> Result<(), DiskError> {
        // A start removes entries of records that a crash removed.
        let clean = self.clean;
        let forgotten = |at: LogOffset| !clean && at >= end || broken(at);
        while let Some(entry) = self.front()? {
            self.take_stray(&entry, LogOffset(u64::MAX), forgotten)?;
        }
        self.finish_file()?;
        report.index_entries = self.entries;
        for (log, affects) in self.missing {
            let what = format!("keys of the messages at log offsets {}..{} are missing", log.start, log.end);
            self.findings.push(finding(&*self.backend, index::DIRECTORY, None, what, affects));
        }
        self.findings.into_iter().for_each(|finding| report.add(finding));
        Ok(())
    }
}

impl IndexFileVerifier {
    fn new(file: IndexFile, header: IndexHeader) -> Self {
        let slots = SlotTable::new(file.shape.slots);
        let chunk = VecDeque::new();
        let bad = Vec::new();
        Self { file, header, number: 1, chunk, slots, used_slots: 0, first: None, last: None, bad }
    }

    fn is_full(&self) -> bool {
        self.header.next >= self.file.shape.entries
    }

    fn front(&mut self, backend: &dyn Backend) -> Result<IndexEntry, DiskError> {
        if self.chunk.is_empty() {
            self.chunk.extend(self.file.entries(backend, self.number, self.header.next)?);
        }
        Ok(self.chunk[0])
    }

    fn take(
        &mut self,
        backend: &dyn Backend,
        stored: Option<UnixMillis>,
        what: Option<&'static str>,
    ) -> Result<bool, DiskError> {
        let entry = self.front(backend)?;
        self.chunk.pop_front();
        let older = self.slots.replace(entry.key_hash, self.number);
        self.used_slots += u32::from(older == 0);
        let seconds = stored.map(|stored| self.header.seconds_to(stored));
        let wrong_time = seconds.is_some_and(|seconds| seconds != entry.seconds).then_some(WRONG);
        let what = what.or(wrong_time).or((entry.older != older).then_some(UNCHAINED));
        if let Some(what) = what {
            match self.bad.last_mut().filter(|(run, why)| run.end == self.number && *why == what) {
                Some((run, _)) => run.end += 1,
                None => self.bad.push((self.number..self.number + 1, what)),
            }
        }
        let seen = TimestampedIndexEntry { entry, stored };
        self.first.get_or_insert(seen);
        self.last = Some(seen);
        self.number += 1;
        Ok(what.is_some())
    }

    fn report(
        &self,
        backend: &dyn Backend,
        with_slots: bool,
        findings: &mut Vec<VerifyFinding>,
    ) -> Result<(), DiskError> {
        let mut add = |bytes, what: String| {
            findings.push(finding(backend, &self.file.path, Some(bytes), what, Vec::new()));
        };
        if !self.header_fits(with_slots) {
            add(0..HEADER_BYTES, "the header does not match its entries".into());
        }
        for (run, what) in &self.bad {
            let bytes = self.file.shape.entry_at(run.start)..self.file.shape.entry_at(run.end);
            add(bytes, format!("{what} (entries {} to {})", run.start, run.end - 1));
        }
        if with_slots {
            let mut wrong = 0;
            self.file.each_slot(backend, |slot, newest| {
                let expected = self.slots.newest_of(slot);
                // If no key belongs to the slot, its contents do no harm.
                if expected == 0 || newest == expected {
                    return;
                }
                wrong += 1;
                let at = HEADER_BYTES + 4 * u64::from(slot);
                match wrong {
                    ..MAX_FINDINGS => add(
                        at..at + 4,
                        format!("slot {slot} points to entry {newest}, but its newest entry is {expected}"),
                    ),
                    MAX_FINDINGS => {
                        add(at..at + 4, format!("slot {slot} and perhaps later ones point to wrong entries"))
                    }
                    _ => {}
                }
            })?;
        }
        Ok(())
    }

    fn header_fits(&self, with_slots: bool) -> bool {
        let (Some(first), Some(last), header) = (self.first, self.last, &self.header) else { return true };
        let places = (first.entry.log_offset, last.entry.log_offset) == (header.begin_offset, header.end_offset);
        let begin = first.stored.is_none_or(|stored| stored == header.begin);
        // The second value is valid after a crash, when entries behind it were removed.
        let second = UnixMillis(header.begin.0.saturating_add(1000 * i64::from(last.entry.seconds)));
        let end = last.stored.is_none_or(|stored| header.end == stored || header.end == second);
        places && begin && end && (!with_slots || self.used_slots == header.used_slots)
    }
}

fn finding(
    backend: &dyn Backend,
    path: &str,
    bytes: Option<Range<u64>>,
    what: String,
    affects: Vec<AffectedMessages>,
) -> VerifyFinding {
    VerifyFinding {
        severity: Severity::Derived,
        path: backend.locate(path),
        bytes,
        what,
        affects,
        advice: RepairAdvice::Rebuild,
    }
}
