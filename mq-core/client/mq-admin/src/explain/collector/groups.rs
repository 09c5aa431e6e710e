//! Collects what each consumer group has done with the visible messages. It asks about all messages of a group at once, and
//! about several groups side by side.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use mq_client::{ClientError, ReceivedMessage, TraceRecord};
use mq_protocol::body::{ConsumeType, ConsumerConnections, DeliveryState, MessageModel, MessageQueue, Subscription};
use mq_protocol::ids::UnixMillis;
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::topic;

use super::failures::Failures;
use super::inboxes::InboxFacts;
use super::rejection::{default_if_unknown, none_if_rejected};
use super::search::FactCollector;
use crate::explain::facts::{DelayedMessageFacts, GroupFacts, MessageFacts, SendCause};
use crate::{GroupProgress, concurrently};

/// The indexes of the messages that a group reads, by group and topic.
type MessagesByReader = BTreeMap<(String, String), Vec<usize>>;

/// The state of a group in a topic, which is the same for all messages.
struct GroupTopicSnapshot {
    group: String,
    progress: GroupProgress,
    members: Vec<ConsumerConnections>,
    /// By broker name.
    throttles: BTreeMap<String, GroupThrottle>,
}

impl FactCollector<'_> {
    pub(super) async fn messages(
        &self,
        found: &[ReceivedMessage],
        waiting: &[DelayedMessageFacts],
        traces: &BTreeMap<String, Vec<TraceRecord>>,
    ) -> Result<Vec<MessageFacts>, ClientError> {
        let readers = self.readers(found, traces).await?;
        let mut calls = Vec::new();
        for ((group, topic), indexes) in &readers {
            let messages = indexes.iter().map(|index| &found[*index]).collect();
            calls.push(self.group(group, topic, messages, waiting));
        }
        let groups = concurrently(calls).await?;
        let mut messages: Vec<MessageFacts> = found.iter().map(without_groups).collect();
        for (indexes, of_messages) in readers.values().zip(groups) {
            for (index, facts) in indexes.iter().zip(of_messages) {
                messages[*index].groups.push(facts);
            }
        }
        Ok(messages)
    }

    async fn readers(
        &self,
        found: &[ReceivedMessage],
        traces: &BTreeMap<String, Vec<TraceRecord>>,
    ) -> Result<MessagesByReader, ClientError> {
        let mut by_source: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
        let mut readers = MessagesByReader::new();
        for (index, message) in found.iter().enumerate() {
            let Some(master) = self.master_of(message) else { continue };
            let known = match by_source.entry((master.name.clone(), message.topic.to_string())) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(self.admin.groups_of(master, &message.topic).await?),
            };
            let mut groups: BTreeSet<String> = known.iter().cloned().collect();
            // A group that left before its first commit is known only by its traces.
            let records = traces.get(&*message.message_id).into_iter().flatten();
            groups.extend(records.filter_map(TraceRecord::consumer_group).map(str::to_owned));
            groups.retain(|group| !topic::is_system_group(group));
            for group in groups {
                readers.entry((group, message.topic.to_string())).or_default().push(index);
            }
        }
        Ok(readers)
    }

    /// Returns the group's facts for each message, or none for a lite group.
    async fn group(
        &self,
        group: &str,
        topic: &str,
        messages: Vec<&ReceivedMessage>,
        waiting: &[DelayedMessageFacts],
    ) -> Result<Vec<GroupFacts>, ClientError> {
        let snapshot = Box::pin(self.snapshot(group, topic)).await?;
        // A lite group has no offset in a message's queue, so the message would count as unread for ever.
        if snapshot.progress.lite_parent.is_some() {
            return Ok(Vec::new());
        }
        let failures = Box::pin(self.failures(group, topic, &messages, waiting)).await?;
        let states = Box::pin(self.delivery_states(group, &messages)).await?;
        // The inbox is read after the position, so that a message before the position has its row.
        let inboxes = Box::pin(self.inboxes(group, &snapshot.members, &messages)).await;
        let parts = messages.into_iter().zip(failures).zip(states).zip(inboxes);
        Ok(parts.map(|(((message, failures), state), inbox)| snapshot.facts(message, failures, state, inbox)).collect())
    }

    async fn snapshot(&self, group: &str, topic: &str) -> Result<GroupTopicSnapshot, ClientError> {
        let progress = default_if_unknown(self.admin.progress_at(&self.masters, group, Some(topic)).await)?;
        let members = default_if_unknown(self.admin.consumers_at(&self.masters, group).await)?;
        let mut throttles = BTreeMap::new();
        // An offline group may have been deleted, and Apache's broker would create it for this request.
        if !members.is_empty() {
            let configs = none_if_rejected(self.admin.group_at(&self.masters, group).await)?;
            for (master, config) in configs.unwrap_or_default() {
                throttles.insert(master.name, GroupThrottle::from_group(&config, mq_client::now()));
            }
        }
        let members = members.into_iter().map(|(_, members)| members).collect();
        Ok(GroupTopicSnapshot { group: group.to_owned(), progress, members, throttles })
    }
}

fn without_groups(message: &ReceivedMessage) -> MessageFacts {
    MessageFacts {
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
    }
}

impl GroupTopicSnapshot {
    fn facts(
        &self,
        message: &ReceivedMessage,
        failures: Failures,
        state: DeliveryState,
        inbox: InboxFacts,
    ) -> GroupFacts {
        let DeliveryState { committed, popped } = state;
        let error = failures.last_error(popped.as_ref());
        let dead_letter = failures.last_dead_letter.as_ref();
        let clients = self.members.iter().flat_map(|members| &members.connection_set);
        GroupFacts {
            group: self.group.clone(),
            consumers: clients.map(|client| &client.client_id).collect::<BTreeSet<_>>().len(),
            broadcast: self.members.iter().any(|members| members.message_model == MessageModel::Broadcasting),
            throttle: self.throttles.get(&message.queue.broker_name).copied().unwrap_or_default(),
            popped: popped.as_ref().and_then(|state| Some((UnixMillis(state.popped_at?), state.until.map(UnixMillis)))),
            acks_unknown: popped.is_none()
                && self.members.iter().any(|members| members.consume_type == ConsumeType::ConsumePop),
            wait: popped.and_then(|state| state.wait).or(failures.wait_of_copy),
            excluded_by: self.excluding_filters(message),
            differing_filters: self.differing_filters(&message.topic),
            committed,
            delivered_offset: self.delivered_offset(&message.queue),
            retries: failures.retries,
            dead_at: dead_letter.map(|copy| copy.store_timestamp),
            dead_letter_id: dead_letter.map(|copy| copy.offset_message_id.to_string()).unwrap_or_default(),
            dead_letter_state: failures.dead_letter_state,
            error,
            inbox_error: inbox.status.as_ref().err().cloned(),
            inbox: inbox.status.unwrap_or_default(),
            is_inbox_relayed: inbox.is_relayed,
        }
    }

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

fn excluded_by(subscription: &Subscription, message: &ReceivedMessage) -> bool {
    let wants = |tag: &str| subscription.tags_set.contains(tag);
    subscription.is_tag() && !subscription.tags_set.is_empty() && !message.tags().is_some_and(wants)
}
