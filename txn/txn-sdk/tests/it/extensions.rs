//! Messages beyond Apache RocketMQ's, on our broker: several under one verdict, delayed from the commit, in the order
//! of the commits. A cluster that does not offer them rejects by name, and stores nothing.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use mq_client::{ConsumeAction, ConsumeFrom, Filter, PushConsumer, ReceivedMessage};
use mq_test_support::{eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions};
use parking_lot::Mutex;
use txn_sdk::{CommitError, Message, TxnError, TxnProducer, TxnProducerBuilder};

use crate::{
    caller_database::{CallerDatabase, TransactionEnd, leave_to_checkback},
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    fake_broker::FakeBroker,
    producer::{LONG, message, pay, producer},
};

const INSERT_ORDER: &str = "INSERT INTO orders (note) VALUES ('paid')";
const TOPICS: [&str; 2] = ["ORDER_PAID", "STOCK_TAKEN"];

on_all_databases!(
    several_messages_become_visible_together_or_not_at_all,
    a_delay_counts_from_the_commit,
    extension_is_rejected_when_the_cluster_lacks_it,
);

/// Everything that the topics show, as it came.
struct TopicReader {
    seen: Arc<Mutex<Vec<(ReceivedMessage, Instant)>>>,
    _consumer: PushConsumer,
}

impl TopicReader {
    async fn start(cluster: &Cluster) -> Self {
        let seen: Arc<Mutex<Vec<_>>> = Arc::default();
        let sees = seen.clone();
        let builder = PushConsumer::builder(cluster.name_servers()).group("reader").consume_from(ConsumeFrom::First);
        let builder = TOPICS.into_iter().fold(builder, |builder, topic| builder.subscribe(topic, Filter::all()));
        let handler = move |batch: Vec<ReceivedMessage>| {
            sees.lock().extend(batch.into_iter().map(|message| (message, Instant::now())));
            std::future::ready(ConsumeAction::Ack)
        };
        Self { seen, _consumer: builder.concurrent(handler).start().await.unwrap() }
    }

    /// How often each key was seen.
    fn keys(&self) -> BTreeMap<String, usize> {
        let mut keys = BTreeMap::new();
        for (message, _) in self.seen.lock().iter() {
            *keys.entry(message.keys().next().unwrap_or_default().to_owned()).or_default() += 1;
        }
        keys
    }
}

fn builder<D: TestDatabase>(cluster: &Cluster, database: D) -> TxnProducerBuilder<D> {
    TxnProducer::builder(cluster.name_servers())
        .send_timeout(LONG)
        .group("order-service")
        .topics(TOPICS)
        .database(database)
}

/// Three on two topics.
fn set(key: &str) -> Vec<Message> {
    let part =
        |topic: &str, body: &str| Message::new(topic.to_owned(), body.to_owned()).key(key.to_owned()).max_checks(1_000);
    vec![part(TOPICS[0], "a"), part(TOPICS[1], "b"), part(TOPICS[0], "c")]
}

async fn several_messages_become_visible_together_or_not_at_all<D: CallerDatabase>(engine: DatabaseEngine) {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let file = ScratchDatabase::with_orders(engine).await;
    let txn = builder(&cluster, file.open::<D>().await)
        .deadline(Duration::from_secs(10)) // a slow machine's transaction is not fenced
        .check_interval(Duration::from_secs(1))
        .build()
        .await
        .unwrap();
    pay(&txn, set("committed")).await.unwrap();
    txn.begin_with(set("declined")).await.unwrap().rollback().await;
    drop(txn.begin_with(set("dropped")).await.unwrap());
    let pool = file.open::<D>().await;
    for (key, end) in [("checked", TransactionEnd::Commit), ("undone", TransactionEnd::Rollback)] {
        let leaving = builder(&cluster, pool.clone()).build().await.unwrap();
        leave_to_checkback(&pool, leaving, INSERT_ORDER, set(key), end).await;
    }
    for (messages, count) in [(Vec::new(), 0), (vec![message(); 33], 33)] {
        let rejected = txn.begin_with(messages).await.map(drop);
        assert!(matches!(rejected, Err(TxnError::MessageCount { messages }) if messages == count), "{rejected:?}");
    }
    let reader = TopicReader::start(&cluster).await;
    let expected = BTreeMap::from([("checked".to_owned(), 3), ("committed".to_owned(), 3)]);
    eventually("both sets", async || matching(reader.keys(), |keys| *keys == expected)).await;
    // The others never come.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!((reader.keys(), file.orders().await), (expected, 2));
    txn.shutdown().await;
    cluster.stop().await.unwrap();
}

async fn a_delay_counts_from_the_commit<D: TestDatabase>(engine: DatabaseEngine) {
    const DELAY: Duration = Duration::from_secs(2);
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let file = ScratchDatabase::with_orders(engine).await;
    let txn = builder(&cluster, file.open::<D>().await).build().await.unwrap();
    let reader = TopicReader::start(&cluster).await;
    let mut transaction = txn.begin_with(message().delay_from_commit(DELAY).max_checks(1_000)).await.unwrap();
    D::run(&mut transaction, INSERT_ORDER).await.unwrap();
    tokio::time::sleep(DELAY).await; // a delay from the half message would be over
    let before_commit = Instant::now();
    transaction.commit().await.unwrap();
    eventually("delivered", async || !reader.seen.lock().is_empty()).await;
    let after = reader.seen.lock()[0].1 - before_commit;
    assert!(after >= DELAY - Duration::from_millis(50), "delivered {after:?} after the commit had begun");
    txn.shutdown().await;
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_a_key_appear_in_commit_order() {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let file = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let txn = builder(&cluster, file.open::<sqlx::SqlitePool>().await).build().await.unwrap();
    let order = [3, 0, 7, 1, 6, 2, 5, 4];
    for numbers in order.chunks(4) {
        let mut tx = txn.begin().await.unwrap();
        for number in numbers {
            let message = Message::new(TOPICS[0], "x").key(number.to_string());
            tx.publish(message.in_commit_order("account-7").max_checks(1_000)).unwrap();
        }
        tx.commit().await.unwrap();
    }
    let reader = TopicReader::start(&cluster).await;
    eventually("all of them", async || reader.seen.lock().len() == order.len()).await;
    let mut seen: Vec<_> = reader.seen.lock().iter().map(|(message, _)| message.clone()).collect();
    assert!(seen.windows(2).all(|pair| pair[0].queue.queue_id == pair[1].queue.queue_id), "one queue");
    seen.sort_by_key(|message| message.queue_offset);
    let keys: Vec<_> = seen.iter().map(|message| message.keys().next().unwrap().to_owned()).collect();
    assert_eq!(keys, order.map(|number| number.to_string()));
    txn.shutdown().await;
    cluster.stop().await.unwrap();
}

async fn extension_is_rejected_when_the_cluster_lacks_it<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    for (messages, required) in [
        (vec![message(), message()], "shared-verdict"),
        (vec![message().delay_from_commit(Duration::from_secs(1))], "delay-from-commit"),
        (vec![message().in_commit_order("account-7")], "predecessors"),
        (vec![message().max_checks(3)], "max-checks"),
    ] {
        match pay(&txn, messages).await {
            Err(CommitError::RolledBack(TxnError::Unsupported { capability, .. })) => assert_eq!(capability, required),
            other => panic!("{required}: {other:?}"),
        }
    }
    assert_eq!((broker.half_messages().len(), file.orders().await), (0, 0));
}
