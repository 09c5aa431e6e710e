//! The transactional producer against a broker that misbehaves: rows and message always agree in the end.

use std::{sync::Arc, time::Duration};

use mq_protocol::{codes::response, ids::UnixMillis};
use mq_test_support::{equal, eventually};
use txn_sdk::{
    BuildError, CommitError, CommittedMarker, MarkerList, Message, PublishReceipt, TRANSACTION_ID_PROPERTY,
    TransactionId, TxnError, TxnProducer, TxnProducerBuilder, Verdict,
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    fake_broker::{EndBehavior, FakeBroker, SendBehavior},
};

const DATABASE_PROPERTY: &str = mq_client::property::SDK_DATABASE;
/// The `group_id` of the producer group `order-service`.
pub(crate) const GROUP_ID: i64 = 1_091_791_249;
pub(crate) const INSERT_ORDER: &str = "INSERT INTO orders (note) VALUES ('paid')";

on_all_databases!(
    commit_publishes(smoke = true),
    committed_markers_are_listed_with_their_keys,
    error_rolls_back_and_cancels(smoke = true),
    nothing_commits_when_the_half_message_is_not_acknowledged,
    properties_that_name_a_transaction_are_the_sdks_own,
    a_lost_end_is_recovered_by_the_checkback(smoke = true),
    a_verdict_that_comes_too_late_is_counted_apart,
    a_transaction_that_begins_too_late_is_fenced,
    a_transaction_that_commits_too_late_is_fenced,
    new_instance_responds_to_checks_of_its_predecessor,
    checkback_is_unknown_at_an_instance_on_another_database,
    instance_whose_database_changes_rolls_nothing_back,
    a_forwarded_message_names_the_database_of_its_own_transaction,
    a_marker_that_cannot_be_written_cancels_the_half,
    shutdown_waits_for_open_transactions,
    many_at_once_all_publish,
);

pub(crate) fn message() -> Message {
    Message::new("ORDER_PAID", r#"{"order":1}"#).key("order-1")
}

pub(crate) async fn producer<D: TestDatabase>(broker: &FakeBroker, database: D, deadline: Duration) -> TxnProducer<D> {
    producer_within(LONG, broker, database, deadline).await
}

pub(crate) async fn producer_within<D: TestDatabase>(
    send_timeout: Duration,
    broker: &FakeBroker,
    database: D,
    deadline: Duration,
) -> TxnProducer<D> {
    order_service(broker, database).deadline(deadline).send_timeout(send_timeout).build().await.unwrap()
}

pub(crate) async fn outbox_producer<D: TestDatabase>(broker: &FakeBroker, database: D) -> TxnProducer<D> {
    order_service(broker, database).deadline(Duration::ZERO).send_timeout(LONG).outbox().build().await.unwrap()
}

fn order_service<D: TestDatabase>(broker: &FakeBroker, database: D) -> TxnProducerBuilder<D> {
    TxnProducer::builder(broker.address()).group("order-service").database(database).topics(["ORDER_PAID"])
}

pub(crate) const LONG: Duration = Duration::from_secs(60);

/// Inserts an order in a transaction that begins with `message`. Whatever fails before the commit is `RolledBack`.
pub(crate) async fn pay<D: TestDatabase>(
    txn: &TxnProducer<D>,
    message: impl Into<txn_sdk::MessageSet>,
) -> Result<PublishReceipt, CommitError> {
    let mut tx = txn.begin_with(message).await.map_err(CommitError::RolledBack)?;
    D::run(&mut tx, INSERT_ORDER).await.unwrap();
    Ok(tx.commit().await?.remove(0))
}

/// Leaves the first half message without a response, until `begin_with` waits for the broker before it takes any lock.
pub(crate) async fn start_silence<D: TestDatabase>(broker: &FakeBroker, txn: &TxnProducer<D>) {
    const LONGER_THAN_SUSPICIOUS: Duration = Duration::from_millis(110);
    broker.on_send(SendBehavior::StoreSilently);
    txn.begin_with(message()).await.unwrap().rollback().await;
    broker.half(0).await;
    tokio::time::sleep(LONGER_THAN_SUSPICIOUS).await;
}

pub(crate) fn sample(samples: &[txn_sdk::MetricSample], name: &str, label: Option<&str>) -> u64 {
    let found = samples.iter().find(|s| s.name == name && s.label.map(|(_, value)| value) == label);
    found.unwrap_or_else(|| panic!("no sample {name} {label:?}")).value
}

async fn commit_publishes<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    let receipt = pay(&txn, message()).await.unwrap();
    assert_eq!(broker.ends(0).await, [Verdict::Commit]);
    let half = broker.last();
    assert_eq!(half.property(TRANSACTION_ID_PROPERTY), Some(&*receipt.transaction_id.to_string()));
    assert_eq!(half.property("UNIQ_KEY"), Some(&*receipt.message_id));
    assert_eq!(file.orders().await, 1);
    assert_eq!(broker.check(0).await, Verdict::Commit);
    let counters = txn.counters();
    assert_eq!(sample(&counters, "txn_outcome_total", Some("committed")), 1);
    assert_eq!(sample(&counters, "txn_check_total", Some("commit")), 1);
}

async fn committed_markers_are_listed_with_their_keys<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let database = file.open::<D>().await;
    let txn = producer(&broker, database.clone(), LONG).await;
    let mut expected = Vec::new();
    for (keys, stored) in
        [("it's".to_owned(), "it's".to_owned()), (String::new(), String::new()), ("k".repeat(300), "k".repeat(255))]
    {
        let id = pay(&txn, message().key(keys)).await.unwrap().transaction_id;
        expected.push(CommittedMarker { id, topic: "ORDER_PAID".to_owned(), keys: stored });
    }
    txn.begin_with(message()).await.unwrap().rollback().await;
    let (first, end) = (expected[0].id.born(), mq_client::now().plus(LONG));
    let list = MarkerList::read(&database, "order-service", first..end, 100).await.unwrap();
    assert_eq!((list.markers, list.horizon), (expected, Some(UnixMillis(0))));
    let earlier = MarkerList::read(&database, "order-service", UnixMillis(0)..first, 100).await.unwrap();
    let other = MarkerList::read(&database, "other", first..end, 100).await.unwrap();
    assert_eq!((earlier.markers.len(), other.markers.len(), other.horizon), (0, 0, None));
}

async fn error_rolls_back_and_cancels<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    let work = async {
        let mut tx = txn.begin_with(message()).await.unwrap();
        D::run(&mut tx, INSERT_ORDER).await.unwrap();
        D::run(&mut tx, "INSERT INTO coupons VALUES (1)").await?;
        anyhow::Ok(tx.commit().await?)
    };
    let error = work.await.unwrap_err().to_string();
    assert!(error.contains("coupons"), "{error}");
    assert_eq!(broker.ends(0).await, [Verdict::Rollback]);
    assert_eq!(broker.settle(0).await, Verdict::Rollback);
    assert_eq!(file.orders().await, 0);
}

/// With the unique key of another message it would be the transaction of that one to the broker, and share its verdict.
async fn properties_that_name_a_transaction_are_the_sdks_own<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    for name in ["UNIQ_KEY", "CHECKBACK_SHARED_ID", "CHECKBACK_PART", "PGROUP", "TRAN_MSG"] {
        let forwarded = || message().property(name, "1/2");
        let one = txn.begin_with(forwarded()).await.map(drop);
        let set = txn.begin_with([message(), forwarded()]).await.map(drop);
        let later = txn.begin().await.unwrap().publish(forwarded());
        for rejected in [one, set, later] {
            assert!(
                matches!(&rejected, Err(TxnError::Reserved { property }) if *property == name),
                "{name}: {rejected:?}"
            );
        }
    }
    assert_eq!((broker.half_messages().len(), file.orders().await), (0, 0));
    assert_eq!(sample(&txn.counters(), "txn_outcome_total", Some("refused")), 15);
}

async fn nothing_commits_when_the_half_message_is_not_acknowledged<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    for (on_send, stored) in [
        (SendBehavior::Reject(response::SERVICE_NOT_AVAILABLE), false),
        (SendBehavior::Reject(response::NO_PERMISSION), false),
        (SendBehavior::StoreSilently, true),
        (SendBehavior::StoreAndRespond(response::FLUSH_DISK_TIMEOUT), true),
        (SendBehavior::StoreAndRespond(response::SLAVE_NOT_AVAILABLE), true),
        (SendBehavior::StoreAndRespond(response::FLUSH_SLAVE_TIMEOUT), true),
    ] {
        let broker = FakeBroker::start().await;
        broker.on_send(on_send);
        // Only the send that must time out has a short timeout.
        let send_timeout = if on_send == SendBehavior::StoreSilently { Duration::from_secs(1) } else { LONG };
        let txn = producer_within(send_timeout, &broker, file.open::<D>().await, Duration::ZERO).await;
        txn.registered().await.unwrap();
        match pay(&txn, message()).await {
            Err(CommitError::RolledBack(TxnError::HalfUnknown(_))) if stored => {}
            Err(CommitError::RolledBack(TxnError::HalfTimeout(_))) if on_send == SendBehavior::StoreSilently => {}
            Err(CommitError::RolledBack(TxnError::HalfRejected(_))) if !stored => {}
            other => panic!("{on_send:?}: {other:?}"),
        }
        if stored {
            // After a stall the timeout comes before the broker has read the request.
            broker.half(0).await;
        }
        for (index, half) in broker.half_messages().iter().enumerate() {
            assert_eq!(half.ends, [], "{on_send:?}: nobody may tell a verdict on a half in doubt");
            assert_eq!(broker.check(index).await, Verdict::Rollback, "{on_send:?}: the fence settles it");
        }
        assert_eq!(!broker.half_messages().is_empty(), stored, "{on_send:?}");
    }
    assert_eq!(file.orders().await, 0);
}

/// The half message was parked meanwhile: no checkback will come, so this is no lost end.
async fn a_verdict_that_comes_too_late_is_counted_apart<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    let counted = || ["txn_end_refused_total", "txn_end_lost_total"].map(|name| sample(&txn.counters(), name, None));
    broker.on_end(EndBehavior::Reject(response::ILLEGAL_OPERATION));
    pay(&txn, message()).await.unwrap();
    assert_eq!(file.orders().await, 1);
    eventually("the commit is counted", async || equal(counted(), [1, 0])).await;
    // Nor is a rollback's: the half message may have been committed by an operator.
    txn.begin_with(message()).await.unwrap().rollback().await;
    eventually("the rollback is counted", async || equal(counted(), [2, 0])).await;
    broker.on_end(EndBehavior::Reject(response::SYSTEM_BUSY));
    pay(&txn, message()).await.unwrap();
    eventually("the lost end is counted", async || equal(counted(), [2, 1])).await;
}

async fn a_lost_end_is_recovered_by_the_checkback<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    broker.on_end(EndBehavior::FAIL);
    let lost = || sample(&txn.counters(), "txn_end_lost_total", None);
    pay(&txn, message()).await.expect("the rows are in: that is what counts");
    eventually("the commit is lost", async || equal(lost(), 1)).await;
    assert!(broker.published().is_empty());
    assert_eq!(broker.check(0).await, Verdict::Commit);
    assert_eq!(broker.published(), ["order-1"]);
    txn.begin_with(message()).await.unwrap().rollback().await;
    eventually("the rollback is lost", async || equal(lost(), 2)).await;
    assert_eq!(broker.check(1).await, Verdict::Rollback);
}

async fn a_transaction_that_begins_too_late_is_fenced<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    // Now `begin_with` waits for its half message, so the checkback gets even the write lock of SQLite.
    start_silence(&broker, &txn).await;
    broker.on_send(SendBehavior::CheckFirst);
    let committed = pay(&txn, message()).await;
    assert!(matches!(committed, Err(CommitError::RolledBack(TxnError::Fenced))), "{committed:?}");
    assert_eq!((broker.last().responses, file.orders().await), (vec![Verdict::Rollback], 0));
}

/// The marker is the last statement, so a checkback can come first.
async fn a_transaction_that_commits_too_late_is_fenced<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    broker.on_send(SendBehavior::CheckFirst);
    let mut tx = txn.begin().await.unwrap();
    D::run(&mut tx, INSERT_ORDER).await.unwrap();
    tx.publish(message()).unwrap();
    let committed = tx.commit().await;
    if engine == DatabaseEngine::Sqlite {
        committed.expect("the one write lock keeps the tombstone out");
        assert_eq!(broker.last().responses, [Verdict::Unknown]);
        assert_eq!((broker.ends(0).await, file.orders().await), (vec![Verdict::Commit], 1));
    } else {
        assert!(matches!(committed, Err(CommitError::RolledBack(TxnError::Fenced))), "{committed:?}");
        txn.shutdown().await;
        assert_eq!(broker.last().responses, [Verdict::Rollback]);
        assert_eq!((broker.last().ends, file.orders().await), (vec![], 0));
    }
}

async fn new_instance_responds_to_checks_of_its_predecessor<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    {
        let first = producer(&broker, file.open::<D>().await, LONG).await;
        broker.on_end(EndBehavior::FAIL);
        pay(&first, message()).await.unwrap();
        // It dies with a transaction open, and the cancellation is lost.
        drop(first.begin_with(message()).await.unwrap());
        broker.ends(1).await;
        first.shutdown().await;
    }
    let _fresh = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    assert_eq!(broker.check(0).await, Verdict::Commit);
    assert_eq!(broker.check(1).await, Verdict::Rollback);
    // A message of the group that no transaction of ours sent: nothing is known of it.
    let foreign = broker.add_half(broker.last().without(TRANSACTION_ID_PROPERTY));
    assert_eq!(broker.check(foreign).await, Verdict::Unknown);
}

async fn checkback_is_unknown_at_an_instance_on_another_database<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let first = producer(&broker, file.open::<D>().await, LONG).await;
    broker.on_end(EndBehavior::FAIL);
    pay(&first, message()).await.unwrap();
    first.shutdown().await;
    let another = ScratchDatabase::with_orders(engine).await;
    let wrong = producer(&broker, another.open::<D>().await, Duration::ZERO).await;
    assert_eq!(broker.check(0).await, Verdict::Unknown, "that it has no row says nothing");
    assert_eq!(broker.outage_responses(), 1, "no check is used up");
    // As the half messages of earlier versions: then the group's databases are taken for one.
    let unnamed = broker.add_half(broker.last().without(DATABASE_PROPERTY));
    assert_eq!(broker.check(unnamed).await, Verdict::Rollback);
    assert_eq!(broker.check(0).await, Verdict::Unknown, "a tombstone here fences nothing off there");
    wrong.shutdown().await;
    file.run("DELETE FROM checkback_database").await;
    let _renamed = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    assert_eq!(broker.check(0).await, Verdict::Commit, "the row is here, whatever the database is called");
}

async fn instance_whose_database_changes_rolls_nothing_back<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    for index in 0..2 {
        txn.begin_with(message()).await.unwrap().rollback().await;
        broker.ends(index).await;
    }
    assert_eq!(broker.check(0).await, Verdict::Rollback);
    file.run("DELETE FROM checkback_database").await;
    assert_eq!(broker.check(0).await, Verdict::Unknown, "a tombstone of another database says nothing");
    assert_eq!(broker.check(1).await, Verdict::Unknown);
    assert_eq!(broker.outage_responses(), 2, "no check is used up");
    assert_eq!(file.count("SELECT count(*) FROM checkback_marker").await, 1);
}

/// A message that carries all properties of another one.
async fn a_forwarded_message_names_the_database_of_its_own_transaction<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    let forwarded = message().property(DATABASE_PROPERTY, "another one's");
    txn.begin_with(forwarded.clone()).await.unwrap().rollback().await;
    assert_eq!(broker.ends(0).await, [Verdict::Rollback]);
    assert_eq!(broker.check(0).await, Verdict::Rollback);
    let own = TxnProducer::builder(broker.address()).group("flash-sale").topics(["ORDER_PAID"]).send_timeout(LONG);
    let own = own.checker(async |_| Verdict::Unknown).build().await.unwrap();
    drop(own.begin_with(forwarded).await.unwrap());
    own.shutdown().await;
    assert_eq!(broker.last().property(DATABASE_PROPERTY), None, "it is in no database");
}

async fn a_marker_that_cannot_be_written_cancels_the_half<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    file.run("DROP TABLE checkback_marker").await;
    let committed = pay(&txn, message()).await;
    assert!(matches!(committed, Err(CommitError::RolledBack(TxnError::CommitRejected(_)))), "{committed:?}");
    assert_eq!(broker.ends(0).await, [Verdict::Rollback]);
    assert_eq!(file.orders().await, 0);
}

async fn shutdown_waits_for_open_transactions<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, LONG).await;
    let mut open = txn.begin_with(message()).await.unwrap();
    broker.half(0).await;
    let ending = {
        let txn = txn.clone();
        tokio::spawn(async move { txn.shutdown().await })
    };
    let probe = || txn.begin_with(Message::new("NOT_NAMED", "x"));
    eventually("the shutdown has begun", async || matches!(probe().await, Err(TxnError::ShuttingDown))).await;
    assert!(!ending.is_finished());
    D::run(&mut open, INSERT_ORDER).await.unwrap();
    open.commit().await.unwrap();
    ending.await.unwrap();
    assert_eq!(broker.half_messages()[0].ends, [Verdict::Commit]);
}

#[tokio::test]
async fn builder_rejects_settings_that_break_checkbacks() {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await);
    let pool = file.open::<sqlx::SqlitePool>().await;
    let builder = || TxnProducer::builder(broker.address()).database(pool.clone());
    let nameless = [builder(), builder().group("g"), builder().topics(["T"])];
    for builder in nameless {
        let built = builder.build().await.map(drop);
        assert!(matches!(built, Err(BuildError::MissingGroupOrTopics)), "{built:?}");
    }
    let named = || builder().group("g").topics(["T"]);
    for (deadline, every, fits) in [(420, 30, false), (419, 30, true), (14, 1, false), (13, 1, true)] {
        let built = named().deadline(Duration::from_secs(deadline)).check_interval(Duration::from_secs(every));
        let built = built.build().await.map(drop);
        assert_eq!(built.is_ok(), fits, "deadline {deadline} s, a check every {every} s: {built:?}");
    }
    let txn = named().build().await.unwrap();
    let sent = txn.begin_with(message()).await.map(drop);
    assert!(matches!(&sent, Err(TxnError::UnknownTopic(topic)) if topic == "ORDER_PAID"), "{sent:?}");
    let sent = txn.begin_with(Message::new("T", "x").delay_level(3)).await.map(drop);
    assert!(matches!(&sent, Err(TxnError::HalfRejected(_))), "{sent:?}");
    assert_eq!(broker.half_messages().len(), 0);
}

/// The service's own truth, here a list of what was reserved and what was fenced off.
#[tokio::test]
async fn custom_checker_responds_to_checkbacks() {
    let broker = FakeBroker::start().await;
    let reserved: Arc<parking_lot::Mutex<Vec<TransactionId>>> = Arc::default();
    let known = reserved.clone();
    let txn = TxnProducer::builder(broker.address())
        .group("flash-sale")
        .topics(["ORDER_PAID"])
        .send_timeout(LONG)
        .checker(move |request| {
            let known = known.clone();
            async move {
                assert_eq!(request.message.keys().next(), Some("order-1"));
                if known.lock().contains(&request.transaction_id) { Verdict::Commit } else { Verdict::Unknown }
            }
        })
        .build()
        .await
        .unwrap();
    let bought = txn.begin_with(message()).await.unwrap();
    assert_eq!(broker.check(0).await, Verdict::Unknown);
    reserved.lock().push(bought.receipt().transaction_id);
    assert_eq!(broker.check(0).await, Verdict::Commit);
    bought.commit().await;
    let sold_out = txn.begin_with(message()).await.unwrap();
    sold_out.rollback().await;
    let timed_out = txn.begin_with(message()).await.unwrap();
    timed_out.leave_to_checkback();
    drop(txn.begin_with(message()).await.unwrap());
    txn.shutdown().await;
    let ends: Vec<_> = broker.half_messages().into_iter().map(|half| half.ends).collect();
    assert_eq!(ends, [vec![Verdict::Commit], vec![Verdict::Rollback], vec![], vec![]]);
    for outcome in ["committed", "rolled_back", "in_doubt"] {
        assert_eq!(sample(&txn.counters(), "txn_outcome_total", Some(outcome)), 1, "{outcome}");
    }
}

/// On SQLite transactions take turns: one that waits for itself must not wait for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nested_transaction_fails_instead_of_hanging() {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await);
    let pool = file.open::<sqlx::SqlitePool>().await;
    let short_timeout = (*pool.connect_options()).clone().busy_timeout(Duration::from_millis(100));
    let pool = sqlx::sqlite::SqlitePoolOptions::new().connect_with(short_timeout).await.unwrap();
    let txn = producer(&broker, pool, Duration::ZERO).await;
    let mut outer = txn.begin_with(message()).await.unwrap();
    let inner = tokio::time::timeout(LONG, txn.begin_with(message())).await.expect("it ends");
    assert!(matches!(inner, Err(TxnError::Database(_))), "both cannot write");
    sqlx::raw_sql(INSERT_ORDER).execute(&mut *outer).await.unwrap();
    outer.commit().await.unwrap();
    pay(&txn, message()).await.unwrap();
    assert_eq!(file.orders().await, 2);
}

/// Half messages and ends of many transactions wait for each other a moment, and none for ever.
async fn many_at_once_all_publish<D: TestDatabase>(engine: DatabaseEngine) {
    const TRANSACTIONS: usize = 120;
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = producer(&broker, file.open::<D>().await, Duration::ZERO).await;
    let calls: Vec<_> = (0..TRANSACTIONS)
        .map(|_| {
            let txn = txn.clone();
            tokio::spawn(async move { pay(&txn, message()).await })
        })
        .collect();
    for call in calls {
        call.await.unwrap().unwrap();
    }
    eventually("all are published", async || equal(broker.published().len(), TRANSACTIONS)).await;
    let half_messages = broker.half_messages();
    assert!(half_messages.iter().all(|half| half.ends == [Verdict::Commit]), "each is ended once");
    assert_eq!((half_messages.len(), file.orders().await), (TRANSACTIONS, TRANSACTIONS as i64));
}
