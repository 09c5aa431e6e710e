//! `txn-checker compare`, with SQLite and embedded brokers. A new broker stands for one that was restored to an
//! earlier time.

use std::process::Output;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use mq_admin::Admin;
use mq_client::{ClientOptions, Producer, RawClient, TransactionCheck, property};
use mq_protocol::codes::request;
use mq_protocol::drain::{DrainOptions, DrainReport};
use mq_test_support::{equal, eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use sqlx::SqlitePool;
use tempfile::TempDir;
use tokio::process::Command;
use txn_sdk::{
    MarkerOptions, MarkerStore, Message, MessageSet, TRANSACTION_ID_PROPERTY, TransactionId, TxnProducer, Verdict,
};

const GROUP: &str = "orders";
const TOPIC: &str = "ORDER_PAID";

struct ServiceDatabase {
    pool: SqlitePool,
    url: String,
    _directory: TempDir,
}

impl ServiceDatabase {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("shop.db");
        let url = format!("sqlite://{}?mode=rwc", file.display());
        Self { pool: SqlitePool::connect(&url).await.unwrap(), url, _directory: directory }
    }

    /// Commits one transaction, and returns when the broker has its verdict.
    async fn commit(&self, cluster: &Cluster, messages: impl Into<MessageSet>) -> TransactionId {
        let txn = TxnProducer::connect(&cluster.name_servers(), &self.pool, GROUP, [TOPIC]).await.unwrap();
        txn.begin_with(messages).await.unwrap().commit().await.unwrap();
        txn.shutdown().await;
        let newest = sqlx::query_scalar("SELECT max(tx_id) FROM checkback_marker").fetch_one(&self.pool);
        let id: Vec<u8> = newest.await.unwrap();
        TransactionId::try_from(id.as_slice()).unwrap()
    }

    async fn compare(&self, cluster: &Cluster, group: &str) -> Comparison {
        self.compare_with(cluster, group, &[]).await
    }

    async fn compare_with(&self, cluster: &Cluster, group: &str, flags: &[&str]) -> Comparison {
        let since = Timestamp::now() - SignedDuration::from_hours(1);
        let mut command = Command::new(env!("CARGO_BIN_EXE_txn-checker"));
        command.args(["compare", "--group", group, "--database", &self.url, "--since", &since.to_string()]);
        let Output { status, stdout, stderr } =
            command.env("NAMESRV_ADDR", cluster.name_servers()).args(flags).output().await.unwrap();
        let row = |line: &str| {
            let cells: Vec<&str> = line.split('\t').collect();
            format!("{} {} {}", cells[0], cells[3], cells[4])
        };
        let rows = String::from_utf8(stdout).unwrap().lines().map(row).collect();
        Comparison { status: status.code().unwrap(), rows, log: String::from_utf8(stderr).unwrap() }
    }
}

struct Comparison {
    status: i32,
    /// Difference, topic and keys.
    rows: Vec<String>,
    log: String,
}

impl Comparison {
    #[track_caller]
    fn expect(&self, status: i32, rows: &[&str], log: &str) {
        assert_eq!(self.rows, rows, "{}", self.log);
        assert!(self.status == status && self.log.contains(log), "status {}: {}", self.status, self.log);
    }
}

async fn cluster() -> Cluster {
    let cluster = Cluster::start(ClusterOptions::default()).await.unwrap();
    create_topics(&cluster.name_servers(), &[TOPIC], 1).await.unwrap();
    cluster
}

fn paid(order: &'static str) -> Message {
    Message::new(TOPIC, "{}").key(order)
}

/// Sends a half message of a transaction, and maybe its verdict.
async fn send_half(cluster: &Cluster, id: TransactionId, message: Message, verdict: Option<Verdict>) {
    let builder = Producer::builder(cluster.name_servers()).group(GROUP);
    let producer = builder.checker(|_: TransactionCheck| std::future::ready(Verdict::Unknown)).build().await.unwrap();
    let half = producer.send_half(message.property(TRANSACTION_ID_PROPERTY, id.to_string())).await.unwrap();
    if let Some(verdict) = verdict {
        producer.end(&half, verdict).await.unwrap();
    }
    producer.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_transactions_without_all_their_half_messages_are_lost() {
    let (restored, destroyed, database) = (cluster().await, cluster().await, ServiceDatabase::new().await);
    database.commit(&restored, [paid("published"), paid("published too")]).await;
    database.compare(&restored, GROUP).await.expect(0, &[], "0 lost, 0 phantom");

    database.commit(&destroyed, paid("missing")).await;
    let open = database.commit(&destroyed, paid("open")).await;
    send_half(&restored, open, paid("open"), None).await;
    let set = database.commit(&destroyed, [paid("incomplete"), paid("second")]).await;
    let first = paid("incomplete").property(property::SHARED_ID, set.to_string()).property(property::PART, "1/2");
    send_half(&restored, set, first, None).await;
    let rows = ["lost ORDER_PAID missing", "lost ORDER_PAID incomplete"];
    database.compare(&restored, GROUP).await.expect(3, &rows, "Compared 4 committed transactions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn published_messages_without_a_marker_are_phantoms() {
    let (cluster, restored, other_shard) =
        (cluster().await, ServiceDatabase::new().await, ServiceDatabase::new().await);
    restored.commit(&cluster, paid("kept")).await;
    let forgotten = restored.commit(&cluster, paid("forgotten")).await;
    let delete = sqlx::query("DELETE FROM checkback_marker WHERE tx_id = ?").bind(forgotten.as_bytes().to_vec());
    delete.execute(&restored.pool).await.unwrap();
    send_half(&cluster, TransactionId::generate(), paid("rolled-back"), Some(Verdict::Rollback)).await;
    send_half(&cluster, TransactionId::generate(), paid("open"), None).await;
    restored.compare(&cluster, GROUP).await.expect(3, &["phantom ORDER_PAID forgotten"], "0 lost, 1 phantom");
    other_shard.commit(&cluster, paid("elsewhere")).await;
    restored.compare(&cluster, GROUP).await.expect(1, &["phantom ORDER_PAID forgotten"], "name other databases");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn comparison_fails_without_all_the_facts() {
    let (mut cluster, database) = (cluster().await, ServiceDatabase::new().await);
    database.commit(&cluster, paid("published")).await;
    database.compare(&cluster, "odrers").await.expect(1, &[], "no producer group odrers");

    let options = MarkerOptions { retention: Duration::from_secs(1800), ..MarkerOptions::default() };
    let markers = MarkerStore::open(database.pool.clone(), GROUP, options).await.unwrap();
    markers.clean(mq_client::now()).await.unwrap();
    let comparison = database.compare(&cluster, GROUP).await;
    comparison.expect(1, &[], "NOT RELIABLE: markers from before");
    comparison.expect(1, &[], "only what the consumers' tables lack");

    cluster.stop_broker().await.unwrap();
    database.compare(&cluster, GROUP).await.expect(1, &[], "nothing was compared");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_of_a_stopped_broker_name_are_not_called_lost() {
    let first = cluster().await;
    let second = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "second".into();
        config.name_servers.push(first.name_servers());
    });
    let mut second = second.await.unwrap();
    let database = ServiceDatabase::new().await;
    database.commit(&first, paid("published")).await;
    let admin = Admin::new(ClientOptions::new(first.name_servers())).unwrap();
    let master = admin.masters().await.unwrap().into_iter().find(|master| master.name != "second").unwrap();
    let client = RawClient::new(admin.client().clone());
    eventually("the first broker knows the second", async || {
        let command = mq_protocol::command::Command::request(request::GET_CLUSTER_VIEW);
        let view = client.call_broker(&master.address, command, client.request_timeout()).await.unwrap();
        String::from_utf8_lossy(&view.body).contains("second")
    })
    .await;
    second.stop_broker().await.unwrap();
    eventually("the broker is missed", async || admin.brokers_without_master().await.unwrap() == ["second"]).await;
    database.compare(&first, GROUP).await.expect(1, &[], "second has no master");

    Box::pin(admin.remove_lost_broker("second", &master.name)).await.unwrap();
    database.compare(&first, GROUP).await.expect(1, &[], "Keep --since");
    let comparison = database.compare_with(&first, GROUP, &["--ignore-removed", "second"]).await;
    comparison.expect(0, &[], "Removed brokers (second) were not compared");
    comparison.expect(0, &[], "run `mq explain KEY` first");
    let comparison = database.compare_with(&first, GROUP, &["--nameserver", "127.0.0.1:1"]).await;
    comparison.expect(1, &[], "check --nameserver or NAMESRV_ADDR");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_that_a_drain_has_moved_are_not_called_lost() {
    const DELAY: Duration = Duration::from_secs(3600);
    let (successor, destroyed, database) = (cluster().await, cluster().await, ServiceDatabase::new().await);
    let drained = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "drained".into();
        config.name_servers.push(successor.name_servers());
        config.drain_route_refresh = Duration::ZERO;
    });
    let drained = drained.await.unwrap();
    let admin = Admin::new(ClientOptions::new(successor.name_servers())).unwrap();
    eventually("both brokers are registered", async || equal(admin.masters().await.unwrap().len(), 2)).await;
    create_topics(&successor.name_servers(), &[TOPIC, "REMINDER"], 1).await.unwrap();

    database.commit(&drained, paid("rust").delay_from_commit(DELAY)).await;
    // A message of the Go or Python library has the transaction's id only as its message id.
    let id = database.commit(&destroyed, paid("go")).await.to_string().replace('-', "").to_uppercase();
    let producer = Producer::builder(drained.name_servers()).build().await.unwrap();
    producer.send(paid("go").delay(DELAY).property(property::UNIQ_KEY, id)).await.unwrap();
    producer.close().await;

    eventually("the drain starts", async || Box::pin(admin.start_drain("drained", DrainOptions::default())).await)
        .await;
    eventually("the drain ends", async || {
        matching(admin.drain_report("drained").await.unwrap(), DrainReport::is_drained)
    })
    .await;
    eventually("the broker is removed", async || Box::pin(admin.remove_broker("drained")).await).await;
    drained.stop().await.unwrap();
    eventually("one broker remains", async || equal(admin.masters().await.unwrap().len(), 1)).await;
    let rows = ["lost ORDER_PAID missing", "moved ORDER_PAID rust", "moved ORDER_PAID go"];
    database.compare_with(&successor, GROUP, &["--ignore-removed", "drained"]).await.expect(3, &rows[1..], "0 lost");

    let id = database.commit(&destroyed, paid("missing").delay_from_commit(DELAY)).await;
    let forwarded = Message::new("REMINDER", "{}").delay(DELAY).property(TRANSACTION_ID_PROPERTY, id.to_string());
    let producer = Producer::builder(successor.name_servers()).build().await.unwrap();
    producer.send(forwarded).await.unwrap();
    producer.close().await;
    database.compare_with(&successor, GROUP, &["--ignore-removed", "drained"]).await.expect(3, &rows, "1 lost");
}
