//! Reads the messages of a queue for operators. It joins no group and commits nothing.

use std::ops::ControlFlow;
use std::sync::Arc;

use mq_client::{ClientError, Filter, PullStatus, ReceivedMessage};
use mq_protocol::body::MessageQueue;
use mq_protocol::ids::{QueueOffset, UnixMillis};

use crate::Admin;

/// Limit of the messages in one pull.
pub(crate) const BATCH: u32 = 32;

impl Admin {
    /// Shows `each` the messages from this offset on, until it breaks or the queue ends. `expected` is the number of
    /// messages that the caller expects to need, so that no pull fetches far more.
    pub async fn scan(
        &self,
        queue: &MessageQueue,
        mut from: QueueOffset,
        filter: &Filter,
        expected: u32,
        mut each: impl FnMut(ReceivedMessage) -> ControlFlow<()>,
    ) -> Result<(), ClientError> {
        let queue = Arc::new(queue.clone());
        loop {
            let pulled = self.0.peek(&queue, from, expected.clamp(1, BATCH), filter).await?;
            let is_last = pulled.status == PullStatus::NoNewMessage || pulled.next <= from;
            if pulled.messages.into_iter().try_for_each(&mut each).is_break() || is_last {
                return Ok(());
            }
            from = pulled.next;
        }
    }

    /// Returns the message at this offset of a queue, if it is on disk.
    pub async fn message_in(
        &self,
        queue: &MessageQueue,
        offset: QueueOffset,
    ) -> Result<Option<ReceivedMessage>, ClientError> {
        Ok(self.0.peek(&Arc::new(queue.clone()), offset, 1, &Filter::all()).await?.messages.pop())
    }

    /// Returns the offset of the first message that was stored at this time or later.
    pub async fn offset_at(&self, queue: &MessageQueue, time: UnixMillis) -> Result<QueueOffset, ClientError> {
        self.0.offset_at(queue, time).await
    }
}
