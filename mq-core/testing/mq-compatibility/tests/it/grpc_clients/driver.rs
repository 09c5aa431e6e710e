//! Runs a program of `clients/grpc` against real brokers, and serves the requests of its scenarios.
//! `clients/grpc/README.md` has the lines that the two exchange.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use mq_client::ClientOptions;
use mq_test_support::{Proxy, Upstream};
use mq_testkit::security::{TestSecurity, security_options};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::deployment::{Deployment, ServerAddresses, Topology};
use super::remoting;

/// These scenarios expect an order among messages without a key, which only one broker can give. Only broker-b gets their topics.
const ONE_BROKER_SCENARIOS: [&str; 3] = ["consume-compressed", "consume-filter", "send-priority"];

type SharedDeployment = Arc<Mutex<Deployment>>;

pub(super) struct Driver {
    /// Serves every scenario that has no broker of its own.
    common_broker: SharedDeployment,
    own_brokers: Mutex<BTreeMap<String, SharedDeployment>>,
    forwarders: Mutex<BTreeMap<String, Proxy>>,
    topology: Topology,
    security: TestSecurity,
    runtime: Runtime,
    directory: TempDir,
}

impl Driver {
    pub(super) fn start(topology: Topology) -> Result<Self> {
        Self::start_with(topology, &[])
    }

    pub(super) fn start_with(topology: Topology, settings: &[&str]) -> Result<Self> {
        let directory = TempDir::new()?;
        let security = TestSecurity::new(directory.path())?;
        Ok(Self {
            common_broker: Arc::new(Mutex::new(Deployment::start(topology, directory.path(), settings, &security)?)),
            own_brokers: Mutex::default(),
            forwarders: Mutex::default(),
            topology,
            security,
            runtime: Runtime::new()?,
            directory,
        })
    }

    /// The home directory of the program.
    pub(super) fn home(&self) -> &Path {
        self.directory.path()
    }

    /// Runs these scenarios, or the program's usual ones, and returns the lines that are not requests.
    pub(super) fn run(&self, mut program: Command, scenarios: &[&str]) -> Result<Vec<String>> {
        program.arg(self.common_broker.lock().addresses.grpc.to_string()).args(scenarios);
        program.envs(self.topology.environment(&self.security));
        run_program(program, self.home(), &|scenario, request| self.serve(scenario, request))
    }

    pub(super) fn serve(&self, scenario: &str, request: &[&str]) -> Result<String> {
        let own_broker = self.own_brokers.lock().get(scenario).cloned();
        let addresses = own_broker.as_ref().unwrap_or(&self.common_broker).lock().addresses;
        let ServerAddresses { name_server, remoting: remoting_port, grpc, plain_grpc } = addresses;
        let has_two_brokers = matches!(self.topology, Topology::TwoBrokers | Topology::TwoBrokersBehindNginx);
        match *request {
            ["broker", ref settings @ ..] => {
                let deployment =
                    Deployment::start(self.topology, &self.home().join(scenario), settings, &self.security)?;
                let address = deployment.addresses.grpc;
                self.own_brokers.lock().insert(scenario.to_owned(), Arc::new(Mutex::new(deployment)));
                Ok(address.to_string())
            }
            ["restart" | "kill" | "start" | "mq", ..] => {
                let deployment = own_broker.context("other scenarios use this broker; ask for `broker` first")?;
                operate(&mut deployment.lock(), request)?;
                Ok(String::new())
            }
            ["topic", topic, queues, ref attributes @ ..]
                if has_two_brokers && ONE_BROKER_SCENARIOS.contains(&scenario) =>
            {
                remoting::create_local_topic(remoting_port, topic, queues.parse()?, attributes)?;
                // A read waits for the route.
                self.serve(scenario, &["read", topic, "0"])
            }
            // Only the name server of `mq up` serves gRPC.
            ["address", "name-server"] if has_two_brokers => Ok(grpc.to_string()),
            ["address", "name-server"] => Ok(name_server.to_string()),
            ["address", "plain-text"] => Ok(plain_grpc.to_string()),
            ["address", "broker"] => Ok(remoting_port.to_string()),
            ["address", "forwarder"] => {
                let forwarder = self.runtime.block_on(async { Proxy::start(Upstream::Tcp(grpc)) });
                let address = forwarder.address();
                self.forwarders.lock().insert(scenario.to_owned(), forwarder);
                Ok(address.to_string())
            }
            ["forwarder", "hold"] => self.with_forwarder(scenario, Proxy::hold_responses),
            ["forwarder", "cut"] => self.with_forwarder(scenario, Proxy::cut),
            ["send", topic, codec, key] => remoting::send(remoting_port, topic, codec, key),
            _ => self.runtime.block_on(remoting::administer(self.operator(name_server)?, request)),
        }
    }

    fn operator(&self, name_server: SocketAddr) -> Result<ClientOptions> {
        let is_secured = self.topology == Topology::SecuredBroker;
        let variables = if is_secured { self.security.user_environment(TestSecurity::ADMIN) } else { Vec::new() };
        Ok(ClientOptions::new(name_server.to_string()).security(security_options(&variables)?))
    }

    fn with_forwarder(&self, scenario: &str, act: fn(&Proxy)) -> Result<String> {
        act(self.forwarders.lock().get(scenario).context("ask for `address forwarder` first")?);
        Ok(String::new())
    }

    /// The program's standard error, and the logs of the brokers that served these scenarios.
    pub(super) fn logs(&self, scenarios: &[&str]) -> String {
        let mut logs = std::fs::read_to_string(self.home().join("stderr")).unwrap_or_default();
        logs += &format!("\n==== the common broker\n{}", self.common_broker.lock().log());
        for (scenario, broker) in self.own_brokers.lock().iter().filter(|(name, _)| scenarios.contains(&name.as_str()))
        {
            logs += &format!("\n==== the broker of {scenario}\n{}", broker.lock().log());
        }
        logs
    }

    /// Fails unless every broker still runs, and ends gracefully.
    pub(super) fn stop(&self) -> Result<()> {
        let own_brokers = self.own_brokers.lock();
        own_brokers.values().chain([&self.common_broker]).try_for_each(|broker| broker.lock().stop())
    }
}

/// Gives each request to `serve` with the name of its scenario, and returns the other lines.
pub(super) fn run_program(
    mut program: Command,
    home: &Path,
    serve: &(impl Fn(&str, &[&str]) -> Result<String> + Sync),
) -> Result<Vec<String>> {
    program.env("HOME", home);
    program.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(home.join("stderr"))?);
    let mut child = program
        .spawn()
        .context("the program does not start; `make -C mq-core/testing/mq-compatibility/clients` builds it")?;
    let responses = &Mutex::new(child.stdin.take().expect("it is piped"));
    let output = BufReader::new(child.stdout.take().expect("it is piped"));
    let mut lines = Vec::new();
    std::thread::scope(|scope| {
        for line in output.split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            match line.strip_prefix("ASK ").map(str::to_owned) {
                // A request may wait for long, and other scenarios go on meanwhile.
                Some(request) => _ = scope.spawn(move || respond(&request, serve, responses)),
                None => lines.push(line),
            }
        }
    });
    let status = child.wait()?;
    if !status.success() {
        lines.push(format!("FAIL program: it ended with {status}"));
    }
    Ok(lines)
}

fn respond(request: &str, serve: &impl Fn(&str, &[&str]) -> Result<String>, responses: &Mutex<impl Write>) {
    let (scenario, request) = request.split_once(' ').unwrap_or((request, ""));
    let response = match serve(scenario, &request.split_whitespace().collect::<Vec<_>>()) {
        Ok(text) => format!("{scenario} OK {text}"),
        Err(error) => format!("{scenario} ERROR {request}: {error:#}"),
    };
    // A program that has ended lacks the scenario's outcome, which fails the test.
    let _ = writeln!(responses.lock(), "{}", response.replace('\n', " "));
}

/// Serves a request that would disturb other scenarios on the same brokers.
fn operate(deployment: &mut Deployment, request: &[&str]) -> Result<()> {
    match *request {
        ["restart", "kill"] => deployment.kill().and_then(|()| deployment.restart()),
        ["restart", "stop"] => deployment.stop().and_then(|()| deployment.restart()),
        ["kill", name] => {
            let cluster = deployment.cluster()?;
            cluster.kill_broker(name)?;
            cluster.wait_for_views()
        }
        ["start"] => deployment.restart(),
        ["mq", ref arguments @ ..] => deployment.cluster()?.mq(arguments).map(drop),
        _ => bail!("clients/grpc/README.md has no such request"),
    }
}
