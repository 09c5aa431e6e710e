//! The relay's flags, its life cycle and its log.

use mq_net::Probe;
use mq_test_support::{eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions, UserTable};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use txn_sdk::migrations::{self, V1, V2};

use crate::fixture::{ProgramOutput, Relay, ServiceDatabase, execute, run, start_cluster};

const PASSWORD: &str = "never-in-the-log";
const NO_NAME_SERVER: &str = "127.0.0.1:1";

async fn probe(relay: &Relay) -> ProgramOutput {
    run("probe", &["ready", &relay.process.listen.to_string()]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn becomes_ready_when_its_broker_appears() {
    let mut cluster = start_cluster("").await;
    cluster.stop_broker().await.unwrap();
    let database = ServiceDatabase::without_tables();
    let mut relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url, "--create-tables"]);
    let lacks_broker = |output: &ProgramOutput| output.status == Some(1) && output.stderr.contains("no broker");
    eventually("it waits for a broker", async || matching(probe(&relay).await, lacks_broker)).await;
    cluster.restart().await.unwrap();
    eventually("it is ready", async || matching(probe(&relay).await, |output| output.status == Some(0))).await;
    relay.expect_clean_stop();
}

/// The Helm chart applies its users only after the relays' pods are ready.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stays_alive_while_it_is_denied() {
    let options = ClusterOptions { users: Some(UserTable::default()), ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await.unwrap();
    let database = ServiceDatabase::new().await;
    let mut relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    relay.wait_for_log("the relay is denied").await;
    relay.wait_for_log("the database is usable").await;
    Probe::Live.send(&relay.process.listen.to_string()).await.unwrap().unwrap();
    probe(&relay).await.expect(1, "the brokers deny the relay");
    relay.expect_clean_stop();
}

#[tokio::test]
async fn wrong_flags_are_rejected() {
    for (flags, status, error) in [
        ("--config relay.toml --group orders", 2, "cannot be used with"),
        ("--config relay.toml --database sqlite://shop.db", 2, "cannot be used with"),
        ("--config /no/such/file", 1, "cannot use /no/such/file"),
        ("--max-connections 0", 2, "invalid value"),
        ("--group orders", 1, "pass --database or --config"),
    ] {
        run("relay", &Vec::from_iter(flags.split(' '))).await.expect(status, error);
    }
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
        ("mysql", "localhost:3306,localhost:no-port/shop", "the database URL is malformed"),
        ("postgres", &format!("localhost/shop?sslpassword={PASSWORD}"), "option sslpassword"),
        ("postgres", &format!("localhost/shop?host=/no/such/directory&token={PASSWORD}"), "option token"),
        ("oracle", "localhost/shop", "the database URL must begin with"),
    ] {
        let url = format!("{scheme}://shop:{PASSWORD}@{rest}");
        let relay = Relay::spawn(NO_NAME_SERVER, &["--database", &url, "--log-level", "debug"]);
        relay.wait_for_log(error).await;
        assert!(!relay.process.log().contains(PASSWORD));
    }
}

/// Returns the output of `mq outbox schema`. `None`: it has failed.
async fn schema(arguments: &str) -> Option<String> {
    let output = run("outbox", &Vec::from_iter(["schema"].into_iter().chain(arguments.split(' ')))).await;
    (output.status == Some(0)).then_some(output.stdout)
}

#[tokio::test]
async fn schema_prints_the_named_migration_or_all() {
    let all = Vec::from_iter(migrations::ALL.iter().map(|migration| migration.postgres)).join("\n");
    for (arguments, expected) in [
        ("postgres", Some(all)),
        ("postgres --version 2", Some(V2.postgres.to_owned())),
        ("mysql --version 1 --goose", Some(format!("-- +goose Up\n{}", V1.mysql))),
        ("postgres --version 0", None),
        ("postgres --version 1000", None),
    ] {
        assert_eq!(schema(arguments).await, expected, "{arguments}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_for_the_migration_that_its_log_advises() {
    let cluster = start_cluster("").await;
    let database = ServiceDatabase::without_tables();
    let relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    relay.wait_for_log("`mq outbox schema sqlite`").await;
    probe(&relay).await.expect(1, "lacks its tables");
    let tables: i64 = sqlx::query_scalar("SELECT count(*) FROM sqlite_schema").fetch_one(&database.pool).await.unwrap();
    assert_eq!(tables, 0);
    execute(&database.pool, &schema("sqlite").await.unwrap()).await;
    relay.wait_until_ready().await;
}

mod smoke {
    use super::*;

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn exits_on_a_database_that_needs_an_operator() {
        let server = DatabaseServer::start(DatabaseKind::Postgres, &[("fsync", "off")]).unwrap();
        for (url, error) in [
            ("sqlite::memory:".to_owned(), "keep the database in a file"),
            (server.url(None), "might not survive a power cut"),
            (server.url(None).replace("root@", "stranger@"), "role \"stranger\" does not exist"),
        ] {
            run("relay", &["--database", &url, "--create-tables", "--namesrv", NO_NAME_SERVER]).await.expect(1, error);
        }
    }
}
