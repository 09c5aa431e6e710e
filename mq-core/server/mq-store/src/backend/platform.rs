//! The file operations that only Linux has, and their fallback for macOS. The feature `portable` selects the fallback
//! under Linux, so that the tests can run on it.

pub(super) use calls::{evict, prefetch, read_now, reserve, sync_tree, zero};

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod calls {
    use std::fs::File;
    use std::io::{self, IoSliceMut};
    use std::num::NonZeroU64;
    use std::ops::Range;
    use std::path::Path;

    use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, syncfs};
    use rustix::io::{ReadWriteFlags, preadv2};

    use crate::backend::FileAllocationMode;

    pub(crate) fn reserve(file: &File, bytes: u64) -> io::Result<()> {
        Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?)
    }

    pub(crate) fn zero(file: &File, at: u64, bytes: u64, space: FileAllocationMode) -> io::Result<()> {
        let how = match space {
            FileAllocationMode::Reserved => FallocateFlags::ZERO_RANGE,
            FileAllocationMode::Sparse => FallocateFlags::PUNCH_HOLE,
        };
        Ok(fallocate(file, how | FallocateFlags::KEEP_SIZE, at, bytes)?)
    }

    pub(crate) fn read_now(file: &File, at: u64, into: &mut [u8]) -> bool {
        let wanted = into.len();
        preadv2(file, &mut [IoSliceMut::new(into)], at, ReadWriteFlags::NOWAIT) == Ok(wanted)
    }

    pub(crate) fn sync_tree(root: &Path) -> io::Result<()> {
        Ok(syncfs(File::open(root)?)?)
    }

    pub(crate) fn prefetch(file: &File, range: Range<u64>) {
        advise(file, range, Advice::WillNeed);
    }

    pub(crate) fn evict(file: &File, range: Range<u64>) {
        advise(file, range, Advice::DontNeed);
    }

    /// Ignores errors, because reads are correct without advice.
    fn advise(file: &File, range: Range<u64>, advice: Advice) {
        if let Some(bytes) = NonZeroU64::new(range.end.saturating_sub(range.start)) {
            fadvise(file, range.start, Some(bytes), advice).ok();
        }
    }
}

#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod calls {
    use std::fs::{self, File};
    use std::io::{self, ErrorKind};
    use std::ops::Range;
    use std::os::unix::fs::FileExt;
    use std::path::Path;

    use rustix::fs::{FallocateFlags, fallocate, fsync};
    use rustix::io::Errno;

    use crate::backend::{FileAllocationMode, ZEROS};

    /// On macOS, rustix uses `F_PREALLOCATE`, which fails on a full disk. It then sets the length, even a shorter one.
    pub(crate) fn reserve(file: &File, bytes: u64) -> io::Result<()> {
        if file.metadata()?.len() >= bytes {
            return Ok(());
        }
        match fallocate(file, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::NOTSUP) => Err(ErrorKind::Unsupported.into()),
            done => Ok(done?),
        }
    }

    /// Overwrites only the chunks that contain data, so that a sparse file stays sparse. It frees no space.
    pub(crate) fn zero(file: &File, at: u64, bytes: u64, _space: FileAllocationMode) -> io::Result<()> {
        let end = file.metadata()?.len().min(at + bytes);
        let mut buffer = ZEROS.to_vec();
        for start in (at..end).step_by(ZEROS.len()) {
            let length = ZEROS.len().min((end - start) as usize);
            file.read_exact_at(&mut buffer[..length], start)?;
            if buffer[..length] != ZEROS[..length] {
                file.write_all_at(&ZEROS[..length], start)?;
            }
        }
        Ok(())
    }

    /// May wait for the disk. The store reads only the checksums of cached records this way.
    pub(crate) fn read_now(file: &File, at: u64, into: &mut [u8]) -> bool {
        file.read_exact_at(into, at).is_ok()
    }

    /// On macOS, `fsync` only hands a file to the drive. `sync_all` uses `F_FULLFSYNC`, which flushes the drive's cache.
    pub(crate) fn sync_tree(root: &Path) -> io::Result<()> {
        fsync_recursively(root)?;
        File::open(root)?.sync_all()
    }

    fn fsync_recursively(path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                match fsync_recursively(&entry?.path()) {
                    // The entry was deleted in the meantime, or it belongs to the system.
                    Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {}
                    done => done?,
                }
            }
        } else if !metadata.is_file() || path.ends_with("lock") {
            // Closing any descriptor of the lock file would release this process's fcntl lock.
            return Ok(());
        }
        Ok(fsync(File::open(path)?)?)
    }

    pub(crate) fn prefetch(_file: &File, _range: Range<u64>) {}

    pub(crate) fn evict(_file: &File, _range: Range<u64>) {}
}
