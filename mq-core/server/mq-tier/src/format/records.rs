//! Steps through the records in bytes of the log or of a block, without copying them.

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::{MAGIC_BLANK, StoredMessage};
use mq_protocol::record_view::RecordView;
use mq_protocol::topic;

use super::codec::{DecodeError, u32_at};
use crate::error::TierError;
use crate::options::LogRules;

#[derive(Clone, Copy)]
pub(crate) struct Record<'b> {
    /// The position in the scanned bytes.
    pub(crate) at: usize,
    pub(crate) view: RecordView<'b>,
    pub(crate) bytes: &'b [u8],
}

impl Record<'_> {
    pub(crate) fn end(&self) -> usize {
        self.at + self.bytes.len()
    }

    /// Decodes the record, which was found in `log`.
    pub(crate) fn decode(&self, log: &Bytes) -> Result<StoredMessage, TierError> {
        StoredMessage::decode(&log.slice(self.at..self.end()))
            .map_err(|error| TierError::Local(format!("the record at {} is invalid: {error}", self.view.log_offset)))
    }
}

/// The records at the front of some bytes. The iterator ends before anything that is not a whole record.
pub(crate) struct Records<'b> {
    bytes: &'b [u8],
    pub(crate) at: usize,
}

impl<'b> Records<'b> {
    pub(crate) fn new(bytes: &'b [u8], at: usize) -> Self {
        Self { bytes, at }
    }

    /// The stated size of what comes next, and whether it is the blank at a segment's end.
    pub(crate) fn next_head(&self) -> Option<(usize, bool)> {
        let size = u32_at(self.bytes, self.at).ok()?;
        Some((size as usize, u32_at(self.bytes, self.at + 4).ok()? == MAGIC_BLANK))
    }

    /// Fails unless the iterator has passed all bytes.
    pub(crate) fn finish(&self) -> Result<(), DecodeError> {
        super::codec::ensure(self.at == self.bytes.len(), "a block has something that is not a record")
    }
}

impl<'b> Iterator for Records<'b> {
    type Item = Record<'b>;

    fn next(&mut self) -> Option<Record<'b>> {
        let rest = &self.bytes[self.at..];
        let view = RecordView::read(rest).ok()?;
        let record = Record { at: self.at, view, bytes: &rest[..view.size as usize] };
        self.at = record.end();
        Some(record)
    }
}

pub(crate) fn not_a_record(at: LogOffset) -> TierError {
    TierError::Local(format!("no record begins at log offset {at}"))
}

/// Checks the log of an object before its upload, and returns its newest store time. `secrets` has the rules if the
/// upload is not encrypted.
pub(crate) fn check_for_upload(
    start: LogOffset,
    log: &Bytes,
    secrets: Option<&dyn LogRules>,
) -> Result<Option<UnixMillis>, TierError> {
    let mut records = Records::new(log, 0);
    let mut newest = None;
    for record in &mut records {
        let at = start.plus(record.at as u64);
        if record.view.log_offset != at {
            return Err(not_a_record(at));
        }
        if let Some(rules) = secrets
            && record.view.topic == topic::CONTROL
            && rules.is_secret(&record.decode(log)?)
        {
            return Err(TierError::Secret { at });
        }
        newest = newest.max(Some(record.view.store_timestamp));
    }
    let rest = log.len() - records.at;
    if rest == 0 || records.next_head() == Some((rest, true)) {
        Ok(newest)
    } else {
        Err(not_a_record(start.plus(records.at as u64)))
    }
}
