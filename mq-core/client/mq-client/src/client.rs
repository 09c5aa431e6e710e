//! One client instance: its connections, routes and groups, and the heartbeats by which brokers know it.
//!
//! Producers and consumers make one for themselves, or share one. Sending is in `producer`, and consuming is in
//! `consumer`.

mod cluster;
mod failover;
mod inbound;
mod outages;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use mq_process::Supervisor;
use mq_protocol::ByteString;
use mq_protocol::body::{
    self, ConsumeDirectlyResult, ConsumerData, ConsumerOffsetsByClient, HeartbeatData, InboxStatus, ProducerData,
    ResetOffsetBody,
};
use mq_protocol::codes::request;
use mq_protocol::command::{Command, Language};
use mq_protocol::header::{HeartbeatResponse, UnregisterClient};
use mq_protocol::unique_key::UniqueKeyGenerator;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::consumer::InboxLookupFn;
use crate::error::{CallError, ClientError, RequestError, RouteError};
use crate::message::ReceivedMessage;
use crate::name_servers::{ALL_BROKERS, NameServers};
use crate::producer::{CheckDispatcher, RelayResponder};
use crate::random_id;
use crate::remoting::{BackoffWaitPolicy, Connection, ConnectionPool, InboundHandler};
use crate::route::RouteCache;
use crate::security::SecurityOptions;
use crate::tasks::wait_for_all;
use crate::trace::{Tracer, WeakTracer};

pub(crate) use failover::{FailoverRetryPolicy, RequestOptions, remaining_hold, retry_backoff};

/// How often the client looks for topics and brokers that do not exist yet.
const MISSING_ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the client tries to reconnect to a lost broker before it reads the routes again.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping producer or consumer waits for brokers that do not respond. A consumer waits twice: for its
/// tasks, and to unregister. Both together take less than two seconds.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(900);

/// The addresses, timeouts and intervals of a [`Client`].
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The name servers, in the form of `NAMESRV_ADDR`: `host:port;host:port`.
    pub name_servers: String,
    /// A part of the client id that distinguishes clients of one process. It is random if not given.
    pub instance: Option<String>,
    /// The timeout of one attempt to connect to a broker. The default is 3 s.
    pub connect_timeout: Duration,
    /// The timeout of route queries, heartbeats, offsets and locks.
    pub request_timeout: Duration,
    /// How often the client sends a heartbeat to each broker. The default is 30 s.
    pub heartbeat_interval: Duration,
    /// How often the client refreshes its routes from the name servers. The default is 30 s.
    pub route_interval: Duration,
    /// The credentials and the TLS options. `None`: [`Client::new`] takes them from [`SecurityOptions::from_env`].
    pub security: Option<SecurityOptions>,
    /// Lets the client [fail](Client::supervisor) together with other tasks. `None`: it gets a supervisor of its own.
    pub supervisor: Option<Supervisor>,
}

impl ClientOptions {
    /// Returns the default options for these name servers.
    #[must_use]
    pub fn new(name_servers: impl Into<String>) -> Self {
        Self {
            name_servers: name_servers.into(),
            instance: None,
            connect_timeout: Duration::from_secs(3),
            request_timeout: Duration::from_secs(3),
            heartbeat_interval: Duration::from_secs(30),
            route_interval: Duration::from_secs(30),
            security: None,
            supervisor: None,
        }
    }

    /// Sets the credentials and the TLS options, so that the environment is not read.
    #[must_use]
    pub fn security(mut self, security: SecurityOptions) -> Self {
        self.security = Some(security);
        self
    }
}

/// The client of a producer or consumer: one that others use as well, or one of its own.
#[derive(Clone)]
pub(crate) struct SharedClientOrOptions {
    pub(crate) shared: Option<Client>,
    pub(crate) options: ClientOptions,
}

impl SharedClientOrOptions {
    pub(crate) fn new(name_servers: impl Into<String>) -> Self {
        Self { shared: None, options: ClientOptions::new(name_servers) }
    }

    pub(crate) fn open(self) -> Result<Client, ClientError> {
        let client = self.shared.map_or_else(|| Client::new(self.options), Ok)?;
        client.supervisor().check()?;
        Ok(client)
    }
}

/// A cheap handle. The connections close when the last handle, producer and consumer of it are gone.
#[derive(Clone)]
pub struct Client(pub(crate) Arc<ClientInner>);

pub(crate) struct ClientInner {
    pub(crate) id: ByteString,
    pub(crate) options: ClientOptions,
    pub(crate) security: SecurityOptions,
    pub(crate) supervisor: Supervisor,
    pub(crate) routes: RouteCache,
    pub(crate) cluster: cluster::ClusterState,
    keys: UniqueKeyGenerator,
    pool: ConnectionPool,
    producers: Mutex<BTreeMap<ByteString, RegisteredProducer>>,
    consumers: Mutex<BTreeMap<ByteString, Weak<dyn RegisteredConsumer>>>,
    /// What each broker offers beyond Apache's brokers.
    capabilities: Mutex<HashMap<ByteString, ByteString>>,
    /// The brokers that denied the last heartbeat. They do not know this client's groups.
    denied_heartbeats: Mutex<HashMap<ByteString, CallError>>,
    reconnecting: Mutex<BTreeSet<ByteString>>,
    /// The brokers whose outage is logged, and whose recovery is not.
    unreachable: Mutex<BTreeSet<ByteString>>,
    failure_log: mq_net::LogThrottle,
    /// Wakes the task that asks the name servers for the masters of replica groups.
    master_refresh: Arc<Notify>,
    me: Weak<ClientInner>,
    closed: CancellationToken,
}

/// A producer group that this client registers at brokers.
#[derive(Default)]
pub(crate) struct RegisteredProducer {
    pub(crate) topics: Vec<ByteString>,
    pub(crate) databases: Vec<String>,
    pub(crate) checks: Option<Arc<CheckDispatcher>>,
    pub(crate) relay: Option<RelayResponder>,
    /// It registers at all brokers, and not only at those of its topics.
    pub(crate) uses_all_brokers: bool,
    /// The tracer, which belongs to the producer. The reference is weak, because a strong one would keep this client
    /// alive.
    pub(crate) tracer: Option<WeakTracer>,
}

/// A consumer, as its client sees it.
pub(crate) trait RegisteredConsumer: Send + Sync {
    fn heartbeat(&self) -> ConsumerData;
    /// Called when a member joined or left the group.
    fn members_changed(&self);
    /// Called when a broker has first reported its capabilities, or other ones.
    fn capabilities_changed(&self) {}
    /// Called when a replica group has a new master, which may lack the newest offsets and locks.
    fn master_changed(self: Arc<Self>) {}
    /// Moves the consumer to other offsets, because an operator reset them (code 220).
    fn reset(self: Arc<Self>, offsets: ResetOffsetBody);
    /// Returns the consumer's positions in a topic (code 221).
    fn positions(&self, topic: &str) -> ConsumerOffsetsByClient;
    /// Handles one message that an operator chose (code 309).
    fn consume_directly(self: Arc<Self>, message: ReceivedMessage) -> ConsumeDirectlyFuture;
    /// Returns the running info for operators' tools (code 307).
    fn running_info(&self, inbox: Option<&InboxStatus>) -> Bytes;
    /// Returns the function that looks into the consumer's inbox, if it has one.
    fn inbox(&self) -> Option<InboxLookupFn> {
        None
    }
}

pub(crate) type ConsumeDirectlyFuture = Pin<Box<dyn Future<Output = ConsumeDirectlyResult> + Send>>;

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("id", &self.0.id).finish_non_exhaustive()
    }
}

impl Client {
    /// Starts the client's background tasks. It does not connect yet. Must be called inside a tokio runtime.
    ///
    /// # Errors
    ///
    /// [`ClientError::Invalid`] if `name_servers` is empty, or has an address that is not `host:port`.
    /// [`ClientError::Security`] if the options have no `security`, and [`SecurityOptions::from_env`] fails.
    pub fn new(options: ClientOptions) -> Result<Self, ClientError> {
        let security = options.security.clone().map_or_else(SecurityOptions::from_env, Ok)?;
        let supervisor = options.supervisor.clone().unwrap_or_default();
        let name_servers =
            NameServers::new(&options.name_servers, options.request_timeout, security.clone(), supervisor.clone())?;
        let ip = local_ip(name_servers.first());
        let instance = options.instance.clone().unwrap_or_else(random_id::client_instance);
        let inner = Arc::new_cyclic(|me: &Weak<ClientInner>| {
            let inbound: Weak<dyn InboundHandler> = me.clone();
            ClientInner {
                id: format!("{ip}@{instance}").into(),
                routes: RouteCache::new(name_servers),
                cluster: cluster::ClusterState::default(),
                keys: UniqueKeyGenerator::new(ip),
                pool: ConnectionPool::new(inbound, options.connect_timeout, security.clone(), supervisor.clone()),
                security,
                supervisor,
                producers: Mutex::default(),
                consumers: Mutex::default(),
                capabilities: Mutex::default(),
                denied_heartbeats: Mutex::default(),
                reconnecting: Mutex::default(),
                unreachable: Mutex::default(),
                failure_log: mq_net::LogThrottle::default(),
                master_refresh: Arc::default(),
                me: me.clone(),
                closed: CancellationToken::new(),
                options,
            }
        });
        let heartbeat_interval = inner.options.heartbeat_interval;
        let route_interval = inner.options.route_interval;
        inner.supervisor.spawn(
            "the heartbeat task",
            run_heartbeats(Arc::downgrade(&inner), inner.closed.clone(), heartbeat_interval),
        );
        inner.supervisor.spawn(
            "the route refresh task",
            run_route_refresh(Arc::downgrade(&inner), inner.closed.clone(), route_interval),
        );
        inner.supervisor.spawn("the failover task", failover::MasterWatcher::new(&inner).run());
        Ok(Self(inner))
    }

    /// Returns the client id, `ip@instance`, by which brokers and tools name this client.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Returns what this broker offers beyond Apache's. It is empty for Apache's brokers, and before the broker was
    /// reached.
    #[must_use]
    pub fn capabilities(&self, broker_address: &str) -> Vec<String> {
        let capabilities = self.0.capabilities.lock();
        let list = capabilities.get(broker_address).map_or("", |list| list);
        list.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the supervisor of the background tasks of this client, and of its producers and consumers.
    ///
    /// If one of them panics, the client fails: all tasks and running handlers are cancelled, the connections close, and later
    /// requests return [`RequestError::TaskPanicked`]. Brokers treat the client like a process that has crashed.
    #[must_use]
    pub fn supervisor(&self) -> &Supervisor {
        &self.0.supervisor
    }

    /// Closes every connection. Producers and consumers of this client fail from now on.
    pub fn close(&self) {
        self.0.closed.cancel();
        self.0.pool.close();
    }
}

impl ClientInner {
    pub(crate) fn next_key(&self) -> ByteString {
        self.keys.next(crate::now()).into()
    }

    pub(crate) async fn connection(
        &self,
        address: &ByteString,
        on_backoff: BackoffWaitPolicy,
    ) -> Result<Arc<Connection>, RequestError> {
        if self.closed.is_cancelled() {
            return Err(RequestError::Connect { address: address.clone(), reason: "the client is closed".into() });
        }
        self.pool.get(address, on_backoff).await
    }

    /// Connects until the deadline, with as many attempts as it takes.
    pub(crate) async fn connect_until(
        &self,
        address: &ByteString,
        deadline: Instant,
    ) -> Result<Arc<Connection>, RequestError> {
        let timed_out = || RequestError::Connect { address: address.clone(), reason: "not in time".into() };
        timeout_at(deadline, self.connection(address, BackoffWaitPolicy::WaitUntil(deadline)))
            .await
            .map_err(|_| timed_out())?
    }

    /// Sends a request to a broker and waits for the response within the request timeout. A rejection is an error.
    pub(crate) async fn call(&self, address: &ByteString, command: Command) -> Result<Command, CallError> {
        self.call_with_timeout(address, command, self.options.request_timeout).await
    }

    pub(crate) async fn call_with_timeout(
        &self,
        address: &ByteString,
        command: Command,
        timeout: Duration,
    ) -> Result<Command, CallError> {
        let deadline = Instant::now() + timeout;
        let connection = self.connect_until(address, deadline).await?;
        connection.call(command, deadline.saturating_duration_since(Instant::now())).await
    }

    /// Registers a producer group. It fails only if the client is denied, and then leaves the group out of later heartbeats.
    pub(crate) async fn register_producer(
        &self,
        group: ByteString,
        producer: RegisteredProducer,
    ) -> Result<(), ClientError> {
        let uses_all_brokers = producer.uses_all_brokers;
        let mut routes = producer.topics.clone();
        if uses_all_brokers {
            routes.push(ALL_BROKERS.into());
        }
        for topic in &routes {
            match self.routes.for_sending(topic).await {
                Ok(_) => {}
                Err(error @ RouteError::Denied { .. }) => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(%error, "no broker can send checkbacks to this client yet; it keeps trying to register");
                }
            }
            self.routes.want(topic.clone());
        }
        self.producers.lock().insert(group.clone(), producer);
        // The name servers may also list the brokers of another cluster, which has other users.
        if let Some(denial) = self.heartbeat_new_group().await
            && !(uses_all_brokers && self.is_registered(&group))
        {
            self.producers.lock().remove(&group);
            self.heartbeat_all().await;
            return Err(denial.into());
        }
        Ok(())
    }

    pub(crate) fn tracer(&self, group: &str) -> Option<Tracer> {
        self.producers.lock().get(group).and_then(|producer| producer.tracer.as_ref()?.upgrade())
    }

    pub(crate) fn checks(&self, group: &str) -> Option<Arc<CheckDispatcher>> {
        self.producers.lock().get(group).and_then(|producer| producer.checks.clone())
    }

    pub(crate) async fn declare_database(&self, group: &str, database: String) {
        if let Some(RegisteredProducer { databases, .. }) = self.producers.lock().get_mut(group)
            && databases.len() < HeartbeatData::MAX_LIST_LENGTH
        {
            databases.push(database);
        }
        self.heartbeat_all().await;
    }

    /// Says whether every broker of the group's topics knows this client on its present connection. A producer that uses
    /// all brokers needs any one of them.
    pub(crate) fn is_registered(&self, group: &str) -> bool {
        let (topics, uses_all_brokers) = match self.producers.lock().get(group) {
            Some(producer) => (producer.topics.clone(), producer.uses_all_brokers),
            None => return false,
        };
        if uses_all_brokers {
            return self.routes.addresses(false).iter().any(|master| self.is_known_at(master));
        }
        let routes: Option<Vec<_>> = topics.iter().map(|topic| self.routes.found(topic)).collect();
        let masters: Vec<_> = routes.iter().flatten().flat_map(|route| route.masters()).collect();
        !masters.is_empty() && masters.into_iter().all(|master| self.is_known_at(master))
    }

    fn is_known_at(&self, address: &ByteString) -> bool {
        self.capabilities.lock().contains_key(address)
            && self.pool.existing(address).is_some()
            && self.heartbeat_denial(address).is_none()
    }

    /// Says whether the broker responded to a heartbeat without this capability, as Apache's brokers do.
    pub(crate) fn is_known_to_lack(&self, address: &str, capability: &str) -> bool {
        self.has_capability(address, capability) == Some(false)
    }

    /// `None`: the broker has not responded to a heartbeat yet.
    pub(crate) fn has_capability(&self, address: &str, capability: &str) -> Option<bool> {
        self.capabilities.lock().get(address).map(|list| list.split(',').any(|name| name.trim() == capability))
    }

    /// Registers a consumer group. It fails only if the client is denied, and then leaves the group out of later heartbeats.
    pub(crate) async fn register_consumer(
        &self,
        group: ByteString,
        consumer: Weak<dyn RegisteredConsumer>,
    ) -> Result<(), ClientError> {
        self.consumers.lock().insert(group.clone(), consumer);
        if let Some(denial) = self.heartbeat_new_group().await {
            self.consumers.lock().remove(&group);
            self.heartbeat_all().await;
            return Err(denial.into());
        }
        Ok(())
    }

    /// Sends a heartbeat to every broker, and returns a master's denial. A slave's does not count, because it may not have
    /// copied a new user yet.
    async fn heartbeat_new_group(&self) -> Option<CallError> {
        self.denied_heartbeats.lock().clear();
        self.heartbeat_all().await;
        self.routes.addresses(false).iter().find_map(|address| self.heartbeat_denial(address))
    }

    /// Returns the error of the last heartbeat to this broker, if it was denied.
    pub(crate) fn heartbeat_denial(&self, address: &str) -> Option<CallError> {
        self.denied_heartbeats.lock().get(address).cloned()
    }

    /// Logs a denial once, and not at every heartbeat.
    fn on_heartbeat_denied(&self, address: &ByteString, error: &CallError) {
        let before = self.denied_heartbeats.lock().insert(address.clone(), error.clone());
        if before.as_ref() != Some(error) {
            tracing::warn!(%error, "the heartbeat was denied, so this broker does not know this client's groups");
        }
    }

    /// Unregisters a group at every broker, and waits for the responses until the deadline. A broker that does not
    /// respond notices it by the closed connection, or by the next heartbeat.
    pub(crate) async fn unregister(
        &self,
        producer_group: Option<ByteString>,
        consumer_group: Option<ByteString>,
        deadline: Instant,
    ) {
        if let Some(group) = &producer_group {
            self.producers.lock().remove(group);
        }
        if let Some(group) = &consumer_group {
            self.consumers.lock().remove(group);
        }
        let header = UnregisterClient { client_id: self.id.clone(), producer_group, consumer_group };
        let command = Command::request_with(request::UNREGISTER_CLIENT, &header);
        let mut calls = JoinSet::new();
        for connection in self.pool.live() {
            let command = command.clone();
            let timeout = deadline.saturating_duration_since(Instant::now()).min(self.options.request_timeout);
            calls.spawn(
                async move {
                    if let Err(error) = connection.call(command, timeout).await {
                        tracing::debug!(%error, "not unregistered");
                    }
                }
                .boxed(),
            );
        }
        wait_for_all(calls).await;
    }

    fn heartbeat_data(&self) -> HeartbeatData {
        let producers = self.producers.lock();
        let producer_data = producers.iter().map(|(group, producer)| ProducerData {
            group_name: group.to_string(),
            checkback_topics: producer.topics.iter().map(ToString::to_string).collect(),
            checkback_databases: producer.databases.clone(),
            checkback_relay: producer.relay.is_some(),
        });
        let consumers = self.consumers.lock();
        HeartbeatData {
            client_id: self.id.to_string(),
            producer_data_set: producer_data.collect(),
            consumer_data_set: consumers.values().filter_map(Weak::upgrade).map(|member| member.heartbeat()).collect(),
            ..HeartbeatData::default()
        }
    }

    /// Sends a heartbeat to every broker of every route, and opens missing connections.
    pub(crate) async fn heartbeat_all(&self) {
        let Some(me) = self.me.upgrade() else { return };
        let slaves = !self.consumers.lock().is_empty();
        let mut heartbeats = JoinSet::new();
        for address in self.routes.addresses(slaves) {
            let me = me.clone();
            heartbeats.spawn(
                async move {
                    match me.pool.existing(&address) {
                        Some(connection) => me.heartbeat(&connection).await,
                        // A new connection begins with a heartbeat.
                        None => match me.connection(&address, BackoffWaitPolicy::Fail).await {
                            Ok(_) => {}
                            Err(error @ RequestError::Security { .. }) => {
                                me.on_heartbeat_denied(&address, &error.into())
                            }
                            Err(error) => tracing::debug!(%error, "no heartbeat"),
                        },
                    }
                }
                .boxed(),
            );
        }
        wait_for_all(heartbeats).await;
    }

    async fn heartbeat(&self, connection: &Connection) {
        let data = self.heartbeat_data();
        if data.producer_data_set.is_empty() && data.consumer_data_set.is_empty() {
            return;
        }
        // Brokers list a client with the language of its heartbeat.
        let command = Command { language: Language::RUST, ..Command::request(request::HEART_BEAT) };
        let command = command.with_body(body::to_json(&data));
        let reads = connection.reads();
        match connection.call(command, self.options.request_timeout).await {
            Ok(response) => {
                let capabilities = response.header::<HeartbeatResponse>().ok().and_then(|header| header.capabilities);
                let capabilities = capabilities.unwrap_or_default();
                let known = self.capabilities.lock().insert(connection.address().clone(), capabilities.clone());
                self.denied_heartbeats.lock().remove(connection.address());
                if known != Some(capabilities) {
                    let consumers: Vec<_> = self.consumers.lock().values().filter_map(Weak::upgrade).collect();
                    consumers.iter().for_each(|consumer| consumer.capabilities_changed());
                }
            }
            Err(error) if error.is_denied() => self.on_heartbeat_denied(connection.address(), &error),
            Err(CallError::Rejected(error)) => tracing::warn!(%error, "a broker rejected the heartbeat"),
            // The response may wait behind a large message on a slow link. A close would lose that message.
            Err(CallError::Request(error @ RequestError::Timeout { .. })) if connection.reads() > reads => {
                tracing::debug!(%error, "a heartbeat is late, but its broker still sends");
            }
            Err(error) => {
                connection.close();
                self.report_outage(connection.address(), &error);
            }
        }
    }

    /// Looks again for topics and brokers that did not exist.
    async fn refresh_missing_routes(&self) {
        for topic in self.routes.missing() {
            let _ = self.routes.for_sending(&topic).await;
        }
        self.refresh_producer_routes().await;
        self.routes.refresh_unless_smaller(&ALL_BROKERS.into()).await;
    }

    /// Closes the connections to brokers that no route names any more.
    fn close_unrouted(&self) {
        let known = self.routes.addresses(true);
        self.denied_heartbeats.lock().retain(|address, _| known.contains(address));
        for connection in self.pool.live() {
            // An operator's request may go to a replica that no route names.
            if !known.contains(connection.address()) && connection.oldest_request_age().is_none() {
                self.pool.forget(connection.address());
            }
        }
    }

    /// Reconnects to a lost broker, so that it knows this client as soon as it is up again.
    async fn reconnect(&self, address: ByteString) {
        if !self.reconnecting.lock().insert(address.clone()) {
            return;
        }
        while !self.closed.is_cancelled() && self.routes.addresses(true).contains(&address) {
            let leader = self.routes.leader_for(&address);
            let connected = tokio::select! {
                connected = self.connect_until(&address, Instant::now() + RECONNECT_TIMEOUT) => connected,
                _ = self.routes.next_leader(&address, leader.as_ref()) => continue,
            };
            match connected {
                Ok(_) => tracing::debug!(%address, "connected again"),
                // The next heartbeat or request tries again.
                Err(error @ RequestError::Security { .. }) => self.on_heartbeat_denied(&address, &error.into()),
                Err(error) => {
                    self.report_outage(&address, &error);
                    continue;
                }
            }
            break;
        }
        self.reconnecting.lock().remove(&address);
    }
}

impl Drop for ClientInner {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

/// Sends heartbeats until the client is closed or dropped. This is a task of its own: a name server that does not
/// respond must not delay heartbeats, or brokers would consider the client dead.
async fn run_heartbeats(client: Weak<ClientInner>, closed: CancellationToken, period: Duration) {
    let mut heartbeats = timer(period);
    loop {
        tokio::select! {
            () = closed.cancelled() => return,
            _ = heartbeats.tick() => {}
        }
        let Some(client) = client.upgrade() else { return };
        client.heartbeat_all().await;
    }
}

/// Refreshes the routes, and sends a heartbeat to new brokers, until the client is closed or dropped.
async fn run_route_refresh(client: Weak<ClientInner>, closed: CancellationToken, period: Duration) {
    let mut all = timer(period);
    let mut missing = timer(MISSING_ROUTE_INTERVAL);
    loop {
        let refresh_all = tokio::select! {
            () = closed.cancelled() => return,
            _ = all.tick() => true,
            _ = missing.tick() => false,
        };
        let Some(client) = client.upgrade() else { return };
        let before = client.routes.addresses(true);
        if refresh_all {
            client.routes.refresh_all().await;
            client.close_unrouted();
        } else {
            client.refresh_missing_routes().await;
        }
        if !client.routes.addresses(true).is_subset(&before) {
            client.heartbeat_all().await;
        }
    }
}

fn timer(period: Duration) -> tokio::time::Interval {
    let mut timer = interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer.reset();
    timer
}

/// Returns the address of this machine from which it reaches the IPv4 address `target`. This sends nothing.
///
/// # Errors
///
/// Fails if no UDP socket can be opened, or if this machine has no route to `target`.
pub fn local_ip_for(target: SocketAddr) -> std::io::Result<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}

fn local_ip(name_server: &str) -> Ipv4Addr {
    let target = name_server.to_socket_addrs().ok().and_then(|mut found| found.find(SocketAddr::is_ipv4));
    match target.map(local_ip_for) {
        Some(Ok(IpAddr::V4(ip))) => ip,
        _ => Ipv4Addr::LOCALHOST,
    }
}
