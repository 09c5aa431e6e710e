//! Checks the queue files against the log: every entry has to match the record of its offset.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId};

use super::log::CommitLogVerifier;
use super::{AffectedMessages, RepairAdvice, Severity, VerifyFinding, VerifyReport};
use crate::backend::{self, Backend};
use crate::checkpoint::LastShutdownState;
use crate::error::{DiskError, IoResultPathExt};
use crate::options::QUEUE_ENTRY_BYTES;
use crate::queue::{self, QueueEntry, SavedQueueList};
use crate::skipped_ranges;

const NOTHING: &str = "an entry points to no record of its queue";
const CHUNK_ENTRIES: u64 = 512;

/// An offset without a record, and the queue's entry there.
pub(super) struct MissingRecord {
    pub(super) offset: u64,
    pub(super) entry: Option<QueueEntry>,
    /// The offset lies before the first record of its queue in the log.
    pub(super) in_front: bool,
}

impl MissingRecord {
    pub(super) fn bytes(&self) -> u64 {
        self.entry.map_or(0, |entry| u64::from(entry.size))
    }
}

pub(super) struct QueueVerifierTable {
    backend: Arc<dyn Backend>,
    entries_per_file: u64,
    topics: BTreeMap<String, BTreeMap<QueueId, QueueVerifier>>,
    /// Entries of records below this offset have to be on disk.
    settled: Option<LogOffset>,
    log_min: LogOffset,
}

impl QueueVerifierTable {
    pub(super) fn list(
        backend: Arc<dyn Backend>,
        entries_per_file: u64,
        last_run: &LastShutdownState,
        log_min: LogOffset,
        report: &mut VerifyReport,
    ) -> Result<Self, DiskError> {
        let mut topics: BTreeMap<String, BTreeMap<QueueId, QueueVerifier>> = BTreeMap::new();
        let list = |directory: &str| backend.list(directory).at_path(&*backend, directory);
        for topic in list(queue::DIRECTORY)?.into_iter().filter(|entry| entry.is_directory) {
            for found in list(&format!("{}/{}", queue::DIRECTORY, topic.name))? {
                let Ok(id) = found.name.parse() else { continue };
                let walk = QueueVerifier::list(&*backend, &topic.name, id, entries_per_file, report)?;
                report.queues += 1;
                topics.entry(topic.name.clone()).or_default().insert(id, walk);
            }
        }
        let saved = SavedQueueList::load(&*backend)?;
        for (topic, id) in saved.retired() {
            if let Some(queues) = topics.get_mut(topic) {
                let walk = queues.entry(id).or_insert_with(|| QueueVerifier::new(topic, id, entries_per_file));
                walk.is_retired = walk.files.is_empty();
            }
        }
        // After a clean end all entries are on disk, whichever program ended.
        let everything = last_run.clean.then_some(LogOffset(u64::MAX));
        let settled = last_run.marks.map(|(_, settled)| settled).or(everything);
        Ok(Self { backend, entries_per_file, topics, settled, log_min })
    }

    pub(super) fn has(
        &mut self,
        topic: &str,
        queue_id: QueueId,
        offset: u64,
        expected: QueueEntry,
    ) -> Result<bool, DiskError> {
        let walk = self.topics.get_mut(topic).and_then(|queues| queues.get_mut(&queue_id));
        Ok(walk.map(|walk| walk.entry(&*self.backend, offset)).transpose()?.flatten() == Some(expected))
    }

    /// Reports that the entry at the offset points to no record.
    pub(super) fn bad(&mut self, topic: &str, queue_id: QueueId, offset: u64) {
        if let Some(walk) = self.topics.get_mut(topic).and_then(|queues| queues.get_mut(&queue_id)) {
            walk.bad(offset, NOTHING);
        }
    }

    /// Compares the entry of a record. Returns the offsets before it that have no record, or `None` if the offset
    /// itself was seen before.
    pub(super) fn visit(
        &mut self,
        topic: &str,
        queue_id: QueueId,
        offset: u64,
        expected: QueueEntry,
        report: &mut VerifyReport,
    ) -> Result<Option<Vec<MissingRecord>>, DiskError> {
        let Some(queues) = self.topics.get_mut(topic) else {
            report.records_without_queue += 1;
            return Ok(Some(Vec::new()));
        };
        let backend = &*self.backend;
        let log_min = self.log_min;
        let walk = queues.entry(queue_id).or_insert_with(|| QueueVerifier::new(topic, queue_id, self.entries_per_file));
        if walk.is_retired {
            report.records_without_queue += 1;
            return Ok(Some(Vec::new()));
        }
        let Some(missing) = walk.move_to(backend, offset, log_min)? else { return Ok(None) };
        if super::is_below(expected.log_offset, self.settled) {
            report.queue_entries += 1;
            walk.compare(backend, offset, expected)?;
        }
        Ok(Some(missing))
    }

    /// Checks the entries behind the last record of each queue, and reports the damage.
    pub(super) fn finish(
        mut self,
        log: &mut CommitLogVerifier<'_>,
        report: &mut VerifyReport,
    ) -> Result<(), DiskError> {
        for (topic, queues) in &mut self.topics {
            for (id, walk) in queues {
                for stray in walk.rest(&*self.backend, self.log_min)? {
                    let points_to = stray.entry.map(|entry| entry.log_offset);
                    let unsettled = points_to.is_some_and(|at| !super::is_below(at, self.settled));
                    if !log.add_lost(topic, *id, &stray) && !unsettled {
                        walk.bad(stray.offset, NOTHING);
                    }
                }
                walk.report(&*self.backend, report);
            }
        }
        Ok(())
    }
}

struct QueueVerifier {
    topic: String,
    id: QueueId,
    directory: String,
    entries_per_file: u64,
    /// The number of entries in each file, by the index of the first one.
    files: BTreeMap<u64, u64>,
    chunk: (u64, Vec<[u8; QUEUE_ENTRY_BYTES as usize]>),
    /// The offset behind the last record so far.
    next: Option<u64>,
    /// True while there are only fillers or nothing, as in a deleted topic.
    only_fillers: bool,
    /// Its files were removed on purpose.
    is_retired: bool,
    bad: Vec<(Range<u64>, &'static str)>,
}

impl QueueVerifier {
    fn new(topic: &str, id: QueueId, entries_per_file: u64) -> Self {
        Self {
            topic: topic.to_owned(),
            id,
            directory: format!("{}/{topic}/{id}", queue::DIRECTORY),
            entries_per_file,
            files: BTreeMap::new(),
            chunk: (0, Vec::new()),
            next: None,
            only_fillers: true,
            is_retired: false,
            bad: Vec::new(),
        }
    }

    fn list(
        backend: &dyn Backend,
        topic: &str,
        id: QueueId,
        entries_per_file: u64,
        report: &mut VerifyReport,
    ) -> Result<Self, DiskError> {
        let mut walk = Self::new(topic, id, entries_per_file);
        for base in backend::list_bases(backend, &walk.directory).at_path(backend, &walk.directory)? {
            let path = format!("{}/{}", walk.directory, backend::offset_name(base));
            let bytes = backend.open(&path).and_then(|file| file.bytes()).at_path(backend, &path)?;
            let whole = entries_per_file * QUEUE_ENTRY_BYTES;
            if bytes != whole || base % whole != 0 {
                report.add(VerifyFinding {
                    severity: Severity::Derived,
                    path: backend.locate(&path),
                    bytes: Some(0..bytes),
                    what: format!("it has {bytes} bytes instead of {whole} (mappedFileSizeConsumeQueue)"),
                    affects: Vec::new(),
                    advice: RepairAdvice::Rebuild,
                });
            }
            walk.files.insert(base / QUEUE_ENTRY_BYTES, bytes.min(whole) / QUEUE_ENTRY_BYTES);
        }
        Ok(walk)
    }

    fn path(&self, index: u64) -> String {
        let first = index - index % self.entries_per_file;
        format!("{}/{}", self.directory, backend::offset_name(first * QUEUE_ENTRY_BYTES))
    }

    fn first(&self) -> u64 {
        self.files.keys().next().copied().unwrap_or(0)
    }

    /// The offset behind the last entry that the files have room for.
    fn limit(&self) -> u64 {
        self.files.last_key_value().map_or(0, |(first, entries)| first + entries)
    }

    fn entry(&mut self, backend: &dyn Backend, index: u64) -> Result<Option<QueueEntry>, DiskError> {
        let (start, entries) = &self.chunk;
        if index < *start || index >= start + entries.len() as u64 {
            let first = index - index % self.entries_per_file;
            let there = self.files.get(&first).map_or(0, |entries| (first + entries).saturating_sub(index));
            if there == 0 {
                return Ok(None);
            }
            let path = self.path(index);
            let mut chunk = vec![[0; QUEUE_ENTRY_BYTES as usize]; there.min(CHUNK_ENTRIES) as usize];
            let read = backend
                .open(&path)
                .and_then(|file| file.read_at((index - first) * QUEUE_ENTRY_BYTES, chunk.as_flattened_mut()));
            read.at_path(backend, &path)?;
            self.chunk = (index, chunk);
        }
        let (start, entries) = &self.chunk;
        Ok(QueueEntry::decode(&entries[(index - start) as usize]))
    }

    fn bad(&mut self, offset: u64, what: &'static str) {
        match self.bad.last_mut().filter(|(run, why)| run.end == offset && *why == what) {
            Some((run, _)) => run.end += 1,
            None => self.bad.push((offset..offset + 1, what)),
        }
    }

    /// Moves to the offset of the next record. Earlier entries belong to removed files of the log.
    fn move_to(
        &mut self,
        backend: &dyn Backend,
        offset: u64,
        log_min: LogOffset,
    ) -> Result<Option<Vec<MissingRecord>>, DiskError> {
        let mut missing = Vec::new();
        match self.next {
            None => {
                // A damaged offset may be far beyond all files.
                for offset in self.first()..offset.min(self.limit() + super::MAX_FINDINGS as u64) {
                    let entry = self.entry(backend, offset)?;
                    let gone = entry.is_some_and(|entry| entry.is_filler() || entry.log_offset < log_min);
                    self.only_fillers &= entry.is_some_and(|entry| entry.is_filler());
                    if !gone && missing.len() < super::MAX_FINDINGS {
                        missing.push(MissingRecord { offset, entry, in_front: true });
                    }
                }
            }
            Some(next) if offset < next => return Ok(None),
            Some(next) => {
                for offset in next..offset.min(next + super::MAX_FINDINGS as u64) {
                    let entry = self.entry(backend, offset)?;
                    // The topic was deleted. These messages were counted, but lost before they were durable.
                    let deleted = entry.map_or(offset < self.first(), |entry| entry.is_filler());
                    if self.only_fillers && deleted || entry.is_some_and(|entry| skipped_ranges::is_entry(&entry)) {
                        continue;
                    }
                    missing.push(MissingRecord { offset, entry, in_front: false });
                }
            }
        }
        self.next = Some(offset + 1);
        Ok(Some(missing))
    }

    fn compare(&mut self, backend: &dyn Backend, offset: u64, expected: QueueEntry) -> Result<(), DiskError> {
        match self.entry(backend, offset)? {
            Some(entry) if entry == expected => self.only_fillers = false,
            // A deleted topic continues its numbering behind fillers.
            Some(entry) if entry.is_filler() && self.only_fillers => {}
            None if self.only_fillers && !self.files.is_empty() && offset < self.first() => {}
            Some(entry) if entry.log_offset == expected.log_offset && entry.size == expected.size => {
                self.bad(offset, "a tags code, or the time of a delayed message, does not match its record");
            }
            Some(_) => self.bad(offset, "an entry does not point to the record of its offset"),
            None => self.bad(offset, "the entry of a record is missing"),
        }
        Ok(())
    }

    /// The entries behind the last record.
    fn rest(&mut self, backend: &dyn Backend, log_min: LogOffset) -> Result<Vec<MissingRecord>, DiskError> {
        let mut strays = Vec::new();
        let mut in_front = self.next.is_none() || self.only_fillers;
        for offset in self.next.unwrap_or_else(|| self.first())..self.limit() {
            let entry = self.entry(backend, offset)?.filter(|entry| !skipped_ranges::is_entry(entry));
            let gone = entry.is_some_and(|entry| entry.is_filler() || entry.log_offset < log_min);
            in_front &= gone;
            // Fillers count messages that were lost before they were durable, when their topic was deleted.
            if entry.is_some_and(|entry| !entry.is_filler()) && !in_front && strays.len() < super::MAX_FINDINGS {
                strays.push(MissingRecord { offset, entry, in_front: false });
            }
        }
        Ok(strays)
    }

    fn report(&self, backend: &dyn Backend, report: &mut VerifyReport) {
        for (run, what) in &self.bad {
            let within = run.start % self.entries_per_file * QUEUE_ENTRY_BYTES;
            report.add(VerifyFinding {
                severity: Severity::Derived,
                path: backend.locate(&self.path(run.start)),
                bytes: Some(within..within + (run.end - run.start) * QUEUE_ENTRY_BYTES),
                what: (*what).to_owned(),
                affects: vec![AffectedMessages { topic: self.topic.clone(), queue_id: self.id, offsets: run.clone() }],
                advice: RepairAdvice::Rebuild,
            });
        }
    }
}
