//! The log offsets of one lite topic's messages. The newest are in memory, and the others in pages of a temporary file
//! that all lite topics of a parent share.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use mq_protocol::ids::{LogOffset, UnixMillis};

use crate::error::BrokerError;

/// A lite topic keeps fewer entries than this in memory, and 16 bytes for each page.
const PAGE_ENTRIES: usize = 64;
const ENTRY_BYTES: usize = size_of::<u64>();
const PAGE_BYTES: usize = PAGE_ENTRIES * ENTRY_BYTES;

/// The file has no name, so it ends with the process and needs no recovery. The first page creates it.
pub(super) struct PageFile {
    directory: PathBuf,
    file: Option<File>,
    end: u64,
    /// The places of deleted pages, which are used again.
    free: Vec<u64>,
}

#[derive(Clone, Copy)]
struct Page {
    place: u64,
    last: LogOffset,
}

impl PageFile {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, file: None, end: 0, free: Vec::new() }
    }

    fn write(&mut self, entries: &[LogOffset]) -> io::Result<Page> {
        let file = match &mut self.file {
            Some(file) => file,
            missing => missing.insert(tempfile::tempfile_in(&self.directory)?),
        };
        let place = self.free.last().copied().unwrap_or(self.end);
        file.write_all_at(&entries.iter().flat_map(|entry| entry.0.to_be_bytes()).collect::<Vec<u8>>(), place)?;
        if self.free.pop().is_none() {
            self.end += PAGE_BYTES as u64;
        }
        Ok(Page { place, last: entries[PAGE_ENTRIES - 1] })
    }

    fn read(&self, page: Page) -> Result<Vec<LogOffset>, BrokerError> {
        let mut bytes = [0; PAGE_BYTES];
        let file = self.file.as_ref().expect("writing the page has created the file");
        file.read_exact_at(&mut bytes, page.place).map_err(|error| BrokerError::lite_index_unreadable(&error))?;
        Ok(bytes.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| LogOffset(u64::from_be_bytes(*entry))).collect())
    }
}

/// The entries are in log order. An entry's rank is the number of entries before it.
#[derive(Default)]
pub(super) struct LiteQueue {
    pages: VecDeque<Page>,
    tail: Vec<LogOffset>,
    /// The first entry that was ever added.
    pub(super) first: LogOffset,
    pub(super) last: LogOffset,
    pub(super) last_stored: UnixMillis,
}

impl LiteQueue {
    pub(super) fn count(&self) -> u64 {
        (self.pages.len() * PAGE_ENTRIES + self.tail.len()) as u64
    }

    /// Adds an entry. After an error it is in memory, and the next call writes its page.
    pub(super) fn push(&mut self, at: LogOffset, stored: UnixMillis, file: &mut PageFile) -> io::Result<()> {
        if self.count() == 0 {
            self.first = at;
        }
        self.last = at;
        self.last_stored = stored;
        self.tail.push(at);
        while self.tail.len() >= PAGE_ENTRIES {
            self.pages.push_back(file.write(&self.tail[..PAGE_ENTRIES])?);
            self.tail = self.tail.split_off(PAGE_ENTRIES);
        }
        Ok(())
    }

    /// Returns the number of entries below `at`.
    pub(super) fn rank(&self, at: LogOffset, file: &PageFile) -> Result<u64, BrokerError> {
        let pages = self.pages.partition_point(|page| page.last < at);
        let within = match self.pages.get(pages) {
            Some(page) => file.read(*page)?.partition_point(|entry| *entry < at),
            None => self.tail.partition_point(|entry| *entry < at),
        };
        Ok((pages * PAGE_ENTRIES + within) as u64)
    }

    /// Returns at most `limit` entries from a rank on.
    pub(super) fn entries(&self, rank: u64, limit: usize, file: &PageFile) -> Result<Vec<LogOffset>, BrokerError> {
        let rank = rank.min(self.count()) as usize;
        let first_page = (rank / PAGE_ENTRIES).min(self.pages.len());
        let skipped = rank - first_page * PAGE_ENTRIES;
        let mut entries = Vec::new();
        for page in self.pages.range(first_page..).take((skipped + limit).div_ceil(PAGE_ENTRIES)) {
            entries.extend(file.read(*page)?);
        }
        Ok(entries.into_iter().chain(self.tail.iter().copied()).skip(skipped).take(limit).collect())
    }

    /// Deletes the pages whose entries are all below `floor`.
    pub(super) fn trim(&mut self, floor: LogOffset, file: &mut PageFile) {
        let pages = self.pages.partition_point(|page| page.last < floor);
        file.free.extend(self.pages.drain(..pages).map(|page| page.place));
    }

    pub(super) fn clear(&mut self, file: &mut PageFile) {
        file.free.extend(std::mem::take(self).pages.iter().map(|page| page.place));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(entries: &[LogOffset], file: &mut PageFile) -> LiteQueue {
        let mut queue = LiteQueue::default();
        entries.iter().for_each(|at| drop(queue.push(*at, UnixMillis(0), file)));
        queue
    }

    #[test]
    fn queue_agrees_with_a_plain_list_whether_or_not_its_pages_can_be_written() {
        let directory = tempfile::tempdir().unwrap();
        let all: Vec<LogOffset> = (1..=200).map(|number| LogOffset(number * 10)).collect();
        for (path, pages) in [(directory.path().to_owned(), 3), (directory.path().join("missing"), 0)] {
            let mut file = PageFile::new(path);
            let queue = filled(&all, &mut file);
            assert_eq!((queue.count(), queue.pages.len()), (200, pages));
            for at in (0..2020).step_by(5).map(LogOffset) {
                let rank = all.partition_point(|entry| *entry < at);
                assert_eq!(queue.rank(at, &file).unwrap(), rank as u64);
                assert_eq!(queue.entries(rank as u64, 32, &file).unwrap(), all[rank..(rank + 32).min(200)]);
            }
        }
    }

    #[test]
    fn deleted_pages_are_used_again() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = PageFile::new(directory.path().to_owned());
        let all: Vec<LogOffset> = (0..200).map(LogOffset).collect();
        let mut queue = filled(&all, &mut file);
        queue.trim(LogOffset(130), &mut file);
        assert_eq!(queue.entries(0, 1, &file).unwrap(), [LogOffset(128)]);
        queue.clear(&mut file);
        assert_eq!(filled(&all, &mut file).entries(0, 200, &file).unwrap(), all);
        assert_eq!(file.end, 3 * PAGE_BYTES as u64);
    }
}
