//! The processes of one way to publish in `languages`: a service, its broker and perhaps a checker.
//! Every run ends with a comparison of the database's rows and the consumer's messages.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_bench::usage;
use mq_testkit::checker::CheckerProcess;
use sqlx::PgPool;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::LanguagesBenchOptions;
use super::run::ObservedRun;
use super::service::{Load, SpringService};
use crate::bench::servers::directory;
use crate::bench::txn::case::DatabaseEngine;
use crate::bench::txn::deployment::{DeployedBroker, DeployedDatabase};

const GROUP: &str = "bench-orders";
/// Each run has a range of this many order ids.
const ORDERS_PER_RUN: u64 = 1 << 32;
const TABLES: &str = "CREATE TABLE orders (id BIGINT PRIMARY KEY, amount BIGINT NOT NULL);
                      CREATE TABLE check_table (transaction_id TEXT PRIMARY KEY)";

/// The PostgreSQL server of both contenders, with their table of orders.
pub(super) struct OrderTable {
    pool: PgPool,
    database: DeployedDatabase,
    last_first_id: u64,
}

impl OrderTable {
    pub(super) async fn start(directory: &Path) -> Result<Self> {
        let database = DeployedDatabase::start(DatabaseEngine::Postgres, directory).await?;
        let pool = PgPool::connect(&database.url).await?;
        sqlx::raw_sql(TABLES).execute(&pool).await?;
        Ok(Self { pool, database, last_first_id: 0 })
    }

    /// Returns an id above those of all earlier runs.
    fn next_first_id(&mut self) -> u64 {
        self.last_first_id += ORDERS_PER_RUN;
        self.last_first_id
    }

    async fn ids_from(&self, first_id: u64) -> Result<Vec<u64>> {
        let select = sqlx::query_scalar("SELECT id FROM orders WHERE id >= $1");
        let ids: Vec<i64> = select.bind(first_id as i64).fetch_all(&self.pool).await?;
        Ok(ids.into_iter().map(|id| id as u64).collect())
    }

    /// Fails if a message has arrived whose order has no row.
    async fn check_messages(&self, arrivals: &HashMap<u64, u64>) -> Result<()> {
        let ids: Vec<i64> = arrivals.keys().map(|id| *id as i64).collect();
        let select = sqlx::query_scalar("SELECT count(*) FROM orders WHERE id = ANY($1)");
        let rows: i64 = select.bind(ids).fetch_one(&self.pool).await?;
        ensure!(rows as usize == arrivals.len(), "only {rows} of {} messages have a row", arrivals.len());
        Ok(())
    }

    async fn process_ids(&self) -> Result<Vec<u32>> {
        let pids: Vec<i32> = sqlx::query_scalar("SELECT pid FROM pg_stat_activity").fetch_all(&self.pool).await?;
        Ok(pids.into_iter().map(i32::unsigned_abs).collect())
    }
}

/// The checker's totals since its start.
struct MarkerReads {
    count: f64,
    micros: f64,
}

pub(super) struct Contender {
    service: SpringService,
    checker: Option<CheckerProcess>,
    broker: DeployedBroker,
    _directory: TempDir,
}

impl Contender {
    pub(super) async fn checkback(orders: &OrderTable, options: &LanguagesBenchOptions) -> Result<Self> {
        let directory = directory(&options.dir)?;
        let broker = DeployedBroker::checkback(directory.path()).await?;
        let database = orders.database.url.as_str();
        let name_servers = broker.name_servers.as_str();
        let arguments = ["--group", GROUP, "--create-tables", "--database", database, "--nameserver", name_servers];
        let mut checker = CheckerProcess::new(directory.path(), &arguments)?;
        checker.start()?;
        Self::start(directory, broker, Some(checker), orders, options).await
    }

    /// `settings` has lines of its broker.conf.
    pub(super) async fn apache(orders: &OrderTable, options: &LanguagesBenchOptions, settings: &str) -> Result<Self> {
        let directory = directory(&options.dir)?;
        let broker = DeployedBroker::apache(directory.path(), settings).await?;
        Self::start(directory, broker, None, orders, options).await
    }

    async fn start(
        directory: TempDir,
        broker: DeployedBroker,
        checker: Option<CheckerProcess>,
        orders: &OrderTable,
        options: &LanguagesBenchOptions,
    ) -> Result<Self> {
        let profile = if checker.is_some() { "starter" } else { "check-table" };
        let address = orders.database.url.rsplit_once('@').context("the database's URL has no user")?.1;
        let service_arguments = [
            format!("--spring.profiles.active={profile}"),
            format!("--bench.database={address}"),
            format!("--bench.name-server={}", broker.name_servers),
            format!("--bench.group={GROUP}"),
            format!("--bench.workers={}", options.workers),
        ];
        let service = SpringService::start(directory.path(), &service_arguments).await?;
        Ok(Self { service, checker, broker, _directory: directory })
    }

    pub(super) fn name(&self) -> &'static str {
        if self.checker.is_some() { "our starter" } else { "the check table on Apache" }
    }

    pub(super) async fn run(&mut self, table: &mut OrderTable, load: Load) -> Result<ObservedRun> {
        let first_id = table.next_first_id();
        let reads_before = self.marker_reads().await?;
        self.service.start_load(first_id, load).await?;
        let begin = self.service.read_event("begin").await?;
        let before = self.cpu_by_process(table).await?;
        let end = self.service.read_event("end").await?;
        let after = self.cpu_by_process(table).await?;
        let orders = self.service.read_orders().await?;

        let rows = table.ids_from(first_id).await?;
        ensure!(
            rows.len() == orders.len(),
            "the service reports {} commits, but {} rows exist",
            orders.len(),
            rows.len()
        );
        let arrivals = self.broker.reader.take_arrivals(&rows).await?;
        table.check_messages(&arrivals).await?;
        let cpu = std::array::from_fn(|index| cpu_between(&before[index], &after[index]));
        let reads = reads_before.zip(self.marker_reads().await?);
        let marker_read_ms =
            reads.map(|(before, after)| (after.micros - before.micros) / (after.count - before.count) / 1000.0);
        Ok(ObservedRun { window: begin..end, orders, arrivals, cpu, marker_read_ms })
    }

    #[allow(clippy::disallowed_types, reason = "measurements use raw sockets, and are not shipped")]
    async fn marker_reads(&self) -> Result<Option<MarkerReads>> {
        let Some(checker) = &self.checker else { return Ok(None) };
        let mut stream = tokio::net::TcpStream::connect(checker.listen).await?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let value = |name: &str| {
            let found = text.lines().find_map(|line| line.strip_prefix(name)?.rsplit_once(' ')?.1.parse::<f64>().ok());
            found.with_context(|| format!("the checker has no metric {name}"))
        };
        Ok(Some(MarkerReads {
            count: value("txn_checker_reads_total")?,
            micros: value("txn_checker_read_microseconds_total")?,
        }))
    }

    /// Returns the CPU time by process id, in the order of `PROCESSES`.
    async fn cpu_by_process(&self, table: &OrderTable) -> Result<[HashMap<u32, Duration>; 5]> {
        let service = cpu_of([self.service.process_id()?]);
        let broker = cpu_of([self.broker.process_id()?]);
        let checker = cpu_of(self.checker.as_ref().and_then(CheckerProcess::process_id));
        let consumer = cpu_of([std::process::id()]);
        Ok([service, broker, checker, cpu_of(table.process_ids().await?), consumer])
    }
}

/// Leaves out a process that has ended, as PostgreSQL's workers do.
fn cpu_of(pids: impl IntoIterator<Item = u32>) -> HashMap<u32, Duration> {
    pids.into_iter().filter_map(|pid| Some((pid, usage::cpu(&[pid]).ok()?))).collect()
}

fn cpu_between(before: &HashMap<u32, Duration>, after: &HashMap<u32, Duration>) -> Duration {
    after.iter().map(|(pid, cpu)| cpu.saturating_sub(before.get(pid).copied().unwrap_or_default())).sum()
}
