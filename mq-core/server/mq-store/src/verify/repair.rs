//! Repairs the log of a stopped store with bytes from another copy of it. The caller provides these bytes.
//! It also reads such bytes for another copy, whether the store is open or closed.
//!
//! A range is written only if the new bytes match this store's own checksum of it. So a write never makes a correct
//! byte wrong, a crash at any moment is harmless, and no bytes of another log get in.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::LogOffset;

use crate::backend::{self, Backend, LockGuard};
use crate::checkpoint::CheckpointFiles;
use crate::checksums::{ChecksumFile, StoredChecksum};
use crate::error::{ChecksumMismatch, DiskError, IoResultPathExt, OpenError, ReadError};
use crate::file_lengths;
use crate::options::StoreOptions;
use crate::segments::{self, path_of};
use crate::store::lock;

/// The limit of ranges that one repair takes on, which are 256 MiB of the log. Further ones are only counted.
const MAX_RANGES: usize = 65_536;

/// A range of the log that does not match its checksum, or that the disk cannot read.
pub(super) struct DamagedRange {
    pub(super) log: Range<u64>,
    /// The checksum of the bytes that the range should have.
    pub(super) crc: u32,
}

/// The damaged ranges of a stopped store. It holds the store's lock.
pub struct LogRepairSession {
    backend: Arc<dyn Backend>,
    segment_bytes: u64,
    /// By their starts.
    ranges: BTreeMap<u64, DamagedRange>,
    unlisted: usize,
    /// The bases of the segments that were written since the last sync.
    unsynced: BTreeSet<u64>,
    _lock: LockGuard,
}

impl LogRepairSession {
    /// Compares the log with its checksums, from the segment that has offset `from` on. It finds nothing if a start
    /// would not trust the checksums. It asks `stops` before each segment, and returns `None` if that is true.
    pub fn find(
        backend: Arc<dyn Backend>,
        options: &StoreOptions,
        from: LogOffset,
        stops: impl Fn() -> bool,
    ) -> Result<Option<Self>, OpenError> {
        let lock = lock(&*backend)?;
        // This reads sectors that may be unreadable. A wrong length is harmless, because no file of checksums would
        // belong to it.
        let segment_bytes =
            file_lengths::detect_segment_bytes(&*backend, options.segment_bytes).unwrap_or(options.segment_bytes);
        let (_, last_run) = CheckpointFiles::load(backend.clone())?;
        let bases = backend::list_bases(&*backend, segments::DIRECTORY).at_path(&*backend, segments::DIRECTORY)?;
        let mut ranges = BTreeMap::new();
        let mut unlisted = 0;
        for base in bases.into_iter().filter(|base| last_run.marks.is_some() && base + segment_bytes > from.0) {
            if stops() {
                return Ok(None);
            }
            for range in damaged_ranges(&*backend, base, segment_bytes)? {
                if ranges.len() < MAX_RANGES { _ = ranges.insert(range.log.start, range) } else { unlisted += 1 }
            }
        }
        Ok(Some(Self { backend, segment_bytes, ranges, unlisted, unsynced: BTreeSet::new(), _lock: lock }))
    }

    /// Returns the ranges that [`LogRepairSession::repair`] takes, in ascending order. Each has at most 4,096 bytes.
    #[must_use]
    pub fn ranges(&self) -> Vec<Range<LogOffset>> {
        self.ranges.values().map(|range| LogOffset(range.log.start)..LogOffset(range.log.end)).collect()
    }

    /// Returns the number of ranges that are still damaged, including those beyond the limit of one repair.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.ranges.len() + self.unlisted
    }

    /// Writes the damaged range that starts at `at`, if `bytes` match its checksum. Returns false and writes nothing
    /// otherwise.
    pub fn repair(&mut self, at: LogOffset, bytes: &[u8]) -> Result<bool, DiskError> {
        let matches =
            |range: &DamagedRange| range.log.end - at.0 == bytes.len() as u64 && range.crc == crc32fast::hash(bytes);
        if !self.ranges.get(&at.0).is_some_and(matches) {
            return Ok(false);
        }
        let base = at.0 - at.0 % self.segment_bytes;
        let path = path_of(base);
        self.backend.open(&path).and_then(|file| file.write_at(at.0 - base, bytes)).at_path(&*self.backend, &path)?;
        self.unsynced.insert(base);
        self.ranges.remove(&at.0);
        Ok(true)
    }

    /// Returns once the repaired ranges are on disk.
    pub fn sync(&mut self) -> Result<(), DiskError> {
        while let Some(path) = self.unsynced.pop_first().map(path_of) {
            self.backend.open(&path).and_then(|file| file.sync()).at_path(&*self.backend, &path)?;
        }
        Ok(())
    }
}

/// Returns the bytes of this range that lie in its first file, for the repair of another copy. It needs no open store.
/// Fails if a whole checksum range within them differs from its checksum. Other bytes are returned unchecked, because
/// [`LogRepairSession::repair`] checks all.
///
/// It corrects nothing. Wider damage sometimes looks like a single wrong byte, and the wrongly corrected range would
/// match the other copy's checksum.
pub fn intact_log_bytes(backend: &dyn Backend, range: Range<LogOffset>) -> Result<Vec<u8>, ReadError> {
    let Range { start: LogOffset(start), end: LogOffset(end) } = range;
    let base = backend::list_bases(backend, segments::DIRECTORY)
        .and_then(|bases| bases.into_iter().rfind(|base| *base <= start).ok_or(io::ErrorKind::NotFound.into()))
        .at_path(backend, segments::DIRECTORY)?;
    let path = path_of(base);
    let file = backend.open(&path).at_path(backend, &path)?;
    let segment_bytes = file.bytes().at_path(backend, &path)?;
    let end = end.min(base + segment_bytes);
    if end <= start {
        return Ok(Vec::new());
    }
    // Checksums that cannot be read must not keep intact bytes from the other copy.
    let sums = ChecksumFile::open(backend, base, segment_bytes).ok().flatten();
    let sums = sums.and_then(|sums| sums.read(start..end).ok()).unwrap_or_default();
    let mut bytes = vec![0; (end - start) as usize];
    file.read_at(start - base, &mut bytes).at_path(backend, &path)?;
    let Some(Range { start: at, end }) = first_mismatch(start, &bytes, &sums) else { return Ok(bytes) };
    Err(ChecksumMismatch {
        path: backend.locate(&path),
        at: LogOffset(at),
        from: at - base,
        to: end - base,
        right: None,
    }
    .into())
}

/// Returns the first range within `bytes` that differs from its checksum. The bytes begin at log offset `start`.
fn first_mismatch(start: u64, bytes: &[u8], sums: &[(u64, StoredChecksum)]) -> Option<Range<u64>> {
    sums.iter().find_map(|&(at, sum)| {
        let StoredChecksum::Sum { covered, crc } = sum else { return None };
        let found = bytes.get(at.checked_sub(start)? as usize..)?.get(..covered as usize)?;
        (crc32fast::hash(found) != crc).then(|| at..at + u64::from(covered))
    })
}

/// Compares the segment at `base` with its checksums, as far as its file goes. The checksums have to belong to this
/// log.
pub(super) fn damaged_ranges(
    backend: &dyn Backend,
    base: u64,
    segment_bytes: u64,
) -> Result<Vec<DamagedRange>, DiskError> {
    let path = path_of(base);
    let sums_path = ChecksumFile::path(base);
    let Some(sums) = ChecksumFile::open(backend, base, segment_bytes).at_path(backend, &sums_path)? else {
        return Ok(Vec::new());
    };
    let file = backend.open(&path).at_path(backend, &path)?;
    let file_end = base + file.bytes().at_path(backend, &path)?;
    let mut damaged = Vec::new();
    let mut bytes = Vec::new();
    for (at, known) in sums.read(base..sums.end()).at_path(backend, &sums_path)? {
        let StoredChecksum::Sum { covered, crc } = known else { continue };
        let log = at..at + u64::from(covered);
        if log.end > file_end {
            break;
        }
        bytes.resize(covered as usize, 0);
        if file.read_at(at - base, &mut bytes).is_err() || crc32fast::hash(&bytes) != crc {
            damaged.push(DamagedRange { log, crc });
        }
    }
    Ok(damaged)
}
