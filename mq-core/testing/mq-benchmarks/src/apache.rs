//! `apache`: starts Apache RocketMQ's broker and ours one after the other on fresh files, and puts the same load on both.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use mq_bench::measurement::{Measurement, table};
use mq_bench::options::LoadOptions;
use mq_bench::statistics::SamplesByMetric;
use mq_bench::usage::with_peak_memory;
use mq_testkit::cluster::TestNameServer;

use super::scenarios::Operation::{self, BatchSend, Latency, Pop, Pull, Transaction, TransactionOnManyConnections};
use super::scenarios::{self, LOAD, Protocol, counted, timed};
use super::servers::{ApacheServer, BenchmarkServer, CheckbackServer, check_space};

/// The protocol and the flush mode of each table.
const TABLES: [(Protocol, &str); 3] =
    [(Protocol::Remoting, "ASYNC_FLUSH"), (Protocol::Remoting, "SYNC_FLUSH"), (Protocol::Grpc, "SYNC_FLUSH")];
/// The disk space that the remoting runs of one broker may fill.
const LOG_GIB: u64 = 30;
/// The load before each measurement.
const WARMUP_SECONDS: f64 = 1.0;
const START_TIMEOUT: Duration = Duration::from_secs(180);
const MEMORY: &str = "peak anonymous MiB";
const REJECTED: &str = "requests rejected as busy";
const START: &str = "empty start to first acknowledgement, s";

#[derive(Args)]
pub(crate) struct CompareApacheOptions {
    /// Runs of each scenario; the table has their medians.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Seconds that each run is measured.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Seconds of load before the first run, in which a JVM compiles.
    #[arg(long, default_value_t = 10.0)]
    warmup: f64,
    /// Where the brokers keep their files while they run.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Leaves Apache's column empty.
    #[arg(long)]
    ours_only: bool,
    /// Measures one protocol [default: both].
    #[arg(long, value_enum)]
    only: Option<Protocol>,
}

/// Prints each table once it is complete, because a run takes long and a later part may fail.
pub(crate) fn compare(options: &CompareApacheOptions) -> Result<()> {
    if options.only != Some(Protocol::Grpc) {
        check_space(&options.dir, LOG_GIB)?;
    }
    for (protocol, flush) in TABLES {
        if options.only.is_some_and(|only| only != protocol) {
            continue;
        }
        let apache = if options.ours_only {
            SamplesByMetric::default()
        } else {
            eprintln!("Apache, {flush}");
            measure_apache(options, protocol, flush).context("Apache's broker")?
        };
        eprintln!("ours, {flush}");
        let ours = measure(options, protocol, CheckbackServer::new(&options.dir, flush)?)?;
        let table = table(&rows(protocol, &ours, &apache));
        writeln!(
            std::io::stdout(),
            "{flush}. The reference is Apache, and a ratio above 1 favours ours.\n\n{table}\n"
        )?;
    }
    Ok(())
}

fn operations(protocol: Protocol) -> &'static [Operation] {
    match protocol {
        Protocol::Remoting => {
            &[Operation::Send, BatchSend, Transaction, TransactionOnManyConnections, Pull, Pop, Latency]
        }
        Protocol::Grpc => &[Operation::Send, Transaction, Pop],
    }
}

fn rows(protocol: Protocol, ours: &SamplesByMetric, apache: &SamplesByMetric) -> Vec<Measurement> {
    let row = |name: &str| Measurement::new(name, ours.median(name)).with_reference(apache.median(name));
    let cost = |name: &str| row(name).with_inverse_ratio();
    let mut rows = Vec::new();
    for &operation in operations(protocol) {
        let [rate, cpu, p50, p99] = metric_names(operation, protocol);
        rows.extend(if operation == Latency { [cost(&p50), cost(&p99)] } else { [row(&rate), cost(&cpu)] });
    }
    rows.extend([MEMORY, REJECTED, START].map(cost));
    rows
}

fn metric_names(operation: Operation, protocol: Protocol) -> [String; 4] {
    ["per second", "µs of CPU", "p50 ms", "p99 ms"].map(|unit| format!("{}, {unit}", operation.label(protocol)))
}

/// For gRPC, Apache's proxy runs in its broker's process.
fn measure_apache(options: &CompareApacheOptions, protocol: Protocol, flush: &str) -> Result<SamplesByMetric> {
    let server = ApacheServer::new(&options.dir, flush)?;
    if protocol == Protocol::Remoting {
        return measure(options, protocol, server);
    }
    // The scenarios block this thread, so the name server needs another.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let name_server = runtime.block_on(TestNameServer::start())?;
    measure(options, protocol, server.registered_at(name_server.address).with_proxy())
}

/// Starts a broker and runs every operation on it in turn.
fn measure(
    options: &CompareApacheOptions,
    protocol: Protocol,
    mut server: impl BenchmarkServer,
) -> Result<SamplesByMetric> {
    let mut samples = SamplesByMetric::default();
    samples.record(START, time_to_first_acknowledgement(&mut server)?);
    for operation in operations(protocol) {
        operation.run(&server, protocol, timed(options.warmup, 0.0))?;
    }
    let mut peak_mib = 0.0_f64;
    let mut rejected = 0;
    for run in 1..=options.runs {
        for &operation in operations(protocol) {
            eprintln!("{}, run {run} of {}", operation.label(protocol), options.runs);
            let load = || operation.run(&server, protocol, timed(options.seconds, WARMUP_SECONDS));
            let (report, mib) = with_peak_memory(server.process_id()?, load)?;
            let [rate, cpu, p50, p99] = metric_names(operation, protocol);
            samples.record(rate, report.messages_per_second);
            samples.record(cpu, report.cpu_us_per_message());
            samples.record(p50, report.latency_ms.p50);
            samples.record(p99, report.latency_ms.p99);
            peak_mib = peak_mib.max(mib);
            rejected += report.failed;
        }
    }
    samples.record(MEMORY, peak_mib);
    samples.record(REJECTED, rejected as f64);
    server.stop()?;
    Ok(samples)
}

/// Returns the seconds from the start of the process to the first acknowledged message.
fn time_to_first_acknowledgement(server: &mut impl BenchmarkServer) -> Result<f64> {
    let began = Instant::now();
    server.start()?;
    let one = LoadOptions { connections: 1, in_flight: 1, ..LOAD };
    let send = scenarios::send(server.target("bench-first")?, one, 1, counted(1));
    while began.elapsed() < START_TIMEOUT {
        // A broker that listens may not take messages yet.
        if mq_bench::block_on(send.run()).is_ok_and(|report| report.messages > 0) {
            return Ok(began.elapsed().as_secs_f64());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    bail!("no message was acknowledged within {START_TIMEOUT:?}")
}
