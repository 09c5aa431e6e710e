//! The interface of the user's handler: it gets a batch of messages and returns an action.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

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
}

/// Handles messages. A panic counts as [`ConsumeAction::RetryLater`].
///
/// The batch has one message unless the consumer was built with a larger batch size.
pub trait MessageHandler: Send + Sync + 'static {
    /// Handles one batch. The action applies to all of its messages.
    fn handle(&self, batch: Vec<ReceivedMessage>) -> impl Future<Output = ConsumeAction> + Send;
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

#[derive(Clone)]
pub(super) struct BoxedHandler(Arc<dyn Fn(Vec<ReceivedMessage>) -> HandlerFuture + Send + Sync>);

impl BoxedHandler {
    pub(super) fn new(handler: impl MessageHandler) -> Self {
        let handler = Arc::new(handler);
        Self(Arc::new(move |batch| {
            let handler = handler.clone();
            Box::pin(async move { handler.handle(batch).await })
        }))
    }

    pub(super) async fn handle(&self, batch: Vec<ReceivedMessage>) -> ConsumeAction {
        mq_process::catch_async((self.0)(batch)).await.unwrap_or_else(|_| {
            tracing::error!("a message handler panicked; its messages will be delivered again");
            ConsumeAction::RetryLater
        })
    }
}
