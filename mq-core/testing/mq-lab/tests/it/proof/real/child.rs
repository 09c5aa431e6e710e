//! The child processes of a case: a service, a consumer, and one that gets the consumer's messages a second time.

use std::time::Duration;

use mq_client::{ConsumeAction, ConsumeFrom, Filter, Message, PushConsumer, ReceivedMessage};
use sqlx::postgres::{PgPool, PgPoolOptions};
use sqlx::{Connection, PgConnection};
use tokio::sync::mpsc;
use txn_sdk::{Consumer, Inbox, Msg, Transaction, TxnProducer};

use super::TOPIC;

/// A service is done once this many orders are paid. Without faults it has used each way to publish by then.
const PAID_ORDERS: u32 = 4;
/// The pause after an order. Its verdict usually passes the broker meanwhile, so that a failpoint's count selects a step.
const ORDER_INTERVAL: Duration = Duration::from_millis(50);
/// A service prints this and its incarnation once it is done.
pub(super) const ALL_COMPLETED: &str = "all orders completed in incarnation";
pub(super) const ROLE: &str = "PROOF_ROLE";
pub(super) const DATABASE: &str = "PROOF_DATABASE";
pub(super) const NAME_SERVER: &str = "PROOF_NAMESRV";
pub(super) const INCARNATION: &str = "PROOF_INCARNATION";
pub(super) const USES_OUTBOX: &str = "PROOF_USES_OUTBOX";

/// Runs a service or a consumer. Without its variables, as an ordinary test, it does nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
#[allow(clippy::disallowed_methods, reason = "this is a child process")]
async fn child() {
    let Ok(role) = std::env::var(ROLE) else { return };
    let variable = |name| std::env::var(name).unwrap();
    let database = PgPoolOptions::new().max_connections(4).connect(&variable(DATABASE)).await.unwrap();
    let end_of_parent = tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
    let work = async {
        match &*role {
            "service" => {
                let incarnation = variable(INCARNATION).parse().unwrap();
                serve(&variable(NAME_SERVER), database, incarnation, variable(USES_OUTBOX).parse().unwrap()).await;
            }
            "consumer" => consume(&variable(NAME_SERVER), database).await,
            _ => deliver_again(&variable(NAME_SERVER), database).await,
        }
    };
    tokio::select! {
        () = work => {}
        _ = end_of_parent => std::process::exit(0),
    }
}

async fn serve(name_servers: &str, database: PgPool, incarnation: u32, uses_outbox: bool) {
    let txn = loop {
        let builder = TxnProducer::builder(name_servers).group("order-service").database(database.clone());
        let builder =
            builder.topics([TOPIC]).deadline(Duration::from_millis(500)).check_interval(Duration::from_millis(400));
        let builder = if uses_outbox { builder.outbox() } else { builder };
        match builder.build().await {
            Ok(txn) => break txn,
            Err(error) => println!("not yet: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    if incarnation == 0 {
        // This half message has no transaction, so it will be parked.
        while txn.producer().send_half(Message::new(TOPIC, "orphan")).await.is_err() {}
    }
    let (mut paid, mut number) = (0, 0);
    while paid < PAID_ORDERS {
        number += 1;
        let order = format!("order-{incarnation}-{number}");
        match place_order(&txn, &database, &order, number).await {
            Ok(is_paid) => paid += u32::from(is_paid),
            Err(error) => println!("{order}: {error}"),
        }
        tokio::time::sleep(ORDER_INTERVAL).await;
    }
    println!("{ALL_COMPLETED} {incarnation}");
    std::future::pending().await
}

/// Places an order in the way that its number selects. True: it is paid, by this instance or by another one.
async fn place_order(txn: &TxnProducer<PgPool>, database: &PgPool, order: &str, number: u32) -> anyhow::Result<bool> {
    let message = Message::new(TOPIC, format!("{order:?}")).key(order);
    let pays = matches!(number % 6, 1 | 3 | 4);
    match number % 6 {
        1 | 2 => {
            let mut tx = txn.begin_with(message).await?;
            if insert_order(&mut tx, order).await? && pays {
                tx.commit().await?;
            }
        }
        3 => {
            let mut tx = txn.begin().await?;
            if insert_order(&mut tx, order).await? {
                tx.publish(message)?;
                tx.commit().await?;
            }
        }
        4 | 5 => {
            let mut tx = database.begin().await?;
            txn.publish_in(&mut tx, message).await?;
            if insert_order(&mut tx, order).await? && pays {
                tx.commit().await?;
            }
        }
        _ => {
            let mut tx = database.begin().await?;
            let mut savepoint = tx.begin().await?;
            insert_order(&mut savepoint, order).await?;
            txn.publish_in(&mut savepoint, message).await?;
            savepoint.rollback().await?;
            tx.commit().await?;
        }
    }
    Ok(pays)
}

/// Returns false if another instance has committed the order.
async fn insert_order(tx: &mut PgConnection, order: &str) -> sqlx::Result<bool> {
    let insert = sqlx::query("INSERT INTO orders (name) VALUES ($1) ON CONFLICT DO NOTHING").bind(order.to_owned());
    Ok(insert.execute(tx).await?.rows_affected() == 1)
}

fn packs(name_servers: &str, database: PgPool) -> Consumer<Inbox<PgPool>> {
    let consumer = Consumer::builder(name_servers).group("red-packet").inbox(Inbox::new(database));
    consumer.on(TOPIC, async |tx: &mut Transaction<PgPool>, order: Msg<String>| {
        let insert = sqlx::query("INSERT INTO packets (name) VALUES ($1)").bind(order.body);
        insert.execute(&mut **tx).await?;
        Ok(())
    })
}

async fn consume(name_servers: &str, database: PgPool) {
    loop {
        if let Err(error) = packs(name_servers, database.clone()).run_until(std::future::pending::<()>()).await {
            println!("not yet: {error}");
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Another consumer that gets the same messages at the same time, as if the broker considered the first one dead.
async fn deliver_again(name_servers: &str, database: PgPool) {
    let consumer = packs(name_servers, database);
    let (hand_over, mut deliveries) = mpsc::channel::<ReceivedMessage>(1);
    let take = move |batch: Vec<ReceivedMessage>| {
        let hand_over = hand_over.clone();
        async move {
            for message in batch {
                let _ = hand_over.send(message).await;
            }
            ConsumeAction::Ack
        }
    };
    let second = PushConsumer::builder(name_servers).group("second").subscribe(TOPIC, Filter::all());
    let _second = second.consume_from(ConsumeFrom::First).concurrent(take).start().await.unwrap();
    while let Some(message) = deliveries.recv().await {
        println!("delivered again: {:?}", consumer.deliver(message).await);
    }
}
