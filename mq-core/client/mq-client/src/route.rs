//! The routes of topics: which brokers serve them. They come from the name servers. If no name server responds, known
//! routes stay valid.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{BrokerData, ClusterInfo, MASTER_ID, MessageQueue, TopicRoute, perm};
use mq_protocol::group::MasterEpochs;
use mq_protocol::topic::AUTO_CREATE;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::RouteError;
use crate::masters::{MasterAddressAndEpoch, MasterTable};
use crate::name_servers::NameServers;

/// Number of queues that the client assumes for a topic which its send will create.
const SEEDED_QUEUES: u32 = 4;
/// How long an assumed route is valid. It is short, because the topic exists after the first send.
const SEEDED_ROUTE_TTL: Duration = Duration::from_secs(1);
/// Limit of queues for one broker in a static order. A broker does not serve more.
const MAX_ORDER_QUEUES: u32 = 65_536;

/// The addresses of a broker's members, by their ids.
type Members = BTreeMap<u64, ByteString>;

/// One topic's queues and brokers.
#[derive(Debug)]
pub(crate) struct Route {
    topic: ByteString,
    /// The queues that take messages, sorted by broker name and queue id. Their brokers have a master. With a static
    /// order these are its queues as it lists them, even if their brokers are away, because an ordered message must go
    /// to its queue.
    pub(crate) writable: Vec<Arc<MessageQueue>>,
    /// The queues that can be read, in the order that the allocation needs.
    pub(crate) readable: Vec<Arc<MessageQueue>>,
    brokers: BTreeMap<String, Members>,
    next_index: AtomicUsize,
    source: TopicRoute,
}

impl Route {
    fn new(topic: &str, source: TopicRoute, seeded: bool) -> Self {
        let brokers: BTreeMap<String, Members> = source
            .broker_datas
            .iter()
            .map(|broker| {
                let addresses = broker.broker_addrs.iter().map(|(id, address)| (*id, address.as_str().into()));
                (broker.broker_name.clone(), addresses.collect())
            })
            .collect();
        let has_master = |name: &str| brokers.get(name).is_some_and(|addresses| addresses.contains_key(&MASTER_ID));
        let queue = |broker: &str, id: u32| {
            Arc::new(MessageQueue { topic: topic.into(), broker_name: broker.into(), queue_id: id })
        };
        let mut writable = Vec::new();
        let mut readable = Vec::new();
        for data in &source.queue_datas {
            let name = &data.broker_name;
            if perm::writable(data.perm) && has_master(name) {
                let queues = if seeded { data.write_queue_nums.min(SEEDED_QUEUES) } else { data.write_queue_nums };
                writable.extend((0..queues).map(|id| queue(name, id)));
            }
            if perm::readable(data.perm) && brokers.contains_key(name) && !seeded {
                readable.extend((0..data.read_queue_nums).map(|id| queue(name, id)));
            }
        }
        writable.sort();
        if let Some(order) = source.order_topic_conf.as_deref().map(static_order).filter(|_| !seeded)
            && !order.is_empty()
        {
            writable = order.iter().flat_map(|(broker, queues)| (0..*queues).map(|id| queue(broker, id))).collect();
        }
        readable.sort();
        let next_index = AtomicUsize::new(fastrand::usize(..usize::MAX / 2));
        Self { topic: topic.into(), writable, readable, brokers, next_index, source }
    }

    pub(crate) fn topic(&self) -> &str {
        &self.topic
    }

    /// Returns a counter that grows with every send, to take turns between queues.
    pub(crate) fn next_index(&self) -> usize {
        self.next_index.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn master(&self, broker: &str) -> Option<&ByteString> {
        self.brokers.get(broker)?.get(&MASTER_ID)
    }

    /// Returns the address of this member of a broker's group. If it is missing, returns the master, or else any
    /// member.
    pub(crate) fn member(&self, broker: &str, id: u64) -> Option<&ByteString> {
        let members = self.brokers.get(broker)?;
        members.get(&id).or_else(|| members.get(&MASTER_ID)).or_else(|| members.values().next())
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = &ByteString> {
        self.brokers.values().flat_map(BTreeMap::values)
    }

    pub(crate) fn masters(&self) -> impl Iterator<Item = &ByteString> {
        self.brokers.values().filter_map(|members| members.get(&MASTER_ID))
    }

    pub(crate) fn named_masters(&self) -> impl Iterator<Item = (&str, &ByteString)> {
        self.brokers.iter().filter_map(|(name, members)| Some((name.as_ref(), members.get(&MASTER_ID)?)))
    }

    /// Says whether a broker has slaves only. It may get a master soon.
    pub(crate) fn lacks_a_master(&self) -> bool {
        self.brokers.values().any(|members| !members.contains_key(&MASTER_ID))
    }

    /// Returns this route with the brokers' addresses as `correct` changes them. `None`: it changes nothing.
    fn corrected(&self, seeded: bool, correct: impl Fn(&mut BrokerData)) -> Option<Arc<Self>> {
        let mut broker_datas = self.source.broker_datas.clone();
        broker_datas.iter_mut().for_each(correct);
        (broker_datas != self.source.broker_datas)
            .then(|| Arc::new(Self::new(&self.topic, TopicRoute { broker_datas, ..self.source.clone() }, seeded)))
    }

    /// Returns the queues for a send that has to go to this broker. A broker that is being drained registers them as
    /// read-only, and still takes such sends.
    pub(crate) fn queues_at(&self, broker: &str) -> Vec<Arc<MessageQueue>> {
        let is_there = |queue: &&Arc<MessageQueue>| queue.broker_name == broker;
        let mut queues: Vec<_> = self.writable.iter().filter(is_there).cloned().collect();
        if queues.is_empty() && self.master(broker).is_some() {
            queues.extend(self.readable.iter().filter(is_there).cloned());
        }
        queues
    }

    /// Says whether a send that fails on this broker can go to another one.
    pub(crate) fn has_other_writable(&self, broker: &str) -> bool {
        self.writable.iter().any(|queue| queue.broker_name != broker)
    }
}

/// Reads an operator's static order, `broker:queues;broker:queues`. It skips parts that do not have this form.
/// A broker may occur twice. For example, `a:4;b:4` becomes `b:4;b:4` when `a` is drained to `b`.
fn static_order(text: &str) -> Vec<(&str, u32)> {
    let read = |part| {
        let (broker, queues) = str::split_once(part, ':')?;
        Some((broker.trim(), queues.trim().parse::<u32>().ok()?.min(MAX_ORDER_QUEUES)))
    };
    text.split(';').filter_map(read).filter(|(_, queues)| *queues > 0).collect()
}

/// The brokers of all routes, each with the number of routes that give it these members. Thousands of topics share a few
/// brokers, so a question about the brokers reads this instead of the routes.
#[derive(Default)]
struct RoutedBrokers(BTreeMap<(String, Members), usize>);

impl RoutedBrokers {
    /// Counts a route in place of those that it replaces.
    fn replace(&mut self, replaced: impl IntoIterator<Item = Arc<Route>>, route: &Route) {
        for broker in route.brokers.clone() {
            *self.0.entry(broker).or_default() += 1;
        }
        for broker in replaced.into_iter().flat_map(|route| route.brokers.clone()) {
            self.0.entry(broker).and_modify(|routes| *routes -= 1);
        }
        self.0.retain(|_, routes| *routes > 0);
    }

    fn iter(&self) -> impl Iterator<Item = &(String, Members)> {
        self.0.keys()
    }

    fn are_changed_by(&self, correct: impl Fn(&mut BrokerData)) -> bool {
        self.iter().any(|(name, members)| {
            let broker_addrs = members.iter().map(|(id, address)| (*id, address.to_string())).collect();
            let broker = BrokerData { broker_name: name.clone(), broker_addrs, ..BrokerData::default() };
            let mut corrected = broker.clone();
            correct(&mut corrected);
            corrected != broker
        })
    }
}

/// All routes that this client asked for.
pub(crate) struct RouteCache {
    name_servers: NameServers,
    known: RwLock<HashMap<ByteString, Arc<Route>>>,
    /// Routes of topics that do not exist yet, made from the topic that new topics inherit from.
    seeded: RwLock<HashMap<ByteString, (Arc<Route>, Instant)>>,
    /// Follows `known` and `seeded`, and is locked after them.
    brokers: RwLock<RoutedBrokers>,
    /// Topics that the client keeps looking for, although they may not exist yet.
    wanted: RwLock<BTreeSet<ByteString>>,
    /// Locked before `known` and `seeded`.
    masters: RwLock<MasterTable>,
    changes: watch::Sender<()>,
}

impl RouteCache {
    pub(crate) fn new(name_servers: NameServers) -> Self {
        Self {
            name_servers,
            known: RwLock::default(),
            seeded: RwLock::default(),
            brokers: RwLock::default(),
            wanted: RwLock::default(),
            masters: RwLock::default(),
            changes: watch::Sender::new(()),
        }
    }

    pub(crate) fn name_servers(&self) -> &NameServers {
        &self.name_servers
    }

    /// Returns the route for sending. For a topic that does not exist yet it has the brokers that would create it.
    pub(crate) async fn for_sending(&self, topic: &ByteString) -> Result<Arc<Route>, RouteError> {
        if let Some(known) = self.known(topic) {
            return Ok(known);
        }
        let seeded = self.seeded.read().get(topic).cloned();
        if let Some((route, until)) = &seeded
            && *until > Instant::now()
        {
            return Ok(route.clone());
        }
        let fetched = match self.refresh(topic).await {
            Err(RouteError::NoTopic { topic, name_servers }) => self.seed(topic, name_servers).await,
            other => other,
        };
        // Keep the assumed route if the name servers do not respond.
        fetched.or_else(|error| seeded.map(|(route, _)| route).ok_or(error))
    }

    /// Returns the route for reading.
    pub(crate) async fn get(&self, topic: &ByteString) -> Result<Arc<Route>, RouteError> {
        match self.known(topic) {
            Some(known) => Ok(known),
            None => self.refresh(topic).await,
        }
    }

    pub(crate) fn known(&self, topic: &str) -> Option<Arc<Route>> {
        self.known.read().get(topic).cloned()
    }

    /// Returns the route for sending, if it was ever found.
    pub(crate) fn found(&self, topic: &str) -> Option<Arc<Route>> {
        self.known(topic).or_else(|| self.seeded.read().get(topic).map(|(route, _)| route.clone()))
    }

    /// Asks the name servers for a route. Returns the known route if they do not respond or do not know the topic any
    /// more.
    pub(crate) async fn refresh(&self, topic: &ByteString) -> Result<Arc<Route>, RouteError> {
        match self.name_servers.route(topic).await {
            Ok((source, epochs)) => Ok(self.with_newest_masters(source, &epochs, |source| self.insert(topic, source))),
            Err(error) => self.known(topic).ok_or(error),
        }
    }

    /// Refreshes a known route, unless it would lose a broker. A name server that has just started knows only some.
    pub(crate) async fn refresh_unless_smaller(&self, topic: &ByteString) {
        let Some(known) = self.known(topic) else { return };
        let Ok((source, epochs)) = self.name_servers.route(topic).await else { return };
        if known.brokers.keys().all(|name| source.broker_datas.iter().any(|it| it.broker_name == *name)) {
            self.with_newest_masters(source, &epochs, |source| self.insert(topic, source));
        }
    }

    fn insert(&self, topic: &ByteString, source: TopicRoute) -> Arc<Route> {
        let mut known = self.known.write();
        if let Some(same) = known.get(topic).filter(|route| route.source == source) {
            return same.clone();
        }
        let route = Arc::new(Route::new(topic, source, false));
        let replaced = known.insert(topic.clone(), route.clone());
        let assumed = self.seeded.write().remove(topic).map(|(route, _)| route);
        self.brokers.write().replace(replaced.into_iter().chain(assumed), &route);
        self.changes.send_replace(());
        route
    }

    /// Takes the masters of replica groups from a route that a name server sent, unless newer ones are known. `keep`
    /// gets the route with the newest, and no master changes until it has stored the route.
    fn with_newest_masters(
        &self,
        mut source: TopicRoute,
        epochs: &MasterEpochs,
        keep: impl FnOnce(TopicRoute) -> Arc<Route>,
    ) -> Arc<Route> {
        self.on_report(source.broker_datas.iter(), epochs);
        let masters = self.masters.read();
        source.broker_datas.iter_mut().for_each(|broker| masters.correct(broker, Instant::now()));
        keep(source)
    }

    /// Takes the masters from a name server's list of all brokers. It ignores brokers that no route has.
    pub(crate) fn learn_masters(&self, cluster: &ClusterInfo, epochs: &MasterEpochs) {
        let routed: BTreeSet<String> = self.brokers.read().iter().map(|(name, _)| name.clone()).collect();
        let is_routed = |broker: &&BrokerData| routed.contains(&broker.broker_name);
        self.on_report(cluster.broker_addr_table.values().filter(is_routed), epochs);
    }

    /// Puts reported masters into every route: that of a replica group, and that of a broker which had none.
    fn on_report<'b>(&self, reported: impl Iterator<Item = &'b BrokerData>, epochs: &MasterEpochs) {
        let now = Instant::now();
        let has_master = |broker: &BrokerData| broker.broker_addrs.contains_key(&MASTER_ID);
        let reported: BTreeMap<&str, &BrokerData> =
            reported.filter(|broker| has_master(broker)).map(|broker| (broker.broker_name.as_str(), broker)).collect();
        let mut masters = self.masters.write();
        let before = masters.leaders();
        for (name, broker) in &reported {
            masters.on_report(broker, epochs.0.get(*name).copied(), now);
        }
        let is_changed = masters.leaders() != before;
        if !is_changed && !self.lack_a_master() {
            return;
        }
        self.correct_all(|broker| {
            if let Some(reported) = reported.get(broker.broker_name.as_str()).filter(|_| !has_master(broker)) {
                broker.broker_addrs.clone_from(&reported.broker_addrs);
            }
            masters.correct(broker, now);
        });
        if is_changed {
            self.changes.send_replace(());
        }
    }

    fn correct_all(&self, correct: impl Fn(&mut BrokerData)) {
        // While a broker lacks a master, each response of a name server comes here.
        if !self.brokers.read().are_changed_by(&correct) {
            return;
        }
        let mut known = self.known.write();
        let mut seeded = self.seeded.write();
        let known = known.values_mut().map(|route| (route, false));
        for (route, is_seeded) in known.chain(seeded.values_mut().map(|(route, _)| (route, true))) {
            if let Some(corrected) = route.corrected(is_seeded, &correct) {
                let replaced = std::mem::replace(route, corrected);
                self.brokers.write().replace([replaced], route);
            }
        }
    }

    /// Returns the masters of all routes, by broker name.
    pub(crate) fn named_masters(&self) -> BTreeMap<String, ByteString> {
        let brokers = self.brokers.read();
        brokers.iter().filter_map(|(name, members)| Some((name.clone(), members.get(&MASTER_ID)?.clone()))).collect()
    }

    pub(crate) fn lack_a_master(&self) -> bool {
        self.brokers.read().iter().any(|(_, members)| !members.contains_key(&MASTER_ID))
    }

    /// Returns a receiver that wakes when a route is new or a replica group has another master.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn leaders(&self) -> BTreeMap<String, MasterAddressAndEpoch> {
        self.masters.read().leaders()
    }

    pub(crate) fn is_group(&self, broker: &str) -> bool {
        self.masters.read().leader_of(broker).is_some()
    }

    /// Returns the master of the group that has a replica at this address. `None`: no group has one there.
    pub(crate) fn leader_for(&self, address: &str) -> Option<MasterAddressAndEpoch> {
        self.masters.read().leader_for(address).cloned()
    }

    /// Waits until the group that has a replica at this address has another master than `known`.
    pub(crate) async fn next_leader(
        &self,
        address: &str,
        known: Option<&MasterAddressAndEpoch>,
    ) -> MasterAddressAndEpoch {
        let mut changes = self.changes();
        loop {
            if let Some(leader) = self.leader_for(address).filter(|leader| Some(leader) != known) {
                return leader;
            }
            changes.changed().await.expect("`self` has the sender");
        }
    }

    async fn seed(&self, topic: ByteString, name_servers: String) -> Result<Arc<Route>, RouteError> {
        let (source, epochs) = match self.name_servers.route(&ByteString::from_static(AUTO_CREATE)).await {
            Ok(found) => found,
            Err(RouteError::NoTopic { .. }) => return Err(RouteError::NoTopic { topic, name_servers }),
            Err(error) => return Err(error),
        };
        Ok(self.with_newest_masters(source, &epochs, |source| {
            let route = Arc::new(Route::new(&topic, source, true));
            let mut seeded = self.seeded.write();
            let replaced = seeded.insert(topic, (route.clone(), Instant::now() + SEEDED_ROUTE_TTL));
            self.brokers.write().replace(replaced.map(|(route, _)| route), &route);
            self.changes.send_replace(());
            route
        }))
    }

    /// Keeps this topic's route up to date from now on, even if the topic does not exist yet.
    pub(crate) fn want(&self, topic: ByteString) {
        self.wanted.write().insert(topic);
    }

    pub(crate) fn missing(&self) -> Vec<ByteString> {
        let known = self.known.read();
        self.wanted.read().iter().filter(|topic| !known.contains_key(*topic)).cloned().collect()
    }

    pub(crate) async fn refresh_all(&self) {
        let mut topics: BTreeSet<ByteString> = self.known.read().keys().cloned().collect();
        topics.extend(self.wanted.read().iter().cloned());
        for topic in topics {
            if let Err(error) = self.refresh(&topic).await {
                tracing::debug!(%error, "route not refreshed");
            }
        }
    }

    /// Returns the addresses of all brokers of all routes: with `slaves`, or masters only.
    pub(crate) fn addresses(&self, slaves: bool) -> BTreeSet<ByteString> {
        let brokers = self.brokers.read();
        let members = brokers.iter().flat_map(|(_, members)| members);
        members.filter(|(id, _)| slaves || **id == MASTER_ID).map(|(_, address)| address.clone()).collect()
    }

    /// Returns the master of a broker from any route that has it. A replica group without one has its last master.
    pub(crate) fn master_of(&self, broker: &str) -> Option<ByteString> {
        if let Some(leader) = self.masters.read().leader_of(broker) {
            return Some(leader.address.clone());
        }
        let known = self.known.read();
        let seeded = self.seeded.read();
        known.values().chain(seeded.values().map(|(route, _)| route)).find_map(|route| route.master(broker).cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(perms: &[(&str, u32, bool)]) -> TopicRoute {
        let mut route = TopicRoute::default();
        for (index, (name, perm, master)) in perms.iter().enumerate() {
            let id = if *master { 0 } else { 1 };
            route.broker_datas.push(mq_protocol::body::BrokerData {
                broker_addrs: [(id, format!("10.0.0.{index}:1"))].into(),
                broker_name: (*name).into(),
                ..Default::default()
            });
            route.queue_datas.push(mq_protocol::body::QueueData {
                broker_name: (*name).into(),
                perm: *perm,
                read_queue_nums: 2,
                write_queue_nums: 8,
                topic_sys_flag: 0,
            });
        }
        route
    }

    #[test]
    fn broker_is_listed_once_until_its_last_route_is_replaced() {
        let route = |has_master| Arc::new(Route::new("T", source(&[("a", 6, has_master)]), false));
        let mut brokers = RoutedBrokers::default();
        for _ in 0..100 {
            brokers.replace(None, &route(false));
        }
        assert_eq!(brokers.iter().count(), 1);
        for _ in 0..99 {
            brokers.replace([route(false)], &route(true));
        }
        assert_eq!(brokers.iter().count(), 2);
        brokers.replace([route(false)], &route(true));
        assert_eq!(Vec::from_iter(brokers.iter().map(|(_, members)| members.contains_key(&MASTER_ID))), [true]);
    }

    #[test]
    fn queues_follow_permissions_and_masters_and_are_sorted() {
        for (perms, seeded, writable, readable) in [
            (&[("b", 6, true), ("a", 6, true)][..], false, 16, 4),
            (&[("a", 4, true)], false, 0, 2),
            (&[("a", 2, true)], false, 8, 0),
            (&[("a", 6, false)], false, 0, 2),
            (&[("a", 7, true)], true, 4, 0),
        ] {
            let route = Route::new("T", source(perms), seeded);
            assert_eq!((route.writable.len(), route.readable.len()), (writable, readable), "{perms:?}");
            assert!(route.writable.is_sorted() && route.readable.is_sorted());
        }
        let route = Route::new("T", source(&[("a", 6, true), ("s", 6, false)]), false);
        assert_eq!(route.master("s"), None);
        assert_eq!(route.member("s", 0).map(|address| &**address), Some("10.0.0.1:1"));
        assert!(!route.has_other_writable("a"));
    }
    #[test]
    fn a_static_order_says_where_to_send_and_all_queues_are_read() {
        let names = |order: &str, seeded| {
            let source =
                TopicRoute { order_topic_conf: Some(order.into()), ..source(&[("a", 6, true), ("b", 4, true)]) };
            let route = Route::new("T", source, seeded);
            assert_eq!(route.readable.len(), if seeded { 0 } else { 4 }, "{order:?}");
            let writable = route.writable.iter().map(|queue| format!("{}{}", queue.broker_name, queue.queue_id));
            writable.collect::<Vec<_>>().join(" ")
        };
        for (order, writable) in [
            ("a:2;b:1", "a0 a1 b0"),
            ("b:1;a:1;b:2", "b0 a0 b0 b1"),
            ("gone:2", "gone0 gone1"),
            (" b : 1 ;", "b0"),
            ("b:1;a:x;c", "b0"),
            ("", "a0 a1 a2 a3 a4 a5 a6 a7"),
            ("nonsense", "a0 a1 a2 a3 a4 a5 a6 a7"),
            ("a:0", "a0 a1 a2 a3 a4 a5 a6 a7"),
        ] {
            assert_eq!(names(order, false), writable, "{order:?}");
        }
        assert_eq!(names("b:1", true), "a0 a1 a2 a3", "a topic that does not exist yet has no order");
        assert_eq!(static_order("a:4000000000"), [("a", MAX_ORDER_QUEUES)]);
    }
}
