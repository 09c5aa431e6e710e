//! Runs a program of `clients/grpc` against real brokers, and serves the requests of its scenarios.
//! `clients/grpc/README.md` has the lines that the two exchange.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use mq_client::{ClientOptions, SecurityOptions};
use mq_testkit::apache::LITE_TOPICS;
use mq_testkit::process::MqProcess;
use mq_testkit::security::{TestSecurity, UserTarget};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::forwarder::Forwarder;
use super::remoting;

/// The user of a secured run. It has Pub and Sub on all topics and groups, and no other right.
const USER: &str = "service";

type SharedBroker = Arc<Mutex<MqProcess>>;

pub(super) struct Driver {
    /// Serves every scenario that has no broker of its own.
    common_broker: SharedBroker,
    own_brokers: Mutex<BTreeMap<String, SharedBroker>>,
    forwarders: Mutex<BTreeMap<String, Forwarder>>,
    /// `None`: the brokers are open.
    security: Option<TestSecurity>,
    runtime: Runtime,
    directory: TempDir,
}

impl Driver {
    pub(super) fn start() -> Result<Self> {
        Self::start_in(TempDir::new()?, None)
    }

    /// The brokers enforce authentication, and the program connects with TLS as [`USER`].
    pub(super) fn start_secured() -> Result<Self> {
        let directory = TempDir::new()?;
        let security = TestSecurity::new(directory.path())?;
        Self::start_in(directory, Some(security))
    }

    fn start_in(directory: TempDir, security: Option<TestSecurity>) -> Result<Self> {
        Ok(Self {
            common_broker: start_broker(directory.path(), &[], security.as_ref())?,
            own_brokers: Mutex::default(),
            forwarders: Mutex::default(),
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
        program.arg(self.common_broker.lock().grpc.to_string()).args(scenarios);
        if let Some(security) = &self.security {
            program.envs(security.user_environment(USER));
            program.env("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", &security.ca).env("SSL_CERT_FILE", &security.ca);
        }
        run_program(program, self.home(), &|scenario, request| self.serve(scenario, request))
    }

    fn serve(&self, scenario: &str, request: &[&str]) -> Result<String> {
        let own_broker = self.own_brokers.lock().get(scenario).cloned();
        let (name_server, remoting_port, grpc) = addresses(own_broker.as_ref().unwrap_or(&self.common_broker));
        match *request {
            ["broker", ref settings @ ..] => {
                let broker = start_broker(&self.home().join(scenario), settings, self.security.as_ref())?;
                let address = broker.lock().grpc;
                self.own_brokers.lock().insert(scenario.to_owned(), broker);
                Ok(address.to_string())
            }
            ["restart", how @ ("kill" | "stop")] => {
                let broker = own_broker.context("other scenarios use this broker; ask for `broker` first")?;
                restart(&broker, how == "kill").map(|()| String::new())
            }
            ["address", "name-server"] => Ok(name_server.to_string()),
            ["address", "broker"] => Ok(remoting_port.to_string()),
            ["address", "forwarder"] => {
                let forwarder = self.runtime.block_on(Forwarder::start(grpc))?;
                let address = forwarder.address;
                self.forwarders.lock().insert(scenario.to_owned(), forwarder);
                Ok(address.to_string())
            }
            ["forwarder", "hold"] => self.with_forwarder(scenario, Forwarder::hold),
            ["forwarder", "cut"] => self.with_forwarder(scenario, Forwarder::cut),
            ["send", topic, codec, key] => remoting::send(remoting_port, topic, codec, key),
            _ => self.runtime.block_on(remoting::administer(self.operator(name_server)?, request)),
        }
    }

    fn operator(&self, name_server: SocketAddr) -> Result<ClientOptions> {
        let variables = self.security.iter().flat_map(|security| security.user_environment(TestSecurity::ADMIN));
        let variables: BTreeMap<&str, String> = variables.collect();
        let security = SecurityOptions::from_variables(|name| variables.get(name).cloned())?;
        Ok(ClientOptions::new(name_server.to_string()).security(security))
    }

    fn with_forwarder(&self, scenario: &str, act: fn(&Forwarder)) -> Result<String> {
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
        own_brokers.values().chain([&self.common_broker]).try_for_each(|broker| stop(&mut broker.lock()))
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
    let mut child = program.spawn().context("the program does not start; `make grpc-clients` builds it")?;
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

fn start_broker(directory: &Path, settings: &[&str], security: Option<&TestSecurity>) -> Result<SharedBroker> {
    std::fs::create_dir_all(directory)?;
    let configuration = format!("{}{LITE_TOPICS}{}", crate::SHORT_TIMES, settings.join("\n"));
    let mut broker = match security {
        Some(security) => {
            let broker = security.mq(directory, &configuration)?;
            security.add_user(UserTarget::Store(&broker.store()), USER, &["Topic:*", "Group:*"])?;
            broker
        }
        None => MqProcess::new(directory, &configuration)?,
    };
    broker.start()?;
    Ok(Arc::new(Mutex::new(broker)))
}

/// The ports of the name server, of remoting and of gRPC.
fn addresses(broker: &SharedBroker) -> (SocketAddr, SocketAddr, SocketAddr) {
    let broker = broker.lock();
    (broker.name_server, broker.broker, broker.grpc)
}

fn restart(broker: &SharedBroker, kills: bool) -> Result<()> {
    let mut broker = broker.lock();
    if kills {
        broker.kill()?;
    } else {
        stop(&mut broker)?;
    }
    broker.start()
}

fn stop(broker: &mut MqProcess) -> Result<()> {
    let status = broker.stop()?;
    ensure!(status.success(), "the broker ended with {status}:\n{}", broker.log());
    Ok(())
}
