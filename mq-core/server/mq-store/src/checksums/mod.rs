//! Checksums of every byte of the commit log below the durable mark. Apache's own checksums cover only the bodies, not
//! topics, properties, offsets or lengths.
//!
//! ```text
//! … ranges with their sums ………… on disk ………… sealed ……… durable ……… written
//!   recorded in the header │ in the page cache │ by the next round (a second)
//! ```
//!
//! A thread of the store follows the durable mark and writes one checksum per range of 4,096 bytes, for the last range
//! as far as it is filled. No send waits for it. A checksum covers only bytes that no longer change, so a lost one
//! protects less but never reports false damage. That holds only while nobody else writes the log. If Apache ran in
//! between (the durable mark is not trusted), all checksums are removed and computed again.
//!
//! Bytes from before a start are compared once, before they are given out. [`CommitLogChecksums::is_verified`] says
//! whether that is done. Bytes written later are in memory as they were made. If one byte of a range is wrong, reads
//! return it corrected. On disk it stays wrong until `mq store rebuild` corrects it: a running store never changes
//! bytes that readers may be looking at.

mod file;
mod single_byte;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use crc32fast::Hasher;
use mq_protocol::ids::LogOffset;
use parking_lot::Mutex;

pub(crate) use self::file::{ChecksumFile, RANGE_BYTES, StoredChecksum};
use self::file::{DIRECTORY, range_of};
pub(crate) use self::single_byte::{WrongByte, wrong_byte};
use crate::backend::{self, Backend};
use crate::error::{ChecksumMismatch, DiskError, IoResultPathExt};
use crate::number_set::SparseBitSet;
use crate::segments::{self, Segments};

/// Bytes of the log that one round reads. Limits the time of a round and what is read again after a crash.
const ROUND_BYTES: u64 = 64 << 20;
const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) struct CommitLogChecksums {
    /// False: no new checksums are written.
    enabled: bool,
    backend: Arc<dyn Backend>,
    segments: Arc<Segments>,
    files: Mutex<HashMap<u64, Option<ChecksumFile>>>,
    progress: Mutex<ChecksumProgress>,
    /// The end of the last run's checksums. Everything below was durable.
    durable_before: LogOffset,
    /// The end of the log when the store was opened.
    opened_at: u64,
    /// Ranges below `opened_at` that were compared since the start and were right, by
    /// [`CommitLogChecksums::number_of`].
    verified: Mutex<SparseBitSet>,
    /// Ranges in which a wrong byte was corrected, counted from the log's first byte. Each is logged once.
    corrected: Mutex<SparseBitSet>,
    /// Ranges that differed from their checksums since the store was opened, counted in the same way.
    damaged: Mutex<SparseBitSet>,
    damaged_count: AtomicU64,
}

struct ChecksumProgress {
    /// Every range below this offset has its checksum.
    sealed: u64,
    /// The hash of the bytes between `sealed` and the start of its range.
    hasher: Hasher,
    /// Entries below this offset are on disk.
    on_disk: u64,
}

impl CommitLogChecksums {
    /// Continues the checksums of the last run, or removes them if they are not `trusted`.
    pub(crate) fn load(
        backend: Arc<dyn Backend>,
        segments: Arc<Segments>,
        enabled: bool,
        trusted: bool,
    ) -> Result<Self, DiskError> {
        let bases = backend::list_bases(&*backend, DIRECTORY).at_path(&*backend, DIRECTORY)?;
        let stale = |base: &u64| !trusted || segments.get(*base).is_none();
        remove(&*backend, bases.iter().copied().filter(stale))?;
        let start = segments.min().0;
        let progress = ChecksumProgress { sealed: start, hasher: Hasher::new(), on_disk: start };
        let mut checksums = Self {
            enabled,
            backend,
            segments,
            files: Mutex::default(),
            progress: Mutex::new(progress),
            durable_before: LogOffset::ZERO,
            opened_at: u64::MAX,
            verified: Mutex::default(),
            corrected: Mutex::default(),
            damaged: Mutex::default(),
            damaged_count: AtomicU64::new(0),
        };
        let sealed = checksums.first_without_sum()?;
        *checksums.progress.get_mut() = ChecksumProgress { sealed, hasher: Hasher::new(), on_disk: sealed };
        checksums.durable_before = checksums.last_covered(sealed)?;
        Ok(checksums)
    }

    /// The start of the first range whose checksum may be missing on disk.
    fn first_without_sum(&self) -> Result<u64, DiskError> {
        for base in self.segments.bases() {
            let on_disk = match self.file(base)? {
                Some(file) => file.on_disk_up_to().at_path(&*self.backend, &ChecksumFile::path(base))?.unwrap_or(base),
                None => base,
            };
            if on_disk < base + self.segments.segment_bytes {
                return Ok(range_of(base, on_disk));
            }
        }
        Ok(self.segments.limit())
    }

    /// The end of the last range from `from` on that has a checksum, or `from` if none has one.
    fn last_covered(&self, from: u64) -> Result<LogOffset, DiskError> {
        let mut last = from;
        for base in self.segments.bases().into_iter().filter(|base| base + self.segments.segment_bytes > from) {
            let Some(file) = self.file(base)? else { break };
            let known = file.read(base.max(from)..file.end()).at_path(&*self.backend, &ChecksumFile::path(base))?;
            for (at, known) in known {
                if let StoredChecksum::Sum { covered, .. } = known {
                    last = at + u64::from(covered);
                }
            }
        }
        Ok(LogOffset(last))
    }

    /// The end of the last run's checksums. Everything below was durable when they were written.
    pub(crate) fn durable_before(&self) -> LogOffset {
        self.durable_before
    }

    /// From here on the last run's checksums may be missing on disk and are written again.
    pub(crate) fn unsure_from(&self) -> LogOffset {
        LogOffset(self.progress.lock().sealed)
    }

    /// The checksum file of the segment at `base`, if it exists and can be read.
    fn file(&self, base: u64) -> Result<Option<ChecksumFile>, DiskError> {
        let mut files = self.files.lock();
        if let Some(known) = files.get(&base) {
            return Ok(known.clone());
        }
        let file = ChecksumFile::open(&*self.backend, base, self.segments.segment_bytes);
        let file = file.at_path(&*self.backend, &ChecksumFile::path(base))?;
        files.insert(base, file.clone());
        Ok(file)
    }

    fn file_or_new(&self, base: u64) -> Result<ChecksumFile, DiskError> {
        if let Some(file) = self.file(base)? {
            return Ok(file);
        }
        let made = ChecksumFile::create(&*self.backend, base, self.segments.segment_bytes);
        let made = made.at_path(&*self.backend, &ChecksumFile::path(base))?;
        self.files.lock().insert(base, Some(made.clone()));
        self.remove_unneeded()?;
        Ok(made)
    }

    /// Removes the checksums of segments that the log no longer has.
    pub(crate) fn remove_unneeded(&self) -> Result<(), DiskError> {
        let min = self.segments.min().0;
        self.files.lock().retain(|base, _| *base >= min);
        let bases = backend::list_bases(&*self.backend, DIRECTORY).at_path(&*self.backend, DIRECTORY)?;
        remove(&*self.backend, bases.into_iter().filter(|base| *base < min))
    }

    pub(crate) fn opened(&mut self, end: LogOffset) {
        self.opened_at = end.0;
    }

    /// Returns true if this part of the log was written or compared since the start.
    pub(crate) fn is_verified(&self, log: Range<u64>) -> bool {
        if log.start >= self.opened_at {
            return true;
        }
        let old = log.start..log.end.min(self.opened_at);
        let verified = self.verified.lock();
        self.segments.split(old).all(|(base, piece)| verified.contains_all(self.numbers_of(base, &piece)))
    }

    /// The numbers of the ranges that have bytes in a piece of the segment at `base`.
    fn numbers_of(&self, base: u64, piece: &Range<u64>) -> Range<u64> {
        let first = base / self.segments.segment_bytes * self.segments.segment_bytes.div_ceil(RANGE_BYTES);
        first + (piece.start - base) / RANGE_BYTES..first + (piece.end - base).div_ceil(RANGE_BYTES)
    }

    pub(crate) fn damaged_count(&self) -> u64 {
        self.damaged_count.load(Ordering::Relaxed)
    }

    /// Compares this part of the log unless that happened since the start.
    pub(crate) fn check_once(&self, log: Range<u64>) -> Result<Option<ChecksumMismatch>, DiskError> {
        if self.is_verified(log.clone()) { Ok(None) } else { self.check(log) }
    }

    /// Returns the first damaged bytes in this part of the log. Ranges without a checksum pass.
    pub(crate) fn check(&self, log: Range<u64>) -> Result<Option<ChecksumMismatch>, DiskError> {
        for (base, piece) in self.segments.split(log) {
            let known = match self.file(base)? {
                Some(file) => file.read(piece.clone()).at_path(&*self.backend, &ChecksumFile::path(base))?,
                None => Vec::new(),
            };
            if let Some(mismatch) = self.compare(base, &piece, known)? {
                return Ok(Some(mismatch));
            }
        }
        Ok(None)
    }

    /// Compares `bytes`, which stand at `at` in the log, and corrects each byte that is the only wrong one of its
    /// range. Returns the ranges whose damage cannot be corrected.
    pub(crate) fn correct(&self, at: u64, bytes: &mut Bytes) -> Result<Vec<ChecksumMismatch>, DiskError> {
        let end = at + bytes.len() as u64;
        let mut from = at;
        let mut damage = Vec::new();
        while let Some(mismatch) = self.check(from..end)? {
            from = mismatch.at.0 + mismatch.to - mismatch.from;
            let Some(right) = mismatch.right else {
                damage.push(mismatch);
                continue;
            };
            if self.corrected.lock().insert(mismatch.at.0 / RANGE_BYTES) {
                tracing::error!("{mismatch}; reads return it corrected, `mq store rebuild` corrects it on disk");
            }
            let mut corrected = BytesMut::from(&bytes[..]);
            corrected[(mismatch.at.0 - at) as usize] = right;
            *bytes = corrected.freeze();
        }
        Ok(damage)
    }

    /// Returns true if this part of the log is in memory and matches its checksums. Does not wait for the disk.
    pub(crate) fn is_cached(&self, log: Range<u64>) -> Result<bool, DiskError> {
        for (base, piece) in self.segments.split(log) {
            let bytes = self.segments.bytes(piece.start, (piece.end - piece.start) as usize)?;
            if !bytes.is_some_and(|bytes| backend::is_resident(&bytes)) {
                return Ok(false);
            }
            let known = match self.file(base)? {
                Some(file) => file.read_now(piece.clone()).at_path(&*self.backend, &ChecksumFile::path(base))?,
                None => Some(Vec::new()),
            };
            let Some(known) = known else { return Ok(false) };
            if self.compare(base, &piece, known)?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares a piece of the segment at `base` with the checksums `known` of its ranges. Ignores wrong bytes outside
    /// of the piece.
    fn compare(
        &self,
        base: u64,
        piece: &Range<u64>,
        known: Vec<(u64, StoredChecksum)>,
    ) -> Result<Option<ChecksumMismatch>, DiskError> {
        let mut is_whole = true;
        for (start, known) in known {
            let StoredChecksum::Sum { covered, crc } = known else { continue };
            let Some(bytes) = self.segments.bytes(start, covered as usize)? else { continue };
            let found = crc32fast::hash(&bytes);
            if found == crc {
                continue;
            }
            is_whole = false;
            // A recovery may still cut the range off.
            if self.opened_at != u64::MAX && self.damaged.lock().insert(start / RANGE_BYTES) {
                self.damaged_count.fetch_add(1, Ordering::Relaxed);
            }
            let wrong = wrong_byte(bytes.len(), found, crc);
            let (from, to) = match wrong {
                Some(wrong) => (start + wrong.index as u64, start + wrong.index as u64 + 1),
                None => (start, start + u64::from(covered)),
            };
            if from < piece.end && piece.start < to {
                let path = self.backend.locate(&segments::path_of(base));
                let right = wrong.map(|wrong| bytes[wrong.index] ^ wrong.bits);
                return Ok(Some(ChecksumMismatch {
                    path,
                    at: LogOffset(from),
                    from: from - base,
                    to: to - base,
                    right,
                }));
            }
        }
        if is_whole && piece.start < self.opened_at {
            let mut verified = self.verified.lock();
            self.numbers_of(base, piece).for_each(|number| _ = verified.insert(number));
        }
        Ok(None)
    }

    /// One round: computes checksums of the bytes below `up_to`, which are durable and no longer change. Returns true
    /// if there is more to do.
    pub(crate) fn seal(&self, up_to: LogOffset) -> Result<bool, DiskError> {
        if !self.enabled {
            return Ok(false);
        }
        let mut progress = self.progress.lock();
        let gone_below = self.segments.min().0;
        if progress.sealed < gone_below {
            *progress = ChecksumProgress { sealed: gone_below, hasher: Hasher::new(), on_disk: gone_below };
        }
        let round_end = up_to.0.min(progress.sealed + ROUND_BYTES);
        while progress.sealed < round_end {
            let segment_end = self.segments.base_of(progress.sealed) + self.segments.segment_bytes;
            let to = round_end.min(segment_end).min(progress.sealed + CHUNK_BYTES);
            self.seal_chunk(&mut progress, to)?;
            if to == segment_end || to - progress.on_disk >= ROUND_BYTES {
                self.settle(&mut progress, segment_end - self.segments.segment_bytes)?;
            }
        }
        Ok(progress.sealed < up_to.0)
    }

    /// Computes checksums within one segment.
    fn seal_chunk(&self, progress: &mut ChecksumProgress, to: u64) -> Result<(), DiskError> {
        let base = self.segments.base_of(progress.sealed);
        let file = self.file_or_new(base)?;
        let Some(bytes) = self.segments.bytes(progress.sealed, (to - progress.sealed) as usize)? else {
            progress.sealed = to;
            return Ok(());
        };
        let first = range_of(base, progress.sealed);
        let mut at = progress.sealed;
        let mut rest = &bytes[..];
        let mut hasher = progress.hasher.clone();
        let mut entries = Vec::with_capacity((to - first).div_ceil(RANGE_BYTES) as usize * 16);
        while !rest.is_empty() {
            let start = range_of(base, at);
            let (piece, later) = rest.split_at(rest.len().min((start + RANGE_BYTES - at) as usize));
            hasher.update(piece);
            at += piece.len() as u64;
            rest = later;
            entries.extend(StoredChecksum::encode((at - start) as u32, hasher.clone().finalize(), start));
            if at == start + RANGE_BYTES || at == file.end() {
                hasher = Hasher::new();
            }
        }
        file.write(first, &entries).at_path(&*self.backend, &ChecksumFile::path(base))?;
        (progress.sealed, progress.hasher) = (to, hasher);
        Ok(())
    }

    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        let mut progress = self.progress.lock();
        let last = progress.sealed.saturating_sub(1).max(self.segments.min().0);
        if progress.sealed > progress.on_disk {
            self.settle(&mut progress, self.segments.base_of(last))
        } else {
            Ok(())
        }
    }

    fn settle(&self, progress: &mut ChecksumProgress, base: u64) -> Result<(), DiskError> {
        let settled = self.file_or_new(base)?.settle(&*self.backend, progress.sealed);
        settled.at_path(&*self.backend, &ChecksumFile::path(base))?;
        progress.on_disk = progress.sealed;
        Ok(())
    }
}

/// Removes all checksums, so that none reports false damage.
pub(crate) fn remove_all(backend: &dyn Backend) -> Result<(), DiskError> {
    let bases = backend::list_bases(backend, DIRECTORY).at_path(backend, DIRECTORY)?;
    remove(backend, bases.into_iter())
}

fn remove(backend: &dyn Backend, bases: impl Iterator<Item = u64>) -> Result<(), DiskError> {
    let mut any = false;
    for base in bases {
        let path = ChecksumFile::path(base);
        match backend.remove(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error).at_path(backend, &path),
            _ => any = true,
        }
    }
    // Synced before a mark is trusted again: a checksum that came back would report damage in bytes it never covered.
    if any { backend.sync_directory(DIRECTORY).at_path(backend, DIRECTORY) } else { Ok(()) }
}
