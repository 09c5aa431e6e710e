//! Asks the name servers one after the other until one responds, beginning with the last one that did.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mq_process::Supervisor;
use mq_protocol::ByteString;
use mq_protocol::body::{ClusterInfo, TopicRoute};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::MasterEpochs;
use mq_protocol::header::GetRouteInfo;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use crate::error::{CallError, ClientError, RouteError};
use crate::remoting::{BackoffWaitPolicy, Connection, ConnectionPool, InboundHandler, json_body};
use crate::security::SecurityOptions;

/// The name of a route that has all brokers and no queues. It is cached and follows failovers like the route of a topic.
/// No topic can have this name.
pub(crate) const ALL_BROKERS: &str = "(any)";
/// For this time, a name server that did not respond is asked only after all others.
const FAILURE_BACKOFF: Duration = Duration::from_secs(30);
/// A name server that takes longer than this is skipped, and gets its whole timeout only if no other one helps.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct NameServers {
    addresses: Vec<ByteString>,
    pool: ConnectionPool,
    /// Keeps the handler of incoming requests alive, to which the pool has only a weak reference.
    _inbound: Arc<NoopInboundHandler>,
    last_good: AtomicUsize,
    /// When each name server last failed to respond.
    failed_at: Mutex<Vec<Option<Instant>>>,
    timeout: Duration,
}

impl NameServers {
    /// Takes addresses in the form of `NAMESRV_ADDR`, separated by `;`, a comma or a blank.
    pub(crate) fn new(
        addresses: &str,
        timeout: Duration,
        security: SecurityOptions,
        supervisor: Supervisor,
    ) -> Result<Self, ClientError> {
        let addresses: Vec<ByteString> =
            addresses.split([';', ',', ' ']).map(str::trim).filter(|part| !part.is_empty()).map(Into::into).collect();
        if addresses.is_empty() {
            return Err(ClientError::Invalid("no name server address; give one such as 127.0.0.1:9876".into()));
        }
        if let Some(bad) = addresses.iter().find(|address| !has_port(address)) {
            return Err(ClientError::Invalid(format!("name server {bad:?} is not host:port")));
        }
        let handler = Arc::new(NoopInboundHandler);
        let inbound: Weak<dyn InboundHandler> = Arc::downgrade(&(handler.clone() as Arc<dyn InboundHandler>));
        let pool = ConnectionPool::new(inbound, timeout, security, supervisor);
        let failed_at = Mutex::new(vec![None; addresses.len()]);
        Ok(Self { addresses, pool, _inbound: handler, last_good: AtomicUsize::new(0), failed_at, timeout })
    }

    pub(crate) fn first(&self) -> &ByteString {
        &self.addresses[0]
    }

    pub(crate) fn addresses(&self) -> &[ByteString] {
        &self.addresses
    }

    pub(crate) async fn route(&self, topic: &ByteString) -> Result<(TopicRoute, MasterEpochs), RouteError> {
        if **topic == *ALL_BROKERS {
            let command = Command::request(request::GET_BROKER_CLUSTER_INFO);
            let (cluster, epochs) = self.query::<ClusterInfo>(topic, &command).await?;
            if cluster.broker_addr_table.is_empty() {
                return Err(RouteError::EmptyCluster { name_servers: self.addresses.join(";") });
            }
            let broker_datas = cluster.broker_addr_table.into_values().collect();
            return Ok((TopicRoute { broker_datas, ..TopicRoute::default() }, epochs));
        }
        let header = GetRouteInfo { topic: topic.clone(), accept_standard_json_only: Some(true) };
        self.query(topic, &Command::request_with(request::GET_ROUTEINFO_BY_TOPIC, &header)).await
    }

    async fn query<T: DeserializeOwned>(
        &self,
        topic: &ByteString,
        command: &Command,
    ) -> Result<(T, MasterEpochs), RouteError> {
        let name_servers = || self.addresses.join(";");
        match self.call(command).await {
            Ok(response) => match json_body("route", self.first(), command.code, &response) {
                Ok(route) => Ok((route, MasterEpochs::from_response(&response))),
                Err(last) => Err(RouteError::NoNameServer {
                    topic: topic.clone(),
                    name_servers: name_servers(),
                    last: Box::new(last),
                }),
            },
            Err(last) if last.code() == Some(response::TOPIC_NOT_EXIST) => {
                Err(RouteError::NoTopic { topic: topic.clone(), name_servers: name_servers() })
            }
            Err(cause) if cause.is_denied() => Err(RouteError::Denied { topic: topic.clone(), cause: Box::new(cause) }),
            Err(last) => Err(RouteError::NoNameServer {
                topic: topic.clone(),
                name_servers: name_servers(),
                last: Box::new(last),
            }),
        }
    }

    /// Asks one name server for its brokers. If it responds, other requests go to it first.
    pub(crate) async fn cluster_at(&self, index: usize) -> Result<(ClusterInfo, MasterEpochs), CallError> {
        let address = &self.addresses[index];
        let code = request::GET_BROKER_CLUSTER_INFO;
        let response = self.call_at(address, Command::request(code)).await;
        let response = response.inspect_err(|_| self.failed_at.lock()[index] = Some(Instant::now()))?;
        self.last_good.store(index, Ordering::Relaxed);
        self.failed_at.lock()[index] = None;
        Ok((json_body("cluster", address, code, &response)?, MasterEpochs::from_response(&response)))
    }

    /// Asks the name servers in turn, beginning with the last one that responded. If one says that a topic does not
    /// exist, the others are asked as well, except those that did not respond a moment ago. A denial is the error only
    /// if no name server admitted the request, because one that has just started may not know the user yet.
    pub(crate) async fn call(&self, command: &Command) -> Result<Command, CallError> {
        let first = self.last_good.load(Ordering::Relaxed);
        let in_turn = (0..self.addresses.len()).map(|step| (first + step) % self.addresses.len());
        let (backing_off, ready): (Vec<usize>, Vec<usize>) = in_turn.partition(|at| self.is_backing_off(*at));
        let mut rejection = None;
        let mut denial = None;
        let mut failed = None;
        let has_short_timeout = self.addresses.len() > 1 && self.timeout > FIRST_ATTEMPT_TIMEOUT;
        let mut attempts: VecDeque<_> =
            ready.into_iter().chain(backing_off).map(|at| (at, has_short_timeout)).collect();
        while let Some((at, has_short_timeout)) = attempts.pop_front() {
            if rejection.is_some() && self.is_backing_off(at) {
                continue;
            }
            let call = self.call_at(&self.addresses[at], command.clone());
            let response = if has_short_timeout { timeout(FIRST_ATTEMPT_TIMEOUT, call).await } else { Ok(call.await) };
            let Ok(response) = response else {
                attempts.push_back((at, false));
                continue;
            };
            match response {
                Ok(response) => {
                    self.last_good.store(at, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) if error.is_denied() => denial = Some(error),
                Err(error) if error.code().is_some() => rejection = Some(error),
                Err(error) => {
                    self.failed_at.lock()[at] = Some(Instant::now());
                    failed = Some(error);
                }
            }
        }
        Err(rejection.or(denial).or(failed).expect("there is at least one name server"))
    }

    fn is_backing_off(&self, at: usize) -> bool {
        self.failed_at.lock()[at].is_some_and(|since| since.elapsed() < FAILURE_BACKOFF)
    }

    pub(crate) async fn call_at(&self, address: &ByteString, command: Command) -> Result<Command, CallError> {
        let connection = self.pool.get(address, BackoffWaitPolicy::Fail).await?;
        let response = connection.call(command, self.timeout).await;
        if matches!(response, Err(CallError::Request(_))) {
            connection.close();
        }
        response
    }
}

fn has_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Handles nothing, because name servers send no requests and need no heartbeat.
struct NoopInboundHandler;

impl InboundHandler for NoopInboundHandler {
    fn request(&self, connection: &Connection, command: Command) {
        if !command.is_oneway() {
            connection.reply(&command.error(response::REQUEST_CODE_NOT_SUPPORTED, "this is a client"));
        }
    }
    fn on_connect(&self, _: Connection) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }
    fn closed(&self, _: &ByteString) {}
}
