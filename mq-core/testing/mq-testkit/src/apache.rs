//! Runs Apache RocketMQ's own broker on free ports of loopback and with a store directory that the test chooses,
//! alone or inside its gRPC proxy. Dropping it kills it with SIGKILL.
//! `make -C mq-core/testing/mq-compatibility/clients apache` fetches the jars.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

use crate::child::LoggedChild;
use crate::cluster::{TestNameServer, create_topics};
use crate::process::{free_ports, workspace};
use crate::programs::assert_declared;

/// A JVM starts slowly on a busy machine with two cores.
pub const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Java modules that the broker accesses. The list is that of its own start script.
const JVM_MODULE_FLAGS: [&str; 4] = [
    "--add-exports=java.base/jdk.internal.ref=ALL-UNNAMED",
    "--add-opens=java.base/jdk.internal.ref=ALL-UNNAMED",
    "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
    "--add-opens=java.base/java.nio=ALL-UNNAMED",
];

/// Lines of a broker.conf for tests that do not restart the broker. With its defaults, an idle broker keeps a processor busy:
/// - One thread spins until it first saves the counts of transactions.
/// - Another spins once the last verdict is older than the interval of its batches. With batches of one byte, it still
///   writes each verdict at once.
/// - A third reads the whole timer wheel every second to save it.
pub const LOW_IDLE_CPU: &str = "transactionMetricFlushInterval=200\ntransactionOpBatchInterval=3600000\n\
    transactionOpMsgMaxSize=1\ntimerFlushIntervalMs=3600000\n";

/// Lines of a broker.conf without which Apache's broker has no lite topics.
pub const LITE_TOPICS: &str = "enableLmq=true\nenableMultiDispatch=true\n";

/// Options for running Apache's broker.
pub struct ApacheOptions {
    /// The directory for configuration, logs and home. The store is in `store` below it.
    pub directory: PathBuf,
    pub name_server: Option<SocketAddr>,
    /// Additional lines of its broker.conf.
    pub configuration: String,
    pub heap: &'static str,
    /// The JVM leaves out its optimising compiler, which takes more time than it saves in a short test.
    pub starts_fast: bool,
}

impl ApacheOptions {
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.into(),
            name_server: None,
            configuration: String::new(),
            heap: "512m",
            starts_fast: false,
        }
    }
}

/// The ports of Apache's proxy.
#[derive(Clone, Copy)]
struct ProxyAddresses {
    grpc: SocketAddr,
    /// The proxy opens this port last.
    remoting: SocketAddr,
}

pub struct ApacheBroker {
    pub broker: SocketAddr,
    proxy: Option<ProxyAddresses>,
    options: ApacheOptions,
    child: LoggedChild,
}

impl ApacheBroker {
    /// Returns when its port accepts connections.
    pub fn start(options: ApacheOptions) -> Result<Self> {
        Self::launch(options, None)
    }

    /// Runs the broker in the process of Apache's proxy (its local mode).
    /// The options need a name server, from which the proxy takes its routes.
    pub fn start_with_proxy(options: ApacheOptions) -> Result<Self> {
        let [grpc, remoting] = free_ports()?.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        Self::launch(options, Some(ProxyAddresses { grpc, remoting }))
    }

    fn launch(options: ApacheOptions, proxy: Option<ProxyAddresses>) -> Result<Self> {
        let child = LoggedChild::new("Apache's broker", options.directory.join("apache.log"));
        let mut running = Self { broker: free_address_with_vip()?, proxy, options, child };
        running.restart()?;
        Ok(running)
    }

    /// Starts it again on the same port and store.
    pub fn restart(&mut self) -> Result<()> {
        let mut command = match self.proxy {
            Some(proxy) => proxy_command(&self.options, proxy, Some(&self.configuration()))?,
            None => java(&self.options, "org.apache.rocketmq.broker.BrokerStartup", &self.configuration())?,
        };
        let port = self.proxy.map_or(self.broker, |proxy| proxy.remoting);
        self.child.start(&mut command, START_TIMEOUT, |_| Ok(TcpStream::connect(port).is_ok()))
    }

    /// The address for gRPC clients, if it runs with the proxy.
    #[must_use]
    pub fn grpc(&self) -> Option<SocketAddr> {
        self.proxy.map(|proxy| proxy.grpc)
    }

    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.options.directory.join("store")
    }

    /// The process id of the JVM, for measurements.
    #[must_use]
    pub fn process_id(&self) -> Option<u32> {
        self.child.id()
    }

    /// Kills it with SIGKILL and waits for its end.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()
    }

    /// Stops it with SIGTERM and returns its exit status, which is 143 for a JVM.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        self.child.stop()
    }

    fn configuration(&self) -> String {
        let port = self.broker.port();
        let store = self.store();
        let name_server = self.options.name_server.map(|address| format!("namesrvAddr={address}\n"));
        format!(
            "brokerClusterName=DefaultCluster\nbrokerName=broker-a\nbrokerId=0\nbrokerIP1=127.0.0.1\n\
             listenPort={port}\nhaListenPort={ha}\nstorePathRootDir={root}\nstorePathCommitLog={root}/commitlog\n\
             {name_server}{more}\n",
            ha = port - 1,
            root = store.display(),
            name_server = name_server.unwrap_or_default(),
            more = self.options.configuration,
        )
    }

    #[must_use]
    pub fn log(&self) -> String {
        self.child.log()
    }
}

/// Apache's proxy as a process of its own (its cluster mode).
pub struct ApacheProxy {
    pub grpc: SocketAddr,
    child: LoggedChild,
}

impl ApacheProxy {
    /// Returns when its ports accept connections. A broker has to be registered at the name server of the options.
    pub fn start(options: &ApacheOptions) -> Result<Self> {
        let [grpc, remoting] = free_ports()?.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let mut command = proxy_command(options, ProxyAddresses { grpc, remoting }, None)?;
        let mut child = LoggedChild::new("Apache's proxy", options.directory.join("proxy.log"));
        child.start(&mut command, START_TIMEOUT, |_| Ok(TcpStream::connect(remoting).is_ok()))?;
        Ok(Self { grpc, child })
    }

    /// The process id of the JVM, for measurements.
    #[must_use]
    pub fn process_id(&self) -> Option<u32> {
        self.child.id()
    }
}

/// Returns the command for a JVM that keeps its logs and its temporary files in `directory`. Apache's programs unpack
/// native libraries and generate certificates at each start, and a JVM that is killed does not delete them.
#[must_use]
pub fn jvm(directory: &Path) -> Command {
    assert_declared("Java");
    let mut command = Command::new("java");
    command.args(["user.home", "java.io.tmpdir"].map(|property| format!("-D{property}={}", directory.display())));
    command
}

/// Returns the command for one of Apache's servers, and writes its configuration file.
pub fn java(options: &ApacheOptions, main_class: &str, configuration: &str) -> Result<Command> {
    let mut command = server_jvm(options, "apache", main_class)?;
    command.arg("-c").arg(write_file(options, "broker.conf", configuration)?);
    Ok(command)
}

/// Returns the command for the proxy, and writes its configuration files. With a broker's configuration, it runs that broker.
fn proxy_command(options: &ApacheOptions, at: ProxyAddresses, broker_configuration: Option<&str>) -> Result<Command> {
    let name_server = options.name_server.context("Apache's proxy needs a name server")?;
    // By default, a stop waits 30 s for open calls, and as long again for transactions.
    let proxy_configuration = format!(
        r#"{{"namesrvAddr": "{name_server}", "grpcServerPort": {}, "remotingListenPort": {},
            "localServeAddr": "127.0.0.1", "grpcShutdownTimeSeconds": 1, "transactionDataMaxWaitClearMillis": 0}}"#,
        at.grpc.port(),
        at.remoting.port()
    );
    let mut command = server_jvm(options, "apache-proxy", "org.apache.rocketmq.proxy.ProxyStartup")?;
    match broker_configuration {
        Some(text) => command.args(["-pm", "local", "-bc"]).arg(write_file(options, "broker.conf", text)?),
        None => command.args(["-pm", "cluster"]),
    };
    command.arg("-pc").arg(write_file(options, "proxy.json", &proxy_configuration)?);
    Ok(command)
}

fn write_file(options: &ApacheOptions, name: &str, text: &str) -> Result<PathBuf> {
    let file = options.directory.join(name);
    std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(file)
}

/// Returns the command for a main class in the jars of `target/<package>/lib`.
fn server_jvm(options: &ApacheOptions, package: &str, main_class: &str) -> Result<Command> {
    let jars = workspace().join("target").join(package).join("lib");
    if !jars.is_dir() {
        bail!("{} is not there: `make -C mq-core/testing/mq-compatibility/clients apache` fetches it", jars.display());
    }
    let directory = &options.directory;
    std::fs::create_dir_all(directory.join("conf"))?;
    let mut command = jvm(directory);
    command
        .arg(format!("-Xms{}", options.heap))
        .arg(format!("-Xmx{}", options.heap))
        .arg("-XX:MaxDirectMemorySize=1g")
        .args(options.starts_fast.then_some("-XX:TieredStopAtLevel=1"))
        .args(JVM_MODULE_FLAGS)
        .arg(format!("-Drocketmq.home.dir={}", directory.display()))
        .arg("-cp")
        .arg(format!("{}/*", jars.display()))
        .arg(main_class);
    Ok(command)
}

/// Apache's broker with a name server and a directory of its own.
pub struct ApacheCluster {
    pub name_server: SocketAddr,
    broker: ApacheBroker,
    _namesrv: TestNameServer,
    _directory: TempDir,
}

impl ApacheCluster {
    /// Returns once the topics exist, with two queues each. `configuration` has lines of its broker.conf.
    pub async fn start(configuration: &str, topics: &[&str]) -> Result<Self> {
        let cluster = Self::launch(configuration, ApacheBroker::start).await?;
        create_topics(&cluster.name_server.to_string(), topics, 2).await?;
        Ok(cluster)
    }

    /// Starts the broker with Apache's proxy. The proxy creates no topic for its clients.
    pub async fn start_with_proxy(configuration: &str) -> Result<Self> {
        Self::launch(configuration, ApacheBroker::start_with_proxy).await
    }

    #[must_use]
    pub fn broker(&self) -> &ApacheBroker {
        &self.broker
    }

    async fn launch(configuration: &str, start: fn(ApacheOptions) -> Result<ApacheBroker>) -> Result<Self> {
        let namesrv = TestNameServer::start().await?;
        let directory = tempfile::tempdir()?;
        let name_server = namesrv.address;
        let options = ApacheOptions {
            name_server: Some(name_server),
            configuration: configuration.to_owned(),
            starts_fast: true,
            ..ApacheOptions::new(directory.path())
        };
        let broker = spawn_blocking(move || start(options)).await??;
        Ok(Self { name_server, broker, _namesrv: namesrv, _directory: directory })
    }
}

/// The broker also uses the two ports below this one: one for slaves, and the lower one as its VIP port. The
/// port picker leaves both to it.
fn free_address_with_vip() -> Result<SocketAddr> {
    let [port] = free_ports()?;
    Ok((Ipv4Addr::LOCALHOST, port).into())
}
