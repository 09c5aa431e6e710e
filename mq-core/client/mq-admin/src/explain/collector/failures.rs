//! Collects the retries and dead letters that a group has made of its messages.

use mq_client::{ClientError, ReceivedMessage};
use mq_protocol::body::{DeliveryWait, PoppedMessageState};
use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::ids::UnixMillis;
use mq_protocol::pop::PopTopicKind;
use mq_protocol::properties::name;
use mq_protocol::topic;

use super::delays::is_delay_of;
use super::rejection::none_if_rejected;
use super::search::FactCollector;
use crate::explain::facts::{DelayedMessageFacts, RetryFacts, RetryState};

/// When a try has ended, and its handler's error if the client has sent one.
type TimedError = (UnixMillis, Option<String>);

/// The copies that one group has made of one message.
#[derive(Default)]
pub(super) struct Failures {
    /// Oldest first.
    pub(super) retries: Vec<RetryFacts>,
    /// What the last copy waits for, if the broker schedules the group's deliveries.
    pub(super) wait_of_copy: Option<DeliveryWait>,
    pub(super) last_dead_letter: Option<ReceivedMessage>,
    pub(super) dead_letter_state: Option<DeadLetterState>,
    errors: Vec<TimedError>,
}

impl FactCollector<'_> {
    /// Returns the failures of each of these messages of the topic `read`.
    pub(super) async fn failures(
        &self,
        group: &str,
        read: &str,
        messages: &[&ReceivedMessage],
        waiting: &[DelayedMessageFacts],
    ) -> Result<Vec<Failures>, ClientError> {
        let mut all = Vec::new();
        // The states are read before the retries, so that the copy of a resent dead letter is among them.
        for mut dead_letters in self.copies_of_each(&topic::dead_letter_topic(group), messages).await? {
            let last_dead_letter = dead_letters.pop();
            let mut dead_letter_state = None;
            if let Some(last) = &last_dead_letter {
                dead_letter_state =
                    none_if_rejected(Box::pin(self.admin.dead_letter_state(group, last)).await)?.flatten();
            }
            all.push(Failures { last_dead_letter, dead_letter_state, ..Failures::default() });
        }
        for topic in retry_topics(group, read) {
            for (index, mut copies) in self.copies_of_each(&topic, messages).await?.into_iter().enumerate() {
                // A copy that waits behind its order key is no retry, and the broker reports its state for the original.
                copies.retain(|copy| copy.property(name::WAITING_FROM).is_none());
                for copy in &copies {
                    self.add_retry(group, copy, &mut all[index]).await?;
                }
                all[index].add_delayed(&topic, messages[index], &copies, waiting);
            }
        }
        for failures in &mut all {
            failures.retries.sort_by_key(|retry| retry.at);
        }
        Ok(all)
    }

    async fn add_retry(&self, group: &str, copy: &ReceivedMessage, failures: &mut Failures) -> Result<(), ClientError> {
        let passed = self.committed(group, &copy.queue).await?.is_some_and(|next| next > copy.queue_offset.0);
        let popped = if passed { self.popped(group, copy).await?.unwrap_or_default() } else { Default::default() };
        let done = passed && popped.popped_at.is_none() && popped.wait.is_none();
        let state = if done { RetryState::Done } else { RetryState::Ready };
        failures.retries.push(RetryFacts { at: copy.store_timestamp, number: copy.reconsume_times + 1, state });
        failures.errors.push(error_of_copy(copy));
        failures.errors.extend(error_of_pop(&popped));
        failures.wait_of_copy = popped.wait.or(failures.wait_of_copy.take());
        Ok(())
    }
}

impl Failures {
    /// Adds the retries that are not in the retry topic yet, which has these `copies`.
    fn add_delayed(
        &mut self,
        topic: &str,
        message: &ReceivedMessage,
        copies: &[ReceivedMessage],
        waiting: &[DelayedMessageFacts],
    ) {
        // A finished wait has produced a copy for the same try. A message that an operator sends again never waits.
        let is_published = |one: &DelayedMessageFacts| {
            copies.iter().any(|copy| copy.reconsume_times + 1 == one.number && copy.store_timestamp >= one.stored_at)
        };
        let is_retry = |one: &&DelayedMessageFacts| one.topic == topic && is_delay_of(one, message);
        for one in waiting.iter().filter(is_retry).filter(|one| !is_published(one)) {
            self.retries.push(RetryFacts {
                at: one.stored_at,
                number: one.number,
                state: RetryState::Delayed(one.due),
            });
            self.errors.push((one.stored_at, one.error.clone()));
        }
    }

    /// Returns the handler's last error. `popped` is the state of the original message.
    pub(super) fn last_error(&self, popped: Option<&PoppedMessageState>) -> Option<String> {
        let of_dead_letter = self.last_dead_letter.as_ref().map(error_of_copy);
        let errors = self.errors.iter().cloned().chain(of_dead_letter).chain(popped.and_then(error_of_pop));
        errors.max_by_key(|(at, _)| *at).and_then(|(_, error)| error)
    }
}

/// Returns the retry topics of a group: the one for consumers that pull, then those for consumers that pop `popped`.
fn retry_topics(group: &str, popped: &str) -> Vec<String> {
    let pops = PopTopicKind::RETRIES.map(|mark| mark.topic(popped, group));
    std::iter::once(topic::retry_topic(group)).chain(pops).collect()
}

fn error_of_copy(copy: &ReceivedMessage) -> TimedError {
    (copy.store_timestamp, copy.property(name::HANDLER_ERROR).map(str::to_owned))
}

/// Returns the error of a delivery that is not acknowledged yet. That of a waiting message is the newest.
fn error_of_pop(state: &PoppedMessageState) -> Option<TimedError> {
    let at = if state.wait.is_some() { mq_client::now() } else { UnixMillis(state.popped_at?) };
    Some((at, Some(state.error.clone()?)))
}
