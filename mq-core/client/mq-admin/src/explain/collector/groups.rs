//! Collects what each consumer group has done with a visible message: its position, retries, dead letters and inbox.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use mq_client::{ClientError, ReceivedMessage, TraceRecord};
use mq_protocol::body::{
    ConsumeType, ConsumerConnections, InboxStatus, MessageModel, MessageQueue, PoppedMessageQuery, PoppedMessageState,
    Subscription,
};
use mq_protocol::ids::UnixMillis;
use mq_protocol::pop::PopTopicKind;
use mq_protocol::properties::name;
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::topic;

use super::delays::is_delay_of;
use super::rejection::{default_if_unknown, none_if_rejected};
use super::search::FactCollector;
use crate::GroupProgress;
use crate::explain::facts::{DelayedMessageFacts, GroupFacts, MessageFacts, RetryFacts, RetryState, SendCause};

/// The time for all searches of inboxes by relays. A database that hangs takes seconds for each message and group.
const MAX_INBOX_SEARCH_MS: u64 = 10_000;

/// The state of a group in a topic, which is fetched once for all messages.
pub(super) struct GroupTopicSnapshot {
    progress: GroupProgress,
    members: Vec<ConsumerConnections>,
    /// By broker name.
    throttles: BTreeMap<String, GroupThrottle>,
}

impl FactCollector<'_> {
    pub(super) async fn message(
        &self,
        message: &ReceivedMessage,
        waiting: &[DelayedMessageFacts],
        traces: &[TraceRecord],
        groups: &mut BTreeMap<(String, String), GroupTopicSnapshot>,
    ) -> Result<MessageFacts, ClientError> {
        let mut facts = MessageFacts {
            id: message.message_id.to_string(),
            fingerprint: message.fingerprint(),
            topic: message.topic.to_string(),
            tag: message.tags().map(str::to_owned),
            broker: message.queue.broker_name.clone(),
            queue: message.queue.queue_id,
            offset: message.queue_offset.0,
            stored_at: message.store_timestamp,
            cause: SendCause::of(message),
            groups: Vec::new(),
        };
        let Some(master) = self.master_of(message) else { return Ok(facts) };
        let mut readers: BTreeSet<String> = self.admin.groups_of(master, &message.topic).await?.into_iter().collect();
        // A group that left before its first commit is known only by its traces.
        readers.extend(traces.iter().filter_map(TraceRecord::consumer_group).map(str::to_owned));
        readers.retain(|group| !topic::is_system_group(group));
        for group in readers {
            let pair = (group, facts.topic.clone());
            if !groups.contains_key(&pair) {
                let progress = default_if_unknown(self.admin.progress(&pair.0, Some(&pair.1)).await)?;
                let members = default_if_unknown(self.admin.consumers(&pair.0).await)?;
                let mut throttles = BTreeMap::new();
                // An offline group may have been deleted, and Apache's broker would create it for this request.
                if !members.is_empty() {
                    for (master, config) in none_if_rejected(self.admin.group(&pair.0).await)?.unwrap_or_default() {
                        throttles.insert(master.name, GroupThrottle::from_group(&config, mq_client::now()));
                    }
                }
                let members = members.into_iter().map(|(_, members)| members).collect();
                groups.insert(pair.clone(), GroupTopicSnapshot { progress, members, throttles });
            }
            // A lite group has no offset in the message's queue, so the message would count as unread for ever.
            if groups[&pair].progress.lite_parent.is_none() {
                facts.groups.push(self.group(message, &pair.0, &groups[&pair], waiting).await?);
            }
        }
        Ok(facts)
    }

    async fn group(
        &self,
        message: &ReceivedMessage,
        group: &str,
        state: &GroupTopicSnapshot,
        waiting: &[DelayedMessageFacts],
    ) -> Result<GroupFacts, ClientError> {
        let clients = state.members.iter().flat_map(|members| &members.connection_set);
        let mut retries = Vec::new();
        let mut errors = Vec::new();
        let mut wait_of_copy = None;
        // The state is read before the retries, so that the copy of a resent dead letter is among them.
        let dead = self.copies(&topic::dead_letter_topic(group), message).await?;
        let mut dead_letter_state = None;
        if let Some(last) = dead.last() {
            dead_letter_state = none_if_rejected(Box::pin(self.admin.dead_letter_state(group, last)).await)?.flatten();
        }
        for topic in retry_topics(group, &message.topic) {
            let mut copies = self.copies(&topic, message).await?;
            // A copy that waits behind its order key is no retry, and the broker reports its state for the original.
            copies.retain(|copy| copy.property(name::WAITING_FROM).is_none());
            for copy in &copies {
                let passed = self.committed(group, &copy.queue).await?.is_some_and(|next| next > copy.queue_offset.0);
                let popped =
                    if passed { self.popped(group, copy).await?.unwrap_or_default() } else { Default::default() };
                let done = passed && popped.popped_at.is_none() && popped.wait.is_none();
                let state = if done { RetryState::Done } else { RetryState::Ready };
                retries.push(RetryFacts { at: copy.store_timestamp, number: copy.reconsume_times + 1, state });
                errors.push((copy.store_timestamp, copy.property(name::HANDLER_ERROR).map(str::to_owned)));
                errors.extend(error_of_pop(&popped));
                wait_of_copy = popped.wait.or(wait_of_copy);
            }
            // A finished wait has produced a copy for the same try. A message that an operator sends again never
            // waits.
            let is_published = |one: &DelayedMessageFacts| {
                copies
                    .iter()
                    .any(|copy| copy.reconsume_times + 1 == one.number && copy.store_timestamp >= one.stored_at)
            };
            let is_retry = |one: &&DelayedMessageFacts| *one.topic == *topic && is_delay_of(one, message);
            for one in waiting.iter().filter(is_retry).filter(|one| !is_published(one)) {
                let state = RetryState::Delayed(one.due);
                retries.push(RetryFacts { at: one.stored_at, number: one.number, state });
                errors.push((one.stored_at, one.error.clone()));
            }
        }
        retries.sort_by_key(|retry| retry.at);
        // The position is read first, because it passes a message as soon as that is popped or begins to wait.
        let committed = self.committed(group, &message.queue).await?;
        let popped = self.popped(group, message).await?;
        errors.extend(
            dead.iter().map(|copy| (copy.store_timestamp, copy.property(name::HANDLER_ERROR).map(str::to_owned))),
        );
        errors.extend(popped.as_ref().and_then(error_of_pop));
        // The inbox is read after the position, so that a message before the position has its row.
        let mut inbox = Ok(None);
        if let Some(master) = self.master_of(message) {
            inbox = Ok(self.admin.group_inbox(master, group, &state.members, message).await);
        }
        let is_inbox_relayed = inbox == Ok(None);
        if is_inbox_relayed {
            inbox = Box::pin(self.relayed_inbox(group, message)).await;
        }
        Ok(GroupFacts {
            group: group.to_owned(),
            consumers: clients.map(|client| &client.client_id).collect::<BTreeSet<_>>().len(),
            broadcast: state.members.iter().any(|members| members.message_model == MessageModel::Broadcasting),
            throttle: state.throttles.get(&message.queue.broker_name).copied().unwrap_or_default(),
            popped: popped.as_ref().and_then(|state| Some((UnixMillis(state.popped_at?), state.until.map(UnixMillis)))),
            wait: popped.as_ref().and_then(|state| state.wait.clone()).or(wait_of_copy),
            acks_unknown: popped.is_none()
                && state.members.iter().any(|members| members.consume_type == ConsumeType::ConsumePop),
            excluded_by: state.excluding_filters(message),
            differing_filters: state.differing_filters(&message.topic),
            committed,
            delivered_offset: state.delivered_offset(&message.queue),
            retries,
            dead_at: dead.last().map(|copy| copy.store_timestamp),
            dead_letter_id: dead.last().map(|copy| copy.offset_message_id.to_string()).unwrap_or_default(),
            dead_letter_state,
            error: errors.into_iter().max_by_key(|(at, _)| *at).and_then(|(_, error)| error),
            inbox_error: inbox.as_ref().err().cloned(),
            inbox: inbox.unwrap_or_default(),
            is_inbox_relayed,
        })
    }

    async fn relayed_inbox(&self, group: &str, message: &ReceivedMessage) -> Result<Option<InboxStatus>, String> {
        if self.inbox_search_ms.load(Relaxed) > MAX_INBOX_SEARCH_MS {
            return Err("the relays have been too slow for further searches".to_owned());
        }
        let start = Instant::now();
        let status = self.admin.relayed_inbox(&self.relays, group, message).await;
        self.inbox_search_ms.fetch_add(start.elapsed().as_millis() as u64, Relaxed);
        status
    }

    /// Returns whether the group holds the message from a pop, or what it waits for. `None`: the broker does not report it.
    async fn popped(&self, group: &str, message: &ReceivedMessage) -> Result<Option<PoppedMessageState>, ClientError> {
        let Some(master) = self.master_of(message) else { return Ok(None) };
        let query = PoppedMessageQuery {
            group: group.to_owned(),
            topic: message.queue.topic.clone(),
            queue_id: message.queue.queue_id,
            offset: message.queue_offset.0,
        };
        none_if_rejected(self.admin.popped(master, &query).await)
    }

    /// Returns the group's committed offset. `None` if the topic has no route.
    async fn committed(&self, group: &str, queue: &MessageQueue) -> Result<Option<u64>, ClientError> {
        match self.admin.client().committed(group, queue).await {
            Err(ClientError::Route(_)) => Ok(None),
            committed => Ok(committed?.map(|next| next.0)),
        }
    }
}

impl GroupTopicSnapshot {
    /// Returns the group's filters for the message's topic, unless one of them may want the message.
    fn excluding_filters(&self, message: &ReceivedMessage) -> Option<String> {
        let mut expressions = BTreeSet::new();
        for members in &self.members {
            let own = members.connection_set.iter().flat_map(|client| &client.subscriptions);
            for filter in own.chain(members.subscription_table.values()).filter(|it| *it.topic == *message.topic) {
                if !excluded_by(filter, message) {
                    return None;
                }
                expressions.insert(filter.sub_string.clone());
            }
        }
        expressions.into_iter().reduce(|all, next| format!("{all} and {next}"))
    }

    fn differing_filters(&self, topic: &str) -> BTreeMap<String, BTreeSet<String>> {
        let mut filters: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for client in self.members.iter().flat_map(|members| &members.connection_set) {
            if let Some(filter) = client.subscriptions.iter().find(|filter| filter.topic == topic) {
                filters.entry(filter.sub_string.clone()).or_default().insert(client.client_id.clone());
            }
        }
        filters
    }

    /// Returns the offset after the last message that the group got.
    fn delivered_offset(&self, queue: &MessageQueue) -> u64 {
        let progress = self.progress.queues.iter().find(|progress| progress.queue == *queue);
        progress.map_or(0, |progress| progress.committed.0 + progress.in_flight - progress.popped)
    }
}

/// Returns the retry topics of a group: the one for consumers that pull, then those for consumers that pop `popped`.
fn retry_topics(group: &str, popped: &str) -> Vec<String> {
    let pops = PopTopicKind::RETRIES.map(|mark| mark.topic(popped, group));
    std::iter::once(topic::retry_topic(group)).chain(pops).collect()
}

/// Returns the error of a delivery that is not acknowledged yet, with its time. That of a waiting message is the newest.
fn error_of_pop(state: &PoppedMessageState) -> Option<(UnixMillis, Option<String>)> {
    let at = if state.wait.is_some() { mq_client::now() } else { UnixMillis(state.popped_at?) };
    Some((at, Some(state.error.clone()?)))
}

fn excluded_by(subscription: &Subscription, message: &ReceivedMessage) -> bool {
    let wants = |tag: &str| subscription.tags_set.contains(tag);
    subscription.is_tag() && !subscription.tags_set.is_empty() && !message.tags().is_some_and(wants)
}
