//! Producers by group, and the choice of the one that is asked how a transaction ended.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use mq_protocol::body::{ConnectedRelay, ProducerData};
use tokio::sync::Notify;
use txn_coordinator::ProducerIdentity;

use super::memberships::GroupsByConnection;
use super::{MAX_PRODUCER_GROUPS, RegisteredClient};
use crate::peers::connection::{CheckScope, Connection, ConnectionId};

#[derive(Default)]
pub(super) struct Producers {
    groups: HashMap<String, BTreeMap<ConnectionId, Producer>>,
    pub(super) memberships: GroupsByConnection,
    /// Incremented with every check, so that the members of a group take turns.
    turn: usize,
    pub(super) reachable: ReachableGroups,
}

/// The groups in which a producer has become reachable.
#[derive(Default)]
pub(super) struct ReachableGroups {
    pub(super) groups: HashSet<String>,
    pub(super) added: Arc<Notify>,
}

impl ReachableGroups {
    pub(super) fn add(&mut self, group: &str) {
        // Nobody takes the groups on a slave. A group beyond the limit waits for its next regular check.
        if self.groups.len() < MAX_PRODUCER_GROUPS {
            self.groups.insert(group.to_owned());
        }
        self.added.notify_one();
    }
}

/// The position of a half message's sender among the clients that may get its check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckbackSenderPriority {
    First,
    /// The sender was checked and did not know the verdict.
    Last,
}

/// What the broker knows about the sender of a half message.
#[derive(Clone, Copy)]
pub(crate) struct CheckbackSender<'a> {
    /// See [`txn_coordinator::sender_name`].
    pub(crate) name: Option<&'a str>,
    /// Only the half message of a gRPC client has this. Its group may consist of several services.
    pub(crate) identity: Option<&'a ProducerIdentity>,
    pub(crate) priority: CheckbackSenderPriority,
}

impl CheckbackSender<'_> {
    fn is(&self, client: &RegisteredClient) -> bool {
        self.name.is_some_and(|name| name.starts_with(&client.id) && name == client.sender_id())
    }

    fn shares_user_with(&self, client: &RegisteredClient) -> bool {
        let user = self.identity.and_then(|identity| identity.user.as_deref());
        user.is_some() && user == client.user()
    }
}

/// The clients to which one check goes.
#[derive(Default)]
pub(crate) struct CheckRecipients {
    /// The best one is first. The first that accepts the check is the asked client.
    pub(crate) candidates: Vec<CheckCandidate>,
    /// These get the check too, and it does not count for them. The asked client may be among them.
    pub(crate) copies: Vec<Connection>,
}

impl CheckRecipients {
    /// Chooses among the reachable members of a group, which are in the order of preference.
    fn choose(mut candidates: Vec<CheckCandidate>, may_have_other_services: bool) -> Self {
        let reaches_service = candidates.iter().any(|candidate| candidate.has_checker && candidate.is_senders_service);
        // A restarted sender has a new client id and no known checker, so any member may be the one that knows.
        let copies = if may_have_other_services && !reaches_service {
            candidates.iter().map(|candidate| candidate.connection.clone()).collect()
        } else {
            Vec::new()
        };
        if candidates.iter().any(|candidate| candidate.has_checker) {
            candidates.retain(|candidate| candidate.has_checker);
        } else {
            // In turns, each of two half messages would always go to the same one of two clients.
            fastrand::shuffle(&mut candidates);
        }
        Self { candidates, copies }
    }
}

/// A client that may get a check.
pub(crate) struct CheckCandidate {
    pub(crate) client_id: String,
    pub(crate) connection: Connection,
    /// False if the client may drop the check silently.
    pub(crate) has_checker: bool,
    /// True for the sender, and for a client of its user.
    is_senders_service: bool,
}

struct Producer {
    client: RegisteredClient,
    checkback_topics: Vec<String>,
    checkback_databases: Vec<String>,
    is_relay: bool,
}

impl Producer {
    fn has_declared(&self, topic: &str) -> bool {
        self.checkback_topics.iter().any(|declared| declared == topic)
    }

    fn has_declared_database(&self, database: &str) -> bool {
        self.checkback_databases.iter().any(|declared| declared == database)
    }

    /// Returns `None` if this member of `group` gets no check of a half message for `topic`.
    fn as_candidate(&self, group: &str, topic: &str, sender: CheckbackSender<'_>) -> Option<CheckCandidate> {
        let is_sender = sender.is(&self.client);
        let RegisteredClient { id, connection, .. } = &self.client;
        let has_checker = match connection.check_scope() {
            CheckScope::Groups => true,
            CheckScope::Topics if group == topic => is_sender || self.has_declared(topic),
            CheckScope::Topics | CheckScope::Unreachable => return None,
        };
        let is_senders_service = is_sender || sender.shares_user_with(&self.client);
        Some(CheckCandidate { client_id: id.clone(), connection: connection.clone(), has_checker, is_senders_service })
    }
}

impl Producers {
    /// Returns false if there are too many groups for a new one.
    pub(super) fn register(&mut self, data: &ProducerData, client: RegisteredClient) -> bool {
        let group = data.group_name.as_str();
        if self.groups.len() >= MAX_PRODUCER_GROUPS && !self.groups.contains_key(group) {
            return false;
        }
        self.memberships.join(client.connection.id(), group);
        let members = self.groups.entry(group.to_owned()).or_default();
        let ProducerData { checkback_topics, checkback_databases, checkback_relay, .. } = data.clone();
        let producer = Producer { client, checkback_topics, checkback_databases, is_relay: checkback_relay };
        let connection = &producer.client.connection;
        let is_known =
            members.get(&connection.id()).is_some_and(|known| known.checkback_topics == producer.checkback_topics);
        if !is_known && connection.check_scope() != CheckScope::Unreachable {
            self.reachable.add(group);
        }
        members.insert(producer.client.connection.id(), producer);
        true
    }

    pub(super) fn remove(&mut self, group: &str, connection: ConnectionId) {
        self.memberships.leave(connection, group);
        if let Some(members) = self.groups.get_mut(group) {
            members.remove(&connection);
            if members.is_empty() {
                self.groups.remove(group);
            }
        }
    }

    pub(super) fn connection_closed(&mut self, connection: ConnectionId) {
        self.memberships.groups_of(connection).iter().for_each(|group| self.remove(group, connection));
    }

    pub(super) fn remove_where(&mut self, gone: impl Fn(&RegisteredClient) -> bool) {
        let Self { groups, memberships, .. } = self;
        groups.retain(|group, members| {
            for (connection, _) in members.extract_if(.., |_, producer| gone(&producer.client)) {
                memberships.leave(connection, group);
            }
            !members.is_empty()
        });
    }

    pub(super) fn members(&self, group: &str) -> Vec<RegisteredClient> {
        self.groups.get(group).into_iter().flat_map(BTreeMap::values).map(|member| member.client.clone()).collect()
    }

    pub(super) fn all(&self) -> BTreeMap<String, Vec<RegisteredClient>> {
        self.groups.keys().map(|group| (group.clone(), self.members(group))).collect()
    }

    pub(super) fn relays(&self) -> Vec<(ConnectedRelay, Connection)> {
        let mut relays = Vec::new();
        for (group, members) in &self.groups {
            for Producer { client, checkback_databases, .. } in members.values().filter(|member| member.is_relay) {
                let databases = checkback_databases.clone();
                let relay = ConnectedRelay { group: group.clone(), client_id: client.id.clone(), databases };
                relays.push((relay, client.connection.clone()));
            }
        }
        relays
    }

    pub(super) fn id(&self, group: &str, connection: ConnectionId) -> Option<String> {
        Some(self.groups.get(group)?.get(&connection)?.client.sender_id())
    }

    pub(super) fn recipients(
        &mut self,
        group: &str,
        topic: &str,
        database: &str,
        sender: CheckbackSender<'_>,
        is_permitted: impl Fn(&Connection) -> bool,
    ) -> CheckRecipients {
        let Some(members) = self.groups.get(group) else { return CheckRecipients::default() };
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn % members.len();
        let mut in_turn: Vec<_> = members.values().skip(first).chain(members.values().take(first)).collect();
        in_turn.retain(|member| is_permitted(&member.client.connection));
        // The sort must be stable to keep the turns of equal candidates.
        in_turn.sort_by_key(|member| {
            let is_late = sender.is(&member.client) == (sender.priority == CheckbackSenderPriority::Last);
            let has_declared = member.has_declared(topic) || member.has_declared_database(database);
            (is_late, !sender.shares_user_with(&member.client), !has_declared)
        });
        let reachable = in_turn.into_iter().filter_map(|member| member.as_candidate(group, topic, sender)).collect();
        CheckRecipients::choose(reachable, sender.identity.is_some())
    }
}
