//! Routes for clients that ask a broker instead of a name server. A query may create its topic, as a send does.

use std::sync::Arc;
use std::time::Duration;

use mq_auth::Action;
use mq_protocol::body::{QueueData, TopicConfig, TopicRoute, perm};
use mq_protocol::topic;
use tokio::time::timeout;

use super::barrier::once_routed;
use super::completion::ready;
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::{Broker, Requirement, Settings, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::peers::routes::{CachedRoute, NameServersUnreachable, RouteCache};

/// How long the route of a topic that this broker has waits for the other brokers. Clients wait for 3 s.
const OTHER_BROKERS_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of queues that a remoting producer asks for when its send creates a topic.
const CREATED_QUEUES: u32 = 4;
const MASTER_ID: u64 = 0;

/// The queues of a topic on all masters.
#[derive(Clone, Debug)]
pub struct Route {
    /// `None`: only other brokers have the topic.
    pub config: Option<Arc<TopicConfig>>,
    /// Sorted by broker name, and never empty.
    pub masters: Vec<MasterQueues>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterQueues {
    /// The master's `host:port`. `None`: it is this broker.
    pub address: Option<String>,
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
        // The client can work with this broker's queues, and asks again in 30 s.
        Some(_) => timeout(OTHER_BROKERS_TIMEOUT, registered).await.ok().and_then(Result::ok).flatten(),
        None => registered.await.map_err(|_| name_servers_unreachable(&topic))?,
    };
    let mut masters = registered.as_deref().map(masters_of).unwrap_or_default();
    // A master's own table is newer than what the name servers know of it.
    masters.retain(|master| !is_master || master.queues.broker_name != broker.settings.config.broker_name);
    masters.extend(own);
    masters.sort_by(|a, b| a.queues.broker_name.cmp(&b.queues.broker_name));
    if !masters.is_empty() {
        return ready(Route { config, masters });
    }
    broker.replication.check_master()?;
    let may_create = broker.settings.live().auto_create_topic && perm::writable(broker.settings.live().permission);
    let is_ordinary = !topic::is_retry(&topic) && !topic::is_dead_letter(&topic);
    let on_missing =
        on_missing.filter(|_| may_create && is_ordinary).ok_or_else(|| BrokerError::no_such_topic(&topic))?;
    Ok(Completion::blocking(&broker, move |broker| on_missing(broker, &topic)))
}

async fn registered_route(routes: &RouteCache, topic: &str) -> Result<CachedRoute, NameServersUnreachable> {
    if routes.is_alone() { Ok(None) } else { routes.route(topic).await }
}

fn create_topic(broker: &Arc<Broker>, topic: &str) -> CompletionResult<Route> {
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
    MasterQueues { address: None, queues }
}

/// Leaves out the brokers that have no master now.
fn masters_of(route: &TopicRoute) -> Vec<MasterQueues> {
    let with_master = |queues: &QueueData| {
        let broker = route.broker_datas.iter().find(|broker| broker.broker_name == queues.broker_name)?;
        Some(MasterQueues { address: Some(broker.broker_addrs.get(&MASTER_ID)?.clone()), queues: queues.clone() })
    };
    route.queue_datas.iter().filter_map(with_master).collect()
}

fn name_servers_unreachable(topic: &str) -> BrokerError {
    let message = format!("topic[{topic}] is not on this broker, and no name server responds; check namesrvAddr");
    BrokerError::new(ErrorKind::Unavailable, message)
}
