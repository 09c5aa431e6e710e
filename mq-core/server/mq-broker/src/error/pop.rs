//! Errors of pops and acknowledgements.

use std::time::Duration;

use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::pop::MAX_MESSAGES;
use mq_store::QueueBounds;

use super::{BrokerError, ErrorKind};

impl BrokerError {
    pub(crate) fn poll_too_late() -> Self {
        Self::new(ErrorKind::PollTimeout, "the client's wait had ended when the request arrived; compare the clocks")
    }

    pub(crate) fn too_many_to_pop(requested: i32) -> Self {
        Self::new(
            ErrorKind::InvalidArgument,
            format!("{requested} messages are requested, one pop returns at most {MAX_MESSAGES}"),
        )
    }

    pub(crate) fn invisible_time(millis: i64, limit: Duration) -> Self {
        let message = match (millis, limit.as_millis()) {
            (..0, _) => format!("invisibleTime={millis} is negative"),
            (_, limit) => {
                format!("invisibleTime={millis} is longer than the limit of {limit} ms; change it again in time")
            }
        };
        Self::new(ErrorKind::InvalidArgument, message)
    }

    pub(crate) fn too_many_acknowledgements(entries: usize, limit: usize) -> Self {
        Self::new(
            ErrorKind::InvalidArgument,
            format!("the batch has {entries} entries of acknowledgements, the limit is {limit}; send it in parts"),
        )
    }

    pub(crate) fn too_many_acknowledged(limit: usize) -> Self {
        let message = format!("the batch acknowledges more than {limit} messages, its limit; send it in parts");
        Self::new(ErrorKind::InvalidArgument, message)
    }

    pub(crate) fn nothing_to_acknowledge() -> Self {
        Self::new(ErrorKind::MessageNotFound, "the batch acknowledges nothing")
    }

    pub(crate) fn unknown_mark(mark: &str) -> Self {
        Self::new(
            ErrorKind::InvalidArgument,
            format!("r={mark} is not 0, 1 or 2 (the topic, its retry topic, its newer one)"),
        )
    }

    pub(crate) fn no_queue_to_acknowledge(topic: &str, queue_id: i32, queues: u32) -> Self {
        Self::invalid_message(format!("topic[{topic}] has {queues} queues, there is no queue {queue_id}"))
    }

    pub(crate) fn no_message_in_queue(topic: &str, queue_id: QueueId, offset: i64, bounds: QueueBounds) -> Self {
        let QueueBounds { min, max } = bounds;
        Self::new(
            ErrorKind::MessageNotFound,
            format!("topic[{topic}] queue {queue_id} holds {min} to {max}, not offset {offset}"),
        )
    }

    pub(crate) fn offset_not_in_pop(topic: &str, queue_id: QueueId, offset: QueueOffset) -> Self {
        Self::invalid_message(format!(
            "offset {offset} of topic[{topic}] queue {queue_id} was not delivered by that pop"
        ))
    }

    pub(crate) fn invisible_time_expired(topic: &str, offset: QueueOffset) -> Self {
        Self::new(
            ErrorKind::MessageNotFound,
            format!(
                "the time of offset {offset} of topic[{topic}] has expired, or the message was popped more than 24 \
                 hours ago: it will be delivered again"
            ),
        )
    }

    /// Rejects a receipt handle that can never count again.
    pub(crate) fn invalid_receipt(reason: impl std::fmt::Display) -> Self {
        Self::new(ErrorKind::MessageNotFound, format!("the receipt handle is invalid: {reason}"))
    }

    pub(crate) fn no_revive_queue(queue: u32) -> Self {
        Self::new(
            ErrorKind::InvalidArgument,
            format!("the receipt handle names revive queue {queue}, which is not here"),
        )
    }

    pub(crate) fn retry_topics_are_pulled(topic: &str) -> Self {
        Self::new(
            ErrorKind::PermissionDenied,
            format!("topic[{topic}] is a retry topic: its request mode cannot be set"),
        )
    }
}
