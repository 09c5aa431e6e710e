//! `seckill-demo up`: runs the whole shop on this machine, each part as its own process, until Ctrl-C or the failure of
//! a part. Restarts a part that somebody kills.

use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use futures_util::FutureExt;
use mq_process::failpoints::FAILPOINTS_VARIABLE;
use rustix::process::Signal;
use shop_platform::clock::Clock;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::control::{Outage, ProcessAction, ProcessStatus, SupervisorHandle, SupervisorRequest};
use super::database::{self, DatabaseKind};
use super::group::{REPLICA_PORTS, ReplicaGroup};
use super::ports::PortAllocator;
use super::process::{LogSink, Process, ProcessSpec, was_killed};
use super::products;
use super::programs::{
    BROKER_PORT, BROKER_PORT_OFFSETS, NAME_SERVER_PORT, ProcessSpecFactory, StackAddresses, loopback,
};
use super::ready::ReadinessProbe;
use super::shell_commands::ExampleCommandContext;

const BROKER_SETTINGS: &str = "brokerName=broker-a\nmappedFileSizeCommitLog=67108864\n";
/// The names of the brokers after the first. Each is also the name of the broker's process and of its store.
const OTHER_BROKERS: [&str; 4] = ["broker-b", "broker-c", "broker-d", "broker-e"];
/// How often the parts are checked for a restart.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of outages that are kept for each part.
const MAX_OUTAGES: usize = 16;
const CONSOLE_PORT: u16 = 9886;
/// The rate of flash-sale orders. It is below the arrivals that the load page suggests, so that there is a peak to shave.
const ORDERS_PER_SECOND: u32 = 50;

#[derive(Debug)]
pub struct StackOptions {
    /// The URL of a running Redis. Without one, the stack starts its own.
    pub redis_url: Option<String>,
    /// A running name server. Without one, the stack starts its own, with a broker.
    pub name_server: Option<SocketAddr>,
    pub nodes: BrokerNodeCount,
    /// The number of brokers. It must be 1 with an external broker or a replica group.
    pub brokers: usize,
    /// More lines for the `broker.conf` of the stack's own broker.
    pub broker_settings: String,
    /// The directory with `mq` and the services. `None`: they are beside the running program.
    pub program_directory: Option<PathBuf>,
    pub database: DatabaseKind,
    /// The URL of existing databases, with [`database::SERVICE_PLACEHOLDER`]. It takes precedence over `database`.
    pub database_url: Option<String>,
    pub time_to_pay: TimeToPay,
    /// The time in which friends can open a red packet. `None` leaves the service's default.
    pub packet_seconds: Option<u32>,
    /// Whether the services publish through the outbox instead of half messages.
    pub uses_outbox: bool,
    /// Whether nginx and the console listen on all addresses, and not only on loopback.
    pub is_exposed: bool,
    pub log: LogSink,
}

/// How many processes the stack's own broker has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BrokerNodeCount {
    /// A single broker.
    #[value(name = "1")]
    One,
    /// A replica group, which survives the death of its master.
    #[value(name = "3")]
    Three,
}

/// The delay after which an unpaid order is closed.
#[derive(Clone, Copy, Debug)]
pub struct TimeToPay {
    pub seconds: u32,
}

impl TimeToPay {
    /// Short enough to wait for, and long enough to pay on a busy machine.
    pub const FOR_PROGRAMS: Self = Self { seconds: 30 };
    /// Long enough for a visitor to read the page before paying.
    pub const FOR_PEOPLE: Self = Self { seconds: 120 };
}

#[derive(Debug)]
pub struct ShopProcessStack {
    pub at: StackAddresses,
    pub redis_url: String,
    /// `None` if the broker is a single one, or somebody else's.
    pub group: Option<ReplicaGroup>,
    pub programs: ProcessSpecFactory,
    pub ports: PortAllocator,
    pub time_to_pay: TimeToPay,
    pub data: PathBuf,
    pub control: SupervisorHandle,
    requests: mpsc::Receiver<SupervisorRequest>,
    log: LogSink,
    parts: Vec<SupervisedProcess>,
}

/// A running process and its program for a restart.
#[derive(Debug)]
struct SupervisedProcess {
    program: ProcessSpec,
    process: Process,
    /// Whether this process has a crash point, so that its abort is no failure.
    may_abort: bool,
    /// Whether the process was ended on purpose, so that no other one follows by itself.
    is_stopped: bool,
    restarts: u32,
    outages: Vec<Outage>,
    probe: ReadinessProbe,
}

impl SupervisedProcess {
    fn status(&self) -> ProcessStatus {
        ProcessStatus {
            name: self.program.name,
            address: self.probe.address(),
            pid: (!self.is_stopped).then(|| self.process.id()),
            restarts: self.restarts,
            outages: self.outages.clone(),
            probe: self.probe,
        }
    }

    /// Begins an outage, unless one is in progress.
    fn record_death(&mut self) {
        if self.outages.last().is_some_and(|outage| outage.restarted_ms.is_none()) {
            return;
        }
        if self.outages.len() == MAX_OUTAGES {
            self.outages.remove(0);
        }
        self.outages.push(Outage { died_ms: Clock::system().now_ms(), restarted_ms: None });
    }
}

impl ShopProcessStack {
    /// Starts every part and waits until it is ready.
    pub async fn start(data: &Path, options: StackOptions) -> Result<Self> {
        let StackOptions {
            redis_url, name_server, nodes, database, time_to_pay, packet_seconds, is_exposed, log, ..
        } = options;
        let other_brokers = options.brokers.checked_sub(1).and_then(|count| OTHER_BROKERS.get(..count));
        let other_brokers =
            other_brokers.with_context(|| format!("the shop runs 1 to {} brokers", OTHER_BROKERS.len() + 1))?;
        let settings = format!("{BROKER_SETTINGS}{}", options.broker_settings);
        let mut ports =
            PortAllocator::reserving([NAME_SERVER_PORT].into_iter().chain(REPLICA_PORTS).chain(8080..=8091));
        let at = StackAddresses::choose(|name, usual, offsets| ports.pick(name, usual, offsets))?;
        let at = StackAddresses { name_server: name_server.unwrap_or(at.name_server), ..at };
        // The shell commands name files there and run in any directory, so the path must be absolute.
        let data = std::path::absolute(data)?;
        let mut programs = match &options.program_directory {
            Some(directory) => ProcessSpecFactory::from_directory(directory, &data, at)?,
            None => ProcessSpecFactory::new(&data, at)?,
        };
        programs.is_exposed = is_exposed;
        programs.uses_outbox = options.uses_outbox;
        let (group, mut first) = match (name_server, nodes) {
            (Some(_), _) => (None, Vec::new()),
            (None, BrokerNodeCount::One) => (None, vec![(programs.broker(&settings)?, at.broker_probe())]),
            (None, BrokerNodeCount::Three) => {
                let group = ReplicaGroup::choose(&at, |name, usual, offsets| ports.pick(name, usual, offsets))?;
                let parts = group.prepare(&programs, &settings).await?;
                (Some(group), parts)
            }
        };
        programs.database_url = options.database_url;
        if programs.database_url.is_none() && database == DatabaseKind::Mariadb {
            let port = ports.pick("mariadb", 3306, &[])?;
            programs.database_url = Some(database::url(loopback(port)));
            first.push((database::mariadb(&data, port).await?, ReadinessProbe::Tcp(loopback(port))));
        }
        let redis_url = match redis_url {
            Some(url) => url,
            None => {
                let port = ports.pick("redis", 6379, &[])?;
                first.push((programs.redis(port)?, ReadinessProbe::Tcp(loopback(port))));
                format!("redis://{}", loopback(port))
            }
        };
        let (control, requests) = SupervisorHandle::new();
        let parts = Vec::new();
        let mut stack =
            Self { at, redis_url, group, programs, ports, time_to_pay, data, control, requests, log, parts };
        if let Some(group) = group {
            // The name server and the first replica start in turn, so that no replica is rejected.
            let others = first.split_off(2);
            for part in std::mem::replace(&mut first, others) {
                stack.add([part]).await?;
            }
            group.wait_until_bootstrapped().await?;
        }
        stack.add(first).await?;
        if let Some(group) = &stack.group {
            group.all_in_sync().await?;
        }
        if !other_brokers.is_empty() {
            Box::pin(stack.add_brokers(other_brokers)).await?;
        }
        Box::pin(stack.programs.prepare_topics(ORDERS_PER_SECOND)).await?;
        stack.add_services(packet_seconds).await?;
        Ok(stack)
    }

    /// Starts further brokers, and waits until all are registered, so that each gets the topics.
    async fn add_brokers(&mut self, names: &[&'static str]) -> Result<()> {
        let mut parts = Vec::new();
        for (number, name) in (1_u16..).zip(names) {
            let port = self.ports.pick(name, BROKER_PORT + 10 * number, &BROKER_PORT_OFFSETS)?;
            let probe = ReadinessProbe::Broker { broker: loopback(port), name_server: self.at.name_server };
            parts.push((self.programs.other_broker(name, port), probe));
        }
        self.add(parts).await
    }

    /// Starts the services and nginx, and adds the products.
    async fn add_services(&mut self, packet_seconds: Option<u32>) -> Result<()> {
        let at = self.at;
        let programs = self.programs.clone();
        let orders = programs.orders().env("CLOSE_AFTER_SECONDS", self.time_to_pay.seconds.to_string());
        let mut red_packets = programs.red_packets();
        if let Some(seconds) = packet_seconds {
            red_packets = red_packets.env("PACKET_SECONDS", seconds.to_string());
        }
        let services = [
            (programs.gateway(), at.gateway),
            (orders, at.orders),
            (red_packets, at.red_packets),
            (programs.sale(&self.redis_url), at.sale),
            (programs.points(), at.points),
            (programs.logistics(), at.logistics),
            (programs.notifications(), at.notifications),
            (programs.partners(), at.partners),
        ];
        self.add(services.map(|(program, at)| (program, ReadinessProbe::Http(at)))).await?;
        // Analytics reads the tables that the order service has created.
        self.add([
            (programs.analytics(), ReadinessProbe::Http(at.analytics)),
            (programs.nginx()?, ReadinessProbe::Tcp(at.proxy)),
        ])
        .await?;
        products::fill(at.orders).await
    }

    /// Starts the management console and returns its address. It is a process of its own, so that it shows the broker's
    /// death.
    pub async fn add_console(&mut self) -> Result<SocketAddr> {
        let address = loopback(self.ports.pick("console", CONSOLE_PORT, &[])?);
        self.add([(self.programs.console(address.port()), ReadinessProbe::Tcp(address))]).await?;
        Ok(address)
    }

    /// Starts parts that do not need each other to become ready, and waits for all of them.
    async fn add(&mut self, parts: impl IntoIterator<Item = (ProcessSpec, ReadinessProbe)>) -> Result<()> {
        let first = self.parts.len();
        let mut probes = JoinSet::new();
        for (program, probe) in parts {
            let name = program.name;
            let process = self.start_process(&program)?;
            let outages = Vec::new();
            self.parts.push(SupervisedProcess {
                program,
                process,
                may_abort: false,
                is_stopped: false,
                restarts: 0,
                outages,
                probe,
            });
            probes.spawn(async move { probe.wait().await.with_context(|| format!("{name} did not start")) }.boxed());
        }
        while !probes.is_empty() {
            tokio::select! {
                Some(ready) = probes.join_next() => ready??,
                () = tokio::time::sleep(POLL_INTERVAL) => {
                    for SupervisedProcess { program, process, .. } in &mut self.parts[first..] {
                        if let Some(status) = process.try_wait()? {
                            bail!("{} ended while it was starting: {status}", program.name);
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn start_process(&self, program: &ProcessSpec) -> Result<Process> {
        let process = program.start(self.log.clone())?;
        let file = self.pid_file(program.name);
        std::fs::write(&file, process.id().to_string()).with_context(|| format!("cannot write {}", file.display()))?;
        Ok(process)
    }

    fn pid_file(&self, name: &str) -> PathBuf {
        self.data.join(format!("{name}.pid"))
    }

    /// Runs until `stop`. Fails if a part fails.
    pub async fn run_until(&mut self, stop: &CancellationToken) -> Result<()> {
        loop {
            for index in 0..self.parts.len() {
                self.restart_if_killed(index)?;
            }
            self.publish();
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                Some(SupervisorRequest { part, change, done }) = self.requests.recv() => {
                    let changed = self.change(part, change).await;
                    self.publish();
                    // The requester may be gone.
                    let _ = done.send(changed);
                }
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn publish(&self) {
        self.control.publish(self.parts.iter().map(SupervisedProcess::status).collect());
    }

    async fn change(&mut self, part: &str, change: ProcessAction) -> Result<()> {
        let index = self.parts.iter().position(|it| it.program.name == part);
        let index = index.with_context(|| format!("the shop did not start a {part} of its own"))?;
        let SupervisedProcess { process, is_stopped, .. } = &mut self.parts[index];
        match change {
            ProcessAction::Pause => Ok(process.signal(Signal::STOP)?),
            ProcessAction::Resume => Ok(process.signal(Signal::CONT)?),
            ProcessAction::Stop => {
                *is_stopped = true;
                process.kill().await?;
                self.parts[index].record_death();
                Ok(())
            }
            ProcessAction::Restart { crash_point } => {
                process.kill().await?;
                self.start_again(index, crash_point)
            }
        }
    }

    fn restart_if_killed(&mut self, index: usize) -> Result<()> {
        let SupervisedProcess { program, process, may_abort, is_stopped: false, .. } = &mut self.parts[index] else {
            return Ok(());
        };
        let Some(status) = process.try_wait()? else { return Ok(()) };
        let is_planned = *may_abort && status.signal() == Some(Signal::ABORT.as_raw());
        ensure!(is_planned || was_killed(status), "{} ended with {status}; stopping the rest", program.name);
        self.start_again(index, None)
    }

    fn start_again(&mut self, index: usize, crash_point: Option<&str>) -> Result<()> {
        self.parts[index].record_death();
        let SupervisedProcess { program, process: ended, is_stopped, .. } = &self.parts[index];
        // The id of a process that ended long ago may belong to somebody else.
        if !is_stopped {
            ended.kill_group();
        }
        let (name, ended) = (program.name, ended.id());
        let armed = crash_point.map(|point| program.clone().env(FAILPOINTS_VARIABLE, point));
        let process = self.start_process(armed.as_ref().unwrap_or(program))?;
        self.log.line(name, &format!("process {ended} was killed; started again as process {}", process.id()));
        let part = &mut self.parts[index];
        part.process = process;
        part.may_abort = crash_point.is_some();
        part.is_stopped = false;
        part.restarts += 1;
        if let Some(outage) = part.outages.last_mut() {
            outage.restarted_ms = Some(Clock::system().now_ms());
        }
        Ok(())
    }

    /// The URL of Redis, if it is a part of this stack.
    #[must_use]
    pub fn own_redis(&self) -> Option<&str> {
        self.parts.iter().any(|part| part.program.name == "redis").then_some(&self.redis_url)
    }

    /// Stops every part, in reverse order of their start.
    pub async fn stop(mut self) -> Result<()> {
        while let Some(SupervisedProcess { program, process, is_stopped, .. }) = self.parts.pop() {
            let status = process.stop().await?;
            if !status.success() && !is_stopped {
                tracing::warn!(%status, "{} did not stop cleanly", program.name);
            }
        }
        Ok(())
    }

    #[must_use]
    pub fn shell_commands(&self) -> ExampleCommandContext {
        ExampleCommandContext {
            at: self.at,
            mq: self.programs.mq("mq").path,
            order_service_pid: self.pid_file("orders"),
        }
    }
}
