//! No wait without a limit: silent connections, a switchover, a member without a database, and contended order keys.
//! The cases use only the drivers' commands.

use std::ops::Range;
use std::time::Duration;

use mq_client::Message;
use mq_test_support::{equal, eventually};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::database_proxy::CuttingProxy;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{Deployment, TOPIC};
use super::{in_each_language, on_postgres, test_rows};

in_each_language!(consumer_replaces_silent_connections: rust_on_postgres(RUST, Postgres), rust_on_mysql(RUST, MySql));
on_postgres!(slow_handler_keeps_its_connection);
in_each_language!(consumer_follows_a_switchover:
    rust_on_postgres(RUST, Postgres),
    rust_on_mysql(RUST, MySql),
    typescript_postgresjs(TYPESCRIPT_POSTGRESJS, Postgres),
    typescript_kysely(TYPESCRIPT_KYSELY, Postgres),
    typescript_drizzle(TYPESCRIPT_DRIZZLE, Postgres),
    typescript_prisma(TYPESCRIPT_PRISMA, Postgres),
);
on_postgres!(member_has_queues_only_while_it_reaches_the_database: rust(RUST, Postgres));
test_rows!(waiters_commit_when_the_first_writer_of_a_key_rolls_back:
    rust_on_mariadb(RUST, MariaDb),
    rust_on_mysql(RUST, MySql),
);
test_rows!(transaction_with_an_old_snapshot_publishes_in_order:
    spring_on_mariadb(SPRING_JDBC, MariaDb),
    go_on_mariadb(GO_SQL, MariaDb),
    python_on_mariadb(PYTHON_SQLALCHEMY, MariaDb),
    rust_on_mariadb(RUST, MariaDb),
    rust_outbox_on_mariadb(RUST_OUTBOX, MariaDb),
    typescript_on_mariadb(TYPESCRIPT_MYSQL2, MariaDb),
);

/// Sends numbers to all queues, and waits until each has one effect in `database`.
async fn assert_consumed(deployment: &Deployment, numbers: Range<usize>, database: &ServiceDatabase) {
    deployment.send_numbers(numbers.clone(), None).await;
    database.wait_for_effects(numbers).await;
}

async fn consumer_replaces_silent_connections(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let database = &deployment.database;
    let _relay = deployment.start_relay();
    let mut service = deployment.consumer(variant, "consume timeout=20").await;
    assert_consumed(&deployment, 100..120, database).await;
    deployment.send(Message::new(TOPIC, "1").property("test", "stop")).await;
    assert_eq!(service.responses("1", 1).await, ["stopped"]);

    database.proxy().silence_open_connections();
    service.send("resume", "1");
    assert_consumed(&deployment, 200..220, database).await;
    eventually("the interrupted message has its effect", async || equal(database.effects().await.len(), 41)).await;
}

async fn slow_handler_keeps_its_connection(variant: Variant, kind: DatabaseKind) {
    /// Longer than the time for the inbox's own statements, and than the invisible time of the drivers' messages.
    const HANDLER_TIME: Duration = Duration::from_secs(12);
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.consumer(variant, "consume concurrency=2").await;
    deployment.send(Message::new(TOPIC, "1").property("test", "stop")).await;
    service.responses("1", 1).await;
    tokio::time::sleep(HANDLER_TIME).await;
    service.send("resume", "1");
    assert_eq!(service.responses("1", 2).await, ["stopped", "handled"]);
}

async fn consumer_follows_a_switchover(variant: Variant, kind: DatabaseKind) {
    let servers = [(); 2].map(|()| DatabaseServer::start(kind, &[]).unwrap());
    let old = ServiceDatabase::create_at(kind, |name| servers[0].url(name)).await;
    let new = ServiceDatabase::create_named(kind, old.name.clone(), |name| servers[1].url(name)).await;
    let deployment = Deployment::start(old, "").await;
    let old = &deployment.database;
    for database in [old, &new] {
        // The relay runs only to create the tables.
        deployment.relay_of(database).start().unwrap();
    }
    let _service = deployment.consumer(variant, "consume").await;
    assert_consumed(&deployment, 100..120, old).await;

    old.proxy().redirect(Some(&new.url)).unwrap();
    if kind == DatabaseKind::Postgres {
        old.execute("ALTER SYSTEM SET default_transaction_read_only = on").await;
        old.execute("SELECT pg_reload_conf()").await;
        eventually("it is read-only", async || equal(old.texts("SHOW transaction_read_only").await, ["on"])).await;
    } else {
        old.execute("SET GLOBAL super_read_only = ON").await;
    }
    assert_consumed(&deployment, 200..220, &new).await;
}

async fn member_has_queues_only_while_it_reaches_the_database(variant: Variant, kind: DatabaseKind) {
    let mut deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let _first = deployment.consumer(variant, "consume ordered=true timeout=20").await;
    assert_consumed(&deployment, 100..140, &deployment.database).await;
    let second_proxy = CuttingProxy::start(&deployment.database.url).unwrap();
    let first_proxy = deployment.database.replace_proxy(second_proxy);
    let mut second = deployment.consumer(variant, "consume ordered=true").await;

    first_proxy.redirect(None).unwrap();
    first_proxy.silence_open_connections();
    assert_consumed(&deployment, 200..240, &deployment.database).await;

    assert_eq!(second.run("close-consumer", "closed").await, "done");
    first_proxy.redirect(Some(&deployment.database.url)).unwrap();
    assert_consumed(&deployment, 300..340, &deployment.database).await;
}

/// Half messages prevent the deadlock of InnoDB here. The outbox does not.
async fn waiters_commit_when_the_first_writer_of_a_key_rolls_back(variant: Variant, kind: DatabaseKind) {
    const LOCK_WAITS: &str = "SELECT 'waits' FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'";
    /// InnoDB refreshes `innodb_trx` only if nobody has read it for 100 ms.
    const REFRESH_PAUSE: Duration = Duration::from_millis(150);
    let server = DatabaseServer::start(kind, &[]).unwrap();
    let deployment = Deployment::start(ServiceDatabase::create_at(kind, |name| server.url(name)).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    for key in 0..5 {
        let publish = format!("publish order=key-{key}");
        let [first, waiters @ ..] = ["first", "a", "b", "c"].map(|name| format!("{name}-{key}"));
        assert_eq!(service.run(&format!("{publish} end=stop-then-rollback"), &first).await, "stopped");
        waiters.iter().for_each(|waiter| service.send(&publish, waiter));
        eventually("all wait for the key", async || {
            tokio::time::sleep(REFRESH_PAUSE).await;
            deployment.database.texts(LOCK_WAITS).await.len() >= waiters.len()
        })
        .await;
        service.send("resume", &first);
        for waiter in &waiters {
            assert_eq!(service.responses(waiter, 1).await, ["done"], "{waiter}");
        }
    }
}

async fn transaction_with_an_old_snapshot_publishes_in_order(variant: Variant, kind: DatabaseKind) {
    // Snapshot isolation is on by default since MariaDB 11.6.
    let server = DatabaseServer::start(kind, &[("innodb-snapshot-isolation", "ON")]).unwrap();
    let deployment = Deployment::start(ServiceDatabase::create_at(kind, |name| server.url(name)).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    // The key is new in the first round.
    for [writer, reader] in [["1", "2"], ["3", "4"]] {
        assert_eq!(service.run("read-first order=k", reader).await, "stopped");
        assert_eq!(service.run("publish order=k", writer).await, "done");
        assert_eq!(service.run("resume", reader).await, "done");
    }
    deployment.wait_for_message(TOPIC, "4").await;
    let messages = deployment.messages(TOPIC).await.unwrap();
    assert_eq!(messages.iter().flat_map(|message| message.keys()).collect::<Vec<_>>(), ["1", "2", "3", "4"]);
}
