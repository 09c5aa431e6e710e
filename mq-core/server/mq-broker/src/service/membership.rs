//! Heartbeats, group members, and their queue locks.

use std::iter::once;

use bytestring::ByteString;
use mq_protocol::body::{ConsumerData, HeartbeatData, LockBatchRequestBody, MessageQueue, Subscription};
use mq_protocol::command::Language;
use mq_protocol::header::{HeartbeatResponse, UnregisterClient};
use mq_protocol::topic;
use mq_store::Clock;

use super::assignment::mixed_group_warning;
use super::completion::ready;
use super::pull_rules::check_filter_enabled;
use super::read_rules::check_topic_name;
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::{MetadataTables, PeerRegistries, Target};
use crate::config::BrokerConfig;
use crate::error::BrokerError;
use crate::peers::clients::{self, ConsumerGroup, Heartbeat};
use crate::peers::connection::Connection;
use crate::peers::selector;
use crate::tables::topics::TopicTable;

/// What this broker offers beyond Apache's, for the SDK.
const CAPABILITIES: &str = "end-transaction-answer,checkback-topics,first-verdict,shared-verdict,delay-from-commit,\
                            predecessors,max-checks,scheduled-delivery";

#[derive(Clone, Debug)]
pub struct HeartbeatRequest {
    pub data: HeartbeatData,
    /// The size of `data` as it arrived. It limits what a client can store in the broker's memory.
    pub encoded_bytes: usize,
    pub language: Language,
    pub version: i32,
    /// The version of a gRPC client's library, for which Apache may have no number.
    pub grpc_version: Option<ByteString>,
}

impl Service {
    /// Makes the client a member of its groups. New groups and their retry topics are written to disk first.
    pub fn heartbeat(&self, from: &Connection, request: HeartbeatRequest) -> PendingResult<'_, HeartbeatResponse> {
        self.begin(from, Operation::Heartbeat, request.data.consumer_data_set.iter().flat_map(consumer_targets)).run(
            |broker| {
                clients::check(&request.data, request.encoded_bytes)?;
                if request
                    .data
                    .consumer_data_set
                    .iter()
                    .all(|consumer| is_set_up(&broker.metadata, &consumer.group_name))
                {
                    return register(&broker.metadata, &broker.peers, &*broker.clock, from, request);
                }
                let from = from.clone();
                Ok(Completion::blocking(broker, move |broker| {
                    register(&broker.metadata, &broker.peers, &*broker.clock, &from, request)
                }))
            },
        )
    }

    /// Takes the client out of a producer group, a consumer group, or both.
    pub fn unregister(&self, from: &Connection, header: &UnregisterClient) -> PendingResult<'_, ()> {
        // A C++ producer sends an empty consumer group.
        let consumer_group = header.consumer_group.as_ref().filter(|group| !group.is_empty());
        self.begin(from, Operation::Unregister, consumer_group.map(|group| Target::Group(group))).run(|broker| {
            if let Some(group) = &header.producer_group {
                broker.peers.clients.unregister_producer(group, from.id());
            }
            if let Some(group) = consumer_group {
                // Unlock first, so that the notified members find the queues free.
                broker.leader_state.queue_locks.leave(group, &header.client_id);
                if broker.peers.clients.unregister_consumer(group, from.id()) {
                    broker.peers.notify_members(&broker.metadata.groups, &[group.to_string()]);
                } else {
                    // A client may have popped without being a member.
                    broker.peers.wake_for_filter_changes();
                }
            }
            ready(())
        })
    }

    /// Returns the client ids among which a consumer group divides its queues. It fails instead of returning none, because
    /// a client would drop its queues.
    pub fn members(&self, from: &Connection, group: &str) -> PendingResult<'_, Vec<String>> {
        self.begin(from, Operation::ListMembers, [Target::Group(group)]).run(|broker| {
            let ids = broker.peers.clients.consumer(group, ConsumerGroup::allocating_client_ids).unwrap_or_default();
            if ids.is_empty() { Err(BrokerError::no_members(group)) } else { ready(ids) }
        })
    }

    /// Fails if the broker cannot use a filter. Clients ask before a consumer starts with one that is not a tag
    /// expression.
    pub fn check_filter(&self, from: &Connection, subscription: &Subscription) -> PendingResult<'_, ()> {
        self.run(from, Operation::CheckFilter, |broker| {
            check_filter_enabled(&broker.settings, subscription)?;
            selector::compile(subscription)?;
            ready(())
        })
    }

    /// Locks queues for an orderly consumer, or renews its locks. Returns the queues that it has.
    pub fn lock_queues(&self, from: &Connection, wanted: LockBatchRequestBody) -> PendingResult<'_, Vec<MessageQueue>> {
        self.begin(from, Operation::LockQueues, lock_targets(&wanted)).run(|broker| {
            check_owner(&wanted)?;
            let LockBatchRequestBody { consumer_group: group, client_id, mq_set, .. } = wanted;
            broker.metadata.group(&group)?;
            let queues = mq_set
                .into_iter()
                .filter(|queue| exists(&broker.settings.config, &broker.metadata.topics, queue))
                // A scheduler first hands its unfinished messages over, which precede those of the queue.
                .filter(|queue| {
                    broker.schedulers.get(&group, &queue.topic).is_none() || !broker.is_pulled(&group, &queue.topic)
                })
                .collect();
            ready(broker.leader_state.queue_locks.lock(&group, &client_id, queues, broker.clock.uptime()))
        })
    }

    pub fn unlock_queues(&self, from: &Connection, freed: &LockBatchRequestBody) -> PendingResult<'_, ()> {
        self.begin(from, Operation::UnlockQueues, lock_targets(freed)).run(|broker| {
            check_owner(freed)?;
            broker.leader_state.queue_locks.unlock(&freed.consumer_group, &freed.client_id, &freed.mq_set);
            ready(())
        })
    }
}

fn consumer_targets(consumer: &ConsumerData) -> impl Iterator<Item = Target<'_>> {
    let group = consumer.group_name.as_str();
    let subscriptions = consumer.subscription_data_set.iter();
    once(Target::Group(group))
        .chain(subscriptions.map(move |subscribed| Target::GroupAndTopic(group, &subscribed.topic)))
}

fn lock_targets(batch: &LockBatchRequestBody) -> impl Iterator<Item = Target<'_>> {
    let group = batch.consumer_group.as_str();
    once(Target::Group(group)).chain(batch.mq_set.iter().map(move |queue| Target::GroupAndTopic(group, &queue.topic)))
}

/// Returns true if a consumer group and its retry topic exist.
fn is_set_up(metadata: &MetadataTables, group: &str) -> bool {
    metadata.groups.get(group).is_some()
        && (!has_retry_topic(group) || metadata.topics.get(&topic::retry_topic(group)).is_some())
}

/// Returns true unless the group is that of tools, which only read and must not create topics.
fn has_retry_topic(group: &str) -> bool {
    group != topic::TOOLS_GROUP
}

fn register(
    metadata: &MetadataTables,
    peers: &PeerRegistries,
    clock: &dyn Clock,
    from: &Connection,
    request: HeartbeatRequest,
) -> CompletionResult<HeartbeatResponse> {
    let HeartbeatRequest { mut data, language, version, grpc_version, .. } = request;
    let now = clock.now();
    let names: Vec<&str> = data.consumer_data_set.iter().map(|consumer| &*consumer.group_name).collect();
    let groups = metadata.groups.for_consumers(&names, now)?;
    let with_retries = groups.iter().flatten().filter(|group| has_retry_topic(&group.group_name));
    metadata.topics.retries(with_retries.map(|group| &**group), now)?;
    // The client's other groups work. Its pulls for these get an error with the group's name.
    let mut is_known = groups.iter().map(Result::is_ok);
    data.consumer_data_set.retain(|_| is_known.next().unwrap_or(false));
    let unknown = groups.into_iter().find_map(Result::err);
    drop_invalid_topics(&metadata.topics, &mut data);
    // Such a member sends the same heartbeat to brokers from which it pulls. Here it does not read its retry topic.
    for consumer in data.consumer_data_set.iter_mut().filter(|consumer| consumer.checkback_receives) {
        let retries = topic::retry_topic(&consumer.group_name);
        consumer.subscription_data_set.retain(|subscribed| subscribed.topic != retries);
    }
    let known_before = peers.clients.knows_subscriptions(from.id(), &data);
    let heartbeat = Heartbeat { connection: from, language, version, grpc_version, data: &data, now: clock.uptime() };
    let changed = peers.clients.heartbeat(&heartbeat)?;
    metadata.outboxes.note_heartbeat(&data.producer_data_set, now);
    if from.is_closed() {
        // The connection was closed during the write, and nobody else would remove the client again.
        peers.disconnected(&metadata.groups, from);
        return Err(BrokerError::connection_closed());
    }
    for warning in changed.iter().filter_map(|group| mixed_group_warning(metadata, &peers.clients, group)) {
        tracing::warn!("{warning}");
    }
    peers.notify_members(&metadata.groups, &changed);
    peers.reminders.add(changed);
    if let (Some(error), true) = (unknown, data.consumer_data_set.is_empty() && data.producer_data_set.is_empty()) {
        return Err(error.into());
    }
    let light = data.heartbeat_fingerprint != 0 && (known_before || !data.without_sub);
    ready(HeartbeatResponse {
        supports_v2: Some(true),
        subscription_changed: Some(!light),
        capabilities: Some(ByteString::from_static(CAPABILITIES)),
    })
}

/// Removes the names that no topic can have. Rejecting the heartbeat would also stop the client's other subscriptions.
fn drop_invalid_topics(topics: &TopicTable, data: &mut HeartbeatData) {
    for consumer in &mut data.consumer_data_set {
        consumer.subscription_data_set.retain(|subscribed| check_topic_name(topics, &subscribed.topic).is_ok());
    }
    for producer in &mut data.producer_data_set {
        producer.checkback_topics.retain(|name| check_topic_name(topics, name).is_ok());
    }
}

fn check_owner(batch: &LockBatchRequestBody) -> Result<(), BrokerError> {
    if batch.client_id.is_empty() || batch.consumer_group.is_empty() {
        return Err(BrokerError::lock_without_owner());
    }
    Ok(())
}

/// Returns true if the queue is on this broker.
fn exists(config: &BrokerConfig, topics: &TopicTable, queue: &MessageQueue) -> bool {
    let here = queue.broker_name == config.broker_name;
    here && topics.get(&queue.topic).is_some_and(|topic| queue.queue_id < topic.read_queue_nums)
}
