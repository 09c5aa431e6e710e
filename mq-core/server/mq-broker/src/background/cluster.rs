//! Keeps the cluster table up to date: finds the other masters at the name servers, exchanges the brokers' drain states
//! (`BrokerRecord`) with them, and asks them for the placement of a topic. It never decides a broker's state.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mq_net::{RpcClient, RpcError};
use mq_protocol::body::{self, ClusterInfo, MASTER_ID, TopicConfig};
use mq_protocol::cluster::{ClusterView, KeyPlacement, ORDER_NAMESPACE, PlacementRequest, PlacementResponse};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::MasterEpochs;
use mq_protocol::header::{KvConfigKey, KvConfigValue, TopicName};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use crate::broker::Broker;
use crate::config::BrokerConfig;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::rpc;
use crate::tables::cluster::KnownMasters;

/// How often the masters are looked up. After a failover, forwarded calls need up to this long to find the new master.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A slower server counts as unreachable, so that a send that waits for its topic's placement does not time out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A starting master waits this long for the other brokers. The wait adds to a failover.
const START_TIMEOUT: Duration = Duration::from_millis(300);

impl Broker {
    /// Sends a request to the master of a broker, as a node and on a new connection. A rejection is an error. After
    /// an error of the kind `Unavailable`, the request may have taken effect.
    pub(crate) async fn call_broker(&self, name: &str, request: Command) -> Result<Command, BrokerError> {
        let view = self.metadata.cluster.view();
        let address = view.masters.get(name).ok_or_else(|| unreachable_broker(name, "it has no registered master"))?;
        let connector = self.settings.config.security.connector();
        let calling = async { rpc::connect(&connector, address).await?.call(request).await };
        match Box::pin(calling).await {
            Ok(response) => Ok(response),
            Err(RpcError::Rejected { code, remark }) => {
                let kind = match code {
                    response::REQUEST_CODE_NOT_SUPPORTED => ErrorKind::Unsupported,
                    response::ILLEGAL_OPERATION => ErrorKind::FailedPrecondition,
                    _ => ErrorKind::Unavailable,
                };
                Err(BrokerError::new(kind, format!("broker {name} rejected a request: {remark}")))
            }
            Err(error) => Err(unreachable_broker(name, error)),
        }
    }
}

/// Returns a topic's configuration at another broker. `None`: that broker lacks the topic, or does not respond.
pub(crate) async fn topic_config_at(broker: &Broker, name: &str, topic: &str) -> Option<TopicConfig> {
    let request = Command::request_with(request::GET_TOPIC_CONFIG, &TopicName { topic: topic.into() });
    let response = timeout(REQUEST_TIMEOUT, broker.call_broker(name, request)).await.ok()?.ok()?;
    body::from_json("topic", &response.body).ok()
}

fn unreachable_broker(name: &str, reason: impl std::fmt::Display) -> BrokerError {
    let message = format!("broker {name} cannot be reached: {reason}; start it, or see `mq admin cluster status`");
    BrokerError::new(ErrorKind::Unavailable, message)
}

/// A connection to each name server, which is opened again after an error.
struct NameServerClients<'c> {
    config: &'c BrokerConfig,
    clients: Vec<Option<RpcClient>>,
}

impl<'c> NameServerClients<'c> {
    fn new(config: &'c BrokerConfig) -> Self {
        Self { config, clients: config.name_servers.iter().map(|_| None).collect() }
    }

    /// Returns the responses of the name servers that respond in time, whatever their codes are.
    async fn ask_all(&mut self, request: &Command) -> Vec<Command> {
        let mut calls = Vec::new();
        for (address, client) in self.config.name_servers.iter().zip(&mut self.clients) {
            calls.push(timeout(REQUEST_TIMEOUT, ask(self.config, address, client, request.clone())));
        }
        join_all(calls).await.into_iter().flatten().flatten().collect()
    }

    /// Returns the masters of this cluster. Name servers may disagree for a while, and then the newer epoch wins.
    /// `None`: no name server responds.
    ///
    /// A restarted name server lists no brokers at first, so a master of the `former` view is kept while it responds.
    async fn masters(&mut self, former: Arc<ClusterView>) -> Option<KnownMasters> {
        let mut responses = self.ask_all(&Command::request(request::GET_BROKER_CLUSTER_INFO)).await;
        responses.retain(|reply| reply.code == response::SUCCESS);
        if responses.is_empty() {
            return None;
        }
        let mut reported = Vec::new();
        let mut registered = BTreeSet::new();
        for reply in &responses {
            let epochs = MasterEpochs::from_response(reply);
            let info: ClusterInfo = body::from_json("cluster", &reply.body).ok()?;
            for (name, mut data) in info.broker_addr_table {
                registered.extend(data.broker_addrs.values().cloned());
                if data.cluster == self.config.cluster_name
                    && let Some(address) = data.broker_addrs.remove(&MASTER_ID)
                {
                    reported.push((epochs.0.get(&name).copied(), name, address));
                }
            }
        }
        reported.sort();
        let mut addresses = BTreeMap::new();
        addresses.extend(reported.iter().map(|(_, name, address)| (name.clone(), address.clone())));
        let mut probes = Vec::new();
        for (name, address) in &former.masters {
            if *name != self.config.broker_name && !addresses.contains_key(name) && !registered.contains(address) {
                probes.push(probe(self.config, name, address));
            }
        }
        let responding = join_all(probes).await;
        addresses.extend(responding.into_iter().flatten());
        let mut unregistered: BTreeSet<String> = addresses.keys().cloned().collect();
        unregistered.retain(|name| reported.iter().filter(|(_, other, _)| other == name).count() < responses.len());
        Some(KnownMasters { addresses, unregistered })
    }
}

/// Returns the name and the address if the broker responds.
async fn probe(config: &BrokerConfig, name: &str, address: &str) -> Option<(String, String)> {
    let command = Command::request(request::GET_CLUSTER_VIEW);
    let reply = timeout(REQUEST_TIMEOUT, ask(config, address, &mut None, command)).await.ok()?.ok()?;
    (reply.code == response::SUCCESS).then(|| (name.to_owned(), address.to_owned()))
}

/// Keeps the connection in `slot` only after a complete exchange, so that cancelling it is safe.
pub(super) async fn ask(
    config: &BrokerConfig,
    address: &str,
    slot: &mut Option<RpcClient>,
    request: Command,
) -> io::Result<Command> {
    let mut client = match slot.take() {
        Some(client) => client,
        None => Box::pin(rpc::connect(&config.security.connector(), address)).await?,
    };
    let reply = client.exchange(request).await?;
    *slot = Some(client);
    Ok(reply)
}

/// Follows the masters of the cluster, in every role. They stay as they are while no name server responds.
pub(crate) async fn watch_masters(broker: Arc<Broker>, stop: CancellationToken) {
    if broker.settings.config.name_servers.is_empty() {
        return stop.cancelled().await;
    }
    let watching = async {
        let mut name_servers = NameServerClients::new(&broker.settings.config);
        broker.registered().await;
        loop {
            if let Some(masters) = name_servers.masters(broker.metadata.cluster.view()).await {
                broker.metadata.cluster.set_masters(masters);
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(watching).await;
}

/// Reads the masters from the name servers now.
pub(crate) async fn refresh_masters(broker: &Broker) {
    if let Some(masters) = NameServerClients::new(&broker.settings.config).masters(broker.metadata.cluster.view()).await
    {
        broker.metadata.cluster.set_masters(masters);
    }
}

/// Reads the drain states from the other brokers before a master serves, because an operator may have removed this
/// broker while it was down. A broker that knows no other broker does not wait.
pub(crate) async fn read_records_at_start(broker: &Arc<Broker>) {
    let view = broker.metadata.cluster.view();
    if view.brokers.len() == 1 || broker.replication.role.slave().is_some() {
        return;
    }
    let reading = async {
        if view.masters.is_empty() {
            refresh_masters(broker).await;
        }
        let mut reads = Vec::new();
        for name in view.brokers.keys() {
            if *name != broker.settings.config.broker_name {
                reads.push(read_records(broker, name));
            }
        }
        join_all(reads).await;
    };
    // `exchange_records` repeats what fails here.
    let _ = timeout(START_TIMEOUT, Box::pin(reading)).await;
}

/// Saves the brokers that a leading master sees. It exchanges records with each other master when that one appears, and
/// whenever a record changes. An idle cluster sends nothing.
pub(crate) async fn exchange_records(broker: Arc<Broker>, stop: CancellationToken) {
    let mut changes = broker.metadata.cluster.changes();
    let mut known = Arc::<ClusterView>::default();
    let mut exchanges = HashMap::new();
    loop {
        let view = changes.borrow_and_update().clone();
        if view.brokers != known.brokers && view.brokers.len() > 1 {
            exchanges.clear();
            if let Err(error) = save_records(&broker, &view).await {
                warn!(%error, "the list of the cluster's brokers could not be saved");
            }
        }
        exchanges.retain(|name: &String, _| view.masters.get(name) == known.masters.get(name));
        for name in view.masters.keys() {
            if *name != broker.settings.config.broker_name && !exchanges.contains_key(name) {
                let task = broker.replication.role_tasks.spawn(exchange_until_done(broker.clone(), name.clone()));
                exchanges.insert(name.clone(), AbortOnDropHandle::new(task));
            }
        }
        known = view;
        if stop.run_until_cancelled(changes.changed()).await.is_none() {
            return;
        }
    }
}

async fn exchange_until_done(broker: Arc<Broker>, name: String) {
    // Apache's brokers have no records.
    while let Err(error) = exchange(&broker, &name).await
        && error.kind() != ErrorKind::Unsupported
    {
        debug!(name, %error, "cannot exchange drain states with another broker; retrying");
        sleep(POLL_INTERVAL).await;
    }
}

async fn exchange(broker: &Arc<Broker>, name: &str) -> Result<(), BrokerError> {
    let theirs = read_records(broker, name).await?;
    let ours = broker.metadata.cluster.view();
    for record in ours.brokers.values() {
        if theirs.lacks(record) {
            commit_tables(broker).await?;
            broker
                .call_broker(name, Command::request(request::PUT_NAME_RECORD).with_body(body::to_json(record)))
                .await?;
        }
    }
    Ok(())
}

/// Waits until no failover can undo the tables as they are now.
async fn commit_tables(broker: &Arc<Broker>) -> Result<(), BrokerError> {
    let end = broker.run_blocking(Broker::record_changes).await?;
    let mut high_watermark = broker.log.durability.high_watermark.subscribe();
    // The broker has the sender, so the channel stays open.
    let _ = high_watermark.wait_for(|committed| *committed >= end).await;
    Ok(())
}

async fn read_records(broker: &Arc<Broker>, name: &str) -> Result<ClusterView, BrokerError> {
    let reply = broker.call_broker(name, Command::request(request::GET_CLUSTER_VIEW)).await?;
    let view = body::from_json("cluster view", &reply.body)?;
    save_records(broker, &view).await?;
    Ok(view)
}

async fn save_records(broker: &Arc<Broker>, view: &ClusterView) -> Result<(), BrokerError> {
    let records = view.brokers.values().cloned().collect();
    broker.run_blocking(move |broker| broker.metadata.cluster.merge(records)).await
}

/// Returns a topic's placement at another broker, which first saves `put` unless it has that version or a later one.
pub(crate) async fn placement_at(
    broker: &Broker,
    name: &str,
    topic: &str,
    put: Option<KeyPlacement>,
) -> Result<PlacementResponse, BrokerError> {
    // A write waits for disks and replicas.
    let limit = if put.is_some() { broker.settings.config.replication.slave_timeout } else { REQUEST_TIMEOUT };
    let asked = PlacementRequest { topic: topic.to_owned(), put, pin: false };
    let command = Command::request(request::TOPIC_PLACEMENT).with_body(body::to_json(&asked));
    match timeout(limit, broker.call_broker(name, command)).await {
        Ok(Ok(reply)) => Ok(body::from_json("placement", &reply.body)?),
        // Apache's brokers take no forwarded calls, so they get no keys.
        Ok(Err(error)) if error.kind() == ErrorKind::Unsupported => Ok(PlacementResponse::default()),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(unreachable_broker(name, "it does not respond")),
    }
}

/// Returns the static order that an operator has given the topic at the name servers.
pub(crate) async fn static_order(config: &BrokerConfig, topic: &str) -> Option<String> {
    let key = KvConfigKey { namespace: ORDER_NAMESPACE.into(), key: topic.into() };
    let command = Command::request_with(request::GET_KV_CONFIG, &key);
    let replies = NameServerClients::new(config).ask_all(&command).await;
    replies.iter().find_map(|reply| Some(reply.header::<KvConfigValue>().ok()?.value?.to_string()))
}
