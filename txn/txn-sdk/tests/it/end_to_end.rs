//! Producers and consumers over a real broker in this process: in the end there is one red packet per payment, one entry
//! in the ledger per packet, and none without one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use mq_test_support::{case_seed, eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Deserialize;
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

use crate::{
    caller_database::{CallerDatabase, TransactionEnd, leave_to_checkback},
    cancellation::dropped_after,
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    producer::LONG,
};

on_all_databases!(one_packet_per_payment(smoke = true));

#[derive(Deserialize)]
struct OrderPaid {
    order: u64,
}

const ORDERS: u64 = 60;

/// The random behaviour of a payment.
#[derive(Clone, Copy, Debug)]
enum PaymentBehavior {
    Pays,
    Declined,
    /// The client hangs up after so many polls.
    HangsUp(usize),
}

impl PaymentBehavior {
    fn roll(rng: &mut StdRng) -> Self {
        match rng.random_range(0..8) {
            0..4 => Self::Pays,
            4..6 => Self::Declined,
            _ => Self::HangsUp(rng.random_range(1..30)),
        }
    }
}

fn insert(order: u64) -> &'static str {
    Box::leak(format!("INSERT INTO orders (note) VALUES ('{order}')").into_boxed_str())
}

fn paid(topic: &'static str, order: u64) -> Message {
    Message::new(topic, format!(r#"{{"order":{order}}}"#)).key(format!("order-{order}"))
}

async fn pay<D: TestDatabase>(txn: &TxnProducer<D>, topic: &'static str, order: u64, behavior: PaymentBehavior) {
    let paying = async {
        let Ok(mut tx) = txn.begin_with(paid(topic, order)).await else { return };
        D::run(&mut tx, insert(order)).await.unwrap();
        match behavior {
            PaymentBehavior::Pays | PaymentBehavior::HangsUp(_) => {}
            PaymentBehavior::Declined => return tx.rollback().await,
        }
        let _ = tx.commit().await;
    };
    let polls = if let PaymentBehavior::HangsUp(polls) = behavior { polls } else { usize::MAX };
    dropped_after(polls, Box::pin(paying)).await;
}

async fn one_packet_per_payment<D: CallerDatabase>(engine: DatabaseEngine) {
    let mut cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let namesrv = cluster.name_servers();
    let scenario =
        PaymentScenarioOptions { namesrv: &namesrv, topic: "ORDER_PAID", check_interval: Duration::from_millis(200) };
    run_scenario::<D>(engine, scenario, async || cluster.restart().await.unwrap()).await;
    cluster.stop().await.unwrap();
}

/// The cluster, topic and settings of a scenario.
#[derive(Clone, Copy)]
pub(crate) struct PaymentScenarioOptions<'s> {
    pub(crate) namesrv: &'s str,
    pub(crate) topic: &'static str,
    /// The broker's `transactionCheckInterval`.
    pub(crate) check_interval: Duration,
}

/// Payments of every behaviour become red packets, and each packet is entered in a ledger: three databases, two topics,
/// two transactional groups. `midway` happens in the middle of it.
pub(crate) async fn run_scenario<D: CallerDatabase>(
    engine: DatabaseEngine,
    scenario: PaymentScenarioOptions<'_>,
    midway: impl AsyncFnOnce(),
) {
    let PaymentScenarioOptions { namesrv, topic, check_interval } = scenario;
    let issued_topic: &'static str = Box::leak(format!("{topic}_ISSUED").into_boxed_str());
    let group = |name: &str| format!("{name}-{topic}");
    let payments = ScratchDatabase::with_orders(engine).await;
    let (packets, ledger) = (ScratchDatabase::with_orders(engine).await, ScratchDatabase::with_orders(engine).await);
    let builder = |name: &str, database: D, topic: &'static str| {
        let builder = TxnProducer::builder(namesrv).group(group(name)).database(database).topics([topic]);
        builder.send_timeout(LONG).deadline(Duration::from_millis(500)).check_interval(check_interval)
    };
    let issuing = builder("red-packet-producer", packets.open().await, issued_topic).build().await.unwrap();
    let shutdown = CancellationToken::new();
    let failed_once: Arc<Mutex<BTreeSet<u64>>> = Arc::default();
    let mut consumers = Vec::new();
    for _ in 0..2 {
        let failed_once = failed_once.clone();
        let consumer = Consumer::builder(namesrv).group(group("red-packet")).inbox(Inbox::for_producer(&issuing)).on(
            topic,
            async move |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| {
                let order = paid.body.order;
                D::run(tx, insert(order)).await?;
                let message = Message::new(issued_topic, paid.message.body.clone()).key(format!("packet-{order}"));
                tx.publish(message)?;
                let fails = order.is_multiple_of(7) && failed_once.lock().insert(order);
                anyhow::ensure!(!fails, "the first attempt fails");
                Ok(())
            },
        );
        consumers.push(tokio::spawn(consumer.run_until(shutdown.clone().cancelled_owned())));
    }
    let entering = Consumer::builder(namesrv)
        .group(group("ledger"))
        .inbox(Inbox::new(ledger.open::<D>().await))
        .on(issued_topic, async |tx, issued: Msg<OrderPaid>| D::run(tx, insert(issued.body.order)).await);
    consumers.push(tokio::spawn(entering.run_until(shutdown.clone().cancelled_owned())));

    let pool = payments.open::<D>().await;
    let txn = builder("order-service", pool.clone(), topic).build().await.unwrap();
    let mut rng = StdRng::seed_from_u64(case_seed(7));
    let mut midway = Some(midway);
    for order in 0..ORDERS {
        pay(&txn, topic, order, PaymentBehavior::roll(&mut rng)).await;
        if order == ORDERS / 2
            && let Some(midway) = midway.take()
        {
            midway().await;
            txn.registered().await.unwrap();
        }
    }
    for (order, end) in (ORDERS..).zip([TransactionEnd::Commit, TransactionEnd::Rollback]) {
        let leaving =
            builder("order-service", pool.clone(), topic).deadline(LONG).check_interval(LONG).build().await.unwrap();
        leave_to_checkback(&pool, leaving, insert(order), paid(topic, order), end).await;
    }
    txn.producer().send(paid(topic, 1000)).await.unwrap();

    // The commit of a client that hung up may still be running: read all sides afresh each time.
    let sides = async || (expected(&payments).await, numbers(&packets).await, numbers(&ledger).await);
    eventually("payments, packets and ledger agree", async || {
        matching(sides().await, |(paid, issued, entered)| paid == issued && issued == entered)
    })
    .await;
    // Whatever is still pending is rolled back, and no redelivery adds anything.
    tokio::time::sleep(check_interval.max(Duration::from_millis(500)) * 3).await;
    let (paid, issued, entered) = sides().await;
    assert_eq!((&paid, &paid), (&issued, &entered));
    assert!(paid.len() > 20 && paid.len() < ORDERS as usize, "some orders are paid and some are not");
    shutdown.cancel();
    for consumer in consumers {
        consumer.await.unwrap().unwrap();
    }
    txn.shutdown().await;
    issuing.shutdown().await;
}

/// One packet for each payment, and one for the message that was sent without a transaction.
async fn expected(payments: &ScratchDatabase) -> BTreeMap<String, i64> {
    let mut expected = numbers(payments).await;
    expected.insert("1000".into(), 1);
    expected
}

/// How often each order stands in the table.
async fn numbers(file: &ScratchDatabase) -> BTreeMap<String, i64> {
    let rows = file.rows("SELECT note, count(*) FROM orders GROUP BY note").await;
    rows.iter().map(|row| row.try_get_many_by_index::<(String, i64)>().unwrap()).collect()
}
