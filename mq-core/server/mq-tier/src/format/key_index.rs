//! Which blocks of a part may have a key. It is filter and index in one, and a lookup reads one page of it.
//!
//! ```text
//! pages u32 │ start of each page u32, end of the last u32 │ page: (fingerprint u24, block u16) …, CRC-32 u32 │ …
//! ```
//! The hash is of the key alone. Its first 24 bits choose the page, and the next 24 are the fingerprint. An index
//! without pages says that any block may have any key.

use std::ops::Range;

use super::codec::{DecodeError, TRUNCATED, ensure, u32_at};

/// With 24 bits of fingerprint, one lookup in 65,536 finds a block that lacks the key.
const PAGE_ENTRIES: usize = 256;
const ENTRY_BYTES: usize = 5;
/// A part with more keys gets no index, which limits the memory of an upload to 8 MiB for keys.
const MAX_KEYS: usize = 1 << 20;
pub(crate) const MAX_INDEX_BYTES: u64 = 8 << 20;
const BLOCK_BITS: u64 = 0xFFFF;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    pub(crate) fn of(key: &str) -> Self {
        Self(twox_hash::XxHash3_64::oneshot(key.as_bytes()) & !BLOCK_BITS)
    }

    fn page(self, pages: usize) -> usize {
        (((self.0 >> 40) * pages as u64) >> 24) as usize
    }
}

/// Collects the keys of a part. Each has its record's number until the blocks are known.
#[derive(Default)]
pub(crate) struct KeyIndexBuilder {
    hashes: Vec<u64>,
    records: Vec<u32>,
}

impl KeyIndexBuilder {
    pub(crate) fn add(&mut self, key: &str, record: u32) {
        if self.hashes.len() < MAX_KEYS {
            self.hashes.push(KeyHash::of(key).0);
            self.records.push(record);
        }
    }

    /// `blocks` has the block of each record.
    pub(crate) fn finish(self, blocks: &[u32]) -> Vec<u8> {
        let Self { mut hashes, records } = self;
        if hashes.len() == MAX_KEYS || blocks.iter().any(|block| u64::from(*block) > BLOCK_BITS) {
            return vec![0; 4];
        }
        hashes.iter_mut().zip(records).for_each(|(hash, record)| *hash |= u64::from(blocks[record as usize]));
        hashes.sort_unstable();
        hashes.dedup();
        let pages = hashes.len().div_ceil(PAGE_ENTRIES).max(1);
        let mut out = vec![0; 4 * (pages + 2)];
        out.reserve(hashes.len() * ENTRY_BYTES + pages * 4);
        let set =
            |out: &mut [u8], word: usize, to: usize| out[4 * word..][..4].copy_from_slice(&(to as u32).to_be_bytes());
        set(&mut out, 0, pages);
        let mut entries = hashes.into_iter().peekable();
        for page in 0..pages {
            let start = out.len();
            while let Some(entry) = entries.next_if(|entry| KeyHash(*entry).page(pages) == page) {
                out.extend_from_slice(&entry.to_be_bytes()[8 - ENTRY_BYTES..]);
            }
            out.extend_from_slice(&page_checksum(pages, page, &out[start..]).to_be_bytes());
            let end = out.len();
            set(&mut out, page + 1, start);
            set(&mut out, page + 2, end);
        }
        out
    }
}

/// Protects the copy in the local cache, which is read page by page.
fn page_checksum(pages: usize, page: usize, entries: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new_with_initial((pages << 16 | page) as u32);
    sum.update(entries);
    sum.finalize()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CandidateBlocks {
    All,
    Only(Vec<u32>),
}

impl CandidateBlocks {
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Only(blocks) if blocks.is_empty())
    }

    pub(crate) fn contains(&self, block: u32) -> bool {
        match self {
            Self::All => true,
            Self::Only(blocks) => blocks.contains(&block),
        }
    }
}

/// Looks a key up in an index of `length` bytes, of which `read` returns ranges.
pub(crate) fn lookup(
    hash: KeyHash,
    length: usize,
    read: impl Fn(Range<usize>) -> Option<Vec<u8>>,
) -> Result<CandidateBlocks, DecodeError> {
    let read = |range: Range<usize>| {
        (range.start <= range.end && range.end <= length).then(|| read(range)).flatten().ok_or(TRUNCATED)
    };
    let pages = u32_at(&read(0..4)?, 0)? as usize;
    if pages == 0 {
        return ensure(length == 4, "its key index has no pages").map(|()| CandidateBlocks::All);
    }
    let page = hash.page(pages);
    let bounds = read(4 * (page + 1)..4 * (page + 3))?;
    let bytes = read(u32_at(&bounds, 0)? as usize..u32_at(&bounds, 4)? as usize)?;
    let (entries, sum) = bytes.split_last_chunk().ok_or(TRUNCATED)?;
    ensure(page_checksum(pages, page, entries) == u32::from_be_bytes(*sum), "a page of its key index is wrong")?;
    let fingerprint = &hash.0.to_be_bytes()[3..6];
    let found = entries.as_chunks::<ENTRY_BYTES>().0.iter().filter(|entry| entry.starts_with(fingerprint));
    Ok(CandidateBlocks::Only(found.map(|entry| u16::from_be_bytes([entry[3], entry[4]]).into()).collect()))
}

pub(crate) fn lookup_in(hash: KeyHash, index: &[u8]) -> Result<CandidateBlocks, DecodeError> {
    lookup(hash, index.len(), |range| Some(index[range].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(keys: u32) -> Vec<u8> {
        let mut builder = KeyIndexBuilder::default();
        (0..keys).for_each(|key| builder.add(&format!("k{key}"), key % 7));
        builder.finish(&[0, 1, 2, 3, 4, 5, 6])
    }

    #[test]
    fn every_key_is_found_in_its_block() {
        let index = index(2000);
        for key in 0..2000 {
            assert!(lookup_in(KeyHash::of(&format!("k{key}")), &index).unwrap().contains(key % 7));
        }
    }

    #[test]
    fn at_most_one_absent_key_in_ten_thousand_has_a_candidate() {
        let index = index(2048);
        let is_found = |key: &u32| !lookup_in(KeyHash::of(&format!("x{key}")), &index).unwrap().is_empty();
        assert!((0..30_000).filter(is_found).count() <= 3);
    }

    #[test]
    fn zeroed_index_is_rejected() {
        assert!(lookup_in(KeyHash::of("k1"), &vec![0; index(10).len()]).is_err());
    }
}
