//! The servers of `txn`, `inbox`, `expiry`, `languages` and `orders`: a database and a broker that both sync to disk.
//! A message counts as published when the broker's consumer has received it.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mq_client::{ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer, ReceivedMessage};
use mq_testkit::cluster::TestNameServer;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, Connection, MySqlConnection, PgConnection};

use super::TOPIC;
use super::case::DatabaseEngine;
use super::pacer::unix_micros;
use crate::servers::{ApacheServer, BenchmarkServer, CheckbackServer};

pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The body of the first message, which belongs to no transaction.
const PROBE_ORDER: u64 = 0;
pub(crate) const OUTBOX_IS_EMPTY: &str = "SELECT NOT EXISTS (SELECT FROM checkback_outbox)";
/// A condition is tried rarely, because its query counts as the database's CPU time.
const CONDITION_INTERVAL: Duration = Duration::from_millis(100);
const CONDITION_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct DeployedDatabase {
    pub(crate) engine: DatabaseEngine,
    pub(crate) url: String,
    server: Option<DatabaseServer>,
}

impl DeployedDatabase {
    /// The servers keep their durable defaults. They are reached by TCP without TLS, because JDBC cannot use a Unix socket.
    pub(crate) async fn start(engine: DatabaseEngine, directory: &Path) -> Result<Self> {
        match engine {
            DatabaseEngine::Sqlite => {
                Ok(Self { engine, url: format!("sqlite://{}", directory.join("shop.db").display()), server: None })
            }
            DatabaseEngine::Postgres => {
                // `inbox` and `orders` read the times of commits.
                let settings = [("ssl", "off"), ("track_commit_timestamp", "on")];
                let server = DatabaseServer::start_with_tcp(DatabaseKind::Postgres, &settings)?;
                let mut admin = PgConnection::connect(&server.url(None)).await?;
                sqlx::raw_sql("ALTER ROLE root PASSWORD 'bench'").execute(&mut admin).await?;
                Ok(Self { engine, url: server.tcp_url("root:bench", "postgres"), server: Some(server) })
            }
            DatabaseEngine::MariaDb | DatabaseEngine::MySql => {
                let kind = if engine == DatabaseEngine::MySql { DatabaseKind::MySql } else { DatabaseKind::MariaDb };
                let server = DatabaseServer::start_with_tcp(kind, &[])?;
                let mut admin = MySqlConnection::connect(&server.url(None)).await?;
                sqlx::raw_sql("CREATE DATABASE shop").execute(&mut admin).await?;
                Ok(Self { engine, url: server.tcp_url("root", "shop") + "?ssl-mode=disabled", server: Some(server) })
            }
        }
    }

    pub(crate) fn process_id(&self) -> Result<u32> {
        self.server.as_ref().and_then(DatabaseServer::process_id).context("the database has no server")
    }

    /// Does PostgreSQL's deferred work now, because it would otherwise slow down a later run. Other engines are left alone.
    pub(crate) async fn vacuum(&self) -> Result<()> {
        if self.engine == DatabaseEngine::Postgres {
            let mut connection = PgConnection::connect(&self.url).await?;
            for statement in ["VACUUM", "CHECKPOINT"] {
                sqlx::raw_sql(statement).execute(&mut connection).await?;
            }
        }
        Ok(())
    }

    /// Creates an empty database beside this one, and returns its URL.
    pub(crate) async fn create_empty(&self, name: &str) -> Result<String> {
        let (location, _) = self.url.rsplit_once('/').context("the URL names no database")?;
        let create = sqlx::raw_sql(AssertSqlSafe(format!("CREATE DATABASE {name}")));
        match self.engine {
            DatabaseEngine::Sqlite => Ok(format!("{location}/{name}.db")),
            DatabaseEngine::Postgres => {
                create.execute(&mut PgConnection::connect(&self.url).await?).await?;
                Ok(format!("{location}/{name}"))
            }
            DatabaseEngine::MariaDb | DatabaseEngine::MySql => {
                create.execute(&mut MySqlConnection::connect(&self.url).await?).await?;
                Ok(format!("{location}/{name}?ssl-mode=disabled"))
            }
        }
    }
}

/// Waits until this query returns true.
pub(crate) async fn wait_for_condition(connection: &mut PgConnection, query: &str) -> Result<()> {
    let deadline = Instant::now() + CONDITION_TIMEOUT;
    loop {
        let is_met: bool = sqlx::query_scalar(AssertSqlSafe(query.to_owned())).fetch_one(&mut *connection).await?;
        if is_met {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "`{query}` is still false after {CONDITION_TIMEOUT:?}");
        tokio::time::sleep(CONDITION_INTERVAL).await;
    }
}

/// A running broker, with the consumer that reads its messages.
pub(crate) struct DeployedBroker {
    pub(crate) name_servers: String,
    pub(crate) reader: ArrivalRecorder,
    server: Box<dyn BenchmarkServer>,
    /// Apache's broker has no name server in its process.
    _namesrv: Option<TestNameServer>,
}

impl DeployedBroker {
    pub(crate) async fn checkback(directory: &Path) -> Result<Self> {
        let server = CheckbackServer::new(directory, "SYNC_FLUSH")?;
        Box::pin(Self::start(server.name_server().to_string(), Box::new(server), None)).await
    }

    /// `settings` has further lines of its broker.conf.
    pub(crate) async fn apache(directory: &Path, settings: &str) -> Result<Self> {
        let namesrv = TestNameServer::start().await?;
        let server = ApacheServer::new(directory, "SYNC_FLUSH")?.with_settings(settings).registered_at(namesrv.address);
        Self::start(namesrv.address.to_string(), Box::new(server), Some(namesrv)).await
    }

    async fn start(
        name_servers: String,
        mut server: Box<dyn BenchmarkServer>,
        namesrv: Option<TestNameServer>,
    ) -> Result<Self> {
        server.start()?;
        let reader = ArrivalRecorder::start(&name_servers).await?;
        Ok(Self { name_servers, reader, server, _namesrv: namesrv })
    }

    pub(crate) fn process_id(&self) -> Result<u32> {
        self.server.process_id()
    }
}

/// Returns the order's id, which is the first word of a body.
fn order_in(body: &[u8]) -> Option<u64> {
    std::str::from_utf8(body).ok()?.split(' ').next()?.parse().ok()
}

/// Consumes all messages, and records when each order arrived.
pub(crate) struct ArrivalRecorder {
    arrivals: Arc<Mutex<HashMap<u64, u64>>>,
    _consumer: PushConsumer,
}

impl ArrivalRecorder {
    /// Returns when a first message has arrived, which shows that the topic exists and its queues are read.
    async fn start(name_servers: &str) -> Result<Self> {
        let arrivals: Arc<Mutex<HashMap<u64, u64>>> = Arc::default();
        let producer = Producer::builder(name_servers).group("bench-first").build().await?;
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = producer.send(Message::new(TOPIC, PROBE_ORDER.to_string())).await {
            ensure!(Instant::now() < deadline, "the broker takes no message: {error}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let seen = arrivals.clone();
        let consumer = PushConsumer::builder(name_servers)
            .group("bench-reader")
            .subscribe(TOPIC, Filter::all())
            .consume_from(ConsumeFrom::First)
            .options(|options| options.batch = 32)
            .concurrent(move |batch: Vec<ReceivedMessage>| {
                let now = unix_micros();
                let orders = batch.iter().filter_map(|message| order_in(&message.body));
                let mut seen = seen.lock();
                for order in orders {
                    seen.entry(order).or_insert(now);
                }
                std::future::ready(ConsumeAction::Ack)
            })
            .start()
            .await?;
        while !arrivals.lock().contains_key(&PROBE_ORDER) {
            ensure!(Instant::now() < deadline, "the reader gets nothing");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Self { arrivals, _consumer: consumer })
    }

    /// Waits for these orders. Returns every order that has arrived since the last call, with its Unix time in microseconds.
    pub(crate) async fn take_arrivals(&self, ids: &[u64]) -> Result<HashMap<u64, u64>> {
        let deadline = Instant::now() + TIMEOUT;
        let mut missing = ids.to_vec();
        loop {
            {
                let mut arrivals = self.arrivals.lock();
                missing.retain(|id| !arrivals.contains_key(id));
                if missing.is_empty() {
                    arrivals.remove(&PROBE_ORDER);
                    return Ok(std::mem::take(&mut *arrivals));
                }
            }
            if Instant::now() > deadline {
                bail!("{} of {} committed orders were not published within {TIMEOUT:?}", missing.len(), ids.len());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
