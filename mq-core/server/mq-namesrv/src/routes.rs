//! The route table: which broker serves which topic, and which brokers are alive.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use mq_protocol::body::{BrokerData, ClusterInfo, DataVersion, MASTER_ID, QueueData, TopicConfig, TopicRoute, perm};
use mq_protocol::group::MasterEpochs;
use mq_protocol::ids::Epoch;

/// Queues of the retry topic that a broker creates for a new group.
const RETRY_QUEUES: u32 = 1;
/// After this time a deleted route needs a whole registration, even if the broker's topics never stop changing.
const ROUTE_RESTORE_TIMEOUT: Duration = Duration::from_secs(60);

/// The connection over which a broker registered. The broker expires when it closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionId(pub(crate) u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerNodeIdentity {
    pub(crate) cluster: String,
    pub(crate) name: String,
    pub(crate) id: u64,
    pub(crate) addr: String,
}

/// The contents of a broker's registration.
#[derive(Clone, Debug)]
pub(crate) struct BrokerRegistration {
    pub(crate) broker: BrokerNodeIdentity,
    pub(crate) ha_addr: Option<String>,
    pub(crate) zone: Option<String>,
    pub(crate) acting_master: bool,
    /// The time without a heartbeat after which the broker expires. `None`: the table's default.
    pub(crate) timeout: Option<Duration>,
    pub(crate) version: DataVersion,
    pub(crate) topics: BTreeMap<String, TopicConfig>,
    /// The topics that the broker no longer has.
    pub(crate) removed_topics: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RegistrationResult {
    /// Only slaves get the address of their master.
    pub(crate) master_addr: Option<String>,
    pub(crate) ha_addr: Option<String>,
    pub(crate) rival: Option<BrokerIdConflict>,
}

/// Another live broker with the same name and id. Clients only see the one that registered last.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "two brokers register as {name} (brokerId {id}): {addr} and {rival}; clients reach only the one that registered last; \
     give one of them another brokerName, or brokerRole=SLAVE and a brokerId of its own"
)]
pub(crate) struct BrokerIdConflict {
    name: String,
    id: u64,
    addr: String,
    rival: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RegistrationRejection {
    #[error("register broker failed: {0} must register its whole topic table before single topics")]
    SingleTopicFirst(String),
    #[error("register broker failed: an increment does not suffice, {0} must register its whole topic table")]
    WholeTableNeeded(String),
    #[error("register broker failed: {addr} holds broker id {id} of {name} with a newer state")]
    Outdated { name: String, id: u64, addr: String },
    #[error("register broker failed: {limit} brokers are registered here, the limit; use another name server")]
    TooManyBrokers { limit: usize },
    #[error(
        "{count} topics (counted once for each broker) would be registered here, the limit is {limit}; delete \
         unused topics, or use another name server"
    )]
    TooManyTopics { count: usize, limit: usize },
    #[error("the {what} takes {bytes} bytes, the limit is {MAX_NAME_BYTES}; use a shorter one")]
    NameTooLong { what: &'static str, bytes: usize },
}

/// The limit for each name or address. It leaves room for the prefixes of retry topics.
const MAX_NAME_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug)]
enum RegistrationKind {
    Whole,
    /// It has only the changed topics, so it does not restore deleted routes.
    Increment,
}

#[derive(Clone, Debug)]
struct LiveBroker {
    /// The last heartbeat, in the name server's uptime.
    last_heartbeat: Duration,
    timeout: Duration,
    version: DataVersion,
    connection: ConnectionId,
    ha_addr: Option<String>,
    broker: BrokerNodeIdentity,
    /// Its last heartbeat before a tool deleted one of its routes, until its next whole registration. The broker may still
    /// have the topic.
    lacks_routes_since: Option<Duration>,
}

#[derive(Debug)]
pub(crate) struct RouteTable {
    default_timeout: Duration,
    max_brokers: usize,
    max_topics: usize,
    /// Entries of `topics`, counted once per topic and broker.
    rows: usize,
    brokers: BTreeMap<String, BrokerData>,
    /// Maps each topic to the queues on each broker, by broker name.
    topics: BTreeMap<String, BTreeMap<String, QueueData>>,
    /// Keyed by (cluster, address).
    alive: HashMap<(String, String), LiveBroker>,
}

impl RouteTable {
    pub(crate) fn new(default_timeout: Duration, max_brokers: usize, max_topics: usize) -> Self {
        let brokers = BTreeMap::new();
        let topics = BTreeMap::new();
        let alive = HashMap::new();
        Self { default_timeout, max_brokers, max_topics, rows: 0, brokers, topics, alive }
    }

    pub(crate) fn register(
        &mut self,
        registration: BrokerRegistration,
        connection: ConnectionId,
        now: Duration,
    ) -> Result<RegistrationResult, RegistrationRejection> {
        self.register_as(RegistrationKind::Whole, &registration, connection, now)
    }

    fn register_as(
        &mut self,
        kind: RegistrationKind,
        registration: &BrokerRegistration,
        connection: ConnectionId,
        now: Duration,
    ) -> Result<RegistrationResult, RegistrationRejection> {
        let broker = &registration.broker;
        self.check_not_outdated(registration)?;
        if let Some(before) = self.alive.get(&key(broker)).filter(|alive| alive.broker.name != broker.name) {
            // Without this, its former name would stay in the table.
            self.unregister(&before.broker.clone());
        }
        self.check_limits(registration)?;
        let known = self.brokers.get(&broker.name).is_some_and(|held| held.broker_addrs.contains_key(&broker.id));
        if !known && registration.topics.len() == 1 {
            return Err(RegistrationRejection::SingleTopicFirst(broker.name.clone()));
        }
        let rival = self.rival_of(registration);
        let held = self.brokers.entry(broker.name.clone()).or_default();
        // A slave that became the master keeps one entry.
        held.broker_addrs.retain(|id, addr| *id == broker.id || *addr != broker.addr);
        held.broker_addrs.insert(broker.id, broker.addr.clone());
        held.broker_name.clone_from(&broker.name);
        held.cluster.clone_from(&broker.cluster);
        held.zone_name.clone_from(&registration.zone);
        held.enable_acting_master = registration.acting_master;
        let smallest = held.broker_addrs.keys().next() == Some(&broker.id);
        if broker.id == MASTER_ID || (registration.acting_master && smallest) {
            self.take_topics(registration);
        }
        self.alive.insert(key(broker), self.live_broker(kind, registration, connection, now));
        let is_slave = registration.broker.id != MASTER_ID;
        let result = if is_slave { self.master_of(&registration.broker) } else { RegistrationResult::default() };
        Ok(RegistrationResult { rival, ..result })
    }

    /// Registers only the topics that changed since the broker's last registration over this connection.
    pub(crate) fn register_increment(
        &mut self,
        registration: BrokerRegistration,
        connection: ConnectionId,
        now: Duration,
    ) -> Result<RegistrationResult, RegistrationRejection> {
        let broker = &registration.broker;
        let holder = self.brokers.get(&broker.name).and_then(|held| held.broker_addrs.get(&broker.id));
        let is_base = |last: &LiveBroker| {
            // A periodic registration restores deleted routes. Doing so at each change would make deletions slow.
            let restores_routes = last
                .lacks_routes_since
                .is_some_and(|since| last.version == registration.version || now >= since + ROUTE_RESTORE_TIMEOUT);
            last.connection == connection && last.broker == *broker && holder == Some(&broker.addr) && !restores_routes
        };
        if !self.alive.get(&key(broker)).is_some_and(is_base) {
            return Err(RegistrationRejection::WholeTableNeeded(broker.name.clone()));
        }
        self.register_as(RegistrationKind::Increment, &registration, connection, now)
    }

    /// Finds the broker that replaced this one since its last registration. A broker that restarts at another address
    /// replaces a dead one and keeps the place. Two live brokers replace each other again and again. The master
    /// of a newer epoch has no rival.
    fn rival_of(&self, registration: &BrokerRegistration) -> Option<BrokerIdConflict> {
        let broker = &registration.broker;
        let held = self.brokers.get(&broker.name)?;
        let rival = held.broker_addrs.get(&broker.id).filter(|holder| **holder != broker.addr)?;
        let has_registered = self.alive.get(&key(broker)).is_some_and(|before| before.broker == *broker);
        let holder = self.alive.get(&(held.cluster.clone(), rival.clone()))?;
        (has_registered && holder.version.state_version >= registration.version.state_version).then(|| {
            BrokerIdConflict {
                name: broker.name.clone(),
                id: broker.id,
                addr: broker.addr.clone(),
                rival: rival.clone(),
            }
        })
    }

    /// Rejects the registration if another live broker with the same id has a newer state.
    fn check_not_outdated(&mut self, registration: &BrokerRegistration) -> Result<(), RegistrationRejection> {
        let BrokerNodeIdentity { cluster, name, id, addr } = &registration.broker;
        let Some(holder) = self.brokers.get(name).and_then(|held| held.broker_addrs.get(id)) else { return Ok(()) };
        let newer = |alive: &LiveBroker| alive.version.state_version > registration.version.state_version;
        if holder != addr && self.alive.get(&(cluster.clone(), holder.clone())).is_some_and(newer) {
            return Err(RegistrationRejection::Outdated { name: name.clone(), id: *id, addr: holder.clone() });
        }
        Ok(())
    }

    /// Rejects a registration that would exceed a limit of the tables.
    fn check_limits(&self, registration: &BrokerRegistration) -> Result<(), RegistrationRejection> {
        let BrokerNodeIdentity { cluster, name, addr, .. } = &registration.broker;
        let named = [("cluster's name", cluster), ("broker's name", name), ("broker's address", addr)];
        let topics = registration.topics.keys().map(|topic| ("topic's name", topic));
        for (what, text) in named.into_iter().chain(topics) {
            if text.len() > MAX_NAME_BYTES {
                return Err(RegistrationRejection::NameTooLong { what, bytes: text.len() });
            }
        }
        if self.alive.len() >= self.max_brokers && !self.alive.contains_key(&key(&registration.broker)) {
            return Err(RegistrationRejection::TooManyBrokers { limit: self.max_brokers });
        }
        self.check_topic_limit(registration.topics.keys().filter(|topic| !self.serves(topic, name)).count())
    }

    fn check_topic_limit(&self, more: usize) -> Result<(), RegistrationRejection> {
        let count = self.rows + more;
        let limit = self.max_topics;
        if more > 0 && count > limit { Err(RegistrationRejection::TooManyTopics { count, limit }) } else { Ok(()) }
    }

    fn serves(&self, topic: &str, broker: &str) -> bool {
        self.topics.get(topic).is_some_and(|queues| queues.contains_key(broker))
    }

    /// Adds and removes the topics that a registration names. Others stay, because single topics are registered as increments.
    fn take_topics(&mut self, registration: &BrokerRegistration) {
        let broker = &registration.broker.name;
        for topic in &registration.removed_topics {
            let Some(queues) = self.topics.get_mut(topic) else { continue };
            self.rows -= usize::from(queues.remove(broker).is_some());
            if queues.is_empty() {
                self.topics.remove(topic);
            }
        }
        for (topic, config) in &registration.topics {
            let queues = self.topics.entry(topic.clone()).or_default();
            self.rows += usize::from(queues.insert(broker.clone(), queue_data(broker, config)).is_none());
        }
    }

    /// Adds a topic to known brokers. Queues that they registered themselves stay unchanged.
    pub(crate) fn add_topic(&mut self, topic: &str, queues: Vec<QueueData>) -> Result<(), RegistrationRejection> {
        for data in queues {
            if self.brokers.contains_key(&data.broker_name) && !self.serves(topic, &data.broker_name) {
                self.check_topic_limit(1)?;
                self.topics.entry(topic.to_owned()).or_default().insert(data.broker_name.clone(), data);
                self.rows += 1;
            }
        }
        Ok(())
    }

    /// The topics whose system flag (unit mode) is `wanted`.
    pub(crate) fn topics_with_flag(&self, wanted: impl Fn(i32) -> bool) -> Vec<String> {
        let flagged = |queues: &BTreeMap<String, QueueData>| {
            queues.values().next().is_some_and(|queues| wanted(queues.topic_sys_flag))
        };
        self.topics.iter().filter(|(_, queues)| flagged(queues)).map(|(topic, _)| topic.clone()).collect()
    }

    fn live_broker(
        &self,
        kind: RegistrationKind,
        registration: &BrokerRegistration,
        connection: ConnectionId,
        now: Duration,
    ) -> LiveBroker {
        let lacks_routes_since = match kind {
            RegistrationKind::Whole => None,
            RegistrationKind::Increment => {
                self.alive.get(&key(&registration.broker)).and_then(|last| last.lacks_routes_since)
            }
        };
        LiveBroker {
            last_heartbeat: now,
            timeout: registration.timeout.unwrap_or(self.default_timeout),
            version: registration.version,
            connection,
            ha_addr: registration.ha_addr.clone(),
            broker: registration.broker.clone(),
            lacks_routes_since,
        }
    }

    fn master_of(&self, slave: &BrokerNodeIdentity) -> RegistrationResult {
        let addr = self.brokers.get(&slave.name).and_then(|held| held.broker_addrs.get(&MASTER_ID));
        let alive = addr.and_then(|addr| self.alive.get(&(slave.cluster.clone(), addr.clone())));
        alive.map_or_else(RegistrationResult::default, |alive| RegistrationResult {
            master_addr: Some(alive.broker.addr.clone()),
            ha_addr: alive.ha_addr.clone(),
            rival: None,
        })
    }

    pub(crate) fn touch(&mut self, cluster: &str, addr: &str, now: Duration) {
        if let Some(alive) = self.alive.get_mut(&(cluster.to_owned(), addr.to_owned())) {
            alive.last_heartbeat = now;
        }
    }

    /// The version of this broker's topics. The request counts as a heartbeat.
    pub(crate) fn version(&mut self, cluster: &str, addr: &str, now: Duration) -> Option<DataVersion> {
        self.touch(cluster, addr, now);
        self.alive.get(&(cluster.to_owned(), addr.to_owned())).map(|alive| alive.version)
    }

    pub(crate) fn unregister(&mut self, broker: &BrokerNodeIdentity) {
        self.alive.remove(&key(broker));
        let Some(held) = self.brokers.get_mut(&broker.name) else { return };
        // A replica changes its id with its role. A row under its other id would never expire.
        held.broker_addrs.retain(|_, addr| *addr != broker.addr);
        if held.broker_addrs.is_empty() {
            self.brokers.remove(&broker.name);
            let rows = &mut self.rows;
            self.topics.retain(|_, queues| {
                *rows -= usize::from(queues.remove(&broker.name).is_some());
                !queues.is_empty()
            });
        }
    }

    /// Removes the brokers that last registered over this connection.
    pub(crate) fn connection_closed(&mut self, connection: ConnectionId) -> Vec<BrokerNodeIdentity> {
        self.unregister_where(|alive| alive.connection == connection)
    }

    /// Removes the brokers whose last heartbeat is too old.
    pub(crate) fn expire(&mut self, now: Duration) -> Vec<BrokerNodeIdentity> {
        self.unregister_where(|alive| now.saturating_sub(alive.last_heartbeat) > alive.timeout)
    }

    fn unregister_where(&mut self, gone: impl Fn(&LiveBroker) -> bool) -> Vec<BrokerNodeIdentity> {
        let gone: Vec<_> = self.alive.values().filter(|alive| gone(alive)).map(|alive| alive.broker.clone()).collect();
        gone.iter().for_each(|broker| self.unregister(broker));
        gone
    }

    /// Returns `None` if no live broker serves the topic.
    pub(crate) fn route(&self, topic: &str) -> Option<TopicRoute> {
        let queues = self.topics.get(topic)?;
        let brokers: Vec<_> = queues.keys().filter_map(|name| self.brokers.get(name)).cloned().collect();
        (!brokers.is_empty()).then(|| TopicRoute {
            broker_datas: brokers,
            queue_datas: queues.values().cloned().collect(),
            ..TopicRoute::default()
        })
    }

    /// A route to all masters, as they will register it for a new group's retry topic. `None` if there are several
    /// clusters, because the group's cluster is unknown.
    pub(crate) fn all_masters_as_retry_route(&self) -> Option<TopicRoute> {
        let masters = self.brokers.values().filter(|broker| broker.broker_addrs.contains_key(&MASTER_ID));
        let broker_datas: Vec<BrokerData> = masters.cloned().collect();
        let first = broker_datas.first()?;
        if self.brokers.values().any(|broker| broker.cluster != first.cluster) {
            return None;
        }
        let queue = |broker: &BrokerData| QueueData {
            broker_name: broker.broker_name.clone(),
            perm: perm::READ_WRITE,
            read_queue_nums: RETRY_QUEUES,
            topic_sys_flag: 0,
            write_queue_nums: RETRY_QUEUES,
        };
        let queue_datas = broker_datas.iter().map(queue).collect();
        Some(TopicRoute { broker_datas, queue_datas, ..TopicRoute::default() })
    }

    pub(crate) fn clusters(&self) -> ClusterInfo {
        let mut clusters = ClusterInfo { broker_addr_table: self.brokers.clone(), ..ClusterInfo::default() };
        for (name, broker) in &self.brokers {
            clusters.cluster_addr_table.entry(broker.cluster.clone()).or_default().push(name.clone());
        }
        clusters
    }

    /// The epochs of the replica groups among these brokers. The master of a group registers its epoch as the state
    /// version.
    pub(crate) fn epochs<'b>(&self, brokers: impl IntoIterator<Item = &'b BrokerData>) -> MasterEpochs {
        let epoch = |broker: &BrokerData| {
            let master = self.alive.get(&(broker.cluster.clone(), broker.broker_addrs.get(&MASTER_ID)?.clone()))?;
            let epoch = u64::try_from(master.version.state_version).ok().filter(|epoch| *epoch > 0)?;
            Some((broker.broker_name.clone(), Epoch(epoch)))
        };
        MasterEpochs(brokers.into_iter().filter_map(epoch).collect())
    }

    pub(crate) fn broker(&self, name: &str) -> Option<&BrokerData> {
        self.brokers.get(name)
    }

    /// Returns the broker of this name that has registered over this connection, and whether the routes have it as the
    /// master.
    pub(crate) fn registered_over(&self, connection: ConnectionId, name: &str) -> Option<(&BrokerNodeIdentity, bool)> {
        let alive = self.alive.values().find(|alive| alive.connection == connection && alive.broker.name == name)?;
        let master = self.brokers.get(name)?.broker_addrs.get(&MASTER_ID);
        Some((&alive.broker, master == Some(&alive.broker.addr)))
    }

    pub(crate) fn broker_and_topic_counts(&self) -> (usize, usize) {
        (self.alive.len(), self.topics.len())
    }

    pub(crate) fn topics(&self) -> Vec<String> {
        self.topics.keys().cloned().collect()
    }

    pub(crate) fn topics_of_cluster(&self, cluster: &str) -> Vec<String> {
        let here = |name: &String| self.brokers.get(name).is_some_and(|broker| broker.cluster == cluster);
        self.topics.iter().filter(|(_, queues)| queues.keys().any(here)).map(|(topic, _)| topic.clone()).collect()
    }

    pub(crate) fn delete_topic(&mut self, topic: &str, cluster: Option<&str>) {
        let Some(queues) = self.topics.get_mut(topic) else { return };
        for alive in self.alive.values_mut().filter(|alive| queues.contains_key(&alive.broker.name)) {
            alive.lacks_routes_since.get_or_insert(alive.last_heartbeat);
        }
        let before = queues.len();
        queues.retain(|name, _| {
            cluster.is_some_and(|cluster| self.brokers.get(name).is_some_and(|broker| broker.cluster != cluster))
        });
        self.rows -= before - queues.len();
        if queues.is_empty() {
            self.topics.remove(topic);
        }
    }

    pub(crate) fn topic_count(&self, broker: &str) -> usize {
        self.topics.values().filter(|queues| queues.contains_key(broker)).count()
    }
}

fn key(broker: &BrokerNodeIdentity) -> (String, String) {
    (broker.cluster.clone(), broker.addr.clone())
}

fn queue_data(broker: &str, config: &TopicConfig) -> QueueData {
    QueueData {
        broker_name: broker.to_owned(),
        perm: config.perm,
        read_queue_nums: config.read_queue_nums,
        topic_sys_flag: config.topic_sys_flag,
        write_queue_nums: config.write_queue_nums,
    }
}

#[cfg(test)]
#[path = "routes_tests.rs"]
mod tests;
