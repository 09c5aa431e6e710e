//! Divides messages into batches, and decides what follows a failure. A single message is a batch of one. The
//! consumer's mode does the database work, and `run` connects to the brokers.

use std::{
    collections::{HashSet, VecDeque},
    sync::atomic::Ordering,
};

use mq_client::{MessageQueue, ReceivedMessage, property};
use tracing::Instrument;

use super::mode::{DeliveryError, DeliveryMode};
use super::{Consumer, DeliveryResult, InboxError, identity::InboxMatch};
use crate::trace;

/// A message fails once it has lost this many connections in a row. The database has accepted its inbox row each time, so
/// the message is the likely cause.
const MAX_LOST_CONNECTIONS: u32 = 3;

/// What follows a failed batch.
#[derive(Clone, Copy, Debug)]
enum FailureAction {
    /// The database or a partner is unavailable, so all remaining messages of the shard wait.
    Postpone,
    Split,
    /// The next transaction shows whether the database is available.
    TryAgain,
    /// The message uses one of its retries.
    Fail,
}

/// Decides what follows a failed batch. `lost_before` says how often the database connection was lost earlier while the
/// batch's first message was handled alone.
fn decide(error: &DeliveryError, batch: &[&ReceivedMessage], lost_before: u32) -> FailureAction {
    if is_outage(error) {
        return FailureAction::Postpone;
    }
    let [message] = batch else { return FailureAction::Split };
    // An operator's repeat may have committed, and the inbox would let it through again.
    if error.has_lost_connection() && lost_before + 1 < MAX_LOST_CONNECTIONS && !message.repeats {
        return FailureAction::TryAgain;
    }
    FailureAction::Fail
}

fn is_outage(error: &DeliveryError) -> bool {
    // The inbox's own statements succeed for every valid message, so their failure is the database's fault.
    matches!(
        error,
        DeliveryError::Inbox(InboxError::Database(_)) | DeliveryError::Outage(_) | DeliveryError::ShardDown(_)
    )
}

/// What the messages have in common that must not overtake each other.
#[derive(PartialEq, Eq, Hash)]
enum OrderKey<'m> {
    Key { topic: &'m str, key: &'m str },
    Queue(&'m MessageQueue),
}

/// Takes messages out of the batches that have not run. It visits them in the order in which they would run.
fn remove_messages(parts: &mut VecDeque<Vec<usize>>, mut must_wait: impl FnMut(usize) -> bool) {
    parts.retain_mut(|part| {
        part.retain(|index| !must_wait(*index));
        !part.is_empty()
    });
}

impl<M: DeliveryMode, S> Consumer<M, S> {
    /// Handles messages that have arrived together, as [`Consumer::deliver`] handles one. Consecutive messages for one
    /// batch handler and shard share a call. Returns one result for each message, in the same order.
    pub async fn deliver_batch(&self, messages: Vec<ReceivedMessage>) -> Vec<DeliveryResult> {
        let mut results = vec![None; messages.len()];
        let mut postponed_because = "an earlier message of its order key has failed".to_owned();
        let shards: Vec<_> = messages.iter().map(|message| self.mode.shard_of(message)).collect();
        let mut parts = self.partition(&messages, &shards);
        while let Some(mut part) = parts.pop_front() {
            let batch: Vec<_> = part.iter().map(|index| &messages[*index]).collect();
            let shard = shards[part[0]];
            let error = match self.attempt(shard, &batch).await {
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
                    postponed_because = error.to_string();
                    // The failed shard's messages wait. Later messages of their order keys wait too, even on other shards.
                    let mut waiting_keys: HashSet<_> = batch.iter().filter_map(|it| self.order_key(it)).collect();
                    remove_messages(&mut parts, |index| {
                        let key = self.order_key(&messages[index]);
                        if shards[index] == shard {
                            waiting_keys.extend(key);
                            return true;
                        }
                        key.is_some_and(|key| waiting_keys.contains(&key))
                    });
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
                    remove_messages(&mut parts, |index| self.have_one_key(&messages[index], batch[0]));
                }
            }
        }
        let postponed = DeliveryResult::Postponed(postponed_because);
        results.into_iter().map(|result| result.unwrap_or_else(|| postponed.clone())).collect()
    }

    fn order_key<'m>(&self, message: &'m ReceivedMessage) -> Option<OrderKey<'m>> {
        match message.property(property::SHARDING_KEY) {
            Some(key) => Some(OrderKey::Key { topic: &message.topic, key }),
            None => self.options.is_ordered.then_some(OrderKey::Queue(&message.queue)),
        }
    }

    fn have_one_key(&self, one: &ReceivedMessage, other: &ReceivedMessage) -> bool {
        self.order_key(one).is_some_and(|key| Some(key) == self.order_key(other))
    }

    /// Groups the indexes of the messages into batches. A message whose transaction has lost its connection before gets
    /// a batch of its own, which shows whether that message is the cause.
    fn partition(&self, messages: &[ReceivedMessage], shards: &[Option<usize>]) -> VecDeque<Vec<usize>> {
        let batch_handler = |message| match self.suspects.lost_connections(message) {
            Some(_) => None,
            None => self.subscriptions.batch_handler(message),
        };
        let mut parts: VecDeque<Vec<usize>> = VecDeque::new();
        for (index, message) in messages.iter().enumerate() {
            // A message may overtake the batches of other shards, but no message of its order key.
            let must_follow =
                |earlier: &usize| shards[*earlier] == shards[index] || self.have_one_key(&messages[*earlier], message);
            if let Some(part) = parts.iter_mut().rfind(|part| part.iter().any(must_follow))
                && shards[part[0]] == shards[index]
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
    async fn attempt(
        &self,
        shard: Option<usize>,
        batch: &[&ReceivedMessage],
    ) -> Result<Vec<Option<InboxMatch>>, DeliveryError> {
        let shard = shard.ok_or(InboxError::NoShard)?;
        let spans: Vec<_> = batch.iter().map(|message| trace::delivery_span(&self.group, message)).collect();
        let first = batch[0];
        if first.repeats {
            tracing::warn!(topic = %first.topic, message_id = %first.message_id, "the message is handled again at an operator's request");
        }
        let result = match self.subscriptions.handler(first) {
            Ok(position) => {
                let processing = mq_process::catch_async(
                    self.mode.process(&self.group, &self.handlers[position], shard, batch).instrument(spans[0].clone()),
                );
                tokio::select! {
                    biased;
                    // Give up on a shard that is down, because its calls would fill the slots that all shards share.
                    () = self.shards[shard].wait_until_down(), if self.shards.len() > 1 => Err(DeliveryError::ShardDown(shard)),
                    result = processing => result.unwrap_or(Err(DeliveryError::Panic)),
                }
            }
            Err(error) => Err(DeliveryError::Handler { error, lost_connection: false }),
        };
        if let Err(error) = &result {
            spans.iter().for_each(|span| trace::record_failure(span, error));
        }
        match &result {
            Ok(_) => self.record_available(shard),
            Err(error) if is_outage(error) => self.record_outage(shard, error),
            Err(_) => {}
        }
        result
    }

    fn record_success(&self, message: &ReceivedMessage, known: Option<InboxMatch>) -> DeliveryResult {
        self.suspects.remove(message);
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
        let chosen = if let DeliveryError::Handler { error, .. } = error { error.chosen_result() } else { None };
        if let Some(later @ DeliveryResult::RetryAfter(_)) = chosen {
            return later;
        }
        self.counters.consumer_failed.add_one();
        if matches!(error, DeliveryError::Inbox(InboxError::TooOld { .. })) {
            self.counters.inbox_too_old.add_one();
        }
        tracing::warn!(
            topic = %message.topic, message_id = %message.message_id, attempt = message.reconsume_times + 1, %error,
            "delivery failed; the message comes again, or becomes a dead letter after the last try"
        );
        chosen.unwrap_or_else(|| DeliveryResult::RetryLater(error.to_string()))
    }

    fn record_available(&self, shard: usize) {
        *self.shards[shard].unconfirmed_since.lock() = None;
        if self.shards[shard].is_outage_logged.swap(false, Ordering::Relaxed) {
            tracing::info!(group = %self.group, shard, "{} is available again", M::DEPENDENCY);
        }
    }

    fn record_outage(&self, shard: usize, error: &DeliveryError) {
        self.counters.consumer_postponed.add_one();
        self.shards[shard].postponed.add_one();
        if !self.shards[shard].is_outage_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(group = %self.group, shard, %error, "{} is unavailable; messages wait and use no retries", M::DEPENDENCY);
        }
    }
}
