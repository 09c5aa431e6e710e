//! Real deaths: a child process aborts at each crash point, and what it left behind is settled by a fresh instance.
//! Needs `--features failpoints`.

use std::{process::Stdio, time::Duration};

use mq_test_support::eventually;
use txn_sdk::{Consumer, DeliveryResult, Inbox, Msg, TxnProducer, Verdict, failpoints};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    fake_broker::{FakeBroker, SendBehavior},
    inbox::paid,
    outbox,
    producer::{INSERT_ORDER, LONG, message, pay},
};

const URL: &str = "CHECKBACK_CRASH_URL";
const BROKER: &str = "CHECKBACK_CRASH_BROKER";
/// The child relays what lies in the outbox.
const RELAYS: &str = "CHECKBACK_CRASH_RELAYS";
/// The child has an outbox.
const HAS_OUTBOX: &str = "CHECKBACK_CRASH_HAS_OUTBOX";
/// The child publishes after its statement, not with the begin.
const PUBLISHES_LAST: &str = "CHECKBACK_CRASH_PUBLISHES_LAST";

on_all_databases!(
    rows_and_message_agree_after_each_crash(smoke = true),
    publish_after_the_statements_follows_the_rows_after_each_crash,
    one_effect_after_each_crash,
    a_relay_that_dies_delivers_nothing_twice,
    outbox_message_follows_its_rows_after_each_crash,
    children(smoke = true),
);

fn producer<D: TestDatabase>(name_servers: &str, database: D) -> txn_sdk::TxnProducerBuilder<D> {
    TxnProducer::builder(name_servers)
        .send_timeout(LONG)
        .group("order-service")
        .database(database)
        .topics(["ORDER_PAID"])
        .deadline(Duration::ZERO)
}

async fn packets<D: TestDatabase>(database: D) -> DeliveryResult {
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("red-packet")
        .inbox(Inbox::new(database))
        .on("ORDER_PAID", async |tx, _: Msg<serde_json::Value>| D::run(tx, INSERT_ORDER).await);
    consumer.prepare().await.unwrap();
    consumer.deliver(paid(1)).await
}

/// The child's work. As an ordinary test, without its variables, it does nothing.
async fn children<D: TestDatabase>(engine: DatabaseEngine) {
    if std::env::var_os(URL).is_none() {
        return;
    }
    let url = || std::env::var(URL).unwrap();
    failpoints::arm();
    let database = ScratchDatabase::at(engine, url()).await.open::<D>().await;
    match std::env::var(BROKER) {
        Ok(name_servers) if std::env::var_os(RELAYS).is_some() => {
            let _relays = outbox::with_outbox::<D>(&name_servers, &ScratchDatabase::at(engine, url()).await, 10).await;
            std::future::pending().await
        }
        Ok(name_servers) => {
            let txn = match std::env::var_os(HAS_OUTBOX).is_some() {
                true => outbox::with_outbox::<D>(&name_servers, &ScratchDatabase::at(engine, url()).await, 10).await,
                false => producer(&name_servers, database).build().await.unwrap(),
            };
            if std::env::var_os(PUBLISHES_LAST).is_some() {
                let mut tx = txn.begin().await.unwrap();
                D::run(&mut tx, INSERT_ORDER).await.unwrap();
                tx.publish(message()).unwrap();
                tx.commit().await.unwrap();
            } else {
                pay(&txn, message()).await.unwrap();
            }
            txn.shutdown().await;
        }
        Err(_) => assert_eq!(packets(database).await, DeliveryResult::Done),
    }
}

/// Runs the child with one point armed, and says whether it died there.
async fn dies_at<D: TestDatabase>(point: &str, file: &ScratchDatabase, broker: Option<&FakeBroker>) -> bool {
    dies_with::<D>(point, file, broker, &[]).await
}

async fn dies_with<D: TestDatabase>(
    point: &str,
    file: &ScratchDatabase,
    broker: Option<&FakeBroker>,
    more: &[(&str, &str)],
) -> bool {
    let module = if std::any::type_name::<D>().contains("sqlx") { "on_sqlx" } else { "on_sea_orm" };
    let engine = match file.engine {
        DatabaseEngine::Sqlite => "sqlite",
        DatabaseEngine::MariaDb | DatabaseEngine::MySql => "mysql",
        DatabaseEngine::Postgres => "postgres",
    };
    let mut child = tokio::process::Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", &format!("crashes::{module}::{engine}::children"), "--nocapture"]);
    child.env("FAILPOINTS", format!("{point}=return")).env(URL, file.url());
    child.envs(more.iter().copied()).kill_on_drop(true);
    if let Some(broker) = broker {
        child.env(BROKER, broker.address());
    }
    let output = child.stdout(Stdio::piped()).stderr(Stdio::piped()).output().await.unwrap();
    let output_text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(
        output_text.contains(&format!("crash point {point}: aborting")),
        !output.status.success(),
        "{point}: {output_text}"
    );
    !output.status.success()
}

async fn rows_and_message_agree_after_each_crash<D: TestDatabase>(engine: DatabaseEngine) {
    crash_at_each_step::<D>(engine, &[]).await;
}

async fn publish_after_the_statements_follows_the_rows_after_each_crash<D: TestDatabase>(engine: DatabaseEngine) {
    crash_at_each_step::<D>(engine, &[(PUBLISHES_LAST, "yes")]).await;
}

async fn crash_at_each_step<D: TestDatabase>(engine: DatabaseEngine, variables: &[(&str, &str)]) {
    for (point, expected) in [
        ("txn-before-half", None),
        ("txn-after-half", Some(Verdict::Rollback)),
        ("txn-after-rows", Some(Verdict::Rollback)),
        ("txn-between-commit-and-end", Some(Verdict::Commit)),
        ("txn-after-end", Some(Verdict::Commit)),
    ] {
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        assert!(dies_with::<D>(point, &file, Some(&broker), variables).await, "{point} was never reached");
        let _fresh = producer(&broker.address(), file.open::<D>().await).build().await.unwrap();
        assert_eq!(broker.half_messages().len(), usize::from(expected.is_some()), "{point}");
        assert_eq!(file.orders().await, i64::from(expected == Some(Verdict::Commit)), "{point}");
        let Some(expected) = expected else { continue };
        assert_eq!(broker.settle(0).await, expected, "{point}");
        assert!(broker.last().ends.iter().all(|end| *end == expected), "{point}");
    }
}

async fn one_effect_after_each_crash<D: TestDatabase>(engine: DatabaseEngine) {
    for (point, redelivered) in [
        ("inbox-before-row", DeliveryResult::Done),
        ("inbox-after-row", DeliveryResult::Done),
        ("inbox-before-ack", DeliveryResult::Duplicate),
    ] {
        let file = ScratchDatabase::with_orders(engine).await;
        assert!(dies_at::<D>(point, &file, None).await, "{point} was never reached");
        assert_eq!(packets(file.open::<D>().await).await, redelivered, "{point}");
        assert_eq!(file.orders().await, 1, "{point}");
    }
}

async fn outbox_message_follows_its_rows_after_each_crash<D: TestDatabase>(engine: DatabaseEngine) {
    for (point, committed) in [("txn-begun", 0), ("txn-after-rows", 0), ("txn-between-commit-and-end", 1)] {
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        broker.on_send(SendBehavior::Reject(mq_protocol::codes::response::SERVICE_NOT_AVAILABLE));
        assert!(dies_with::<D>(point, &file, Some(&broker), &[(HAS_OUTBOX, "yes")]).await, "{point} was never reached");
        let waiting = file.count("SELECT count(*) FROM checkback_outbox").await;
        assert_eq!((file.orders().await, waiting), (committed, committed), "{point}");
        broker.on_send(SendBehavior::Store);
        let _fresh = outbox::with_outbox::<D>(&broker.address(), &file, 10).await;
        eventually("published", async || broker.published().len() as i64 == committed).await;
    }
}

async fn a_relay_that_dies_delivers_nothing_twice<D: TestDatabase>(engine: DatabaseEngine) {
    for point in ["outbox-after-half", "outbox-between-commit-and-end"] {
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        {
            let txn = outbox::with_outbox::<D>(&broker.address(), &file, 10).await;
            broker.on_send(SendBehavior::Reject(mq_protocol::codes::response::SERVICE_NOT_AVAILABLE));
            for _ in 0..3 {
                assert_eq!(pay(&txn, message()).await.unwrap().message_id, None);
            }
            txn.shutdown().await;
        }
        broker.on_send(SendBehavior::Store);
        assert!(dies_with::<D>(point, &file, Some(&broker), &[(RELAYS, "yes")]).await, "{point} was never reached");
        let _fresh = outbox::with_outbox::<D>(&broker.address(), &file, 10).await;
        eventually("relayed", async || file.count("SELECT count(*) FROM checkback_outbox").await == 0).await;
        for index in 0..broker.half_messages().len() {
            broker.settle(index).await;
        }
        eventually("published", async || broker.published().len() >= 3).await;
        assert_eq!((broker.published().len(), file.orders().await), (3, 3), "{point}");
    }
}
