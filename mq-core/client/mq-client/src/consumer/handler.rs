//! The interface of the user's handler: it gets a batch of messages and returns an action.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use super::assigned_queue::AssignedQueue;
use super::scheduled::Lease;
use crate::message::ReceivedMessage;

/// What a consumer does with a batch after its handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumeAction {
    /// The batch is done, and the group's offset may move past it.
    Ack,
    /// The handler failed. For concurrent consumers the broker delivers each message again after 10 s, 30 s, 1 min …,
    /// and after the last retry it moves the message to the group's dead-letter topic. Orderly consumers handle the
    /// same batch again after a short pause, before any later one of its queue or key.
    RetryLater,
    /// Like `RetryLater`, with the text of the error. Checkback's brokers keep the text with the message, and `mq
    /// explain` and the list of dead letters show it.
    Failed(String),
    /// The handler failed. Concurrent consumers get the messages again after this delay level (1 to 18). Orderly ones
    /// treat it as `RetryLater`.
    RetryAfterLevel(u8),
    /// One message has failed, and those before it are done. Orderly consumers retry that message alone, and the later ones
    /// wait without using a retry. Concurrent consumers treat it and all later ones as `Failed`.
    FailedAt {
        /// The position of the message in the batch. A position beyond the end means the last message.
        index: usize,
        /// The text of the error.
        error: String,
    },
    /// The handler cannot work at present, for example because its database is down. The consumer handles the messages again
    /// after a short pause, which uses no retry. Orderly consumers acknowledge those before `index`. Concurrent ones postpone all.
    Postpone {
        /// The position of the first postponed message. A position beyond the end means the last message.
        index: usize,
        /// Why the handler cannot work at present.
        reason: String,
    },
    /// One message comes again after a delay, which uses no retry. Those before it are done, and the later ones wait.
    DelayAt {
        /// The position of the message in the batch. A position beyond the end means the last message.
        index: usize,
        /// A consumer that pulls keeps the message in memory meanwhile.
        delay: Duration,
    },
    /// Like `FailedAt`, but no retry can help, so the message becomes a dead letter at once.
    DeadLetterAt {
        /// The position of the message in the batch. A position beyond the end means the last message.
        index: usize,
        /// The text of the error.
        error: String,
    },
}

impl ConsumeAction {
    /// Returns how many messages of a batch precede the one at which the handler has stopped.
    pub(super) fn done(&self, batch: usize) -> usize {
        match self {
            Self::Ack => batch,
            Self::RetryLater | Self::Failed(_) | Self::RetryAfterLevel(_) => 0,
            Self::FailedAt { index, .. }
            | Self::Postpone { index, .. }
            | Self::DelayAt { index, .. }
            | Self::DeadLetterAt { index, .. } => (*index).min(batch - 1),
        }
    }

    pub(super) fn error(&self) -> Option<&str> {
        match self {
            Self::Failed(error)
            | Self::FailedAt { error, .. }
            | Self::DeadLetterAt { error, .. }
            | Self::Postpone { reason: error, .. } => Some(error),
            Self::Ack | Self::RetryLater | Self::RetryAfterLevel(_) | Self::DelayAt { .. } => None,
        }
    }
}

/// A consumer's right to handle a batch.
pub struct QueueOwnership {
    pub(super) claim: Claim,
    pub(super) is_retry: bool,
}

pub(super) enum Claim {
    Queue {
        assigned: Arc<AssignedQueue>,
        needs_lock: bool,
    },
    /// `index` is the position of the batch's first message.
    Lease {
        lease: Arc<Lease>,
        index: usize,
    },
}

impl QueueOwnership {
    /// Says whether this consumer has kept the batch after a failed or postponed attempt.
    #[must_use]
    pub fn is_retry(&self) -> bool {
        self.is_retry
    }

    /// Returns false if the queue was revoked, an orderly consumer has lost its lock, or the batch's invisible time is over.
    #[must_use]
    pub fn is_held(&self) -> bool {
        match &self.claim {
            Claim::Queue { assigned, needs_lock } => {
                !assigned.dropped.is_cancelled() && (!needs_lock || assigned.is_locked())
            }
            Claim::Lease { lease, index } => lease.holds(*index),
        }
    }
}

/// Handles messages. A panic counts as [`ConsumeAction::RetryLater`].
///
/// The batch has one message unless the consumer was built with a larger batch size.
pub trait MessageHandler: Send + Sync + 'static {
    /// Handles one batch.
    fn handle(&self, batch: Vec<ReceivedMessage>) -> impl Future<Output = ConsumeAction> + Send;

    /// Handles a batch that was read from a queue, and not passed in by an operator. The default calls [`Self::handle`].
    /// Override it if batches wait in your handler, and postpone those whose queue is lost before they begin.
    fn handle_owned(
        &self,
        batch: Vec<ReceivedMessage>,
        _ownership: QueueOwnership,
    ) -> impl Future<Output = ConsumeAction> + Send {
        self.handle(batch)
    }
}

impl<F, Fut> MessageHandler for F
where
    F: Fn(Vec<ReceivedMessage>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = ConsumeAction> + Send,
{
    fn handle(&self, batch: Vec<ReceivedMessage>) -> impl Future<Output = ConsumeAction> + Send {
        self(batch)
    }
}

type HandlerFuture = Pin<Box<dyn Future<Output = ConsumeAction> + Send>>;
type HandlerFn = dyn Fn(Vec<ReceivedMessage>, Option<QueueOwnership>) -> HandlerFuture + Send + Sync;

#[derive(Clone)]
pub(super) struct BoxedHandler(Arc<HandlerFn>);

impl BoxedHandler {
    pub(super) fn new(handler: impl MessageHandler) -> Self {
        let handler = Arc::new(handler);
        Self(Arc::new(move |batch, ownership| {
            let handler = handler.clone();
            Box::pin(async move {
                match ownership {
                    Some(ownership) => handler.handle_owned(batch, ownership).await,
                    None => handler.handle(batch).await,
                }
            })
        }))
    }

    pub(super) async fn handle(&self, batch: Vec<ReceivedMessage>, ownership: Option<QueueOwnership>) -> ConsumeAction {
        mq_process::catch_async((self.0)(batch, ownership)).await.unwrap_or_else(|_| {
            tracing::error!("a message handler panicked; its messages will be delivered again");
            ConsumeAction::RetryLater
        })
    }
}
