//! `languages`: a Python and a Spring service that publish through the outbox, and the relay alone.
//! This file owns the order of the services' runs.

mod contender;
mod relay;
mod run;
pub(crate) mod service;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use mq_bench::measurement::{Measurement, print_table};
use mq_bench::statistics::{SamplesByMetric, alternating_order};

use self::contender::{Contender, Language, Stack};
use self::run::{COMMIT_P50, COMMITS, DELIVERY_P50, DELIVERY_P99, PROCESSES, THROUGHPUT, TOTAL_CPU, TRANSACTION_P50};
use self::service::Load;

/// Load before each measured time, in which queues fill and idle threads wake up.
const RUN_WARMUP_SECONDS: f64 = 1.0;
const PYTHON_THREADS: u16 = 4;

#[derive(Args)]
pub(crate) struct LanguagesBenchOptions {
    /// Measures only this part.
    #[arg(long, value_name = "PART")]
    only: Option<LanguagesPart>,
    /// Leaves out Apache's producer and broker.
    #[arg(long)]
    no_apache: bool,
    /// Runs of each case. The table has their medians, and the median of each round's ratio.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    runs: u16,
    /// Seconds that each run of a service is measured. Idle relays are measured once, for the time of all runs.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Seconds of full load before the first run of each Spring service, in which the JVMs compile.
    #[arg(long, default_value_t = 40.0)]
    warmup: f64,
    /// The number of a Spring service's concurrent transactions, and of its database connections.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=128))]
    workers: u16,
    /// Transactions a second when a Spring service's latency is measured.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Rows that the relay drains in each run.
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(1..))]
    backlog: u64,
    /// Rows that have passed through the relay's table while a snapshot stays open.
    #[arg(long, default_value_t = 1_000_000)]
    dead_rows: u64,
    /// Seconds for which pgbench writes in each run of `relay-share`.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    writer_seconds: u64,
    /// The topics of an idle relay in `relay-topics`. Its reference has a tenth of them.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(10..=50_000))]
    topics: u64,
    /// Seconds for which `relay-topics` is measured. A relay refreshes its routes every 30 seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    idle_seconds: u64,
    /// Where the brokers keep their files. PostgreSQL uses TMPDIR.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LanguagesPart {
    /// A service with psycopg and four threads.
    Python,
    /// A Spring Boot service, beside the official producer on Apache's broker.
    Spring,
    /// The queries of idle relays, and a relay's rate while an open snapshot keeps dead rows.
    Relay,
    /// The share of the committed rows that a relay has published when 64 clients of pgbench stop.
    RelayShare,
    /// The CPU time of an idle relay that has published to many topics.
    RelayTopics,
}

impl LanguagesBenchOptions {
    fn includes(&self, part: LanguagesPart) -> bool {
        self.only.is_none_or(|only| only == part)
    }
}

#[tokio::main]
pub(crate) async fn compare(options: &LanguagesBenchOptions) -> Result<()> {
    let mut rows = Vec::new();
    if options.includes(LanguagesPart::Python) {
        rows.extend(Box::pin(measure_service(Language::Python, options)).await?);
    }
    if options.includes(LanguagesPart::Spring) {
        rows.extend(Box::pin(measure_service(Language::Spring, options)).await?);
    }
    for part in [LanguagesPart::Relay, LanguagesPart::RelayShare, LanguagesPart::RelayTopics] {
        if options.includes(part) {
            rows.extend(Box::pin(relay::measure(part, options)).await?);
        }
    }
    print_table(&rows)
}

async fn measure_service(language: Language, options: &LanguagesBenchOptions) -> Result<Vec<Measurement>> {
    let is_spring = matches!(language, Language::Spring);
    let workers = if is_spring { options.workers } else { PYTHON_THREADS };
    let mut stacks = vec![Stack::Checkback];
    if is_spring && !options.no_apache {
        stacks.push(Stack::Apache);
    }
    let mut contenders = Vec::new();
    for stack in stacks {
        let contender = Box::pin(Contender::start(language, stack, workers, &options.dir)).await;
        contenders.push(contender.with_context(|| format!("{language:?} on {} did not start", stack.label()))?);
    }
    for contender in &mut contenders {
        eprintln!("{language:?}, {}: warm-up", contender.stack.label());
        let seconds = if is_spring { options.warmup } else { RUN_WARMUP_SECONDS };
        // Short runs keep a backlog small, and take the paths of a run's start and end before the JVM compiles them.
        for _ in 0..4 {
            let load = Load { rate: 0, warmup_seconds: 0.0, seconds: seconds / 4.0 };
            contender.run(load).await.context("the warm-up failed")?;
        }
    }

    let mut metrics = Vec::from([THROUGHPUT, COMMITS, DELIVERY_P50, COMMIT_P50, TOTAL_CPU].map(String::from));
    metrics.extend(PROCESSES.map(run::cpu_metric));
    let samples = take_turns(&mut contenders, 0, options).await?;
    let mut rows = paired_rows(&format!("{language:?}, {workers} at once"), &metrics, &samples);
    if is_spring {
        let metrics = [DELIVERY_P50, DELIVERY_P99, TRANSACTION_P50].map(String::from);
        let samples = take_turns(&mut contenders, options.rate, options).await?;
        rows.extend(paired_rows(&format!("Spring, {}/s", options.rate), &metrics, &samples));
    }
    Ok(rows)
}

/// Returns the samples of each contender. A rate of 0 is full load.
async fn take_turns(
    contenders: &mut [Contender],
    rate: u64,
    options: &LanguagesBenchOptions,
) -> Result<Vec<SamplesByMetric>> {
    let load = Load { rate, warmup_seconds: RUN_WARMUP_SECONDS, seconds: options.seconds };
    let mut samples = vec![SamplesByMetric::default(); contenders.len()];
    for turn in alternating_order(options.runs.into(), contenders.len()) {
        let name = contenders[turn].stack.label();
        let run = contenders[turn].run(load).await.with_context(|| format!("{name}, {load:?}"))?;
        ensure!(!run.orders.is_empty(), "{name} committed nothing");
        eprintln!("{name}:");
        for (metric, value) in run.metrics() {
            eprintln!("{value:12.2} {metric}");
            samples[turn].record(metric, value);
        }
    }
    Ok(samples)
}

/// `samples` has Checkback's, followed by Apache's if Apache has run. Those are the reference.
fn paired_rows(case: &str, metrics: &[String], samples: &[SamplesByMetric]) -> Vec<Measurement> {
    let ours = &samples[0];
    let mut rows = Vec::new();
    for metric in metrics {
        let row = match samples.get(1) {
            Some(apache) => {
                let name = format!("{case}: {metric}; beside {}", Stack::Apache.label());
                Measurement::paired(name, ours.values(metric), apache.values(metric))
            }
            None => Measurement::new(format!("{case}: {metric}"), ours.median(metric)),
        };
        rows.push(row);
    }
    rows
}
