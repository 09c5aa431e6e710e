//! The name server as a component: options, tables, connections, and expiry of brokers.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_auth::AuthenticationMode;
use mq_net::{
    AcceptLoop, ConnectionLimitPolicy, Connector, Http2Handler, Listener, LogThrottle, NodeTls, ProbeResponder,
    Readiness, Stream, UnauthenticatedConnections, max_connections,
};
use mq_process::BoxFuture;
use mq_protocol::command::Command;
use mq_protocol::rate_claims::ClaimTable;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::access::AccessControl;
use crate::connection;
use crate::controller::{Controller, ControllerConfig};
use crate::eviction::ConnectionEvictor;
use crate::kv::KvTable;
use crate::routes::{ConnectionId, RouteTable};
use crate::settings::Settings;
use crate::stats::NameServerHandle;

/// Returns the time since some moment. Brokers expire by it, so that a change of the system clock expires none.
pub type UptimeFn = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The planned maximum of clients and brokers of one name server.
const MAX_CONNECTIONS: usize = 10_000;

#[derive(Clone)]
pub struct NamesrvConfig {
    /// A broker without a heartbeat for this long is removed from the routes, unless it registered another time.
    pub broker_expiry: Duration,
    pub scan_interval: Duration,
    /// A connection without a byte in either direction for this long is closed.
    pub idle_timeout: Duration,
    /// Further connections are rejected, because each one can hold a frame in memory. The default is at most three
    /// quarters of the process's file descriptors, which leaves the rest for files.
    pub max_connections: usize,
    pub max_brokers: usize,
    /// The limit of topics, counted once per broker that serves them. A registration that exceeds it is rejected.
    pub max_topics: usize,
    /// The file of the key-value configuration. `None`: it is only in memory.
    pub kv_config_path: Option<PathBuf>,
    /// Makes this name server a node of the controller, which replica groups need.
    pub controller: Option<ControllerConfig>,
    /// Gets each connection that carries HTTP/2, because users give this address to gRPC clients, too.
    /// Without it such connections are closed.
    pub http2: Option<Http2Handler>,
    /// The users come from the brokers, which register their tables.
    pub authentication: AuthenticationMode,
    /// The certificate of the port, and of connections to other nodes. `None`: the name server has no TLS.
    pub tls: Option<NodeTls>,
    pub uptime: UptimeFn,
}

impl Default for NamesrvConfig {
    fn default() -> Self {
        Self {
            broker_expiry: Duration::from_secs(120),
            scan_interval: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(120),
            max_connections: max_connections(MAX_CONNECTIONS, 6),
            max_brokers: 1_000,
            max_topics: 1_000_000,
            kv_config_path: None,
            controller: None,
            http2: None,
            authentication: AuthenticationMode::Disabled,
            tls: None,
            uptime: system_uptime(),
        }
    }
}

impl NamesrvConfig {
    /// Options for a name server in a broker's process, which needs most of the file descriptors itself.
    #[must_use]
    pub fn beside_a_broker() -> Self {
        Self { max_connections: max_connections(MAX_CONNECTIONS, 1), ..Self::default() }
    }
}

fn system_uptime() -> UptimeFn {
    let first = Instant::now();
    Arc::new(move || first.elapsed())
}

pub struct NameServer {
    max_connections: usize,
    state: Arc<NamesrvState>,
}

pub(crate) struct NamesrvState {
    pub(crate) routes: Mutex<RouteTable>,
    pub(crate) kv: KvTable,
    pub(crate) rate_claims: Mutex<ClaimTable>,
    pub(crate) settings: Settings,
    pub(crate) controller: Option<Arc<Controller>>,
    pub(crate) eviction: ConnectionEvictor,
    pub(crate) http2: Option<Http2Handler>,
    pub(crate) tls: Option<NodeTls>,
    /// Opens connections to other nodes.
    pub(crate) connector: Connector,
    pub(crate) access: AccessControl,
    pub(crate) unauthenticated: UnauthenticatedConnections,
    pub(crate) probes: ProbeResponder,
    pub(crate) uptime: UptimeFn,
    pub(crate) idle_timeout: Duration,
    scan_interval: Duration,
    rejected_one_way: LogThrottle,
    failed_connections: LogThrottle,
}

impl NameServer {
    pub fn new(config: NamesrvConfig) -> io::Result<Self> {
        let millis = |time: Duration| time.as_millis().to_string();
        let mut fixed = BTreeMap::from([
            ("serverChannelMaxIdleTimeSeconds", config.idle_timeout.as_secs().to_string()),
            ("scanNotActiveBrokerInterval", millis(config.scan_interval)),
            ("brokerNotActiveTimeoutMillis", millis(config.broker_expiry)),
        ]);
        if let Some(path) = &config.kv_config_path {
            fixed.insert("kvConfigPath", path.display().to_string());
        }
        let settings = Settings::open(config.kv_config_path.as_deref(), fixed)?;
        let kv = KvTable::open(config.kv_config_path)?;
        let connector = config.tls.as_ref().map(NodeTls::connector).unwrap_or_default();
        let controller =
            config.controller.map(|controller| Controller::open(controller, connector.clone())).transpose()?;
        Ok(Self {
            max_connections: config.max_connections,
            state: Arc::new(NamesrvState {
                settings,
                routes: Mutex::new(RouteTable::new(config.broker_expiry, config.max_brokers, config.max_topics)),
                kv,
                rate_claims: Mutex::new(ClaimTable::new(Instant::now())),
                eviction: ConnectionEvictor::new(controller.as_deref().map(Controller::cut_off)),
                controller,
                http2: config.http2,
                tls: config.tls,
                connector,
                access: AccessControl::new(config.authentication),
                // A Java client keeps a silent connection to every name server, and opens a closed one again at once.
                unauthenticated: UnauthenticatedConnections::new(config.max_connections / 2, config.idle_timeout),
                probes: ProbeResponder::default(),
                uptime: config.uptime,
                idle_timeout: config.idle_timeout,
                scan_interval: config.scan_interval,
                rejected_one_way: LogThrottle::default(),
                failed_connections: LogThrottle::default(),
            }),
        })
    }

    #[must_use]
    pub fn handle(&self) -> NameServerHandle {
        NameServerHandle(Arc::clone(&self.state))
    }

    /// Serves until `shutdown`, then closes every connection. It ends with an error if its controller fails.
    pub fn run(self, listener: Listener, shutdown: CancellationToken) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let shutdown = shutdown.child_token();
            let control = async {
                let Some(controller) = self.state.controller.clone() else { return Ok(()) };
                controller.run(shutdown.clone()).await.inspect_err(|_| shutdown.cancel())
            };
            let expiry = expire_brokers(Arc::clone(&self.state), shutdown.clone());
            let (controlled, (), ()) = tokio::join!(control, expiry, self.accept(listener, &shutdown));
            controlled
        })
    }

    async fn accept(&self, listener: Listener, shutdown: &CancellationToken) {
        let accept = AcceptLoop {
            name: "name server",
            max_connections: self.max_connections,
            overflow: ConnectionLimitPolicy::Close,
        };
        let mut next_id = 0;
        let serve = |stream, peer: SocketAddr| {
            let id = ConnectionId(next_id);
            next_id += 1;
            serve_connection(Arc::clone(&self.state), stream, peer, id, shutdown.clone())
        };
        accept.run(listener, shutdown.cancelled(), serve).await;
    }
}

/// Serves one connection, and then removes what was registered over it. A panic closes only this connection.
async fn serve_connection(
    state: Arc<NamesrvState>,
    stream: Stream,
    peer: SocketAddr,
    id: ConnectionId,
    shutdown: CancellationToken,
) {
    let end = mq_process::catch_async(connection::serve(stream, peer, id, &state, &shutdown)).await;
    if let Some(controller) = &state.controller {
        controller.connection_closed(crate::controller::ConnectionId(id.0));
    }
    let gone = state.remove_brokers(|routes| routes.connection_closed(id));
    if let Ok(Err(error)) = end
        && let Some(suppressed) = state.failed_connections.count()
    {
        tracing::warn!(connection = id.0, %peer, %error, suppressed, "connection closed");
    }
    for broker in gone {
        tracing::warn!(broker = broker.name, addr = broker.addr, "broker removed: its connection closed");
    }
}

impl NamesrvState {
    pub(crate) fn readiness(&self) -> Readiness {
        self.controller.as_deref().map_or(Ok(()), Controller::readiness)
    }

    /// Changes the routes, and drops the user tables of the brokers that have left them.
    pub(crate) fn remove_brokers<T>(&self, remove: impl FnOnce(&mut RouteTable) -> T) -> T {
        let mut routes = self.routes.lock();
        let removed = remove(&mut routes);
        self.access.users.lock().retain(|name| routes.broker(name).is_some());
        removed
    }

    /// Logs the rejection, because the sender gets no response.
    pub(crate) fn log_rejected_one_way(&self, request: &Command, response: &Command) {
        if let Some(suppressed) = self.rejected_one_way.count() {
            let remark = response.remark.as_deref().unwrap_or_default();
            tracing::warn!(
                request = request.code,
                code = response.code,
                suppressed,
                "a one-way request is rejected, and its sender gets no response: {remark}"
            );
        }
    }
}

async fn expire_brokers(state: Arc<NamesrvState>, shutdown: CancellationToken) {
    let mut ticks = tokio::time::interval(state.scan_interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let now = (state.uptime)();
        for broker in state.remove_brokers(|routes| routes.expire(now)) {
            tracing::warn!(broker = broker.name, addr = broker.addr, "broker removed: no heartbeat in time");
        }
    }
}
