//! Infers which consumer owns a queue, and decides from that whether its commit may change the offset.
//!
//! Clients assign queues among themselves and do not tell the broker. Java's and Go's clients also repeat their last
//! commit on a timer, and once more when they lose a queue. So a lower offset alone does not show that somebody wants
//! to go back. The owner is the consumer that last began to pull the queue, sought back in it, or advanced its offset.

use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::topic;

use super::by_queue::GroupQueueMap;

/// Limit of the consumers that are remembered for one queue: its owner and a few predecessors.
const MAX_CONSUMERS: usize = 4;
/// Limit of the tracked queues, because any group name may pull. Beyond it tracking starts over.
const MAX_QUEUES: usize = 500_000;

/// Identifies a consumer by its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerConnectionId(pub(crate) u64);

/// A consumer's commit for one queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OffsetCommit {
    pub(crate) consumer: ConsumerConnectionId,
    pub(crate) offset: QueueOffset,
    pub(crate) rewind: RewindPolicy,
}

/// Whether a commit may lower the offset, as far as the request and the group's membership tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RewindPolicy {
    Never,
    /// The sender has to be known as the owner of the queue.
    IfOwner,
    /// The sender waits for the response, so no timer has sent the commit. It also counts if no consumer is known.
    UnlessDisplaced,
}

/// The effect of an accepted commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OffsetCommitOutcome {
    Unchanged,
    /// The offset is new or higher, or it replaces one beyond the queue's end.
    Stored,
    /// The consumer has gone back in the queue.
    Lowered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OffsetCommitError {
    #[error("an operator has reset the offset; pull the queue again before committing")]
    CrossesReset,
    #[error("the offset is higher already, and only the pull consumer that owns the queue may lower it")]
    NotOwner,
}

#[derive(Clone, Copy, Debug)]
struct QueueConsumerState {
    id: ConsumerConnectionId,
    /// The offset of the last pull since the consumer took the queue.
    last_pull: Option<QueueOffset>,
    /// The lowest offset that the consumer may commit. `None`: it has not read the queue since a reset.
    floor: Option<QueueOffset>,
    /// True if another consumer has become the owner.
    is_displaced: bool,
}

/// The recent consumers of one queue, oldest first.
#[derive(Default)]
pub(super) struct RecentQueueConsumers(Vec<QueueConsumerState>);

impl RecentQueueConsumers {
    /// Notes that a consumer takes the queue and asks for its offset. Its later commits cannot be stale.
    pub(super) fn queried(&mut self, id: ConsumerConnectionId) {
        *self.entry(id) =
            QueueConsumerState { id, last_pull: None, floor: Some(QueueOffset::ZERO), is_displaced: false };
    }

    pub(super) fn pulled(&mut self, id: ConsumerConnectionId, from: QueueOffset) {
        let consumer = self.entry(id);
        consumer.floor = Some(consumer.floor.map_or(from, |floor| floor.min(from)));
        if consumer.last_pull.replace(from).is_none_or(|last| from < last) {
            self.set_owner(id);
        }
    }

    pub(super) fn set_owner(&mut self, id: ConsumerConnectionId) {
        self.0.iter_mut().for_each(|consumer| consumer.is_displaced = consumer.id != id);
    }

    /// Notes an operator's change of the offset. The offsets that consumers hold in memory are stale now.
    pub(super) fn reset(&mut self) {
        self.0.iter_mut().for_each(|consumer| consumer.floor = None);
    }

    pub(super) fn has_pulled(&self, id: ConsumerConnectionId) -> bool {
        self.0.iter().any(|consumer| consumer.id == id && consumer.last_pull.is_some())
    }

    pub(super) fn check(&self, commit: OffsetCommit, is_lower: bool) -> Result<(), OffsetCommitError> {
        match self.0.iter().find(|consumer| consumer.id == commit.consumer) {
            Some(QueueConsumerState { is_displaced: true, floor: None, .. }) => Err(OffsetCommitError::CrossesReset),
            _ if !is_lower => Ok(()),
            None if commit.rewind == RewindPolicy::UnlessDisplaced && self.0.is_empty() => Ok(()),
            Some(QueueConsumerState { is_displaced: false, floor, .. }) if commit.rewind != RewindPolicy::Never => {
                floor.filter(|floor| *floor <= commit.offset).map(drop).ok_or(OffsetCommitError::CrossesReset)
            }
            _ => Err(OffsetCommitError::NotOwner),
        }
    }

    fn entry(&mut self, id: ConsumerConnectionId) -> &mut QueueConsumerState {
        let index = self.0.iter().position(|consumer| consumer.id == id).unwrap_or_else(|| {
            if self.0.len() == MAX_CONSUMERS {
                self.0.remove(self.0.iter().position(|consumer| consumer.is_displaced).unwrap_or(0));
            }
            self.0.push(QueueConsumerState { id, last_pull: None, floor: None, is_displaced: false });
            self.0.len() - 1
        });
        &mut self.0[index]
    }
}

/// The consumers of all queues. They are kept in memory only.
#[derive(Default)]
pub(super) struct QueueConsumerTable {
    pub(super) queues: GroupQueueMap<RecentQueueConsumers>,
    /// The number of queues that were added since the table was empty.
    added: usize,
}

impl QueueConsumerTable {
    pub(super) fn update(
        &mut self,
        group: &str,
        topic: &str,
        queue: QueueId,
        edit: impl FnOnce(&mut RecentQueueConsumers),
    ) {
        if let Some(consumers) = self.queues.get_mut(group, topic, queue) {
            return edit(consumers);
        }
        // Valid names are short, which bounds the size of an entry.
        if topic::check_group(group).is_err() {
            return;
        }
        if self.added == MAX_QUEUES {
            *self = Self::default();
        }
        let mut consumers = RecentQueueConsumers::default();
        edit(&mut consumers);
        self.queues.insert(group, topic, queue, consumers);
        self.added += 1;
    }
}
