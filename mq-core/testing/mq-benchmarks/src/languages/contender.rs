//! The processes of one way to publish in `languages`: a service, its database server, its broker and perhaps a relay.
//! Every run ends with a comparison of the database's rows and the consumer's messages.

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_bench::usage;
use mq_testkit::apache::jvm;
use mq_testkit::process::workspace;
use mq_testkit::relay::RelayProcess;
use sqlx::PgPool;
use tempfile::TempDir;

use super::run::ObservedRun;
use super::service::{Load, MeasuredService};
use crate::servers::directory;
use crate::txn::case::DatabaseEngine;
use crate::txn::deployment::{DeployedBroker, DeployedDatabase};

const GROUP: &str = "bench-orders";
/// Each run has a range of this many order ids.
const ORDERS_PER_RUN: u64 = 1 << 32;
const TABLES: &str = "CREATE TABLE orders (id BIGINT PRIMARY KEY, amount BIGINT NOT NULL);
                      CREATE TABLE check_table (transaction_id TEXT PRIMARY KEY)";
/// Lines of Apache's broker.conf.
/// - With `SYNC_FLUSH` each verdict blocks a thread, and the default has few of them.
/// - By default it rejects a send that has queued for 200 ms, and drops a verdict that has queued for 3 s.
/// - The last three stop the threads that spin while it is idle, which would take a core from our runs. Verdicts then stay in
///   a partial batch, and a checkback would publish their messages again. So checkbacks are off.
const APACHE_TUNED: &str = "endTransactionThreadPoolNums=64\n\
    waitTimeMillsInSendQueue=3000\nwaitTimeMillsInTransactionQueue=120000\n\
    transactionMetricFlushInterval=200\ntransactionOpBatchInterval=86400000\ntimerFlushIntervalMs=86400000\n\
    transactionCheckInterval=86400000\n";

#[derive(Clone, Copy, Debug)]
pub(super) enum Language {
    Python,
    Spring,
}

/// Where a contender's library, broker and relay come from.
#[derive(Clone, Copy)]
pub(super) enum Stack {
    Checkback,
    /// The official Java producer with a check table, on Apache's broker.
    Apache,
}

impl Stack {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Checkback => "Checkback",
            Self::Apache => "the check table on Apache",
        }
    }
}

/// Each contender has its own database server, so that the server's CPU time is that contender's alone.
pub(super) struct Contender {
    pub(super) stack: Stack,
    service: MeasuredService,
    relay: Option<RelayProcess>,
    broker: DeployedBroker,
    pool: PgPool,
    database: DeployedDatabase,
    last_first_id: u64,
    _directory: TempDir,
}

impl Contender {
    pub(super) async fn start(language: Language, stack: Stack, workers: u16, parent: &Path) -> Result<Self> {
        let directory = directory(parent)?;
        let path = directory.path();
        let database = Box::pin(DeployedDatabase::start(DatabaseEngine::Postgres, path)).await?;
        let pool = PgPool::connect(&database.url).await?;
        sqlx::raw_sql(TABLES).execute(&pool).await?;
        let broker = match stack {
            Stack::Checkback => DeployedBroker::checkback(path).await?,
            Stack::Apache => Box::pin(DeployedBroker::apache(path, APACHE_TUNED)).await?,
        };

        let url = database.url.as_str();
        let name_servers = broker.name_servers.as_str();
        let arguments = ["--group", GROUP, "--create-tables", "--database", url, "--namesrv", name_servers];
        let mut relay = match stack {
            Stack::Checkback => Some(RelayProcess::new(path, &arguments)?),
            Stack::Apache => None,
        };
        if let Some(relay) = &mut relay {
            relay.start()?;
        }
        let command = match language {
            Language::Python => python_command(url, workers),
            Language::Spring => spring_command(stack, url, &broker, workers, path)?,
        };
        let service = MeasuredService::start(command).await?;
        Ok(Self { stack, service, relay, broker, pool, database, last_first_id: 0, _directory: directory })
    }

    pub(super) async fn run(&mut self, load: Load) -> Result<ObservedRun> {
        self.last_first_id += ORDERS_PER_RUN;
        self.service.start_load(self.last_first_id, load).await?;
        let begin = self.service.read_event("begin").await?;
        let before = self.cpu_by_process()?;
        let end = self.service.read_event("end").await?;
        let after = self.cpu_by_process()?;
        let orders = self.service.read_orders().await?;

        let rows = self.ids_of_last_run().await?;
        ensure!(
            rows.len() == orders.len(),
            "the service reports {} commits, but {} rows exist",
            orders.len(),
            rows.len()
        );
        let arrivals = self.broker.reader.take_arrivals(&rows).await?;
        self.check_messages(&arrivals).await?;
        let cpu = std::array::from_fn(|index| after[index].saturating_sub(before[index]));
        Ok(ObservedRun { window: begin..end, orders, arrivals, cpu })
    }

    async fn ids_of_last_run(&self) -> Result<Vec<u64>> {
        let select = sqlx::query_scalar("SELECT id FROM orders WHERE id >= $1");
        let ids: Vec<i64> = select.bind(self.last_first_id as i64).fetch_all(&self.pool).await?;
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

    /// Returns the CPU times in the order of `PROCESSES`.
    fn cpu_by_process(&self) -> Result<[Duration; 4]> {
        Ok([
            usage::cpu(&[self.service.process_id()?])?,
            usage::cpu_with_children(self.database.process_id()?)?,
            usage::cpu(&[self.broker.process_id()?])?,
            usage::cpu(self.relay.as_ref().and_then(RelayProcess::process_id).as_slice())?,
        ])
    }
}

fn python_command(url: &str, workers: u16) -> Command {
    let library = workspace().join("txn/clients/python/src");
    let output = workspace().join("target/contract-python");
    let mut command = Command::new(output.join("venv/bin/python"));
    command.arg(workspace().join("mq-core/testing/mq-benchmarks/programs/python/order_load.py"));
    command.env("PYTHONPATH", library).env("PYTHONPYCACHEPREFIX", output.join("bytecode"));
    command.args([url, GROUP]).arg(workers.to_string());
    command
}

/// Linux's autogroup scheduling shares the cores among sessions, and each of PostgreSQL's backends has its own. In the servers'
/// session, a service's 64 threads would leave them a small part of one share.
fn in_own_session(program: &Command) -> Command {
    let mut command = Command::new("setsid");
    command.arg(program.get_program()).args(program.get_args());
    command
}

/// The JVM keeps its files in `home`.
fn spring_command(stack: Stack, url: &str, broker: &DeployedBroker, workers: u16, home: &Path) -> Result<Command> {
    let jar = workspace().join("target/bench-spring/bench-spring.jar");
    ensure!(jar.exists(), "{} is not there: `make bench ARGS=languages` builds it", jar.display());
    let profile = if matches!(stack, Stack::Apache) { "check-table" } else { "starter" };
    let address = url.rsplit_once('@').context("the database's URL has no user")?.1;
    let mut command = in_own_session(&jvm(home));
    command.args(["-Xms512m", "-Xmx512m", "-jar"]).arg(jar).args([
        format!("--spring.profiles.active={profile}"),
        format!("--bench.database={address}"),
        format!("--bench.name-server={}", broker.name_servers),
        format!("--bench.group={GROUP}"),
        format!("--bench.workers={workers}"),
    ]);
    Ok(command)
}
