//! `cluster`: what replication costs, and what a group's clients see of a killed master. All brokers flush with SYNC_FLUSH, and share the machine's cores and disk.

mod groups;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, ValueEnum};
use mq_bench::goals::{Goal, Measurement, print_and_check};
use mq_bench::statistics::{alternating_order, median};
use mq_bench::usage;
use mq_lab::pair::{BrokerKind, MasterSlavePair, PairOptions};

use crate::bench::scenarios::{self, LOAD, timed};
use crate::bench::servers::{BenchmarkServer, CheckbackServer, directory};

const TOPIC: &str = "bench-send";
/// Only SEND_OK counts. Both kinds of broker return it for a message that the slave has.
const CONFIGURATION: &str = "brokerRole=SYNC_MASTER\ninSyncReplicas=2\nflushDiskType=SYNC_FLUSH";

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
    /// Measures only this part.
    #[arg(long)]
    only: Option<ClusterBenchTopology>,
    /// Where the brokers keep their files while they run.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ClusterBenchTopology {
    /// A master with its slave.
    Pair,
    /// Three replicas with a controller.
    Group,
}

/// The results of one run.
struct SendStats {
    per_second: f64,
    /// The processor time of each process for a message, in microseconds.
    micros: Vec<f64>,
}

pub(crate) fn compare(options: &ClusterBenchOptions) -> Result<()> {
    let mut rows = Vec::new();
    if options.only != Some(ClusterBenchTopology::Group) {
        rows.extend(pairs(options)?);
    }
    if options.only != Some(ClusterBenchTopology::Pair) {
        rows.extend(groups::compare(options)?);
    }
    print_and_check(&rows)
}

fn pairs(options: &ClusterBenchOptions) -> Result<Vec<Measurement>> {
    let start = |kind| {
        let pair = PairOptions {
            master: kind,
            slave: kind,
            configuration: CONFIGURATION,
            topics: &[TOPIC],
            is_measured: true,
        };
        MasterSlavePair::start(directory(&options.dir)?, &pair, |_| ())
    };
    let run = |pair: &MasterSlavePair, warmup| {
        measure(pair.master.address(), &[pair.master.process_id()?, pair.slave.process_id()?], warmup, options.seconds)
    };
    eprintln!("Apache's master and slave");
    // Its JVMs take processor time while they idle, so they end before ours start.
    let apaches = {
        let pair = start(BrokerKind::Apache)?;
        (0..options.runs)
            .map(|number| run(&pair, if number == 0 { options.warmup } else { 0.5 }))
            .collect::<Result<Vec<_>>>()?
    };
    eprintln!("our master and slave, in turn with a single broker");
    let mut runs = [Vec::new(), Vec::new()];
    for turn in alternating_order(options.runs, runs.len()) {
        runs[turn].push(if turn == 0 { run(&start(BrokerKind::Checkback)?, 0.5)? } else { single(options)? });
    }
    let [ours, singles] = runs;
    let rate = |runs: &[SendStats]| median(runs.iter().map(|run| run.per_second));
    let cpu = |runs: &[SendStats], process: usize| median(runs.iter().map(|run| run.micros[process]));
    Ok(vec![
        Measurement::new("sends a second to a SYNC_MASTER with one slave, beside Apache's", rate(&ours))
            .with_reference(rate(&apaches))
            .with_goal(Goal::RatioAtLeast(5.0)),
        Measurement::new("the same sends a second, beside a single broker", rate(&ours)).with_reference(rate(&singles)),
        Measurement::new("µs of the master's CPU for a send, beside a single broker's", cpu(&ours, 0))
            .with_reference(cpu(&singles, 0))
            .with_goal(Goal::RatioAtMost(1.35)),
        Measurement::new("µs of the slave's CPU for a message, beside a single broker's", cpu(&ours, 1))
            .with_reference(cpu(&singles, 0))
            .with_goal(Goal::RatioAtMost(0.5)),
    ])
}

fn single(options: &ClusterBenchOptions) -> Result<SendStats> {
    let mut broker = CheckbackServer::new(&options.dir, "SYNC_FLUSH")?;
    broker.start()?;
    measure(broker.address(), &[broker.process_id()?], 0.5, options.seconds)
}

fn measure(broker: SocketAddr, processes: &[u32], warmup: f64, seconds: f64) -> Result<SendStats> {
    let send =
        |seconds| scenarios::run(&scenarios::send(scenarios::target(broker, &[], TOPIC), LOAD, 1, timed(seconds, 0.0)));
    let cpu = || processes.iter().map(|process| usage::cpu(&[*process])).collect::<Result<Vec<_>>>();
    send(warmup)?;
    let (before, report, after) = (cpu()?, send(seconds)?, cpu()?);
    let micros =
        after.iter().zip(before).map(|(after, before)| (*after - before).as_secs_f64() * 1e6 / report.messages as f64);
    Ok(SendStats { per_second: report.messages_per_second, micros: micros.collect() })
}
