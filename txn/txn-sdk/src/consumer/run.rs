//! Runs a consumer on a broker: deliveries come in through a channel, so that handlers run on the consumer's own task.
//! The deliveries that wait for a handler are combined into batches, across queues and order keys.

use std::{
    future::Future,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use mq_client::{
    ClientError, ConsumeAction, ConsumeFrom, MessageHandler, PushConsumer, QueueOwnership, ReceivedMessage,
    ScheduledOptions,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::availability::{self, CHECK_INTERVAL, LEAVE_AFTER};
use super::registry::RunningConsumer;
use super::{Consumer, DeliveryMode, DeliveryResult, SubscriptionTable, batch_queue::BatchQueue};
use crate::database::DatabaseError;
use crate::failpoints::{is_crash_test, reach_soon};

/// How often the waiting deliveries of lost queues are given up. A rebalance waits for them.
const OWNERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A crash test waits for this time after each crash.
const CRASH_TEST_INVISIBLE_TIME: Duration = Duration::from_secs(1);
/// A postponed message counts against the client's concurrency. A consumer with shards takes this many more messages, so that
/// those of a shard that is down leave room for the others.
const MAX_POSTPONED_MESSAGES: usize = 4096;

/// Why a consumer did not start, or why it stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumeError {
    /// The inbox could not be [prepared](crate::Inbox::prepare).
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The client rejected the group, a topic or the name servers, there is no handler, or the consumer is denied.
    #[error(transparent)]
    Client(#[from] Box<ClientError>),
    /// A background task panicked, so this consumer stopped permanently.
    #[error(transparent)]
    TaskPanicked(#[from] mq_client::TaskPanicError),
    /// Two handlers subscribe to the same messages of this topic.
    #[error("topic {0} has two handlers for the same messages: give them different tags, or different consumer groups")]
    TwoHandlers(String),
    /// Another consumer of the group runs in this process, and selects other tags for this topic.
    #[error(
        "another consumer of this group has different tags for topic {0}: add all handlers to one consumer, or use \
         different consumer groups"
    )]
    DifferentFilters(String),
    /// A subscription names no tag, or one that brokers cannot filter by.
    #[error(
        "invalid tags {tags:?} for topic {topic}: name at least one, and each by itself. A tag must not be empty or `*`, \
         contain `||`, or begin or end with a space"
    )]
    InvalidTags {
        /// The topic of the subscription.
        topic: String,
        /// All its tags.
        tags: Vec<String>,
    },
}

/// One message, or consecutive messages of one order key, with the channel for their result. If they have different handlers,
/// the delivery waits once for each. If it is dropped, its remaining messages are postponed.
struct PendingDelivery {
    /// The messages that no handler has got yet.
    messages: Vec<ReceivedMessage>,
    /// The number of messages that are done.
    done: usize,
    /// `None`: an operator has passed the message in.
    ownership: Option<QueueOwnership>,
    result: Option<oneshot::Sender<ConsumeAction>>,
}

impl PendingDelivery {
    fn may_begin(&self) -> bool {
        self.ownership.as_ref().is_none_or(QueueOwnership::is_held)
    }

    /// Returns the batch handler of the next message, and how many messages may go into one call.
    fn next_call(&self, subscriptions: &SubscriptionTable) -> (Option<usize>, usize) {
        let Some(handler) = subscriptions.batch_handler(&self.messages[0]) else { return (None, 1) };
        let same_handler =
            self.messages.iter().take_while(|message| subscriptions.batch_handler(message) == Some(handler));
        (Some(handler), same_handler.count())
    }

    /// Takes the results of a call. Returns the delivery if further messages are to be handled.
    fn advance(mut self, results: &[DeliveryResult]) -> Option<Self> {
        for result in results {
            let index = self.done;
            match result.clone() {
                DeliveryResult::Done | DeliveryResult::Duplicate | DeliveryResult::KeyTaken { .. } => {
                    self.done += 1;
                    continue;
                }
                DeliveryResult::RetryLater(error) => self.finish(ConsumeAction::FailedAt { index, error }),
                DeliveryResult::RetryAfter(delay) => self.finish(ConsumeAction::DelayAt { index, delay }),
                DeliveryResult::DeadLetter(error) => self.finish(ConsumeAction::DeadLetterAt { index, error }),
                DeliveryResult::Postponed(reason) => self.finish(ConsumeAction::Postpone { index, reason }),
            }
            return None;
        }
        if self.messages.is_empty() {
            self.finish(ConsumeAction::Ack);
            return None;
        }
        Some(self)
    }

    fn finish(&mut self, action: ConsumeAction) {
        if let Some(result) = self.result.take() {
            // Nobody waits for the result if the shutdown took too long. The messages are then delivered again.
            let _ = result.send(action);
        }
    }
}

impl Drop for PendingDelivery {
    fn drop(&mut self) {
        if self.result.is_some() {
            let reason = "the consumer is shutting down or has lost the queue".to_owned();
            self.finish(ConsumeAction::Postpone { index: self.done, reason });
        }
    }
}

/// Ends a consumer's readiness even if its future is dropped.
struct ConsumingGuard<'c>(&'c AtomicBool);

impl Drop for ConsumingGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl<M: DeliveryMode, S> Consumer<M, S> {
    /// Consumes until `shutdown` completes, then finishes the messages that are being handled. A new group begins with the
    /// oldest message on the broker, so it misses nothing that was published before its first start.
    ///
    /// If the inbox's database is [unavailable](crate::ConsumerCounters::is_database_available) for ten seconds, the consumer leaves
    /// its group, so that other members get its messages. It joins again when the database is back.
    ///
    /// # Errors
    ///
    /// An unreachable broker and a failed delivery are retried.
    /// * [`ConsumeError::TaskPanicked`]: a task of the consumer or of its inbox's producer panicked. Handlers are cancelled.
    /// * [`ConsumeError::Database`]: [`Consumer::prepare`] failed.
    /// * [`ConsumeError::TwoHandlers`], [`ConsumeError::InvalidTags`]: the subscriptions overlap or are invalid.
    /// * [`ConsumeError::DifferentFilters`]: another consumer of the group in this process selects other tags.
    /// * [`ConsumeError::Client`]: there is no handler, the group, a topic or a name server's address is invalid, or the
    ///   consumer is [denied](ClientError::is_denied).
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<(), ConsumeError> {
        let stopped = CancellationToken::new();
        let _stop = stopped.clone().drop_guard();
        // The client's concurrency limits the deliveries.
        let (hand_over, mut deliveries) = mpsc::unbounded_channel();
        let filters = self.subscriptions.filters()?;
        let _registration =
            RunningConsumer { name_servers: self.options.name_servers.clone(), group: self.group.clone(), filters }
                .register()?;
        self.mode.start(&self.group, self.counters(), self.options.brokers(), stopped).await?;
        let draining = AtomicBool::new(false);
        let mut membership = Box::pin(self.keep_membership(hand_over, &draining, shutdown));
        let mut running = FuturesUnordered::new();
        let mut waiting = BatchQueue::new(self.options.max_batch);
        let mut arrived: Vec<PendingDelivery> = Vec::new();
        let mut ownership_check = tokio::time::interval(OWNERSHIP_CHECK_INTERVAL);
        loop {
            let next_due = if running.len() < self.options.concurrency { waiting.next_due() } else { None };
            tokio::select! {
                Some(delivery) = deliveries.recv() => arrived.push(delivery),
                Some(unfinished) = running.next(), if !running.is_empty() => arrived.extend::<Vec<_>>(unfinished),
                () = sleep_until(next_due.unwrap_or_else(Instant::now)), if next_due.is_some() => {}
                _ = ownership_check.tick() => waiting.retain(PendingDelivery::may_begin),
                result = &mut membership => return result,
                error = self.options.supervisor.failed() => return Err(error.into()),
            }
            // With `try_recv` of tokio 1.54 here, a service hung after a lost wake-up.
            let _ = futures_util::poll!(pin!(deliveries.recv_many(&mut arrived, usize::MAX)));
            if draining.load(Ordering::Relaxed) {
                arrived.clear();
                waiting.retain(|_| false);
            }
            let now = Instant::now();
            for delivery in arrived.drain(..) {
                if let Some(ownership) = &delivery.ownership {
                    let (batch_handler, messages) = delivery.next_call(&self.subscriptions);
                    // A delivery lingers only once.
                    let lingers = batch_handler.is_some() && delivery.done == 0 && !ownership.is_retry();
                    let due = if lingers { now + self.options.linger } else { now };
                    // Each shard fills its own batches.
                    let batch_key = batch_handler.and_then(|handler| {
                        Some(handler * self.shards.len() + self.mode.shard_of(&delivery.messages[0])?)
                    });
                    waiting.push(delivery, messages, batch_key, due);
                } else {
                    // An operator's request skips the queue. Behind a backlog it would time out, yet run later.
                    running.push(self.handle(vec![delivery]));
                }
            }
            while running.len() < self.options.concurrency
                && let Some(batch) = waiting.take(now)
            {
                running.push(self.handle(batch));
            }
        }
    }

    /// Keeps the consumer in its group while its database is available. `draining` is set while no delivery may begin.
    async fn keep_membership(
        &self,
        hand_over: mpsc::UnboundedSender<PendingDelivery>,
        draining: &AtomicBool,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ConsumeError> {
        let mut shutdown = pin!(shutdown);
        let mut is_stopping = false;
        let _guard = ConsumingGuard(&self.counters.is_consuming);
        while !is_stopping {
            draining.store(false, Ordering::Relaxed);
            let client = self.mode.configure(&self.group, self.subscribe(hand_over.clone())?)?;
            let consumer = tokio::select! {
                joined = client.join() => joined.map_err(Box::new)?,
                () = &mut shutdown => return Ok(()), // no broker has responded yet
            };
            while !is_stopping && availability::downtime(&self.shards) < LEAVE_AFTER {
                self.counters.consumer_stuck_keys.store(consumer.count_stuck_keys() as u64, Ordering::Relaxed);
                self.counters.is_consuming.store(!consumer.is_rejected(), Ordering::Relaxed);
                is_stopping = timeout(CHECK_INTERVAL, &mut shutdown).await.is_ok();
            }
            if !is_stopping {
                tracing::warn!(group = %self.group, "the consumer leaves its group until the database is available");
            }
            self.counters.consumer_stuck_keys.store(0, Ordering::Relaxed);
            self.counters.is_consuming.store(false, Ordering::Relaxed);
            draining.store(true, Ordering::Relaxed);
            consumer.shut_down().await; // waits for the handlers, and they for the loop in `run_until`
            while !is_stopping && !self.counters().is_database_available() {
                is_stopping = timeout(CHECK_INTERVAL, &mut shutdown).await.is_ok();
            }
        }
        Ok(())
    }

    fn subscribe(
        &self,
        hand_over: mpsc::UnboundedSender<PendingDelivery>,
    ) -> Result<mq_client::PushConsumerBuilder, ConsumeError> {
        let filters = self.subscriptions.filters()?;
        let batch_handlers = self.subscriptions.batch_handlers();
        let max_batch = if batch_handlers > 0 { self.options.max_batch } else { 1 };
        // Under a backlog, a full batch waits behind each running one. Each handler needs room to fill a batch.
        let waiting_batches = if max_batch > 1 { self.options.concurrency.max(batch_handlers) } else { 0 };
        let postponed = if self.shards.len() > 1 { MAX_POSTPONED_MESSAGES } else { 0 };
        let builder = PushConsumer::builder(self.options.name_servers.as_str())
            .client_options(|options| {
                options.security.clone_from(&self.options.security);
                options.instance.clone_from(&self.options.instance);
                options.supervisor = Some(self.options.supervisor.clone());
            })
            .group(self.group.as_str())
            .consume_from(ConsumeFrom::First)
            .options(|options| {
                options.concurrency = (self.options.concurrency + waiting_batches) * max_batch + postponed;
                options.retry_concurrency = Some(self.options.concurrency / 2);
                options.batch = if self.options.is_ordered { max_batch } else { 1 };
                options.max_reconsume_times = self.options.max_retries;
                options.order_by_key = true;
                let invisible_time =
                    if is_crash_test() { CRASH_TEST_INVISIBLE_TIME } else { self.options.invisible_time };
                let capacity = (self.options.concurrency + batch_handlers) * max_batch;
                options.scheduled =
                    Some(ScheduledOptions { invisible_time, batch: max_batch, capacity, max_postponed: postponed });
                options.commit_interval = self.options.offset_commit_interval;
            });
        let handler = DeliveryForwarder(hand_over);
        let builder = if self.options.is_ordered { builder.orderly(handler) } else { builder.concurrent(handler) };
        Ok(filters.into_iter().fold(builder, |builder, (topic, filter)| builder.subscribe(topic, filter)))
    }

    /// Handles the next messages of these deliveries together, and returns those that have more.
    async fn handle(&self, mut deliveries: Vec<PendingDelivery>) -> Vec<PendingDelivery> {
        deliveries.retain(PendingDelivery::may_begin);
        let mut messages = Vec::new();
        let mut ranges = Vec::new();
        for delivery in &mut deliveries {
            let (_, count) = delivery.next_call(&self.subscriptions);
            ranges.push(messages.len()..messages.len() + count);
            messages.extend(delivery.messages.drain(..count));
        }
        let results = self.deliver_batch(messages).await;
        let unfinished = deliveries
            .into_iter()
            .zip(ranges)
            .filter_map(|(delivery, range)| delivery.advance(&results[range]))
            .collect();
        reach_soon("inbox-after-ack");
        unfinished
    }
}

/// The broker client's side: hands the messages over and waits for their result.
struct DeliveryForwarder(mpsc::UnboundedSender<PendingDelivery>);

impl DeliveryForwarder {
    async fn forward(&self, messages: Vec<ReceivedMessage>, ownership: Option<QueueOwnership>) -> ConsumeAction {
        let (result, action) = oneshot::channel();
        // A failed send drops the delivery, as a shutdown does.
        let _ = self.0.send(PendingDelivery { messages, done: 0, ownership, result: Some(result) });
        action.await.expect("even a dropped delivery sends a result")
    }
}

impl MessageHandler for DeliveryForwarder {
    async fn handle(&self, batch: Vec<ReceivedMessage>) -> ConsumeAction {
        self.forward(batch, None).await
    }

    async fn handle_owned(&self, batch: Vec<ReceivedMessage>, ownership: QueueOwnership) -> ConsumeAction {
        self.forward(batch, Some(ownership)).await
    }
}
