//! The connections that relays open to many databases of one PostgreSQL server.

use std::collections::BTreeSet;
use std::io::Write;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mq_test_support::{equal, eventually};
use mq_testkit::cluster::Cluster;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use sqlx::{Connection, PgConnection};
use tempfile::TempDir;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::task::AbortOnDropHandle;
use txn_sdk::migrations;

use crate::fixture::{ConfigFile, Relay, execute, expect_published, insert_row, start_cluster};

const SOCKET: &str = ".s.PGSQL.5432";

struct Shards {
    server: DatabaseServer,
    names: Vec<String>,
    /// The keys of all inserted rows.
    keys: Vec<String>,
}

impl Shards {
    async fn start(count: usize) -> Self {
        let server = DatabaseServer::start(DatabaseKind::Postgres, &[("max_connections", "100")]).unwrap();
        let names = (0..count).map(|index| format!("shard_{index}")).collect();
        let shards = Self { server, names, keys: Vec::new() };
        let mut template = shards.connect("template1").await;
        for migration in migrations::ALL {
            execute(&mut template, migration.postgres).await;
        }
        for name in &shards.names {
            execute(&mut template, &format!("CREATE DATABASE {name}")).await;
        }
        shards
    }

    /// Unlike a pool, this does not retry if the server has too many connections.
    async fn connect(&self, database: &str) -> PgConnection {
        Box::pin(PgConnection::connect(&self.server.url(Some(database)))).await.unwrap()
    }

    /// Inserts a row into each database on a new connection, and returns those connections.
    async fn publish(&mut self) -> Vec<PgConnection> {
        let mut connections = Vec::new();
        for name in &self.names {
            let key = format!("order-{}", self.keys.len());
            let mut connection = self.connect(name).await;
            insert_row(&mut connection, &key).await;
            self.keys.push(key);
            connections.push(connection);
        }
        connections
    }
}

/// A relay of all shards, behind a proxy that counts its connections. The server's own count is too high at times, because a
/// session ends a moment after its socket.
struct CountedRelay {
    _relay: Relay,
    peak: Arc<AtomicUsize>,
    _proxy: AbortOnDropHandle<()>,
    _config: ConfigFile,
    _directory: TempDir,
}

impl CountedRelay {
    fn spawn(name: &str, cluster: &Cluster, shards: &Shards, flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(directory.path().join(SOCKET)).unwrap();
        let server_socket = format!("{}/{SOCKET}", shards.server.url(None).split_once("host=").unwrap().1);
        let peak = Arc::<AtomicUsize>::default();
        let proxy = AbortOnDropHandle::new(tokio::spawn(forward(listener, server_socket, peak.clone())));

        let options = format!("host={}&application_name={name}", directory.path().display());
        let urls = shards.names.iter().map(|database| format!("postgres://root@localhost/{database}?{options}"));
        let config = ConfigFile::new(&Vec::from_iter(urls));
        let mut arguments = vec!["--config", config.path.as_str()];
        arguments.extend(flags);
        let relay = Relay::spawn(&cluster.name_servers(), &arguments);
        Self { _relay: relay, peak, _proxy: proxy, _config: config, _directory: directory }
    }

    /// Returns the most connections that were open at one time.
    fn peak(&self) -> usize {
        self.peak.load(Ordering::Relaxed)
    }
}

async fn forward(listener: UnixListener, server_socket: String, peak: Arc<AtomicUsize>) {
    let mut open = Vec::new();
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        open.push(std::os::unix::net::UnixStream::from(client.as_fd().try_clone_to_owned().unwrap()));
        // An empty write fails as soon as the client has closed its socket. The forwarding task may notice that later.
        open.retain_mut(|socket| matches!(socket.write(&[]), Ok(0)));
        peak.fetch_max(open.len(), Ordering::Relaxed);
        let mut server = UnixStream::connect(&server_socket).await.unwrap();
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
    }
}

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn two_relays_on_twenty_databases_leave_connections_to_the_service() {
        const DATABASES: usize = 20;
        const DEFAULT_LIMIT: usize = DATABASES + 4;
        const SINGLE_CONNECTIONS: &str = "SELECT application_name || ' ' || datname FROM pg_stat_activity
            WHERE application_name LIKE 'relay-%' GROUP BY application_name, datname HAVING count(*) = 1";
        let cluster = start_cluster("").await;
        let mut shards = Shards::start(DATABASES).await;
        shards.publish().await;
        let relays = ["relay-1", "relay-2"].map(|name| CountedRelay::spawn(name, &cluster, &shards, &[]));
        eventually("both relays have connected", async || relays.iter().all(|relay| relay.peak() >= DATABASES)).await;
        let mut service = shards.publish().await;
        expect_published(&cluster, &shards.keys).await;

        // A poll that meets the renewal of a lease opens a second connection for a few seconds. So the databases need not have one
        // each at the same moment.
        let mut single = BTreeSet::new();
        eventually("each relay has one connection to each idle database", async || {
            let found: Vec<String> = sqlx::query_scalar(SINGLE_CONNECTIONS).fetch_all(&mut service[0]).await.unwrap();
            single.extend(found);
            equal(single.len(), relays.len() * DATABASES)
        })
        .await;
        for relay in &relays {
            assert!(relay.peak() <= DEFAULT_LIMIT, "{} connections", relay.peak());
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn databases_take_turns_under_a_low_limit() {
        let cluster = start_cluster("").await;
        let mut shards = Shards::start(5).await;
        shards.publish().await;
        let relay = CountedRelay::spawn("relay", &cluster, &shards, &["--max-connections", "2"]);
        expect_published(&cluster, &shards.keys).await;
        shards.publish().await;
        expect_published(&cluster, &shards.keys).await;
        assert!(relay.peak() <= 2, "{} connections", relay.peak());
    }
}
