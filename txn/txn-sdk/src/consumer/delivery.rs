//! Divides messages into batches, and decides what follows a failure. A single message is a batch of one. Knows no broker
//! and no database.

use std::{collections::VecDeque, sync::atomic::Ordering};

use mq_client::{MessageQueue, ReceivedMessage, property};
use tracing::Instrument;

use super::mode::{DeliveryError, DeliveryMode};
use super::{Consumer, DeliveryResult, Handlers, InboxError, identity::InboxMatch};
use crate::trace;

/// A message fails once it has lost this many connections in a row. The database has accepted its inbox row each time, so
/// the message is the likely cause.
const MAX_LOST_CONNECTIONS: u32 = 3;

/// What follows a failed batch.
#[derive(Clone, Copy, Debug)]
enum FailureAction {
    /// The database or a partner is unavailable, so all remaining messages wait.
    Postpone,
    Split,
    /// The next transaction shows whether the database is available.
    TryAgain,
    /// The message uses one of its retries.
    Fail,
}

/// `lost_before` counts the connections that the batch's first message has lost alone, before this failure.
fn decide(error: &DeliveryError, batch: &[&ReceivedMessage], lost_before: u32) -> FailureAction {
    // The inbox's own statements succeed for every valid message.
    if matches!(error, DeliveryError::Inbox(InboxError::Database(_)) | DeliveryError::Outage(_)) {
        return FailureAction::Postpone;
    }
    let [message] = batch else { return FailureAction::Split };
    // An operator's repeat may have committed, and the inbox would let it through again.
    if error.has_lost_connection() && lost_before + 1 < MAX_LOST_CONNECTIONS && !message.repeats {
        return FailureAction::TryAgain;
    }
    FailureAction::Fail
}

fn order_key(message: &ReceivedMessage) -> (&MessageQueue, &str) {
    (&message.queue, message.property(property::SHARDING_KEY).unwrap_or_default())
}

impl<M: DeliveryMode, H: Handlers<M>> Consumer<M, H> {
    /// Handles messages that have arrived together, as [`Consumer::deliver`] handles one. Consecutive messages for one
    /// batch handler share a call. Returns one result for each message, in the same order.
    pub async fn deliver_batch(&self, messages: Vec<ReceivedMessage>) -> Vec<DeliveryResult> {
        let mut results = vec![None; messages.len()];
        let mut postponed_because = "an earlier message of its order key has failed".to_owned();
        let mut parts = self.partition(&messages);
        while let Some(mut part) = parts.pop_front() {
            let batch: Vec<_> = part.iter().map(|index| &messages[*index]).collect();
            let error = match self.attempt(&batch).await {
                Ok(matches) => {
                    for (index, known) in part.into_iter().zip(matches) {
                        results[index] = Some(self.record_success(&messages[index], known));
                    }
                    continue;
                }
                Err(error) => error,
            };
            let lost_before = self.suspects.lost_connections(batch[0]).unwrap_or_default();
            if error.has_lost_connection() {
                self.suspects.record_lost_connection(&batch);
            }
            match decide(&error, &batch, lost_before) {
                FailureAction::Postpone => {
                    self.record_outage(&error);
                    postponed_because = error.to_string();
                    break;
                }
                FailureAction::Split => {
                    tracing::info!(topic = %batch[0].topic, messages = batch.len(), %error, "a batch failed and is split");
                    let second_half = part.split_off(batch.len() / 2);
                    parts.push_front(second_half);
                    parts.push_front(part);
                }
                FailureAction::TryAgain => parts.push_front(part),
                FailureAction::Fail => {
                    results[part[0]] = Some(self.record_failure(batch[0], &error));
                    if self.options.is_ordered {
                        for later in &mut parts {
                            later.retain(|index| order_key(&messages[*index]) != order_key(batch[0]));
                        }
                        parts.retain(|later| !later.is_empty());
                    }
                }
            }
        }
        let postponed = DeliveryResult::Postponed(postponed_because);
        results.into_iter().map(|result| result.unwrap_or_else(|| postponed.clone())).collect()
    }

    /// Returns the positions of the messages of each batch. A suspect stays alone.
    fn partition(&self, messages: &[ReceivedMessage]) -> VecDeque<Vec<usize>> {
        let batch_handler = |message| match self.suspects.lost_connections(message) {
            Some(_) => None,
            None => self.subscriptions.batch_handler(message),
        };
        let mut parts: VecDeque<Vec<usize>> = VecDeque::new();
        for (index, message) in messages.iter().enumerate() {
            if let Some(part) = parts.back_mut()
                && part.len() < self.options.max_batch
                && let Some(handler) = batch_handler(message)
                && batch_handler(&messages[part[0]]) == Some(handler)
            {
                part.push(index);
            } else {
                parts.push_back(vec![index]);
            }
        }
        parts
    }

    /// Handles one batch. Each message has a span, and the handler runs in the first one.
    async fn attempt(&self, batch: &[&ReceivedMessage]) -> Result<Vec<Option<InboxMatch>>, DeliveryError> {
        let spans: Vec<_> = batch.iter().map(|message| trace::delivery_span(&self.group, message)).collect();
        let first = batch[0];
        if first.repeats {
            tracing::warn!(topic = %first.topic, message_id = %first.message_id, "the message is handled again at an operator's request");
        }
        let result = match self.subscriptions.handler(first) {
            Ok(position) => {
                let processing = self.mode.process(&self.group, &self.handlers, position, batch);
                mq_process::catch_async(processing.instrument(spans[0].clone()))
                    .await
                    .unwrap_or(Err(DeliveryError::Panic))
            }
            Err(error) => Err(DeliveryError::Handler { error, lost_connection: false }),
        };
        if let Err(error) = &result {
            spans.iter().for_each(|span| trace::record_failure(span, error));
        }
        result
    }

    fn record_success(&self, message: &ReceivedMessage, known: Option<InboxMatch>) -> DeliveryResult {
        self.suspects.remove(message);
        *self.counters.database_unconfirmed_since.lock() = None;
        if self.counters.is_outage_logged.swap(false, Ordering::Relaxed) {
            tracing::info!(group = %self.group, "{} is available again", M::DEPENDENCY);
        }
        match known {
            None => {
                self.counters.consumer_handled.add_one();
                DeliveryResult::Done
            }
            Some(InboxMatch::SameMessage { .. }) => {
                self.counters.inbox_duplicate.add_one();
                DeliveryResult::Duplicate
            }
            Some(InboxMatch::OtherMessage { key, by, .. }) => {
                self.counters.inbox_key_taken.add_one();
                tracing::warn!(
                    topic = %message.topic, message_id = %message.message_id, key, had_by = by.as_str(),
                    "message skipped: the inbox compares keys, and another message with this key had its effect"
                );
                DeliveryResult::KeyTaken { by }
            }
        }
    }

    fn record_failure(&self, message: &ReceivedMessage, error: &DeliveryError) -> DeliveryResult {
        self.suspects.remove(message);
        self.counters.consumer_failed.add_one();
        if matches!(error, DeliveryError::Inbox(InboxError::TooOld { .. })) {
            self.counters.inbox_too_old.add_one();
        }
        tracing::warn!(
            topic = %message.topic, message_id = %message.message_id, %error,
            "delivery failed; the message comes again, or becomes a dead letter after the last try"
        );
        DeliveryResult::RetryLater(error.to_string())
    }

    fn record_outage(&self, error: &DeliveryError) {
        self.counters.consumer_postponed.add_one();
        if !self.counters.is_outage_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(group = %self.group, %error, "{} is unavailable; messages wait and use no retries", M::DEPENDENCY);
        }
    }
}
