//! Reads the log with single wrong bytes corrected. What an earlier run wrote is compared with its checksums at the
//! first read since the start. The reader of a record handles wider damage.

use std::cell::RefCell;

use bytes::Bytes;
use mq_protocol::ids::LogOffset;
use mq_protocol::record::{MAGIC_V1, MAGIC_V2, PHYSICAL_OFFSET_AT, RecordError, StoredMessage};

use crate::core::StoreCore;
use crate::error::{ChecksumMismatch, DiskError, ReadError};
use crate::record_reader::{LogByteSource, LogScanItem, step};
use crate::store::Store;

/// The head of a record, up to and including its log offset. It must be intact for the record to be found.
const HEAD_BYTES: usize = PHYSICAL_OFFSET_AT + 8;
/// How far before a damaged range to look for the record that reaches into it: twice the longest message with the
/// default `maxMessageSize`.
const MAX_SEARCH_BYTES: u64 = 8 << 20;

impl Store {
    /// Counts the ranges of the log in which reads have found damage since the store was opened, corrected or not.
    #[must_use]
    pub fn damaged_ranges(&self) -> u64 {
        self.0.core.checksums.damaged_count()
    }
}

impl StoreCore {
    /// Reads the record at `at`. `limit` is the end of the readable log. Wider damage is an error for all records that
    /// have bytes in the damaged ranges.
    pub(crate) fn step(&self, at: LogOffset, limit: LogOffset) -> Result<LogScanItem, DiskError> {
        Ok(match self.read_with_damage(at, limit)? {
            (found, damage) if damage.is_empty() => found,
            (_, mut damage) => LogScanItem::Invalid(ReadError::Damaged { at, mismatch: damage.swap_remove(0) }),
        })
    }

    /// Like [`StoreCore::step`], but returns a record next to wider damage if the damage surely belongs to another
    /// record. Readers that skip damaged messages would otherwise lose both.
    pub(crate) fn step_readable(&self, at: LogOffset, limit: LogOffset) -> Result<LogScanItem, DiskError> {
        let (found, damage) = self.read_with_damage(at, limit)?;
        for mismatch in damage {
            if !matches!(&found, LogScanItem::Record(record) if self.belongs_to_other_record(record, &mismatch, limit)?)
            {
                return Ok(LogScanItem::Invalid(ReadError::Damaged { at, mismatch }));
            }
        }
        Ok(found)
    }

    /// Returns true if the damage in a range that this record shares surely belongs to another record, because that one
    /// cannot be read. If all records can be read, the damage lies in bytes that no record's checksum covers, and any
    /// of them may have it.
    fn belongs_to_other_record(
        &self,
        record: &StoredMessage,
        damage: &ChecksumMismatch,
        limit: LogOffset,
    ) -> Result<bool, DiskError> {
        let end = limit.min(damage.at.plus(damage.to - damage.from));
        let Some(mut at) = self.start_of_record_with(damage.at)? else { return Ok(false) };
        let log = CorrectingLogReader { core: self, damage: RefCell::default() };
        while at < end {
            match step(&log, at, limit.0)? {
                LogScanItem::Record(record) => at = at.plus(u64::from(record.size)),
                LogScanItem::Blank(next) => at = next,
                LogScanItem::Invalid(_) => {
                    // Damage that spans the end of this record and the start of the next one destroys the next one's
                    // head.
                    let is_next = at == record.log_offset.plus(u64::from(record.size));
                    return Ok(!is_next || self.start_of_record_with(at)? == Some(at));
                }
            }
        }
        Ok(false)
    }

    /// The last offset up to `at` where a record states that very offset. `None` if there is none close enough.
    pub(crate) fn start_of_record_with(&self, at: LogOffset) -> Result<Option<LogOffset>, DiskError> {
        let from = self.segments.base_of(at.0).max(at.0.saturating_sub(MAX_SEARCH_BYTES));
        let Some(bytes) = self.segments.bytes(from, (at.0 - from) as usize + HEAD_BYTES)? else { return Ok(None) };
        let says_so = |head: &[u8], position: u64| {
            let magic = &head[4..8];
            let is_record = magic == MAGIC_V1.to_be_bytes() || magic == MAGIC_V2.to_be_bytes();
            is_record && head[PHYSICAL_OFFSET_AT..] == position.to_be_bytes()
        };
        let found =
            bytes.windows(HEAD_BYTES).enumerate().rev().find(|(index, head)| says_so(head, from + *index as u64));
        Ok(found.map(|(index, _)| LogOffset(from + index as u64)))
    }

    /// Reads the record at `at` with single wrong bytes corrected, and returns the remaining damage in its ranges.
    pub(crate) fn read_with_damage(
        &self,
        at: LogOffset,
        limit: LogOffset,
    ) -> Result<(LogScanItem, Vec<ChecksumMismatch>), DiskError> {
        let found = step(&*self.segments, at, limit.0)?;
        let is_whole = match &found {
            LogScanItem::Record(record) => self.checksums.check_once(at.0..at.0 + u64::from(record.size))?.is_none(),
            LogScanItem::Blank(_) => true,
            LogScanItem::Invalid(_) => false,
        };
        if is_whole {
            return Ok((found, Vec::new()));
        }
        let log = CorrectingLogReader { core: self, damage: RefCell::default() };
        let found = step(&log, at, limit.0)?;
        Ok((found, log.damage.take()))
    }

    /// Returns bytes of records. They may contain damage that cannot be corrected; [`StoreCore::check`] reports it.
    pub(crate) fn slice(&self, at: LogOffset, bytes: usize) -> Result<Bytes, ReadError> {
        let gone = ReadError::NotARecord { at, reason: RecordError::Short { have: 0, need: bytes } };
        let mut found = self.segments.bytes(at.0, bytes)?.ok_or(gone)?;
        if !self.checksums.is_verified(at.0..at.0 + bytes as u64) {
            self.checksums.correct(at.0, &mut found)?;
        }
        Ok(found)
    }
}

/// The log with single wrong bytes corrected.
struct CorrectingLogReader<'c> {
    core: &'c StoreCore,
    /// Damage in the bytes read so far that could not be corrected.
    damage: RefCell<Vec<ChecksumMismatch>>,
}

impl LogByteSource for CorrectingLogReader<'_> {
    fn segment_bytes(&self) -> u64 {
        self.core.segments.segment_bytes
    }

    fn bytes(&self, at: u64, bytes: usize) -> Result<Option<Bytes>, DiskError> {
        let Some(mut found) = self.core.segments.bytes(at, bytes)? else { return Ok(None) };
        *self.damage.borrow_mut() = self.core.checksums.correct(at, &mut found)?;
        Ok(Some(found))
    }
}
