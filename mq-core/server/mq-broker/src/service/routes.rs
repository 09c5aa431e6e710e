//! Routes for clients that ask a broker instead of a name server. A query may create its topic, as a send does.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mq_auth::Action;
use mq_protocol::body::{QueueData, TopicConfig, TopicRoute, perm};
use mq_protocol::cluster::{BrokerState, ClusterView};
use mq_protocol::topic;
use tokio::time::timeout;

use super::barrier::once_routed;
use super::completion::ready;
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::background::cluster::{placement_at, topic_config_at};
use crate::broker::{Broker, Requirement, Settings, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::peers::routes::{CachedRoute, NameServersUnreachable, RouteCache};

/// How long the route of a topic that this broker has waits for the other brokers. Clients wait for 3 s.
const OTHER_BROKERS_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of queues that a remoting producer asks for when its send creates a topic.
const CREATED_QUEUES: u32 = 4;
const MASTER_ID: u64 = 0;

/// The queues of a topic on all brokers.
#[derive(Clone, Debug)]
pub struct Route {
    /// `None`: only other brokers have the topic.
    pub config: Option<Arc<TopicConfig>>,
    /// Sorted by broker name, and never empty.
    pub masters: Vec<MasterQueues>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterQueues {
    /// The master's `host:port`. `None`: it is this broker, or no name server has named it.
    pub address: Option<String>,
    /// True for a broker of another cluster, to which this one routes no calls.
    pub is_foreign: bool,
    pub queues: QueueData,
}

impl Service {
    /// Returns a topic's route. A topic that no broker has is created here, if `autoCreateTopicEnable` allows it.
    pub fn route(&self, from: &Connection, topic: &str) -> PendingResult<'_, Route> {
        self.query_route(from, topic, create_topic)
    }

    /// Returns what [`Service::route`] would return, and creates nothing.
    pub fn preview_route(&self, from: &Connection, topic: &str) -> PendingResult<'_, Route> {
        self.query_route(from, topic, preview_topic)
    }

    /// Returns the configuration of a route's topic. If this broker lacks the topic, it asks a broker that has it.
    /// `None`: that broker does not respond.
    pub async fn topic_config_of(&self, route: &Route, topic: &str) -> Option<Arc<TopicConfig>> {
        if route.config.is_some() {
            return route.config.clone();
        }
        let view = self.broker.metadata.cluster.view();
        let master = route.masters.iter().find(|master| view.masters.contains_key(&master.queues.broker_name))?;
        Box::pin(topic_config_at(&self.broker, &master.queues.broker_name, topic)).await.map(Arc::new)
    }

    fn query_route(&self, from: &Connection, topic: &str, on_missing: MissingTopicHandler) -> PendingResult<'_, Route> {
        self.begin(from, Operation::QueryRoute, [Target::Topic(topic)]).run(|broker| {
            let may_use = broker.allows(from, Requirement::Topic(&[Action::Pub, Action::Sub]), Target::Topic(topic));
            Ok(Completion::from_future(find_route(broker.clone(), topic.to_owned(), may_use.then_some(on_missing))))
        })
    }
}

/// Returns the route of a topic that no broker has, and that clients may create. It may block.
type MissingTopicHandler = fn(&Arc<Broker>, &str) -> CompletionResult<Route>;

/// `on_missing` is `None` for a caller that may not create the topic.
async fn find_route(
    broker: Arc<Broker>,
    topic: String,
    on_missing: Option<MissingTopicHandler>,
) -> CompletionResult<Route> {
    let config = broker.metadata.topics.get(&topic);
    let is_master = !broker.replication.is_slave();
    let own = config.as_deref().filter(|_| is_master).map(|config| own_queues(&broker.settings, config));
    let registered = registered_route(&broker.peers.name_servers.routes, &topic);
    let registered = match own {
        Some(_) => timeout(OTHER_BROKERS_TIMEOUT, registered).await.unwrap_or(Err(NameServersUnreachable)),
        None => Ok(registered.await.map_err(|_| name_servers_unreachable(&topic))?),
    };
    let own_name = &broker.settings.config.broker_name;
    let mut masters = match &registered {
        Ok(Some(route)) => masters_of(route, &broker.settings.config.cluster_name),
        _ => Vec::new(),
    };
    // A master's own table is newer than what the name servers know of it.
    masters.retain(|master| !is_master || master.queues.broker_name != *own_name);
    masters.extend(own);
    let view = broker.metadata.cluster.view();
    let mut others: Vec<&str> = view.members().map(|record| record.name.as_str()).collect();
    others.retain(|name| *name != own_name.as_str());
    let mut silent = others.clone();
    silent.retain(|name| registered.is_err() || !broker.metadata.cluster.is_registered(name));
    complete_route(&mut masters, &silent, &view);
    if !masters.is_empty() {
        return ready(Route { config, masters });
    }
    broker.replication.check_master()?;
    let may_create = broker.settings.live().auto_create_topic && perm::writable(broker.settings.live().permission);
    let is_ordinary = !topic::is_retry(&topic) && !topic::is_dead_letter(&topic);
    let on_missing = if may_create && is_ordinary { on_missing } else { None };
    // The name servers may be behind, and a second topic of this name would lack the settings of the first.
    let mut masters = queues_at(&broker, if on_missing.is_some() { &others } else { &silent }, &topic).await?;
    complete_route(&mut masters, &[], &view);
    if !masters.is_empty() {
        return ready(Route { config, masters });
    }
    let on_missing = on_missing.ok_or_else(|| BrokerError::no_such_topic(&topic))?;
    Ok(Completion::blocking(&broker, move |broker| on_missing(broker, &topic)))
}

/// Asks these brokers for their queues of a topic. Fails if none has any, and one cannot be reached.
async fn queues_at(broker: &Broker, brokers: &[&str], topic: &str) -> Result<Vec<MasterQueues>, BrokerError> {
    let mut reads = Vec::new();
    for name in brokers {
        reads.push(placement_at(broker, name, topic, None));
    }
    let replies = join_all(reads).await;
    let mut masters = Vec::new();
    let mut failure = None;
    for (&name, reply) in brokers.iter().zip(replies) {
        match reply {
            Ok(reply) if reply.write_queues > 0 => {
                let queues = QueueData {
                    broker_name: name.to_owned(),
                    perm: perm::READ_WRITE,
                    read_queue_nums: reply.write_queues,
                    topic_sys_flag: 0,
                    write_queue_nums: reply.write_queues,
                };
                masters.push(MasterQueues { address: None, is_foreign: false, queues });
            }
            Ok(_) => {}
            Err(error) => failure = Some(format!("topic[{topic}] may be on another broker, but {}", error.message())),
        }
    }
    match failure {
        Some(message) if masters.is_empty() => Err(BrokerError::new(ErrorKind::Unavailable, message)),
        _ => Ok(masters),
    }
}

/// Adds the `silent` brokers, which the name servers may have left out, and applies each broker's drain state.
///
/// A silent broker is assumed to have the topic, so that consumers keep asking for its messages. A wrong guess
/// misplaces no message, because the broker chooses the queue of each send.
fn complete_route(masters: &mut Vec<MasterQueues>, silent: &[&str], view: &ClusterView) {
    let Some(template) = masters.last().map(|master| master.queues.clone()) else { return };
    for &name in silent {
        if masters.iter().all(|master| master.queues.broker_name != name) {
            let mut queues = QueueData { broker_name: name.to_owned(), ..template.clone() };
            if !view.masters.contains_key(name) {
                queues.perm &= !perm::WRITE;
            }
            masters.push(MasterQueues { address: None, is_foreign: false, queues });
        }
    }
    masters.retain_mut(|master| {
        let state = view.brokers.get(&master.queues.broker_name).map_or(BrokerState::Active, |record| record.state);
        // Producers choose the home of a new order key among the writable queues.
        if state != BrokerState::Active {
            master.queues.perm &= !perm::WRITE;
        }
        state != BrokerState::Removed
    });
    masters.sort_by(|a, b| a.queues.broker_name.cmp(&b.queues.broker_name));
}

async fn registered_route(routes: &RouteCache, topic: &str) -> Result<CachedRoute, NameServersUnreachable> {
    if routes.is_alone() { Ok(None) } else { routes.route(topic).await }
}

fn create_topic(broker: &Arc<Broker>, topic: &str) -> CompletionResult<Route> {
    // Nobody could write to a topic that only a drained broker has. The first send creates it at an active one.
    if broker.metadata.cluster.own().state != BrokerState::Active {
        return preview_topic(broker, topic);
    }
    let config = broker.metadata.topics.for_route(topic, CREATED_QUEUES, broker.clock.now())?;
    let masters = vec![own_queues(&broker.settings, &config)];
    Ok(once_routed(broker, Completion::Ready(Route { config: Some(config), masters })))
}

fn preview_topic(broker: &Arc<Broker>, topic: &str) -> CompletionResult<Route> {
    let config = broker.metadata.topics.config_for_route(topic, CREATED_QUEUES)?;
    let masters = vec![own_queues(&broker.settings, &config)];
    ready(Route { config: Some(Arc::new(config)), masters })
}

fn own_queues(settings: &Settings, config: &TopicConfig) -> MasterQueues {
    let queues = QueueData {
        broker_name: settings.config.broker_name.clone(),
        perm: config.perm & settings.live().permission,
        read_queue_nums: config.read_queue_nums,
        topic_sys_flag: config.topic_sys_flag,
        write_queue_nums: config.write_queue_nums,
    };
    MasterQueues { address: None, is_foreign: false, queues }
}

/// Leaves out the brokers that have no master now.
fn masters_of(route: &TopicRoute, own_cluster: &str) -> Vec<MasterQueues> {
    let with_master = |queues: &QueueData| {
        let broker = route.broker_datas.iter().find(|broker| broker.broker_name == queues.broker_name)?;
        Some(MasterQueues {
            address: Some(broker.broker_addrs.get(&MASTER_ID)?.clone()),
            is_foreign: broker.cluster != own_cluster,
            queues: queues.clone(),
        })
    };
    route.queue_datas.iter().filter_map(with_master).collect()
}

fn name_servers_unreachable(topic: &str) -> BrokerError {
    let message = format!("topic[{topic}] is not on this broker, and no name server responds; check namesrvAddr");
    BrokerError::new(ErrorKind::Unavailable, message)
}

#[cfg(test)]
mod tests {
    use mq_protocol::cluster::BrokerRecord;

    use super::*;

    #[test]
    fn route_has_every_member_and_only_active_masters_are_writable() {
        for (state, has_master, expected) in [
            (BrokerState::Active, true, Some(perm::READ_WRITE)),
            (BrokerState::Active, false, Some(perm::READ)),
            (BrokerState::Draining, true, Some(perm::READ)),
            (BrokerState::Removed, true, None),
        ] {
            let mut view = ClusterView::default();
            view.merge([BrokerRecord { state, ..BrokerRecord::active("b") }]);
            if has_master {
                view.masters.insert("b".into(), "b:10911".into());
            }
            let queues = QueueData { broker_name: "a".into(), perm: perm::READ_WRITE, ..QueueData::default() };
            let mut masters = vec![MasterQueues { address: None, is_foreign: false, queues }];
            complete_route(&mut masters, &["b"], &view);
            assert_eq!(masters.get(1).map(|master| master.queues.perm), expected, "{state:?}, {has_master}");
        }
    }
}
