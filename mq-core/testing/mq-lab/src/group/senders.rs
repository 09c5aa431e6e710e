//! Producers that send one message after the other through a change of master, with our client or with the official Java client.
//! They note when each send succeeded, which tells how long an outage was. They work with Apache's brokers, too.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use mq_bench::unix_ms;
use mq_client::{Message, Producer, SendStatus};
use mq_test_support::try_eventually_blocking;
use mq_testkit::process::workspace;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::java;

/// The pause after each send. Each `Failover.java` has the same.
const PAUSE: Duration = Duration::from_millis(20);

/// What became of one producer's sends.
#[derive(Clone, Debug, Default)]
pub struct SendOutcomes {
    /// The Unix time in milliseconds of each successful send.
    pub successes: Vec<i64>,
    /// The bodies that consumers must get: acknowledged messages, or those of committed transactions.
    pub published: Vec<String>,
    pub failures: Vec<String>,
    /// The number of checks that the producer has responded to.
    pub checks: usize,
    pub has_ended: bool,
}

impl SendOutcomes {
    /// Counts the published messages that a topic with these bodies lacks.
    #[must_use]
    pub fn lost(&self, bodies: &[String]) -> usize {
        let bodies: HashSet<_> = bodies.iter().collect();
        self.published.iter().filter(|body| !bodies.contains(body)).count()
    }

    /// The longest time between two successes, of those that end after `since`.
    fn longest_gap(&self, since: i64) -> Duration {
        let gaps = self.successes.windows(2).filter(|pair| pair[1] > since).map(|pair| pair[1].abs_diff(pair[0]));
        Duration::from_millis(gaps.max().unwrap_or_default())
    }
}

/// A handle of a running producer.
#[derive(Clone, Default)]
pub struct SenderHandle(Arc<Mutex<SendOutcomes>>);

impl SenderHandle {
    #[must_use]
    pub fn outcomes(&self) -> SendOutcomes {
        self.0.lock().clone()
    }

    /// Waits for so many further successful sends.
    pub fn wait_for_sends(&self, count: usize) -> Result<()> {
        let before = self.0.lock().successes.len();
        self.until("sends succeed", |outcomes| outcomes.successes.len() >= before + count)
    }

    #[track_caller]
    fn until(&self, what: &str, holds: impl Fn(&SendOutcomes) -> bool) -> Result<()> {
        let waited = try_eventually_blocking(what, || holds(&self.0.lock()));
        waited.map_err(|error| anyhow!("{error}; the last failure: {:?}", self.0.lock().failures.last()))
    }
}

/// Causes a fault while all producers succeed. Returns the longest time without a successful send that each one had, from the fault
/// until it succeeds again after `fault` has returned.
pub fn outages(senders: &[SenderHandle], fault: impl FnOnce() -> Result<()>) -> Result<Vec<Duration>> {
    // The first success may be that of a send which began earlier.
    let all_succeed = || senders.iter().try_for_each(|sender| sender.wait_for_sends(2));
    all_succeed()?;
    let since = unix_ms();
    fault()?;
    all_succeed()?;
    Ok(senders.iter().map(|sender| sender.0.lock().longest_gap(since)).collect())
}

/// A producer of our client, on a thread of its own.
pub struct RustProducerThread {
    pub sender: SenderHandle,
    stop: DropGuard,
    thread: JoinHandle<Result<()>>,
}

impl RustProducerThread {
    #[must_use]
    pub fn start(name_servers: &str, topic: &'static str, send_timeout: Duration) -> Self {
        let producer = Producer::builder(name_servers).group("our-senders").send_timeout(send_timeout);
        let sender = SenderHandle::default();
        let outcomes = sender.0.clone();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let send = async move {
            let producer = producer.build().await?;
            for number in (0u64..).take_while(|_| !stopped.is_cancelled()) {
                let body = format!("ours-{number}");
                match producer.send(Message::new(topic, body.clone())).await {
                    Ok(receipt) if receipt.status == SendStatus::SendOk => {
                        outcomes.lock().successes.push(unix_ms());
                        outcomes.lock().published.push(body);
                    }
                    failed => outcomes.lock().failures.push(format!("{failed:?}")),
                }
                tokio::time::sleep(PAUSE).await;
            }
            Ok(())
        };
        Self { sender, stop: stop.drop_guard(), thread: thread::spawn(|| mq_bench::block_on(send)) }
    }

    pub fn end(self) -> Result<SendOutcomes> {
        drop(self.stop);
        self.thread.join().expect("the producer does not panic")?;
        Ok(self.sender.outcomes())
    }
}

pub struct JavaProducerOptions {
    /// How often the client refreshes routes and sends heartbeats: `pollNameServerInterval` and
    /// `heartbeatBrokerInterval`.
    pub route_interval: Duration,
    /// The timeout of sends, and of requests to name servers.
    pub send_timeout: Duration,
}

/// The client's own defaults.
impl Default for JavaProducerOptions {
    fn default() -> Self {
        Self { route_interval: Duration::from_secs(30), send_timeout: Duration::from_secs(3) }
    }
}

/// `checkback.Failover` of `clients/java` or `clients/grpc/java`: one JVM with any number of producers. Dropping it
/// kills it.
pub struct JavaProducerProcess {
    child: Child,
    senders: Arc<Mutex<Vec<SenderHandle>>>,
}

impl JavaProducerProcess {
    /// The JVM writes its logs into `home`.
    pub fn start(name_servers: &str, home: &Path, options: &JavaProducerOptions) -> Result<Self> {
        let [interval, timeout] =
            [options.route_interval, options.send_timeout].map(|time| time.as_millis().to_string());
        Self::spawn("target/java-clients/java-clients.jar", &[name_servers.to_owned(), interval, timeout], home)
    }

    /// Uses the gRPC client with its default settings. The first producer dials the first endpoint, and so on.
    pub fn start_grpc(endpoints: &[SocketAddr], home: &Path) -> Result<Self> {
        let endpoints: Vec<_> = endpoints.iter().map(SocketAddr::to_string).collect();
        Self::spawn("target/grpc-java/grpc-java.jar", &endpoints, home)
    }

    fn spawn(jar: &str, arguments: &[String], home: &Path) -> Result<Self> {
        let path = workspace().join(jar);
        ensure!(
            path.is_file(),
            "{} is not there: `make -C mq-core/testing/mq-compatibility/clients` builds it",
            path.display()
        );
        let mut java = java::client(home);
        java.arg("-cp").arg(path).arg("checkback.Failover").args(arguments);
        java.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(home.join("java.log"))?);
        let mut child = java.spawn().context("java does not start")?;
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let senders = Arc::<Mutex<Vec<SenderHandle>>>::default();
        let noted = senders.clone();
        thread::spawn(move || lines.map_while(Result::ok).for_each(|line| _ = note(&noted.lock(), &line)));
        Ok(Self { child, senders })
    }

    /// Starts a producer of plain messages.
    pub fn send(&mut self, topic: &str) -> Result<SenderHandle> {
        self.add(&format!("send {topic}"))
    }

    /// Starts a producer whose transactions commit or roll back, at once or when the broker checks.
    pub fn transact(&mut self, topic: &str) -> Result<SenderHandle> {
        self.add(&format!("transact {topic}"))
    }

    /// Makes a remoting producer refresh its route now, so that it sends to the master and not through a slave. Its
    /// periodic refresh keeps its schedule.
    pub fn refresh_route(&mut self, sender: &SenderHandle) -> Result<()> {
        let number = self.senders.lock().iter().position(|other| Arc::ptr_eq(&other.0, &sender.0));
        self.send_command(&format!("route {}", number.context("another JVM runs this producer")?))?;
        // The producer refreshes the route before its next send.
        sender.wait_for_sends(3)
    }

    /// Waits until no producer sends any more. They still respond to checks.
    pub fn end(&mut self) -> Result<()> {
        self.send_command("end")?;
        let senders = self.senders.lock().clone();
        senders.iter().try_for_each(|sender| sender.until("the producer has ended", |outcomes| outcomes.has_ended))
    }

    fn add(&mut self, command: &str) -> Result<SenderHandle> {
        let sender = SenderHandle::default();
        self.senders.lock().push(sender.clone());
        self.send_command(command).map(|()| sender)
    }

    fn send_command(&mut self, command: &str) -> Result<()> {
        writeln!(self.child.stdin.as_ref().expect("it is piped"), "{command}").context("the JVM has ended")
    }
}

impl Drop for JavaProducerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads a line `PRODUCER WORD TEXT`. The client's own lines have another form.
fn note(senders: &[SenderHandle], line: &str) -> Option<()> {
    let (producer, rest) = line.split_once(' ')?;
    let mut outcomes = senders.get(producer.parse::<usize>().ok()?)?.0.lock();
    match rest.split_once(' ')? {
        ("succeeded", at) => outcomes.successes.push(at.parse().ok()?),
        ("published", body) => outcomes.published.push(body.to_owned()),
        ("failed", reason) => outcomes.failures.push(reason.to_owned()),
        ("checked", _) => outcomes.checks += 1,
        ("ended", _) => outcomes.has_ended = true,
        _ => return None,
    }
    Some(())
}
