//! A real primary and its synchronous standby: nothing is published or acknowledged that a failover could lose.

use std::sync::Arc;
use std::{process::Command, time::Duration};

use futures_util::future::{join_all, select_all};
use mq_admin::Admin;
use mq_client::{CheckResponse, ClientOptions, Producer, TransactionCheck};
use mq_protocol::{
    body::{TxnActionRequest, TxnListQuery},
    codes::response,
    ids::UnixMillis,
};
use mq_test_support::eventually;
use mq_testkit::{
    cluster::{Cluster, ClusterOptions},
    database::{DatabaseKind, DatabaseServer},
    database_proxy::CuttingProxy,
    process::free_ports,
};
use sea_orm::DatabaseConnection;
use serde_json::Value;
use sqlx::{MySqlPool, PgPool};
use txn_sdk::{
    BuildError, CommitError, Consumer, DatabaseError, DeliveryResult, Inbox, InboxStatus, MarkerGroupAndTopic,
    MarkerList, MarkerOptions, MarkerStore, Msg, PublishReceipt, TransactionId, TxnError, TxnProducer, Verdict,
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, TestPoolOptions},
    fake_broker::{FakeBroker, SendBehavior},
    inbox::paid,
    producer::{INSERT_ORDER, LONG, message, outbox_producer, pay, producer, sample},
};

mod on_sqlx {
    crate::databases::column!(
        postgres,
        sqlx::PgPool,
        Postgres,
        a_commit_that_the_promoted_standby_lacks_is_not_published,
        a_commit_whose_wait_was_cancelled_is_in_doubt_until_the_standby_returns,
        a_delivery_is_not_acknowledged_until_the_standby_has_its_effect,
        only_an_outage_or_an_open_transaction_restarts_the_count_of_checks
    );
}
mod on_sea_orm {
    crate::databases::column!(
        postgres,
        sea_orm::DatabaseConnection,
        Postgres,
        a_commit_that_the_promoted_standby_lacks_is_not_published,
        a_commit_whose_wait_was_cancelled_is_in_doubt_until_the_standby_returns,
        only_an_outage_or_an_open_transaction_restarts_the_count_of_checks
    );
}

const OWNER: MarkerGroupAndTopic<'static> = MarkerGroupAndTopic { group: "order-service", topic: "ORDER_PAID" };
const WAITING_COMMITS: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
const CANCEL_WAITS: &str = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

struct PostgresPrimaryAndStandby {
    primary: DatabaseServer,
    standby: DatabaseServer,
    /// The database on the primary.
    shop: ScratchDatabase,
}

impl PostgresPrimaryAndStandby {
    async fn start() -> Self {
        let primary = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
        let standby = primary.start_standby().unwrap();
        let shop = ScratchDatabase::at(DatabaseEngine::Postgres, primary.url(None)).await;
        shop.run("ALTER SYSTEM SET synchronous_standby_names = '*'").await;
        // After a reload, the processes of the server would apply the setting at different times.
        primary.stop().unwrap();
        primary.resume().unwrap();
        shop.run("CREATE TABLE orders (id BIGSERIAL PRIMARY KEY, note TEXT)").await;
        Self { primary, standby, shop }
    }

    /// Runs `commit`, and cancels its wait for the standby.
    async fn with_cancelled_wait<T>(&self, commit: impl Future<Output = T>) -> T {
        let cancel = eventually("a commit waits", async || self.shop.count(CANCEL_WAITS).await > 0);
        tokio::join!(commit, cancel).0
    }
}

#[track_caller]
fn assert_in_doubt(committed: Result<Vec<PublishReceipt>, CommitError>) {
    assert!(matches!(committed, Err(CommitError::InDoubt(_))), "{committed:?}");
}

async fn a_commit_that_the_promoted_standby_lacks_is_not_published<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, pair) = (FakeBroker::start().await, PostgresPrimaryAndStandby::start().await);
    let txn = producer(&broker, pair.shop.open::<D>().await, Duration::ZERO).await;
    let mut transaction = txn.begin_with(message()).await.unwrap();
    D::run(&mut transaction, INSERT_ORDER).await.unwrap();
    pair.standby.stop().unwrap();
    let crash = async {
        eventually("the commit waits", async || pair.shop.count(WAITING_COMMITS).await > 0).await;
        pair.primary.stop().unwrap();
    };
    assert_in_doubt(tokio::join!(transaction.commit(), crash).0);
    pair.primary.resume().unwrap();
    assert_eq!(pair.shop.orders().await, 1, "the restarted primary shows the commit");
    assert_eq!(broker.check(0).await, Verdict::Unknown);
    txn.shutdown().await;

    pair.primary.stop().unwrap();
    pair.standby.resume().unwrap();
    let promoted = ScratchDatabase::at(engine, pair.standby.url(None)).await;
    promoted.run("SELECT pg_promote(true, 120)").await;
    let txn = producer(&broker, promoted.open::<D>().await, Duration::ZERO).await;
    txn.registered().await.unwrap();
    assert_eq!(broker.settle(0).await, Verdict::Rollback);
    assert_eq!((promoted.orders().await, broker.published().len()), (0, 0));
}

async fn a_commit_whose_wait_was_cancelled_is_in_doubt_until_the_standby_returns<D: TestDatabase>(_: DatabaseEngine) {
    let (broker, pair) = (FakeBroker::start().await, PostgresPrimaryAndStandby::start().await);
    let txn = producer(&broker, pair.shop.open::<D>().await, Duration::ZERO).await;
    let mut transaction = txn.begin_with(message()).await.unwrap();
    D::run(&mut transaction, INSERT_ORDER).await.unwrap();
    pair.standby.stop().unwrap();
    assert_in_doubt(pair.with_cancelled_wait(transaction.commit()).await);
    assert_eq!((broker.check(0).await, broker.outage_responses()), (Verdict::Unknown, 1));
    let next = txn.begin_with(message()).await;
    assert!(matches!(next, Err(TxnError::Database(DatabaseError::StandbyUnavailable))), "{next:?}");
    assert_eq!(broker.published().len(), 0);

    pair.standby.resume().unwrap();
    assert_eq!(broker.settle(0).await, Verdict::Commit);
    pay(&txn, message()).await.unwrap();
}

async fn a_delivery_is_not_acknowledged_until_the_standby_has_its_effect<D: TestDatabase>(_: DatabaseEngine) {
    let pair = Arc::new(PostgresPrimaryAndStandby::start().await);
    let inbox = Inbox::new(pair.shop.open::<D>().await);
    let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(inbox);
    let consumer = consumer.with_state(pair.clone()).on("ORDER_PAID", async |pair, tx, _: Msg<Value>| {
        pair.standby.stop().unwrap();
        D::run(tx, INSERT_ORDER).await
    });
    consumer.prepare().await.unwrap();
    let first = pair.with_cancelled_wait(consumer.deliver(paid(1))).await;
    assert!(matches!(first, DeliveryResult::Postponed(_)), "{first:?}");

    let early = consumer.deliver(paid(1)).await;
    assert!(matches!(early, DeliveryResult::Postponed(_)), "only the primary has the inbox row: {early:?}");
    pair.standby.resume().unwrap();
    eventually("a duplicate", async || consumer.deliver(paid(1)).await == DeliveryResult::Duplicate).await;
}

async fn only_an_outage_or_an_open_transaction_restarts_the_count_of_checks<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, server) = (FakeBroker::start().await, DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap());
    let shop = ScratchDatabase::at(engine, server.url(None)).await;
    let txn = producer(&broker, shop.open::<D>().await, Duration::ZERO).await;
    txn.begin_with(message()).await.unwrap().commit().await.unwrap();
    let lock = shop.lock("LOCK TABLE checkback_marker").await;
    assert_eq!((broker.check(0).await, broker.outage_responses()), (Verdict::Unknown, 1), "a locked marker");
    lock.rollback().await.unwrap();
    shop.run("DROP TABLE checkback_marker").await;
    assert_eq!((broker.check(0).await, broker.outage_responses()), (Verdict::Unknown, 1), "a missing table");
    server.stop().unwrap();
    assert_eq!((broker.check(0).await, broker.outage_responses()), (Verdict::Unknown, 2), "a stopped server");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn a_check_beyond_the_clients_limit_reports_the_outage_too() {
    const MAX_CHECKS: usize = 256;
    let broker = FakeBroker::start().await;
    let checker = |checked: TransactionCheck| async move {
        if checked.half.half_offset.0 > 0 {
            std::future::pending::<()>().await;
        }
        CheckResponse::Unavailable
    };
    let producer = Producer::builder(broker.address()).group(OWNER.group).topics([OWNER.topic]).send_timeout(LONG);
    let producer = producer.checker(checker).build().await.unwrap();
    producer.send_half(message()).await.unwrap();
    eventually("the producer is registered", async || producer.is_registered()).await;
    assert_eq!(broker.check(0).await, Verdict::Unknown);

    let checks = (0..=MAX_CHECKS).map(|_| Box::pin(broker.check(broker.add_half(broker.last()))));
    assert_eq!((select_all(checks).await.0, broker.outage_responses()), (Verdict::Unknown, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn at_the_connection_limit_transactions_commit_and_a_new_standby_is_noticed() {
    let (broker, server) = (FakeBroker::start().await, DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap());
    let admin = ScratchDatabase::at(DatabaseEngine::Postgres, server.url(None)).await;
    admin.run("CREATE ROLE service LOGIN; GRANT ALL ON SCHEMA public TO service").await;
    let url = server.url(None).replace("root@", "service@");
    let database = <PgPool as TestDatabase>::open(&url, TestPoolOptions { connections: 1, on_connect: None }).await;
    let txn = producer(&broker, database, Duration::ZERO).await;
    admin.run("ALTER ROLE service CONNECTION LIMIT 0").await;
    txn.begin_with(message()).await.unwrap().commit().await.unwrap();

    admin.run("ALTER SYSTEM SET synchronous_standby_names = '*'").await;
    admin.run("SELECT pg_reload_conf()").await;
    eventually("a transaction is rejected", async || {
        matches!(txn.begin_with(message()).await, Err(TxnError::Database(DatabaseError::StandbyUnavailable)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs database servers"]
async fn rows_of_a_server_that_restarts_read_only_prove_nothing() {
    let mut observed = Vec::new();
    for (kind, engine) in [
        (DatabaseKind::Postgres, DatabaseEngine::Postgres),
        (DatabaseKind::MariaDb, DatabaseEngine::MariaDb),
        (DatabaseKind::MySql, DatabaseEngine::MySql),
    ] {
        let is_postgres = kind == DatabaseKind::Postgres;
        let server = DatabaseServer::start(kind, if is_postgres { &[] } else { &[("read-only", "ON")] }).unwrap();
        let admin = ScratchDatabase::at(engine, server.url(None)).await;
        let promote = if is_postgres { "SELECT pg_promote(true, 120)" } else { "SET GLOBAL read_only = OFF" };
        if !is_postgres {
            admin.run(promote).await;
        }
        admin.run("CREATE DATABASE shop").await;
        let database: DatabaseConnection = ScratchDatabase::at(engine, server.url(Some("shop"))).await.open().await;
        let broker = FakeBroker::start().await;
        let txn = producer(&broker, database.clone(), Duration::ZERO).await;
        txn.begin_with(message()).await.unwrap().commit().await.unwrap();
        let inbox = Inbox::new(database.clone());
        let reader = inbox.reader("red-packet").unwrap();
        let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(inbox);
        let consumer = consumer.on("ORDER_PAID", async |_, _: Msg<Value>| anyhow::Ok(()));
        let delivery = paid(1);
        assert_eq!(consumer.deliver(delivery.clone()).await, DeliveryResult::Done);
        let trusting_readers = async || {
            let born = UnixMillis(0)..mq_client::now().plus(LONG);
            let readers = [
                ("checkback", broker.check(0).await != Verdict::Unknown),
                ("inbox", !matches!(consumer.deliver(delivery.clone()).await, DeliveryResult::Postponed(_))),
                ("explain", !matches!(reader.lookup(&delivery).await, InboxStatus::Unknown { .. })),
                ("compare", MarkerList::read(&database, OWNER.group, born, 10).await.is_ok()),
            ];
            Vec::from_iter(readers.into_iter().filter_map(|(name, trusts)| trusts.then_some((kind, name))))
        };

        if is_postgres {
            server.stop().unwrap();
            server.resume_as_standby().unwrap();
        } else {
            admin.run("SET GLOBAL read_only = ON").await;
            observed.extend(Box::pin(trusting_readers()).await);
            server.kill().unwrap();
            server.resume().unwrap();
        }
        observed.extend(Box::pin(trusting_readers()).await);
        admin.run(promote).await;
        eventually("a primary's rows count", async || Box::pin(trusting_readers()).await.len() == 4).await;
    }
    assert_eq!(observed, []);
}

/// `read_only` does not stop a privileged user's writes, so only the server's role stops this relay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn relay_publishes_no_row_of_a_read_only_server() {
    const CONNECTIONS: &str = "SELECT CAST(variable_value AS SIGNED) FROM information_schema.global_status
        WHERE variable_name = 'CONNECTIONS'";
    let (broker, server) = (FakeBroker::start().await, DatabaseServer::start(DatabaseKind::MariaDb, &[]).unwrap());
    let shop = ScratchDatabase::at(DatabaseEngine::MariaDb, server.url(None)).await;
    let txn = outbox_producer(&broker, shop.open::<MySqlPool>().await).await;
    broker.on_send(SendBehavior::Reject(response::SERVICE_NOT_AVAILABLE));
    txn.begin_with(message()).await.unwrap().commit().await.unwrap();

    shop.run("SET GLOBAL read_only = ON").await;
    let connections = shop.count(CONNECTIONS).await;
    broker.on_send(SendBehavior::Store);
    // Each attempt replaces its connection, because a new one may lead to the primary.
    eventually("the relay has tried", async || {
        shop.count(CONNECTIONS).await >= connections + 3 || !broker.published().is_empty()
    })
    .await;
    assert_eq!((shop.count("SELECT count(*) FROM checkback_outbox").await, broker.published().len()), (1, 0));

    shop.run("SET GLOBAL read_only = OFF").await;
    eventually("the message is published", async || broker.published().len() == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn watcher_does_not_publish_a_commit_that_only_a_demoted_primary_has() {
    let (broker, pair) = (FakeBroker::start().await, PostgresPrimaryAndStandby::start().await);
    let database = pair.shop.open::<PgPool>().await;
    let txn = producer(&broker, database.clone(), Duration::ZERO).await;
    let mut transaction = database.begin().await.unwrap();
    PgPool::run(&mut transaction, INSERT_ORDER).await.unwrap();
    Box::pin(txn.publish_in(&mut transaction, message())).await.unwrap();
    pair.standby.stop().unwrap();
    pair.with_cancelled_wait(transaction.commit()).await.unwrap();

    pair.shop.run("ALTER SYSTEM RESET synchronous_standby_names").await;
    pair.primary.stop().unwrap();
    pair.primary.resume_as_standby().unwrap();
    assert_eq!(pair.shop.orders().await, 1, "the demoted primary shows the commit");
    // Each look replaces its connection, because a new one may lead to the primary.
    let sessions = async || pair.shop.count("SELECT sum(sessions)::bigint FROM pg_stat_database").await;
    let before = sessions().await;
    eventually("the watcher has looked", async || sessions().await >= before + 6 || !broker.published().is_empty())
        .await;
    txn.shutdown().await;
    assert_eq!(broker.published().len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn status_of_the_new_primary_does_not_count_for_a_connection_to_the_old_one() {
    let (broker, pair) = (FakeBroker::start().await, PostgresPrimaryAndStandby::start().await);
    let address = CuttingProxy::start(pair.shop.url()).unwrap();
    let pool = <PgPool as TestDatabase>::open(&address.url, TestPoolOptions { connections: 2, on_connect: None }).await;
    let txn = producer(&broker, pool.clone(), LONG).await;
    let on_old_primary = pool.acquire().await.unwrap();
    let promoted = ScratchDatabase::at(DatabaseEngine::Postgres, pair.standby.url(None)).await;
    promoted.run("SELECT pg_promote(true, 120)").await;
    eventually("the standby has left", async || pair.shop.count("SELECT count(*) FROM pg_stat_replication").await == 0)
        .await;
    address.redirect(Some(promoted.url())).unwrap();

    let _on_new_primary = txn.begin().await.unwrap();
    drop(on_old_primary);
    let reused = pay(&txn, message()).await;
    let Err(CommitError::RolledBack(TxnError::Database(cause) | TxnError::CommitRejected(cause))) = reused else {
        panic!("{reused:?}");
    };
    assert!(matches!(cause, DatabaseError::StandbyUnavailable), "{cause}");
    eventually("the SDK has left the old primary", async || pay(&txn, message()).await).await;
}

/// A process that is stopped until this is dropped.
struct PausedProcess(i64);

impl PausedProcess {
    fn new(pid: i64) -> Self {
        let process = Self(pid);
        process.signal("STOP");
        process
    }

    fn signal(&self, name: &str) {
        Command::new("sh").args(["-c", &format!("kill -{name} {}", self.0)]).status().unwrap();
    }
}

impl Drop for PausedProcess {
    fn drop(&mut self) {
        self.signal("CONT");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn a_connected_standby_that_hangs_confirms_no_tombstone_and_no_relayed_message() {
    let (broker, pair) = (FakeBroker::start().await, PostgresPrimaryAndStandby::start().await);
    let database = pair.shop.open::<PgPool>().await;
    let options = MarkerOptions { deadline: Duration::ZERO, ..MarkerOptions::default() };
    let markers = MarkerStore::open(database.clone(), OWNER.group, options).await.unwrap();
    let txn = outbox_producer(&broker, database).await;
    broker.on_send(SendBehavior::Reject(response::SERVICE_NOT_AVAILABLE));
    pay(&txn, message()).await.unwrap();

    let standby = ScratchDatabase::at(DatabaseEngine::Postgres, pair.standby.url(None)).await;
    let paused = PausedProcess::new(standby.count("SELECT pid::bigint FROM pg_stat_wal_receiver").await);
    broker.on_send(SendBehavior::Store);
    eventually("the relay has committed", async || {
        pair.shop.count(CANCEL_WAITS).await;
        pair.shop.count("SELECT count(*) FROM checkback_outbox").await == 0
    })
    .await;
    // These are more checks than there are connections for checks.
    let ids = [(); 8].map(|()| TransactionId::generate());
    assert_eq!(join_all(ids.map(|id| markers.verdict(id, OWNER))).await, [Verdict::Unknown; 8]);
    let tombstones = pair.shop.count("SELECT count(*) FROM checkback_marker WHERE state = 2").await;
    assert_eq!(tombstones, 8, "no check has blocked a connection");
    assert_eq!(broker.published().len(), 0);

    drop(paused);
    eventually("a tombstone is confirmed", async || markers.verdict(ids[0], OWNER).await == Verdict::Rollback).await;
    // A late cancel request can hit the relay's next statement. The relay then tries again with a new half message.
    assert_eq!(broker.settle(broker.half_messages().len() - 1).await, Verdict::Commit);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn an_outage_that_outlasts_all_checks_is_settled_without_an_operator() {
    const CHECKS: u32 = 30;
    let (cluster, pair) =
        (Cluster::start(ClusterOptions::fast()).await.unwrap(), PostgresPrimaryAndStandby::start().await);
    let namesrv = cluster.name_servers();
    let txn = TxnProducer::builder(&namesrv).group(OWNER.group).topics([OWNER.topic]).send_timeout(LONG);
    let txn = txn.database(pair.shop.open::<PgPool>().await).deadline(Duration::ZERO).build().await.unwrap();
    let admin = Admin::new(ClientOptions::new(&namesrv)).unwrap();
    // A check before the outage could fence the transaction off, and would count towards parking it.
    let message = message().max_checks(CHECKS).check_after(60 * LONG);
    let mut transaction = txn.begin_with(message).await.unwrap();
    PgPool::run(&mut transaction, INSERT_ORDER).await.unwrap();
    pair.standby.stop().unwrap();
    assert_in_doubt(pair.with_cancelled_wait(transaction.commit()).await);

    let [master] = &admin.masters().await.unwrap()[..] else { panic!("one broker") };
    let first_check = TxnActionRequest { half: Some(0), by: "test".into(), ..TxnActionRequest::default() };
    eventually("the checks begin", async || admin.check_transaction(master, &first_check).await.is_ok()).await;
    let half_messages = async |parked: bool| {
        admin.transactions(master, &TxnListQuery { parked, ..TxnListQuery::default() }).await.unwrap().rows.len()
    };
    let responses = |verdict| sample(&txn.counters(), "txn_check_total", Some(verdict));
    eventually("the checks are used up", async || {
        responses("unknown") > u64::from(CHECKS) || half_messages(true).await > 0
    })
    .await;
    pair.standby.resume().unwrap();
    eventually("the transaction has ended", async || half_messages(false).await == 0).await;
    assert_eq!(half_messages(true).await, 0, "parked");
    assert!(responses("commit") > 0);
    txn.shutdown().await;
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn a_role_that_cannot_read_the_standbys_position_is_rejected_with_the_grant_that_it_needs() {
    let (broker, pair) = (FakeBroker::start().await, PostgresPrimaryAndStandby::start().await);
    pair.shop.run("CREATE ROLE service LOGIN; GRANT ALL ON SCHEMA public TO service").await;
    let database = PgPool::connect(&pair.primary.url(None).replace("root@", "service@")).await.unwrap();
    let builder = TxnProducer::builder(broker.address()).group(OWNER.group).topics([OWNER.topic]);
    let Err(BuildError::Database(error)) = builder.database(database.clone()).build().await else {
        panic!("the role was accepted");
    };
    assert!(error.to_string().contains("GRANT pg_read_all_stats"), "{error}");

    pair.shop.run("GRANT pg_read_all_stats TO service").await;
    let txn = producer(&broker, database, Duration::ZERO).await;
    txn.begin_with(message()).await.unwrap().commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn a_commit_whose_semi_synchronous_wait_timed_out_is_in_doubt_until_the_replica_returns() {
    let port = free_ports::<1>().unwrap()[0].to_string();
    let network = [("skip-networking", "0"), ("bind-address", "127.0.0.1"), ("port", port.as_str())];
    let log = [("log-bin", "binlog"), ("sync-binlog", "1"), ("rpl-semi-sync-master-enabled", "ON")];
    let primary = DatabaseServer::start(DatabaseKind::MariaDb, &[network, log].concat()).unwrap();
    let settings = [("server-id", "2"), ("rpl-semi-sync-slave-enabled", "ON")];
    let replica_server = DatabaseServer::start(DatabaseKind::MariaDb, &settings).unwrap();
    let replica = ScratchDatabase::at(DatabaseEngine::MariaDb, replica_server.url(None)).await;
    replica
        .run(format!("CHANGE MASTER TO master_host = '127.0.0.1', master_port = {port}, master_user = 'root'").leak())
        .await;
    replica.run("START SLAVE").await;
    let server = ScratchDatabase::at(DatabaseEngine::MariaDb, primary.url(None)).await;
    server.run("SET GLOBAL rpl_semi_sync_master_timeout = 120000").await;
    server.run("CREATE DATABASE shop").await;

    let broker = FakeBroker::start().await;
    let txn = producer(&broker, MySqlPool::connect(&primary.url(Some("shop"))).await.unwrap(), Duration::ZERO).await;
    txn.begin_with(message()).await.unwrap().commit().await.unwrap();
    let transaction = txn.begin_with(message()).await.unwrap();
    replica.run("STOP SLAVE").await;
    server.run("SET GLOBAL rpl_semi_sync_master_timeout = 1").await;
    assert_in_doubt(transaction.commit().await);
    assert_eq!(broker.check(1).await, Verdict::Unknown);

    server.run("SET GLOBAL rpl_semi_sync_master_timeout = 120000").await;
    replica.run("START SLAVE").await;
    assert_eq!(broker.settle(1).await, Verdict::Commit);
}
