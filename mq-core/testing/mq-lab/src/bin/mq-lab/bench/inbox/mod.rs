//! `inbox`: how fast the SDK's consumer drains a backlog into a database, and how soon a commit has its effect.
//! Each run is a process with an empty database and a new consumer group. All runs share one broker.

pub(super) mod service;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_bench::goals::{Goal, Measurement, print_and_check};
use mq_bench::statistics::{SamplesByMetric, alternating_order};
use tokio::process::Command;

use self::service::{BACKLOG_TOPIC, InboxMetric, ORDERS_PER_SECOND};
use super::servers::directory;
use super::txn::backlog::fill_topic;
use super::txn::case::DatabaseEngine::{self, MySql, Postgres, Sqlite};
use super::txn::deployment::{DeployedBroker, DeployedDatabase};
use super::txn::measurement::argument_value;

const REFERENCE: &str = "`on` of the other build";

#[derive(Args)]
pub(crate) struct InboxBenchOptions {
    /// The program `mq-lab` of an older build with the same profile. Its `on` handler is the reference of all goals.
    #[arg(long, value_name = "PROGRAM")]
    other: Option<PathBuf>,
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
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[tokio::main]
pub(crate) async fn compare(options: &InboxBenchOptions) -> Result<()> {
    if let Some(other) = &options.other {
        ensure!(other.is_file(), "{} is not a file", other.display());
    }
    let directory = directory(&options.dir)?;
    let broker = Box::pin(DeployedBroker::checkback(directory.path())).await?;
    Box::pin(fill_topic(&broker.name_servers, BACKLOG_TOPIC, options.backlog, None)).await?;
    let mut measurements = Vec::new();
    for engine in options.only.map_or(vec![Postgres, MySql, Sqlite], |only| vec![only]) {
        let database = Box::pin(DeployedDatabase::start(engine, directory.path())).await?;
        let bench = InboxBench { options, name_servers: &broker.name_servers, database };
        measurements.extend(bench.measure(InboxMetric::DrainRate).await?);
        if engine == Postgres {
            measurements.extend(bench.measure(InboxMetric::Latency).await?);
        }
    }
    print_and_check(&measurements)
}

/// Returns the goals of `on` and of `on_batch`, beside a build from before batch handlers.
fn goals(metric: InboxMetric, engine: DatabaseEngine) -> [Option<Goal>; 2] {
    match metric {
        InboxMetric::DrainRate => {
            [(engine == Postgres).then_some(Goal::RatioAtLeast(1.7)), Some(Goal::RatioAtLeast(10.0))]
        }
        InboxMetric::Latency => [Some(Goal::RatioAtMost(1.0)); 2],
    }
}

/// A build with one kind of handler.
struct Contender<'a> {
    label: &'static str,
    program: &'a Path,
    arguments: &'static [&'static str],
}

/// The benchmark on one database server.
struct InboxBench<'a> {
    options: &'a InboxBenchOptions,
    name_servers: &'a str,
    database: DeployedDatabase,
}

impl InboxBench<'_> {
    async fn measure(&self, metric: InboxMetric) -> Result<Vec<Measurement>> {
        let engine = self.database.engine;
        let name = match metric {
            InboxMetric::DrainRate => format!("{}, backlog: messages/s", engine.label()),
            InboxMetric::Latency => format!("{}, {ORDERS_PER_SECOND}/s: commit to effect, p50 ms", engine.label()),
        };
        let this = std::env::current_exe()?;
        let mut contenders = vec![
            Contender { label: "`on`", program: &this, arguments: &[] },
            Contender { label: "`on_batch`", program: &this, arguments: &["--batch"] },
        ];
        if let Some(program) = &self.options.other {
            contenders.push(Contender { label: REFERENCE, program, arguments: &[] });
        }
        let mut samples = SamplesByMetric::default();
        for turn in alternating_order(self.options.runs, contenders.len()) {
            let contender = &contenders[turn];
            let value = self.run_service(contender, metric).await.context(contender.label)?;
            eprintln!("{name}; {}: {value:.2}", contender.label);
            samples.record(contender.label, value);
        }
        let rows = contenders.iter().zip(goals(metric, engine)).map(|(Contender { label, .. }, goal)| {
            Measurement::paired(format!("{name}; {label}"), samples.values(label), samples.values(REFERENCE))
                .with_goal(goal)
        });
        Ok(rows.collect())
    }

    async fn run_service(&self, contender: &Contender<'_>, metric: InboxMetric) -> Result<f64> {
        let name = format!("inbox_{:016x}", rand::random::<u64>());
        let url = Box::pin(self.database.create_empty(&name)).await?;
        let mut command = Command::new(contender.program);
        command.args(["bench", "inbox-service"]).args(contender.arguments);
        command.args(["--metric", &argument_value(&metric), "--database", &url]);
        command.args(["--name-servers", self.name_servers, "--group", &name]);
        command.args(["--seconds", &self.options.seconds.to_string(), "--backlog", &self.options.backlog.to_string()]);
        let output = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?.wait_with_output().await?;
        ensure!(output.status.success(), "the service ended with {}", output.status);
        String::from_utf8(output.stdout)?.trim().parse::<f64>().context("the service printed no number")
    }
}
