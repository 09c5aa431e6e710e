//! A cluster of several brokers as real processes: `broker-a`, `broker-b` and so on. It starts and kills them, and runs
//! an operator's commands. Each broker serves remoting and gRPC on one port.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use mq_admin::Admin;
use mq_client::{ClientError, ClientOptions, RawClient, SecurityOptions};
use mq_protocol::cluster::ClusterView;
use mq_protocol::codes::request;
use mq_protocol::{ByteString, body};
use mq_test_support::{TIMEOUT, try_eventually_blocking};
use tempfile::TempDir;

use crate::S3Server;
use crate::child::LoggedChild;
use crate::process::{SMALL_FILES, START_TIMEOUT, free_ports, is_ready_in, mq_binary};
use crate::security::{TestSecurity, UserTarget, security_options};

/// The placeholder broker name under which name servers are listed among the brokers' processes.
const NAME_SERVER: &str = "namesrv";
/// A broker with users archives its log only with an encryption key.
const TIER_KEY_FILE: &str = "tier.key";

#[derive(Clone, Debug)]
pub struct MultiBrokerOptions {
    pub brokers: usize,
    /// The replicas of each broker. With 0, each broker is a single process, and there is no controller. From three
    /// replicas on, the cluster has three name servers instead of one.
    pub replicas: usize,
    /// Enforces TLS and authentication, with the users [`MultiBrokerCluster::USER`] and [`TestSecurity::ADMIN`].
    pub secure: bool,
    /// Archives the logs on a real S3 server.
    pub tier: bool,
    /// Lines of every broker.conf, as `key=value`. They override [`SMALL_FILES`].
    pub settings: Vec<String>,
}

impl Default for MultiBrokerOptions {
    fn default() -> Self {
        Self { brokers: 2, replicas: 0, secure: false, tier: false, settings: Vec::new() }
    }
}

struct ServerProcess {
    name: String,
    address: SocketAddr,
    directory: PathBuf,
    child: LoggedChild,
}

/// Its calls block the thread, and also work inside a runtime. Dropping it kills all processes, and prints their logs if the
/// thread panics.
pub struct MultiBrokerCluster {
    options: MultiBrokerOptions,
    processes: Vec<ServerProcess>,
    security: Option<TestSecurity>,
    s3: Option<S3Server>,
    directory: TempDir,
}

impl MultiBrokerCluster {
    /// The normal user of a secured cluster. It has Pub and Sub on all topics and groups.
    pub const USER: &str = "client";

    /// Returns once all replicas are in sync, each master knows the others, and the users are accepted.
    pub fn start(options: MultiBrokerOptions) -> Result<Self> {
        let directory = TempDir::new()?;
        fs::write(directory.path().join(TIER_KEY_FILE), "ab".repeat(32))?;
        let security = options.secure.then(|| TestSecurity::new(directory.path())).transpose()?;
        let s3 = options.tier.then(|| S3Server::start_in(TempDir::new()?)).transpose()?;
        let mut cluster = Self { options, processes: Vec::new(), security, s3, directory };
        cluster.bootstrap().map_err(|error| error.context(cluster.logs()))?;
        Ok(cluster)
    }

    fn bootstrap(&mut self) -> Result<()> {
        let replicas = self.options.replicas;
        self.prepare(NAME_SERVER, if replicas >= 3 { 3 } else { 1 })?;
        self.start_name_servers()?;
        let names: Vec<_> = ('a'..='z').take(self.options.brokers).map(|letter| format!("broker-{letter}")).collect();
        for name in &names {
            self.start_broker(name)?;
            if replicas > 0 {
                self.with_admin(async |admin| admin.bootstrap_group(name, replicas, TIMEOUT).await)?;
            }
            self.wait_in_sync(name)?;
        }
        self.wait_for_views()?;
        self.add_users()
    }

    fn add_users(&self) -> Result<()> {
        let Some(security) = &self.security else { return Ok(()) };
        let target = UserTarget::NameServer(self.name_server());
        security.add_super_user(target, TestSecurity::ADMIN)?;
        security.add_user(target, Self::USER, &["Topic:*", "Group:*"])?;
        for process in self.processes_of(NAME_SERVER) {
            let options = ClientOptions::new(process.address.to_string()).security(self.user()?);
            let is_accepted = || run_admin(options.clone(), async |admin| admin.clusters().await);
            try_eventually_blocking("the name server knows the users", is_accepted)?;
        }
        Ok(())
    }

    /// The name servers in the form of `NAMESRV_ADDR`.
    #[must_use]
    pub fn name_servers(&self) -> String {
        self.processes_of(NAME_SERVER).map(|process| process.address.to_string()).collect::<Vec<_>>().join(";")
    }

    /// The addresses of all brokers, including dead ones, separated by semicolons.
    #[must_use]
    pub fn brokers(&self) -> String {
        let brokers = self.processes.iter().filter(|process| process.name != NAME_SERVER);
        brokers.map(|process| process.address.to_string()).collect::<Vec<_>>().join(";")
    }

    /// The address of the first name server.
    #[must_use]
    pub fn name_server(&self) -> SocketAddr {
        self.processes[0].address
    }

    /// Returns how a client connects: with TLS and as [`Self::USER`], if the cluster is secured.
    pub fn user(&self) -> Result<SecurityOptions> {
        security_options(&self.user_environment())
    }

    /// The variables with which a process connects as [`Self::user`] does.
    #[must_use]
    pub fn user_environment(&self) -> Vec<(&'static str, String)> {
        self.security().map(|security| security.user_environment(Self::USER)).unwrap_or_default()
    }

    /// Returns how an operator connects: as a node, which has all rights, if the cluster is secured.
    pub fn operator(&self) -> Result<SecurityOptions> {
        security_options(&self.operator_environment())
    }

    fn operator_environment(&self) -> Vec<(&'static str, String)> {
        self.security().map(TestSecurity::node_environment).unwrap_or_default()
    }

    #[must_use]
    pub fn security(&self) -> Option<&TestSecurity> {
        self.security.as_ref()
    }

    /// A temporary directory, which also has the servers' files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Waits until the name servers list a running master of this broker, and returns its address.
    pub fn master(&self, name: &str) -> Result<SocketAddr> {
        Ok(try_eventually_blocking(format!("{name} has a master"), || {
            let masters = self.with_admin(async |admin| admin.masters_named(Some(name)).await)?;
            let address: SocketAddr = masters[0].address.parse()?;
            ensure!(self.running(name).any(|process| process.address == address), "{address} was killed");
            Ok(address)
        })?)
    }

    /// Waits until all running replicas of this broker are in sync, and returns the master's address.
    pub fn wait_in_sync(&self, name: &str) -> Result<SocketAddr> {
        if self.options.replicas > 0 {
            let running = self.running(name).count();
            self.with_admin(async |admin| admin.wait_in_sync(name, running, TIMEOUT).await)?;
        }
        self.master(name)
    }

    /// Waits until the master of each running broker knows which brokers run.
    pub fn wait_for_views(&self) -> Result<()> {
        let brokers =
            self.processes.iter().filter(|process| process.name != NAME_SERVER && process.child.id().is_some());
        let names: BTreeSet<_> = brokers.map(|process| process.name.clone()).collect();
        for name in &names {
            try_eventually_blocking(format!("{name} knows the masters of {names:?}"), || {
                let view = self.view(name)?;
                ensure!(view.masters.keys().eq(&names), "{view:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns what the master of this broker knows about the cluster.
    pub fn view(&self, name: &str) -> Result<ClusterView> {
        let address = ByteString::from(self.master(name)?.to_string());
        let request = mq_protocol::command::Command::request(request::GET_CLUSTER_VIEW);
        let response = self.with_admin(async |admin| {
            let client = RawClient::new(admin.client().clone());
            Ok(client.call_broker(&address, request, client.request_timeout()).await?)
        })?;
        Ok(body::from_json("cluster view", &response.body)?)
    }

    /// Runs `mq` with these arguments as an operator, and returns stdout. The error includes stdout and stderr.
    pub fn mq(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(mq_binary()?);
        command.args(arguments).envs(self.operator_environment()).env("NAMESRV_ADDR", self.name_servers());
        // Saved credentials must not reach the home directory.
        let output = command.env("XDG_CONFIG_HOME", self.directory()).output().context("mq does not start")?;
        let stdout = String::from_utf8(output.stdout)?;
        ensure!(
            output.status.success(),
            "mq {arguments:?} failed: {stdout}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(stdout)
    }

    /// Runs `call` with a new admin client of an operator.
    pub fn with_admin<T: Send>(&self, call: impl AsyncFnOnce(&Admin) -> Result<T, ClientError> + Send) -> Result<T> {
        run_admin(ClientOptions::new(self.name_servers()).security(self.operator()?), call)
    }

    /// Starts the processes of a new broker, or the dead ones of a known broker on their old ports and files. It does
    /// not wait for a master. The replicas of a new broker have none before `mq admin broker add NAME --replicas N`.
    pub fn start_broker(&mut self, name: &str) -> Result<()> {
        if self.processes_of(name).next().is_none() {
            self.prepare(name, self.options.replicas.max(1))?;
        }
        for index in 0..self.processes.len() {
            let process = &self.processes[index];
            if process.name != name || process.child.id().is_some() {
                continue;
            }
            let mut command = self.command(process)?;
            let log = process.directory.join("mq.log");
            let is_ready = |skipped_bytes| is_ready_in(&log, skipped_bytes);
            self.processes[index].child.start(&mut command, START_TIMEOUT, is_ready)?;
        }
        Ok(())
    }

    /// Kills the running processes of this broker with SIGKILL. Fails if one had ended by itself.
    pub fn kill_broker(&mut self, name: &str) -> Result<()> {
        ensure!(self.running(name).next().is_some(), "{name} does not run");
        self.kill_where(|process| process.name == name)
    }

    /// Stops the processes of this broker with SIGTERM. Fails unless each of them runs and ends gracefully.
    pub fn stop_broker(&mut self, name: &str) -> Result<()> {
        self.stop_where(|process| process.name == name)
    }

    /// Stops the master with SIGTERM once the running replicas are in sync.
    pub fn stop_master(&mut self, name: &str) -> Result<()> {
        let master = self.wait_in_sync(name)?;
        self.stop_where(|process| process.address == master)
    }

    /// Kills the master with SIGKILL once the running replicas are in sync, so that one of them can take over.
    pub fn kill_master(&mut self, name: &str) -> Result<()> {
        let master = self.wait_in_sync(name)?;
        self.kill_where(|process| process.address == master)
    }

    /// Kills all name servers, and with them the controller.
    pub fn kill_name_servers(&mut self) -> Result<()> {
        self.kill_broker(NAME_SERVER)
    }

    pub fn start_name_servers(&mut self) -> Result<()> {
        self.start_broker(NAME_SERVER)
    }

    /// The ids of this broker's running processes, for measurements.
    #[must_use]
    pub fn process_ids(&self, name: &str) -> Vec<u32> {
        self.processes_of(name).filter_map(|process| process.child.id()).collect()
    }

    /// The output of all processes. Long output is cut at the front.
    #[must_use]
    pub fn logs(&self) -> String {
        let log = |process: &ServerProcess| {
            format!("==== {} at {}\n{}\n", process.name, process.address, process.child.log())
        };
        self.processes.iter().map(log).collect()
    }

    fn prepare(&mut self, name: &str, count: usize) -> Result<()> {
        for number in 0..count {
            let directory = self.directory().join(format!("{name}-{number}"));
            fs::create_dir(&directory)?;
            if name != NAME_SERVER {
                fs::write(directory.join("broker.conf"), self.broker_conf(name))?;
            }
            let [port] = free_ports()?;
            let address = (Ipv4Addr::LOCALHOST, port).into();
            let child = LoggedChild::new("mq", directory.join("mq.log"));
            self.processes.push(ServerProcess { name: name.into(), address, directory, child });
        }
        Ok(())
    }

    fn broker_conf(&self, name: &str) -> String {
        let in_group = self.options.replicas > 0;
        let key = format!("tieredStoreEncryptionKeyFile={}\n", self.directory().join(TIER_KEY_FILE).display());
        let tier = self.s3.as_ref().map(|s3| format!("{}{key}", s3.configuration())).unwrap_or_default();
        let settings = self.options.settings.join("\n");
        format!("brokerName={name}\nenableControllerMode={in_group}\n{SMALL_FILES}{tier}{settings}\n")
    }

    fn command(&self, process: &ServerProcess) -> Result<Command> {
        let name_servers = self.name_servers();
        let mut command = Command::new(mq_binary()?);
        if process.name == NAME_SERVER {
            command.args(["namesrv", "--kv-config"]).arg(process.directory.join("kvConfig.json"));
            if self.options.replicas > 0 {
                command.arg("--controller").arg(process.directory.join("controller"));
            }
            if name_servers.contains(';') {
                command.args(["--peers", &name_servers]);
            }
        } else {
            command.args(["broker", "-n", &name_servers, "-c"]).arg(process.directory.join("broker.conf"));
            command.arg("--store").arg(process.directory.join("store"));
        }
        command.args(["--port", &process.address.port().to_string()]);
        command.args(self.security.iter().flat_map(TestSecurity::server_arguments));
        Ok(command)
    }

    fn stop_where(&mut self, is_chosen: impl Fn(&ServerProcess) -> bool) -> Result<()> {
        for process in self.processes.iter_mut().filter(|process| is_chosen(process)) {
            let status = process.child.stop()?;
            ensure!(status.success(), "{} ended with {status}:\n{}", process.name, process.child.log());
        }
        Ok(())
    }

    fn kill_where(&mut self, is_chosen: impl Fn(&ServerProcess) -> bool) -> Result<()> {
        for process in &mut self.processes {
            if is_chosen(process) && process.child.id().is_some() {
                process.child.kill()?;
            }
        }
        Ok(())
    }

    fn processes_of(&self, name: &str) -> impl Iterator<Item = &ServerProcess> {
        self.processes.iter().filter(move |process| process.name == name)
    }

    fn running(&self, name: &str) -> impl Iterator<Item = &ServerProcess> {
        self.processes_of(name).filter(|process| process.child.id().is_some())
    }
}

impl Drop for MultiBrokerCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

/// Uses another thread, because the calling one may be inside a runtime.
fn run_admin<T: Send>(
    options: ClientOptions,
    call: impl AsyncFnOnce(&Admin) -> Result<T, ClientError> + Send,
) -> Result<T> {
    let run = move || -> Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let _context = runtime.enter();
        let admin = Admin::new(options)?;
        Ok(runtime.block_on(call(&admin))?)
    };
    std::thread::scope(|scope| scope.spawn(run).join()).map_err(|_| anyhow!("the admin call has panicked"))?
}
