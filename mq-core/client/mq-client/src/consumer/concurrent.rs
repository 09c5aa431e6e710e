//! Concurrent consumption: messages are handled in any order, several batches at once.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::assigned_queue::AssignedQueue;
use super::handler::ConsumeAction;
use super::push_consumer::{POSTPONE_DELAY, PushConsumerInner};
use super::send_back::DEAD_LETTER_LEVEL;
use crate::message::ReceivedMessage;

/// Pause before this client retries failed messages that no broker accepted.
const LOCAL_RETRY_DELAY: Duration = Duration::from_secs(5);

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
        permit: OwnedSemaphorePermit,
    ) {
        let mut permit = Some(permit);
        let mut is_retry = false;
        loop {
            if permit.is_none() {
                permit = self.permits.clone().acquire_owned().await.ok();
            }
            let Some(action) = self.handle(&batch, self.ownership(&assigned, is_retry)).await else { return };
            is_retry = true;
            if assigned.dropped.is_cancelled() {
                return;
            }
            let (done, error) = (action.done(batch.len()), action.error());
            let mut pause = LOCAL_RETRY_DELAY;
            let to_retry = match action {
                ConsumeAction::Ack => Vec::new(),
                ConsumeAction::RetryLater | ConsumeAction::Failed(_) | ConsumeAction::FailedAt { .. } => {
                    self.return_failed(&batch[done..], 0, error).await
                }
                ConsumeAction::RetryAfterLevel(level) => self.return_failed(&batch, i32::from(level), None).await,
                ConsumeAction::DeadLetterAt { .. } => {
                    let not_accepted = self.return_failed(&batch[done..=done], DEAD_LETTER_LEVEL, error).await;
                    [&not_accepted, &batch[done + 1..]].concat()
                }
                ConsumeAction::DelayAt { delay, .. } => {
                    (pause, permit) = (delay, None);
                    batch[done..].to_vec()
                }
                // The batch keeps its permit, so the consumer soon stops pulling.
                ConsumeAction::Postpone { .. } => {
                    if !self.pause(&assigned, POSTPONE_DELAY).await {
                        return;
                    }
                    continue;
                }
            };
            batch.retain(|message| !to_retry.contains(message));
            self.settle(&assigned, &batch);
            if to_retry.is_empty() || !self.pause(&assigned, pause).await {
                return;
            }
            batch = to_retry;
        }
    }
}

fn batches(messages: Vec<ReceivedMessage>, size: usize) -> impl Iterator<Item = Vec<ReceivedMessage>> {
    let mut rest = messages.into_iter();
    std::iter::from_fn(move || {
        let batch: Vec<ReceivedMessage> = rest.by_ref().take(size.max(1)).collect();
        (!batch.is_empty()).then_some(batch)
    })
}
