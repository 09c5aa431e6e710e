//! Runs a consumer on a broker: deliveries come in through a channel, so that handlers run on the consumer's own task.
//! The deliveries that wait for a transaction are combined into batches, across queues and order keys.

use std::{future::Future, pin::pin, sync::atomic::Ordering, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use mq_client::{
    ClientError, ConsumeAction, ConsumeFrom, Filter, MessageHandler, PushConsumer, QueueLease, ReceivedMessage,
};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{Consumer, DeliveryResult, Handlers, delivery::may_share_batch};
use crate::database::{Database, DatabaseError};
use crate::failpoints::reach_soon;

/// How often `inbox_stuck_keys` is updated.
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the waiting deliveries of lost queues are given up. A rebalance waits for them.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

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

/// One message, or consecutive messages of one order key, with the channel for their result.
struct PendingDelivery {
    messages: Vec<ReceivedMessage>,
    /// `None`: an operator has passed the message in.
    lease: Option<QueueLease>,
    /// Dropping it postpones the messages.
    ended: oneshot::Sender<ConsumeAction>,
}

impl PendingDelivery {
    fn may_begin(&self) -> bool {
        self.lease.as_ref().is_none_or(QueueLease::is_held)
    }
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

        // The client's concurrency limits the deliveries.
        let (hand_over, mut deliveries) = mpsc::unbounded_channel();
        let mut shutdown = pin!(shutdown);
        let consumer = tokio::select! {
            started = self.subscribe(hand_over)?.start() => started.map_err(Box::new)?,
            () = &mut shutdown => return Ok(()), // no broker has responded yet
        };
        let stuck_keys = &self.counters.inbox_stuck_keys;
        let draining = CancellationToken::new();
        let mut stopping = pin!(async {
            while tokio::time::timeout(GAUGE_INTERVAL, &mut shutdown).await.is_err() {
                stuck_keys.store(consumer.stuck_keys().len() as u64, Ordering::Relaxed);
            }
            stuck_keys.store(0, Ordering::Relaxed);
            draining.cancel();
            consumer.shut_down().await; // waits for the handlers, and they for this loop
        });
        let mut running = FuturesUnordered::new();
        let mut waiting = Vec::new();
        let mut arrived: Vec<PendingDelivery> = Vec::new();
        let mut lease_check = tokio::time::interval(LEASE_CHECK_INTERVAL);
        loop {
            tokio::select! {
                Some(delivery) = deliveries.recv() => arrived.push(delivery),
                Some(()) = running.next(), if !running.is_empty() => {}
                _ = lease_check.tick() => waiting.retain(PendingDelivery::may_begin),
                () = &mut stopping => return Ok(()),
            }
            while let Ok(delivery) = deliveries.try_recv() {
                arrived.push(delivery);
            }
            if draining.is_cancelled() {
                arrived.clear();
                waiting.clear();
            }
            for delivery in arrived.drain(..) {
                if delivery.lease.is_some() {
                    waiting.push(delivery);
                } else {
                    // Behind a backlog, the operator's request would time out and still have its effect.
                    running.push(self.end(vec![delivery]));
                }
            }
            while running.len() < self.options.concurrency && !waiting.is_empty() {
                running.push(self.end(self.take_batch(&mut waiting)));
            }
        }
    }

    /// Takes the oldest delivery, and all others that fit into its transaction.
    fn take_batch(&self, waiting: &mut Vec<PendingDelivery>) -> Vec<PendingDelivery> {
        let oldest = waiting.remove(0);
        let first = &oldest.messages[0];
        let mut room = self.batch_limit(&first.topic).saturating_sub(oldest.messages.len());
        let others = waiting.extract_if(.., |other| {
            let fits = other.messages.len() <= room && may_share_batch(first, &other.messages[0]);
            if fits {
                room -= other.messages.len();
            }
            fits
        });
        let mut batch: Vec<_> = others.collect();
        batch.insert(0, oldest);
        batch
    }

    fn subscribe(
        &self,
        hand_over: mpsc::UnboundedSender<PendingDelivery>,
    ) -> Result<mq_client::PushConsumerBuilder, ConsumeError> {
        let mut topics = self.handlers.topics();
        topics.sort_unstable();
        if let Some(twice) = topics.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(ConsumeError::TwoHandlers(twice[0].clone()));
        }
        let max_batch = topics.iter().map(|topic| self.batch_limit(topic)).max().unwrap_or(1);
        // Under a backlog, a full batch waits behind each running one.
        let deliveries_per_transaction = if max_batch > 1 { 2 * max_batch } else { 1 };
        let reader = self.inbox.reader(self.group.as_str())?;
        let builder = PushConsumer::builder(self.name_servers.as_str())
            .client_options(|options| options.security.clone_from(&self.security))
            .group(self.group.as_str())
            .consume_from(ConsumeFrom::First)
            .options(|options| {
                options.concurrency = self.options.concurrency * deliveries_per_transaction;
                options.retry_concurrency = Some(self.options.concurrency / 2);
                options.batch = if self.options.is_ordered { max_batch } else { 1 };
                options.max_reconsume_times = self.options.max_retries;
                options.order_by_key = true;
            })
            .inbox(move |message| {
                let reader = reader.clone();
                async move { reader.lookup(&message).await }
            });
        let handler = DeliveryForwarder(hand_over);
        let builder = if self.options.is_ordered { builder.orderly(handler) } else { builder.concurrent(handler) };
        Ok(topics.into_iter().fold(builder, |builder, topic| builder.subscribe(topic, Filter::all())))
    }

    async fn end(&self, deliveries: Vec<PendingDelivery>) {
        let mut messages = Vec::new();
        let mut senders = Vec::new();
        for delivery in deliveries.into_iter().filter(PendingDelivery::may_begin) {
            let start = messages.len();
            messages.extend(delivery.messages);
            senders.push((delivery.ended, start..messages.len()));
        }
        let results = self.deliver_batch(messages).await;
        for (ended, range) in senders {
            // Nobody waits for the result if the shutdown took too long. The inbox row makes the next delivery a duplicate.
            let _ = ended.send(action_for(&results[range]));
        }
        reach_soon("inbox-after-ack");
    }
}

/// The first message of a delivery that is not done decides.
fn action_for(results: &[DeliveryResult]) -> ConsumeAction {
    for (index, result) in results.iter().enumerate() {
        match result {
            DeliveryResult::Done | DeliveryResult::Duplicate | DeliveryResult::KeyTaken { .. } => {}
            DeliveryResult::RetryLater(error) => return ConsumeAction::FailedAt { index, error: error.clone() },
            DeliveryResult::Postponed(reason) => return ConsumeAction::Postpone(reason.clone()),
        }
    }
    ConsumeAction::Ack
}

/// The broker client's side: hands the messages over and waits for their result.
struct DeliveryForwarder(mpsc::UnboundedSender<PendingDelivery>);

impl DeliveryForwarder {
    async fn forward(&self, messages: Vec<ReceivedMessage>, lease: Option<QueueLease>) -> ConsumeAction {
        let (ended, end) = oneshot::channel();
        // A failed send drops `ended`, as a shutdown does.
        let _ = self.0.send(PendingDelivery { messages, lease, ended });
        end.await.unwrap_or_else(|_| {
            ConsumeAction::Postpone("the consumer is shutting down or has lost the queue".to_owned())
        })
    }
}

impl MessageHandler for DeliveryForwarder {
    async fn handle(&self, batch: Vec<ReceivedMessage>) -> ConsumeAction {
        self.forward(batch, None).await
    }

    async fn handle_leased(&self, batch: Vec<ReceivedMessage>, lease: QueueLease) -> ConsumeAction {
        self.forward(batch, Some(lease)).await
    }
}
