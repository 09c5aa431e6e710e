//! `multi-broker`: what several brokers cost, and what producers see while one is added or drained. The servers use
//! SYNC_FLUSH, and keep their files in `$TMPDIR`.

mod capacity;
mod forwarding;
mod load;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use mq_bench::measurement::{Measurement, print_table};
use mq_bench::statistics::alternating_order;
use mq_bench::usage;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::scaling::{self, BROKER_A, BROKER_B, BROKER_C, REPLICAS};

use self::load::TransactionLoad;

const TOPIC: &str = "bench-multi-broker";
const QUEUES: u32 = 4;
const FIVE_BROKERS: [&str; 5] = [BROKER_A, BROKER_B, BROKER_C, "broker-d", "broker-e"];
const WARMUP: Duration = Duration::from_secs(1);
/// Transactions a second during the add and the drain. The consumer has to keep up with them.
const SCALING_RATE: u64 = 200;
/// The files are large enough that a run seldom creates one, and small enough for 18 brokers on one disk.
const SETTINGS: [&str; 5] = [
    "flushDiskType=SYNC_FLUSH",
    "mappedFileSizeCommitLog=67108864",
    "mappedFileSizeConsumeQueue=6000000",
    "maxHashSlotNum=500000",
    "maxIndexNum=2000000",
];

#[derive(Args)]
pub(crate) struct MultiBrokerBenchOptions {
    /// Runs of each comparison of CPU times; the table has their medians.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Seconds that each run is measured.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Seconds of load before Apache's first run, in which its JVMs compile.
    #[arg(long, default_value_t = 40.0)]
    warmup: f64,
    /// Transactions a second for each broker, when five brokers are compared with one.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    /// Measures one part [default: all].
    #[arg(long)]
    only: Option<BenchPart>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BenchPart {
    FiveBrokers,
    Forwarding,
    Scaling,
    Capacity,
}

pub(crate) fn measure(options: &MultiBrokerBenchOptions) -> Result<()> {
    let mut results = Vec::new();
    for &part in BenchPart::value_variants() {
        if options.only.is_some_and(|only| only != part) {
            continue;
        }
        eprintln!("measuring {part:?}");
        results.extend(match part {
            BenchPart::FiveBrokers => five_brokers(options)?,
            BenchPart::Forwarding => forwarding::compare(options)?,
            BenchPart::Scaling => add_and_drain()?,
            BenchPart::Capacity => capacity::measure(options)?,
        });
    }
    print_table(&results)
}

fn replica_groups(brokers: usize) -> MultiBrokerOptions {
    MultiBrokerOptions {
        brokers,
        replicas: REPLICAS,
        settings: SETTINGS.map(String::from).into(),
        ..MultiBrokerOptions::default()
    }
}

fn start_cluster(options: MultiBrokerOptions) -> Result<MultiBrokerCluster> {
    let cluster = MultiBrokerCluster::start(options)?;
    scaling::put_topic(&cluster, TOPIC, QUEUES)?;
    Ok(cluster)
}

fn process_ids(cluster: &MultiBrokerCluster, brokers: &[&str]) -> Vec<u32> {
    brokers.iter().flat_map(|name| cluster.process_ids(name)).collect()
}

/// Name servers are not counted, because sharing their idle time would favour the five brokers.
fn five_brokers(options: &MultiBrokerBenchOptions) -> Result<Vec<Measurement>> {
    let clusters = [
        (&FIVE_BROKERS[..], start_cluster(replica_groups(FIVE_BROKERS.len()))?),
        (&FIVE_BROKERS[..1], start_cluster(replica_groups(1))?),
    ];
    let mut cpu_us = [Vec::new(), Vec::new()];
    let mut rates = [Vec::new(), Vec::new()];
    for index in alternating_order(options.runs, clusters.len()) {
        let (brokers, cluster) = &clusters[index];
        let processes = process_ids(cluster, brokers);
        let load = TransactionLoad::unordered(cluster, options.rate * brokers.len() as u64)?;
        sleep(WARMUP);
        let before = usage::cpu(&processes)?;
        let rate = load.measure_rate(options.seconds);
        let cpu = usage::cpu(&processes)?.saturating_sub(before);
        ensure!(load.finish()?.failed == 0, "transactions have failed without a fault");
        cpu_us[index].push(cpu.as_secs_f64() * 1e6 / (rate * options.seconds));
        rates[index].push(rate / brokers.len() as f64);
    }
    Ok(vec![
        Measurement::paired("µs of all replicas' CPU per transaction, five brokers beside one", &cpu_us[0], &cpu_us[1]),
        // The comparison is valid only if the machine sustains the load of five brokers.
        Measurement::paired("transactions/s for each broker, five brokers beside one", &rates[0], &rates[1]),
    ])
}

fn add_and_drain() -> Result<Vec<Measurement>> {
    let mut cluster = start_cluster(replica_groups(2))?;
    let database = DatabaseServer::start(DatabaseKind::Postgres, &[])?;
    let load = TransactionLoad::half_ordered(&cluster, &database.url(None), SCALING_RATE)?;
    scaling::wait_for_messages(&cluster, BROKER_A, TOPIC, SCALING_RATE)?;
    scaling::add(&mut cluster, BROKER_C)?;
    scaling::wait_for_messages(&cluster, BROKER_C, TOPIC, SCALING_RATE)?;
    let began = Instant::now();
    scaling::remove(&mut cluster, BROKER_A, BROKER_C)?;
    let removal = began.elapsed();
    scaling::wait_for_messages(&cluster, BROKER_C, TOPIC, SCALING_RATE)?;
    let totals = load.finish()?;
    ensure!(totals.failed == 0, "{} transactions have failed during the add and the drain", totals.failed);
    Ok(vec![
        Measurement::new("add and drain: failed transactions", totals.failed as f64),
        Measurement::new("add and drain: committed transactions", totals.committed as f64),
        Measurement::new("add and drain: longest transaction, s", totals.longest.as_secs_f64()),
        Measurement::new("add and drain: start of the drain to removal, s", removal.as_secs_f64()),
    ])
}
