//! Three replicas with a controller, ours beside Apache's: their sends a second, and what clients see when the master is killed and
//! started again at once.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use mq_bench::goals::{Goal, Measurement};
use mq_bench::statistics::{maximum, median};
use mq_lab::group::apache::ApacheGroup;
use mq_lab::group::senders::{JavaProducerOptions, JavaProducerProcess, RustProducerThread, SenderHandle, outages};
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup};

use super::{ClusterBenchOptions, TOPIC, measure};
use crate::bench::servers::directory;

const KILL_TOPIC: &str = "bench-kills";
/// The default of our client.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// Seconds without a successful send, for each kill and producer.
#[derive(Default)]
struct OutageTimes {
    our_client: Vec<f64>,
    java: Vec<f64>,
}

pub(super) fn compare(options: &ClusterBenchOptions) -> Result<Vec<Measurement>> {
    eprintln!("Apache's three brokers in controller mode");
    let (apache_rate, apache) = apache(options)?;
    eprintln!("our three replicas");
    let rates = (0..options.runs).map(|_| {
        let group = start_ours(options)?;
        rate(group.replicas()[group.in_sync()?], 0.5, options)
    });
    let our_rate = median(rates.collect::<Result<Vec<_>>>()?);
    let (ours, lost) = kill_ours(options)?;
    let grpc = kill_under_grpc_producers(options)?;
    let p50 = |seconds: &[f64]| median(seconds.iter().copied());
    let max = |seconds: &[f64]| maximum(seconds.iter().copied());
    let alone = |what: &str, value, limit| Measurement::new(what, value).with_goal(Goal::AtMost(limit));
    let java = "killed master: seconds without a successful send of the Java client";
    Ok(vec![
        alone("killed master: seconds without a successful send of our client, p50", p50(&ours.our_client), 1.0),
        alone("killed master: seconds without a successful send of our client, max", max(&ours.our_client), 5.0),
        Measurement::new(format!("{java}, p50, beside Apache's"), p50(&ours.java))
            .with_reference(p50(&apache.java))
            .with_goal(Goal::RatioAtMost(0.2)),
        Measurement::new(format!("{java}, max, beside Apache's"), max(&ours.java)).with_reference(max(&apache.java)),
        grpc,
        alone(&format!("acknowledged messages that {} kills have lost", options.kills), lost as f64, 0.0),
        Measurement::new("sends a second to three replicas, beside Apache's in controller mode", our_rate)
            .with_reference(apache_rate)
            .with_goal(Goal::RatioAtLeast(5.0)),
    ])
}

fn rate(master: SocketAddr, warmup: f64, options: &ClusterBenchOptions) -> Result<f64> {
    Ok(measure(master, &[], warmup, options.seconds)?.per_second)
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

/// Each replica has a Java gRPC producer. The one that dialled the killed master waits for its restart, and does not count.
fn kill_under_grpc_producers(options: &ClusterBenchOptions) -> Result<Measurement> {
    let mut group = start_ours(options)?;
    let replicas = group.replicas();
    let ours = RustProducerThread::start(&group.name_servers(), KILL_TOPIC, SEND_TIMEOUT);
    let mut java = JavaProducerProcess::start_grpc(&replicas, group.directory.path())?;
    let mut senders = replicas.iter().map(|_| java.send(KILL_TOPIC)).collect::<Result<Vec<_>>>()?;
    senders.push(ours.sender.clone());
    let mut times = OutageTimes::default();
    for _ in 0..options.kills {
        let replica = group.in_sync()?;
        let master = GroupNodeId::Replica(replica);
        let kill = || group.kill(master).and_then(|()| group.restart(master)).and_then(|()| group.in_sync().map(drop));
        let mut seconds: Vec<_> = outages(&senders, kill)?.iter().map(Duration::as_secs_f64).collect();
        times.our_client.extend(seconds.pop());
        seconds.remove(replica);
        times.java.extend(seconds);
    }
    ours.end()?;
    let name = "killed master: seconds without a successful send of the Java gRPC client, p50, beside our client";
    let java = Measurement::new(name, median(times.java));
    Ok(java.with_reference(median(times.our_client)).with_goal(Goal::RatioAtMost(3.0)))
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

    /// Every Java producer sends to the master itself when that is killed. One that goes through a relay would see less of it.
    fn watch(&mut self, kill: impl FnOnce() -> Result<()>) -> Result<()> {
        self.senders[1..].iter().try_for_each(|sender| self.java.refresh_route(sender))?;
        let mut seconds = outages(&self.senders, kill)?.into_iter().map(|outage| outage.as_secs_f64());
        self.outages.our_client.extend(seconds.next());
        self.outages.java.extend(seconds);
        Ok(())
    }
}
