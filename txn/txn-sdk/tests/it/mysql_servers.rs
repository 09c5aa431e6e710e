//! MySQL and MariaDB as production has them: with replicas, several primaries and strict settings.

use std::sync::Arc;
use std::{
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use mq_embedded::ClusterOptions;
use mq_test_support::{TIMEOUT, equal, eventually, workspace};
use mq_testkit::{
    child::LoggedChild,
    database::{DatabaseKind, DatabaseServer},
    process::is_ready_in,
};
use sea_orm::ConnectionTrait;
use serde_json::Value;
use sqlx::MySqlPool;
use txn_sdk::{
    Consumer, DEFAULT_GROUP, DeliveryResult, Inbox, MarkerGroupAndTopic, MarkerOptions, MarkerStore, Message, Msg,
    PublishMode, RelayDatabaseOptions, TransactionId, TxnRelay, Verdict, simulation,
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, TestPoolOptions},
    inbox::paid,
    outbox_contract::assert_commit_order,
    outbox_fixture::{OutboxFixture, TOPIC, expect_database_error, plain_insert},
    producer::sample,
    relay::{relay_database, relay_options},
};

const OWNER: MarkerGroupAndTopic<'static> = MarkerGroupAndTopic { group: DEFAULT_GROUP, topic: TOPIC };

async fn connect(server: &DatabaseServer, database: Option<&str>) -> ScratchDatabase {
    ScratchDatabase::at(DatabaseEngine::MariaDb, server.url(database)).await
}

async fn start_group_replication() -> [DatabaseServer; 2] {
    let execute = async |url: String, sql: String| {
        let pool = MySqlPool::connect_lazy(&url).unwrap();
        sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&pool).await.is_ok()
    };
    Box::pin(DatabaseServer::start_group_replication(execute)).await.unwrap()
}

async fn open_markers(pool: MySqlPool) -> MarkerStore {
    Box::pin(MarkerStore::open(pool, OWNER.group, MarkerOptions::default())).await.unwrap()
}

/// Creates the database on `primary`, and also connects to `other` once that has the tables and the database's id.
async fn replicated(primary: &DatabaseServer, other: &DatabaseServer) -> (OutboxFixture, ScratchDatabase) {
    connect(primary, None).await.run("CREATE DATABASE shop").await;
    let fixture = OutboxFixture::start_with(connect(primary, Some("shop")).await, ClusterOptions::default()).await;
    open_markers(fixture.database.open().await).await;
    let pool = MySqlPool::connect_lazy(&other.url(Some("shop"))).unwrap();
    let id = "SELECT id FROM checkback_database";
    eventually("the id is replicated", async || sqlx::query(id).fetch_one(&pool).await.is_ok()).await;
    (fixture, connect(other, Some("shop")).await)
}

/// A reader of Aurora has this setting, and `read_only=OFF`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn server_with_only_innodb_read_only_is_no_primary() {
    let server = DatabaseServer::start(DatabaseKind::MariaDb, &[("innodb-read-only", "ON")]).unwrap();
    let pool = connect(&server, None).await.open::<MySqlPool>().await;
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let relay = TxnRelay::start_all(relay_options(&fixture), vec![relay_database(&pool)]).unwrap();
    expect_database_error(&relay, "the database is read-only").await;

    // The inboxes of all languages run this statement.
    let (_, status) = include_str!("../../statements/mysql.sql").split_once("-- name: status").unwrap();
    let (status, _) = status.split_once("-- name: ").unwrap();
    let is_primary: i64 = sqlx::query_scalar(status).fetch_one(&pool).await.unwrap();
    assert_eq!(is_primary, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn administrator_writes_nothing_to_a_read_only_replica() {
    let log = [("log-bin", "binlog"), ("sync-binlog", "1")];
    let primary = DatabaseServer::start_with_tcp(DatabaseKind::MariaDb, &log).unwrap();
    let server = DatabaseServer::start(DatabaseKind::MariaDb, &[("server-id", "2"), ("read-only", "ON")]).unwrap();
    let admin = connect(&server, None).await;
    let port = primary.tcp().port;
    let follow = format!("CHANGE MASTER TO master_host = '127.0.0.1', master_port = {port}, master_user = 'root'");
    admin.run(follow.leak()).await;
    admin.run("START SLAVE").await;
    let (fixture, replica) = Box::pin(replicated(&primary, &server)).await;

    let id = TransactionId::born_at(mq_client::now().minus(Duration::from_secs(3600)));
    let pool = fixture.database.open::<MySqlPool>().await;
    let tx = simulation::begin(&pool, Some((id, OWNER))).await.unwrap();
    assert_eq!(open_markers(replica.open().await).await.verdict(id, OWNER).await, Verdict::Unknown);
    fixture.commit(plain_insert("plain")).await;
    let waiting = "SELECT count(*) FROM checkback_outbox";
    eventually("the row is replicated", async || equal(replica.count(waiting).await, 1)).await;
    let databases = vec![relay_database(&replica.open::<MySqlPool>().await)];
    let wrong = TxnRelay::start_all(relay_options(&fixture), databases).unwrap();
    expect_database_error(&wrong, "read-only").await;
    wrong.shutdown().await;
    tx.commit().await.unwrap();

    let _right = fixture.relay::<MySqlPool>().await;
    fixture.expect_published(&["plain"]).await;
    let committed = "SELECT count(*) FROM checkback_marker WHERE state = 1";
    eventually("the replication continues", async || equal(replica.count(committed).await, 2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB and MySQL"]
async fn binary_log_of_statements_is_rejected() {
    for kind in [DatabaseKind::MariaDb, DatabaseKind::MySql] {
        let settings = [("log-bin", "binlog"), ("sync-binlog", "1"), ("binlog-format", "STATEMENT")];
        let server = DatabaseServer::start(kind, &settings).unwrap();
        connect(&server, None).await.run("CREATE DATABASE shop").await;
        let database = connect(&server, Some("shop")).await;
        let mut shared_statements = include_str!("../../statements/mysql.sql").split("-- name: ");
        let durable = shared_statements.find_map(|statement| statement.strip_prefix("durable")).unwrap();
        assert!(database.rows(durable).await.is_empty(), "the inboxes of the other languages accept {kind:?}");
        let pool = database.open::<MySqlPool>().await;
        let inbox = Inbox::new(pool.clone()).prepare().await.unwrap_err().to_string();
        let relay = Box::pin(TxnRelay::start("127.0.0.1:1", pool, RelayDatabaseOptions::default())).await;
        for error in [inbox, relay.map(drop).unwrap_err().to_string()] {
            assert!(error.contains("binlog_format is STATEMENT"), "{kind:?}: {error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn relay_works_with_safe_updates() {
    let fixture = OutboxFixture::start(DatabaseEngine::MariaDb).await;
    let safe = TestPoolOptions { connections: 2, on_connect: Some("SET sql_safe_updates = 1") };
    let pool = fixture.database.open_as::<MySqlPool>(safe).await;
    let _relay = fixture.relay_on(pool, RelayDatabaseOptions::default()).await;
    fixture.commit_ordered("a", "a1 a2").await;
    fixture.expect_published(&["a1", "a2"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn outbox_keeps_commit_order_with_snapshot_isolation() {
    let fixture = OutboxFixture::start_with(ScratchDatabase::strict().await, ClusterOptions::default()).await;
    Box::pin(assert_commit_order::<MySqlPool>(&fixture, None)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Galera"]
async fn outbox_keeps_commit_order_on_two_galera_nodes() {
    let [first, second] = DatabaseServer::start_galera().unwrap();
    let (fixture, other) = Box::pin(replicated(&first, &second)).await;
    Box::pin(assert_commit_order::<MySqlPool>(&fixture, Some(&other))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Galera"]
async fn transaction_that_galera_aborts_publishes_no_outbox_row() {
    Box::pin(assert_aborts_publish_nothing(PublishMode::Outbox)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Galera"]
async fn transaction_that_galera_aborts_commits_no_marker() {
    Box::pin(assert_aborts_publish_nothing(PublishMode::HalfMessages)).await;
}

/// The other node changes the same row, and so aborts many transactions, some of them just while the SDK writes its rows.
async fn assert_aborts_publish_nothing(mode: PublishMode) {
    const ROUNDS: usize = 1000;
    const DEPOSIT: &str = "UPDATE balance SET amount = amount + 1";
    let [first, second] = DatabaseServer::start_galera().unwrap();
    let (fixture, other) = Box::pin(replicated(&first, &second)).await;
    fixture.database.run("CREATE TABLE balance (id INT PRIMARY KEY, amount BIGINT, visits BIGINT)").await;
    fixture.database.run("INSERT INTO balance VALUES (1, 0, 0)").await;
    let txn = fixture.producer::<MySqlPool>(mode).await;
    let [pool, rival] = [fixture.database.open::<MySqlPool>().await, other.open::<MySqlPool>().await];

    let deposit = async |round: usize| {
        let message = Message::new(TOPIC, round.to_string()).in_commit_order("account");
        if round.is_multiple_of(2) {
            let mut tx = txn.begin().await?;
            MySqlPool::run(&mut tx, DEPOSIT).await?;
            tx.publish(message)?;
            tx.commit().await?;
        } else {
            let mut tx = pool.begin().await?;
            MySqlPool::run(&mut tx, DEPOSIT).await?;
            txn.publish_in(&mut tx, message).await?;
            tx.commit().await?;
        }
        anyhow::Ok(())
    };
    let mut committed = Vec::new();
    let deposits = async {
        for round in 0..ROUNDS {
            if Box::pin(deposit(round)).await.is_ok() {
                committed.push(round.to_string());
            }
        }
    };
    let conflicts = async {
        loop {
            let _ = sqlx::query("UPDATE balance SET visits = visits + 1").execute(&rival).await;
        }
    };
    tokio::select! { () = deposits => {}, () = conflicts => {} }
    assert!(committed.len() < ROUNDS, "no transaction was aborted");
    for round in [ROUNDS, ROUNDS + 1] {
        eventually("a transaction commits without a rival", async || Box::pin(deposit(round)).await).await;
        committed.push(round.to_string());
    }

    assert_eq!(fixture.database.count("SELECT amount FROM balance").await, committed.len() as i64);
    if mode == PublishMode::Outbox {
        fixture.expect_published(&Vec::from_iter(committed.iter().map(String::as_str))).await;
    } else {
        // The markers decide. With several primaries, a checkback cancels an aborted message only after a minute.
        let markers = fixture.database.count("SELECT count(*) FROM checkback_marker WHERE state = 1").await;
        assert_eq!(markers, committed.len() as i64);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
async fn outbox_keeps_commit_order_on_two_primaries_of_group_replication() {
    let [first, second] = start_group_replication().await;
    let (fixture, other) = Box::pin(replicated(&first, &second)).await;
    Box::pin(assert_commit_order::<MySqlPool>(&fixture, Some(&other))).await;
}

/// A tombstone on another primary would abort the open transaction instead of waiting for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Galera"]
async fn open_batch_survives_a_checkback_on_another_galera_node() {
    let [first, second] = DatabaseServer::start_galera().unwrap();
    let (fixture, other) = Box::pin(replicated(&first, &second)).await;
    let relay = fixture.relay_on(other.open::<MySqlPool>().await, RelayDatabaseOptions::default()).await;
    let pool = fixture.database.open::<MySqlPool>().await;
    let id = TransactionId::born_at(mq_client::now().minus(Duration::from_secs(6)));
    let tx = simulation::begin(&pool, Some((id, OWNER))).await.unwrap();
    fixture.abandon_half(id, &open_markers(pool).await, "slow").await;
    let checks = |answer| sample(&relay.counters(), "txn_check_total", Some(answer));
    eventually("the relay is asked", async || checks("unknown") + checks("rollback") > 0).await;
    tx.commit().await.unwrap();
    fixture.expect_published(&["slow"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Galera"]
async fn checks_on_two_galera_nodes_do_not_abort_each_other() {
    const CONFLICTS: &str = "SELECT CAST(sum(variable_value) AS SIGNED) FROM information_schema.global_status
        WHERE variable_name IN ('wsrep_local_cert_failures', 'wsrep_local_bf_aborts')";
    let [first, second] = DatabaseServer::start_galera().unwrap();
    let (fixture, on_second) = Box::pin(replicated(&first, &second)).await;
    let pool = fixture.database.open::<MySqlPool>().await;
    let own = open_markers(pool.clone()).await;
    let other = open_markers(on_second.open().await).await;
    let id = TransactionId::generate();
    simulation::begin(&pool, Some((id, OWNER))).await.unwrap().commit().await.unwrap();
    eventually("the marker is replicated", async || other.verdict(id, OWNER).await == Verdict::Commit).await;
    for _ in 0..100 {
        let verdicts = tokio::join!(own.verdict(id, OWNER), other.verdict(id, OWNER));
        assert_eq!(verdicts, (Verdict::Commit, Verdict::Commit));
    }
    for node in [&first, &second] {
        let conflicts = connect(node, None).await.count(CONFLICTS).await;
        // A few conflicts are allowed, because two barrier writes pick the same row once in 65,536 times.
        assert!(conflicts < 5, "{conflicts} conflicts");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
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
#[ignore = "needs seekdb"]
async fn server_that_only_speaks_the_protocol_of_mysql_is_rejected() {
    // The server has only a Unix socket, and ends with this program.
    const SERVE: &str =
        "import pylibseekdb, signal; db = pylibseekdb.open('db'); print('ready', flush=True); signal.pause()";
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let mut python = Command::new(workspace().join("target/seekdb/bin/python"));
    python.args(["-c", SERVE]).current_dir(directory.path());
    let mut seekdb = LoggedChild::new("seekdb, which `make test-slow` installs,", log.clone());
    seekdb.start(&mut python, TIMEOUT, |skipped_bytes| is_ready_in(&log, skipped_bytes)).unwrap();

    let url = format!("mysql://root@localhost/test?socket={}/db/run/sql.sock", directory.path().display());
    let pool = MySqlPool::connect(&url).await.unwrap();
    let of_producer = Box::pin(MarkerStore::open(pool.clone(), OWNER.group, MarkerOptions::default())).await.map(drop);
    for result in [of_producer, Inbox::new(pool).prepare().await] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains("seekdb") && error.contains("is not supported"), "{error}");
    }
}
