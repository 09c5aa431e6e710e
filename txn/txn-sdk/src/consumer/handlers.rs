//! The handlers of a consumer as a list of types: no boxing, so that a spawned consumer is `Send` by inference (a boxed
//! async closure could not promise it).

use std::{fmt::Display, marker::PhantomData};

use mq_client::ReceivedMessage;
use serde::de::DeserializeOwned;

use crate::database::Database;
use crate::producer::Transaction;

/// A message with its body read as JSON.
#[derive(Clone, Debug)]
pub struct Msg<T> {
    /// The deserialized body.
    pub body: T,
    /// Everything else about it: keys, tags, properties, deliveries before this one.
    pub message: ReceivedMessage,
}

/// Why a handler did not take a message.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandlerError {
    /// The consumer has no handler for this topic.
    #[error("no handler for topic {0}")]
    NoHandler(String),
    /// The body is not JSON of the handler's type. The handler did not run.
    #[error("the body is not what the handler expects: {0}")]
    Body(#[from] serde_json::Error),
    /// The handler returned an error with this text.
    #[error("the handler failed: {0}")]
    Failed(String),
}

/// A list of handlers. Sealed: it grows by [`Consumer::on`](super::Consumer::on) and
/// [`Consumer::on_batch`](super::Consumer::on_batch).
pub trait Handlers<D: Database>: sealed::Sealed {
    #[doc(hidden)]
    fn topics(&self) -> Vec<String>;
    #[doc(hidden)]
    fn takes_batches(&self, topic: &str) -> bool;
    /// Handles one or more messages of one topic.
    #[doc(hidden)]
    #[allow(async_fn_in_trait, reason = "Send is inferred where the consumer is spawned, from the concrete list")]
    async fn handle(&self, tx: &mut Transaction<D>, messages: Vec<ReceivedMessage>) -> Result<(), HandlerError>;
}

mod sealed {
    pub trait Sealed {}
    impl Sealed for super::NoHandler {}
    impl<F, T, R> Sealed for super::TopicHandler<F, T, R> {}
    impl<F, T, R> Sealed for super::BatchHandler<F, T, R> {}
}

/// The empty list.
#[derive(Debug)]
pub struct NoHandler;

/// One handler before the others.
pub struct TopicHandler<F, T, R> {
    pub(crate) topic: String,
    pub(crate) handler: F,
    pub(crate) rest: R,
    pub(crate) body: PhantomData<fn() -> T>,
}

/// One batch handler before the others.
pub struct BatchHandler<F, T, R>(pub(crate) TopicHandler<F, T, R>);

impl<D: Database> Handlers<D> for NoHandler {
    fn topics(&self) -> Vec<String> {
        Vec::new()
    }

    fn takes_batches(&self, _: &str) -> bool {
        false
    }

    async fn handle(&self, _: &mut Transaction<D>, messages: Vec<ReceivedMessage>) -> Result<(), HandlerError> {
        Err(HandlerError::NoHandler(messages[0].topic.to_string()))
    }
}

impl<D, F, T, E, R> Handlers<D> for TopicHandler<F, (T, E), R>
where
    D: Database,
    F: for<'t> AsyncFn(&'t mut Transaction<D>, Msg<T>) -> Result<(), E>,
    T: DeserializeOwned,
    E: Display,
    R: Handlers<D>,
{
    fn topics(&self) -> Vec<String> {
        let mut topics = self.rest.topics();
        topics.push(self.topic.clone());
        topics
    }

    fn takes_batches(&self, topic: &str) -> bool {
        self.rest.takes_batches(topic)
    }

    async fn handle(&self, tx: &mut Transaction<D>, messages: Vec<ReceivedMessage>) -> Result<(), HandlerError> {
        if *messages[0].topic != *self.topic {
            return self.rest.handle(tx, messages).await;
        }
        for message in messages {
            let message = parse(message)?;
            (self.handler)(&mut *tx, message).await.map_err(|error| HandlerError::Failed(error.to_string()))?;
        }
        Ok(())
    }
}

impl<D, F, T, E, R> Handlers<D> for BatchHandler<F, (T, E), R>
where
    D: Database,
    F: for<'t> AsyncFn(&'t mut Transaction<D>, Vec<Msg<T>>) -> Result<(), E>,
    T: DeserializeOwned,
    E: Display,
    R: Handlers<D>,
{
    fn topics(&self) -> Vec<String> {
        let mut topics = self.0.rest.topics();
        topics.push(self.0.topic.clone());
        topics
    }

    fn takes_batches(&self, topic: &str) -> bool {
        topic == self.0.topic || self.0.rest.takes_batches(topic)
    }

    async fn handle(&self, tx: &mut Transaction<D>, messages: Vec<ReceivedMessage>) -> Result<(), HandlerError> {
        if *messages[0].topic != *self.0.topic {
            return self.0.rest.handle(tx, messages).await;
        }
        let batch = messages.into_iter().map(parse).collect::<Result<Vec<Msg<T>>, _>>()?;
        (self.0.handler)(tx, batch).await.map_err(|error| HandlerError::Failed(error.to_string()))
    }
}

fn parse<T: DeserializeOwned>(message: ReceivedMessage) -> Result<Msg<T>, HandlerError> {
    Ok(Msg { body: message.json()?, message })
}
