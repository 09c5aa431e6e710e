//! Reads consume queues. An entry from an earlier run is compared with its record before its first use since the start.
//! A damaged entry is derived from the log again.
//!
//! An entry is cheap to derive, but a wrong one does harm: a wrong place or size cuts a message out of its neighbours,
//! and a wrong tags code hides a message from its consumers.

use mq_protocol::ids::QueueOffset;
use mq_protocol::record::StoredMessage;
use mq_protocol::record_view::RecordView;
use smallvec::SmallVec;

use crate::append::has_entry;
use crate::core::StoreCore;
use crate::error::{DiskError, ReadError};
use crate::queue::{ConsumeQueue, QueueEntry};
use crate::record_reader::{LogScanItem, skip_unwanted};
use crate::skipped_ranges;

const BATCH_ENTRIES: usize = 64;
/// How much of the log is searched for the record of a damaged entry. A busy broker writes this much in some seconds.
const MAX_SEARCH_BYTES: u64 = 256 << 20;
/// How many entries before a damaged one are searched for an intact one. They span more than one disk page.
const ENTRIES_BEFORE: usize = 1024;

impl StoreCore {
    /// Calls `each` with up to `count` entries from `from` on, and returns their number. Stops before an entry that
    /// cannot be used. A call that starts at that entry returns the error.
    pub(crate) fn scan(
        &self,
        queue: &ConsumeQueue,
        from: QueueOffset,
        count: usize,
        mut each: impl FnMut(QueueEntry),
    ) -> Result<usize, ReadError> {
        if queue.are_verified(from, count) {
            return Ok(queue.scan(from, count, each)?);
        }
        let end = queue.bounds().1;
        let count = end.0.saturating_sub(from.0).min(count.min(BATCH_ENTRIES) as u64);
        // Verification reads every record, whatever the reader's filter accepts.
        self.prefetch_records(queue, from, count as usize, &|_| true);
        let mut entries: SmallVec<[QueueEntry; BATCH_ENTRIES]> = SmallVec::new();
        for offset in (from.0..).map(QueueOffset).take(count as usize) {
            match self.entry_in(queue, offset) {
                Ok(Some(entry)) => entries.push(entry),
                Ok(None) => break,
                Err(error) if entries.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        let found = entries.len();
        entries.into_iter().for_each(&mut each);
        Ok(found)
    }

    /// Reads one entry of a queue. `None` outside of its bounds.
    pub(crate) fn entry_in(&self, queue: &ConsumeQueue, offset: QueueOffset) -> Result<Option<QueueEntry>, ReadError> {
        let (min, max) = queue.bounds();
        if !(min..max).contains(&offset) {
            return Ok(None);
        }
        if queue.are_verified(offset, 1) {
            let mut found = None;
            queue.scan(offset, 1, |entry| found = Some(entry))?;
            return Ok(found);
        }
        let entry = self.verified_entry(queue, offset)?;
        // A damaged range is compared and corrected at each read, which may wait for the disk.
        if self.checksums.is_verified(entry.log_offset.0..entry.end().0) {
            queue.set_verified(offset);
        }
        Ok(Some(entry))
    }

    /// Returns the entry as its record states it. An entry that leads to a damaged record stays unchanged, because the
    /// reader of the record finds the damage and handles it.
    fn verified_entry(&self, queue: &ConsumeQueue, offset: QueueOffset) -> Result<QueueEntry, ReadError> {
        let stored = queue.loaded(offset)?;
        let mut leads_to_damage = None;
        if let Some(entry) = stored {
            match self.step_to(entry)? {
                _ if self.is_removed(entry) => return Ok(entry),
                Some(LogScanItem::Record(record)) if is_record_of(&record, queue, offset) => {
                    return Ok(self.derive_entry(queue, offset, stored, &record)?);
                }
                Some(LogScanItem::Record(record))
                    if skipped_ranges::is_skipped_range(&record) && skipped_ranges::entry_of(&record) == entry =>
                {
                    return Ok(entry);
                }
                Some(LogScanItem::Invalid(ReadError::Damaged { .. })) => return Ok(entry),
                Some(LogScanItem::Invalid(_)) => leads_to_damage = stored,
                Some(LogScanItem::Record(_) | LogScanItem::Blank(_)) | None => {}
            }
        }
        let record = match self.search(queue, offset) {
            Err(error) if let Some(damaged) = error.damaged_at() => {
                // Without a checksum, a damaged record looks like a damaged entry. The search shows that the log is
                // damaged.
                if let Some(entry) = leads_to_damage.filter(|entry| entry.log_offset >= damaged) {
                    return Ok(entry);
                }
                None
            }
            found => found?,
        };
        match record {
            Some(record) => Ok(self.derive_entry(queue, offset, stored, &record)?),
            None => Err(ReadError::Entry { topic: queue.topic.clone(), queue_id: queue.id, offset }),
        }
    }

    /// Derives the entry from its record, and replaces the stored entry if it differs.
    fn derive_entry(
        &self,
        queue: &ConsumeQueue,
        offset: QueueOffset,
        stored: Option<QueueEntry>,
        record: &StoredMessage,
    ) -> Result<QueueEntry, DiskError> {
        let stored_code = stored.map(|entry| entry.tags_code).filter(|code| self.rules.fits(*code, record));
        let tags_code = stored_code.unwrap_or_else(|| self.rules.tags_code(&record.message, record.store_timestamp));
        let entry = QueueEntry { log_offset: record.log_offset, size: record.size, tags_code };
        if stored != Some(entry) {
            let topic = &queue.topic;
            let queue_id = queue.id.0;
            tracing::error!(%topic, queue = queue_id, %offset, "a queue entry was damaged and is derived from the log again");
            queue.replace(offset, entry)?;
        }
        Ok(entry)
    }

    /// Reads the record that the entry points to. `None` outside of the visible log.
    fn step_to(&self, entry: QueueEntry) -> Result<Option<LogScanItem>, DiskError> {
        let visible = self.marks.visible();
        let is_in_log = (self.segments.min()..visible).contains(&entry.log_offset);
        is_in_log.then(|| self.step(entry.log_offset, visible)).transpose()
    }

    /// The log file with the entry's record was removed since the start.
    fn is_removed(&self, entry: QueueEntry) -> bool {
        (self.log_min_at_start..self.segments.min()).contains(&entry.log_offset)
    }

    /// Searches the record of an offset, starting at the nearest earlier record. Fails if the log is damaged there.
    fn search(&self, queue: &ConsumeQueue, offset: QueueOffset) -> Result<Option<StoredMessage>, ReadError> {
        let mut at = self.segments.min();
        for before in (queue.bounds().0.0..offset.0).rev().map(QueueOffset).take(ENTRIES_BEFORE) {
            if let Some(entry) = queue.loaded(before)?
                && let Some(LogScanItem::Record(record)) = self.step_to(entry)?
                && is_record_of(&record, queue, before)
            {
                at = record.log_offset.plus(u64::from(record.size));
                break;
            }
        }
        let limit = self.marks.visible().min(at.plus(MAX_SEARCH_BYTES));
        let is_of_topic = |record: &RecordView<'_>| record.topic == &*queue.topic;
        while at < limit {
            if let Some(next) = skip_unwanted(&*self.segments, at, limit.0, is_of_topic) {
                at = next;
                continue;
            }
            match self.step(at, limit)? {
                LogScanItem::Record(record) if is_record_of(&record, queue, offset) => return Ok(Some(record)),
                LogScanItem::Record(record) => at = at.plus(u64::from(record.size)),
                LogScanItem::Blank(next) => at = next,
                LogScanItem::Invalid(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

fn is_record_of(record: &StoredMessage, queue: &ConsumeQueue, offset: QueueOffset) -> bool {
    let StoredMessage { message, queue_offset, .. } = record;
    let is_in_queue = message.topic == queue.topic && message.queue_id == queue.id && has_entry(message.sys_flag);
    is_in_queue && *queue_offset == offset
}
