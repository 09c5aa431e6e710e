//! Index files say where in the log the messages of a key are. They are derived from the visible log, and missing parts
//! are built again. The index returns candidates; its caller decides which of them match.

mod file;
mod writer;

use std::sync::Arc;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::{MAGIC_BLANK, RecordError};
use mq_protocol::record_view::{IndexKeyHasher, RecordView};
use parking_lot::Mutex;

pub use file::IndexOptions;
pub(crate) use file::{HEADER_BYTES, IndexEntry, IndexFile, IndexHeader};
use writer::IndexWriter;
pub(crate) use writer::SlotTable;

use crate::backend::{Backend, FileAllocationMode, sync_parents};
use crate::clock::Clock;
use crate::error::{DiskError, IoResultPathExt};
use crate::segments::Segments;

pub(crate) const DIRECTORY: &str = "index";
/// The length of a file's name: the local time of its creation, to the millisecond.
const NAME_DIGITS: usize = 17;
/// Bytes of the log that are indexed under one lock: about a millisecond of work.
const BATCH_BYTES: u64 = 1 << 20;
/// The limit of entries of one slot that a query reads.
const MAX_WALK: u32 = 1 << 20;

/// What recovery found out about the last run.
pub(crate) struct IndexRecoveryInput {
    pub(crate) clean: bool,
    /// Written by this store, whether or not it ended cleanly.
    pub(crate) own: bool,
    /// Apache's checkpoint: files that end earlier are complete in any case.
    pub(crate) whole_until: UnixMillis,
    pub(crate) log_end: LogOffset,
}

pub(crate) struct KeyIndex {
    backend: Arc<dyn Backend>,
    segments: Arc<Segments>,
    clock: Arc<dyn Clock>,
    shape: IndexOptions,
    state: Mutex<IndexState>,
}

struct IndexState {
    /// Oldest first. Only the last one may have room.
    files: Vec<(IndexFile, IndexHeader)>,
    /// Writes the last file. Created with the first key.
    writer: Option<IndexWriter>,
    /// Records below this offset are indexed.
    next: LogOffset,
    /// The last file on disk may lack its slots.
    slots_missing: bool,
    /// End time of the last file that is complete and durable.
    whole_until: UnixMillis,
    last_topic: (String, IndexKeyHasher),
}

/// How far the log is indexed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexPosition {
    pub(crate) time: UnixMillis,
    pub(crate) offset: LogOffset,
}

/// A span of time. Both ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeWindow {
    pub from: UnixMillis,
    pub to: UnixMillis,
}

impl KeyIndex {
    pub(crate) fn open(
        backend: Arc<dyn Backend>,
        segments: Arc<Segments>,
        clock: Arc<dyn Clock>,
        shape: IndexOptions,
        found: &IndexRecoveryInput,
    ) -> Result<Self, DiskError> {
        assert!(shape.slots > 0 && shape.entries > 1, "an index file has room for a key");
        let mut files = Vec::new();
        let mut trusted = true;
        for file in files_of(&*backend, shape)? {
            // A file that follows a rebuilt one would be out of order.
            match usable(&*backend, &file, found)? {
                Some(header) if trusted => files.push((file, header)),
                _ => {
                    trusted = false;
                    let path = &file.path;
                    tracing::warn!(%path, "an index file cannot be trusted and is derived from the log again");
                    backend.remove(path).at_path(&*backend, path)?;
                }
            }
        }
        let mut state = IndexState {
            files,
            writer: None,
            slots_missing: !found.clean,
            next: segments.min(),
            whole_until: found.whole_until,
            last_topic: (String::new(), IndexKeyHasher::new("")),
        };
        state.forget_from(&*backend, found.log_end)?;
        if let Some((_, last)) = state.files.iter().rev().find(|(_, header)| header.next > 1) {
            // A full file may end within the keys of its last record, and the next file may be missing.
            let full = last.next >= shape.entries;
            state.next = if full { last.end_offset } else { offset_after(&segments, last.end_offset)? };
        }
        Ok(Self { backend, segments, clock, shape, state: Mutex::new(state) })
    }

    /// Indexes the next part of the log below `visible`. Returns true if there is more to do at once.
    pub(crate) fn advance(&self, visible: LogOffset) -> Result<bool, DiskError> {
        let state = &mut *self.state.lock();
        state.next = state.next.max(self.segments.min());
        if state.next >= visible {
            return Ok(false);
        }
        if let Some(writer) = &mut state.writer {
            // Entries of the previous call, if the disk rejected them.
            writer.write_out(&*self.backend)?;
        }
        let segment_end = LogOffset(self.segments.base_of(state.next.0) + self.segments.segment_bytes);
        let end = visible.min(segment_end).min(state.next.plus(BATCH_BYTES));
        let mut at = state.next;
        let mut end = end;
        let mut first = true;
        let Some(mut bytes) = self.segments.bytes(at.0, (end.0 - at.0) as usize)? else {
            // The segment was removed in the meantime.
            return Ok(true);
        };
        while at < end {
            let here = &bytes[(bytes.len() as u64 - (end.0 - at.0)) as usize..];
            match RecordView::read(here) {
                Ok(record) => {
                    self.put(state, &record)?;
                    at = at.plus(u64::from(record.size));
                    state.next = at;
                    first = false;
                }
                // The record ends behind this batch.
                Err(_) if !first => break,
                Err(error) => {
                    // The record is longer than a batch, or this is no record but a blank or damage.
                    let size = here.first_chunk::<4>().map_or(0, |size| u64::from(u32::from_be_bytes(*size)));
                    let whole = visible.min(segment_end).min(at.plus(size));
                    if whole <= end {
                        if error != RecordError::Magic(MAGIC_BLANK) {
                            tracing::error!(%at, %error, "the rest of this log file is not indexed");
                        }
                        state.next = segment_end;
                        break;
                    }
                    end = whole;
                    let Some(more) = self.segments.bytes(at.0, (end.0 - at.0) as usize)? else { return Ok(true) };
                    bytes = more;
                }
            }
        }
        if let Some(writer) = &mut state.writer {
            writer.write_out(&*self.backend)?;
        }
        Ok(state.next < visible)
    }

    fn put(&self, state: &mut IndexState, record: &RecordView<'_>) -> Result<(), DiskError> {
        if state.last_topic.0 != record.topic {
            let (name, hash) = &mut state.last_topic;
            name.clear();
            name.push_str(record.topic);
            *hash = IndexKeyHasher::new(name);
        }
        let topic = state.last_topic.1;
        let mut put = Ok(());
        record.each_key(|key| {
            if put.is_ok() {
                put = self.writer(state).map(|writer| {
                    writer.put(topic.with_key(key), record.log_offset, record.store_timestamp);
                });
            }
        });
        put
    }

    /// The writer for the next key: that of the last file, or of a new one.
    fn writer<'s>(&self, state: &'s mut IndexState) -> Result<&'s mut IndexWriter, DiskError> {
        if let Some(full) = state.writer.as_mut().filter(|writer| writer.is_full()) {
            full.finish(&*self.backend)?;
            state.whole_until = full.header.end;
            *state.files.last_mut().expect("the writer has a file") = (full.file.clone(), full.header);
            state.writer = None;
        }
        self.resume(state)?;
        if state.writer.is_none() {
            let writer = IndexWriter::create(self.create(state)?);
            state.files.push((writer.file.clone(), writer.header));
            state.writer = Some(writer);
        }
        Ok(state.writer.as_mut().expect("just made"))
    }

    /// Continues the last file, if it has room.
    fn resume(&self, state: &mut IndexState) -> Result<(), DiskError> {
        if let (None, Some((file, header))) = (&state.writer, state.files.last())
            && header.next < self.shape.entries
        {
            state.writer = Some(IndexWriter::resume(file.clone(), &*self.backend, *header)?);
        }
        state.slots_missing = false;
        Ok(())
    }

    fn create(&self, state: &IndexState) -> Result<IndexFile, DiskError> {
        let last = state.files.last().and_then(|(file, _)| file.path.rsplit('/').next()?.parse().ok()).unwrap_or(0);
        let name: u64 = local_time_name(self.clock.now()).max(last + 1);
        let path = format!("{DIRECTORY}/{name:0width$}", width = NAME_DIGITS);
        let make = || {
            let file = self.backend.create(&path, self.shape.file_bytes(), FileAllocationMode::Sparse)?;
            sync_parents(&*self.backend, &path)?;
            Ok(file)
        };
        let file = IndexFile::new(path.clone(), self.shape, make().at_path(&*self.backend, &path)?);
        file.write_header(&*self.backend, &IndexHeader::empty())?;
        Ok(file)
    }

    /// Makes the indexed entries durable. Returns the time up to which all files are complete.
    pub(crate) fn flush(&self) -> Result<UnixMillis, DiskError> {
        let mut state = self.state.lock();
        if let Some(writer) = &mut state.writer {
            writer.flush(&*self.backend)?;
        }
        Ok(state.whole_until)
    }

    /// Like `flush`, and completes the last file too, for a clean end.
    pub(crate) fn finish(&self) -> Result<UnixMillis, DiskError> {
        let state = &mut *self.state.lock();
        if state.slots_missing {
            self.resume(state)?;
        }
        if let Some(writer) = &mut state.writer {
            writer.finish(&*self.backend)?;
            state.whole_until = writer.header.end;
        }
        Ok(state.whole_until)
    }

    /// Calls `each` with the offsets of records that may have the key, newest first, until it returns false. Other keys
    /// with the same hash are among them.
    pub(crate) fn find<E: From<DiskError>>(
        &self,
        topic: &str,
        key: &str,
        window: TimeWindow,
        mut each: impl FnMut(LogOffset) -> Result<bool, E>,
    ) -> Result<IndexPosition, E> {
        let key_hash = IndexKeyHasher::new(topic).with_key(key);
        let (files, indexed_to) = self.snapshot(key_hash)?;
        let mut steps = MAX_WALK;
        for (file, header, newest) in files.into_iter().rev() {
            // If the clock was set back behind the file's begin, the times of its entries are unknown.
            let has_times = header.begin <= header.end;
            let window = if has_times { window } else { TimeWindow { from: header.end, to: UnixMillis(i64::MAX) } };
            if header.next == 1 || header.begin > window.to || header.end < window.from {
                continue;
            }
            let mut number = match newest {
                Some(newest) => newest,
                None => file.slot(&*self.backend, key_hash % self.shape.slots)?,
            };
            while number > 0 && number < header.next && steps > 0 {
                steps -= 1;
                let entry = file.entry(&*self.backend, number)?;
                let stored = header.begin.0 + 1000 * i64::from(entry.seconds);
                // The entry's time is truncated to seconds.
                if stored + 1000 < window.from.0 {
                    return Ok(indexed_to);
                }
                if entry.key_hash == key_hash && stored <= window.to.0 && each(entry.log_offset)? {
                    return Ok(indexed_to);
                }
                // Valid links lead to older entries. A damaged link that does not is ignored, so that there is no
                // cycle.
                number = if entry.older < number { entry.older } else { 0 };
            }
        }
        Ok(indexed_to)
    }

    /// The files, oldest first, and the newest entry of this key's slot in the file that still grows.
    #[expect(clippy::type_complexity, reason = "the caller destructures the result at once")]
    fn snapshot(
        &self,
        key_hash: u32,
    ) -> Result<(Vec<(IndexFile, IndexHeader, Option<u32>)>, IndexPosition), DiskError> {
        let state = &mut *self.state.lock();
        if state.slots_missing {
            self.resume(state)?;
        }
        let mut files: Vec<_> = state.files.iter().map(|(file, header)| (file.clone(), *header, None)).collect();
        if let (Some(writer), Some(last)) = (&mut state.writer, files.last_mut()) {
            writer.write_out(&*self.backend)?;
            (last.1, last.2) = (writer.header, Some(writer.newest(key_hash)));
        }
        Ok((files, state.indexed_to()))
    }

    /// Removes the files that only index records below `min`, but never the last one.
    pub(crate) fn remove_below(&self, min: LogOffset) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        while state.files.len() > 1 && state.files[0].1.end_offset < min {
            let path = state.files[0].0.path.clone();
            self.backend.remove(&path).at_path(&*self.backend, &path)?;
            state.files.remove(0);
        }
        Ok(())
    }
}

impl IndexState {
    /// Removes entries of records at or behind `end`, which a crash removed from the log.
    fn forget_from(&mut self, backend: &dyn Backend, end: LogOffset) -> Result<(), DiskError> {
        while let Some((file, header)) = self.files.last_mut() {
            if header.next == 1 || header.end_offset < end {
                return Ok(());
            }
            while header.next > 1 && file.entry(backend, header.next - 1)?.log_offset >= end {
                header.next -= 1;
            }
            if header.next > 1 {
                let last = file.entry(backend, header.next - 1)?;
                header.end_offset = last.log_offset;
                header.end = UnixMillis(header.begin.0 + 1000 * i64::from(last.seconds));
                return file.write_header(backend, header);
            }
            backend.remove(&file.path).at_path(backend, &file.path)?;
            self.files.pop();
        }
        Ok(())
    }

    fn indexed_to(&self) -> IndexPosition {
        let header = self.writer.as_ref().map(|writer| writer.header).or(self.files.last().map(|(_, header)| *header));
        header
            .map_or_else(IndexPosition::default, |header| IndexPosition { time: header.end, offset: header.end_offset })
    }
}

/// The offset behind the record at `at`, or the start of the log if that record is gone.
fn offset_after(segments: &Segments, at: LogOffset) -> Result<LogOffset, DiskError> {
    let size = if at < segments.min() { None } else { segments.bytes(at.0, 4)? };
    Ok(size.map_or(segments.min(), |size| at.plus(u64::from(u32::from_be_bytes([size[0], size[1], size[2], size[3]])))))
}

/// The index files, oldest first.
pub(crate) fn files_of(backend: &dyn Backend, shape: IndexOptions) -> Result<Vec<IndexFile>, DiskError> {
    let mut files = Vec::new();
    for entry in backend.list(DIRECTORY).at_path(backend, DIRECTORY)? {
        let is_ours = entry.name.len() == NAME_DIGITS && entry.name.bytes().all(|byte| byte.is_ascii_digit());
        if is_ours && !entry.is_directory {
            let path = format!("{DIRECTORY}/{}", entry.name);
            let file = backend.open(&path).at_path(backend, &path)?;
            files.push(IndexFile::new(path, shape, file));
        }
    }
    Ok(files)
}

/// Removes the index, so that the next start derives it from the log.
pub(crate) fn remove_all(backend: &dyn Backend) -> Result<(), DiskError> {
    for file in files_of(backend, IndexOptions::default())? {
        backend.remove(&file.path).at_path(backend, &file.path)?;
    }
    Ok(())
}

/// The file's header, if the file can be continued.
pub(crate) fn usable(
    backend: &dyn Backend,
    file: &IndexFile,
    found: &IndexRecoveryInput,
) -> Result<Option<IndexHeader>, DiskError> {
    if !file.has_expected_length(backend)? {
        return Ok(None);
    }
    let header = file.header(backend)?;
    let plausible = (1..=file.shape.entries).contains(&header.next);
    Ok((plausible && (found.clean || found.own || header.end <= found.whole_until)).then_some(header))
}

/// `yyyyMMddHHmmssSSS`.
fn local_time_name(now: UnixMillis) -> u64 {
    let time = jiff::Timestamp::from_millisecond(now.0).unwrap_or_default().to_zoned(jiff::tz::TimeZone::system());
    let digits = [
        (time.year().unsigned_abs().into(), 10_000),
        (time.month().unsigned_abs().into(), 100),
        (time.day().unsigned_abs().into(), 100),
        (time.hour().unsigned_abs().into(), 100),
        (time.minute().unsigned_abs().into(), 100),
        (time.second().unsigned_abs().into(), 100),
        (time.millisecond().unsigned_abs().into(), 1000),
    ];
    digits.into_iter().fold(0, |name: u64, (part, size): (u64, u64)| name * size + part)
}
