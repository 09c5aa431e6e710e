//! Consumer groups: their members and the subscriptions of each.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use mq_protocol::body::{ConsumeFromWhere, ConsumeType, ConsumerData, HeartbeatData, MessageModel, Subscription};
use mq_protocol::topic::{RETRY_PREFIX, retry_topic};

use super::filters::{FilterConflict, FilterTable, GroupTopic};
use super::memberships::GroupsByConnection;
use super::{ChangedGroups, RegisteredClient};
use crate::peers::connection::{ClientProtocol, ConnectionId};
use crate::peers::selector::MessageSelector;

#[derive(Default)]
pub(super) struct Consumers {
    groups: HashMap<String, ConsumerGroup>,
    pub(super) memberships: GroupsByConnection,
    pub(super) filters: FilterTable,
}

/// The connected members of a consumer group.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerGroup {
    pub(crate) consume_type: ConsumeType,
    pub(crate) model: MessageModel,
    pub(crate) from_where: ConsumeFromWhere,
    members: BTreeMap<ConnectionId, GroupMember>,
    /// The members that are known to pop: gRPC clients, and those whose heartbeats say so.
    pop_members: HashSet<ConnectionId>,
}

#[derive(Clone, Debug)]
struct GroupMember {
    client: RegisteredClient,
    /// The fingerprint of the last heartbeat with subscriptions.
    fingerprint: i32,
    subscriptions: HashMap<String, Arc<MessageSelector>>,
    /// True if it receives from all queues, so that it needs no share of them.
    receives: bool,
}

impl GroupMember {
    /// Keeps the newest version of each subscription and removes topics that are missing. Returns true if a topic or
    /// a filter changed.
    fn subscribe(&mut self, consumer: &ConsumerData, filters: &mut FilterTable) -> bool {
        let connection = self.client.connection.id();
        let key = |topic: &str| GroupTopic { group: consumer.group_name.as_str().into(), topic: topic.into() };
        let subscriptions = &consumer.subscription_data_set;
        let named: HashSet<_> = subscriptions.iter().map(|subscription| subscription.topic.as_str()).collect();
        let mut changed = false;
        for (topic, _) in self.subscriptions.extract_if(|topic, _| !named.contains(topic.as_str())) {
            filters.unsubscribe(connection, &key(&topic));
            changed = true;
        }
        for subscription in subscriptions {
            let held = self.subscriptions.get(&subscription.topic);
            if held.is_none_or(|held| held.sub_version <= subscription.sub_version && ***held != *subscription) {
                let selector = Arc::new(MessageSelector::new(subscription.clone()));
                let is_new = held.is_none_or(|held| !held.has_same_filter(&selector));
                // Each broadcast consumer has a position of its own.
                if is_new && consumer.message_model == MessageModel::Clustering {
                    if self.is_placeholder(consumer, subscription) {
                        filters.unsubscribe(connection, &key(&subscription.topic));
                    } else {
                        filters.subscribe(connection, &key(&subscription.topic), &selector);
                    }
                }
                self.subscriptions.insert(subscription.topic.clone(), selector);
                changed |= is_new;
            }
        }
        changed
    }

    /// Returns true for the `*` of a `DefaultMQPullConsumer`, which has its real filter only in its pulls.
    fn is_placeholder(&self, consumer: &ConsumerData, subscription: &Subscription) -> bool {
        consumer.consume_type == ConsumeType::ConsumeActively
            && self.client.connection.protocol() == ClientProtocol::Remoting
            && subscription.sub_string == Subscription::ALL
            && (subscription.sub_version == 0 || self.client.language.name() == "CPP")
    }
}

impl Consumers {
    /// Adds a member. Returns true if the group's members must be notified.
    pub(super) fn register(
        &mut self,
        client: RegisteredClient,
        consumer: &ConsumerData,
        heartbeat: &HeartbeatData,
    ) -> bool {
        self.memberships.join(client.connection.id(), &consumer.group_name);
        let group = self.groups.entry(consumer.group_name.clone()).or_insert_with(|| ConsumerGroup::new(consumer));
        group.consume_type = consumer.consume_type;
        group.model = consumer.message_model;
        group.from_where = consumer.consume_from_where;
        let receives = consumer.checkback_receives || client.connection.protocol() == ClientProtocol::Grpc;
        if receives || consumer.consume_type == ConsumeType::ConsumePop {
            group.pop_members.insert(client.connection.id());
        }
        // Java's client raises the version when it has released a queue, which another member can then lock.
        let has_new_version = consumer.subscription_data_set.iter().any(|subscription| group.is_newest(subscription));
        let known = group.members.remove(&client.connection.id());
        let mut changed = known.is_none() || has_new_version;
        let mut member = match known {
            Some(known) => GroupMember { client, receives, ..known },
            None => GroupMember { client, fingerprint: 0, subscriptions: HashMap::new(), receives },
        };
        if !heartbeat.without_sub {
            member.fingerprint = heartbeat.heartbeat_fingerprint;
            changed |= member.subscribe(consumer, &mut self.filters);
        }
        group.members.insert(member.client.connection.id(), member);
        // Broadcast consumers read every queue, so there is nothing to rebalance.
        changed && group.model == MessageModel::Clustering
    }

    pub(super) fn pull_conflict(
        &self,
        group: &str,
        topic: &str,
        connection: ConnectionId,
        own: Option<&Arc<MessageSelector>>,
    ) -> Option<FilterConflict> {
        if topic.strip_prefix(RETRY_PREFIX) != Some(group) {
            return self.filters.distinct.conflict(group, topic, own);
        }
        let member = self.groups.get(group).and_then(|group| group.members.get(&connection));
        let subscriptions = member.map(|member| &member.subscriptions).filter(|known| known.contains_key(topic));
        self.filters.distinct.retry_conflict(group, subscriptions)
    }

    pub(super) fn get(&self, group: &str) -> Option<&ConsumerGroup> {
        self.groups.get(group)
    }

    pub(super) fn all(&self) -> Vec<(String, ConsumeType, Vec<RegisteredClient>)> {
        self.groups.iter().map(|(name, group)| (name.clone(), group.consume_type, group.members())).collect()
    }

    pub(super) fn fingerprint(&self, group: &str, connection: ConnectionId) -> Option<i32> {
        Some(self.groups.get(group)?.members.get(&connection)?.fingerprint)
    }

    pub(super) fn remove(&mut self, group: &str, connection: ConnectionId) -> bool {
        self.memberships.leave(connection, group);
        self.filters.leave(connection, group);
        let Some(held) = self.groups.get_mut(group) else { return false };
        let removed = held.members.remove(&connection).is_some();
        held.pop_members.remove(&connection);
        let clustering = held.model == MessageModel::Clustering;
        if held.members.is_empty() {
            self.groups.remove(group);
        }
        removed && clustering
    }

    /// Removes a closed connection. It looks only at the connection's groups, because thousands may close at the same
    /// time.
    pub(super) fn connection_closed(&mut self, connection: ConnectionId) -> ChangedGroups {
        self.filters.connection_closed(connection);
        let mut left = self.memberships.groups_of(connection);
        left.retain(|group| self.remove(group, connection));
        left
    }

    pub(super) fn remove_where(&mut self, gone: impl Fn(&RegisteredClient) -> bool) -> ChangedGroups {
        let mut changed = ChangedGroups::new();
        let memberships = &mut self.memberships;
        self.groups.retain(|name, group| {
            let before = group.members.len();
            for (connection, _) in group.members.extract_if(.., |_, member| gone(&member.client)) {
                memberships.leave(connection, name);
                self.filters.leave(connection, name);
                group.pop_members.remove(&connection);
            }
            if group.members.len() < before && group.model == MessageModel::Clustering {
                changed.push(name.clone());
            }
            !group.members.is_empty()
        });
        changed
    }

    pub(super) fn names_where(&self, wanted: impl Fn(&ConsumerGroup) -> bool) -> Vec<String> {
        self.groups.iter().filter(|(_, group)| wanted(group)).map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn subscriptions_beside_retries(&self) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for (name, group) in &self.groups {
            let retries = retry_topic(name);
            let members = group.members.values().filter(|member| member.subscriptions.contains_key(&retries));
            let topics: HashSet<&String> = members.flat_map(|member| member.subscriptions.keys()).collect();
            found.extend(
                topics.into_iter().filter(|topic| **topic != retries).map(|topic| (name.clone(), topic.clone())),
            );
        }
        found
    }

    pub(super) fn subscribed_to(&self, topic: &str) -> Vec<String> {
        self.names_where(|group| group.members.values().any(|member| member.subscriptions.contains_key(topic)))
    }
}

impl ConsumerGroup {
    fn new(consumer: &ConsumerData) -> Self {
        Self {
            consume_type: consumer.consume_type,
            model: consumer.message_model,
            from_where: consumer.consume_from_where,
            members: BTreeMap::new(),
            pop_members: HashSet::new(),
        }
    }

    pub(super) fn member_subscription(&self, topic: &str, connection: ConnectionId) -> Option<Arc<MessageSelector>> {
        self.members.get(&connection)?.subscriptions.get(topic).cloned()
    }

    fn is_newest(&self, subscription: &Subscription) -> bool {
        let mut known = self.members.values().filter_map(|member| member.subscriptions.get(&subscription.topic));
        known.all(|known| known.sub_version < subscription.sub_version)
    }

    /// Returns the newest subscription of any member.
    pub(crate) fn subscription(&self, topic: &str) -> Option<Arc<MessageSelector>> {
        let subscriptions = self.members.values().filter_map(|member| member.subscriptions.get(topic));
        subscriptions.max_by_key(|selector| selector.sub_version).cloned()
    }

    /// Returns true if one member subscribes to all these topics.
    pub(crate) fn has_member_with(&self, topics: [&str; 2]) -> bool {
        self.members.values().any(|member| topics.iter().all(|topic| member.subscriptions.contains_key(*topic)))
    }

    /// Returns the newest subscription to each topic of any member.
    pub(crate) fn subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        let mut newest: HashMap<&str, &Subscription> = HashMap::new();
        for (topic, selector) in self.members.values().flat_map(|member| &member.subscriptions) {
            if newest.get(topic.as_str()).is_none_or(|known| known.sub_version <= selector.sub_version) {
                newest.insert(topic, selector);
            }
        }
        newest.into_values()
    }

    pub(crate) fn members(&self) -> Vec<RegisteredClient> {
        self.members.values().map(|member| member.client.clone()).collect()
    }

    /// Returns the members that divide the queues among themselves. gRPC clients pop from all queues.
    pub(super) fn rebalancing_members(&self) -> Vec<RegisteredClient> {
        let clients = self.members.values().map(|member| &member.client);
        clients.filter(|client| client.connection.protocol() == ClientProtocol::Remoting).cloned().collect()
    }

    /// Returns the client ids without duplicates, in the order of their connections.
    pub(crate) fn client_ids(&self) -> Vec<String> {
        let mut seen = HashSet::new();
        self.members.values().map(|member| &member.client.id).filter(|id| seen.insert(*id)).cloned().collect()
    }

    /// Like [`Self::client_ids`], but leaves out those that receive if others pull. Nobody would read their shares.
    pub(crate) fn allocating_client_ids(&self) -> Vec<String> {
        let others: HashSet<_> = self.members.values().filter(|it| !it.receives).map(|it| &it.client.id).collect();
        self.client_ids().into_iter().filter(|id| others.is_empty() || others.contains(id)).collect()
    }

    /// Returns true if some members are known to pop, and others are not.
    pub(crate) fn has_pull_and_pop_members(&self) -> bool {
        (1..self.members.len()).contains(&self.pop_members.len())
    }

    pub(crate) fn has(&self, connection: ConnectionId) -> bool {
        self.members.contains_key(&connection)
    }
}
