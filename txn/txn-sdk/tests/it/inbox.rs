//! The consumer's inbox: whatever is delivered however often, each message has one effect in the database.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use mq_client::{Message, ReceivedMessage};
use serde::Deserialize;
use txn_sdk::{ConsumeError, Consumer, ConsumerCounters, DedupeKey, DeliveryResult, Inbox, InboxStatus, Msg};

use crate::databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases};

const INSERT_ORDER: &str = "INSERT INTO orders (note) VALUES ('red packet')";

on_all_databases!(
    parallel_duplicates_have_one_effect(smoke = true),
    two_messages_with_the_same_keys_have_two_effects,
    a_different_message_with_a_reused_id_has_its_own_effect,
    business_key_admits_only_the_first_message,
    an_effect_is_repeated_on_purpose_only,
    inbox_lookup_does_not_block_when_the_table_is_locked,
    a_change_of_the_key_repeats_no_effect,
    only_a_row_that_is_there_makes_a_duplicate,
    failed_deliveries_leave_nothing_and_may_come_again,
    delivery_is_retried_when_the_handler_lost_its_transaction(smoke = true),
    messages_are_distinguished_by_group_topic_tag_and_key,
    long_keys_that_differ_at_their_end_are_different,
    row_matches_the_vectors_of_the_contract,
    the_key_function_chooses,
    each_group_forgets_its_own_messages_in_its_own_time,
    a_consumer_can_be_spawned,
    two_handlers_of_one_topic_are_rejected,
);

#[derive(Debug, Deserialize)]
struct OrderPaid {
    order: u64,
}

fn message(topic: &str, properties: &[(&str, &str)], body: &str) -> ReceivedMessage {
    let message = Message::new(topic.to_owned(), body.to_owned());
    let with = |message: Message, (name, value): &(&str, &str)| message.property(*name, *value);
    ReceivedMessage::undelivered(properties.iter().fold(message, with))
}

pub(crate) fn paid(order: u64) -> ReceivedMessage {
    paid_by(&format!("message-{order}"), order)
}

/// The message with this unique id.
pub(crate) fn paid_by(id: &str, order: u64) -> ReceivedMessage {
    let keys = format!("order-{order}");
    message("ORDER_PAID", &[("KEYS", &keys), ("UNIQ_KEY", id)], &format!(r#"{{"order":{order}}}"#))
}

fn counted(consumer: &ConsumerCounters, name: &str) -> u64 {
    consumer.samples().into_iter().filter(|sample| sample.name == name).map(|sample| sample.value).sum()
}

pub(crate) fn key_taken(by: &str) -> DeliveryResult {
    DeliveryResult::KeyTaken { by: by.to_owned() }
}

async fn parallel_duplicates_have_one_effect<D: TestDatabase>(engine: DatabaseEngine) {
    const ORDERS: u64 = 20;
    const COPIES: usize = 8;
    let file = ScratchDatabase::with_orders(engine).await;
    // Two processes of the group, each with a pool of its own.
    let mut instances = Vec::new();
    for _ in 0..2 {
        let inbox = Inbox::new(file.open::<D>().await).dedupe_by(DedupeKey::Business);
        let consumer = Consumer::builder("127.0.0.1:1").group("red-packet").inbox(inbox).on(
            "ORDER_PAID",
            async |tx, paid: Msg<OrderPaid>| {
                assert!(paid.body.order < ORDERS);
                D::run(tx, INSERT_ORDER).await
            },
        );
        consumer.prepare().await.unwrap();
        instances.push(Arc::new(consumer));
    }
    let deliveries = (0..ORDERS).flat_map(|order| (0..COPIES).map(move |copy| (order, copy)));
    let running = deliveries.map(|(order, copy)| {
        let instance = &instances[copy % 2];
        async move { instance.deliver(paid(order)).await }
    });
    let delivered = futures_util::future::join_all(running).await;
    let done = delivered.iter().filter(|delivered| **delivered == DeliveryResult::Done).count();
    let duplicates = delivered.iter().filter(|delivered| **delivered == DeliveryResult::Duplicate).count();
    assert_eq!((done, duplicates), (ORDERS as usize, ORDERS as usize * (COPIES - 1)), "{delivered:?}");
    assert_eq!(file.orders().await, ORDERS as i64);
    let counted: u64 = instances.iter().map(|one| counted(&one.counters(), "inbox_duplicate_total")).sum();
    assert_eq!(counted, duplicates as u64);
}

/// Issues a red packet for each message that the inbox lets through.
macro_rules! packets {
    ($inbox:expr) => {
        Consumer::builder("127.0.0.1:1")
            .group("red-packet")
            .inbox($inbox)
            .on("ORDER_PAID", async |tx, _: Msg<OrderPaid>| D::run(tx, INSERT_ORDER).await)
    };
}

async fn two_messages_with_the_same_keys_have_two_effects<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = packets!(Inbox::new(file.open::<D>().await));
    consumer.prepare().await.unwrap();
    // A framework has copied the properties of a message from an outbox to two new messages.
    let forwarded = |id| {
        let properties = [("KEYS", "order-1"), ("UNIQ_KEY", id), ("CHECKBACK_OUTBOX_TX_ID", "row")];
        message("ORDER_PAID", &properties, r#"{"order":1}"#)
    };
    for (what, delivery, expected, effects) in [
        ("first", paid_by("a", 1), DeliveryResult::Done, 1),
        ("first again", paid_by("a", 1), DeliveryResult::Duplicate, 1),
        ("second", paid_by("b", 1), DeliveryResult::Done, 2),
        ("both again", paid_by("a", 1), DeliveryResult::Duplicate, 2),
        ("both again", paid_by("b", 1), DeliveryResult::Duplicate, 2),
        ("forwarded", forwarded("c"), DeliveryResult::Done, 3),
        ("forwarded again", forwarded("d"), DeliveryResult::Done, 4),
    ] {
        assert_eq!((consumer.deliver(delivery).await, file.orders().await), (expected, effects), "{what}");
    }
}

async fn a_different_message_with_a_reused_id_has_its_own_effect<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = packets!(Inbox::new(file.open::<D>().await));
    consumer.prepare().await.unwrap();
    let retry = [("RETRY_TOPIC", "ORDER_PAID"), ("DELAY", "3"), ("ORIGIN_MESSAGE_ID", "x"), ("CHECKBACK_ERROR", "no")];
    let forwarded = ("CHECKBACK_OUTBOX_TX_ID", "row");
    for (what, properties, order, expected) in [
        ("first", &[][..], 1, DeliveryResult::Done),
        ("its retry", &retry, 1, DeliveryResult::Duplicate),
        ("another body", &[], 2, DeliveryResult::Done),
        ("its retry", &retry, 2, DeliveryResult::Duplicate),
        ("a repeated send under a tracing agent", &[("x-acme-span", "2")], 1, DeliveryResult::Duplicate),
        ("another key", &[("KEYS", "k")], 1, DeliveryResult::Done),
        ("another tag", &[("TAGS", "t")], 1, DeliveryResult::Done),
        ("first again", &[], 1, DeliveryResult::Duplicate),
        ("from an outbox", &[forwarded], 3, DeliveryResult::Done),
        ("forwarded with another body", &[forwarded], 4, DeliveryResult::Done),
    ] {
        let properties = [&[("UNIQ_KEY", "a")], properties].concat();
        let delivery = message("ORDER_PAID", &properties, &format!(r#"{{"order":{order}}}"#));
        assert_eq!(consumer.deliver(delivery).await, expected, "{what}");
    }
    assert_eq!(file.orders().await, 6);
}

async fn business_key_admits_only_the_first_message<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let inbox = Inbox::new(file.open::<D>().await).dedupe_by(DedupeKey::Business);
    let reader = inbox.reader("red-packet").unwrap();
    let consumer = packets!(inbox);
    consumer.prepare().await.unwrap();
    for (id, expected) in [("a", DeliveryResult::Done), ("b", key_taken("a")), ("a", DeliveryResult::Duplicate)] {
        assert_eq!(consumer.deliver(paid_by(id, 1)).await, expected, "{id}");
    }
    let counters = consumer.counters();
    assert_eq!([counted(&counters, "inbox_duplicate_total"), counted(&counters, "inbox_key_taken_total")], [1, 1]);
    let reused_id = message("ORDER_PAID", &[("KEYS", "order-1"), ("UNIQ_KEY", "a")], r#"{"order":2}"#);
    assert_eq!(consumer.deliver(reused_id).await, key_taken("a"), "another body makes another message");
    let status = reader.lookup(&paid_by("a", 1)).await;
    assert!(matches!(&status, InboxStatus::Done { key, .. } if key == "order-1"), "{status:?}");
    let status = reader.lookup(&paid_by("b", 1)).await;
    assert!(matches!(&status, InboxStatus::KeyTaken { key, by, .. } if key == "order-1" && by == "a"), "{status:?}");
}

async fn an_effect_is_repeated_on_purpose_only<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let inbox = Inbox::new(file.open::<D>().await).dedupe_by(DedupeKey::Business);
    let reader = inbox.reader("red-packet").unwrap();
    let consumer = packets!(inbox);
    consumer.prepare().await.unwrap();
    assert_eq!(consumer.deliver(paid_by("a", 1)).await, DeliveryResult::Done);
    assert_eq!(consumer.repeat(paid_by("a", 1)).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(paid_by("a", 1)).await, DeliveryResult::Duplicate, "once more is not for ever");

    assert_eq!(consumer.deliver(paid_by("b", 1)).await, key_taken("a"));
    assert_eq!(consumer.repeat(paid_by("b", 1)).await, DeliveryResult::Done, "one that the inbox skips");
    let status = reader.lookup(&paid_by("b", 1)).await;
    assert!(matches!(&status, InboxStatus::Done { key, .. } if key == "b"), "it has a row of its own now: {status:?}");
    assert_eq!(consumer.deliver(paid_by("b", 1)).await, DeliveryResult::Duplicate);
    assert_eq!(consumer.repeat(paid_by("b", 1)).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(paid_by("x", 1)).await, key_taken("a"), "the key is still that of the first");

    assert_eq!(consumer.repeat(paid_by("c", 2)).await, DeliveryResult::Done, "one that was never handled");
    assert_eq!(consumer.deliver(paid_by("c", 2)).await, DeliveryResult::Duplicate);
    assert_eq!((file.orders().await, file.count("SELECT count(*) FROM checkback_inbox").await), (5, 3));
}

/// Locks of tables have limits of their own in MySQL and MariaDB: a year and a day, unless they are set.
async fn inbox_lookup_does_not_block_when_the_table_is_locked<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let inbox = Inbox::new(file.open::<D>().await);
    inbox.prepare().await.unwrap();
    let reader = inbox.reader("red-packet").unwrap();
    let lock = match engine {
        DatabaseEngine::Sqlite => return, // Readers wait for nobody.
        DatabaseEngine::Postgres => "LOCK TABLE checkback_inbox IN ACCESS EXCLUSIVE MODE",
        DatabaseEngine::MariaDb | DatabaseEngine::MySql => "LOCK TABLES checkback_inbox WRITE",
    };
    let _changing = file.lock(lock).await;
    let status = reader.lookup(&paid(1)).await;
    assert!(matches!(&status, InboxStatus::Unknown { reason } if reason.to_lowercase().contains("lock")), "{status:?}");
}

async fn a_change_of_the_key_repeats_no_effect<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let by_keys = async || packets!(Inbox::new(file.open::<D>().await).dedupe_by(DedupeKey::Business));
    let by_id = async || packets!(Inbox::new(file.open::<D>().await));
    let consumer = by_id().await;
    consumer.prepare().await.unwrap();
    assert_eq!(consumer.deliver(paid_by("c", 2)).await, DeliveryResult::Done);
    let consumer = by_keys().await;
    assert_eq!(consumer.deliver(paid_by("c", 2)).await, DeliveryResult::Duplicate);
    assert_eq!(consumer.deliver(paid_by("d", 3)).await, DeliveryResult::Done);
    let consumer = by_id().await;
    assert_eq!(consumer.deliver(paid_by("d", 3)).await, DeliveryResult::Duplicate);
    assert_eq!(consumer.deliver(paid_by("e", 3)).await, DeliveryResult::Done, "its own row names the message");
    assert_eq!(file.orders().await, 3);
}

/// A row that does not go in, though none is there: as when durability is switched off and on again between two looks.
async fn only_a_row_that_is_there_makes_a_duplicate<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("red-packet")
        .inbox(Inbox::new(file.open::<D>().await))
        .on("ORDER_PAID", async |tx, _: Msg<OrderPaid>| D::run(tx, INSERT_ORDER).await);
    consumer.prepare().await.unwrap();
    let (keep_out, let_in): (&[&str], &str) = match engine {
        DatabaseEngine::Sqlite => (
            &["CREATE TRIGGER keeps_out BEFORE INSERT ON checkback_inbox BEGIN SELECT RAISE(IGNORE); END"],
            "DROP TRIGGER keeps_out",
        ),
        DatabaseEngine::Postgres => (
            &[
                "CREATE FUNCTION keeps_out() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$",
                "CREATE TRIGGER keeps_out BEFORE INSERT ON checkback_inbox FOR EACH ROW EXECUTE FUNCTION keeps_out()",
            ],
            "DROP TRIGGER keeps_out ON checkback_inbox",
        ),
        _ => (
            &[
                "INSERT INTO checkback_inbox (subscription_id, created_ms, born_ms, row_key) VALUES (0, 0, 0, 'taken')",
                "CREATE TRIGGER keeps_out BEFORE INSERT ON checkback_inbox FOR EACH ROW SET NEW.row_key = 'taken'",
            ],
            "DROP TRIGGER keeps_out",
        ),
    };
    for statement in keep_out {
        file.run(statement).await;
    }
    let delivered = consumer.deliver(paid(1)).await;
    assert!(matches!(&delivered, DeliveryResult::RetryLater(why) if why.contains("not written")), "{delivered:?}");
    file.run(let_in).await;
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Duplicate);
    assert_eq!(file.orders().await, 1);
}

async fn failed_deliveries_leave_nothing_and_may_come_again<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let attempts = Arc::new(AtomicU32::new(0));
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("red-packet")
        .inbox(Inbox::new(file.open::<D>().await))
        .with_state(attempts.clone())
        .on("ORDER_PAID", async |attempts, tx, _: Msg<OrderPaid>| {
            D::run(tx, INSERT_ORDER).await?;
            match attempts.fetch_add(1, Ordering::Relaxed) {
                0 => Err(anyhow::anyhow!("no gift left")),
                1 => panic!("a bug"),
                _ => Ok(()),
            }
        })
        .on("ORDER_VOID", async |_, tx, _: Msg<OrderPaid>| D::run(tx, "INSERT INTO no_such_table VALUES (1)").await);
    consumer.prepare().await.unwrap();
    let void = message("ORDER_VOID", &[("UNIQ_KEY", "1")], r#"{"order":1}"#);
    for (case, delivery, reason) in [
        ("handler error", paid(1), "no gift left"),
        ("panic", paid(1), "panicked"),
        ("body of another shape", message("ORDER_PAID", &[("UNIQ_KEY", "1")], "{}"), "body is not what"),
        ("body that is no JSON", message("ORDER_PAID", &[("UNIQ_KEY", "1")], "\u{1}"), "body is not what"),
        ("nobody handles the topic", message("OTHER", &[("UNIQ_KEY", "1")], "{}"), "no handler"),
        ("statement that fails", void, "no_such_table"),
        ("endless key", message("ORDER_PAID", &[("UNIQ_KEY", &"k".repeat(1025))], "{}"), "the limit is 1024"),
        ("no key and no id", ReceivedMessage { message_id: "".into(), ..paid(1) }, "neither a unique id"),
    ] {
        let DeliveryResult::RetryLater(why) = consumer.deliver(delivery).await else { panic!("{case}: was taken") };
        assert!(why.contains(reason), "{case}: {why}");
        assert_eq!(file.orders().await, 0, "{case}");
        assert_eq!(file.count("SELECT count(*) FROM checkback_inbox").await, 0, "{case}");
    }
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done, "the third attempt goes well");
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Duplicate);
    assert_eq!((file.orders().await, attempts.load(Ordering::Relaxed)), (1, 3));
}

async fn messages_are_distinguished_by_group_topic_tag_and_key<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let database = file.open::<D>().await;
    let consumer = |group: &str| {
        Consumer::builder("127.0.0.1:1")
            .group(group)
            .inbox(Inbox::new(database.clone()).dedupe_by(DedupeKey::Business))
            .on("A", async |tx, _: Msg<u8>| D::run(tx, INSERT_ORDER).await)
            .on("B", async |tx, _: Msg<u8>| D::run(tx, INSERT_ORDER).await)
    };
    let (one, two) = (consumer("one"), consumer("two"));
    one.prepare().await.unwrap();
    // (topic, tag, KEYS, unique id): trailing blanks and case make a difference, as in no collation of any database
    for (topic, tag, keys, id, expected) in [
        ("A", "", "k", "1", DeliveryResult::Done),
        ("A", "", "k", "2", key_taken("1")),
        ("A", "", "k", "1", DeliveryResult::Duplicate),
        ("A", "", "K", "1", DeliveryResult::Done),
        ("A", "t", "k", "1", DeliveryResult::Done),
        ("A", "T", "k", "1", DeliveryResult::Done),
        ("B", "", "k", "1", DeliveryResult::Done),
        ("A", "", "k ", "2", key_taken("1")), // a blank separates KEYS
        ("A", "", "", "1", DeliveryResult::Done),
        ("A", "", "", "1", DeliveryResult::Duplicate),
        ("A", "", "", "2", DeliveryResult::Done),
        ("A", "", "ü", "3", DeliveryResult::Done),
    ] {
        let delivery = message(topic, &[("TAGS", tag), ("KEYS", keys), ("UNIQ_KEY", id)], "1");
        assert_eq!(one.deliver(delivery).await, expected, "{topic} {tag:?} {keys:?} {id}");
    }
    let two_keys = one.deliver(message("A", &[("KEYS", "order-1 user-2"), ("UNIQ_KEY", "1")], "1")).await;
    assert!(matches!(&two_keys, DeliveryResult::RetryLater(why) if why.contains("several KEYS")), "{two_keys:?}");
    let delivery = message("A", &[("KEYS", "k")], "1");
    assert_eq!(two.deliver(delivery).await, DeliveryResult::Done, "another group has an effect of its own");
}

/// It swallowed an error with which PostgreSQL aborts the transaction, or ended it itself.
async fn delivery_is_retried_when_the_handler_lost_its_transaction<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let attempts = Arc::new(AtomicU32::new(0));
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("red-packet")
        .inbox(Inbox::new(file.open::<D>().await))
        .with_state(attempts.clone())
        .on("LOST", async move |attempts, tx, _: Msg<OrderPaid>| {
            let lost =
                if engine == DatabaseEngine::Postgres { "INSERT INTO no_such_table VALUES (1)" } else { "ROLLBACK" };
            let first = attempts.fetch_add(1, Ordering::Relaxed) == 0;
            let _swallowed = D::run(tx, if first { lost } else { INSERT_ORDER }).await;
            Ok(())
        });
    consumer.prepare().await.unwrap();
    let lost = || message("LOST", &[("UNIQ_KEY", "1")], r#"{"order":1}"#);
    let delivered = consumer.deliver(lost()).await;
    assert!(matches!(delivered, DeliveryResult::RetryLater(_)), "{delivered:?}");
    assert_eq!(file.count("SELECT count(*) FROM checkback_inbox").await, 0);
    assert_eq!(consumer.deliver(lost()).await, DeliveryResult::Done);
    assert_eq!((file.orders().await, attempts.load(Ordering::Relaxed)), (1, 2));
}

async fn long_keys_that_differ_at_their_end_are_different<D: TestDatabase>(engine: DatabaseEngine) {
    use rand::{RngExt, SeedableRng, distr::Alphanumeric, rngs::StdRng};
    let mut random = StdRng::seed_from_u64(5).sample_iter(Alphanumeric).map(char::from); // nothing to compress
    let mut text = |bytes: usize| random.by_ref().take(bytes).collect::<String>();
    let (group, topic, tag, key) = (text(255), text(255), text(4000), text(4000));
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = Consumer::builder("127.0.0.1:1")
        .group(group)
        .inbox(Inbox::new(file.open::<D>().await).dedupe_by(DedupeKey::Business))
        .on(topic.clone(), async |tx, _: Msg<u8>| D::run(tx, INSERT_ORDER).await);
    consumer.prepare().await.unwrap();
    for (last, expected) in [("x", DeliveryResult::Done), ("x", DeliveryResult::Duplicate), ("y", DeliveryResult::Done)]
    {
        let keys = format!("{key}{last}");
        let delivery = message(&topic, &[("TAGS", &tag), ("KEYS", &keys), ("UNIQ_KEY", last)], "1");
        assert_eq!(consumer.deliver(delivery).await, expected, "{last}");
    }
}

async fn row_matches_the_vectors_of_the_contract<D: TestDatabase>(engine: DatabaseEngine) {
    let contract = include_str!("../../../../docs/reference/sql-contract.md");
    let table = contract.lines().skip_while(|line| !line.starts_with("| id | business key |")).skip(2);
    let vectors: Vec<_> = table.take_while(|line| !line.is_empty()).collect();
    assert_eq!(vectors.len(), 6);
    let file = ScratchDatabase::with_orders(engine).await;
    let inbox = Inbox::new(file.open::<D>().await);
    inbox.prepare().await.unwrap();
    for vector in vectors {
        let cells: Vec<_> = vector.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
        let [_, id, key, row_key, _] = cells[..] else { panic!("{vector}") };
        let key = if key == "none" { DedupeKey::Message } else { DedupeKey::by(|_| Some(key.to_owned())) };
        let consumer = Consumer::builder("127.0.0.1:1").group("points").inbox(inbox.clone().dedupe_by(key));
        let delivery = message("PAID", &[("UNIQ_KEY", id), ("TAGS", "card"), ("KEYS", "a b")], "123456789");
        assert_eq!(consumer.on("PAID", async |_, _: Msg<u64>| Ok(())).deliver(delivery).await, DeliveryResult::Done);
        let rows = file.rows("SELECT row_key FROM checkback_inbox WHERE subscription_id = 4992809862300260070").await;
        assert_eq!(hex::encode(rows[0].try_get_by_index::<Vec<u8>>(0).unwrap()), row_key);
        file.run("DELETE FROM checkback_inbox").await;
    }
}

async fn the_key_function_chooses<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let by_user = DedupeKey::by(|message| message.keys().find(|key| key.starts_with("user-")).map(str::to_owned));
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("welcome")
        .inbox(Inbox::new(file.open::<D>().await).dedupe_by(by_user))
        .on("A", async |tx, _: Msg<u8>| D::run(tx, INSERT_ORDER).await);
    consumer.prepare().await.unwrap();
    let ids = AtomicU32::new(1);
    let delivery = |keys| {
        let id = format!("message-{}", ids.fetch_add(1, Ordering::Relaxed));
        message("A", &[("KEYS", keys), ("UNIQ_KEY", &id)], "1")
    };
    assert_eq!(consumer.deliver(delivery("order-1 user-7")).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(delivery("order-2 user-7")).await, key_taken("message-1"));
    assert_eq!(consumer.deliver(delivery("order-2 user-8")).await, DeliveryResult::Done);
    assert!(matches!(consumer.deliver(delivery("order-2")).await, DeliveryResult::RetryLater(_)));
}

/// A database shared with a producer, and with a group that remembers for longer: a row that goes too early would be a
/// second effect, a marker that goes too early a message that is never published.
async fn each_group_forgets_its_own_messages_in_its_own_time<D: TestDatabase>(engine: DatabaseEngine) {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = |group: &str, inbox: Inbox<D>| {
        let builder = Consumer::builder("no broker").group(group).inbox(inbox);
        builder.on("ORDER_PAID", async |tx, _: Msg<OrderPaid>| D::run(tx, INSERT_ORDER).await)
    };
    let (short, long) = (
        consumer("short", Inbox::new(file.open::<D>().await).retention(7 * DAY).delete_delay(Duration::ZERO)),
        consumer("long", Inbox::new(file.open::<D>().await).retention(30 * DAY).delete_delay(Duration::ZERO)),
    );
    short.prepare().await.unwrap();
    file.run("INSERT INTO checkback_marker VALUES (1, 1, '0123456789abcdef', 't', '')").await;
    for order in 0..600 {
        assert_eq!(short.deliver(paid(order)).await, DeliveryResult::Done);
    }
    assert_eq!(long.deliver(paid(0)).await, DeliveryResult::Done);
    file.run("UPDATE checkback_inbox SET created_ms = created_ms - 864000000, born_ms = born_ms - 864000000").await;
    assert_eq!(short.deliver(paid(600)).await, DeliveryResult::Done);
    assert_eq!(long.deliver(paid(600)).await, DeliveryResult::Done);

    let later = mq_client::now().plus(20 * DAY);
    assert_eq!((short.clean(later).await.unwrap(), long.clean(later).await.unwrap()), (600, 0));
    assert_eq!(short.deliver(paid(0)).await, DeliveryResult::Done, "forgotten, and without a born time");
    assert_eq!(long.deliver(paid(0)).await, DeliveryResult::Duplicate, "remembered");
    assert_eq!(file.count("SELECT count(*) FROM checkback_marker").await, 1);
    assert_eq!(file.count("SELECT count(*) FROM checkback_cleaned WHERE horizon_ms > 0").await, 0);
}

async fn a_consumer_can_be_spawned<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("red-packet")
        .inbox(Inbox::new(file.open::<D>().await))
        .on("ORDER_PAID", async |tx, _: Msg<OrderPaid>| D::run(tx, INSERT_ORDER).await);
    consumer.prepare().await.unwrap();
    let delivered = tokio::spawn(async move { consumer.deliver(paid(1)).await }).await.unwrap();
    assert_eq!(delivered, DeliveryResult::Done);
}

/// Also compiles only if a whole running consumer may move between threads.
async fn two_handlers_of_one_topic_are_rejected<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("red-packet")
        .inbox(Inbox::new(file.open::<D>().await))
        .on("A", async |tx, _: Msg<OrderPaid>| D::run(tx, INSERT_ORDER).await)
        .on("B", async |tx, _: Msg<OrderPaid>| D::run(tx, INSERT_ORDER).await)
        .on("A", async |tx, _: Msg<OrderPaid>| D::run(tx, INSERT_ORDER).await);
    let run = tokio::spawn(consumer.run_until(std::future::pending())).await.unwrap();
    assert!(matches!(&run, Err(ConsumeError::TwoHandlers(topic)) if topic == "A"), "{run:?}");
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MariaDB"]
    async fn message_without_keys_takes_no_snapshot_before_its_handler() {
        const TAKE_ONE: &str = "UPDATE stock SET units = units - 1 WHERE id = 1";
        let file = ScratchDatabase::strict().await;
        file.run("CREATE TABLE stock (id INT PRIMARY KEY, units BIGINT)").await;
        file.run("INSERT INTO stock VALUES (1, 2)").await;
        let inbox = Inbox::new(file.open::<sqlx::MySqlPool>().await);
        let consumer = Consumer::builder("127.0.0.1:1").group("stock").inbox(inbox);
        let consumer = consumer.with_state(Arc::new(file)).on("ORDER_PAID", async |file, tx, _: Msg<u64>| {
            file.run(TAKE_ONE).await;
            sqlx::MySqlPool::run(tx, TAKE_ONE).await
        });
        consumer.prepare().await.unwrap();
        assert_eq!(consumer.deliver(message("ORDER_PAID", &[], "1")).await, DeliveryResult::Done);
    }
}
