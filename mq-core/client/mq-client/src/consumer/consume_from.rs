//! Decides where a group begins in a queue that it has not read before.

use mq_protocol::ByteString;
use mq_protocol::body::{ConsumeFromWhere, MessageQueue};
use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_protocol::topic;

use crate::client::ClientInner;
use crate::error::ClientError;

/// Where a group begins in a queue for which it has no offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsumeFrom {
    /// After the last message. A broker may still start a new group at the beginning of a young queue.
    #[default]
    Last,
    /// At the oldest message that the broker still has.
    First,
    /// At the first message that was stored at this time or later.
    Time(UnixMillis),
}

impl ConsumeFrom {
    pub(super) fn to_wire(self) -> ConsumeFromWhere {
        match self {
            Self::Last => ConsumeFromWhere::ConsumeFromLastOffset,
            Self::First => ConsumeFromWhere::ConsumeFromFirstOffset,
            Self::Time(_) => ConsumeFromWhere::ConsumeFromTimestamp,
        }
    }

    pub(super) async fn first_position(
        self,
        client: &ClientInner,
        queue: &MessageQueue,
    ) -> Result<QueueOffset, ClientError> {
        match self {
            // A group must read all messages of its own retry topic.
            _ if topic::is_retry(&queue.topic) => client.min_offset(queue).await,
            Self::Last => client.max_offset(queue).await,
            Self::First => client.min_offset(queue).await,
            Self::Time(time) => client.offset_at(queue, time).await,
        }
    }

    /// Returns the group's committed offset, or the one at which it begins. Unlike `committed`, this query tells the
    /// broker that the consumer takes the queue.
    pub(super) async fn position(
        self,
        client: &ClientInner,
        group: &ByteString,
        queue: &MessageQueue,
    ) -> Result<QueueOffset, ClientError> {
        match client.start_offset(group, queue).await? {
            Some(offset) => Ok(offset),
            None => self.first_position(client, queue).await,
        }
    }
}
