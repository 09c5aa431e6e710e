//! Writes the index file that still grows. Its slots stay in memory until the file is full or the store closes. A start
//! computes them from the entries.

use mq_protocol::ids::{LogOffset, UnixMillis};

use super::file::{ENTRY_BYTES, IndexEntry, IndexFile, IndexHeader, SLOTS_PER_WRITE};
use crate::backend::Backend;
use crate::error::DiskError;

pub(super) struct IndexWriter {
    pub(super) file: IndexFile,
    pub(super) header: IndexHeader,
    slots: SlotTable,
    /// The last entries below `header.next`, which are only in memory.
    waiting: Vec<u8>,
    /// Entries were written since the last sync.
    unsynced: bool,
}

impl IndexWriter {
    pub(super) fn create(file: IndexFile) -> Self {
        let slots = SlotTable::new(file.shape.slots);
        Self { file, header: IndexHeader::empty(), slots, waiting: Vec::new(), unsynced: true }
    }

    /// Continues a file whose header can be trusted.
    pub(super) fn resume(file: IndexFile, backend: &dyn Backend, mut header: IndexHeader) -> Result<Self, DiskError> {
        let mut slots = SlotTable::new(file.shape.slots);
        header.used_slots = 0;
        file.each_entry(backend, header.next, |number, entry| {
            header.used_slots += u32::from(slots.replace(entry.key_hash, number) == 0);
        })?;
        Ok(Self { file, header, slots, waiting: Vec::new(), unsynced: true })
    }

    pub(super) fn is_full(&self) -> bool {
        self.header.next >= self.file.shape.entries
    }

    pub(super) fn put(&mut self, key_hash: u32, log_offset: LogOffset, stored: UnixMillis) {
        assert!(!self.is_full(), "a full file is finished before the next key");
        let header = &mut self.header;
        if header.next == 1 {
            (header.begin, header.begin_offset) = (stored, log_offset);
        }
        let seconds = header.seconds_to(stored);
        let older = self.slots.replace(key_hash, header.next);
        self.waiting.extend_from_slice(&IndexEntry { key_hash, log_offset, seconds, older }.encode());
        header.used_slots += u32::from(older == 0);
        header.next += 1;
        (header.end, header.end_offset) = (stored, log_offset);
    }

    pub(super) fn newest(&self, key_hash: u32) -> u32 {
        self.slots.newest(key_hash)
    }

    /// Writes the waiting entries to the file. They stay in memory if that fails.
    pub(super) fn write_out(&mut self, backend: &dyn Backend) -> Result<(), DiskError> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let first = self.header.next - (self.waiting.len() / ENTRY_BYTES) as u32;
        self.file.write_entries(backend, first, &self.waiting)?;
        self.waiting.clear();
        self.unsynced = true;
        Ok(())
    }

    /// Makes the entries durable before the header counts them. A start does not compute the slots of a full file, so
    /// they are written before its header too.
    pub(super) fn flush(&mut self, backend: &dyn Backend) -> Result<(), DiskError> {
        self.write_out(backend)?;
        if self.unsynced {
            if self.is_full() {
                self.slots.write(backend, &self.file)?;
            }
            self.file.sync(backend)?;
            self.file.write_header(backend, &self.header)?;
            self.unsynced = false;
        }
        Ok(())
    }

    /// Completes the file for any reader, Apache's too.
    pub(super) fn finish(&mut self, backend: &dyn Backend) -> Result<(), DiskError> {
        self.write_out(backend)?;
        self.slots.write(backend, &self.file)?;
        self.file.sync(backend)?;
        self.file.write_header(backend, &self.header)?;
        self.file.sync(backend)
    }
}

pub(crate) struct SlotTable {
    numbers: Vec<u32>,
    /// Chunks with at least one used slot.
    used: Vec<bool>,
}

impl SlotTable {
    pub(crate) fn new(count: u32) -> Self {
        Self { numbers: vec![0; count as usize], used: vec![false; (count as usize).div_ceil(SLOTS_PER_WRITE)] }
    }

    fn slot_of(&self, key_hash: u32) -> usize {
        key_hash as usize % self.numbers.len()
    }

    fn newest(&self, key_hash: u32) -> u32 {
        self.numbers[self.slot_of(key_hash)]
    }

    pub(crate) fn newest_of(&self, slot: u32) -> u32 {
        self.numbers[slot as usize]
    }

    pub(crate) fn replace(&mut self, key_hash: u32, newest: u32) -> u32 {
        let slot = self.slot_of(key_hash);
        self.used[slot / SLOTS_PER_WRITE] = true;
        std::mem::replace(&mut self.numbers[slot], newest)
    }

    fn write(&self, backend: &dyn Backend, file: &IndexFile) -> Result<(), DiskError> {
        let chunks = self.numbers.chunks(SLOTS_PER_WRITE).enumerate();
        chunks
            .filter(|(chunk, _)| self.used[*chunk])
            .try_for_each(|(chunk, slots)| file.write_slots(backend, chunk, slots))
    }
}
