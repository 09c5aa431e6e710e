//! Decides where a message goes when its wait is over: to a queue that consumers read, or to the timers.

use std::fmt;
use std::sync::Arc;

use mq_protocol::body::TopicConfig;
use mq_protocol::ids::{QueueId, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use txn_coordinator::DelayedDeliveryPolicy;

use crate::delivery::deleted_copies::DeletedCopyFilter;
use crate::delivery::timers::{RollWindow, waiting};
use crate::tables::topics::TopicTable;

pub(crate) struct DelayedMessageRouter {
    pub(crate) topics: Arc<TopicTable>,
    /// The length of a timer slot.
    pub(crate) precision_ms: i64,
    pub(crate) window: RollWindow,
    pub(crate) deleted_copies: DeletedCopyFilter,
}

impl DelayedDeliveryPolicy for DelayedMessageRouter {
    /// Makes a waiting message with the bits and the offset of the commit.
    fn delayed(&self, message: Message, due: UnixMillis) -> Message {
        let slot = UnixMillis((due.0 - 1) / self.precision_ms * self.precision_ms);
        Message { sys_flag: message.sys_flag, ..waiting(message, slot, &self.window) }
    }

    fn immediate(&self, message: Message) -> Message {
        let queue_id = match self.topics.get(&message.topic) {
            Some(config) => readable_queue(&config, message.queue_id),
            None if topic::is_system(&message.topic) => message.queue_id,
            // The topic was deleted. If it is created again, it has this queue whatever its size.
            None => QueueId(0),
        };
        Message { queue_id, ..message }
    }

    fn is_deleted(&self, waiting: &StoredMessage) -> bool {
        self.deleted_copies.hides(waiting)
    }

    fn is_queue_removed(&self, message: &Message) -> bool {
        self.topics.get(&message.topic).is_some_and(|config| message.queue_id.0 >= config.read_queue_nums)
    }
}

impl fmt::Debug for DelayedMessageRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DelayedMessageRouter").field("precision_ms", &self.precision_ms).finish_non_exhaustive()
    }
}

/// Returns `queue` if consumers read it, and otherwise a queue that is both read and written. All messages of a removed
/// queue get the same one, so that they keep their order.
pub(crate) fn readable_queue(config: &TopicConfig, queue: QueueId) -> QueueId {
    if queue.0 < config.read_queue_nums {
        return queue;
    }
    QueueId(queue.0 % config.read_queue_nums.min(config.write_queue_nums).max(1))
}
