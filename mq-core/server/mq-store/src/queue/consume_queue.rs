//! One consume queue: entries in memory, entries in files, and the offsets that bound them.
//!
//! ```text
//! 0 … min ……… written ……… max ……… next
//!   gone │ in files │ in `tail` │ appended to the log, not visible yet
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytestring::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use parking_lot::Mutex;

use super::entry::{self, QueueEntry};
use super::files::QueueFilePool;
use crate::error::DiskError;
use crate::number_set::SparseBitSet;

/// The room for entries that a queue keeps after a write. It is small, because there may be 100,000 queues.
const IDLE_TAIL_ENTRIES: usize = 32;
/// The first distance of an exponential search. Entries at its multiples begin a sector, so a crash does not tear them.
const FIRST_SEARCH_STEP: u64 = 128;

pub(crate) struct ConsumeQueue {
    pub(crate) topic: ByteString,
    pub(crate) id: QueueId,
    directory: String,
    files: Arc<QueueFilePool>,
    /// The offset of the next message. Changes only under the append lock.
    next: AtomicU64,
    has_files: AtomicBool,
    /// Entries below this index come from files of an earlier run.
    loaded: AtomicU64,
    /// Loaded entries that were compared with their records since the start.
    verified: Mutex<SparseBitSet>,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    min: u64,
    written: u64,
    tail: VecDeque<QueueEntry>,
    /// Files written since the last sync, by their first index.
    unsynced: Vec<u64>,
    /// The queue may have no files, so its next write begins with the fillers. See `retirement.rs`.
    is_retired: bool,
}

impl QueueState {
    fn max(&self) -> u64 {
        self.written + self.tail.len() as u64
    }
}

impl ConsumeQueue {
    pub(crate) fn new(topic: ByteString, id: QueueId, files: Arc<QueueFilePool>) -> Self {
        let directory = format!("{}/{topic}/{id}", super::DIRECTORY);
        Self {
            topic,
            id,
            directory,
            files,
            next: AtomicU64::new(0),
            has_files: AtomicBool::new(false),
            loaded: AtomicU64::new(0),
            verified: Mutex::default(),
            state: Mutex::default(),
        }
    }

    /// Loads the entries of messages that lie before `settled` in the log. Later entries may be torn or stale, and are
    /// derived from the log again. `log_min` is the first offset that the log still has.
    pub(crate) fn load(&self, settled: u64, log_min: u64) -> Result<(), DiskError> {
        let firsts = self.files.list(&self.directory)?;
        let Some(mut first) = firsts.first().copied() else { return Ok(()) };
        self.has_files.store(true, Ordering::Relaxed);
        if self.files.after_crash
            && let Some(deleted) = self.last_with_filler(&firsts)?
        {
            // A crash may have interrupted the deletion of the topic. Nothing before the filler counts.
            first = deleted;
            self.files.remove_below(&self.directory, first)?;
        }
        let keeps = |index| {
            let entry = self.files.read_one(&self.directory, index)?;
            Ok::<_, DiskError>(entry.is_some_and(|entry| entry.is_filler() || entry.log_offset.0 < settled))
        };
        let mut written = first;
        for file in firsts.into_iter().rev().filter(|file| *file >= first) {
            if keeps(file)? {
                written = partition_point_near_start(file, file + self.files.entries_per_file, keeps)?;
                break;
            }
        }
        let gone = |index| {
            let entry = self.files.read_one(&self.directory, index)?;
            Ok::<_, DiskError>(entry.is_none_or(|entry| entry.is_filler() || entry.log_offset.0 < log_min))
        };
        let min = partition_point_near_start(first, written, gone)?;
        *self.state.lock() = QueueState { min, written, ..QueueState::default() };
        self.next.store(written, Ordering::Release);
        self.loaded.store(written, Ordering::Release);
        Ok(())
    }

    /// The last of these files that starts with a filler. A deletion writes fillers before it removes earlier files.
    fn last_with_filler(&self, firsts: &[u64]) -> Result<Option<u64>, DiskError> {
        for file in firsts.iter().rev() {
            if self.files.read_one(&self.directory, *file)?.is_some_and(|entry| entry.is_filler()) {
                return Ok(Some(*file));
            }
        }
        Ok(None)
    }

    /// Returns true if [`ConsumeQueue::load`] found files.
    pub(crate) fn has_files(&self) -> bool {
        self.has_files.load(Ordering::Relaxed)
    }

    pub(crate) fn next(&self) -> QueueOffset {
        QueueOffset(self.next.load(Ordering::Acquire))
    }

    /// Takes the next offset. The caller holds the append lock.
    pub(crate) fn assign(&self) -> QueueOffset {
        let next = self.next.load(Ordering::Relaxed);
        self.next.store(next + 1, Ordering::Release);
        QueueOffset(next)
    }

    /// Returns the last offset, because its message was not written. The caller holds the append lock.
    pub(crate) fn unassign(&self, offset: QueueOffset) {
        let before = self.next.swap(offset.0, Ordering::AcqRel);
        assert_eq!(before, offset.0 + 1, "offsets are given back in reverse order");
    }

    pub(crate) fn bounds(&self) -> (QueueOffset, QueueOffset) {
        let state = self.state.lock();
        (QueueOffset(state.min), QueueOffset(state.max()))
    }

    /// Returns true if no message has expired since [`Self::begin_at`] or offset 0. A filler before the first entry
    /// proves that. If the first entry is at the start of a file, there is no way to tell, and the result is true.
    pub(crate) fn has_first_message(&self) -> Result<bool, DiskError> {
        // The lock keeps the file from being removed.
        let state = self.state.lock();
        let min = state.min;
        if state.is_retired || min == self.files.first_of(min) {
            return Ok(true);
        }
        Ok(self.files.read_one(&self.directory, min - 1)?.is_some_and(|entry| entry.is_filler()))
    }

    /// Makes the entry visible. Returns true if it is the first that waits to be written.
    pub(crate) fn publish(&self, offset: QueueOffset, entry: QueueEntry) -> bool {
        let mut state = self.state.lock();
        assert_eq!(offset.0, state.max(), "entries become visible in queue order");
        state.tail.push_back(entry);
        state.tail.len() == 1
    }

    /// Adds an entry that was derived from the log again. Known entries stay unchanged, and a gap moves the start of
    /// the queue. Returns true if the entry is the first that waits to be written.
    pub(crate) fn restore(&self, offset: QueueOffset, entry: QueueEntry) -> Result<bool, DiskError> {
        let next = self.next().0;
        if offset.0 < next {
            return Ok(false);
        }
        if offset.0 > next {
            self.begin_at(offset)?;
        }
        self.next.store(offset.0 + 1, Ordering::Release);
        Ok(self.publish(offset, entry))
    }

    /// Removes all entries and continues at `offset`. Fillers before it let a restart find the offset.
    fn begin_at(&self, offset: QueueOffset) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        self.write_fillers(offset.0)?;
        let unsynced = vec![self.files.first_of(offset.0)];
        *state = QueueState { min: offset.0, written: offset.0, unsynced, ..QueueState::default() };
        Ok(())
    }

    /// Leaves only the file of entry `end`, with fillers before that entry.
    fn write_fillers(&self, end: u64) -> Result<(), DiskError> {
        let first = self.files.first_of(end);
        let fillers = QueueEntry::FILLER.encode().repeat((end - first) as usize);
        // Old fillers are overwritten by fillers, never by zeros: only they show a restart what was deleted.
        if end == first {
            self.files.cut(&self.directory, first)?;
            self.files.make(&self.directory, first)?;
        } else {
            self.files.make(&self.directory, first)?;
            self.files.write(&self.directory, first, &fillers)?;
            self.files.cut(&self.directory, end)?;
        }
        self.files.remove_below(&self.directory, end)
    }

    /// Marks a queue that has files but no messages as retired. Returns false for any other queue.
    pub(crate) fn retire(&self) -> bool {
        let mut state = self.state.lock();
        let retires = !state.is_retired && state.min > 0 && state.min == state.written && state.min == self.next().0;
        state.is_retired |= retires;
        retires
    }

    /// Takes [`Self::retire`] back, before the files are removed.
    pub(crate) fn keep_files(&self) {
        self.state.lock().is_retired = false;
    }

    /// Returns the offset of the next message, if the queue is retired and still empty.
    pub(crate) fn retired_at(&self) -> Option<QueueOffset> {
        let state = self.state.lock();
        (state.is_retired && state.tail.is_empty()).then_some(QueueOffset(state.written))
    }

    /// Removes the files and the directory, if the queue is still retired. The caller keeps syncs away.
    pub(crate) fn remove_retired_files(&self) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        if !state.is_retired {
            return Ok(());
        }
        state.unsynced.clear();
        self.files.remove_all(&self.directory)
    }

    /// Sets the offset of the next message of a retired queue without files. Only for a start.
    pub(crate) fn resume_retired(&self, offset: QueueOffset) {
        *self.state.lock() = QueueState { min: offset.0, written: offset.0, is_retired: true, ..QueueState::default() };
        self.next.store(offset.0, Ordering::Release);
    }

    /// Sets the offset of the next message of a queue without entries. Only for a start.
    pub(crate) fn number_from(&self, offset: QueueOffset) -> Result<(), DiskError> {
        self.begin_at(offset)?;
        self.next.store(offset.0, Ordering::Release);
        Ok(())
    }

    /// Removes all messages. The numbering continues, so that no offset is used twice. Returns how many entries were
    /// only in memory. The caller holds the append lock, and syncs the queue afterwards.
    pub(crate) fn clear(&self) -> Result<usize, DiskError> {
        let waiting = self.state.lock().tail.len();
        let next = self.next();
        if next.0 > 0 {
            self.begin_at(next)?;
        }
        Ok(waiting)
    }

    /// Removes the entries of records before `log_min`, where the log now starts, and files with no other entries. The
    /// last file stays, because a start learns the numbering from it.
    pub(crate) fn forget_below(&self, log_min: LogOffset) -> Result<(), DiskError> {
        let (min, _) = self.bounds();
        let first_left = match self.count_below(min, log_min)? {
            0 => return Ok(()),
            gone => min.0 + gone,
        };
        let needed = {
            let mut state = self.state.lock();
            state.min = state.min.max(first_left);
            let needed = first_left.min(state.written.saturating_sub(1));
            let first_file = self.files.first_of(needed);
            state.unsynced.retain(|file| *file >= first_file);
            needed
        };
        self.files.remove_below(&self.directory, needed)
    }

    /// Counts the entries from `from` on whose messages lie below `end` in the log.
    pub(crate) fn count_below(&self, from: QueueOffset, end: LogOffset) -> Result<u64, DiskError> {
        let (min, max) = self.bounds();
        let from = from.max(min);
        let is_below = |index| {
            let entry = self.entry(QueueOffset(index))?;
            Ok::<_, DiskError>(entry.is_none_or(|entry| entry.log_offset < end))
        };
        if from >= max || !is_below(from.0)? {
            return Ok(0);
        }
        Ok(partition_point(from.0, max.0, is_below)? - from.0)
    }

    /// Reads an entry from the files or from memory, without comparing it.
    pub(crate) fn entry(&self, offset: QueueOffset) -> Result<Option<QueueEntry>, DiskError> {
        let mut found = None;
        self.scan(offset, 1, |entry| found = Some(entry))?;
        Ok(found)
    }

    /// Returns true if each of `count` entries was made or compared with its record since the start.
    pub(crate) fn are_verified(&self, from: QueueOffset, count: usize) -> bool {
        let loaded = self.loaded.load(Ordering::Acquire);
        if from.0 >= loaded {
            return true;
        }
        self.verified.lock().contains_all(from.0..loaded.min(from.0.saturating_add(count as u64)))
    }

    pub(crate) fn set_verified(&self, offset: QueueOffset) {
        self.verified.lock().insert(offset.0);
    }

    /// Reads an entry of an earlier run from its file. `None` if there is none.
    pub(crate) fn loaded(&self, offset: QueueOffset) -> Result<Option<QueueEntry>, DiskError> {
        self.files.read_one(&self.directory, offset.0)
    }

    /// Replaces a damaged entry of an earlier run. If this write is lost, the next start replaces the entry again.
    pub(crate) fn replace(&self, offset: QueueOffset, entry: QueueEntry) -> Result<(), DiskError> {
        self.files.write(&self.directory, offset.0, &entry.encode()).map(drop)
    }

    /// Calls `each` with up to `count` entries from `from` on, and returns their number.
    pub(crate) fn scan(
        &self,
        from: QueueOffset,
        count: usize,
        mut each: impl FnMut(QueueEntry),
    ) -> Result<usize, DiskError> {
        let written = {
            let state = self.state.lock();
            if from.0 < state.min || from.0 >= state.max() {
                return Ok(0);
            }
            if let Some(index) = from.0.checked_sub(state.written) {
                let tail = state.tail.range(index as usize..).take(count);
                let found = tail.len();
                tail.copied().for_each(each);
                return Ok(found);
            }
            state.written
        };
        let mut chunk = [[0; entry::BYTES]; 64];
        let count = (count as u64).min(written - from.0).min(chunk.len() as u64) as usize;
        let found = self.files.read(&self.directory, from.0, &mut chunk[..count])?;
        chunk[..found].iter().filter_map(QueueEntry::decode).for_each(&mut each);
        Ok(found)
    }

    /// Writes the waiting entries to the files, and returns their number.
    pub(crate) fn write_out(&self) -> Result<usize, DiskError> {
        let mut state = self.state.lock();
        if state.tail.is_empty() {
            return Ok(0);
        }
        if state.is_retired {
            self.write_fillers(state.written)?;
            state.is_retired = false;
        }
        let bytes: Vec<u8> = state.tail.iter().flat_map(QueueEntry::encode).collect();
        let touched = self.files.write(&self.directory, state.written, &bytes)?;
        for file in touched {
            if !state.unsynced.contains(&file) {
                state.unsynced.push(file);
            }
        }
        let count = state.tail.len();
        state.written += count as u64;
        state.tail.clear();
        state.tail.shrink_to(IDLE_TAIL_ENTRIES);
        Ok(count)
    }

    /// Syncs the files that were written since the last sync.
    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        let unsynced = std::mem::take(&mut self.state.lock().unsynced);
        unsynced.iter().try_for_each(|file| self.files.sync(&self.directory, *file))
    }

    /// Forgets which files need a sync, because the caller syncs them.
    pub(crate) fn forget_unsynced(&self) {
        self.state.lock().unsynced.clear();
    }

    /// Zeros everything behind the last written entry in the files.
    pub(crate) fn cut(&self) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        if let Some(file) = self.files.cut(&self.directory, state.written)?
            && !state.unsynced.contains(&file)
        {
            state.unsynced.push(file);
        }
        Ok(())
    }
}

/// Finds the [`partition_point`] by an exponential search. Most queue files are nearly empty, and each read in the unwritten
/// part of a sparse file makes the kernel fill a page with zeros.
fn partition_point_near_start<E>(
    start: u64,
    end: u64,
    mut holds: impl FnMut(u64) -> Result<bool, E>,
) -> Result<u64, E> {
    let mut low = start;
    let mut step = FIRST_SEARCH_STEP;
    while step < end.saturating_sub(start) {
        let probe = start + step;
        if !holds(probe)? {
            return partition_point(low, probe, holds);
        }
        low = probe + 1;
        step = step.saturating_mul(8);
    }
    partition_point(low, end, holds)
}

/// The first index in the range for which `holds` is false. `holds` has to be true for a prefix of the range.
pub(crate) fn partition_point<E>(
    mut low: u64,
    mut high: u64,
    mut holds: impl FnMut(u64) -> Result<bool, E>,
) -> Result<u64, E> {
    while low < high {
        let middle = low + (high - low) / 2;
        if holds(middle)? {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exponential_search_finds_every_partition_point() {
        for length in [0, 1, 128, 129, 1024, 1025, 1500] {
            for point in 700..=700 + length {
                let found = partition_point_near_start(700, 700 + length, |index| Ok::<_, ()>(index < point));
                assert_eq!(found, Ok(point), "in {length} entries");
            }
        }
    }
}
