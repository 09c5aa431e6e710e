//! Finds messages by key. The index returns candidates, and the log decides.

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::properties::{self, name};
use mq_protocol::record::StoredMessage;
use mq_protocol::record_view::RecordView;

use crate::append::has_entry;
use crate::core::StoreCore;
use crate::error::{DiskError, ReadError};
use crate::index::TimeWindow;

/// Which key of a message is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryKeyKind {
    /// The unique key that the producer gave the message.
    Unique,
    /// The unique key, or any word of the message's keys.
    Any,
}

impl QueryKeyKind {
    /// Returns true if the record has this key.
    #[must_use]
    pub fn matches(self, record: &RecordView<'_>, key: &str) -> bool {
        let mut has_key = false;
        record.each_key(|own| has_key |= own == key);
        has_key && (self == Self::Any || properties::find(record.properties, name::UNIQ_KEY) == Some(key))
    }
}

/// The newest messages of a key, in log order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyQueryResult {
    pub records: Vec<Bytes>,
    /// Store time of the last indexed message.
    pub indexed_until: UnixMillis,
    pub indexed_to: LogOffset,
}

impl StoreCore {
    /// Indexes the next part of the visible log. Returns true if there is more to do at once.
    pub(crate) fn advance_index(&self) -> Result<bool, DiskError> {
        self.index.as_ref().map_or(Ok(false), |index| index.advance(self.marks.visible()))
    }

    /// Makes the indexed entries durable.
    pub(crate) fn flush_index(&self) -> Result<(), DiskError> {
        let Some(index) = &self.index else { return Ok(()) };
        let whole_until = index.flush()?;
        self.checkpoints.lock().indexed(whole_until);
        Ok(())
    }

    /// Indexes the rest and completes the files for any reader. Returns false after a disk error; then the next start
    /// derives them.
    pub(crate) fn finish_index(&self) -> bool {
        let Some(index) = &self.index else { return true };
        let finish = || {
            while index.advance(self.marks.visible())? {}
            index.finish()
        };
        match finish() {
            Ok(whole_until) => self.checkpoints.lock().indexed(whole_until),
            Err(error) => {
                tracing::warn!(%error, "the index could not be finished");
                return false;
            }
        }
        true
    }

    pub(crate) fn query(
        &self,
        topic: &str,
        key: &str,
        kind: QueryKeyKind,
        window: TimeWindow,
        max: usize,
    ) -> Result<KeyQueryResult, ReadError> {
        let Some(index) = &self.index else { return Ok(KeyQueryResult::default()) };
        // The result covers everything that was visible when the query arrived.
        let visible = self.marks.visible();
        while index.advance(visible)? {}
        let mut found: Vec<LogOffset> = Vec::new();
        let mut records = Vec::new();
        let indexed = index.find(topic, key, window, |at| {
            // A message with two equal keys is indexed twice.
            if found.last() != Some(&at)
                && let Some(record) = self.read(at)?
                && record.message.topic == topic
                && (window.from..=window.to).contains(&record.store_timestamp)
                && !self.is_deleted(&record)
                && let bytes = self.slice(at, record.size as usize)?
                && RecordView::read(&bytes).is_ok_and(|view| kind.matches(&view, key))
            {
                found.push(at);
                records.push(bytes);
            }
            Ok::<_, ReadError>(records.len() >= max)
        })?;
        records.reverse();
        Ok(KeyQueryResult { records, indexed_until: indexed.time, indexed_to: indexed.offset })
    }

    /// The topic was deleted after the record was written.
    fn is_deleted(&self, record: &StoredMessage) -> bool {
        let message = &record.message;
        has_entry(message.sys_flag) && self.bounds(&message.topic, message.queue_id).min > record.queue_offset
    }
}
