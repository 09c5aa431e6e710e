//! The crate's only `unsafe` code. It maps a file for reading, asks which pages are in memory, and releases them.
#![allow(unsafe_code, reason = "memory-mapped reads; each block explains why it is safe")]

use std::fs;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

/// A shared, read-only map of a whole file.
pub(super) struct FileMap(Bytes);

impl FileMap {
    /// Clones and slices of the result share the map and keep it alive.
    pub(super) fn bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// Removes the pages of this range from the process's page tables. The next read maps them again.
    pub(super) fn release(&self, range: Range<u64>) {
        let start = (range.start as usize).next_multiple_of(rustix::param::page_size());
        let Some(bytes) = self.0.get(start..range.end as usize) else { return };
        // SAFETY: the pages belong to a shared map of a file, because only `map` makes a `FileMap`. There MADV_DONTNEED
        // changes no contents, so slices that readers hold keep their bytes.
        unsafe { libc::madvise(bytes.as_ptr().cast_mut().cast(), bytes.len(), libc::MADV_DONTNEED) };
    }
}

/// Maps the whole file.
///
/// The commit log guarantees what this function needs. A mapped file never becomes shorter: its full length is
/// allocated before it is mapped, so that a read cannot raise SIGBUS for lack of space. Readers only see bytes below
/// the written end, which do not change any more.
pub(super) fn map(file: &fs::File) -> io::Result<FileMap> {
    // SAFETY: the map is shared and read-only. Appends change other bytes of the file with `pwrite`. Slices are only
    // handed out below the visible mark, where the log is append-only, so no byte of a slice changes.
    let map = unsafe { memmap2::Mmap::map(file)? };
    Ok(FileMap(Bytes::from_owner(map)))
}

/// Returns true if all these bytes are in memory, so that reading them does not wait for the disk. The kernel may evict
/// them at any time.
pub(crate) fn is_resident(bytes: &[u8]) -> bool {
    let page = rustix::param::page_size();
    let within = bytes.as_ptr().addr() % page;
    let length = within + bytes.len();
    let mut pages: SmallVec<[u8; 128]> = smallvec![0; length.div_ceil(page)];
    // SAFETY: the kernel reads no memory of `bytes`, whose pages are mapped for as long as the borrow lives, and writes
    // one byte for each of these pages.
    let status = unsafe {
        libc::mincore(bytes.as_ptr().wrapping_sub(within).cast_mut().cast(), length, pages.as_mut_ptr().cast())
    };
    status == 0 && pages.iter().all(|page| page & 1 == 1)
}
