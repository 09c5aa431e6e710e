//! The clients' record of a crash test: what they sent, what was acknowledged, and what they read.

use std::collections::{BTreeMap, BTreeSet};

use mq_protocol::ids::{LogOffset, QueueOffset};

use super::plan::MessageId;

/// A position in the topic: (queue, offset).
pub type QueuePosition = (u32, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HalfReceipt {
    pub half_offset: QueueOffset,
    pub log_offset: LogOffset,
}

#[derive(Clone, Debug, Default)]
pub struct ClientHistory {
    /// Written to a socket. May be stored or not.
    pub attempted: BTreeSet<MessageId>,
    /// Acknowledged plain messages with their positions.
    pub stored: BTreeMap<MessageId, QueuePosition>,
    pub half_messages: BTreeMap<MessageId, HalfReceipt>,
    /// Acknowledged verdicts. True is a commit.
    pub ended: BTreeMap<MessageId, bool>,
    /// Verdicts without a response when the connection broke. They are sent again on the next one.
    pub unacknowledged: BTreeMap<MessageId, HalfReceipt>,
    /// The number of requests that were rejected, by response code.
    pub rejected: BTreeMap<i32, u64>,
    pub checks: u64,
    /// Messages that consumers read during the load.
    pub read: BTreeMap<QueuePosition, MessageId>,
    /// Things that must never happen: invalid responses, and bodies that nobody sent.
    pub unexpected: Vec<String>,
}

impl ClientHistory {
    pub fn merge(&mut self, other: Self) {
        self.attempted.extend(other.attempted);
        self.stored.extend(other.stored);
        self.half_messages.extend(other.half_messages);
        self.ended.extend(other.ended);
        self.unacknowledged.extend(other.unacknowledged);
        for (code, count) in other.rejected {
            *self.rejected.entry(code).or_default() += count;
        }
        self.checks += other.checks;
        for (position, id) in other.read {
            if let Some(before) = self.read.insert(position, id)
                && before != id
            {
                self.unexpected.push(format!("{position:?} was read as {before} and then as {id}"));
            }
        }
        self.unexpected.extend(other.unexpected);
    }
}
