//! Runs a consumer on a broker: deliveries come in through a channel, so that handlers run on the consumer's own task.

use std::{future::Future, pin::pin, sync::atomic::Ordering, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use mq_client::{ClientError, ConsumeAction, ConsumeFrom, Filter, PushConsumer, ReceivedMessage};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{Consumer, DeliveryResult, Handlers};
use crate::{
    database::{Database, DatabaseError},
    failpoints::reach_soon,
};

/// How often `inbox_stuck_keys` is updated.
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);

/// Why a consumer did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumeError {
    /// The inbox could not be [prepared](crate::Inbox::prepare).
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The client rejected the group, a topic or the name servers, there is no handler, or the consumer is denied.
    #[error(transparent)]
    Client(#[from] Box<ClientError>),
    /// Two handlers were given for this topic.
    #[error("topic {0} has two handlers")]
    TwoHandlers(String),
}

/// A message that a broker delivered, and the channel for its result.
struct PendingDelivery {
    message: ReceivedMessage,
    ended: oneshot::Sender<ConsumeAction>,
}

impl<D: Database, H: Handlers<D>> Consumer<D, H> {
    /// Consumes until `shutdown` completes, then finishes the messages that are being handled. A new group begins with the
    /// oldest message on the broker, so it misses nothing that was published before its first start.
    ///
    /// # Errors
    ///
    /// Only the start can fail. An unreachable broker and a failed delivery are retried.
    /// * [`ConsumeError::Database`]: [`Consumer::prepare`] failed.
    /// * [`ConsumeError::TwoHandlers`]: a topic has more than one handler.
    /// * [`ConsumeError::Client`]: there is no handler, the group, a topic or a name server's address is invalid, or the
    ///   consumer is [denied](ClientError::is_denied).
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<(), ConsumeError> {
        self.prepare().await?;
        let stopped = CancellationToken::new();
        let _stop = stopped.clone().drop_guard();
        tokio::spawn(mq_process::essential(
            "the inbox cleanup task",
            self.inbox.cleaner(&self.group)?.run_until(stopped),
        ));

        let (hand_over, mut deliveries) = mpsc::channel(1);
        let mut shutdown = pin!(shutdown);
        let consumer = tokio::select! {
            started = self.subscribe(hand_over)?.start() => started.map_err(Box::new)?,
            () = &mut shutdown => return Ok(()), // no broker has responded yet
        };
        let stuck_keys = &self.counters.inbox_stuck_keys;
        let mut stopping = pin!(async {
            while tokio::time::timeout(GAUGE_INTERVAL, &mut shutdown).await.is_err() {
                stuck_keys.store(consumer.stuck_keys().len() as u64, Ordering::Relaxed);
            }
            stuck_keys.store(0, Ordering::Relaxed);
            consumer.shut_down().await; // waits for the handlers, and they for this loop
        });
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(delivery) = deliveries.recv() => running.push(self.end(delivery)),
                Some(()) = running.next(), if !running.is_empty() => {}
                () = &mut stopping => return Ok(()),
            }
        }
    }

    fn subscribe(
        &self,
        hand_over: mpsc::Sender<PendingDelivery>,
    ) -> Result<mq_client::PushConsumerBuilder, ConsumeError> {
        let mut topics = self.handlers.topics();
        topics.sort_unstable();
        if let Some(twice) = topics.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(ConsumeError::TwoHandlers(twice[0].clone()));
        }
        let reader = self.inbox.reader(self.group.as_str())?;
        let builder = PushConsumer::builder(self.name_servers.as_str())
            .client_options(|options| options.security.clone_from(&self.security))
            .group(self.group.as_str())
            .consume_from(ConsumeFrom::First)
            .options(|options| {
                (options.concurrency, options.batch) = (self.concurrency, 1);
                options.max_reconsume_times = self.max_retries;
                options.order_by_key = true;
            })
            .inbox(move |message| {
                let reader = reader.clone();
                async move { reader.lookup(&message).await }
            });
        let handler = move |batch: Vec<ReceivedMessage>| forward_batch(hand_over.clone(), batch);
        let builder = if self.is_ordered { builder.orderly(handler) } else { builder.concurrent(handler) };
        Ok(topics.into_iter().fold(builder, |builder, topic| builder.subscribe(topic, Filter::all())))
    }

    async fn end(&self, delivery: PendingDelivery) {
        let action = match self.deliver(delivery.message).await {
            DeliveryResult::Done | DeliveryResult::Duplicate | DeliveryResult::KeyTaken { .. } => ConsumeAction::Ack,
            DeliveryResult::RetryLater(why) => ConsumeAction::Failed(why),
        };
        // Nobody waits for the result if the shutdown took too long. The inbox row makes the next delivery a duplicate.
        let _ = delivery.ended.send(action);
        reach_soon("inbox-after-ack");
    }
}

/// The broker client's side: hands each message over and waits for its end.
async fn forward_batch(to: mpsc::Sender<PendingDelivery>, batch: Vec<ReceivedMessage>) -> ConsumeAction {
    for message in batch {
        let (ended, end) = oneshot::channel();
        if to.send(PendingDelivery { message, ended }).await.is_err() {
            return ConsumeAction::RetryLater;
        }
        match end.await {
            Ok(ConsumeAction::Ack) => {}
            Ok(failed) => return failed,
            Err(_) => return ConsumeAction::RetryLater,
        }
    }
    ConsumeAction::Ack
}
