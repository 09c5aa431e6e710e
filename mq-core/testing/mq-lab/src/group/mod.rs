//! A replica group as real processes: name servers with a controller, and the replicas of one broker. This file starts
//! them and causes faults. `observation` queries their state, `senders` are clients that time an outage, and `soak`
//! plays random faults.
//!
//! ```no_run
//! # use mq_lab::group::{ReplicaGroup, GroupOptions, GroupNodeId};
//! # fn main() -> anyhow::Result<()> {
//! let mut group = ReplicaGroup::start(tempfile::tempdir()?, &GroupOptions { topics: &["orders"], ..GroupOptions::default() })?;
//! let master = GroupNodeId::Replica(group.master()?);
//! group.kill(master)?;
//! group.restart(master)?;
//! group.equal_logs()?;
//! # Ok(()) }
//! ```

pub mod apache;
pub mod network;
mod observation;
pub mod senders;
pub mod site;
pub mod soak;

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, ensure};
use mq_client::SecurityOptions;
use mq_test_support::BlockingFrameClient;
use mq_testkit::child::LoggedChild;
use mq_testkit::cluster::create_topics;
pub use mq_testkit::process::SMALL_FILES;

/// No half message is parked, however long its producer is unreachable.
pub const QUICK_CHECKS: &str = "transactionTimeOut=500\ntransactionCheckInterval=500\ntransactionCheckMax=1000\n";
use mq_testkit::process::{START_TIMEOUT, free_ports, is_ready_in, mq_binary};
use mq_testkit::security::{TestSecurity, UserTarget, security_options};
use rustix::process::Signal;
use tempfile::TempDir;

use self::network::NamespaceNetwork;
pub use self::observation::succeeded;

pub const BROKER_NAME: &str = "broker-a";

/// The normal user of a secured group. It has Pub and Sub on all topics and groups.
const USER: &str = "client";

/// A process of a group. Each kind is numbered from 0. A replica's number is not its id at the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupNodeId {
    NameServer(usize),
    Replica(usize),
}

impl fmt::Display for GroupNodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NameServer(number) => write!(f, "namesrv-{number}"),
            Self::Replica(number) => write!(f, "replica-{number}"),
        }
    }
}

pub struct GroupOptions<'o> {
    pub name_servers: usize,
    pub replicas: usize,
    /// Lines of every broker.conf.
    pub configuration: &'o str,
    /// Topics of four queues each.
    pub topics: &'o [&'o str],
    /// Gives each process a network namespace, so that [`ReplicaGroup::cut`] works. It needs root. Only the thread that starts the group
    /// reaches it then, and the threads and processes which that thread starts afterwards.
    pub has_namespaces: bool,
    /// Enforces TLS and authentication. Clients then need [`ReplicaGroup::user`].
    pub is_secured: bool,
}

impl Default for GroupOptions<'_> {
    fn default() -> Self {
        Self {
            name_servers: 3,
            replicas: 3,
            configuration: SMALL_FILES,
            topics: &[],
            has_namespaces: false,
            is_secured: false,
        }
    }
}

struct NodeProcess {
    node: GroupNodeId,
    address: SocketAddr,
    child: LoggedChild,
    is_paused: bool,
}

/// Its calls block the thread. Dropping it kills all processes. If the thread panics, it prints their logs, and keeps their files
/// if `$CHECKBACK_KEEP` is set.
pub struct ReplicaGroup {
    /// The name servers come first. A process's index is the number of its host.
    processes: Vec<NodeProcess>,
    network: Option<NamespaceNetwork>,
    security: Option<TestSecurity>,
    /// How this object queries the processes: as a node, if the group is secured.
    operator: SecurityOptions,
    pub directory: TempDir,
}

impl ReplicaGroup {
    /// Returns once all replicas are in sync and the topics exist.
    pub fn start(directory: TempDir, options: &GroupOptions<'_>) -> Result<Self> {
        // Cargo may have to build the program, and cannot reach a registry from a namespace.
        mq_binary()?;
        let nodes = (0..options.name_servers)
            .map(GroupNodeId::NameServer)
            .chain((0..options.replicas).map(GroupNodeId::Replica));
        let hosts = options.name_servers + options.replicas;
        let network = options.has_namespaces.then(|| NamespaceNetwork::enter(hosts)).transpose()?;
        let addresses: Vec<_> = (0..hosts).map(|host| network::address(host).to_string()).collect();
        let names: Vec<_> = addresses.iter().map(String::as_str).chain(["127.0.0.1"]).collect();
        let security = options.is_secured.then(|| TestSecurity::for_hosts(directory.path(), &names)).transpose()?;
        let operator = security_options(&security.as_ref().map(TestSecurity::node_environment).unwrap_or_default())?;
        let mut group = Self { processes: Vec::new(), network, security, operator, directory };
        for node in nodes {
            group.prepare(node, options.configuration)?;
        }
        group.bootstrap(options.topics).map_err(|error| error.context(group.logs()))?;
        Ok(group)
    }

    fn prepare(&mut self, node: GroupNodeId, configuration: &str) -> Result<()> {
        let ip = if self.network.is_some() { network::address(self.processes.len()) } else { Ipv4Addr::LOCALHOST };
        let [port] = free_ports()?;
        std::fs::create_dir(self.folder(node))?;
        if let GroupNodeId::Replica(_) = node {
            let lines =
                format!("brokerName={BROKER_NAME}\nenableControllerMode=true\nbindAddress={ip}\n{configuration}");
            std::fs::write(self.folder(node).join("broker.conf"), lines)?;
        }
        let child = LoggedChild::new("mq", self.folder(node).join("mq.log"));
        self.processes.push(NodeProcess { node, address: (ip, port).into(), child, is_paused: false });
        Ok(())
    }

    fn bootstrap(&mut self, topics: &[&str]) -> Result<()> {
        if let Some(security) = &self.security {
            security.add_user(UserTarget::Store(&self.store(0)), USER, &["Topic:*", "Group:*"])?;
        }
        let mut init = Command::new(mq_binary()?);
        init.args(["cluster", "init", "-c"]).arg(self.folder(GroupNodeId::Replica(0)).join("broker.conf"));
        let output = init.arg("--store").arg(self.store(0)).output()?;
        ensure!(output.status.success(), "`mq cluster init` failed: {}", String::from_utf8_lossy(&output.stderr));
        self.nodes().into_iter().try_for_each(|node| self.restart(node))?;
        self.in_sync()?;
        let Some(security) = &self.security else {
            return mq_bench::block_on(create_topics(&self.name_servers(), topics, 4));
        };
        let target = UserTarget::NameServer(self.address(GroupNodeId::NameServer(0)));
        for &topic in topics {
            self.retry("a topic is created", || {
                security.run(target, &["admin", "topic", "create", topic, "--queues", "4"])
            })?;
        }
        Ok(())
    }

    /// Returns how a client connects: with TLS and as a normal user, if the group is secured.
    pub fn user(&self) -> Result<SecurityOptions> {
        security_options(&self.security.as_ref().map(|security| security.user_environment(USER)).unwrap_or_default())
    }

    #[must_use]
    pub fn nodes(&self) -> Vec<GroupNodeId> {
        self.processes.iter().map(|process| process.node).collect()
    }

    /// The addresses for clients, by the replicas' numbers.
    #[must_use]
    pub fn replicas(&self) -> Vec<SocketAddr> {
        let replicas = self.processes.iter().filter(|process| matches!(process.node, GroupNodeId::Replica(_)));
        replicas.map(|process| process.address).collect()
    }

    /// The name servers in the form of `NAMESRV_ADDR`.
    #[must_use]
    pub fn name_servers(&self) -> String {
        let servers = self.processes.iter().filter(|process| matches!(process.node, GroupNodeId::NameServer(_)));
        servers.map(|process| process.address.to_string()).collect::<Vec<_>>().join(";")
    }

    #[must_use]
    pub fn address(&self, node: GroupNodeId) -> SocketAddr {
        self.processes[self.host(node)].address
    }

    /// Returns the `host:port` of a process's metrics. A replica has them only if the configuration asks for them.
    pub fn metrics_address(&self, node: GroupNodeId) -> Result<String> {
        let log = std::fs::read_to_string(self.folder(node).join("mq.log"))?;
        let url = log.lines().rev().find_map(|line| line.strip_prefix("metrics ")?.strip_suffix("/metrics"));
        let (_, address) = url.and_then(|url| url.split_once("://")).context("the process serves no metrics")?;
        Ok(address.to_owned())
    }

    #[must_use]
    pub fn store(&self, replica: usize) -> PathBuf {
        self.folder(GroupNodeId::Replica(replica)).join("store")
    }

    /// Starts a process that does not run, on its old port and files. Returns when it reports that it is ready.
    pub fn restart(&mut self, node: GroupNodeId) -> Result<()> {
        let mut command = self.command(node)?;
        let log = self.folder(node).join("mq.log");
        let process = self.process(node);
        process.is_paused = false;
        let started =
            process.child.start(&mut command, START_TIMEOUT, |skipped_bytes| is_ready_in(&log, skipped_bytes));
        started.context(node)
    }

    fn command(&self, node: GroupNodeId) -> Result<Command> {
        let mut command = match &self.network {
            Some(network) => network.command(self.host(node)),
            None => Command::new("env"),
        };
        command.arg(mq_binary()?);
        let address = self.address(node);
        let name_servers = self.name_servers();
        match node {
            GroupNodeId::NameServer(_) => {
                command.args(["namesrv", "--bind", &address.ip().to_string(), "--controller"]);
                command.arg(self.folder(node).join("controller"));
                command.args(["--metrics", &format!("{}:0", address.ip())]);
                command.args(name_servers.contains(';').then_some(["--peers", &name_servers]).into_iter().flatten());
            }
            GroupNodeId::Replica(number) => {
                command.args(["broker", "-n", &name_servers, "-c"]).arg(self.folder(node).join("broker.conf"));
                command.arg("--store").arg(self.store(number));
            }
        }
        command.args(["--port", &address.port().to_string()]);
        match &self.security {
            Some(security) => command.args(security.server_arguments()),
            None => command.args(self.network.as_ref().map(|_| "--insecure")),
        };
        Ok(command)
    }

    /// Kills a process with SIGKILL and waits for its end. Fails if it had ended by itself.
    pub fn kill(&mut self, node: GroupNodeId) -> Result<()> {
        self.process(node).child.kill().context(node)
    }

    /// Stops a process with SIGTERM and waits for its end.
    pub fn stop(&mut self, node: GroupNodeId) -> Result<ExitStatus> {
        self.process(node).child.stop().context(node)
    }

    /// Freezes a process with SIGSTOP.
    pub fn pause(&mut self, node: GroupNodeId) -> Result<()> {
        self.process(node).is_paused = true;
        self.process(node).child.signal(Signal::STOP).context(node)
    }

    pub fn resume(&mut self, node: GroupNodeId) -> Result<()> {
        self.process(node).is_paused = false;
        self.process(node).child.signal(Signal::CONT).context(node)
    }

    /// Empties the disk of a replica that does not run.
    pub fn wipe(&mut self, replica: usize) -> Result<()> {
        ensure!(self.process(GroupNodeId::Replica(replica)).child.id().is_none(), "replica {replica} still runs");
        Ok(std::fs::remove_dir_all(self.store(replica))?)
    }

    /// Drops all packets from one process to another. The other direction stays open, and clients still reach both.
    pub fn cut(&mut self, from: GroupNodeId, to: GroupNodeId) -> Result<()> {
        let [from, to] = [from, to].map(|node| self.host(node));
        self.network.as_mut().context("a cut needs `has_namespaces`")?.cut(from, to)
    }

    /// Ends all faults: removes the cuts, resumes the paused processes and starts those that do not run.
    pub fn heal(&mut self) -> Result<()> {
        self.network.as_mut().map_or(Ok(()), NamespaceNetwork::heal)?;
        for node in self.nodes() {
            let process = self.process(node);
            if process.child.id().is_some() && process.is_paused {
                self.resume(node)?;
            }
        }
        for node in self.nodes() {
            if self.process(node).child.id().is_none() {
                self.restart(node)?;
            }
        }
        Ok(())
    }

    /// The output of all processes. Long output is cut at the front.
    #[must_use]
    pub fn logs(&self) -> String {
        let log =
            |process: &NodeProcess| format!("==== {} at {}\n{}\n", process.node, process.address, process.child.log());
        self.processes.iter().map(log).collect()
    }

    fn folder(&self, node: GroupNodeId) -> PathBuf {
        self.directory.path().join(node.to_string())
    }

    fn host(&self, node: GroupNodeId) -> usize {
        self.processes.iter().position(|process| process.node == node).expect("the group has this node")
    }

    fn process(&mut self, node: GroupNodeId) -> &mut NodeProcess {
        let host = self.host(node);
        &mut self.processes[host]
    }
}

/// Connects with the TLS and the credentials of `security`.
pub fn connect(security: &SecurityOptions, address: SocketAddr) -> io::Result<BlockingFrameClient> {
    if !security.uses_tls() {
        return BlockingFrameClient::connect(address);
    }
    let connector = security.connector(&address.to_string()).map_err(io::Error::other)?;
    let mut client = BlockingFrameClient::connect_with(connector, address)?;
    if let Some(credentials) = security.signer().cloned() {
        client.sign_with(move |request| credentials.sign(request));
    }
    Ok(client)
}

impl Drop for ReplicaGroup {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
            if std::env::var_os("CHECKBACK_KEEP").is_some() {
                self.directory.disable_cleanup(true);
                eprintln!("the group's files stay in {}", self.directory.path().display());
            }
        }
    }
}
