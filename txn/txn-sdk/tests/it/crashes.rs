//! Real deaths: a child process aborts at each crash point, and what it left behind is settled by a fresh instance.
//! Needs `--features failpoints`.

use std::{process::Stdio, time::Duration};

use mq_test_support::{equal, eventually};
use txn_sdk::{Consumer, DeliveryResult, Inbox, Msg, TxnProducer, Verdict};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    fake_broker::FakeBroker,
    inbox::paid,
    producer::{INSERT_ORDER, LONG, message, pay},
};

const URL: &str = "CHECKBACK_CRASH_URL";
const BROKER: &str = "CHECKBACK_CRASH_BROKER";
/// The child commits three messages to the outbox, and relays them.
const USES_OUTBOX: &str = "CHECKBACK_CRASH_USES_OUTBOX";
/// The child publishes after its statement, not with the begin.
const PUBLISHES_LAST: &str = "CHECKBACK_CRASH_PUBLISHES_LAST";
const OUTBOX_KEYS: [&str; 3] = ["a", "b", "c"];

on_all_databases!(
    rows_and_message_agree_after_each_crash(smoke = true),
    publish_after_the_statements_follows_the_rows_after_each_crash,
    one_effect_after_each_crash,
    committed_outbox_rows_are_published_once_after_each_crash,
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
    let Ok(url) = std::env::var(URL) else { return };
    let database = ScratchDatabase::at(engine, url).await.open::<D>().await;
    match std::env::var(BROKER) {
        Ok(name_servers) if std::env::var_os(USES_OUTBOX).is_some() => {
            let txn = producer(&name_servers, database).outbox().build().await.unwrap();
            let mut tx = txn.begin().await.unwrap();
            for key in OUTBOX_KEYS {
                D::run(&mut tx, INSERT_ORDER).await.unwrap();
                tx.publish(message().key(key)).unwrap();
            }
            tx.commit().await.unwrap();
            std::future::pending().await
        }
        Ok(name_servers) => {
            let txn = producer(&name_servers, database).build().await.unwrap();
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
        DatabaseEngine::MariaDb | DatabaseEngine::MySql => "mariadb::smoke",
        DatabaseEngine::Postgres => "postgres::smoke",
    };
    let mut child = tokio::process::Command::new(std::env::current_exe().unwrap());
    child.args(["--include-ignored", "--exact", &format!("crashes::{module}::{engine}::children"), "--nocapture"]);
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

async fn committed_outbox_rows_are_published_once_after_each_crash<D: TestDatabase>(engine: DatabaseEngine) {
    const WAITING: &str = "SELECT count(*) FROM checkback_outbox";
    for (point, committed, waiting) in [
        ("txn-begun", 0, 0),
        ("txn-after-rows", 0, 0),
        ("outbox-after-half", 3, 3),
        ("outbox-between-commit-and-end", 3, 0),
    ] {
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        assert!(
            dies_with::<D>(point, &file, Some(&broker), &[(USES_OUTBOX, "yes")]).await,
            "{point} was never reached"
        );
        assert_eq!((file.orders().await, file.count(WAITING).await), (committed, waiting), "{point}");
        let _fresh = producer(&broker.address(), file.open::<D>().await).outbox().build().await.unwrap();
        eventually("the outbox is empty", async || equal(file.count(WAITING).await, 0)).await;
        for index in 0..broker.half_messages().len() {
            broker.settle(index).await;
        }
        assert_eq!(broker.sorted_published(), OUTBOX_KEYS[..committed as usize], "{point}");
    }
}
