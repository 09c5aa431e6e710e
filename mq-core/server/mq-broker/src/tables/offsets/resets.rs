//! An operator's reset of one queue, from the command until a consumer pulls at the new offset.

use mq_protocol::ids::QueueOffset;
use serde::{Deserialize, Serialize};

use super::by_queue::GroupQueueMap;
use super::consumers::ConsumerConnectionId;

pub(crate) type PendingResets = GroupQueueMap<PendingReset>;

/// The contents of `config/offsetResets.json`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct StoredResets {
    pub(super) resets: PendingResets,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingReset {
    pub(super) to: QueueOffset,
    /// Connections do not outlive a master, so a reset is pending again after a restart or failover.
    #[serde(skip)]
    pub(super) state: ResetState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ResetState {
    /// No pull was redirected yet.
    #[default]
    Pending,
    /// This consumer's pull at offset `from` was redirected. The response may still be lost.
    Redirected { consumer: ConsumerConnectionId, from: i64 },
}

impl PendingReset {
    pub(super) fn pending(to: QueueOffset) -> Self {
        Self { to, state: ResetState::Pending }
    }

    /// Returns true if this pull proves that its consumer knows of the reset. It is at the new offset, or the
    /// redirected consumer has chosen another one. A consumer whose response was lost repeats its old offset.
    pub(super) fn is_completed_by(&self, puller: ConsumerConnectionId, offset: i64, has_pulled: bool) -> bool {
        if has_pulled && self.state == ResetState::Pending {
            // This consumer was never redirected. It may have reached the new offset by ordinary pulls, and still
            // buffer the messages that the reset should skip.
            return false;
        }
        let has_moved =
            matches!(self.state, ResetState::Redirected { consumer, from } if consumer == puller && from != offset);
        has_moved || u64::try_from(offset) == Ok(self.to.0)
    }
}
