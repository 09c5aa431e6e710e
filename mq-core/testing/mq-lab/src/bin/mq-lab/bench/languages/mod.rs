//! `languages`: one Spring service that publishes with our starter, checker and broker, or with the official transactional
//! producer and a check table on Apache's broker. This file owns the order of the runs, and the goals.

mod contender;
mod run;
mod service;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_bench::goals::{Goal, Measurement, print_and_check};
use mq_bench::statistics::{SamplesByMetric, alternating_order};

use self::contender::{Contender, OrderTable};
use self::run::{
    COMMIT_P50, COMMITS, DELIVERY_P50, DELIVERY_P99, MARKER_READ_MEAN, PROCESSES, THROUGHPUT, TRANSACTION_P50,
};
use self::service::Load;

/// Lines of Apache's broker.conf.
/// - With `SYNC_FLUSH` each verdict blocks a thread, and the default has few of them.
/// - By default it rejects a send that has queued for 200 ms, and drops a verdict that has queued for 3 s.
/// - The last three stop the threads that spin while it is idle, which would take a core from our runs. Verdicts then stay in
///   a partial batch, and a checkback would publish their messages again. So checkbacks are off.
const APACHE_TUNED: &str = "endTransactionThreadPoolNums=64\n\
    waitTimeMillsInSendQueue=3000\nwaitTimeMillsInTransactionQueue=120000\n\
    transactionMetricFlushInterval=200\ntransactionOpBatchInterval=86400000\ntimerFlushIntervalMs=86400000\n\
    transactionCheckInterval=86400000\n";
/// Load before each measured time, in which queues fill and idle threads wake up.
const RUN_WARMUP_SECONDS: f64 = 1.0;

#[derive(Args)]
pub(crate) struct LanguagesBenchOptions {
    /// Runs of each case. The table has their medians, and the median of each round's ratio.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    runs: u16,
    /// Seconds that each run is measured.
    #[arg(long, default_value_t = 8.0)]
    seconds: f64,
    /// Seconds of full load before the first run of each service, in which the JVMs compile.
    #[arg(long, default_value_t = 40.0)]
    warmup: f64,
    /// The number of concurrent transactions, and of each service's database connections.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=128))]
    workers: u16,
    /// Transactions a second when latency is measured.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Where the brokers keep their files. PostgreSQL uses TMPDIR.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[tokio::main]
pub(crate) async fn compare(options: &LanguagesBenchOptions) -> Result<()> {
    print_and_check(&Box::pin(measure(options)).await?)
}

async fn measure(options: &LanguagesBenchOptions) -> Result<Vec<Measurement>> {
    let mut orders = Box::pin(OrderTable::start(&options.dir)).await?;
    let mut ours = Box::pin(Contender::checkback(&orders, options)).await?;
    let mut apache = Box::pin(Contender::apache(&orders, options, APACHE_TUNED)).await?;
    for contender in [&mut ours, &mut apache] {
        eprintln!("{}: warm-up", contender.name());
        // Short runs keep a backlog small, and take the paths of a run's start and end before the JVM compiles them.
        for _ in 0..4 {
            let load = Load { rate: 0, warmup_seconds: 0.0, seconds: options.warmup / 4.0 };
            contender.run(&mut orders, load).await.context("the warm-up failed")?;
        }
    }

    let samples = take_turns([&mut ours, &mut apache], &mut orders, 0, options).await?;
    let row = |metric: &str| paired_row(&format!("{} at once", options.workers), metric, &samples);
    let mut rows = vec![row(THROUGHPUT).with_goal(Goal::RatioAtLeast(1.5))];
    rows.push(row(DELIVERY_P50).with_goal(Goal::RatioAtMost(0.5)));
    rows.extend([COMMITS, COMMIT_P50, MARKER_READ_MEAN].map(row));
    rows.extend(PROCESSES.map(|process| row(&run::cpu_metric(process))));

    let samples = take_turns([&mut ours, &mut apache], &mut orders, options.rate, options).await?;
    let row = |metric: &str| paired_row(&format!("{}/s", options.rate), metric, &samples);
    rows.extend([DELIVERY_P50, DELIVERY_P99, TRANSACTION_P50].map(row));
    Ok(rows)
}

/// Returns the samples of both contenders. A rate of 0 is full load.
async fn take_turns(
    contenders: [&mut Contender; 2],
    orders: &mut OrderTable,
    rate: u64,
    options: &LanguagesBenchOptions,
) -> Result<[SamplesByMetric; 2]> {
    let load = Load { rate, warmup_seconds: RUN_WARMUP_SECONDS, seconds: options.seconds };
    let mut samples = <[SamplesByMetric; 2]>::default();
    for turn in alternating_order(options.runs.into(), contenders.len()) {
        let name = contenders[turn].name();
        let run = contenders[turn].run(orders, load).await.with_context(|| format!("{name}, {load:?}"))?;
        ensure!(!run.orders.is_empty(), "{name} committed nothing");
        eprintln!("{name}:");
        for (metric, value) in run.metrics() {
            eprintln!("{value:12.2} {metric}");
            samples[turn].record(metric, value);
        }
    }
    Ok(samples)
}

fn paired_row(load: &str, metric: &str, [ours, apache]: &[SamplesByMetric; 2]) -> Measurement {
    Measurement::paired(format!("{load}: {metric}"), ours.values(metric), apache.values(metric))
}
