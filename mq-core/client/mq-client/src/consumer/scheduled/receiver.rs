//! Receives the messages of one source, and starts a task for each run.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mq_protocol::body::ReceivedRuns;
use mq_protocol::header::ReceiveMessages;
use tokio::time::{Instant, sleep};

use super::run::Run;
use super::settler::{Settler, SettlerHandle};
use super::{Lease, Source};
use crate::consumer::consume_from::ConsumeFrom;
use crate::consumer::push_consumer::{ConsumeMode, PushConsumerInner};
use crate::error::ClientError;
use crate::message::ReceivedMessage;

const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// The shortest time of a round that follows two empty receives. A broker that holds no request must not cause a busy loop.
const MIN_EMPTY_ROUND: Duration = Duration::from_millis(10);

struct Receiver {
    consumer: Arc<PushConsumerInner>,
    source: Arc<Source>,
    settler: SettlerHandle,
    request: ReceiveMessages,
    empty_receives: u32,
}

impl PushConsumerInner {
    pub(super) fn start_source(self: &Arc<Self>, source: Arc<Source>) {
        let (topic, broker) = (&source.queue.topic, &source.queue.broker_name);
        tracing::info!(group = %self.name, topic, broker, "the broker schedules this consumer's deliveries");
        let subscription = &self.subscriptions[topic];
        let request = ReceiveMessages {
            consumer_group: self.name.clone(),
            topic: topic.as_str().into(),
            exp_type: subscription.expression_type.as_str().into(),
            exp: subscription.sub_string.as_str().into(),
            max_messages: 1,
            invisible_time: super::millis(source.options.invisible_time),
            poll_time: super::millis(self.options.hold),
            from_first: self.options.consume_from != ConsumeFrom::Last,
            order: self.mode == ConsumeMode::Orderly,
            max_retries: self.max_reconsume_times().map(i32::cast_unsigned),
        };
        let (settler, handle) = Settler::new(self.clone(), source.clone());
        self.spawn("the task that settles deliveries", settler.run());
        let receiver = Receiver { consumer: self.clone(), source, settler: handle, request, empty_receives: 0 };
        self.spawn("a topic's receive task", receiver.run());
    }
}

impl Receiver {
    async fn run(mut self) {
        let closed = self.source.closed.clone();
        while !closed.is_cancelled() {
            if let Err(error) = self.round().await {
                closed.run_until_cancelled(self.back_off(error)).await;
            }
        }
    }

    /// Receives once, and then waits if the broker has no more. Only the receive is not cancelled, because it takes messages.
    async fn round(&mut self) -> Result<(), ClientError> {
        let closed = &self.source.closed;
        let Some(room) = closed.run_until_cancelled(self.wait_for_room()).await else { return Ok(()) };
        self.request.max_messages = u32::try_from(room).unwrap_or(u32::MAX);
        let began = Instant::now();
        let received = self.consumer.inner().receive(&self.source, &self.request).await;
        self.source.read_status.record(&received);
        let (runs, messages) = received?;
        self.source.stuck_keys.store(runs.stuck_keys, Ordering::Relaxed);
        let count = messages.len();
        self.empty_receives = if count == 0 { self.empty_receives.saturating_add(1) } else { 0 };
        if count > 0 {
            self.consumer.stats.pulled(&self.source.queue.topic, count, began.elapsed());
            self.dispatch(runs, messages, began);
        }
        if count < room {
            let waited = closed.run_until_cancelled(self.consumer.inner().await_message(&self.source, &self.request));
            waited.await.transpose()?;
        }
        if self.empty_receives > 2 {
            sleep(MIN_EMPTY_ROUND.saturating_sub(began.elapsed())).await;
        }
        Ok(())
    }

    async fn wait_for_room(&self) -> usize {
        let sources = &self.consumer.sources;
        loop {
            let changed = pin!(sources.window_changed.notified());
            let room = sources.window.lock().room(Instant::now());
            if room > 0 {
                return room;
            }
            changed.await;
        }
    }

    /// The broker's invisible time began after `sent_at`, and maybe long before its response arrived.
    fn dispatch(&self, runs: ReceivedRuns, messages: Vec<ReceivedMessage>, sent_at: Instant) {
        let lengths: Vec<usize> = runs.receipts.iter().map(Vec::len).collect();
        let until = sent_at + self.source.options.invisible_time;
        let lease = Arc::new(Lease::new(runs.receipts.into_iter().flatten(), until));
        self.settler.renew(&lease);
        let (mut messages, mut first) = (messages.into_iter(), 0);
        for length in lengths {
            let run = Run::new(
                self.consumer.clone(),
                self.settler.clone(),
                lease.clone(),
                first,
                messages.by_ref().take(length).collect(),
            );
            self.consumer.spawn("a delivery task", run.handle(self.source.options.batch));
            first += length;
        }
    }

    async fn back_off(&self, error: ClientError) {
        let (client, queue) = (self.consumer.inner(), &self.source.queue);
        if client.record_failure(error.clone()) {
            tracing::warn!(group = %self.consumer.name, topic = queue.topic, broker = queue.broker_name, %error, "a receive failed");
        }
        // The broker may have moved, or left the topic.
        let _ = client.routes.refresh(&queue.topic.as_str().into()).await;
        self.consumer.rebalance_requested.notify_one();
        sleep(FAILURE_BACKOFF).await;
    }
}
