//! A name server and a broker as tasks of the caller's runtime, on free ports of loopback.
//! The caller chooses their settings, store and clock, and may restart the broker.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use mq_auth::UserTable;
use mq_broker::{BrokerConfig, Node, NodeHandle, NodeOptions, Security, SecuritySettings};
use mq_namesrv::NamesrvConfig;
use mq_net::{Listener, NodeTls};
use mq_store::{Backend, Clock, SystemClock};
use tempfile::{NamedTempFile, TempDir};
use tokio_util::sync::CancellationToken;

use crate::server::{
    FrontEndFactory, ServerTask, TestNameServer, listen, listen_on_free_port, run_node, test_directory,
};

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

/// A running name server and broker. Dropping the cluster ends both, and [`Cluster::stop`] ends them gracefully.
pub struct Cluster {
    /// The address at which the name server listens.
    pub name_server: SocketAddr,
    /// The address at which the broker listens.
    pub broker: SocketAddr,
    config: Box<BrokerConfig>,
    backend: Option<Arc<dyn Backend>>,
    clock: Arc<dyn Clock>,
    front_end: Option<FrontEndFactory>,
    directory: Arc<TempDir>,
    namesrv: Option<TestNameServer>,
    serving: Option<(NodeHandle, ServerTask)>,
}

impl Cluster {
    /// Starts the cluster and waits until the broker is registered at the name server.
    pub async fn start(options: ClusterOptions) -> Result<Self> {
        Self::start_with(options, None, |_| {}).await
    }

    /// Starts a cluster whose broker may have a front end. `adjust` makes the last changes to the broker's settings. The name
    /// server gets the same security settings.
    pub async fn start_with(
        options: ClusterOptions,
        front_end: Option<FrontEndFactory>,
        adjust: impl FnOnce(&mut BrokerConfig),
    ) -> Result<Self> {
        let ClusterOptions { configuration, store, backend, clock, users } = options;
        let directory = test_directory()?;
        let namesrv_listener = listen_on_free_port().await?;
        let name_server = namesrv_listener.local_addr()?;
        let listener = listen_on_free_port().await?;
        let broker = listener.local_addr()?;

        let mut config = Box::<BrokerConfig>::default();
        config.apply(&format!("{SMALL_FILES}{configuration}"))?;
        config.listen_port = broker.port();
        config.name_servers = vec![name_server.to_string()];
        // A test may ask for the route of a topic that it has created, also on a machine that stalls.
        config.route_timeout = REGISTRATION_TIMEOUT;
        config.store_root = store.unwrap_or_else(|| directory.path().into());
        if let Some(users) = &users {
            write_users(&config.store_root, users)?;
            // The servers share a self-signed certificate, which makes them nodes to each other.
            config.security = SecuritySettings::default().resolve(true, &directory.path().join(TLS_DIRECTORY), None)?;
        }
        adjust(&mut config);

        let Security { authentication, tls } = config.security.clone();
        let namesrv_config = NamesrvConfig { authentication, tls, ..NamesrvConfig::default() };
        let namesrv = Some(TestNameServer::start_on(namesrv_listener, namesrv_config)?);
        let mut cluster =
            Self { name_server, broker, config, backend, clock, front_end, directory, namesrv, serving: None };
        cluster.serve(listener).await?;
        Ok(cluster)
    }

    /// Returns the settings with which the broker starts.
    #[must_use]
    pub fn config(&self) -> &BrokerConfig {
        &self.config
    }

    /// Returns the broker's node, or `None` while the broker is stopped.
    #[must_use]
    pub fn node(&self) -> Option<NodeHandle> {
        self.serving.as_ref().map(|(node, _)| node.clone())
    }

    /// Returns the directory of the broker's store.
    #[must_use]
    pub fn store(&self) -> &Path {
        &self.config.store_root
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
        let mut config = self.config().clone();
        config.apply_changed()?;
        let options = NodeOptions { config, backend: self.backend.clone(), clock: self.clock.clone() };
        let node =
            tokio::task::spawn_blocking(|| Node::open(options)).await.context("opening the broker panicked")??;
        let broker = node.handle().broker().context("this cluster has no controller for a replica")?;
        let handle = node.handle();
        let shutdown = CancellationToken::new();
        let front_end = self.front_end.map(|make| make(node.handle(), shutdown.clone()));
        let running = run_node(node, listener.into(), front_end, shutdown.clone());
        self.serving = Some((handle, ServerTask::spawn(running, shutdown)));
        tokio::time::timeout(REGISTRATION_TIMEOUT, broker.registered())
            .await
            .context("the name server does not know it")
    }

    /// Stops the broker gracefully. The name server continues. [`Cluster::restart`] starts the broker again.
    pub async fn stop_broker(&mut self) -> Result<()> {
        match self.serving.take() {
            Some((_, task)) => task.stop().await,
            None => Ok(()),
        }
    }

    /// Stops the name server gracefully. The broker continues.
    pub async fn stop_name_server(&mut self) -> Result<()> {
        match self.namesrv.take() {
            Some(namesrv) => namesrv.stop().await,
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
        self.stop_name_server().await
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
