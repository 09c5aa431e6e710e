//! The servers of a replica group in this process. Each has a runtime of its own, so that a test can end all of its tasks at once.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_broker::{BrokerConfig, Listeners, Node, NodeHandle, NodeOptions, RunError, Security, bootstrap_group_on};
use mq_embedded::server::{FrontEndFactory, run_node, test_directory};
use mq_namesrv::{ControllerConfig, NameServer, NamesrvConfig};
use mq_net::{Http2Handler, Listener};
use mq_protocol::group::ReplicaStatus;
use mq_store::{Clock, MemoryBackend, SystemClock};
use mq_test_support::{ServerThread, TIMEOUT};
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Lines of the broker.conf of a replica with small files.
pub const REPLICA_SETTINGS: &str = "brokerName=broker-a\nenableControllerMode=true\nmappedFileSizeCommitLog=262144\n\
    minFreeDiskBytes=0\nmappedFileSizeConsumeQueue=20000\nmappedFileSizeTimerLog=65536\nmessageIndexEnable=false\n";

/// Starts a name server that is the only member of its controller.
pub async fn start_controller(heartbeat_timeout: Duration, security: Security) -> ServerThread {
    let directory = test_directory().expect("a directory").path().into();
    let serving = ServerThread::start(move |listener, stop| async move {
        let address = listener.local_addr().expect("the port is bound").to_string();
        let peers = vec![address.clone()];
        let controller =
            ControllerConfig { directory, address, peers, heartbeat_timeout, ..ControllerConfig::default() };
        let server = NameServer::new(name_server_config(controller, security)).expect("the name server opens");
        server.run(listener.into(), stop).await.expect("the name server stops in order");
    });
    serving.await
}

/// Returns the settings of a name server that is a member of a controller.
pub fn name_server_config(controller: ControllerConfig, security: Security) -> NamesrvConfig {
    let Security { authentication, tls } = security;
    NamesrvConfig { controller: Some(controller), authentication, tls, ..NamesrvConfig::default() }
}

/// Returns a listener of the current runtime. `port` stays bound after its server has ended, so nobody else takes it.
pub fn share_port(port: &TcpListener) -> Result<Listener> {
    let port = port.try_clone()?;
    port.set_nonblocking(true)?;
    Ok(tokio::net::TcpListener::from_std(port)?.into())
}

/// A running replica. Dropping it kills the replica, and does not wait for its end.
pub struct ReplicaThread {
    pub node: NodeHandle,
    /// The handler of its front end, if it has one.
    pub handler: Option<Http2Handler>,
    pub runtime: Handle,
    /// Stops the replica as a signal does.
    pub shutdown: CancellationToken,
    /// Gets the node's result once its runtime has ended, or `None` if it was killed.
    pub ended: oneshot::Receiver<Option<Result<(), RunError>>>,
    alive: DropGuard,
    thread: JoinHandle<()>,
}

impl ReplicaThread {
    /// `ports` has the port for clients and the port for slaves.
    pub fn start(options: NodeOptions, ports: &[TcpListener; 2], front_end: Option<FrontEndFactory>) -> Result<Self> {
        let node = Node::open(options)?;
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let runtime_handle = runtime.handle().clone();
        let _context = runtime_handle.enter();
        let [clients, slaves] = ports;
        let listeners = Listeners { slaves: Some(share_port(slaves)?), ..Listeners::from(share_port(clients)?) };
        let shutdown = CancellationToken::new();
        let front_end = front_end.map(|make| make(node.handle(), shutdown.clone()));
        let handler = front_end.as_ref().map(|front_end| front_end.handler.clone());
        let handle = node.handle();
        let running = run_node(node, listeners, front_end, shutdown.clone());

        let killed = CancellationToken::new();
        let alive = killed.clone().drop_guard();
        let (end, ended) = oneshot::channel();
        let thread = thread::spawn(move || {
            let outcome = runtime.block_on(killed.run_until_cancelled(running));
            drop(runtime);
            let _ = end.send(outcome);
        });
        Ok(Self { node: handle, handler, runtime: Handle::current(), shutdown, ended, alive, thread })
    }

    /// Returns `None` while the store is closed.
    pub fn status(&self) -> Option<ReplicaStatus> {
        self.node.broker()?.replica_status()
    }

    /// Ends the replica without a hand-over, and waits for its end.
    pub async fn kill(self) {
        drop(self.alive);
        timeout(TIMEOUT, self.ended).await.expect("the killed replica ends").expect("the replica does not panic");
    }

    /// Waits until the replica ends by itself.
    pub async fn join(self) -> Result<(), RunError> {
        let ended = timeout(TIMEOUT, self.ended).await.expect("the replica ends");
        ended.expect("the replica does not panic").expect("nobody has killed the replica")
    }
}

/// The settings of a [`MemoryReplica`].
pub struct ReplicaOptions {
    /// Lines of a broker.conf, with `namesrvAddr`. They take precedence over [`REPLICA_SETTINGS`].
    pub configuration: String,
    /// Whether this replica creates its group, and is the first master.
    pub bootstraps: bool,
    pub security: Security,
    pub clock: Arc<dyn Clock>,
    pub front_end: Option<FrontEndFactory>,
}

impl Default for ReplicaOptions {
    fn default() -> Self {
        Self {
            configuration: String::new(),
            bootstraps: false,
            security: Security::default(),
            clock: Arc::new(SystemClock),
            front_end: None,
        }
    }
}

/// A replica with free ports and a new store in memory, for tests that do not restart it.
///
/// Dropping it kills the replica and waits for its end. The test fails if the replica had ended by itself.
pub struct MemoryReplica {
    address: SocketAddr,
    thread: Option<ReplicaThread>,
}

impl MemoryReplica {
    pub fn start(options: ReplicaOptions) -> Result<Self> {
        let ReplicaOptions { configuration, bootstraps, security, clock, front_end } = options;
        let [client_port, slave_port] = mq_net::free_ports()?;
        let clients = TcpListener::bind(("127.0.0.1", client_port))?;
        let slaves = TcpListener::bind(("127.0.0.1", slave_port))?;
        let address = clients.local_addr()?;
        let store_root = test_directory()?.path().into();
        let mut config = BrokerConfig { store_root, listen_port: address.port(), security, ..BrokerConfig::default() };
        let warnings = config.apply(&format!("{REPLICA_SETTINGS}{configuration}"))?;
        ensure!(warnings.is_empty(), "ignored settings: {warnings:?}");
        config.replication.listen_port = Some(slaves.local_addr()?.port());
        let disk = Arc::new(MemoryBackend::new());
        if bootstraps {
            bootstrap_group_on(disk.clone(), &config).context("cannot create the group")?;
        }
        let options = NodeOptions { config, backend: Some(disk), clock };
        Ok(Self { address, thread: Some(ReplicaThread::start(options, &[clients, slaves], front_end)?) })
    }

    /// Returns the address for clients.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    pub fn thread(&self) -> &ReplicaThread {
        self.thread.as_ref().expect("only a drop takes the thread")
    }
}

impl Drop for MemoryReplica {
    fn drop(&mut self) {
        let Some(mut replica) = self.thread.take() else { return };
        drop(replica.alive);
        // After a panic the channel is empty.
        let _ = replica.thread.join();
        let outcome = replica.ended.try_recv();
        assert!(thread::panicking() || matches!(outcome, Ok(None)), "the replica ended by itself: {outcome:?}");
    }
}
