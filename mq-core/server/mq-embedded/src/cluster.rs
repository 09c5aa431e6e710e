//! A name server and a broker as tasks of the caller's runtime, on free ports of loopback.
//! The caller chooses their settings, store and clock, and may restart the broker.

use std::cell::RefCell;
use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use mq_auth::UserTable;
use mq_broker::{BrokerConfig, Node, NodeOptions, Security, SecuritySettings};
use mq_namesrv::{NameServer, NamesrvConfig};
use mq_net::{Listener, NodeTls};
use mq_store::{Backend, Clock, SystemClock};
use tempfile::{NamedTempFile, TempDir};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Where the certificate is, below the cluster's temporary directory.
const TLS_DIRECTORY: &str = "config/tls";
/// Small files, so that a test's broker takes milliseconds and megabytes.
const SMALL_FILES: &str = "\
brokerName=broker-a
mappedFileSizeCommitLog=16777216
";
/// Short times for tests that wait for checkbacks, retries and delayed messages: at most a second instead of minutes.
pub const FAST: &str = "\
messageDelayLevel=1s 1s 1s 1s 1s 1s 2s 2s 2s 3s 3s 4s 4s 5s 5s 6s 6s 7s
transactionTimeOut=200
transactionCheckInterval=200
";

/// The settings of a [`Cluster`]. The default has the times of production.
pub struct ClusterOptions {
    /// Lines of a broker.conf. They take precedence over the default of small files.
    pub configuration: String,
    /// The store's directory. Default: a temporary directory of the cluster.
    pub store: Option<PathBuf>,
    /// The backend for the store's files. Default: the disk.
    pub backend: Option<Arc<dyn Backend>>,
    /// The broker's clock. Default: the system's.
    pub clock: Arc<dyn Clock>,
    /// Both servers require a signature of one of these users, and accept TLS ([`Cluster::ca_file`]). The table replaces
    /// the store's. Default: the servers are open and have no TLS.
    pub users: Option<UserTable>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self { configuration: String::new(), store: None, backend: None, clock: Arc::new(SystemClock), users: None }
    }
}

impl ClusterOptions {
    /// Options with the short times of [`FAST`].
    #[must_use]
    pub fn fast() -> Self {
        Self { configuration: FAST.into(), ..Self::default() }
    }
}

/// A name server in this process, on a free port. Dropping it ends it.
pub struct TestNameServer {
    /// The address at which it listens.
    pub address: SocketAddr,
    task: ServerTask,
}

impl TestNameServer {
    /// Starts a name server that knows no broker yet.
    pub async fn start() -> Result<Self> {
        Self::start_with(&Security::default()).await
    }

    async fn start_with(security: &Security) -> Result<Self> {
        let listener = listen(0).await?;
        let address = listener.local_addr()?;
        let Security { authentication, tls } = security.clone();
        let server = NameServer::new(NamesrvConfig { authentication, tls, ..NamesrvConfig::default() })?;
        let task = ServerTask::new(|shutdown| tokio::spawn(async { Ok(server.run(listener, shutdown).await?) }));
        Ok(Self { address, task })
    }
}

thread_local! {
    /// The threads of a dropped broker save their tables while the test's runtime ends. So its directory has to stay
    /// until then.
    static DIRECTORIES: RefCell<Vec<Arc<TempDir>>> = const { RefCell::new(Vec::new()) };
}

/// A running name server and broker. Dropping the cluster ends both, and [`Cluster::stop`] ends them gracefully.
pub struct Cluster {
    /// The address at which the name server listens.
    pub name_server: SocketAddr,
    /// The address at which the broker listens.
    pub broker: SocketAddr,
    options: ClusterOptions,
    security: Security,
    directory: Arc<TempDir>,
    namesrv: TestNameServer,
    serving: Option<ServerTask>,
}

struct ServerTask {
    shutdown: CancellationToken,
    ended: JoinHandle<Result<()>>,
}

impl ServerTask {
    fn new(run: impl FnOnce(CancellationToken) -> JoinHandle<Result<()>>) -> Self {
        let shutdown = CancellationToken::new();
        Self { ended: run(shutdown.clone()), shutdown }
    }

    async fn stop(mut self) -> Result<()> {
        self.shutdown.cancel();
        (&mut self.ended).await.context("it panicked")?
    }
}

impl Drop for ServerTask {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

impl Cluster {
    /// Starts the cluster and waits until the broker is registered at the name server.
    pub async fn start(options: ClusterOptions) -> Result<Self> {
        let directory = Arc::new(TempDir::new()?);
        DIRECTORIES.with_borrow_mut(|directories| directories.push(directory.clone()));
        let mut security = Security::default();
        if let Some(users) = &options.users {
            write_users(options.store.as_deref().unwrap_or(directory.path()), users)?;
            // The servers share a self-signed certificate, which makes them nodes to each other.
            security = SecuritySettings::default().resolve(true, &directory.path().join(TLS_DIRECTORY), None)?;
        }
        let namesrv = TestNameServer::start_with(&security).await?;
        let name_server = namesrv.address;
        let listener = listen(0).await?;
        let broker = listener.local_addr()?;
        let mut cluster = Self { name_server, broker, options, security, directory, namesrv, serving: None };
        cluster.serve(listener).await?;
        Ok(cluster)
    }

    /// Returns the directory of the broker's store.
    #[must_use]
    pub fn store(&self) -> &Path {
        self.options.store.as_deref().unwrap_or(self.directory.path())
    }

    /// Returns the PEM file that a client with TLS has to trust. It exists if the cluster has [users](ClusterOptions::users).
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.directory.path().join(TLS_DIRECTORY).join(NodeTls::CERTIFICATE_FILE)
    }

    /// The name server address for clients.
    #[must_use]
    pub fn name_servers(&self) -> String {
        self.name_server.to_string()
    }

    async fn serve(&mut self, listener: Listener) -> Result<()> {
        let mut config = BrokerConfig::default();
        config.apply(&format!("{SMALL_FILES}{}", self.options.configuration))?;
        config.listen_port = self.broker.port();
        config.name_servers = vec![self.name_servers()];
        // A test may ask for the route of a topic that it has created, also on a machine that stalls.
        config.route_timeout = REGISTRATION_TIMEOUT;
        config.store_root = self.store().into();
        config.apply_changed()?;
        config.security = self.security.clone();
        let options = NodeOptions { config, backend: self.options.backend.clone(), clock: self.options.clock.clone() };
        let node =
            tokio::task::spawn_blocking(|| Node::open(options)).await.context("opening the broker panicked")??;
        let broker = node.handle().broker().context("this cluster has no controller for a replica")?;
        self.serving = Some(ServerTask::new(|shutdown| {
            tokio::spawn(async move { Ok(node.run(listener.into(), shutdown).await?) })
        }));
        tokio::time::timeout(REGISTRATION_TIMEOUT, broker.registered())
            .await
            .context("the name server does not know it")
    }

    /// Stops the broker gracefully. The name server continues. [`Cluster::restart`] starts the broker again.
    pub async fn stop_broker(&mut self) -> Result<()> {
        match self.serving.take() {
            Some(serving) => serving.stop().await,
            None => Ok(()),
        }
    }

    /// Restarts the broker with the same store and port.
    pub async fn restart(&mut self) -> Result<()> {
        self.stop_broker().await?;
        let listener = listen(self.broker.port()).await?;
        self.serve(listener).await
    }

    /// Stops both servers gracefully.
    pub async fn stop(mut self) -> Result<()> {
        self.stop_broker().await?;
        self.namesrv.task.stop().await
    }
}

fn write_users(store: &Path, users: &UserTable) -> Result<()> {
    let directory = store.join("config/auth");
    fs::create_dir_all(&directory)?;
    // Only its owner can read a temporary file.
    let mut file = NamedTempFile::new_in(&directory)?;
    file.write_all(&users.to_json())?;
    file.persist(directory.join("users.json"))?;
    Ok(())
}

async fn listen(port: u16) -> Result<Listener> {
    Listener::bind((Ipv4Addr::LOCALHOST, port)).await.with_context(|| format!("cannot listen on port {port}"))
}
