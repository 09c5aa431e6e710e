//! `builds`: the CPU time of this build of `mq` beside another one, for a send, a read and a transaction on each protocol.
//! The two builds take turns, and each run starts a broker on fresh files.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use mq_bench::goals::{Goal, Measurement, print_and_check};
use mq_bench::statistics::{SamplesByMetric, alternating_order, median_interval, ratios};

use super::scenarios::{Operation, Protocol, counted, timed};
use super::servers::{BenchmarkServer as _, CheckbackServer};

const WARMUP_SECONDS: f64 = 0.5;

#[derive(Args)]
pub(crate) struct CompareBuildsOptions {
    /// The program `mq` of the other build. Build it with the same profile.
    #[arg(value_name = "PROGRAM")]
    other: PathBuf,
    /// Runs of each build. The intervals need at least 6.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    runs: u16,
    /// Seconds that each operation is measured in a run.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Measures this many messages of each operation instead, however long they take.
    #[arg(long, conflicts_with = "seconds")]
    count: Option<u64>,
    /// The flushDiskType of both brokers.
    #[arg(long, default_value = "SYNC_FLUSH", value_parser = ["SYNC_FLUSH", "ASYNC_FLUSH"])]
    flush: String,
    /// Measures one protocol [default: both].
    #[arg(long)]
    only: Option<Protocol>,
    /// Where the brokers keep their files while they run.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

pub(crate) fn compare(options: &CompareBuildsOptions) -> Result<()> {
    ensure!(options.other.is_file(), "{} is not a file", options.other.display());
    let mut results = Vec::new();
    for &protocol in Protocol::value_variants() {
        if options.only.is_none_or(|only| only == protocol) {
            results.extend(compare_protocol(options, protocol)?);
        }
    }
    print_and_check(&results)
}

fn operations(protocol: Protocol) -> [Operation; 3] {
    match protocol {
        Protocol::Remoting => [Operation::Send, Operation::Pull, Operation::Transaction],
        Protocol::Grpc => [Operation::Send, Operation::Pop, Operation::Transaction],
    }
}

/// Returns how much a change may cost.
fn goal(operation: Operation) -> Goal {
    Goal::RatioAtMost(match operation {
        Operation::Pull => 1.02,
        Operation::Transaction => 1.03,
        _ => 1.05,
    })
}

fn compare_protocol(options: &CompareBuildsOptions, protocol: Protocol) -> Result<Vec<Measurement>> {
    let builds = [("this build", None), ("the other build", Some(options.other.as_path()))];
    let mut samples = [SamplesByMetric::default(), SamplesByMetric::default()];
    for (turn, build) in alternating_order(options.runs.into(), builds.len()).enumerate() {
        let (name, program) = builds[build];
        eprintln!("{name}, run {} of {}", turn / builds.len() + 1, options.runs);
        measure(options, protocol, program, &mut samples[build]).context(name)?;
    }
    let [this, other] = &samples;
    let mut results = Vec::new();
    for operation in operations(protocol) {
        let name = operation.label(protocol);
        results.extend(summarise(&name, goal(operation), this.values(&name), other.values(&name)));
    }
    Ok(results)
}

fn measure(
    options: &CompareBuildsOptions,
    protocol: Protocol,
    program: Option<&Path>,
    samples: &mut SamplesByMetric,
) -> Result<()> {
    let mut broker = CheckbackServer::new(&options.dir, &options.flush)?.with_program(program);
    broker.start()?;
    for operation in operations(protocol) {
        let name = operation.label(protocol);
        let run_length = match options.count {
            Some(count) => counted(count),
            None => timed(options.seconds, WARMUP_SECONDS),
        };
        let report = operation.run(&broker, protocol, run_length)?;
        ensure!(report.messages > 0, "no {name} succeeded");
        samples.record(name, report.cpu_us_per_message());
    }
    broker.stop()
}

fn summarise(operation: &str, goal: Goal, this: &[f64], other: &[f64]) -> [Measurement; 3] {
    let [low, high] = median_interval(ratios(this, other)).unwrap_or([f64::NAN; 2]);
    [
        Measurement::paired(format!("µs of CPU per {operation}, beside the other build"), this, other).with_goal(goal),
        Measurement::new("lower end of the ratio's 95 % interval", low),
        Measurement::new("upper end of the ratio's 95 % interval", high),
    ]
}
