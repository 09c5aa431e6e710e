//! `apache`: starts Apache RocketMQ's broker and ours one after the other on fresh files, puts the same load on both, and
//! prints the table of goals.

mod goals;
mod grpc;
mod measurement;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use mq_bench::goals::{Measurement, table};
use mq_bench::statistics::{SamplesByMetric, percentile};

pub(super) use measurement::time_to_first_acknowledgement;
use measurement::{measure, measure_growth, measure_idle, measure_start};

use crate::bench::servers::{ApacheServer, CheckbackServer, check_space, remove_stale_directories};

/// Disk space that has to stay free beside the filled log.
const SPARE_GIB: u64 = 20;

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
    /// GiB in the log of the start after a clean stop.
    #[arg(long, default_value_t = 10)]
    clean_gib: u64,
    /// GiB in the log of the start after kill -9.
    #[arg(long, default_value_t = 1)]
    unclean_gib: u64,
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

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Protocol {
    Remoting,
    Grpc,
}

#[derive(Default)]
struct FlushModeSamples {
    flush: &'static str,
    apache: SamplesByMetric,
    ours: SamplesByMetric,
}

/// The parts that failed. A failure leaves its own rows empty and the other parts continue, because a run takes long.
#[derive(Default)]
pub(super) struct Failures(Vec<String>);

impl Failures {
    pub(super) fn note(&mut self, what: &str, outcome: Result<()>) {
        if let Err(error) = outcome {
            eprintln!("{what} failed: {error:#}");
            self.0.push(format!("{what}: {error:#}"));
        }
    }

    pub(super) fn check(&self) -> Result<()> {
        ensure!(self.0.is_empty(), "these parts failed:\n{}", self.0.join("\n"));
        Ok(())
    }
}

pub(crate) fn compare(options: &CompareApacheOptions) -> Result<()> {
    remove_stale_directories(&options.dir)?;
    let began = Instant::now();
    let mut failures = Failures::default();
    let mut results = Vec::new();
    if options.only != Some(Protocol::Grpc) {
        results.extend(compare_remoting(options, &mut failures)?);
    }
    if options.only != Some(Protocol::Remoting) {
        results.extend(grpc::compare(options, &mut failures));
    }
    eprintln!("done in {:.0} minutes", began.elapsed().as_secs_f64() / 60.0);
    let table = table(&results);
    writeln!(std::io::stdout(), "{table}\n\nThe reference is Apache RocketMQ 5.5. A ratio above 1 favours ours.")?;
    failures.check()
}

fn compare_remoting(options: &CompareApacheOptions, failures: &mut Failures) -> Result<Vec<Measurement>> {
    check_space(&options.dir, options.clean_gib.max(options.unclean_gib) + SPARE_GIB, "--clean-gib")?;
    let mut modes =
        ["ASYNC_FLUSH", "SYNC_FLUSH"].map(|flush| FlushModeSamples { flush, ..FlushModeSamples::default() });
    for FlushModeSamples { flush, apache, ours } in &mut modes {
        let flush = *flush;
        if !options.ours_only {
            let label = format!("Apache, {flush}");
            failures.note(&label, measure(options, &label, &mut ApacheServer::new(&options.dir, flush)?, apache));
        }
        let label = format!("ours, {flush}");
        failures.note(&label, measure(options, &label, &mut CheckbackServer::new(&options.dir, flush)?, ours));
    }
    let mut more = SamplesByMetric::default();
    failures.note("growth and overload", measure_growth(options, &mut more));
    failures.note("idle connections", measure_idle(options, &mut more));
    failures.note("start after a clean stop", measure_start(options, "clean start", options.clean_gib, &mut more));
    failures.note("start after kill -9", measure_start(options, "unclean start", options.unclean_gib, &mut more));
    let syncs = modes.iter().flat_map(|mode| [mode.apache.values("sync"), mode.ours.values("sync")]).flatten();
    let sync_ms = [50.0, 99.0].map(|percent| percentile(syncs.clone().copied(), percent));
    let compared = modes.iter().flat_map(|mode| goals::comparison(mode.flush, &mode.ours, &mode.apache, sync_ms));
    Ok(compared.chain(goals::standalone_results(&more, options)).chain(goals::disk(sync_ms)).collect())
}
