//! `cluster`: three replicas with a controller, ours beside Apache's: their sends a second, and what clients see when the master is
//! killed and started again at once. All brokers use SYNC_FLUSH, and share the machine's cores and disk.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use mq_bench::measurement::{Measurement, print_table};
use mq_bench::statistics::{maximum, median};
use mq_lab::group::apache::ApacheGroup;
use mq_lab::group::senders::{JavaProducerOptions, JavaProducerProcess, RustProducerThread, SenderHandle, outages};
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup};

use super::scenarios::{self, LOAD, timed};
use super::servers::directory;

const TOPIC: &str = "bench-send";
const KILL_TOPIC: &str = "bench-kills";
/// The default of our client.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Args)]
pub(crate) struct ClusterBenchOptions {
    /// Runs of each broker; the table has their medians.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Seconds that each run is measured.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Seconds of load before Apache's first run, in which its JVMs compile.
    #[arg(long, default_value_t = 30.0)]
    warmup: f64,
    /// Kills of our group's master.
    #[arg(long, default_value_t = 10)]
    kills: usize,
    /// Kills of the master of Apache's group. Each one takes half a minute.
    #[arg(long, default_value_t = 2)]
    apache_kills: usize,
    /// Java producers during the kills. Their starts are spread over the 30 s after which each one refreshes its
    /// routes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    java_producers: u32,
    /// Where the brokers keep their files while they run.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

/// Seconds without a successful send, for each kill and producer.
#[derive(Default)]
struct OutageTimes {
    our_client: Vec<f64>,
    java: Vec<f64>,
}

pub(crate) fn compare(options: &ClusterBenchOptions) -> Result<()> {
    eprintln!("Apache's three brokers in controller mode");
    let (apache_rate, apache) = apache(options)?;
    eprintln!("our three replicas");
    let rates = (0..options.runs).map(|_| {
        let group = start_ours(options)?;
        rate(group.replicas()[group.in_sync()?], 0.5, options)
    });
    let our_rate = median(rates.collect::<Result<Vec<_>>>()?);
    let (ours, lost) = kill_ours(options)?;
    let p50 = |seconds: &[f64]| median(seconds.iter().copied());
    let max = |seconds: &[f64]| maximum(seconds.iter().copied());
    let java = "killed master: seconds without a successful send of the Java client";
    print_table(&[
        Measurement::new("killed master: seconds without a successful send of our client, p50", p50(&ours.our_client)),
        Measurement::new("killed master: seconds without a successful send of our client, max", max(&ours.our_client)),
        Measurement::new(format!("{java}, p50, beside Apache's"), p50(&ours.java)).with_reference(p50(&apache.java)),
        Measurement::new(format!("{java}, max, beside Apache's"), max(&ours.java)).with_reference(max(&apache.java)),
        Measurement::new(format!("acknowledged messages that {} kills have lost", options.kills), lost as f64),
        Measurement::new("sends a second to three replicas, beside Apache's in controller mode", our_rate)
            .with_reference(apache_rate),
    ])?;
    ensure!(lost == 0, "{lost} acknowledged messages were lost");
    Ok(())
}

fn rate(master: SocketAddr, warmup: f64, options: &ClusterBenchOptions) -> Result<f64> {
    let send = scenarios::send(scenarios::target(master, &[], TOPIC), LOAD, 1, timed(options.seconds, warmup));
    Ok(scenarios::run(&send)?.messages_per_second)
}

fn start_ours(options: &ClusterBenchOptions) -> Result<ReplicaGroup> {
    let group = GroupOptions { configuration: "", topics: &[TOPIC, KILL_TOPIC], ..GroupOptions::default() };
    ReplicaGroup::start(directory(&options.dir)?, &group)
}

/// Returns the outages and the number of lost messages.
fn kill_ours(options: &ClusterBenchOptions) -> Result<(OutageTimes, usize)> {
    let mut group = start_ours(options)?;
    let mut clients = FailoverClients::start(&group.name_servers(), group.directory.path(), options)?;
    for _ in 0..options.kills {
        let master = GroupNodeId::Replica(group.in_sync()?);
        clients.watch(|| {
            group.kill(master).and_then(|()| group.restart(master)).and_then(|()| group.in_sync().map(drop))
        })?;
    }
    clients.java.end()?;
    clients.ours.end()?;
    let bodies = group.retry("the topic is read", || group.bodies(KILL_TOPIC, 4))?;
    Ok((clients.outages, clients.senders.iter().map(|sender| sender.outcomes().lost(&bodies)).sum()))
}

/// Returns the sends a second and the outages. The kills come last, when the JVMs have compiled their code.
fn apache(options: &ClusterBenchOptions) -> Result<(f64, OutageTimes)> {
    let mut group = ApacheGroup::start(directory(&options.dir)?, &[TOPIC, KILL_TOPIC])?;
    let run =
        |number| rate(group.brokers[group.in_sync()?].broker, if number == 0 { options.warmup } else { 0.5 }, options);
    let rates = (0..options.runs).map(run).collect::<Result<Vec<_>>>()?;
    let mut clients = FailoverClients::start(&group.name_server.to_string(), group.directory.path(), options)?;
    for _ in 0..options.apache_kills {
        let master = group.in_sync()?;
        let master = &mut group.brokers[master];
        clients.watch(|| master.kill().and_then(|()| master.restart()))?;
    }
    Ok((median(rates), clients.outages))
}

/// A producer of our client, and several of the Java client with its default settings.
struct FailoverClients {
    ours: RustProducerThread,
    java: JavaProducerProcess,
    /// Our producer comes first.
    senders: Vec<SenderHandle>,
    outages: OutageTimes,
}

impl FailoverClients {
    /// A Java producer's outage may last until its next periodic route. So their starts are spread evenly over that period, and each
    /// kill meets early and late ones.
    fn start(name_servers: &str, home: &Path, options: &ClusterBenchOptions) -> Result<Self> {
        let defaults = JavaProducerOptions::default();
        let ours = RustProducerThread::start(name_servers, KILL_TOPIC, SEND_TIMEOUT);
        let mut java = JavaProducerProcess::start(name_servers, home, &defaults)?;
        let mut senders = vec![ours.sender.clone()];
        for number in 0..options.java_producers {
            if number > 0 {
                std::thread::sleep(defaults.route_interval / options.java_producers);
            }
            let sender = java.send(KILL_TOPIC)?;
            sender.wait_for_sends(1)?;
            senders.push(sender);
        }
        Ok(Self { ours, java, senders, outages: OutageTimes::default() })
    }

    /// Every Java producer sends to the master itself when that is killed. One that goes through a slave would see less of it.
    fn watch(&mut self, kill: impl FnOnce() -> Result<()>) -> Result<()> {
        self.senders[1..].iter().try_for_each(|sender| self.java.refresh_route(sender))?;
        let mut seconds = outages(&self.senders, kill)?.into_iter().map(|outage| outage.as_secs_f64());
        self.outages.our_client.extend(seconds.next());
        self.outages.java.extend(seconds);
        Ok(())
    }
}
