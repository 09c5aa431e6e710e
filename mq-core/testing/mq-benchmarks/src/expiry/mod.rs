//! `expiry`: what an inbox costs its database once rows expire. The consumer is that of `inbox`, with a batch handler.

mod database;
mod rate;
mod row_cost;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use mq_bench::measurement::print_table;
use tokio::process::Command;

use self::database::InboxDatabase;
use super::inbox::service::BACKLOG_TOPIC;
use super::servers::directory;
use super::txn::backlog::fill_topic;
use super::txn::case::DatabaseEngine::{self, MariaDb, Postgres};
use super::txn::deployment::DeployedBroker;

/// The default retention of an inbox.
const RETENTION_MS: i64 = 7 * 24 * 3600 * 1000;

#[derive(Args)]
pub(crate) struct ExpiryBenchOptions {
    /// Measures only this part.
    #[arg(long, value_name = "PART")]
    only: Option<ExpiryPart>,
    /// Measures only postgres or only mariadb.
    #[arg(long, hide_possible_values = true)]
    engine: Option<DatabaseEngine>,
    /// The least number of rows whose bytes and CPU time are measured.
    #[arg(long, default_value_t = 100_000)]
    rows: i64,
    /// Rows in the full inbox. The runs together must handle less than half as many messages.
    #[arg(long, default_value_t = 5_000_000, value_parser = clap::value_parser!(i64).range(1..))]
    full_rows: i64,
    /// Runs on the full inbox, and on an empty one. The table has their medians, and the median of each round's ratio.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Seconds that each run is measured.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Messages in the backlog. It must outlast all runs on the full inbox together.
    #[arg(long, default_value_t = 600_000)]
    backlog: usize,
    /// Where the broker keeps its files. The database servers use TMPDIR.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ExpiryPart {
    /// The bytes of a row with its indexes.
    Bytes,
    /// The database's CPU time for deleting a row, and the bytes of those rows.
    Cpu,
    /// The consumer's rate on a full inbox whose rows expire, beside its rate on an empty one.
    Rate,
}

#[tokio::main]
pub(crate) async fn compare(options: &ExpiryBenchOptions) -> Result<()> {
    ensure!(matches!(options.engine, None | Some(Postgres | MariaDb)), "--engine must be postgres or mariadb");
    let engines = options.engine.map_or(vec![Postgres, MariaDb], |only| vec![only]);
    let directory = directory(&options.dir)?;
    let broker = Box::pin(DeployedBroker::checkback(directory.path())).await?;
    Box::pin(fill_topic(&broker.name_servers, BACKLOG_TOPIC, options.backlog, None)).await?;
    let bench = ExpiryBench { options, name_servers: &broker.name_servers, directory: directory.path() };
    let mut measurements = Vec::new();
    for engine in engines {
        if options.only != Some(ExpiryPart::Rate) {
            measurements.extend(Box::pin(row_cost::measure(&bench, engine)).await?);
        }
        if matches!(options.only, None | Some(ExpiryPart::Rate)) {
            measurements.extend(Box::pin(rate::measure(&bench, engine)).await?);
        }
    }
    print_table(&measurements)
}

struct ExpiryBench<'a> {
    options: &'a ExpiryBenchOptions,
    name_servers: &'a str,
    directory: &'a Path,
}

impl ExpiryBench<'_> {
    /// Returns the command of a consumer that continues the backlog after its group has handled `handled` messages.
    fn consumer(&self, inbox: &InboxDatabase, handled: i64, seconds: f64) -> Result<Command> {
        let backlog = self.options.backlog.saturating_sub(handled as usize);
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["inbox-service", "--batch", "--metric", "drain-rate", "--database", &inbox.url]);
        command.args(["--name-servers", self.name_servers, "--group", &inbox.group]);
        command.args(["--seconds", &seconds.to_string(), "--backlog", &backlog.to_string()]);
        Ok(command)
    }
}
