//! Batch handlers: the new messages of a batch share a transaction, and a bad message fails alone.

use std::sync::Arc;

use futures_util::future::join_all;
use mq_client::{ReceivedMessage, property};
use mq_test_support::eventually;
use parking_lot::Mutex;
use serde::Deserialize;
use txn_sdk::{
    Consumer, DedupeKey,
    DeliveryResult::{self, Done, Duplicate, Postponed, RetryLater},
    Inbox, Msg, Transaction,
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    inbox::{key_taken, paid, paid_by},
    producer::INSERT_ORDER,
};

on_all_databases!(
    handler_gets_only_the_new_messages_of_a_batch,
    change_of_the_key_repeats_no_effect_in_a_batch,
    bad_message_fails_alone,
    bad_message_postpones_only_its_own_order_key,
    overlapping_batches_have_one_effect_for_each_message,
);

/// The handler fails at these orders, each in its own way.
const RETURNS_ERROR: u64 = 1001;
const PANICS: u64 = 1002;
const ENDS_TRANSACTION: u64 = 1003;

#[derive(Deserialize)]
struct OrderPaid {
    order: u64,
}

/// The orders of each batch that the handler has finished.
type BatchLog = Arc<Mutex<Vec<Vec<u64>>>>;

async fn prepared<D: TestDatabase>(file: &ScratchDatabase, key: DedupeKey, log: &BatchLog) -> Consumer<Inbox<D>> {
    let inbox = Inbox::new(file.open::<D>().await).dedupe_by(key);
    inbox.prepare().await.unwrap();
    let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(inbox);
    let log = log.clone();
    let end = if file.engine == DatabaseEngine::Postgres { "SELECT 1 / 0" } else { "ROLLBACK" };
    consumer.on_batch("ORDER_PAID", async move |tx: &mut Transaction<D>, batch: Vec<Msg<OrderPaid>>| {
        for paid in &batch {
            D::run(tx, INSERT_ORDER).await?;
            match paid.body.order {
                RETURNS_ERROR => anyhow::bail!("no gift left"),
                PANICS => panic!("a bug"),
                ENDS_TRANSACTION => {
                    let _swallowed = D::run(tx, end).await;
                    return Ok(());
                }
                _ => {}
            }
        }
        log.lock().push(batch.iter().map(|paid| paid.body.order).collect());
        Ok(())
    })
}

fn batch(orders: impl IntoIterator<Item = u64>) -> Vec<ReceivedMessage> {
    orders.into_iter().map(paid).collect()
}

async fn handler_gets_only_the_new_messages_of_a_batch<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let log = BatchLog::default();
    let consumer = prepared::<D>(&file, DedupeKey::Business, &log).await.max_batch(63);
    let retry = ReceivedMessage { reconsume_times: 1, ..paid(10) };
    for (case, messages, results, batches) in [
        ("new messages keep their order", batch([3, 1, 2]), vec![Done; 3], vec![vec![3_u64, 1, 2]]),
        ("all are known", batch([1, 2]), vec![Duplicate; 2], vec![]),
        ("one is known", batch([5, 2, 4]), vec![Done, Duplicate, Done], vec![vec![5, 4]]),
        ("a copy in the batch", batch([6, 7, 6]), vec![Done, Done, Duplicate], vec![vec![6, 7]]),
        ("one business key", vec![paid_by("b", 8), paid_by("a", 8)], vec![Done, key_taken("b")], vec![vec![8]]),
        ("a retry stays alone", vec![paid(9), retry], vec![Done; 2], vec![vec![9], vec![10]]),
        ("more than the limit", batch(100..164), vec![Done; 64], vec![(100..163).collect(), vec![163]]),
    ] {
        assert_eq!(consumer.deliver_batch(messages).await, results, "{case}");
        assert_eq!(std::mem::take(&mut *log.lock()), batches, "{case}");
    }
    assert_eq!(file.orders().await, 74);
}

async fn change_of_the_key_repeats_no_effect_in_a_batch<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let log = BatchLog::default();
    for (key, orders, results) in [
        (DedupeKey::Message, [1, 2], [Done, Done]),
        (DedupeKey::Business, [2, 3], [Duplicate, Done]),
        (DedupeKey::Message, [0, 3], [Done, Duplicate]),
    ] {
        assert_eq!(prepared::<D>(&file, key, &log).await.deliver_batch(batch(orders)).await, results);
    }
    assert_eq!(file.orders().await, 4);
}

async fn bad_message_fails_alone<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let log = BatchLog::default();
    let consumer = prepared::<D>(&file, DedupeKey::Message, &log).await;
    let mut effects = 0;
    for (case, bad) in [
        ("an error", paid(RETURNS_ERROR)),
        ("a panic", paid(PANICS)),
        ("an ended transaction", paid(ENDS_TRANSACTION)),
        ("no JSON", ReceivedMessage { body: "?".into(), ..paid(999) }),
        ("no id", ReceivedMessage { message_id: "".into(), ..paid(999) }),
    ] {
        let mut messages = batch(effects..effects + 4);
        messages.insert(2, bad);
        let results = consumer.deliver_batch(messages).await;
        assert!(matches!(results[..], [Done, Done, RetryLater(_), Done, Done]), "{case}: {results:?}");
        effects += 4;
        assert_eq!(file.orders().await, effects as i64, "{case}");
    }
}

async fn bad_message_postpones_only_its_own_order_key<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let log = BatchLog::default();
    let consumer = prepared::<D>(&file, DedupeKey::Message, &log).await.in_order();
    let mut messages = batch([1, RETURNS_ERROR, 2, 3, 4]);
    for (message, key) in messages.iter_mut().zip(["a", "a", "b", "a", "b"]) {
        message.properties.set(property::SHARDING_KEY, key.to_owned());
    }
    let results = consumer.deliver_batch(messages).await;
    assert!(matches!(results[..], [Done, RetryLater(_), Done, Postponed(_), Done]), "{results:?}");
    assert_eq!(log.lock().concat(), [1, 2, 4]);
}

async fn overlapping_batches_have_one_effect_for_each_message<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let log = BatchLog::default();
    let consumer = prepared::<D>(&file, DedupeKey::Message, &log).await;
    // InnoDB's gap locks can still cause a deadlock, which postpones a batch.
    eventually("all batches are done", async || {
        let batches = [batch(0..30), batch((0..30).rev()), batch(10..40), batch((20..50).rev())];
        let results: Vec<DeliveryResult> =
            join_all(batches.map(|messages| consumer.deliver_batch(messages))).await.concat();
        assert!(!results.iter().any(|result| matches!(result, RetryLater(_))), "{results:?}");
        results.iter().all(|result| matches!(result, Done | Duplicate))
    })
    .await;
    assert_eq!(file.orders().await, 50);
}
