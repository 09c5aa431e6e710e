//! The file operations that the store needs, as a trait, with three implementations: real files, memory, and a memory
//! that loses unsynced data. The last two need the feature `testing`.
//!
//! Paths are relative to the store's root and use `/`.

#[cfg(feature = "testing")]
mod crash;
mod file;
#[cfg(feature = "testing")]
mod image;
#[cfg(feature = "testing")]
mod memory;
mod mmap;
mod platform;
#[cfg(feature = "testing")]
mod sparse;
#[cfg(feature = "testing")]
mod survivors;
mod transfer;

use std::any::Any;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

#[cfg(feature = "testing")]
pub use crash::{CrashBackend, InjectedFault};
pub use file::FileBackend;
#[cfg(feature = "testing")]
pub use memory::MemoryBackend;
pub(crate) use mmap::is_resident;
#[cfg(feature = "testing")]
pub use survivors::CrashMode;

/// How a file gets its disk blocks: all of them at once, or each when it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileAllocationMode {
    Reserved,
    Sparse,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    pub name: String,
    pub is_directory: bool,
}

/// The used space of the device and its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUsage {
    pub used_bytes: u64,
    pub limit_bytes: u64,
}

impl DiskUsage {
    #[must_use]
    pub fn free_bytes(self) -> u64 {
        self.limit_bytes.saturating_sub(self.used_bytes)
    }

    /// Returns true if another file of the log would leave `min_free_bytes`. The disk counts as full otherwise.
    #[must_use]
    pub fn has_room(self, segment_bytes: u64, min_free_bytes: u64) -> bool {
        self.free_bytes() >= segment_bytes.saturating_add(min_free_bytes)
    }
}

/// Holds the store's lock until it is dropped.
pub type LockGuard = Box<dyn Any + Send + Sync>;

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

pub trait Backend: Send + Sync {
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>>;
    /// Creates a file of `bytes` zeros, and its missing directories. Fails if the file exists.
    fn create(&self, path: &str, bytes: u64, space: FileAllocationMode) -> io::Result<Arc<dyn File>>;
    /// Lists a directory, sorted by name. A missing directory is empty.
    fn list(&self, directory: &str) -> io::Result<Vec<DirEntry>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Removes a directory if it exists and is empty. A backend may keep it, because an empty directory means nothing.
    fn remove_empty_directory(&self, directory: &str) -> io::Result<()> {
        let _ = directory;
        Ok(())
    }
    /// Makes creations, renames and removals in the directory survive a power cut.
    fn sync_directory(&self, directory: &str) -> io::Result<()>;
    /// Makes everything survive a power cut with one call, where single syncs would be too many.
    fn sync_all(&self) -> io::Result<()>;
    /// Locks the store against other processes. Fails with `WouldBlock` if another one holds the lock.
    fn lock(&self, path: &str) -> io::Result<LockGuard>;
    fn usage(&self) -> io::Result<DiskUsage>;
    /// The full path, for messages to people.
    fn locate(&self, path: &str) -> String;
}

pub trait File: Send + Sync {
    fn bytes(&self) -> io::Result<u64>;
    /// Changes the length. New bytes are zeros.
    fn resize(&self, bytes: u64, space: FileAllocationMode) -> io::Result<()>;
    /// Fills `into` or fails.
    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<()>;
    /// Reads like `read_at` if that needs no disk access. Otherwise returns false, and the contents of `into` are
    /// undefined.
    fn read_now(&self, at: u64, into: &mut [u8]) -> io::Result<bool> {
        self.read_at(at, into).map(|()| true)
    }
    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Overwrites with zeros. Reserved space stays reserved, sparse space returns to the file system.
    fn zero(&self, at: u64, bytes: u64, space: FileAllocationMode) -> io::Result<()>;
    /// Writes zeros to blocks that may only be reserved. Later writes there leave the file's block map as it is, which
    /// halves the time of their sync.
    fn write_zeros(&self, mut range: Range<u64>) -> io::Result<()> {
        while !range.is_empty() {
            let bytes = (range.end - range.start).min(ZEROS.len() as u64);
            self.write_at(range.start, &ZEROS[..bytes as usize])?;
            range.start += bytes;
        }
        Ok(())
    }
    /// Makes contents and length survive a power cut.
    fn sync(&self) -> io::Result<()>;
    /// Maps the whole file for reading without a copy, if the backend can.
    fn map(&self) -> io::Result<Option<Bytes>>;
    /// Advises the kernel to start reading these bytes, without their neighbours.
    fn prefetch(&self, range: Range<u64>) {
        let _ = range;
    }
    /// Advises the kernel to drop these bytes from the page cache. Slices of the map stay valid.
    fn evict(&self, range: Range<u64>) {
        let _ = range;
    }
}

/// Syncs the directories above `path`, the innermost first.
pub(crate) fn sync_parents(backend: &dyn Backend, path: &str) -> io::Result<()> {
    let mut rest = path;
    while let Some((parent, _)) = rest.rsplit_once('/') {
        backend.sync_directory(parent)?;
        rest = parent;
    }
    backend.sync_directory("")
}

/// Replaces or creates a file durably. After a crash either the old or the new contents are there.
pub fn replace_file(backend: &dyn Backend, path: &str, bytes: &[u8]) -> io::Result<Arc<dyn File>> {
    let new = format!("{path}.new");
    match backend.remove(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = backend.create(&new, bytes.len() as u64, FileAllocationMode::Sparse)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    backend.rename(&new, path)?;
    sync_parents(backend, path)?;
    Ok(file)
}

pub fn open_if_exists(backend: &dyn Backend, path: &str) -> io::Result<Option<Arc<dyn File>>> {
    match backend.open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The name of a file that starts at byte `base` of its log or queue.
pub(crate) fn offset_name(base: u64) -> String {
    format!("{base:020}")
}

/// The bases of the data files in a directory, ascending. Ignores files with other names.
pub(crate) fn list_bases(backend: &dyn Backend, directory: &str) -> io::Result<Vec<u64>> {
    let is_base = |entry: &DirEntry| {
        !entry.is_directory && entry.name.len() == 20 && entry.name.bytes().all(|byte| byte.is_ascii_digit())
    };
    let names = backend.list(directory)?;
    Ok(names.iter().filter(|entry| is_base(entry)).filter_map(|entry| entry.name.parse().ok()).collect())
}
