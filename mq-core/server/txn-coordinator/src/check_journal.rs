//! Keeps the number of checks of each open half message across restarts, in an append-only file. So no message has to
//! be written again.
//!
//! ```text
//! header  magic u64 "CKBKCHKS", version u32, crc u32 (of the rest), half u64, its log offset u64: tells this log from
//!         another one
//! batch   magic u32 "CKCB", entries u32, crc u32 (of the entries), entries: half u64, checks u32, attempts that
//!         did not count u32
//! ```
//! Numbers are big-endian. The last count of a half message is valid, and reading ends at the first torn batch. The
//! file is not synced, so a power cut may lose a few counts. If it is missing, damaged or belongs to another log, the
//! counts in the records are used.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use mq_protocol::ids::LogOffset;
use mq_store::backend::{Backend, File, FileAllocationMode, open_if_exists, replace_file};

use crate::engine::CheckCount;
use crate::types::HalfOffset;

pub(crate) const PATH: &str = "checkback/checks";
const MAGIC: u64 = u64::from_be_bytes(*b"CKBKCHKS");
const VERSION: u32 = 2;
const HEADER_BYTES: u64 = 32;
const BATCH_MAGIC: u32 = u32::from_be_bytes(*b"CKCB");
const BATCH_HEAD_BYTES: usize = 12;
const ENTRY_BYTES: usize = 16;
/// The file grows in steps of this size.
const STEP_BYTES: u64 = 64 << 10;
/// A file with fewer counts is never rewritten.
const MIN_ENTRIES: usize = 10_000;

pub(crate) type CheckCountEntry = (HalfOffset, CheckCount);

/// A half message and its place in the log, by which the file recognises the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogAnchor {
    pub(crate) half: HalfOffset,
    pub(crate) at: LogOffset,
}

pub(crate) struct CheckJournal {
    backend: Arc<dyn Backend>,
    /// `None` until there is something to count.
    file: Option<Arc<dyn File>>,
    end: u64,
    entries: usize,
    /// True after a write failed: the file lacks counts.
    is_incomplete: bool,
}

impl CheckJournal {
    /// Opens the journal and reads its counts, if `known` recognises its anchor as a half message of this log.
    pub(crate) fn open(
        backend: Arc<dyn Backend>,
        known: impl FnOnce(LogAnchor) -> bool,
    ) -> io::Result<(Self, HashMap<HalfOffset, CheckCount>)> {
        let mut journal = Self { backend, file: None, end: 0, entries: 0, is_incomplete: false };
        let Some(file) = open_if_exists(&*journal.backend, PATH)? else { return Ok((journal, HashMap::new())) };
        let mut bytes = vec![0; usize::try_from(file.bytes()?).unwrap_or(0)];
        file.read_at(0, &mut bytes)?;
        let Some((anchor, mut rest)) = read_header(&bytes).filter(|(anchor, _)| known(*anchor)) else {
            return Ok((journal, HashMap::new()));
        };
        let mut counts = HashMap::new();
        while let Some((batch, behind)) = read_batch(rest) {
            journal.entries += batch.len();
            counts.extend(batch);
            rest = behind;
        }
        tracing::debug!(anchor = anchor.at.0, half_messages = counts.len(), "check counts loaded");
        journal.end = (bytes.len() - rest.len()) as u64;
        journal.file = Some(file);
        Ok((journal, counts))
    }

    /// Adds counts. `anchor` is called when the file is new.
    pub(crate) fn append(
        &mut self,
        counts: &[CheckCountEntry],
        anchor: impl FnOnce() -> Option<LogAnchor>,
    ) -> io::Result<()> {
        if counts.is_empty() {
            return Ok(());
        }
        if self.file.is_none() {
            let anchor = anchor();
            self.is_incomplete |= anchor.is_none();
            return anchor.map_or(Ok(()), |anchor| self.rewrite(counts, anchor));
        }
        let batch = batch(counts);
        let written = self.write(&batch);
        self.is_incomplete |= written.is_err();
        written?;
        self.end += batch.len() as u64;
        self.entries += counts.len();
        Ok(())
    }

    fn write(&self, batch: &[u8]) -> io::Result<()> {
        let file = self.file.as_ref().expect("begun by the caller");
        let needed = self.end + batch.len() as u64;
        if file.bytes()? < needed {
            file.resize(needed.next_multiple_of(STEP_BYTES), FileAllocationMode::Sparse)?;
        }
        file.write_at(self.end, batch)
    }

    /// Says whether most of the file is outdated, if `pending` half messages have a count.
    pub(crate) fn needs_rewrite(&self, pending: usize) -> bool {
        self.is_incomplete || self.entries > 2 * pending + MIN_ENTRIES
    }

    /// Makes the next count begin a new file, because all half messages in this one have ended.
    pub(crate) fn reset(&mut self) {
        (self.file, self.end, self.entries, self.is_incomplete) = (None, 0, 0, false);
    }

    /// Replaces the file with one that has only these counts.
    pub(crate) fn rewrite(&mut self, counts: &[CheckCountEntry], anchor: LogAnchor) -> io::Result<()> {
        let mut bytes = header(anchor);
        if !counts.is_empty() {
            bytes.extend(batch(counts));
        }
        let end = bytes.len() as u64;
        let file = replace_file(&*self.backend, PATH, &bytes)?;
        (self.file, self.end, self.entries, self.is_incomplete) = (Some(file), end, counts.len(), false);
        Ok(())
    }
}

fn header(anchor: LogAnchor) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES as usize);
    bytes.extend(MAGIC.to_be_bytes());
    bytes.extend(VERSION.to_be_bytes());
    bytes.extend([0; 4]);
    bytes.extend(anchor.half.0.to_be_bytes());
    bytes.extend(anchor.at.0.to_be_bytes());
    let crc = crc32fast::hash(&bytes[16..]);
    bytes[12..16].copy_from_slice(&crc.to_be_bytes());
    bytes
}

fn read_header(bytes: &[u8]) -> Option<(LogAnchor, &[u8])> {
    let (head, rest) = bytes.split_at_checked(HEADER_BYTES as usize)?;
    let number = |at: usize| head[at..at + 8].try_into().map(u64::from_be_bytes).ok();
    let anchor = LogAnchor { half: HalfOffset(number(16)?), at: LogOffset(number(24)?) };
    (header(anchor) == head).then_some((anchor, rest))
}

fn batch(counts: &[CheckCountEntry]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(BATCH_HEAD_BYTES + counts.len() * ENTRY_BYTES);
    bytes.extend(BATCH_MAGIC.to_be_bytes());
    bytes.extend((counts.len() as u32).to_be_bytes());
    bytes.extend([0; 4]);
    for (half, CheckCount { checks, attempts }) in counts {
        bytes.extend(half.0.to_be_bytes());
        bytes.extend(u32::from(*checks).to_be_bytes());
        bytes.extend(attempts.to_be_bytes());
    }
    let crc = crc32fast::hash(&bytes[BATCH_HEAD_BYTES..]);
    bytes[8..12].copy_from_slice(&crc.to_be_bytes());
    bytes
}

/// Reads the first batch of `bytes`, if it is complete, and returns it with the rest.
fn read_batch(bytes: &[u8]) -> Option<(Vec<CheckCountEntry>, &[u8])> {
    let (head, rest) = bytes.split_at_checked(BATCH_HEAD_BYTES)?;
    let number = |at: usize| head[at..at + 4].try_into().map(u32::from_be_bytes).ok();
    let (magic, entries, crc) = (number(0)?, number(4)?, number(8)?);
    let (body, behind) = rest.split_at_checked(usize::try_from(entries).ok()?.checked_mul(ENTRY_BYTES)?)?;
    if magic != BATCH_MAGIC || crc != crc32fast::hash(body) {
        return None;
    }
    let count = |entry: &[u8; ENTRY_BYTES]| {
        let (half, counts) = entry.split_first_chunk::<8>()?;
        let (checks, attempts) = counts.split_first_chunk::<4>()?;
        let checks = u16::try_from(u32::from_be_bytes(*checks)).ok()?;
        let attempts = u32::from_be_bytes(attempts.try_into().ok()?);
        Some((HalfOffset(u64::from_be_bytes(*half)), CheckCount { checks, attempts }))
    };
    let counts: Option<Vec<CheckCountEntry>> = body.as_chunks::<ENTRY_BYTES>().0.iter().map(count).collect();
    Some((counts?, behind))
}

#[cfg(test)]
mod tests {
    use mq_store::MemoryBackend;

    use super::*;

    const ANCHOR: LogAnchor = LogAnchor { half: HalfOffset(3), at: LogOffset(999) };

    /// So many checks, and attempts that found nobody.
    fn count(checks: u16) -> CheckCount {
        CheckCount { checks, attempts: u32::from(checks) * 70_000 }
    }

    fn opened(backend: &MemoryBackend) -> (CheckJournal, Vec<(u64, u16)>) {
        let (journal, counts) = CheckJournal::open(Arc::new(backend.clone()), |anchor| anchor == ANCHOR).unwrap();
        assert!(counts.values().all(|each| *each == count(each.checks)), "{counts:?}");
        let mut counts: Vec<_> = counts.into_iter().map(|(half, count)| (half.0, count.checks)).collect();
        counts.sort_unstable();
        (journal, counts)
    }

    #[test]
    fn the_last_count_of_each_half_is_read_back_up_to_the_first_torn_byte() {
        let backend = MemoryBackend::new();
        let (mut journal, _) = opened(&backend);
        let batches = [vec![(3, 1), (4, 1)], vec![(3, 2)], vec![(5, 1), (4, 2), (3, 3)]];
        for counts in &batches {
            let counts: Vec<_> = counts.iter().map(|(half, checks)| (HalfOffset(*half), count(*checks))).collect();
            journal.append(&counts, || Some(ANCHOR)).unwrap();
        }
        assert_eq!(opened(&backend).1, [(3, 3), (4, 2), (5, 1)]);
        let (file, end) = (backend.open(PATH).unwrap(), journal.end);
        let mut whole = vec![0; end as usize];
        file.read_at(0, &mut whole).unwrap();
        for at in 0..end {
            let mut byte = [whole[at as usize]];
            byte[0] ^= 0x10;
            file.write_at(at, &byte).unwrap();
            let expected: &[_] = match at {
                0..32 => &[],
                32..76 => &[],
                76..104 => &[(3, 1), (4, 1)],
                _ => &[(3, 2), (4, 1)],
            };
            assert_eq!(opened(&backend).1, expected, "byte {at}");
            file.write_at(at, &whole[at as usize..=at as usize]).unwrap();
        }
    }

    #[test]
    fn journal_is_replaced_when_it_belongs_to_another_log() {
        let backend = MemoryBackend::new();
        let (mut journal, _) = opened(&backend);
        let other = LogAnchor { at: LogOffset(5), ..ANCHOR };
        journal.append(&[(HalfOffset(3), count(7))], || Some(other)).unwrap();
        let (mut journal, counts) = opened(&backend);
        assert_eq!(counts, []);
        journal.append(&[(HalfOffset(4), count(1))], || Some(ANCHOR)).unwrap();
        assert_eq!(opened(&backend).1, [(4, 1)]);
    }

    #[test]
    fn journal_is_compacted_when_mostly_outdated() {
        let backend = MemoryBackend::new();
        let (mut journal, _) = opened(&backend);
        for round in 1..=300 {
            let counts: Vec<_> = (0..100).map(|half| (HalfOffset(half), count(round))).collect();
            journal.append(&counts, || Some(ANCHOR)).unwrap();
            if journal.needs_rewrite(100) {
                journal.rewrite(&counts, ANCHOR).unwrap();
            }
            assert!(backend.open(PATH).unwrap().bytes().unwrap() <= 256 << 10);
        }
        assert_eq!(opened(&backend).1.len(), 100);
        assert!(opened(&backend).1.iter().all(|(_, checks)| *checks == 300));
    }
}
