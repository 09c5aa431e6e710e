//! `inbox`: how fast the SDK's consumer drains a backlog into a database, and how soon a commit has its effect.
//! Each run is a process with an empty database and a new consumer group. All runs share one broker.

pub(super) mod service;

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_bench::measurement::{Measurement, print_table};
use mq_bench::statistics::alternating_order;
use tokio::process::Command;

use self::service::{BACKLOG_TOPIC, InboxMetric};
use super::servers::directory;
use super::txn::backlog::fill_topic;
use super::txn::case::DatabaseEngine::{self, MySql, Postgres, Sqlite};
use super::txn::deployment::{DeployedBroker, DeployedDatabase};
use super::txn::measurement::argument_value;

#[derive(Args)]
pub(crate) struct InboxBenchOptions {
    /// Measures only this database [default: PostgreSQL, MySQL and SQLite].
    #[arg(long, value_name = "DATABASE")]
    only: Option<DatabaseEngine>,
    /// Runs of each case. The table has their medians, and the median of each round's ratio.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Seconds that each run is measured.
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
    /// Messages in the backlog. It must outlast the fastest run.
    #[arg(long, default_value_t = 250_000)]
    backlog: usize,
    /// Where SQLite and the broker keep their files. The database servers use TMPDIR.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

#[tokio::main]
pub(crate) async fn compare(options: &InboxBenchOptions) -> Result<()> {
    let directory = directory(&options.dir)?;
    let broker = Box::pin(DeployedBroker::checkback(directory.path())).await?;
    Box::pin(fill_topic(&broker.name_servers, BACKLOG_TOPIC, options.backlog, None)).await?;
    let mut measurements = Vec::new();
    for engine in options.only.map_or(vec![Postgres, MySql, Sqlite], |only| vec![only]) {
        let database = Box::pin(DeployedDatabase::start(engine, directory.path())).await?;
        let bench = InboxBench { options, name_servers: &broker.name_servers, database };
        for row in rows(engine) {
            measurements.push(bench.measure(row).await?);
        }
    }
    print_table(&measurements)
}

/// A kind of handler.
#[derive(Clone, Copy)]
struct Contender {
    label: &'static str,
    arguments: &'static [&'static str],
}

/// A metric of a contender, and its reference.
type InboxRow = (InboxMetric, Contender, Contender);

fn rows(engine: DatabaseEngine) -> Vec<InboxRow> {
    use InboxMetric::{DrainRate, Latency};
    let contender = |label, arguments| Contender { label, arguments };
    let single = contender("`on`", &[]);
    let batch = contender("`on_batch`", &["--batch"]);
    let publishing_single = contender("`on` that publishes", &["--publish"]);
    let publishing_batch = contender("`on_batch` that publishes", &["--batch", "--publish"]);
    let mut rows = vec![(DrainRate, batch, single)];
    if engine == Postgres {
        rows.extend([
            (DrainRate, contender("`on` of sea-orm", &["--sea-orm"]), single),
            (DrainRate, publishing_batch, publishing_single),
            (Latency, batch, single),
        ]);
    }
    rows
}

/// The benchmark on one database server.
struct InboxBench<'a> {
    options: &'a InboxBenchOptions,
    name_servers: &'a str,
    database: DeployedDatabase,
}

impl InboxBench<'_> {
    async fn measure(&self, (metric, contender, reference): InboxRow) -> Result<Measurement> {
        let engine = self.database.engine.label();
        let name = format!("{engine}, {}; {} beside {}", metric.label(), contender.label, reference.label);
        let contenders = [contender, reference];
        let mut samples = [Vec::new(), Vec::new()];
        for turn in alternating_order(self.options.runs, contenders.len()) {
            let contender = &contenders[turn];
            let value = self.run_service(contender, metric).await.context(contender.label)?;
            eprintln!("{}; {}: {value:.2}", metric.label(), contender.label);
            samples[turn].push(value);
        }
        Ok(Measurement::paired(name, &samples[0], &samples[1]))
    }

    async fn run_service(&self, contender: &Contender, metric: InboxMetric) -> Result<f64> {
        let name = format!("inbox_{:016x}", rand::random::<u64>());
        let url = Box::pin(self.database.create_empty(&name)).await?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("inbox-service").args(contender.arguments);
        command.args(["--metric", &argument_value(&metric), "--database", &url]);
        command.args(["--name-servers", self.name_servers, "--group", &name]);
        command.args(["--seconds", &self.options.seconds.to_string(), "--backlog", &self.options.backlog.to_string()]);
        run_and_read_metric(&mut command).await
    }
}

/// Runs a command for `inbox-service` to its end, and returns the number that it printed.
pub(super) async fn run_and_read_metric(command: &mut Command) -> Result<f64> {
    let output = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?.wait_with_output().await?;
    ensure!(output.status.success(), "the service ended with {}", output.status);
    String::from_utf8(output.stdout)?.trim().parse::<f64>().context("the service printed no number")
}
