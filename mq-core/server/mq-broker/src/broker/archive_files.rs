//! The store's directory as the archive sees it. A read from the bucket may end long after its broker was closed, and
//! must not write its cache then, because another broker may have opened the directory.

use std::io;
use std::sync::Arc;

use mq_store::Backend;
use mq_store::backend::{DirEntry, DiskUsage, File, FileAllocationMode, LockGuard};
use parking_lot::RwLock;

/// A backend that rejects every operation once it is closed.
pub(crate) struct ArchiveFiles {
    backend: Arc<dyn Backend>,
    /// Each operation holds the read lock.
    is_closed: RwLock<bool>,
}

impl ArchiveFiles {
    pub(super) fn new(backend: Arc<dyn Backend>) -> Arc<Self> {
        Arc::new(Self { backend, is_closed: RwLock::new(false) })
    }

    /// Waits for the running operations, so it may wait for the disk.
    pub(crate) fn close(&self) {
        *self.is_closed.write() = true;
    }

    fn while_open<T>(&self, operation: impl FnOnce(&dyn Backend) -> io::Result<T>) -> io::Result<T> {
        let is_closed = self.is_closed.read();
        if *is_closed { Err(io::Error::other("the store is closed")) } else { operation(&*self.backend) }
    }
}

impl Backend for ArchiveFiles {
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.while_open(|backend| backend.open(path))
    }

    fn create(&self, path: &str, bytes: u64, space: FileAllocationMode) -> io::Result<Arc<dyn File>> {
        self.while_open(|backend| backend.create(path, bytes, space))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<DirEntry>> {
        self.while_open(|backend| backend.list(directory))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.while_open(|backend| backend.rename(from, to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.while_open(|backend| backend.remove(path))
    }

    fn sync_directory(&self, directory: &str) -> io::Result<()> {
        self.while_open(|backend| backend.sync_directory(directory))
    }

    fn sync_all(&self) -> io::Result<()> {
        self.while_open(|backend| backend.sync_all())
    }

    fn lock(&self, path: &str) -> io::Result<LockGuard> {
        self.while_open(|backend| backend.lock(path))
    }

    fn usage(&self) -> io::Result<DiskUsage> {
        self.backend.usage()
    }

    fn locate(&self, path: &str) -> String {
        self.backend.locate(path)
    }
}
