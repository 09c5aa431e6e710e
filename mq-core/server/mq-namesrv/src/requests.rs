//! Serves the requests of a name server: reads headers and bodies, calls the tables and builds the responses.

use std::time::Instant;

use bytes::Bytes;
use bytestring::ByteString;
use mq_auth::{AuthenticationError, UserError, UserTable};
use mq_protocol::body::{self, BodyError, DataVersion, KvTable, MASTER_ID, TopicList, TopicRoute};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    AddWritePermResponse, BrokerHeartbeat, BrokerIdentity, DeleteTopicInNamesrv, GetBrokerMemberGroup, GetRouteInfo,
    GetTopicsByCluster, Header, HeaderError, KvConfigKey, KvConfigValue, KvNamespace, PutKvConfig,
    QueryDataVersionResponse, RegisterBroker, RegisterBrokerResponse, RegisterUserTable, TopicName, UserTableVersion,
    WipeWritePermResponse, WritePermOfBroker,
};
use mq_protocol::java_properties;
use mq_protocol::rate_claims::{ClaimError, RateClaims};
use mq_protocol::rejections::RejectionCause;
use mq_protocol::topic::{self, TopicOrGroupNameError};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::access::{AccessError, Caller, Rights};
use crate::controller::ReadyOrDeferredResponse;
use crate::kv::KvError;
use crate::permission;
use crate::registration::{self, RegistrationDecodeError};
use crate::routes::{BrokerNodeIdentity, ConnectionId, RegistrationRejection};
use crate::server::NamesrvState;
use crate::settings::SettingsError;
use crate::users::{TableSender, UserTablesTooLarge};

/// Bits of a topic's system flag.
const UNIT: i32 = 1;
const UNIT_SUBSCRIBED: i32 = 2;

/// The namespace in which Java clients look for the queues of an ordered topic.
const ORDER_TOPICS: &str = "ORDER_TOPIC_CONFIG";

/// System topics that do not depend on the names of clusters.
const SYSTEM_TOPICS: [&str; 8] = [
    topic::AUTO_CREATE,
    topic::SCHEDULE,
    topic::BENCHMARK,
    topic::HALF,
    topic::TRACE,
    topic::OP_HALF,
    topic::CHECK_MAX_TIME,
    topic::SELF_TEST,
];

/// Why a request is rejected. Response codes are only chosen here.
#[derive(Debug, thiserror::Error)]
enum NamesrvRequestError {
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Users(#[from] UserError),
    #[error(transparent)]
    UserTables(#[from] UserTablesTooLarge),
    #[error("broker {0} has to register on this connection before it sends its users")]
    NotRegistered(ByteString),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error(transparent)]
    Body(#[from] BodyError),
    #[error(transparent)]
    Registration(#[from] RegistrationDecodeError),
    #[error(transparent)]
    Register(#[from] RegistrationRejection),
    #[error(transparent)]
    Kv(#[from] KvError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Name(#[from] TopicOrGroupNameError),
    #[error("disable: the settings of this name server forbid listing topics (enableAllTopicList, enableTopicList)")]
    Disabled,
    #[error("No topic route info in name server for the topic: {0}")]
    NoRoute(ByteString),
    #[error("No config item, Namespace: {namespace} Key: {key}")]
    NoKey { namespace: ByteString, key: ByteString },
    #[error("No config item, Namespace: {0}")]
    NoNamespace(ByteString),
    #[error("no master of broker {0} is registered here, so its permission was not changed; check the name")]
    NoMaster(ByteString),
    #[error("a topic name must not be empty")]
    EmptyTopic,
    #[error(
        "this name server has no controller, which replica groups need; start it with `mq namesrv --controller DIR`"
    )]
    NoController,
    #[error(" request type {0} not supported")]
    Unsupported(i32),
}

impl NamesrvRequestError {
    fn code(&self) -> i32 {
        match self {
            Self::Access(error) => error.code(),
            Self::NoRoute(_) => response::TOPIC_NOT_EXIST,
            Self::NoKey { .. } | Self::NoNamespace(_) => response::QUERY_NOT_FOUND,
            Self::Settings(SettingsError::Forbidden(_)) => response::NO_PERMISSION,
            Self::NoController | Self::Unsupported(_) => response::REQUEST_CODE_NOT_SUPPORTED,
            _ => response::SYSTEM_ERROR,
        }
    }
}

type RequestResult = Result<Command, NamesrvRequestError>;

/// Runs work that writes a file before the response, which is rare. The runtime moves its other connections to another
/// thread.
fn while_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

pub(crate) struct ClientConnectionState {
    pub(crate) connection: ConnectionId,
    pub(crate) caller: Caller,
    /// False after any other request, which shows that the peer is a broker, a name server, a tool or our own client.
    pub(crate) only_requests_routes: bool,
    /// The client got a route, or the list of all brokers.
    knows_a_broker: bool,
    /// The client asked for a topic that no broker serves.
    requested_missing_topic: bool,
}

impl ClientConnectionState {
    pub(crate) fn new(connection: ConnectionId, caller: Caller) -> Self {
        Self { connection, caller, only_requests_routes: true, knows_a_broker: false, requested_missing_topic: false }
    }
}

pub(crate) fn handle(
    state: &NamesrvState,
    peer: &mut ClientConnectionState,
    command: &Command,
) -> ReadyOrDeferredResponse {
    peer.only_requests_routes &= command.code == request::GET_ROUTEINFO_BY_TOPIC;
    if peer.only_requests_routes {
        state.eviction.note_route_request(peer.caller.address);
    }
    admit_and_serve(state, peer, command).unwrap_or_else(|rejection| {
        let mut response = command.error(rejection.code(), rejection.to_string());
        if let NamesrvRequestError::Access(error) = &rejection {
            state.access.log_rejection(&peer.caller, command, error);
            if matches!(error, AccessError::Authentication(AuthenticationError::Unsigned)) {
                RejectionCause::Unsigned.encode(&mut response.ext);
            }
        }
        ReadyOrDeferredResponse::Now(response)
    })
}

fn admit_and_serve(
    state: &NamesrvState,
    peer: &mut ClientConnectionState,
    command: &Command,
) -> Result<ReadyOrDeferredResponse, NamesrvRequestError> {
    let rights = state
        .access
        .admit(&mut peer.caller, command, state.controller.as_deref())?
        .ok_or(NamesrvRequestError::Unsupported(command.code))?;
    match command.code {
        code if crate::controller::is_for_controller(code) => {
            let controller = state.controller.as_ref().ok_or(NamesrvRequestError::NoController)?;
            Ok(controller.handle(
                crate::controller::ConnectionId(peer.connection.0),
                command,
                state.access.catalog_access(&peer.caller),
            ))
        }
        request::WIPE_WRITE_PERM_OF_BROKER | request::ADD_WRITE_PERM_OF_BROKER => set_writable(state, command),
        _ => dispatch(state, peer, &rights, command).map(ReadyOrDeferredResponse::Now),
    }
}

fn dispatch(
    state: &NamesrvState,
    peer: &mut ClientConnectionState,
    rights: &Rights,
    command: &Command,
) -> RequestResult {
    match command.code {
        request::GET_ROUTEINFO_BY_TOPIC => route(state, peer, rights, command),
        request::REGISTER_BROKER => register(state, peer.connection, command),
        request::REGISTER_USER_TABLE => register_users(state, peer.connection, command),
        request::UNREGISTER_BROKER => unregister(state, command),
        request::QUERY_DATA_VERSION => data_version(state, command),
        request::BROKER_HEARTBEAT => heartbeat(state, command),
        request::EXCHANGE_RATE_CLAIMS => exchange_rate_claims(state, command),
        request::GET_BROKER_CLUSTER_INFO => {
            peer.knows_a_broker = true;
            clusters(state, command)
        }
        request::GET_BROKER_MEMBER_GROUP => members(state, command),
        request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER => {
            may_list(state.settings.flags().list_all_topics)?;
            let all = state.routes.lock().topics();
            topics(command, rights.visible_topics(all))
        }
        request::GET_UNIT_TOPIC_LIST => flagged(state, command, |flag| flag & UNIT != 0),
        request::GET_HAS_UNIT_SUB_TOPIC_LIST => flagged(state, command, |flag| flag & UNIT_SUBSCRIBED != 0),
        request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST => {
            flagged(state, command, |flag| flag & (UNIT | UNIT_SUBSCRIBED) == UNIT_SUBSCRIBED)
        }
        request::REGISTER_TOPIC_IN_NAMESRV => add_topic(state, command),
        request::UPDATE_NAMESRV_CONFIG => {
            let remark = while_blocking(|| state.settings.update(&command.body))?;
            Ok(Command { remark: remark.map(Into::into), ..command.response(response::SUCCESS) })
        }
        request::GET_NAMESRV_CONFIG => {
            let counted =
                state.access.unauthenticated_requests().map(|count| ("unauthenticatedRequests", count.to_string()));
            ok(command, format!("{}{}", state.settings.print(), java_properties::print(counted)).into())
        }
        request::GET_TOPICS_BY_CLUSTER => {
            may_list(state.settings.flags().list_topics)?;
            let GetTopicsByCluster { cluster } = command.header()?;
            let all = state.routes.lock().topics_of_cluster(&cluster);
            topics(command, rights.visible_topics(all))
        }
        request::GET_SYSTEM_TOPIC_LIST_FROM_NS => system_topics(state, command),
        request::DELETE_TOPIC_IN_NAMESRV => delete_topic(state, command),
        request::PUT_KV_CONFIG => {
            let PutKvConfig { namespace, key, value } = command.header()?;
            while_blocking(|| state.kv.put(&namespace, &key, &value))?;
            ok(command, Bytes::new())
        }
        request::GET_KV_CONFIG => kv_value(state, command),
        request::DELETE_KV_CONFIG => {
            let KvConfigKey { namespace, key } = command.header()?;
            while_blocking(|| state.kv.delete(&namespace, &key))?;
            ok(command, Bytes::new())
        }
        request::GET_KVLIST_BY_NAMESPACE => kv_list(state, command),
        code => Err(NamesrvRequestError::Unsupported(code)),
    }
}

fn ok(command: &Command, body: Bytes) -> RequestResult {
    Ok(command.response(response::SUCCESS).with_body(body))
}

fn header(command: &Command, header: &impl Header) -> RequestResult {
    Ok(command.response(response::SUCCESS).with_header(header))
}

fn topics(command: &Command, topic_list: Vec<String>) -> RequestResult {
    ok(command, body::to_json(&TopicList { broker_addr: None, topic_list }))
}

fn may_list(enabled: bool) -> Result<(), NamesrvRequestError> {
    if enabled { Ok(()) } else { Err(NamesrvRequestError::Disabled) }
}

fn flagged(state: &NamesrvState, command: &Command, wanted: impl Fn(i32) -> bool) -> RequestResult {
    may_list(state.settings.flags().list_topics)?;
    topics(command, state.routes.lock().topics_with_flag(wanted))
}

fn add_topic(state: &NamesrvState, command: &Command) -> RequestResult {
    let TopicName { topic } = command.header()?;
    topic::check_topic(&topic)?;
    let route: TopicRoute = body::from_json("topic route", &command.body)?;
    state.routes.lock().add_topic(&topic, route.queue_datas)?;
    ok(command, Bytes::new())
}

fn clusters(state: &NamesrvState, command: &Command) -> RequestResult {
    let routes = state.routes.lock();
    let clusters = routes.clusters();
    let epochs = routes.epochs(clusters.broker_addr_table.values());
    drop(routes);
    ok(command, clusters.to_json()).map(|response| epochs.add_to(response))
}

fn route(state: &NamesrvState, peer: &mut ClientConnectionState, rights: &Rights, command: &Command) -> RequestResult {
    let GetRouteInfo { topic, accept_standard_json_only } = command.header()?;
    rights.require_route(&topic)?;
    let known = state.routes.lock().route(&topic);
    peer.knows_a_broker |= known.is_some();
    let route = known
        .or_else(|| future_retry_route(state, peer, &topic))
        .ok_or_else(|| NamesrvRequestError::NoRoute(topic.clone()))?;
    let ordered = state.settings.flags().order_messages;
    let order_topic_conf = if ordered { state.kv.get(ORDER_TOPICS, &topic) } else { None };
    let route = in_zone(TopicRoute { order_topic_conf, ..route }, command);
    let version = if accept_standard_json_only == Some(true) { i32::MAX } else { command.version };
    let epochs = state.routes.lock().epochs(&route.broker_datas);
    ok(command, route.to_json(version)).map(|response| epochs.add_to(response))
}

/// The route for a consumer whose topic does not exist yet. Such a consumer knows no broker, sends no heartbeat, and
/// can only poll. So it gets the future route of its group's retry topic, which its first heartbeat creates. Java's
/// client asks for each of its topics twice at its start, in any order. A tool asks once.
fn future_retry_route(state: &NamesrvState, peer: &mut ClientConnectionState, topic: &str) -> Option<TopicRoute> {
    let again = std::mem::replace(&mut peer.requested_missing_topic, true);
    let group = topic.strip_prefix(topic::RETRY_PREFIX).filter(|group| topic::check_group(group).is_ok());
    let waits = again && !peer.knows_a_broker && group.is_some();
    waits.then(|| state.routes.lock().all_masters_as_retry_route()).flatten()
}

/// A client that asks for its zone gets brokers of other zones only if their master is missing.
fn in_zone(mut route: TopicRoute, command: &Command) -> TopicRoute {
    let zone = command.ext.get("__ZONE_NAME").filter(|zone| !zone.is_empty());
    let wanted = command.ext.get("__ZONE_MODE").is_some_and(|mode| mode.eq_ignore_ascii_case("true"));
    if let (true, Some(zone)) = (wanted, zone) {
        let here = |of: Option<&str>| of.is_some_and(|of| of.eq_ignore_ascii_case(zone));
        route.broker_datas.retain(|broker| !broker.broker_addrs.contains_key(&0) || here(broker.zone_name.as_deref()));
        let kept = &route.broker_datas;
        route.queue_datas.retain(|queue| kept.iter().any(|broker| broker.broker_name == queue.broker_name));
    }
    route
}

fn register(state: &NamesrvState, connection: ConnectionId, command: &Command) -> RequestResult {
    let request: RegisterBroker = command.header()?;
    let registration = registration::read(&request, &command.body)?;
    let broker = registration.broker.name.clone();
    let count = registration.topics.len();
    let now = (state.uptime)();
    let registered = if request.is_increment == Some(true) {
        state.routes.lock().register_increment(registration, connection, now)?
    } else {
        state.routes.lock().register(registration, connection, now)?
    };
    tracing::debug!(broker, topics = count, "broker registered");
    let rival = registered.rival.map(|rival| rival.to_string());
    if let Some(rival) = &rival {
        tracing::warn!("{rival}");
    }
    let response = header(
        command,
        &RegisterBrokerResponse {
            ha_server_addr: registered.ha_addr.map(ByteString::from),
            master_addr: registered.master_addr.map(ByteString::from),
            accepts_increments: Some(true),
        },
    )?;
    // The broker logs the remark.
    let response = Command { remark: rival.map(ByteString::from), ..response };
    let is_enabled = state.settings.flags().order_to_brokers;
    if is_enabled && let Some(table) = state.kv.namespace(ORDER_TOPICS) {
        return Ok(response.with_body(body::to_json(&KvTable { table })));
    }
    Ok(response)
}

/// The routes say whether the sender is the master, because a deposed master still calls itself one.
fn register_users(state: &NamesrvState, connection: ConnectionId, command: &Command) -> RequestResult {
    let RegisterUserTable { broker_name, version, .. } = command.header()?;
    let table = (!command.body.is_empty()).then(|| UserTable::from_json(&command.body)).transpose()?;
    let routes = state.routes.lock();
    let Some((broker, is_master)) = routes.registered_over(connection, &broker_name) else {
        return Err(NamesrvRequestError::NotRegistered(broker_name));
    };
    let sender = TableSender { broker_name: &broker.name, cluster: &broker.cluster, is_master };
    let mut users = state.access.users.lock();
    if let Some(table) = table {
        users.register(&sender, table, command.body.len())?;
    }
    header(command, &UserTableVersion { version: users.compare(&sender, version) })
}

fn unregister(state: &NamesrvState, command: &Command) -> RequestResult {
    let BrokerIdentity { broker_name, broker_addr, cluster_name, broker_id } = command.header()?;
    let broker = BrokerNodeIdentity {
        cluster: cluster_name.into(),
        name: broker_name.into(),
        id: broker_id,
        addr: broker_addr.into(),
    };
    state.remove_brokers(|routes| routes.unregister(&broker));
    ok(command, Bytes::new())
}

fn data_version(state: &NamesrvState, command: &Command) -> RequestResult {
    let BrokerIdentity { broker_addr, cluster_name, .. } = command.header()?;
    let reported: DataVersion = body::from_json("data version", &command.body)?;
    let held = state.routes.lock().version(&cluster_name, &broker_addr, (state.uptime)());
    let response = header(command, &QueryDataVersionResponse { changed: held != Some(reported) })?;
    Ok(match held {
        Some(held) => response.with_body(body::to_json(&held)),
        None => response,
    })
}

fn heartbeat(state: &NamesrvState, command: &Command) -> RequestResult {
    let BrokerHeartbeat { cluster_name, broker_addr, .. } = command.header()?;
    state.routes.lock().touch(&cluster_name, &broker_addr, (state.uptime)());
    ok(command, Bytes::new())
}

fn exchange_rate_claims(state: &NamesrvState, command: &Command) -> RequestResult {
    let claims: RateClaims = body::from_json("rate claims", &command.body)?;
    let others = state.rate_claims.lock().exchange(&claims, Instant::now())?;
    ok(command, body::to_json(&others))
}

fn members(state: &NamesrvState, command: &Command) -> RequestResult {
    let GetBrokerMemberGroup { cluster_name, broker_name } = command.header()?;
    let addrs = state.routes.lock().broker(&broker_name).map(|broker| broker.broker_addrs.clone());
    ok(
        command,
        body::to_json(&serde_json::json!({
            "brokerMemberGroup": {
                "brokerAddrs": addrs.unwrap_or_default(),
                "brokerName": &*broker_name,
                "cluster": &*cluster_name,
            }
        })),
    )
}

fn system_topics(state: &NamesrvState, command: &Command) -> RequestResult {
    let clusters = state.routes.lock().clusters();
    let names = clusters.cluster_addr_table.keys().chain(clusters.broker_addr_table.keys());
    let mut topic_list: Vec<String> = names.cloned().collect();
    topic_list.extend(SYSTEM_TOPICS.map(ToOwned::to_owned));
    let broker_addr = clusters.broker_addr_table.values().find_map(|broker| broker.broker_addrs.values().next());
    ok(command, body::to_json(&TopicList { broker_addr: broker_addr.cloned(), topic_list }))
}

fn delete_topic(state: &NamesrvState, command: &Command) -> RequestResult {
    let DeleteTopicInNamesrv { topic, cluster_name } = command.header()?;
    if topic.trim().is_empty() {
        return Err(NamesrvRequestError::EmptyTopic);
    }
    let cluster = cluster_name.as_deref().filter(|name| !name.is_empty());
    state.routes.lock().delete_topic(&topic, cluster);
    ok(command, Bytes::new())
}

fn set_writable(state: &NamesrvState, command: &Command) -> Result<ReadyOrDeferredResponse, NamesrvRequestError> {
    let WritePermOfBroker { broker_name } = command.header()?;
    let routes = state.routes.lock();
    let master = routes.broker(&broker_name).and_then(|broker| broker.broker_addrs.get(&MASTER_ID)).cloned();
    let topics = i32::try_from(routes.topic_count(&broker_name)).unwrap_or(i32::MAX);
    let master = master.ok_or(NamesrvRequestError::NoMaster(broker_name))?;
    let writable = command.code == request::ADD_WRITE_PERM_OF_BROKER;
    let command = command.clone();
    let connector = state.connector.clone();
    Ok(ReadyOrDeferredResponse::Later(Box::pin(async move {
        let changed = permission::set_writable(&connector, &master, writable).await;
        let success = command.response(response::SUCCESS);
        match changed {
            Ok(()) if writable => success.with_header(&AddWritePermResponse { add_topic_count: topics }),
            Ok(()) => success.with_header(&WipeWritePermResponse { wipe_topic_count: topics }),
            Err(error) => command.error(response::SYSTEM_ERROR, error),
        }
    })))
}

fn kv_value(state: &NamesrvState, command: &Command) -> RequestResult {
    let KvConfigKey { namespace, key } = command.header()?;
    let value = state.kv.get(&namespace, &key).map(ByteString::from);
    let value = value.ok_or(NamesrvRequestError::NoKey { namespace, key })?;
    header(command, &KvConfigValue { value: Some(value) })
}

fn kv_list(state: &NamesrvState, command: &Command) -> RequestResult {
    let KvNamespace { namespace } = command.header()?;
    let table = state.kv.namespace(&namespace).filter(|table| !table.is_empty());
    let table = table.ok_or(NamesrvRequestError::NoNamespace(namespace))?;
    ok(command, body::to_json(&KvTable { table }))
}
