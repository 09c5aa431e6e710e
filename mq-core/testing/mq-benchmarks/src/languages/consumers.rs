//! Measures how fast the consumers in Python, Go and Spring drain a backlog. Each handler inserts one row for each message.
//!
//! Go and Spring run the drivers of the libraries' tests. Python has its own program, because its driver has no pool for psycopg.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use mq_bench::measurement::Measurement;
use mq_bench::statistics::{SamplesByMetric, alternating_order};
use mq_bench::usage;
use mq_client::{Message, Producer};
use mq_testkit::cluster::create_topics;
use mq_testkit::process::workspace;
use mq_testkit::relay::RelayProcess;
use mq_testkit::service::ServiceProcess;
use sqlx::PgPool;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::LanguagesBenchOptions;
use crate::servers::directory;
use crate::txn::case::DatabaseEngine;
use crate::txn::deployment::{DeployedBroker, DeployedDatabase};

const TOPIC: &str = "BACKLOG";
const RATE: &str = "messages/s";
const CPU: &str = "CPU of all processes per message, µs";
const HANDLERS: [&str; 2] = ["single", "batch"];
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Until the consumers have handled this many backlogs, the JVM still compiles them.
const WARMUP_RUNS: usize = 2;
/// A batch handler gets a larger backlog, so that its runs are long enough.
const BATCH_FACTOR: u64 = 8;

pub(super) async fn measure(options: &LanguagesBenchOptions) -> Result<Vec<Measurement>> {
    let mut rows = Vec::new();
    for language in ["python", "go", "spring"] {
        let mut contenders = Vec::new();
        for has_batches in [false, true] {
            let mut contender = Box::pin(ConsumerContender::start(language, has_batches, options)).await?;
            for _ in 0..if language == "spring" { WARMUP_RUNS } else { 0 } {
                Box::pin(contender.run()).await?;
            }
            contenders.push(contender);
        }
        let mut samples = vec![SamplesByMetric::default(); contenders.len()];
        for turn in alternating_order(options.runs.into(), contenders.len()) {
            let (rate, cpu) = Box::pin(contenders[turn].run()).await?;
            eprintln!("{language}, {}: {rate:.0}/s, {cpu:.0} µs", HANDLERS[turn]);
            samples[turn].record(RATE, rate);
            samples[turn].record(CPU, cpu);
        }
        for (handler, samples) in HANDLERS.into_iter().zip(&samples) {
            for metric in [RATE, CPU] {
                rows.push(Measurement::new(format!("{language}, {handler} handler: {metric}"), samples.median(metric)));
            }
        }
    }
    Ok(rows)
}

/// A consumer with its own broker and database server.
struct ConsumerContender {
    service: ServiceProcess,
    consume: &'static str,
    backlog: u64,
    runs: usize,
    broker: DeployedBroker,
    pool: PgPool,
    database: DeployedDatabase,
    _directory: TempDir,
}

impl ConsumerContender {
    async fn start(language: &str, has_batches: bool, options: &LanguagesBenchOptions) -> Result<Self> {
        let directory = directory(&options.dir)?;
        let path = directory.path();
        let database = Box::pin(DeployedDatabase::start(DatabaseEngine::Postgres, path)).await?;
        let pool = PgPool::connect(&database.url).await?;
        sqlx::raw_sql("CREATE TABLE effects (order_key TEXT)").execute(&pool).await?;
        let broker = DeployedBroker::checkback(path).await?;
        let name_servers = broker.name_servers.as_str();
        let shared = ["--group", "bench", "--database", &database.url];
        // The relay runs only to create the tables.
        let arguments = [&shared[..], &["--create-tables", "--namesrv", name_servers]].concat();
        let mut relay = RelayProcess::new(path, &arguments)?;
        relay.start()?;
        relay.stop()?;

        create_topics(name_servers, &[TOPIC], 8).await?;
        let backlog = options.messages * if has_batches { BATCH_FACTOR } else { 1 };
        let producer = Producer::builder(name_servers).build().await?;
        let send = |number: u64| Box::pin(producer.send(Message::new(TOPIC, number.to_string())));
        stream::iter(0..backlog).map(send).buffer_unordered(256).try_for_each(async |_| Ok(())).await?;
        producer.close().await;

        let mut command = driver_command(language)?;
        command.args(shared).args(["--topic", TOPIC, "--broker", &broker.grpc_address()?.to_string()]);
        let service = ServiceProcess::start(command).await;
        let consume = if has_batches { "consume batch=32" } else { "consume" };
        Ok(Self { service, consume, backlog, runs: 0, broker, pool, database, _directory: directory })
    }

    /// Lets a new group drain the backlog. Returns [`RATE`] and [`CPU`], measured from its first effect.
    async fn run(&mut self) -> Result<(f64, f64)> {
        self.runs += 1;
        sqlx::raw_sql("TRUNCATE effects").execute(&self.pool).await?;
        let response = self.service.run(self.consume, &format!("group-{}", self.runs)).await;
        ensure!(response == "done", "the consumer has not started: {response}");
        let first = self.wait_for_effects(1).await?;
        let began = Instant::now();
        let cpu_before = self.cpu()?;
        let total = self.wait_for_effects(self.backlog).await?;
        let messages = (total - first) as f64;
        let result =
            (messages / began.elapsed().as_secs_f64(), (self.cpu()? - cpu_before).as_secs_f64() * 1e6 / messages);
        ensure!(total == self.backlog, "{total} effects exist for {} messages", self.backlog);
        ensure!(self.service.run("close-consumer", "closed").await == "done", "the consumer has not stopped");
        Ok(result)
    }

    async fn wait_for_effects(&self, wanted: u64) -> Result<u64> {
        let deadline = Instant::now() + Duration::from_secs(600);
        loop {
            let count: i64 = sqlx::query_scalar("SELECT count(*) FROM effects").fetch_one(&self.pool).await?;
            if count as u64 >= wanted {
                return Ok(count as u64);
            }
            ensure!(Instant::now() < deadline, "only {count} of {wanted} messages have an effect");
            sleep(POLL_INTERVAL).await;
        }
    }

    fn cpu(&self) -> Result<Duration> {
        let database = usage::cpu_with_children(self.database.process_id()?)?;
        Ok(database + usage::cpu(&[self.service.process_id(), self.broker.process_id()?])?)
    }
}

fn driver_command(language: &str) -> Result<Command> {
    if language == "python" {
        return Ok(super::contender::python_program("consumer.py"));
    }
    let driver = workspace().join(format!("target/contract-{language}/driver"));
    ensure!(driver.exists(), "{} is not there: `make bench ARGS=languages` builds it", driver.display());
    let mut command = Command::new(driver);
    command.args(["--variant", if language == "go" { "pgx" } else { "jdbc" }]);
    // The driver's own options favour a fast start, and these take precedence.
    command.env("_JAVA_OPTIONS", "-XX:TieredStopAtLevel=4");
    Ok(command)
}
