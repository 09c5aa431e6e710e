//! What became of an order, by the library call behind `mq explain`: a paid order whose red packet is missing is told with
//! the step that keeps it, and what the consumer's own inbox says of it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use mq_admin::{
    Admin,
    explain::{Explanation, Stage},
};
use mq_client::ClientOptions;
use mq_protocol::body::{DirectResult, SubscriptionGroupConfig};
use mq_test_support::{eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions};
use serde::Deserialize;
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, DedupeKey, Inbox, Message, Msg, TxnProducer};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    producer::pay,
};

const INSERT_ORDER: &str = "INSERT INTO orders (note) VALUES ('paid')";
const TIMEOUT: Duration = Duration::from_secs(180);

on_all_databases!(explain_reports_the_inbox_state_when_an_effect_is_missing);

#[derive(Deserialize)]
struct OrderPaid {}

async fn explained(admin: &Admin, what: &str, holds: impl Fn(&Explanation) -> bool) -> Explanation {
    eventually(what, async || matching(admin.explain("order-1", None).await.unwrap(), &holds)).await
}

fn lacks(explanation: &Explanation, stage: Stage, parts: &[&str]) -> bool {
    let [missing] = &explanation.missing[..] else { return false };
    missing.stage == stage && parts.iter().all(|part| missing.why.contains(part))
}

async fn explain_reports_the_inbox_state_when_an_effect_is_missing<D: TestDatabase>(engine: DatabaseEngine) {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let namesrv = cluster.name_servers();
    let admin = Admin::new(ClientOptions::new(&namesrv)).unwrap();
    let (orders, packets) = (ScratchDatabase::with_orders(engine).await, ScratchDatabase::with_orders(engine).await);
    let producer = TxnProducer::builder(&namesrv)
        .send_timeout(TIMEOUT)
        .group("order-service")
        .database(orders.open::<D>().await)
        .topics(["ORDER_PAID"])
        .deadline(Duration::from_secs(2))
        .check_interval(Duration::from_millis(200))
        .build()
        .await
        .unwrap();
    pay(&producer, Message::new("ORDER_PAID", "{}").key("order-1")).await.unwrap();

    let (is_repaired, shutdown) = (Arc::new(AtomicBool::new(false)), CancellationToken::new());
    let (works, stopped) = (is_repaired.clone(), shutdown.clone());
    let inbox = Inbox::new(packets.open::<D>().await).dedupe_by(DedupeKey::Business);
    let consumer = Consumer::builder(&namesrv).group("red-packet").inbox(inbox).on(
        "ORDER_PAID",
        async move |tx, _: Msg<OrderPaid>| {
            D::run(tx, INSERT_ORDER).await?;
            if works.load(Ordering::Relaxed) { Ok(()) } else { Err(anyhow::anyhow!("no gift left")) }
        },
    );
    let consuming = tokio::spawn(async move { consumer.run_until(stopped.cancelled_owned()).await });

    let why = ["red-packet failed it", "its inbox has no row order-1: nothing of the effect is in its database"];
    explained(&admin, "in retry", |explanation| lacks(explanation, Stage::Delivery, &why)).await;
    is_repaired.store(true, Ordering::Relaxed);
    // With its effect there and its acknowledgement on the way, nothing is missing either.
    let is_delivered =
        |explanation: &Explanation| explanation.timeline.iter().any(|step| step.stage == Stage::Delivery);
    let done =
        explained(&admin, "done", |explanation| explanation.missing.is_empty() && is_delivered(explanation)).await;
    let stages: Vec<Stage> = done.timeline.iter().map(|step| step.stage).collect();
    for stage in [Stage::Half, Stage::Verdict, Stage::Visible, Stage::Inbox, Stage::Delivery] {
        assert!(stages.contains(&stage), "{stage:?}: {done:#?}");
    }
    let row = done.timeline.iter().find(|step| step.stage == Stage::Inbox).unwrap();
    assert!(row.what.contains("the inbox of red-packet has its row, order-1") && row.at.0 > 0, "{row:?}");
    assert_eq!(packets.orders().await, 1);

    packets.run("DELETE FROM checkback_inbox").await;
    let why = ["the position of red-packet is past it, and the inbox has no row order-1: its handler never succeeded"];
    explained(&admin, "without its row", |explanation| lacks(explanation, Stage::Inbox, &why)).await;
    shutdown.cancel();
    consuming.await.unwrap().unwrap();
    let why = "without a consumer nobody looks";
    let explanation =
        explained(&admin, why, |explanation| explanation.timeline.iter().all(|step| step.stage != Stage::Inbox)).await;
    assert!(explanation.missing.iter().all(|missing| missing.stage != Stage::Inbox), "{explanation:#?}");
    producer.shutdown().await;
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_message_is_explained_and_can_be_repeated() {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let namesrv = cluster.name_servers();
    let admin = Admin::new(ClientOptions::new(&namesrv)).unwrap();
    let producer = mq_client::Producer::builder(&namesrv).send_timeout(TIMEOUT).build().await.unwrap();
    let first = producer.send(Message::new("ORDER_PAID", "{}").key("order-1")).await.unwrap();
    let packets = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let inbox = Inbox::new(packets.open::<sqlx::SqlitePool>().await).dedupe_by(DedupeKey::Business);
    let consumer = Consumer::builder(&namesrv)
        .group("red-packet")
        .inbox(inbox)
        .on("ORDER_PAID", async |tx, _: Msg<OrderPaid>| sqlx::SqlitePool::run(tx, INSERT_ORDER).await);
    let shutdown = CancellationToken::new();
    let consuming = tokio::spawn(consumer.run_until(shutdown.clone().cancelled_owned()));
    let has_row = |explanation: &Explanation| explanation.timeline.iter().any(|step| step.stage == Stage::Inbox);
    explained(&admin, "the first", has_row).await;

    let second = producer.send(Message::new("ORDER_PAID", "{}").key("order-1")).await.unwrap();
    let why = format!("another message with that key, {}, has had its effect", first.message_id);
    let explanation =
        explained(&admin, "skipped", |explanation| lacks(explanation, Stage::Inbox, &["red-packet skipped it", &why]))
            .await;
    assert_eq!(explanation.missing[0].message, *second.message_id);
    assert_eq!(packets.orders().await, 1);

    let skipped = admin.message_by_offset_id(&second.offset_message_id).await.unwrap();
    let members: Vec<_> =
        admin.consumers("red-packet").await.unwrap().into_iter().map(|(_, members)| members).collect();
    let master = &admin.masters().await.unwrap()[0];
    let done = admin.repeat(master, "red-packet", &members, &skipped, "alice").await.unwrap().unwrap();
    assert_eq!((done.consume_result, packets.orders().await), (DirectResult::Success, 2));
    let explanation = explained(&admin, "repaired", |explanation| explanation.missing.is_empty()).await;
    let rows = explanation.timeline.iter().filter(|step| step.stage == Stage::Inbox).map(|step| &*step.message);
    let rows: std::collections::BTreeSet<&str> = rows.collect();
    assert_eq!(rows, [&*first.message_id, &*second.message_id].into(), "both effects are committed: {explanation:#?}");
    shutdown.cancel();
    consuming.await.unwrap().unwrap();
    producer.close().await;
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_limit_comes_from_the_consumer_or_else_the_group() {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let namesrv = cluster.name_servers();
    let admin = Admin::new(ClientOptions::new(&namesrv)).unwrap();
    let producer = mq_client::Producer::builder(&namesrv).send_timeout(TIMEOUT).build().await.unwrap();
    producer.send(Message::new("ORDER_PAID", "{}").key("order-1")).await.unwrap();
    for (group, own, setting) in [("by-itself", Some(0), 16), ("by-the-broker", None, 0)] {
        let settings = SubscriptionGroupConfig {
            group_name: group.into(),
            retry_max_times: setting,
            ..SubscriptionGroupConfig::default()
        };
        admin.put_group(&settings).await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let url = format!("sqlite://{}?mode=rwc", directory.path().join("shop.db").display());
        let inbox = Inbox::new(sqlx::SqlitePool::connect(&url).await.unwrap());
        let consumer = Consumer::builder(&namesrv)
            .group(group)
            .inbox(inbox)
            .on("ORDER_PAID", async |_, _: Msg<OrderPaid>| Err(anyhow::anyhow!("no gift left")));
        let consumer = if let Some(retries) = own { consumer.max_retries(retries) } else { consumer };
        let shutdown = CancellationToken::new();
        let consuming = tokio::spawn(consumer.run_until(shutdown.clone().cancelled_owned()));
        let is_dead = |explanation: &Explanation| {
            let letter = format!("a dead letter of {group}");
            explanation.timeline.iter().any(|step| step.stage == Stage::DeadLetter && step.what == letter)
        };
        let explanation = explained(&admin, "a dead letter", is_dead).await;
        assert!(explanation.timeline.iter().all(|step| step.stage != Stage::Retry), "{explanation:#?}");
        shutdown.cancel();
        consuming.await.unwrap().unwrap();
    }
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_transaction_with_a_reused_id_is_explained_with_its_own_verdict() {
    use mq_client::{TransactionCheck, Verdict};
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let namesrv = cluster.name_servers();
    let admin = Admin::new(ClientOptions::new(&namesrv)).unwrap();
    let producer = mq_client::Producer::builder(&namesrv)
        .send_timeout(TIMEOUT)
        .group("shop")
        .checker(async |_: TransactionCheck| Verdict::Unknown);
    let producer = producer.build().await.unwrap();
    for (body, verdict) in [("a", Verdict::Rollback), ("a", Verdict::Commit), ("b", Verdict::Rollback)] {
        let message = Message::new("ORDER_PAID", body).key("order-1").property("UNIQ_KEY", "reused");
        let half = producer.send_half(message.check_after(TIMEOUT)).await.unwrap();
        producer.end(&half, verdict).await.unwrap();
    }
    explained(&admin, "three verdicts", |explanation| {
        let verdicts = explanation.timeline.iter().filter(|step| step.stage == Stage::Verdict);
        let mut verdicts: Vec<_> = verdicts.map(|step| step.what == "committed").collect();
        verdicts.sort_unstable();
        verdicts == [false, false, true]
    })
    .await;
    producer.close().await;
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_dead_letters_with_one_id_are_all_resent() {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let namesrv = cluster.name_servers();
    mq_testkit::cluster::create_topics(&namesrv, &["ORDER_PAID", "%DLQ%red-packet"], 1).await.unwrap();
    let admin = Admin::new(ClientOptions::new(&namesrv)).unwrap();
    admin
        .put_group(&SubscriptionGroupConfig { group_name: "red-packet".into(), ..SubscriptionGroupConfig::default() })
        .await
        .unwrap();
    eventually("the route", async || admin.route("%DLQ%red-packet").await.is_ok()).await;
    let producer = mq_client::Producer::builder(&namesrv).send_timeout(TIMEOUT).build().await.unwrap();
    for body in ["a", "b", "a"] {
        let letter = Message::new("%DLQ%red-packet", body).property("RETRY_TOPIC", "ORDER_PAID");
        producer.send(letter.property("UNIQ_KEY", "reused")).await.unwrap();
    }
    assert_eq!(admin.resend("red-packet", "reused").await.unwrap(), 3);
    eventually("a copy of each message", async || {
        let copies = admin.messages_by_key("%RETRY%red-packet", "reused", true).await.unwrap();
        copies.len() == 2 && copies[0].body == "a" && copies[1].body == "b"
    })
    .await;
    producer.close().await;
    cluster.stop().await.unwrap();
}
