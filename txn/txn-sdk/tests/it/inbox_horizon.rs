//! Old messages: an inbox rejects those that it may have forgotten, and no others.

use std::time::Duration;

use mq_admin::Admin;
use mq_client::{ClientOptions, Message, Producer, ReceivedMessage};
use mq_protocol::ids::UnixMillis;
use mq_test_support::eventually;
use mq_testkit::cluster::{Cluster, ClusterOptions};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use txn_sdk::{Consumer, DedupeKey, DeliveryResult, Inbox, Msg, RelayDatabaseOptions, TxnRelay};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases, on_database_servers},
    fake_broker::FakeBroker,
    producer::{GROUP_ID, INSERT_ORDER, LONG, message, pay, producer, sample},
};

const DAY_MS: i64 = 24 * 3600 * 1000;
/// The `subscription_id` of the groups `red-packet` and `b` with the topic `PAID`.
const SUBSCRIPTION: i64 = 923_763_755_944_859_366;
const SUBSCRIPTION_OF_B: i64 = 4_477_677_639_506_155_238;

on_all_databases!(
    forgotten_message_is_rejected_unless_an_operator_allows_it,
    timer_of_thirty_days_takes_effect_once_beside_short_delays,
    group_that_is_a_month_behind_loses_nothing,
    row_stays_for_a_younger_message_with_its_business_key,
    clock_of_a_sender_cannot_push_the_horizon_ahead,
    row_stays_for_running_deliveries_after_the_horizon_is_raised,
    relay_cleans_each_group_by_its_own_retention,
    needed_dead_letter_takes_effect_after_thirty_days,
    needed_message_that_had_its_effect_stays_a_duplicate,
    needed_message_adds_one_row_until_it_is_finished,
    needed_message_that_is_already_forgotten_stays_rejected,
    needed_message_does_not_admit_a_forgotten_one_of_its_batch,
    needed_messages_are_not_forgotten_while_the_broker_is_down,
);
on_database_servers!(cleanup_does_not_wait_for_an_open_handler, cleanup_reads_each_row_a_constant_number_of_times);

macro_rules! prepared_consumer {
    ($inbox:expr) => {
        prepared_consumer!($inbox, Duration::ZERO)
    };
    ($inbox:expr, $delete_delay:expr) => {{
        let consumer = Consumer::builder("no broker")
            .group("red-packet")
            .inbox($inbox.delete_delay($delete_delay))
            .on("PAID", async |tx, _: Msg<u8>| D::run(tx, INSERT_ORDER).await)
            .on("OTHER", async |tx, _: Msg<u8>| D::run(tx, INSERT_ORDER).await);
        consumer.prepare().await.unwrap();
        consumer
    }};
}

fn sent(message: Message, days_ago: i64) -> ReceivedMessage {
    ReceivedMessage::undelivered(message.born_at(UnixMillis(mq_client::now().0 - days_ago * DAY_MS)))
}

fn paid(days_ago: i64) -> ReceivedMessage {
    sent(Message::new("PAID", "1"), days_ago)
}

/// Makes it look as if all messages so far were handled some days earlier.
async fn age_rows(file: &ScratchDatabase, days: i64) {
    file.run(format!("UPDATE checkback_inbox SET created_ms = created_ms - {}", days * DAY_MS).leak()).await;
}

/// Makes an inbox with two rows. The cutoff is 3.5 days before the newer one, so the older one has been due for 6.5 days.
async fn inbox_with_a_due_row<D: TestDatabase>(engine: DatabaseEngine) -> (ScratchDatabase, Consumer<Inbox<D>>) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await));
    for days_ago in [20, 10] {
        assert_eq!(consumer.deliver(paid(days_ago)).await, DeliveryResult::Done);
        age_rows(&file, 10).await;
    }
    (file, consumer)
}

#[track_caller]
fn assert_too_old(result: &DeliveryResult) {
    assert!(matches!(result, DeliveryResult::RetryLater(why) if why.contains("allow_until_ms")), "{result:?}");
}

async fn forgotten_message_is_rejected_unless_an_operator_allows_it<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await));
    let (old, young) = (paid(30), paid(5));
    assert_eq!(consumer.deliver(old.clone()).await, DeliveryResult::Done);
    age_rows(&file, 25).await;
    assert_eq!(consumer.deliver(young.clone()).await, DeliveryResult::Done);
    age_rows(&file, 5).await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1);

    assert_too_old(&consumer.deliver(old.clone()).await);
    assert_eq!(sample(&consumer.counters().samples(), "inbox_too_old_total", None), 1);
    assert_eq!(consumer.deliver(young).await, DeliveryResult::Duplicate);
    assert_eq!(file.orders().await, 2);
    assert_eq!(consumer.deliver(sent(Message::new("OTHER", "1"), 40)).await, DeliveryResult::Done, "another topic");
    assert_eq!(consumer.repeat(paid(40)).await, DeliveryResult::Done, "an operator's repeat");

    file.run("UPDATE checkback_inbox_horizon SET allow_until_ms = 1000").await;
    assert_too_old(&consumer.deliver(old.clone()).await);
    file.run("UPDATE checkback_inbox_horizon SET allow_until_ms = 9000000000000000").await;
    assert_eq!(consumer.deliver(old.clone()).await, DeliveryResult::Done);
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 0);
    assert_eq!(consumer.deliver(old).await, DeliveryResult::Duplicate);
}

async fn timer_of_thirty_days_takes_effect_once_beside_short_delays<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await));
    let delayed = |seconds: u64| Message::new("PAID", "1").delay_from_commit(Duration::from_secs(seconds));
    for days_ago in [11, 6] {
        assert_eq!(consumer.deliver(sent(delayed(1), days_ago)).await, DeliveryResult::Done);
        age_rows(&file, 5).await;
    }
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1);

    let timer = sent(delayed(30 * 24 * 3600), 30);
    assert_eq!(consumer.deliver(timer.clone()).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(timer).await, DeliveryResult::Duplicate);
    assert_too_old(&consumer.deliver(sent(delayed(30 * 24 * 3600), 45)).await);
}

mod on_one_engine {
    crate::databases::column!(mariadb, sqlx::MySqlPool, MariaDb, cleanup_does_not_block_the_inserts_of_another_group);
    crate::databases::column!(
        postgres,
        sqlx::PgPool,
        Postgres,
        metric_shows_for_how_long_the_oldest_row_is_due,
        producer_and_relay_show_for_how_long_the_oldest_row_is_due,
        no_statement_deletes_more_than_a_thousand_rows
    );
}

async fn cleanup_does_not_block_the_inserts_of_another_group<D: TestDatabase>(engine: DatabaseEngine) {
    let (file, consumer) = inbox_with_a_due_row::<D>(engine).await;
    file.run("CREATE TRIGGER pause AFTER DELETE ON checkback_inbox FOR EACH ROW DO GET_LOCK(DATABASE(), 600)").await;
    let pause = file.lock("DO GET_LOCK(DATABASE(), 0)").await;
    let insert = async {
        let paused =
            "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE() AND state = 'User lock'";
        eventually("the clean-up holds its locks", async || file.count(paused).await == 1).await;
        file.run(
            "SET STATEMENT innodb_lock_wait_timeout = 0 FOR INSERT INTO checkback_inbox VALUES (1, 1, 1, 'k', NULL)",
        )
        .await;
        sea_orm::ConnectionTrait::execute_unprepared(&pause, "DO RELEASE_LOCK(DATABASE())").await.unwrap();
    };
    assert_eq!(tokio::join!(Box::pin(consumer.clean(mq_client::now())), Box::pin(insert)).0.unwrap(), 1);
}

async fn no_statement_deletes_more_than_a_thousand_rows<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await));
    assert_eq!(consumer.deliver(paid(10)).await, DeliveryResult::Done);
    age_rows(&file, 10).await;
    // Half of the rows share one millisecond.
    file.run(
        "INSERT INTO checkback_inbox
        SELECT subscription_id, least(i, 2500), 1, int4send(i), NULL FROM checkback_inbox, generate_series(1, 5000) i",
    )
    .await;
    file.record_deletes(&["checkback_inbox"]).await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 5000);
    assert_eq!(file.largest_delete().await, 1000);
}

async fn metric_shows_for_how_long_the_oldest_row_is_due<D: TestDatabase>(engine: DatabaseEngine) {
    let (file, consumer) = inbox_with_a_due_row::<D>(engine).await;
    let due_hours = || sample(&consumer.counters().samples(), "inbox_oldest_due_row_seconds", None) / 3600;
    let lock = file.lock("LOCK TABLE checkback_inbox IN SHARE MODE").await;
    let observation = async {
        eventually("the row is due for 6.5 days", async || (155..=156).contains(&due_hours())).await;
        lock.rollback().await.unwrap();
    };
    let cleanup = eventually("the clean-up", async || consumer.clean(mq_client::now()).await);
    assert_eq!(tokio::join!(Box::pin(cleanup), observation).0, 1);
    assert_eq!(due_hours(), 0);
}

/// It takes up to two minutes, because their first deletions wait for that long.
async fn producer_and_relay_show_for_how_long_the_oldest_row_is_due<D: TestDatabase>(engine: DatabaseEngine) {
    let (file, _consumer) = inbox_with_a_due_row::<D>(engine).await;
    let broker = FakeBroker::start().await;
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    pay(&txn, message()).await.unwrap();
    let order_key = format!(
        "INSERT INTO checkback_order (group_id, topic, order_key, updated_hour)
        VALUES ({GROUP_ID}, 't', 'key', floor(extract(epoch FROM now()) / 3600) - 10 * 24)"
    );
    file.run(order_key.leak()).await;
    let _lock = file.lock("LOCK TABLE checkback_inbox, checkback_order IN SHARE MODE").await;
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let name_servers = cluster.name_servers();
    let options = RelayDatabaseOptions::default();
    let relay = Box::pin(TxnRelay::start(&name_servers, file.open::<D>().await, options)).await.unwrap();

    let order_key_hours = || sample(&txn.counters(), "txn_oldest_due_row_seconds", None) / 3600;
    eventually("the order key is due for 3 days", async || (71..=72).contains(&order_key_hours())).await;
    let inbox_hours = || relay.databases()[0].oldest_due_row_seconds / 3600;
    eventually("the inbox row is due for 6.5 days", async || (155..=156).contains(&inbox_hours())).await;
}

async fn group_that_is_a_month_behind_loses_nothing<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await));
    assert_eq!(consumer.deliver(paid(40)).await, DeliveryResult::Done);
    age_rows(&file, 10).await;
    assert_eq!(consumer.deliver(paid(30)).await, DeliveryResult::Done);
    age_rows(&file, 30).await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1);

    // One queue reaches the present first. Another one was behind already when the group stopped.
    for days_ago in [29, 0, 31] {
        assert_eq!(consumer.deliver(paid(days_ago)).await, DeliveryResult::Done, "{days_ago}");
        assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 0);
    }
}

async fn row_stays_for_a_younger_message_with_its_business_key<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await).dedupe_by(DedupeKey::Business));
    let [first, second] = [30, 26].map(|days_ago| sent(Message::new("PAID", "1").key("order-1"), days_ago));
    assert_eq!(consumer.deliver(first).await, DeliveryResult::Done);
    assert!(matches!(consumer.deliver(second.clone()).await, DeliveryResult::KeyTaken { .. }));
    age_rows(&file, 9).await;
    assert_eq!(consumer.deliver(paid(21)).await, DeliveryResult::Done);
    age_rows(&file, 20).await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 0);
    assert!(matches!(consumer.deliver(second.clone()).await, DeliveryResult::KeyTaken { .. }));

    assert_eq!(consumer.deliver(paid(6)).await, DeliveryResult::Done);
    age_rows(&file, 5).await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1);
    assert_too_old(&consumer.deliver(second).await);
}

async fn clock_of_a_sender_cannot_push_the_horizon_ahead<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await));
    let future_dated = paid(-365);
    assert_eq!(consumer.deliver(future_dated.clone()).await, DeliveryResult::Done);
    age_rows(&file, 25).await;
    assert_eq!(consumer.deliver(paid(5)).await, DeliveryResult::Done);
    age_rows(&file, 5).await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 0);
    assert_eq!(consumer.deliver(paid(20)).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(future_dated).await, DeliveryResult::Duplicate);
}

async fn row_stays_for_running_deliveries_after_the_horizon_is_raised<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await), Duration::from_secs(3600));
    let old = paid(30);
    assert_eq!(consumer.deliver(old.clone()).await, DeliveryResult::Done);
    age_rows(&file, 25).await;
    assert_eq!(consumer.deliver(paid(5)).await, DeliveryResult::Done);
    age_rows(&file, 5).await;
    let redelivery = async {
        let horizons = "SELECT count(*) FROM checkback_inbox_horizon";
        eventually("the horizon is raised", async || file.count(horizons).await == 1).await;
        consumer.deliver(old).await
    };
    tokio::select! {
        deleted = Box::pin(consumer.clean(mq_client::now())) => panic!("the clean-up did not wait: {deleted:?}"),
        result = Box::pin(redelivery) => assert_eq!(result, DeliveryResult::Duplicate),
    }
}

async fn cleanup_does_not_wait_for_an_open_handler<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await));
    let insert = |rows: &str| format!("INSERT INTO checkback_inbox VALUES {rows}").leak();
    let row = |key: u32, time: i64| format!("({SUBSCRIPTION}, {time}, {time}, '{key}', NULL)");
    // Nearly all rows are due, so the optimizer prefers a scan of the primary key.
    let due: Vec<_> = (0..1200).map(|key| row(key, 1)).collect();
    file.run(insert(&due.join(", "))).await;
    file.run(insert(&row(2000, 100 * DAY_MS))).await;
    // The clean-up also leaves the row of a partial effect.
    file.run(insert(&format!("({SUBSCRIPTION}, 1, -1, 'partial', NULL)"))).await;
    let handler = file.lock(insert(&row(3000, mq_client::now().0))).await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1200);
    handler.commit().await.unwrap();
    assert_eq!(file.count("SELECT count(*) FROM checkback_inbox").await, 3);
}

async fn relay_cleans_each_group_by_its_own_retention<D: TestDatabase>(engine: DatabaseEngine) {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let name_servers = cluster.name_servers();
    // The relay visits `a` before `b`. Either its retention or the list of groups protects `a`.
    for (days_of_a, consumer_groups) in [(90, Vec::new()), (7, vec!["b".to_owned()])] {
        let file = ScratchDatabase::with_orders(engine).await;
        let database = file.open::<D>().await;
        for age_days in [25, 5] {
            for (group, days) in [("a", 2), ("a", days_of_a), ("b", 7)] {
                let inbox = Inbox::new(database.clone()).retention(Duration::from_secs(days * 24 * 3600));
                let consumer = Consumer::builder("no broker").group(group).inbox(inbox);
                let consumer = consumer.on("PAID", async |tx, _: Msg<u8>| D::run(tx, INSERT_ORDER).await);
                consumer.prepare().await.unwrap();
                assert_eq!(consumer.deliver(paid(30)).await, DeliveryResult::Done);
            }
            age_rows(&file, age_days).await;
        }
        let options = RelayDatabaseOptions { consumer_groups, ..Default::default() };
        let relay = Box::pin(TxnRelay::start(&name_servers, database, options)).await.unwrap();
        let horizons = "SELECT subscription_id FROM checkback_inbox_horizon ORDER BY subscription_id DESC";
        eventually("a horizon is raised", async || !file.rows(horizons).await.is_empty()).await;
        assert_eq!(file.count(horizons).await, SUBSCRIPTION_OF_B);
        relay.shutdown().await;
    }
}

async fn cleanup_reads_each_row_a_constant_number_of_times<D: TestDatabase>(engine: DatabaseEngine) {
    const ROWS: i64 = 40_000;
    // MySQL counts reads for the whole server, so the test cannot share one.
    let (kind, analyze) = match engine {
        DatabaseEngine::Postgres => (DatabaseKind::Postgres, "ANALYZE checkback_inbox"),
        DatabaseEngine::MariaDb => (DatabaseKind::MariaDb, "ANALYZE TABLE checkback_inbox"),
        _ => (DatabaseKind::MySql, "ANALYZE TABLE checkback_inbox"),
    };
    let server = DatabaseServer::start(kind, &[]).unwrap();
    let file = ScratchDatabase::at(engine, server.url(None)).await;
    let consumer = prepared_consumer!(Inbox::new(file.open::<D>().await));
    let row = |time: i64| format!("({}, {time}, {time}, '{time}', NULL)", SUBSCRIPTION + time % 2);
    let rows: Vec<_> = (1..=ROWS).chain([30 * DAY_MS]).map(row).collect();
    file.run(format!("INSERT INTO checkback_inbox VALUES {}", rows.join(", ")).leak()).await;
    file.run(analyze).await;

    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), ROWS as u64);
    // A session of PostgreSQL reports its counters when it ends.
    drop(consumer);
    let reads = if engine == DatabaseEngine::Postgres {
        let deleted = "SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'checkback_inbox'";
        eventually("the server has counted the clean-up", async || file.count(deleted).await == ROWS).await;
        file.count("SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'checkback_inbox'")
            .await
    } else {
        let counters =
            "SHOW GLOBAL STATUS WHERE Variable_name LIKE 'Handler_read%' OR Variable_name = 'Handler_icp_attempts'";
        let value = |row: &sea_orm::QueryResult| row.try_get_by_index::<String>(1).unwrap().parse::<i64>().unwrap();
        file.rows(counters).await.iter().map(value).sum()
    };
    assert!(reads < 8 * ROWS, "{reads} reads for {ROWS} rows");
}

/// A broker on which `red-packet` has one dead letter that was born 30 days ago, and that group's empty inbox.
struct OldDeadLetter {
    cluster: Cluster,
    admin: Admin,
    file: ScratchDatabase,
    message: Message,
}

impl OldDeadLetter {
    async fn start<D: TestDatabase>(engine: DatabaseEngine) -> Self {
        let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
        let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
        let message = Message::new("PAID", "1").key("order-1").born_at(UnixMillis(mq_client::now().0 - 30 * DAY_MS));
        let producer = Producer::builder(cluster.name_servers()).send_timeout(LONG).build().await.unwrap();
        producer.send(message.clone()).await.unwrap();
        producer.close().await;

        let old = Self { cluster, admin, file: ScratchDatabase::with_orders(engine).await, message };
        let is_dead = async {
            let letters = async || old.admin.newest_dead_letters("red-packet", 1).await.unwrap_or_default().len() == 1;
            eventually("the message is a dead letter", letters).await;
        };
        let failing = old.consumer::<D>(false).await.max_retries(0);
        Box::pin(failing.run_until(is_dead)).await.unwrap();
        old
    }

    async fn consumer<D: TestDatabase>(&self, works: bool) -> Consumer<Inbox<D>> {
        let inbox = Inbox::new(self.file.open::<D>().await).delete_delay(Duration::ZERO);
        let consumer = Consumer::builder(self.cluster.name_servers()).group("red-packet").inbox(inbox).on(
            "PAID",
            async move |tx, _: Msg<u8>| {
                D::run(tx, INSERT_ORDER).await?;
                if works { Ok(()) } else { Err(anyhow::anyhow!("no gift left")) }
            },
        );
        consumer.prepare().await.unwrap();
        consumer
    }

    /// Handles messages of 20 and of 10 days ago. The next clean-up raises the horizon past the first one.
    async fn handle_later_messages<D: TestDatabase>(&self) -> Consumer<Inbox<D>> {
        let consumer = self.consumer::<D>(true).await;
        for days_ago in [20, 10] {
            assert_eq!(consumer.deliver(paid(days_ago)).await, DeliveryResult::Done);
            age_rows(&self.file, 10).await;
        }
        consumer
    }

    /// Resends the dead letter, and runs the consumer until the database has this many orders.
    async fn resend_until<D: TestDatabase>(&self, orders: i64) {
        assert_eq!(self.admin.resend("red-packet", "order-1").await.unwrap(), 1);
        let has_effect = async {
            let is_reached = async || self.file.count("SELECT count(*) FROM orders").await == orders;
            eventually("the dead letter takes effect", is_reached).await;
        };
        Box::pin(self.consumer::<D>(true).await.run_until(has_effect)).await.unwrap();
    }
}

async fn needed_dead_letter_takes_effect_after_thirty_days<D: TestDatabase>(engine: DatabaseEngine) {
    let old = OldDeadLetter::start::<D>(engine).await;
    let consumer = old.handle_later_messages::<D>().await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1);
    assert_too_old(&consumer.deliver(paid(29)).await);
    old.resend_until::<D>(3).await;
}

async fn needed_message_that_had_its_effect_stays_a_duplicate<D: TestDatabase>(engine: DatabaseEngine) {
    let old = OldDeadLetter::start::<D>(engine).await;
    let committed = ReceivedMessage::undelivered(old.message.clone());
    assert_eq!(old.consumer::<D>(true).await.deliver(committed.clone()).await, DeliveryResult::Done);
    age_rows(&old.file, 10).await;
    let consumer = old.handle_later_messages::<D>().await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1);
    assert_eq!(consumer.deliver(committed).await, DeliveryResult::Duplicate);
}

async fn needed_message_adds_one_row_until_it_is_finished<D: TestDatabase>(engine: DatabaseEngine) {
    let old = OldDeadLetter::start::<D>(engine).await;
    let consumer = old.handle_later_messages::<D>().await;
    let in_days = |days: i64| UnixMillis(mq_client::now().0 + days * DAY_MS);
    for days in [0, 30] {
        consumer.clean(in_days(days)).await.unwrap();
        assert_eq!(old.file.count("SELECT count(*) FROM checkback_inbox").await, 2, "the newest row and the exemption");
    }
    old.resend_until::<D>(3).await;
    let exemption_is_gone = async || {
        consumer.clean(in_days(40)).await.unwrap();
        old.file.count("SELECT count(*) FROM checkback_inbox WHERE created_ms < 1000000").await == 0
    };
    eventually("the exemption is deleted", exemption_is_gone).await;
}

async fn needed_message_that_is_already_forgotten_stays_rejected<D: TestDatabase>(engine: DatabaseEngine) {
    let old = OldDeadLetter::start::<D>(engine).await;
    let consumer = old.handle_later_messages::<D>().await;
    let horizon = mq_client::now().0 - 25 * DAY_MS;
    old.file.run(format!("INSERT INTO checkback_inbox_horizon VALUES ({SUBSCRIPTION}, {horizon}, 0)").leak()).await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1);
    assert_too_old(&consumer.deliver(ReceivedMessage::undelivered(old.message.clone())).await);
}

async fn needed_message_does_not_admit_a_forgotten_one_of_its_batch<D: TestDatabase>(engine: DatabaseEngine) {
    let old = OldDeadLetter::start::<D>(engine).await;
    let consumer = old.handle_later_messages::<D>().await;
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 1);
    let batching = Consumer::builder("no broker")
        .group("red-packet")
        .inbox(Inbox::new(old.file.open::<D>().await))
        .on_batch("PAID", async |tx: &mut txn_sdk::Transaction<D>, _: Vec<Msg<u8>>| D::run(tx, INSERT_ORDER).await);
    batching.prepare().await.unwrap();
    let results = batching.deliver_batch(vec![ReceivedMessage::undelivered(old.message.clone()), paid(29)]).await;
    assert_eq!(results[0], DeliveryResult::Done);
    assert_too_old(&results[1]);
}

async fn needed_messages_are_not_forgotten_while_the_broker_is_down<D: TestDatabase>(engine: DatabaseEngine) {
    let mut old = OldDeadLetter::start::<D>(engine).await;
    let consumer = old.handle_later_messages::<D>().await;
    old.cluster.stop_broker().await.unwrap();
    assert_eq!(consumer.clean(mq_client::now()).await.unwrap(), 0);
    assert_eq!(old.file.count("SELECT count(*) FROM checkback_inbox_horizon").await, 0);
}
