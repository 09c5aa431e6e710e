//! Reads how full a directory's file system is.

use std::io;
use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    /// Used and free bytes, without those reserved for root, which nobody else can write.
    pub(crate) total_bytes: u64,
    pub(crate) free_bytes: u64,
}

impl DiskSpace {
    pub(crate) fn read(directory: &Path) -> io::Result<Self> {
        let found = rustix::fs::statvfs(directory)?;
        let used = found.f_blocks.saturating_sub(found.f_bfree);
        let free = found.f_bavail;
        Ok(Self { total_bytes: (used + free) * found.f_frsize, free_bytes: free * found.f_frsize })
    }

    pub(crate) fn used_ratio(self) -> f64 {
        if self.total_bytes == 0 { 0.0 } else { 1.0 - self.free_bytes as f64 / self.total_bytes as f64 }
    }
}
