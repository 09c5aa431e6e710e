//! MySQL and MariaDB as production has them: with replicas, several primaries, strict settings and large transactions. Most
//! tests play a service in another language.

use std::sync::Arc;
use std::{
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use mq_client::{Producer, property};
use mq_embedded::{Cluster, ClusterOptions};
use mq_test_support::{TIMEOUT, equal, eventually, workspace};
use mq_testkit::{
    child::LoggedChild,
    database::{DatabaseKind, DatabaseServer},
    process::is_ready_in,
};
use sea_orm::ConnectionTrait;
use serde_json::Value;
use sqlx::{MySql, MySqlPool, Transaction};
use txn_sdk::{
    CheckedDatabaseOptions, Consumer, DeliveryResult, Inbox, MarkerGroupAndTopic, MarkerOptions, MarkerStore, Message,
    Msg, TransactionId, TxnChecker, Verdict,
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, TestPoolOptions},
    examples::published,
    inbox::paid,
    producer::{LONG, sample},
};

const OWNER: MarkerGroupAndTopic<'static> = MarkerGroupAndTopic { group: "orders", topic: "ORDER_PAID" };

struct Service {
    cluster: Cluster,
    pool: MySqlPool,
    markers: MarkerStore,
    sender: Producer,
}

impl Service {
    /// The broker asks once, so a message that waits for the next check is never published.
    async fn start(database: &ScratchDatabase) -> Self {
        let configuration = "transactionTimeOut=0\ntransactionCheckInterval=3600000\n".to_owned();
        let cluster = Cluster::start(ClusterOptions { configuration, ..ClusterOptions::default() }).await.unwrap();
        let sender = Producer::builder(cluster.name_servers()).group("orders-sender").send_timeout(LONG);
        let sender = sender.build().await.unwrap();
        let pool = database.open::<MySqlPool>().await;
        Self { cluster, markers: open_markers(pool.clone()).await, pool, sender }
    }

    /// Creates the database on `primary`, and also returns a pool on `other` once that has the tables and their rows.
    async fn replicated(primary: &DatabaseServer, other: &DatabaseServer) -> (Self, MySqlPool) {
        connect(primary, None).await.run("CREATE DATABASE shop").await;
        let service = Box::pin(Self::start(&connect(primary, Some("shop")).await)).await;
        let pool = MySqlPool::connect_lazy(&other.url(Some("shop"))).unwrap();
        let id = "SELECT id FROM checkback_database";
        eventually("the id is replicated", async || sqlx::query(id).fetch_one(&pool).await.is_ok()).await;
        (service, pool)
    }

    async fn checker(&self, database: MySqlPool) -> TxnChecker {
        let options = CheckedDatabaseOptions { groups: vec![OWNER.group.to_owned()], ..Default::default() };
        let checker = Box::pin(TxnChecker::start(&self.cluster.name_servers(), database, options)).await.unwrap();
        eventually("the checker has started", async || checker.is_registered() || checker.database_error().is_some())
            .await;
        checker
    }

    /// Follows the contract, and leaves the transaction open.
    async fn publish(&self, ids: &[TransactionId]) -> Transaction<'static, MySql> {
        let mut tx = self.pool.begin().await.unwrap();
        for id in ids {
            let insert = sqlx::query("INSERT INTO checkback_marker VALUES (?, ?, ?, 1, 0, ?, '')");
            let insert = insert.bind(id.as_bytes().to_vec()).bind(OWNER.group).bind(OWNER.topic).bind(id.born().0);
            insert.execute(&mut *tx).await.unwrap();
        }
        stream::iter(ids).for_each_concurrent(64, |id| self.send_half(*id)).await;
        tx
    }

    async fn send_half(&self, id: TransactionId) {
        let half = Message::new(OWNER.topic, "paid")
            .key(id.to_string())
            .property(property::SDK_TRANSACTION, id.to_string())
            .property(property::SDK_DATABASE, self.markers.database_name())
            .property(property::TRANSACTION_PREPARED, "true")
            .property(property::PRODUCER_GROUP, OWNER.group)
            .property(property::CHECKER_GROUP, OWNER.group);
        self.sender.send(half).await.unwrap();
    }

    async fn expect_published(&self, id: TransactionId) {
        let reader = published(&self.cluster.name_servers(), &[OWNER.topic]).await;
        eventually("the message is published", async || equal(reader.sorted_keys(), [id.to_string()])).await;
    }
}

async fn connect(server: &DatabaseServer, database: Option<&str>) -> ScratchDatabase {
    ScratchDatabase::at(DatabaseEngine::MariaDb, server.url(database)).await
}

/// Starts two MySQL servers that are both primaries of one replication group.
async fn start_group_replication() -> [DatabaseServer; 2] {
    let members = ["1", "2"].map(|id| {
        let settings = [
            ("server-id", id),
            ("gtid-mode", "ON"),
            ("enforce-gtid-consistency", "ON"),
            ("report-host", "127.0.0.1"),
            ("plugin-load-add", "group_replication.so"),
            ("group-replication-group-name", "00000000-0000-0000-0000-000000000001"),
            ("group-replication-start-on-boot", "OFF"),
            ("group-replication-single-primary-mode", "OFF"),
            // The other stack would listen on all addresses.
            ("group-replication-communication-stack", "MYSQL"),
            // The long timeout keeps the members together on a busy machine.
            ("group-replication-member-expel-timeout", "180"),
        ];
        DatabaseServer::start_with_tcp(DatabaseKind::MySql, &settings).unwrap()
    });
    let seed = members[0].tcp().port;
    for member in &members {
        let port = member.tcp().port;
        let join = format!(
            "SET GLOBAL group_replication_local_address = '127.0.0.1:{port}',
                GLOBAL group_replication_group_seeds = '127.0.0.1:{seed}', GLOBAL group_replication_bootstrap_group = {};
            START GROUP_REPLICATION USER = 'root'",
            port == seed
        );
        let admin = connect(member, None).await;
        admin.run(join.leak()).await;
        eventually("the member is a primary", async || admin.count("SELECT @@read_only").await == 0).await;
    }
    members
}

async fn open_markers(pool: MySqlPool) -> MarkerStore {
    Box::pin(MarkerStore::open(pool, OWNER.group, MarkerOptions::default())).await.unwrap()
}

fn id_past_the_deadline() -> TransactionId {
    TransactionId::born_at(mq_client::now().minus(Duration::from_secs(3600)))
}

async fn expect_responses(checker: &TxnChecker, verdict: &str, count: u64) {
    eventually(verdict, async || sample(&checker.counters(), "txn_check_total", Some(verdict)) >= count).await;
}

async fn expect_error(checker: &TxnChecker, text: &str) {
    eventually(text, async || checker.database_error().is_some_and(|error| error.contains(text))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrator_writes_nothing_to_a_read_only_replica() {
    let log = [("log-bin", "binlog"), ("sync-binlog", "1")];
    let primary = DatabaseServer::start_with_tcp(DatabaseKind::MariaDb, &log).unwrap();
    let server = DatabaseServer::start(DatabaseKind::MariaDb, &[("server-id", "2"), ("read-only", "ON")]).unwrap();
    let replica = connect(&server, None).await;
    let port = primary.tcp().port;
    let follow = format!("CHANGE MASTER TO master_host = '127.0.0.1', master_port = {port}, master_user = 'root'");
    replica.run(follow.leak()).await;
    replica.run("START SLAVE").await;
    let (service, on_replica) = Service::replicated(&primary, &server).await;

    let id = id_past_the_deadline();
    let tx = service.publish(&[id]).await;
    assert_eq!(open_markers(on_replica.clone()).await.verdict(id, OWNER).await, Verdict::Unknown);
    let wrong = service.checker(on_replica).await;
    expect_error(&wrong, "read-only").await;
    wrong.shutdown().await;
    tx.commit().await.unwrap();
    let committed = "SELECT count(*) FROM shop.checkback_marker WHERE state = 1";
    eventually("the replication continues", async || replica.count(committed).await == 1).await;
    let _right = service.checker(service.pool.clone()).await;
    service.expect_published(id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_is_published_with_safe_updates() {
    let database = ScratchDatabase::with_orders(DatabaseEngine::MariaDb).await;
    let service = Box::pin(Service::start(&database)).await;
    let safe = TestPoolOptions { connections: 2, on_connect: Some("SET sql_safe_updates = 1") };
    let checker = service.checker(database.open_as(safe).await).await;
    assert_eq!(checker.database_error(), None);
    let id = TransactionId::generate();
    service.publish(&[id]).await.commit().await.unwrap();
    service.expect_published(id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checker_whose_writes_fail_is_not_ready() {
    for trigger in [
        "CREATE TRIGGER veto BEFORE INSERT ON checkback_marker FOR EACH ROW SIGNAL SQLSTATE '45000'",
        "CREATE TRIGGER veto BEFORE DELETE ON checkback_schema FOR EACH ROW SIGNAL SQLSTATE '45000'",
    ] {
        let database = ScratchDatabase::with_orders(DatabaseEngine::MariaDb).await;
        let service = Box::pin(Service::start(&database)).await;
        database.run(trigger).await;
        expect_error(&service.checker(service.pool.clone()).await, "45000").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_transaction_survives_a_checker_on_another_galera_node() {
    assert_open_transaction_survives(DatabaseServer::start_galera().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_transaction_survives_a_checker_on_another_primary_of_group_replication() {
    assert_open_transaction_survives(start_group_replication().await).await;
}

async fn assert_open_transaction_survives([first, second]: [DatabaseServer; 2]) {
    let (service, on_second) = Service::replicated(&first, &second).await;
    let checker = service.checker(on_second).await;
    let id = TransactionId::generate();
    let tx = service.publish(&[id]).await;
    // The second rollback proves that the round of tombstones in which `id` was due has ended.
    for rollbacks in 1..=2 {
        service.publish(&[id_past_the_deadline()]).await.rollback().await.unwrap();
        expect_responses(&checker, "rollback", rollbacks).await;
    }
    tx.commit().await.unwrap();
    service.expect_published(id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_on_two_galera_nodes_do_not_abort_each_other() {
    const CONFLICTS: &str = "SELECT CAST(sum(variable_value) AS SIGNED) FROM information_schema.global_status
        WHERE variable_name IN ('wsrep_local_cert_failures', 'wsrep_local_bf_aborts')";
    let [first, second] = DatabaseServer::start_galera().unwrap();
    let (service, on_second) = Service::replicated(&first, &second).await;
    let other = open_markers(on_second).await;
    let id = TransactionId::generate();
    service.publish(&[id]).await.commit().await.unwrap();
    eventually("the marker is replicated", async || other.verdict(id, OWNER).await == Verdict::Commit).await;
    for _ in 0..100 {
        let verdicts = tokio::join!(service.markers.verdict(id, OWNER), other.verdict(id, OWNER));
        assert_eq!(verdicts, (Verdict::Commit, Verdict::Commit));
    }
    for node in [&first, &second] {
        let conflicts = connect(node, None).await.count(CONFLICTS).await;
        // A few conflicts are allowed, because two barrier writes pick the same row once in 65,536 times.
        assert!(conflicts < 5, "{conflicts} conflicts");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_does_not_wait_for_a_huge_open_transaction() {
    const MESSAGES: u64 = 10_500;
    let database = ScratchDatabase::with_orders(DatabaseEngine::MariaDb).await;
    let service = Box::pin(Service::start(&database)).await;
    let checker = service.checker(service.pool.clone()).await;
    let ids: Vec<_> = (0..MESSAGES).map(|_| TransactionId::generate()).collect();
    let _open = service.publish(&ids).await;
    let id = TransactionId::generate();
    let tx = service.publish(&[id]).await;
    expect_responses(&checker, "unknown", MESSAGES + 1).await;
    tx.commit().await.unwrap();
    service.expect_published(id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inbox_repeats_a_transaction_that_loses_against_another_primary() {
    const DEPOSIT: &str = "UPDATE balance SET amount = amount + 1";
    const BALANCE: &str = "SELECT amount FROM balance";
    // The compiler cannot prove that `eventually` is `Send`, which a handler must be.
    async fn wait_for_balance(database: &ScratchDatabase, amount: i64) {
        let started = std::time::Instant::now();
        while database.count(BALANCE).await != amount {
            assert!(started.elapsed() < mq_test_support::TIMEOUT, "deposit {amount} was not applied");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    let [first, second] = start_group_replication().await;
    let other = connect(&second, None).await;
    other.run("CREATE DATABASE shop").await;
    let other = connect(&second, Some("shop")).await;
    other.run("CREATE TABLE gate (id INT PRIMARY KEY); CREATE TABLE balance (id INT PRIMARY KEY, amount BIGINT)").await;
    other.run("INSERT INTO balance VALUES (1, 0)").await;
    let pool = MySqlPool::connect_lazy(&first.url(Some("shop"))).unwrap();
    eventually("the row is replicated", async || sqlx::query(BALANCE).fetch_one(&pool).await.is_ok()).await;
    let own = Arc::new(connect(&first, Some("shop")).await);
    let inbox = Inbox::new(pool);
    inbox.prepare().await.unwrap();

    let runs = AtomicU32::new(0);
    let gate = own.lock("LOCK TABLES gate WRITE").await;
    let consumer = Consumer::builder("127.0.0.1:1").group("ledger").inbox(inbox);
    let consumer = consumer.with_state(Arc::new((runs, gate, own.clone(), other))).on(
        "ORDER_PAID",
        async |(runs, gate, own, other), tx, _: Msg<Value>| {
            let run = runs.fetch_add(1, Ordering::Relaxed);
            if run == 1 {
                gate.execute_unprepared("UNLOCK TABLES").await.unwrap();
                wait_for_balance(own, 1).await;
            }
            MySqlPool::run(tx, DEPOSIT).await?;
            if run == 0 {
                // The gate holds this deposit back on the first member, so the certification fails with 3101.
                other.run("BEGIN; INSERT INTO gate VALUES (1); UPDATE balance SET amount = amount + 1; COMMIT").await;
            } else if run == 1 {
                // This deposit aborts the open transaction, whose COMMIT fails with 1180.
                other.run(DEPOSIT).await;
                wait_for_balance(own, 2).await;
            }
            Ok(())
        },
    );
    assert_eq!(Box::pin(consumer.deliver(paid(1))).await, DeliveryResult::Done);
    assert_eq!(own.count(BALANCE).await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_that_only_speaks_the_protocol_of_mysql_is_rejected() {
    // The server has only a Unix socket, and ends with this program.
    const SERVE: &str =
        "import pylibseekdb, signal; db = pylibseekdb.open('db'); print('ready', flush=True); signal.pause()";
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let mut python = Command::new(workspace().join("target/seekdb/bin/python"));
    python.args(["-c", SERVE]).current_dir(directory.path());
    let mut seekdb = LoggedChild::new("seekdb, which `make test-databases` installs,", log.clone());
    seekdb.start(&mut python, TIMEOUT, |skipped_bytes| is_ready_in(&log, skipped_bytes)).unwrap();

    let url = format!("mysql://root@localhost/test?socket={}/db/run/sql.sock", directory.path().display());
    let pool = MySqlPool::connect(&url).await.unwrap();
    let of_producer = Box::pin(MarkerStore::open(pool.clone(), OWNER.group, MarkerOptions::default())).await.map(drop);
    for result in [of_producer, Inbox::new(pool).prepare().await] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains("seekdb") && error.contains("is not supported"), "{error}");
    }
}
