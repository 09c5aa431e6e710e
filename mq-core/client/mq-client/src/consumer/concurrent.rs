//! Concurrent consumption: messages are handled in any order, several batches at once.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::assigned_queue::AssignedQueue;
use super::handler::ConsumeAction;
use super::push_consumer::PushConsumerInner;
use crate::message::ReceivedMessage;

/// Pause before this client retries failed messages that no broker accepted.
const LOCAL_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Pause before a postponed batch is handled again. The batch keeps its permit, so the consumer soon stops pulling.
const POSTPONE_DELAY: Duration = Duration::from_secs(1);

impl PushConsumerInner {
    pub(super) async fn run_concurrent(self: Arc<Self>, assigned: Arc<AssignedQueue>) {
        let mut broker_id = 0;
        loop {
            tokio::select! {
                () = self.ended(&assigned) => return,
                () = assigned.wait_for_capacity(self.options.flow) => {}
            }
            let Some(mut messages) = self.next_messages(&assigned, &mut broker_id).await else { return };
            let unwanted: Vec<_> = messages.extract_if(.., |message| !self.subscribes_to(message)).collect();
            for batch in batches(messages, self.options.batch).chain(batches(unwanted, 1)) {
                let permit = tokio::select! {
                    () = self.ended(&assigned) => return,
                    permit = self.permits.clone().acquire_owned() => permit.expect("the semaphore is never closed"),
                };
                let delivery = self.clone().consume(assigned.clone(), batch, permit);
                self.spawn("a delivery task", delivery);
            }
        }
    }

    async fn consume(
        self: Arc<Self>,
        assigned: Arc<AssignedQueue>,
        mut batch: Vec<ReceivedMessage>,
        _permit: OwnedSemaphorePermit,
    ) {
        let mut is_retry = false;
        loop {
            let Some(action) = self.handle(&assigned, &batch, is_retry).await else { return };
            is_retry = true;
            if assigned.dropped.is_cancelled() {
                return;
            }
            let to_retry = match action {
                ConsumeAction::Ack => Vec::new(),
                ConsumeAction::RetryLater => self.return_failed(&batch, 0, None).await,
                ConsumeAction::Failed(error) => self.return_failed(&batch, 0, Some(&error)).await,
                ConsumeAction::RetryAfterLevel(level) => self.return_failed(&batch, i32::from(level), None).await,
                ConsumeAction::FailedAt { index, error } => {
                    self.return_failed(&batch[index.min(batch.len() - 1)..], 0, Some(&error)).await
                }
                ConsumeAction::Postpone { .. } => {
                    if !self.pause(&assigned, POSTPONE_DELAY).await {
                        return;
                    }
                    continue;
                }
            };
            batch.retain(|message| !to_retry.contains(message));
            self.settle(&assigned, &batch);
            if to_retry.is_empty() || !self.pause(&assigned, LOCAL_RETRY_DELAY).await {
                return;
            }
            batch = to_retry;
        }
    }

    /// Sends failed messages back to a broker for a later delivery. Returns those that no broker accepted.
    async fn return_failed(
        &self,
        batch: &[ReceivedMessage],
        delay_level: i32,
        error: Option<&str>,
    ) -> Vec<ReceivedMessage> {
        if self.broadcast.is_some() {
            tracing::warn!(group = %self.name, messages = batch.len(), "a handler failed; broadcast messages are not retried");
            return Vec::new();
        }
        let mut not_accepted = Vec::new();
        for message in batch {
            if let Err(error) = self.send_back(message, delay_level, error).await {
                if !self.inner().has_outage() {
                    tracing::warn!(
                        group = %self.name, message_id = %message.message_id, %error,
                        "no broker accepted a failed message for a retry; this client retries it"
                    );
                }
                not_accepted.push(message.clone());
            }
        }
        not_accepted
    }
}

fn batches(messages: Vec<ReceivedMessage>, size: usize) -> impl Iterator<Item = Vec<ReceivedMessage>> {
    let mut rest = messages.into_iter();
    std::iter::from_fn(move || {
        let batch: Vec<ReceivedMessage> = rest.by_ref().take(size.max(1)).collect();
        (!batch.is_empty()).then_some(batch)
    })
}
