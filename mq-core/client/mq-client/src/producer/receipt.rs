//! The receipts of sent messages.

use std::fmt;
use std::sync::Arc;

use mq_protocol::ByteString;
use mq_protocol::body::MessageQueue;
use mq_protocol::codes::response;
use mq_protocol::ids::{LogOffset, QueueOffset};

/// How durable a stored message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendStatus {
    /// Stored as durably as the broker's settings demand.
    SendOk,
    /// Stored, but the disk did not confirm in time.
    FlushDiskTimeout,
    /// Stored, but no slave confirmed in time.
    FlushSlaveTimeout,
    /// Stored, but there is no slave where one is required.
    SlaveNotAvailable,
}

impl SendStatus {
    pub(crate) fn from_code(code: i32) -> Option<Self> {
        match code {
            response::SUCCESS => Some(Self::SendOk),
            response::FLUSH_DISK_TIMEOUT => Some(Self::FlushDiskTimeout),
            response::FLUSH_SLAVE_TIMEOUT => Some(Self::FlushSlaveTimeout),
            response::SLAVE_NOT_AVAILABLE => Some(Self::SlaveNotAvailable),
            _ => None,
        }
    }
}

/// Writes the name that Apache's clients and tools use.
impl fmt::Display for SendStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::SendOk => "SEND_OK",
            Self::FlushDiskTimeout => "FLUSH_DISK_TIMEOUT",
            Self::FlushSlaveTimeout => "FLUSH_SLAVE_TIMEOUT",
            Self::SlaveNotAvailable => "SLAVE_NOT_AVAILABLE",
        })
    }
}

/// A stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendReceipt {
    /// How durable the message is.
    pub status: SendStatus,
    /// The client's unique key, which consumers see as the message id.
    pub message_id: ByteString,
    /// Names the stored copy: store address and commit-log offset.
    pub offset_message_id: ByteString,
    /// The queue to which the message was sent.
    pub queue: Arc<MessageQueue>,
    /// The offset that the broker gave the message.
    pub queue_offset: QueueOffset,
    /// The handle with which [`Producer::recall`](super::Producer::recall) recalls a delayed message. Messages with a
    /// delay level have none.
    pub recall_handle: Option<ByteString>,
}

/// A stored half message: invisible until its transaction is ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HalfReceipt {
    /// The producer group, whose clients the broker asks for the verdict.
    pub group: ByteString,
    /// The topic in which it becomes visible.
    pub topic: ByteString,
    /// The client's unique key. Together with the group it identifies the transaction.
    pub message_id: ByteString,
    /// The broker's id of the transaction, or the unique key if the broker gave none.
    pub transaction_id: ByteString,
    /// The broker that has the half message, and that gets the verdict.
    pub broker_name: ByteString,
    /// Its offset in the half queue.
    pub half_offset: QueueOffset,
    /// Its position in the broker's commit log.
    pub log_offset: LogOffset,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The message becomes visible to consumers.
    Commit,
    /// The message is never delivered.
    Rollback,
    /// The outcome is not known yet. The broker asks again later.
    Unknown,
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Commit => "commit",
            Self::Rollback => "rollback",
            Self::Unknown => "unknown",
        })
    }
}
