//! The consumer without an inbox. It acknowledges a message after its handler has succeeded, and uses no database.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mq_client::ReceivedMessage;

use super::mode::{DeliveryBackend, DeliveryError};
use super::{BoxedHandler, Consumer, HandlerError, identity::InboxMatch};

/// A partner whose health check takes longer counts as unavailable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The guarantee of a consumer without an inbox: a handler gets each message **at least once**.
///
/// A message may come again after its handler has succeeded, for example after a crash or a failover. Such a copy may
/// follow later messages of its order key. The handler must be idempotent. All copies share one
/// [idempotency key](super::Msg::idempotency_key), which you can pass to a partner.
///
/// ```no_run
/// # use txn_sdk::{Consumer, Msg, Subscription};
/// # async fn send_text(idempotency_key: &str, order: i64) -> anyhow::Result<()> { Ok(()) }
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

impl<S> Consumer<AtLeastOnce, S> {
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

impl DeliveryBackend for AtLeastOnce {
    type Context = ();
    const DEPENDENCY: &'static str = "a service that the handler calls";

    async fn process(
        &self,
        _: &str,
        handler: &BoxedHandler<()>,
        _shard: usize,
        batch: &[&ReceivedMessage],
    ) -> Result<Vec<Option<InboxMatch>>, DeliveryError> {
        let messages = batch.iter().copied().cloned().collect();
        let Err(error) = (handler.0)(&mut (), messages).await else { return Ok(vec![None; batch.len()]) };
        if matches!(error, HandlerError::Failed(_))
            && error.chosen_result().is_none()
            && let Some(is_outage) = &self.outage_probe
            && tokio::time::timeout(PROBE_TIMEOUT, is_outage()).await.unwrap_or(true)
        {
            return Err(DeliveryError::Outage(error));
        }
        Err(DeliveryError::Handler { error, lost_connection: false })
    }
}
