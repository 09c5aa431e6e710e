//! One checker with a file of databases. The tests play a service of the SQL contract on SQLite.

use std::process::Command;

use jiff::{SignedDuration, Timestamp};
use mq_admin::Admin;
use mq_client::{ClientOptions, Message, Producer, property};
use mq_test_support::eventually;
use mq_testkit::checker::CheckerProcess;
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use sqlx::SqlitePool;
use tempfile::TempDir;
use txn_sdk::{MarkerOptions, MarkerStore, TransactionId};

const TOPIC: &str = "ORDER_PAID";
/// Sets the check interval to an hour, so that no periodic check runs during a test.
const NO_INTERVAL: &str = "transactionCheckInterval=3600000\n";
const UNREACHABLE: &str = "jdbc:postgresql://127.0.0.1:1/shop?user=shop";

struct Shop {
    cluster: Cluster,
    directory: TempDir,
    sender: Producer,
}

impl Shop {
    async fn start() -> Self {
        let options = ClusterOptions { configuration: NO_INTERVAL.to_owned(), ..ClusterOptions::default() };
        let cluster = Cluster::start(options).await.unwrap();
        create_topics(&cluster.name_servers(), &[TOPIC], 1).await.unwrap();
        let sender = Producer::builder(cluster.name_servers()).group("sender").build().await.unwrap();
        Self { cluster, directory: tempfile::tempdir().unwrap(), sender }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn url(&self, name: &str) -> String {
        format!("sqlite://{}?mode=rwc", self.path(name))
    }

    async fn database(&self, name: &str) -> SqlitePool {
        let pool = SqlitePool::connect(&self.url(name)).await.unwrap();
        Box::pin(MarkerStore::open(pool.clone(), "orders", MarkerOptions::default())).await.unwrap();
        pool
    }

    async fn original_and_copy(&self) -> (SqlitePool, SqlitePool) {
        let original = self.database("original").await;
        sqlx::query("VACUUM INTO ?").bind(self.path("copy")).execute(&original).await.unwrap();
        (original, self.database("copy").await)
    }

    fn checker(&self, urls: &[&str]) -> CheckerProcess {
        let section = |url: &&str| format!("[[database]]\nurl = '{url}'\ngroups = ['orders', 'refunds']\n");
        let file = self.path("checker.toml");
        std::fs::write(&file, urls.iter().map(section).collect::<String>()).unwrap();
        let names = self.cluster.name_servers();
        let mut checker =
            CheckerProcess::new(self.directory.path(), &["--config", &file, "--nameserver", &names]).unwrap();
        checker.spawn().unwrap();
        checker
    }

    /// Commits a marker, sends its half message, and returns the message's key.
    async fn publish(&self, pool: &SqlitePool, group: &'static str) -> String {
        let id = TransactionId::generate();
        let insert = sqlx::query("INSERT INTO checkback_marker VALUES (?, ?, ?, 1, 0, ?, '')");
        insert.bind(id.as_bytes().to_vec()).bind(group).bind(TOPIC).bind(id.born().0).execute(pool).await.unwrap();
        let database: String =
            sqlx::query_scalar("SELECT lower(hex(id)) FROM checkback_database").fetch_one(pool).await.unwrap();
        let half = Message::new(TOPIC, "paid")
            .key(id.to_string())
            .property(property::SDK_TRANSACTION, id.to_string())
            .property(property::SDK_DATABASE, database)
            .property(property::TRANSACTION_PREPARED, "true")
            .property(property::PRODUCER_GROUP, group)
            .property(property::CHECKER_GROUP, group);
        self.sender.send(half).await.unwrap();
        id.to_string()
    }

    async fn expect_published(&self, key: &str) {
        let admin = Admin::new(ClientOptions::new(self.cluster.name_servers())).unwrap();
        let is_published = async || admin.messages_by_key(TOPIC, key, false).await.is_ok_and(|found| found.len() == 1);
        eventually("the message is published", is_published).await;
    }
}

/// Runs the program to its end. Returns whether it has succeeded, and its log.
fn run(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_txn-checker")).args(arguments).output().unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn database_that_is_down_delays_no_other() {
    let shop = Shop::start().await;
    let pools = [shop.database("a").await, shop.database("b").await];
    let checker = shop.checker(&[UNREACHABLE, &shop.url("a"), &shop.url("b")]);
    for pool in &pools {
        for group in ["orders", "refunds"] {
            shop.expect_published(&shop.publish(pool, group).await).await;
        }
    }
    assert!(!checker.is_ready());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_is_rejected_until_it_has_a_new_identity() {
    let shop = Shop::start().await;
    let (original, copy) = shop.original_and_copy().await;
    let checker = shop.checker(&[&shop.url("original"), &shop.url("copy")]);
    eventually("the copy is reported", async || checker.log().contains("has the same id")).await;
    assert!(!checker.is_ready());
    let open = [shop.publish(&original, "orders").await, shop.publish(&copy, "orders").await];

    assert!(run(&["new-identity", "--database", &shop.url("copy")]).0);
    for key in &open {
        shop.expect_published(key).await;
    }
    shop.expect_published(&shop.publish(&copy, "orders").await).await;

    let since = (Timestamp::now() - SignedDuration::from_hours(1)).to_string();
    let file = shop.path("checker.toml");
    let names = shop.cluster.name_servers();
    let (agrees, log) =
        run(&["compare", "--config", &file, "--group", "orders", "--since", &since, "--nameserver", &names]);
    assert!(agrees && log.contains("Compared 3 committed"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_that_was_never_reached_loses_no_message() {
    let shop = Shop::start().await;
    let (original, copy) = shop.original_and_copy().await;
    let key = shop.publish(&copy, "orders").await;
    // The checker waits for a database that lacks this table.
    sqlx::query("ALTER TABLE checkback_schema RENAME TO hidden").execute(&copy).await.unwrap();
    let _checker = shop.checker(&[&shop.url("original"), &shop.url("copy")]);
    eventually("the original has a tombstone", async || {
        sqlx::query("SELECT 1 FROM checkback_marker").fetch_optional(&original).await.unwrap().is_some()
    })
    .await;
    assert!(run(&["new-identity", "--database", &shop.url("copy")]).0);
    sqlx::query("ALTER TABLE hidden RENAME TO checkback_schema").execute(&copy).await.unwrap();
    shop.expect_published(&key).await;
}

#[test]
fn wrong_file_is_rejected_without_its_password() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (text, expected) in [
        ("[[database]]\nuri = 'mysql://shop:hunter2@host'", "line 2: unknown field `uri`"),
        ("database = 'mysql://shop:hunter2@host'", "line 1: invalid type"),
        ("[[database]]\ngroups = ['orders']", "database-1: give it either url or url_env"),
        ("[[database]]\nurl_env = 'mysql://shop:hunter2@host'", "is not set"),
        ("[[database]]\nurl = 'jdbc:postgresql://a/shop?channelBinding=require'", "use sslmode=verify-full"),
        ("[[database]]\nurl = 'postgres://shop:hunter2@a/shop?channel_binding=require'", "use sslmode=verify-full"),
        ("[[database]]\nurl = 'jdbc:postgresql://a/shop?sslfactory=shop.Factory&password=hunter2'", "sslrootcert="),
        ("[[database]]\nurl = 'jdbc:mysql://a/shop?trustCertificateKeyStoreUrl=file:hunter2'", "serverSslCert="),
        ("[[database]]\nurl = 'jdbc:mariadb://a/shop?trustStore=ca&trustStorePassword=hunter2'", "serverSslCert="),
        ("[[database]]\nurl = 'jdbc:mysql://a/shop?clientCertificateKeyStoreUrl=file:key'", "ssl-cert and ssl-key"),
        ("[[database]]\nurl = 'jdbc:mysql://a/shop?tlsVersions=TLSv1.3'", "tls_version"),
        ("[[database]]\nurl = 'jdbc:mysql://a,b/shop?password=hunter2'", "name one host"),
    ] {
        std::fs::write(file.path(), text).unwrap();
        let (has_succeeded, log) = run(&["--config", file.path().to_str().unwrap()]);
        assert!(!has_succeeded && log.contains(expected) && !log.contains("hunter2"), "{log}");
    }
}
