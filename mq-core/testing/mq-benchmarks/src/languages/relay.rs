//! Measures `mq relay` without a service: what idle relays cost, how much dead rows slow one down, and whether it keeps up
//! with many writers.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_admin::Admin;
use mq_bench::measurement::Measurement;
use mq_bench::statistics::{alternating_order, median};
use mq_bench::usage;
use mq_client::ClientOptions;
use mq_protocol::body::{TopicConfig, perm};
use mq_test_support::try_eventually;
use mq_testkit::cluster::create_topics;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::postgres_counter::CountingProxy;
use mq_testkit::programs::system_program;
use mq_testkit::relay::RelayProcess;
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use tokio::time::{Instant, sleep};

use super::{LanguagesBenchOptions, LanguagesPart};
use crate::servers::directory;
use crate::txn::TOPIC;
use crate::txn::deployment::{DeployedBroker, OUTBOX_IS_EMPTY, wait_for_condition};
use crate::txn::pacer::unix_micros;

/// A relay has reached its longest interval between polls well within this time after its last row.
const BACKOFF_TIME: Duration = Duration::from_secs(3);
const WRITERS: u32 = 64;
/// No consumer reads this topic.
const WRITERS_TOPIC: &str = "WRITTEN";
const ORDER_KEYS: u32 = 10_000;
const COUNT_COMMITTED_AND_WAITING: &str =
    "SELECT (SELECT count(*) FROM orders), (SELECT count(*) FROM checkback_outbox)";

pub(super) async fn measure(part: LanguagesPart, options: &LanguagesBenchOptions) -> Result<Vec<Measurement>> {
    let directory = directory(&options.dir)?;
    let server = DatabaseServer::start(DatabaseKind::Postgres, &[])?;
    let broker = Box::pin(DeployedBroker::checkback(directory.path())).await?;
    let mut bench = RelayBench { options, server, broker, directory: directory.path(), next_id: 1 };
    match part {
        LanguagesPart::RelayShare => Box::pin(bench.measure_share()).await,
        LanguagesPart::RelayTopics => Ok(vec![Box::pin(bench.measure_topics()).await?]),
        _ => {
            let mut rows = Vec::from(Box::pin(bench.measure_idle()).await?);
            rows.push(Box::pin(bench.measure_drain()).await?);
            Ok(rows)
        }
    }
}

struct RelayBench<'a> {
    options: &'a LanguagesBenchOptions,
    server: DatabaseServer,
    broker: DeployedBroker,
    directory: &'a Path,
    /// The body of the next row.
    next_id: u64,
}

impl RelayBench<'_> {
    async fn measure_idle(&mut self) -> Result<[Measurement; 2]> {
        let url = self.create_database("idle").await?;
        let proxy = CountingProxy::start(&url, &[])?;
        let _relays = [self.start_relay(&proxy.url)?, self.start_relay(&proxy.url)?];
        // Only a relay that leads polls the table.
        self.publish(&mut connect(&url).await?, 1).await?;
        sleep(BACKOFF_TIME).await;

        proxy.take_counts();
        let began = Instant::now();
        sleep(Duration::try_from_secs_f64(self.options.seconds * f64::from(self.options.runs))?).await;
        let seconds = began.elapsed().as_secs_f64();
        let [_, statements, round_trips] = proxy.take_counts().map(|count| count as f64 / seconds);
        Ok([
            Measurement::new("two idle relays: round trips/s", round_trips),
            Measurement::new("two idle relays: statements/s", statements),
        ])
    }

    /// A snapshot keeps dead rows only in its own database, so both tables can share the server.
    async fn measure_drain(&mut self) -> Result<Measurement> {
        let LanguagesBenchOptions { runs, backlog, dead_rows, .. } = *self.options;
        let urls = [self.create_database("aged").await?, self.create_database("fresh").await?];
        let mut snapshot = connect(&urls[0]).await?;
        execute(&mut snapshot, &["BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1"]).await?;
        let insert = insert_statement(1, dead_rows);
        let statements = [insert.as_str(), "DELETE FROM checkback_outbox", "VACUUM ANALYZE", "CHECKPOINT"];
        execute(&mut connect(&urls[0]).await?, &statements).await?;

        let mut rates = [Vec::new(), Vec::new()];
        for turn in alternating_order(runs.into(), urls.len()) {
            let mut connection = connect(&urls[turn]).await?;
            execute(&mut connection, &["VACUUM checkback_outbox"]).await?;
            // A relay only runs in its own turn, because its polls of the dead rows would slow the other one down.
            let mut relay = self.start_relay(&urls[turn])?;
            self.publish(&mut connection, 1).await?;
            let rate = backlog as f64 / self.publish(&mut connection, backlog).await?;
            relay.stop()?;
            eprintln!("relay, {} table: {rate:.0}/s", ["aged", "fresh"][turn]);
            rates[turn].push(rate);
        }
        execute(&mut snapshot, &["COMMIT"]).await?;
        let case = format!("relay, backlog of {backlog} after {dead_rows} rows under an open snapshot");
        Ok(Measurement::paired(format!("{case}: messages/s; beside a fresh table"), &rates[0], &rates[1]))
    }

    /// pgbench, the relay, the broker and PostgreSQL all start in this process's session. But each of PostgreSQL's backends
    /// begins its own, so Linux's autogroup scheduling, where it applies, gives each as much weight as all the others together.
    async fn measure_share(&self) -> Result<Vec<Measurement>> {
        let url = self.create_database("writers").await?;
        let mut connection = connect(&url).await?;
        execute(&mut connection, &["CREATE TABLE orders (id BIGSERIAL PRIMARY KEY, amount BIGINT NOT NULL)"]).await?;
        Box::pin(create_topics(&self.broker.name_servers, &[WRITERS_TOPIC], 8)).await?;
        let _relay = self.start_relay(&url)?;
        // Only a relay that leads polls the table.
        execute(&mut connection, &[insert_statement(0, 1).as_str()]).await?;

        let cases = [("without order keys".to_owned(), "NULL"), (format!("on {ORDER_KEYS} order keys"), ":key")];
        let mut counts = [Vec::new(), Vec::new()];
        for turn in alternating_order(self.options.runs.into(), cases.len()) {
            let (case, order_key) = &cases[turn];
            wait_for_condition(&mut connection, OUTBOX_IS_EMPTY).await?;
            execute(&mut connection, &["TRUNCATE orders", "VACUUM", "CHECKPOINT"]).await?;
            let (committed, waiting) = Box::pin(self.run_writers(&url, order_key, &mut connection)).await?;
            eprintln!("relay, {WRITERS} writers {case}: {waiting} of {committed} rows wait");
            counts[turn].push((committed as f64, waiting as f64));
        }
        let mut rows = Vec::new();
        for ((case, _), counts) in cases.iter().zip(counts) {
            let share = median(counts.iter().map(|(committed, waiting)| 100.0 * (committed - waiting) / committed));
            let rate = median(counts.iter().map(|(committed, _)| committed / self.options.writer_seconds as f64));
            rows.push(Measurement::new(format!("relay, {WRITERS} writers {case}: published share, %"), share));
            rows.push(Measurement::new(format!("relay, {WRITERS} writers {case}: commits/s"), rate));
        }
        Ok(rows)
    }

    /// Returns how many rows were committed, and how many of them still wait. `order_key` is an expression of pgbench.
    async fn run_writers(&self, url: &str, order_key: &str, connection: &mut PgConnection) -> Result<(i64, i64)> {
        let script = self.directory.join("writer.sql");
        let statements = format!(
            "\\set key random(1, {ORDER_KEYS})
             BEGIN;
             INSERT INTO orders (amount) VALUES (100);
             INSERT INTO checkback_outbox (topic, body_text, order_key) VALUES ('{WRITERS_TOPIC}', repeat('x', 256), {order_key});
             COMMIT;"
        );
        std::fs::write(&script, statements)?;
        let seconds = self.options.writer_seconds;
        let mut command = tokio::process::Command::new(system_program("pgbench")?);
        // The writers are killed after the count, because the relay would catch up while they disconnect.
        command.args([format!("--client={WRITERS}"), format!("--time={}", seconds + 60)]);
        command.args(["--no-vacuum", "--protocol=prepared", "--file"]).arg(&script).arg(url);
        let mut pgbench = command.stdout(Stdio::null()).kill_on_drop(true).spawn().context("pgbench does not start")?;
        wait_for_condition(connection, "SELECT EXISTS (SELECT FROM orders)").await?;
        sleep(Duration::from_secs(seconds)).await;
        let counts: (i64, i64) = sqlx::query_as(COUNT_COMMITTED_AND_WAITING).fetch_one(&mut *connection).await?;
        ensure!(pgbench.try_wait()?.is_none(), "pgbench has ended early");
        pgbench.kill().await?;
        Ok(counts)
    }

    /// Both relays idle at the same time, each on its own database.
    async fn measure_topics(&self) -> Result<Measurement> {
        let LanguagesBenchOptions { topics, idle_seconds, .. } = *self.options;
        let admin = Admin::new(ClientOptions::new(self.broker.name_servers.as_str()))?;
        let configs = (1..=topics).map(|number| TopicConfig::new(format!("IDLE_{number}"), 1, perm::READ_WRITE));
        Box::pin(admin.put_topics(configs.collect())).await?;
        let last = format!("IDLE_{topics}");
        Box::pin(try_eventually("the name server knows the topics", async || admin.route(&last).await)).await?;

        let mut relays = Vec::new();
        for count in [topics, topics / 10] {
            let url = self.create_database(&format!("topics_{count}")).await?;
            relays.push(self.start_relay(&url)?);
            let insert = format!(
                "INSERT INTO checkback_outbox (topic, body_text) SELECT 'IDLE_' || number, 'x' FROM generate_series(1, {count}) number"
            );
            let mut connection = connect(&url).await?;
            execute(&mut connection, &[insert.as_str()]).await?;
            wait_for_condition(&mut connection, OUTBOX_IS_EMPTY).await?;
        }
        sleep(BACKOFF_TIME).await;

        let cpu = |index: usize| usage::cpu(relays[index].process_id().as_slice());
        let before = [cpu(0)?, cpu(1)?];
        sleep(Duration::from_secs(idle_seconds)).await;
        let used = [cpu(0)? - before[0], cpu(1)? - before[1]];
        let [many, few] = used.map(|time| time.as_secs_f64() * 1e3 / idle_seconds as f64);
        let name = format!("an idle relay with {topics} topics: CPU, ms/s; beside {} topics", topics / 10);
        Ok(Measurement::new(name, many).with_reference(few))
    }

    /// Returns the URL of a new database with the SDK's tables.
    async fn create_database(&self, name: &str) -> Result<String> {
        let create = format!("CREATE DATABASE {name}");
        execute(&mut connect(&self.server.url(None)).await?, &[create.as_str()]).await?;
        let url = self.server.url(Some(name));
        self.start_relay(&url)?.stop()?;
        Ok(url)
    }

    fn start_relay(&self, url: &str) -> Result<RelayProcess> {
        let arguments = ["--create-tables", "--database", url, "--namesrv", self.broker.name_servers.as_str()];
        let mut relay = RelayProcess::new(self.directory, &arguments)?;
        relay.start()?;
        Ok(relay)
    }

    /// Inserts rows in one transaction, and returns the seconds from its commit until the consumer has all of them.
    async fn publish(&mut self, connection: &mut PgConnection, count: u64) -> Result<f64> {
        let ids = Vec::from_iter(self.next_id..self.next_id + count);
        execute(connection, &[insert_statement(self.next_id, count).as_str()]).await?;
        let committed = unix_micros();
        self.next_id += count;
        let arrivals = self.broker.reader.take_arrivals(&ids).await?;
        let last_arrival = arrivals.into_values().max().context("no row was inserted")?;
        Ok(last_arrival.saturating_sub(committed) as f64 / 1e6)
    }
}

fn insert_statement(first_id: u64, count: u64) -> String {
    format!(
        "INSERT INTO checkback_outbox (topic, body)
         SELECT '{TOPIC}', convert_to(number::text, 'UTF8') FROM generate_series({first_id}, {}) number",
        first_id + count - 1
    )
}

async fn connect(url: &str) -> Result<PgConnection> {
    Ok(Box::pin(PgConnection::connect(url)).await?)
}

/// Sends each statement on its own, as VACUUM requires.
async fn execute(connection: &mut PgConnection, statements: &[&str]) -> Result<()> {
    for &sql in statements {
        let result = sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).execute(&mut *connection).await;
        result.with_context(|| sql.to_owned())?;
    }
    Ok(())
}
