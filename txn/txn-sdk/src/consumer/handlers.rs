//! What a handler gets and returns. Handlers are boxed, so that a consumer's type does not depend on them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mq_client::{ReceivedMessage, property};
use mq_protocol::fingerprint::inbox_fingerprint;
use serde::de::DeserializeOwned;

use super::outcome::{self, MAX_RETRY_DELAY, PermanentError, RetryAfter};
use super::{AtLeastOnce, Consumer, DeliveryMode, DeliveryResult, Inbox, Subscription};
use crate::database::Database;
use crate::producer::Transaction;

/// What a handler returns: an `anyhow::Result<()>`.
///
/// `?` converts other errors, so wrap a call that returns `sqlx::Result` as `Ok(call().await?)`.
pub type HandlerResult = anyhow::Result<()>;

/// A message with its body read as JSON, or with its [`RawBody`].
#[derive(Clone, Debug)]
pub struct Msg<T> {
    /// The deserialized body.
    pub body: T,
    /// The received message, with its keys, tag, properties and retry count. The property `__SHARDINGKEY` has its
    /// order key.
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

/// A body as it was sent. Take a `Msg<RawBody>` to decode another format than JSON, such as Protobuf.
#[derive(Clone, Debug)]
pub struct RawBody(pub Bytes);

#[diagnostic::on_unimplemented(note = "derive `serde::Deserialize` for a body in JSON, or take `Msg<RawBody>`")]
pub trait FromBody: Sized + Send + 'static {
    fn decode(message: ReceivedMessage) -> serde_json::Result<Msg<Self>>;
}

impl<T: DeserializeOwned + Send + 'static> FromBody for T {
    fn decode(message: ReceivedMessage) -> serde_json::Result<Msg<Self>> {
        Ok(Msg { body: message.json()?, message })
    }
}

impl FromBody for RawBody {
    fn decode(message: ReceivedMessage) -> serde_json::Result<Msg<Self>> {
        Ok(Msg { body: Self(message.body.clone()), message })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum HandlerError {
    #[error("no handler for topic {topic} and tag {tag:?}")]
    NoHandler { topic: String, tag: String },
    #[error("the body is not what the handler expects: {0}")]
    Body(#[from] serde_json::Error),
    #[error("the handler failed: {}", with_causes(.0))]
    Failed(anyhow::Error),
    #[error("the handler took longer than {0:?}: see Inbox::handler_timeout")]
    Timeout(std::time::Duration),
}

impl HandlerError {
    /// Returns the result that the handler has asked for.
    pub(super) fn chosen_result(&self) -> Option<DeliveryResult> {
        let Self::Failed(error) = self else { return None };
        match outcome::find(error) {
            Some(RetryAfter(delay)) => Some(DeliveryResult::RetryAfter((*delay).min(MAX_RETRY_DELAY))),
            None => outcome::find::<PermanentError>(error).map(|_| DeliveryResult::DeadLetter(self.to_string())),
        }
    }
}

/// Prints each cause once. The errors of sqlx and sea-orm have their source in their own text.
fn with_causes(error: &anyhow::Error) -> String {
    let mut texts: Vec<_> = error.chain().map(ToString::to_string).collect();
    texts.dedup_by(|cause, outer| outer.contains(cause.as_str()));
    texts.join(": ")
}

/// Names a handler's future, so that it must be `Send`. `AsyncFnOnce` cannot say that, but it infers a closure's arguments.
pub trait HandlerFn<'t, Arguments>: Clone + Send + Sync + 'static {
    fn start(self, arguments: Arguments) -> BoxFuture<'t, HandlerResult>;
}

macro_rules! impl_handler_fn {
    ($($value:ident: $type:ident),+) => {
        impl<'t, F, Fut, $($type),+> HandlerFn<'t, ($($type,)+)> for F
        where
            F: FnOnce($($type),+) -> Fut + Clone + Send + Sync + 'static,
            Fut: Future<Output = HandlerResult> + Send + 't,
        {
            fn start(self, ($($value,)+): ($($type,)+)) -> BoxFuture<'t, HandlerResult> {
                Box::pin(self($($value),+))
            }
        }
    };
}
impl_handler_fn!(a: A);
impl_handler_fn!(a: A, b: B);
impl_handler_fn!(a: A, b: B, c: C);

/// A handler with its state and its decoder. `C` is its transaction, or `()`.
pub struct BoxedHandler<C>(pub(super) Box<HandlerCall<C>>);

type HandlerCall<C> = dyn Fn(&mut C, Vec<ReceivedMessage>) -> BoxFuture<'_, Result<(), HandlerError>> + Send + Sync;

impl<M: DeliveryMode, S: Clone + Send + Sync + 'static> Consumer<M, S> {
    fn with_handler<T: FromBody, F>(mut self, subscription: Subscription, takes_batches: bool, start: F) -> Self
    where
        F: for<'t> FnOnce(&'t S, &'t mut M::Context, Vec<Msg<T>>) -> BoxFuture<'t, HandlerResult>,
        F: Clone + Send + Sync + 'static,
    {
        let state = self.state.clone();
        self.subscriptions.add(subscription, takes_batches);
        self.handlers.push(BoxedHandler(Box::new(move |context, messages| {
            let state = state.clone();
            let start = start.clone();
            let batch: Result<Vec<_>, _> = messages.into_iter().map(T::decode).collect();
            Box::pin(async move { start(&state, context, batch?).await.map_err(HandlerError::Failed) })
        })));
        self
    }
}

/// Defines `on` and `on_batch` for handlers that take these arguments before their messages.
macro_rules! handler_methods {
    (|$state:pat_param, $context:pat_param| $($value:expr => $type:ty),*) => {
        /// Handles the messages of a topic, or those with [certain tags](Subscription::tags). `Ok` acknowledges the message.
        /// After an error or a panic it is [retried](Consumer::max_retries). [`Consumer`] shows how to write a handler.
        pub fn on<T: FromBody, F>(self, subscription: impl Into<Subscription>, handler: F) -> Self
        where
            F: for<'t> AsyncFnOnce($($type,)* Msg<T>) -> HandlerResult + for<'t> HandlerFn<'t, ($($type,)* Msg<T>,)>,
        {
            self.with_handler::<T, _>(subscription.into(), false, move |$state, $context, mut batch| {
                handler.start(($($value,)* batch.remove(0),))
            })
        }

        /// Handles 1 to [`max_batch`](Consumer::max_batch) messages in one call, and with an inbox in one transaction. Set
        /// [`linger`](Consumer::linger) to wait for more. A failed batch is split until the bad message is alone, so the handler
        /// gets the others again. Only the bad message uses a retry. A batch may mix order keys, and keeps the order of each.
        pub fn on_batch<T: FromBody, F>(self, subscription: impl Into<Subscription>, handler: F) -> Self
        where
            F: for<'t> AsyncFnOnce($($type,)* Vec<Msg<T>>) -> HandlerResult,
            F: for<'t> HandlerFn<'t, ($($type,)* Vec<Msg<T>>,)>,
        {
            self.with_handler(subscription.into(), true, move |$state, $context, batch| handler.start(($($value,)* batch,)))
        }
    };
}

impl<D: Database> Consumer<Inbox<D>> {
    handler_methods!(|(), tx| tx => &'t mut Transaction<D>);
}

impl<D: Database, S: Send + Sync + 'static> Consumer<Inbox<D>, Arc<S>> {
    handler_methods!(|state, tx| &**state => &'t S, tx => &'t mut Transaction<D>);
}

impl Consumer<AtLeastOnce> {
    handler_methods!(|(), ()|);
}

impl<S: Send + Sync + 'static> Consumer<AtLeastOnce, Arc<S>> {
    handler_methods!(|state, ()| &**state => &'t S);
}
