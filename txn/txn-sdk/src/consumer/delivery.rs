//! Delivers a batch in one transaction, and decides what follows a failure. A single message is a batch of one. Knows no
//! broker.

use std::{collections::VecDeque, sync::atomic::Ordering, time::Duration};

use mq_client::{ReceivedMessage, property};
use tracing::Instrument;

use super::{
    Consumer, DeliveryResult, HandlerError, Handlers, InboxError, admission::new_messages, identity::InboxMatch,
};
use crate::database::{Database, UserTransaction};
use crate::failpoints::reach;
use crate::producer::{CommitError, InDoubtError, Transaction, TxnError};
use crate::trace;

/// A message fails once it has lost this many connections in a row. The database has accepted its inbox row each time, so
/// the message is the likely cause.
const MAX_LOST_CONNECTIONS: u32 = 3;
/// How long a rollback may wait behind a statement that the handler has abandoned.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error(transparent)]
    Inbox(#[from] InboxError),
    #[error("{error}")]
    Handler { error: HandlerError, lost_connection: bool },
    /// If the transaction did commit, the next attempt finds its inbox rows.
    #[error("{error}")]
    Commit { error: CommitError, lost_connection: bool },
    #[error("the handler panicked")]
    Panic,
}

impl DeliveryError {
    fn has_lost_connection(&self) -> bool {
        matches!(self, Self::Handler { lost_connection: true, .. } | Self::Commit { lost_connection: true, .. })
    }
}

/// What follows a failed transaction.
#[derive(Clone, Copy, Debug)]
enum FailureAction {
    /// The database is unavailable, so all remaining messages wait.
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
    if matches!(error, DeliveryError::Inbox(InboxError::Database(_))) {
        return FailureAction::Postpone;
    }
    let [message] = batch else { return FailureAction::Split };
    // An operator's repeat may have committed, and the inbox would let it through again.
    if error.has_lost_connection() && lost_before + 1 < MAX_LOST_CONNECTIONS && !message.repeats {
        return FailureAction::TryAgain;
    }
    FailureAction::Fail
}

/// Says whether two messages may be in one batch. A retry stays alone, because it would probably fail the batch.
pub(super) fn may_share_batch(one: &ReceivedMessage, other: &ReceivedMessage) -> bool {
    let is_first_delivery = |message: &ReceivedMessage| message.reconsume_times == 0 && !message.repeats;
    one.topic == other.topic && is_first_delivery(one) && is_first_delivery(other)
}

fn have_same_order_key(one: &ReceivedMessage, other: &ReceivedMessage) -> bool {
    let [key, other_key] = [one, other].map(|message| message.property(property::SHARDING_KEY).unwrap_or_default());
    one.queue == other.queue && key == other_key
}

impl<D: Database, H: Handlers<D>> Consumer<D, H> {
    /// Handles messages that have arrived together, as [`Consumer::deliver`] handles one. Consecutive messages of a topic with a
    /// [batch handler](Consumer::on_batch) share a transaction. Returns one result for each message, in the same order.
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
                            later.retain(|index| !have_same_order_key(&messages[*index], batch[0]));
                        }
                        parts.retain(|later| !later.is_empty());
                    }
                }
            }
        }
        let postponed = DeliveryResult::Postponed(postponed_because);
        results.into_iter().map(|result| result.unwrap_or_else(|| postponed.clone())).collect()
    }

    /// Returns how many messages of this topic may share a transaction.
    pub(super) fn batch_limit(&self, topic: &str) -> usize {
        if self.handlers.takes_batches(topic) { self.options.max_batch } else { 1 }
    }

    /// Returns the positions of the messages of each transaction. A suspect stays alone.
    fn partition(&self, messages: &[ReceivedMessage]) -> VecDeque<Vec<usize>> {
        let mut parts: VecDeque<Vec<usize>> = VecDeque::new();
        for (index, message) in messages.iter().enumerate() {
            if let Some(part) = parts.back_mut()
                && part.len() < self.batch_limit(&message.topic)
                && may_share_batch(&messages[part[0]], message)
                && self.suspects.lost_connections(&messages[part[0]]).is_none()
                && self.suspects.lost_connections(message).is_none()
            {
                part.push(index);
            } else {
                parts.push_back(vec![index]);
            }
        }
        parts
    }

    /// Runs one transaction. Each message has a span, and the handler runs in the first one.
    async fn attempt(&self, batch: &[&ReceivedMessage]) -> Result<Vec<Option<InboxMatch>>, DeliveryError> {
        let spans: Vec<_> = batch.iter().map(|message| trace::delivery_span(&self.group, message)).collect();
        let first = batch[0];
        if first.repeats {
            tracing::warn!(topic = %first.topic, message_id = %first.message_id, "the message is handled again at an operator's request");
        }
        let processing = mq_process::catch_async(self.process(batch).instrument(spans[0].clone()));
        let result = processing.await.unwrap_or(Err(DeliveryError::Panic));
        if let Err(error) = &result {
            spans.iter().for_each(|span| trace::record_failure(span, error));
        }
        result
    }

    /// Returns what the inbox knew about each message. `None`: the message was new, and its effect is committed.
    async fn process(&self, batch: &[&ReceivedMessage]) -> Result<Vec<Option<InboxMatch>>, DeliveryError> {
        reach("inbox-before-row");
        let (work, matches) = self.inbox.admit(&self.group, batch).await?;
        let new: Vec<_> = new_messages(batch, &matches).into_iter().cloned().collect();
        if new.is_empty() {
            work.rollback_and_confirm().await.map_err(InboxError::Database)?;
        } else {
            self.run_handler(work, new).await?;
        }
        self.inbox.confirm_duplicates(&self.group, batch, &matches).await?;
        Ok(matches)
    }

    async fn run_handler(&self, work: UserTransaction<D>, messages: Vec<ReceivedMessage>) -> Result<(), DeliveryError> {
        reach("inbox-after-row");
        let dialect = D::dialect_of(&work.tx);
        let mut effect = Transaction::for_handler(work, self.inbox.shared());
        if let Err(error) = self.handlers.handle(&mut effect, messages).await {
            // The handler's error is only a text, so the rollback has to show whether the connection is alive.
            let rollback = tokio::time::timeout(ROLLBACK_TIMEOUT, Box::pin(effect.try_rollback())).await;
            let lost_connection = matches!(rollback, Ok(Err(cause)) if cause.is_outage(dialect));
            return Err(DeliveryError::Handler { error, lost_connection });
        }
        reach("inbox-after-effect");
        if let Err(error) = effect.commit().await {
            let lost_connection = match &error {
                CommitError::InDoubt(InDoubtError { cause, .. })
                | CommitError::RolledBack(TxnError::Database(cause) | TxnError::CommitRejected(cause)) => {
                    cause.is_outage(dialect)
                }
                CommitError::RolledBack(_) => false,
            };
            return Err(DeliveryError::Commit { error, lost_connection });
        }
        reach("inbox-before-ack");
        Ok(())
    }

    fn record_success(&self, message: &ReceivedMessage, known: Option<InboxMatch>) -> DeliveryResult {
        self.suspects.remove(message);
        if self.counters.is_outage_logged.swap(false, Ordering::Relaxed) {
            tracing::info!(group = %self.group, "the database is available again");
        }
        match known {
            None => {
                self.counters.inbox_handled.add_one();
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
        self.counters.inbox_failed.add_one();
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
        self.counters.inbox_postponed.add_one();
        if !self.counters.is_outage_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(group = %self.group, %error, "the database is unavailable; messages wait and use no retries");
        }
    }
}
