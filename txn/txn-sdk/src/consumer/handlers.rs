//! The handlers of a consumer, stored as a type-level list. This lets the compiler infer that a spawned consumer is
//! `Send`. A `Vec` of boxed async closures could not promise that.

use std::{fmt::Display, marker::PhantomData};

use mq_client::{ReceivedMessage, property};
use mq_protocol::fingerprint::inbox_fingerprint;
use serde::de::DeserializeOwned;

use super::{AtLeastOnce, DeliveryMode, Inbox};
use crate::database::Database;
use crate::producer::Transaction;

/// A message with its body read as JSON.
#[derive(Clone, Debug)]
pub struct Msg<T> {
    /// The deserialized body.
    pub body: T,
    /// The received message, with its keys, tag, properties and retry count.
    pub message: ReceivedMessage,
}

impl<T> Msg<T> {
    /// Returns a key that all deliveries of this message share: its id, a hyphen and eight hexadecimal digits. The digits are a
    /// fingerprint of topic, tag, keys and body, because Apache's Java client may reuse an id for another message.
    #[must_use]
    pub fn idempotency_key(&self) -> String {
        let message = &self.message;
        let names =
            [&*message.topic, message.tags().unwrap_or_default(), message.property(property::KEYS).unwrap_or_default()];
        format!("{}-{:08x}", message.message_id, inbox_fingerprint(&names.join("\n"), &message.body))
    }
}

/// Why a handler did not take a message.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandlerError {
    /// The consumer has no handler for this topic and tag.
    #[error("no handler for topic {topic} and tag {tag:?}")]
    NoHandler {
        /// The message's topic.
        topic: String,
        /// The message's tag, which may be empty.
        tag: String,
    },
    /// The body is not JSON of the handler's type. The handler did not run.
    #[error("the body is not what the handler expects: {0}")]
    Body(#[from] serde_json::Error),
    /// The handler returned an error with this text.
    #[error("the handler failed: {0}")]
    Failed(String),
}

/// The handlers of a [`Consumer`](super::Consumer). The trait is sealed: each call of `on` or `on_batch` adds one.
pub trait Handlers<M: DeliveryMode>: sealed::Sealed {
    /// Calls the handler that was added at this position. Only a batch handler may get several messages.
    #[doc(hidden)]
    #[allow(async_fn_in_trait, reason = "Send is inferred where the consumer is spawned, from the concrete list")]
    async fn call(
        &self,
        position: usize,
        context: &mut M::Context,
        messages: Vec<ReceivedMessage>,
    ) -> Result<(), HandlerError>;
}

mod sealed {
    pub trait Sealed {}
    impl Sealed for super::NoHandler {}
    impl<F, A, E, R> Sealed for super::HandlerList<F, A, E, R> {}
}

/// The empty list of handlers.
#[derive(Debug)]
pub struct NoHandler;

/// One node of the handler list. The handler `F` takes `A` and fails with `E`. `R` lists the handlers added before it.
pub struct HandlerList<F, A, E, R> {
    pub(super) position: usize,
    pub(super) handler: F,
    pub(super) rest: R,
    pub(super) signature: PhantomData<fn() -> (A, E)>,
}

impl<M: DeliveryMode> Handlers<M> for NoHandler {
    async fn call(&self, _: usize, _: &mut M::Context, _: Vec<ReceivedMessage>) -> Result<(), HandlerError> {
        unreachable!("each subscription has a handler")
    }
}

impl<D, F, A, E, R> Handlers<Inbox<D>> for HandlerList<F, A, E, R>
where
    D: Database,
    F: for<'t> AsyncFn(&'t mut Transaction<D>, A) -> Result<(), E>,
    A: HandlerArgument,
    E: Display,
    R: Handlers<Inbox<D>>,
{
    async fn call(
        &self,
        position: usize,
        tx: &mut Transaction<D>,
        messages: Vec<ReceivedMessage>,
    ) -> Result<(), HandlerError> {
        if position != self.position {
            return self.rest.call(position, tx, messages).await;
        }
        let argument = A::parse(messages)?;
        (self.handler)(tx, argument).await.map_err(failure)
    }
}

impl<F, A, E, R> Handlers<AtLeastOnce> for HandlerList<F, A, E, R>
where
    F: AsyncFn(A) -> Result<(), E>,
    A: HandlerArgument,
    E: Display,
    R: Handlers<AtLeastOnce>,
{
    async fn call(
        &self,
        position: usize,
        context: &mut (),
        messages: Vec<ReceivedMessage>,
    ) -> Result<(), HandlerError> {
        if position != self.position {
            return self.rest.call(position, context, messages).await;
        }
        let argument = A::parse(messages)?;
        (self.handler)(argument).await.map_err(failure)
    }
}

fn failure(error: impl Display) -> HandlerError {
    HandlerError::Failed(error.to_string())
}

/// What a handler gets: one message or a batch.
pub(super) trait HandlerArgument: Sized {
    const IS_BATCH: bool;

    fn parse(messages: Vec<ReceivedMessage>) -> Result<Self, HandlerError>;
}

impl<T: DeserializeOwned> HandlerArgument for Msg<T> {
    const IS_BATCH: bool = false;

    fn parse(messages: Vec<ReceivedMessage>) -> Result<Self, HandlerError> {
        let [message] = messages.try_into().expect("only a batch handler gets several messages");
        parse(message)
    }
}

impl<T: DeserializeOwned> HandlerArgument for Vec<Msg<T>> {
    const IS_BATCH: bool = true;

    fn parse(messages: Vec<ReceivedMessage>) -> Result<Self, HandlerError> {
        messages.into_iter().map(parse).collect()
    }
}

fn parse<T: DeserializeOwned>(message: ReceivedMessage) -> Result<Msg<T>, HandlerError> {
    Ok(Msg { body: message.json()?, message })
}
