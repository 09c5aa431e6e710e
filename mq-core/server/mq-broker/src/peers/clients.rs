//! The connected producers and consumers, by group and connection, as heartbeats announce them.
//!
//! A plain table. Callers pass the time since the broker's start, which no change of the clock affects. Each change
//! returns the groups whose members must be notified.

mod client_ids;
mod consumers;
mod filters;
mod memberships;
mod producers;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{ConnectedRelay, ConsumeType, HeartbeatData, Subscription};
use mq_protocol::command::Language;
use mq_protocol::topic::{self, TopicOrGroupNameError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::peers::client_request::BrokerToClientRequest;
use crate::peers::connection::{Connection, ConnectionId};
use crate::peers::selector::MessageSelector;
use client_ids::ClientIdIndex;
pub(crate) use consumers::ConsumerGroup;
use consumers::Consumers;
pub(crate) use filters::{FilterConflict, GroupTopic, TooManyFilters};
use producers::Producers;
pub(crate) use producers::{CheckCandidate, CheckRecipients, CheckbackSender, CheckbackSenderPriority};

/// A client expires after this time without a heartbeat. Clients send one every 30 s.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(120);
/// Limit of one heartbeat's bytes, and so of what a client can store in the broker's memory.
const MAX_HEARTBEAT_BYTES: usize = 1 << 20;
/// Limit of the broker's producer groups. The table of groups limits the consumer groups.
const MAX_PRODUCER_GROUPS: usize = 100_000;

#[derive(Debug, thiserror::Error)]
pub(crate) enum HeartbeatError {
    #[error(transparent)]
    Name(#[from] TopicOrGroupNameError),
    #[error("the heartbeat has no clientID")]
    NoClientId,
    #[error("the heartbeat names {count} {what}, the limit is {}", HeartbeatData::MAX_LIST_LENGTH)]
    TooMany { what: &'static str, count: usize },
    #[error("the heartbeat takes {bytes} bytes, the limit is {MAX_HEARTBEAT_BYTES}")]
    TooLarge { bytes: usize },
    #[error("the broker knows {MAX_PRODUCER_GROUPS} producer groups, its limit")]
    ProducerGroups,
}

#[derive(Clone, Debug)]
pub(crate) struct RegisteredClient {
    pub(crate) id: String,
    pub(crate) connection: Connection,
    pub(crate) language: Language,
    pub(crate) version: i32,
    pub(crate) grpc_version: Option<ByteString>,
    /// The broker's uptime at the last heartbeat.
    pub(crate) last_heartbeat: Duration,
}

impl RegisteredClient {
    fn user(&self) -> Option<&str> {
        self.connection.principal().user_name().map(|name| &**name)
    }

    fn sender_id(&self) -> String {
        txn_coordinator::sender_name(&self.id, self.user())
    }

    fn is_expired(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_heartbeat) > HEARTBEAT_TIMEOUT
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Heartbeat<'h> {
    pub(crate) connection: &'h Connection,
    pub(crate) language: Language,
    pub(crate) version: i32,
    pub(crate) grpc_version: Option<ByteString>,
    pub(crate) data: &'h HeartbeatData,
    /// The broker's uptime.
    pub(crate) now: Duration,
}

impl Heartbeat<'_> {
    fn client(&self) -> RegisteredClient {
        RegisteredClient {
            id: self.data.client_id.clone(),
            connection: self.connection.clone(),
            language: self.language,
            version: self.version,
            grpc_version: self.grpc_version.clone(),
            last_heartbeat: self.now,
        }
    }
}

/// Groups whose members or subscriptions changed.
pub(crate) type ChangedGroups = Vec<String>;

#[derive(Default)]
pub(crate) struct Clients(Mutex<ClientRegistry>);

#[derive(Default)]
struct ClientRegistry {
    producers: Producers,
    consumers: Consumers,
    ids: ClientIdIndex,
}

impl Clients {
    /// Applies a heartbeat that passed `check`. Returns the groups to notify.
    pub(crate) fn heartbeat(&self, heartbeat: &Heartbeat<'_>) -> Result<ChangedGroups, HeartbeatError> {
        let mut registry = self.0.lock();
        for producer in &heartbeat.data.producer_data_set {
            if !registry.producers.register(producer, heartbeat.client()) {
                return Err(HeartbeatError::ProducerGroups);
            }
        }
        registry.ids.connected(&heartbeat.data.client_id, heartbeat.connection);
        let mut changed = ChangedGroups::new();
        for consumer in &heartbeat.data.consumer_data_set {
            if registry.consumers.register(heartbeat.client(), consumer, heartbeat.data) {
                changed.push(consumer.group_name.clone());
            }
        }
        Ok(changed)
    }

    /// Returns true if the broker knows the subscriptions of a client that sent only their fingerprint.
    pub(crate) fn knows_subscriptions(&self, connection: ConnectionId, data: &HeartbeatData) -> bool {
        let registry = self.0.lock();
        data.consumer_data_set.iter().all(|consumer| {
            registry.consumers.fingerprint(&consumer.group_name, connection) == Some(data.heartbeat_fingerprint)
        })
    }

    pub(crate) fn unregister_producer(&self, group: &str, connection: ConnectionId) {
        self.0.lock().producers.remove(group, connection);
    }

    /// Returns true if the group's remaining members must be notified.
    pub(crate) fn unregister_consumer(&self, group: &str, connection: ConnectionId) -> bool {
        self.0.lock().consumers.remove(group, connection)
    }

    pub(crate) fn connection_closed(&self, connection: ConnectionId) -> ChangedGroups {
        let mut registry = self.0.lock();
        registry.ids.connection_closed(connection);
        registry.producers.connection_closed(connection);
        registry.consumers.connection_closed(connection)
    }

    /// Removes clients without a recent heartbeat and closes their connections.
    pub(crate) fn expire(&self, now: Duration) -> ChangedGroups {
        let mut registry = self.0.lock();
        let silent = |client: &RegisteredClient| {
            if client.is_expired(now) {
                client.connection.close();
            }
            client.is_expired(now)
        };
        registry.producers.remove_where(silent);
        registry.consumers.filters.expire(now);
        registry.consumers.remove_where(silent)
    }

    /// Asks the members of a group to rebalance its queues.
    pub(crate) fn notify(&self, group: &str) {
        let Some(members) = self.consumer(group, ConsumerGroup::rebalancing_members) else { return };
        for member in members {
            if member.connection.send(BrokerToClientRequest::Rebalance { group: group.into() }).is_err() {
                tracing::debug!(
                    group,
                    client = member.id,
                    "a group member is not notified of a change: its connection is closed or full"
                );
            }
        }
    }

    /// Passes a consumer group to `inspect`. `None`: no member is connected.
    pub(crate) fn consumer<T>(&self, group: &str, inspect: impl FnOnce(&ConsumerGroup) -> T) -> Option<T> {
        self.0.lock().consumers.get(group).map(inspect)
    }

    pub(crate) fn subscription(&self, group: &str, topic: &str) -> Option<Arc<MessageSelector>> {
        self.consumer(group, |group| group.subscription(topic)).flatten()
    }

    /// Returns the subscription in a member's own heartbeats.
    pub(crate) fn member_subscription(
        &self,
        group: &str,
        topic: &str,
        connection: ConnectionId,
    ) -> Option<Arc<MessageSelector>> {
        self.consumer(group, |group| group.member_subscription(topic, connection)).flatten()
    }

    /// Returns the distinct filters of the consumers that share a group's position.
    pub(crate) fn filters(&self, group: &str, topic: &str) -> Vec<Arc<MessageSelector>> {
        self.0.lock().consumers.filters.distinct.selectors(group, topic).to_vec()
    }

    /// Compares a reader's filter with those of its group. `None`: they are all the same.
    pub(crate) fn filter_conflict(
        &self,
        group: &str,
        topic: &str,
        own: &Arc<MessageSelector>,
    ) -> Option<FilterConflict> {
        self.0.lock().consumers.filters.distinct.conflict(group, topic, Some(own))
    }

    /// Like [`Clients::filter_conflict`], for a pull. Its filter may be unknown, and it may read the group's retries.
    pub(crate) fn pull_conflict(
        &self,
        group: &str,
        topic: &str,
        connection: ConnectionId,
        own: Option<&Arc<MessageSelector>>,
    ) -> Option<FilterConflict> {
        self.0.lock().consumers.pull_conflict(group, topic, connection, own)
    }

    /// Returns a member's filters for the topics on which its group has several.
    pub(crate) fn differing_filters(&self, group: &str, connection: ConnectionId) -> Vec<Subscription> {
        self.0.lock().consumers.filters.differing(connection, group)
    }

    /// Notes the filter in a pop or pull. Returns true if [`Clients::take_filter_changes`] has a change.
    pub(crate) fn note_read_filter(
        &self,
        connection: &Connection,
        key: &GroupTopic,
        selector: &Arc<MessageSelector>,
        now: Duration,
    ) -> Result<bool, TooManyFilters> {
        let mut registry = self.0.lock();
        if !connection.is_closed() {
            registry.consumers.filters.note_read(connection.id(), key, selector, now)?;
        }
        Ok(!registry.consumers.filters.distinct.changes.is_empty())
    }

    /// Returns where the distinct filters have changed since the last call.
    pub(crate) fn take_filter_changes(&self) -> Vec<GroupTopic> {
        std::mem::take(&mut self.0.lock().consumers.filters.distinct.changes)
    }

    pub(crate) fn is_member(&self, group: &str, connection: ConnectionId) -> bool {
        self.consumer(group, |group| group.has(connection)).unwrap_or(false)
    }

    /// Returns the groups with connected consumers that subscribe to the topic.
    pub(crate) fn groups_of_topic(&self, topic: &str) -> Vec<String> {
        self.0.lock().consumers.subscribed_to(topic)
    }

    /// Returns the group and the topic of each subscription of a member that also subscribes to its retry topic.
    pub(crate) fn subscriptions_beside_retries(&self) -> Vec<(String, String)> {
        self.0.lock().consumers.subscriptions_beside_retries()
    }

    /// Returns the groups in which some members are known to pop, and others are not.
    pub(crate) fn groups_with_pull_and_pop_members(&self) -> Vec<String> {
        self.0.lock().consumers.names_where(ConsumerGroup::has_pull_and_pop_members)
    }

    /// Returns the clients that may be asked about a transaction of this group, best first: the client that sent the
    /// half message, then those of its user, then those that declared its topic or its database, then the others in
    /// turn. The sender may also come last. Clients that may have no checker are candidates only if there are no
    /// others. A check carries the message, so a client gets it only if it `is_permitted`.
    pub(crate) fn check_recipients(
        &self,
        group: &str,
        topic: &str,
        database: &str,
        sender: CheckbackSender<'_>,
        is_permitted: impl Fn(&Connection) -> bool,
    ) -> CheckRecipients {
        self.0.lock().producers.recipients(group, topic, database, sender, is_permitted)
    }

    /// Returns what is notified when [`Clients::take_reachable_groups`] has a group.
    pub(crate) fn reachable_notifier(&self) -> Arc<Notify> {
        self.0.lock().producers.reachable.added.clone()
    }

    /// Returns the groups in which a producer has become reachable since the last call.
    pub(crate) fn take_reachable_groups(&self) -> HashSet<String> {
        std::mem::take(&mut self.0.lock().producers.reachable.groups)
    }

    pub(crate) fn producer_reachable(&self, connection: ConnectionId) {
        let mut registry = self.0.lock();
        for group in registry.producers.memberships.groups_of(connection) {
            registry.producers.reachable.add(&group);
        }
    }

    /// Notes the connection over which a client waits for replies. Go's client sends requests before its first
    /// heartbeat.
    pub(crate) fn register_requester(&self, client_id: &str, connection: &Connection) {
        self.0.lock().ids.register_requester(client_id, connection);
    }

    pub(crate) fn by_id(&self, client_id: &str) -> Option<Connection> {
        self.0.lock().ids.connection(client_id)
    }

    pub(crate) fn producers(&self, group: &str) -> Vec<RegisteredClient> {
        self.0.lock().producers.members(group)
    }

    pub(crate) fn all_producers(&self) -> BTreeMap<String, Vec<RegisteredClient>> {
        self.0.lock().producers.all()
    }

    pub(crate) fn relays(&self) -> Vec<(ConnectedRelay, Connection)> {
        self.0.lock().producers.relays()
    }

    /// Returns all consumers by group, with the way they consume.
    pub(crate) fn all_consumers(&self) -> Vec<(String, ConsumeType, Vec<RegisteredClient>)> {
        self.0.lock().consumers.all()
    }

    pub(crate) fn producer_id(&self, group: &str, connection: ConnectionId) -> Option<String> {
        self.0.lock().producers.id(group, connection)
    }
}

/// Checks whether the broker accepts a heartbeat of this size.
pub(crate) fn check(data: &HeartbeatData, bytes: usize) -> Result<(), HeartbeatError> {
    if bytes > MAX_HEARTBEAT_BYTES {
        return Err(HeartbeatError::TooLarge { bytes });
    }
    if data.client_id.is_empty() {
        return Err(HeartbeatError::NoClientId);
    }
    let topics =
        data.consumer_data_set.iter().map(|consumer| ("topics of a group", consumer.subscription_data_set.len()));
    let declared = data.producer_data_set.iter().flat_map(|producer| {
        [
            ("checkback topics", producer.checkback_topics.len()),
            ("checkback databases", producer.checkback_databases.len()),
        ]
    });
    let groups = [("groups", data.consumer_data_set.len()), ("groups", data.producer_data_set.len())];
    for (what, count) in topics.chain(declared).chain(groups) {
        if count > HeartbeatData::MAX_LIST_LENGTH {
            return Err(HeartbeatError::TooMany { what, count });
        }
    }
    let consumers = data.consumer_data_set.iter().map(|consumer| &consumer.group_name);
    let producers = data.producer_data_set.iter().map(|producer| &producer.group_name);
    let distinct: HashSet<_> = consumers.chain(producers).collect();
    distinct.into_iter().try_for_each(|group| topic::check_group(group))?;
    Ok(())
}

#[cfg(test)]
mod tests;
