//! One relay with a file of databases, on SQLite.

use jiff::{SignedDuration, Timestamp};
use mq_client::{Message, UnixMillis, property};
use mq_test_support::eventually;
use mq_testkit::cluster::{Cluster, FAST};
use txn_sdk::TransactionId;

use crate::fixture::{
    ConfigFile, GROUP, Relay, ServiceDatabase, TOPIC, execute, expect_published, insert_row, insert_rows, run,
    send_half, start_cluster,
};

/// The hash of [`GROUP`] in `checkback_marker`.
const GROUP_ID: i64 = 0x1c16_8adb;
const UNREACHABLE: &str = "jdbc:postgresql://127.0.0.1:1/shop?user=shop";

/// Starts a broker that sends checkbacks often, and parks no half message.
async fn checking_cluster() -> Cluster {
    start_cluster(&format!("{FAST}transactionCheckMax=1000000\n")).await
}

/// Leaves a committed marker and an open half message, as a relay does that dies before its verdict.
async fn commit_without_verdict(cluster: &Cluster, database: &ServiceDatabase, key: &'static str) {
    // The transaction is past every deadline, so a checkback fences it off wherever its marker is missing.
    let id = TransactionId::born_at(UnixMillis(mq_client::now().0 - 300_000));
    let insert = sqlx::query("INSERT INTO checkback_marker (group_id, state, tx_id, topic) VALUES (?, 1, ?, ?)");
    insert.bind(GROUP_ID).bind(id.as_bytes().to_vec()).bind(TOPIC).execute(&database.pool).await.unwrap();
    let database_id: String =
        sqlx::query_scalar("SELECT lower(hex(id)) FROM checkback_database").fetch_one(&database.pool).await.unwrap();
    let message = Message::new(TOPIC, "paid").key(key).property(property::SDK_DATABASE, database_id);
    send_half(cluster, id, message, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn database_that_is_down_delays_no_other() {
    let cluster = checking_cluster().await;
    let shop = ServiceDatabase::new().await;
    let billing = ServiceDatabase::new().await;
    insert_rows(&shop.pool, "producer_group, message_keys", "('orders', 'order'), ('refunds', 'refund')").await;
    insert_rows(&billing.pool, "message_keys", "('invoice')").await;
    commit_without_verdict(&cluster, &shop, "open").await;
    let config = format!(
        "[[database]]\nurl = '{UNREACHABLE}'\ngroups = ['orders']\n\
         [[database]]\nurl = '{}'\ngroups = ['orders', 'refunds']\n\
         [[database]]\nurl = '{}'\nname = 'billing'\n",
        shop.url, billing.url
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), config).unwrap();

    let relay = Relay::spawn(&cluster.name_servers(), &["--config", file.path().to_str().unwrap()]);
    expect_published(&cluster, &["order", "refund", "invoice", "open"]).await;
    let health =
        [r#"txn_relay_database_up{database="database-1"} 0"#, r#"txn_relay_database_up{database="billing"} 1"#];
    relay.wait_for_metrics(&health).await;
    assert!(!relay.process.is_ready());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_is_rejected_until_it_has_a_new_identity() {
    let cluster = checking_cluster().await;
    let name_servers = cluster.name_servers();
    let original = ServiceDatabase::new().await;
    let copy = original.copy().await;
    let config = ConfigFile::new(&[&original.url, &copy.url]);
    let relay = Relay::spawn(&name_servers, &["--config", &config.path]);
    relay.wait_for_log("has the same id").await;
    assert!(!relay.process.is_ready());
    commit_without_verdict(&cluster, &original, "open-in-original").await;
    commit_without_verdict(&cluster, &copy, "open-in-copy").await;

    run("outbox", &["new-identity", "--database", &copy.url]).await.expect(0, "");
    insert_row(&original.pool, "row-of-original").await;
    insert_row(&copy.pool, "row-of-copy").await;
    expect_published(&cluster, &["open-in-original", "open-in-copy", "row-of-original", "row-of-copy"]).await;
    relay.wait_until_ready().await;

    let since = (Timestamp::now() - SignedDuration::from_hours(1)).to_string();
    let compare =
        ["compare", "--config", &config.path, "--group", GROUP, "--since", &since, "--namesrv", &name_servers];
    run("outbox", &compare).await.expect(0, "Compared 4 committed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_that_was_never_reached_loses_no_message() {
    let cluster = checking_cluster().await;
    let original = ServiceDatabase::new().await;
    let copy = original.copy().await;
    commit_without_verdict(&cluster, &copy, "open").await;
    // The relay waits for a database that lacks this table.
    execute(&copy.pool, "ALTER TABLE checkback_schema RENAME TO hidden").await;
    let config = ConfigFile::new(&[&original.url, &copy.url]);
    let _relay = Relay::spawn(&cluster.name_servers(), &["--config", &config.path]);
    eventually("the original has a tombstone", async || {
        sqlx::query("SELECT 1 FROM checkback_marker").fetch_optional(&original.pool).await.unwrap().is_some()
    })
    .await;
    run("outbox", &["new-identity", "--database", &copy.url]).await.expect(0, "");
    execute(&copy.pool, "ALTER TABLE hidden RENAME TO checkback_schema").await;
    expect_published(&cluster, &["open"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_of_a_copy_warns_when_it_rolls_back_a_message_of_the_original() {
    let cluster = checking_cluster().await;
    let original = ServiceDatabase::new().await;
    let copy = original.copy().await;
    commit_without_verdict(&cluster, &original, "paid").await;
    let relay = Relay::spawn(&cluster.name_servers(), &["--database", &copy.url, "--group", GROUP]);
    relay.wait_for_log("check that no copy of the database uses this producer group").await;
}

#[tokio::test]
async fn wrong_file_is_rejected_without_its_password() {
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
        ("[[database]]\nurl = 'jdbc:mysql://a,b:no-port/shop?password=hunter2'", "check its hosts"),
    ] {
        std::fs::write(file.path(), text).unwrap();
        let output = run("relay", &["--config", file.path().to_str().unwrap()]).await;
        output.expect(1, expected);
        assert!(!output.stderr.contains("hunter2"), "{output:?}");
    }
}
