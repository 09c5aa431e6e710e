//! The brokers of a cluster as its masters know them, and the placement of a topic's keys on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use mq_client::{CallError, ClientError};
use mq_protocol::body::{perm, to_json};
use mq_protocol::cluster::{
    BrokerRecord, BrokerState, ClusterView, KeyPlacement, ORDER_NAMESPACE, PlacementRequest, PlacementResponse,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use tokio::time::{Instant, sleep};

use crate::{Admin, Master, QueueProgress};

/// A topic takes no messages for at most this time while its consumers catch up.
const CONSUME_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before each look at the lag. The first one lets the sends that were admitted become visible.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// How long remoting clients may still use a topic's old static order. They refresh their routes every 30 s.
const ROUTE_REFRESH_TIME: Duration = Duration::from_secs(35);

impl Admin {
    /// Returns every broker that a name server or a reachable master knows, and the addresses of the registered
    /// masters. The merged view has no catalog cursor, because each broker has its own.
    pub async fn cluster_view(&self) -> Result<ClusterView, ClientError> {
        Ok(self.read_views().await?.0)
    }

    /// Returns the master of every broker that is not removed. Fails with the brokers that cannot be reached.
    pub async fn require_all_masters(&self) -> Result<Vec<Master>, ClientError> {
        let (view, mut reached) = self.read_views().await?;
        let members: Vec<_> = view.members().map(|record| record.name.as_str()).collect();
        reached.retain(|master| members.contains(&master.name.as_str()));
        let missing: Vec<_> = members.into_iter().filter(|name| reached.iter().all(|it| it.name != *name)).collect();
        if !missing.is_empty() {
            return Err(ClientError::Invalid(format!(
                "{} has no master that responds, and this command needs every broker; start it, or give it up with \
                 `mq admin broker remove --accept-loss`",
                missing.join(", ")
            )));
        }
        if reached.is_empty() {
            return Err(ClientError::Invalid("no broker is registered at the name servers".into()));
        }
        Ok(reached)
    }

    /// Returns the merged view, and the masters that have responded.
    async fn read_views(&self) -> Result<(ClusterView, Vec<Master>), ClientError> {
        let clusters = self.clusters().await?;
        let mut view = ClusterView::default();
        view.merge(clusters.broker_addr_table.keys().map(|name| BrokerRecord::active(name)));
        let mut reached = Vec::new();
        let masters = Master::among(&clusters);
        let mut reads = Vec::new();
        for master in &masters {
            reads.push(self.read::<ClusterView>(master, Command::request(request::GET_CLUSTER_VIEW)));
        }
        let results = join_all(reads).await;
        for (master, result) in masters.into_iter().zip(results) {
            view.masters.insert(master.name.clone(), master.address.to_string());
            match result {
                Ok(other) => view.merge(other.brokers.into_values()),
                Err(ClientError::Call(error)) if is_unreachable(&error) => continue,
                // The master is reachable, but is Apache's or denies the request. The next request reports a denial.
                Err(_) => {}
            }
            reached.push(master);
        }
        Ok((view, reached))
    }

    /// Returns the topic's placement on each broker that has one. Fails if a registered master does not respond.
    pub async fn placements(&self, topic: &str) -> Result<BTreeMap<String, KeyPlacement>, ClientError> {
        let asked = PlacementRequest { topic: topic.to_owned(), put: None, pin: false };
        let mut placements = BTreeMap::new();
        for master in self.masters().await? {
            if let Some(placement) = self.placement_at(&master, &asked).await? {
                placements.insert(master.name, placement);
            }
        }
        Ok(placements)
    }

    /// Gives the topic a placement over its current queues, unless it has one, so that adding a broker later moves no
    /// key. Fails if a broker that has to agree is unreachable.
    pub async fn pin_topic(&self, topic: &str) -> Result<(), ClientError> {
        let asked = PlacementRequest { topic: topic.to_owned(), put: None, pin: true };
        for master in self.masters().await? {
            self.placement_at(&master, &asked).await?;
        }
        Ok(())
    }

    /// Hashes the topic's keys over `list`, which also becomes its static order. Without a list it spreads them over all
    /// active brokers that have the topic.
    ///
    /// If keys move, the topic is read-only until it is consumed, and for 35 s more if it had a static order. This fails
    /// if consuming takes more than 60 s. A topic that was read-only on any broker is not reopened, even if an
    /// interrupted call closed it.
    pub async fn place_keys(&self, topic: &str, list: Option<&str>) -> Result<KeyPlacement, ClientError> {
        let masters = self.require_all_masters().await?;
        let view = self.cluster_view().await?;
        let mut configs = self.topic_configs(topic).await?;
        configs.retain(|(master, _)| view.brokers.get(&master.name).is_some_and(|it| it.state == BrokerState::Active));
        let queues = configs.iter().map(|(at, it)| (at.name.clone(), it.read_queue_nums.min(it.write_queue_nums)));
        let offered = queues.filter(|(_, queues)| *queues > 0).collect();
        let mut current = self.placements(topic).await?;
        current.retain(|name, _| masters.iter().any(|master| master.name == *name));
        let version = current.values().map(|it| it.version).max().unwrap_or(0).saturating_add(1);
        let wanted = choose_placement(KeyPlacement { version, segments: offered }, list)?;
        let order = wanted.to_string();
        let static_order = self.kv(ORDER_NAMESPACE).await?.remove(topic);

        let was_open = configs.iter().all(|(_, config)| perm::writable(config.perm));
        let keys_move = current.values().any(|it| it.segments != wanted.segments)
            || static_order.as_ref().is_some_and(|former| *former != order);
        if keys_move {
            self.set_topic_perm(topic, perm::READ).await?;
        }
        let is_closed = keys_move || !was_open;
        if is_closed {
            let consumed = self.await_consumed(topic).await;
            if consumed.is_err() && was_open {
                self.set_topic_perm(topic, perm::READ_WRITE).await?;
            }
            consumed?;
        }
        let asked = PlacementRequest { topic: topic.to_owned(), put: Some(wanted.clone()), pin: false };
        for master in &masters {
            if self.placement_at(master, &asked).await?.is_some_and(|saved| saved != wanted) {
                let reason = format!("the keys of topic {topic} were placed meanwhile; run the command again");
                return Err(ClientError::Invalid(reason));
            }
        }
        if list.is_some() || static_order.is_some() {
            self.put_kv(ORDER_NAMESPACE, topic, &order).await?;
        }
        // If the topic was read-only, an interrupted call may have changed the static order just now.
        if static_order.is_some() && is_closed {
            sleep(ROUTE_REFRESH_TIME).await;
        }
        if keys_move && was_open {
            self.set_topic_perm(topic, perm::READ_WRITE).await?;
        }
        Ok(wanted)
    }

    async fn await_consumed(&self, topic: &str) -> Result<(), ClientError> {
        let deadline = Instant::now() + CONSUME_TIMEOUT;
        loop {
            sleep(LAG_INTERVAL).await;
            let Some(lag) = self.describe_lag(topic).await? else { return Ok(()) };
            if Instant::now() >= deadline {
                return Err(ClientError::Invalid(format!(
                    "the keys of topic {topic} have not moved, because {lag}; consume or skip them, and run the command \
                     again"
                )));
            }
        }
    }

    /// Describes the topic's unconsumed messages for an error text. Returns `None` if there are none.
    async fn describe_lag(&self, topic: &str) -> Result<Option<String>, ClientError> {
        let mut groups = BTreeSet::new();
        for master in self.masters().await? {
            groups.extend(self.groups_of(&master, topic).await?);
        }
        if groups.is_empty() {
            let queues = self.topic_stats(topic).await?.offset_table;
            if queues.values().any(|queue| queue.max_offset > queue.min_offset) {
                return Ok(Some("no group has read its messages".to_owned()));
            }
        }
        for group in groups {
            let lag: u64 = self.progress(&group, Some(topic)).await?.queues.iter().map(QueueProgress::lag).sum();
            if lag > 0 {
                return Ok(Some(format!("group {group} has {lag} messages left")));
            }
        }
        Ok(None)
    }

    /// Sends a placement request, and returns the master's placement. Apache's brokers never have one.
    async fn placement_at(
        &self,
        master: &Master,
        asked: &PlacementRequest,
    ) -> Result<Option<KeyPlacement>, ClientError> {
        let command = Command::request(request::TOPIC_PLACEMENT).with_body(to_json(asked));
        match self.read::<PlacementResponse>(master, command).await {
            Err(ClientError::Call(error)) if error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => Ok(None),
            read => Ok(read?.placement),
        }
    }
}

fn is_unreachable(error: &CallError) -> bool {
    match error {
        CallError::Request(_) => !error.is_denied(),
        _ => error.code() == Some(response::SERVICE_NOT_AVAILABLE),
    }
}

/// Returns the placement of `list`, which may only use queues that are `offered`. Without a list it takes all of them.
fn choose_placement(offered: KeyPlacement, list: Option<&str>) -> Result<KeyPlacement, ClientError> {
    if !offered.is_valid() {
        return Err(ClientError::Invalid("no active broker has queues of the topic; create it there first".into()));
    }
    let Some(list) = list else { return Ok(offered) };
    let exists =
        |(name, used): &(String, u32)| offered.segments.iter().any(|(it, queues)| it == name && queues >= used);
    match KeyPlacement::parse(offered.version, list) {
        Some(placement) if placement.segments.iter().all(exists) => Ok(placement),
        _ => Err(ClientError::Invalid(format!("{list} is not a list of the topic's queues; choose from {offered}"))),
    }
}
