//! An inbox acknowledges no effect that a failover can lose, and runs a conflict between two primaries again.
//! The ledger covers the failovers of Patroni.

use mq_client::Message;
use mq_test_support::{equal, eventually, matching};
use mq_testkit::any_pool::AnyPool;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::service::{ServiceProcess, Variant};
use sqlx::{AssertSqlSafe, Connection, MySqlConnection};

use super::database::ServiceDatabase;
use super::deployment::{Deployment, TOPIC};
use super::{on_postgres, test_rows};

test_rows!(new_primary_gets_the_messages_that_its_old_one_committed_alone:
    spring_on_mariadb(SPRING_JDBC, MariaDb),
    go_on_mariadb(GO_SQL, MariaDb),
    python_on_mariadb(PYTHON_SQLALCHEMY, MariaDb),
    rust_on_mariadb(RUST, MariaDb),
    typescript_on_mariadb(TYPESCRIPT_MYSQL2, MariaDb),
);
on_postgres!(promoted_standby_gets_the_message_whose_wait_was_cancelled: rust(RUST, Postgres));
test_rows!(conflict_of_group_replication_uses_no_attempt:
    spring_on_mysql(SPRING_JDBC, MySql),
    go_on_mysql(GO_SQL, MySql),
    python_on_mysql(PYTHON_SQLALCHEMY, MySql),
    rust_on_mysql(RUST, MySql),
    typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql),
);

/// Returns a consumer whose handler of the message `0` has stopped inside its transaction.
async fn start_with_open_handler(
    variant: Variant,
    server: &DatabaseServer,
    kind: DatabaseKind,
) -> (Deployment, ServiceProcess) {
    let deployment = Deployment::start(ServiceDatabase::create_at(kind, |name| server.url(name)).await, "").await;
    deployment.database.create_tables().await;
    deployment.forbid_retries().await;
    let mut service = deployment.consumer(variant, "consume").await;
    deployment.send(Message::new(TOPIC, "0").property("test", "stop")).await;
    assert_eq!(service.responses("0", 1).await, ["stopped"]);
    (deployment, service)
}

/// Waits until the handler has committed without a standby, and the consumer has noticed that.
async fn wait_for_unconfirmed_commit(deployment: &Deployment, service: &ServiceProcess) {
    deployment.database.wait_for_effects(0..1).await;
    let reports = |output: &String| output.contains("waits for the database") || output.contains("messages wait");
    eventually("the service logs the outage", async || matching(service.output(), reports)).await;
}

async fn new_primary_gets_the_messages_that_its_old_one_committed_alone(variant: Variant, kind: DatabaseKind) {
    let log = [("log-bin", "binlog"), ("sync-binlog", "1")];
    let waits = [("rpl-semi-sync-master-enabled", "ON"), ("rpl-semi-sync-master-timeout", "600000")];
    let primary = DatabaseServer::start_with_tcp(kind, &[log, waits].concat()).unwrap();
    let replica = DatabaseServer::start(kind, &[("server-id", "2"), ("rpl-semi-sync-slave-enabled", "ON")]).unwrap();
    let replica_admin = AnyPool::open(kind, &replica.url(None));
    let port = primary.tcp().port;
    let follow = format!("CHANGE MASTER TO master_host = '127.0.0.1', master_port = {port}, master_user = 'root'");
    replica_admin.execute(&format!("{follow}; START SLAVE")).await;
    let (deployment, mut service) = start_with_open_handler(variant, &primary, kind).await;
    let old = &deployment.database;

    let position = old.texts("SELECT @@gtid_binlog_pos").await.remove(0);
    replica_admin.execute(&format!("SELECT MASTER_GTID_WAIT('{position}'); STOP SLAVE")).await;
    old.execute("SET GLOBAL rpl_semi_sync_master_timeout = 1").await;
    service.send("resume", "0");
    deployment.send_numbers(1..5, None).await;
    wait_for_unconfirmed_commit(&deployment, &service).await;

    primary.kill().unwrap();
    let new = ServiceDatabase::open(kind, old.name.clone(), replica.url(Some(&old.name))).await;
    assert_eq!(new.effects().await, [""; 0]);
    old.proxy().redirect(Some(&new.url)).unwrap();
    new.wait_for_effects(0..5).await;
}

async fn promoted_standby_gets_the_message_whose_wait_was_cancelled(variant: Variant, kind: DatabaseKind) {
    const CANCEL_WAITS: &str = "SELECT pg_cancel_backend(pid)::text FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let primary = DatabaseServer::start(kind, &[]).unwrap();
    let standby = primary.start_standby().unwrap();
    AnyPool::open(kind, &primary.url(None)).execute("ALTER SYSTEM SET synchronous_standby_names = '*'").await;
    // After a reload, the processes of the server would apply the setting at different times.
    primary.stop().unwrap();
    primary.resume().unwrap();
    let (deployment, mut service) = start_with_open_handler(variant, &primary, kind).await;
    let old = &deployment.database;

    standby.stop().unwrap();
    service.send("resume", "0");
    eventually("the commit waits", async || !old.texts(CANCEL_WAITS).await.is_empty()).await;
    wait_for_unconfirmed_commit(&deployment, &service).await;

    primary.stop().unwrap();
    standby.resume().unwrap();
    AnyPool::open(kind, &standby.url(None)).execute("SELECT pg_promote(true, 120)").await;
    let new = ServiceDatabase::open(kind, old.name.clone(), standby.url(Some(&old.name))).await;
    assert_eq!(new.effects().await, [""; 0]);
    old.proxy().redirect(Some(&new.url)).unwrap();
    new.wait_for_effects(0..1).await;
}

async fn conflict_of_group_replication_uses_no_attempt(variant: Variant, kind: DatabaseKind) {
    const BALANCE: &str = "SELECT CONCAT(amount, '') FROM balance";
    let execute = async |url: String, sql: String| {
        let mut connection = MySqlConnection::connect(&url).await.unwrap();
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut connection).await.is_ok()
    };
    let [local, remote] = Box::pin(DatabaseServer::start_group_replication(execute)).await.unwrap();
    let deployment = Deployment::start(ServiceDatabase::create_at(kind, |name| local.url(name)).await, "").await;
    let database = &deployment.database;
    database.create_tables().await;
    deployment.forbid_retries().await;
    // Group Replication needs a primary key in each table.
    database.execute("ALTER TABLE effects ADD seq BIGINT AUTO_INCREMENT PRIMARY KEY INVISIBLE").await;
    database
        .execute("CREATE TABLE gate (id INT PRIMARY KEY); CREATE TABLE balance (id INT PRIMARY KEY, amount INT)")
        .await;
    database.execute("INSERT INTO balance VALUES (1, 0)").await;
    let mut service = deployment.consumer(variant, "consume").await;

    // The group has accepted the remote update, but the local member cannot apply it. So each local update fails at its commit.
    let mut gate = MySqlConnection::connect(&database.url).await.unwrap();
    sqlx::raw_sql("LOCK TABLES gate WRITE").execute(&mut gate).await.unwrap();
    let other = ServiceDatabase::open(kind, database.name.clone(), remote.url(Some(&database.name))).await;
    let position = database.texts("SELECT @@gtid_executed").await.remove(0);
    AnyPool::open(kind, &remote.url(None)).execute(&format!("DO WAIT_FOR_EXECUTED_GTID_SET('{position}')")).await;
    other.execute("BEGIN; INSERT INTO gate VALUES (1); UPDATE balance SET amount = 10; COMMIT").await;
    deployment.send(Message::new(TOPIC, "0").property("test", "conflict")).await;
    // The handler stops in its third run. An ordinary failure would get only one.
    assert_eq!(service.responses("0", 1).await, ["stopped"]);

    sqlx::raw_sql("UNLOCK TABLES").execute(&mut gate).await.unwrap();
    eventually("the update is applied", async || equal(database.texts(BALANCE).await, ["10"])).await;
    service.send("resume", "0");
    database.wait_for_effects(0..1).await;
    assert_eq!(database.texts(BALANCE).await, ["11"]);
}
