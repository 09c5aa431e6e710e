//! Prepares a broker that joins a cluster, or that gets a topic which other brokers already serve.
//!
//! Tools send a group's settings only to the brokers that exist at that time. So a master without consumer groups
//! copies the groups of the other masters of its cluster. For a new topic it also asks them which groups consume it.
//! These groups get an offset here at once, wherever their clients would start.
//! Without a controller, a new master also copies the users.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mq_auth::{AuthenticationMode, UserTable};
use mq_net::{Connector, RpcClient, RpcError};
use mq_protocol::body::{self, BodyError, ClusterInfo, MASTER_ID, SubscriptionGroupTable};
use mq_protocol::cluster::BrokerRecord;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::lite::LiteGroupSettings;
use mq_protocol::topic;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::background::cluster::refresh_masters;
use crate::broker::Broker;
use crate::config::BrokerConfig;
use crate::peers::rpc;
use crate::tables::assignment::MessageRequestModeMap;
use crate::tables::audit::AuditEntry;
use crate::tables::offsets::{StoredOffsets, TooManyOffsets};
use crate::tables::topics::TopicTable;

/// Topics that are created within this interval share one round of requests.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A new master waits this long for a copy before it serves without it.
const STARTUP_COPY_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
enum MetadataCopyError {
    #[error(transparent)]
    Call(#[from] RpcError),
    #[error(transparent)]
    Body(#[from] BodyError),
    #[error(transparent)]
    Offsets(#[from] TooManyOffsets),
    #[error("the tables cannot be changed: {0}")]
    Table(String),
}

/// What has to be copied from the other masters.
#[derive(Clone, Default)]
struct MetadataCopyScope {
    is_new_broker: bool,
    new_topics: HashSet<String>,
    /// In these topics, a group that already has an offset here gets no further ones.
    existing_topics: HashSet<String>,
}

/// The tables of another master.
struct PeerMetadataTables {
    groups: SubscriptionGroupTable,
    modes: MessageRequestModeMap,
    offsets: StoredOffsets,
}

/// Reads the tables at once, before a client can change them. A topic without offsets counts as new, so that a restart
/// or failover does not lose an unfinished copy.
pub(crate) fn run(broker: Arc<Broker>, stop: CancellationToken) -> impl Future<Output = ()> {
    let is_new_broker = broker.metadata.groups.names().iter().all(|group| topic::is_system_group(group));
    let known = broker.metadata.offsets.topics();
    async move {
        if !broker.settings.config.name_servers.is_empty() {
            stop.run_until_cancelled(watch_topics(&broker, is_new_broker, known)).await;
        }
    }
}

/// Copies the groups of the topics that have no offsets here, so that no consumer starts at the end of their queues. It
/// tries once, and leaves retries to [`run`].
pub(crate) async fn copy_groups_once(broker: &Arc<Broker>) {
    let new_topics = &user_topics(&broker.settings.config, &broker.metadata.topics) - &broker.metadata.offsets.topics();
    if !new_topics.is_empty() {
        let scope = MetadataCopyScope { new_topics, ..MetadataCopyScope::default() };
        let _ = timeout(STARTUP_COPY_TIMEOUT, copy_from_cluster(broker, &scope, &mut HashSet::new())).await;
    }
}

/// Creates each group that reads a topic at another master, and gives it an offset. Fails unless every broker responds.
pub(crate) async fn copy_missing_readers(broker: &Arc<Broker>) -> Result<(), String> {
    let config = &broker.settings.config;
    let existing_topics = user_topics(config, &broker.metadata.topics);
    let scope = MetadataCopyScope { existing_topics, ..MetadataCopyScope::default() };
    // This asks all name servers at once, so one that hangs does not fail the removal.
    Box::pin(refresh_masters(broker)).await;
    let mut masters = broker.metadata.cluster.view().masters.clone();
    masters.remove(&config.broker_name);
    for BrokerRecord { name, .. } in broker.metadata.cluster.view().members() {
        if *name != config.broker_name && !masters.contains_key(name) {
            return Err(format!("{name} has no registered master"));
        }
    }
    for (name, address) in masters {
        copy_from(broker, &address, &scope).await.map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

/// Gives a new master outside a replica group the users of another master. It is new while it has no topic, and no user
/// but that of `initAuthenticationUser`.
pub(crate) async fn copy_users(broker: &Arc<Broker>) {
    let config = &broker.settings.config;
    let is_node = config.security.authentication != AuthenticationMode::Disabled
        && config.security.tls.as_ref().is_some_and(|tls| tls.mode().connects_with_tls());
    let initial = config.security_settings.initial_user.as_ref().map(|user| user.username.as_str());
    let has_users = broker.metadata.users.load().users().any(|user| Some(&**user.name()) != initial);
    if !is_node
        || has_users
        || broker.replication.is_slave()
        || !user_topics(config, &broker.metadata.topics).is_empty()
    {
        return;
    }
    let copying = async {
        for master in other_masters(config).await.unwrap_or_default() {
            match copy_users_from(broker, &master).await {
                Ok(false) => {}
                Ok(true) => return,
                Err(error) => warn!(master, %error, "users were not copied from another broker; a restart tries again"),
            }
        }
    };
    if timeout(STARTUP_COPY_TIMEOUT, copying).await.is_err() {
        warn!("no other broker has sent its users in time; a restart tries again");
    }
}

/// Returns true if the users have changed. The cluster may have deleted the initial user or changed its secret, so that
/// one is replaced too.
async fn copy_users_from(broker: &Arc<Broker>, master: &str) -> Result<bool, MetadataCopyError> {
    let mut client = rpc::connect(&broker.settings.config.security.connector(), master).await?;
    if !client.peer_identity().is_node {
        return Err(table_error("the other broker has no node certificate"));
    }
    let response = client.call(Command::request(request::GET_USER_TABLE)).await?;
    let others = UserTable::from_json(&response.body).map_err(table_error)?;
    if others.is_empty() || others == *broker.metadata.users.snapshot() {
        return Ok(false);
    }
    let entry = AuditEntry::new("import users", &format!("({})", others.len()));
    let by = master.to_owned();
    let replace = move |users: &mut UserTable| {
        *users = others;
        Ok(true)
    };
    broker.run_blocking(move |broker| broker.change_users(&by, &entry, replace)).await.map_err(table_error)
}

async fn watch_topics(broker: &Arc<Broker>, mut is_new_broker: bool, mut known: HashSet<String>) {
    let mut changes = broker.metadata.topics.changes();
    let mut failing = HashSet::new();
    broker.registered().await;
    loop {
        changes.mark_unchanged();
        let topics = user_topics(&broker.settings.config, &broker.metadata.topics);
        let scope = MetadataCopyScope { is_new_broker, new_topics: &topics - &known, ..MetadataCopyScope::default() };
        if (is_new_broker || !scope.new_topics.is_empty()) && !copy_from_cluster(broker, &scope, &mut failing).await {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        failing.clear();
        is_new_broker = false;
        known = topics;
        sleep(BATCH_INTERVAL).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

pub(crate) fn user_topics(config: &BrokerConfig, topics: &TopicTable) -> HashSet<String> {
    topics
        .read_queues()
        .into_keys()
        .filter(|name| !topic::is_internal(name, &config.cluster_name, &config.broker_name))
        .collect()
}

/// Returns false if the copy has to be tried again. `failing` has the masters whose last attempt failed, so that
/// retries do not repeat the warning.
async fn copy_from_cluster(broker: &Arc<Broker>, scope: &MetadataCopyScope, failing: &mut HashSet<String>) -> bool {
    let Some(masters) = other_masters(&broker.settings.config).await else { return false };
    let mut is_complete = true;
    for master in masters {
        let Err(error) = copy_from(broker, &master, scope).await else {
            failing.remove(&master);
            continue;
        };
        if failing.insert(master.clone()) {
            warn!(master, %error, "consumer groups were not copied from another broker");
        }
        // A table that is too large, unreadable or full would fail again.
        is_complete &= matches!(
            error,
            MetadataCopyError::Body(_)
                | MetadataCopyError::Offsets(_)
                | MetadataCopyError::Call(RpcError::Rejected { .. })
        );
    }
    is_complete
}

/// Returns the addresses of the cluster's other masters. `None`: no name server responds.
async fn other_masters(config: &BrokerConfig) -> Option<Vec<String>> {
    for name_server in &config.name_servers {
        match cluster_info(&config.security.connector(), name_server).await {
            Ok(info) => {
                let brokers = info.broker_addr_table.into_values();
                let others = brokers
                    .filter(|data| data.cluster == config.cluster_name && data.broker_name != config.broker_name);
                return Some(others.filter_map(|mut data| data.broker_addrs.remove(&MASTER_ID)).collect());
            }
            Err(error) => debug!(name_server, %error, "the brokers of the cluster were not listed"),
        }
    }
    None
}

async fn cluster_info(connector: &Connector, name_server: &str) -> Result<ClusterInfo, MetadataCopyError> {
    let mut client = rpc::connect(connector, name_server).await?;
    fetch(&mut client, request::GET_BROKER_CLUSTER_INFO).await
}

async fn fetch<T: DeserializeOwned>(client: &mut RpcClient, code: i32) -> Result<T, MetadataCopyError> {
    let response = client.call(Command::request(code)).await?;
    Ok(body::from_json("table", &response.body)?)
}

async fn copy_from(broker: &Arc<Broker>, master: &str, scope: &MetadataCopyScope) -> Result<(), MetadataCopyError> {
    let mut client = rpc::connect(&broker.settings.config.security.connector(), master).await?;
    // The tables may change between the requests. The offsets come first, so that the other two have their groups.
    let tables = PeerMetadataTables {
        offsets: fetch(&mut client, request::GET_ALL_CONSUMER_OFFSET).await?,
        groups: fetch(&mut client, request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG).await?,
        modes: fetch(&mut client, request::GET_ALL_MESSAGE_REQUEST_MODE).await?,
    };
    let scope = scope.clone();
    broker.run_blocking(move |broker| apply(broker, &scope, tables)).await
}

fn table_error(error: impl std::fmt::Display) -> MetadataCopyError {
    MetadataCopyError::Table(error.to_string())
}

fn apply(broker: &Broker, scope: &MetadataCopyScope, tables: PeerMetadataTables) -> Result<(), MetadataCopyError> {
    let Broker { log, metadata, clock, .. } = broker;
    let PeerMetadataTables { mut groups, modes, offsets } = tables;
    let is_in_scope = |topic: &str| scope.new_topics.contains(topic) || scope.existing_topics.contains(topic);
    let consumed: BTreeSet<(&str, &str)> =
        offsets.offsets().map(|(group, topic, ..)| (group, topic)).filter(|(_, topic)| is_in_scope(topic)).collect();
    let covers = |topic: &str| scope.is_new_broker || scope.new_topics.contains(topic);
    if !scope.is_new_broker {
        let consumers: HashSet<&str> = consumed.iter().map(|(group, _)| *group).collect();
        groups.subscription_group_table.retain(|group, config| {
            // A lite group has no offsets in the queues of its parent.
            let is_bound = LiteGroupSettings::from_group(config).is_some_and(|lite| is_in_scope(&lite.parent));
            // An operator may have given a group other settings on this broker.
            (is_bound || consumers.contains(group.as_str())) && metadata.groups.get(group).is_none()
        });
    }
    groups.forbidden_table.values_mut().for_each(|topics| topics.retain(|topic, _| covers(topic)));
    metadata.groups.inherit(groups, clock.now()).map_err(table_error)?;
    metadata.request_modes.inherit(modes, covers).map_err(table_error)?;
    for (group, topic) in consumed {
        // A deleted group may have left its offsets.
        if metadata.groups.get(group).is_none() {
            continue;
        }
        if scope.new_topics.contains(topic) || metadata.offsets.queue_offsets(group, topic).is_empty() {
            metadata.begin_added_queues(log, group, topic, 0)?;
        }
    }
    Ok(())
}
