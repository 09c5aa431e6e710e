//! Runs scenarios of the load generator, and times starts and the disk. It knows no goal.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use mq_bench::options::{LatencyOptions, LoadOptions, RunLength, Scenario, SendOptions};
use mq_bench::report::BenchmarkReport;
use mq_bench::statistics::SamplesByMetric;
use mq_bench::usage::{anonymous_mib, with_peak_memory};

use super::CompareApacheOptions;
use crate::bench::flood::{FloodOptions, flood};
use crate::bench::idle::{IdleConnectionsBenchOptions, idle};
use crate::bench::scenarios::{self, LOAD, counted, timed};
use crate::bench::servers::{BenchmarkServer, CheckbackServer};

/// How many small writes with fdatasync are timed before each run.
const SYNCS: usize = 40;
/// The flood offers the broker this many times its capacity.
pub(crate) const OVERLOAD: f64 = 10.0;
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// The load before each measurement.
pub(crate) const WARMUP_SECONDS: f64 = 1.0;
/// The load of sends that are not compared.
const FILL_LOAD: LoadOptions = LoadOptions { in_flight: 32, ..LOAD };
/// About the size of one of the generator's messages in the log.
const RECORD_BYTES: u64 = 450;

fn all_scenarios(server: &impl BenchmarkServer, run_length: &RunLength) -> Result<[(&'static str, Scenario); 6]> {
    let latency = LatencyOptions {
        target: server.target("bench-latency")?,
        rate: 1_000,
        size: LOAD.size,
        run_length: run_length.clone(),
    };
    Ok([
        ("send", scenarios::send(server.target("bench-send")?, LOAD, 1, run_length.clone())),
        ("batch", scenarios::send(server.target("bench-batch")?, LOAD, 64, run_length.clone())),
        ("txn", scenarios::txn(server.target("bench-txn")?, LOAD, run_length.clone())),
        ("pull", scenarios::pull(server.target("bench-send")?, run_length)),
        ("pop", scenarios::pop(server.target("bench-send")?, run_length)),
        ("latency", Scenario::Latency(latency)),
    ])
}

/// Starts a broker and runs every scenario on it in turn.
pub(crate) fn measure(
    options: &CompareApacheOptions,
    label: &str,
    server: &mut impl BenchmarkServer,
    samples: &mut SamplesByMetric,
) -> Result<()> {
    eprintln!("{label}: start and warm-up");
    samples.record("start", time_to_first_acknowledgement(server)?);
    samples.record("memory at start", anonymous_mib(&[server.process_id()?])?);
    for (name, scenario) in all_scenarios(server, &timed(1.0, options.warmup))? {
        if !matches!(name, "pull" | "pop") {
            scenarios::run(&scenario)?;
        }
    }
    let mut rejected = 0;
    for run in 1..=options.runs {
        time_syncs(&options.dir, samples)?;
        for (name, scenario) in all_scenarios(server, &timed(options.seconds, WARMUP_SECONDS))? {
            eprintln!("{label}: {name}, run {run} of {}", options.runs);
            rejected += record(server, name, &scenario, samples)?.failed;
        }
    }
    samples.record("rejected", rejected as f64);
    server.stop()
}

fn record(
    server: &impl BenchmarkServer,
    name: &str,
    scenario: &Scenario,
    samples: &mut SamplesByMetric,
) -> Result<BenchmarkReport> {
    let (report, peak_mib) = with_peak_memory(server.process_id()?, || scenarios::run(scenario))?;
    samples.record(format!("{name}.rate"), report.messages_per_second);
    samples.record(format!("{name}.cpu"), report.cpu_us_per_message());
    samples.record(format!("{name}.p50"), report.latency_ms.p50);
    samples.record(format!("{name}.p99"), report.latency_ms.p99);
    samples.record("memory", peak_mib);
    Ok(report)
}

/// Measures ours with many topics, with many connections, and with more load than it can take.
pub(crate) fn measure_growth(options: &CompareApacheOptions, samples: &mut SamplesByMetric) -> Result<()> {
    let mut ours = CheckbackServer::new(&options.dir, "ASYNC_FLUSH")?;
    ours.start()?;
    let target = ours.target("growth")?;
    let send = |topics, load, run_length| {
        Scenario::Send(SendOptions { target: target.clone(), load, batch: 1, topics, random_bodies: false, run_length })
    };
    let run_length = timed(options.seconds, WARMUP_SECONDS);
    // The first send to a topic creates it, which waits for the disk. These sends are not measured.
    scenarios::run(&send(1_000, LoadOptions { connections: 1, ..FILL_LOAD }, counted(2_000)))?;
    for run in 1..=options.runs {
        for (name, topics, connections) in [
            ("1 topic", 1, 4),
            ("1000 topics", 1_000, 4),
            ("1 connection", 1, 1),
            ("100 connections", 1, 100),
            ("1000 connections", 1, 1_000),
        ] {
            eprintln!("growth: {name}, run {run} of {}", options.runs);
            record(&ours, name, &send(topics, LoadOptions { connections, ..LOAD }, run_length.clone()), samples)?;
        }
        eprintln!("overload, run {run} of {}", options.runs);
        let capacity = samples.values("1 topic.rate").last().copied().unwrap_or_default();
        let overload = FloodOptions {
            target: target.clone(),
            rate: (capacity * OVERLOAD) as u64,
            connections: LOAD.connections,
            size: LOAD.size,
            run_length: run_length.clone(),
        };
        let (report, peak_mib) = with_peak_memory(ours.process_id()?, || mq_bench::block_on(flood(&overload)))?;
        samples.record("flood.rate", report.messages_per_second);
        samples.record("flood memory", peak_mib);
    }
    ours.stop()
}

pub(crate) fn measure_idle(options: &CompareApacheOptions, samples: &mut SamplesByMetric) -> Result<()> {
    eprintln!("idle connections");
    let mut ours = CheckbackServer::new(&options.dir, "ASYNC_FLUSH")?;
    ours.start()?;
    let clients = IdleConnectionsBenchOptions {
        addr: ours.address().to_string(),
        pid: ours.process_id()?,
        connections: 15_000,
        rest: 3.0,
    };
    samples.record("idle", mq_bench::block_on(idle(&clients))?.kib_each);
    ours.stop()
}

/// Fills a log, ends the broker as the name says, and times the next start.
pub(crate) fn measure_start(
    options: &CompareApacheOptions,
    name: &str,
    gib: u64,
    samples: &mut SamplesByMetric,
) -> Result<()> {
    eprintln!("{name} with {gib} GiB");
    let mut ours = CheckbackServer::new(&options.dir, "ASYNC_FLUSH")?;
    ours.start()?;
    scenarios::run(&scenarios::send(ours.target("fill")?, FILL_LOAD, 64, counted((gib << 30) / RECORD_BYTES)))?;
    match name {
        "clean start" => ours.stop()?,
        _ => ours.kill()?,
    }
    samples.record(name, time_to_first_acknowledgement(&mut ours)?);
    ours.stop()
}

/// Returns the seconds from the start of the process to the first acknowledged message.
pub(crate) fn time_to_first_acknowledgement(server: &mut impl BenchmarkServer) -> Result<f64> {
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

/// Times small appends with fdatasync, in milliseconds.
fn time_syncs(directory: &Path, samples: &mut SamplesByMetric) -> Result<()> {
    let mut file = tempfile::tempfile_in(directory)?;
    for _ in 0..SYNCS {
        file.write_all(&[7; 1024])?;
        let began = Instant::now();
        file.sync_data()?;
        samples.record("sync", began.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(())
}
