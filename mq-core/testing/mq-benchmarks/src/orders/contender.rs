//! The processes of one way in `orders`: a service, its database server, and for Checkback a broker and a relay.
//!
//! Each language's service takes the flags `--way`, `--database`, `--broker`, `--writers`, `--workers`, `--body-bytes` and `--keys`,
//! as `--name=value`. It creates its peer's tables, and prints `ready`. Then it reads these commands, and prints `done` after each:
//!
//! - `pay COUNT RATE` commits the payments from 0 to COUNT - 1, each with a message. A rate of 0 is full load.
//! - `start` starts the handlers, which insert each order's id into `receipts`.
//! - `stop` stops them, and waits for those that run.
//!
//! A service reports no times. They are those of the commits, which the database records.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use mq_bench::statistics::{maximum, median, percentile};
use mq_bench::usage;
use mq_test_support::{ChunkAction, ChunkSource, Proxy, Upstream};
use mq_testkit::cluster::create_topics;
use mq_testkit::relay::RelayProcess;
use sqlx::{Connection, PgConnection};
use tempfile::TempDir;
use tokio::time::sleep;

use super::{Language, OrdersBenchOptions, Way, Workload};
use crate::languages::service::MeasuredService;
use crate::servers::{BenchmarkServer, CheckbackServer, directory};
use crate::txn::TOPIC;
use crate::txn::case::DatabaseEngine;
use crate::txn::deployment::{DeployedDatabase, OUTBOX_IS_EMPTY, wait_for_condition};

/// `receipts` has no key, so that a second receipt of an order shows.
const TABLES: &str = "CREATE TABLE payments (id BIGINT PRIMARY KEY, cents BIGINT NOT NULL);
                      CREATE TABLE receipts (id BIGINT NOT NULL)";
const COUNT_RECEIPTS: &str = "SELECT count(*), count(DISTINCT payments.id) FROM receipts LEFT JOIN payments USING (id)";
const SELECT_COMMIT_TIMES: &str = "
    SELECT date_part('epoch', pg_xact_commit_timestamp(payments.xmin)), date_part('epoch', pg_xact_commit_timestamp(receipts.xmin))
    FROM payments JOIN receipts USING (id)";
/// Handlers that have just started wait for messages within this time.
const START_TIME: Duration = Duration::from_millis(300);
/// A backlog's rate leaves out this share of the receipts, during which the handlers start.
const RAMP_UP_PERCENT: f64 = 10.0;

/// Each contender has its own servers, so that their CPU time is its alone.
pub(super) struct OrdersContender {
    service: MeasuredService,
    checkback: Option<(RelayProcess, CheckbackServer)>,
    connection: PgConnection,
    _proxy: Option<Proxy>,
    database: DeployedDatabase,
    _directory: TempDir,
}

impl OrdersContender {
    pub(super) async fn start(language: Language, way: Way, options: &OrdersBenchOptions) -> Result<Self> {
        let program = options.programs.join(format!("{language:?}").to_lowercase());
        ensure!(program.exists(), "{} is not there: `make bench ARGS=orders` builds it", program.display());
        let directory = directory(&options.dir)?;
        let database = Box::pin(DeployedDatabase::start(DatabaseEngine::Postgres, directory.path())).await?;
        let mut connection = Box::pin(PgConnection::connect(&database.url)).await?;
        sqlx::raw_sql(TABLES).execute(&mut connection).await?;
        let (url, proxy) = delayed(&database.url, Duration::from_millis(options.database_delay_ms))?;

        let mut command = Command::new(program);
        command.args([
            format!("--way={}", way.to_possible_value().context("the way has no name")?.get_name()),
            format!("--database={url}"),
            format!("--writers={}", options.writers),
            format!("--workers={}", options.workers),
            format!("--body-bytes={}", options.body_bytes),
            format!("--keys={}", options.keys),
        ]);
        let mut checkback = None;
        if !way.is_peer() {
            let mut broker = CheckbackServer::new(directory.path(), "SYNC_FLUSH")?;
            broker.start()?;
            let name_server = broker.name_server().to_string();
            Box::pin(create_topics(&name_server, &[TOPIC], 8)).await?;
            let arguments = ["--create-tables", "--database", url.as_str(), "--namesrv", name_server.as_str()];
            let mut relay = RelayProcess::new(directory.path(), &arguments)?;
            relay.start()?;
            command.arg(format!("--broker={}", broker.grpc_address()?));
            checkback = Some((relay, broker));
        }
        let mut service = MeasuredService::spawn(command)?;
        service.expect_line("ready").await?;
        Ok(Self { service, checkback, connection, _proxy: proxy, database, _directory: directory })
    }

    /// Returns the values that [`Workload::metrics`] names. Fails unless each order has exactly one receipt.
    pub(super) async fn run(&mut self, workload: Workload, count: u32, rate: u16) -> Result<Vec<f64>> {
        let pay = format!("pay {count} {rate}");
        sqlx::raw_sql("TRUNCATE payments, receipts").execute(&mut self.connection).await?;
        let measured_command = if workload == Workload::Backlog {
            self.service.call(&pay).await?;
            if self.checkback.is_some() {
                wait_for_condition(&mut self.connection, OUTBOX_IS_EMPTY).await?;
            }
            self.maintain_database().await?;
            "start"
        } else {
            self.maintain_database().await?;
            self.service.call("start").await?;
            sleep(START_TIME).await;
            pay.as_str()
        };

        let before = self.cpu()?;
        self.service.call(measured_command).await?;
        let is_complete = format!("SELECT count(*) >= {count} FROM receipts");
        wait_for_condition(&mut self.connection, &is_complete).await.context("receipts are missing")?;
        let after = self.cpu()?;
        self.service.call("stop").await?;

        let (receipts, orders): (i64, i64) = sqlx::query_as(COUNT_RECEIPTS).fetch_one(&mut self.connection).await?;
        ensure!(
            receipts == orders && orders == i64::from(count),
            "expected one receipt for each of {count} orders, got {receipts} receipts for {orders} orders"
        );
        let times: Vec<(f64, f64)> = sqlx::query_as(SELECT_COMMIT_TIMES).fetch_all(&mut self.connection).await?;
        let cpu = after.into_iter().zip(before).map(|(after, before)| after.saturating_sub(before));
        Ok(values(workload, &times, cpu.collect()))
    }

    /// A job queue's plans depend on its statistics, and autovacuum would update them only after a minute.
    async fn maintain_database(&mut self) -> Result<()> {
        sqlx::raw_sql("ANALYZE").execute(&mut self.connection).await?;
        Box::pin(self.database.vacuum()).await
    }

    /// Returns the CPU times in the order of [`Workload::metrics`].
    fn cpu(&self) -> Result<Vec<Duration>> {
        let database = usage::cpu_with_children(self.database.process_id()?)?;
        let mut times = vec![database, usage::cpu(&[self.service.process_id()?])?];
        if let Some((relay, broker)) = &self.checkback {
            times.push(usage::cpu(&[broker.process_id()?])?);
            times.push(usage::cpu(relay.process_id().as_slice())?);
        }
        Ok(times)
    }
}

/// `times` has the Unix times in seconds at which each order's payment and its receipt were committed.
fn values(workload: Workload, times: &[(f64, f64)], cpu: Vec<Duration>) -> Vec<f64> {
    let orders = times.len() as f64;
    let payments = times.iter().map(|time| time.0);
    let receipts = || times.iter().map(|time| time.1);
    let end = maximum(receipts());
    let rate = match workload {
        Workload::Live => orders / (end - percentile(payments, 0.0)),
        Workload::Backlog => orders * (1.0 - RAMP_UP_PERCENT / 100.0) / (end - percentile(receipts(), RAMP_UP_PERCENT)),
        Workload::Latency => return vec![median(times.iter().map(|time| (time.1 - time.0) * 1e3))],
    };
    let micros: Vec<f64> = cpu.into_iter().map(|time| time.as_secs_f64() * 1e6 / orders).collect();
    [vec![rate, micros.iter().sum::<f64>()], micros].concat()
}

/// Returns a URL at which each request reaches the database after `delay`, and the proxy that it needs.
fn delayed(url: &str, delay: Duration) -> Result<(String, Option<Proxy>)> {
    if delay.is_zero() {
        return Ok((url.to_owned(), None));
    }
    let address = url.rsplit(['@', '/']).nth(1).context("the database's URL has no address")?;
    let proxy = Proxy::with_filter(Upstream::Tcp(address.parse()?), move || {
        move |source: ChunkSource, _: &mut Vec<u8>| match source {
            ChunkSource::Client => ChunkAction::ForwardAfter(delay),
            ChunkSource::Server => ChunkAction::Forward,
        }
    });
    Ok((url.replace(address, &proxy.address().to_string()), Some(proxy)))
}
