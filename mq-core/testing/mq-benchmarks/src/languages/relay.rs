//! Measures `mq relay` without a service: what two idle relays ask of PostgreSQL, and how much dead rows slow one down.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use mq_bench::measurement::Measurement;
use mq_bench::statistics::alternating_order;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::postgres_counter::CountingProxy;
use mq_testkit::relay::RelayProcess;
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use tokio::time::{Instant, sleep};

use super::LanguagesBenchOptions;
use crate::servers::directory;
use crate::txn::TOPIC;
use crate::txn::deployment::DeployedBroker;
use crate::txn::pacer::unix_micros;

/// A relay has reached its longest interval between polls well within this time after its last row.
const BACKOFF_TIME: Duration = Duration::from_secs(3);

pub(super) async fn measure(options: &LanguagesBenchOptions) -> Result<Vec<Measurement>> {
    let directory = directory(&options.dir)?;
    let server = DatabaseServer::start(DatabaseKind::Postgres, &[])?;
    let broker = Box::pin(DeployedBroker::checkback(directory.path())).await?;
    let mut bench = RelayBench { options, server, broker, directory: directory.path(), next_id: 1 };
    let mut rows = Vec::from(Box::pin(bench.measure_idle()).await?);
    rows.push(Box::pin(bench.measure_drain()).await?);
    Ok(rows)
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
