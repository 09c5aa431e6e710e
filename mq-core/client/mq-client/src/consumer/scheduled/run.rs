//! Handles a run: messages of one key that a receive has returned together. Each batch begins after the one before is done.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::DeliveryOutcome;
use mq_protocol::properties::{MAX_ERROR_BYTES, Properties};
use tokio::time::{Instant, sleep, timeout};

use super::settler::SettlerHandle;
use super::window::Load;
use super::{Lease, millis};
use crate::consumer::handler::{Claim, ConsumeAction, QueueOwnership};
use crate::consumer::push_consumer::{ConsumeMode, POSTPONE_DELAY, PushConsumerInner};
use crate::message::ReceivedMessage;

/// Messages that wait longer for a handler go back, because another member may have a free one.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Dropping it returns the messages that have no outcome.
pub(super) struct Run {
    consumer: Arc<PushConsumerInner>,
    settler: SettlerHandle,
    lease: Arc<Lease>,
    /// The position in the lease of the first message that is left.
    next: usize,
    messages: Vec<ReceivedMessage>,
    /// An orderly consumer retries so often that its failing keys could starve the others. So they have permits of their own.
    is_rationed: bool,
    load: Load,
}

impl Run {
    pub(super) fn new(
        consumer: Arc<PushConsumerInner>,
        settler: SettlerHandle,
        lease: Arc<Lease>,
        next: usize,
        messages: Vec<ReceivedMessage>,
    ) -> Self {
        let is_rationed = consumer.mode == ConsumeMode::Orderly && messages[0].reconsume_times > 0;
        let bytes = messages.iter().map(ReceivedMessage::memory).sum();
        let load = Load { runs: usize::from(!is_rationed), postponed: 0, bytes };
        consumer.sources.window.lock().add(load);
        Self { consumer, settler, lease, next, messages, is_rationed, load }
    }

    pub(super) async fn handle(mut self, max_batch: usize) {
        let mut is_retry = false;
        while !self.messages.is_empty() {
            let size = self.consumer.wanted_batch(&self.messages[..max_batch.clamp(1, self.messages.len())]);
            let Some(action) = self.attempt(size, is_retry).await else {
                // The window does not count it, so it would come back at once.
                if self.is_rationed {
                    self.settle(1, DeliveryOutcome::Later { delay: millis(self.consumer.options.orderly_pause) });
                }
                return;
            };
            let done = action.done(size);
            self.settle(done, DeliveryOutcome::Done);
            self.consumer.sources.window.lock().record_finished(done, Instant::now());
            is_retry = matches!(action, ConsumeAction::Postpone { .. });
            if is_retry {
                self.set_load(Load { runs: 0, postponed: 1, ..self.load });
            }
            if let Some(outcome) = self.failure(action) {
                return self.settle(1, outcome);
            }
        }
    }

    /// Waits for the next batch's turn, and calls the handler. `None`: the consumer stops, is busy, or has lost the messages.
    async fn attempt(&self, size: usize, is_retry: bool) -> Option<ConsumeAction> {
        let consumer = &self.consumer;
        let turn = async {
            if is_retry {
                sleep(POSTPONE_DELAY).await;
            }
            let permits = async {
                let ration = if self.is_rationed { Some(consumer.retry_permits.acquire().await) } else { None };
                (ration, consumer.permits.acquire().await)
            };
            timeout(MAX_WAIT, permits).await.ok()
        };
        let _permits = consumer.stop.run_until_cancelled(turn).await??;
        let ownership =
            QueueOwnership { claim: Claim::Lease { lease: self.lease.clone(), index: self.next }, is_retry };
        if !ownership.is_held() {
            return None;
        }
        consumer.handle(&self.messages[..size], ownership).await
    }

    /// Returns what the broker learns of the message at which the handler has stopped. `None`: the run goes on.
    fn failure(&self, action: ConsumeAction) -> Option<DeliveryOutcome> {
        let error = || Properties::one_line(action.error().unwrap_or_default(), MAX_ERROR_BYTES);
        match action {
            ConsumeAction::Ack | ConsumeAction::Postpone { .. } => None,
            ConsumeAction::DelayAt { delay, .. } => Some(DeliveryOutcome::Later { delay: millis(delay) }),
            ConsumeAction::DeadLetterAt { .. } => Some(DeliveryOutcome::Permanent { error: error() }),
            ConsumeAction::RetryLater
            | ConsumeAction::RetryAfterLevel(_)
            | ConsumeAction::Failed(_)
            | ConsumeAction::FailedAt { .. } => {
                let consumer = &self.consumer;
                let delay = (consumer.mode == ConsumeMode::Orderly).then(|| millis(consumer.options.orderly_pause));
                Some(DeliveryOutcome::Failed { delay, error: error() })
            }
        }
    }

    fn set_load(&mut self, load: Load) {
        let mut window = self.consumer.sources.window.lock();
        window.remove(std::mem::replace(&mut self.load, load));
        window.add(load);
        if window.room(Instant::now()) > 0 {
            self.consumer.sources.window_changed.notify_waiters();
        }
    }

    fn settle(&mut self, count: usize, outcome: DeliveryOutcome) {
        if count > 0 {
            self.settler.settle(&self.lease, self.next..self.next + count, outcome);
            self.next += count;
            self.messages.drain(..count);
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.settle(self.messages.len(), DeliveryOutcome::Returned);
        self.set_load(Load::default());
    }
}
