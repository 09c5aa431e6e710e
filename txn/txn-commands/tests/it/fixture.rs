//! What the tests of the program share: an embedded broker, a service's database on SQLite, and the program itself.

use std::ops::ControlFlow;
use std::process::Output;

use mq_admin::Admin;
use mq_client::{
    ClientOptions, Filter, Message, MessageQueue, Producer, QueueOffset, ReceivedMessage, TransactionCheck, Verdict,
};
use mq_net::Connector;
use mq_test_support::{TIMEOUT, equal, eventually, matching};
use mq_testkit::any_pool::AnyPool;
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use mq_testkit::process::mq_binary;
use mq_testkit::relay::{RelayProcess, write_shards_config};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Executor, SqlitePool};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use txn_sdk::{MarkerOptions, MarkerStore, TRANSACTION_ID_PROPERTY, TransactionId, migrations};

pub(crate) const GROUP: &str = "orders";
pub(crate) const TOPIC: &str = "ORDER_PAID";

/// Starts a broker that has one queue of [`TOPIC`]. `configuration` has lines of a broker.conf.
pub(crate) async fn start_cluster(configuration: &str) -> Cluster {
    let options = ClusterOptions { configuration: configuration.to_owned(), ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await.unwrap();
    create_topics(&cluster.name_servers(), &[TOPIC], 1).await.unwrap();
    cluster
}

/// Waits until [`TOPIC`] has exactly one message for each key, in any order. Returns the messages.
pub(crate) async fn expect_published(cluster: &Cluster, keys: &[impl AsRef<str>]) -> Vec<ReceivedMessage> {
    let mut expected: Vec<&str> = keys.iter().map(AsRef::as_ref).collect();
    expected.sort_unstable();
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    let broker_name = cluster.config().broker_name.clone();
    let queue = MessageQueue { topic: TOPIC.to_owned(), broker_name, queue_id: 0 };
    eventually("the messages are published", async || {
        let mut messages = Vec::new();
        let collect = |message: ReceivedMessage| {
            messages.push(message);
            ControlFlow::Continue(())
        };
        let scanned = Box::pin(admin.scan(&queue, QueueOffset(0), &Filter::all(), u32::MAX, collect)).await;
        scanned.map_err(|error| error.to_string())?;
        let mut found: Vec<&str> = messages.iter().flat_map(ReceivedMessage::keys).collect();
        found.sort_unstable();
        equal(&found, &expected)?;
        Ok::<_, String>(messages)
    })
    .await
}

/// Sends a half message of a transaction of [`GROUP`], and maybe its verdict.
pub(crate) async fn send_half(cluster: &Cluster, id: TransactionId, message: Message, verdict: Option<Verdict>) {
    let builder = Producer::builder(cluster.name_servers()).group(GROUP);
    let producer = builder.checker(|_: TransactionCheck| std::future::ready(Verdict::Unknown)).build().await.unwrap();
    let half = producer.send_half(message.property(TRANSACTION_ID_PROPERTY, id.to_string())).await.unwrap();
    if let Some(verdict) = verdict {
        producer.end(&half, verdict).await.unwrap();
    }
    producer.close().await;
}

pub(crate) async fn execute(database: impl Executor<'_>, sql: &str) {
    let executed = sqlx::raw_sql(AssertSqlSafe(sql)).execute(database).await;
    executed.map(drop).unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// Runs all migrations in the pool's default schema.
pub(crate) async fn create_tables(pool: &AnyPool) {
    for migration in migrations::ALL {
        let sql = match pool {
            AnyPool::Postgres(_) => migration.postgres,
            AnyPool::MySql(_) => migration.mysql,
            AnyPool::Sqlite(_) => migration.sqlite,
        };
        pool.execute(sql).await;
    }
}

/// Inserts outbox rows for [`TOPIC`]. `values` is a list of SQL with the further `columns` of each row: `('a', 1), ('b', 2)`.
pub(crate) async fn insert_rows(database: impl Executor<'_>, columns: &str, values: &str) {
    let rows = format!("SELECT '{TOPIC}', 'paid', * FROM (VALUES {values}) AS given");
    execute(database, &format!("INSERT INTO checkback_outbox (topic, body, {columns}) {rows}")).await;
}

/// Inserts an outbox row of [`GROUP`] and [`TOPIC`].
pub(crate) async fn insert_row(database: impl Executor<'_>, keys: &str) {
    insert_rows(database, "producer_group, message_keys", &format!("('{GROUP}', '{keys}')")).await;
}

pub(crate) struct ServiceDatabase {
    pub(crate) pool: SqlitePool,
    pub(crate) url: String,
    path: String,
    _directory: TempDir,
}

impl ServiceDatabase {
    pub(crate) fn without_tables() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("shop.db").display().to_string();
        let url = format!("sqlite://{path}?mode=rwc");
        Self { pool: SqlitePool::connect_lazy(&url).unwrap(), url, path, _directory: directory }
    }

    /// Creates a database with the tables and an id.
    pub(crate) async fn new() -> Self {
        Self::without_tables().prepare().await
    }

    pub(crate) async fn copy(&self) -> Self {
        let copy = Self::without_tables();
        sqlx::query("VACUUM INTO ?").bind(copy.path.as_str()).execute(&self.pool).await.unwrap();
        copy.prepare().await
    }

    async fn prepare(self) -> Self {
        Box::pin(MarkerStore::open(self.pool.clone(), GROUP, MarkerOptions::default())).await.unwrap();
        self
    }
}

/// A file for `--config`.
pub(crate) struct ConfigFile {
    pub(crate) path: String,
    _directory: TempDir,
}

impl ConfigFile {
    /// Lists these databases, each with [`GROUP`].
    pub(crate) fn new(urls: &[impl AsRef<str>]) -> Self {
        let urls: Vec<String> = urls.iter().map(|url| url.as_ref().to_owned()).collect();
        let directory = tempfile::tempdir().unwrap();
        Self { path: write_shards_config(directory.path(), GROUP, &urls).unwrap(), _directory: directory }
    }
}

/// A relay that has been started, and need not be ready.
pub(crate) struct Relay {
    pub(crate) process: RelayProcess,
    _directory: TempDir,
}

impl Relay {
    pub(crate) fn spawn(name_servers: &str, flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut arguments = vec!["--namesrv", name_servers];
        arguments.extend(flags);
        let mut process = RelayProcess::new(directory.path(), &arguments).unwrap();
        process.spawn().unwrap();
        Self { process, _directory: directory }
    }

    pub(crate) async fn wait_until_ready(&self) {
        eventually("the relay is ready", async || self.process.is_ready()).await;
    }

    pub(crate) async fn wait_for_log(&self, text: &str) {
        eventually(text, async || self.process.log().contains(text)).await;
    }

    /// Waits until `/metrics` has all these lines, and returns the response.
    pub(crate) async fn wait_for_metrics(&self, lines: &[&str]) -> String {
        let has_all = |response: &String| lines.iter().all(|line| response.lines().any(|found| found == *line));
        eventually(lines.join(", "), async || {
            let response = Box::pin(self.get_metrics()).await.map_err(|error| error.to_string())?;
            matching(response, has_all)
        })
        .await
    }

    async fn get_metrics(&self) -> std::io::Result<String> {
        let mut stream = Connector::default().connect(self.process.listen).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    #[track_caller]
    pub(crate) fn expect_clean_stop(&mut self) {
        assert_eq!(self.process.stop().unwrap().code(), Some(0));
    }
}

#[derive(Debug)]
pub(crate) struct ProgramOutput {
    pub(crate) status: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl ProgramOutput {
    pub(crate) async fn of(command: &mut Command) -> Self {
        let output = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await;
        let Output { status, stdout, stderr } = output.expect("the program ends").unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self { status: status.code(), stdout: text(stdout), stderr: text(stderr) }
    }

    /// Checks the exit status, and that the program has printed `text` to either stream.
    #[track_caller]
    pub(crate) fn expect(&self, status: i32, text: &str) {
        let has_text = self.stdout.contains(text) || self.stderr.contains(text);
        assert!(self.status == Some(status) && has_text, "expected status {status} and {text:?}, got {self:?}");
    }

    /// Returns the objects that `--json` has printed. A command that fails early prints nothing.
    pub(crate) fn rows(&self) -> Vec<Value> {
        if self.stdout.is_empty() && self.status != Some(0) {
            return Vec::new();
        }
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Returns these fields of each row, joined by spaces.
    pub(crate) fn fields(&self, names: &[&str]) -> Vec<String> {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let select = |row: &Value| Vec::from_iter(names.iter().map(|name| text(&row[*name]))).join(" ");
        self.rows().iter().map(select).collect()
    }
}

/// Returns a command of `mq`, such as `relay`.
pub(crate) fn mq(subcommand: &str) -> Command {
    let mut command = Command::new(mq_binary().unwrap());
    command.arg(subcommand);
    command
}

/// Runs a command of `mq` to its end.
pub(crate) async fn run(subcommand: &str, arguments: &[&str]) -> ProgramOutput {
    ProgramOutput::of(mq(subcommand).args(arguments)).await
}
