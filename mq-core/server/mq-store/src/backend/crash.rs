//! A memory backend that simulates power cuts. At a crash, unsynced changes are dropped, kept, cut or torn. Tests of
//! this crate and of its users need it.
//!
//! Contents survive once their file is synced, names once their directory is. A failed sync loses its data for good, as
//! on Linux: a second sync of the file succeeds and does not write that data.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::image::{ContentChange, DirectoryChange, FsImage, Inode, MemoryLock};
use super::survivors::{CrashMode, UnsyncedChange, survivors};
use super::transfer::{read_exact, uninterrupted, write_all};
use super::{Backend, DirEntry, DiskUsage, File, FileAllocationMode, LockGuard};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The operation fails and changes nothing.
    Fails(ErrorKind),
    /// The operation reaches the page cache. Then this operation and all later ones fail. See [`CrashBackend::crash`].
    PowerCut,
}

/// Files in memory. Clones share them.
#[derive(Clone, Default)]
pub struct CrashBackend(Arc<CrashBackendInner>);

#[derive(Default)]
struct CrashBackendInner {
    state: Mutex<CrashBackendState>,
    lock: MemoryLock,
}

#[derive(Clone)]
struct CrashBackendState {
    /// The files as a reader sees them.
    live: FsImage,
    /// The files as they survive any power cut.
    disk: FsImage,
    /// Changes that are in `live` but not in `disk`, oldest first.
    unsynced: Vec<UnsyncedChange>,
    operations: u64,
    faults: BTreeMap<u64, InjectedFault>,
    /// The next sync of the file at this path fails.
    failing_sync: Option<String>,
    /// Reads of this byte of this file fail until it is written.
    unreadable: Option<(Inode, u64)>,
    interruption: Option<ShortIoInjection>,
    power_is_cut: bool,
    capacity_bytes: u64,
}

impl Default for CrashBackendState {
    fn default() -> Self {
        Self {
            live: FsImage::default(),
            disk: FsImage::default(),
            unsynced: Vec::new(),
            operations: 0,
            faults: BTreeMap::new(),
            failing_sync: None,
            unreadable: None,
            interruption: None,
            power_is_cut: false,
            capacity_bytes: u64::MAX,
        }
    }
}

/// Interrupts every call on a file by a signal, and transfers in small pieces.
#[derive(Clone)]
struct ShortIoInjection {
    chunk_bytes: usize,
    /// The next call is interrupted.
    signal: bool,
}

impl CrashBackend {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of changes and syncs so far. The next operation has this number.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.0.state.lock().operations
    }

    pub fn plan(&self, operation: u64, fault: InjectedFault) {
        self.0.state.lock().faults.insert(operation, fault);
    }

    /// Fails the next sync of a file. Unlike a planned fault, this one cannot hit what other threads do to other files
    /// meanwhile.
    pub fn fail_next_sync(&self, path: &str) {
        self.0.state.lock().failing_sync = Some(path.to_owned());
    }

    /// Fails each `read_at` of one byte of a file until that byte is written, as a bad sector does.
    pub fn make_unreadable(&self, path: &str, at: u64) {
        let mut state = self.0.state.lock();
        state.unreadable = state.live.files.get(path).map(|inode| (*inode, at));
    }

    /// From now on a signal first interrupts every call on a file. The repeated call moves at most `chunk_bytes`.
    pub fn interrupt_calls(&self, chunk_bytes: usize) {
        self.0.state.lock().interruption = Some(ShortIoInjection { chunk_bytes, signal: true });
    }

    /// Limits the space: writes and allocations beyond `bytes` fail with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.state.lock().capacity_bytes = bytes;
    }

    /// Returns the files as they are after the power cut. Planned faults are gone, and operation numbers start again at
    /// 0.
    #[must_use]
    pub fn crash(&self, mode: CrashMode, seed: u64) -> Self {
        let state = self.0.state.lock();
        let mut disk = state.disk.clone();
        survivors(&state.unsynced, mode, seed).iter().for_each(|event| event.apply(&mut disk));
        disk.drop_orphans();
        let found = CrashBackendState {
            live: disk.clone(),
            disk,
            capacity_bytes: state.capacity_bytes,
            ..CrashBackendState::default()
        };
        Self(Arc::new(CrashBackendInner { state: Mutex::new(found), lock: MemoryLock::default() }))
    }
}

impl CrashBackendState {
    /// Counts an operation and returns whether it fails, before or after it reaches the page cache.
    fn begin(&mut self) -> io::Result<PowerState> {
        if self.power_is_cut {
            return Err(power_is_cut());
        }
        self.operations += 1;
        match self.faults.get(&(self.operations - 1)) {
            None => Ok(PowerState::On),
            Some(InjectedFault::Fails(kind)) => Err((*kind).into()),
            Some(InjectedFault::PowerCut) => {
                self.power_is_cut = true;
                Ok(PowerState::Cut)
            }
        }
    }

    /// Counts the sync of a file, as [`Self::begin`] does.
    fn begin_sync(&mut self, inode: Inode) -> io::Result<PowerState> {
        let power = self.begin()?;
        let is_this_file = |path: &mut String| self.live.files.get(path) == Some(&inode);
        self.failing_sync.take_if(is_this_file).map_or(Ok(power), |_| Err(io::Error::other("the sync fails")))
    }

    /// Returns how many of `bytes` the next call on a file moves.
    fn transfer_size(&mut self, bytes: usize) -> io::Result<usize> {
        let Some(ShortIoInjection { chunk_bytes, signal }) = &mut self.interruption else { return Ok(bytes) };
        *signal = !*signal;
        if *signal { Ok(bytes.min(*chunk_bytes)) } else { Err(ErrorKind::Interrupted.into()) }
    }

    fn is_unreadable(&self, inode: Inode, at: u64, bytes: usize) -> bool {
        self.unreadable.is_some_and(|(file, byte)| file == inode && (at..at + bytes as u64).contains(&byte))
    }

    fn check_power(&self) -> io::Result<()> {
        if self.power_is_cut { Err(power_is_cut()) } else { Ok(()) }
    }

    fn name(&mut self, naming: DirectoryChange) {
        self.live.name(&naming);
        self.unsynced.push(UnsyncedChange::Name(naming));
    }

    fn change(&mut self, inode: Inode, change: ContentChange) {
        self.live.change(inode, &change);
        self.unsynced.push(UnsyncedChange::Content { inode, change });
    }

    fn has_room(&self, bytes: u64) -> io::Result<()> {
        let full = self.capacity_bytes != u64::MAX && self.live.used_bytes() + bytes > self.capacity_bytes;
        if full { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Moves the events that `lasts` accepts to the disk.
    fn settle(&mut self, lasts: impl Fn(&UnsyncedChange) -> bool) {
        for event in self.unsynced.extract_if(.., |event| lasts(event)) {
            event.apply(&mut self.disk);
        }
    }
}

#[must_use]
enum PowerState {
    On,
    Cut,
}

impl PowerState {
    fn result(&self) -> io::Result<()> {
        match self {
            Self::On => Ok(()),
            Self::Cut => Err(power_is_cut()),
        }
    }
}

fn power_is_cut() -> io::Error {
    io::Error::other("the power is cut")
}

impl Backend for CrashBackend {
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        let state = self.0.state.lock();
        state.check_power()?;
        let inode = state.live.inode(path)?;
        Ok(Arc::new(CrashFile { shared: self.0.clone(), inode }))
    }

    fn create(&self, path: &str, bytes: u64, space: FileAllocationMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.0.state.lock();
        let power = state.begin()?;
        state.has_room(if space == FileAllocationMode::Reserved { bytes } else { 0 })?;
        let (inode, namings) = state.live.creation(path)?;
        namings.into_iter().for_each(|naming| state.name(naming));
        state.change(inode, ContentChange::Resize(bytes));
        state.live.reserve(inode, bytes, space);
        power.result()?;
        Ok(Arc::new(CrashFile { shared: self.0.clone(), inode }))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<DirEntry>> {
        let state = self.0.state.lock();
        state.check_power()?;
        Ok(state.live.list(directory))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.state.lock();
        let power = state.begin()?;
        state.live.inode(from)?;
        state.name(DirectoryChange::Rename { from: from.to_owned(), to: to.to_owned() });
        power.result()
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut state = self.0.state.lock();
        let power = state.begin()?;
        state.live.inode(path)?;
        state.name(DirectoryChange::Remove(path.to_owned()));
        power.result()
    }

    fn sync_directory(&self, directory: &str) -> io::Result<()> {
        let mut state = self.0.state.lock();
        state.begin()?.result()?;
        state.live.directory(directory)?;
        state.settle(|event| matches!(event, UnsyncedChange::Name(naming) if naming.directory() == directory));
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        let mut state = self.0.state.lock();
        state.begin()?.result()?;
        state.settle(|_| true);
        Ok(())
    }

    fn lock(&self, _path: &str) -> io::Result<LockGuard> {
        self.0.lock.take()
    }

    fn usage(&self) -> io::Result<DiskUsage> {
        let state = self.0.state.lock();
        Ok(state.live.usage(state.capacity_bytes))
    }

    fn locate(&self, path: &str) -> String {
        format!("crash:{path}")
    }
}

struct CrashFile {
    shared: Arc<CrashBackendInner>,
    inode: Inode,
}

impl CrashFile {
    fn change(&self, room: u64, change: ContentChange) -> io::Result<()> {
        uninterrupted(|| self.shared.state.lock().transfer_size(0))?;
        let mut state = self.shared.state.lock();
        self.apply_change(&mut state, room, change)
    }

    fn apply_change(&self, state: &mut CrashBackendState, room: u64, change: ContentChange) -> io::Result<()> {
        let power = state.begin()?;
        state.has_room(room)?;
        state.change(self.inode, change);
        power.result()
    }

    fn write_some(&self, at: u64, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.shared.state.lock();
        let bytes = &bytes[..state.transfer_size(bytes.len())?];
        let room = state.live.missing_bytes(self.inode, at, bytes.len() as u64);
        self.apply_change(&mut state, room, ContentChange::Write { at, bytes: bytes.to_vec() })?;
        if state.is_unreadable(self.inode, at, bytes.len()) {
            state.unreadable = None;
        }
        Ok(bytes.len())
    }

    fn read_some(&self, at: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut state = self.shared.state.lock();
        state.check_power()?;
        let bytes = state.transfer_size(into.len())?;
        if state.is_unreadable(self.inode, at, bytes) {
            return Err(io::Error::other("the sector cannot be read"));
        }
        let whole = state.live.content(self.inode)?.read(at, &mut into[..bytes]);
        Ok(if whole { bytes } else { 0 })
    }
}

impl File for CrashFile {
    fn bytes(&self) -> io::Result<u64> {
        let state = self.shared.state.lock();
        state.check_power()?;
        Ok(state.live.content(self.inode)?.len)
    }

    fn resize(&self, bytes: u64, space: FileAllocationMode) -> io::Result<()> {
        let more = bytes.saturating_sub(self.bytes()?);
        self.change(if space == FileAllocationMode::Reserved { more } else { 0 }, ContentChange::Resize(bytes))?;
        self.shared.state.lock().live.reserve(self.inode, bytes, space);
        Ok(())
    }

    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        read_exact(at, into, |at, into| self.read_some(at, into))
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        write_all(at, bytes, |at, bytes| self.write_some(at, bytes))
    }

    fn zero(&self, at: u64, bytes: u64, _space: FileAllocationMode) -> io::Result<()> {
        self.change(0, ContentChange::Zero { at, bytes })
    }

    fn sync(&self) -> io::Result<()> {
        uninterrupted(|| self.shared.state.lock().transfer_size(0))?;
        let mut state = self.shared.state.lock();
        let ours =
            |event: &UnsyncedChange| matches!(event, UnsyncedChange::Content { inode, .. } if *inode == self.inode);
        match state.begin_sync(self.inode) {
            Ok(power) => power.result()?,
            Err(error) => {
                state.unsynced.retain(|event| !ours(event));
                return Err(error);
            }
        }
        state.settle(ours);
        Ok(())
    }

    fn map(&self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }
}
