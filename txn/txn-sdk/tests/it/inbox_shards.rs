//! One consumer writes to several databases, and chooses one for each message.

use std::sync::Arc;
use std::time::Duration;

use mq_client::{InboxStatus, ReceivedMessage, property};
use parking_lot::Mutex;
use serde_json::Value;
use sqlx::SqlitePool;
use txn_sdk::DeliveryResult::{Done, Duplicate, Postponed, RetryLater};
use txn_sdk::{Consumer, DatabaseError, Inbox, Message, Msg, Transaction, TxnProducer, Verdict};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase},
    fake_broker::FakeBroker,
    inbox::paid,
    producer::{INSERT_ORDER, LONG},
    publishing_handlers::{OrderPaid, issue},
};

fn shard_of(message: &ReceivedMessage) -> Option<usize> {
    let order = message.json::<Value>().ok()?["order"].as_u64()?;
    Some((order % 2) as usize)
}

async fn two_shards() -> ([ScratchDatabase; 2], [SqlitePool; 2]) {
    let even = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let odd = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let pools = [even.open::<SqlitePool>().await, odd.open::<SqlitePool>().await];
    ([even, odd], pools)
}

async fn insert_order<D: TestDatabase>(tx: &mut Transaction<D>, _: Msg<Value>) -> anyhow::Result<()> {
    D::run(tx, INSERT_ORDER).await
}

#[tokio::test]
async fn each_shard_gets_a_batch_of_its_own_messages() {
    let ([even, odd], pools) = two_shards().await;
    let inbox = Inbox::with_shards(pools).shard_by(shard_of);
    let reader = inbox.reader("red-packet").unwrap();
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(inbox);
    let consumer =
        consumer.with_state(sizes.clone()).on_batch("ORDER_PAID", async |sizes, tx, batch: Vec<Msg<Value>>| {
            sizes.lock().push(batch.len());
            SqlitePool::run(tx, INSERT_ORDER).await
        });
    consumer.prepare().await.unwrap();
    let without_shard = ReceivedMessage::undelivered(Message::new("ORDER_PAID", "{}"));
    let results = consumer.deliver_batch(vec![paid(1), paid(2), without_shard, paid(3)]).await;
    assert!(matches!(&results[..], [Done, Done, RetryLater(why), Done] if why.contains("no shard")), "{results:?}");
    assert_eq!(*sizes.lock(), [2, 1]);
    for (shard, rows) in [(&even, 1), (&odd, 2)] {
        assert_eq!((shard.orders().await, shard.count("SELECT count(*) FROM checkback_inbox").await), (1, rows));
    }
    assert_eq!(consumer.deliver(paid(3)).await, Duplicate);
    assert!(matches!(reader.lookup(&paid(3)).await, InboxStatus::Done { .. }));
}

#[tokio::test]
async fn each_shard_is_cleaned() {
    let (shards, pools) = two_shards().await;
    let inbox = Inbox::with_shards(pools).shard_by(shard_of).delete_delay(Duration::ZERO);
    let consumer = Consumer::builder("no broker").group("red-packet").inbox(inbox);
    let consumer = consumer.on("ORDER_PAID", insert_order::<SqlitePool>);
    consumer.prepare().await.unwrap();
    assert_eq!(consumer.deliver_batch(vec![paid(1), paid(2)]).await, [Done, Done]);
    for shard in &shards {
        shard
            .run("UPDATE checkback_inbox SET created_ms = created_ms - 864000000, born_ms = born_ms - 864000000")
            .await;
    }
    assert_eq!(consumer.deliver_batch(vec![paid(3), paid(4)]).await, [Done, Done]);
    let later = mq_client::now().plus(Duration::from_secs(20 * 24 * 3600));
    assert_eq!(consumer.clean(later).await.unwrap(), 2);
}

#[tokio::test]
async fn failed_shard_postpones_only_its_own_order_keys() {
    let ([_even, odd], pools) = two_shards().await;
    let inbox = Inbox::with_shards(pools).shard_by(shard_of);
    let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(inbox).in_order();
    let consumer = consumer.on_batch("ORDER_PAID", async |tx: &mut Transaction<SqlitePool>, _: Vec<Msg<Value>>| {
        SqlitePool::run(tx, INSERT_ORDER).await
    });
    consumer.prepare().await.unwrap();
    odd.run("ALTER TABLE checkback_inbox RENAME TO elsewhere").await;
    let messages = [(0, "a"), (1, "a"), (2, "a"), (4, "b")].map(|(order, key)| {
        let message = Message::new("ORDER_PAID", format!(r#"{{"order":{order}}}"#));
        ReceivedMessage::undelivered(message.property("UNIQ_KEY", "id").property(property::SHARDING_KEY, key))
    });
    let results = consumer.deliver_batch(messages.into()).await;
    assert!(matches!(results[..], [Done, Postponed(_), Postponed(_), Done]), "{results:?}");
}

#[tokio::test]
async fn handler_publishes_in_the_shard_of_its_message() {
    let ([even, odd], pools) = two_shards().await;
    let broker = FakeBroker::start().await;
    let builder = TxnProducer::builder(broker.address()).group("packets").shards(pools).topics(["ORDER_PAID"]);
    let txn = Box::pin(builder.send_timeout(LONG).build()).await.unwrap();
    let inbox = Inbox::for_producer(&txn);
    assert!(matches!(inbox.prepare().await, Err(DatabaseError::InvalidShards(2))));
    let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(inbox.shard_by(shard_of));
    let consumer = consumer
        .on("ORDER_PAID", async |tx: &mut Transaction<SqlitePool>, paid: Msg<OrderPaid>| issue(tx, &paid.body).await);
    assert_eq!(consumer.deliver(paid(1)).await, Done);
    assert_eq!((even.orders().await, odd.orders().await), (0, 1));
    assert_eq!(broker.check(0).await, Verdict::Commit);
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn stopped_shard_does_not_hold_up_the_other() -> anyhow::Result<()> {
        use mq_test_support::eventually;
        use mq_testkit::database::{DatabaseKind, DatabaseServer};
        use sqlx::{PgPool, postgres::PgPoolOptions};

        use crate::producer::sample;

        let broker = mq_embedded::TestBroker::start().await?;
        let producer =
            mq_client::Producer::builder(broker.name_servers()).group("orders").send_timeout(LONG).build().await?;
        let message = |order: u64| Message::new("ORDER_PAID", format!(r#"{{"order":{order}}}"#));
        producer.send(message(1)).await?;
        let even = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
        let server = DatabaseServer::start_with_tcp(DatabaseKind::Postgres, &[])?;
        let setup = "CREATE TABLE orders (note TEXT); ALTER ROLE root PASSWORD 'secret'";
        sqlx::raw_sql(setup).execute(&PgPool::connect(&server.url(Some("postgres"))).await?).await?;
        // sqlx retries a refused TCP connection until this timeout.
        let options = PgPoolOptions::new().acquire_timeout(Duration::from_secs(3600));
        let odd = options.connect_lazy(&server.tcp_url("root:secret", "postgres"))?;
        let inbox = Inbox::with_shards([even.open::<PgPool>().await, odd]).shard_by(shard_of);
        let consumer = Consumer::builder(broker.name_servers()).group("red-packet").inbox(inbox).concurrency(1);
        let consumer = consumer.max_retries(0).on("ORDER_PAID", insert_order::<PgPool>);
        let counters = consumer.counters();
        let count = |name: &'static str| sample(&counters.samples(), name, None);
        let outage = async {
            eventually("the start", async || count("consumer_handled_total") == 1).await;
            server.stop().unwrap();
            producer.send(message(3)).await.unwrap();
            eventually("a postponed message", async || count("consumer_postponed_total") > 0).await;
            producer.send(message(2)).await.unwrap();
            eventually("the other shard's effect", async || count("consumer_handled_total") == 2).await;
            assert!(counters.is_database_available());
            server.resume().unwrap();
            eventually("the postponed effect", async || count("consumer_handled_total") == 3).await;
        };
        Box::pin(consumer.run_until(Box::pin(outage))).await?;
        Ok(())
    }
}
