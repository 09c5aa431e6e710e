//! The parts of a [`Cluster`](crate::Cluster), for tests that arrange their servers in another way.

use std::cell::RefCell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;

use anyhow::{Context, Result};
use mq_broker::{Listeners, Node, NodeHandle, RunError};
use mq_namesrv::{NameServer, NamesrvConfig};
use mq_net::{Http2Handler, Listener};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Returns a temporary directory that stays at least until the calling thread ends.
///
/// The threads of a dropped broker save their tables while the test's runtime ends, so they outlive the test's values.
pub fn test_directory() -> io::Result<Arc<TempDir>> {
    thread_local! {
        static DIRECTORIES: RefCell<Vec<Arc<TempDir>>> = const { RefCell::new(Vec::new()) };
    }
    let directory = Arc::new(TempDir::new()?);
    DIRECTORIES.with_borrow_mut(|directories| directories.push(directory.clone()));
    Ok(directory)
}

/// A name server as a task of the caller's runtime. Dropping it ends it.
pub struct TestNameServer {
    /// The address at which it listens.
    pub address: SocketAddr,
    task: ServerTask,
}

impl TestNameServer {
    /// Starts a name server with default settings on a free port.
    pub async fn start() -> Result<Self> {
        Self::start_on(listen_on_free_port().await?, NamesrvConfig::default())
    }

    /// Starts a name server on `listener`. Fails if it cannot open the files that `config` names.
    pub fn start_on(listener: Listener, config: NamesrvConfig) -> Result<Self> {
        let address = listener.local_addr()?;
        let server = NameServer::new(config)?;
        let shutdown = CancellationToken::new();
        let running = server.run(listener, shutdown.clone());
        Ok(Self { address, task: ServerTask::spawn(running, shutdown) })
    }

    /// Stops it gracefully. Fails if it has failed or panicked.
    pub async fn stop(self) -> Result<()> {
        self.task.stop().await
    }
}

/// A server of another protocol, such as gRPC, on the port of a node.
pub struct FrontEnd {
    /// Gets the node's HTTP/2 connections.
    pub handler: Http2Handler,
    /// Runs beside the node, and ends at its shutdown.
    pub task: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// Creates a node's front end, which stops when the token is cancelled.
pub type FrontEndFactory = fn(NodeHandle, CancellationToken) -> FrontEnd;

/// Runs a node and its front end until `shutdown`, or until the node fails.
pub async fn run_node(
    node: Node,
    listeners: Listeners,
    front_end: Option<FrontEnd>,
    shutdown: CancellationToken,
) -> Result<(), RunError> {
    let Some(FrontEnd { handler, task }) = front_end else { return node.run(listeners, shutdown).await };
    let listeners = Listeners { http2: Some(handler), ..listeners };
    let front_end = async {
        task.await;
        Ok(())
    };
    tokio::try_join!(node.run(listeners, shutdown), front_end).map(drop)
}

/// Dropping it tells the server to stop.
pub(crate) struct ServerTask {
    shutdown: DropGuard,
    ended: JoinHandle<Result<()>>,
}

impl ServerTask {
    pub(crate) fn spawn<E: Into<anyhow::Error> + 'static>(
        server: impl Future<Output = Result<(), E>> + Send + 'static,
        shutdown: CancellationToken,
    ) -> Self {
        Self { shutdown: shutdown.drop_guard(), ended: tokio::spawn(async { server.await.map_err(Into::into) }) }
    }

    pub(crate) async fn stop(self) -> Result<()> {
        drop(self.shutdown);
        self.ended.await.context("the server panicked")?
    }
}

/// The port stays claimed while its server is stopped, so the server of another test cannot take it.
pub(crate) async fn listen_on_free_port() -> Result<Listener> {
    let [port] = mq_net::free_ports()?;
    listen(port).await
}

pub(crate) async fn listen(port: u16) -> Result<Listener> {
    Listener::bind((Ipv4Addr::LOCALHOST, port)).await.with_context(|| format!("cannot listen on port {port}"))
}
