//! `txn`: a service's transactions with their messages, end to end. Each row of a table compares two ways to publish on
//! the same database server, and only the cases that the rows need are run.

pub(super) mod backlog;
pub(super) mod case;
pub(super) mod database;
pub(super) mod deployment;
pub(super) mod measurement;
pub(super) mod pacer;
pub(crate) mod service;
mod table;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, ValueEnum};
use mq_bench::measurement::print_table;

use self::table::{ComparisonRow, TxnTable};

pub(super) const TOPIC: &str = "ORDER_PAID";

#[derive(Args)]
pub(crate) struct TxnBenchOptions {
    /// Measures only this table.
    #[arg(long, value_name = "TABLE")]
    only: Option<TxnTable>,
    /// Runs of each case. The table has their medians, and the median of each round's ratio.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Seconds that each run is measured.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Seconds of load before each run of the Rust service, in which its workers open their connections.
    #[arg(long, default_value_t = 1.5)]
    warmup: f64,
    /// Seconds of load before each run of the Java service, in which its JVM compiles.
    #[arg(long, default_value_t = 30.0)]
    java_warmup: f64,
    /// The number of concurrent transactions.
    #[arg(long, default_value_t = 64)]
    workers: usize,
    /// Transactions a second when latency is measured.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Where SQLite and the brokers keep their files. PostgreSQL and MariaDB use TMPDIR.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

impl TxnBenchOptions {
    fn includes(&self, table: TxnTable) -> bool {
        self.only.is_none_or(|only| only == table)
    }
}

#[tokio::main]
pub(crate) async fn compare(options: &TxnBenchOptions) -> Result<()> {
    let tables = TxnTable::value_variants().iter().filter(|table| options.includes(**table));
    let rows: Vec<_> = tables.flat_map(|table| table.rows()).collect();
    let cases = rows.iter().flat_map(ComparisonRow::cases).collect();
    let runs = measurement::measure_all(&cases, options).await?;
    let measurements: Vec<_> = rows.iter().map(|row| row.measurement(&runs, options)).collect();
    print_table(&measurements)
}
