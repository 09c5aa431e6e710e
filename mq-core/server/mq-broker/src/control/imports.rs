//! Appends the timers of a drained broker with their cursor, so that a crash or failover keeps both or neither.

use std::net::SocketAddr;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::{AppendError, AppendPriority, ReadError, Store};
use serde::{Deserialize, Serialize};

use super::record::{ControlRecord, IMPORTS};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimerImportRecord {
    pub(crate) source: String,
    /// The timers whose first record lies below this offset of the source's log are imported.
    pub(crate) cursor: LogOffset,
    /// The number of timers that follow this record in the log.
    pub(crate) timers: usize,
}

impl TimerImportRecord {
    pub(crate) fn append(
        self,
        store: &Store,
        mut group: Vec<Message>,
        host: SocketAddr,
        now: UnixMillis,
    ) -> Result<(), AppendError> {
        assert_eq!(self.timers, group.len(), "recovery finds the end of the group by this number");
        group.insert(0, ControlRecord::TimersImported(self).message(IMPORTS, host, now));
        store.check_reserve(AppendPriority::Send, group.iter().map(Message::record_bytes).sum())?;
        store.append(&[group]).map(drop)
    }

    /// Returns the last visible record, unless it has expired.
    pub(crate) fn last(store: &Store) -> Result<Option<Self>, ReadError> {
        let bounds = store.queue_bounds(topic::CONTROL, IMPORTS);
        if bounds.min >= bounds.max {
            return Ok(None);
        }
        let Some(entry) = store.entry(topic::CONTROL, IMPORTS, QueueOffset(bounds.max.0 - 1))? else { return Ok(None) };
        Ok(store.read(entry.log_offset)?.and_then(|stored| Self::read(&stored.message)))
    }

    /// Returns `None` for every other message.
    pub(crate) fn read(message: &Message) -> Option<Self> {
        if message.queue_id != IMPORTS || message.topic != topic::CONTROL {
            return None;
        }
        match ControlRecord::read(message) {
            Ok(ControlRecord::TimersImported(record)) => Some(record),
            _ => None,
        }
    }
}
