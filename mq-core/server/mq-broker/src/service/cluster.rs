//! The operations on the cluster table: the view, the brokers' drain states, and the placement of a topic's keys. A
//! placement lists the queues over which the keys are spread, such as `a:4;b:4`. To pin a topic is to assign it one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mq_protocol::cluster::{BrokerRecord, BrokerState, ClusterView, KeyPlacement, PlacementRequest, PlacementResponse};
use mq_protocol::rate_claims::{ClaimError, RateClaims};
use mq_protocol::{lite, topic};
use tokio::time::sleep;
use tracing::warn;

use super::barrier::PreResponseCheck;
use super::completion::ready;
use super::{Completion, Operation, PendingResult, Service};
use crate::background::cluster;
use crate::broker::{Broker, MetadataTables, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::tables::cluster::ClusterFile;

/// The pause after a topic could not be pinned, because each rejected send asks again.
const PIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Service {
    /// Returns what this broker knows of its cluster.
    pub fn cluster_view(&self, from: &Connection) -> PendingResult<'_, Arc<ClusterView>> {
        self.run(from, Operation::List, |broker| {
            let view = broker.metadata.cluster.view();
            if broker.metadata.cluster.own().version == 0 {
                return ready(view);
            }
            // A successor must not learn of a move that a failover could undo.
            PreResponseCheck::Tables.apply(broker, ready(view))
        })
    }

    /// Returns the whole table, for the slave of a pair.
    pub(crate) fn cluster_table(&self, from: &Connection) -> PendingResult<'_, ClusterFile> {
        self.run(from, Operation::DescribeCluster, |broker| ready(broker.metadata.cluster.snapshot()))
    }

    /// Saves the rate claims of a master, and returns those of the others.
    pub(crate) fn exchange_rate_claims(
        &self,
        from: &Connection,
        claims: &RateClaims,
    ) -> PendingResult<'_, Vec<RateClaims>> {
        self.run(from, Operation::ExchangeRateClaims, |broker| {
            let others = match broker.peers.rate_claims.lock().as_mut() {
                Some(table) => table.exchange(claims, Instant::now()),
                None => Err(ClaimError::Starting),
            };
            ready(others.map_err(|error| BrokerError::new(ErrorKind::Unavailable, error.to_string()))?)
        })
    }

    /// Saves the drain state of a broker, unless a later one is known.
    pub fn put_broker_record(&self, from: &Connection, record: BrokerRecord) -> PendingResult<'_, ()> {
        self.run_blocking(from, Operation::PutNameRecord, move |broker| {
            if let Some(successor) = &record.successor
                && broker.metadata.cluster.view().resolve(successor) == record.name
                && record.state.has_moved()
            {
                let reason = format!("the keys of {successor} are on {}; choose an active successor", record.name);
                return Err(BrokerError::new(ErrorKind::FailedPrecondition, reason));
            }
            broker.metadata.cluster.merge(vec![record])?;
            ready(())
        })
    }

    /// Returns a topic's placement on this broker, after the change that the request asks for.
    pub fn topic_placement(
        &self,
        from: &Connection,
        request: PlacementRequest,
    ) -> PendingResult<'_, PlacementResponse> {
        let PlacementRequest { topic, put, pin } = request;
        let operation = if pin || put.is_some() { Operation::PutTopics } else { Operation::DescribeTopic };
        self.begin(from, operation, [Target::Topic(&topic)]).run(|_| {
            topic::check_topic(&topic)?;
            let service = self.clone();
            Ok(Completion::from_future(async move {
                if pin {
                    service.pin_topic(&topic).await?;
                }
                ready(service.own_placement(&topic, put).await?)
            }))
        })
    }

    /// Returns the placement for a send with a message group or a lite topic. The topic's first such send pins it, and
    /// fails with `Unavailable` if a broker that may have a placement cannot be reached.
    pub fn key_placement(&self, from: &Connection, topic: &str) -> PendingResult<'_, Arc<KeyPlacement>> {
        self.begin(from, Operation::PlaceKeys, [Target::Topic(topic)]).run(|_| {
            if let Some(placement) = self.pinned_placement(topic) {
                return ready(placement);
            }
            let service = self.clone();
            let topic = topic.to_owned();
            Ok(Completion::from_future(async move {
                service.pin_topic(&topic).await?;
                ready(service.pinned_placement(&topic).ok_or_else(|| BrokerError::no_such_topic(&topic))?)
            }))
        })
    }

    /// Returns the result of [`Service::key_placement`] without a wait, if the topic is pinned. It authorizes nobody.
    #[must_use]
    pub fn pinned_placement(&self, topic: &str) -> Option<Arc<KeyPlacement>> {
        self.broker.metadata.cluster.placement(topic)
    }

    /// Pins the topics that remoting sends ask for. It runs until it is dropped.
    pub(crate) async fn pin_requested_topics(self) {
        let requested = &self.broker.metadata.cluster.topics_to_pin;
        let mut changes = requested.subscribe();
        while changes.wait_for(|topics| !topics.is_empty()).await.is_ok() {
            for topic in requested.send_replace(BTreeSet::new()) {
                if let Err(error) = Box::pin(self.pin_topic(&topic)).await {
                    warn!(topic, %error, "cannot assign lite topics to brokers; the next send tries again");
                    sleep(PIN_RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Copies the topic's placement from another broker, or assigns one if no broker has any.
    async fn pin_topic(&self, topic: &str) -> Result<(), BrokerError> {
        let broker = &*self.broker;
        let _turn = broker.metadata.cluster.pinning.lock().await;
        if broker.metadata.cluster.placement(topic).is_some() {
            return Ok(());
        }
        cluster::refresh_masters(broker).await;
        let view = broker.metadata.cluster.view();
        let members: Vec<_> = view.members().collect();
        let mut reads = Vec::new();
        for member in &members {
            reads.push(self.placement_at(&member.name, topic, None));
        }
        let replies = join_all(reads).await;
        let existing = replies.iter().flatten().filter_map(|it| it.placement.clone()).max_by_key(|it| it.version);
        if existing.is_some() {
            return self.own_placement(topic, existing).await.map(drop);
        }
        let mut queues = Vec::new();
        for (member, reply) in members.iter().zip(replies) {
            queues.push((*member, reply?.write_queues));
        }
        let order = if members.len() > 1 { cluster::static_order(&broker.settings.config, topic).await } else { None };
        let mut placement =
            first_placement(&queues, order.as_deref()).ok_or_else(|| BrokerError::no_such_topic(topic))?;
        // If two brokers assign a placement concurrently, the first broker in sort order keeps the earlier offer, and
        // both continue with that one.
        for member in members {
            let reply = self.placement_at(&member.name, topic, Some(placement.clone())).await?;
            placement = reply.placement.unwrap_or(placement);
        }
        // The loop skips this broker if it was removed, but it still needs the placement to forward sends.
        self.own_placement(topic, Some(placement)).await.map(drop)
    }

    async fn placement_at(
        &self,
        name: &str,
        topic: &str,
        put: Option<KeyPlacement>,
    ) -> Result<PlacementResponse, BrokerError> {
        if name == self.broker.settings.config.broker_name {
            return self.own_placement(topic, put).await;
        }
        cluster::placement_at(&self.broker, name, topic, put).await
    }

    async fn own_placement(&self, topic: &str, put: Option<KeyPlacement>) -> Result<PlacementResponse, BrokerError> {
        if let Some(placement) = put {
            let topic = topic.to_owned();
            let saving = Completion::blocking(&self.broker, move |broker| {
                broker.metadata.cluster.put_placement(&topic, placement)?;
                ready(())
            });
            self.complete(PreResponseCheck::Tables.apply(&self.broker, Ok(saving))).await?;
        }
        let metadata = &self.broker.metadata;
        let placement = metadata.cluster.placement(topic).map(Arc::unwrap_or_clone);
        Ok(PlacementResponse { placement, write_queues: write_queues(metadata, topic) })
    }
}

fn write_queues(metadata: &MetadataTables, topic: &str) -> u32 {
    metadata.topics.get(topic).map_or(0, |config| config.write_queue_nums)
}

/// Chooses a topic's first placement from each member's number of queues. `None`: no member has the topic.
fn first_placement(members: &[(&BrokerRecord, u32)], static_order: Option<&str>) -> Option<KeyPlacement> {
    let exists = |(name, used): &(String, u32)| members.iter().any(|(it, queues)| it.name == *name && queues >= used);
    if let Some(placement) = static_order.and_then(|list| KeyPlacement::parse(1, list))
        && placement.segments.iter().all(exists)
    {
        return Some(placement);
    }
    // A broker that is being drained gets keys only if no active broker has the topic.
    let holders = members.iter().filter(|(_, queues)| *queues > 0);
    let state = holders.clone().map(|(record, _)| record.state).min()?;
    let chosen = holders.filter(|(record, _)| record.state == state);
    Some(KeyPlacement { version: 1, segments: chosen.map(|(record, queues)| (record.name.clone(), *queues)).collect() })
}

/// Fails unless this broker owns a lite topic. A parent without a placement is pinned in the background, and until then
/// only a lone broker takes its messages.
pub(super) fn check_lite_owner(broker: &Broker, parent: &str, name: &str) -> Result<(), BrokerError> {
    let cluster = &broker.metadata.cluster;
    if let Some(placement) = cluster.placement(parent) {
        return check_owner(broker, placement.queue_of(name).0, |owner| {
            let reason = format!("lite topic {name} is on broker {owner}: send the message there, or over gRPC");
            BrokerError::new(ErrorKind::Unavailable, reason)
        });
    }
    if broker.metadata.topics.get(parent).is_some_and(|config| lite::is_parent(&config)) {
        cluster.topics_to_pin.send_if_modified(|topics| topics.insert(parent.to_owned()));
        if cluster.view().members().count() > 1 {
            let reason = format!("the lite topics of {parent} are being placed, which needs every broker; retry");
            return Err(BrokerError::new(ErrorKind::Unavailable, reason));
        }
    }
    Ok(())
}

/// Fails unless this broker owns the keys that were placed on the broker `name`. The error is `Moving` if a drain moves
/// them from or to this broker, because the sender may see another stage of it. Otherwise it is `elsewhere(owner)`.
pub(super) fn check_owner(
    broker: &Broker,
    name: &str,
    elsewhere: impl FnOnce(&str) -> BrokerError,
) -> Result<(), BrokerError> {
    let own = broker.settings.config.broker_name.as_str();
    let view = broker.metadata.cluster.view();
    let owner = view.resolve(name);
    if owner == own {
        return Ok(());
    }
    if view.resolve(own) == owner {
        return Err(BrokerError::moving(own));
    }
    match view.brokers.get(owner) {
        Some(BrokerRecord { state: BrokerState::Draining, successor: Some(successor), .. }) if successor == own => {
            Err(BrokerError::moving(owner))
        }
        _ => Err(elsewhere(owner)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_placement_prefers_the_static_order_then_active_brokers() {
        let draining = BrokerRecord { state: BrokerState::Draining, ..BrokerRecord::active("c") };
        let records = [BrokerRecord::active("a"), BrokerRecord::active("b"), draining];
        for (queues, order, expected) in [
            ([4, 2, 4], None, Some("a:4;b:2")),
            ([0, 2, 4], None, Some("b:2")),
            ([0, 0, 4], None, Some("c:4")),
            ([0, 0, 0], Some("a:1"), None),
            ([4, 2, 4], Some("b:1;a:3"), Some("b:1;a:3")),
            ([4, 2, 4], Some("b:3"), Some("a:4;b:2")),
            ([4, 2, 4], Some("unknown:1"), Some("a:4;b:2")),
        ] {
            let members: Vec<_> = records.iter().zip(queues).collect();
            let placement = first_placement(&members, order).map(|placement| placement.to_string());
            assert_eq!(placement.as_deref(), expected, "{queues:?} {order:?}");
        }
    }
}
