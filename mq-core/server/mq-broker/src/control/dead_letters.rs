//! The records that close dead letters. The copies of a resend follow their record in one group of the log, so that a
//! crash or failover keeps both or neither.
//!
//! A record only adds to what is closed, so reading one twice changes nothing.

use std::net::SocketAddr;

use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::{MessageArrival, ReadError, Store};
use serde::{Deserialize, Serialize};
use tracing::error;

use super::record::{ControlRecord, DEAD_LETTERS, read_visible, visible_offsets};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeadLetterRecord {
    /// `None`: the record only ends a renewal.
    pub(crate) closed: Option<ClosedDeadLetters>,
    /// The number of copies that follow this record in the log.
    pub(crate) copies: usize,
    /// The records of this queue from `base` on have all states. A renewal moves it to its own first record.
    pub(crate) base: QueueOffset,
    /// True if they include the states that tools have kept before the log had such records.
    pub(crate) is_imported: bool,
}

/// Dead letters of one queue that are resent, or that are dismissed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClosedDeadLetters {
    pub(crate) group: String,
    pub(crate) queue: QueueId,
    pub(crate) state: DeadLetterState,
    /// The first offset of each range, and the offset behind its last.
    pub(crate) ranges: Vec<(QueueOffset, QueueOffset)>,
}

impl DeadLetterRecord {
    pub(crate) const QUEUE: QueueId = DEAD_LETTERS;

    pub(crate) fn message(&self, host: SocketAddr, now: UnixMillis) -> Message {
        ControlRecord::DeadLetters(self.clone()).message(DEAD_LETTERS, host, now)
    }

    /// Returns `None` for every other message.
    pub(crate) fn from_message(message: &Message) -> Option<Self> {
        if message.queue_id != DEAD_LETTERS || message.topic != topic::CONTROL {
            return None;
        }
        match ControlRecord::read(message) {
            Ok(ControlRecord::DeadLetters(record)) => Some(record),
            _ => None,
        }
    }

    pub(crate) fn is_among(arrivals: &[MessageArrival]) -> bool {
        arrivals.iter().any(|arrival| arrival.queue_id == DEAD_LETTERS && arrival.topic == topic::CONTROL)
    }

    /// Returns the offsets of the readable records from `from` on.
    pub(crate) fn offsets(store: &Store, from: QueueOffset) -> impl Iterator<Item = QueueOffset> {
        visible_offsets(store, DEAD_LETTERS, from)
    }

    /// Returns `None` for a record that has expired or is damaged.
    pub(crate) fn read(store: &Store, offset: QueueOffset) -> Result<Option<Self>, ReadError> {
        match read_visible(store, DEAD_LETTERS, offset)? {
            None => Ok(None),
            Some(Ok((_, ControlRecord::DeadLetters(record)))) => Ok(Some(record)),
            Some(other) => {
                let error = other.err().unwrap_or_else(|| "the record has another type".to_owned());
                error!(%offset, error, "a record of closed dead letters is unreadable, so they may be open again");
                Ok(None)
            }
        }
    }
}
