//! A consumer that handles the messages of a key in the order of their commits, and what its failures do.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use mq_admin::{Admin, GroupConsumers, InboxRepeatOutcome};
use mq_client::{ClientOptions, Producer, QueueOffset, ReceivedMessage, property};
use mq_embedded::TestBroker;
use mq_protocol::body::{PoppedMessageQuery, SubscriptionGroupConfig};
use mq_test_support::{equal, eventually};
use mq_testkit::cluster::create_topics;
use parking_lot::Mutex;
use sqlx::SqlitePool;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase},
    producer::{LONG, sample},
};

/// A service that publishes the changes of an account, and books them in its own database.
struct Bank {
    txn: TxnProducer<SqlitePool>,
    db: SqlitePool,
    broker: TestBroker,
    _directory: TempDir,
}

impl Bank {
    async fn start() -> Result<Self> {
        let broker = TestBroker::start().await?;
        let directory = tempfile::tempdir()?;
        let db = SqlitePool::connect(&format!("sqlite://{}/bank.db?mode=rwc", directory.path().display())).await?;
        sqlx::query("CREATE TABLE ledger (amount INTEGER)").execute(&db).await?;
        let txn = TxnProducer::builder(broker.name_servers()).group("accounts").database(db.clone());
        let txn = txn.topics(["BALANCE_CHANGED"]).send_timeout(LONG).build().await?;
        Ok(Self { txn, db, broker, _directory: directory })
    }

    async fn change_balance(&self, amounts: &[i64]) -> Result<()> {
        for amount in amounts {
            let mut tx = self.txn.begin().await?;
            tx.publish(Message::json("BALANCE_CHANGED", amount).in_commit_order("account-7"))?;
            tx.commit().await?;
        }
        Ok(())
    }

    /// Sends the changes of several accounts to one queue.
    async fn send_to_one_queue(&self, changes: &[(&str, i64)]) -> Result<()> {
        let producer =
            Producer::builder(self.broker.name_servers()).group("tellers").send_timeout(LONG).build().await?;
        for (account, amount) in changes {
            let message = mq_client::Message::new("BALANCE_CHANGED", amount.to_string());
            // The hash of the empty text selects the first queue, however many there are.
            producer.send_by_hash(message.property(property::SHARDING_KEY, *account), "").await?;
        }
        Ok(())
    }

    async fn wait_for_ledger(&self, expected: &[i64]) {
        eventually("the ledger", async || {
            let amounts = sqlx::query_scalar("SELECT amount FROM ledger ORDER BY rowid");
            let amounts: Vec<i64> = amounts.fetch_all(&self.db).await.unwrap();
            equal(amounts, expected)
        })
        .await;
    }
}

/// Fails if the account would be overdrawn, unless an operator repeats the message.
async fn book(tx: &mut Transaction<SqlitePool>, change: Msg<i64>) -> Result<()> {
    sqlx::query("INSERT INTO ledger VALUES (?)").bind(change.body).execute(&mut **tx).await?;
    let balance: i64 = sqlx::query_scalar("SELECT sum(amount) FROM ledger").fetch_one(&mut **tx).await?;
    if balance < 0 && !change.message.repeats {
        return Err(anyhow!("the account would be overdrawn").context("cannot book the change"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_a_key_are_handled_in_commit_order() -> Result<()> {
    let bank = Bank::start().await?;
    let amounts: Vec<i64> = (1..=16).collect();
    bank.change_balance(&amounts).await?;

    let name_servers = bank.broker.name_servers();
    let db = bank.db.clone();
    let consumer = Consumer::builder(&name_servers).group("ledger").inbox(Inbox::new(db)).on("BALANCE_CHANGED", book);
    Box::pin(consumer.run_until(bank.wait_for_ledger(&amounts))).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_without_a_key_wait_for_their_queue_in_a_consumer_in_order() -> Result<()> {
    let bank = Bank::start().await?;
    bank.send_to_one_queue(&[("", -50), ("", 1), ("b", 100)]).await?;

    let name_servers = bank.broker.name_servers();
    let db = bank.db.clone();
    let consumer =
        Consumer::builder(&name_servers).group("ledger").inbox(Inbox::new(db)).on("BALANCE_CHANGED", book).in_order();
    // With a single handler, the oldest message comes first.
    Box::pin(consumer.concurrency(1).run_until(bank.wait_for_ledger(&[100, -50, 1]))).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_message_blocks_only_its_own_key_until_it_succeeds() -> Result<()> {
    let bank = Bank::start().await?;
    bank.send_to_one_queue(&[("a", -50), ("a", 1), ("b", 10)]).await?;
    let consumer = || {
        let consumer = Consumer::builder(bank.broker.name_servers()).group("ledger");
        consumer.inbox(Inbox::new(bank.db.clone())).on("BALANCE_CHANGED", book).in_order()
    };
    Box::pin(consumer().run_until(bank.wait_for_ledger(&[10]))).await?;

    bank.send_to_one_queue(&[("b", 100)]).await?;
    Box::pin(consumer().run_until(bank.wait_for_ledger(&[10, 100, -50, 1]))).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_a_stuck_key_until_it_succeeds() -> Result<()> {
    let bank = Bank::start().await?;
    bank.send_to_one_queue(&[("a", 10), ("a", -50)]).await?;
    let consumer = Consumer::builder(bank.broker.name_servers())
        .group("ledger")
        .inbox(Inbox::new(bank.db.clone()))
        .on("BALANCE_CHANGED", book)
        .in_order();
    let counters = consumer.counters();
    let stop = CancellationToken::new();
    let running = tokio::spawn(consumer.run_until(stop.clone().cancelled_owned()));

    eventually("a stuck key", async || sample(&counters.samples(), "consumer_stuck_keys", None) == 1).await;
    let admin = Admin::new(ClientOptions::new(bank.broker.name_servers()))?;
    let stuck = eventually("its error", async || admin.stuck_keys("ledger").await.ok()?.pop()).await;
    assert_ne!(admin.client().lag("ledger", "BALANCE_CHANGED").await?, 0);
    // A group that takes over the offsets must not skip the stuck message.
    admin.put_group(&SubscriptionGroupConfig { group_name: "successor".into(), ..Default::default() }).await?;
    eventually("the offset is copied", async || {
        admin.clone_offsets("ledger", "successor", Some("BALANCE_CHANGED")).await.unwrap();
        equal(admin.client().committed("successor", &stuck.queue).await, Ok(Some(stuck.offset)))
    })
    .await;
    let progress = admin.progress("ledger", None).await?;
    assert_eq!(progress.queues.iter().find(|row| row.queue == stuck.queue).map(|row| row.oldest), Some(stuck.offset));
    assert!(admin.waiting_since("ledger", &progress).await?.contains_key(&stuck.queue));
    assert_eq!((&*stuck.key, &*stuck.queue.topic, stuck.offset), ("a", "BALANCE_CHANGED", QueueOffset(1)));
    assert_eq!(stuck.error, "the handler failed: cannot book the change: the account would be overdrawn");

    bank.send_to_one_queue(&[("b", 100)]).await?;
    eventually("no stuck key", async || sample(&counters.samples(), "consumer_stuck_keys", None) == 0).await;

    stop.cancel();
    Ok(running.await??)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_is_set_aside_for_an_operator_after_its_last_retry() -> Result<()> {
    let bank = Bank::start().await?;
    bank.change_balance(&[10, -50, 1]).await?;
    let consumer = Consumer::builder(bank.broker.name_servers())
        .group("ledger")
        .inbox(Inbox::new(bank.db.clone()))
        .on("BALANCE_CHANGED", book)
        .in_order()
        .max_retries(1);
    let counters = consumer.counters();
    let stop = CancellationToken::new();
    let running = tokio::spawn(consumer.run_until(stop.clone().cancelled_owned()));

    let admin = Admin::new(ClientOptions::new(bank.broker.name_servers()))?;
    let dead = eventually("a dead letter", async || admin.newest_dead_letters("ledger", 1).await.ok()?.pop()).await;
    assert_eq!(dead.json::<i64>()?, -50);
    assert_eq!(sample(&counters.samples(), "consumer_failed_total", None), 2, "the delivery and one retry");

    // As `mq admin message repeat` does.
    let original = async || admin.all_messages_by_key("BALANCE_CHANGED", &dead.message_id, 9).await.ok()?.pop();
    let original = eventually("the original message", original).await;
    let repeated = GroupConsumers::fetch(&admin, "ledger").await?.repeat(&original, "test").await;
    assert_eq!(repeated, InboxRepeatOutcome::Handled);
    bank.wait_for_ledger(&[10, -50]).await;

    stop.cancel();
    Ok(running.await??)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resent_dead_letter_is_handled_before_the_later_messages_of_its_key() -> Result<()> {
    let bank = Bank::start().await?;
    bank.change_balance(&[10, -50, 1]).await?;
    let consumer = Consumer::builder(bank.broker.name_servers())
        .group("ledger")
        .inbox(Inbox::new(bank.db.clone()))
        .on("BALANCE_CHANGED", book)
        .max_retries(0);
    let stop = CancellationToken::new();
    let running = tokio::spawn(consumer.run_until(stop.clone().cancelled_owned()));

    let admin = Admin::new(ClientOptions::new(bank.broker.name_servers()))?;
    let dead = eventually("a dead letter", async || admin.newest_dead_letters("ledger", 1).await.ok()?.pop()).await;
    bank.send_to_one_queue(&[("b", 100)]).await?;
    bank.wait_for_ledger(&[10, 100]).await;
    Box::pin(admin.resend_one("ledger", &dead.offset_message_id)).await?;
    bank.wait_for_ledger(&[10, 100, -50, 1]).await;

    stop.cancel();
    Ok(running.await??)
}

async fn book_all(tx: &mut Transaction<SqlitePool>, changes: Vec<Msg<i64>>) -> Result<()> {
    for change in changes {
        book(tx, change).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_bad_message_of_a_batch_becomes_a_dead_letter() -> Result<()> {
    let bank = Bank::start().await?;
    bank.send_to_one_queue(&[("a", 10), ("a", 1), ("a", -50), ("a", 2), ("a", 3)]).await?;
    let consumer = Consumer::builder(bank.broker.name_servers()).group("ledger").inbox(Inbox::new(bank.db.clone()));
    let consumer = consumer.on_batch("BALANCE_CHANGED", book_all).max_batch(100);
    Box::pin(consumer.max_retries(0).run_until(bank.wait_for_ledger(&[10, 1]))).await?;

    let admin = Admin::new(ClientOptions::new(bank.broker.name_servers()))?;
    eventually("one dead letter", async || {
        let dead = admin.newest_dead_letters("ledger", 9).await.unwrap_or_default();
        dead.len() == 1 && dead[0].body == "-50"
    })
    .await;
    bank.wait_for_ledger(&[10, 1]).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_handler_keeps_its_messages_and_a_waiting_one_that_is_skipped_does_not_begin() -> Result<()> {
    let bank = Bank::start().await?;
    bank.send_to_one_queue(&[("a", 1), ("b", 2), ("c", 3), ("d", 4)]).await?;
    let admin = Admin::new(ClientOptions::new(bank.broker.name_servers()))?;
    let begun = Arc::new(Mutex::new(Vec::<ReceivedMessage>::new()));
    let resumed = CancellationToken::new();
    let consumer = Consumer::builder(bank.broker.name_servers()).group("ledger").at_least_once();
    let consumer = consumer.with_state(Arc::new((begun.clone(), resumed.clone()))).on_batch(
        "BALANCE_CHANGED",
        async |(begun, resumed), changes: Vec<Msg<i64>>| {
            begun.lock().extend(changes.into_iter().map(|change| change.message));
            resumed.cancelled().await;
            anyhow::Ok(())
        },
    );
    let operator = Box::pin(async {
        let queue = eventually("the first batch", async || begun.lock().first().map(|it| it.queue.clone())).await;
        let waiting = (0..4).find(|offset| begun.lock().iter().all(|it| it.queue_offset.0 != *offset)).unwrap();
        admin.plan_skip("ledger", (*queue).clone(), QueueOffset(waiting)).await.unwrap();
        admin.skip_message("ledger", &queue, QueueOffset(waiting)).await.unwrap();
        let master = admin.masters().await.unwrap().remove(0);
        let offset = begun.lock()[0].queue_offset.0;
        let query =
            PoppedMessageQuery { group: "ledger".into(), topic: queue.topic.clone(), queue_id: queue.queue_id, offset };
        // The second renewal shows that the consumer has got the response to the first.
        let mut ends = BTreeSet::new();
        eventually("two renewals", async || {
            ends.extend(admin.popped(&master, &query).await.unwrap().until);
            ends.len() > 2
        })
        .await;
        resumed.cancel();
        eventually("no lag", async || equal(admin.client().lag("ledger", &queue.topic).await, Ok(0))).await;
        assert!(begun.lock().iter().all(|message| message.queue_offset.0 != waiting));
    });
    let consumer = consumer.concurrency(1).max_batch(2).invisible_time(Duration::from_secs(3));
    Ok(Box::pin(consumer.run_until(operator)).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_that_stops_during_its_first_rebalance_commits_what_it_has_handled() -> Result<()> {
    let bank = Bank::start().await?;
    let namesrv = bank.broker.name_servers();
    // The consumer handles the first queue long before it has begun to read the last one.
    create_topics(&namesrv, &["WIDE"], 128).await?;
    let producer = Producer::builder(&namesrv).group("tellers").send_timeout(LONG).build().await?;
    producer.send_by_hash(mq_client::Message::new("WIDE", "10"), "").await?;
    let stop = CancellationToken::new();
    let consumer = Consumer::builder(&namesrv).group("ledger").inbox(Inbox::new(bank.db.clone()));
    let consumer = consumer.with_state(Arc::new(stop.clone())).on("WIDE", async |stop, _, _: Msg<i64>| {
        stop.cancel();
        anyhow::Ok(())
    });
    Box::pin(consumer.in_order().run_until(stop.cancelled())).await?;

    let client = mq_client::Client::new(ClientOptions::new(&namesrv))?;
    eventually("no lag", async || equal(client.lag("ledger", "WIDE").await.ok(), Some(0))).await;
    Ok(())
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn repeat_does_not_wait_for_other_deliveries() -> Result<()> {
        let bank = Bank::start().await?;
        bank.send_to_one_queue(&[("a", 1), ("a", 2)]).await?;
        let admin = Admin::new(ClientOptions::new(bank.broker.name_servers()))?;
        let file = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
        let begun = Arc::new(Mutex::new(Vec::<ReceivedMessage>::new()));
        let repeated = CancellationToken::new();
        let inbox = Inbox::new(file.open::<sqlx::PgPool>().await);
        let consumer = Consumer::builder(bank.broker.name_servers()).group("ledger").inbox(inbox);
        let consumer = consumer.with_state(Arc::new((begun.clone(), repeated.clone()))).on(
            "BALANCE_CHANGED",
            async |(begun, repeated), _, change: Msg<i64>| {
                begun.lock().push(change.message);
                if change.body == 2 {
                    repeated.cancelled().await;
                }
                anyhow::Ok(())
            },
        );
        let repeat = Box::pin(async {
            eventually("the second message", async || begun.lock().len() == 2).await;
            let first = begun.lock()[0].clone();
            let outcome = GroupConsumers::fetch(&admin, "ledger").await.unwrap().repeat(&first, "test").await;
            assert_eq!(outcome, InboxRepeatOutcome::Handled);
            repeated.cancel();
        });
        Ok(Box::pin(consumer.in_order().concurrency(1).run_until(repeat)).await?)
    }
}
