//! The files of the commit log: contiguous, of equal length, preallocated. They are addressed by log offset, and hold
//! plain bytes.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mq_protocol::ids::LogOffset;
use parking_lot::{Mutex, RwLock};

use crate::backend::{self, Backend, DiskUsage, File, FileAllocationMode};
use crate::error::{AppendError, DiskError, DiskFull, IoResultPathExt, OpenError};

pub(crate) const DIRECTORY: &str = "commitlog";
/// Enough bytes to identify the end of a log.
const TAIL_BYTES: u64 = 64 << 10;
/// A blank of at least this length takes no disk space, and a follower needs only its head. A shorter one comes from a
/// message that did not fit. It is copied whole, because Apache's may contain other bytes than zeros.
pub(crate) const LONG_BLANK_BYTES: u64 = 8 << 20;

pub(crate) struct Segment {
    pub(crate) base: u64,
    pub(crate) path: String,
    pub(crate) file: Arc<dyn File>,
    map: Option<Bytes>,
}

impl Segment {
    fn new(base: u64, path: String, file: Arc<dyn File>) -> std::io::Result<Self> {
        let map = file.map()?;
        Ok(Self { base, path, file, map })
    }

    /// Reads bytes of this segment, without a copy if the file is mapped. The caller ensures that they were written.
    fn bytes(&self, at: u64, bytes: usize) -> std::io::Result<Bytes> {
        let within = (at - self.base) as usize;
        if let Some(map) = &self.map {
            return Ok(map.slice(within..within + bytes));
        }
        let mut copy = vec![0; bytes];
        self.file.read_at(within as u64, &mut copy)?;
        Ok(copy.into())
    }
}

pub(crate) struct Segments {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) segment_bytes: u64,
    /// Disk space that a new segment must leave free.
    min_free_bytes: AtomicU64,
    /// Ascending. Not empty once the store has an end.
    list: RwLock<Vec<Arc<Segment>>>,
    /// Created in advance, so that no append waits for the allocation.
    spare: Mutex<Option<Arc<Segment>>>,
}

impl Segments {
    pub(crate) fn load(backend: Arc<dyn Backend>, segment_bytes: u64, min_free_bytes: u64) -> Result<Self, OpenError> {
        let bases = backend::list_bases(&*backend, DIRECTORY).at_path(&*backend, DIRECTORY)?;
        let mut list: Vec<Arc<Segment>> = Vec::with_capacity(bases.len());
        for (index, base) in bases.iter().copied().enumerate() {
            let path = path_of(base);
            let file = backend.open(&path).at_path(&*backend, &path)?;
            let found = file.bytes().at_path(&*backend, &path)?;
            if found != segment_bytes {
                if index + 1 == bases.len() && is_unwritten(&*file, found).at_path(&*backend, &path)? {
                    // The power failed while this file was being created.
                    backend.remove(&path).at_path(&*backend, &path)?;
                    break;
                }
                let path = backend.locate(&path);
                return Err(OpenError::FileSize { path, found, expected: segment_bytes });
            }
            if let Some(last) = list.last()
                && last.base + segment_bytes != base
            {
                return Err(OpenError::Gap { path: backend.locate(&path_of(last.base + segment_bytes)) });
            }
            let segment = Segment::new(base, path.clone(), file).at_path(&*backend, &path)?;
            list.push(Arc::new(segment));
        }
        let min_free_bytes = AtomicU64::new(min_free_bytes);
        Ok(Self { backend, segment_bytes, min_free_bytes, list: RwLock::new(list), spare: Mutex::new(None) })
    }

    /// Returns true if the disk has room for another segment.
    pub(crate) fn has_room(&self) -> Result<bool, DiskError> {
        Ok(self.fits(self.disk_usage()?))
    }

    /// Fails unless the next segment was created in advance, or the disk has room for it.
    pub(crate) fn check_next(&self) -> Result<(), AppendError> {
        // The lock is held while a segment is created. An append waits for that only if it would be rejected otherwise.
        if self.spare.try_lock().is_some_and(|spare| spare.is_some()) {
            return Ok(());
        }
        let limit = self.limit();
        let usage @ DiskUsage { used_bytes, limit_bytes } = self.disk_usage()?;
        if self.fits(usage) || self.has_spare() || self.limit() > limit {
            return Ok(());
        }
        let full = DiskFull { path: self.backend.locate(&path_of(limit)), used_bytes, limit_bytes };
        let needed_bytes = self.segment_bytes.saturating_add(self.min_free_bytes.load(Ordering::Relaxed));
        Err(AppendError::ReserveReached { full, needed_bytes })
    }

    pub(crate) fn set_min_free_bytes(&self, bytes: u64) {
        self.min_free_bytes.store(bytes, Ordering::Relaxed);
    }

    fn fits(&self, usage: DiskUsage) -> bool {
        usage.has_room(self.segment_bytes, self.min_free_bytes.load(Ordering::Relaxed))
    }

    pub(crate) fn base_of(&self, at: u64) -> u64 {
        at - at % self.segment_bytes
    }

    pub(crate) fn min(&self) -> LogOffset {
        LogOffset(self.list.read().first().map_or(0, |segment| segment.base))
    }

    /// The first offset behind the last file.
    pub(crate) fn limit(&self) -> u64 {
        self.list.read().last().map_or(0, |segment| segment.base + self.segment_bytes)
    }

    pub(crate) fn bases(&self) -> Vec<u64> {
        self.list.read().iter().map(|segment| segment.base).collect()
    }

    pub(crate) fn get(&self, at: u64) -> Option<Arc<Segment>> {
        let list = self.list.read();
        let first = list.first()?.base;
        let index = at.checked_sub(first)? / self.segment_bytes;
        list.get(index as usize).cloned()
    }

    pub(crate) fn bytes(&self, at: u64, bytes: usize) -> Result<Option<Bytes>, DiskError> {
        let Some(segment) = self.get(at) else { return Ok(None) };
        if at + bytes as u64 > segment.base + self.segment_bytes {
            return Ok(None);
        }
        segment.bytes(at, bytes).map(Some).at_path(&*self.backend, &segment.path)
    }

    /// Returns false if a mapped page of this part of the log is not in memory.
    pub(crate) fn is_resident(&self, log: Range<u64>) -> bool {
        self.file_ranges(log).all(|(segment, within)| {
            segment
                .map
                .as_ref()
                .is_none_or(|map| backend::is_resident(&map[within.start as usize..within.end as usize]))
        })
    }

    /// Starts to read the pages of this part of the log.
    pub(crate) fn prefetch(&self, log: Range<u64>) {
        for (segment, within) in self.file_ranges(log) {
            segment.file.prefetch(within);
        }
    }

    /// Drops this part of the log from the page cache.
    pub(crate) fn evict(&self, log: Range<u64>) {
        for (segment, within) in self.file_ranges(log) {
            segment.file.evict(within);
        }
    }

    /// The existing segments that hold a part of the log, each with the range in its file.
    fn file_ranges(&self, log: Range<u64>) -> impl Iterator<Item = (Arc<Segment>, Range<u64>)> + '_ {
        self.split(log).filter_map(|(base, piece)| Some((self.get(base)?, piece.start - base..piece.end - base)))
    }

    /// Splits a part of the log by segments. Each piece comes with the base of its segment.
    pub(crate) fn split(&self, log: Range<u64>) -> impl Iterator<Item = (u64, Range<u64>)> + '_ {
        let end = log.end.min(self.limit());
        let mut at = log.start.max(self.min().0);
        std::iter::from_fn(move || {
            let base = self.base_of(at);
            let piece = at..end.min(base + self.segment_bytes);
            at = piece.end;
            (piece.start < piece.end).then_some((base, piece))
        })
    }

    /// The checksum of the last bytes before `end`, within one segment.
    pub(crate) fn tail(&self, end: u64) -> Result<u32, DiskError> {
        let from = self.base_of(end.saturating_sub(1)).max(end.saturating_sub(TAIL_BYTES));
        let bytes = self.bytes(from, (end - from) as usize)?;
        Ok(bytes.map_or(0, |bytes| crc32fast::hash(&bytes)))
    }

    pub(crate) fn write(&self, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let segment = self.get(at).expect("appends prepare the segment that they write to");
        assert!(at + bytes.len() as u64 <= segment.base + self.segment_bytes, "a write stays in its segment");
        segment.file.write_at(at - segment.base, bytes).at_path(&*self.backend, &segment.path)
    }

    /// Writes zeros up to the end of the range or of its first segment, and returns where they end.
    pub(crate) fn write_zeros(&self, range: Range<u64>) -> Result<u64, DiskError> {
        let Some(segment) = self.get(range.start).filter(|_| !range.is_empty()) else { return Ok(range.start) };
        let end = range.end.min(segment.base + self.segment_bytes);
        let written = segment.file.write_zeros(range.start - segment.base..end - segment.base);
        written.map(|()| end).at_path(&*self.backend, &segment.path)
    }

    /// Creates the segment at `at` if it is missing. `at` is in the log or directly behind it.
    pub(crate) fn prepare(&self, at: u64) -> Result<(), DiskError> {
        if self.get(at).is_some() {
            return Ok(());
        }
        let mut spare = self.spare.lock();
        let base = self.base_of(at);
        let segment = match spare.take().filter(|segment| segment.base == base) {
            Some(segment) => segment,
            None => self.create(base)?,
        };
        let mut list = self.list.write();
        assert!(list.last().is_none_or(|last| last.base + self.segment_bytes == base), "segments are contiguous");
        list.push(segment);
        Ok(())
    }

    /// Creates the next segment before it is needed.
    pub(crate) fn prepare_spare(&self) -> Result<(), DiskError> {
        let mut spare = self.spare.lock();
        let base = self.limit();
        if spare.is_none() {
            *spare = Some(self.create(base)?);
        }
        Ok(())
    }

    pub(crate) fn has_spare(&self) -> bool {
        self.spare.lock().is_some()
    }

    /// Creates a segment durably and with all its blocks.
    fn create(&self, base: u64) -> Result<Arc<Segment>, DiskError> {
        let path = path_of(base);
        // Checked first, because an allocation that fails halfway takes long and uses up space that others need.
        let usage @ DiskUsage { used_bytes, limit_bytes } = self.disk_usage()?;
        if !self.fits(usage) {
            return Err(DiskFull { path: self.backend.locate(&path), used_bytes, limit_bytes }.into());
        }
        let make = || {
            let file = self.backend.create(&path, self.segment_bytes, FileAllocationMode::Reserved)?;
            let ready = file.sync().and_then(|()| backend::sync_parents(&*self.backend, &path));
            match ready.and_then(|()| Segment::new(base, path.clone(), file)) {
                Ok(segment) => Ok(Arc::new(segment)),
                Err(error) => {
                    self.backend.remove(&path).ok();
                    Err(error)
                }
            }
        };
        make().at_path(&*self.backend, &path)
    }

    /// Syncs every file that has bytes in the range.
    pub(crate) fn sync(&self, from: u64, to: u64) -> Result<(), DiskError> {
        let mut at = from;
        while at < to {
            let segment = self.get(at).expect("written bytes lie in a segment");
            segment.file.sync().at_path(&*self.backend, &segment.path)?;
            at = segment.base + self.segment_bytes;
        }
        Ok(())
    }

    pub(crate) fn zero(&self, from: u64, to: u64) -> Result<(), DiskError> {
        let mut at = from;
        while at < to {
            let segment = self.get(at).expect("written bytes lie in a segment");
            let end = to.min(segment.base + self.segment_bytes);
            let zeroed = segment.file.zero(at - segment.base, end - at, FileAllocationMode::Reserved);
            zeroed.at_path(&*self.backend, &segment.path)?;
            at = end;
        }
        Ok(())
    }

    /// Returns the rest of a segment to the file system, from the end of a long blank's head. [`Self::cut`] reserves it
    /// again.
    pub(crate) fn release(&self, from: u64) {
        let segment = self.get(from).expect("a written blank lies in a segment");
        let within = from - segment.base;
        if let Err(error) = segment.file.zero(within, self.segment_bytes - within, FileAllocationMode::Sparse) {
            tracing::warn!(path = %segment.path, %error, "the unused end of a log file keeps its disk space");
        }
    }

    /// Cuts the log at `end`: zeros the rest of the segment and removes later files. The last file goes first, so that
    /// the log stays contiguous after a crash.
    pub(crate) fn cut(&self, end: u64) -> Result<(), DiskError> {
        let mut spare = self.spare.lock();
        if let Some(spare) = spare.take() {
            self.remove(&spare)?;
        }
        loop {
            let Some(last) = self.list.read().last().cloned() else { return Ok(()) };
            if last.base < end || last.base == self.min().0 {
                break;
            }
            self.list.write().pop();
            self.remove(&last)?;
        }
        self.zero(end, self.limit())?;
        self.sync(end, self.limit())
    }

    /// Replaces the only file of an empty log, if it has one, by the segment at `base`.
    pub(crate) fn begin_at(&self, base: u64) -> Result<(), DiskError> {
        if let Some(only) = self.get(self.min().0) {
            self.remove(&only)?;
            self.list.write().clear();
        }
        self.prepare(base)
    }

    pub(crate) fn disk_usage(&self) -> Result<DiskUsage, DiskError> {
        self.backend.usage().at_path(&*self.backend, DIRECTORY)
    }

    /// The start of the first and of the second segment. `None` if there is only one, which the log needs.
    pub(crate) fn oldest(&self) -> Option<(u64, u64)> {
        match self.list.read()[..] {
            [ref first, ref second, ..] => Some((first.base, second.base)),
            _ => None,
        }
    }

    /// Removes the first segment. Slices that readers hold stay valid. If the removal fails, the segment stays the
    /// first one: removing a later one would leave a gap in the log.
    pub(crate) fn remove_oldest(&self, base: u64) -> Result<(), DiskError> {
        let first = self.get(base).expect("the oldest segment is there");
        self.remove(&first)?;
        let mut list = self.list.write();
        assert!(list.len() > 1, "the last segment stays");
        assert_eq!(list[0].base, base, "the oldest segment goes first");
        list.remove(0);
        Ok(())
    }

    /// Removes the segment that was created in advance, as Apache does before a clean end.
    pub(crate) fn drop_spare(&self) -> Result<(), DiskError> {
        self.spare.lock().take().map_or(Ok(()), |spare| self.remove(&spare))
    }

    fn remove(&self, segment: &Segment) -> Result<(), DiskError> {
        let removed = match self.backend.remove(&segment.path) {
            // An earlier attempt removed the file and then failed.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            other => other,
        };
        let removed = removed.and_then(|()| self.backend.sync_directory(DIRECTORY));
        removed.at_path(&*self.backend, &segment.path)
    }
}

pub(crate) fn path_of(base: u64) -> String {
    format!("{DIRECTORY}/{}", backend::offset_name(base))
}

fn is_unwritten(file: &dyn File, bytes: u64) -> std::io::Result<bool> {
    let mut head = vec![0; bytes.min(8) as usize];
    file.read_at(0, &mut head)?;
    Ok(head.iter().all(|byte| *byte == 0))
}
