//! The consumer without an inbox. It acknowledges a message after its handler has succeeded. Knows no database.

use std::{fmt::Display, time::Duration};

use futures_util::future::BoxFuture;
use mq_client::ReceivedMessage;
use serde::de::DeserializeOwned;

use super::mode::{DeliveryError, DeliveryMode};
use super::{Consumer, HandlerError, HandlerList, Handlers, Msg, Subscription, identity::InboxMatch};

/// A partner whose health check takes longer counts as unavailable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The guarantee of a consumer without an inbox: a handler gets each message **at least once**.
///
/// A message may come again after its handler has succeeded, for example after a crash or a rebalance. Even
/// [in order](Consumer::in_order), such a copy may follow later messages of its key. So the handler must be idempotent. All
/// copies have the same [`Msg::idempotency_key`], which you can pass to a partner.
///
/// ```no_run
/// # use txn_sdk::{Consumer, Msg, Subscription};
/// # async fn send_text(idempotency_key: &str, order: i64) -> std::io::Result<()> { Ok(()) }
/// # async fn example(shutdown: impl Future<Output = ()>) -> Result<(), txn_sdk::ConsumeError> {
/// Consumer::builder("127.0.0.1:9876")
///     .group("texts")
///     .at_least_once()
///     .on(Subscription::tags("ORDERS", ["PAID"]), async |paid: Msg<i64>| {
///         send_text(&paid.idempotency_key(), paid.body).await
///     })
///     .run_until(shutdown)
///     .await
/// # }
/// ```
pub struct AtLeastOnce {
    pub(super) outage_probe: Option<OutageProbe>,
}

type OutageProbe = Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

#[allow(clippy::type_complexity, reason = "callers do not name the list of handlers")]
impl<H: Handlers<AtLeastOnce>> Consumer<AtLeastOnce, H> {
    /// Handles the messages of a topic, or those with [certain tags](Subscription::tags), at least once. `Ok` acknowledges the
    /// message. After an error or a panic it is [retried](Self::max_retries). The consumer does not cancel a slow handler,
    /// so give its calls a timeout.
    pub fn on<F, T, E>(
        self,
        subscription: impl Into<Subscription>,
        handler: F,
    ) -> Consumer<AtLeastOnce, HandlerList<F, Msg<T>, E, H>>
    where
        F: AsyncFn(Msg<T>) -> Result<(), E>,
        T: DeserializeOwned,
        E: Display,
    {
        self.with_handler(subscription.into(), handler)
    }

    /// Handles 1 to [`max_batch`](Self::max_batch) messages in one call, at least once. Set [`linger`](Self::linger) to wait for
    /// more. A failed batch is split until the bad message is alone, so the handler gets the other messages again. Only the
    /// bad message uses a retry.
    pub fn on_batch<F, T, E>(
        self,
        subscription: impl Into<Subscription>,
        handler: F,
    ) -> Consumer<AtLeastOnce, HandlerList<F, Vec<Msg<T>>, E, H>>
    where
        F: AsyncFn(Vec<Msg<T>>) -> Result<(), E>,
        T: DeserializeOwned,
        E: Display,
    {
        self.with_handler(subscription.into(), handler)
    }

    /// Calls `is_outage` after each error of a handler, for example to ask the partner's health check. If it returns true or
    /// takes five seconds, the messages are tried again after a second and use no retry.
    pub fn postpone_if<F, A>(mut self, is_outage: F) -> Self
    where
        F: Fn() -> A + Send + Sync + 'static,
        A: Future<Output = bool> + Send + 'static,
    {
        self.mode.outage_probe = Some(Box::new(move || Box::pin(is_outage())));
        self
    }
}

impl DeliveryMode for AtLeastOnce {
    type Context = ();
    const DEPENDENCY: &'static str = "a service that the handler calls";

    async fn process<H: Handlers<Self>>(
        &self,
        _: &str,
        handlers: &H,
        position: usize,
        _shard: usize,
        batch: &[&ReceivedMessage],
    ) -> Result<Vec<Option<InboxMatch>>, DeliveryError> {
        let messages = batch.iter().copied().cloned().collect();
        let Err(error) = handlers.call(position, &mut (), messages).await else { return Ok(vec![None; batch.len()]) };
        if matches!(error, HandlerError::Failed(_))
            && let Some(is_outage) = &self.outage_probe
            && tokio::time::timeout(PROBE_TIMEOUT, is_outage()).await.unwrap_or(true)
        {
            return Err(DeliveryError::Outage(error));
        }
        Err(DeliveryError::Handler { error, lost_connection: false })
    }
}
