//! The program's life cycle and its log, with SQLite and an embedded broker.

use std::process::Command;

use mq_net::Probe;
use mq_test_support::{TIMEOUT, eventually};
use mq_testkit::child::LoggedChild;
use mq_testkit::cluster::{Cluster, ClusterOptions, UserTable};
use mq_testkit::process::free_ports;
use sqlx::{AssertSqlSafe, SqlitePool};
use tempfile::TempDir;
use txn_sdk::migrations::V1;

const PASSWORD: &str = "never-in-the-log";
const NO_NAME_SERVER: &str = "127.0.0.1:1";

/// A checker that has been started, and need not be ready.
struct Program {
    child: LoggedChild,
    listen: String,
    _directory: TempDir,
}

impl Program {
    fn start(database: &str, name_servers: &str, flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [port] = free_ports().unwrap();
        let listen = format!("127.0.0.1:{port}");
        let mut command = Command::new(env!("CARGO_BIN_EXE_txn-checker"));
        command.current_dir(directory.path()).env("CHECKBACK_DATABASE", database);
        command.args(["--group", "orders", "--log-level", "debug"]).args(flags);
        command.args(["--nameserver", name_servers, "--listen", &listen]);
        let mut child = LoggedChild::new("txn-checker", directory.path().join("checker.log"));
        child.start(&mut command, TIMEOUT, |_| Ok(true)).unwrap();
        Self { child, listen, _directory: directory }
    }

    fn on_sqlite(cluster: &Cluster) -> Self {
        Self::start("sqlite://shop.db?mode=rwc", &cluster.name_servers(), &["--create-tables"])
    }

    async fn probe(&self, probe: Probe) -> Result<(), String> {
        probe.send(&self.listen).await.map_err(|error| error.to_string())?
    }

    async fn wait_for_log(&self, text: &str) {
        eventually(text, async || Some(self.child.log()).filter(|log| log.contains(text))).await;
    }

    fn expect_clean_stop(&mut self) {
        assert_eq!(self.child.stop().unwrap().code(), Some(0), "{}", self.child.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn becomes_ready_when_its_broker_appears_and_stops_on_sigterm() {
    let mut cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    cluster.stop_broker().await.unwrap();
    let mut checker = Program::on_sqlite(&cluster);
    eventually("it waits for a broker", async || {
        checker.probe(Probe::Ready).await.is_err_and(|reason| reason.contains("a broker is not connected"))
    })
    .await;
    cluster.restart().await.unwrap();
    eventually("it is ready", async || checker.probe(Probe::Ready).await).await;
    checker.expect_clean_stop();
}

/// The Helm chart applies its users only after the checkers' pods are ready.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stays_alive_while_it_is_denied() {
    let options = ClusterOptions { users: Some(UserTable::default()), ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await.unwrap();
    let mut checker = Program::on_sqlite(&cluster);
    checker.wait_for_log("the checker is denied").await;
    checker.probe(Probe::Live).await.unwrap();
    checker.probe(Probe::Ready).await.unwrap_err();
    checker.expect_clean_stop();
}

#[tokio::test]
async fn log_never_has_the_password() {
    for (scheme, rest, error) in [
        ("postgres", "localhost/shop?host=/no/such/directory", "the database is unavailable"),
        ("mysql", "localhost/shop?socket=/no/such/socket", "the database is unavailable"),
        ("postgresql+asyncpg", "localhost/shop?host=/no/such/directory", "the database is unavailable"),
        ("mysql+pymysql", "localhost/shop?socket=/no/such/socket", "the database is unavailable"),
        ("sqlite+aiosqlite", "localhost/shop", "the database URL must begin with"),
        ("postgres", "localhost:no-port/shop", "the database URL is malformed"),
        ("oracle", "localhost/shop", "the database URL must begin with"),
    ] {
        let checker = Program::start(&format!("{scheme}://shop:{PASSWORD}@{rest}"), NO_NAME_SERVER, &[]);
        checker.wait_for_log(error).await;
        let log = checker.child.log();
        assert!(!log.contains(PASSWORD), "{log}");
    }
}

/// Returns the output of `txn-checker schema`. `None`: it has failed.
fn schema(arguments: &str) -> Option<String> {
    let output =
        Command::new(env!("CARGO_BIN_EXE_txn-checker")).arg("schema").args(arguments.split(' ')).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
fn schema_prints_the_named_migration() {
    for (arguments, expected) in [
        ("postgres", Some(V1.postgres.to_owned())),
        ("mysql --version 1 --goose", Some(format!("-- +goose Up\n{}", V1.mysql))),
        ("postgres --version 0", None),
        ("postgres --version 1000", None),
    ] {
        assert_eq!(schema(arguments), expected, "{arguments}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_for_the_migration_that_its_log_advises() {
    let cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}/shop.db?mode=rwc", directory.path().display());
    let checker = Program::start(&url, &cluster.name_servers(), &[]);
    checker.wait_for_log("`txn-checker schema sqlite`").await;
    checker.probe(Probe::Ready).await.unwrap_err();
    let pool = SqlitePool::connect(&url).await.unwrap();
    let tables: i64 = sqlx::query_scalar("SELECT count(*) FROM sqlite_schema").fetch_one(&pool).await.unwrap();
    assert_eq!(tables, 0);
    sqlx::raw_sql(AssertSqlSafe(schema("sqlite").unwrap())).execute(&pool).await.unwrap();
    eventually("it is ready", async || checker.probe(Probe::Ready).await).await;
}
