//! `config/timercheck`: the progress of the timers, in one sector that is written at once.

use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};

use crate::backend::{self, Backend, File, FileAllocationMode};
use crate::error::{DiskError, IoResultPathExt};

pub(super) const PATH: &str = "config/timercheck";
const FILE_BYTES: u64 = 4096;
const SECTOR_BYTES: usize = 512;
/// Apache's seven numbers. A slave gets the same bytes.
const SHARED_BYTES: usize = 56;
const MAGIC_AT: usize = 64;
const CRC_AT: usize = 104;
const MAGIC: &[u8; 8] = b"CBTIMER1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerProgress {
    /// Slots below this time are fired.
    pub read_time: UnixMillis,
    /// Messages of the timer topic below this offset are in the wheel, unless they do not belong there.
    pub queue_offset: QueueOffset,
    /// Messages below this offset were in the wheel once. It is above `queue_offset` only while a lost wheel is
    /// rebuilt. Those that were due before the read time are already delivered.
    pub seen: QueueOffset,
    /// The number of fired entries in the slot at the read time.
    pub fired: u64,
    /// Every delivery that this progress does not count lies at or behind this offset. `None`: unknown.
    pub log_offset: Option<LogOffset>,
}

impl Default for TimerProgress {
    /// Without saved progress, any message in the log may be a delivery.
    fn default() -> Self {
        Self {
            read_time: UnixMillis(0),
            queue_offset: QueueOffset::ZERO,
            seen: QueueOffset::ZERO,
            fired: 0,
            log_offset: Some(LogOffset::ZERO),
        }
    }
}

/// Apache's form of the checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimerCheckpoint {
    pub read_time: UnixMillis,
    /// The timer log is durable up to here.
    pub log_end: u64,
    pub queue_offset: QueueOffset,
    pub master_queue_offset: QueueOffset,
    pub state_version: i64,
    pub version_timestamp: UnixMillis,
    pub version_counter: i64,
}

impl TimerCheckpoint {
    #[must_use]
    pub fn encode(&self) -> [u8; SHARED_BYTES] {
        let numbers = [
            self.read_time.0,
            self.log_end.cast_signed(),
            self.queue_offset.0.cast_signed(),
            self.master_queue_offset.0.cast_signed(),
            self.state_version,
            self.version_timestamp.0,
            self.version_counter,
        ];
        let mut bytes = [0; SHARED_BYTES];
        for (chunk, number) in bytes.chunks_exact_mut(8).zip(numbers) {
            chunk.copy_from_slice(&number.to_be_bytes());
        }
        bytes
    }

    /// Reads the response to GET_TIMER_CHECK_POINT. `None`: it is too short.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        (bytes.len() >= SHARED_BYTES).then(|| Self::decode(bytes))
    }

    fn decode(sector: &[u8]) -> Self {
        let offset = |at| QueueOffset(number(sector, at).max(0).cast_unsigned());
        Self {
            read_time: UnixMillis(number(sector, 0)),
            log_end: number(sector, 8).max(0).cast_unsigned(),
            queue_offset: offset(16),
            master_queue_offset: offset(24),
            state_version: number(sector, 32),
            version_timestamp: UnixMillis(number(sector, 40)),
            version_counter: number(sector, 48),
        }
    }
}

fn number(sector: &[u8], at: usize) -> i64 {
    i64::from_be_bytes(sector[at..at + 8].try_into().expect("eight bytes"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadedTimerCheckpoint {
    Missing,
    /// Written by this store, for a wheel of this precision.
    Ours(TimerProgress, i64),
    FromApache(TimerProgress),
}

/// Reads the file without changing anything.
pub(super) fn read(backend: &dyn Backend) -> Result<(LoadedTimerCheckpoint, TimerCheckpoint), DiskError> {
    let nothing = (LoadedTimerCheckpoint::Missing, TimerCheckpoint::default());
    let Some(file) = backend::open_if_exists(backend, PATH).at_path(backend, PATH)? else { return Ok(nothing) };
    let mut sector = [0; SECTOR_BYTES];
    let there = file.bytes().at_path(backend, PATH)?.min(SECTOR_BYTES as u64) as usize;
    file.read_at(0, &mut sector[..there]).at_path(backend, PATH)?;
    if sector.iter().all(|byte| *byte == 0) {
        // The file was created, and a crash came before its first write.
        return Ok(nothing);
    }
    let shared = TimerCheckpoint::decode(&sector);
    Ok((decode_saved(&sector, &shared), shared))
}

pub(super) struct TimerCheckpointFile {
    backend: Arc<dyn Backend>,
    file: Option<Arc<dyn File>>,
    pub(super) current: TimerCheckpoint,
}

impl TimerCheckpointFile {
    pub(super) fn open(backend: Arc<dyn Backend>) -> Result<(Self, LoadedTimerCheckpoint), DiskError> {
        let file = backend::open_if_exists(&*backend, PATH).at_path(&*backend, PATH)?;
        if let Some(file) = &file
            && file.bytes().at_path(&*backend, PATH)? < FILE_BYTES
        {
            file.resize(FILE_BYTES, FileAllocationMode::Reserved).at_path(&*backend, PATH)?;
        }
        let (saved, current) = read(&*backend)?;
        Ok((Self { backend, file, current }, saved))
    }

    /// Saves the progress durably. Wheel and timer log have to be durable already.
    pub(super) fn write(
        &mut self,
        progress: TimerProgress,
        log_end: u64,
        precision_ms: i64,
        now: UnixMillis,
    ) -> Result<(), DiskError> {
        let new = TimerCheckpoint {
            read_time: progress.read_time,
            log_end,
            queue_offset: progress.queue_offset,
            master_queue_offset: progress.queue_offset,
            state_version: self.current.state_version,
            version_timestamp: now,
            version_counter: self.current.version_counter + 1,
        };
        let mut sector = [0; SECTOR_BYTES];
        sector[..SHARED_BYTES].copy_from_slice(&new.encode());
        sector[MAGIC_AT..][..8].copy_from_slice(MAGIC);
        let log_offset = progress.log_offset.map_or(-1, |offset| offset.0.cast_signed());
        let ours = [progress.fired.cast_signed(), log_offset, precision_ms, progress.seen.0.cast_signed()];
        for (index, number) in ours.into_iter().enumerate() {
            sector[MAGIC_AT + 8 + 8 * index..][..8].copy_from_slice(&number.to_be_bytes());
        }
        let crc = crc32fast::hash(&sector[..CRC_AT]);
        sector[CRC_AT..][..4].copy_from_slice(&crc.to_be_bytes());
        self.put(&sector).at_path(&*self.backend, PATH)?;
        self.current = new;
        Ok(())
    }

    fn put(&mut self, sector: &[u8; SECTOR_BYTES]) -> std::io::Result<()> {
        if let Some(file) = &self.file {
            file.write_at(0, sector)?;
            return file.sync();
        }
        let file = match backend::open_if_exists(&*self.backend, PATH)? {
            Some(file) => file,
            None => self.backend.create(PATH, FILE_BYTES, FileAllocationMode::Reserved)?,
        };
        file.write_at(0, sector)?;
        file.sync()?;
        backend::sync_parents(&*self.backend, PATH)?;
        self.file = Some(file);
        Ok(())
    }
}

fn decode_saved(sector: &[u8; SECTOR_BYTES], shared: &TimerCheckpoint) -> LoadedTimerCheckpoint {
    let progress = TimerProgress {
        read_time: shared.read_time,
        queue_offset: shared.queue_offset,
        seen: shared.queue_offset,
        fired: 0,
        log_offset: None,
    };
    let crc = crc32fast::hash(&sector[..CRC_AT]).to_be_bytes();
    if &sector[MAGIC_AT..][..8] != MAGIC || sector[CRC_AT..][..4] != crc {
        return LoadedTimerCheckpoint::FromApache(progress);
    }
    let fired = number(sector, MAGIC_AT + 8).cast_unsigned();
    let log_offset = u64::try_from(number(sector, MAGIC_AT + 16)).ok().map(LogOffset);
    let seen = QueueOffset(number(sector, MAGIC_AT + 32).cast_unsigned());
    LoadedTimerCheckpoint::Ours(TimerProgress { fired, log_offset, seen, ..progress }, number(sector, MAGIC_AT + 24))
}
